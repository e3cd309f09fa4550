//! The scope of an access key or a role: the short form of a policy, and the names of further
//! policies.
//!
//! Each permission stands for statements that allow, which the evaluator judges like any others:
//!
//! - `read,write` gives these rights on everything: all buckets, blobs outside buckets, and
//!   messages.
//! - `read,create:backups` gives these rights in the bucket `backups`.
//! - `delete:backups/locks/` gives this right on the objects in `backups` whose keys start with
//!   `locks/`.
//! - `admin:logs-*` gives this right in the buckets whose names start with `logs-`. A `*` alone
//!   stands for all buckets.
//! - `get,write:shop/img*` gives these rights on the objects whose keys start with `img`, but none
//!   on the bucket itself.
//!
//! `policy:NAME` adds a named policy. `limit:NAME` names one that must allow each request too, like
//! a permissions boundary at AWS.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::grant::identity::is_identity_name;
use crate::grant::policy::{
    Action, ActionKind, ActionSet, Condition, Effect, Pattern, Piece, Policy, Statement,
};
use crate::ids::NameError;
use crate::object::is_bucket_name;
use crate::text_serde;

/// The maximum number of permissions in a scope.
pub const MAX_PERMISSIONS: usize = 16;
/// The maximum total length of a scope's permissions, in bytes. A full ledger must fit into one
/// message.
pub const MAX_SCOPE: usize = 512;
const EXPECTED_SCOPE: &str = "a list of 1 to 16 permissions with at most 512 bytes in total";

/// A group of actions: see [`Action::right`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Right {
    /// Download, list and share. Includes [`Self::Get`], [`Self::GetTags`], [`Self::List`] and
    /// [`Self::Metrics`].
    Read,
    /// Upload, replace, change tags and ACLs, and continue or abort the uploads of others. Includes
    /// [`Self::Put`].
    Write,
    /// Upload, but not replace.
    Create,
    /// Delete.
    Delete,
    /// Read the node's metrics.
    Metrics,
    /// Change settings, and manage members and keys. Includes all other rights.
    Admin,
    /// Remove versions for good, in a bucket with versioning, and, with [`Self::Lock`], end legal
    /// holds.
    Destroy,
    /// Set retentions and legal holds.
    Lock,
    /// Download an object whose key is known.
    Get,
    /// List the keys and the versions of objects.
    List,
    /// Upload and replace. Includes [`Self::Create`].
    Put,
    /// Read the tags of an object.
    GetTags,
}

/// One or more rights, and the place where they apply.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Permission {
    /// One bit for each [`Right`].
    rights: u16,
    /// `None` for everything.
    within: Option<Place>,
}

/// Some buckets, or some objects in them.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Place {
    /// The name of a bucket, or the beginning of names followed by `*`.
    bucket: String,
    /// Empty, a prefix that ends in a slash, or any prefix followed by `*`.
    keys: String,
}

/// What a key or a role may do. As text, it has at most [`MAX_PERMISSIONS`] entries.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "Vec<String>", into = "Vec<String>")]
pub struct KeyScope {
    permissions: Vec<Permission>,
    policies: Vec<String>,
    limits: Vec<String>,
    /// The statements for which `permissions` stand.
    statements: Policy,
}

impl Right {
    /// Every right.
    pub const ALL: [Self; 12] = [
        Self::Read,
        Self::Write,
        Self::Create,
        Self::Delete,
        Self::Metrics,
        Self::Admin,
        Self::Destroy,
        Self::Lock,
        Self::Get,
        Self::List,
        Self::Put,
        Self::GetTags,
    ];

    /// Returns the right's name in JSON and on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Create => "create",
            Self::Delete => "delete",
            Self::Metrics => "metrics",
            Self::Admin => "admin",
            Self::Destroy => "destroy",
            Self::Lock => "lock",
            Self::Get => "get",
            Self::List => "list",
            Self::Put => "put",
            Self::GetTags => "get-tags",
        }
    }

    /// Returns whether this right is a kind of reading, which a link or a public bucket may allow
    /// too.
    pub fn is_reading(self) -> bool {
        matches!(self, Self::Read | Self::Get | Self::GetTags | Self::List)
    }

    /// Parses the name of a right, ignoring whitespace around it.
    fn parse(name: &str) -> Result<Self, NameError> {
        const EXPECTED: &str = "a right: read, get, get-tags, list, write, put, create, delete, \
                                destroy, lock, metrics or admin";
        Self::ALL
            .into_iter()
            .find(|right| right.name() == name.trim())
            .ok_or_else(|| NameError::new(name, EXPECTED))
    }

    /// Returns the next wider right, which includes this one; `None` for the admin right.
    fn wider(self) -> Option<Self> {
        match self {
            Self::Create => Some(Self::Put),
            Self::Put => Some(Self::Write),
            Self::Metrics | Self::Get | Self::GetTags | Self::List => Some(Self::Read),
            Self::Read | Self::Write | Self::Delete | Self::Destroy | Self::Lock => {
                Some(Self::Admin)
            }
            Self::Admin => None,
        }
    }

    fn bit(self) -> u16 {
        1 << self as u8
    }

    /// Returns whether this right's bit is set in `rights`.
    fn is_in(self, rights: u16) -> bool {
        rights & self.bit() != 0
    }
}

