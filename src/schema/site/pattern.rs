//! The patterns in `_redirects` and `_headers`, and the placeholders that they fill.
//!
//! `:name` matches one segment, and one `*` matches any text, including slashes. A pattern that is
//! a URL matches only its host name. A final slash does not matter, unless the pattern begins with
//! `=`: then `=/a` does not match `/a/`, and neither `=/a/` nor `=/a/*` matches `/a`.
//!
//! A site may have thousands of patterns. So a path is split once, and no comparison reads more
//! than its pattern's length.

use percent_encoding::percent_decode_str;

use crate::keys::is_folder;

/// The most placeholders in a rule, and in all headers of a site. Each may repeat a visitor's whole
/// path.
pub(super) const MAX_PLACEHOLDERS: usize = 100;

/// A pattern, without percent-encoding.
#[derive(Debug)]
pub(super) struct Pattern {
    /// The host name in lowercase, whose labels may be placeholders.
    host: Option<String>,
    /// Whether it begins with `http://`. One with `https://` matches both schemes, as at hosts that
    /// force HTTPS.
    pub(super) is_plain_only: bool,
    /// The segments before the one with the `*`, or all of them.
    segments: Vec<String>,
    /// The text in its segment before the `*`, and all text after it.
    splat: Option<(String, String)>,
    final_slash: FinalSlash,
}

/// What a pattern demands of the end of a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FinalSlash {
    Optional,
    Required,
    Forbidden,
    /// The slash before a final `*` is required.
    BeforeSplat,
}

/// What the rules see of a request.
#[derive(Debug, Clone, Copy, Default)]
pub struct Asked<'a> {
    /// The host name in lowercase.
    pub host: &'a str,
    /// Whether the visitor uses HTTPS.
    pub is_https: bool,
    /// The decoded path without its first slash.
    pub path: &'a str,
    /// The same as it was sent.
    pub encoded_path: &'a str,
    /// The query as it was sent.
    pub query: &'a str,
    /// The value of `Accept-Language`.
    pub languages: &'a str,
    /// The value of `Cookie`.
    pub cookies: &'a str,
}

/// A path without its first slash, or a host name, with the positions of its separators.
struct Parts<'a> {
    text: &'a str,
    separators: Vec<usize>,
}

/// What patterns are compared with.
pub(super) struct SplitUrl<'a> {
    is_https: bool,
    host: Parts<'a>,
    path: Parts<'a>,
    /// How many slashes the path ends with.
    final_slashes: usize,
}

impl<'a> SplitUrl<'a> {
    /// A path without its first slash, under the scheme and the host name of a request.
    pub(super) fn new(asked: &Asked<'a>, path: &'a str) -> Self {
        let final_slashes = path.len() - path.trim_end_matches('/').len();
        Self {
            is_https: asked.is_https,
            host: Parts::new(asked.host, '.'),
            path: Parts::new(path, '/'),
            final_slashes,
        }
    }
}

/// The names of the placeholders and what they have matched. That of the `*` is `splat`.
pub(super) type Captures<'a> = Vec<(&'a str, &'a str)>;

/// The scheme with the host, and the rest, if the text is a URL of the web.
pub fn split_url(text: &str) -> Option<(&str, &str)> {
    let rest = text
        .strip_prefix("https://")
        .or_else(|| text.strip_prefix("http://"))?;
    Some(text.split_at(text.len() - rest.len() + rest.find(['/', '?', '#']).unwrap_or(rest.len())))
}

impl Pattern {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        // The error does not quote the rest of such a line, which may be a password.
        if text.contains(char::is_whitespace) {
            return Err(
                "a path cannot contain a space; write %20, and put each header on a line of its \
                 own"
                .to_owned(),
            );
        }
        let (is_exact, text) = text
            .strip_prefix('=')
            .map_or((false, text), |rest| (true, rest));
        let (base, path) = split_url(text).unwrap_or(("", text));
        if base.is_empty() && !path.starts_with(['/', '*', ':']) {
            return Err(format!("{text:?} must start with / or with https://"));
        }
        if path.contains('?') {
            return Err(format!(
                "{text:?} cannot have a ?; match any segment with a placeholder, as in \
                 /:lang/about, and the query of a redirect with parameters after the path, as in \
                 /a id=:id /b/:id"
            ));
        }
        if path.matches('*').count() > 1 {
            return Err(format!(
                "{text:?} can have only one *; use a placeholder such as :name for a single \
                 segment"
            ));
        }
        let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let (fixed, splat) = match path.split_once('*') {
            Some((before, after)) => {
                let (fixed, start) = before.rsplit_once('/').unwrap_or(("", before));
                (
                    fixed,
                    Some((decode(start), decode(after.trim_end_matches('/')))),
                )
            }
            None => (path, None),
        };
        if splat
            .as_ref()
            .is_some_and(|(start, end)| start.starts_with(':') || end.contains("/:"))
        {
            return Err(format!(
                "{text:?} cannot have a placeholder in or after the segment with the *; move it \
                 before that"
            ));
        }
        let segments = fixed
            .split('/')
            .filter(|segment| !segment.is_empty())
            .map(decode)
            .collect();
        let host = base
            .split_once("://")
            .map(|(_, host)| host.to_ascii_lowercase());
        let final_slash = match path.chars().last() {
            _ if !is_exact => FinalSlash::Optional,
            Some('/') | None => FinalSlash::Required,
            Some('*') => FinalSlash::BeforeSplat,
            Some(_) => FinalSlash::Forbidden,
        };
        let pattern = Self {
            host,
            is_plain_only: base.starts_with("http:"),
            segments,
            splat,
            final_slash,
        };
        if pattern.names().count() > MAX_PLACEHOLDERS {
            return Err(format!(
                "a path can have at most {MAX_PLACEHOLDERS} placeholders"
            ));
        }
        Ok(pattern)
    }

    /// The host name to which it is limited.
    pub(super) fn host(&self) -> Option<&str> {
        self.host.as_deref()
    }

    /// The names that [`Self::matches`] captures.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        let parts = self
            .segments
            .iter()
            .map(String::as_str)
            .chain(self.host.iter().flat_map(|host| host.split('.')));
        parts
            .filter_map(|part| part.strip_prefix(':'))
            .chain(self.splat.as_ref().map(|_| "splat"))
    }

    /// What its placeholders stand for, if it matches.
    pub(super) fn matches<'a>(&'a self, url: &SplitUrl<'a>) -> Option<Captures<'a>> {
        let path = url.path.text;
        let has_right_end = match self.final_slash {
            FinalSlash::Optional => true,
            FinalSlash::Required => is_folder(path),
            FinalSlash::Forbidden => !is_folder(path),
            FinalSlash::BeforeSplat => url.path.separators.len() >= self.segments.len(),
        };
        if !has_right_end {
            return None;
        }
        let mut captures = Vec::new();
        if let Some(host) = &self.host {
            let rest = url.host.strip(host.split('.'), &mut captures)?;
            if !rest.is_empty() || self.is_plain_only && url.is_https {
                return None;
            }
        }
        let path = url
            .path
            .strip(self.segments.iter().map(String::as_str), &mut captures)?;
        let Some((start, end)) = &self.splat else {
            return path.is_empty().then_some(captures);
        };
        let rest = if end.is_empty() {
            path
        } else {
            path.get(..path.len().saturating_sub(url.final_slashes))?
        };
        captures.push(("splat", rest.strip_prefix(start)?.strip_suffix(end)?));
        Some(captures)
    }
}

