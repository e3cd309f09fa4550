//! Bucket policies, as far as they let everybody read or list. Any other policy is refused.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use wildmatch::WildMatch;

/// The versions of the policy language.
const VERSIONS: [&str; 2] = ["2012-10-17", "2008-10-17"];
/// The supported elements of a statement.
const ELEMENTS: [&str; 6] = [
    "Sid",
    "Effect",
    "Principal",
    "Action",
    "Resource",
    "Condition",
];

/// A bucket policy. In its patterns, `*` stands for any text, and `?` for any character.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Policy {
    /// The policy as the client sent it.
    pub text: String,
    /// The patterns of the keys that everybody may read.
    pub read: Vec<String>,
    /// The patterns in `read` for which everybody may also read earlier versions.
    pub read_versions: Vec<String>,
    /// The patterns of the prefixes with which everybody may list.
    pub list: Vec<String>,
}

impl Policy {
    /// Parses the JSON of a policy for `bucket`. The error says what is not supported.
    pub fn parse(bucket: &str, text: &str) -> Result<Self, String> {
        let document: Value = serde_json::from_str(text)
            .map_err(|error| format!("it is not valid JSON ({error})"))?;
        if let Some(version) = document.get("Version")
            && !VERSIONS.iter().any(|known| version == known)
        {
            return Err(format!("its Version must be {}", VERSIONS[0]));
        }

        let mut policy = Self {
            text: text.to_owned(),
            ..Self::default()
        };
        for statement in each(&document["Statement"]) {
            policy.add_statement(bucket, statement)?;
        }

        for pattern in &policy.read_versions {
            if !policy.read.contains(pattern) {
                return Err(
                    "s3:GetObjectVersion needs s3:GetObject on the same resource".to_owned(),
                );
            }
        }
        Ok(policy)
    }

    /// Returns the prefixes under which everybody may read all objects.
    pub fn prefixes(&self) -> impl Iterator<Item = &str> {
        self.read.iter().filter_map(|pattern| prefix_of(pattern))
    }

    /// Returns whether this policy may let everybody read some key that starts with `prefix`.
    pub fn touches(&self, prefix: &str) -> bool {
        self.read.iter().any(|pattern| {
            let Some((before_wildcard, _)) = pattern.split_once(['*', '?']) else {
                return pattern.starts_with(prefix);
            };
            before_wildcard.starts_with(prefix) || prefix.starts_with(before_wildcard)
        })
    }

    /// Adds what one statement allows. Fails unless the statement allows everybody something in
    /// `bucket`.
    fn add_statement(&mut self, bucket: &str, statement: &Value) -> Result<(), String> {
        let elements = statement.as_object().ok_or("it has no statement")?;
        for name in elements.keys() {
            if !ELEMENTS.contains(&name.as_str()) {
                return Err(format!("the element {name} is not supported"));
            }
        }

        // The principal is written either as `"*"` or as `{"AWS": "*"}`.
        let principal = &statement["Principal"];
        let principal = principal.get("AWS").unwrap_or(principal);
        let is_for_everybody = texts(principal).is_ok_and(|names| names == ["*"]);
        if statement["Effect"] != "Allow" || !is_for_everybody {
            return Err("a statement must have the effect Allow and the principal *".to_owned());
        }

        for resource in texts(&statement["Resource"])? {
            let keys = key_pattern(resource, bucket)?;
            for action in texts(&statement["Action"])? {
                self.allow(action, keys, statement.get("Condition"))?;
            }
        }
        Ok(())
    }

