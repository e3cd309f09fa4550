//! The patterns of paths in `_redirects` and `_headers`.
//!
//! `:name` matches one segment, and one `*` matches any text, including slashes. A final slash does not matter.

use percent_encoding::percent_decode_str;

/// A pattern, without percent-encoding.
#[derive(Debug)]
pub(super) struct Pattern {
    /// The segments before the one with the `*`, or all of them.
    segments: Vec<String>,
    /// The text in its segment before the `*`, and all text after it.
    splat: Option<(String, String)>,
}

/// The names of the placeholders and what they have matched. That of the `*` is `splat`.
pub(super) type Captures<'a> = Vec<(&'a str, &'a str)>;

impl Pattern {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        // The error does not quote the rest of such a line, which may be a password.
        if text.contains(char::is_whitespace) {
            return Err("a path cannot contain a space; write %20, and put each header on a line of its own".to_owned());
        }
        let path = text.strip_prefix('/').filter(|path| !path.contains('?') && path.matches('*').count() <= 1);
        let path = path.ok_or_else(|| format!("{text:?} must be a path that starts with /, has no query, and has at most one *"))?;
        let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let (fixed, splat) = match path.split_once('*') {
            Some((before, after)) => {
                let (fixed, start) = before.rsplit_once('/').unwrap_or(("", before));
                (fixed, Some((decode(start), decode(after.trim_end_matches('/')))))
            }
            None => (path, None),
        };
        if splat.as_ref().is_some_and(|(start, end)| start.starts_with(':') || end.contains("/:")) {
            return Err(format!("{text:?} cannot have a placeholder in or after the segment with the *"));
        }
        Ok(Self { segments: fixed.split('/').filter(|segment| !segment.is_empty()).map(decode).collect(), splat })
    }

    /// The names that [`Self::matches`] captures.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.segments.iter().filter_map(|segment| segment.strip_prefix(':')).chain(self.splat.as_ref().map(|_| "splat"))
    }

    /// Matches a decoded path without its first slash.
    pub(super) fn matches<'a>(&'a self, mut path: &'a str) -> Option<Captures<'a>> {
        let mut captures = Vec::new();
        for wanted in &self.segments {
            let segment;
            (segment, path) = path.split_once('/').unwrap_or((path, ""));
            match wanted.strip_prefix(':') {
                Some(name) if !segment.is_empty() => captures.push((name, segment)),
                None if wanted == segment => {}
                Some(_) | None => return None,
            }
        }
        let Some((start, end)) = &self.splat else { return path.is_empty().then_some(captures) };
        let rest = if end.is_empty() { path } else { path.trim_end_matches('/') };
        captures.push(("splat", rest.strip_prefix(start)?.strip_suffix(end)?));
        Some(captures)
    }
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
        ] {
            let pattern = Pattern::parse(pattern).unwrap();
            let found = pattern.matches(path).map(|all| all.iter().map(|(_, text)| *text).collect::<Vec<_>>().join(" "));
            assert_eq!(found.as_deref(), captured, "{pattern:?} {path}");
        }
    }
}
