//! Describes the changes of a plan for people, without any secret.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::{Value, json};

/// The settings whose values are printed. Any other may be secret, or too long.
const PRINTED: &str = "bytes compression consistency days domains files format ignore_acls \
                       listable lock max_bytes max_objects max_retention_days max_waiting may \
                       name name_servers networks preset public public_uploads redirect_from tags \
                       to until versioning";

/// The lines so far.
#[derive(Default)]
pub(crate) struct Difference(pub(crate) Vec<String>);

impl Difference {
    /// Adds the lines about all entries of a kind.
    pub(crate) fn add_all<T: Serialize>(
        &mut self,
        kind: &str,
        before: &BTreeMap<String, T>,
        after: &BTreeMap<String, T>,
    ) {
        for name in BTreeSet::from_iter(before.keys().chain(after.keys())) {
            self.add(kind, name, before.get(name), after.get(name));
        }
    }

    /// Adds the line about an entry, unless it stays as it is. `None` means that it does not exist.
    pub(crate) fn add<T: Serialize>(
        &mut self,
        kind: &str,
        name: &str,
        before: Option<T>,
        after: Option<T>,
    ) {
        let [before, after] = [json!(before), json!(after)];
        if before == after {
            return;
        } else if after.is_null() {
            return self.0.push(format!("- {kind} {name}"));
        }
        let fields = BTreeSet::from_iter(
            [&before, &after]
                .into_iter()
                .filter_map(Value::as_object)
                .flat_map(|fields| fields.keys()),
        );
        let changes = Vec::from_iter(
            fields
                .into_iter()
                .filter_map(|field| describe(field, &before[field], &after[field])),
        );
        let sign = if before.is_null() { '+' } else { '~' };
        self.0.push(format!(
            "{sign} {kind} {name}{}{}",
            if changes.is_empty() { "" } else { ": " },
            changes.join(", ")
        ));
    }
}

fn describe(field: &str, before: &Value, after: &Value) -> Option<String> {
    let is_printed = PRINTED.split(' ').any(|printed| printed == field);
    (before != after).then(|| match (before, after) {
        (_, Value::Null) => format!("{field} removed"),
        (Value::Null, _) if is_printed => format!("{field} = {after}"),
        _ if is_printed => format!("{field} = {after} (was {before})"),
        (Value::Null, _) => format!("{field} set"),
        _ => format!("{field} changed"),
    })
}
