//! Maps MinIO's IAM policies to the permissions of a key. They never allow more than the policies
//! do.
//!
//! 1. What may take a right away makes the whole policy unusable: a `Deny`, a condition, or an
//!    unknown element.
//! 2. What only adds a right that no permission can say is left out, and named.
//!
//! `tests/s3/switch.py` compares the result with what MinIO itself allows.

use std::collections::{BTreeMap, BTreeSet};

use gossip_cdn_model::bucket::policy::{each, matches_any, prefix_of, texts};
use gossip_cdn_model::grant::scope::Permission;
use serde_json::Value;

/// The rights on objects, each with the actions that it needs.
const ON_OBJECTS: [(&str, &[&str]); 7] = [
    ("get", &["s3:GetObject"]),
    ("get-tags", &["s3:GetObjectTagging"]),
    ("put", &["s3:PutObject"]),
    (
        "write",
        &[
            "s3:PutObject",
            "s3:PutObjectTagging",
            "s3:DeleteObjectTagging",
            "s3:AbortMultipartUpload",
        ],
    ),
    ("delete", &["s3:DeleteObject"]),
    // Unlike Amazon S3, MinIO does not ask for s3:DeleteObjectVersion.
    ("destroy", &["s3:DeleteObject"]),
    ("lock", &["s3:PutObjectRetention", "s3:PutObjectLegalHold"]),
];
/// The actions that the right `put` includes, for a key's own uploads.
const OF_UPLOADS: [&str; 2] = ["s3:PutObject", "s3:AbortMultipartUpload"];
const LIST: &str = "list";
/// This right and [`ADMIN`] apply to a whole bucket, and not to a prefix.
const MAKE_BUCKET: &str = "create";
const ADMIN: &str = "admin";
/// The actions that the rights above stand for or include, separated by spaces.
const MAPPED: &str = "GetObject GetObjectVersion GetObjectTagging GetObjectVersionTagging \
                      GetObjectAttributes GetObjectRetention GetObjectLegalHold PutObject \
                      PutObjectTagging DeleteObjectTagging PutObjectRetention PutObjectLegalHold \
                      AbortMultipartUpload ListMultipartUploadParts ListBucketMultipartUploads \
                      DeleteObject DeleteObjectVersion ListBucket ListBucketVersions \
                      ListAllMyBuckets HeadBucket CreateBucket GetBucketLocation \
                      GetBucketVersioning GetBucketObjectLockConfiguration";

/// The rights that a set of policies grants.
#[derive(Debug, Default)]
pub(super) struct Rights {
    grants: BTreeSet<Grant>,
    /// Descriptions of what the policies also allow, but no permission can express.
    pub(super) unmapped: BTreeSet<String>,
}

/// One right in one place.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Grant {
    /// A name, which may end in `*`.
    bucket: String,
    prefix: String,
    right: &'static str,
}

impl Grant {
    fn covers(&self, other: &Self) -> bool {
        self.common(other).as_ref() == Some(other)
    }

    /// Returns the intersection of two grants, or `None` if they do not overlap.
    fn common(&self, other: &Self) -> Option<Self> {
        // In each field, one grant must include the other, and the narrower value is the result.
        let bucket = if matches_any(&[&self.bucket], &other.bucket) {
            &other.bucket
        } else if matches_any(&[&other.bucket], &self.bucket) {
            &self.bucket
        } else {
            return None;
        };
        let prefix = if other.prefix.starts_with(&self.prefix) {
            &other.prefix
        } else if self.prefix.starts_with(&other.prefix) {
            &self.prefix
        } else {
            return None;
        };
        // The admin right includes every other right.
        let right = if self.right == ADMIN || self.right == other.right {
            other.right
        } else if other.right == ADMIN {
            self.right
        } else {
            return None;
        };
        Some(Self {
            bucket: bucket.clone(),
            prefix: prefix.clone(),
            right,
        })
    }

