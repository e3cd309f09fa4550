//! Parses `_headers`. All blocks that match a path apply, in their order. The values of a header
//! within one block add up, and replace those of earlier blocks, as in Netlify's development
//! server. `+` keeps those, and `!` removes them.
//!
//! ```text
//! /assets/*
//!   Cache-Control: public, max-age=31536000, immutable
//!   + Link: </a.css>; rel=preload
//!   ! Access-Control-Allow-Origin
//! ```

use std::cell::LazyCell;
use std::collections::BTreeMap;

use super::forwarding::{Override, as_gateways_read, is_from_proxy};
use super::pattern::{
    Asked, MAX_PLACEHOLDERS, Pattern, SplitUrl, count_placeholders, fill, split_url,
};
use super::{MAX_RULES, Remark, rule_lines};
use crate::keys::escaped;

/// The most bytes of all names and values in a file.
const MAX_BYTES: usize = 64 << 10;
/// The headers that describe the framing or the identity of a body, which only the node knows.
const RESERVED: [&str; 8] = [
    "content-length",
    "content-range",
    "etag",
    "repr-digest",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];
/// The headers that the node sets by itself, or that tune another host's cache. Leaving them out
/// does no harm.
const SKIPPED: [&str; 5] = [
    "accept-ranges",
    "connection",
    "keep-alive",
    "netlify-cdn-cache-control",
    "netlify-vary",
];

/// The lines with which other hosts ask visitors for a password, as [`letters_of`] writes their
/// names. `Basic-Auth` is Netlify's. Sent as headers, they would protect nothing, and could reveal
/// the password.
const PASSWORD_RULES: [&str; 4] = ["basicauth", "authorization", "wwwauthenticate", "htpasswd"];
/// How the names of other instructions to a host or a proxy begin. Such a host acts on them, and
/// does not send them.
const INSTRUCTIONS: [&str; 4] = ["netlify", "xaccelredirect", "xsendfile", "xlitespeed"];

/// What a line does to one header.
#[derive(Debug)]
struct Line {
    /// In lowercase.
    name: String,
    /// Whether the values that the header has so far are dropped.
    replaces: bool,
    /// The value that is added.
    value: Option<String>,
    /// How many placeholders that value has.
    placeholders: usize,
}

/// The blocks in a `_headers` file.
#[derive(Debug, Default)]
pub struct HeaderRules(Vec<(Pattern, Vec<Line>)>);

/// A `Basic-Auth` line, as it was written.
pub struct PlainPassword {
    /// The number of the line.
    pub line: usize,
    /// The pattern of its block, without a host name, because a file is protected under every name.
    pub path: String,
    /// Each as `USER:PASSWORD`.
    pub logins: Vec<String>,
}

impl HeaderRules {
    /// Leaves out the lines about which it adds a remark. A password is an error: see
    /// [`take_passwords`].
    pub fn parse(text: &str, remarks: &mut Vec<Remark>) -> Self {
        let mut rules = Self::default();
        let mut bytes = 0;
        let mut placeholders = 0;
        let mut is_below_wrong_path = false;
        for (number, line) in rule_lines(text) {
            bytes += if is_pattern(line) { 0 } else { line.len() };
            is_below_wrong_path = if is_pattern(line) {
                Pattern::parse(line).is_err()
            } else {
                is_below_wrong_path
            };
            if is_below_wrong_path && !is_pattern(line) {
                continue;
            }
            match rules.add(line, &mut placeholders) {
                Ok(None) => {}
                Ok(Some(name)) => remarks.push(Remark::warning(
                    number,
                    format!("{name} has no effect here, and is left out"),
                )),
                Err(why) => remarks.push(Remark::error(number, why)),
            }
            if rules.0.len() > MAX_RULES || bytes > MAX_BYTES {
                remarks.push(Remark::error(
                    number,
                    format!(
                        "a site can have at most {MAX_RULES} paths, and {MAX_BYTES} bytes of \
                         headers"
                    ),
                ));
                break;
            }
        }
        rules
    }

