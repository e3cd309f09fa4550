//! Decides which responses a shared cache may store, which requests they answer, and which groups
//! they belong to.

use actix_web::http::StatusCode;
use actix_web::http::header::{self, HeaderMap};
use gossip_cdn_schema::site::misses::MissReason;

use super::context::Identity;
use super::fields::{Directives, items, joined};
use super::forwarding::as_gateways_read;
use super::{Context, Head, SiteTerms};
use crate::id::Id;

/// The most groups of a response. One with more is not stored, because a purge of a dropped group
/// would miss it.
pub(crate) const MAX_GROUPS: usize = 64;

/// Whether a request forbids storing its response.
pub(crate) fn forbids_storing(request: &HeaderMap) -> bool {
    Directives::of(request).no_store
}

/// Whether a complete response to a `GET` with those headers may be stored, and can be of use
/// later.
pub(crate) fn may_store(head: &Head, request: &HeaderMap) -> bool {
    obstacle(head, request).is_none()
}

/// Why it may not: for the statistics, and in words.
pub(crate) fn obstacle(head: &Head, request: &HeaderMap) -> Option<(MissReason, &'static str)> {
    obstacle_with_status(head.status, head, request)
}

/// The same if the response had that status.
pub(crate) fn obstacle_with_status(
    status: StatusCode,
    head: &Head,
    request: &HeaderMap,
) -> Option<(MissReason, &'static str)> {
    let Head {
        headers,
        directives,
        context,
        ..
    } = head;
    let is_allowed = if directives.must_understand {
        status.canonical_reason().is_some()
    } else {
        !directives.no_store
    };
    Some(
        if matches!(status.as_u16(), ..200 | 206 | 304 | 412 | 416) {
            (
                MissReason::Request,
                "its status answers the request's conditions or range, and says nothing about the \
                 URL",
            )
        } else if !is_allowed || directives.private {
            (
                MissReason::Private,
                "it has Cache-Control: private or no-store",
            )
        } else if headers.contains_key(header::SET_COOKIE) {
            (MissReason::SetCookie, "it has Set-Cookie")
        } else if forbids_storing(request) {
            (
                MissReason::Request,
                "the request has Cache-Control: no-store",
            )
        } else if has_misspelt_variant(headers, request) {
            (
                MissReason::Unstorable,
                "the request spells a header in Vary differently",
            )
        } else if context.has_credentials() && !may_store_despite_credentials(head) {
            (
                MissReason::Credentials,
                "the request has Cookie or Authorization; a rule with private_cookies can say \
                 which cookies matter",
            )
        } else if !head.has_lifetime() && !may_store_without_lifetime(head) {
            match context.is_anonymous() {
                true => (
                    MissReason::NoLifetime,
                    "it has no lifetime; a rule can give one to a 200, 301 or 404 without \
                     Cache-Control and Expires",
                ),
                false => (
                    MissReason::UnknownHeader,
                    "it has no lifetime, and the request has a header that may identify the \
                     visitor; see anonymous_headers",
                ),
            }
        } else if varying(headers)
            .iter()
            .any(|name| name == "*" || name.parse::<header::HeaderName>().is_err())
        {
            (
                MissReason::Unstorable,
                "its Vary header has a * or is malformed",
            )
        } else if groups(headers).is_none_or(|groups| groups.len() > MAX_GROUPS) {
            (
                MissReason::Unstorable,
                "its groups are malformed, or too many",
            )
        } else {
            return None;
        },
    )
}

/// Whether the headers of a 304 may become those of the stored response. If the origin may have
/// recognized the client, the 304 must itself allow sharing: the permission in the stored response
/// was given for another request.
pub(crate) fn may_renew(confirmation: &Head) -> bool {
    let Head {
        directives,
        context,
        ..
    } = confirmation;
    if context.is_anonymous() {
        return true;
    }
    let is_allowed = if context.has_credentials() {
        may_store_despite_credentials(confirmation)
    } else {
        context.is_mirror || confirmation.has_lifetime()
    };
    is_allowed && !directives.private && !directives.no_store
}

/// Whether a request spells a header in `Vary` differently, such as `Accept_Language`. The origin
/// may have read it, but the response would be stored as the variant without it.
fn has_misspelt_variant(response: &HeaderMap, request: &HeaderMap) -> bool {
    let names = varying(response);
    request.keys().any(|sent| {
        names
            .iter()
            .any(|name| name != sent.as_str() && *name == as_gateways_read(sent.as_str()))
    })
}