impl Place {
    /// Returns the pattern of the bucket's name, followed by `rest`.
    fn pattern(&self, rest: &[Piece]) -> Pattern {
        let name = match self.bucket.strip_suffix('*') {
            Some(prefix) => vec![Piece::Text(prefix.to_owned()), Piece::RestOfName],
            None => vec![Piece::Text(self.bucket.clone())],
        };
        Pattern::of_pieces([&name, rest].concat())
    }

    fn prefix(&self) -> &str {
        self.keys.strip_suffix('*').unwrap_or(&self.keys)
    }

    /// Checks that this place is well-formed, and that `rights` can be limited to it. The error
    /// describes what was expected instead.
    fn check(&self, rights: u16) -> Result<(), &'static str> {
        let is_bucket_valid = match self.bucket.strip_suffix('*') {
            // A prefix is valid if it is a bucket name, or if a few more letters make it one.
            Some(prefix) => is_bucket_name(prefix) || is_bucket_name(&format!("{prefix}aaa")),
            None => is_bucket_name(&self.bucket),
        };
        if !is_bucket_valid {
            return Err("a permission with a valid bucket name, such as read,write:photos");
        }

        if self.prefix().contains(char::is_control) || self.prefix().contains(['"', '\\', '*']) {
            return Err(
                "a permission with a literal prefix: inner wildcards, quotes, backslashes and \
                 control characters are not allowed",
            );
        }
        // Otherwise `images` would also cover `images-private/` by surprise.
        if !self.keys.is_empty() && !self.keys.ends_with(['/', '*']) {
            return Err("a permission whose prefix ends in a slash, such as read:shop/images/");
        }

        if Right::Metrics.is_in(rights) {
            return Err("a valid permission: the metrics right cannot be limited to a bucket");
        }
        if Right::Admin.is_in(rights) && !self.keys.is_empty() {
            return Err("a valid permission: the admin right cannot be limited to a prefix");
        }
        Ok(())
    }
}

impl Permission {
    /// Returns whether this permission has `right`, or a wider right that includes it.
    fn includes(&self, right: Right) -> bool {
        right.is_in(self.rights) || right.wider().is_some_and(|wider| self.includes(wider))
    }

    /// Returns the statements for which this permission stands. Without a place, one statement
    /// covers everything. Otherwise there are three: for the objects, for their listing, and for
    /// the bucket.
    fn statements(&self) -> Vec<Statement> {
        // Builds an `Allow` of those actions of this permission that `keep` accepts.
        let allow = |keep: &dyn Fn(Action) -> bool, resource, conditions| Statement {
            label: format!("the permission {self}"),
            effect: Effect::Allow,
            parties: Vec::new(),
            actions: ActionSet::filter(|action| self.includes(action.right()) && keep(action)),
            resources: vec![resource],
            excludes_resources: false,
            covers_node: self.within.is_none(),
            conditions,
        };
        let Some(place) = &self.within else {
            let everything = Pattern::of_pieces(vec![Piece::AnyText]);
            return vec![allow(&|_| true, everything, Vec::new())];
        };

        let objects = place.pattern(&[Piece::Text(format!("/{}", place.prefix())), Piece::AnyText]);
        let prefix_condition = vec![Condition::on_prefix(place.prefix())];
        // `keys` is empty for a whole bucket, ends in `*` for a pattern, and in `/` for a folder.
        let is_whole_bucket = place.keys.is_empty();
        let is_key_pattern = place.keys.ends_with('*');
        let on_object = |action: Action| action.kind() == ActionKind::Object;
        let on_bucket = |action: Action| {
            // Some clients create their bucket before every upload into their folder.
            let may_create = action == Action::CreateBucket && !is_key_pattern;
            action.kind() == ActionKind::Bucket && (is_whole_bucket || may_create)
        };
        let on_listing = |action: Action| {
            // A key that only writes objects, like MinIO's `writeonly`, must not see what others
            // upload.
            let may_see = !is_key_pattern || self.includes(Right::List);
            action.kind() == ActionKind::Listing && may_see
        };
        let bucket = place.pattern(&[]);
        vec![
            allow(&on_object, objects, Vec::new()),
            allow(&on_listing, bucket.clone(), prefix_condition),
            allow(&on_bucket, bucket, Vec::new()),
        ]
    }
}

