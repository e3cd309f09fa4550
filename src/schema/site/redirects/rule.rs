//! One line of `_redirects`: `FROM [PARAMETER=VALUE...] TO [STATUS[!]] [CONDITION=VALUES...]`.

use percent_encoding::{CONTROLS, NON_ALPHANUMERIC, utf8_percent_encode};

use super::request::ParsedRequest;
use super::with_query;
use crate::keys::escaped;
use crate::site::headers::check_proxy_rule_header;
use crate::site::pattern::{
    Captures, MAX_PLACEHOLDERS, Pattern, SplitUrl, VisitorRequest, count_placeholders, decode,
    escape_captures, fill, split_url,
};

const REDIRECTS: [u16; 5] = [301, 302, 303, 307, 308];
const REWRITES: [u16; 4] = [200, 404, 410, 451];
/// Begins the word that adds a header to the request of a proxy rule. Netlify has that only in
/// `netlify.toml`.
const HEADER: &str = "Header.";
const USAGE: &str =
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

/// Returns the word to append to a proxy rule, so that it adds this header to its requests.
pub fn header_word(name: &str, value: &str) -> String {
    format!(
        "{HEADER}{name}={}",
        utf8_percent_encode(value, NON_ALPHANUMERIC)
    )
}

/// The words of a line, by their roles.
struct Words<'a> {
    from: &'a str,
    parameters: &'a [&'a str],
    to: &'a str,
    /// The status, with its `!` if it has one.
    status: &'a str,
    conditions: &'a [&'a str],
}

impl<'a> Words<'a> {
    /// Assigns the words of a line to their roles. Returns `None` if `FROM` or `TO` is missing.
    fn new(words: &'a [&'a str]) -> Option<Self> {
        let (from, after_from) = words.split_first()?;
        let parameter_count = after_from
            .iter()
            .take_while(|word| is_parameter(word))
            .count();
        let (parameters, after_parameters) = after_from.split_at(parameter_count);
        let (to, after_to) = after_parameters.split_first()?;
        let (status, conditions) = match after_to {
            [status, conditions @ ..] if !status.contains('=') => (*status, conditions),
            conditions => ("301", conditions),
        };
        Some(Self {
            from,
            parameters,
            to,
            status,
            conditions,
        })
    }
}

impl Rule {
    /// Parses one line. The error is a message for the rule's author.
    pub(super) fn parse(line: &str) -> Result<Self, String> {
        let words: Vec<&str> = line
            .split_whitespace()
            .take_while(|word| !word.starts_with('#'))
            .collect();
        for word in words.iter().skip(1) {
            refuse_other_hosts_features(word)?;
        }
        let Words {
            from,
            parameters,
            to,
            status,
            conditions,
        } = Words::new(&words).ok_or(USAGE)?;

        let target = parse_target(to)?;
        let action = Action::parse(status.strip_suffix('!').unwrap_or(status), to)?;
        let pattern = if lacks_slash(from) {
            Pattern::parse(&format!("/{from}"))?
        } else {
            Pattern::parse(from)?
        };
        let may_loop = matches!(action, Action::Redirect(_)) && parameters.is_empty();
        let mut rule = Self {
            from: pattern,
            parameters: parameters
                .iter()
                .filter_map(|word| word.split_once('='))
                .map(|(name, value)| (name.into(), decode(value)))
                .collect(),
            to: target,
            action,
            is_forced: status.ends_with('!'),
            languages: Vec::new(),
            cookies: Vec::new(),
            headers: Vec::new(),
            warning: warning(from, to, may_loop),
        };

        for word in conditions {
            rule.add_condition(word)?;
        }
        rule.check_placeholders()?;
        Ok(rule)
    }

    /// Adds a word from the end of the line: `Language=VALUES`, `Cookie=NAMES` or, for a proxy
    /// rule, `Header.NAME=VALUE`.
    fn add_condition(&mut self, word: &str) -> Result<(), String> {
        let (name, value) = word.split_once('=').ok_or(USAGE)?;
        let values = value.split(',').map(str::to_ascii_lowercase);
        if name.eq_ignore_ascii_case("language") {
            self.languages.extend(values);
        } else if name.eq_ignore_ascii_case("cookie") {
            self.cookies.extend(values);
        } else if self.action == Action::Proxy
            && let Some(header) = name.strip_prefix(HEADER)
        {
            let value = decode(value);
            check_proxy_rule_header(header, &value)?;
            self.headers.push((header.to_ascii_lowercase(), value));
        } else {
            return Err(format!(
                "{name} is no condition; use Language or Cookie, or remove the line"
            ));
        }
        Ok(())
    }

