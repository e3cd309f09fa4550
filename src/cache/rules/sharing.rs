//! Decides whether a visitor's request may be shared, and what is left out of it for that.
//!
//! Whatever leaves the key leaves the request too. Otherwise a visitor could change a response that
//! others get.

use actix_web::http::StatusCode;
use actix_web::http::header::{self, HeaderMap};
use gossip_cdn_schema::site::paths::{is_static, matches_wildcards};

use super::context::is_html;
use super::fields::joined;
use super::storing;

/// What the rules of a site say about sharing a request. A `*` in a name stands for any text.
#[derive(Debug, Clone, Copy, Default)]
pub struct Sharing<'a> {
    /// Whether the request goes past the cache.
    pub bypass: bool,
    /// The cookies with which it does. If there is a list, all other cookies are left out.
    pub private_cookies: Option<&'a [String]>,
    /// The query parameters that are left out.
    pub ignore_query: &'a [String],
}

/// How a `GET` or `HEAD` is answered.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Plan {
    /// By the origin, for this reason.
    Bypass(String),
    /// By the cache, as far as the request allows.
    Unchanged,
    Stripped(Stripped),
}

/// A request with parts left out. Its response is used only if it may be stored.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Stripped {
    /// The path, with what remains of the query.
    pub(crate) path: String,
    pub(crate) drops_cookies: bool,
    /// Whether only its extension suggests that the cookies do not matter.
    is_guess: bool,
}

impl Sharing<'_> {
    /// `path` includes the query.
    pub(crate) fn plan(&self, path: &str, request: &HeaderMap, is_mirror: bool) -> Plan {
        if self.bypass {
            return Plan::Bypass("a rule says so".to_owned());
        }
        let cookies = joined(request, header::COOKIE);
        // Some servers separate cookies by commas or spaces too.
        let mut names = cookies
            .iter()
            .flat_map(|line| line.split([';', ',', ' ', '\t']))
            .filter_map(|cookie| cookie.split('=').next());
        if let Some(name) = self
            .private_cookies
            .and_then(|private| names.find(|name| is_listed(private, name)))
        {
            return Plan::Bypass(format!("it has the private cookie {name}"));
        }
        let has_telling_cookies = cookies.is_some() && self.private_cookies.is_none() && !is_mirror;
        if request.contains_key(header::AUTHORIZATION) || has_telling_cookies && !is_static(path) {
            return Plan::Unchanged;
        }
        let drops_cookies =
            cookies.is_some() && (has_telling_cookies || self.private_cookies.is_some());
        let shorter = without_parameters(path, self.ignore_query);
        if shorter.is_none() && !drops_cookies || storing::forbids_storing(request) {
            return Plan::Unchanged;
        }
        Plan::Stripped(Stripped {
            path: shorter.unwrap_or_else(|| path.to_owned()),
            drops_cookies,
            is_guess: has_telling_cookies,
        })
    }
}

impl Stripped {
    /// Whether a response that may be stored also answers the request as it came.
    pub(crate) fn accepts(&self, status: StatusCode, response: &HeaderMap) -> bool {
        let is_success = status.is_success() || status == StatusCode::NOT_MODIFIED;
        !self.is_guess || is_success && !is_html(response) && !storing::varies_by_cookie(response)
    }
}

/// A path with its query, without the listed parameters. `None` if it has none of them.
pub fn without_parameters(path: &str, listed: &[String]) -> Option<String> {
    let (path, query) = path.split_once('?')?;
    let is_ignored = |pair: &str| is_listed(listed, pair.split('=').next().unwrap_or_default());
    if !query.split('&').any(is_ignored) {
        return None;
    }
    let kept = Vec::from_iter(query.split('&').filter(|pair| !is_ignored(pair)));
    Some(if kept.is_empty() {
        path.to_owned()
    } else {
        format!("{path}?{}", kept.join("&"))
    })
}

fn is_listed(patterns: &[String], name: &str) -> bool {
    !name.is_empty()
        && patterns
            .iter()
            .any(|pattern| matches_wildcards(pattern, name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::examples::headers;

    #[test]
    fn only_what_a_rule_or_an_extension_allows_is_left_out_of_a_request() {
        let private = ["session*".to_owned()];
        let ignored = ["utm_*".to_owned()];
        let ruled = Sharing {
            bypass: false,
            private_cookies: Some(&private),
            ignore_query: &ignored,
        };
        let only_query = Sharing {
            private_cookies: None,
            ..ruled
        };
        let stripped = |path: &str, drops_cookies, is_guess| {
            Plan::Stripped(Stripped {
                path: path.into(),
                drops_cookies,
                is_guess,
            })
        };
        for (sharing, path, request, plan) in [
            (Sharing::default(), "/a.css", "", Plan::Unchanged),
            (
                Sharing::default(),
                "/a.css?utm_x",
                "cookie: a=1",
                stripped("/a.css?utm_x", true, true),
            ),
            (
                Sharing::default(),
                "/a.css",
                "cookie: a=1|authorization: Basic a",
                Plan::Unchanged,
            ),
            (Sharing::default(), "/a.pdf", "cookie: a=1", Plan::Unchanged),
            (only_query, "/?utm_x=1", "cookie: a=1", Plan::Unchanged),
            (
                only_query,
                "/?p=1&utm_x=1&q",
                "",
                stripped("/?p=1&q", false, false),
            ),
            (
                ruled,
                "/?utm_x=1",
                "cookie: _ga=session",
                stripped("/", true, false),
            ),
            (
                ruled,
                "/a.css",
                "cookie: a=1; session_2=b",
                Plan::Bypass("it has the private cookie session_2".into()),
            ),
            (
                ruled,
                "/",
                "cookie: a=1|cache-control: no-store",
                Plan::Unchanged,
            ),
        ] {
            assert_eq!(
                sharing.plan(path, &headers(request), false),
                plan,
                "{path} {request}"
            );
        }
    }
}
