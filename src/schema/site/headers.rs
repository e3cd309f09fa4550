//! Parses `_headers` as Cloudflare Pages does: all blocks that match a path add up, in their order.
//!
//! ```text
//! /assets/*
//!   Cache-Control: public, max-age=31536000, immutable
//!   ! Access-Control-Allow-Origin
//! ```

use std::collections::BTreeMap;

use super::pattern::Pattern;
use super::{MAX_RULES, rule_lines};

/// The most bytes of all names and values in a file.
const MAX_BYTES: usize = 64 << 10;
/// The headers that describe the framing or the identity of a body, which only the node knows.
const RESERVED: [&str; 12] = [
    "accept-ranges",
    "connection",
    "content-encoding",
    "content-length",
    "content-range",
    "etag",
    "keep-alive",
    "repr-digest",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

/// The lines with which other hosts ask visitors for a password, as [`letters_of`] writes their names. `Basic-Auth` is
/// Netlify's. Sent as headers, they would protect nothing, and could reveal the password.
const PASSWORD_RULES: [&str; 4] = ["basicauth", "authorization", "wwwauthenticate", "htpasswd"];
/// How the names of other instructions to a host or a proxy begin. Such a host acts on them, and does not send them.
const INSTRUCTIONS: [&str; 4] = ["netlify", "xaccelredirect", "xsendfile", "xlitespeed"];
/// Why a rule that restricts access is refused.
pub const NO_PASSWORDS: &str = "a site cannot be protected by a password or a role, and everybody could read these pages; \
                                remove them and this rule, or share them from a private bucket";

/// A header's name in lowercase, and its value; `None` removes the header.
type Line = (String, Option<String>);

/// The blocks in a `_headers` file.
#[derive(Debug, Default)]
pub struct HeaderRules(Vec<(Pattern, Vec<Line>)>);

impl HeaderRules {
    /// The error has the number of the line.
    pub(super) fn parse(text: &str) -> Result<Self, (usize, String)> {
        let (mut rules, mut bytes) = (Self::default(), 0);
        for (number, line) in rule_lines(text) {
            bytes += if line.trim().starts_with('/') { 0 } else { line.trim().len() };
            rules.add(line.trim()).map_err(|why| (number, why))?;
            if rules.0.len() > MAX_RULES || bytes > MAX_BYTES {
                return Err((number, format!("a site can have at most {MAX_RULES} paths, and {MAX_BYTES} bytes of headers")));
            }
        }
        Ok(rules)
    }

    fn add(&mut self, line: &str) -> Result<(), String> {
        if line.starts_with('/') || line.starts_with("https://") || line.starts_with("http://") {
            return Pattern::parse(line).map(|pattern| self.0.push((pattern, Vec::new())));
        }
        let removal = line.strip_prefix('!').map(|name| (name, None));
        let (name, value) = removal.or_else(|| line.split_once(':').map(|(name, value)| (name, Some(value.trim())))).unwrap_or_default();
        let name = name.trim().to_ascii_lowercase();
        if is_password_rule(&name) {
            return Err(format!("Basic-Auth and similar rules are not supported: {NO_PASSWORDS}"));
        }
        let is_token = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        if !is_token || value.is_some_and(|value| value.contains(|letter: char| letter.is_control() && letter != '\t')) {
            return Err("expected a path, `Name: value`, or `! Name`".to_owned());
        }
        if RESERVED.contains(&name.as_str()) {
            return Err(format!("only the node can set {name}"));
        }
        if INSTRUCTIONS.iter().any(|start| letters_of(&name).starts_with(start)) {
            return Err(format!("{name} is an instruction to another host, and is not supported; remove it"));
        }
        let (pattern, lines) = self.0.last_mut().ok_or("a header needs a path above it")?;
        if let Some(name) = pattern.names().find(|name| value.is_some_and(|value| value.contains(&format!(":{name}")))) {
            return Err(format!("placeholders such as :{name} are not supported in a value"));
        }
        lines.push((name, value.map(str::to_owned)));
        Ok(())
    }

    /// The values of each header that the rules name for a decoded path without its first slash. They replace the node's
    /// own, so an empty list removes the header.
    pub fn of(&self, path: &str) -> BTreeMap<&str, Vec<&str>> {
        let mut headers = BTreeMap::<_, Vec<_>>::new();
        for (name, value) in self.0.iter().filter(|(pattern, _)| pattern.matches(path).is_some()).flat_map(|(_, lines)| lines) {
            let values = headers.entry(name.as_str()).or_default();
            match value {
                Some(value) if name == "content-type" => *values = vec![value.as_str()],
                Some(value) => values.push(value.as_str()),
                None => values.clear(),
            }
        }
        headers
    }
}

/// Whether a line with that name, in any spelling, is meant to ask visitors for a password.
pub fn is_password_rule(name: &str) -> bool {
    let letters = letters_of(name);
    PASSWORD_RULES.iter().any(|rule| letters.contains(rule))
}

/// The letters of a name in lowercase, without hyphens or anything else between them.
fn letters_of(name: &str) -> String {
    name.chars().filter(char::is_ascii_alphabetic).map(|letter| letter.to_ascii_lowercase()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matching_blocks_add_up_and_can_remove_a_header() {
        let rules = HeaderRules::parse("/*\n  A: 1\n  B: x:y\r\n/app/*\n  a: 2\n  ! B\n/other\n  C: 3").unwrap();
        assert_eq!(rules.of("app/x"), [("a", vec!["1", "2"]), ("b", vec![])].into());
        assert_eq!(rules.of(""), [("a", vec!["1"]), ("b", vec!["x:y"])].into());
    }

    #[test]
    fn a_password_rule_is_refused_in_any_spelling_and_its_password_is_not_repeated() {
        for name in ["Basic-Auth", "basic_auth ", "BASICAUTH", "Basic Auth", "X-Basic-Auth", "\"Basic-Auth\"", "Authorization"] {
            let (line, why) = HeaderRules::parse(&format!("/*\n  {name}: team:hunter2")).unwrap_err();
            assert!(line == 2 && why.contains("password") && !why.contains("hunter2"), "{name}: {why}");
        }
        for text in ["/* Basic-Auth: team:hunter2", "/*\n  Basic-Auth = team:hunter2", "/*\n  Basic-Auth hunter2"] {
            assert!(!HeaderRules::parse(text).unwrap_err().1.contains("hunter2"), "{text}");
        }
        assert!(HeaderRules::parse("/docs/basic-auth/*\n  Access-Control-Allow-Headers: Authorization").is_ok());
    }

    #[test]
    fn a_line_that_is_not_understood_is_refused_with_its_number() {
        for text in [
            "\nA: 1",
            "/\n A",
            "/:id\n A: :id",
            "/\n A B: 1",
            "/\n Content-Length: 1",
            "/\n ! ETag",
            "/\n Netlify-Vary: query",
            "/\n X-Accel-Redirect: /internal",
            "/\nhttps://example.org/*",
            "/\n A: \u{7}",
        ] {
            assert_eq!(HeaderRules::parse(text).unwrap_err().0, 2, "{text}");
        }
    }
}
