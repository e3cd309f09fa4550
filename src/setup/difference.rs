//! Describes the changes of a plan for people, without any secret.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::{Value, json};

/// The settings whose values are printed. Any other may be secret, or too long.
const PRINTED: &str = "audience buckets bytes claims compression consistency days domains \
                       encryption files format ignore_acls issuer listable lock max_bytes \
                       max_objects max_retention_days max_waiting may name name_servers networks \
                       policies preset provider public public_uploads redirect_from tags to trash \
                       until versioning";

/// The lines that describe the changes of a plan, one for each changed entry.
#[derive(Default)]
pub(crate) struct Difference {
    pub(crate) lines: Vec<String>,
}

impl Difference {
    /// Adds a line for each entry of a `kind`, such as `bucket`, that differs between the two maps.
    pub(crate) fn add_all<T: Serialize>(
        &mut self,
        kind: &str,
        before: &BTreeMap<String, T>,
        after: &BTreeMap<String, T>,
    ) {
        let names: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
        for name in names {
            self.add(kind, name, before.get(name), after.get(name));
        }
    }

    /// Adds a line if the entry `name` is created (`+`), changed (`~`) or removed (`-`). `None`
    /// means that the entry does not exist.
    pub(crate) fn add<T: Serialize>(
        &mut self,
        kind: &str,
        name: &str,
        before: Option<T>,
        after: Option<T>,
    ) {
        let before = json!(before);
        let after = json!(after);
        if before == after {
            return;
        }
        if after.is_null() {
            self.lines.push(format!("- {kind} {name}"));
            return;
        }

        let sign = if before.is_null() { '+' } else { '~' };
        let mut line = format!("{sign} {kind} {name}");
        let changes = describe_fields(&before, &after);
        if !changes.is_empty() {
            line.push_str(": ");
            line.push_str(&changes.join(", "));
        }
        self.lines.push(line);
    }
}

/// Describes each field that differs between two JSON objects, in alphabetical order.
fn describe_fields(before: &Value, after: &Value) -> Vec<String> {
    let mut fields = BTreeSet::new();
    for entry in [before, after] {
        if let Some(object) = entry.as_object() {
            fields.extend(object.keys());
        }
    }
    fields
        .into_iter()
        .filter(|&field| before[field] != after[field])
        .map(|field| describe_field(field, &before[field], &after[field]))
        .collect()
}

/// Describes the change of one field. Its values appear only if the field is in [`PRINTED`].
fn describe_field(field: &str, before: &Value, after: &Value) -> String {
    let is_printed = PRINTED.split(' ').any(|printed| printed == field);
    match (before, after) {
        (_, Value::Null) => format!("{field} removed"),
        (Value::Null, _) if is_printed => format!("{field} = {after}"),
        (Value::Null, _) => format!("{field} set"),
        _ if is_printed => format!("{field} = {after} (was {before})"),
        _ => format!("{field} changed"),
    }
}
