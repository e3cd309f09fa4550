//! The patterns in `_redirects` and `_headers`, and the placeholders that they fill.
//!
//! `:name` matches one segment, and one `*` matches any text, including slashes. A pattern that is
//! a URL matches only its host name. A final slash does not matter, unless the pattern begins with
//! `=`: then `=/a` does not match `/a/`, and neither `=/a/` nor `=/a/*` matches `/a`.
//!
//! A site may have thousands of patterns. So a path is split once, and no comparison reads more
//! than its pattern's length.

use percent_encoding::percent_decode_str;

use crate::keys::{escaped, is_folder};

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
    splat: Option<Splat>,
    final_slash: FinalSlash,
}

/// The `*` of a pattern, with the text around it.
#[derive(Debug)]
struct Splat {
    /// The text before the `*` in its segment.
    prefix: String,
    /// All text after the `*`, without final slashes.
    suffix: String,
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
pub struct VisitorRequest<'a> {
    /// The host name in lowercase.
    pub host: &'a str,
    /// Whether the visitor uses HTTPS.
    pub is_https: bool,
    /// The decoded path without its first slash.
    pub path: &'a str,
    /// The path without its first slash, percent-encoded as it was sent.
    pub encoded_path: &'a str,
    /// The query as it was sent.
    pub query: &'a str,
    /// The value of `Accept-Language`.
    pub languages: &'a str,
    /// The value of `Cookie`.
    pub cookies: &'a str,
}

/// A path without its first slash, or a host name, with the positions of its separators.
struct Separated<'a> {
    text: &'a str,
    separators: Vec<usize>,
}

/// The URL of a request, split once for the comparison with many patterns.
pub(super) struct SplitUrl<'a> {
    is_https: bool,
    host: Separated<'a>,
    path: Separated<'a>,
    /// How many slashes the path ends with.
    final_slashes: usize,
}

impl<'a> SplitUrl<'a> {
    /// Splits `path`, which lacks its first slash, and the host name of `request`.
    pub(super) fn new(request: &VisitorRequest<'a>, path: &'a str) -> Self {
        let final_slashes = path.len() - path.trim_end_matches('/').len();
        Self {
            is_https: request.is_https,
            host: Separated::new(request.host, '.'),
            path: Separated::new(path, '/'),
            final_slashes,
        }
    }
}

/// The names of the placeholders and what they have matched. That of the `*` is `splat`.
pub(super) type Captures<'a> = Vec<(&'a str, &'a str)>;

/// Percent-encodes the captured texts, so that [`fill`] can put them into a URL or a header.
pub(super) fn escape_captures(captures: Captures<'_>) -> Vec<(&str, String)> {
    captures
        .into_iter()
        .map(|(name, text)| (name, escaped(text)))
        .collect()
}

/// Splits an HTTP or HTTPS URL after its host, such as into `https://example.org` and `/a?b`.
/// Returns `None` for any other text.
pub fn split_url(text: &str) -> Option<(&str, &str)> {
    let after_scheme = text
        .strip_prefix("https://")
        .or_else(|| text.strip_prefix("http://"))?;
    let scheme_length = text.len() - after_scheme.len();
    let host_length = after_scheme
        .find(['/', '?', '#'])
        .unwrap_or(after_scheme.len());
    Some(text.split_at(scheme_length + host_length))
}

/// Removes the percent-encoding of a text.
pub(super) fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

impl Pattern {
    /// Parses a path or a URL, which may begin with `=`. The error is a message for the rule's
    /// author.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        // The error does not quote the rest of such a line, which may be a password.
        if text.contains(char::is_whitespace) {
            return Err(
                "a path cannot contain a space; write %20, and put each header on a line of its \
                 own"
                .to_owned(),
            );
        }
        let is_exact = text.starts_with('=');
        let text = text.strip_prefix('=').unwrap_or(text);
        let (base_url, path) = split_url(text).unwrap_or(("", text));
        if base_url.is_empty() && !path.starts_with(['/', '*', ':']) {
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

        let (before_splat, splat) = Splat::split_off(path);
        if splat.as_ref().is_some_and(Splat::has_placeholder) {
            return Err(format!(
                "{text:?} cannot have a placeholder in or after the segment with the *; move it \
                 before that"
            ));
        }

        let pattern = Self {
            host: base_url
                .split_once("://")
                .map(|(_, host)| host.to_ascii_lowercase()),
            is_plain_only: base_url.starts_with("http:"),
            segments: before_splat
                .split('/')
                .filter(|segment| !segment.is_empty())
                .map(decode)
                .collect(),
            splat,
            final_slash: if is_exact {
                FinalSlash::of_exact(path)
            } else {
                FinalSlash::Optional
            },
        };
        if pattern.names().count() > MAX_PLACEHOLDERS {
            return Err(format!(
                "a path can have at most {MAX_PLACEHOLDERS} placeholders"
            ));
        }
        Ok(pattern)
    }

    /// Returns the host name to which the pattern is limited.
    pub(super) fn host(&self) -> Option<&str> {
        self.host.as_deref()
    }

