//! Which responses are compressed, in which coding, and under which entity tag (RFC 9110 sections
//! 8.4 and 12.5.3).

use std::ops::RangeInclusive;

use actix_web::http::header::{self, HeaderMap, HeaderValue};
use gossip_cdn_schema::headers::essence;
use gossip_cdn_server::preconditions::preconditions_of;

use super::fields::{items, joined};

/// The sizes of the bodies that are compressed, in bytes.
const SIZES: RangeInclusive<u64> = 1 << 10..=16 << 20;
/// The media types that compress well, besides `text/*` and those that end in `+json` or `+xml`.
const TYPES: [&str; 9] = [
    "application/javascript",
    "application/json",
    "application/wasm",
    "application/x-javascript",
    "application/xml",
    "font/otf",
    "font/ttf",
    "image/vnd.microsoft.icon",
    "image/x-icon",
];
/// Marks the entity tag of a compressed response if that of the plain one was weak.
const WEAK: &str = "-weak";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Coding {
    Brotli,
    /// Browsers offer brotli only over HTTPS.
    Gzip,
}

impl Coding {
    /// The better one first.
    pub(crate) const ALL: [Self; 2] = [Self::Brotli, Self::Gzip];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Brotli => "br",
            Self::Gzip => "gzip",
        }
    }

    /// Whether a request names it with a weight above 0.
    pub(crate) fn is_accepted(self, request: &HeaderMap) -> bool {
        items(&joined(request, header::ACCEPT_ENCODING).unwrap_or_default()).any(|item| {
            let (name, weight) = item.split_once(';').unwrap_or((item, "q=1"));
            name.trim().eq_ignore_ascii_case(self.name())
                && weight.contains(|digit| matches!(digit, '1'..='9'))
        })
    }

    /// The entity tag of a response in this coding. It is weak, because another release may
    /// compress differently.
    pub(crate) fn tag(self, response: &HeaderMap) -> Option<String> {
        let tag = response.get(header::ETAG)?.to_str().ok()?;
        let weakness = if tag.starts_with("W/") { WEAK } else { "" };
        Some(format!(
            "W/\"{}{weakness}-{}\"",
            tag.trim_start_matches("W/").trim_matches('"'),
            self.name()
        ))
    }

    /// The tag from which [`Self::tag`] has made this one.
    fn original_tag(self, tag: &str) -> Option<String> {
        let text = tag
            .strip_prefix("W/\"")?
            .strip_suffix('"')?
            .strip_suffix(self.name())?
            .strip_suffix('-')?;
        Some(
            text.strip_suffix(WEAK)
                .map_or_else(|| format!("\"{text}\""), |text| format!("W/\"{text}\"")),
        )
    }

    /// Whether the client has a response in this coding already.
    pub(crate) fn is_held(self, response: &HeaderMap, request: &HeaderMap) -> bool {
        self.tag(response)
            .is_some_and(|own| preconditions_of(request).lists_copy(&own))
    }
}

/// Turns the tags of compressed responses in `If-Match` back into those that the origin knows.
pub(crate) fn restore_tags(request: &mut HeaderMap) {
    let Some(list) = joined(request, header::IF_MATCH) else {
        return;
    };
    let restore = |tag: &str| {
        Coding::ALL
            .iter()
            .find_map(|coding| coding.original_tag(tag))
    };
    if items(&list).any(|tag| restore(tag).is_some()) {
        let tags =
            Vec::from_iter(items(&list).map(|tag| restore(tag).unwrap_or_else(|| tag.to_owned())));
        HeaderValue::try_from(tags.join(", "))
            .map(|value| request.insert(header::IF_MATCH, value))
            .ok();
    }
}

/// Whether a response with a body of that length may be compressed, and gains from it.
pub(crate) fn is_compressible(response: &HeaderMap, length: u64) -> bool {
    let is_text = |text: &str| {
        text.starts_with("text/")
            || text.ends_with("+json")
            || text.ends_with("+xml")
            || TYPES.contains(&text)
    };
    let is_forbidden = || {
        items(&joined(response, header::CACHE_CONTROL).unwrap_or_default())
            .any(|item| item.eq_ignore_ascii_case("no-transform"))
    };
    SIZES.contains(&length)
        && response
            .get(header::CONTENT_TYPE)
            .and_then(|value| value.to_str().ok())
            .is_some_and(|text| is_text(&essence(text)))
        && !response.contains_key(header::CONTENT_ENCODING)
        && !is_forbidden()
}

/// Whether a response says that it depends on the client's codings.
pub(crate) fn varies(response: &HeaderMap) -> bool {
    items(&joined(response, header::VARY).unwrap_or_default())
        .any(|name| name.eq_ignore_ascii_case("accept-encoding"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::examples::headers;

    #[test]
    fn only_text_of_a_useful_size_is_compressed_and_only_if_that_is_allowed() {
        for (lines, length, is_compressed) in [
            ("content-type: Text/HTML; charset=utf-8", 1024, true),
            ("content-type: image/svg+xml", 16 << 20, true),
            ("content-type: text/html", 1023, false),
            ("content-type: text/html", (16 << 20) + 1, false),
            ("content-type: image/png", 1024, false),
            (
                "content-type: text/html|content-encoding: gzip",
                1024,
                false,
            ),
            (
                "content-type: text/html|cache-control: public, No-Transform",
                1024,
                false,
            ),
        ] {
            assert_eq!(
                is_compressible(&headers(lines), length),
                is_compressed,
                "{lines} {length}"
            );
        }
    }

    #[test]
    fn a_coding_with_the_weight_zero_is_not_accepted() {
        let request = headers("accept-encoding: deflate, br;q=0.0, GZIP;q=0.5");
        assert_eq!(
            Coding::ALL.map(|coding| coding.is_accepted(&request)),
            [false, true]
        );
    }
}