    /// Checks that the rule does not have too many placeholders, that it defines each one in its
    /// target, and that none is in the target's host name.
    fn check_placeholders(&self) -> Result<(), String> {
        let in_parameters = self
            .parameters
            .iter()
            .filter_map(|(_, value)| value.strip_prefix(':'));
        let defined: Vec<&str> = self.from.names().chain(in_parameters).collect();
        if defined.len() > MAX_PLACEHOLDERS
            || count_placeholders(&self.to, &defined) > MAX_PLACEHOLDERS
        {
            return Err(format!(
                "a rule can have at most {MAX_PLACEHOLDERS} placeholders"
            ));
        }

        // A sample value for each defined placeholder leaves only the undefined ones.
        let samples: Vec<_> = defined.iter().map(|name| (*name, "x".to_owned())).collect();
        let sample_target = fill(&self.to, &samples);
        if let Some(name) = find_placeholder(&sample_target) {
            return Err(format!(
                ":{name} is not a placeholder in the first path; correct or remove the line"
            ));
        }

        if let Some(server) = server_of(&self.to)
            && server_of(&sample_target) != Some(server)
        {
            return Err(
                "a host name cannot have a placeholder, because visitors could then be sent \
                 anywhere; add a slash"
                    .to_owned(),
            );
        }
        Ok(())
    }

    /// Returns whether the rule depends on the visitor's language or cookies.
    pub(super) fn has_conditions(&self) -> bool {
        !self.languages.is_empty() || !self.cookies.is_empty()
    }

    /// Returns the path or URL to which the rule leads `request`. Returns `None` if the rule does
    /// not match, or would redirect the request to itself.
    ///
    /// The request's query is passed on, unless the rule has matched its parameters.
    pub(super) fn target(&self, request: &ParsedRequest<'_>) -> Option<String> {
        let captures = self.from.matches(request.url())?;
        if !self.matches_query(request) || !self.meets_conditions(request) {
            return None;
        }

        // Only from here on does the work depend on the size of the request.
        let values = self.placeholder_values(request, captures)?;
        let mut target = fill(&self.to, &values);
        // A target that begins with `//` names another host. Only the rule's author may ask for
        // that.
        if target.starts_with("//") && !self.to.starts_with("//") {
            target = format!("/{}", target.trim_start_matches('/'));
        }

        // A rule with parameters drops the query, and is not checked for a loop.
        if !self.parameters.is_empty() {
            return Some(target);
        }
        if matches!(self.action, Action::Redirect(_)) && leads_back(&target, &request.raw) {
            return None;
        }
        Some(with_query(target, request.raw.query))
    }

    /// Returns the percent-encoded value of each placeholder for a matching request. `captures` are
    /// those of its decoded path.
    fn placeholder_values<'a>(
        &'a self,
        request: &'a ParsedRequest<'_>,
        captures: Captures<'a>,
    ) -> Option<Vec<(&'a str, String)>> {
        // A proxy rule passes the path on as it was sent, if the pattern matches that form too.
        let raw = &request.raw;
        let mut values = if self.action == Action::Proxy
            && let Some(as_sent) = self.from.matches(&SplitUrl::new(raw, raw.encoded_path))
        {
            as_sent
                .into_iter()
                .map(|(name, text)| (name, text.to_owned()))
                .collect()
        } else {
            escape_captures(captures)
        };

        // A parameter of the rule such as `id=:id` captures a value from the query.
        for (name, expected) in &self.parameters {
            if let Some(placeholder) = expected.strip_prefix(':') {
                let value = request.query().values.get(name.as_str())?;
                values.push((placeholder, escaped(value).replace('&', "%26")));
            }
        }
        Some(values)
    }

    /// Returns whether the rule has no parameters, or the request has exactly the rule's
    /// parameters.
    fn matches_query(&self, request: &ParsedRequest<'_>) -> bool {
        if self.parameters.is_empty() {
            return true;
        }
        let query = request.query();
        if query.count != self.parameters.len() {
            return false;
        }
        self.parameters.iter().all(|(name, expected)| {
            let is_placeholder = expected.starts_with(':');
            let sent = query.values.get(name.as_str());
            sent.is_some_and(|value| is_placeholder || value == expected)
        })
    }

    /// Returns whether the visitor has one of the rule's languages and one of its cookies. An empty
    /// list demands nothing.
    fn meets_conditions(&self, request: &ParsedRequest<'_>) -> bool {
        let has_language = self.languages.is_empty()
            || self
                .languages
                .iter()
                .any(|language| request.prefers(language));
        if !has_language {
            return false;
        }
        self.cookies.is_empty() || self.cookies.iter().any(|name| request.has_cookie(name))
    }
}

