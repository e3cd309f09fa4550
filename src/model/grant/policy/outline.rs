//! Describes the statements of a policy for people.

use serde_json::Value;

use super::{Action, Effect, Party, Policy, Requester, Statement, each};

/// A statement with more actions than this has only their number in its outline.
const MAX_NAMED: usize = 4;

/// What one statement says.
#[derive(Debug)]
pub struct Outline {
    /// Whether it denies.
    pub is_deny: bool,
    /// Whom it names, such as `everybody` or `the key shop`. Empty unless it belongs to a bucket.
    pub parties: Vec<String>,
    /// Its actions and its resources, such as `s3:GetObject on photos/*`.
    pub terms: String,
    /// The text with which all its resources begin.
    pub path: String,
    /// The statement in JSON, without its layout.
    pub written: String,
}

impl Policy {
    /// Describes each statement.
    pub fn outline(&self) -> Vec<Outline> {
        let document: Value = serde_json::from_str(&self.text).unwrap_or_default();
        let statements = each(&document["Statement"]).iter().zip(self.statements());
        let outline = |(written, statement): (&Value, &Statement)| Outline {
            is_deny: statement.effect == Effect::Deny,
            parties: statement.parties.iter().map(name_of).collect(),
            terms: terms_of(statement, written),
            path: common_beginning(statement),
            written: written.to_string(),
        };
        statements.map(outline).collect()
    }
}

fn name_of(party: &Party) -> String {
    match party {
        Party::Everybody => "everybody".to_owned(),
        Party::User(id) => format!("the key {id}"),
        Party::Role(role) => format!("the role {role}"),
    }
}

/// Describes the actions and the resources of a statement, such as `s3:GetObject on photos/*`.
/// `written` is the statement's JSON.
fn terms_of(statement: &Statement, written: &Value) -> String {
    let listed = |name: &str| {
        let texts = each(&written[name]).iter().filter_map(Value::as_str);
        Vec::from_iter(texts.map(|text| text.trim_start_matches("arn:aws:s3:::")))
    };
    let actions = listed("Action");
    // Actions are only counted if they are many, or if the statement has a `NotAction` instead.
    let mut terms = if (1..=MAX_NAMED).contains(&actions.len()) {
        actions.join(", ")
    } else {
        let is_included = |action: &&Action| statement.actions.contains(**action);
        format!("{} actions", Action::ALL.iter().filter(is_included).count())
    };
    if statement.excludes_resources {
        terms += &format!(" on all but {}", listed("NotResource").join(", "));
    } else if !listed("Resource").is_empty() {
        terms += &format!(" on {}", listed("Resource").join(", "));
    }
    if !statement.conditions.is_empty() {
        terms += " under a condition";
    }
    terms
}

/// Returns the longest text with which all resources of a statement begin, before any wildcard. It
/// is empty for a `NotResource`.
fn common_beginning(statement: &Statement) -> String {
    if statement.excludes_resources {
        return String::new();
    }
    let anybody = Requester::default();
    let mut beginnings = statement.resources.iter().map(|it| it.beginning(&anybody));
    let (mut common, _) = beginnings.next().unwrap_or_default();
    for (beginning, _) in beginnings {
        while !beginning.starts_with(&common) {
            common.pop();
        }
    }
    common
}
