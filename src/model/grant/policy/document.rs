//! Parses the JSON of a policy. Whatever cannot be enforced is refused by name, because a skipped
//! element may be the one that takes a right away.

use std::collections::BTreeSet;
use std::fmt;

use serde::de::{Error as _, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::{Action, ActionSet, Condition, Effect, Matching, Party, Pattern, Requester};
use super::{Statement, Truth};

/// The current version of the policy language.
pub(super) const VERSION: &str = "2012-10-17";
/// The id of the account in the ARNs of keys and roles.
pub const ACCOUNT: &str = "000000000000";

const DOCUMENT_ELEMENTS: [&str; 4] = ["Version", "Id", "ID", "Statement"];
const STATEMENT_ELEMENTS: [&str; 8] = [
    "Sid",
    "Effect",
    "Principal",
    "Action",
    "NotAction",
    "Resource",
    "NotResource",
    "Condition",
];

/// Any JSON in which no object has a name twice. Otherwise the second would silently replace the
/// first.
struct WithoutRepeats;

/// Parses the statements of a policy, in their order.
pub(super) fn parse(text: &str) -> Result<Vec<Statement>, String> {
    let invalid = |error: serde_json::Error| format!("it is not valid JSON ({error})");
    // This first parse only refuses repeated names, of which `Value` would keep the last.
    serde_json::from_str::<WithoutRepeats>(text).map_err(invalid)?;
    let document: Value = serde_json::from_str(text).map_err(invalid)?;
    check_elements(&document, &DOCUMENT_ELEMENTS)?;
    // AWS has one older version of the language, which is accepted too.
    if let Some(version) = document.get("Version")
        && version != VERSION
        && version != "2008-10-17"
    {
        return Err(format!("its Version must be {VERSION}"));
    }

    let written = document.get("Statement").ok_or("it has no Statement")?;
    let mut statements = Vec::new();
    for (number, statement) in (1..).zip(each(written)) {
        let label = match statement["Sid"].as_str() {
            Some("") | None => format!("statement {number}"),
            Some(name) => format!("statement {number} ({})", name.escape_debug()),
        };
        let parsed = parse_statement(statement, &label);
        statements.push(parsed.map_err(|why| format!("{label}: {why}"))?);
    }
    Ok(statements)
}

/// Checks that a statement may be in the policy of `bucket`: it names a principal, allows only
/// actions of S3, and has only resources that can be in that bucket.
pub(super) fn check_fits_bucket(statement: &Statement, bucket: &str) -> Result<(), String> {
    if statement.parties.is_empty() {
        return Err("it needs a Principal".to_owned());
    }
    if statement.effect == Effect::Allow && statement.actions.exceeds_s3() {
        return Err(
            "only the policy of a key or a role can allow the actions of gossip".to_owned(),
        );
    }
    let anybody = Requester::default();
    for pattern in &statement.resources {
        let matching = Matching::new(&anybody);
        let in_bucket = pattern.covers(&format!("{bucket}/"), &matching);
        let is_bucket = pattern.matches(bucket, &matching);
        if in_bucket == Truth::No && is_bucket == Truth::No {
            let (beginning, _) = pattern.beginning(&anybody);
            return Err(format!("the resource {beginning:?} is not in this bucket"));
        }
    }
    Ok(())
}

/// Returns the elements of a list in a policy. A list of one element may be written as that element
/// alone.
pub fn each(value: &Value) -> &[Value] {
    match value.as_array() {
        Some(elements) => elements,
        None => std::slice::from_ref(value),
    }
}

/// Parses one statement, which messages will call `label`.
fn parse_statement(written: &Value, label: &str) -> Result<Statement, String> {
    check_elements(written, &STATEMENT_ELEMENTS)?;
    if written.get("Sid").is_some_and(|name| !name.is_string()) {
        return Err("its Sid must be a text".to_owned());
    }
    let named_resources = element_or_negation(written, "Resource")?;
    let (patterns, is_negated) =
        element_or_negation(written, "Action")?.ok_or("it needs an Action")?;
    let (effect, actions) = match written["Effect"].as_str() {
        Some("Allow") => (Effect::Allow, ActionSet::allowed_by(&patterns, is_negated)?),
        Some("Deny") => (Effect::Deny, ActionSet::denied_by(&patterns, is_negated)?),
        Some(_) | None => return Err("its Effect must be Allow or Deny".to_owned()),
    };

    // `AssumeRole` needs no resource, and neither do the actions that a node lacks. MinIO writes a
    // statement of only such actions without a resource of S3, so it gets the resource `*`.
    let is_about_resources = |action| actions.contains(action) && action != Action::AssumeRole;
    let needs_resources = !ActionSet::filter(is_about_resources).is_empty();
    let (arns, excludes_resources) = if needs_resources {
        named_resources.ok_or(r#"it needs a Resource, which may be "*""#)?
    } else {
        (vec!["*"], false)
    };
    let resources = arns.iter().map(|arn| parse_resource(arn));

    // Some actions concern the node as a whole, which only the resource `*` names. A `NotResource`
    // without `*` covers the node in a `Deny`, but never in an `Allow`.
    let names_node = arns.contains(&"*");
    let covers_node = if excludes_resources {
        effect == Effect::Deny && !names_node
    } else {
        names_node
    };

    Ok(Statement {
        label: label.to_owned(),
        effect,
        parties: match written.get("Principal") {
            Some(principal) => parse_parties(principal)?,
            None => Vec::new(),
        },
        actions,
        resources: resources.collect::<Result<_, _>>()?,
        excludes_resources,
        covers_node,
        conditions: match written.get("Condition") {
            Some(conditions) => parse_conditions(conditions)?,
            None => Vec::new(),
        },
    })
}

/// Fails unless `value` is a JSON object whose names are all `known`.
fn check_elements(value: &Value, known: &[&str]) -> Result<(), String> {
    let elements = value.as_object().ok_or("it is not a JSON object")?;
    match elements.keys().find(|name| !known.contains(&name.as_str())) {
        Some(name) => Err(format!("the element {name:?} is not supported")),
        None => Ok(()),
    }
}

/// Returns the texts of an element such as `Action`, or else those of its negation such as
/// `NotAction`. The flag is true for the negation. Fails if the statement has both.
fn element_or_negation<'a>(
    statement: &'a Value,
    name: &str,
) -> Result<Option<(Vec<&'a str>, bool)>, String> {
    match (statement.get(name), statement.get(format!("Not{name}"))) {
        (Some(_), Some(_)) => Err(format!("it has both {name} and Not{name}")),
        (Some(value), None) => Ok(Some((texts(value)?, false))),
        (None, Some(value)) => Ok(Some((texts(value)?, true))),
        (None, None) => Ok(None),
    }
}

/// Returns the texts of a list, which must have at least one.
fn texts(value: &Value) -> Result<Vec<&str>, String> {
    let texts: Option<Vec<&str>> = each(value).iter().map(Value::as_str).collect();
    texts
        .filter(|texts| !texts.is_empty())
        .ok_or_else(|| format!("{value} is neither a text nor a list of texts"))
}

/// Parses `*` or `arn:aws:s3:::PATH` into a pattern for `BUCKET` or `BUCKET/KEY`.
fn parse_resource(arn: &str) -> Result<Pattern, String> {
    let path = match arn.strip_prefix("arn:aws:s3:::") {
        Some(path) if !path.is_empty() && !path.starts_with('/') => path,
        None if arn == "*" => arn,
        Some(_) | None => {
            return Err(format!(
                "the resource {arn:?} does not have the form arn:aws:s3:::BUCKET/KEY"
            ));
        }
    };
    Pattern::of_resource(path)
}

/// Parses `"*"` or `{"AWS": NAMES}`.
fn parse_parties(principal: &Value) -> Result<Vec<Party>, String> {
    if principal == "*" {
        return Ok(vec![Party::Everybody]);
    }
    check_elements(principal, &["AWS"]).map_err(|why| format!("in its Principal, {why}"))?;
    let mut parties = Vec::new();
    for name in texts(&principal["AWS"])? {
        // The ARN may leave out the account, and `user/ID` or `role/NAME` may stand alone.
        let in_account = name.strip_prefix(&format!("arn:aws:iam::{ACCOUNT}:"));
        let path = in_account.or(name.strip_prefix("arn:aws:iam:::"));
        parties.push(match path.unwrap_or(name).split_once('/') {
            None if name == "*" => Party::Everybody,
            Some(("user", id)) if !id.contains(['*', '/']) => Party::User(id.to_owned()),
            Some(("role", role)) if !role.contains(['*', '/']) => Party::Role(role.to_owned()),
            Some(_) | None => {
                return Err(format!(
                    "the principal {name:?} is not *, arn:aws:iam::{ACCOUNT}:user/ID or \
                     arn:aws:iam::{ACCOUNT}:role/NAME"
                ));
            }
        });
    }
    Ok(parties)
}

/// Parses the `Condition` of a statement into one condition for each operator and key.
fn parse_conditions(written: &Value) -> Result<Vec<Condition>, String> {
    const SHAPE: &str = r#"a Condition has the form {"OPERATOR": {"KEY": ["VALUE"]}}"#;

    let mut conditions = Vec::new();
    for (operator, tests) in written.as_object().ok_or(SHAPE)? {
        let tests = tests.as_object().ok_or(SHAPE)?;
        if tests.is_empty() {
            return Err(SHAPE.into());
        }
        for (key, values) in tests {
            let mut texts = Vec::new();
            for value in each(values) {
                texts.push(match value {
                    Value::String(text) => text.clone(),
                    Value::Bool(_) | Value::Number(_) => value.to_string(),
                    Value::Null | Value::Array(_) | Value::Object(_) => return Err(SHAPE.into()),
                });
            }
            if texts.is_empty() {
                return Err(SHAPE.into());
            }
            conditions.push(Condition::parse(operator, key, &texts)?);
        }
    }
    Ok(conditions)
}

impl<'de> Deserialize<'de> for WithoutRepeats {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self)
    }
}

impl<'de> Visitor<'de> for WithoutRepeats {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object, a list, a text, a whole number, true or false")
    }

    /// Fails if this object, or one within it, has a name twice.
    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self, A::Error> {
        let mut names = BTreeSet::new();
        // Reading each value as `Self` checks the objects within it.
        while let Some((name, _)) = map.next_entry::<String, Self>()? {
            if let Some(repeated) = names.replace(name) {
                return Err(A::Error::custom(format!("{repeated:?} appears twice")));
            }
        }
        Ok(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self, A::Error> {
        while list.next_element::<Self>()?.is_some() {}
        Ok(self)
    }

    fn visit_str<E>(self, _: &str) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_bool<E>(self, _: bool) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_u64<E>(self, _: u64) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_i64<E>(self, _: i64) -> Result<Self, E> {
        Ok(self)
    }
}
