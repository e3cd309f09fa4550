//! The policy and the public access block of a bucket, as in S3.

use serde::{Deserialize, Serialize};

/// A bucket policy, which lets everybody read or list under some prefixes.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Policy {
    /// The policy as the client sent it.
    pub text: String,
    /// The prefixes of the keys that everybody may read.
    pub read: Vec<String>,
    /// The prefixes under which everybody may list.
    pub list: Vec<String>,
    /// The prefixes with which everybody may list, although not with longer ones.
    pub list_exactly: Vec<String>,
}

/// S3's public access block.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PublicAccessBlock {
    /// Refuses to make an object, a prefix or the bucket public.
    pub block_acls: bool,
    /// Keeps private what was made public in that way.
    pub ignore_acls: bool,
    /// Refuses a [`Policy`].
    pub block_policy: bool,
    /// Suspends the policy that the bucket has.
    pub ignore_policy: bool,
}

impl PublicAccessBlock {
    /// Blocks what either of the two blocks.
    pub(super) fn or(self, other: Self) -> Self {
        Self {
            block_acls: self.block_acls || other.block_acls,
            ignore_acls: self.ignore_acls || other.ignore_acls,
            block_policy: self.block_policy || other.block_policy,
            ignore_policy: self.ignore_policy || other.ignore_policy,
        }
    }
}
