//! Storage quotas for guests, the parties that were invited to run nodes in a closed network. A
//! guest may store as many bytes as its own nodes contribute, counting all copies. For example,
//! with three copies, a guest that contributes 300 GB may upload 100 GB.
//!
//! 1. A guest's node refuses an upload that would exceed the quota. A guest above its quota is
//!    **overdrawn**.
//! 2. While a guest is overdrawn, the nodes of other owners accept no new blocks of that guest.
//! 3. Rule 2 does not apply to a block of which a trusted node already has a copy. So repairs
//!    and the draining of nodes continue, and no existing blob loses a copy.

use std::collections::BTreeSet;

use super::Placement;
use crate::membership::Membership;
use crate::model::blocks::BLOCK_SIZE;
use crate::model::item::RecordKey;
use crate::model::layout::rendezvous::Candidate;
use crate::model::layout::{Contribution, NoPlace};
use crate::model::owner::OwnerId;
use crate::store::Store;

impl Placement {
    /// Returns the space that a guest contributes, and the space that it uses if it publishes
    /// `more` bytes. Returns `None` for the founder, and while the settings make all nodes keep
    /// everything.
    pub(crate) fn contribution(
        &self,
        store: &impl Store,
        guest: OwnerId,
        more: u64,
    ) -> Option<Contribution> {
        if guest == OwnerId::FOUNDER {
            return None;
        }
        let replication_factor = self.settings().copies.number()?;
        let copies = replication_factor.min(self.storage_nodes().count());

        // A draining node counts until it is gone. Otherwise no node would take its last uploads.
        let gives = self
            .candidates
            .iter()
            .filter(|candidate| candidate.owner == guest)
            .map(|candidate| candidate.offer.space)
            .fold(0, u64::saturating_add);
        let published = store.published(guest).saturating_add(more);
        let uses = published.saturating_mul(copies as u64);
        Some(Contribution { gives, uses })
    }

    /// Returns the candidates that offer space and are not being drained.
    fn storage_nodes(&self) -> impl Iterator<Item = &Candidate> {
        self.candidates
            .iter()
            .filter(|candidate| candidate.offer.gives())
    }

    /// Returns whether a record belongs to a guest, other than this node's owner, that uses more
    /// space than it contributes. `more` counts further bytes that are not on the disk yet.
    pub(crate) fn is_over_quota(
        &self,
        members: &Membership,
        store: &impl Store,
        key: RecordKey,
        more: u64,
    ) -> bool {
        key.blob
            .owner()
            .is_some_and(|owner| self.is_overdrawn(members, store, owner, more))
    }

    /// Returns the guests, other than this node's owner, that use more space than they contribute.
    pub(super) fn overdrawn_guests(
        &self,
        members: &Membership,
        store: &impl Store,
    ) -> BTreeSet<OwnerId> {
        // Only a closed network has owners.
        if members.me().proof.is_none() {
            return BTreeSet::new();
        }
        let mut owners: BTreeSet<_> = members.others().map(|(member, _)| member.owner()).collect();
        owners.retain(|owner| self.is_overdrawn(members, store, *owner, 0));
        owners
    }

    /// Returns whether `owner` is another owner that exceeds its quota with `more` further bytes.
    fn is_overdrawn(
        &self,
        members: &Membership,
        store: &impl Store,
        owner: OwnerId,
        more: u64,
    ) -> bool {
        if owner == members.me().owner() {
            return false;
        }
        let Some(contribution) = self.contribution(store, owner, more) else {
            return false;
        };
        // A guest without a live node has no new bytes to bring, so it does not count.
        contribution.is_overdrawn() && members.nodes_of(owner).any(|member| member.state.is_live())
    }

    /// Returns why the network refuses an upload of `size` bytes at this node, or `None` if it
    /// accepts the upload.
    pub(crate) fn lack_of_place(
        &self,
        members: &Membership,
        store: &impl Store,
        size: u64,
    ) -> Option<NoPlace> {
        if let Some(copies) = self.copies {
            if !self.storage_nodes().any(|node| node.id == members.me().id) {
                return Some(NoPlace::Draining);
            }
            // A guest that says that it is full must not stop the uploads of others.
            let trusted_nodes = self.storage_nodes().filter(|node| members.trusts(node.id));
            let needed_copies = copies.min(trusted_nodes.count());
            if !self.has_room_for_upload(members, size, needed_copies) {
                return Some(NoPlace::NetworkFull(needed_copies));
            }
        }
        let contribution = self.contribution(store, members.me().owner(), size)?;
        if contribution.is_overdrawn() {
            return Some(NoPlace::BeyondShare(contribution));
        }
        None
    }

    /// Returns whether the nodes' offers have room for `copies` copies of an upload of `size`
    /// bytes.
    fn has_room_for_upload(&self, members: &Membership, size: u64, copies: usize) -> bool {
        let block_size = size.min(BLOCK_SIZE);
        let nodes_with_room = self
            .storage_nodes()
            .filter(|node| node.id == members.me().id || node.offer.fits(block_size));
        if nodes_with_room.count() < copies {
            return false;
        }
        if size <= BLOCK_SIZE {
            return true;
        }

        // The blocks of a large file are spread over all nodes, but no node gets a block twice.
        let total_room: u128 = self
            .storage_nodes()
            .map(|node| u128::from(node.offer.most_room().min(size)))
            .sum();
        let mut needed_room = u128::from(size) * copies as u128;
        if members.me().owner() == OwnerId::FOUNDER
            && let Some(code) = self.code_for_size(size)
        {
            let coded_size = u128::from(code.shard_size(size)) * code.width() as u128;
            needed_room = needed_room.min(coded_size);
        }
        total_room >= needed_room
    }
}
