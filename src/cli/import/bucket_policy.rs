//! Decides what the copy of a bucket's policy says, and describes how it differs from the original.
//!
//! MinIO applies the policy of a bucket only to requests without a key. A node applies it to all
//! requests, as Amazon S3 does.

use std::collections::BTreeSet;

use gossip_cdn_model::grant::policy::{Action, Policy, each};
use serde_json::{Value, json};

use super::policies::add_what_minio_implies;
use super::source::SourceBucket;

/// The copy of a bucket's policy.
#[derive(Default)]
pub(super) struct CopiedPolicy {
    /// Its text; empty if nothing is left of the policy.
    pub(super) document: String,
    /// Descriptions of what the original allows, and the copy does not.
    pub(super) losses: Vec<String>,
    /// Descriptions of other differences.
    pub(super) warnings: Vec<&'static str>,
}

impl CopiedPolicy {
    /// Returns the copy of the policy `text` of `source`. Unless `allows_public_writes` is set, the
    /// copy drops the right of everybody to upload and delete. The error says why a node cannot
    /// enforce the policy.
    pub(super) fn new(
        source: &SourceBucket<'_>,
        text: &str,
        allows_public_writes: bool,
    ) -> Result<Self, String> {
        let mut copied = Self {
            document: text.to_owned(),
            ..Self::default()
        };
        if source.is_minio {
            copied.keep_minios_meaning()?;
        }
        // No statement is left if all were for named users, which MinIO ignores.
        if copied.document.is_empty() {
            return Ok(copied);
        }
        let policy = Policy::of_bucket(source.name, &copied.document)?;

        let mut public_actions = actions_for_everybody(text);
        if policy.has_public_writes() && !allows_public_writes {
            // This is `None` if the policy has nothing but public writes.
            let remainder = policy.without_public_writes();
            copied.document = remainder.as_ref().map_or("", Policy::text).to_owned();
            let kept = actions_for_everybody(&copied.document);
            let dropped = Vec::from_iter(public_actions.difference(&kept).cloned());
            public_actions.retain(|name| kept.contains(name));
            copied.losses.push(format!(
                "that everybody may upload or delete ({}); to accept that, add --public-writes",
                dropped.join(", ")
            ));
        }

        // At a node, some actions need a key whatever the policy says. That is no loss if the
        // source is a node too.
        let lost_actions =
            Vec::from_iter(public_actions.into_iter().filter(|name| needs_key(name)));
        if !lost_actions.is_empty() && !source.is_node {
            copied.losses.push(format!(
                "some of what its policy allows everybody ({}): without a key, a client can only \
                 read, list, upload and delete",
                lost_actions.join(", ")
            ));
        }
        Ok(copied)
    }

    /// Rewrites a policy of MinIO, so that a node gives the verdicts that MinIO does.
    fn keep_minios_meaning(&mut self) -> Result<(), String> {
        let mut policy: Value =
            serde_json::from_str(&self.document).map_err(|_| "it is not JSON".to_owned())?;
        let mut statements = each(&policy["Statement"]).to_vec();
        let written_count = statements.len();
        statements.retain(is_for_everybody);
        if statements.len() < written_count {
            self.warnings.push(
                "its policy has statements for named users, which MinIO ignores; they are left out",
            );
        }
        if statements.is_empty() {
            self.document.clear();
            return Ok(());
        }

        // At a node, a Deny also applies to keys, and would lock out the applications. So it is
        // limited to requests without a key. Each Allow is then limited too, or keys would get what
        // the Deny excludes. A policy without a Deny needs no such condition, and stays easy to
        // recognize.
        let has_deny = statements.iter().any(|it| it["Effect"] == "Deny");
        for statement in &mut statements {
            add_what_minio_implies(statement);
            if has_deny {
                limit_to_anonymous(statement)?;
            }
        }
        if !has_deny {
            self.warnings
                .push("unlike at MinIO, every key may also do what its policy allows everybody");
        }
        policy["Statement"] = statements.into();
        self.document = policy.to_string();
        Ok(())
    }
}

/// Returns whether the principals of a statement include everybody.
fn is_for_everybody(statement: &Value) -> bool {
    let principal = &statement["Principal"];
    principal == "*" || each(&principal["AWS"]).iter().any(|name| name == "*")
}

/// Adds to a statement the condition that the request has no key.
fn limit_to_anonymous(statement: &mut Value) -> Result<(), String> {
    let mut conditions = statement["Condition"]
        .as_object()
        .cloned()
        .unwrap_or_default();
    let mut nulls = statement["Condition"]["Null"]
        .as_object()
        .cloned()
        .unwrap_or_default();
    // The new condition would overwrite the statement's own test of the user name. The error
    // mentions a Deny because the caller limits statements only in a policy that has one.
    if nulls.contains_key("aws:username") {
        return Err("it has a Deny, and tests whether there is an aws:username".to_owned());
    }
    // The operator `Null` tests that a value is absent, and only a request without a key has no
    // user name.
    nulls.insert("aws:username".to_owned(), json!("true"));
    conditions.insert("Null".to_owned(), nulls.into());
    statement["Condition"] = conditions.into();
    Ok(())
}

/// Returns the actions that a policy allows everybody, as they are written. `NotAction` counts as
/// `s3:*`.
fn actions_for_everybody(policy: &str) -> BTreeSet<String> {
    let policy: Value = serde_json::from_str(policy).unwrap_or_default();
    let mut actions = BTreeSet::new();
    for statement in each(&policy["Statement"]) {
        if statement["Effect"] == "Allow" && is_for_everybody(statement) {
            for action in each(&statement["Action"]) {
                // A statement with `NotAction` has no `Action`, for which `each` yields one null.
                actions.insert(action.as_str().unwrap_or("s3:*").to_owned());
            }
        }
    }
    actions
}

/// Returns whether a node refuses the action `name` to every client without a key. Also returns
/// true for a pattern such as `s3:*`, which may cover such an action.
fn needs_key(name: &str) -> bool {
    match name.parse() {
        // A client without a key can abort the uploads that it has begun.
        Ok(Action::AbortMultipartUpload) => false,
        Ok(action) => !Action::can_be_public(action),
        Err(_) => true,
    }
}
