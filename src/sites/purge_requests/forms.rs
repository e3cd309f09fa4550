//! Finds out what a `PURGE` request names. There is no standard, only the habits of applications:
//!
//! | Sender | One URL | Several |
//! |---|---|---|
//! | MediaWiki | `PURGE http://HOST/PATH?QUERY` | |
//! | Proxy Cache Purge, WP Rocket | `X-Purge-Method: default` | `regex`, and `/PATH.*` |
//! | Varnish Caching | `X-VC-Purge-Method: default` | `regex`, and `/.*` |
//! | W3 Total Cache | no header | `/.*` without a header |
//!
//! A purge may remove more than it names, but never less. So any other form is refused, and is not
//! mistaken for a purge of its URL.

use actix_web::HttpRequest;
use actix_web::http::StatusCode;
use actix_web::http::header::{self, HeaderMap};
use gossip_cdn_schema::site::forwarding::{as_gateways_read, is_from_proxy};
use gossip_cdn_server::problem::Problem;

/// The characters with a special meaning in a regular expression, except the dot, which
/// applications do not escape in their paths.
const OPERATORS: [char; 13] = [
    '\\', '^', '$', '*', '+', '?', '(', ')', '[', ']', '{', '}', '|',
];
/// A header whose name has one of these words selects responses by something else than the target,
/// as do `X-Cache-Tags`, `X-Magento-Tags-Pattern`, `xkey-purge` and `X-Ban-Url`.
const SELECTORS: [&str; 10] = [
    "ban",
    "group",
    "groups",
    "pattern",
    "regex",
    "surrogate",
    "tag",
    "tags",
    "url",
    "xkey",
];
/// A tracing library adds this header to all requests of an application.
const TRACING_TAGS: &str = "x-datadog-tags";

/// What a request purges.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Extent<'a> {
    /// The URL with this path and query.
    Url(&'a str),
    /// All URLs below this path, which ends in a slash.
    Below(&'a str),
}

/// Returns what `request` purges, or the refusal of a form that the cache cannot honour.
pub(super) fn extent_of(request: &HttpRequest) -> Result<Extent<'_>, Problem> {
    if request.method().as_str() != "PURGE" {
        let what = format!("the method {:.32}", request.method().as_str());
        return Err(unsupported(&what));
    }
    let headers = request.headers();
    check_headers(headers)?;

    let target = match request.uri().path_and_query() {
        Some(target) if target.as_str().starts_with('/') => target.as_str(),
        Some(_) | None => return Err(unsupported("a target without a path")),
    };
    // `/FOLDER/*`, as people write it in a shell.
    if let Some(folder) = target.strip_suffix('*')
        && folder.ends_with('/')
        && !folder.contains(OPERATORS)
    {
        return Ok(Extent::Below(folder));
    }
    // Some patterns come without a header. They show themselves by a backslash, which no URL has,
    // or by a wildcard at the end of the path.
    let has_wildcard_end = target.ends_with("/.*") || target.ends_with("/*");
    let is_pattern = asks_for_pattern(headers)?
        || target.contains('\\')
        || (has_wildcard_end && !target.contains('?'));
    if !is_pattern {
        return Ok(Extent::Url(target));
    }

    // The only supported pattern is plain text with an optional `.*` at its end. It purges the
    // whole folder in which that text ends, so `/blog/post.*` purges `/blog/`.
    let beginning = target.strip_suffix(".*").unwrap_or(target);
    match beginning.rfind('/') {
        Some(slash) if !beginning.contains(OPERATORS) => {
            let (folder, _start_of_name) = beginning.split_at(slash + 1);
            Ok(Extent::Below(folder))
        }
        Some(_) | None => Err(unsupported("this regular expression")),
    }
}

