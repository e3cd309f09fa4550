//! One line of `_redirects`: `FROM [PARAMETER=VALUE...] TO [STATUS[!]] [CONDITION=VALUES...]`.

use percent_encoding::{CONTROLS, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use super::request::ParsedRequest;
use super::with_query;
use crate::keys::escaped;
use crate::site::headers::check_proxy_rule_header;
use crate::site::pattern::{
    Asked, MAX_PLACEHOLDERS, Pattern, SplitUrl, count_placeholders, fill, split_url,
};

const REDIRECTS: [u16; 5] = [301, 302, 303, 307, 308];
const REWRITES: [u16; 4] = [200, 404, 410, 451];
/// Begins the word that adds a header to the request of a proxy rule. Netlify has that only in
/// `netlify.toml`.
const HEADER: &str = "Header.";
const SHAPE: &str =
    "expected FROM TO [STATUS], such as /old/* /new/:splat 301; correct or remove the line";

#[derive(Debug)]
pub(super) struct Rule {
    pub(super) from: Pattern,
    /// All parameters that a request must have, each with its value or a placeholder. Without any,
    /// the query is free.
    parameters: Vec<(String, String)>,
    pub(super) to: String,
    pub(super) action: Action,
    /// Whether it applies even if the path has a file.
    pub(super) is_forced: bool,
    /// Unless it is empty, the visitor's first language must be among these.
    languages: Vec<String>,
    /// Unless it is empty, the visitor must have one of these cookies.
    cookies: Vec<String>,
    pub(super) headers: Vec<(String, String)>,
    /// Why the line may not do what its author expects.
    pub(super) warning: Option<&'static str>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Redirect(u16),
    Rewrite(u16),
    Proxy,
}

/// The word at the end of a proxy rule that adds this header to its requests.
pub fn header_word(name: &str, value: &str) -> String {
    format!(
        "{HEADER}{name}={}",
        utf8_percent_encode(value, NON_ALPHANUMERIC)
    )
}

impl Rule {
    pub(super) fn parse(line: &str) -> Result<Self, String> {
        let words: Vec<&str> = line
            .split_whitespace()
            .take_while(|word| !word.starts_with('#'))
            .collect();
        words
            .iter()
            .skip(1)
            .try_for_each(|word| refuse_other_hosts_features(word))?;
        let is_parameter = |word: &&&str| {
            word.split_once('=')
                .is_some_and(|(name, _)| !name.contains(['/', '?', ':']))
        };
        let (from, rest) = words.split_first().ok_or(SHAPE)?;
        let (parameters, rest) = rest.split_at(rest.iter().take_while(is_parameter).count());
        let (to, status, conditions) = match rest {
            [to, status, conditions @ ..] if !status.contains('=') => (to, *status, conditions),
            [to, conditions @ ..] => (to, "301", conditions),
            [] => return Err(SHAPE.to_owned()),
        };
        let has_scheme = split_url(to).is_some()
            || ["mailto:", "tel:"]
                .iter()
                .any(|scheme| to.starts_with(scheme));
        let slash = if has_scheme || to.starts_with('/') {
            ""
        } else {
            "/"
        };
        if !slash.is_empty() && to.contains("://") {
            return Err(format!(
                "{to:?} must be a path, or a URL with http, https, mailto or tel"
            ));
        }
        let action = Action::parse(status.strip_suffix('!').unwrap_or(status), to, has_scheme)?;
        let mut rule = Self {
            from: Pattern::parse(&format!(
                "{}{from}",
                if lacks_slash(from) { "/" } else { "" }
            ))?,
            parameters: parameters
                .iter()
                .filter_map(|word| word.split_once('='))
                .map(|(name, value)| (name.into(), decode(value)))
                .collect(),
            to: format!("{slash}{}", utf8_percent_encode(to, CONTROLS)),
            action,
            is_forced: status.ends_with('!'),
            languages: Vec::new(),
            cookies: Vec::new(),
            headers: Vec::new(),
            warning: warning(
                from,
                to,
                matches!(action, Action::Redirect(_)) && parameters.is_empty(),
            ),
        };
        conditions
            .iter()
            .try_for_each(|word| rule.add_condition(word))?;
        rule.check_placeholders()?;
        Ok(rule)
    }

    fn add_condition(&mut self, word: &str) -> Result<(), String> {
        let (name, value) = word.split_once('=').ok_or(SHAPE)?;
        let values = value.split(',').map(str::to_ascii_lowercase);
        if name.eq_ignore_ascii_case("language") {
            self.languages.extend(values);
        } else if name.eq_ignore_ascii_case("cookie") {
            self.cookies.extend(values);
        } else if let Some(header) = name
            .strip_prefix(HEADER)
            .filter(|_| self.action == Action::Proxy)
        {
            check_proxy_rule_header(header, &decode(value))?;
            self.headers
                .push((header.to_ascii_lowercase(), decode(value)));
        } else {
            return Err(format!(
                "{name} is no condition; use Language or Cookie, or remove the line"
            ));
        }
        Ok(())
    }

    fn check_placeholders(&self) -> Result<(), String> {
        let known = Vec::from_iter(
            self.from.names().chain(
                self.parameters
                    .iter()
                    .filter_map(|(_, value)| value.strip_prefix(':')),
            ),
        );
        if known.len() > MAX_PLACEHOLDERS || count_placeholders(&self.to, &known) > MAX_PLACEHOLDERS
        {
            return Err(format!(
                "a rule can have at most {MAX_PLACEHOLDERS} placeholders"
            ));
        }
        let rest = fill(
            &self.to,
            &Vec::from_iter(known.iter().map(|name| (*name, "x".to_owned()))),
        );
        // Any other colon is text, as in `/wiki/Special:Search`.
        let unknown = ["/:", "=:"]
            .iter()
            .flat_map(|start| rest.split(start).skip(1))
            .find(|text| text.starts_with(char::is_alphabetic));
        if let Some(name) =
            unknown.and_then(|text| text.split(|letter: char| !letter.is_alphanumeric()).next())
        {
            return Err(format!(
                ":{name} is not a placeholder in the first path; correct or remove the line"
            ));
        }
        if split_url(&self.to)
            .is_some_and(|(base, _)| split_url(&rest).is_none_or(|(filled, _)| filled != base))
        {
            return Err(
                "a host name cannot have a placeholder, because visitors could then be sent \
                 anywhere; add a slash"
                    .to_owned(),
            );
        }
        Ok(())
    }

    pub(super) fn has_conditions(&self) -> bool {
        !self.languages.is_empty() || !self.cookies.is_empty()
    }

    /// Where it leads a request, if it matches. The request's query goes along, unless the rule has
    /// used it.
    pub(super) fn target(&self, request: &ParsedRequest<'_>) -> Option<String> {
        let captures = self.from.matches(request.url())?;
        if !self.matches_query(request) || !self.meets_conditions(request) {
            return None;
        }
        // Only from here on does the work depend on the size of the request.
        let asked = &request.asked;
        let as_sent = if self.action == Action::Proxy {
            self.from.matches(&SplitUrl::new(asked, asked.encoded_path))
        } else {
            None
        };
        let mut values = match as_sent {
            Some(captures) => Vec::from_iter(
                captures
                    .into_iter()
                    .map(|(name, text)| (name, text.to_owned())),
            ),
            None => Vec::from_iter(
                captures
                    .into_iter()
                    .map(|(name, text)| (name, escaped(text))),
            ),
        };
        for (name, wanted) in &self.parameters {
            if let Some(placeholder) = wanted.strip_prefix(':') {
                values.push((
                    placeholder,
                    escaped(request.query().values.get(name.as_str())?).replace('&', "%26"),
                ));
            }
        }
        let mut target = fill(&self.to, &values);
        if target.starts_with("//") && !self.to.starts_with("//") {
            target = format!("/{}", target.trim_start_matches('/'));
        }
        let is_endless = matches!(self.action, Action::Redirect(_))
            && self.parameters.is_empty()
            && leads_back(&target, asked);
        let query = if self.parameters.is_empty() {
            asked.query
        } else {
            ""
        };
        (!is_endless).then(|| with_query(target, query))
    }

    /// Whether the rule has no parameters, or a request has exactly those.
    fn matches_query(&self, request: &ParsedRequest<'_>) -> bool {
        if self.parameters.is_empty() {
            return true;
        }
        let query = request.query();
        let is_sent = |(name, wanted): &(String, String)| {
            query
                .values
                .get(name.as_str())
                .is_some_and(|value| wanted.starts_with(':') || wanted == value)
        };
        query.count == self.parameters.len() && self.parameters.iter().all(is_sent)
    }

    fn meets_conditions(&self, request: &ParsedRequest<'_>) -> bool {
        let has_language = self.languages.is_empty()
            || self
                .languages
                .iter()
                .any(|language| request.prefers(language));
        has_language
            && (self.cookies.is_empty() || self.cookies.iter().any(|name| request.has_cookie(name)))
    }
}

impl Action {
    fn parse(status: &str, to: &str, has_scheme: bool) -> Result<Self, String> {
        match status.parse() {
            Ok(status) if REDIRECTS.contains(&status) => Ok(Self::Redirect(status)),
            Ok(status) if REWRITES.contains(&status) && !has_scheme => Ok(Self::Rewrite(status)),
            Ok(200) if split_url(to).is_some() => Ok(Self::Proxy),
            Ok(status) if REWRITES.contains(&status) => Err(format!(
                "the status {status} needs a file of the site; use 200 or a redirect"
            )),
            _ => Err(format!(
                "{status:?} is not one of the statuses {REDIRECTS:?} and {REWRITES:?}; correct or \
                 remove the line"
            )),
        }
    }
}

/// Whether a path lacks its first slash, which Netlify adds. A first segment with a dot is more
/// likely a host name.
fn lacks_slash(from: &str) -> bool {
    from.starts_with(char::is_alphanumeric)
        && from
            .split('/')
            .next()
            .is_some_and(|first| !first.contains(['.', ':']))
}

/// What looks wrong about a valid line. Only a redirect without parameters `may_loop`.
fn warning(from: &str, to: &str, may_loop: bool) -> Option<&'static str> {
    let has_text_after_splat = from
        .split_once('*')
        .is_some_and(|(_, after)| !after.is_empty() && !after.starts_with('/'));
    if lacks_slash(from) {
        Some("the first path is read as if it began with a slash; add one")
    } else if may_loop && from.trim_start_matches('=').replace('*', ":splat") == to {
        Some(
            "this redirect leads to its own path, and is skipped where it would loop; correct or \
             remove the line",
        )
    } else if has_text_after_splat && !from.starts_with('=') {
        Some(
            "Netlify ignores a rule with text after its * in one segment, but it applies here; \
             remove it, or confirm it with a leading =",
        )
    } else {
        None
    }
}

