//! Lets a new node get an invitation from a member that has the same root key (`--join URL`).
//!
//! The two nodes run a password-authenticated key exchange (`pake`) over mutual TLS, in two requests:
//!
//! ```text
//! new node                                              member
//!          -- POST /gossip/enrol: its share ---------->
//!          <- Challenge: id, share and proof ----------
//!          -- POST /gossip/enrol-proof: its proof ---->
//!          <- Outcome: an invitation or a referral ----
//! ```
//!
//! 1. Both proofs cover the fingerprints of both TLS keys, so an attacker cannot relay them.
//! 2. The member proves the key first, and the new node gives up after one wrong proof. So a server that lacks the key
//!    can test one guess each time the new node is started.
//! 3. The member counts every challenge as a failed attempt until it gets the right proof, and limits these attempts.
//! 4. Only a member with the owner key can sign an invitation. Any other member refers the new node to those that can.
//!
//! The member's side is in [`crate::gossip`], and the new node's side is [`crate::peers::ask_for_invitation`].

pub(crate) mod pake;

use gossip_cdn_protocol::NodeId;
use serde::{Deserialize, Serialize};

pub use self::pake::Password;
use self::pake::PublicShare;

/// The name of the first route under `/gossip/`.
pub(crate) const BEGIN: &str = "enrol";
/// The name of the second route.
pub(crate) const PROVE: &str = "enrol-proof";

/// The member's response to the new node's share.
#[derive(Serialize, Deserialize)]
pub(crate) struct Challenge {
    /// The fingerprint of the member's TLS key.
    pub(crate) member: NodeId,
    pub(crate) share: PublicShare,
    pub(crate) proof: [u8; 32],
}

/// The member's response to a correct proof.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Outcome {
    /// The text of an invitation for one node.
    Invitation(String),
    /// The base URLs of the members that have the owner key.
    Referral(Vec<String>),
}
