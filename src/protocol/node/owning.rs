//! Who may write a blob of a closed network, and what the nodes of other owners may cost.
//!
//! 1. A version counts if a node of the GUID's owner, or of the founder, has signed it. For a common GUID any member's
//!    signature counts.
//! 2. A node checks this when a version comes from a node that it does not trust. So one owner's network checks nothing.
//! 3. The check does not ask whether the origin was expelled since. Otherwise nodes that got a version before the
//!    expulsion would differ from the others for ever.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::RngExt;
use rand::seq::{IteratorRandom, SliceRandom};

use crate::io::{Misbehaviour, Outbox};
use crate::membership::allowance;
use crate::model::error::StoreFault;
use crate::model::horizon::Horizon;
use crate::model::ids::{BlobId, ContentHash, NodeId};
use crate::model::item::KeyHash;
use crate::model::member::Member;
use crate::model::owner::OwnerId;
use crate::model::record::Record;
use crate::model::time::Now;
use crate::model::version::Version;
use crate::node::Node;
use crate::planted::{Bug, is_planted};
use crate::store::{Missing, Store};

/// How many of the records that name one payload are read at a time.
const MAX_CLAIMANTS: usize = 1024;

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

    /// A payload as a trusted owner names it, or else as a random owner does. A guest can name another owner's
    /// payload with a false size, under which no node has it.
    pub(super) fn as_any_owner_names(&mut self, hash: ContentHash) -> Result<Option<Missing>, StoreFault> {
        let mut claimants = self.records.store().claimants(hash, KeyHash(0), MAX_CLAIMANTS)?;
        if claimants.len() == MAX_CLAIMANTS {
            claimants.extend(self.records.store().claimants(hash, KeyHash(self.rng.random()), MAX_CLAIMANTS)?);
        }
        claimants.shuffle(&mut self.rng);
        let of_owners: BTreeMap<_, _> = claimants.into_iter().map(|key| (key.blob.owner(), key)).collect();
        let trusted = [OwnerId::FOUNDER, self.membership.me().owner()].into_iter().find_map(|owner| of_owners.get(&Some(owner)).copied());
        // An overdrawn guest must not hold back a payload of another one.
        let (beyond, within): (Vec<_>, Vec<_>) = of_owners.into_values().partition(|key| self.is_beyond_share(*key, 0));
        let any = within.into_iter().choose(&mut self.rng).or(beyond.first().copied());
        let Some(key) = trusted.or(any) else { return Ok(None) };
        let record = self.records.record(key)?;
        let named = record.versions().iter().filter_map(|version| version.content.payload()).filter(|payload| payload.hash == hash);
        Ok(named.choose(&mut self.rng).map(|payload| Missing { hash, size: payload.size, key }))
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
