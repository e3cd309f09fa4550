//! Turns the rules in a project's `netlify.toml` into lines of `_redirects` and `_headers`, which
//! are appended to the lines of those two files.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use gossip_cdn_schema::site::headers::is_password_rule;
use gossip_cdn_schema::site::redirects::header_word;
use serde::Deserialize;
use toml::{Spanned, Table, Value};

use super::build::read_text;
use super::{Build, Dialect, host_features};
use crate::Error;
use crate::client::printable;
use crate::setup::line_number;

/// The name of the file. It is never published, because it may contain secrets.
pub(super) const FILE: &str = "netlify.toml";

/// The sections of `netlify.toml` that say how requests are answered.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Project {
    redirects: Vec<Spanned<Table>>,
    headers: Vec<Spanned<Table>>,
    edge_functions: Vec<Spanned<Table>>,
    build: Table,
    functions: Table,
    /// Netlify ignores the rules in here.
    context: Table,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Redirect {
    from: String,
    to: Option<String>,
    status: Option<Value>,
    #[serde(default)]
    force: bool,
    #[serde(default)]
    query: BTreeMap<String, String>,
    #[serde(default)]
    conditions: BTreeMap<String, Value>,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    signed: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Headers {
    #[serde(rename = "for")]
    path: String,
    #[serde(default)]
    values: BTreeMap<String, Value>,
}

/// Adds the rules of the nearest `netlify.toml` in `projects`, which are ordered nearest first.
/// Reports an error for the serverless functions in any of these files.
///
/// Fails if a password or a role would be ignored: in a deploy context, or in a file other than the
/// nearest. The site would otherwise be published without that protection.
pub(super) fn add_rules(build: &mut Build, projects: &[PathBuf]) -> Result<(), Error> {
    let files = projects
        .iter()
        .map(|project| project.join(FILE))
        .filter(|file| file.is_file());
    for (index, file) in files.enumerate() {
        let is_nearest = index == 0;
        let name = printable(&file.to_string_lossy());
        let text = read_text(&file)?;
        let project = parse_project(&text, &name)?;

        let has_ignored_restriction =
            restricts_access(&project.context) || (!is_nearest && project.has_restricting_entry());
        if has_ignored_restriction {
            return Err(Error::Failed(format!(
                "{name} restricts access in a place that does not count; move that to the top \
                 level of the nearest {FILE}"
            )));
        }
        refuse_functions(build, &project, &file, &text)?;

        if is_nearest {
            add_project(build, project, &file, &text);
        } else if !project.redirects.is_empty() || !project.headers.is_empty() {
            build.warnings.push(format!(
                "the rules in {name} are not applied, because another {FILE} is nearer to the \
                 folder"
            ));
        }
    }
    Ok(())
}

/// Parses the `text` of the file `name`. An error has only the line number, because the parser's
/// own message would quote the line, which may contain a password.
fn parse_project(text: &str, name: &str) -> Result<Project, Error> {
    toml::from_str(text).map_err(|error| {
        let line = line_number(text, error.span().map_or(0, |span| span.start));
        Error::Failed(format!(
            "{name}:{line}: this is not valid there; correct or remove it"
        ))
    })
}

/// Reports the edge functions that `project` declares, and the code in its folders of functions.
/// `text` is the content of its `file`.
fn refuse_functions(
    build: &mut Build,
    project: &Project,
    file: &Path,
    text: &str,
) -> Result<(), Error> {
    for entry in &project.edge_functions {
        let why = "this needs Netlify's functions; run the function at a server of your own \
                   behind a proxy rule, and remove this entry";
        build.report_error(file, line_number(text, entry.span().start), why);
    }
    for folder in project.function_folders() {
        host_features::refuse_functions(build, &file.with_file_name(folder))?;
    }
    Ok(())
}

/// Adds the redirects and the headers of `project` to `build`. `text` is the content of its `file`.
fn add_project(build: &mut Build, project: Project, file: &Path, text: &str) {
    for entry in project.redirects {
        let line = line_number(text, entry.span().start);
        if let Ok(redirect) = entry.into_inner().try_into::<Redirect>() {
            build.add_redirects(&redirect.to_line(), file, Some(line));
        } else {
            let why = "a redirect has from and to, and perhaps status, force, query, conditions \
                       and headers";
            build.report_error(file, line, why);
        }
    }
    for entry in project.headers {
        let line = line_number(text, entry.span().start);
        if let Ok(headers) = entry.into_inner().try_into::<Headers>() {
            build.add_headers(&headers.to_lines(), Dialect::Netlify, file, Some(line));
        } else {
            build.report_error(file, line, "a block of headers has for and values");
        }
    }
}

impl Project {
    /// Returns whether any entry at the top level asks for a password or a role.
    fn has_restricting_entry(&self) -> bool {
        let mut entries = self
            .redirects
            .iter()
            .chain(&self.headers)
            .chain(&self.edge_functions);
        entries.any(|entry| restricts_access(entry.get_ref()))
    }

    /// Returns the folders of functions that the project names, relative to its file.
    fn function_folders(&self) -> Vec<PathBuf> {
        // The `build` section and each deploy context can name folders of their own.
        let contexts = self.context.values().filter_map(Value::as_table);
        let mut settings = Vec::new();
        settings.extend(self.functions.get("directory"));
        for section in contexts.chain([&self.build]) {
            settings.extend(section.get("edge_functions"));
            // `functions` is either a folder, or a table with a `directory`.
            if let Some(functions) = section.get("functions") {
                settings.push(functions.get("directory").unwrap_or(functions));
            }
        }

        let base = self
            .build
            .get("base")
            .and_then(Value::as_str)
            .unwrap_or_default();
        let base = Path::new(base.trim_start_matches('/'));
        settings
            .into_iter()
            .filter_map(Value::as_str)
            .map(|folder| base.join(folder.trim_start_matches('/')))
            .collect()
    }
}

impl Redirect {
    /// Returns this rule as a line of `_redirects`: `FROM [QUERY] TO STATUS[!] [CONDITIONS]`.
    fn to_line(&self) -> String {
        let mut words = vec![escape_word(&self.from)];
        for (name, value) in &self.query {
            words.push(escape_word(&format!("{name}={value}")));
        }

        // At Netlify, a rule without a target leads to the requested path.
        let target = match &self.to {
            Some(to) => to.clone(),
            None => self.from.replace('*', ":splat"),
        };
        words.push(escape_word(&target));

        let mut status = match &self.status {
            Some(status) => escape_word(&text_of(status, "")),
            None => "301".to_owned(),
        };
        if self.force {
            status.push('!');
        }
        words.push(status);

        for (name, values) in &self.conditions {
            words.push(escape_word(&format!("{name}={}", text_of(values, ","))));
        }
        for (name, value) in &self.headers {
            words.push(escape_word(&header_word(name, value)));
        }
        if self.signed.is_some() {
            words.push("Signed=yes".to_owned());
        }
        words.join(" ")
    }
}

impl Headers {
    /// Returns this entry as lines of `_headers`: the path, and then one line for each header.
    fn to_lines(&self) -> String {
        let mut lines = vec![escape_word(&self.path)];
        for (name, value) in &self.values {
            let separator = if is_password_rule(name) { " " } else { ", " };
            let header = format!("{name}: {}", text_of(value, separator));
            // A value in TOML may span several lines, which must become one.
            let words: Vec<&str> = header.split_whitespace().collect();
            lines.push(words.join(" "));
        }
        lines.join("\n")
    }
}

/// Percent-encodes the whitespace in `text` and a `#` at its start, so that it is a single word of
/// a line and does not begin a comment.
fn escape_word(text: &str) -> String {
    let word = text.trim().replace(char::is_whitespace, "%20");
    match word.strip_prefix('#') {
        Some(rest) => format!("%23{rest}"),
        None => word,
    }
}

/// Returns a TOML value as text, without quotation marks. The items of an array are joined with
/// `separator`.
fn text_of(value: &Value, separator: &str) -> String {
    if let Value::Array(items) = value {
        let texts: Vec<String> = items.iter().map(|item| text_of(item, separator)).collect();
        texts.join(separator)
    } else if let Value::String(text) = value {
        text.clone()
    } else {
        value.to_string()
    }
}

/// Returns whether `table`, or a table inside it, asks visitors for a password or a role.
fn restricts_access(table: &Table) -> bool {
    let is_redirect = table.contains_key("from");
    for (name, value) in table {
        if is_password_rule(name) || name.eq_ignore_ascii_case("role") {
            return true;
        }
        // These two do not concern visitors: the `environment` is that of the build, and the
        // `headers` of a redirect are sent to the server behind it.
        if name == "environment" || (is_redirect && name == "headers") {
            continue;
        }

        let children = match value.as_array() {
            Some(items) => items.as_slice(),
            None => std::slice::from_ref(value),
        };
        if children
            .iter()
            .filter_map(Value::as_table)
            .any(restricts_access)
        {
            return true;
        }
    }
    false
}
