//! Makes redirects, and sets the headers that rules name.

use std::collections::BTreeMap;

use actix_web::HttpResponse;
use actix_web::http::StatusCode;
use actix_web::http::header::{self, HeaderMap, HeaderName, HeaderValue};
use gossip_cdn_schema::site::redirects::Route;
use gossip_cdn_schema::site::{Rules, VisitorRequest};
use gossip_cdn_server::request::reuse;

/// The headers that describe the body of a response, rather than its path.
const CONTENT_HEADERS: [&str; 5] = [
    "cache-control",
    "cdn-cache-control",
    "content-encoding",
    "content-type",
    "expires",
];

/// Returns a redirect that browsers do not cache.
pub fn redirect(location: &str, status: u16) -> HttpResponse {
    HttpResponse::build(StatusCode::from_u16(status).unwrap_or(StatusCode::FOUND))
        .insert_header((header::LOCATION, location))
        .insert_header((header::CACHE_CONTROL, "no-cache"))
        .finish()
}

/// Sets the headers that a release's `_headers` names for a request.
///
/// The headers for caching and for the content type are those of the file that is sent, so that a
/// fallback page is never cached for a year in place of a missing script. As at Netlify, the
/// response to a proxy rule gets no headers from `_headers`.
pub fn apply_file_rules(
    answer: &mut HttpResponse,
    rules: &Rules,
    asked: &VisitorRequest<'_>,
    route: &Route,
) {
    let mut headers = if matches!(route, Route::Proxy(_)) {
        BTreeMap::new()
    } else {
        rules.headers.of(asked, asked.path)
    };

    let sends_file = answer.status().is_success() || answer.status() == StatusCode::NOT_MODIFIED;
    let sends_requested_file = sends_file && matches!(route, Route::File(_));
    if !sends_requested_file {
        headers.retain(|name, _| !CONTENT_HEADERS.contains(name));
    }
    if sends_file && let Route::File(file) | Route::Rewrite(file, _) = route {
        for (name, values) in rules.headers.of(asked, file) {
            if CONTENT_HEADERS.contains(&name) {
                // A rule for the requested path is more specific, so it is not overridden.
                headers.entry(name).or_insert(values);
            }
        }
    }

    let has_several_ranges = answer.status() == StatusCode::PARTIAL_CONTENT
        && !answer.headers().contains_key(header::CONTENT_RANGE);
    if has_several_ranges {
        // The response must keep its multipart type, which names the boundary between the ranges.
        headers.remove("content-type");
    }

    for (name, values) in headers {
        replace_header(answer, name, values.iter().map(String::as_str));
    }
    if rules.redirects.has_conditions_for(asked) {
        answer.headers_mut().append(
            header::VARY,
            HeaderValue::from_static("Accept-Language, Cookie"),
        );
    }
}

/// Sets the response headers of a site's rules. An empty value removes the header. An error
/// response keeps the headers that describe its own body.
pub(crate) fn apply_site_rules(answer: &mut HttpResponse, headers: &[(&str, &str)]) {
    let is_error = answer.status().as_u16() >= 400;
    for &(name, value) in headers {
        if is_error && is_content_header(name) {
            continue;
        }
        if value.is_empty() {
            replace_header(answer, name, []);
        } else {
            replace_header(answer, name, [value]);
        }
    }
}

fn is_content_header(name: &str) -> bool {
    CONTENT_HEADERS
        .iter()
        .any(|header| header.eq_ignore_ascii_case(name))
}

/// Forbids shared caches to store a response, but keeps its caching directives for browsers.
pub(crate) fn make_private(headers: &mut HeaderMap) {
    let mut directives = vec!["private"];
    for value in headers.get_all(header::CACHE_CONTROL) {
        let Ok(text) = value.to_str() else { continue };
        for directive in text.split(',').map(str::trim) {
            if !directive.is_empty() && !is_about_shared_caches(directive) {
                directives.push(directive);
            }
        }
    }
    let cache_control =
        HeaderValue::try_from(directives.join(", ")).unwrap_or(HeaderValue::from_static("private"));
    headers.insert(header::CACHE_CONTROL, cache_control);
    headers.remove("cdn-cache-control");
    headers.remove("surrogate-control");

    // With a wildcard, any web page that somebody opens at an allowed address could read the
    // response.
    let allowed_origin = headers.get(header::ACCESS_CONTROL_ALLOW_ORIGIN);
    if allowed_origin.is_some_and(|value| value == "*") {
        headers.remove(header::ACCESS_CONTROL_ALLOW_ORIGIN);
    }
}

/// Returns whether a `Cache-Control` directive says if or how long shared caches store a response.
fn is_about_shared_caches(directive: &str) -> bool {
    let directive = directive.to_ascii_lowercase();
    ["public", "private", "s-maxage"]
        .iter()
        .any(|name| directive.starts_with(name))
}

/// Replaces all values of the header `name` with `values`. An invalid name or value is ignored.
fn replace_header<'a>(
    answer: &mut HttpResponse,
    name: &str,
    values: impl IntoIterator<Item = &'a str>,
) {
    let Ok(name) = HeaderName::try_from(name) else {
        return;
    };
    reuse::on_header_replaced(answer, &name);
    let headers = answer.headers_mut();
    headers.remove(&name);
    for value in values {
        if let Ok(value) = HeaderValue::try_from(value) {
            headers.append(name.clone(), value);
        }
    }
}
