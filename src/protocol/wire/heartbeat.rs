//! The heartbeat datagram that nodes send on the local network, and its parser.

use serde::{Deserialize, Serialize};

use crate::model::horizon::Horizon;
use crate::model::ids::{NodeId, PublicKey};
use crate::model::member::{Member, MemberError, MemberState};
use crate::wire::check_version;

/// Longest datagram, in bytes. A cluster's name, an address and a key of the greatest lengths fit.
pub const MAX_DATAGRAM: usize = 1024;

/// The datagram with which a node announces itself on its network segment. Its fields have the same
/// short names as in other messages, and `a` and `k` for the address and the key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// Protocol version.
    #[serde(rename = "v")]
    pub version: u32,
    /// Cluster name.
    #[serde(rename = "c")]
    pub cluster: String,
    /// The sender.
    #[serde(rename = "n")]
    pub id: NodeId,
    /// Its incarnation.
    #[serde(rename = "i")]
    pub incarnation: u64,
    /// Its base URL.
    #[serde(rename = "a")]
    pub address: String,
    /// Its public key; the id is made from it.
    #[serde(rename = "k")]
    pub key: PublicKey,
}

/// Why a node ignores a datagram.
#[derive(Debug, thiserror::Error)]
pub enum HeartbeatError {
    /// Longer than [`MAX_DATAGRAM`].
    #[error("the heartbeat datagram is too long ({0} bytes)")]
    TooLong(usize),
    /// Not a heartbeat of any version.
    #[error("the datagram is not a valid heartbeat: {0}")]
    Malformed(#[from] serde_json::Error),
    /// Of another cluster, or of an incompatible protocol version.
    #[error("the heartbeat is from another cluster or an incompatible protocol version")]
    Foreign,
    /// The sender's claim breaks a rule.
    #[error("{0}")]
    InvalidClaim(#[from] MemberError),
}

impl Heartbeat {
    /// Parses a datagram. Fails unless it is a heartbeat from `cluster`, with a compatible version
    /// and a valid claim.
    pub fn read(datagram: &[u8], cluster: &str, horizon: Horizon) -> Result<Self, HeartbeatError> {
        if datagram.len() > MAX_DATAGRAM {
            return Err(HeartbeatError::TooLong(datagram.len()));
        }
        let heartbeat: Self = serde_json::from_slice(datagram)?;
        if check_version(heartbeat.version).is_err() || heartbeat.cluster != cluster {
            return Err(HeartbeatError::Foreign);
        }
        heartbeat.claim().validate(horizon)?;
        Ok(heartbeat)
    }

    /// Returns the claim that the sender is alive at its address.
    pub fn claim(&self) -> Member {
        Member {
            id: self.id,
            address: self.address.clone(),
            incarnation: self.incarnation,
            state: MemberState::Alive,
            key: self.key,
            proof: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use proptest::prelude::*;

    use super::*;
    use crate::model::fixture::horizon;
    use crate::wire::VERSION;

    fn heartbeat() -> Heartbeat {
        let key = PublicKey([1; 32]);
        let id = NodeId::from_public_key(&key.0);
        Heartbeat {
            version: VERSION,
            cluster: "c".into(),
            id,
            incarnation: 7,
            address: "http://127.0.0.1:7701".into(),
            key,
        }
    }

    #[test]
    fn a_heartbeat_reads_back_and_the_longest_fits() {
        let heartbeat = heartbeat();
        let json = serde_json::to_vec(&heartbeat).expect("serialises");
        assert!(json.len() < 200, "{}", json.len());
        assert_eq!(
            Heartbeat::read(&json, "c", horizon()).expect("reads"),
            heartbeat
        );
        // A cluster's name has 100 bytes at most, and a quotation mark takes two.
        let address = format!(
            "http://{}",
            "a".repeat(crate::model::member::MAX_ADDRESS - 7)
        );
        let longest = Heartbeat {
            cluster: "\"".repeat(100),
            address,
            incarnation: 1_767_225_600_000_000,
            ..heartbeat
        };
        let json = serde_json::to_vec(&longest).expect("serialises");
        assert!(json.len() <= MAX_DATAGRAM, "{}", json.len());
        assert_eq!(
            Heartbeat::read(&json, &longest.cluster, horizon()).expect("reads"),
            longest
        );
    }

    #[test]
    fn a_heartbeat_of_the_next_version_is_read_without_its_new_fields() {
        let next = Heartbeat {
            version: VERSION + 1,
            ..heartbeat()
        };
        let json =
            serde_json::to_string(&next)
                .expect("serialises")
                .replacen('{', r#"{"new":1,"#, 1);
        assert_eq!(
            Heartbeat::read(json.as_bytes(), "c", horizon()).expect("reads"),
            next
        );
    }

    #[test]
    fn foreign_long_and_lying_heartbeats_are_refused() {
        let refused = |change: fn(&mut Heartbeat)| {
            let mut heartbeat = heartbeat();
            change(&mut heartbeat);
            Heartbeat::read(
                &serde_json::to_vec(&heartbeat).expect("serialises"),
                "c",
                horizon(),
            )
            .expect_err("refused")
        };
        assert_matches!(
            refused(|heartbeat| heartbeat.cluster = "d".into()),
            HeartbeatError::Foreign
        );
        assert_matches!(
            refused(|heartbeat| heartbeat.version += 2),
            HeartbeatError::Foreign
        );
        assert_matches!(
            refused(|heartbeat| heartbeat.key = PublicKey([2; 32])),
            HeartbeatError::InvalidClaim(MemberError::KeyMismatch)
        );
        assert_matches!(
            refused(|heartbeat| heartbeat.address = "x".into()),
            HeartbeatError::InvalidClaim(MemberError::InvalidAddress)
        );
        assert_matches!(
            refused(|heartbeat| heartbeat.incarnation = u64::MAX),
            HeartbeatError::InvalidClaim(MemberError::InvalidIncarnation(_))
        );
        assert_matches!(
            Heartbeat::read(&[b' '; MAX_DATAGRAM + 1], "c", horizon()),
            Err(HeartbeatError::TooLong(_))
        );
    }

    proptest! {
        #[test]
        fn no_datagram_makes_the_reader_panic(
            bytes in prop::collection::vec(any::<u8>(), 0..2000)
        ) {
            prop_assert!(Heartbeat::read(&bytes, "c", horizon()).is_err());
        }

        #[test]
        fn a_damaged_heartbeat_is_refused_or_says_what_it_said(
            at in 0_usize..200,
            byte in any::<u8>()
        ) {
            let mut json = serde_json::to_vec(&heartbeat()).expect("serialises");
            let at = at % json.len();
            json[at] = byte;
            if let Ok(read) = Heartbeat::read(&json, "c", horizon()) {
                prop_assert_eq!(read.id, heartbeat().id);
            }
        }
    }
}
