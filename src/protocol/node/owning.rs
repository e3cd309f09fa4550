//! Who may write a blob of a closed network, and what the nodes of other owners may cost.
//!
//! 1. A version counts if a node of the GUID's owner, or of the founder, has signed it. For a common GUID any member's
//!    signature counts.
//! 2. A node checks this when a version comes from a node that it does not trust. So one owner's network checks nothing.
//! 3. The check does not ask whether the origin was expelled since. Otherwise nodes that got a version before the
//!    expulsion would differ from the others for ever.

use std::time::Duration;

use crate::io::{Misbehaviour, Outbox};
use crate::membership::allowance;
use crate::model::horizon::Horizon;
use crate::model::ids::{BlobId, NodeId};
use crate::model::member::Member;
use crate::model::owner::OwnerId;
use crate::model::record::Record;
use crate::model::time::Now;
use crate::model::version::Version;
use crate::node::Node;
use crate::planted::{Bug, is_planted};
use crate::store::Store;

impl<S: Store> Node<S> {
    /// Whether clients may write that blob here. The founder's nodes may also clear away what an expelled guest left.
    pub(super) fn may_write(&self, blob: BlobId) -> bool {
        let mine = self.membership.me().owner();
        let is_orphaned = |owner| self.membership.nodes_of(owner).all(Member::is_expelled);
        self.credentials.is_none() || blob.owner().is_none_or(|owner| owner == mine || mine == OwnerId::FOUNDER && is_orphaned(owner))
    }

    /// Those of a peer's versions of a blob that count, if they would change `ours`.
    pub(super) fn genuine(&mut self, now: Now, from: NodeId, blob: BlobId, ours: &Record, theirs: Record, out: &mut Outbox) -> Record {
        let Some(network) = self.network().filter(|_| !self.membership.trusts(from)) else { return theirs };
        let mut genuine = Record::default();
        let is_new = |version: &&Version| !ours.covers(version) && Horizon::at(now.wall).reaches_easily(version.stamp);
        for version in theirs.versions().iter().filter(is_new) {
            // News of the origin may be on its way. A later exchange brings the version again. A history is no
            // member: this node takes its versions from the messages, which it can check.
            let Some(origin) = self.membership.member(version.origin) else { continue };
            if self.debt(now, from) >= allowance::REFUSED {
                break;
            }
            let may =
                blob.owner().is_none_or(|owner| [owner, OwnerId::FOUNDER].contains(&origin.owner())) || is_planted(Bug::OwnerUnchecked);
            let price = origin.keys().map(|_| allowance::SIGNATURE).sum();
            if !may {
                self.misbehaved(from, Misbehaviour::Malformed, format!("it sends a version of {blob} that another owner wrote"), out);
            } else if origin.has_written(network, blob, version) || is_planted(Bug::VersionUnchecked) {
                genuine.insert(version.clone());
            }
            self.charge(now, from, price);
        }
        genuine
    }

    /// Whether the record of a blob can show that another node has this one's key. Other owners can write any stamp of
    /// this node into the clocks of their own blobs and of common ones.
    pub(super) fn is_evidence(&self, blob: BlobId) -> bool {
        self.credentials.is_none() || blob.owner() == Some(self.membership.me().owner())
    }

    /// Adds to the debt of a node's owner, unless the node is trusted.
    pub(super) fn charge(&mut self, now: Now, node: NodeId, price: Duration) {
        if let Some(guest) = self.membership.owner_of(node).filter(|_| !self.membership.trusts(node)) {
            self.allowances.charge(guest, price, now.instant);
        }
    }

    /// The debt of a node's owner: see [`allowance`].
    pub(super) fn debt(&self, now: Now, node: NodeId) -> Duration {
        self.membership.owner_of(node).map_or(Duration::ZERO, |owner| self.allowances.debt(owner, now.instant))
    }
}