    /// Returns the name of a header that it has skipped.
    fn add(&mut self, line: &str, all_placeholders: &mut usize) -> Result<Option<String>, String> {
        if is_pattern(line) {
            return Pattern::parse(line)
                .map(|pattern| self.0.push((pattern, Vec::new())))
                .map(|()| None);
        }
        let (is_addition, line) = line
            .strip_prefix('+')
            .map_or((false, line), |rest| (true, rest));
        let removal = line.strip_prefix('!').map(|name| (name, None));
        let (name, value) = removal
            .or_else(|| {
                line.split_once(':')
                    .map(|(name, value)| (name, Some(value.trim())))
            })
            .unwrap_or_default();
        let name = name.trim().to_ascii_lowercase();
        if ["http", "https"].contains(&name.as_str()) {
            return Err("write the scheme of a URL in lowercase".to_owned());
        }
        if SKIPPED.contains(&name.as_str()) {
            return Ok(Some(name));
        }
        check_response_header(&name, value.unwrap_or_default())?;
        let (pattern, lines) = self.0.last_mut().ok_or("a header needs a path above it")?;
        let placeholders =
            count_placeholders(value.unwrap_or_default(), &Vec::from_iter(pattern.names()));
        *all_placeholders += placeholders;
        if placeholders > 0 && *all_placeholders > MAX_PLACEHOLDERS {
            return Err(format!(
                "the headers of a site can have at most {MAX_PLACEHOLDERS} placeholders in their \
                 values"
            ));
        }
        let is_list = !["content-type", "content-encoding"].contains(&name.as_str());
        let adds = value.is_some()
            && is_list
            && (is_addition || lines.iter().any(|earlier| earlier.name == name));
        lines.push(Line {
            name,
            replaces: !adds,
            value: value.map(str::to_owned),
            placeholders,
        });
        Ok(None)
    }

    /// The host names to which blocks are limited.
    pub fn hosts(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter_map(|(pattern, _)| pattern.host())
    }

    /// The values of each header that the rules name for a decoded path without its first slash.
    /// They replace the node's own, so an empty list removes the header.
    pub fn of(&self, asked: &Asked<'_>, path: &str) -> BTreeMap<&str, Vec<String>> {
        let mut headers = BTreeMap::<_, Vec<_>>::new();
        let url = LazyCell::new(|| SplitUrl::new(asked, path));
        for (pattern, lines) in &self.0 {
            let Some(captures) = pattern.matches(&url) else {
                continue;
            };
            let captures = LazyCell::new(|| {
                Vec::from_iter(
                    captures
                        .into_iter()
                        .map(|(name, text)| (name, escaped(text))),
                )
            });
            for Line {
                name,
                replaces,
                value,
                placeholders,
            } in lines
            {
                let values = headers.entry(name.as_str()).or_default();
                if *replaces {
                    values.clear();
                }
                values.extend(value.as_ref().map(|value| {
                    if *placeholders == 0 {
                        value.clone()
                    } else {
                        fill(value, &captures)
                    }
                }));
            }
        }
        headers
    }
}

/// Whether a line, without its indentation, begins a block.
pub fn is_pattern(line: &str) -> bool {
    line.starts_with(['/', '*', '=']) || split_url(line).is_some()
}

/// Takes the `Basic-Auth` lines out of a `_headers` file. The other rules keep their numbers, and
/// comments are dropped, because they may hold an old password.
pub fn take_passwords(text: &str) -> (String, Vec<PlainPassword>) {
    let mut kept = String::new();
    let mut passwords = Vec::new();
    let mut pattern = None;
    let mut length = 0;
    for (number, line) in rule_lines(text) {
        if is_pattern(line) {
            // A password protects a path with and without its final slash.
            let inexact = line.trim_start_matches('=');
            pattern = Some(split_url(inexact).map_or(inexact, |(_, path)| path));
        }
        let value = line
            .split_once(':')
            .filter(|(name, _)| name.trim().eq_ignore_ascii_case("basic-auth"));
        if let Some((path, (_, logins))) = pattern.zip(value) {
            passwords.push(PlainPassword {
                line: number,
                path: path.to_owned(),
                logins: logins.split_whitespace().map(Into::into).collect(),
            });
        } else {
            kept.extend(std::iter::repeat_n(
                '\n',
                (number - 1).saturating_sub(length),
            ));
            kept.extend([line, "\n"]);
            length = number;
        }
    }
    (kept, passwords)
}

