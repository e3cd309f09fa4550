//! Parses and evaluates the preconditions of a request: `If-Match` and the related headers (RFC
//! 9110 section 13).
//!
//! 1. A payload has the entity tag [`Payload::entity_tag`] in both APIs. A precondition may also
//!    name any payload as `"b3-<first 32 hexadecimal digits of BLAKE3>"`. As in S3, a tag may lack
//!    its quotation marks.
//! 2. `If-Match` and `If-Range` use strong comparison, so a weak tag never matches. `If-None-Match`
//!    uses weak comparison.
//! 3. `If-Match` overrides `If-Unmodified-Since`, and `If-None-Match` overrides
//!    `If-Modified-Since`.
//! 4. For a read, malformed tags match nothing, and a malformed date is ignored.
//! 5. A write is refused if it has a precondition that cannot be evaluated. This departs from the
//!    RFC, which would ignore a malformed date and `If-Modified-Since`, and so overwrite what the
//!    client meant to protect.
//!
//! The preconditions of a write become a [`Condition`], which the nodes decide by consensus. So no
//! other conditional write, at any node, can come between the check and the write.

use std::fmt;
use std::time::{Duration, SystemTime};

use gossip_cdn_model::condition::{Condition, Precondition, Tag};
use gossip_cdn_model::{Payload, Record, Stamp, WallTime};

use crate::headers::etag_of;

/// The preconditions of a request. A field is `None` if the request does not have that header, or
/// another overrides it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Preconditions {
    if_match: Option<Tags>,
    if_none_match: Option<Tags>,
    if_unmodified_since: Option<Date>,
    if_modified_since: Option<Date>,
    if_range: Option<String>,
}

/// The result of a read's preconditions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadOutcome {
    /// As if there were no precondition.
    Proceed,
    /// 304.
    NotModified,
    /// 412.
    Failed,
}

/// Why the preconditions of a write cannot be evaluated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PreconditionError {
    /// `If-Match` or `If-None-Match` breaks the grammar.
    MalformedTags,
    /// `If-Unmodified-Since` is not one HTTP date.
    MalformedDate,
    /// The request has `If-Modified-Since`, which is defined only for reads.
    ModifiedSince,
}

/// The value of `If-Match` or `If-None-Match`.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Tags {
    /// `*`, which matches whatever exists.
    Any,
    /// The tags that can match, without `W/` and quotation marks.
    Of(Vec<String>),
    Malformed,
}

/// The value of a header with a date.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Date {
    At(SystemTime),
    Malformed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Comparison {
    Strong,
    Weak,
}

