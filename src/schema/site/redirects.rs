//! Parses `_redirects` as Netlify does, without proxying and conditions, and finds what a path of a site leads to.
//!
//! ```text
//! /old/*     /new/:splat              a redirect, 301 by default
//! /beta      /app.html     200!       a rewrite, even if the path has a file
//! /*         /index.html   200        the fallback of a single-page application
//! ```

use percent_encoding::{CONTROLS, percent_decode_str, utf8_percent_encode};

use super::pattern::Pattern;
use super::{MAX_RULES, rule_lines};
use crate::keys::{base_name, escaped, is_folder};

const REDIRECTS: [u16; 5] = [301, 302, 303, 307, 308];
const REWRITES: [u16; 4] = [200, 404, 410, 451];

/// The rules in a `_redirects` file, in their order.
#[derive(Debug, Default)]
pub struct Redirects(Vec<Rule>);

#[derive(Debug)]
struct Rule {
    from: Pattern,
    to: String,
    status: u16,
    /// Whether it applies even if the path has a file.
    is_forced: bool,
}

/// What a path leads to. Files are named by their paths without the first slash.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Route {
    /// Its own file.
    File(String),
    /// Another file, with this status.
    Rewrite(String, u16),
    /// This `Location`, with this status.
    Redirect(String, u16),
    /// Nothing.
    NotFound,
}

impl Redirects {
    /// The error has the number of the line.
    pub(super) fn parse(text: &str) -> Result<Self, (usize, String)> {
        let rule = |(count, (number, line))| match count < MAX_RULES {
            true => Rule::parse(line).map_err(|why| (number, why)),
            false => Err((number, format!("a site can have at most {MAX_RULES} redirects"))),
        };
        rule_lines(text).enumerate().map(rule).collect::<Result<_, _>>().map(Self)
    }

    /// Routes a decoded path without its first slash. It gets the first of: a forced rule; its file; a redirect; a file
    /// that is carried along from an earlier release; a rewrite.
    pub fn route(&self, path: &str, has_file: impl Fn(&str) -> bool, is_carried: impl Fn(&str) -> bool) -> Route {
        let own = own_route(path, &has_file);
        let mut rules = self.0.iter().filter(|rule| rule.is_forced || own.is_none());
        match rules.find_map(|rule| Some((rule, rule.target(path)?))) {
            Some((rule, target)) if REDIRECTS.contains(&rule.status) => Route::Redirect(target, rule.status),
            Some((rule, target)) if rule.is_forced || !is_carried(path) => {
                let target = percent_decode_str(target.split(['?', '#']).next().unwrap_or_default()).decode_utf8_lossy();
                let target = target.trim_matches('/');
                let mut files = [target.to_owned(), format!("{target}.html"), index_of(target)].into_iter();
                files.find(|file| has_file(file)).map_or(Route::NotFound, |file| Route::Rewrite(file, rule.status))
            }
            Some(_) | None => own.unwrap_or_else(|| if is_carried(path) { Route::File(path.to_owned()) } else { Route::NotFound }),
        }
    }
}

fn index_of(folder: &str) -> String {
    if is_folder(folder) { format!("{folder}index.html") } else { format!("{folder}/index.html") }
}

/// `P.html` comes before the folder `P/`, because Next.js writes both. A page's relative links need the right form of its
/// path, so the other form is redirected. The target is relative, so that no path leads to another host.
fn own_route(path: &str, has_file: impl Fn(&str) -> bool) -> Option<Route> {
    let found = |file: String| has_file(&file).then_some(file);
    if is_folder(path) {
        let name = path.strip_suffix('/').filter(|name| !is_folder(name));
        let without_slash = || name.filter(|name| has_file(&format!("{name}.html"))).map(|name| format!("../{}", escaped(base_name(name))));
        return found(index_of(path)).map(Route::File).or_else(|| without_slash().map(|target| Route::Redirect(target, 302)));
    }
    let with_slash = || found(index_of(path)).map(|_| Route::Redirect(format!("./{}/", escaped(base_name(path))), 302));
    found(path.to_owned()).or_else(|| found(format!("{path}.html"))).map(Route::File).or_else(with_slash)
}

