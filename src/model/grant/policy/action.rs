//! Actions: what a request does, as a policy names it.

use std::fmt;
use std::str::FromStr;

use wildmatch::WildMatch;

use crate::grant::scope::Right;

/// What an action applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ActionKind {
    /// An object.
    Object,
    /// The keys of a bucket under a prefix. A policy names the bucket, and tests `s3:prefix`.
    Listing,
    /// A bucket, or else the whole node.
    Bucket,
    /// The whole node.
    Node,
}

/// Declares each action with its service, its kind, and the least right that includes it.
macro_rules! actions {
    ($($(#[$doc:meta])* $service:ident:$name:ident on $kind:ident by $right:ident;)*) => {
        /// Something that a policy can allow or deny. Those of `s3` mean what they do at AWS.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Action {
            $(
                #[doc = concat!("`", stringify!($service), ":", stringify!($name), "`.")]
                $(#[$doc])*
                $name,
            )*
        }

        impl Action {
            /// Every action, in the order of their declaration.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// Returns the name in a policy, such as `s3:GetObject`.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$name => concat!(stringify!($service), ":", stringify!($name)),)*
                }
            }

            /// Returns what this action applies to.
            pub fn kind(self) -> ActionKind {
                match self {
                    $(Self::$name => ActionKind::$kind,)*
                }
            }

            /// Returns the least right of the short form that includes this action.
            pub fn right(self) -> Right {
                match self {
                    $(Self::$name => Right::$right,)*
                }
            }
        }
    };
}

actions! {
    s3:GetObject on Object by Get;
    s3:GetObjectVersion on Object by Get;
    s3:GetObjectAcl on Object by Get;
    s3:GetObjectAttributes on Object by Get;
    s3:GetObjectLegalHold on Object by Get;
    s3:GetObjectRetention on Object by Get;
    s3:GetObjectTagging on Object by GetTags;
    /// Creating a shared link.
    gossip:Share on Object by Read;
    /// Uploading under a key that is free.
    gossip:CreateObject on Object by Create;
    /// Aborting a multipart upload that the same key has begun.
    gossip:AbortOwnUpload on Object by Create;
    s3:ListMultipartUploadParts on Object by Create;
    s3:PutObject on Object by Put;
    s3:AbortMultipartUpload on Object by Write;
    s3:PutObjectAcl on Object by Write;
    s3:PutObjectTagging on Object by Write;
    s3:DeleteObjectTagging on Object by Write;
    s3:DeleteObject on Object by Delete;
    s3:DeleteObjectVersion on Object by Destroy;
    s3:PutObjectLegalHold on Object by Lock;
    s3:PutObjectRetention on Object by Lock;
    s3:BypassGovernanceRetention on Object by Admin;

    s3:ListBucket on Listing by List;
    s3:ListBucketVersions on Listing by List;
    s3:ListBucketMultipartUploads on Listing by Create;

    s3:ListAllMyBuckets on Bucket by Read;
    s3:HeadBucket on Bucket by Read;
    s3:CreateBucket on Bucket by Create;
    s3:DeleteBucket on Bucket by Delete;
    s3:GetBucketAcl on Bucket by Read;
    s3:GetBucketCORS on Bucket by Read;
    s3:GetBucketLocation on Bucket by Read;
    s3:GetBucketNotification on Bucket by Read;
    s3:GetBucketObjectLockConfiguration on Bucket by Read;
    s3:GetBucketPolicy on Bucket by Read;
    s3:GetBucketPolicyStatus on Bucket by Read;
    s3:GetBucketPublicAccessBlock on Bucket by Read;
    s3:GetBucketTagging on Bucket by Read;
    s3:GetBucketVersioning on Bucket by Read;
    s3:GetEncryptionConfiguration on Bucket by Read;
    s3:GetLifecycleConfiguration on Bucket by Read;
    s3:PutBucketAcl on Bucket by Admin;
    s3:PutBucketCORS on Bucket by Admin;
    s3:PutBucketNotification on Bucket by Admin;
    s3:PutBucketObjectLockConfiguration on Bucket by Admin;
    s3:PutBucketPolicy on Bucket by Admin;
    s3:DeleteBucketPolicy on Bucket by Admin;
    s3:PutBucketPublicAccessBlock on Bucket by Admin;
    s3:PutBucketTagging on Bucket by Admin;
    s3:PutBucketVersioning on Bucket by Admin;
    s3:PutEncryptionConfiguration on Bucket by Admin;
    s3:PutLifecycleConfiguration on Bucket by Admin;
    /// Purging the cache of a site.
    gossip:Purge on Bucket by Write;
    /// Changing the settings of a bucket by the HTTP API, or those of the node.
    gossip:Admin on Bucket by Admin;

    /// Reading the node's status, its messages, and the blobs outside buckets.
    gossip:ReadNode on Node by Read;
    /// Posting a message, or uploading a new blob outside buckets.
    gossip:CreateBlob on Node by Create;
    /// Also replacing such a blob.
    gossip:PutBlob on Node by Put;
    /// Deleting such a blob.
    gossip:DeleteBlob on Node by Delete;
    /// Reading the node's metrics.
    gossip:Metrics on Node by Metrics;
    /// Changing keys, policies, roles and providers.
    gossip:ManageAccess on Node by Admin;
    sts:AssumeRole on Node by Read;
}