/// RFC 9111 is content with `public` or `s-maxage`, but frameworks send those for pages behind a
/// login too.
fn may_store_despite_credentials(head: &Head) -> bool {
    has_cdn_lifetime(head) || head.context.is_mirror && is_public(head)
}

/// The request must have been anonymous. A 304 would not make sharing safe otherwise: two users'
/// pages may have the same entity tag, and the same page may come with a header for one user. A
/// mirror has no such pages.
fn may_store_without_lifetime(head: &Head) -> bool {
    let has_validator = head.headers.contains_key(header::ETAG)
        || head.context.is_mirror && head.headers.contains_key(header::LAST_MODIFIED);
    let is_of_use = if head.context.is_anonymous() {
        has_validator || head.has_stale_window()
    } else {
        has_validator && head.context.is_mirror
    };
    head.lifetime.is_some() && is_of_use
}

fn has_cdn_lifetime(head: &Head) -> bool {
    let Directives {
        is_targeted,
        max_age,
        s_maxage,
        ..
    } = head.directives;
    is_targeted && s_maxage.or(max_age).is_some() && head.has_lifetime()
}

/// Whether the origin has addressed shared caches.
fn is_public(head: &Head) -> bool {
    head.directives.public || head.directives.s_maxage.is_some() || has_cdn_lifetime(head)
}

/// Whether a stored response may answer a request in that context, provided that the variant is
/// right. A user who has logged in must not get the page for strangers, or their redirect to the
/// login form.
pub(crate) fn may_answer(stored: &Head, request: Context) -> bool {
    match request.identity {
        Identity::Anonymous | Identity::OtherHeader => true,
        Identity::Cookie
            if stored.status.is_success() && request.is_static_file(&stored.headers) =>
        {
            true
        }
        Identity::Cookie | Identity::Authorization => request.is_mirror || is_public(stored),
    }
}

/// Whether a response that is not stored itself removes the stored one that could have answered its
/// request. Only an error of the server does not, and a 304 that cannot renew the stored response
/// because of who has asked.
pub(crate) fn supersedes(response: &Head) -> bool {
    let Head {
        status,
        directives,
        context,
        ..
    } = response;
    let is_confirmation = *status == StatusCode::NOT_MODIFIED
        && !context.is_anonymous()
        && !directives.private
        && !directives.no_store;
    status.as_u16() < 500 && !is_confirmation
}

/// The headers with which the cache renews or completes a stored response on the occasion of a
/// client's request. They identify the client only as far as the request for the stored response
/// did.
pub(crate) fn background_headers(
    stored: &Head,
    request: &HeaderMap,
    terms: SiteTerms<'_>,
) -> HeaderMap {
    let mut headers = request.clone();
    headers.remove(header::CACHE_CONTROL);
    if stored.context.is_anonymous() {
        headers.retain(|name, _| terms.is_anonymous_header(name));
    } else if !stored.context.has_credentials() {
        headers.remove(header::AUTHORIZATION);
        headers.remove(header::COOKIE);
    }
    headers
}

/// The hash of those request headers on which a response depends. The response answers the requests
/// with the same hash.
pub(crate) fn variant(response: &HeaderMap, request: &HeaderMap) -> Id {
    let names = varying(response);
    if names.is_empty() {
        return Id::default();
    }
    let mut parts = Vec::new();
    for name in names {
        // Each byte becomes a character of its own, so that values which are not UTF-8 stay
        // distinct.
        let lines = request.get_all(&name).map(|line| {
            line.as_bytes()
                .iter()
                .copied()
                .map(char::from)
                .collect::<String>()
        });
        let value = lines
            .reduce(|all, line| all + "," + &line)
            .map(|list| normalized(&name, &list));
        parts.push(value.map_or(name.clone(), |value| format!("{name}:{value}")));
    }
    Id::of(parts)
}

/// Removes the differences that mean nothing in a list (RFC 9111 section 4.1).
fn normalized(name: &str, list: &str) -> String {
    let list = items(list).collect::<Vec<_>>().join(",");
    if name == header::ACCEPT_LANGUAGE {
        list.to_ascii_lowercase()
    } else {
        list
    }
}

pub(super) fn varies_by_cookie(response: &HeaderMap) -> bool {
    varying(response)
        .iter()
        .any(|name| name == header::COOKIE.as_str())
}

/// The names in `Vary`, in lowercase. Many servers compress without saying so there, nginx by
/// default.
fn varying(response: &HeaderMap) -> Vec<String> {
    let named = joined(response, header::VARY).unwrap_or_default();
    let implied = response
        .contains_key(header::CONTENT_ENCODING)
        .then_some(header::ACCEPT_ENCODING.as_str());
    items(&named)
        .chain(implied)
        .map(str::to_ascii_lowercase)
        .collect()
}

