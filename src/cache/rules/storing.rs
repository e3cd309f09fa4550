//! Decides which responses a shared cache may store, which requests they answer, and which groups they belong to.

use actix_web::http::header::{self, HeaderMap};

use super::Head;
use super::fields::{Directives, items, joined};
use crate::id::Id;

/// The most groups of a response. One with more is not stored, because a purge of a dropped group would miss it.
pub(crate) const MAX_GROUPS: usize = 64;

/// Whether the response to a request is likely to be for this client alone.
pub(crate) fn is_personal(request: &HeaderMap) -> bool {
    request.contains_key(header::AUTHORIZATION) || request.contains_key(header::COOKIE) || Directives::of(request).no_store
}

/// Whether a response may be stored even if its request had credentials.
fn is_for_all(Head { directives, .. }: &Head) -> bool {
    directives.public || directives.s_maxage.is_some() || directives.is_targeted && directives.max_age.is_some()
}

/// The headers with which the cache renews or completes a stored response on the occasion of a client's request. They
/// have the client's credentials only if that response may have needed some.
pub(crate) fn on_behalf_of_all(stored: &Head, request: &HeaderMap) -> HeaderMap {
    let mut headers = request.clone();
    headers
        .retain(|name, _| name != header::CACHE_CONTROL && (is_for_all(stored) || name != header::COOKIE && name != header::AUTHORIZATION));
    headers
}

/// Whether a complete response to a `GET` with those headers may be stored, and can be of use later.
pub(crate) fn may_store(head: &Head, request: &HeaderMap) -> bool {
    let (Head { status, headers, directives, .. }, Some(lifetime)) = (head, head.lifetime) else { return false };
    // These statuses answer the request's conditions or range, and say nothing about the URL.
    let is_understood = !matches!(status.as_u16(), ..200 | 206 | 304 | 412 | 416);
    let is_allowed = if directives.must_understand { status.canonical_reason().is_some() } else { !directives.no_store };
    let has_validator = headers.contains_key(header::ETAG) || headers.contains_key(header::LAST_MODIFIED);
    is_understood
        && is_allowed
        && !directives.private
        && !headers.contains_key(header::SET_COOKIE)
        && !Directives::of(request).no_store
        && (is_for_all(head) || !is_personal(request))
        && (lifetime > 0 || has_validator || directives.allow_stale())
        && varying(headers).iter().all(|name| name != "*" && name.parse::<header::HeaderName>().is_ok())
        && groups(headers).is_some_and(|groups| groups.len() <= MAX_GROUPS)
}

/// The hash of those request headers on which a response depends. The response answers the requests with the same hash.
pub(crate) fn variant(response: &HeaderMap, request: &HeaderMap) -> Id {
    let names = varying(response);
    if names.is_empty() {
        return Id::default();
    }
    let mut parts = Vec::new();
    for name in names {
        // Each byte becomes a character of its own, so that values which are not UTF-8 stay distinct.
        let lines = request.get_all(&name).map(|line| line.as_bytes().iter().copied().map(char::from).collect::<String>());
        let value = lines.reduce(|all, line| format!("{all},{line}")).map(|list| normalized(&name, &list));
        parts.push(value.map_or(name.clone(), |value| format!("{name}:{value}")));
    }
    Id::of(parts)
}

/// Removes the differences that mean nothing in a list (RFC 9111 section 4.1).
fn normalized(name: &str, list: &str) -> String {
    let list = items(list).collect::<Vec<_>>().join(",");
    if name == header::ACCEPT_LANGUAGE { list.to_ascii_lowercase() } else { list }
}

/// The names in `Vary`, in lowercase. Many servers compress without saying so there, nginx by default.
fn varying(response: &HeaderMap) -> Vec<String> {
    let named = joined(response, header::VARY).unwrap_or_default();
    let implied = response.contains_key(header::CONTENT_ENCODING).then_some(header::ACCEPT_ENCODING.as_str());
    items(&named).chain(implied).map(str::to_ascii_lowercase).collect()
}