/// Each action, and a narrower one that it includes.
const INCLUDES: [(Action, Action); 6] = [
    (Action::PutObject, Action::CreateObject),
    (Action::AbortMultipartUpload, Action::AbortOwnUpload),
    (Action::GetObject, Action::GetObjectAttributes),
    (Action::PutBlob, Action::CreateBlob),
    (Action::ReadNode, Action::Metrics),
    (Action::Admin, Action::ManageAccess),
];

/// Actions of AWS and MinIO that are a special case of one of ours. An `Allow` of the special case
/// gives nothing, and a `Deny` denies all of our action.
const SPECIAL_CASES: [(&str, Action); 9] = [
    ("s3:GetObjectVersionAcl", Action::GetObjectAcl),
    ("s3:GetObjectVersionAttributes", Action::GetObjectAttributes),
    ("s3:GetObjectVersionTagging", Action::GetObjectTagging),
    ("s3:PutObjectVersionAcl", Action::PutObjectAcl),
    ("s3:PutObjectVersionTagging", Action::PutObjectTagging),
    ("s3:DeleteObjectVersionTagging", Action::DeleteObjectTagging),
    ("s3:DeleteBucketCors", Action::PutBucketCORS),
    ("s3:PutBucketEncryption", Action::PutEncryptionConfiguration),
    ("s3:GetBucketEncryption", Action::GetEncryptionConfiguration),
];

/// The services of AWS and MinIO of which a node has no action but those above.
const FOREIGN_SERVICES: [&str; 7] = [
    "admin",
    "iam",
    "kms",
    "s3-object-lambda",
    "s3express",
    "s3tables",
    "sts",
];

/// The actions of S3 and MinIO for what a node cannot do. Any other name is a mistake.
const UNSUPPORTED: &str = "*AccessGrant* *AccessPoint* *AccountPublicAccessBlock *Job* \
    *StorageLens* CreateSession DeleteBucketOwnershipControls DeleteBucketWebsite \
    ForceDeleteBucket GetAccelerateConfiguration GetAnalyticsConfiguration GetBucketLogging \
    GetBucketOwnershipControls GetBucketRequestPayment GetBucketWebsite \
    GetIntelligentTieringConfiguration GetInventoryConfiguration GetMetricsConfiguration \
    GetObjectTorrent GetObjectVersionForReplication GetObjectVersionTorrent \
    GetReplicationConfiguration InitiateReplication ListTagsForResource ListenBucketNotification \
    ListenNotification ObjectOwnerOverrideToBucketOwner PutAccelerateConfiguration \
    PutAnalyticsConfiguration PutBucketLogging PutBucketOwnershipControls PutBucketRequestPayment \
    PutBucketWebsite PutIntelligentTieringConfiguration PutInventoryConfiguration \
    PutMetricsConfiguration PutObjectFanOut PutReplicationConfiguration ReplicateDelete \
    ReplicateObject ReplicateTags ResetBucketReplicationState RestoreObject TagResource \
    UntagResource";

/// A set of actions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ActionSet(u128);

impl Action {
    /// Returns whether this action belongs to the service `gossip`, which AWS does not have.
    fn is_of_gossip(self) -> bool {
        self.name().starts_with("gossip:")
    }

    /// Returns whether this action only reads.
    pub fn is_reading(self) -> bool {
        self.right().is_reading() && !matches!(self, Self::Share | Self::AssumeRole)
    }

