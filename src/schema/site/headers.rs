//! Parses `_headers`. All sections that match a path apply, in their order. The values of a header
//! within one section add up, and replace those of earlier sections, as in Netlify's development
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
    MAX_PLACEHOLDERS, Pattern, SplitUrl, VisitorRequest, count_placeholders, escape_captures, fill,
    split_url,
};
use super::{MAX_RULES, Remark, rule_lines};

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
    /// The header's name, in lowercase.
    name: String,
    /// Whether the values that the header has so far are dropped.
    replaces: bool,
    /// The value that is added; `None` if the line removes the header.
    value: Option<String>,
    /// How many placeholders that value has.
    placeholders: usize,
}

/// What became of a valid header line.
enum LineOutcome {
    Added,
    /// The header is among the [`SKIPPED`] ones.
    Skipped {
        name: String,
    },
}

/// The sections of a `_headers` file: each pattern, with the lines below it.
#[derive(Debug, Default)]
pub struct HeaderRules(Vec<(Pattern, Vec<Line>)>);

/// A `Basic-Auth` line, as it was written.
pub struct PlainPassword {
    /// The number of the line.
    pub line: usize,
    /// The pattern of its section, without a host name, because a file is protected under every
    /// name.
    pub path: String,
    /// Each as `USER:PASSWORD`.
    pub logins: Vec<String>,
}

impl HeaderRules {
    /// Parses a `_headers` file. Each line that it cannot use is left out, and gets an entry in
    /// `remarks`. A password is an error: see [`take_passwords`].
    pub fn parse(text: &str, remarks: &mut Vec<Remark>) -> Self {
        let mut rules = Self::default();
        let mut header_bytes = 0;
        let mut placeholders = 0;
        let mut is_below_invalid_pattern = false;
        for (number, line) in rule_lines(text) {
            if is_pattern(line) {
                let pattern = Pattern::parse(line);
                is_below_invalid_pattern = pattern.is_err();
                match pattern {
                    Ok(pattern) => rules.0.push((pattern, Vec::new())),
                    Err(why) => remarks.push(Remark::error(number, why)),
                }
            } else {
                header_bytes += line.len();
                // Skip the headers of an invalid pattern, or they would be added to the pattern
                // before it.
                if is_below_invalid_pattern {
                    continue;
                }
                match rules.add_header(line, &mut placeholders) {
                    Ok(LineOutcome::Added) => {}
                    Ok(LineOutcome::Skipped { name }) => {
                        let why = format!("{name} has no effect here, and is left out");
                        remarks.push(Remark::warning(number, why));
                    }
                    Err(why) => remarks.push(Remark::error(number, why)),
                }
            }

            if rules.0.len() > MAX_RULES || header_bytes > MAX_BYTES {
                let why = format!(
                    "a site can have at most {MAX_RULES} paths, and {MAX_BYTES} bytes of headers"
                );
                remarks.push(Remark::error(number, why));
                break;
            }
        }
        rules
    }

    /// Adds a line of the form `Name: value`, `+ Name: value` or `! Name` to the last pattern.
    /// `total_placeholders` counts the placeholders in the whole file.
    fn add_header(
        &mut self,
        line: &str,
        total_placeholders: &mut usize,
    ) -> Result<LineOutcome, String> {
        let has_plus = line.starts_with('+');
        let (name, value) = split_header(line.strip_prefix('+').unwrap_or(line));
        let name = name.trim().to_ascii_lowercase();
        // A pattern such as `HTTPS://example.org/` is not recognized, and looks like a header.
        if name == "http" || name == "https" {
            return Err("write the scheme of a URL in lowercase".to_owned());
        }
        if SKIPPED.contains(&name.as_str()) {
            return Ok(LineOutcome::Skipped { name });
        }
        check_response_header(&name, value.unwrap_or_default())?;

        let (pattern, lines) = self.0.last_mut().ok_or("a header needs a path above it")?;
        let placeholder_names: Vec<&str> = pattern.names().collect();
        let placeholders = count_placeholders(value.unwrap_or_default(), &placeholder_names);
        *total_placeholders += placeholders;
        if placeholders > 0 && *total_placeholders > MAX_PLACEHOLDERS {
            return Err(format!(
                "the headers of a site can have at most {MAX_PLACEHOLDERS} placeholders in their \
                 values"
            ));
        }

        // A line replaces the values of earlier rules, unless it has a `+` or repeats a name under
        // the same pattern. A header that can have only one value is always replaced.
        let is_removal = value.is_none();
        let is_single_valued = name == "content-type" || name == "content-encoding";
        let is_appended = has_plus || lines.iter().any(|earlier| earlier.name == name);
        lines.push(Line {
            name,
            replaces: is_removal || is_single_valued || !is_appended,
            value: value.map(str::to_owned),
            placeholders,
        });
        Ok(LineOutcome::Added)
    }

    /// Returns the host names to which patterns are limited.
    pub fn hosts(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter_map(|(pattern, _)| pattern.host())
    }

