//! Makes redirects, and sets the headers that rules name.

use std::collections::BTreeMap;

use actix_web::HttpResponse;
use actix_web::http::StatusCode;
use actix_web::http::header::{self, HeaderMap, HeaderName, HeaderValue};
use gossip_cdn_schema::site::redirects::Route;
use gossip_cdn_schema::site::{Asked, Rules};

/// The headers that belong to the bytes of a response, and not to its path.
const OF_CONTENT: [&str; 5] = [
    "cache-control",
    "cdn-cache-control",
    "content-encoding",
    "content-type",
    "expires",
];

/// A redirect that browsers do not remember.
pub fn redirect(location: &str, status: u16) -> HttpResponse {
    HttpResponse::build(StatusCode::from_u16(status).unwrap_or(StatusCode::FOUND))
        .insert_header((header::LOCATION, location))
        .insert_header((header::CACHE_CONTROL, "no-cache"))
        .finish()
}

/// Applies `_headers`. The rules for caching and for the type are those of the file that is sent,
/// so that a fallback page is never kept for a year in place of a missing script. As at Netlify, a
/// proxy rule's response gets none of them.
pub fn apply_file_rules(
    answer: &mut HttpResponse,
    rules: &Rules,
    asked: &Asked<'_>,
    route: &Route,
) {
    let mut headers = if matches!(route, Route::Proxy(_)) {
        BTreeMap::new()
    } else {
        rules.headers.of(asked, asked.path)
    };
    let has_file = answer.status().is_success() || answer.status() == StatusCode::NOT_MODIFIED;
    if !(has_file && matches!(route, Route::File(_))) {
        headers.retain(|name, _| !OF_CONTENT.contains(name));
    }
    if let (Route::File(file) | Route::Rewrite(file, _), true) = (route, has_file) {
        // A rule for the path that was asked for is the more specific one.
        for (name, values) in rules
            .headers
            .of(asked, file)
            .into_iter()
            .filter(|(name, _)| OF_CONTENT.contains(name))
        {
            headers.entry(name).or_insert(values);
        }
    }
    if answer.status() == StatusCode::PARTIAL_CONTENT
        && !answer.headers().contains_key(header::CONTENT_RANGE)
    {
        // The type of several ranges has their boundary.
        headers.remove("content-type");
    }
    for (name, values) in headers {
        replace(
            answer.headers_mut(),
            name,
            values.iter().map(String::as_str),
        );
    }
    if rules.redirects.has_conditions_for(asked) {
        answer.headers_mut().append(
            header::VARY,
            HeaderValue::from_static("Accept-Language, Cookie"),
        );
    }
}

/// Sets the headers of a site's rules. An empty value removes one. An error keeps what describes
/// its own body.
pub(crate) fn apply_site_rules(answer: &mut HttpResponse, headers: &[(&str, &str)]) {
    let is_error = answer.status().as_u16() >= 400;
    for (name, value) in headers {
        if !(is_error
            && OF_CONTENT
                .iter()
                .any(|known| known.eq_ignore_ascii_case(name)))
        {
            replace(
                answer.headers_mut(),
                name,
                Some(*value).filter(|value| !value.is_empty()).into_iter(),
            );
        }
    }
}

/// Forbids shared caches to store a response, and keeps what it says to browsers.
pub(crate) fn make_private(headers: &mut HeaderMap) {
    let is_for_shared_caches = |item: &str| {
        ["public", "private", "s-maxage"]
            .iter()
            .any(|name| item.to_ascii_lowercase().starts_with(name))
    };
    let lines = headers
        .get_all(header::CACHE_CONTROL)
        .filter_map(|line| line.to_str().ok());
    let kept = lines
        .flat_map(|line| line.split(','))
        .map(str::trim)
        .filter(|item| !item.is_empty() && !is_for_shared_caches(item));
    let line = Vec::from_iter(["private"].into_iter().chain(kept)).join(", ");
    headers.insert(
        header::CACHE_CONTROL,
        HeaderValue::try_from(line).unwrap_or(HeaderValue::from_static("private")),
    );
    headers.remove("cdn-cache-control");
    headers.remove("surrogate-control");
    // Otherwise any page that somebody opens at an allowed address could read it.
    if headers
        .get(header::ACCESS_CONTROL_ALLOW_ORIGIN)
        .is_some_and(|value| value == "*")
    {
        headers.remove(header::ACCESS_CONTROL_ALLOW_ORIGIN);
    }
}

fn replace<'a>(headers: &mut HeaderMap, name: &str, values: impl Iterator<Item = &'a str>) {
    let Ok(name) = HeaderName::try_from(name) else {
        return;
    };
    headers.remove(&name);
    for value in values.filter_map(|value| HeaderValue::try_from(value).ok()) {
        headers.append(name.clone(), value);
    }
}