impl KeyScope {
    /// Parses a list of permissions, which must not be empty.
    pub fn parse<T: AsRef<str>>(entries: impl IntoIterator<Item = T>) -> Result<Self, NameError> {
        let entries = Vec::from_iter(entries.into_iter().map(|entry| entry.as_ref().to_owned()));
        if entries.is_empty() {
            return Err(NameError::new("", EXPECTED_SCOPE));
        }
        Self::try_from(entries)
    }

    /// Parses the permissions in `may`, and adds the named `policies`.
    pub fn with_policies(may: &[String], policies: &[String]) -> Result<Self, NameError> {
        let named = policies.iter().map(|name| format!("policy:{name}"));
        Self::parse(may.iter().cloned().chain(named))
    }

    /// Returns the entries as text.
    pub fn entries(&self) -> Vec<String> {
        let permissions = self.permissions.iter().map(Permission::to_string);
        let policies = self.policies.iter().map(|name| format!("policy:{name}"));
        let limits = self.limits.iter().map(|name| format!("limit:{name}"));
        permissions.chain(policies).chain(limits).collect()
    }

    /// Returns the policy for which the permissions stand.
    pub fn short_form(&self) -> &Policy {
        &self.statements
    }

    /// Returns the names of the policies that add rights.
    pub fn policies(&self) -> &[String] {
        &self.policies
    }

    /// Returns the names of the policies that must allow each request too.
    pub fn limits(&self) -> &[String] {
        &self.limits
    }

    /// Returns the names of all policies and limits.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.policies.iter().chain(&self.limits)
    }

    /// Returns whether the scope has no permission, policy or limit. Clients cannot create such a
    /// scope, because [`Self::parse`] refuses it.
    pub fn is_empty(&self) -> bool {
        self.permissions.is_empty() && self.names().next().is_none()
    }

    /// Returns whether the scope allows nothing but reading the metrics.
    pub fn is_only_for_metrics(&self) -> bool {
        let mut permissions = self.permissions.iter();
        self.policies.is_empty() && permissions.all(|it| it.rights == Right::Metrics.bit())
    }
}

impl From<KeyScope> for Vec<String> {
    fn from(scope: KeyScope) -> Self {
        scope.entries()
    }
}

impl TryFrom<Vec<String>> for KeyScope {
    type Error = NameError;

    /// Parses entries that are `policy:NAME`, `limit:NAME` or a permission. Fails if they are too
    /// many or too long.
    fn try_from(entries: Vec<String>) -> Result<Self, NameError> {
        let mut scope = Self::default();
        for entry in &entries {
            match entry.split_once(':') {
                Some(("policy" | "limit", name)) if !is_identity_name(name) => {
                    return Err(NameError::new(name, "the name of a policy"));
                }
                Some(("policy", name)) => scope.policies.push(name.to_owned()),
                Some(("limit", name)) => scope.limits.push(name.to_owned()),
                Some(_) | None => scope.permissions.push(entry.parse()?),
            }
        }
        let total_length: usize = scope.entries().iter().map(String::len).sum();
        if entries.len() > MAX_PERMISSIONS || total_length > MAX_SCOPE {
            return Err(NameError::new(&entries.join(" "), EXPECTED_SCOPE));
        }
        let statements = scope.permissions.iter().flat_map(Permission::statements);
        scope.statements = Policy::of_statements(statements.collect());
        Ok(scope)
    }
}

impl FromStr for Permission {
    type Err = NameError;

    /// Parses `RIGHT[,RIGHT...][:BUCKET[/PREFIX]]`.
    fn from_str(text: &str) -> Result<Self, NameError> {
        let (right_names, location) = match text.split_once(':') {
            Some((right_names, location)) => (right_names, Some(location)),
            None => (text, None),
        };

        let mut rights = 0;
        for name in right_names.split(',') {
            rights |= Right::parse(name)?.bit();
        }

        let mut within = None;
        if let Some(location) = location {
            let (bucket, keys) = location.split_once('/').unwrap_or((location, ""));
            let place = Place {
                bucket: bucket.to_owned(),
                keys: keys.to_owned(),
            };
            place
                .check(rights)
                .map_err(|expected| NameError::new(text, expected))?;
            within = Some(place);
        }
        Ok(Self { rights, within })
    }
}

