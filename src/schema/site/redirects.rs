//! Parses `_redirects` as Netlify does, and finds what a path of a site leads to.
//!
//! ```text
//! # A redirect, 301 by default
//! /old/*          /new/:splat
//! # A rewrite, even if the path has a file
//! /beta           /app.html                   200!
//! # A proxy rule
//! /api/*          https://api.example/:splat  200
//! # Only with exactly this parameter
//! /store  id=:id  /blog/:id
//! # Only for this language
//! /               /de/                        302!  Language=de
//! # The fallback of a single-page application
//! /*              /index.html                 200
//! ```

mod request;
mod rule;

use std::cell::LazyCell;

use percent_encoding::percent_decode_str;

use self::request::ParsedRequest;
pub use self::rule::header_word;
use self::rule::{Action, Rule};
use super::pattern::{VisitorRequest, split_url};
use super::{MAX_RULES, Remark, rule_lines};
use crate::keys::{base_name, escaped, is_folder};

/// The rules in a `_redirects` file, in their order.
#[derive(Debug, Default)]
pub struct Redirects(Vec<Rule>);

/// What a path leads to. Files are named by their paths without the first slash.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Route {
    /// Its own file.
    File(String),
    /// Another file, with this status.
    Rewrite(String, u16),
    /// This `Location`, with this status.
    Redirect(String, u16),
    /// Another server.
    Proxy(Proxy),
    /// Nothing.
    NotFound,
}

/// The request that a proxy rule makes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proxy {
    /// The base URL of the server.
    pub server: String,
    /// The path and the query.
    pub path: String,
    /// The headers that the rule adds.
    pub headers: Vec<(String, String)>,
}

impl Proxy {
    /// Returns the path without the query.
    pub fn bare_path(&self) -> &str {
        self.path.split('?').next().unwrap_or_default()
    }

    /// Creates the request of a proxy rule to the URL `target`, whose fragment is dropped.
    fn new(target: &str, headers: Vec<(String, String)>) -> Self {
        let without_fragment = target.split('#').next().unwrap_or_default();
        let (server, path) = split_url(without_fragment).unwrap_or_default();
        Self {
            server: server.to_owned(),
            path: format!("/{}", path.strip_prefix('/').unwrap_or(path)),
            headers,
        }
    }
}

impl Redirects {
    /// Parses a `_redirects` file, and adds its errors and warnings to `remarks`. Lines with errors
    /// are left out.
    pub fn parse(text: &str, remarks: &mut Vec<Remark>) -> Self {
        let mut rules = Vec::new();
        for (number, line) in rule_lines(text) {
            if rules.len() == MAX_RULES {
                let why = format!("a site can have at most {MAX_RULES} redirects");
                remarks.push(Remark::error(number, why));
                break;
            }
            match Rule::parse(line) {
                Ok(rule) => {
                    if let Some(why) = rule.warning {
                        remarks.push(Remark::warning(number, why.to_owned()));
                    }
                    rules.push(rule);
                }
                Err(why) => remarks.push(Remark::error(number, why)),
            }
        }
        Self(rules)
    }

    /// Returns, for each proxy rule, the longest URL prefix that contains all its targets. The
    /// server is in lowercase.
    pub fn proxy_targets(&self) -> impl Iterator<Item = String> {
        let proxy_rules = self.0.iter().filter(|rule| rule.action == Action::Proxy);
        proxy_rules.filter_map(|rule| fixed_prefix(&rule.to))
    }

    /// Returns the host names to which rules are limited.
    pub fn hosts(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter_map(|rule| rule.from.host())
    }

    /// Returns whether the route of the request's path may depend on the visitor's language or
    /// cookies.
    pub fn has_conditions_for(&self, request: &VisitorRequest<'_>) -> bool {
        let parsed = ParsedRequest::new(request);
        self.0
            .iter()
            .any(|rule| rule.has_conditions() && rule.from.matches(parsed.url()).is_some())
    }

