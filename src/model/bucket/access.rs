//! The public access block of a bucket, as in S3.

use serde::{Deserialize, Serialize};

/// S3's public access block.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(deny_unknown_fields)]
pub struct PublicAccessBlock {
    /// Refuses to make an object, a prefix or the bucket public.
    pub block_acls: bool,
    /// Keeps objects, prefixes and the bucket private, even if they were made public.
    pub ignore_acls: bool,
    /// Refuses a policy that allows everybody something.
    pub block_policy: bool,
    /// Suspends what the bucket's policy allows everybody.
    pub ignore_policy: bool,
}

impl PublicAccessBlock {
    /// Combines two public access blocks. The result blocks everything that either of them blocks.
    pub(super) fn or(self, other: Self) -> Self {
        Self {
            block_acls: self.block_acls || other.block_acls,
            ignore_acls: self.ignore_acls || other.ignore_acls,
            block_policy: self.block_policy || other.block_policy,
            ignore_policy: self.ignore_policy || other.ignore_policy,
        }
    }
}
