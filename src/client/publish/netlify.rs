//! Turns the rules in a project's `netlify.toml` into lines of `_redirects` and `_headers`, which
//! come after those.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use gossip_cdn_schema::site::Remark;
use gossip_cdn_schema::site::headers::is_password_rule;
use gossip_cdn_schema::site::redirects::header_word;
use serde::Deserialize;
use toml::{Spanned, Table, Value};

use super::{Build, Dialect, host_features};
use crate::Error;
use crate::client::printable;

/// The name of the file. It is never published, because it may contain secrets.
pub(super) const FILE: &str = "netlify.toml";

/// The sections that say how requests are answered.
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

/// Adds the rules of the nearest file. Fails if one further up restricts access, because it may be
/// the one that is meant.
pub(super) fn add_rules(build: &mut Build, projects: &[PathBuf]) -> Result<(), Error> {
    let files = Vec::from_iter(
        projects
            .iter()
            .map(|project| project.join(FILE))
            .filter(|file| file.is_file()),
    );
    for (distance, file) in files.iter().enumerate() {
        let name = printable(&file.to_string_lossy());
        let text =
            std::fs::read_to_string(file).map_err(|error| Error::of_file("read", file, &error))?;
        let line_at = |offset: usize| {
            1 + text
                .bytes()
                .take(offset)
                .filter(|byte| *byte == b'\n')
                .count()
        };
        // The parser's error would quote a line, which may have a password.
        let unreadable = |offset| {
            Error::Failed(format!(
                "{name}:{}: this is not valid there; correct or remove it",
                line_at(offset)
            ))
        };
        let project: Project = toml::from_str(&text)
            .map_err(|error| unreadable(error.span().map_or(0, |span| span.start)))?;
        let mut entries = project
            .redirects
            .iter()
            .chain(&project.headers)
            .chain(&project.edge_functions);
        if restricts_access(&project.context)
            || distance > 0 && entries.any(|entry| restricts_access(entry.get_ref()))
        {
            let why = format!(
                "{name} restricts access in a place that does not count; move that to the top \
                 level of the nearest {FILE}"
            );
            return Err(Error::Failed(why));
        }
        for entry in &project.edge_functions {
            let why = "this needs Netlify's functions; run the function at a server of your own \
                       behind a proxy rule, and remove this entry";
            build.report(
                vec![Remark::error(line_at(entry.span().start), why.to_owned())],
                file,
                None,
            );
        }
        for folder in function_folders(&project) {
            host_features::refuse_functions(build, &file.with_file_name(folder))?;
        }
        if distance == 0 {
            add_project(build, project, file, line_at);
        } else if !project.redirects.is_empty() || !project.headers.is_empty() {
            build.warnings.push(format!(
                "the rules in {name} are not applied, because another {FILE} is nearer to the \
                 folder"
            ));
        }
    }
    Ok(())
}

fn add_project(build: &mut Build, project: Project, file: &Path, line_at: impl Fn(usize) -> usize) {
    let refuse = |build: &mut Build, line, why: &str| {
        build.report(vec![Remark::error(line, why.to_owned())], file, None)
    };
    for entry in project.redirects {
        let line = line_at(entry.span().start);
        match entry.into_inner().try_into() {
            Ok(redirect) => build.add_redirects(&Redirect::line(&redirect), file, Some(line)),
            Err(_) => refuse(
                build,
                line,
                "a redirect has from and to, and perhaps status, force, query, conditions and \
                 headers",
            ),
        }
    }
    for entry in project.headers {
        let line = line_at(entry.span().start);
        match entry.into_inner().try_into() {
            Ok(headers) => build.add_headers(
                &Headers::block(&headers),
                Dialect::Netlify,
                file,
                Some(line),
            ),
            Err(_) => refuse(build, line, "a block of headers has for and values"),
        }
    }
}

impl Redirect {
    fn line(&self) -> String {
        let mut words = vec![word(&self.from)];
        words.extend(
            self.query
                .iter()
                .map(|(name, value)| word(&format!("{name}={value}"))),
        );
        // Netlify takes a missing target for the path itself.
        words.push(word(
            &self
                .to
                .clone()
                .unwrap_or_else(|| self.from.replace('*', ":splat")),
        ));
        words.push(
            word(
                &self
                    .status
                    .as_ref()
                    .map_or("301".to_owned(), |status| text_of(status, "")),
            ) + if self.force { "!" } else { "" },
        );
        words.extend(
            self.conditions
                .iter()
                .map(|(name, values)| word(&format!("{name}={}", text_of(values, ",")))),
        );
        words.extend(
            self.headers
                .iter()
                .map(|(name, value)| word(&header_word(name, value))),
        );
        words.extend(self.signed.as_ref().map(|_| "Signed=yes".to_owned()));
        words.join(" ")
    }
}

impl Headers {
    fn block(&self) -> String {
        let one_line = |text: &str| Vec::from_iter(text.split_whitespace()).join(" ");
        let separator = |name: &str| if is_password_rule(name) { " " } else { ", " };
        let lines = self
            .values
            .iter()
            .map(|(name, value)| one_line(&format!("{name}: {}", text_of(value, separator(name)))));
        Vec::from_iter([word(&self.path)].into_iter().chain(lines)).join("\n")
    }
}

/// A text as one word of a line, which does not begin a comment.
fn word(text: &str) -> String {
    let text = text.trim().replace(char::is_whitespace, "%20");
    text.strip_prefix('#')
        .map(|rest| format!("%23{rest}"))
        .unwrap_or(text)
}

fn text_of(value: &Value, separator: &str) -> String {
    match value.as_array() {
        Some(values) => {
            Vec::from_iter(values.iter().map(|value| text_of(value, separator))).join(separator)
        }
        None => value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned),
    }
}

/// The folders with functions that a project names, relative to its file.
fn function_folders(project: &Project) -> Vec<PathBuf> {
    let base = Path::new(
        project
            .build
            .get("base")
            .and_then(Value::as_str)
            .unwrap_or_default()
            .trim_start_matches('/'),
    );
    let mut settings = vec![project.functions.get("directory")];
    for table in project
        .context
        .values()
        .filter_map(Value::as_table)
        .chain([&project.build])
    {
        let functions = table.get("functions");
        settings.extend([
            table.get("edge_functions"),
            functions,
            functions.and_then(|functions| functions.get("directory")),
        ]);
    }
    settings
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .map(|folder| base.join(folder.trim_start_matches('/')))
        .collect()
}

/// Whether a table asks for a password or a role.
fn restricts_access(table: &Table) -> bool {
    table.iter().any(|(name, value)| {
        let mut tables = value
            .as_array()
            .into_iter()
            .flatten()
            .chain([value])
            .filter_map(Value::as_table);
        // The `headers` of a redirect are sent to the server behind it, and the `environment` is
        // that of the build.
        let is_for_others =
            name == "environment" || name == "headers" && table.contains_key("from");
        is_password_rule(name)
            || name.eq_ignore_ascii_case("role")
            || !is_for_others && tables.any(restricts_access)
    })
}