impl fmt::Display for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = Right::ALL
            .into_iter()
            .filter(|right| right.is_in(self.rights))
            .map(Right::name)
            .collect();
        f.write_str(&names.join(","))?;
        match &self.within {
            None => Ok(()),
            Some(Place { bucket, keys }) if keys.is_empty() => write!(f, ":{bucket}"),
            Some(Place { bucket, keys }) => write!(f, ":{bucket}/{keys}"),
        }
    }
}

text_serde!(Permission);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bucket::BucketConfig;
    use crate::grant::policy::{Query, Requester, Target, Truth, decide};

    fn verdict(may: &[&str], action: Action, target: Target<'_>) -> Truth {
        let scope = KeyScope::parse(may).unwrap();
        let requester = Requester {
            name: Some("key".to_owned()),
            policies: vec![("", scope.short_form())],
            ..Requester::default()
        };
        let query = Query {
            action,
            target,
            bucket: &BucketConfig::default(),
            acl: None,
            circumstances: None,
        };
        decide(&query, &requester).allowed
    }

    #[test]
    fn a_right_includes_only_the_narrower_rights() {
        let allowed = |text| {
            let has = |right: &Right| {
                let action = *Action::ALL.iter().find(|it| it.right() == *right).unwrap();
                verdict(&[text], action, Target::within(action, "box", Some(""))) == Truth::Yes
            };
            Vec::from_iter(Right::ALL.into_iter().filter(has).map(Right::name)).join(",")
        };
        assert_eq!(
            ["read", "write", "create", "delete", "metrics"].map(allowed),
            [
                "read,metrics,get,list,get-tags",
                "write,create,put",
                "create",
                "delete",
                "metrics"
            ]
        );
        assert_eq!(
            allowed("admin"),
            "read,write,create,delete,metrics,admin,destroy,lock,get,list,put,get-tags"
        );
        assert_eq!(["get", "put"].map(allowed), ["get", "create,put"]);
        assert_eq!(allowed("admin:photos"), "");
    }

    #[test]
    fn each_permission_applies_only_in_its_own_bucket_and_prefix() {
        let may = ["read,create:backups", "delete:backups/locks/"];
        let of = |action, bucket, key| verdict(&may, action, Target::Object(bucket, key));
        assert_eq!(of(Action::CreateObject, "backups", "data/1"), Truth::Yes);
        assert_eq!(of(Action::DeleteObject, "backups", "locks/1"), Truth::Yes);
        for (bucket, key) in [
            ("backups", "data/1"),
            ("backups", "locks"),
            ("backups", ""),
            ("backups-2", "locks/1"),
        ] {
            assert_eq!(of(Action::DeleteObject, bucket, key), Truth::No, "{key}");
        }
        let within = |action, bucket| verdict(&may, action, Target::within(action, bucket, None));
        assert_eq!(within(Action::DeleteObject, "backups"), Truth::Maybe);
        assert_eq!(within(Action::GetObject, "backup"), Truth::No);
    }

    #[test]
    fn a_star_covers_several_buckets_or_only_objects_but_never_the_node() {
        let may = ["admin:logs-*", "write,delete:*/img*"];
        let allows = |action, target| verdict(&may, action, target) == Truth::Yes;
        assert!(allows(Action::Admin, Target::Bucket("logs-a")));
        assert!(allows(Action::CreateBucket, Target::Bucket("logs-a")));
        assert!(!allows(Action::ReadNode, Target::Node) && !allows(Action::Admin, Target::Node));
        assert!(allows(Action::PutObject, Target::Object("shop", "img1")));
        assert!(!allows(Action::PutObject, Target::Object("shop", "im")));
        assert!(!allows(Action::PutObject, Target::Object("shop", "a/img")));
        assert!(!allows(Action::CreateBucket, Target::Bucket("shop")));
        assert!(!allows(Action::DeleteBucket, Target::Bucket("shop")));
    }

    #[test]
    fn a_permission_reads_back_and_a_doubtful_one_is_refused() {
        for text in ["admin", "read,write:photos", "delete:backups/a b:c/"] {
            assert_eq!(text.parse::<Permission>().unwrap().to_string(), text);
        }
        for text in [
            "",
            "read,fly",
            "read:",
            "read:/a",
            "read:Photos",
            "read:photos/*/a/",
            "metrics:photos",
            "admin:photos/a/",
            "read:photos/a",
        ] {
            assert!(text.parse::<Permission>().is_err(), "{text}");
        }
        assert!(
            KeyScope::parse([""; 0]).is_err()
                && KeyScope::parse(["read"; MAX_PERMISSIONS + 1]).is_err()
        );
        assert!(KeyScope::parse([format!("read:photos/{}/", "a".repeat(MAX_SCOPE))]).is_err());
    }
}
