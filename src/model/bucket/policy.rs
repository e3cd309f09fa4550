//! Bucket policies, as far as they let everybody read or list. Any other policy is refused.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use wildmatch::WildMatch;

/// The versions of the policy language.
const VERSIONS: [&str; 2] = ["2012-10-17", "2008-10-17"];

/// A bucket policy. In its patterns, `*` stands for any text, and `?` for any character.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Policy {
    /// The policy as the client sent it.
    pub text: String,
    /// The patterns of the keys that everybody may read.
    pub read: Vec<String>,
    /// Those of them whose earlier versions everybody may read too.
    pub read_versions: Vec<String>,
    /// The patterns of the prefixes with which everybody may list.
    pub list: Vec<String>,
}

impl Policy {
    /// Parses the JSON of a policy for that bucket. The error says what is not supported.
    pub fn parse(bucket: &str, text: &str) -> Result<Self, String> {
        let document: Value = serde_json::from_str(text)
            .map_err(|error| format!("it is not valid JSON ({error})"))?;
        if document
            .get("Version")
            .is_some_and(|version| !VERSIONS.iter().any(|known| version == known))
        {
            return Err(format!("its Version must be {}", VERSIONS[0]));
        }
        let mut policy = Self {
            text: text.to_owned(),
            ..Self::default()
        };
        each(&document["Statement"])
            .iter()
            .try_for_each(|statement| policy.add(bucket, statement))?;
        if policy
            .read_versions
            .iter()
            .any(|pattern| !policy.read.contains(pattern))
        {
            return Err("s3:GetObjectVersion needs s3:GetObject on the same resource".to_owned());
        }
        Ok(policy)
    }

    /// The prefixes under which everybody may read all objects.
    pub fn prefixes(&self) -> impl Iterator<Item = &str> {
        self.read.iter().filter_map(|pattern| prefix_of(pattern))
    }

    /// Whether it may open any key that starts with `prefix`.
    pub fn touches(&self, prefix: &str) -> bool {
        self.read
            .iter()
            .any(|pattern| match pattern.split_once(['*', '?']) {
                Some((start, _)) => start.starts_with(prefix) || prefix.starts_with(start),
                None => pattern.starts_with(prefix),
            })
    }

    fn add(&mut self, bucket: &str, statement: &Value) -> Result<(), String> {
        let mut names = statement.as_object().ok_or("it has no statement")?.keys();
        if let Some(name) = names.find(|name| {
            ![
                "Sid",
                "Effect",
                "Principal",
                "Action",
                "Resource",
                "Condition",
            ]
            .contains(&name.as_str())
        }) {
            return Err(format!("the element {name} is not supported"));
        }
        let principal = &statement["Principal"];
        if statement["Effect"] != "Allow"
            || texts(principal.get("AWS").unwrap_or(principal)).ok() != Some(vec!["*"])
        {
            return Err("a statement must have the effect Allow and the principal *".to_owned());
        }
        for resource in texts(&statement["Resource"])? {
            let path = resource
                .strip_prefix("arn:aws:s3:::")
                .and_then(|path| path.strip_prefix(bucket));
            let path = path
                .filter(|path| path.is_empty() || path.starts_with('/'))
                .ok_or_else(|| format!("{resource:?} is not in this bucket"))?;
            for action in texts(&statement["Action"])? {
                self.allow(action, path.strip_prefix('/'), statement.get("Condition"))?;
            }
        }
        Ok(())
    }

    /// Adds an action on the objects that match `keys`, or else on the bucket.
    fn allow(
        &mut self,
        action: &str,
        keys: Option<&str>,
        condition: Option<&Value>,
    ) -> Result<(), String> {
        let unsupported =
            || "the only supported condition is one on s3:prefix, for s3:ListBucket".to_owned();
        let (allowed, patterns) = match (action.to_ascii_lowercase().as_str(), keys, condition) {
            ("s3:getobject", Some(keys), None) => (&mut self.read, vec![keys]),
            ("s3:getobjectversion", Some(keys), None) => (&mut self.read_versions, vec![keys]),
            ("s3:getobject" | "s3:getobjectversion", Some(_), Some(_)) => return Err(unsupported()),
            ("s3:listbucket", None, None) => (&mut self.list, vec!["*"]),
            ("s3:listbucket", None, Some(condition)) => (
                &mut self.list,
                listed_prefixes(condition).ok_or_else(unsupported)?,
            ),
            // As in S3, an action does not apply to the other kind of resource. Whoever may read
            // may ask for the location.
            (
                "s3:getobject" | "s3:getobjectversion" | "s3:listbucket" | "s3:getbucketlocation",
                ..,
            ) => return Ok(()),
            _ => return Err(format!("the action {action} is not supported")),
        };
        if patterns.iter().any(|pattern| pattern.contains("${")) {
            return Err("variables are not supported".to_owned());
        }
        allowed.extend(patterns.into_iter().map(str::to_owned));
        Ok(())
    }
}

/// Whether a text matches one of these patterns.
pub fn matches_any(patterns: &[impl AsRef<str>], text: &str) -> bool {
    patterns
        .iter()
        .any(|pattern| WildMatch::new(pattern.as_ref()).matches(text))
}

/// The prefix that a pattern such as `images/*` stands for; `None` for any other pattern.
pub fn prefix_of(pattern: &str) -> Option<&str> {
    pattern
        .strip_suffix('*')
        .filter(|prefix| !prefix.contains(['*', '?']))
}

/// The members of a list. A policy may write a list of one member as that member.
pub fn each(value: &Value) -> &[Value] {
    value
        .as_array()
        .map_or(std::slice::from_ref(value), Vec::as_slice)
}

/// The same for a list of texts.
pub fn texts(value: &Value) -> Result<Vec<&str>, String> {
    each(value)
        .iter()
        .map(|text| {
            text.as_str()
                .ok_or_else(|| format!("expected a text, but found {text}"))
        })
        .collect()
}

/// The patterns in a condition on `s3:prefix`; `None` for any other condition.
fn listed_prefixes(condition: &Value) -> Option<Vec<&str>> {
    let (operator, test) = only_member(condition)?;
    let (_, patterns) = only_member(test).filter(|(name, _)| *name == "s3:prefix")?;
    let patterns = texts(patterns).ok()?;
    let is_literal = !patterns.iter().any(|pattern| pattern.contains(['*', '?']));
    (operator == "StringLike" || operator == "StringEquals" && is_literal).then_some(patterns)
}

fn only_member(value: &Value) -> Option<(&str, &Value)> {
    value
        .as_object()
        .filter(|members| members.len() == 1)?
        .iter()
        .next()
        .map(|(name, value)| (name.as_str(), value))
}