    /// Returns the names of the placeholders in the path and the host name, and `splat` if the
    /// pattern has a `*`.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        let segments = self.segments.iter().map(String::as_str);
        let labels = self.host().unwrap_or_default().split('.');
        let placeholders = segments
            .chain(labels)
            .filter_map(|text| text.strip_prefix(':'));
        placeholders.chain(self.splat.is_some().then_some("splat"))
    }

    /// Matches `url` against the pattern. Returns the text that each placeholder has captured, or
    /// `None` if the URL does not match.
    pub(super) fn matches<'a>(&'a self, url: &SplitUrl<'a>) -> Option<Captures<'a>> {
        if !self.allows_ending_of(&url.path) {
            return None;
        }

        let mut captures = Vec::new();
        if let Some(host) = &self.host {
            let further_labels = url.host.strip_prefix(host.split('.'), &mut captures)?;
            // A pattern that begins with `http://` matches only unencrypted requests.
            let has_wrong_scheme = self.is_plain_only && url.is_https;
            if !further_labels.is_empty() || has_wrong_scheme {
                return None;
            }
        }

        let segments = self.segments.iter().map(String::as_str);
        let mut rest = url.path.strip_prefix(segments, &mut captures)?;
        let Some(Splat { prefix, suffix }) = &self.splat else {
            return rest.is_empty().then_some(captures);
        };
        if !suffix.is_empty() {
            // The suffix is stored without final slashes, so those of the path are ignored too.
            rest = rest.get(..rest.len().saturating_sub(url.final_slashes))?;
        }
        let captured = rest.strip_prefix(prefix)?.strip_suffix(suffix)?;
        captures.push(("splat", captured));
        Some(captures)
    }

    /// Returns whether `path` has or lacks a final slash as the pattern demands.
    fn allows_ending_of(&self, path: &Separated<'_>) -> bool {
        match self.final_slash {
            FinalSlash::Optional => true,
            FinalSlash::Required => is_folder(path.text),
            FinalSlash::Forbidden => !is_folder(path.text),
            // Each segment before the `*` must be followed by a slash.
            FinalSlash::BeforeSplat => path.separators.len() >= self.segments.len(),
        }
    }
}

impl FinalSlash {
    /// Returns whether an exact pattern (one that begins with `=`) requires or forbids a final
    /// slash in a request, by the last character of the pattern's `path`.
    fn of_exact(path: &str) -> Self {
        match path.chars().last() {
            Some('/') | None => Self::Required,
            Some('*') => Self::BeforeSplat,
            Some(_) => Self::Forbidden,
        }
    }
}

impl Splat {
    /// Splits the path of a pattern into the segments before the one with the `*`, and the splat:
    /// the text before and after the `*`. So `/a/b*.js` gives `/a`, the prefix `b` and the suffix
    /// `.js`. Without a `*`, it returns the whole path.
    fn split_off(path: &str) -> (&str, Option<Self>) {
        let Some((before_star, after_star)) = path.split_once('*') else {
            return (path, None);
        };
        let (segments, prefix) = before_star.rsplit_once('/').unwrap_or(("", before_star));
        let splat = Self {
            prefix: decode(prefix),
            suffix: decode(after_star.trim_end_matches('/')),
        };
        (segments, Some(splat))
    }

    /// Returns whether the segment with the `*`, or a later one, begins with a colon.
    fn has_placeholder(&self) -> bool {
        self.prefix.starts_with(':') || self.suffix.contains("/:")
    }
}

impl<'a> Separated<'a> {
    fn new(text: &'a str, separator: char) -> Self {
        Self {
            text,
            separators: text.match_indices(separator).map(|(at, _)| at).collect(),
        }
    }

    /// Matches the first segments of a path, or the first labels of a host name, against those of a
    /// pattern. Adds the text under each placeholder to `captures`.
    ///
    /// Returns the text after the matched segments, or `None` if they do not match.
    fn strip_prefix(
        &self,
        pattern: impl Iterator<Item = &'a str>,
        captures: &mut Captures<'a>,
    ) -> Option<&'a str> {
        let mut start = 0;
        for (index, expected) in pattern.enumerate() {
            let end = self
                .separators
                .get(index)
                .copied()
                .unwrap_or(self.text.len());
            let segment = self.text.get(start..end)?;
            if let Some(name) = expected.strip_prefix(':') {
                if segment.is_empty() {
                    return None;
                }
                captures.push((name, segment));
            } else if segment != expected {
                return None;
            }
            start = (end + 1).min(self.text.len());
        }
        self.text.get(start..)
    }
}

/// Counts the placeholders with these names that [`fill`] would replace in `text`.
pub(super) fn count_placeholders(text: &str, names: &[&str]) -> usize {
    let begins_with_name = |text: &str| {
        names
            .iter()
            .any(|name| !name.is_empty() && text.starts_with(name))
    };
    text.split(':')
        .skip(1)
        .filter(|after_colon| begins_with_name(after_colon))
        .count()
}

/// Replaces each placeholder `:name` in `text` with the value of that name. Any other colon stays,
/// as in `/wiki/Special:Search`.
pub(super) fn fill(text: &str, values: &[(&str, String)]) -> String {
    let mut chunks = text.split(':');
    let mut filled = chunks.next().unwrap_or_default().to_owned();
    for after_colon in chunks {
        let Some((value, after_name)) = longest_placeholder(after_colon, values) else {
            filled.extend([":", after_colon]);
            continue;
        };
        // Neither the value nor the text after it may double a slash: a target that begins with
        // `//` names another host.
        filled += value.trim_start_matches('/');
        if filled.ends_with('/') {
            filled += after_name.trim_start_matches('/');
        } else {
            filled += after_name;
        }
    }
    filled
}

/// Finds the longest name among `values` with which `text` begins. Returns its value, and the text
/// after the name.
fn longest_placeholder<'a>(
    text: &'a str,
    values: &'a [(&str, String)],
) -> Option<(&'a str, &'a str)> {
    values
        .iter()
        .filter(|(name, _)| !name.is_empty())
        .filter_map(|(name, value)| Some((value.as_str(), text.strip_prefix(name)?)))
        .min_by_key(|(_, after_name)| after_name.len())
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
                .matches(&SplitUrl::new(&VisitorRequest::default(), path))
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
