//! Decides which responses a shared cache may store, which requests they answer, and which groups
//! they belong to.

use actix_web::http::StatusCode;
use actix_web::http::header::{self, HeaderMap};
use gossip_cdn_schema::site::misses::MissReason;

use super::context::Identity;
use super::fields::{Directives, items, joined, latin1_text};
use super::forwarding::as_gateways_read;
use super::{Context, Head, SiteTerms};
use crate::id::Id;

/// The most groups of a response. One with more is not stored, because a purge of a dropped group
/// would miss it.
pub(crate) const MAX_GROUPS: usize = 64;

/// Why a response is not stored.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Unstorable {
    /// The category in the statistics.
    pub(crate) reason: MissReason,
    /// The text for the operator. It completes "The response is not stored, because ...".
    pub(crate) explanation: &'static str,
}

/// Returns whether a request has `Cache-Control: no-store`.
pub(crate) fn forbids_storing(request: &HeaderMap) -> bool {
    Directives::of(request).no_store
}

/// Returns whether a complete response to a `GET` may be stored, and can be of use later.
pub(crate) fn may_store(head: &Head, request: &HeaderMap) -> bool {
    why_unstorable(head.status, head, request).is_none()
}

/// Returns the first reason not to store a response, or `None` if it may be stored. `status` is
/// used in place of `head.status`, so that a 206 or a 304 can be judged as a 200.
pub(crate) fn why_unstorable(
    status: StatusCode,
    head: &Head,
    request: &HeaderMap,
) -> Option<Unstorable> {
    let unstorable = |reason, explanation| {
        Some(Unstorable {
            reason,
            explanation,
        })
    };

    if matches!(status.as_u16(), ..200 | 206 | 304 | 412 | 416) {
        return unstorable(
            MissReason::Request,
            "its status answers the request's conditions or range, and says nothing about the URL",
        );
    }
    if is_forbidden_by_directives(status, &head.directives) {
        return unstorable(
            MissReason::Private,
            "it has Cache-Control: private or no-store",
        );
    }
    if head.headers.contains_key(header::SET_COOKIE) {
        return unstorable(MissReason::SetCookie, "it has Set-Cookie");
    }
    if forbids_storing(request) {
        return unstorable(
            MissReason::Request,
            "the request has Cache-Control: no-store",
        );
    }
    if has_misspelt_variant(&head.headers, request) {
        return unstorable(
            MissReason::Unstorable,
            "the request spells a header in Vary differently",
        );
    }
    if head.context.has_credentials() && !may_store_despite_credentials(head) {
        return unstorable(
            MissReason::Credentials,
            "the request has Cookie or Authorization; a rule with private_cookies can say which \
             cookies matter",
        );
    }
    if !head.has_lifetime() && !may_store_without_lifetime(head) {
        if head.context.is_anonymous() {
            return unstorable(
                MissReason::NoLifetime,
                "it has no lifetime; a rule can give one to a 200, 301 or 404 without \
                 Cache-Control and Expires",
            );
        }
        return unstorable(
            MissReason::UnknownHeader,
            "it has no lifetime, and the request has a header that may identify the visitor; see \
             anonymous_headers",
        );
    }
    if has_unusable_vary(&head.headers) {
        return unstorable(
            MissReason::Unstorable,
            "its Vary header has a * or is malformed",
        );
    }
    if groups(&head.headers).is_none_or(|groups| groups.len() > MAX_GROUPS) {
        return unstorable(
            MissReason::Unstorable,
            "its groups are malformed, or too many",
        );
    }
    None
}

/// Returns whether the directives of a response forbid a shared cache to store it.
fn is_forbidden_by_directives(status: StatusCode, directives: &Directives) -> bool {
    if directives.private {
        return true;
    }
    // `must-understand` overrides `no-store` if the status is known (RFC 9111 section 5.2.2.3).
    if directives.must_understand {
        return status.canonical_reason().is_none();
    }
    directives.no_store
}

/// Returns whether `Vary` contains `*`, or something that is not the name of a header.
fn has_unusable_vary(response: &HeaderMap) -> bool {
    varying(response)
        .iter()
        .any(|name| name == "*" || name.parse::<header::HeaderName>().is_err())
}

