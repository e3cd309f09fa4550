//! Parses the header fields that caching depends on.

use std::borrow::Cow;
use std::time::UNIX_EPOCH;

use actix_web::http::header::{self, AsHeaderName, HeaderMap, HeaderValue};
use gossip_cdn_protocol::WallTime;

/// The largest number of seconds in a directive (RFC 9111 section 1.2.2).
const MAX_SECONDS: u64 = 1 << 31;

/// The directives of `Cache-Control`, or of `CDN-Cache-Control`. Times are in seconds.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Directives {
    /// Whether they come from `CDN-Cache-Control`, which overrides `Expires` too.
    pub(super) is_targeted: bool,
    pub(super) max_age: Option<u64>,
    pub(super) s_maxage: Option<u64>,
    pub(super) stale_while_revalidate: Option<u64>,
    pub(super) stale_if_error: Option<u64>,
    pub(super) no_cache: bool,
    pub(super) no_store: bool,
    pub(super) private: bool,
    pub(super) public: bool,
    /// Also set by `proxy-revalidate`.
    pub(super) must_revalidate: bool,
    pub(super) must_understand: bool,
    pub(super) immutable: bool,
}

impl Directives {
    /// Parses `Cache-Control`. If a directive is repeated, the first counts. A malformed time
    /// counts as 0.
    pub(super) fn of(headers: &HeaderMap) -> Self {
        let list = joined(headers, header::CACHE_CONTROL).unwrap_or_default();
        let mut directives = Self::default();
        for item in items(&list) {
            let (name, value) = item.split_once('=').unwrap_or((item, ""));
            let name = name.trim_end().to_ascii_lowercase();
            let seconds = seconds(value.trim_matches('"')).unwrap_or(0);
            directives.set(&name, seconds);
        }
        directives
    }

    /// Parses the directives of a response. `CDN-Cache-Control` replaces `Cache-Control`, unless it
    /// is malformed.
    pub(super) fn of_response(headers: &HeaderMap) -> Self {
        Self::targeted(headers).unwrap_or_else(|| Self::of(headers))
    }

    /// Returns whether a response may ever be served stale (RFC 9111 section 4.2.4).
    pub(super) fn allow_stale(&self) -> bool {
        if self.must_revalidate || self.no_cache {
            return false;
        }
        // By the RFC, `s-maxage` always forbids stale responses. Here an explicit permission
        // overrides it, because that is what frameworks mean when they send both.
        let is_explicitly_allowed =
            self.stale_while_revalidate.is_some() || self.stale_if_error.is_some();
        is_explicitly_allowed || self.s_maxage.is_none()
    }

    /// Parses `CDN-Cache-Control` (RFC 9213). Returns `None` if it is missing, empty or malformed.
    fn targeted(headers: &HeaderMap) -> Option<Self> {
        let text = joined(headers, "cdn-cache-control")?;
        let members: sfv::Dictionary = sfv::Parser::new(&*text).parse().ok()?;
        if members.is_empty() {
            return None;
        }

        let mut directives = Self {
            is_targeted: true,
            ..Self::default()
        };
        for (name, member) in &members {
            let sfv::ListEntry::Item(item) = member else {
                continue;
            };
            let value = &item.bare_item;
            let seconds = value
                .as_integer()
                .and_then(|number| u64::try_from(i64::from(number)).ok());
            let needs_seconds = matches!(name.as_str(), "max-age" | "s-maxage");
            if needs_seconds && seconds.is_none() {
                return None;
            }
            let is_switched_off = value.as_boolean() == Some(false);
            if !is_switched_off {
                directives.set(name.as_str(), seconds.unwrap_or(0).min(MAX_SECONDS));
            }
        }
        Some(directives)
    }

    /// Records one directive, and ignores unknown ones. A time that is already set is not replaced.
    fn set(&mut self, name: &str, seconds: u64) {
        match name {
            "max-age" => self.max_age = self.max_age.or(Some(seconds)),
            "s-maxage" => self.s_maxage = self.s_maxage.or(Some(seconds)),
            "stale-while-revalidate" => {
                self.stale_while_revalidate = self.stale_while_revalidate.or(Some(seconds))
            }
            "stale-if-error" => self.stale_if_error = self.stale_if_error.or(Some(seconds)),
            "no-cache" => self.no_cache = true,
            "no-store" => self.no_store = true,
            "private" => self.private = true,
            "public" => self.public = true,
            "must-revalidate" | "proxy-revalidate" => self.must_revalidate = true,
            "must-understand" => self.must_understand = true,
            "immutable" => self.immutable = true,
            _ => {}
        }
    }
}

