//! Validators, conditional requests and ranges: those of clients, and those that the cache sends
//! itself.

use std::ops::Range;
use std::time::{Duration, UNIX_EPOCH};

use actix_web::http::StatusCode;
use actix_web::http::header::{self, HeaderMap};
use gossip_cdn_schema::preconditions::ReadOutcome;
use gossip_cdn_schema::range::{self, Selection};
use gossip_cdn_server::preconditions::preconditions_of;

use super::Head;
use super::fields::{date, joined};

/// The unit in which large bodies are fetched and stored, in bytes.
pub(crate) const SLICE: u64 = 1 << 20;

/// Whether a request has a condition that only the origin can judge (RFC 9111 section 4.3.2).
pub(crate) fn is_for_origin(request: &HeaderMap) -> bool {
    request.contains_key(header::IF_MATCH) || request.contains_key(header::IF_UNMODIFIED_SINCE)
}

/// Whether the client has this response already.
pub(crate) fn is_not_modified(head: &Head, request: &HeaderMap) -> bool {
    if head.status != StatusCode::OK {
        return false;
    }
    let modified =
        date(&head.headers, header::LAST_MODIFIED).or_else(|| date(&head.headers, header::DATE));
    let modified = modified.map(|time| UNIX_EPOCH + Duration::from_millis(time.0));
    preconditions_of(request).of_response(joined(&head.headers, header::ETAG).as_deref(), modified)
        == ReadOutcome::NotModified
}

/// The bytes of a body of that length that a request wants. For several ranges it gets the whole
/// body.
pub(crate) fn selection(head: &Head, length: u64, request: &HeaderMap) -> Selection {
    let Some(ranges) = joined(request, header::RANGE).filter(|_| head.status == StatusCode::OK)
    else {
        return Selection::Whole;
    };
    let holds = joined(request, header::IF_RANGE).is_none_or(|held| {
        strong_tag(head)
            .into_iter()
            .chain(strong_date(head))
            .any(|own| own == held)
    });
    Some(range::select(&ranges, length))
        .filter(|selection| holds && !matches!(selection, Selection::Parts(_)))
        .unwrap_or(Selection::Whole)
}

/// The entity tag of a response, if it changes with every byte.
pub(crate) fn strong_tag(head: &Head) -> Option<&str> {
    head.headers
        .get(header::ETAG)?
        .to_str()
        .ok()
        .filter(|tag| tag.starts_with('"'))
}

/// `Last-Modified`, if no second version can have the same date (RFC 9110 section 8.8.2.2).
fn strong_date(head: &Head) -> Option<&str> {
    let is_over = date(&head.headers, header::LAST_MODIFIED)? < date(&head.headers, header::DATE)?;
    head.headers
        .get(header::LAST_MODIFIED)?
        .to_str()
        .ok()
        .filter(|_| is_over)
}

/// The value for `If-Range`, if further ranges of this response can be fetched safely.
pub(crate) fn range_validator(head: &Head) -> Option<&str> {
    if head.headers.contains_key(header::ETAG) {
        strong_tag(head)
    } else {
        strong_date(head)
    }
}

/// Whether the response to a request with `If-Range` has bytes of that version. A 206 need not
/// repeat the date.
pub(crate) fn has_validator(head: &Head, validator: &str) -> bool {
    let is_tag = validator.starts_with('"');
    let is_part = head.status == StatusCode::PARTIAL_CONTENT;
    let own = head.headers.get(if is_tag {
        header::ETAG
    } else {
        header::LAST_MODIFIED
    });
    (is_part || head.status == StatusCode::OK)
        && own.map_or(is_part && !is_tag, |own| own == validator)
}

/// The bytes in a 206, and the length of the whole body.
pub(crate) fn content_range(head: &Head) -> Option<(Range<u64>, u64)> {
    let (range, length) = head
        .headers
        .get(header::CONTENT_RANGE)?
        .to_str()
        .ok()?
        .strip_prefix("bytes ")?
        .split_once('/')?;
    let (first, last) = range.split_once('-')?;
    let length = length.parse::<i64>().ok()?.try_into().ok()?;
    let range = first.parse().ok()?..last.parse::<u64>().ok()?.checked_add(1)?;
    (!range.is_empty() && range.end <= length).then_some((range, length))
}

/// The `Range` for all slices that the client's range touches; `None` if the client wants
/// everything, or several ranges.
pub(crate) fn widened_range(request: &HeaderMap) -> Option<String> {
    /// Stands for the unknown length of the body.
    const LONG: u64 = 1 << 62;
    let Selection::Part(Range { start, end }) =
        range::select(&joined(request, header::RANGE)?, LONG)
    else {
        return None;
    };
    match (start - start % SLICE, end) {
        _ if start > LONG / 2 && end == LONG => Some(format!("bytes=-{}", LONG - start + SLICE)),
        (0, LONG) => None,
        (first, LONG) => Some(format!("bytes={first}-")),
        (first, end) => Some(format!("bytes={first}-{}", end.next_multiple_of(SLICE) - 1)),
    }
}