    /// Returns whether a bucket can allow this action to a client without a key. These are the
    /// actions that find the bucket, and that read, list, upload or delete its objects. None of
    /// them concerns settings, ACLs, tags or locks.
    pub fn can_be_public(self) -> bool {
        matches!(
            self,
            Self::GetObject
                | Self::GetObjectVersion
                | Self::ListBucket
                | Self::ListBucketVersions
                | Self::HeadBucket
                | Self::GetBucketLocation
                | Self::CreateObject
                | Self::PutObject
                | Self::DeleteObject
                | Self::AbortOwnUpload
                | Self::ListMultipartUploadParts
                | Self::ListBucketMultipartUploads
        )
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Action {
    type Err = String;

    /// Parses a name in any case. Its service may be left out.
    fn from_str(text: &str) -> Result<Self, String> {
        let has_name = |action: &Self| {
            let name = action.name();
            let short_name = name.rsplit(':').next().unwrap_or(name);
            name.eq_ignore_ascii_case(text) || short_name.eq_ignore_ascii_case(text)
        };
        let action = Self::ALL.iter().copied().find(has_name);
        action.ok_or_else(|| format!("{text:?} is not an action such as s3:GetObject"))
    }
}

impl ActionSet {
    /// Returns the actions for which `keep` is true.
    pub fn filter(keep: impl Fn(Action) -> bool) -> Self {
        let mut set = Self::default();
        for &action in Action::ALL {
            if keep(action) {
                set.insert(action);
            }
        }
        set
    }

    /// Returns whether the set has `action`.
    pub fn contains(self, action: Action) -> bool {
        self.0 & (1 << action as u8) != 0
    }

    /// Returns whether the set has no action.
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    fn insert(&mut self, action: Action) {
        self.0 |= 1 << action as u8;
    }

    /// Returns the actions that an `Allow` allows. `patterns` are those of its `Action`, or of its
    /// `NotAction` if `is_negated`.
    ///
    /// An action of the service `gossip` must be named by a pattern that begins with `gossip:`.
    /// Neither `*` nor a `NotAction` names one.
    pub(super) fn allowed_by(patterns: &[&str], is_negated: bool) -> Result<Self, String> {
        let named = Self::named_by(patterns)?;
        let allowed = if is_negated {
            let excluded = named.with_included();
            Self::filter(|action| !action.is_of_gossip() && !excluded.contains(action))
        } else {
            let mut gossip_patterns = patterns.to_vec();
            gossip_patterns.retain(|pattern| pattern.to_ascii_lowercase().starts_with("gossip:"));
            let named_explicitly = Self::named_by(&gossip_patterns)?;
            Self::filter(|action| {
                if action.is_of_gossip() {
                    named_explicitly.contains(action)
                } else {
                    named.contains(action)
                }
            })
        };
        Ok(allowed.with_included())
    }

    /// Returns the actions that a `Deny` denies. `patterns` are those of its `Action`, or of its
    /// `NotAction` if `is_negated`.
    pub(super) fn denied_by(patterns: &[&str], is_negated: bool) -> Result<Self, String> {
        let mut named = Self::named_by(patterns)?;
        if is_negated {
            let spared = named.with_included();
            return Ok(Self::filter(|action| !spared.contains(action)));
        }
        // A node cannot tell a special case from its general action. So a `Deny` of the special
        // case denies the general action.
        for (name, action) in SPECIAL_CASES {
            if patterns.iter().any(|pattern| matches(pattern, name)) {
                named.insert(action);
            }
        }
        Ok(named.with_included())
    }

    /// Returns whether the set has an action of Gossip CDN's own that no action of S3 includes.
    pub(super) fn exceeds_s3(self) -> bool {
        let of_s3 = Self::filter(|action| !action.is_of_gossip()).with_included();
        let beyond_s3 = Self::filter(|action| self.contains(action) && !of_s3.contains(action));
        !beyond_s3.is_empty()
    }

    /// Returns the actions that any of `patterns` matches. A pattern may name an action that only
    /// AWS or MinIO has, which adds nothing. Fails if a pattern names no known action at all.
    fn named_by(patterns: &[&str]) -> Result<Self, String> {
        let mut named = Self::default();
        for pattern in patterns {
            let matched = Self::filter(|action| matches(pattern, action.name()));
            if matched.is_empty() && !names_unsupported_action(pattern) {
                return Err(format!("the action {pattern:?} is unknown"));
            }
            named.0 |= matched.0;
        }
        Ok(named)
    }

    /// Returns this set with the narrower actions that its actions include: see [`INCLUDES`].
    fn with_included(mut self) -> Self {
        for (wide, narrow) in INCLUDES {
            if self.contains(wide) {
                self.insert(narrow);
            }
        }
        self
    }
}

/// Returns whether `pattern` names an action of AWS or MinIO that a node lacks.
fn names_unsupported_action(pattern: &str) -> bool {
    let pattern = pattern.to_ascii_lowercase();
    let Some((service, name)) = pattern.split_once(':') else {
        return false;
    };
    if service != "s3" {
        return FOREIGN_SERVICES.contains(&service);
    }
    let is_special_case = SPECIAL_CASES
        .iter()
        .any(|(case, _)| matches(&pattern, case));
    let mut unsupported = UNSUPPORTED.split_whitespace();
    // Both texts may have wildcards, so each is tried as the pattern for the other.
    is_special_case || unsupported.any(|known| matches(known, name) || matches(name, known))
}

/// Returns whether `name` matches a pattern with `*` and `?`, in any case.
fn matches(pattern: &str, name: &str) -> bool {
    WildMatch::new(&pattern.to_ascii_lowercase()).matches(&name.to_ascii_lowercase())
}
