//! Conditional requests: parses and evaluates `If-Match`, `If-None-Match` and the other precondition headers (RFC 9110
//! section 13).
//!
//! 1. An entity tag is the same as in the S3 API ([`Payload::entity_tag`]). A precondition may also name any payload as
//!    `"b3-<first 32 hexadecimal digits of BLAKE3>"`.
//! 2. `If-Match` and `If-Range` use strong comparison, so a weak tag never matches. `If-None-Match` uses weak
//!    comparison.
//! 3. A write with malformed tags gets 400. For a read, malformed tags match nothing. A malformed date is ignored.
//!
//! A write with a precondition is a compare-and-swap that the nodes decide by consensus. So no other conditional write,
//! at any node, can come between the check and the write.

use std::time::SystemTime;

use actix_web::http::header::{self, HeaderMap, HeaderName};
use gossip_cdn_protocol::model::condition::{Condition, Precondition, Tag};
use gossip_cdn_protocol::{Payload, Record, Stamp, WallTime};
use gossip_cdn_schema::headers::etag_of;
use gossip_cdn_service::preconditions::{ReadConditions, ReadOutcome, last_modified};

/// A precondition that breaks the grammar.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Malformed;

/// Entity tags of a precondition.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Tags {
    /// `*`: any live winner.
    Any,
    /// One of these.
    Of(Vec<Tag>),
}

impl Tags {
    /// Whether that payload matches.
    fn matches(&self, payload: &Payload) -> bool {
        match self {
            Self::Any => true,
            Self::Of(tags) => tags.iter().any(|tag| tag.names(payload)),
        }
    }

    /// The precondition `any` for `*`, or else what `of` makes of the list.
    fn precondition(self, any: Precondition, of: fn(Vec<Tag>) -> Precondition) -> Precondition {
        match self {
            Self::Any => any,
            Self::Of(tags) => of(tags),
        }
    }
}

/// The preconditions of a write. `If-Match` overrides `If-Unmodified-Since` (RFC 9110 section 13.2.2). `Malformed`
/// refuses the write.
pub(crate) fn of_write(headers: &HeaderMap) -> Result<Condition, Malformed> {
    let if_match =
        tags(headers, &header::IF_MATCH, Comparison::Strong)?.map(|tags| tags.precondition(Precondition::Exists, Precondition::HasTag));
    let if_none_match = tags(headers, &header::IF_NONE_MATCH, Comparison::Weak)?
        .map(|tags| tags.precondition(Precondition::Absent, Precondition::LacksTag));
    let since = date(headers, &header::IF_UNMODIFIED_SINCE).and_then(|since| since.duration_since(SystemTime::UNIX_EPOCH).ok());
    let unmodified = since.map(|since| Precondition::UnmodifiedSince(since.as_secs()));
    Ok(Condition(if_match.or(unmodified).into_iter().chain(if_none_match).collect()))
}

/// Checks the preconditions of a read in the order of RFC 9110 section 13.2.2.
pub(crate) fn of_read(headers: &HeaderMap, payload: &Payload, stamp: Stamp, now: WallTime) -> ReadOutcome {
    // A malformed header matches nothing.
    let matches = |name, comparison| tags(headers, name, comparison).map_or(Some(false), |tags| tags.map(|tags| tags.matches(payload)));
    let conditions = ReadConditions {
        if_match: matches(&header::IF_MATCH, Comparison::Strong),
        if_none_match: matches(&header::IF_NONE_MATCH, Comparison::Weak),
        if_unmodified_since: date(headers, &header::IF_UNMODIFIED_SINCE),
        if_modified_since: date(headers, &header::IF_MODIFIED_SINCE),
    };
    conditions.evaluate(stamp, now)
}

/// The date of a blob's winner if it is a strong validator (RFC 9110 section 8.8.2.2): no other version known here has
/// that date, and none will.
pub(crate) fn strong_date(record: &Record, now: WallTime) -> Option<SystemTime> {
    let [only] = record.versions() else { return None };
    let is_over = only.written().wall().0 / 1000 < now.0 / 1000;
    (is_over && only.has_own_second()).then(|| last_modified(only.written(), now))
}