/// Joins all lines of a header field with commas. Returns `None` if the field is missing.
pub(super) fn joined(headers: &HeaderMap, name: impl AsHeaderName) -> Option<Cow<'_, str>> {
    let mut lines = headers.get_all(name);
    let mut text = String::from_utf8_lossy(lines.next()?.as_bytes());
    for line in lines {
        text.to_mut().push_str(", ");
        text.to_mut()
            .push_str(&String::from_utf8_lossy(line.as_bytes()));
    }
    Some(text)
}

/// Returns whether the comma-separated list in a header field contains `token`, in any case.
pub(super) fn contains_token(headers: &HeaderMap, name: impl AsHeaderName, token: &str) -> bool {
    let list = joined(headers, name).unwrap_or_default();
    items(&list).any(|item| item.eq_ignore_ascii_case(token))
}

/// Decodes a header's value as Latin-1, one character for each byte, so that values which are not
/// UTF-8 stay distinct.
pub(crate) fn latin1_text(value: &HeaderValue) -> String {
    value.as_bytes().iter().copied().map(char::from).collect()
}

/// Parses the length of a body. It must fit an `i64`, which leaves room to round it up.
pub(super) fn body_length(text: &str) -> Option<u64> {
    let length: i64 = text.parse().ok()?;
    u64::try_from(length).ok()
}

/// Splits a comma-separated list into its trimmed, non-empty items. Commas within quoted strings do
/// not split.
pub(super) fn items(list: &str) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    let mut is_escaped = false;
    let is_separator = move |character: char| {
        if is_escaped {
            is_escaped = false;
        } else if character == '"' {
            is_quoted = !is_quoted;
        } else if character == '\\' && is_quoted {
            is_escaped = true;
        }
        character == ',' && !is_quoted
    };
    list.split(is_separator)
        .map(str::trim)
        .filter(|item| !item.is_empty())
}

/// Parses a number of seconds, which must have only digits, and caps it at [`MAX_SECONDS`].
pub(super) fn seconds(text: &str) -> Option<u64> {
    let is_number = !text.is_empty() && text.bytes().all(|digit| digit.is_ascii_digit());
    is_number.then(|| text.parse().unwrap_or(MAX_SECONDS).min(MAX_SECONDS))
}

/// Parses the date in a header field. A cache must ignore its case (RFC 9111 section 4.2).
pub(super) fn date(headers: &HeaderMap, name: impl AsHeaderName) -> Option<WallTime> {
    let text = joined(headers, name)?;
    // The parser accepts only the canonical case, as in "Sun, 09 Sep 2001 01:46:40 GMT".
    let canonical = capitalize_words(&text).replace("Gmt", "GMT");
    let time = httpdate::parse_http_date(&canonical).ok()?;
    let since_epoch = time.duration_since(UNIX_EPOCH).ok()?;
    Some(WallTime(since_epoch.as_secs() * 1000))
}

/// Puts the first letter of each word into uppercase, and all other letters into lowercase.
fn capitalize_words(text: &str) -> String {
    let mut capitalized = String::with_capacity(text.len());
    let mut follows_letter = false;
    for character in text.chars() {
        if follows_letter {
            capitalized.push(character.to_ascii_lowercase());
        } else {
            capitalized.push(character.to_ascii_uppercase());
        }
        follows_letter = character.is_ascii_alphabetic();
    }
    capitalized
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::examples::{DATE, NOW, headers};

    #[test]
    fn a_quoted_string_hides_its_commas_and_directives() {
        assert_eq!(
            items(r#" a, b="x,\"y,", ,c"#).collect::<Vec<_>>(),
            ["a", r#"b="x,\"y,""#, "c"]
        );
        assert_eq!(
            Directives::of(&headers(
                r#"cache-control: x="a, max-age=9", MAX-AGE=1|cache-control: max-age=2"#
            ))
            .max_age,
            Some(1)
        );
    }

    #[test]
    fn the_field_for_cdns_replaces_cache_control_unless_it_is_malformed() {
        for (targeted, max_age) in [
            ("max-age=5", Some(5)),
            ("no-store", None),
            ("max-age=\"5\"", Some(1)),
            ("max-age=5, &", Some(1)),
        ] {
            let headers = headers(&format!(
                "cache-control: max-age=1|cdn-cache-control: {targeted}"
            ));
            assert_eq!(
                Directives::of_response(&headers).max_age,
                max_age,
                "{targeted}"
            );
        }
    }

    #[test]
    fn a_date_may_have_any_case_but_only_one_line() {
        let read = |lines: &str| date(&headers(lines), "expires");
        assert_eq!(
            read(&format!("expires: {}", DATE.to_uppercase())),
            Some(NOW)
        );
        assert_eq!(
            (
                read("expires: 0"),
                read(&format!("expires: {DATE}|expires: {DATE}"))
            ),
            (None, None)
        );
    }
}