impl Preconditions {
    /// Reads the lines of a request's headers, whose names are in lowercase. Lines with the same
    /// name form one list.
    pub fn parse<'a>(lines: impl IntoIterator<Item = (&'a str, &'a [u8])>) -> Self {
        const NAMES: [&str; 5] = [
            "if-match",
            "if-none-match",
            "if-unmodified-since",
            "if-modified-since",
            "if-range",
        ];
        let mut values = [const { None::<String> }; NAMES.len()];
        for (name, value) in lines {
            let Some(index) = NAMES.iter().position(|known| *known == name) else {
                continue;
            };
            let value = String::from_utf8_lossy(value.trim_ascii());
            values[index] = Some(match values[index].take() {
                Some(earlier) => earlier + ", " + &value,
                None => value.into_owned(),
            });
        }
        let [
            if_match,
            if_none_match,
            if_unmodified_since,
            if_modified_since,
            if_range,
        ] = values;
        Self {
            if_unmodified_since: if_unmodified_since
                .filter(|_| if_match.is_none())
                .map(|text| Date::parse(&text)),
            if_modified_since: if_modified_since
                .filter(|_| if_none_match.is_none())
                .map(|text| Date::parse(&text)),
            if_match: if_match.map(|text| Tags::parse(&text, Comparison::Strong)),
            if_none_match: if_none_match.map(|text| Tags::parse(&text, Comparison::Weak)),
            if_range,
        }
    }

    /// Whether an operation that evaluates no preconditions has to refuse the request. A read may
    /// disregard those that could only save the client a transfer.
    pub fn must_be_evaluated(&self, is_read: bool) -> bool {
        let has_demand = self.if_match.is_some() || self.if_unmodified_since.is_some();
        let has_copy = self.if_none_match.is_some() || self.if_modified_since.is_some();
        has_demand || has_copy && !is_read
    }

    /// Whether the request has `If-Match`, which nothing satisfies unless it exists.
    pub fn has_if_match(&self) -> bool {
        self.if_match.is_some()
    }

    /// Whether `If-None-Match` lists that entity tag. `*` lists none.
    pub fn lists_copy(&self, etag: &str) -> bool {
        matches!(&self.if_none_match, Some(Tags::Of(tags)) if tags.iter().any(|tag| tag == opaque(etag)))
    }

    /// Evaluates a read of a payload that was uploaded with that stamp, at that date.
    pub fn of_read(
        &self,
        payload: &Payload,
        written: Stamp,
        date: WallTime,
        now: WallTime,
    ) -> ReadOutcome {
        self.evaluate(
            |tag| to_model(tag).names(payload),
            Some(last_modified(date, now)),
            is_second_over(written, now),
        )
    }

    /// Evaluates a read of a response with these values of `ETag` and `Last-Modified`.
    pub fn of_response(&self, etag: Option<&str>, modified: Option<SystemTime>) -> ReadOutcome {
        if matches!(self.if_match, Some(Tags::Of(_)))
            && etag.is_some_and(|etag| etag.starts_with("W/"))
        {
            return ReadOutcome::Failed;
        }
        self.evaluate(
            |tag| etag.is_some_and(|etag| opaque(etag) == tag),
            modified,
            true,
        )
    }

    /// Follows the order of RFC 9110 section 13.2.2. A date confirms a client's copy only if it is
    /// final.
    fn evaluate(
        &self,
        is_own: impl Fn(&str) -> bool,
        modified: Option<SystemTime>,
        is_date_final: bool,
    ) -> ReadOutcome {
        let matches = |tags: &Option<Tags>| tags.as_ref().map(|tags| tags.matches(&is_own));
        let is_unmodified = |date: Option<Date>| match date? {
            Date::At(since) => Some(modified? <= since),
            Date::Malformed => None,
        };
        if matches(&self.if_match) == Some(false)
            || is_unmodified(self.if_unmodified_since) == Some(false)
        {
            ReadOutcome::Failed
        } else if matches(&self.if_none_match) == Some(true)
            || is_date_final && is_unmodified(self.if_modified_since) == Some(true)
        {
            ReadOutcome::NotModified
        } else {
            ReadOutcome::Proceed
        }
    }

    /// Whether the request's `Range` applies to that payload of a record, because `If-Range` is
    /// absent or names it.
    pub fn allows_range(&self, payload: &Payload, record: &Record, now: WallTime) -> bool {
        let Some(held) = &self.if_range else {
            return true;
        };
        *held == etag_of(payload)
            || strong_date(record, now).is_some_and(|date| Date::parse(held) == Date::At(date))
    }

    /// The condition of a write.
    pub fn of_write(&self) -> Result<Condition, PreconditionError> {
        if self.if_modified_since.is_some() {
            return Err(PreconditionError::ModifiedSince);
        }
        let mut all = Vec::new();
        if let Some(tags) = &self.if_match {
            all.push(
                tags.list()?
                    .map_or(Precondition::Exists, Precondition::HasTag),
            );
        }
        if let Some(date) = self.if_unmodified_since {
            let Date::At(since) = date else {
                return Err(PreconditionError::MalformedDate);
            };
            all.push(Precondition::UnmodifiedSince(
                since
                    .duration_since(SystemTime::UNIX_EPOCH)
                    .unwrap_or_default()
                    .as_secs(),
            ));
        }
        if let Some(tags) = &self.if_none_match {
            all.push(
                tags.list()?
                    .map_or(Precondition::Absent, Precondition::LacksTag),
            );
        }
        Ok(Condition(all))
    }
}

