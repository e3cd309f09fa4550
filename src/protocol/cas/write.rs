//! Defines the log message that carries a conditional write, and the compare-and-swap rule that decides its outcome.
//!
//! In a closed network the proposer signs the message, so that every node can verify that the proposer may write the
//! blob.

use serde::{Deserialize, Serialize};

use crate::history::message::{Body, Channel, Message};
use crate::model::admission::Credentials;
use crate::model::condition::{Decision, Subject};
use crate::model::horizon::Horizon;
use crate::model::ids::{BlobId, ContentHash, NodeId, PublicKey};
use crate::model::member::Member;
use crate::model::owner::OwnerId;
use crate::model::signing::Signature;
use crate::model::stamp::Stamp;
use crate::model::version::Version;
use crate::planted::{Bug, is_planted};

/// The body of a message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConditionalWrite {
    /// The origin of the history that is to decide it. It is void in any other.
    pub history: NodeId,
    /// The blob.
    pub blob: BlobId,
    /// See [`crate::model::condition::Condition::request`].
    pub request: Option<ContentHash>,
    /// The stamp of the blob's last conditional write that the node had seen.
    pub seen: Stamp,
    /// The version that it proposes. `None` refuses the request, because the node's record forbids it.
    pub version: Option<Version>,
    /// Whether the winner had a payload.
    pub replaces: bool,
    /// In a closed network: the node's claim, which shows its owner, and its signature of all the above.
    pub seal: Option<(Member, Signature)>,
}

impl Message {
    /// The conditional write in it, unchecked.
    pub fn conditional_write(&self) -> Option<ConditionalWrite> {
        (self.is_internal() && self.id.channel == Channel::Ordered).then(|| serde_json::from_slice(self.body.bytes()).ok())?
    }

    /// The payload that a disk must keep for as long as it keeps this message undelivered.
    pub fn proposed_payload(&self) -> Option<ContentHash> {
        Some(self.conditional_write()?.version?.content.payload()?.hash)
    }
}

impl ConditionalWrite {
    /// The body of its message.
    pub fn body(&self) -> Body {
        // JSON can express all of its fields.
        Body::Text(serde_json::to_string(self).unwrap_or_default())
    }

    /// Signs it in the name of that member.
    pub fn sign(&mut self, writer: Member, credentials: &Credentials) {
        self.seal = Some((writer, credentials.key.sign(&self.digest())));
    }

    fn digest(&self) -> [u8; 32] {
        blake3::derive_key("gossip-cdn 2026 this node proposes this write", Self { seal: None, ..self.clone() }.body().bytes())
    }

    /// Whether a node that may write the blob has signed it. `held` is a claim that needs no second check.
    pub(crate) fn is_permitted(&self, network: PublicKey, held: Option<&Member>) -> bool {
        let Some((writer, signature)) = &self.seal else { return false };
        let may = self.blob.owner().is_none_or(|owner| [owner, OwnerId::FOUNDER].contains(&writer.owner()));
        let is_signed =
            || (held == Some(writer) || writer.is_proven(network, None)) && writer.present_key().has_signed(&self.digest(), *signature);
        (may || is_planted(Bug::ProposerUnchecked)) && (is_planted(Bug::SealUnchecked) || is_signed())
    }

    /// Whether its version keeps the rules for all versions, apart from the one that depends on a clock.
    pub(crate) fn is_well_formed(&self) -> bool {
        self.version.as_ref().is_none_or(|version| {
            let is_valid = version.validate(Horizon::at(Stamp::END.wall())).is_ok() && version.content.fits(self.blob).is_ok();
            is_valid && version.origin == self.history && version.stamp > self.seen
        })
    }

    /// Where the blob's last success is kept.
    pub(crate) fn subject(&self) -> Subject {
        Subject { history: self.history, blob: self.blob, request: None }
    }

    /// Decides it after the blob's `last` success. `None` if its node had not seen that one, and must judge again.
    pub(crate) fn decide(&self, last: Option<Decision>) -> Option<Decision> {
        let is_outdated = matches!(last, Some(Decision::Written { stamp, .. }) if stamp > self.seen);
        let written = |version: &Version| Decision::Written { stamp: version.stamp, replaced: self.replaces };
        (!is_outdated || is_planted(Bug::JudgedAlone)).then(|| self.version.as_ref().map_or(Decision::Refused, written))
    }
}