    /// Allows everybody `action` on the objects that match the pattern `keys`, or on the bucket
    /// itself if `keys` is `None`.
    fn allow(
        &mut self,
        action: &str,
        keys: Option<&str>,
        condition: Option<&Value>,
    ) -> Result<(), String> {
        const UNSUPPORTED_CONDITION: &str =
            "the only supported condition is one on s3:prefix, for s3:ListBucket";

        match (action.to_ascii_lowercase().as_str(), keys) {
            ("s3:getobject" | "s3:getobjectversion", Some(_)) if condition.is_some() => {
                Err(UNSUPPORTED_CONDITION.to_owned())
            }
            ("s3:getobject", Some(keys)) => add_patterns(&mut self.read, &[keys]),
            ("s3:getobjectversion", Some(keys)) => add_patterns(&mut self.read_versions, &[keys]),
            ("s3:listbucket", None) => {
                let prefixes = match condition {
                    Some(condition) => listed_prefixes(condition).ok_or(UNSUPPORTED_CONDITION)?,
                    None => vec!["*"],
                };
                add_patterns(&mut self.list, &prefixes)
            }
            // As in S3, an action has no effect on the other kind of resource.
            ("s3:getobject" | "s3:getobjectversion", None) | ("s3:listbucket", Some(_)) => Ok(()),
            // Whoever may read may already ask for the location.
            ("s3:getbucketlocation", _) => Ok(()),
            _ => Err(format!("the action {action} is not supported")),
        }
    }
}

/// Returns the pattern of keys in the ARN `resource`, or `None` if the ARN names `bucket` itself.
/// Fails if the resource is not in `bucket`.
fn key_pattern<'a>(resource: &'a str, bucket: &str) -> Result<Option<&'a str>, String> {
    let after_bucket = resource
        .strip_prefix("arn:aws:s3:::")
        .and_then(|path| path.strip_prefix(bucket));
    match after_bucket {
        Some("") => Ok(None),
        Some(path) if path.starts_with('/') => Ok(path.strip_prefix('/')),
        _ => Err(format!("{resource:?} is not in this bucket")),
    }
}

/// Appends `patterns` to `allowed`. Fails if a pattern contains a policy variable.
fn add_patterns(allowed: &mut Vec<String>, patterns: &[&str]) -> Result<(), String> {
    if patterns.iter().any(|pattern| pattern.contains("${")) {
        return Err("variables are not supported".to_owned());
    }
    allowed.extend(patterns.iter().copied().map(str::to_owned));
    Ok(())
}

/// Returns whether `text` matches one of the wildcard `patterns`.
pub fn matches_any(patterns: &[impl AsRef<str>], text: &str) -> bool {
    patterns
        .iter()
        .any(|pattern| WildMatch::new(pattern.as_ref()).matches(text))
}

/// Returns the prefix that a pattern such as `images/*` stands for; `None` for any other pattern.
pub fn prefix_of(pattern: &str) -> Option<&str> {
    pattern
        .strip_suffix('*')
        .filter(|prefix| !prefix.contains(['*', '?']))
}

/// Returns the elements of a list in a policy. A list of one element may be written as that element
/// alone.
pub fn each(value: &Value) -> &[Value] {
    match value.as_array() {
        Some(elements) => elements,
        None => std::slice::from_ref(value),
    }
}

/// Returns the strings of a list in a policy, which may also be written as a single string. Fails
/// if an element is not a string.
pub fn texts(value: &Value) -> Result<Vec<&str>, String> {
    each(value)
        .iter()
        .map(|text| {
            text.as_str()
                .ok_or_else(|| format!("expected a text, but found {text}"))
        })
        .collect()
}

/// Returns the patterns in a condition such as `{"StringLike": {"s3:prefix": ["img/*"]}}`; `None`
/// for any other kind of condition.
fn listed_prefixes(condition: &Value) -> Option<Vec<&str>> {
    let (operator, operands) = only_member(condition)?;
    let (name, values) = only_member(operands)?;
    if name != "s3:prefix" {
        return None;
    }

    let patterns = texts(values).ok()?;
    let has_wildcards = patterns.iter().any(|pattern| pattern.contains(['*', '?']));
    match operator {
        "StringLike" => Some(patterns),
        // `StringEquals` takes `*` and `?` literally, which a stored pattern cannot express.
        "StringEquals" if !has_wildcards => Some(patterns),
        _ => None,
    }
}

/// Returns the name and the value of a JSON object's member, if it has exactly one.
fn only_member(value: &Value) -> Option<(&str, &Value)> {
    let members = value.as_object()?;
    if members.len() != 1 {
        return None;
    }
    let (name, member) = members.iter().next()?;
    Some((name, member))
}