impl fmt::Display for PreconditionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::MalformedTags => {
                "If-Match and If-None-Match must be * or a list of entity tags in quotes."
            }
            Self::MalformedDate => {
                "If-Unmodified-Since must be one date such as Sun, 06 Nov 1994 08:49:37 GMT."
            }
            Self::ModifiedSince => {
                "If-Modified-Since works only with GET and HEAD. For a write, use If-Match or \
                 If-Unmodified-Since."
            }
        })
    }
}

impl Tags {
    fn parse(text: &str, comparison: Comparison) -> Self {
        // Empty elements are allowed: `"a", , "b"`.
        const SEPARATORS: [char; 3] = [',', ' ', '\t'];
        if text == "*" {
            return Self::Any;
        }
        let mut tags = Vec::new();
        let mut rest = text.trim_start_matches(SEPARATORS);
        loop {
            let strong = rest.strip_prefix("W/").unwrap_or(rest);
            let Some((tag, behind)) = split_tag(strong) else {
                return Self::Malformed;
            };
            if strong.len() == rest.len() || comparison == Comparison::Weak {
                tags.push(tag.to_owned());
            }
            rest = behind.trim_start_matches(SEPARATORS);
            if rest.is_empty() {
                return Self::Of(tags);
            }
            if !behind.trim_start().starts_with(',') {
                return Self::Malformed;
            }
        }
    }

    fn matches(&self, is_own: impl Fn(&str) -> bool) -> bool {
        match self {
            Self::Any => true,
            Self::Of(tags) => tags.iter().any(|tag| is_own(tag)),
            Self::Malformed => false,
        }
    }

    /// The tags for a write; `None` for `*`.
    fn list(&self) -> Result<Option<Vec<Tag>>, PreconditionError> {
        match self {
            Self::Any => Ok(None),
            Self::Of(tags) => Ok(Some(tags.iter().map(|tag| to_model(tag)).collect())),
            Self::Malformed => Err(PreconditionError::MalformedTags),
        }
    }
}

impl Date {
    fn parse(text: &str) -> Self {
        httpdate::parse_http_date(text).map_or(Self::Malformed, Self::At)
    }
}

/// Splits a tag off the front, and removes its quotation marks if it has any.
fn split_tag(text: &str) -> Option<(&str, &str)> {
    if let Some(open) = text.strip_prefix('"') {
        return open.split_once('"');
    }
    let end = text
        .find(|letter: char| !letter.is_ascii_graphic() || "\",*".contains(letter))
        .unwrap_or(text.len());
    (end > 0).then(|| text.split_at(end))
}

/// The value of an `ETag` without `W/` and quotation marks.
fn opaque(etag: &str) -> &str {
    etag.trim_start_matches("W/").trim_matches('"')
}

/// Recognises a tag that names a payload by its hash. Only lowercase does, because tags are
/// compared byte by byte.
fn to_model(tag: &str) -> Tag {
    let is_hash = |digits: &&str| {
        digits.len() == 32
            && digits
                .bytes()
                .all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
    };
    match tag
        .strip_prefix("b3-")
        .filter(is_hash)
        .and_then(|digits| u128::from_str_radix(digits, 16).ok())
    {
        Some(hash) => Tag::Content(hash.to_be_bytes()),
        None => Tag::S3(tag.to_owned()),
    }
}

/// When a version was written, in whole seconds like HTTP dates. Never later than now, even if the
/// clock of another node is ahead (RFC 9110 section 8.8.2.1).
pub fn last_modified(date: WallTime, now: WallTime) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(date.min(now).0 / 1000)
}

/// Until the second of a version is over, another write may get the same date. The stamp decides:
/// if it lies ahead of the date, an earlier version may have had a later date.
fn is_second_over(written: Stamp, now: WallTime) -> bool {
    written.wall().0 / 1000 < now.0 / 1000
}