/// Returns whether a 304 may update the headers of the stored response.
///
/// If the origin may have recognized the client, the 304 must itself allow sharing, because the
/// permission in the stored response was given for another request.
pub(crate) fn may_renew(not_modified: &Head) -> bool {
    let context = not_modified.context;
    if context.is_anonymous() {
        return true;
    }
    if not_modified.directives.private || not_modified.directives.no_store {
        return false;
    }
    if context.has_credentials() {
        may_store_despite_credentials(not_modified)
    } else {
        // The request has no credentials, only an unknown header that may identify the client.
        context.is_mirror || not_modified.has_lifetime()
    }
}

/// Returns whether a request has another spelling of a header in `Vary`, such as `Accept_Language`
/// for `Accept-Language`. The origin may have read that header, but the response would be stored as
/// the variant for requests without it.
fn has_misspelt_variant(response: &HeaderMap, request: &HeaderMap) -> bool {
    for vary_name in varying(response) {
        let is_misspelling = |sent: &str| vary_name != sent && vary_name == as_gateways_read(sent);
        if request.keys().any(|sent| is_misspelling(sent.as_str())) {
            return true;
        }
    }
    false
}

/// Returns whether the response to a request with `Cookie` or `Authorization` may be stored.
///
/// For RFC 9111, `public` or `s-maxage` is enough. But frameworks also send those for pages behind
/// a login, so they count only at a mirror.
fn may_store_despite_credentials(head: &Head) -> bool {
    has_cdn_lifetime(head) || (head.context.is_mirror && is_public(head))
}

/// Returns whether a response with a lifetime of zero is worth storing: it can be revalidated, or
/// served stale.
fn may_store_without_lifetime(head: &Head) -> bool {
    // `None`, unlike zero, means that the status allows no storing without an explicit lifetime.
    if head.lifetime.is_none() {
        return false;
    }

    let is_mirror = head.context.is_mirror;
    let has_validator = head.headers.contains_key(header::ETAG)
        || (is_mirror && head.headers.contains_key(header::LAST_MODIFIED));
    if head.context.is_anonymous() {
        return has_validator || head.has_stale_window();
    }
    // The origin may have recognized the client, so revalidation does not make sharing safe: two
    // users' pages may have the same entity tag, or a page may come with a header for one user. The
    // exception is a mirror, an origin that has the same files for everybody.
    has_validator && is_mirror
}

/// Returns whether `CDN-Cache-Control` gives the response an explicit lifetime above zero.
fn has_cdn_lifetime(head: &Head) -> bool {
    let directives = &head.directives;
    let is_explicit = directives.s_maxage.is_some() || directives.max_age.is_some();
    directives.is_targeted && is_explicit && head.has_lifetime()
}

/// Returns whether the origin has explicitly allowed shared caches to store the response.
fn is_public(head: &Head) -> bool {
    head.directives.public || head.directives.s_maxage.is_some() || has_cdn_lifetime(head)
}

/// Returns whether a stored response may answer a request in the given context, if the variant
/// matches. A user who has logged in must not get the page for anonymous visitors, or their
/// redirect to the login form.
pub(crate) fn may_answer(stored: &Head, request: Context) -> bool {
    // A mirror has the same files for everybody.
    let is_for_all_users = request.is_mirror || is_public(stored);
    match request.identity {
        Identity::Anonymous | Identity::OtherHeader => true,
        Identity::Authorization => is_for_all_users,
        Identity::Cookie => {
            let is_static_file =
                stored.status.is_success() && request.is_static_file(&stored.headers);
            is_for_all_users || is_static_file
        }
    }
}

/// Returns whether a response that is not stored itself makes the stored response for its request
/// obsolete.
pub(crate) fn supersedes(response: &Head) -> bool {
    // A server error says nothing about the stored response.
    if response.status.as_u16() >= 500 {
        return false;
    }
    // A 304 to a client whom the origin may have recognized cannot always renew the stored
    // response. Unless it forbids storing, it still confirms that response, which therefore stays.
    let is_confirmation_for_one_client = response.status == StatusCode::NOT_MODIFIED
        && !response.context.is_anonymous()
        && !response.directives.private
        && !response.directives.no_store;
    !is_confirmation_for_one_client
}

