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
/// The statuses that may get a heuristic lifetime: those of RFC 9110 section 15.1, without 206
/// and 501.
const HEURISTIC: [u16; 10] = [200, 203, 204, 300, 301, 308, 404, 405, 410, 414];
/// The statuses that may get the lifetime in a rule.
const RULED: [u16; 3] = [200, 301, 404];

/// The status and the headers of a response, and what follows from them. Durations are in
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
    /// A response without a date gets that of its arrival (RFC 9110 section 6.6.1).
    pub(crate) fn new(
        status: StatusCode,
        mut headers: HeaderMap,
        context: Context,
        sent: WallTime,
        received: WallTime,
    ) -> Self {
        if !headers.contains_key(header::DATE)
            && let Ok(date) = HeaderValue::try_from(httpdate::fmt_http_date(
                UNIX_EPOCH + Duration::from_millis(received.0),
            ))
        {
            headers.insert(header::DATE, date);
        }
        let directives = Directives::of_response(&headers);
        let made = date(&headers, header::DATE).unwrap_or(received);
        let stated_age = joined(&headers, header::AGE)
            .and_then(|list| seconds(items(&list).next()?))
            .unwrap_or(0);
        // A date has whole seconds, so the response may be a second younger than it looks.
        let apparent_age = received.0.saturating_sub(made.0 + 999);
        let initial_age = apparent_age.max(stated_age * 1000 + received.0.saturating_sub(sent.0));
        let lifetime = lifetime(status, &headers, &directives, context, made);
        let lifetime = lifetime.map(|lifetime| if directives.no_cache { 0 } else { lifetime });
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

    /// This response after a 304 has confirmed it (RFC 9111 section 3.2). What describes the stored
    /// bytes stays.
    pub(crate) fn refreshed_by(&self, confirmation: &Self) -> Self {
        let mut headers = self.headers.clone();
        let is_updated = |name: &&header::HeaderName| {
            ![
                header::CONTENT_ENCODING,
                header::CONTENT_RANGE,
                header::ETAG,
            ]
            .contains(name)
        };
        for name in confirmation
            .headers
            .keys()
            .filter(is_updated)
            .chain([&header::AGE])
        {
            headers.remove(name);
            for value in confirmation.headers.get_all(name) {
                headers.append(name.clone(), value.clone());
            }
        }
        Self::new(
            self.status,
            headers,
            confirmation.context,
            confirmation.sent,
            confirmation.received,
        )
    }

    /// Its age in milliseconds.
    pub(crate) fn age(&self, now: WallTime) -> u64 {
        self.initial_age + now.0.saturating_sub(self.received.0)
    }

    /// Whether it may be served without asking. If the clock has gone back, its age is unknown.
    pub(crate) fn is_fresh(&self, now: WallTime) -> bool {
        self.age(now) < self.lifetime.unwrap_or(0) && self.received.0 <= now.0 + FORCED_INTERVAL
    }

    /// Whether it is fresh for any time at all. If not, its successor probably cannot be shared
    /// either.
    pub(crate) fn has_lifetime(&self) -> bool {
        self.lifetime > Some(0)
    }

    pub(crate) fn lifetime_in_seconds(&self) -> u64 {
        self.lifetime.unwrap_or(0) / 1000
    }

    /// What a cache may do with it, for a request with those headers.
    pub(crate) fn reuse(&self, request: &HeaderMap, now: WallTime) -> Reuse {
        let requested = Directives::of(request);
        let may_be_forced = !(self.directives.immutable && self.is_fresh(now))
            && now.0 > self.received.0 + FORCED_INTERVAL;
        if may_be_forced
            && (requested.no_cache
                || requested
                    .max_age
                    .is_some_and(|most| self.age(now) >= most * 1000))
        {
            Reuse::Never
        } else if self.is_fresh(now) {
            Reuse::Fresh
        } else if self
            .directives
            .stale_while_revalidate
            .is_some_and(|seconds| self.may_be_served_stale(seconds * 1000, now))
        {
            Reuse::WhileRevalidating
        } else {
            Reuse::Never
        }
    }

    /// Whether it may be served if the origin fails.
    pub(crate) fn may_replace_error(&self, now: WallTime) -> bool {
        self.is_fresh(now)
            || self
                .error_window()
                .is_some_and(|window| self.may_be_served_stale(window, now))
    }

    /// Whether it may be served for some time after its lifetime.
    pub(super) fn has_stale_window(&self) -> bool {
        self.directives.allow_stale()
            && (self.error_window() > Some(0) || self.directives.stale_while_revalidate > Some(0))
    }

    /// Whether it is an error that a stale response may replace (RFC 5861 section 4).
    pub(crate) fn is_server_error(&self) -> bool {
        [500, 502, 503, 504].contains(&self.status.as_u16())
    }

    /// For how long after its lifetime it may replace an error. That skips the origin's access
    /// check, at a time that a client may be able to choose. So the origin must have let others
    /// have it, or else the operator.
    fn error_window(&self) -> Option<u64> {
        if let Some(seconds) = self.directives.stale_if_error {
            return Some(seconds * 1000);
        }
        let was_fresh = self.lifetime > Some(self.initial_age);
        // A copy from the home of its URL may have become stale there.
        let is_for_all =
            self.context.is_anonymous() && (self.has_lifetime() || self.context.is_mirror);
        (was_fresh || is_for_all)
            .then_some(self.context.stale.map_or(DAY, |seconds| seconds * 1000))
    }

    fn may_be_served_stale(&self, allowed: u64, now: WallTime) -> bool {
        self.directives.allow_stale() && self.age(now) < self.lifetime.unwrap_or(0) + allowed
    }
}

fn lifetime(
    status: StatusCode,
    headers: &HeaderMap,
    directives: &Directives,
    context: Context,
    made: WallTime,
) -> Option<u64> {
    if let Some(seconds) = directives.s_maxage.or(directives.max_age) {
        return Some(seconds * 1000);
    }
    if headers.contains_key(header::EXPIRES) && !directives.is_targeted {
        return Some(
            date(headers, header::EXPIRES).map_or(0, |expiry| expiry.0.saturating_sub(made.0)),
        );
    }
    let is_silent = !directives.is_targeted
        && ![header::CACHE_CONTROL, header::SET_COOKIE]
            .iter()
            .any(|name| headers.contains_key(name));
    if let Some(seconds) = context
        .lifetime
        .filter(|_| is_silent && context.is_anonymous() && RULED.contains(&status.as_u16()))
    {
        return Some(seconds * 1000);
    }
    // A client can provoke these errors with a header that is not in the key, so they need an
    // explicit lifetime.
    let can_be_provoked = matches!(status.as_u16(), 400 | 403 | 500..);
    let modified =
        date(headers, header::LAST_MODIFIED).filter(|_| context.allows_heuristic(headers));
    let unchanged = modified.map_or(0, |modified| made.0.saturating_sub(modified.0));
    (HEURISTIC.contains(&status.as_u16()) || directives.public && !can_be_provoked)
        .then_some((unchanged / 10).min(DAY))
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
    fn a_response_that_was_never_fresh_replaces_an_error_only_at_a_mirror_and_if_its_request_was_anonymous()
     {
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