/// The date of a blob's winner if it is a strong validator (RFC 9110 section 8.8.2.2): no other
/// version known here has that date, and none will.
fn strong_date(record: &Record, now: WallTime) -> Option<SystemTime> {
    let [only] = record.versions() else {
        return None;
    };
    (is_second_over(only.written(), now) && !only.shares_second)
        .then(|| last_modified(only.date().time, now))
}

#[cfg(test)]
mod tests {
    use gossip_cdn_model::{Content, ContentHash, NodeId, Sha256Digest, VectorClock, Version};

    use super::*;

    /// Sun, 06 Nov 1994 08:49:37 GMT and a half second.
    const WRITTEN: WallTime = WallTime(784_111_777_500);
    const LATER: WallTime = WallTime(784_111_778_000);
    const THEN: &str = "Sun, 06 Nov 1994 08:49:37 GMT";
    const BEFORE: &str = "Sun, 06 Nov 1994 08:49:36 GMT";

    fn parse(lines: &[(&str, &str)]) -> Preconditions {
        Preconditions::parse(lines.iter().map(|(name, value)| (*name, value.as_bytes())))
    }

    fn payload() -> Payload {
        Payload {
            hash: ContentHash::of(b"x"),
            sha256: Some(Sha256Digest([0; 32])),
            list: Default::default(),
            size: 1,
            media_type: String::new(),
            kind: Default::default(),
        }
    }

    /// A record with that many concurrent versions.
    fn record(versions: u8) -> Record {
        let version = |number: u8| {
            let writer = NodeId::from_public_key(&[number; 32]);
            let stamp = Stamp::at(WRITTEN);
            Version::new(
                stamp,
                writer,
                Content::Tombstone,
                VectorClock::from_iter([(writer, stamp)]),
            )
        };
        Record::from(Vec::from_iter((1..=versions).map(version)))
    }

    #[test]
    fn lists_weak_tags_bare_tags_and_commas_inside_tags_are_read() {
        let of = |tags: &[&str]| Tags::Of(tags.iter().map(|tag| (*tag).to_owned()).collect());
        let list = r#""a,b", , W/"c" ,"",d-1"#;
        assert_eq!(
            Tags::parse(list, Comparison::Weak),
            of(&["a,b", "c", "", "d-1"])
        );
        assert_eq!(
            Tags::parse(list, Comparison::Strong),
            of(&["a,b", "", "d-1"])
        );
        assert_eq!(
            parse(&[("if-match", "\"a\""), ("accept", "*"), ("if-match", " b ")]).if_match,
            Some(of(&["a", "b"]))
        );
        for malformed in [
            "",
            ",",
            "*, *",
            "*, \"a\"",
            "\"a\", *",
            "a b",
            "\"a",
            "a\"",
            "\"a\" \"b\"",
            "W/",
            "w/\"a\"",
        ] {
            assert_eq!(
                Tags::parse(malformed, Comparison::Strong),
                Tags::Malformed,
                "{malformed}"
            );
        }
    }

    #[test]
    fn reads_are_judged_in_the_order_of_the_rfc() {
        use ReadOutcome::{Failed, NotModified, Proceed};
        let tag = &*etag_of(&payload());
        let table: [(&[(&str, &str)], _); 14] = [
            (&[], Proceed),
            (&[("if-none-match", tag)], NotModified),
            (&[("if-none-match", "*")], NotModified),
            (&[("if-none-match", "\"b3-other\"")], Proceed),
            (&[("if-match", "\"x\""), ("if-none-match", tag)], Failed),
            (
                &[("if-match", tag), ("if-unmodified-since", BEFORE)],
                Proceed,
            ),
            (&[("if-unmodified-since", BEFORE)], Failed),
            (&[("if-unmodified-since", THEN)], Proceed),
            (&[("if-modified-since", THEN)], NotModified),
            (&[("if-modified-since", BEFORE)], Proceed),
            (&[("if-modified-since", "yesterday")], Proceed),
            (
                &[("if-none-match", "\"x\""), ("if-modified-since", THEN)],
                Proceed,
            ),
            (&[("if-match", "no tag")], Failed),
            (&[("if-none-match", "no tag")], Proceed),
        ];
        let modified = last_modified(WRITTEN, LATER);
        for (lines, outcome) in table {
            assert_eq!(
                parse(lines).of_read(&payload(), Stamp::at(WRITTEN), WRITTEN, LATER),
                outcome,
                "{lines:?}"
            );
            assert_eq!(
                parse(lines).of_response(Some(tag), Some(modified)),
                outcome,
                "{lines:?}"
            );
        }
    }

