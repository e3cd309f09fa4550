//! The age and the lifetime of a response, and when a cache may reuse it (RFC 9111 section 4.2, RFC
//! 5861).

use std::time::{Duration, UNIX_EPOCH};

use actix_web::http::StatusCode;
use actix_web::http::header::{self, HeaderMap, HeaderValue};
use gossip_cdn_protocol::WallTime;

use super::Context;
use super::fields::{Directives, date, items, joined, seconds};

/// A day in milliseconds: the longest heuristic lifetime, and the default of `stale-if-error`.
const DAY: u64 = 86_400_000;
/// A client can force one revalidation of a response in this many milliseconds.
const FORCED_INTERVAL: u64 = 1000;
/// How far the clock may go back, in milliseconds, before the age of a response counts as unknown.
const CLOCK_TOLERANCE: u64 = 1000;
/// The statuses that may get a heuristic lifetime: those of RFC 9110 section 15.1, without 206
/// and 501.
const HEURISTIC_STATUSES: [u16; 10] = [200, 203, 204, 300, 301, 308, 404, 405, 410, 414];
/// The statuses that may get their lifetime from a site's rule.
const RULE_STATUSES: [u16; 3] = [200, 301, 404];

/// The status and the headers of a response, and the freshness computed from them. Durations are in
/// milliseconds.
#[derive(Debug, Clone)]
pub(crate) struct Head {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    /// The context of its request.
    pub(crate) context: Context,
    /// When its request was sent.
    pub(crate) sent: WallTime,
    /// When it arrived.
    pub(crate) received: WallTime,
    pub(super) directives: Directives,
    /// `None` if the response has no lifetime and may not get a heuristic one.
    pub(super) lifetime: Option<u64>,
    /// Its age when it arrived.
    initial_age: u64,
}

/// What a cache may do with a stored response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reuse {
    /// Serve it.
    Fresh,
    /// Serve it, and revalidate it in the background.
    WhileRevalidating,
    /// Revalidate it first.
    Never,
}

impl Head {
    /// Computes the age and the lifetime of a response whose request left at `sent`, and that
    /// arrived at `received`.
    pub(crate) fn new(
        status: StatusCode,
        mut headers: HeaderMap,
        context: Context,
        sent: WallTime,
        received: WallTime,
    ) -> Self {
        // A response without a date gets the time of its arrival (RFC 9110 section 6.6.1).
        if !headers.contains_key(header::DATE) {
            let arrival = UNIX_EPOCH + Duration::from_millis(received.0);
            if let Ok(date) = HeaderValue::try_from(httpdate::fmt_http_date(arrival)) {
                headers.insert(header::DATE, date);
            }
        }

        let generated = date(&headers, header::DATE).unwrap_or(received);
        let initial_age = initial_age(&headers, generated, sent, received);
        let directives = Directives::of_response(&headers);
        let mut lifetime = lifetime(status, &headers, &directives, context, generated);
        // `no-cache` makes a storable response stale at once. `None` means unstorable, and stays.
        if directives.no_cache && lifetime.is_some() {
            lifetime = Some(0);
        }
        Self {
            status,
            headers,
            context,
            sent,
            received,
            directives,
            lifetime,
            initial_age,
        }
    }

    /// Returns this response, updated with the headers of a 304 that has confirmed it (RFC 9111
    /// section 3.2).
    pub(crate) fn refreshed_by(&self, not_modified: &Self) -> Self {
        let mut headers = self.headers.clone();
        // The old age is obsolete, even if the 304 has none.
        headers.remove(header::AGE);
        for name in not_modified.headers.keys() {
            let describes_stored_bytes =
                matches!(name.as_str(), "content-encoding" | "content-range" | "etag");
            if describes_stored_bytes {
                continue;
            }
            headers.remove(name);
            for value in not_modified.headers.get_all(name) {
                headers.append(name.clone(), value.clone());
            }
        }
        Self::new(
            self.status,
            headers,
            not_modified.context,
            not_modified.sent,
            not_modified.received,
        )
    }