    /// Returns the part of a permission that says where this grant applies, such as `shop/img/*`.
    fn place(&self) -> String {
        if [ADMIN, MAKE_BUCKET].contains(&self.right) {
            self.bucket.clone()
        } else {
            format!("{}/{}*", self.bucket, self.prefix)
        }
    }
}

impl Rights {
    /// Returns all rights in all buckets.
    pub(super) fn all() -> Self {
        let mut rights = Self::default();
        rights.grant(ADMIN, "*", "*");
        rights
    }

    /// Adds the rights that `policy` grants to `user`. If the policy is unusable, the error is the
    /// end of a sentence about it, such as "has a Deny".
    ///
    /// A policy is unusable if anything in it may take a right away. Actions that have no
    /// equivalent among our rights are only recorded in `unmapped`.
    pub(super) fn add(&mut self, policy: &Value, user: &str) -> Result<(), String> {
        let policy = policy.to_string().replace("${aws:username}", user);
        let policy: Value = serde_json::from_str(&policy).map_err(|_| "cannot be read")?;

        for statement in each(&policy["Statement"]) {
            let elements = statement.as_object().ok_or("is missing or empty")?;
            let known_elements = ["Sid", "Effect", "Action", "Resource", "Condition"];
            for name in elements.keys() {
                if !known_elements.contains(&name.as_str()) {
                    return Err(format!("has the element {name}"));
                }
            }
            if statement["Effect"] != "Allow" {
                return Err("has a Deny".to_owned());
            }
            if statement.get("Condition").is_some() {
                return Err("has a condition".to_owned());
            }

            let actions = texts(&statement["Action"])?;
            for action in &actions {
                let has_equivalent = action.strip_prefix("s3:").is_some_and(|name| {
                    name == "*" || MAPPED.split(' ').any(|known| known == name)
                });
                if !has_equivalent {
                    self.unmapped
                        .insert(format!("MinIO's action {action}, or part of it"));
                }
            }

            let Some(resources) = statement.get("Resource") else {
                continue;
            };
            for arn in texts(resources)? {
                let resource = arn.strip_prefix("arn:aws:s3:::").unwrap_or(arn);
                self.allow(&actions, resource);
            }
        }
        Ok(())
    }

    /// Adds the rights that a statement grants by allowing `actions` on `resource`, which has the
    /// form `BUCKET` or `BUCKET/KEYS`.
    fn allow(&mut self, actions: &[&str], resource: &str) {
        let allows = |action: &&str| matches_any(actions, action);
        let (bucket, keys) = match resource.split_once('/') {
            Some((bucket, keys)) => (bucket, Some(keys)),
            // A pattern such as `shop*` matches all objects of its buckets too.
            None => (resource, resource.ends_with('*').then_some("*")),
        };

        // Unlike Amazon S3, MinIO lets `BUCKET/*` match the bucket itself.
        let is_whole_bucket = keys.is_none_or(|keys| keys == "*");
        if is_whole_bucket && allows(&"s3:ListBucket") {
            self.grant(LIST, bucket, "*");
        }
        if is_whole_bucket && allows(&"s3:CreateBucket") {
            self.grant(MAKE_BUCKET, bucket, "*");
        }

        let Some(keys) = keys else { return };
        if is_whole_bucket && actions.iter().any(|action| ["*", "s3:*"].contains(action)) {
            self.grant(ADMIN, bucket, keys);
        }
        // A right on objects is granted only if all its actions are allowed. Otherwise an allowed
        // action is reported as lost, unless the right `put` includes it.
        for (right, needed) in ON_OBJECTS {
            if needed.iter().all(allows) {
                self.grant(right, bucket, keys);
            } else if let Some(action) = needed
                .iter()
                .find(|action| allows(action) && !OF_UPLOADS.contains(action))
            {
                self.unmapped.insert(format!(
                    "{action}, because the right {right} needs all of {}",
                    needed.join(", ")
                ));
            }
        }
    }

