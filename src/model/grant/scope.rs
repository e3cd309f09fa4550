//! The scope of an access key: which rights the key has, and in which buckets.
//!
//! A scope is a list of permissions. A request is allowed if any permission allows it; there are no
//! deny rules.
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

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::ids::NameError;
use crate::object::is_bucket_name;
use crate::text_serde;

/// The maximum number of permissions in a scope.
pub const MAX_PERMISSIONS: usize = 16;
/// The maximum total length of a scope's permissions, in bytes. A full ledger must fit into one
/// message.
pub const MAX_SCOPE: usize = 512;

/// A kind of action that a key may be allowed to perform.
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
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Permission {
    /// One bit for each [`Right`].
    rights: u16,
    /// `None` for everything.
    within: Option<Place>,
}

/// Some buckets, or some objects in them.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    /// The name of a bucket, or the beginning of names followed by `*`.
    bucket: String,
    /// Empty, a prefix that ends in a slash, or any prefix followed by `*`.
    keys: String,
}

/// The permissions of a key: between 1 and [`MAX_PERMISSIONS`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "Vec<Permission>")]
pub struct KeyScope(Vec<Permission>);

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
    /// Returns whether the bucket called `name` matches this place.
    fn has_bucket(&self, name: &str) -> bool {
        match self.bucket.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix),
            None => self.bucket == name,
        }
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
}

impl KeyScope {
    /// Parses a list of permissions.
    pub fn parse<T: AsRef<str>>(
        permissions: impl IntoIterator<Item = T>,
    ) -> Result<Self, NameError> {
        let mut parsed: Vec<Permission> = Vec::new();
        for text in permissions {
            parsed.push(text.as_ref().parse()?);
        }
        Self::try_from(parsed)
    }

    /// Returns the permissions.
    pub fn permissions(&self) -> &[Permission] {
        &self.0
    }

    /// Returns the buckets that the permissions name. A name may end in `*`.
    pub fn buckets(&self) -> BTreeSet<&str> {
        self.0
            .iter()
            .filter_map(|permission| permission.within.as_ref())
            .map(|place| place.bucket.as_str())
            .collect()
    }

    /// Returns whether the scope has the right on everything.
    pub fn allows_everywhere(&self, right: Right) -> bool {
        self.places(right).any(|place| place.is_none())
    }

    /// Returns whether the scope has the right on the object `key`, and so on every object whose
    /// key starts with `key`.
    pub fn allows(&self, right: Right, bucket: &str, key: &str) -> bool {
        self.allows_in(right, bucket, |place| key.starts_with(place.prefix()))
    }

    /// Returns whether the scope has the right on at least some keys of the bucket.
    pub fn allows_part_of(&self, right: Right, bucket: &str) -> bool {
        self.allows_in(right, bucket, |_| true)
    }

    /// Returns whether the scope has the right on a whole bucket, with its settings.
    pub fn allows_bucket(&self, right: Right, bucket: &str) -> bool {
        self.allows_in(right, bucket, |place| place.keys.is_empty())
    }

    /// Returns whether the scope allows creating the bucket.
    pub fn allows_creating(&self, bucket: &str) -> bool {
        self.allows_in(Right::Create, bucket, |place| !place.keys.ends_with('*'))
    }

    /// Returns whether the scope has the right in at least one place.
    pub fn allows_anywhere(&self, right: Right) -> bool {
        self.places(right).next().is_some()
    }

    /// Returns whether the scope has `right` everywhere, or at a place in `bucket` for which
    /// `has_keys` returns true.
    fn allows_in(&self, right: Right, bucket: &str, has_keys: impl Fn(&Place) -> bool) -> bool {
        self.places(right).any(|place| match place {
            Some(place) => place.has_bucket(bucket) && has_keys(place),
            None => true,
        })
    }

    /// Returns the places where the scope has `right`. `None` stands for everywhere.
    fn places(&self, right: Right) -> impl Iterator<Item = Option<&Place>> {
        self.0
            .iter()
            .filter(move |permission| permission.includes(right))
            .map(|permission| permission.within.as_ref())
    }
}

impl TryFrom<Vec<Permission>> for KeyScope {
    type Error = NameError;

    fn try_from(permissions: Vec<Permission>) -> Result<Self, NameError> {
        let texts: Vec<String> = permissions.iter().map(Permission::to_string).collect();
        let total_length: usize = texts.iter().map(String::len).sum();
        if texts.is_empty() || texts.len() > MAX_PERMISSIONS || total_length > MAX_SCOPE {
            return Err(NameError::new(
                &texts.join(" "),
                "a list of 1 to 16 permissions with at most 512 bytes in total",
            ));
        }
        Ok(Self(permissions))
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

    #[test]
    fn a_right_includes_only_the_narrower_rights() {
        let allowed = |text| {
            let scope = KeyScope::parse([text]).unwrap();
            Vec::from_iter(
                Right::ALL
                    .into_iter()
                    .filter(|right| scope.allows_everywhere(*right))
                    .map(Right::name),
            )
            .join(",")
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
        let scope = KeyScope::parse(["read,create:backups", "delete:backups/locks/"]).unwrap();
        assert!(
            scope.allows(Right::Create, "backups", "data/1")
                && scope.allows(Right::Delete, "backups", "locks/1")
        );
        for (bucket, key) in [
            ("backups", "data/1"),
            ("backups", "locks"),
            ("backups", ""),
            ("backups-2", "locks/1"),
        ] {
            assert!(!scope.allows(Right::Delete, bucket, key), "{bucket}/{key}");
        }
        assert!(
            scope.allows_part_of(Right::Delete, "backups")
                && !scope.allows_part_of(Right::Read, "backup")
        );
    }

    #[test]
    fn a_star_covers_several_buckets_or_only_objects_but_never_the_node() {
        let scope = KeyScope::parse(["admin:logs-*", "write,delete:*/img*"]).unwrap();
        assert!(
            scope.allows_bucket(Right::Admin, "logs-a")
                && scope.allows_creating("logs-a")
                && !scope.allows_everywhere(Right::Read)
        );
        assert!(
            scope.allows(Right::Write, "shop", "img1") && !scope.allows(Right::Write, "shop", "im")
        );
        assert!(
            !scope.allows_creating("shop")
                && !KeyScope::parse(["delete:shop/*"])
                    .unwrap()
                    .allows_bucket(Right::Delete, "shop")
        );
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
