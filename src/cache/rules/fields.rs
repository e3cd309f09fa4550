//! Parses the header fields that caching depends on.

use std::borrow::Cow;
use std::time::UNIX_EPOCH;

use actix_web::http::header::{self, AsHeaderName, HeaderMap};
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
    /// The directives in `Cache-Control`. The first of two counts, and a malformed time counts
    /// as 0.
    pub(super) fn of(headers: &HeaderMap) -> Self {
        let mut directives = Self::default();
        for item in items(&joined(headers, header::CACHE_CONTROL).unwrap_or_default()) {
            let (name, value) = item.split_once('=').unwrap_or((item, ""));
            directives.set(
                &name.trim_end().to_ascii_lowercase(),
                seconds(value.trim_matches('"')).unwrap_or(0),
            );
        }
        directives
    }

    /// The directives of a response. `CDN-Cache-Control` replaces `Cache-Control`, unless it is
    /// malformed.
    pub(super) fn of_response(headers: &HeaderMap) -> Self {
        Self::targeted(headers).unwrap_or_else(|| Self::of(headers))
    }

    /// Whether a response may ever be served stale (RFC 9111 section 4.2.4). By the RFC, `s-maxage`
    /// always forbids that. Here an explicit permission beside it prevails, because that is what
    /// frameworks mean by the pair.
    pub(super) fn allow_stale(&self) -> bool {
        let is_explicit = self.stale_while_revalidate.is_some() || self.stale_if_error.is_some();
        !self.must_revalidate && !self.no_cache && (self.s_maxage.is_none() || is_explicit)
    }

    fn targeted(headers: &HeaderMap) -> Option<Self> {
        let members: sfv::Dictionary = sfv::Parser::new(&*joined(headers, "cdn-cache-control")?)
            .parse()
            .ok()?;
        let mut directives = Self {
            is_targeted: true,
            ..Self::default()
        };
        for (name, member) in &members {
            let sfv::ListEntry::Item(sfv::Item {
                bare_item: value, ..
            }) = member
            else {
                continue;
            };
            let number = value
                .as_integer()
                .and_then(|number| u64::try_from(i64::from(number)).ok());
            if number.is_none() && ["max-age", "s-maxage"].contains(&name.as_str()) {
                return None;
            }
            if value.as_boolean() != Some(false) {
                directives.set(name.as_str(), number.unwrap_or(0).min(MAX_SECONDS));
            }
        }
        (!members.is_empty()).then_some(directives)
    }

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

/// All lines of a field as one; `None` if there is none.
pub(super) fn joined(headers: &HeaderMap, name: impl AsHeaderName) -> Option<Cow<'_, str>> {
    let lines = headers
        .get_all(name)
        .map(|line| String::from_utf8_lossy(line.as_bytes()));
    lines.reduce(|all, line| Cow::Owned(all.into_owned() + ", " + &line))
}

/// The members of a list that is separated by commas. A comma in a quoted string separates nothing.
pub(super) fn items(list: &str) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    let mut is_escaped = false;
    let is_separator = move |letter| {
        is_quoted ^= letter == '"' && !is_escaped;
        is_escaped = is_quoted && letter == '\\' && !is_escaped;
        letter == ',' && !is_quoted
    };
    list.split(is_separator)
        .map(str::trim)
        .filter(|item| !item.is_empty())
}

/// A number of seconds, which has only digits.
pub(super) fn seconds(text: &str) -> Option<u64> {
    let is_number = !text.is_empty() && text.bytes().all(|digit| digit.is_ascii_digit());
    is_number.then(|| text.parse().unwrap_or(MAX_SECONDS).min(MAX_SECONDS))
}

/// The date in a field. Case does not matter to a cache (RFC 9111 section 4.2).
pub(super) fn date(headers: &HeaderMap, name: impl AsHeaderName) -> Option<WallTime> {
    let text = joined(headers, name)?;
    let mut is_in_word = false;
    let capitalize =
        |letter: char| match std::mem::replace(&mut is_in_word, letter.is_ascii_alphabetic()) {
            true => letter.to_ascii_lowercase(),
            false => letter.to_ascii_uppercase(),
        };
    let time = httpdate::parse_http_date(
        &text
            .chars()
            .map(capitalize)
            .collect::<String>()
            .replace("Gmt", "GMT"),
    )
    .ok()?;
    Some(WallTime(
        time.duration_since(UNIX_EPOCH).ok()?.as_secs() * 1000,
    ))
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
