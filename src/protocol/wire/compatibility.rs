//! Which protocol versions work together.
//!
//! A node sends one version, and accepts the versions next to it. This works because no node is
//! sent a form that it cannot read. Proposal 0045 lists what to do for each format.

use std::ops::RangeInclusive;

use crate::model::member::UPGRADE_ADVICE;

/// The protocol version that this release sends.
pub const VERSION: u32 = 17;
/// The version of the first release.
const FIRST_RELEASED: u32 = 16;

/// Another node uses a protocol version that does not work with this node's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "protocol version {theirs} does not work with this node's version {VERSION}; {UPGRADE_ADVICE}"
)]
pub struct Incompatible {
    /// The other node's version.
    pub theirs: u32,
}

/// Checks the version of another node's message.
pub fn check_version(theirs: u32) -> Result<(), Incompatible> {
    if accepted_by(VERSION).contains(&theirs) {
        Ok(())
    } else {
        Err(Incompatible { theirs })
    }
}

/// Returns the protocol versions that a node of `version` accepts.
fn accepted_by(version: u32) -> RangeInclusive<u32> {
    (version - 1).max(FIRST_RELEASED)..=version + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_versions_accept_their_neighbours_and_nothing_else() {
        assert_eq!([16, 17, 18].map(accepted_by), [16..=17, 16..=18, 17..=19]);
        assert_eq!([VERSION, VERSION + 1].map(check_version), [Ok(()); 2]);
        for theirs in [0, VERSION - 2, VERSION + 2, u32::MAX] {
            assert_eq!(check_version(theirs), Err(Incompatible { theirs }));
        }
    }
}