/// Fails if the request has a body, or a header with one of the [`SELECTORS`] in its name. Either
/// may name other responses than the target does.
fn check_headers(headers: &HeaderMap) -> Result<(), Problem> {
    let has_body = headers.contains_key(header::TRANSFER_ENCODING)
        || headers
            .get(header::CONTENT_LENGTH)
            .is_some_and(|length| length != "0");
    if has_body {
        return Err(unsupported("a body"));
    }
    for name in headers.keys() {
        let name = as_gateways_read(name.as_str());
        let is_selector = name.split('-').any(|word| SELECTORS.contains(&word));
        // Proxies and tracing add their headers to every request, so those select nothing.
        let is_incidental = is_from_proxy(&name) || name == TRACING_TAGS;
        if is_selector && !is_incidental {
            return Err(unsupported(&format!("the header {name:.64}")));
        }
    }
    Ok(())
}

/// Returns whether `X-Purge-Method`, or a header like it, says that the target is a regular
/// expression. Fails if it has an unknown value.
fn asks_for_pattern(headers: &HeaderMap) -> Result<bool, Problem> {
    let mut is_pattern = false;
    for (name, value) in headers {
        if !as_gateways_read(name.as_str()).ends_with("purge-method") {
            continue;
        }
        match value.as_bytes().to_ascii_lowercase().as_slice() {
            b"default" | b"exact" => {}
            b"regex" => is_pattern = true,
            _ => return Err(unsupported(&format!("this value of {name}"))),
        }
    }
    Ok(is_pattern)
}

/// Returns the refusal of a purge that uses `what`, such as "a body".
fn unsupported(what: &str) -> Problem {
    let why = format!(
        "Nothing was purged, because {what} is not supported. Send PURGE for one URL, or for a \
         folder followed by `.*`. To purge a group, use `gossip-cdn purge --group`."
    );
    Problem::new(StatusCode::BAD_REQUEST, "purge-form", why)
}

#[cfg(test)]
mod tests {
    use actix_web::test::TestRequest;

    use super::*;

    const REGEX: (&str, &str) = ("x-purge-method", "regex");
    const NONE: (&str, &str) = ("content-length", "0");

    fn request(target: &str, header: (&str, &str)) -> HttpRequest {
        TestRequest::with_uri(target)
            .method("PURGE".parse().unwrap())
            .insert_header(header)
            .to_http_request()
    }

    #[test]
    fn a_purge_covers_at_least_what_it_names() {
        for (target, header, extent) in [
            ("http://a.test/w/C++_(x)", NONE, Extent::Url("/w/C++_(x)")),
            ("http://a.test", NONE, Extent::Url("/")),
            ("/i.php?title=a/.*", NONE, Extent::Url("/i.php?title=a/.*")),
            ("/a/", ("x-purge-method", "default"), Extent::Url("/a/")),
            ("/a/", (TRACING_TAGS, "b"), Extent::Url("/a/")),
            ("/.*", NONE, Extent::Below("/")),
            ("/a/*", NONE, Extent::Below("/a/")),
            ("/i.php/a/.*", REGEX, Extent::Below("/i.php/a/")),
            ("/a/b.*", REGEX, Extent::Below("/a/")),
            ("/a/", ("X-VC-Purge-Method", "Regex"), Extent::Below("/a/")),
        ] {
            assert_eq!(extent_of(&request(target, header)).ok(), Some(extent));
        }
    }

    #[test]
    fn other_forms_are_refused() {
        for (target, header) in [
            ("/(a|b)/.*", REGEX),
            ("/.*/feed/", REGEX),
            ("/a/.*?b", REGEX),
            (r"/([a-z]*?)sitemap\.xml", NONE),
            ("/", ("x-purge-method", "tags")),
            ("/", ("x-cache-tags", "a")),
            ("/", ("x-magento-tags-pattern", ".*")),
            ("/", ("xkey-purge", "a")),
            ("/", ("x-purge-regex", "^/a")),
            ("/", ("content-length", "2")),
        ] {
            let request = request(target, header);
            assert!(extent_of(&request).is_err(), "{target} {header:?}");
        }
    }
}