impl Rule {
    fn parse(line: &str) -> Result<Self, String> {
        let words: Vec<&str> = line.split_whitespace().take_while(|word| !word.starts_with('#')).collect();
        let (from, to, status) = match words[..] {
            [from, to] => (from, to, "301"),
            [from, to, status] => (from, to, status),
            _ => return Err("expected FROM TO [STATUS]; conditions are not supported".to_owned()),
        };
        let (is_forced, from) = (status.ends_with('!'), Pattern::parse(from)?);
        let known = status
            .strip_suffix('!')
            .unwrap_or(status)
            .parse()
            .ok()
            .filter(|status| REDIRECTS.contains(status) || REWRITES.contains(status));
        let status = known.ok_or_else(|| format!("{status:?} is not one of the statuses {REDIRECTS:?} and {REWRITES:?}"))?;
        let is_url = to.starts_with("https://") || to.starts_with("http://");
        if !(to.starts_with('/') || is_url && REDIRECTS.contains(&status)) || to.contains(char::is_control) {
            return Err(format!("{to:?} must be a path that starts with /, or the URL of a redirect; proxying is not supported"));
        }
        // Any other colon is text, as in `/wiki/Special:Search`.
        let is_unknown =
            |name: &str| from.names().all(|known| known != name) && ["/:", "=:"].iter().any(|start| to.contains(&[start, name].concat()));
        if let Some((name, _)) = placeholders(to).find(|(name, _)| !name.is_empty() && is_unknown(name)) {
            return Err(format!(":{name} is not a placeholder in the first path"));
        }
        if is_url && to.split('/').nth(2).is_some_and(|host| placeholders(host).any(|(name, _)| !name.is_empty())) {
            return Err("a host name cannot have a placeholder, because visitors could then be sent anywhere".to_owned());
        }
        Ok(Self { from, to: utf8_percent_encode(to, CONTROLS).to_string(), status, is_forced })
    }

    /// Where it leads a path, if it matches.
    fn target(&self, path: &str) -> Option<String> {
        let (captures, mut target) = (self.from.matches(path)?, self.to.split(':').next().unwrap_or_default().to_owned());
        for (name, rest) in placeholders(&self.to) {
            let captured = captures.iter().find(|(known, _)| *known == name).filter(|_| !name.is_empty());
            // With a further slash at its start, the target could name another host.
            target += &captured.map_or(format!(":{name}"), |(_, text)| escaped(text.trim_start_matches('/')));
            target += rest;
        }
        Some(if target.starts_with("//") && !self.to.starts_with("//") { format!("/{}", target.trim_start_matches('/')) } else { target })
    }
}

/// For each colon in a target: the name after it, which is empty unless it starts with a letter, and the text after that.
fn placeholders(target: &str) -> impl Iterator<Item = (&str, &str)> {
    target.split(':').skip(1).map(|text| {
        let end = text.find(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_').unwrap_or(text.len());
        text.split_at(if text.starts_with(|letter: char| letter.is_ascii_alphabetic()) { end } else { 0 })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_gets_a_forced_rule_its_file_a_redirect_an_old_file_or_a_rewrite() {
        let rules = "# comment\n/a.txt /x\n/beta /about 200!\n/old/* /:splat\n/u/:id https://example.org:8443/?user=:id 302 # why\n\
                     /gone /missing 410\n/moved.js /x\n/find /ü/Special:Search\n/* /index.html 200";
        let files = ["index.html", "a.txt", "beta", "about.html", "about/index.html", "docs/index.html", "news.html"];
        let (rules, file) = (Redirects::parse(rules).unwrap(), |name: &str| Route::File(name.to_owned()));
        let (rewrite, redirect) =
            (|name: &str| Route::Rewrite(name.to_owned(), 200), |to: &str, status| Route::Redirect(to.to_owned(), status));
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
            assert_eq!(rules.route(path, |name| files.contains(&name), |name| name.ends_with(".js")), route, "{path}");
        }
    }

    #[test]
    fn a_line_that_is_not_understood_is_refused_with_its_number() {
        for line in [
            "/a",
            "/a /b 301 Country=de",
            "/a id=:id /b",
            "a /b",
            "/a b",
            "/a /b 299",
            "/a https://b/ 200",
            "/*/* /b",
            "/a /:id",
            "/* https://b:splat",
        ] {
            assert_eq!(Redirects::parse(&format!("/x /y\n\n{line}")).unwrap_err().0, 3, "{line}");
        }
        assert_eq!(Redirects::parse(&"/a /b\n".repeat(MAX_RULES + 1)).unwrap_err().0, MAX_RULES + 1);
    }
}