    /// Returns the age of the response in milliseconds.
    pub(crate) fn age(&self, now: WallTime) -> u64 {
        self.initial_age + now.0.saturating_sub(self.received.0)
    }

    /// Returns whether the response may be served without revalidation.
    pub(crate) fn is_fresh(&self, now: WallTime) -> bool {
        // If the clock has gone back, the age is unknown.
        let has_clock_gone_back = self.received.0 > now.0 + CLOCK_TOLERANCE;
        !has_clock_gone_back && self.age(now) < self.lifetime.unwrap_or(0)
    }

    /// Returns when the response stops being fresh, if the clock runs on from `now`.
    pub(crate) fn fresh_until(&self, now: WallTime) -> WallTime {
        let rest = self.lifetime.unwrap_or(0).saturating_sub(self.age(now));
        WallTime(now.0.saturating_add(rest))
    }

    /// Returns whether the lifetime is above zero. If it is not, the next response for the same URL
    /// probably cannot be shared either.
    pub(crate) fn has_lifetime(&self) -> bool {
        self.lifetime.is_some_and(|lifetime| lifetime > 0)
    }

    pub(crate) fn lifetime_in_seconds(&self) -> u64 {
        self.lifetime.unwrap_or(0) / 1000
    }

    /// Decides whether this stored response may answer a request with the headers `request`.
    pub(crate) fn reuse(&self, request: &HeaderMap, now: WallTime) -> Reuse {
        if self.is_revalidation_forced(request, now) {
            return Reuse::Never;
        }
        if self.is_fresh(now) {
            return Reuse::Fresh;
        }
        if let Some(seconds) = self.directives.stale_while_revalidate
            && self.may_be_served_stale(seconds * 1000, now)
        {
            return Reuse::WhileRevalidating;
        }
        Reuse::Never
    }

    /// Returns whether the request's `no-cache` or `max-age` forces a revalidation. Both are
    /// ignored for a fresh `immutable` response, and for one that has only just arrived.
    fn is_revalidation_forced(&self, request: &HeaderMap, now: WallTime) -> bool {
        let is_immutable = self.directives.immutable && self.is_fresh(now);
        let has_just_arrived = now.0 <= self.received.0 + FORCED_INTERVAL;
        if is_immutable || has_just_arrived {
            return false;
        }

        let requested = Directives::of(request);
        let is_too_old = requested
            .max_age
            .is_some_and(|seconds| self.age(now) >= seconds * 1000);
        requested.no_cache || is_too_old
    }

    /// Returns whether the response may be served if the origin fails.
    pub(crate) fn may_replace_error(&self, now: WallTime) -> bool {
        self.is_fresh(now)
            || self
                .error_window()
                .is_some_and(|window| self.may_be_served_stale(window, now))
    }

    /// Returns whether the response may be served for some time after its lifetime, either in place
    /// of an error or during a revalidation.
    pub(super) fn has_stale_window(&self) -> bool {
        let on_error = self.error_window().unwrap_or(0);
        let while_revalidating = self.directives.stale_while_revalidate.unwrap_or(0);
        self.directives.allow_stale() && (on_error > 0 || while_revalidating > 0)
    }

    /// Returns whether the response is an error that a stale response may replace (RFC 5861 section
    /// 4).
    pub(crate) fn is_server_error(&self) -> bool {
        [500, 502, 503, 504].contains(&self.status.as_u16())
    }

    /// Returns for how many milliseconds after its lifetime the response may replace an error of
    /// the origin, or `None` if it never may.
    fn error_window(&self) -> Option<u64> {
        if let Some(seconds) = self.directives.stale_if_error {
            return Some(seconds * 1000);
        }

        // Serving a stale response skips the origin's access check, and a client may be able to
        // provoke the error. So the default window applies only to a response that other clients
        // could have got anyway: one that was fresh when it arrived, or a public one.
        let was_fresh_on_arrival = self.lifetime.unwrap_or(0) > self.initial_age;
        // A public response need not have been fresh: it may have aged in another node's cache.
        let is_public =
            self.context.is_anonymous() && (self.has_lifetime() || self.context.is_mirror);
        if was_fresh_on_arrival || is_public {
            Some(self.context.stale.map_or(DAY, |seconds| seconds * 1000))
        } else {
            None
        }
    }