    /// Returns the values of each header that the rules set for `path`, which is decoded and lacks
    /// its first slash. They replace the node's own values, so an empty list removes the header.
    pub fn of(&self, request: &VisitorRequest<'_>, path: &str) -> BTreeMap<&str, Vec<String>> {
        let mut headers = BTreeMap::<_, Vec<_>>::new();
        let url = LazyCell::new(|| SplitUrl::new(request, path));
        for (pattern, lines) in &self.0 {
            let Some(captures) = pattern.matches(&url) else {
                continue;
            };
            let replacements = LazyCell::new(|| escape_captures(captures));
            for line in lines {
                let values = headers.entry(line.name.as_str()).or_default();
                if line.replaces {
                    values.clear();
                }
                match &line.value {
                    // A removal, `! Name`, adds no value.
                    None => {}
                    Some(value) if line.placeholders == 0 => values.push(value.clone()),
                    Some(value) => values.push(fill(value, &replacements)),
                }
            }
        }
        headers
    }
}

/// Splits `Name: value` into its name and its value. A removal, `! Name`, has no value. Any other
/// text gets an empty name, which is invalid.
fn split_header(line: &str) -> (&str, Option<&str>) {
    if let Some(name) = line.strip_prefix('!') {
        return (name, None);
    }
    match line.split_once(':') {
        Some((name, value)) => (name, Some(value.trim())),
        None => ("", None),
    }
}

/// Returns whether a line, without its indentation, is a pattern and not a header.
pub fn is_pattern(line: &str) -> bool {
    line.starts_with(['/', '*', '=']) || split_url(line).is_some()
}

/// Takes the `Basic-Auth` lines out of a `_headers` file. Returns the remaining text and the
/// passwords.
///
/// The other rules keep their line numbers. Comments are dropped, because they may hold an old
/// password.
pub fn take_passwords(text: &str) -> (String, Vec<PlainPassword>) {
    let mut remaining = String::new();
    let mut remaining_lines = 0;
    let mut passwords = Vec::new();
    let mut current_path = None;
    for (number, line) in rule_lines(text) {
        if is_pattern(line) {
            // A password protects a path with and without its final slash, so `=` is ignored.
            let pattern = line.trim_start_matches('=');
            let (_host, path) = split_url(pattern).unwrap_or(("", pattern));
            current_path = Some(path);
        }

        if let Some(path) = current_path
            && let Some((name, logins)) = line.split_once(':')
            && name.trim().eq_ignore_ascii_case("basic-auth")
        {
            passwords.push(PlainPassword {
                line: number,
                path: path.to_owned(),
                logins: logins.split_whitespace().map(Into::into).collect(),
            });
            continue;
        }

        // Empty lines take the place of those that were left out.
        let left_out = (number - 1).saturating_sub(remaining_lines);
        remaining.extend(std::iter::repeat_n('\n', left_out));
        remaining.extend([line, "\n"]);
        remaining_lines = number;
    }
    (remaining, passwords)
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
    let letters = letters_of(name);
    if INSTRUCTIONS.iter().any(|start| letters.starts_with(start)) {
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
    let normalized = &*as_gateways_read(&lowercase);
    let is_set_by_node = ["host", "cdn-loop", "expect", "range"].contains(&normalized)
        || RESERVED.contains(&normalized)
        || normalized.starts_with("if-");
    if is_set_by_node {
        return Err(format!("only the node can set {name}; remove it"));
    }
    Ok(())
}

/// Checks a header that a proxy rule of a release sets. A publisher may send a server only the
/// headers that a visitor may send.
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

/// Checks the syntax of a header in a rule, and refuses the names that only the node may set.
fn check_header(name: &str, value: &str) -> Result<(), String> {
    let is_valid_name = !name.is_empty()
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    let has_control_character =
        value.contains(|letter: char| letter.is_control() && letter != '\t');
    if !is_valid_name || has_control_character {
        return Err(
            "expected a header with a name such as X-Frame-Options, and a value of one line"
                .to_owned(),
        );
    }

    let mut set_by_node = RESERVED.iter().chain(&SKIPPED);
    if set_by_node.any(|reserved| name.eq_ignore_ascii_case(reserved)) {
        return Err(format!("only the node can set {name}; remove it"));
    }
    Ok(())
}

/// Returns whether a header with that name, in any spelling, is meant to ask visitors for a
/// password.
pub fn is_password_rule(name: &str) -> bool {
    let letters = letters_of(name);
    PASSWORD_RULES.iter().any(|rule| letters.contains(rule))
}

/// Returns the letters of a name in lowercase, without hyphens or anything else between them.
fn letters_of(name: &str) -> String {
    name.chars()
        .filter(char::is_ascii_alphabetic)
        .map(|letter| letter.to_ascii_lowercase())
        .collect()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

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
                &VisitorRequest {
                    host,
                    ..VisitorRequest::default()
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
        assert_matches!(
            remarks("/\n Netlify-Vary: query")[..],
            [Remark {
                line: 2,
                is_error: false,
                ..
            }]
        );
    }

    #[test]
    fn headers_cannot_repeat_a_path_without_limit() {
        let block = "/*\n  + A: :splat\n";
        assert!(remarks(&block.repeat(MAX_PLACEHOLDERS)).is_empty());
        assert!(remarks(&block.repeat(MAX_PLACEHOLDERS + 1))[0].is_error);
    }
}
