//! Reads a setup file. Any text in it may be written as `{ from_env = "NAME" }` or
//! `{ from_file = "PATH" }`, and a secret must be.

use std::path::Path;

use gossip_cdn_schema::setup::Setup;
use toml::{Table, Value};

use crate::Error;

/// The settings that are secret, each with its section.
const SECRETS: [(&str, &str); 3] = [
    ("keys", "secret"),
    ("webhooks", "secret"),
    ("webhooks", "token"),
];

/// Reads the file, and the files that it names relative to its folder. `variable` looks into the
/// environment. Blocks.
pub fn read(file: &Path, variable: &dyn Fn(&str) -> Option<String>) -> Result<Setup, Error> {
    let wrong = |why: String| Error::Usage(format!("{}: {why}", file.display()));
    let text =
        std::fs::read_to_string(file).map_err(|error| Error::of_file("read", file, &error))?;
    // The parser's own message would quote the line, which may have a password.
    let table: Table = text.parse().map_err(|error: toml::de::Error| {
        let before = text.bytes().take(error.span().map_or(0, |span| span.start));
        wrong(format!(
            "line {}: {}",
            1 + before.filter(|byte| *byte == b'\n').count(),
            error.message()
        ))
    })?;
    for (section, setting) in SECRETS {
        let is_literal = |entry: &Value| {
            entry
                .get(setting)
                .is_some_and(|value| !value.is_table() && value.as_str() != Some(""))
        };
        if let Some((name, _)) = table
            .get(section)
            .and_then(Value::as_table)
            .into_iter()
            .flatten()
            .find(|(_, entry)| is_literal(entry))
        {
            let how = r#"write { from_env = "NAME" } or { from_file = "PATH" }"#;
            return Err(wrong(format!(
                "{section}.{name}.{setting} must not be in the file itself; {how}"
            )));
        }
    }
    let mut document = Value::Table(table);
    let mut inserted = Vec::new();
    resolve(
        &mut document,
        file.parent().unwrap_or(Path::new("")),
        variable,
        &mut inserted,
    )
    .map_err(wrong)?;
    document.try_into().map_err(|error: toml::de::Error| {
        let why = inserted.iter().fold(error.to_string(), |why, text| {
            why.replace(&format!("{text:?}"), "(hidden)")
        });
        wrong(why.trim().replace('\n', " "))
    })
}

/// Replaces all references in a value by their texts, and adds these to `inserted`.
fn resolve(
    value: &mut Value,
    folder: &Path,
    variable: &dyn Fn(&str) -> Option<String>,
    inserted: &mut Vec<String>,
) -> Result<(), String> {
    let reference = |kind| {
        value
            .as_table()
            .filter(|table| table.len() == 1)?
            .get(kind)?
            .as_str()
    };
    let text = if let Some(name) = reference("from_env") {
        variable(name)
            .filter(|text| !text.is_empty())
            .ok_or_else(|| format!("the variable {name} is not set"))?
    } else if let Some(path) = reference("from_file").map(|path| folder.join(path)) {
        let text = std::fs::read_to_string(&path)
            .map_err(|error| format!("cannot read {}: {error}", path.display()))?;
        text.trim_end_matches(['\r', '\n']).to_owned()
    } else if let Value::Table(table) = value {
        return table
            .iter_mut()
            .try_for_each(|(_, value)| resolve(value, folder, variable, inserted));
    } else {
        return value
            .as_array_mut()
            .into_iter()
            .flatten()
            .try_for_each(|value| resolve(value, folder, variable, inserted));
    };
    inserted.push(text.clone());
    *value = Value::String(text);
    Ok(())
}
