//! Owners: the people or organisations to whom the nodes and blobs of a closed network belong.
//!
//! The **founder** is the owner who created the network. The owners that the founder invites are
//! **guests**.
//!
//! A GUID that a node generates is a version 8 UUID (RFC 9562 section 5.8) that contains the node's
//! owner:
//!
//! ```text
//! 67e55044-10b1-826f-9247-bb6800000000
//!               |    |        ^^^^^^^^ the owner, 32 bits
//!               |    the variant, then one bit that is 0 for a random GUID,
//!               |    and 1 for the GUID of an object in a bucket
//!               the version
//! ```
//!
//! The other 89 bits are random. They come first because people recognise GUIDs by their first
//! digits. The owner in a GUID determines whose nodes may write the blob. GUIDs of other UUID
//! versions name no owner and are called **common**: every owner may write them.

pub mod access_log;
pub mod audit;
pub mod dns;
pub mod hosts;
pub mod purge;
pub mod system;

use serde::{Deserialize, Serialize};

use crate::ids::BlobId;

/// Longest name of an owner, in bytes.
pub const MAX_NAME: usize = 32;
/// The name under which people see the founder.
pub const FOUNDER: &str = "founder";

/// The number of an owner. The founder draws it at random for each guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OwnerId(pub u32);

impl OwnerId {
    /// The founder of a closed network, and the one owner of everything in an open network.
    pub const FOUNDER: Self = Self(0);
}

/// An owner that the founder has invited.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Guest {
    /// The guest's number.
    pub id: OwnerId,
    /// The guest's name, for people: see [`is_name`].
    pub name: String,
}

/// Returns whether a guest may have this name: up to [`MAX_NAME`] lowercase letters, digits and
/// hyphens, starting with a letter.
pub fn is_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    name.starts_with(|first: char| first.is_ascii_lowercase())
        && name.len() <= MAX_NAME
        && name.bytes().all(is_allowed)
        && name != FOUNDER
}

impl BlobId {
    /// Creates a GUID that belongs to `owner`, from `random` bytes.
    pub fn random(owner: OwnerId, mut random: [u8; 16]) -> Self {
        // Clear the two bits of the UUID's variant, and the bit that marks the GUID of a key.
        random[8] &= 0b1_1111;
        // The last four bytes name the owner.
        random[12..].copy_from_slice(&owner.0.to_be_bytes());
        Self(uuid::Builder::from_custom_bytes(random).into_uuid())
    }

    /// Returns the owner that this GUID names; `None` if it is common, so that every owner may
    /// write it.
    pub fn owner(self) -> Option<OwnerId> {
        let [.., a, b, c, d] = *self.0.as_bytes();
        (self.0.get_version_num() == 8).then_some(OwnerId(u32::from_be_bytes([a, b, c, d])))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_guid_names_its_owner_and_one_of_version_4_is_common() {
        let blob = BlobId::random(OwnerId(0x0102_0304), [0xff; 16]);
        assert_eq!(blob.to_string(), "ffffffff-ffff-8fff-9fff-ffff01020304");
        assert_eq!(blob.owner(), Some(OwnerId(0x0102_0304)));
        assert_eq!(
            "67e55044-10b1-426f-9247-bb680e5fe0c8"
                .parse::<BlobId>()
                .unwrap()
                .owner(),
            None
        );
    }

    #[test]
    fn a_name_is_neither_a_node_id_nor_the_founder() {
        assert!(is_name("ada") && is_name("office-2"));
        for other in [
            "",
            "Ada",
            "-a",
            "a b",
            FOUNDER,
            "f7e55044-10b1-826f-9247-bb680e5fe0c8",
        ] {
            assert!(!is_name(other), "{other}");
        }
    }
}
