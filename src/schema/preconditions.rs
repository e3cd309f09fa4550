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
    /// Extracts the preconditions from the header lines of a request, whose names must be in
    /// lowercase. Lines with the same name form one list.
    pub fn parse<'a>(lines: impl IntoIterator<Item = (&'a str, &'a [u8])>) -> Self {
        let mut if_match = None;
        let mut if_none_match = None;
        let mut if_unmodified_since = None;
        let mut if_modified_since = None;
        let mut if_range = None;
        for (name, value) in lines {
            let header: &mut Option<String> = match name {
                "if-match" => &mut if_match,
                "if-none-match" => &mut if_none_match,
                "if-unmodified-since" => &mut if_unmodified_since,
                "if-modified-since" => &mut if_modified_since,
                "if-range" => &mut if_range,
                _ => continue,
            };
            let value = String::from_utf8_lossy(value.trim_ascii());
            *header = match header.take() {
                Some(earlier) => Some(earlier + ", " + &value),
                None => Some(value.into_owned()),
            };
        }

        // A header with entity tags overrides its counterpart with a date.
        if if_match.is_some() {
            if_unmodified_since = None;
        }
        if if_none_match.is_some() {
            if_modified_since = None;
        }
        Self {
            if_match: if_match.map(|text| Tags::parse(&text, Comparison::Strong)),
            if_none_match: if_none_match.map(|text| Tags::parse(&text, Comparison::Weak)),
            if_unmodified_since: if_unmodified_since.map(|text| Date::parse(&text)),
            if_modified_since: if_modified_since.map(|text| Date::parse(&text)),
            if_range,
        }
    }

    /// Returns whether the request has a precondition that must not be ignored. An operation that
    /// evaluates no preconditions has to refuse such a request.
    ///
    /// A read may ignore `If-None-Match` and `If-Modified-Since`, because they could only save the
    /// client a transfer.
    pub fn must_be_evaluated(&self, is_read: bool) -> bool {
        if self.if_match.is_some() || self.if_unmodified_since.is_some() {
            return true;
        }
        !is_read && (self.if_none_match.is_some() || self.if_modified_since.is_some())
    }

    /// Returns whether the request has `If-Match`, which a missing resource never satisfies.
    pub fn has_if_match(&self) -> bool {
        self.if_match.is_some()
    }

    /// Returns whether `If-None-Match` lists `etag` by name. `*` lists no tag.
    pub fn lists_copy(&self, etag: &str) -> bool {
        let Some(Tags::Of(tags)) = &self.if_none_match else {
            return false;
        };
        tags.iter().any(|tag| tag == opaque_tag(etag))
    }

    /// Evaluates the preconditions for a read of `payload`. `written` is the stamp of its upload,
    /// and `date` is the time that it reports as `Last-Modified`.
    pub fn of_read(
        &self,
        payload: &Payload,
        written: Stamp,
        date: WallTime,
        now: WallTime,
    ) -> ReadOutcome {
        let is_current_tag = |tag: &str| parse_tag(tag).names(payload);
        let modified = last_modified(date, now);
        let is_date_final = is_second_over(written, now);
        self.evaluate(is_current_tag, Some(modified), is_date_final)
    }

    /// Evaluates the preconditions for a read of a response with these values of `ETag` and
    /// `Last-Modified`.
    pub fn of_response(&self, etag: Option<&str>, modified: Option<SystemTime>) -> ReadOutcome {
        // `If-Match` uses strong comparison, so no listed tag can match a weak `ETag`.
        let is_weak = etag.is_some_and(|etag| etag.starts_with("W/"));
        if is_weak && matches!(self.if_match, Some(Tags::Of(_))) {
            return ReadOutcome::Failed;
        }

        let is_current_tag = |tag: &str| etag.is_some_and(|etag| opaque_tag(etag) == tag);
        let is_date_final = true;
        self.evaluate(is_current_tag, modified, is_date_final)
    }

    /// Evaluates the preconditions of a read in the order of RFC 9110 section 13.2.2.
    /// `is_current_tag` returns whether an entity tag names the current content.
    ///
    /// `is_date_final` is false while another write could still get the date `modified`. Such a
    /// date cannot confirm the client's cached copy.
    fn evaluate(
        &self,
        is_current_tag: impl Fn(&str) -> bool,
        modified: Option<SystemTime>,
        is_date_final: bool,
    ) -> ReadOutcome {
        if let Some(tags) = &self.if_match
            && !tags.matches(&is_current_tag)
        {
            return ReadOutcome::Failed;
        }
        if let Some(Date::At(since)) = self.if_unmodified_since
            && modified.is_some_and(|modified| modified > since)
        {
            return ReadOutcome::Failed;
        }
        if let Some(tags) = &self.if_none_match
            && tags.matches(&is_current_tag)
        {
            return ReadOutcome::NotModified;
        }
        if let Some(Date::At(since)) = self.if_modified_since
            && is_date_final
            && modified.is_some_and(|modified| modified <= since)
        {
            return ReadOutcome::NotModified;
        }
        ReadOutcome::Proceed
    }

    /// Returns whether the request's `Range` applies to `payload`, a version of `record`. It does
    /// if `If-Range` is absent, or has the payload's entity tag or the record's date.
    pub fn allows_range(&self, payload: &Payload, record: &Record, now: WallTime) -> bool {
        let Some(validator) = &self.if_range else {
            return true;
        };
        if *validator == etag_of(payload) {
            return true;
        }
        strong_date(record, now).is_some_and(|date| Date::parse(validator) == Date::At(date))
    }

    /// Converts the preconditions into the condition of a write. Fails if one of them is malformed
    /// or is defined only for reads.
    pub fn of_write(&self) -> Result<Condition, PreconditionError> {
        if self.if_modified_since.is_some() {
            return Err(PreconditionError::ModifiedSince);
        }

        let mut preconditions = Vec::new();
        match &self.if_match {
            None => {}
            Some(Tags::Any) => preconditions.push(Precondition::Exists),
            Some(Tags::Of(tags)) => preconditions.push(Precondition::HasTag(parse_tags(tags))),
            Some(Tags::Malformed) => return Err(PreconditionError::MalformedTags),
        }
        match self.if_unmodified_since {
            None => {}
            Some(Date::At(date)) => {
                let since_epoch = date
                    .duration_since(SystemTime::UNIX_EPOCH)
                    .unwrap_or_default();
                preconditions.push(Precondition::UnmodifiedSince(since_epoch.as_secs()));
            }
            Some(Date::Malformed) => return Err(PreconditionError::MalformedDate),
        }
        match &self.if_none_match {
            None => {}
            Some(Tags::Any) => preconditions.push(Precondition::Absent),
            Some(Tags::Of(tags)) => preconditions.push(Precondition::LacksTag(parse_tags(tags))),
            Some(Tags::Malformed) => return Err(PreconditionError::MalformedTags),
        }
        Ok(Condition(preconditions))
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
    /// Parses `*` or a comma-separated list of entity tags. With strong comparison, weak tags
    /// (`W/`) are left out, because they can never match.
    fn parse(text: &str, comparison: Comparison) -> Self {
        // Empty elements are allowed: `"a", , "b"`.
        const SEPARATORS: [char; 3] = [',', ' ', '\t'];
        if text == "*" {
            return Self::Any;
        }

        let mut tags = Vec::new();
        let mut rest = text.trim_start_matches(SEPARATORS);
        loop {
            let is_weak = rest.starts_with("W/");
            let Some((tag, after_tag)) = split_tag(rest.strip_prefix("W/").unwrap_or(rest)) else {
                return Self::Malformed;
            };
            if !is_weak || comparison == Comparison::Weak {
                tags.push(tag.to_owned());
            }

            rest = after_tag.trim_start_matches(SEPARATORS);
            if rest.is_empty() {
                return Self::Of(tags);
            }
            let is_followed_by_comma = after_tag.trim_start().starts_with(',');
            if !is_followed_by_comma {
                return Self::Malformed;
            }
        }
    }

    /// Returns whether the header matches existing content, whose tags `is_current_tag` recognizes.
    fn matches(&self, is_current_tag: impl Fn(&str) -> bool) -> bool {
        match self {
            Self::Any => true,
            Self::Of(tags) => tags.iter().any(|tag| is_current_tag(tag)),
            Self::Malformed => false,
        }
    }
}