/// Whether a `Range` applies: the part that the client has is of this payload. `dated` is the payload's
/// [`strong_date`].
pub(crate) fn if_range_holds(headers: &HeaderMap, payload: &Payload, dated: Option<SystemTime>) -> bool {
    let Some(value) = headers.get(header::IF_RANGE) else { return true };
    value.to_str().is_ok_and(|value| value.trim() == etag_of(payload)) || dated.is_some() && date(headers, &header::IF_RANGE) == dated
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Comparison {
    Strong,
    Weak,
}

fn date(headers: &HeaderMap, name: &HeaderName) -> Option<SystemTime> {
    httpdate::parse_http_date(headers.get(name)?.to_str().ok()?).ok()
}

fn tags(headers: &HeaderMap, name: &HeaderName, comparison: Comparison) -> Result<Option<Tags>, Malformed> {
    let mut lines = headers.get_all(name).peekable();
    if lines.peek().is_none() {
        return Ok(None);
    }
    let mut list = Vec::new();
    let mut stars = 0;
    let mut others = 0;
    for line in lines {
        let mut rest = line.to_str().map_err(|_| Malformed)?.trim();
        while !rest.is_empty() {
            if let Some(behind) = rest.strip_prefix('*') {
                stars += 1;
                rest = next_element(behind)?;
                continue;
            }
            let (tag, weak, behind) = one_tag(rest)?;
            others += 1;
            if !(weak && comparison == Comparison::Strong) {
                list.push(own_tag(tag).map_or_else(|| Tag::S3(tag.to_owned()), Tag::Content));
            }
            rest = next_element(behind)?;
        }
    }
    match (stars, others) {
        (1, 0) => Ok(Some(Tags::Any)),
        (0, 1..) => Ok(Some(Tags::Of(list))),
        _ => Err(Malformed),
    }
}

/// Splits `"tag"` or `W/"tag"` off the front.
fn one_tag(text: &str) -> Result<(&str, bool, &str), Malformed> {
    let (weak, quoted) = text.strip_prefix("W/").map_or((false, text), |quoted| (true, quoted));
    let (tag, behind) = quoted.strip_prefix('"').and_then(|open| open.split_once('"')).ok_or(Malformed)?;
    Ok((tag, weak, behind))
}

/// What follows the comma, or nothing.
fn next_element(text: &str) -> Result<&str, Malformed> {
    let text = text.trim_start();
    if text.is_empty() {
        return Ok(text);
    }
    // Empty elements are allowed: `"a", , "b"`.
    text.strip_prefix(',').map(|rest| rest.trim_start_matches([',', ' ', '\t'])).ok_or(Malformed)
}

fn own_tag(tag: &str) -> Option<[u8; 16]> {
    let digits = tag.strip_prefix("b3-").filter(|digits| digits.len() == 32)?;
    // Lower case only: a tag has one spelling, and comparison is octet by octet.
    let lower = digits.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
    if lower { u128::from_str_radix(digits, 16).ok().map(u128::to_be_bytes) } else { None }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use actix_web::http::header::HeaderValue;
    use gossip_cdn_protocol::{Content, ContentHash, NodeId, Sha256Digest, VectorClock, Version};
    use gossip_cdn_schema::headers::entity_tag;

    use super::*;

    fn headers(lines: &[(HeaderName, &str)]) -> HeaderMap {
        let mut map = HeaderMap::new();
        for (name, value) in lines {
            map.append(name.clone(), HeaderValue::from_str(value).unwrap());
        }
        map
    }

    fn hash() -> ContentHash {
        ContentHash::of(b"x")
    }

    fn payload() -> Payload {
        Payload {
            hash: hash(),
            sha256: Sha256Digest([0; 32]),
            size: 1,
            media_type: String::new(),
            file_name: None,
            object: None,
            is_public: false,
        }
    }

    fn stamp() -> Stamp {
        // Sun, 06 Nov 1994 08:49:37 GMT and a half second.
        Stamp::at(WallTime(784_111_777_500))
    }

    const LATER: WallTime = WallTime(784_111_778_000);
    const THEN: &str = "Sun, 06 Nov 1994 08:49:37 GMT";
    const BEFORE: &str = "Sun, 06 Nov 1994 08:49:36 GMT";

    #[test]
    fn the_entity_tag_is_the_first_half_of_the_hash_and_is_found_again() {
        let tag = entity_tag(&hash());
        assert_eq!(tag.len(), 37);
        let map = headers(&[(header::IF_MATCH, &tag)]);
        assert_eq!(tags(&map, &header::IF_MATCH, Comparison::Strong), Ok(Some(Tags::Of(vec![Tag::Content(hash().tag())]))));
    }

    #[test]
    fn lists_weak_tags_and_commas_inside_tags_are_read() {
        let tag = entity_tag(&hash());
        let map = headers(&[(header::IF_NONE_MATCH, &format!("\"a,b\", , W/{tag} ,\"\""))]);
        assert_eq!(
            tags(&map, &header::IF_NONE_MATCH, Comparison::Weak),
            Ok(Some(Tags::Of(vec![Tag::S3("a,b".into()), Tag::Content(hash().tag()), Tag::S3(String::new())])))
        );
        assert_eq!(
            tags(&map, &header::IF_NONE_MATCH, Comparison::Strong),
            Ok(Some(Tags::Of(vec![Tag::S3("a,b".into()), Tag::S3(String::new())]))),
            "weak is not strong"
        );
        for malformed in ["", "*, *", "*, \"a\"", "a", "\"a", "\"a\" \"b\"", "W/", "w/\"a\""] {
            let map = headers(&[(header::IF_MATCH, malformed)]);
            assert_eq!(tags(&map, &header::IF_MATCH, Comparison::Strong), Err(Malformed), "{malformed}");
        }
    }

    #[test]
    fn reads_are_judged_in_the_order_of_the_rfc() {
        let tag = entity_tag(&hash());
        let judge = |lines: &[(HeaderName, &str)]| of_read(&headers(lines), &payload(), stamp(), LATER);
        assert_eq!(judge(&[]), ReadOutcome::Proceed);
        assert_eq!(judge(&[(header::IF_NONE_MATCH, &tag)]), ReadOutcome::NotModified);
        assert_eq!(judge(&[(header::IF_NONE_MATCH, "*")]), ReadOutcome::NotModified);
        assert_eq!(judge(&[(header::IF_NONE_MATCH, "\"b3-other\"")]), ReadOutcome::Proceed);
        assert_eq!(judge(&[(header::IF_MATCH, "\"x\""), (header::IF_NONE_MATCH, &tag)]), ReadOutcome::Failed, "If-Match comes first");
        assert_eq!(
            judge(&[(header::IF_MATCH, &tag), (header::IF_UNMODIFIED_SINCE, BEFORE)]),
            ReadOutcome::Proceed,
            "the tag outranks the date"
        );
        assert_eq!(judge(&[(header::IF_UNMODIFIED_SINCE, BEFORE)]), ReadOutcome::Failed);
        assert_eq!(judge(&[(header::IF_UNMODIFIED_SINCE, THEN)]), ReadOutcome::Proceed);
        assert_eq!(judge(&[(header::IF_MODIFIED_SINCE, THEN)]), ReadOutcome::NotModified);
        assert_eq!(judge(&[(header::IF_MODIFIED_SINCE, BEFORE)]), ReadOutcome::Proceed);
        assert_eq!(judge(&[(header::IF_MODIFIED_SINCE, "yesterday")]), ReadOutcome::Proceed, "not a date: ignored");
        assert_eq!(judge(&[(header::IF_NONE_MATCH, "\"x\""), (header::IF_MODIFIED_SINCE, THEN)]), ReadOutcome::Proceed);
        assert_eq!(judge(&[(header::IF_MATCH, "nonsense")]), ReadOutcome::Failed);
        assert_eq!(judge(&[(header::IF_NONE_MATCH, "nonsense")]), ReadOutcome::Proceed);
    }

    #[test]
    fn a_date_proves_nothing_before_its_second_is_over() {
        let judge = |now| of_read(&headers(&[(header::IF_MODIFIED_SINCE, THEN)]), &payload(), stamp(), now);
        assert_eq!(judge(WallTime(784_111_777_900)), ReadOutcome::Proceed, "another write may follow");
        assert_eq!(judge(WallTime(784_111_777_000)), ReadOutcome::Proceed, "the clock of another node is ahead");
        assert_eq!(judge(LATER), ReadOutcome::NotModified);
        let now = WallTime(784_111_000_000);
        assert_eq!(last_modified(stamp(), now), SystemTime::UNIX_EPOCH + Duration::from_secs(784_111_000), "never in the future");
    }

    #[test]
    fn a_date_on_a_write_counts_only_without_if_match() {
        let read = |lines: &[(HeaderName, &str)]| of_write(&headers(lines)).map(|condition| condition.0);
        let (date, absent) = ((header::IF_UNMODIFIED_SINCE, THEN), (header::IF_NONE_MATCH, "*"));
        assert_eq!(read(&[date.clone(), absent]), Ok(vec![Precondition::UnmodifiedSince(784_111_777), Precondition::Absent]));
        assert_eq!(
            read(&[date, (header::IF_MATCH, &entity_tag(&hash()))]),
            Ok(vec![Precondition::HasTag(vec![Tag::Content(hash().tag())])])
        );
        assert_eq!(read(&[(header::IF_UNMODIFIED_SINCE, "yesterday")]), Ok(vec![]));
        assert_eq!(read(&[(header::IF_NONE_MATCH, "\"")]), Err(Malformed));
    }

    #[test]
    fn if_range_takes_the_strong_tag_and_a_date_that_is_one() {
        let tag = entity_tag(&hash());
        let holds = |value: &str| if_range_holds(&headers(&[(header::IF_RANGE, value)]), &payload(), None);
        assert!(if_range_holds(&HeaderMap::new(), &payload(), None));
        assert!(holds(&tag));
        assert!(!holds(&format!("W/{tag}")) && !holds(THEN) && !holds("*") && !holds("\"x\""));
        let dated = |value: &str| if_range_holds(&headers(&[(header::IF_RANGE, value)]), &payload(), Some(last_modified(stamp(), LATER)));
        assert!(dated(THEN) && dated(&tag) && !dated(BEFORE) && !dated("\"x\""));
    }

    #[test]
    fn a_date_is_strong_once_its_second_is_over_and_while_one_version_lives() {
        let version = |origin: u8| {
            let (origin, stamp) = (NodeId::from_public_key(&[origin; 32]), stamp());
            let clock = VectorClock::from_iter([(origin, stamp)]);
            Version { stamp, origin, content: Content::Tombstone, clock, more: Default::default() }
        };
        let one = Record::from(vec![version(1)]);
        assert_eq!(strong_date(&one, LATER), Some(last_modified(stamp(), LATER)));
        assert_eq!(strong_date(&one, WallTime(784_111_777_900)), None);
        assert_eq!(strong_date(&Record::from(vec![version(1), version(2)]), LATER), None);
    }
}
