//! Parses human-readable durations, such as `30d`, and formats timestamps for the APIs.

use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};

use gossip_cdn_model::WallTime;

/// A duration, written `30d`, `12h` or `0`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span(pub Duration);

impl FromStr for Span {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "0" {
            return Ok(Self(Duration::ZERO));
        }
        let duration = humantime::parse_duration(text).map_err(|_| {
            format!(
                "{text:?} is not a duration: use a whole number with s, m, h or d, such as 30d, \
                 or 0"
            )
        })?;
        Ok(Self(duration))
    }
}

/// Parses what [`rfc3339`] writes.
pub fn parse_rfc3339(text: &str) -> Option<WallTime> {
    let time = humantime::parse_rfc3339(text).ok()?;
    let millis = time.duration_since(UNIX_EPOCH).ok()?.as_millis();
    Some(WallTime(millis.try_into().ok()?))
}

/// Formats a time in RFC 3339, in UTC and with milliseconds.
pub fn rfc3339(wall: WallTime) -> String {
    // Neither the format nor humantime can express a later time.
    const END_OF_YEAR_9999: u64 = 253_402_300_799_999;
    let since_epoch = Duration::from_millis(wall.0.min(END_OF_YEAR_9999));
    humantime::format_rfc3339_millis(UNIX_EPOCH + since_epoch).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_time_can_be_written() {
        assert_eq!(rfc3339(WallTime(0)), "1970-01-01T00:00:00.000Z");
        assert_eq!(rfc3339(WallTime(u64::MAX)), "9999-12-31T23:59:59.999Z");
    }

    #[test]
    fn times_are_read_as_people_write_them() {
        let span = |text: &str| text.parse::<Span>().map(|span| span.0);
        assert_eq!(span("30d"), Ok(Duration::from_secs(30 * 24 * 3600)));
        assert_eq!(
            [span("0"), span("90m")],
            [Ok(Duration::ZERO), Ok(Duration::from_secs(5400))]
        );
        assert!(
            span("soon").unwrap_err().contains("30d") && span("3").is_err() && span("").is_err()
        );
    }
}
