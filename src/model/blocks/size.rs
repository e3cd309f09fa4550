//! Parses and formats human-readable byte sizes, such as `64GiB`.

use std::fmt;
use std::str::FromStr;

/// A number of bytes, written `1048576`, `1MiB`, `1M` or `1MB` (the last being a million).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Size(pub u64);

/// The binary units, the largest first.
const UNITS: [(&str, u64); 5] = [
    ("PiB", 1 << 50),
    ("TiB", 1 << 40),
    ("GiB", 1 << 30),
    ("MiB", 1 << 20),
    ("KiB", 1 << 10),
];

impl fmt::Display for Size {
    /// Writes the size exactly, in the largest unit that divides it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(bytes) = *self;
        for (name, unit) in UNITS {
            if bytes > 0 && bytes.is_multiple_of(unit) {
                return write!(f, "{}{name}", bytes / unit);
            }
        }
        write!(f, "{bytes}")
    }
}

impl FromStr for Size {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || {
            format!(
                "{text:?} is not a size: use a whole number with B, KiB, MiB, GiB, TiB or kB, MB, \
                 GB, TB, such as 64GiB"
            )
        };
        let digits = text
            .find(|c: char| !c.is_ascii_digit())
            .unwrap_or(text.len());
        let (number, unit) = text.split_at_checked(digits).ok_or_else(invalid)?;
        let factor: u64 = match unit.trim().to_ascii_lowercase().as_str() {
            "" | "b" => 1,
            "k" | "kib" => 1 << 10,
            "m" | "mib" => 1 << 20,
            "g" | "gib" => 1 << 30,
            "t" | "tib" => 1 << 40,
            "pib" => 1 << 50,
            "kb" => 1_000,
            "mb" => 1_000_000,
            "gb" => 1_000_000_000,
            "tb" => 1_000_000_000_000,
            _ => return Err(invalid()),
        };
        let number: u64 = number.parse().map_err(|_| invalid())?;
        let bytes = number.checked_mul(factor).ok_or_else(invalid)?;
        Ok(Self(bytes))
    }
}

/// A number of bytes for people to read, such as `1.7 MiB`. The console rounds in the same way
/// (`web/format.js`).
#[derive(Debug, Clone, Copy)]
pub struct Rounded(pub u64);

impl fmt::Display for Rounded {
    /// Writes the size in the largest unit that fits, with one decimal if the number is below 100.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes = u128::from(self.0);
        for (name, unit) in UNITS {
            let unit = u128::from(unit);
            // The units come largest first. Each is used from 1000 of the next smaller one, so 1000
            // KiB is written as 1.0 MiB. Only KiB is used from 1024 bytes.
            let threshold = (unit / 1024 * 1000).max(1024);
            if bytes < threshold {
                continue;
            }
            let tenths = divide_rounded(bytes * 10, unit);
            return if tenths < 1000 {
                write!(f, "{}.{} {name}", tenths / 10, tenths % 10)
            } else {
                write!(f, "{} {name}", divide_rounded(bytes, unit))
            };
        }
        write!(f, "{bytes} {}", if bytes == 1 { "byte" } else { "bytes" })
    }
}

/// Divides, and rounds to the nearest integer.
fn divide_rounded(dividend: u128, divisor: u128) -> u128 {
    (dividend + divisor / 2) / divisor
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_rounded_to_the_nearest_tenth_or_to_three_digits() {
        let sizes = [
            1,
            1023,
            1024,
            102_390,
            1_024_000,
            1_754_280,
            250 << 30,
            u64::MAX,
        ]
        .map(|bytes| Rounded(bytes).to_string());
        assert_eq!(
            sizes,
            [
                "1 byte",
                "1023 bytes",
                "1.0 KiB",
                "100 KiB",
                "1.0 MiB",
                "1.7 MiB",
                "250 GiB",
                "16384 PiB"
            ]
        );
    }

    #[test]
    fn sizes_are_read_in_both_kinds_of_units() {
        let read = |text: &str| text.parse::<Size>().map(|size| size.0);
        assert_eq!(read("0"), Ok(0));
        assert_eq!(
            ["64GiB", "64 GiB", "64g"].map(read),
            [Ok(64 << 30), Ok(64 << 30), Ok(64 << 30)]
        );
        assert_eq!(
            ["1MB", "1MiB", "7b"].map(read),
            [Ok(1_000_000), Ok(1 << 20), Ok(7)]
        );
        for bad in ["", "x", "1.5GiB", "-1", "99999999TiB", "1 apple", "GiB"] {
            assert!(read(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_size_reads_back_as_it_was_written() {
        for bytes in [0, 1, 1023, 1024, 3 << 20, 64 << 30, (1 << 40) + 1] {
            assert_eq!(Size(bytes).to_string().parse(), Ok(Size(bytes)));
        }
    }
}