impl Action {
    /// Chooses the action for a `status` without its `!`. A status that is no redirect serves a
    /// file of the site, except that 200 with a URL as the target `to` makes a proxy rule.
    fn parse(status: &str, to: &str) -> Result<Self, String> {
        match status.parse() {
            Ok(status) if REDIRECTS.contains(&status) => Ok(Self::Redirect(status)),
            Ok(status) if REWRITES.contains(&status) && !has_scheme(to) => {
                Ok(Self::Rewrite(status))
            }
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

/// Returns whether a word has the form `NAME=VALUE`, and is not a path or a URL with a query.
fn is_parameter(word: &str) -> bool {
    word.split_once('=')
        .is_some_and(|(name, _)| !name.contains(['/', '?', ':']))
}

/// Returns whether a target is a URL with one of the supported schemes.
fn has_scheme(to: &str) -> bool {
    split_url(to).is_some() || to.starts_with("mailto:") || to.starts_with("tel:")
}

/// Percent-encodes the control and non-ASCII characters of a target, and adds a missing first slash
/// to a path. Fails for a URL with an unsupported scheme, and for a status in place of the target.
fn parse_target(to: &str) -> Result<String, String> {
    let status = to.strip_suffix('!').unwrap_or(to);
    if status.len() == 3 && matches!(status.parse::<u16>(), Ok(100..=599)) {
        return Err(format!(
            "the target is missing before the status {status}; add it, or write /{status} if you \
             mean that path"
        ));
    }

    let encoded = utf8_percent_encode(to, CONTROLS);
    if has_scheme(to) || to.starts_with('/') {
        return Ok(encoded.to_string());
    }
    if to.contains("://") {
        return Err(format!(
            "{to:?} must be a path, or a URL with http, https, mailto or tel"
        ));
    }
    Ok(format!("/{encoded}"))
}

/// Returns the scheme and the host of an HTTP or HTTPS URL.
fn server_of(url: &str) -> Option<&str> {
    split_url(url).map(|(server, _)| server)
}

/// Returns the name of a placeholder in `target`: a colon and a letter at the start of a segment or
/// of a parameter's value. Any other colon is text, as in `/wiki/Special:Search`.
fn find_placeholder(target: &str) -> Option<&str> {
    for marker in ["/:", "=:"] {
        for after_colon in target.split(marker).skip(1) {
            if after_colon.starts_with(char::is_alphabetic) {
                return after_colon
                    .split(|letter: char| !letter.is_alphanumeric())
                    .next();
            }
        }
    }
    None
}

/// Returns whether a path lacks its first slash, which Netlify adds. A first segment with a dot or
/// a colon is more likely a host name or a scheme.
fn lacks_slash(from: &str) -> bool {
    let first_segment = from.split('/').next().unwrap_or_default();
    first_segment.starts_with(char::is_alphanumeric) && !first_segment.contains(['.', ':'])
}

/// Returns a warning if a valid line may not do what its author expects. `may_loop` is true for a
/// redirect without parameters, the only kind of rule that can loop.
fn warning(from: &str, to: &str, may_loop: bool) -> Option<&'static str> {
    let has_text_after_splat = from
        .split_once('*')
        .is_some_and(|(_, after)| !after.is_empty() && !after.starts_with('/'));
    let leads_to_itself = may_loop && from.trim_start_matches('=').replace('*', ":splat") == to;
    if lacks_slash(from) {
        Some("the first path is read as if it began with a slash; add one")
    } else if leads_to_itself {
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
    let lowercase = word.to_ascii_lowercase();
    let condition = lowercase.split_once('=').map(|(name, _)| name);
    match condition {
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

/// Returns whether a redirect to `target` would send the client to the URL that it has requested.
fn leads_back(target: &str, request: &VisitorRequest<'_>) -> bool {
    let scheme = if request.is_https { "https" } else { "http" };
    let server = format!("{scheme}://{}", request.host);
    let relative = target.strip_prefix(&server).unwrap_or(target);
    let without_fragment = relative.split('#').next().unwrap_or_default();
    // A target without a query gets that of the request.
    let (path, query) = without_fragment
        .split_once('?')
        .unwrap_or((without_fragment, request.query));
    query == request.query && decode(path).strip_prefix('/') == Some(request.path)
}
