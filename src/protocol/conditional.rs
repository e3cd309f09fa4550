//! Conditional writes: ordered messages that every node decides alike (proposal 0026). So only one client gets a lock
//! that several take by `If-None-Match: *`.
//!
//! A node judges a client's [`Condition`] by its own record, which may be outdated. So it only proposes the version, in an
//! ordered message. At the delivery every node looks up the blob's last conditional write.
//!
//! 1. A write succeeds if and only if its node had seen that one. So each success covers the one before it.
//! 2. The origin of its version is the history ([`NodeId::of_history`]). Only successes raise that entry of a clock.
//! 3. A request with a name is decided once. Each further attempt gets the same answer, at any node.
//! 4. A decision depends only on the messages before it: not on records, members or clocks.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::admission::Credentials;
use crate::history::message::{Body, Channel, Message};
use crate::horizon::Horizon;
use crate::ids::{BlobId, ContentHash, NodeId, PublicKey};
use crate::io::Change;
use crate::member::Member;
use crate::owner::OwnerId;
use crate::planted::{Bug, is_planted};
use crate::signing::Signature;
use crate::stamp::Stamp;
use crate::version::Version;

/// The media type of these messages. Clients can neither send nor read them.
pub const MEDIA_TYPE: &str = "application/vnd.gossip-cdn.conditional-write";
/// How the origin of a history begins.
const HISTORY: [u8; 4] = [0xff; 4];

/// What a blob's winner must be for a write to go ahead.
#[derive(Clone)]
pub struct Condition {
    holds: Arc<dyn Fn(Option<ContentHash>) -> bool + Send + Sync>,
    /// The client's name for the request, the same in all its attempts.
    pub name: Option<String>,
}

/// The body of a message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConditionalWrite {
    /// The origin of the history that is to decide it. It is void in any other.
    pub history: NodeId,
    /// The blob.
    pub blob: BlobId,
    /// See [`Condition::request`].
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

/// What a node keeps a decision about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subject {
    /// The origin of the history that decided.
    pub history: NodeId,
    /// The blob.
    pub blob: BlobId,
    /// A request; `None` stands for the blob's last success.
    pub request: Option<ContentHash>,
}

/// What became of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Decision {
    /// It became a version.
    Written {
        /// The stamp of that version.
        stamp: Stamp,
        /// Whether it replaced a payload.
        replaced: bool,
    },
    /// Its condition did not hold.
    Refused,
}

impl Condition {
    /// `holds` judges the winner's payload, which is `None` if the blob is unknown or deleted. It must be pure.
    pub fn new(holds: impl Fn(Option<ContentHash>) -> bool + Send + Sync + 'static) -> Self {
        Self { holds: Arc::new(holds), name: None }
    }

    /// Whether a winner with that payload meets it.
    pub fn holds(&self, winner: Option<ContentHash>) -> bool {
        (self.holds)(winner)
    }

    /// The hash of its name and of the change. So a name that comes again with other bytes is another request.
    pub fn request(&self, change: &Change) -> Option<ContentHash> {
        let name = self.name.as_ref()?;
        let request = match change {
            Change::Put(payload) => format!("put {} {name}", payload.hash),
            Change::Delete => format!("delete {name}"),
            Change::Restore(version) => format!("restore {version} {name}"),
        };
        Some(ContentHash::of(request.as_bytes()))
    }
}

impl fmt::Debug for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Condition").field("name", &self.name).finish_non_exhaustive()
    }
}

impl NodeId {
    /// The origin of the versions that a history decides: a UUID of version 4, so that no key can have it. It changes
    /// when the network is closed, because newcomers could not check the unsigned messages from before.
    pub fn of_history(history: Uuid, network: Option<PublicKey>) -> Self {
        let hash = ContentHash::of(&[&history.as_bytes()[..], &network.map_or([0; 32], |key| key.0)].concat());
        let mut bytes = hash.tag();
        bytes[..HISTORY.len()].copy_from_slice(&HISTORY);
        Self(uuid::Builder::from_random_bytes(bytes).into_uuid())
    }

    /// Whether it stands for a history, and not for a node.
    pub fn is_history(self) -> bool {
        self.0.as_bytes().starts_with(&HISTORY) && self.0.get_version_num() == 4
    }
}

impl Message {
    /// Whether a node sent it for its own ends, so that clients must not see it.
    pub fn is_internal(&self) -> bool {
        self.media_type == MEDIA_TYPE
    }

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