/// Checks a header that a rule sets in responses. The error does not repeat the value.
pub fn check_response_header(name: &str, value: &str) -> Result<(), String> {
    if is_password_rule(name) {
        return Err(
            "this looks like a password, but would be sent to every visitor. A release can have \
             one: write `Basic-Auth: USER:PASSWORD` below a path in the _headers that you publish"
                .to_owned(),
        );
    }
    check_header(name, value)?;
    if INSTRUCTIONS
        .iter()
        .any(|start| letters_of(name).starts_with(start))
    {
        return Err(format!(
            "{name} is an instruction to another host, and is not supported; remove it"
        ));
    }
    Ok(())
}

/// Checks a header that a rule sets in requests to another server.
pub fn check_request_header(name: &str, value: &str) -> Result<(), String> {
    check_header(name, value)?;
    let lowercase = name.to_ascii_lowercase();
    let read = &*as_gateways_read(&lowercase);
    if ["host", "cdn-loop", "expect", "range"].contains(&read)
        || RESERVED.contains(&read)
        || read.starts_with("if-")
    {
        return Err(format!("only the node can set {name}; remove it"));
    }
    Ok(())
}

/// Checks a header that a proxy rule of a release sets. Its publisher may tell a server no more
/// than a visitor may.
pub(super) fn check_proxy_rule_header(name: &str, value: &str) -> Result<(), String> {
    check_request_header(name, value)?;
    let lowercase = name.to_ascii_lowercase();
    if is_from_proxy(&lowercase)
        || Override::of(&lowercase).is_some()
        || lowercase.starts_with("proxy")
    {
        return Err(format!(
            "a server would trust {name}, so only an admin can set it, in the site file; remove \
             it here"
        ));
    }
    Ok(())
}

fn check_header(name: &str, value: &str) -> Result<(), String> {
    let is_token = !name.is_empty()
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    if !is_token || value.contains(|letter: char| letter.is_control() && letter != '\t') {
        return Err(
            "expected a header with a name such as X-Frame-Options, and a value of one line"
                .to_owned(),
        );
    }
    if RESERVED
        .iter()
        .chain(&SKIPPED)
        .any(|known| name.eq_ignore_ascii_case(known))
    {
        return Err(format!("only the node can set {name}; remove it"));
    }
    Ok(())
}

/// Whether a line with that name, in any spelling, is meant to ask visitors for a password.
pub fn is_password_rule(name: &str) -> bool {
    let letters = letters_of(name);
    PASSWORD_RULES.iter().any(|rule| letters.contains(rule))
}

