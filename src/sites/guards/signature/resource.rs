//! Matches the `Resource` of a custom policy: `SCHEME://HOST/PATH?QUERY`, with wildcards.
//!
//! 1. The four parts are matched separately, so that no wildcard spans two of them. Only a `*` at
//!    the end covers all that follows.
//! 2. The query begins at `\?`, as in Amazon's manual, and a `?` then stands for one character.
//!    Without `\?`, it begins at the first `?`, because AWS's SDKs put a URL there as it is.

use percent_encoding::percent_decode_str;
use wildmatch::WildMatch;

use super::SignedRequest;
use super::policy::as_typed;
use crate::guards::canonical::split_query;

/// Returns whether `resource` covers the URL of `request`.
pub(super) fn covers(resource: &str, request: &SignedRequest<'_>) -> bool {
    let has_escaped_separator = resource.contains("\\?");
    let (location, query) = match resource.split_once("\\?") {
        Some((location, query)) => (location, Some(query)),
        None => split_query(resource),
    };
    let Some((scheme, host, path)) = split_location(location) else {
        return false;
    };

    let (asked_path, asked_query) = split_query(request.canonical_path);
    let asked_query = as_typed(asked_query.unwrap_or_default());
    let covers_query = match query {
        // Without the separator `\?`, a question mark in the query is no wildcard. So it is escaped
        // on both sides.
        Some(query) if !has_escaped_separator => {
            let escape = |text: &str| text.replace('?', "%3F");
            matches(&escape(&as_typed(query)), &escape(&asked_query))
        }
        Some(query) => matches(&as_typed(query), &asked_query),
        // A resource without a query covers one only through a `*` at its end.
        None => path.ends_with('*') || asked_query.is_empty(),
    };
    matches(&scheme.to_ascii_lowercase(), request.scheme)
        && matches(&host.to_ascii_lowercase(), request.host)
        && matches(&decode_pattern(path), &decode(asked_path))
        && covers_query
}

/// Splits a resource without its query into the patterns for the scheme, the host and the path.
/// Returns `None` if it lacks a scheme that it must have.
fn split_location(location: &str) -> Option<(&str, &str, &str)> {
    let (scheme, rest) = match location.split_once("://") {
        // A `://` after a slash is part of the path.
        Some((scheme, rest)) if !scheme.contains('/') => (scheme, rest),
        // Only a resource that begins with `*` may leave out the scheme.
        Some(_) | None if location.starts_with('*') => ("*", location),
        Some(_) | None => return None,
    };
    let (host, path) = match rest.find('/') {
        Some(start) => rest.split_at(start),
        // A `*` at the end of the host covers all paths too.
        None if rest.ends_with('*') => (rest, "*"),
        None => (rest, "/"),
    };
    Some((scheme, host, path))
}

fn matches(pattern: &str, text: &str) -> bool {
    WildMatch::new(pattern).matches(text)
}

/// Percent-decodes a path, but leaves `%`, `*` and `?` escaped, so that no pattern takes them for
/// wildcards.
fn decode(path: &str) -> String {
    let decoded = percent_decode_str(path).decode_utf8_lossy();
    let escapes = [('%', "%25"), ('*', "%2A"), ('?', "%3F")];
    let mut result = decoded.into_owned();
    for (letter, escape) in escapes {
        result = result.replace(letter, escape);
    }
    result
}

/// Applies [`decode`] to the text between the wildcards of a pattern, and keeps the wildcards.
fn decode_pattern(pattern: &str) -> String {
    let mut decoded = String::new();
    for part in pattern.split_inclusive(['*', '?']) {
        let text = part.trim_end_matches(['*', '?']);
        let wildcard = part.strip_prefix(text).unwrap_or_default();
        decoded += &decode(text);
        decoded += wildcard;
    }
    decoded
}

#[cfg(test)]
mod tests {
    use super::super::policy::tests::request;
    use super::*;

    #[test]
    fn a_resource_covers_only_what_each_of_its_parts_matches() {
        for (resource, path, is_covered) in [
            ("*", "/a?b", true),
            ("http*://*", "/a?b", true),
            ("https://A.test", "/", true),
            ("https://a.test", "/a", false),
            ("http://a.test/*", "/a", false),
            ("https://b.test/*", "/a", false),
            ("https://a.test:8443/*", "/a", false),
            ("a.test/*", "/a", false),
            ("*.test/films/*", "/films/a?b", true),
            ("https://*.test/films/*", "/a/b.test/films/c", false),
            ("https://a.test/films/1/*", "/films/10/a", false),
            ("https://a.test/films/*", "/Films/a", false),
            ("https://a.test/*.ts", "/a/b.ts", true),
            ("https://a.test/*.ts", "/secret?b.ts", false),
            ("https://a.test/*.ts", "/a.ts?b", false),
            ("https://a.test/a?b=1", "/a?b=1", true),
            ("https://a.test/a?b=1", "/aXb=1", false),
            ("https://a.test/a?b=1", "/a?b=1&c", false),
            ("https://a.test/a?b=1%26c", "/a?b=1&c", false),
            ("https://a.test/a?b=?", "/a?b=1", false),
            ("https://a.test/a?b=?", "/a?b=?", true),
            ("https://a.test/*?b=*", "/a?b=2", true),
            ("https://a.test/*?b=1", "/a?b=2", false),
            ("https://a.test/?.ts\\?*", "/1.ts", true),
            ("https://a.test/?.ts\\?*", "/12.ts", false),
            ("https://a.test/ü b/*", "/%C3%BC%20b/a", true),
            ("https://a.test/%c3%bc%2B?a=ü", "/%C3%BC+?a=%C3%BC", true),
            ("https://a.test/%2A", "/a", false),
            ("https://a.test/%2A", "/*", true),
        ] {
            let found = covers(resource, &request(path));
            assert_eq!(found, is_covered, "{resource} {path}");
        }
    }
}