/// The groups of a response: those in `Cache-Groups`, in Fastly's `Surrogate-Key` and in
/// Cloudflare's `Cache-Tag`. `None` if they are malformed.
pub(crate) fn groups(response: &HeaderMap) -> Option<Vec<String>> {
    let mut groups = strings(response, "cache-groups")?;
    for list in ["surrogate-key", "cache-tag"]
        .into_iter()
        .filter_map(|name| joined(response, name))
    {
        groups.extend(
            list.split([' ', '\t', ','])
                .filter(|group| !group.is_empty())
                .map(str::to_owned),
        );
    }
    Some(groups)
}

/// The groups that the response to an unsafe request invalidates. `None` if they are malformed.
pub(crate) fn invalidated_groups(response: &HeaderMap) -> Option<Vec<String>> {
    strings(response, "cache-group-invalidation")
}

/// The strings in a structured list. Tokens count too, because quotation marks are easily
/// forgotten.
fn strings(headers: &HeaderMap, name: &str) -> Option<Vec<String>> {
    let Some(text) = joined(headers, name) else {
        return Some(Vec::new());
    };
    let string = |member: &sfv::ListEntry| {
        let sfv::ListEntry::Item(sfv::Item {
            bare_item: value, ..
        }) = member
        else {
            return None;
        };
        value
            .as_string()
            .map(sfv::StringRef::as_str)
            .or(value.as_token().map(sfv::TokenRef::as_str))
            .map(str::to_owned)
    };
    sfv::Parser::new(&*text)
        .parse::<sfv::List>()
        .ok()?
        .iter()
        .map(string)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::examples::{head, head_in, headers};

    #[test]
    fn only_what_is_meant_for_everybody_is_stored() {
        let many_groups = format!(
            "cache-control: max-age=9|cache-tag: {}",
            "a,".repeat(MAX_GROUPS + 1)
        );
        for (status, response, request, is_stored) in [
            (200, "cache-control: max-age=9", "", true),
            (200, "etag: \"1\"", "", true),
            (200, "etag: \"1\"", "x-api-key: 1", false),
            (200, "cache-control: max-age=9", "x-api-key: 1", true),
            (200, "", "", false),
            (
                200,
                "cache-control: max-age=9|vary: Accept-Language",
                "accept-language: de",
                true,
            ),
            (
                200,
                "cache-control: max-age=9|vary: Accept-Language",
                "accept_language: de",
                false,
            ),
            (404, "", "", false),
            (
                200,
                "last-modified: Sun, 09 Sep 2001 01:36:40 GMT",
                "",
                false,
            ),
            (200, "cache-control: max-age=0", "", false),
            (200, "cache-control: max-age=0, stale-if-error=9", "", true),
            (200, "cache-control: no-cache", "", false),
            (302, "etag: \"1\"", "", false),
            (416, "cache-control: max-age=9", "", false),
            (200, "cache-control: max-age=9, private=x", "", false),
            (200, "cache-control: max-age=9, no-store", "", false),
            (
                200,
                "cache-control: max-age=9, no-store, must-understand",
                "",
                true,
            ),
            (599, "cache-control: max-age=9, must-understand", "", false),
            (
                200,
                "cache-control: max-age=9, public|set-cookie: a=b",
                "",
                false,
            ),
            (200, "cache-control: max-age=9|vary: a, *", "", false),
            (200, "cache-control: max-age=9|vary: a b", "", false),
            (200, "cache-control: max-age=9", "cookie: a=b", false),
            (200, "cache-control: max-age=9", "authorization: x", false),
            (
                200,
                "cache-control: max-age=9, public",
                "cookie: a=b",
                false,
            ),
            (200, "cache-control: s-maxage=9", "cookie: a=b", false),
            (
                200,
                "cache-control: s-maxage=9, public",
                "authorization: x",
                false,
            ),
            (
                200,
                "cdn-cache-control: s-maxage=9",
                "authorization: x",
                true,
            ),
            (
                200,
                "cdn-cache-control: max-age=0|etag: \"1\"",
                "cookie: a=b",
                false,
            ),
            (
                200,
                "cdn-cache-control: public|cache-control: max-age=9",
                "cookie: a=b",
                false,
            ),
            (200, "cdn-cache-control: max-age=9", "cookie: a=b", true),
            (
                200,
                "cdn-cache-control: no-cache|etag: \"1\"",
                "cookie: a=b",
                false,
            ),
            (
                200,
                "cache-control: max-age=9, public",
                "cache-control: no-store",
                false,
            ),
            (
                200,
                "cache-control: max-age=9|cache-groups: \"unfinished",
                "",
                false,
            ),
            (200, &many_groups, "", false),
        ] {
            let head = head_in(
                Context::new("/a", &headers(request), SiteTerms::default()),
                status,
                response,
            );
            assert_eq!(
                may_store(&head, &headers(request)),
                is_stored,
                "{status} {response} for {request}"
            );
        }
    }

    #[test]
    fn a_mirror_stores_despite_cookies_and_keeps_anonymous_responses_for_an_outage() {
        for (response, request, is_stored) in [
            ("", "", true),
            ("", "cookie: a=b", false),
            ("cache-control: no-cache", "", false),
            ("cache-control: no-cache|etag: \"1\"", "x-client: 1", true),
            (
                "cache-control: no-cache|etag: \"1\"",
                "authorization: x",
                false,
            ),
            ("cache-control: max-age=9", "cookie: a=b", true),
            ("cache-control: max-age=9", "authorization: x", false),
            ("cache-control: max-age=9, public", "authorization: x", true),
        ] {
            let head = head_in(
                Context::new(
                    "/a",
                    &headers(request),
                    SiteTerms {
                        is_mirror: true,
                        ..SiteTerms::default()
                    },
                ),
                200,
                response,
            );
            assert_eq!(
                may_store(&head, &headers(request)),
                is_stored,
                "{response} for {request}"
            );
        }
    }

    #[test]
    fn a_request_with_credentials_gets_only_public_pages_and_with_a_cookie_static_files() {
        for (path, status, stored, request, is_answered) in [
            ("/a", 200, "cache-control: max-age=9", "x-api-key: 1", true),
            ("/a", 200, "cache-control: max-age=9", "cookie: a=b", false),
            (
                "/a",
                200,
                "cache-control: max-age=9",
                "authorization: x",
                false,
            ),
            (
                "/a",
                200,
                "cache-control: max-age=9, public",
                "cookie: a=b",
                true,
            ),
            (
                "/a",
                200,
                "cache-control: s-maxage=9",
                "authorization: x",
                true,
            ),
            (
                "/a",
                200,
                "cdn-cache-control: max-age=9",
                "cookie: a=b",
                true,
            ),
            (
                "/a.css",
                200,
                "cache-control: max-age=9",
                "cookie: a=b",
                true,
            ),
            (
                "/a.css",
                200,
                "cache-control: max-age=9",
                "authorization: x",
                false,
            ),
            (
                "/a.css",
                200,
                "cache-control: max-age=9|content-type: text/html",
                "cookie: a=b",
                false,
            ),
            (
                "/a.css",
                302,
                "cache-control: max-age=9",
                "cookie: a=b",
                false,
            ),
        ] {
            let context = Context::new(path, &headers(request), SiteTerms::default());
            assert_eq!(
                may_answer(&head(status, stored), context),
                is_answered,
                "{path} {status} {stored} for {request}"
            );
        }
    }

    #[test]
    fn every_response_below_500_supersedes_the_stored_one_except_a_304_for_one_client() {
        for (status, response, request, is_superseded) in [
            (401, "", "", true),
            (429, "", "cookie: a=b", true),
            (304, "set-cookie: a=b", "", true),
            (304, "cache-control: private", "cookie: a=b", true),
            (304, "", "cookie: a=b", false),
            (500, "", "", false),
        ] {
            let head = head_in(
                Context::new("/a", &headers(request), SiteTerms::default()),
                status,
                response,
            );
            assert_eq!(
                supersedes(&head),
                is_superseded,
                "{status} {response} for {request}"
            );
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
            (
                "vary: accept-language",
                "accept-language: de",
                "accept-language: DE",
                true,
            ),
            ("content-encoding: gzip", "accept-encoding: gzip", "", false),
        ] {
            let of = |request| variant(&headers(response), &headers(request));
            assert_eq!(
                of(one) == of(other),
                is_same,
                "{response}: {one} and {other}"
            );
        }
    }

    #[test]
    fn groups_come_from_all_three_headers() {
        let found = groups(&headers(
            "cache-groups: \"a b\", c|surrogate-key: d e|cache-tag: f,g",
        ));
        assert_eq!(found.unwrap(), ["a b", "c", "d", "e", "f", "g"]);
    }
}
