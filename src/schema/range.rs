//! Range requests: parses the byte ranges of the `Range` header (RFC 9110 section 14).
//!
//! 1. A header that cannot be parsed as byte ranges is ignored: the response is the whole payload.
//! 2. Ranges that overlap or touch are merged, so that no byte is sent twice. If the header has
//!    more than `MAX_RANGES` ranges, the response is the whole payload.
//! 3. A number that is too large does not overflow: it is treated as the maximum value.

use std::ops::Range;

/// The most ranges in a header that is not ignored.
const MAX_RANGES: usize = 16;

/// What a `Range` header selects of a payload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Selection {
    /// The whole payload: 200.
    Whole,
    /// These bytes, never empty: 206.
    Part(Range<u64>),
    /// These bytes, two or more ranges that do not touch: 206, as `multipart/byteranges`.
    Parts(Vec<Range<u64>>),
    /// No byte of the payload: 416.
    Unsatisfiable,
}

/// Parses a `Range` header, and returns what it selects of a payload of `size` bytes.
pub fn select(header: &str, size: u64) -> Selection {
    let Some((unit, list)) = header.split_once('=') else {
        return Selection::Whole;
    };
    if !unit.eq_ignore_ascii_case("bytes") {
        return Selection::Whole;
    }
    let entries: Vec<&str> = list
        .split(',')
        .map(str::trim)
        .filter(|entry| !entry.is_empty())
        .take(MAX_RANGES + 1)
        .collect();
    if entries.is_empty() || entries.len() > MAX_RANGES {
        return Selection::Whole;
    }

    let mut ranges = Vec::new();
    for entry in entries {
        let Some(range) = parse_range(entry, size) else {
            return Selection::Whole;
        };
        if !range.is_empty() {
            ranges.push(range);
        }
    }

    let mut ranges = coalesce(ranges);
    match ranges.len() {
        0 => Selection::Unsatisfiable,
        1 => Selection::Part(ranges.remove(0)),
        _ => Selection::Parts(ranges),
    }
}

/// Parses `FIRST-LAST`, `FIRST-` or `-LENGTH`, and clamps it to a payload of `size` bytes. The
/// result may be empty.
///
/// Returns `None` if the header is to be ignored: the text is malformed, or asks for the beginning
/// or the end of an empty payload. Caches that fetch in slices ask for an empty file in that way.
fn parse_range(text: &str, size: u64) -> Option<Range<u64>> {
    let (first, last) = text.split_once('-')?;
    if first.trim().is_empty() {
        let suffix_length = parse_number(last)?;
        if size == 0 {
            return None;
        }
        return Some(size.saturating_sub(suffix_length)..size);
    }

    let first = parse_number(first)?;
    let last = if last.trim().is_empty() {
        u64::MAX
    } else {
        parse_number(last)?
    };
    if last < first || (first == 0 && size == 0) {
        return None;
    }
    let end = last.saturating_add(1);
    Some(first.min(size)..end.min(size))
}

/// Merges ranges that overlap or touch. If any were merged, the result is in the order of the
/// payload. Otherwise it keeps the order of the request (RFC 9110 section 15.3.7.2).
fn coalesce(ranges: Vec<Range<u64>>) -> Vec<Range<u64>> {
    let mut sorted = ranges.clone();
    sorted.sort_unstable_by_key(|range| range.start);
    let mut merged: Vec<Range<u64>> = Vec::new();
    for range in sorted {
        match merged.last_mut() {
            Some(last) if range.start <= last.end => last.end = last.end.max(range.end),
            Some(_) | None => merged.push(range),
        }
    }
    if merged.len() == ranges.len() {
        ranges
    } else {
        merged
    }
}