/// The letters of a name in lowercase, without hyphens or anything else between them.
fn letters_of(name: &str) -> String {
    name.chars()
        .filter(char::is_ascii_alphabetic)
        .map(|letter| letter.to_ascii_lowercase())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn remarks(text: &str) -> Vec<Remark> {
        let mut remarks = Vec::new();
        HeaderRules::parse(text, &mut remarks);
        remarks
    }

    fn headers(text: &str, host: &str, path: &str) -> String {
        format!(
            "{:?}",
            HeaderRules::parse(text, &mut Vec::new()).of(
                &Asked {
                    host,
                    ..Asked::default()
                },
                path
            )
        )
        .replace('"', "")
    }

    #[test]
    fn a_later_block_can_add_to_a_header_or_remove_it() {
        let text = "/*\n  A: 1\n  B: x:y\r\n/app/*\n  + a: 2\n  ! B\n/other\n  C: 3";
        assert_eq!(
            [headers(text, "", "app/x"), headers(text, "", "")],
            ["{a: [1, 2], b: []}", "{a: [1], b: [x:y]}"]
        );
    }

    #[test]
    fn the_values_in_one_block_add_up_and_replace_those_of_earlier_blocks() {
        let text = "/*\n  A: 1\n  B: 1\n  Content-Type: a/b\n/app/*\n  A: 2\n  a: 3\n  + \
                    Content-Type: c/d";
        assert_eq!(
            headers(text, "", "app/x"),
            "{a: [2, 3], b: [1], content-type: [c/d]}"
        );
    }

    #[test]
    fn a_block_can_name_a_host_and_a_value_can_have_placeholders() {
        let text =
            "https://:project.pages.test/:id\n  A: :project/:id\n*.br\n  Content-Encoding: br";
        assert_eq!(headers(text, "a.pages.test", "7"), "{a: [a/7]}");
        assert_eq!(
            [
                headers(text, "a.pages.test.b", "7"),
                headers(text, "a.test", "b/c.br")
            ],
            ["{}", "{content-encoding: [br]}"]
        );
    }

    #[test]
    fn a_wrong_path_gets_one_remark_for_its_whole_block() {
        assert_eq!(
            Vec::from_iter(
                remarks("/??/\n  A: 1\n/b\n  B")
                    .iter()
                    .map(|remark| remark.line)
            ),
            [1, 4]
        );
    }

    #[test]
    fn passwords_are_taken_out_and_the_other_lines_keep_their_numbers() {
        let (rest, passwords) =
            take_passwords("# a:old\nhttps://a.test/team/*\n  basic-auth: a:1 b:2\n  A: b");
        assert_eq!(rest, "\nhttps://a.test/team/*\n\nA: b\n");
        let [
            PlainPassword {
                line: 3,
                path,
                logins,
            },
        ] = &passwords[..]
        else {
            panic!("there is one password")
        };
        assert!(path == "/team/*" && logins == &["a:1", "b:2"]);
        assert_eq!(
            take_passwords("=https://a.test/team/\n  Basic-Auth: a:1").1[0].path,
            "/team/"
        );
    }

    #[test]
    fn a_password_rule_is_refused_in_any_spelling_and_its_password_is_not_repeated() {
        for name in [
            "Basic-Auth",
            "basic_auth ",
            "BASICAUTH",
            "Basic Auth",
            "X-Basic-Auth",
            "\"Basic-Auth\"",
            "Authorization",
        ] {
            let Remark {
                line,
                why,
                is_error,
            } = remarks(&format!("/*\n  {name}: team:hunter2")).remove(0);
            assert!(
                is_error && line == 2 && why.contains("password") && !why.contains("hunter2"),
                "{name}: {why}"
            );
        }
        for text in [
            "/* Basic-Auth: team:hunter2",
            "/*\n  Basic-Auth = team:hunter2",
            "/*\n  Basic-Auth hunter2",
        ] {
            assert!(!remarks(text)[0].why.contains("hunter2"), "{text}");
        }
        assert!(
            remarks("/docs/basic-auth/*\n  Access-Control-Allow-Headers: Authorization").is_empty()
        );
    }

    #[test]
    fn a_line_that_is_not_understood_is_refused_with_its_number_unless_it_is_harmless() {
        for text in [
            "\nA: 1",
            "/\n A",
            "/\n A B: 1",
            "/\n Content-Length: 1",
            "/\n ! ETag",
            "/\n X-Accel-Redirect: /internal",
            "/\n A: \u{7}",
        ] {
            assert!(
                matches!(
                    remarks(text)[..],
                    [Remark {
                        line: 2,
                        is_error: true,
                        ..
                    }]
                ),
                "{text}"
            );
        }
        assert!(matches!(
            remarks("/\n Netlify-Vary: query")[..],
            [Remark {
                line: 2,
                is_error: false,
                ..
            }]
        ));
    }

    #[test]
    fn headers_cannot_repeat_a_path_without_limit() {
        let block = "/*\n  + A: :splat\n";
        assert!(remarks(&block.repeat(MAX_PLACEHOLDERS)).is_empty());
        assert!(remarks(&block.repeat(MAX_PLACEHOLDERS + 1))[0].is_error);
    }
}
