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
use super::fields::{body_length, date, joined};

/// The unit in which large bodies are fetched and stored, in bytes.
pub(crate) const SLICE: u64 = 1 << 20;

/// Returns whether a request has a precondition that only the origin can evaluate (RFC 9111 section
/// 4.3.2).
pub(crate) fn is_for_origin(request: &HeaderMap) -> bool {
    request.contains_key(header::IF_MATCH) || request.contains_key(header::IF_UNMODIFIED_SINCE)
}

/// Returns whether the request's conditions show that the client already has this response, so that
/// it gets a 304.
pub(crate) fn is_not_modified(head: &Head, request: &HeaderMap) -> bool {
    if head.status != StatusCode::OK {
        return false;
    }
    let tag = joined(&head.headers, header::ETAG);
    let modified = date(&head.headers, header::LAST_MODIFIED)
        .or_else(|| date(&head.headers, header::DATE))
        .map(|time| UNIX_EPOCH + Duration::from_millis(time.0));
    let outcome = preconditions_of(request).of_response(tag.as_deref(), modified);
    outcome == ReadOutcome::NotModified
}

/// Applies the request's `Range` and `If-Range` to a response with a body of `length` bytes. A
/// request for several ranges gets the whole body.
pub(crate) fn selection(head: &Head, length: u64, request: &HeaderMap) -> Selection {
    if head.status != StatusCode::OK {
        return Selection::Whole;
    }
    let Some(ranges) = joined(request, header::RANGE) else {
        return Selection::Whole;
    };
    if let Some(if_range) = joined(request, header::IF_RANGE) {
        let validator = Some(&*if_range);
        let is_same_version = validator == strong_tag(head) || validator == strong_date(head);
        if !is_same_version {
            return Selection::Whole;
        }
    }

    let selection = range::select(&ranges, length);
    if matches!(selection, Selection::Parts(_)) {
        return Selection::Whole;
    }
    selection
}

/// Returns the entity tag of a response, unless it is weak.
pub(crate) fn strong_tag(head: &Head) -> Option<&str> {
    let tag = head.headers.get(header::ETAG)?.to_str().ok()?;
    tag.starts_with('"').then_some(tag)
}

/// Returns `Last-Modified` if it is a strong validator: its second had passed when the response was
/// sent, so no later version can have the same date (RFC 9110 section 8.8.2.2).
fn strong_date(head: &Head) -> Option<&str> {
    let modified = date(&head.headers, header::LAST_MODIFIED)?;
    let sent = date(&head.headers, header::DATE)?;
    if modified >= sent {
        return None;
    }
    head.headers.get(header::LAST_MODIFIED)?.to_str().ok()
}

/// Returns the strong validator to send in `If-Range`. Without one, further ranges of this response
/// cannot be fetched safely.
pub(crate) fn range_validator(head: &Head) -> Option<&str> {
    if head.headers.contains_key(header::ETAG) {
        strong_tag(head)
    } else {
        strong_date(head)
    }
}

/// Returns whether a response has bytes of the version named by `validator`, the entity tag or date
/// that was sent in `If-Range`.
pub(crate) fn has_validator(head: &Head, validator: &str) -> bool {
    let is_partial = head.status == StatusCode::PARTIAL_CONTENT;
    if !is_partial && head.status != StatusCode::OK {
        return false;
    }

    let is_entity_tag = validator.starts_with('"');
    if is_entity_tag {
        return head
            .headers
            .get(header::ETAG)
            .is_some_and(|tag| tag == validator);
    }
    match head.headers.get(header::LAST_MODIFIED) {
        Some(modified) => modified == validator,
        // A 206 need not repeat the date.
        None => is_partial,
    }
}

/// Parses `Content-Range: bytes FIRST-LAST/LENGTH` into the range and the length of the whole body.
/// Returns `None` unless the range lies within a known length.
pub(crate) fn content_range(head: &Head) -> Option<(Range<u64>, u64)> {
    let text = head.headers.get(header::CONTENT_RANGE)?.to_str().ok()?;
    let (range, length) = text.strip_prefix("bytes ")?.split_once('/')?;
    let (first, last) = range.split_once('-')?;

    let first: u64 = first.parse().ok()?;
    let last: u64 = last.parse().ok()?;
    let length = body_length(length)?;
    if first > last || last >= length {
        return None;
    }
    Some((first..last + 1, length))
}

/// Widens the client's range to whole slices, and returns it as a value for `Range`. Returns `None`
/// if that is the whole body, or if the client asks for several ranges.
pub(crate) fn widened_range(request: &HeaderMap) -> Option<String> {
    /// Stands in for the length of the body, which is not known yet.
    const HUGE_LENGTH: u64 = 1 << 62;

    let ranges = joined(request, header::RANGE)?;
    let Selection::Part(range) = range::select(&ranges, HUGE_LENGTH) else {
        return None;
    };
    let is_open_ended = range.end == HUGE_LENGTH;

    // `bytes=-N` selects a range near the end of the huge body. Where its slices begin depends on
    // the real length, so one slice more is requested.
    let is_suffix = is_open_ended && range.start > HUGE_LENGTH / 2;
    if is_suffix {
        let suffix_length = HUGE_LENGTH - range.start;
        return Some(format!("bytes=-{}", suffix_length + SLICE));
    }

    let first = slice_start(range.start);
    if !is_open_ended {
        let last = range.end.next_multiple_of(SLICE) - 1;
        Some(format!("bytes={first}-{last}"))
    } else if first > 0 {
        Some(format!("bytes={first}-"))
    } else {
        None
    }
}

/// Returns the range of a whole body. Its end is `u64::MAX` if the length is unknown.
pub(crate) fn whole_range(length: Option<u64>) -> Range<u64> {
    0..length.unwrap_or(u64::MAX)
}

/// Rounds a position in a body down to the start of its slice.
pub(crate) fn slice_start(position: u64) -> u64 {
    position - position % SLICE
}

/// Returns the headers of a client's request without its conditions and its range, so that the
/// response can serve every client.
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

/// Adds the conditions that make `request` revalidate the `stored` response.
pub(crate) fn add_validators(request: &mut HeaderMap, stored: &Head) {
    if let Some(tag) = stored.headers.get(header::ETAG) {
        request.insert(header::IF_NONE_MATCH, tag.clone());
    }
    // The date is sent only if there is no strong tag, because many servers would go by the less
    // exact date if they got both.
    if strong_tag(stored).is_none()
        && let Some(modified) = stored.headers.get(header::LAST_MODIFIED)
    {
        request.insert(header::IF_MODIFIED_SINCE, modified.clone());
    }
}

/// Returns whether a 304 applies to the `stored` response. It does unless the two have different
/// entity tags, by the weak comparison (RFC 9111 section 4.3.4).
pub(crate) fn confirms(not_modified: &Head, stored: &Head) -> bool {
    let new_tag = joined(&not_modified.headers, header::ETAG);
    let old_tag = joined(&stored.headers, header::ETAG);
    match (new_tag, old_tag) {
        (Some(new), Some(old)) => new.trim_start_matches("W/") == old.trim_start_matches("W/"),
        _ => true,
    }
}

/// Turns the head of a 206 into the head of the corresponding 200.
pub(crate) fn whole(partial: &Head) -> Head {
    let mut headers = partial.headers.clone();
    headers.remove(header::CONTENT_RANGE);
    Head::new(
        StatusCode::OK,
        headers,
        partial.context,
        partial.sent,
        partial.received,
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
