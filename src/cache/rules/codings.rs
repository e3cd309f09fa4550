//! Which responses are compressed, in which coding, and under which entity tag (RFC 9110 sections
//! 8.4 and 12.5.3).

use std::ops::RangeInclusive;

use actix_web::http::header::{self, HeaderMap, HeaderValue};
use gossip_cdn_schema::headers::essence;
use gossip_cdn_server::preconditions::preconditions_of;

use super::fields::{contains_token, items, joined};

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

/// A content coding that the cache can produce.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Coding {
    Brotli,
    /// Browsers offer brotli only over HTTPS.
    Gzip,
}

impl Coding {
    /// All codings, in the order of preference.
    pub(crate) const ALL: [Self; 2] = [Self::Brotli, Self::Gzip];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Brotli => "br",
            Self::Gzip => "gzip",
        }
    }

    /// Returns whether the request's `Accept-Encoding` lists this coding with a weight above 0.
    pub(crate) fn is_accepted(self, request: &HeaderMap) -> bool {
        let accepted = joined(request, header::ACCEPT_ENCODING).unwrap_or_default();
        items(&accepted).any(|item| {
            let (name, weight) = item.split_once(';').unwrap_or((item, "q=1"));
            let has_nonzero_weight = weight.contains(|digit| matches!(digit, '1'..='9'));
            name.trim().eq_ignore_ascii_case(self.name()) && has_nonzero_weight
        })
    }

    /// Derives the entity tag for this coding from that of the uncompressed `response`: `"a"`
    /// becomes `W/"a-br"`. The tag is weak, because another version of this program may compress
    /// differently. A weak `W/"a"` becomes `W/"a-weak-br"`, so that it can be restored.
    pub(crate) fn tag(self, response: &HeaderMap) -> Option<String> {
        let original = response.get(header::ETAG)?.to_str().ok()?;
        let opaque = original.trim_start_matches("W/").trim_matches('"');
        let weak_marker = if original.starts_with("W/") { WEAK } else { "" };
        Some(format!("W/\"{opaque}{weak_marker}-{}\"", self.name()))
    }

    /// Reverses [`Self::tag`]: `W/"a-br"` becomes `"a"`. Returns `None` for any other kind of tag.
    fn original_tag(self, tag: &str) -> Option<String> {
        let text = tag.strip_prefix("W/\"")?.strip_suffix('"')?;
        let text = text.strip_suffix(self.name())?.strip_suffix('-')?;
        match text.strip_suffix(WEAK) {
            Some(opaque) => Some(format!("W/\"{opaque}\"")),
            None => Some(format!("\"{text}\"")),
        }
    }

    /// Returns whether the request's `If-None-Match` shows that the client already has `response`
    /// in this coding.
    pub(crate) fn is_cached_by_client(self, response: &HeaderMap, request: &HeaderMap) -> bool {
        self.tag(response)
            .is_some_and(|tag| preconditions_of(request).lists_copy(&tag))
    }
}

/// Turns the tags of compressed responses in `If-Match` back into those that the origin knows.
pub(crate) fn restore_tags(request: &mut HeaderMap) {
    let Some(list) = joined(request, header::IF_MATCH) else {
        return;
    };

    let mut tags = Vec::new();
    let mut has_changed = false;
    for tag in items(&list) {
        let original = Coding::ALL
            .iter()
            .find_map(|coding| coding.original_tag(tag));
        has_changed |= original.is_some();
        tags.push(original.unwrap_or_else(|| tag.to_owned()));
    }
    if has_changed && let Ok(value) = HeaderValue::try_from(tags.join(", ")) {
        request.insert(header::IF_MATCH, value);
    }
}

/// Returns whether a response with a body of `length` bytes may be compressed, and is worth it.
pub(crate) fn is_compressible(response: &HeaderMap, length: u64) -> bool {
    SIZES.contains(&length)
        && has_compressible_type(response)
        && !response.contains_key(header::CONTENT_ENCODING)
        && !contains_token(response, header::CACHE_CONTROL, "no-transform")
}

/// Returns whether the `Content-Type` of a response is one that compresses well.
fn has_compressible_type(response: &HeaderMap) -> bool {
    let Some(Ok(content_type)) = response.get(header::CONTENT_TYPE).map(HeaderValue::to_str) else {
        return false;
    };
    let media_type = essence(content_type);
    media_type.starts_with("text/")
        || media_type.ends_with("+json")
        || media_type.ends_with("+xml")
        || TYPES.contains(&&*media_type)
}

/// Returns whether the `Vary` header of a response lists `Accept-Encoding`.
pub(crate) fn varies_by_coding(response: &HeaderMap) -> bool {
    contains_token(response, header::VARY, "accept-encoding")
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