/// The groups of a response: those in `Cache-Groups`, in Fastly's `Surrogate-Key` and in Cloudflare's `Cache-Tag`. `None`
/// if they are malformed.
pub(crate) fn groups(response: &HeaderMap) -> Option<Vec<String>> {
    let mut groups = strings(response, "cache-groups")?;
    for list in ["surrogate-key", "cache-tag"].into_iter().filter_map(|name| joined(response, name)) {
        groups.extend(list.split([' ', '\t', ',']).filter(|group| !group.is_empty()).map(str::to_owned));
    }
    Some(groups)
}

/// The groups that the response to an unsafe request invalidates. `None` if they are malformed.
pub(crate) fn invalidated_groups(response: &HeaderMap) -> Option<Vec<String>> {
    strings(response, "cache-group-invalidation")
}

/// The strings in a structured list. Tokens count too, because quotation marks are easily forgotten.
fn strings(headers: &HeaderMap, name: &str) -> Option<Vec<String>> {
    let Some(text) = joined(headers, name) else { return Some(Vec::new()) };
    let string = |member: &sfv::ListEntry| {
        let sfv::ListEntry::Item(sfv::Item { bare_item: value, .. }) = member else { return None };
        value.as_string().map(sfv::StringRef::as_str).or(value.as_token().map(sfv::TokenRef::as_str)).map(str::to_owned)
    };
    sfv::Parser::new(&*text).parse::<sfv::List>().ok()?.iter().map(string).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::examples::{head, headers};

    #[test]
    fn only_what_is_meant_for_everybody_is_stored() {
        let many_groups = format!("cache-control: max-age=9|cache-tag: {}", "a,".repeat(MAX_GROUPS + 1));
        for (status, response, request, is_stored) in [
            (200, "cache-control: max-age=9", "", true),
            (200, "etag: \"1\"", "", true),
            (404, "", "", true),
            (200, "cache-control: no-cache", "", false),
            (302, "etag: \"1\"", "", false),
            (416, "cache-control: max-age=9", "", false),
            (200, "cache-control: max-age=9, private=x", "", false),
            (200, "cache-control: max-age=9, no-store", "", false),
            (200, "cache-control: max-age=9, no-store, must-understand", "", true),
            (599, "cache-control: max-age=9, must-understand", "", false),
            (200, "cache-control: max-age=9, public|set-cookie: a=b", "", false),
            (200, "cache-control: max-age=9|vary: a, *", "", false),
            (200, "cache-control: max-age=9|vary: a b", "", false),
            (200, "cache-control: max-age=9", "cookie: a=b", false),
            (200, "cache-control: max-age=9", "authorization: x", false),
            (200, "cache-control: max-age=9, public", "cookie: a=b", true),
            (200, "cache-control: s-maxage=9", "authorization: x", true),
            (200, "cdn-cache-control: max-age=9", "cookie: a=b", true),
            (200, "cdn-cache-control: no-cache|etag: \"1\"", "cookie: a=b", false),
            (200, "cache-control: max-age=9, public", "cache-control: no-store", false),
            (200, "cache-control: max-age=9|cache-groups: \"unfinished", "", false),
            (200, &many_groups, "", false),
        ] {
            assert_eq!(may_store(&head(status, response), &headers(request)), is_stored, "{status} {response} for {request}");
        }
    }

    #[test]
    fn requests_share_a_variant_if_the_named_headers_mean_the_same() {
        for (response, one, other, is_same) in [
            ("", "a: 1", "a: 2", true),
            ("vary: A", "a: 1|b: 1", "a: 1|b: 2", true),
            ("vary: a", "a: 1, 2", "a: 1|a: 2", true),
            ("vary: a|vary: b", "a: 1", "b: 1", false),
            ("vary: a", "a: ", "", false),
            ("vary: a", "a: x", "a: X", false),
            ("vary: accept-language", "accept-language: de", "accept-language: DE", true),
            ("content-encoding: gzip", "accept-encoding: gzip", "", false),
        ] {
            let of = |request| variant(&headers(response), &headers(request));
            assert_eq!(of(one) == of(other), is_same, "{response}: {one} and {other}");
        }
    }

    #[test]
    fn groups_come_from_all_three_headers() {
        let found = groups(&headers("cache-groups: \"a b\", c|surrogate-key: d e|cache-tag: f,g"));
        assert_eq!(found.unwrap(), ["a b", "c", "d", "e", "f", "g"]);
    }
}