    /// Returns whether the response may be served stale, and is less than `window` milliseconds
    /// past its lifetime.
    fn may_be_served_stale(&self, window: u64, now: WallTime) -> bool {
        self.directives.allow_stale() && self.age(now) < self.lifetime.unwrap_or(0) + window
    }
}

/// Computes how old a response was when it arrived, in milliseconds (RFC 9111 section 4.2.3).
/// `generated` is its `Date`.
fn initial_age(
    headers: &HeaderMap,
    generated: WallTime,
    sent: WallTime,
    received: WallTime,
) -> u64 {
    let age_header = joined(headers, header::AGE).unwrap_or_default();
    let stated_seconds = items(&age_header).next().and_then(seconds).unwrap_or(0);
    let response_delay = received.0.saturating_sub(sent.0);
    let corrected_age = stated_seconds * 1000 + response_delay;

    // A date has whole seconds, so the response may be up to 999 ms younger than it looks.
    let apparent_age = received.0.saturating_sub(generated.0 + 999);
    apparent_age.max(corrected_age)
}

/// Computes the lifetime of a response in milliseconds. The first source that applies decides:
/// `s-maxage` or `max-age`, `Expires`, the site's rule, and the heuristic. `generated` is the
/// response's `Date`.
///
/// Returns `None` if no source applies and the status does not allow the heuristic.
fn lifetime(
    status: StatusCode,
    headers: &HeaderMap,
    directives: &Directives,
    context: Context,
    generated: WallTime,
) -> Option<u64> {
    if let Some(seconds) = directives.s_maxage.or(directives.max_age) {
        return Some(seconds * 1000);
    }
    if headers.contains_key(header::EXPIRES) && !directives.is_targeted {
        // A malformed date means that the response has already expired.
        let expires = date(headers, header::EXPIRES).unwrap_or(generated);
        return Some(expires.0.saturating_sub(generated.0));
    }

    let has_caching_headers = directives.is_targeted
        || headers.contains_key(header::CACHE_CONTROL)
        || headers.contains_key(header::SET_COOKIE);
    // The site's rule applies only if the origin has said nothing about caching.
    if let Some(seconds) = context.lifetime
        && !has_caching_headers
        && context.is_anonymous()
        && RULE_STATUSES.contains(&status.as_u16())
    {
        return Some(seconds * 1000);
    }

    if !is_heuristically_cacheable(status, directives) {
        return None;
    }
    // The heuristic is a tenth of the time since the last change (RFC 9111 section 4.2.2).
    if context.allows_heuristic(headers)
        && let Some(modified) = date(headers, header::LAST_MODIFIED)
    {
        let unchanged_for = generated.0.saturating_sub(modified.0);
        return Some((unchanged_for / 10).min(DAY));
    }
    Some(0)
}