    /// Routes a request. The first of these that exists wins: a forced rule (one with `!`); the
    /// path's own file; a redirect; a file that is kept from an earlier release; a rewrite or a
    /// proxy rule.
    ///
    /// `has_file` returns whether the release has a file at a path, and `is_carried` whether it
    /// keeps one there from an earlier release.
    pub fn route(
        &self,
        request: &VisitorRequest<'_>,
        has_file: impl Fn(&str) -> bool,
        is_carried: impl Fn(&str) -> bool,
    ) -> Route {
        let file_route = route_to_file(request, &has_file);
        let Some((rule, target)) = self.first_match(request, file_route.is_some()) else {
            return match file_route {
                Some(route) => route,
                None if is_carried(request.path) => Route::File(request.path.to_owned()),
                None => Route::NotFound,
            };
        };

        match rule.action {
            Action::Redirect(status) => Route::Redirect(target, status),
            Action::Rewrite(_) | Action::Proxy if !rule.is_forced && is_carried(request.path) => {
                Route::File(request.path.to_owned())
            }
            Action::Rewrite(status) => match find_rewritten_file(&target, &has_file) {
                Some(file) => Route::Rewrite(file, status),
                None => Route::NotFound,
            },
            Action::Proxy => Route::Proxy(Proxy::new(&target, rule.headers.clone())),
        }
    }

    /// Returns the first rule that applies to a request, with its target. If the path has a file of
    /// its own, only forced rules apply.
    fn first_match(
        &self,
        request: &VisitorRequest<'_>,
        has_own_file: bool,
    ) -> Option<(&Rule, String)> {
        let parsed = ParsedRequest::new(request);
        let candidates = self.0.iter().filter(|rule| rule.is_forced || !has_own_file);
        // `is_plain_only` marks a rule whose pattern begins with `http://`.
        let matches_http_rule = LazyCell::new(|| {
            candidates
                .clone()
                .any(|rule| rule.from.is_plain_only && rule.target(&parsed).is_some())
        });

        for rule in candidates.clone() {
            let Some(target) = rule.target(&parsed) else {
                continue;
            };
            // A rule for `https://` serves plain HTTP only if no rule for `http://` does.
            let is_https_rule = rule.from.host().is_some() && !rule.from.is_plain_only;
            if is_https_rule && !request.is_https && *matches_http_rule {
                continue;
            }
            return Some((rule, target));
        }
        None
    }
}

/// Returns the server of the URL `target` in lowercase, and the segments of its path up to the
/// first one that may vary.
fn fixed_prefix(target: &str) -> Option<String> {
    let (server, after_server) = split_url(target)?;
    let path = after_server.split(['?', '#']).next()?;
    // The first piece is the leading slash. A segment with a colon may have a placeholder, and a
    // prefix that a site allows for proxy rules cannot contain `*` or `,`.
    let fixed_segments: String = path
        .split_inclusive('/')
        .skip(1)
        .take_while(|segment| !segment.contains([':', '*', ',']))
        .collect();
    Some(format!("{}/{fixed_segments}", server.to_ascii_lowercase()))
}

/// Returns whether a path, or a URL without a query, begins with `prefix` by whole segments: `/api`
/// contains `/api/a` but not `/apis`. The comparison is byte by byte, because a server may read
/// another spelling as another path.
pub fn is_within(path: &str, prefix: &str) -> bool {
    let Some(rest) = path.strip_prefix(prefix) else {
        return false;
    };
    prefix.ends_with('/') || rest.is_empty() || rest.starts_with('/')
}

/// Returns the file that the target of a rewrite names. For the path `P`, it tries `P`, `P.html`
/// and `P/index.html`.
fn find_rewritten_file(target: &str, has_file: impl Fn(&str) -> bool) -> Option<String> {
    let encoded_path = target.split(['?', '#']).next().unwrap_or_default();
    let decoded_path = percent_decode_str(encoded_path).decode_utf8_lossy();
    let path = decoded_path.trim_matches('/');
    let candidates = [path.to_owned(), format!("{path}.html"), index_of(path)];
    candidates.into_iter().find(|file| has_file(file))
}

