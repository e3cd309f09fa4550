//! Parses and formats human-readable durations, such as `30d`, and the timestamps of the APIs.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use gossip_cdn_model::WallTime;
use jiff::civil::DateTime;
use jiff::fmt::friendly::SpanParser;
use jiff::{SpanRelativeTo, SpanRound, Unit};

/// The start of Unix time. Times are kept as dates in UTC, because a `jiff::Timestamp` ends a day
/// before the year 9999 does.
const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

/// A duration, written `30d`, `1h 30m` or `0`. A day has 24 hours, a month 30 days, and a year 365.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span(pub Duration);

impl FromStr for Span {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        parse_duration(text).map(Self).ok_or_else(|| {
            format!(
                "{text:?} is not a duration: use a whole number with s, m, h or d, such as 30d, \
                 or 0"
            )
        })
    }
}

impl fmt::Display for Span {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let up_to_days = SpanRound::new().largest(Unit::Day).days_are_24_hours();
        match jiff::Span::try_from(self.0).and_then(|span| span.round(up_to_days)) {
            Ok(span) => write!(formatter, "{span:#}"),
            // The duration is longer than 19,998 years.
            Err(_) => write!(formatter, "{}s", self.0.as_secs()),
        }
    }
}

/// Returns `None` if `text` is not a duration, or is a negative one.
fn parse_duration(text: &str) -> Option<Duration> {
    if text == "0" {
        return Some(Duration::ZERO);
    }
    // The library would read `10:30:00` as a duration, but users mean a time of day.
    if text.contains(':') {
        return None;
    }
    let span = SpanParser::new().parse_span(text.trim()).ok()?;
    let days = 365 * i32::from(span.get_years()) + 30 * span.get_months() + span.get_days();
    let in_days = span.years(0).months(0).try_days(days).ok()?;
    let duration = in_days.to_duration(SpanRelativeTo::days_are_24_hours());
    duration.ok()?.try_into().ok()
}

/// Parses a time in RFC 3339, such as [`rfc3339`] writes. Returns `None` unless it is in UTC, and
/// in 1970 or later.
pub fn parse_rfc3339(text: &str) -> Option<WallTime> {
    let without_zone = text.strip_suffix('Z').or(text.strip_suffix("+00:00"))?;
    let time = DateTime::strptime("%Y-%m-%dT%H:%M:%S%.f", without_zone).ok()?;
    let since_epoch = Duration::try_from(time.duration_since(EPOCH)).ok()?;
    Some(WallTime(since_epoch.as_millis().try_into().ok()?))
}

/// Formats a time in RFC 3339, in UTC and with milliseconds. The format ends with the year 9999, so
/// a later time becomes the end of that year.
pub fn rfc3339(wall: WallTime) -> String {
    let time = EPOCH.saturating_add(Duration::from_millis(wall.0));
    format!("{time:.3}Z")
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

    #[test]
    fn a_written_time_is_read_back() {
        for millis in [0, 1, 1_798_565_160_250, 253_402_300_799_999] {
            let time = WallTime(millis);
            assert_eq!(parse_rfc3339(&rfc3339(time)), Some(time));
        }
    }

    #[test]
    fn a_time_must_be_complete_and_in_utc() {
        for text in [
            "1970-01-02T00:00:00Z",
            "1970-01-02T00:00:00+00:00",
            "1970-01-02T00:00:00.000999999Z",
        ] {
            assert_eq!(parse_rfc3339(text), Some(WallTime(86_400_000)), "{text}");
        }
        for text in [
            "1970-01-02Z",
            "1970-01-02T00:00:00",
            "1970-01-02T00:00:00+02:00",
            "1970-01-02T00:00:00+02:00Z",
            "1969-12-31T23:59:59.9999Z",
            "2027-02-29T00:00:00Z",
            "0000-00-00T00:00:00Z",
        ] {
            assert_eq!(parse_rfc3339(text), None, "{text}");
        }
    }

    #[test]
    fn a_duration_is_neither_negative_nor_a_time_of_day() {
        for text in ["-1h", "-1y", "1h ago", "10:30:00", "1M", "99999999999d"] {
            assert!(text.parse::<Span>().is_err(), "{text}");
        }
    }

    #[test]
    fn all_years_and_all_months_are_equally_long() {
        assert_eq!("10y".parse::<Span>(), "3650d".parse());
        assert_eq!("2mo 1w 1d 1h".parse::<Span>(), "68d 1h".parse());
    }

    #[test]
    fn a_written_duration_is_read_back() {
        for (seconds, text) in [(0, "0s"), (5400, "1h 30m"), (34_560_001, "400d 1s")] {
            let span = Span(Duration::from_secs(seconds));
            assert_eq!(span.to_string(), text);
            assert_eq!(text.parse(), Ok(span));
        }
        assert_eq!(Span(Duration::MAX).to_string(), format!("{}s", u64::MAX));
    }
}