    #[test]
    fn the_weak_tag_of_a_response_confirms_a_copy_but_meets_no_demand() {
        let outcomes = ["if-none-match", "if-match"]
            .map(|name| parse(&[(name, "\"a\"")]).of_response(Some("W/\"a\""), None));
        assert_eq!(outcomes, [ReadOutcome::NotModified, ReadOutcome::Failed]);
    }

    #[test]
    fn a_date_proves_nothing_before_its_second_is_over() {
        let judge = |now| {
            parse(&[("if-modified-since", THEN)]).of_read(
                &payload(),
                Stamp::at(WRITTEN),
                WRITTEN,
                now,
            )
        };
        assert_eq!(
            judge(WallTime(784_111_777_900)),
            ReadOutcome::Proceed,
            "another write may follow"
        );
        assert_eq!(
            judge(WallTime(784_111_777_000)),
            ReadOutcome::Proceed,
            "the clock of another node is ahead"
        );
        assert_eq!(judge(LATER), ReadOutcome::NotModified);
        let modified = last_modified(WRITTEN, WallTime(784_111_000_000));
        assert_eq!(
            modified,
            SystemTime::UNIX_EPOCH + Duration::from_secs(784_111_000),
            "never in the future"
        );
    }

    #[test]
    fn each_precondition_of_a_write_is_kept_overridden_or_refused() {
        let read = |lines: &[(&str, &str)]| parse(lines).of_write().map(|condition| condition.0);
        let date = ("if-unmodified-since", THEN);
        assert_eq!(
            read(&[date, ("if-none-match", "*")]),
            Ok(vec![
                Precondition::UnmodifiedSince(784_111_777),
                Precondition::Absent
            ])
        );
        let by_hash = Precondition::HasTag(vec![Tag::Content(payload().hash.tag())]);
        assert_eq!(
            read(&[date, ("if-match", &etag_of(&payload()))]),
            Ok(vec![by_hash])
        );
        assert_eq!(
            read(&[("if-unmodified-since", "yesterday")]),
            Err(PreconditionError::MalformedDate)
        );
        assert_eq!(read(&[date, date]), Err(PreconditionError::MalformedDate));
        assert_eq!(
            read(&[("if-modified-since", THEN)]),
            Err(PreconditionError::ModifiedSince)
        );
        assert_eq!(
            read(&[("if-none-match", "\"")]),
            Err(PreconditionError::MalformedTags)
        );
    }

    #[test]
    fn if_range_takes_the_strong_tag_and_a_date_that_no_other_version_can_have() {
        let tag = etag_of(&payload());
        let holds = |value: &str, versions, now| {
            parse(&[("if-range", value)]).allows_range(&payload(), &record(versions), now)
        };
        assert!(Preconditions::default().allows_range(&payload(), &record(2), LATER));
        assert!(holds(&tag, 2, LATER) && holds(THEN, 1, LATER));
        assert!(!holds(THEN, 2, LATER) && !holds(THEN, 1, WallTime(784_111_777_900)));
        for other in [&format!("W/{tag}"), BEFORE, "*", "\"x\""] {
            assert!(!holds(other, 1, LATER), "{other}");
        }
    }
}