/// Adds `query` to `target`, before any fragment, unless the target has a query of its own.
fn with_query(target: String, query: &str) -> String {
    let fragment_start = target.find('#').unwrap_or(target.len());
    let (url, fragment) = target.split_at(fragment_start);
    if query.is_empty() || url.contains('?') {
        target
    } else {
        format!("{url}?{query}{fragment}")
    }
}

/// Returns the path of the `index.html` in `folder`, which may lack its final slash.
fn index_of(folder: &str) -> String {
    if is_folder(folder) {
        format!("{folder}index.html")
    } else {
        format!("{folder}/index.html")
    }
}

/// Routes a request to the file that its path names, without any rule. Returns `None` if there is
/// no such file.
///
/// A page's relative links work only under the right form of its path, so a missing or surplus
/// final slash is redirected. The target is relative, so that no path can lead to another host.
fn route_to_file(request: &VisitorRequest<'_>, has_file: impl Fn(&str) -> bool) -> Option<Route> {
    let path = request.path;
    if is_folder(path) {
        let index = index_of(path);
        if has_file(&index) {
            return Some(Route::File(index));
        }
        let without_slash = path.strip_suffix('/')?;
        if !is_folder(without_slash) && has_file(&format!("{without_slash}.html")) {
            let target = format!("../{}", escaped(base_name(without_slash)));
            return Some(Route::Redirect(with_query(target, request.query), 302));
        }
        return None;
    }

    if has_file(path) {
        return Some(Route::File(path.to_owned()));
    }
    // `P.html` comes before the folder `P/`, because Next.js writes both.
    let page = format!("{path}.html");
    if has_file(&page) {
        return Some(Route::File(page));
    }
    if has_file(&index_of(path)) {
        let target = format!("./{}/", escaped(base_name(path)));
        return Some(Route::Redirect(with_query(target, request.query), 302));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_gets_a_forced_rule_its_file_a_redirect_an_old_file_or_a_rewrite() {
        let rules = "# comment\n/a.txt /x\n/beta /about 200!\n/old/* /:splat\n\
                     /u/:id https://example.org:8443/?user=:id 302 # why\n\
                     /gone /missing 410\n/moved.js /x\n/find /ü/Special:Search\n\
                     /* /index.html 200";
        let files = [
            "index.html",
            "a.txt",
            "beta",
            "about.html",
            "about/index.html",
            "docs/index.html",
            "news.html",
        ];
        let rules = parsed(rules);
        let file = |name: &str| Route::File(name.to_owned());
        let rewrite = |name: &str| Route::Rewrite(name.to_owned(), 200);
        let redirect = |to: &str, status| Route::Redirect(to.to_owned(), status);
        for (path, route) in [
            ("", file("index.html")),
            ("a.txt", file("a.txt")),
            ("beta", rewrite("about.html")),
            ("about", file("about.html")),
            ("about/", file("about/index.html")),
            ("docs", redirect("./docs/", 302)),
            ("news/", redirect("../news", 302)),
            ("old/a b/c", redirect("/a%20b/c", 301)),
            ("old//example.org", redirect("/example.org", 301)),
            ("u/7", redirect("https://example.org:8443/?user=7", 302)),
            ("gone", Route::NotFound),
            ("moved.js", redirect("/x", 301)),
            ("find", redirect("/%C3%BC/Special:Search", 301)),
            ("old.js", file("old.js")),
            ("deep/link", rewrite("index.html")),
        ] {
            assert_eq!(
                rules.route(
                    &VisitorRequest {
                        path,
                        ..VisitorRequest::default()
                    },
                    |name| files.contains(&name),
                    |name| name.ends_with(".js")
                ),
                route,
                "{path}"
            );
        }
    }

    /// What a URL leads to at a site whose only files are `index.html` and `de.html`.
    fn route(rules: &str, url: &str, header: &str) -> Route {
        let (base, rest) = split_url(url).unwrap_or(("https://a.test", url));
        let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
        let encoded_path = path.strip_prefix('/').unwrap();
        let path = &percent_decode_str(encoded_path).decode_utf8_lossy();
        let is_https = base.starts_with("https");
        let host = base.split_once("//").unwrap().1;
        let asked = VisitorRequest {
            host,
            is_https,
            path,
            encoded_path,
            query,
            languages: header,
            cookies: header,
        };
        parsed(rules).route(
            &asked,
            |name| ["index.html", "de.html"].contains(&name),
            |_| false,
        )
    }

    fn parsed(text: &str) -> Redirects {
        let mut remarks = Vec::new();
        let rules = Redirects::parse(text, &mut remarks);
        assert!(remarks.is_empty(), "{remarks:?}");
        rules
    }

    #[test]
    fn each_kind_of_redirect_leads_where_its_host_documents() {
        for (rules, url, header, location) in [
            (
                "https://www.a.test/* https://a.test/:splat 301!",
                "https://www.a.test/x?y",
                "",
                Some("https://a.test/x?y"),
            ),
            (
                "https://www.a.test/* https://a.test/:splat 301!",
                "/x",
                "",
                None,
            ),
            (
                "https://chat.a.test https://b.test",
                "http://chat.a.test/x",
                "",
                None,
            ),
            (
                "http://a.test/* https://a.test/:splat 301!",
                "http://a.test/",
                "",
                Some("https://a.test/"),
            ),
            ("http://a.test/* https://a.test/:splat 301!", "/x", "", None),
            ("/l2/* /layer-2/:splat/", "/l2/a/", "", Some("/layer-2/a/")),
            ("/l2/* /layer-2/:splat/", "/l2", "", Some("/layer-2/")),
            ("/app /app/ 301", "/app?a", "", Some("/app/?a")),
            ("/app /app/ 301", "/app/", "", None),
            ("/faq* /help:splat", "/faq-old", "", Some("/help-old")),
            (
                "/dl/:os/:arch /get_:os_:arch#top",
                "/dl/linux/arm?v=1",
                "",
                Some("/get_linux_arm?v=1#top"),
            ),
            (
                "/mail mailto:team@a.test",
                "/mail",
                "",
                Some("mailto:team@a.test"),
            ),
            (
                "/store id=:id /blog/:id",
                "/store?id=a%20b",
                "",
                Some("/blog/a%20b"),
            ),
            ("/store id=:id /blog/:id", "/store?id=1&other=2", "", None),
            ("/store id=:id /blog/:id", "/store", "", None),
            ("/go to=:url /:url", "/go?to=//b.test", "", Some("/b.test")),
            (
                "/p a=1 b=:b /q?c=:b",
                "/p?b=x%26y&a=1",
                "",
                Some("/q?c=x%26y"),
            ),
            ("/p a=1 /q", "/p?a=2", "", None),
            (
                "/ /de 302! Language=fr,de",
                "/",
                "de-CH,en;q=0.8",
                Some("/de"),
            ),
            ("/ /de 302! Language=de", "/", "en,de;q=0.8", None),
            ("/ /de 302! Language=de", "/", "en; nf_lang=de", Some("/de")),
            ("/ /de 302! Cookie=beta", "/", "a=1; Beta=", Some("/de")),
            ("/ /de 302! Cookie=beta", "/", "a=beta", None),
        ] {
            let found = if let Route::Redirect(location, _) = route(rules, url, header) {
                Some(location)
            } else {
                None
            };
            assert_eq!(found.as_deref(), location, "{rules}: {url}");
        }
        assert_eq!(
            route("/* index.html 200", "/a/b", ""),
            Route::Rewrite("index.html".into(), 200)
        );
    }

    #[test]
    fn a_rule_for_https_serves_plain_http_unless_that_has_its_own() {
        let rules =
            "https://a.test/* https://b.test/:splat\nhttp://a.test/old/* http://c.test/:splat";
        for (url, location) in [
            ("https://a.test/old/x", "https://b.test/old/x"),
            ("http://a.test/old/x", "http://c.test/x"),
            ("http://a.test/x", "https://b.test/x"),
        ] {
            assert_eq!(
                route(rules, url, ""),
                Route::Redirect(location.into(), 301),
                "{url}"
            );
        }
    }

    #[test]
    fn a_doubtful_line_gets_a_warning_and_applies_unless_it_would_loop() {
        let redirect = |location: &str| Route::Redirect(location.into(), 301);
        for (line, path, expected) in [
            ("a/b /c", "a/b", redirect("/c")),
            ("/*.txt /:splat.md", "a.txt", redirect("/a.md")),
            ("/fr/ /fr/ 301!", "fr/", Route::NotFound),
        ] {
            let mut remarks = Vec::new();
            let rules = Redirects::parse(line, &mut remarks);
            assert!(
                matches!(
                    remarks[..],
                    [Remark {
                        is_error: false,
                        ..
                    }]
                ),
                "{line}"
            );
            assert_eq!(
                rules.route(
                    &VisitorRequest {
                        path,
                        ..VisitorRequest::default()
                    },
                    |_| false,
                    |_| false
                ),
                expected
            );
        }
        assert_eq!(
            route("/*/team /people", "/de/team", ""),
            redirect("/people")
        );
        assert_eq!(route("=/*.txt /:splat.md", "/a.txt", ""), redirect("/a.md"));
    }

    #[test]
    fn a_proxy_rule_passes_on_the_path_as_it_was_sent() {
        let rules = format!(
            "/api/* https://api.test:8443/v1/:splat 200 {}",
            header_word("X-From", "a b")
        );
        let headers = vec![("x-from".to_owned(), "a b".to_owned())];
        let proxy = Proxy {
            server: "https://api.test:8443".into(),
            path: "/v1/@a%2fb?c".into(),
            headers,
        };
        assert_eq!(route(&rules, "/api/@a%2fb?c", ""), Route::Proxy(proxy));
        assert!(
            parsed(&rules)
                .proxy_targets()
                .eq(["https://api.test:8443/v1/"])
        );
    }

    #[test]
    fn a_status_in_place_of_the_target_is_refused() {
        for line in ["/setup/guide/install 301", "/a 200!", "/a id=:id 404"] {
            let error = Rule::parse(line).unwrap_err();
            assert!(error.contains("the target is missing"), "{line}: {error}");
        }
        for line in ["/a /301", "/a 2024", "/a 404.html 404"] {
            assert!(Rule::parse(line).is_ok(), "{line}");
        }
    }

    #[test]
    fn a_line_that_is_not_understood_is_refused_with_its_number() {
        let first_line = |text: &str| {
            let mut remarks = Vec::new();
            Redirects::parse(text, &mut remarks);
            remarks.first().map(|remark| remark.line)
        };
        for line in [
            "/a",
            "/a /b 301 Country=de",
            "/a/* 200! Role=admin",
            "/a https://b/ 200 Sign=TOKEN",
            "/a /b 301 Other=1",
            "/a /.netlify/functions/b 200",
            "/a?id=:id /b",
            "a.test/a /b",
            "/a /b 299",
            "/a https://b/ 404",
            "/*/* /b",
            "/a /:id",
            "/* https://b:splat",
            "/{{ a }} /b",
            &format!("/* /{}", ":splat".repeat(101)),
        ] {
            assert_eq!(first_line(&format!("/x /y\n\n{line}")), Some(3), "{line}");
        }
        assert_eq!(
            first_line(&"/a /b\n".repeat(MAX_RULES + 1)),
            Some(MAX_RULES + 1)
        );
    }
}