    /// Grants `right` on the keys in `bucket` that match the pattern `keys`. If no permission can
    /// express that pattern, records it as unmapped instead.
    fn grant(&mut self, right: &'static str, bucket: &str, keys: &str) {
        let has_policy_variable = keys.contains("${");
        if !has_policy_variable && let Some(prefix) = prefix_of(keys) {
            let grant = Grant {
                bucket: bucket.to_owned(),
                prefix: prefix.to_owned(),
                right,
            };
            let permission = format!("{right}:{}", grant.place());
            if permission.parse::<Permission>().is_ok() {
                self.grants.insert(grant);
                return;
            }
        }
        self.unmapped.insert(format!(
            "its rights on {bucket}/{keys}, which is not a prefix followed by *"
        ));
    }

    /// Returns the intersection of these rights and `other`.
    pub(super) fn within(self, other: &Self) -> Self {
        let grants = self
            .grants
            .iter()
            .flat_map(|own| other.grants.iter().filter_map(|theirs| own.common(theirs)))
            .collect();
        Self { grants, ..self }
    }

    /// Returns whether these rights allow anything in `bucket`.
    pub(super) fn apply_to(&self, bucket: &str) -> bool {
        self.grants
            .iter()
            .any(|grant| matches_any(&[&grant.bucket], bucket))
    }

    /// Returns these rights as a minimal list of permissions, such as `get,put:shop/*`.
    pub(super) fn permissions(&self) -> Vec<String> {
        let mut by_place: BTreeMap<String, Vec<&str>> = BTreeMap::new();
        for grant in &self.grants {
            let another_grant_covers = |wanted: &Grant| {
                self.grants
                    .iter()
                    .any(|other| other != grant && other.covers(wanted))
            };
            let is_redundant = another_grant_covers(grant);
            if is_redundant {
                continue;
            }
            // Our right `create` also allows uploads, so leave it out unless those are allowed.
            if grant.right == MAKE_BUCKET {
                let uploads = Grant {
                    right: "put",
                    ..grant.clone()
                };
                if !another_grant_covers(&uploads) {
                    continue;
                }
            }
            by_place.entry(grant.place()).or_default().push(grant.right);
        }
        by_place
            .into_iter()
            .map(|(place, rights)| format!("{}:{place}", rights.join(",")))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn rights(action: &str, resource: &str) -> Rights {
        let mut rights = Rights::default();
        let policy = json!({
            "Statement": [{
                "Effect": "Allow",
                "Action": action,
                "Resource": format!("arn:aws:s3:::{resource}"),
            }],
        });
        rights.add(&policy, "ann").unwrap();
        rights
    }

    #[test]
    fn what_no_permission_can_say_is_left_out() {
        for (action, resource, expected) in [
            ("s3:*", "*", "admin:*"),
            ("s3:*", "shop", "list:shop/*"),
            ("s3:PutObject", "shop/*", "put:shop/*"),
            ("s3:PutObjectTagging", "shop/*", ""),
            ("s3:GetObject", "home/${aws:username}/*", "get:home/ann/*"),
            ("s3:GetObject", "home/${jwt:sub}/*", ""),
            ("s3:GetObject", "shop/*.jpg", ""),
            ("s3:GetObject", "shop/one", ""),
            ("s3:GetObject", "s?op/*", ""),
        ] {
            let rights = rights(action, resource);
            assert_eq!(
                (
                    rights.permissions().join(" ").as_str(),
                    rights.unmapped.is_empty()
                ),
                (expected, !expected.is_empty())
            );
        }
    }

    #[test]
    fn a_service_account_gets_only_what_its_user_has_too() {
        assert_eq!(
            rights("s3:GetObject", "*/img/*")
                .within(&rights("s3:*", "logs-*"))
                .permissions(),
            ["get:logs-*/img/*"]
        );
        assert!(
            rights("s3:*", "logs/*")
                .within(&rights("s3:*", "logs-*"))
                .permissions()
                .is_empty()
        );
    }
}