/// The headers of a client's request without its conditions and its range, so that the response can
/// serve everybody.
pub(crate) fn unconditional(request: &HeaderMap) -> HeaderMap {
    let mut headers = request.clone();
    for name in [
        header::IF_NONE_MATCH,
        header::IF_MODIFIED_SINCE,
        header::IF_RANGE,
        header::RANGE,
    ] {
        headers.remove(name);
    }
    headers
}

/// Makes a request ask whether a stored response is still current. Many servers judge by the date
/// if they get one, so it is left out beside a strong tag.
pub(crate) fn add_validators(request: &mut HeaderMap, stored: &Head) {
    let date = stored
        .headers
        .get(header::LAST_MODIFIED)
        .filter(|_| strong_tag(stored).is_none());
    for (value, condition) in [
        (stored.headers.get(header::ETAG), header::IF_NONE_MATCH),
        (date, header::IF_MODIFIED_SINCE),
    ] {
        value.map(|value| request.insert(condition, value.clone()));
    }
}

/// Whether a 304 is about that stored response (RFC 9111 section 4.3.4).
pub(crate) fn confirms(confirmation: &Head, stored: &Head) -> bool {
    let tag = |head: &Head| {
        joined(&head.headers, header::ETAG).map(|tag| tag.trim_start_matches("W/").to_owned())
    };
    tag(confirmation)
        .zip(tag(stored))
        .is_none_or(|(new, old)| new == old)
}

/// The head of the whole response of which a 206 is a part.
pub(crate) fn whole(part: &Head) -> Head {
    let mut headers = part.headers.clone();
    headers.remove(header::CONTENT_RANGE);
    Head::new(
        StatusCode::OK,
        headers,
        part.context,
        part.sent,
        part.received,
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::examples::{DATE, head, headers};

    const EARLIER: &str = "Sun, 09 Sep 2001 01:36:40 GMT";

    #[test]
    fn a_tag_decides_before_a_date() {
        let stored = head(200, &format!("etag: W/\"1\"|last-modified: {EARLIER}"));
        for (request, has_it) in [
            ("if-none-match: \"0\", \"1\"".to_owned(), true),
            (
                format!("if-none-match: \"0\"|if-modified-since: {DATE}"),
                false,
            ),
            (format!("if-modified-since: {EARLIER}"), true),
            (
                "if-modified-since: Sat, 08 Sep 2001 01:36:40 GMT".to_owned(),
                false,
            ),
            (String::new(), false),
        ] {
            assert_eq!(
                is_not_modified(&stored, &headers(&request)),
                has_it,
                "{request}"
            );
        }
        assert!(!is_not_modified(
            &head(404, "etag: \"1\""),
            &headers("if-none-match: \"1\"")
        ));
    }

    #[test]
    fn ranges_need_a_strong_validator() {
        for (response, validator) in [
            ("etag: \"1\"".to_owned(), Some("\"1\"")),
            (format!("etag: W/\"1\"|last-modified: {EARLIER}"), None),
            (format!("last-modified: {EARLIER}"), Some(EARLIER)),
            (format!("last-modified: {DATE}"), None),
        ] {
            assert_eq!(
                range_validator(&head(200, &response)),
                validator,
                "{response}"
            );
        }
        let select = |held: &str| {
            selection(
                &head(200, "etag: \"1\""),
                10,
                &headers(&format!("range: bytes=2-3|if-range: {held}")),
            )
        };
        assert_eq!(
            [select("\"1\""), select("\"2\"")],
            [Selection::Part(2..4), Selection::Whole]
        );
    }

    #[test]
    fn a_range_is_widened_to_whole_slices() {
        for (range, widened) in [
            ("5-9", Some("bytes=0-1048575")),
            ("1048575-1048576", Some("bytes=0-2097151")),
            ("1048577-", Some("bytes=1048576-")),
            ("-4", Some("bytes=-1048580")),
            ("7-", None),
            ("0-1,5-6", None),
            ("99999999999999999999-", None),
        ] {
            assert_eq!(
                widened_range(&headers(&format!("range: bytes={range}"))).as_deref(),
                widened,
                "{range}"
            );
        }
    }

    #[test]
    fn a_content_range_must_lie_within_a_known_length() {
        let read = |text: &str| content_range(&head(206, &format!("content-range: bytes {text}")));
        assert_eq!(
            ["2-3/4", "2-4/4", "3-2/4", "2-3/*"].map(read),
            [Some((2..4, 4)), None, None, None]
        );
    }
}