/// Returns whether a response may be stored without an explicit lifetime.
fn is_heuristically_cacheable(status: StatusCode, directives: &Directives) -> bool {
    // A client can provoke these errors with a header that is not in the cache key, so `public` is
    // not enough for them.
    let can_be_provoked = matches!(status.as_u16(), 400 | 403 | 500..);
    HEURISTIC_STATUSES.contains(&status.as_u16()) || (directives.public && !can_be_provoked)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::SiteTerms;
    use crate::rules::examples::{NOW, head, head_in, headers};

    fn after(seconds: u64) -> WallTime {
        WallTime(NOW.0 + seconds * 1000)
    }

    #[test]
    fn a_response_is_fresh_for_its_lifetime_less_its_age() {
        for (status, lines, seconds) in [
            (200, "cache-control: max-age=60", 60),
            (200, "cache-control: max-age=60, s-maxage=10", 10),
            (200, "cache-control: max-age=60|age: 20, 50", 40),
            (200, "cache-control: max-age=60|age: -20", 60),
            (
                200,
                "cache-control: max-age=60|date: Sun, 09 Sep 2001 01:46:09 GMT",
                30,
            ),
            (200, "cache-control: max-age=60, no-cache", 0),
            (
                200,
                "cache-control: max-age=-1|expires: Sun, 09 Sep 2001 01:47:40 GMT",
                0,
            ),
            (200, "expires: Sun, 09 Sep 2001 01:47:40 GMT", 60),
            (
                200,
                "expires: Sun, 09 Sep 2001 01:47:40 GMT|cdn-cache-control: public",
                0,
            ),
            (
                200,
                "expires: 0|last-modified: Sun, 09 Sep 2001 01:36:40 GMT",
                0,
            ),
            (404, "last-modified: Sun, 09 Sep 2001 01:36:40 GMT", 60),
            (200, "last-modified: Sat, 09 Sep 2000 01:36:40 GMT", 86_400),
            (302, "last-modified: Sun, 09 Sep 2001 01:36:40 GMT", 0),
            (
                403,
                "last-modified: Sun, 09 Sep 2001 01:36:40 GMT|cache-control: public",
                0,
            ),
            (503, "cache-control: max-age=5", 5),
        ] {
            let head = head(status, lines);
            assert!(
                !head.is_fresh(after(seconds))
                    && (seconds == 0 || head.is_fresh(after(seconds - 1))),
                "{status} {lines}"
            );
        }
        assert!(
            !head(200, "cache-control: max-age=60").is_fresh(WallTime(NOW.0 - DAY)),
            "the clock went back"
        );
    }

    #[test]
    fn a_stale_response_is_served_only_where_the_origin_allows_it() {
        for (directives, seconds, reuse, replaces_error) in [
            ("max-age=10", 20, Reuse::Never, true),
            ("max-age=10", 86_410, Reuse::Never, false),
            ("max-age=10, stale-if-error=5", 20, Reuse::Never, false),
            (
                "max-age=10, stale-while-revalidate=15",
                20,
                Reuse::WhileRevalidating,
                true,
            ),
            (
                "max-age=10, stale-while-revalidate=15",
                25,
                Reuse::Never,
                true,
            ),
            (
                "max-age=10, stale-while-revalidate=15, must-revalidate",
                20,
                Reuse::Never,
                false,
            ),
            ("max-age=10, proxy-revalidate", 20, Reuse::Never, false),
            ("max-age=10, proxy-revalidate", 5, Reuse::Fresh, true),
            ("s-maxage=10", 20, Reuse::Never, false),
            (
                "s-maxage=10, stale-while-revalidate=15",
                20,
                Reuse::WhileRevalidating,
                true,
            ),
            ("s-maxage=10, stale-if-error=15", 20, Reuse::Never, true),
            ("no-cache", 0, Reuse::Never, false),
            ("public", 0, Reuse::Never, false),
            ("max-age=0", 0, Reuse::Never, false),
            ("max-age=0, stale-if-error=15", 10, Reuse::Never, true),
            (
                "max-age=0, stale-while-revalidate=15",
                20,
                Reuse::Never,
                false,
            ),
        ] {
            let head = head(200, &format!("cache-control: {directives}"));
            let now = after(seconds);
            assert_eq!(
                (
                    head.reuse(&HeaderMap::new(), now),
                    head.may_replace_error(now)
                ),
                (reuse, replaces_error),
                "{directives}"
            );
        }
    }

    #[test]
    fn a_response_that_arrives_stale_replaces_an_error_only_if_its_request_was_anonymous() {
        for (request, replaces_error) in [("", true), ("x-api-key: 1", false)] {
            let head = head_in(
                Context::new("/a", &headers(request), SiteTerms::default()),
                200,
                "cache-control: max-age=60|age: 100",
            );
            assert_eq!(head.may_replace_error(NOW), replaces_error, "{request}");
        }
    }

    #[test]
    fn a_lifetime_is_guessed_only_for_an_anonymous_static_file_or_at_a_mirror() {
        for (path, request, is_mirror, is_fresh) in [
            ("/a.css", "", false, true),
            ("/a.css", "x-api-key: 1", false, false),
            ("/a.css", "cookie: a=b", false, false),
            ("/a", "", false, false),
            ("/a", "cookie: a=b", true, true),
        ] {
            let context = Context::new(
                path,
                &headers(request),
                SiteTerms {
                    is_mirror,
                    ..SiteTerms::default()
                },
            );
            let head = head_in(
                context,
                200,
                "cache-control: public|last-modified: Sun, 09 Sep 2001 01:36:40 GMT",
            );
            assert_eq!(head.is_fresh(NOW), is_fresh, "{path} {request}");
            assert_eq!(
                head.may_replace_error(after(100)),
                is_fresh,
                "{path} {request}"
            );
        }
    }

    #[test]
    fn a_never_fresh_response_replaces_an_error_only_at_a_mirror_and_for_an_anonymous_request() {
        for response in [
            "",
            "etag: \"1\"",
            "cache-control: max-age=0",
            "expires: 0",
            "expires: Sat, 08 Sep 2001 01:36:40 GMT",
        ] {
            for (request, is_mirror, replaces_error) in [
                ("", false, false),
                ("", true, true),
                ("x-api-key: 1", true, false),
            ] {
                let head = head_in(
                    Context::new(
                        "/a",
                        &headers(request),
                        SiteTerms {
                            is_mirror,
                            ..SiteTerms::default()
                        },
                    ),
                    200,
                    response,
                );
                assert_eq!(
                    head.may_replace_error(NOW),
                    replaces_error,
                    "{response} for {request}"
                );
                assert_eq!(
                    head.reuse(&headers("cache-control: max-stale, only-if-cached"), NOW),
                    Reuse::Never
                );
            }
        }
    }

    #[test]
    fn a_client_forces_one_revalidation_a_second_and_none_of_an_immutable_response() {
        let reuse = |stored: &str, request: &str, seconds| {
            head(200, stored).reuse(&headers(request), after(seconds))
        };
        for request in ["cache-control: no-cache", "cache-control: max-age=0"] {
            assert_eq!(
                [0, 2].map(|seconds| reuse("cache-control: max-age=60", request, seconds)),
                [Reuse::Fresh, Reuse::Never]
            );
            assert_eq!(
                reuse("cache-control: max-age=60, immutable", request, 2),
                Reuse::Fresh
            );
        }
    }

    #[test]
    fn a_304_replaces_headers_and_age_but_not_the_tag() {
        let stored = head(
            200,
            "etag: \"1\"|a: old|a: older|b: kept|age: 50|cache-control: max-age=10",
        );
        let new = stored.refreshed_by(&head(304, "etag: \"2\"|a: new"));
        assert_eq!(
            ["etag", "a", "b"].map(|name| joined(&new.headers, name).unwrap().into_owned()),
            ["\"1\"", "new", "kept"]
        );
        assert!(new.is_fresh(NOW) && !stored.is_fresh(NOW) && new.status == 200);
    }

    #[test]
    fn the_lifetime_of_a_rule_applies_only_where_the_origin_is_silent_and_the_request_anonymous() {
        let terms = SiteTerms {
            lifetime: Some(600),
            anonymous_headers: &["x-theme".to_owned()],
            ..SiteTerms::default()
        };
        for (request, status, response, seconds) in [
            ("", 200, "", 600),
            ("x-theme: dark", 404, "", 600),
            ("", 302, "", 0),
            ("x-api-key: 1", 200, "", 0),
            ("cookie: a=1", 200, "", 0),
            ("", 200, "set-cookie: a=1", 0),
            ("", 200, "cache-control: public", 0),
            ("", 200, "expires: 0", 0),
            ("", 200, "cache-control: max-age=5", 5),
        ] {
            let head = head_in(
                Context::new("/", &headers(request), terms),
                status,
                response,
            );
            assert_eq!(
                head.lifetime_in_seconds(),
                seconds,
                "{request} {status} {response}"
            );
        }
    }
}
