//! The canonical spelling of a path.
//!
//! A login server and a signature judge one path, and the source must not read another. So both get
//! the same spelling, and a path that servers read in different ways is refused.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// The characters that a segment cannot have as they are (RFC 3986 section 3.3).
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~')
    .remove(b'!')
    .remove(b'$')
    .remove(b'&')
    .remove(b'\'')
    .remove(b'(')
    .remove(b')')
    .remove(b'*')
    .remove(b'+')
    .remove(b',')
    .remove(b'=')
    .remove(b':')
    .remove(b'@');

/// Returns the canonical spelling of a path. It has no empty segments and no `.`, and only the
/// necessary escapes, with uppercase digits. The case of its letters and its query do not change.
///
/// Returns `None` if the path has `..`, an encoded slash, a backslash, a semicolon, a control
/// character or double encoding, or is not UTF-8.
pub(super) fn canonical(path_and_query: &str) -> Option<String> {
    let (path, query) = split_query(path_and_query);
    let mut result = String::new();
    let mut is_folder = false;
    for segment in path.strip_prefix('/')?.split('/') {
        let decoded = percent_decode_str(segment).decode_utf8().ok()?;
        if is_ambiguous(&decoded) {
            return None;
        }
        // An empty segment or `.` is dropped. If it is the last one, the path ends in a slash.
        is_folder = decoded.is_empty() || decoded == ".";
        if !is_folder {
            result.push('/');
            result.extend(utf8_percent_encode(&decoded, ESCAPED));
        }
    }
    if is_folder {
        result.push('/');
    }
    Some(with_query(&result, query))
}

/// Returns whether servers read a decoded segment in different ways.
fn is_ambiguous(segment: &str) -> bool {
    let is_separator = |letter: char| matches!(letter, '/' | '\\' | ';') || letter.is_control();
    // Decoding it again makes it shorter only if it was encoded twice.
    let is_still_encoded = percent_decode_str(segment).count() != segment.len();
    segment == ".." || segment.contains(is_separator) || is_still_encoded
}

/// Splits a text at its first question mark.
pub(super) fn split_query(url: &str) -> (&str, Option<&str>) {
    match url.split_once('?') {
        Some((path, query)) => (path, Some(query)),
        None => (url, None),
    }
}

/// Joins what [`split_query`] has split.
pub(super) fn with_query(path: &str, query: Option<&str>) -> String {
    match query {
        Some(query) => format!("{path}?{query}"),
        None => path.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_spellings_of_a_path_become_one() {
        for (path, expected) in [
            ("/", "/"),
            ("//A//b/./c", "/A/b/c"),
            ("/a/.", "/a/"),
            ("/a/%2e/", "/a/"),
            ("/%61%7e%40%2B", "/a~@+"),
            ("/%c3%bc%20|100%", "/%C3%BC%20%7C100%25"),
            ("/%3F%23?a=%2f;b//", "/%3F%23?a=%2f;b//"),
            ("/a?", "/a?"),
        ] {
            assert_eq!(canonical(path).as_deref(), Some(expected), "{path}");
            assert_eq!(canonical(expected).as_deref(), Some(expected));
        }
    }

    #[test]
    fn an_ambiguous_path_has_no_canonical_spelling() {
        for path in [
            "a", "/a%2Fb", "/a\\b", "/a%5cb", "/a;b", "/a%3Bb", "/%2561", "/%25%361", "/a%00",
            "/a%0A", "/%ff", "/a/..", "/%2e%2E",
        ] {
            assert_eq!(canonical(path), None, "{path}");
        }
    }
}