/// Fails for a word that needs another host's accounts, functions or geographic data.
fn refuse_other_hosts_features(word: &str) -> Result<(), &'static str> {
    match word
        .to_ascii_lowercase()
        .split_once('=')
        .map(|(name, _)| name)
    {
        Some("role") => Err(
            "roles need Netlify's accounts; remove the line, and give the path a password with \
             Basic-Auth in _headers",
        ),
        Some("country") => Err(
            "a node does not know a visitor's country; use Language instead, or remove the line",
        ),
        Some("sign" | "signed") => {
            Err("a signature needs Netlify's secret; let the rule send a secret header instead")
        }
        _ if word.starts_with("/.netlify/") => Err("this needs Netlify's functions; run the \
                                                    function at a server of your own, and write \
                                                    its URL here with the status 200"),
        _ => Ok(()),
    }
}

fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// Whether a redirect would send the client to the URL that it has asked for.
fn leads_back(target: &str, asked: &Asked<'_>) -> bool {
    let own = format!(
        "{}://{}",
        if asked.is_https { "https" } else { "http" },
        asked.host
    );
    let path = target
        .strip_prefix(&own)
        .unwrap_or(target)
        .split('#')
        .next()
        .unwrap_or_default();
    let (path, query) = path.split_once('?').unwrap_or((path, asked.query));
    query == asked.query && decode(path).strip_prefix('/') == Some(asked.path)
}