/// Parses a decimal number. One that is too large becomes `u64::MAX`.
fn parse_number(text: &str) -> Option<u64> {
    let digits = text.trim();
    if digits.is_empty() || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    Some(digits.parse().unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn the_three_forms_select_what_the_rfc_says() {
        assert_eq!(select("bytes=0-0", 10), Selection::Part(0..1));
        assert_eq!(select("bytes=2-5", 10), Selection::Part(2..6));
        assert_eq!(
            select("bytes=2-500", 10),
            Selection::Part(2..10),
            "a last byte beyond the end is cut"
        );
        assert_eq!(select("bytes=9-", 10), Selection::Part(9..10));
        assert_eq!(select("bytes=-3", 10), Selection::Part(7..10));
        assert_eq!(
            select("bytes=-300", 10),
            Selection::Part(0..10),
            "a suffix longer than the whole is the whole"
        );
        assert_eq!(
            select("Bytes=0-1", 10),
            Selection::Part(0..2),
            "units are compared without case"
        );
    }

    #[test]
    fn what_is_not_here_is_unsatisfiable() {
        for header in [
            "bytes=10-",
            "bytes=10-20",
            "bytes=-0",
            "bytes=99999999999999999999999-",
        ] {
            assert_eq!(select(header, 10), Selection::Unsatisfiable, "{header}");
        }
        assert_eq!(select("bytes=3-4", 0), Selection::Unsatisfiable);
        for header in ["bytes=0-", "bytes=0-9", "bytes=-5", "bytes=-0"] {
            assert_eq!(select(header, 0), Selection::Whole, "{header} of nothing");
        }
    }

    #[test]
    fn what_cannot_be_read_is_the_whole() {
        for header in [
            "",
            "bytes",
            "bytes =0-1",
            "bytes=",
            "bytes=-",
            "bytes=a-b",
            "bytes=5-2",
            "bytes=1-x",
            "bytes=x-1",
            "items=0-1",
            "bytes=+1-2",
            "bytes=1--2",
        ] {
            assert_eq!(select(header, 10), Selection::Whole, "{header}");
        }
        assert_eq!(
            select("bytes=20-x", 10),
            Selection::Whole,
            "malformed before unsatisfiable"
        );
    }

    #[test]
    fn several_ranges_are_parts_in_the_order_asked_for() {
        assert_eq!(
            select("bytes=0-1,4-5", 10),
            Selection::Parts(vec![0..2, 4..6])
        );
        assert_eq!(
            select("bytes=-1, 0-1 ,4-5", 10),
            Selection::Parts(vec![9..10, 0..2, 4..6])
        );
        assert_eq!(
            select("bytes=0-1,", 10),
            Selection::Part(0..2),
            "an empty element is no range"
        );
        assert_eq!(
            select("bytes=0-1,20-", 10),
            Selection::Part(0..2),
            "what is not here is left out"
        );
        assert_eq!(select("bytes=20-,30-", 10), Selection::Unsatisfiable);
        assert_eq!(
            select("bytes=0-1,x", 10),
            Selection::Whole,
            "a list that cannot be read is none"
        );
    }

    #[test]
    fn ranges_that_overlap_or_touch_are_one_and_too_many_are_the_whole() {
        assert_eq!(select("bytes=0-4,2-6", 10), Selection::Part(0..7));
        assert_eq!(
            select("bytes=5-6,0-1,2-3", 10),
            Selection::Parts(vec![0..4, 5..7])
        );
        assert_eq!(select("bytes=0-,-1,3-3", 10), Selection::Part(0..10));
        let list = |count: u64| {
            (0..count)
                .map(|n| format!("{}-{}", 2 * n, 2 * n))
                .collect::<Vec<_>>()
                .join(",")
        };
        let selection = select(&format!("bytes={}", list(16)), 100);
        assert_matches!(selection, Selection::Parts(parts) if parts.len() == 16);
        assert_eq!(
            select(&format!("bytes={}", list(17)), 100),
            Selection::Whole
        );
    }

    #[test]
    fn long_numbers_do_not_overflow() {
        assert_eq!(
            select("bytes=0-99999999999999999999999", 10),
            Selection::Part(0..10)
        );
        assert_eq!(
            select(&format!("bytes=0-{}", u64::MAX), u64::MAX),
            Selection::Part(0..u64::MAX)
        );
    }
}
