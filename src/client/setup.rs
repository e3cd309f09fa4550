//! Reads a setup file. Any text in it may be written as `{ from_env = "NAME" }` or
//! `{ from_file = "PATH" }`, and a secret must be.

use std::path::Path;

use gossip_cdn_schema::setup::Setup;
use toml::{Table, Value};

use crate::Error;

/// The settings that are secret, each with its section.
const SECRETS: [(&str, &str); 4] = [
    ("keys", "secret"),
    ("providers", "secret"),
    ("webhooks", "secret"),
    ("webhooks", "token"),
];

/// Reads the setup in `file`, and resolves its references. Paths are relative to the folder of
/// `file`, and `variable` looks up an environment variable. Blocks.
///
/// No error quotes a line of the file or a referenced text, because either may be a secret.
pub fn read(file: &Path, variable: &dyn Fn(&str) -> Option<String>) -> Result<Setup, Error> {
    let invalid = |why: String| Error::Usage(format!("{}: {why}", file.display()));
    let text =
        std::fs::read_to_string(file).map_err(|error| Error::of_file("read", file, &error))?;
    let table: Table = text.parse().map_err(|error: toml::de::Error| {
        let line = line_number(&text, error.span().map_or(0, |span| span.start));
        invalid(format!("line {line}: {}", error.message()))
    })?;
    check_no_literal_secrets(&table).map_err(invalid)?;

    let mut document = Value::Table(table);
    let folder = file.parent().unwrap_or(Path::new(""));
    let mut inserted = Vec::new();
    resolve(&mut document, folder, variable, &mut inserted).map_err(invalid)?;

    document.try_into().map_err(|error: toml::de::Error| {
        let mut why = error.to_string();
        for secret in &inserted {
            why = why.replace(&format!("{secret:?}"), "(hidden)");
        }
        invalid(why.trim().replace('\n', " "))
    })
}

/// Returns the number, counted from 1, of the line that contains the byte at `offset`.
pub(crate) fn line_number(text: &str, offset: usize) -> usize {
    let before = text.bytes().take(offset);
    1 + before.filter(|byte| *byte == b'\n').count()
}

/// Fails if one of the [`SECRETS`] is written in the file itself, rather than as a reference. An
/// empty text is allowed.
fn check_no_literal_secrets(document: &Table) -> Result<(), String> {
    for (section, setting) in SECRETS {
        let Some(entries) = document.get(section).and_then(Value::as_table) else {
            continue;
        };
        for (name, entry) in entries {
            let Some(value) = entry.get(setting) else {
                continue;
            };
            let is_reference = value.is_table();
            if !is_reference && value.as_str() != Some("") {
                let remedy = r#"write { from_env = "NAME" } or { from_file = "PATH" }"#;
                return Err(format!(
                    "{section}.{name}.{setting} must not be in the file itself; {remedy}"
                ));
            }
        }
    }
    Ok(())
}

/// Replaces each reference at or below `value` with its text, and adds these texts to `inserted`.
fn resolve(
    value: &mut Value,
    folder: &Path,
    variable: &dyn Fn(&str) -> Option<String>,
    inserted: &mut Vec<String>,
) -> Result<(), String> {
    if let Some(text) = referenced_text(value, folder, variable)? {
        inserted.push(text.clone());
        *value = Value::String(text);
    } else if let Value::Table(table) = value {
        for (_, child) in table.iter_mut() {
            resolve(child, folder, variable, inserted)?;
        }
    } else if let Value::Array(items) = value {
        for item in items {
            resolve(item, folder, variable, inserted)?;
        }
    }
    Ok(())
}

/// Returns the text that `value` refers to if it is `{ from_env = "NAME" }` or
/// `{ from_file = "PATH" }`, and `None` if it is anything else.
fn referenced_text(
    value: &Value,
    folder: &Path,
    variable: &dyn Fn(&str) -> Option<String>,
) -> Result<Option<String>, String> {
    let Some(table) = value.as_table().filter(|table| table.len() == 1) else {
        return Ok(None);
    };
    if let Some(Value::String(name)) = table.get("from_env") {
        return match variable(name) {
            Some(text) if !text.is_empty() => Ok(Some(text)),
            Some(_) | None => Err(format!("the variable {name} is not set")),
        };
    }
    if let Some(Value::String(relative_path)) = table.get("from_file") {
        let path = folder.join(relative_path);
        let text = std::fs::read_to_string(&path)
            .map_err(|error| format!("cannot read {}: {error}", path.display()))?;
        return Ok(Some(text.trim_end_matches(['\r', '\n']).to_owned()));
    }
    Ok(None)
}
