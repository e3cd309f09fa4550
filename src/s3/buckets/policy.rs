//! Implements bucket policies, as far as they let everybody read or list under prefixes. Any other policy is refused.

use gossip_cdn_protocol::model::bucket::access::Policy;
use s3s::{S3Response, dto};
use serde_json::Value;

use crate::errors::{api_error, missing};
use crate::{Answer, Call};

pub(crate) async fn get_bucket_policy(call: &Call, input: dto::GetBucketPolicyInput) -> Answer<dto::GetBucketPolicyOutput> {
    let policy = call.bucket(&input.bucket).await?.config.policy.ok_or_else(|| missing("NoSuchBucketPolicy", "policy"))?;
    Ok(S3Response::new(dto::GetBucketPolicyOutput { policy: Some(policy.text) }))
}

pub(crate) async fn get_bucket_policy_status(
    call: &Call,
    input: dto::GetBucketPolicyStatusInput,
) -> Answer<dto::GetBucketPolicyStatusOutput> {
    let config = call.bucket(&input.bucket).await?.config;
    let is_public = Some(!config.public_prefixes().is_empty() || *config.policy_in_force() != Policy::default());
    Ok(S3Response::new(dto::GetBucketPolicyStatusOutput { policy_status: Some(dto::PolicyStatus { is_public }) }))
}

pub(crate) async fn put_bucket_policy(call: &Call, input: dto::PutBucketPolicyInput) -> Answer<dto::PutBucketPolicyOutput> {
    let policy = parse(&input.bucket, &input.policy).map_err(|why| {
        api_error!(
            MalformedPolicy,
            "The policy was not stored: {why}. A policy may only allow everybody s3:GetObject and s3:ListBucket under prefixes. To give \
             others more rights, issue keys."
        )
    })?;
    call.store(&input.bucket, "policy", Some(policy), |config| &mut config.policy).await
}

pub(crate) async fn delete_bucket_policy(call: &Call, input: dto::DeleteBucketPolicyInput) -> Answer<dto::DeleteBucketPolicyOutput> {
    call.store(&input.bucket, "policy", None, |config| &mut config.policy).await
}

/// The members of a list. A policy may write a list of one member as that member.
fn each(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

fn texts(value: &Value) -> Result<Vec<&str>, String> {
    each(value).iter().map(|text| text.as_str().ok_or_else(|| format!("expected a text, but found {text}"))).collect()
}

/// The prefix that a pattern such as `images/*` stands for.
fn prefix_of(pattern: &str) -> Result<String, String> {
    let prefix = pattern.strip_suffix('*').filter(|prefix| !prefix.contains(['*', '?', '$']));
    prefix.map(str::to_owned).ok_or_else(|| format!("{pattern:?} is not a prefix followed by *"))
}

fn parse(bucket: &str, text: &str) -> Result<Policy, String> {
    let document: Value = serde_json::from_str(text).map_err(|error| format!("it is not valid JSON ({error})"))?;
    let mut policy = Policy { text: text.to_owned(), ..Policy::default() };
    for statement in each(&document["Statement"]) {
        let mut names = statement.as_object().ok_or("it has no statement")?.keys();
        if let Some(name) = names.find(|name| !["Sid", "Effect", "Principal", "Action", "Resource", "Condition"].contains(&name.as_str())) {
            return Err(format!("the element {name} is not supported"));
        }
        let principal = &statement["Principal"];
        if statement["Effect"] != "Allow" || texts(principal.get("AWS").unwrap_or(principal)).ok() != Some(vec!["*"]) {
            return Err("a statement must have the effect Allow and the principal *".to_owned());
        }
        for (action, resource) in texts(&statement["Action"])?
            .into_iter()
            .flat_map(|action| each(&statement["Resource"]).iter().map(move |resource| (action, resource)))
        {
            let path = resource.as_str().and_then(|resource| resource.strip_prefix("arn:aws:s3:::")?.strip_prefix(bucket));
            let path =
                path.filter(|path| path.is_empty() || path.starts_with('/')).ok_or_else(|| format!("{resource} is not in this bucket"))?;
            allow(&mut policy, action, path.strip_prefix('/'), statement.get("Condition"))?;
        }
    }
    Ok(policy)
}

/// Adds an action on the objects that match `keys`, or else on the bucket.
fn allow(policy: &mut Policy, action: &str, keys: Option<&str>, condition: Option<&Value>) -> Result<(), String> {
    let unsupported = || "the only supported condition is one on s3:prefix, for s3:ListBucket".to_owned();
    match (action.to_ascii_lowercase().as_str(), keys, condition) {
        ("s3:getobject", Some(keys), None) => policy.read.push(prefix_of(keys)?),
        ("s3:getobject", Some(_), Some(_)) => return Err(unsupported()),
        ("s3:listbucket", None, None) => policy.list.push(String::new()),
        ("s3:listbucket", None, Some(condition)) => {
            let (operator, test) = only_member(condition).ok_or_else(unsupported)?;
            let (_, patterns) = only_member(test).filter(|(name, _)| *name == "s3:prefix").ok_or_else(unsupported)?;
            for pattern in texts(patterns)? {
                match operator {
                    "StringLike" if pattern.contains(['*', '?']) => policy.list.push(prefix_of(pattern)?),
                    "StringLike" | "StringEquals" => policy.list_exactly.push(pattern.to_owned()),
                    _ => return Err(unsupported()),
                }
            }
        }
        // As in S3, an action does not apply to the other kind of resource. Whoever may read may ask for the location.
        ("s3:getobject" | "s3:listbucket" | "s3:getbucketlocation", ..) => {}
        _ => return Err(format!("the action {action} is not supported")),
    }
    Ok(())
}

fn only_member(value: &Value) -> Option<(&str, &Value)> {
    value.as_object().filter(|members| members.len() == 1)?.iter().next().map(|(name, value)| (name.as_str(), value))
}
