//! Adapts MinIO's policies. They stay as they are, but get the actions and the resources that MinIO
//! implies, and AWS does not.
//!
//! `tests/s3/verdicts.py` compares the result with what MinIO itself allows.

use gossip_cdn_model::grant::policy::{Policy, each};
use serde_json::Value;

/// Each action, and another that MinIO allows or denies with it.
const IMPLIED: [(&str, &str); 5] = [
    ("s3:GetObject", "s3:GetObjectVersion"),
    ("s3:DeleteObject", "s3:DeleteObjectVersion"),
    ("s3:ListBucket", "s3:ListBucketVersions"),
    ("s3:GetObjectTagging", "s3:GetObjectVersionTagging"),
    ("s3:PutObjectTagging", "s3:PutObjectVersionTagging"),
];

/// Converts a policy of MinIO into one that gives the same verdicts at a node. The error completes
/// a sentence that begins with "the policy".
pub(super) fn adapt(policy: &Value) -> Result<Policy, String> {
    let mut policy = policy.clone();
    let document = policy.as_object_mut().ok_or("is missing")?;
    // MinIO accepts an empty version, which means the same as none.
    if document.get("Version").is_some_and(|version| version == "") {
        document.remove("Version");
    }
    let mut statements = each(document.get("Statement").unwrap_or(&Value::Null)).to_vec();
    for statement in &mut statements {
        add_what_minio_implies(statement);
    }
    document.insert("Statement".to_owned(), statements.into());
    Policy::of_key(&policy.to_string()).map_err(|why| format!("cannot be enforced: {why}"))
}

/// Adds to a statement the actions and the resources that it also covers at MinIO.
pub(super) fn add_what_minio_implies(statement: &mut Value) {
    for element in ["Action", "NotAction"] {
        add_implied(statement.get_mut(element), implied_action);
    }
    for element in ["Resource", "NotResource"] {
        add_implied(statement.get_mut(element), implied_resource);
    }
}

/// Returns `policy` with `name` in place of `${aws:username}`. A service account needs this: at
/// MinIO, that variable is the name of the account's user, and not the account's id.
///
/// Fails if the policy depends on the name in another way, such as by a condition key. A node would
/// test the account's id there, so a `Deny` for the user would no longer apply.
pub(super) fn for_user(policy: &Policy, name: &str) -> Result<Policy, String> {
    const VARIABLE: &str = "${aws:username}";

    let mut text = policy.text().to_owned();
    if text.contains(VARIABLE) {
        text = text.replace(VARIABLE, &escape(name)?);
    }
    if text.to_ascii_lowercase().contains("aws:username") {
        return Err(
            "tests aws:username, which at a node would be the account's id and not its user's name"
                .to_owned(),
        );
    }
    Policy::of_key(&text)
}

/// Returns the pattern that matches exactly the user's `name`.
fn escape(name: &str) -> Result<String, String> {
    let mut literal = String::new();
    for character in name.chars() {
        match character {
            // A policy writes these characters as `${*}`, `${?}` and `${$}`.
            '*' | '?' | '$' => literal.push_str(&format!("${{{character}}}")),
            // These would break the JSON, or add a level to a path.
            '"' | '\\' | '/' => return Err(format!("cannot have the name {name:?}")),
            _ => literal.push(character),
        }
    }
    Ok(literal)
}

/// Adds to a JSON `list` of texts, or to a single text, what `implied` returns for each of them.
/// The result is a sorted list.
fn add_implied(list: Option<&mut Value>, implied: fn(&str) -> Option<String>) {
    let Some(list) = list else { return };
    let mut texts = each(list).to_vec();
    for text in each(list).iter().filter_map(Value::as_str) {
        if let Some(more) = implied(text).map(Value::from)
            && !texts.contains(&more)
        {
            texts.push(more);
        }
    }
    // MinIO exports its lists in any order, but a repeated import must produce the same text.
    texts.sort_by_key(Value::to_string);
    *list = texts.into();
}

/// Returns the further action that MinIO allows or denies with `action`, if there is one.
fn implied_action(action: &str) -> Option<String> {
    let &(_, implied) = IMPLIED.iter().find(|(written, _)| *written == action)?;
    Some(implied.to_owned())
}

/// Returns the ARN of the bucket if `arn` is `BUCKET/*`. Unlike Amazon S3, MinIO lets that pattern
/// match the bucket itself.
fn implied_resource(arn: &str) -> Option<String> {
    let bucket = arn.strip_suffix("/*")?;
    (!bucket.contains('/')).then(|| bucket.to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_policy_keeps_its_deny_and_its_condition_and_gets_what_minio_implies() {
        let policy = |actions, resources| {
            let condition = json!({"StringLike": {"s3:prefix": "${aws:username}/*"}});
            let statement = json!({
                "Effect": "Deny", "Action": actions, "Resource": resources, "Condition": condition,
            });
            json!({ "Statement": [statement] })
        };
        let adapted = adapt(&policy(json!("s3:ListBucket"), json!("arn:aws:s3:::box/*"))).unwrap();
        let expected = policy(
            json!(["s3:ListBucket", "s3:ListBucketVersions"]),
            json!(["arn:aws:s3:::box", "arn:aws:s3:::box/*"]),
        );
        assert_eq!(adapted.text(), expected.to_string());
        assert!(for_user(&adapted, "a*").unwrap().text().contains("a${*}/*"));
    }

    #[test]
    fn a_service_account_is_refused_if_a_condition_tests_its_users_name() {
        let statement = json!({
            "Effect": "Deny", "Action": "s3:*", "Resource": "arn:aws:s3:::box/*",
            "Condition": {"StringEquals": {"aws:username": "ann"}},
        });
        let policy = adapt(&json!({ "Statement": [statement] })).unwrap();
        let why = for_user(&policy, "ann").unwrap_err();
        assert!(why.contains("tests aws:username"), "{why}");
    }

    #[test]
    fn a_users_name_matters_only_to_a_policy_that_uses_it() {
        let policy = |resource| {
            let statement = json!({"Effect": "Allow", "Action": "s3:*", "Resource": resource});
            adapt(&json!({ "Statement": [statement] })).unwrap()
        };
        let plain = policy("arn:aws:s3:::box/*");
        assert_eq!(for_user(&plain, "staff/ann"), Ok(plain));
        assert!(for_user(&policy("arn:aws:s3:::box/${aws:username}/*"), "staff/ann").is_err());
    }
}