impl<'a> Parts<'a> {
    fn new(text: &'a str, separator: char) -> Self {
        Self {
            text,
            separators: text.match_indices(separator).map(|(at, _)| at).collect(),
        }
    }

    /// Matches the first segments of a path or labels of a host name. Returns the text after them.
    fn strip(
        &self,
        pattern: impl Iterator<Item = &'a str>,
        captures: &mut Captures<'a>,
    ) -> Option<&'a str> {
        let mut start = 0;
        for (index, wanted) in pattern.enumerate() {
            let end = self
                .separators
                .get(index)
                .copied()
                .unwrap_or(self.text.len());
            let part = self.text.get(start..end)?;
            match wanted.strip_prefix(':') {
                Some(name) if !part.is_empty() => captures.push((name, part)),
                None if wanted == part => {}
                Some(_) | None => return None,
            }
            start = self.text.len().min(end + 1);
        }
        self.text.get(start..)
    }
}

/// How many placeholders with these names [`fill`] would replace in a text.
pub(super) fn count_placeholders(text: &str, names: &[&str]) -> usize {
    text.split(':')
        .skip(1)
        .filter(|piece| {
            names
                .iter()
                .any(|name| !name.is_empty() && piece.starts_with(name))
        })
        .count()
}

/// Replaces the placeholders in a text. Any other colon stays, as in `/wiki/Special:Search`.
pub(super) fn fill(text: &str, values: &[(&str, String)]) -> String {
    let mut pieces = text.split(':');
    let mut filled = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let found = values
            .iter()
            .filter(|(name, _)| !name.is_empty())
            .filter_map(|(name, value)| Some((piece.strip_prefix(name)?, value)));
        match found.min_by_key(|(rest, _)| rest.len()) {
            Some((rest, value)) => {
                // With a further slash at its start, the text could name another host.
                filled += value.trim_start_matches('/');
                filled += if filled.ends_with('/') {
                    rest.trim_start_matches('/')
                } else {
                    rest
                };
            }
            None => filled.extend([":", piece]),
        }
    }
    filled
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_segments_and_one_splat() {
        for (pattern, path, captured) in [
            ("/", "", Some("")),
            ("/", "a", None),
            ("/a/", "a", Some("")),
            ("/a", "a/", Some("")),
            ("/a", "ab", None),
            ("/a%20b", "a b", Some("")),
            ("/*", "", Some("")),
            ("/a/*", "a", Some("")),
            ("/a/*", "a/b/c/", Some("b/c/")),
            ("/a/*", "ab/c", None),
            ("/*.js", "a/b.js", Some("a/b")),
            ("/*.js", "a.json", None),
            ("/:year/:day/x*", "2026/12/xy", Some("2026 12 y")),
            ("/a/:id", "a/", None),
            ("=/", "", Some("")),
            ("=/a", "a", Some("")),
            ("=/a", "a/", None),
            ("=/a/", "a", None),
            ("=/a/", "a/", Some("")),
            ("=/*", "", Some("")),
            ("=/a/*", "a", None),
            ("=/a/*", "a/", Some("")),
            ("=/a/*", "a/b/", Some("b/")),
            ("=/*.js", "a.js/", None),
        ] {
            let pattern = Pattern::parse(pattern).unwrap();
            let found = pattern
                .matches(&SplitUrl::new(&Asked::default(), path))
                .map(|all| {
                    all.iter()
                        .map(|(_, text)| *text)
                        .collect::<Vec<_>>()
                        .join(" ")
                });
            assert_eq!(found.as_deref(), captured, "{pattern:?} {path}");
        }
    }
}
