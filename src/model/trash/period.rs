//! How long files stay in the trash.

use std::fmt;
use std::str::FromStr;

use crate::ids::NameError;
use crate::text_serde;

const DAY: u64 = 86_400;
/// The units of a period with their seconds, the largest first.
const UNITS: [(char, u64); 3] = [('d', DAY), ('h', 3600), ('m', 60)];
/// The longest period, in seconds.
const LONGEST: u64 = 365 * DAY;

/// For how much of a node's running time a file stays in its trash. Written `7d`, `12h`, `30m` or
/// `off`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TrashPeriod(u64);

impl TrashPeriod {
    /// No trash.
    pub const OFF: Self = Self(0);
    /// The period unless a setting says otherwise.
    pub const USUAL: Self = Self(7 * DAY);

    /// Returns the length in seconds, which is 0 if the trash is off.
    pub fn seconds(self) -> u64 {
        self.0
    }
}

impl Default for TrashPeriod {
    fn default() -> Self {
        Self::USUAL
    }
}

impl fmt::Display for TrashPeriod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (unit, seconds) in UNITS {
            if self.0 > 0 && self.0.is_multiple_of(seconds) {
                return write!(f, "{}{unit}", self.0 / seconds);
            }
        }
        // Every period but zero is a whole number of minutes, and was written above.
        f.write_str("off")
    }
}

impl FromStr for TrashPeriod {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        if text == "off" {
            return Ok(Self::OFF);
        }
        for (unit, seconds) in UNITS {
            if let Some(number) = text.strip_suffix(unit)
                && let Ok(count) = number.parse::<u64>()
                && (1..=LONGEST / seconds).contains(&count)
            {
                return Ok(Self(count * seconds));
            }
        }
        let expected = "a period for the trash: `off`, or up to a year such as 30m, 12h or 7d";
        Err(NameError::new(text, expected))
    }
}

text_serde!(TrashPeriod);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_is_written_in_its_largest_unit() {
        for (text, written) in [("48h", "2d"), ("90m", "90m"), ("off", "off")] {
            assert_eq!(text.parse::<TrashPeriod>().unwrap().to_string(), written);
        }
        for text in ["", "7", "0d", "366d", "-1h", "on"] {
            assert!(text.parse::<TrashPeriod>().is_err(), "{text}");
        }
    }
}