/// Returns the headers with which the cache revalidates or completes the `stored` response, based
/// on the `request` that has triggered this.
///
/// The result serves all clients. So if `stored` was fetched anonymously, every header that may
/// identify this client is removed, and if it was fetched without credentials, those are removed.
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

/// Hashes the request headers that the response's `Vary` names. The response answers all requests
/// with the same hash. Without `Vary`, the hash is `Id::default()`.
pub(crate) fn variant(response: &HeaderMap, request: &HeaderMap) -> Id {
    let names = varying(response);
    if names.is_empty() {
        return Id::default();
    }

    let mut fields = Vec::new();
    for name in names {
        let lines: Vec<String> = request.get_all(&name).map(latin1_text).collect();
        if lines.is_empty() {
            fields.push(name);
        } else {
            let value = normalized(&name, &lines.join(","));
            fields.push(format!("{name}:{value}"));
        }
    }
    Id::of(fields)
}

/// Removes insignificant differences from the value of the header `name`: spaces around commas, and
/// the case of languages (RFC 9111 section 4.1).
fn normalized(name: &str, list: &str) -> String {
    let list = items(list).collect::<Vec<_>>().join(",");
    if name == header::ACCEPT_LANGUAGE {
        list.to_ascii_lowercase()
    } else {
        list
    }
}

/// Returns whether `Vary` lists `Cookie`.
pub(super) fn varies_by_cookie(response: &HeaderMap) -> bool {
    varying(response)
        .iter()
        .any(|name| name == header::COOKIE.as_str())
}

/// Returns whether a response depends on no request header, except perhaps `Accept-Encoding`.
pub(crate) fn varies_only_by_coding(response: &HeaderMap) -> bool {
    varying(response)
        .iter()
        .all(|name| name == header::ACCEPT_ENCODING.as_str())
}

/// Returns the names of the request headers on which a response depends, in lowercase.
fn varying(response: &HeaderMap) -> Vec<String> {
    let vary = joined(response, header::VARY).unwrap_or_default();
    let mut names: Vec<String> = items(&vary).map(str::to_ascii_lowercase).collect();
    // Many servers compress without saying so in `Vary`, as nginx does by default.
    if response.contains_key(header::CONTENT_ENCODING) {
        names.push(header::ACCEPT_ENCODING.as_str().to_owned());
    }
    names
}

/// Returns the purge groups of a response: those in `Cache-Groups`, in Fastly's `Surrogate-Key` and
/// in Cloudflare's `Cache-Tag`. Returns `None` if `Cache-Groups` is malformed.
pub(crate) fn groups(response: &HeaderMap) -> Option<Vec<String>> {
    let mut groups = strings(response, "cache-groups")?;
    for name in ["surrogate-key", "cache-tag"] {
        let list = joined(response, name).unwrap_or_default();
        let tags = list.split([' ', '\t', ',']).filter(|tag| !tag.is_empty());
        groups.extend(tags.map(str::to_owned));
    }
    Some(groups)
}

/// Returns the groups that the response to an unsafe request invalidates, or `None` if their list
/// is malformed.
pub(crate) fn invalidated_groups(response: &HeaderMap) -> Option<Vec<String>> {
    strings(response, "cache-group-invalidation")
}

/// Parses the header `name` as a structured list of strings. A missing header is an empty list.
/// Returns `None` if the header is malformed.
fn strings(headers: &HeaderMap, name: &str) -> Option<Vec<String>> {
    let Some(text) = joined(headers, name) else {
        return Some(Vec::new());
    };
    let list: sfv::List = sfv::Parser::new(&*text).parse().ok()?;

    let mut strings = Vec::new();
    for member in &list {
        let sfv::ListEntry::Item(item) = member else {
            return None;
        };
        let string = match item.bare_item.as_string() {
            Some(string) => string.as_str(),
            // Tokens are accepted too, because quotation marks are easily forgotten.
            None => item.bare_item.as_token()?.as_str(),
        };
        strings.push(string.to_owned());
    }
    Some(strings)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::examples::{head, head_in, headers};

    #[test]
    #[expect(clippy::too_many_lines, reason = "one table of cases")]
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
