//! Seals: the signatures with which writers protect their ordered writes from a guest that may
//! vote.
//!
//! Such a guest can become the coordinator, which makes and signs the versions of all owners. So
//! the node that has the client signs what the client asked for, and the version keeps that
//! signature.
//!
//! 1. A guest can reorder and misjudge requests, but cannot invent a put or a delete of another
//!    owner.
//! 2. A seal names the period of its request. So a guest cannot bring back a content that is two
//!    periods older than the one that it would replace. Periods of different logs cannot be
//!    compared, and plain versions have none, so the seal also names its time.

use serde::{Deserialize, Serialize};

use super::{Credentials, Network};
use crate::ids::{BlobId, NodeId};
use crate::member::Member;
use crate::record::json;
use crate::signing::Signature;
use crate::time::WallTime;
use crate::version::{Content, Version};

/// A seal cannot replace a version from outside its log that is this many milliseconds younger.
/// That is an hour, which leaves room for wrong clocks.
const MAX_AGE: u64 = 3_600_000;
const REQUESTED: &str = "gossip-cdn 2026 this node asks the history for this content";

/// A node's signature of a request for an ordered write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Seal {
    /// The node.
    pub writer: NodeId,
    /// The period of the request.
    pub period: u64,
    /// When the node made it, by its clock.
    pub made: WallTime,
    /// Its signature of the log, the period, the time, the blob and the content.
    pub signature: Signature,
}

impl Credentials {
    /// Seals a request to the log whose writer id is `log`.
    pub fn seal(
        &self,
        log: NodeId,
        (period, made): (u64, WallTime),
        blob: BlobId,
        content: &Content,
    ) -> Seal {
        let signature = self.key.sign(&requested(
            self.node.network,
            log,
            (period, made),
            blob,
            content,
        ));
        Seal {
            writer: NodeId::from_public_key(&self.node.first.0),
            period,
            made,
            signature,
        }
    }
}

impl Seal {
    /// Whether `writer` has made it for that content, with any key since its admission.
    pub fn holds(
        &self,
        network: Network,
        writer: &Member,
        log: NodeId,
        blob: BlobId,
        content: &Content,
    ) -> bool {
        let said = requested(network, log, (self.period, self.made), blob, content);
        writer.id == self.writer
            && writer
                .admitted_keys()
                .any(|key| key.has_signed(&said, self.signature))
    }

    /// Whether its request to `log` was over when `held` was written, so that it must not replace
    /// that version.
    pub fn is_older_than(&self, log: NodeId, held: &Version) -> bool {
        if held.writer == log {
            held.seal
                .as_ref()
                .is_some_and(|held| self.period.saturating_add(2) <= held.period)
        } else {
            held.writer.succeeds(log) || self.made.0.saturating_add(MAX_AGE) < held.stamp.wall().0
        }
    }
}

fn requested(
    network: Network,
    log: NodeId,
    (period, made): (u64, WallTime),
    blob: BlobId,
    content: &Content,
) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new_derive_key(REQUESTED);
    hasher
        .update(network.id.0.as_bytes())
        .update(log.0.as_bytes())
        .update(&period.to_be_bytes())
        .update(&made.0.to_be_bytes())
        .update(blob.0.as_bytes());
    hasher.update(&json::to_bytes(content)).finalize().into()
}