impl Date {
    fn parse(text: &str) -> Self {
        httpdate::parse_http_date(text).map_or(Self::Malformed, Self::At)
    }
}

/// Splits `text` into its first entity tag, without quotation marks, and the text after that tag.
/// Returns `None` if `text` does not begin with a tag.
fn split_tag(text: &str) -> Option<(&str, &str)> {
    if let Some(after_quote) = text.strip_prefix('"') {
        return after_quote.split_once('"');
    }
    // As in S3, a tag may lack its quotation marks.
    let ends_tag = |letter: char| !letter.is_ascii_graphic() || matches!(letter, '"' | ',' | '*');
    let length = text.find(ends_tag).unwrap_or(text.len());
    (length > 0).then(|| text.split_at(length))
}

/// Returns the value of an `ETag` without `W/` and quotation marks.
fn opaque_tag(etag: &str) -> &str {
    etag.trim_start_matches("W/").trim_matches('"')
}

fn parse_tags(tags: &[String]) -> Vec<Tag> {
    tags.iter().map(|tag| parse_tag(tag)).collect()
}

/// Parses an entity tag without quotation marks. `b3-` and 32 hexadecimal digits name a payload by
/// its hash, and anything else is a tag of S3. The digits must be in lowercase, because tags are
/// compared byte by byte.
fn parse_tag(tag: &str) -> Tag {
    if let Some(digits) = tag.strip_prefix("b3-")
        && digits.len() == 32
        && digits
            .bytes()
            .all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
        && let Ok(hash) = u128::from_str_radix(digits, 16)
    {
        return Tag::Content(hash.to_be_bytes());
    }
    Tag::S3(tag.to_owned())
}

/// Returns the `Last-Modified` of a version with that date, in whole seconds like HTTP dates. It is
/// never later than `now`, even if the clock of another node is ahead (RFC 9110 section 8.8.2.1).
pub fn last_modified(date: WallTime, now: WallTime) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(date.min(now).0 / 1000)
}

/// Returns whether the second in which a version was written has ended. Until then, another write
/// may get the same HTTP date.
///
/// This uses the version's stamp instead of its date: if the stamp is ahead of the date, an earlier
/// version may have had a later date.
fn is_second_over(written: Stamp, now: WallTime) -> bool {
    written.wall().0 / 1000 < now.0 / 1000
}

/// Returns the date of a blob's current version if it is a strong validator (RFC 9110 section
/// 8.8.2.2): no other version known here has that date, and none will get it.
fn strong_date(record: &Record, now: WallTime) -> Option<SystemTime> {
    let [version] = record.versions() else {
        return None;
    };
    if version.shares_second || !is_second_over(version.written(), now) {
        return None;
    }
    Some(last_modified(version.date().time, now))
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
            encryption: Default::default(),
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
