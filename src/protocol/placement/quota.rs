//! Storage quotas for guests, the parties that were invited to run nodes in a closed network. A
//! guest may store as many bytes as its own nodes contribute, counting all copies. For example,
//! with three copies, a guest that contributes 300 GB may upload 100 GB.
//!
//! 1. A guest's node refuses an upload that would exceed the quota. A guest above its quota is
//!    **overdrawn**.
//! 2. While a guest is overdrawn, the nodes of other owners accept no new blocks of that guest.
//! 3. Rule 2 does not apply to a block of which a trusted node already has a replica. So repairs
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
    /// What a guest gives, and what it uses if it publishes `more` bytes. `None` for the founder,
    /// and while all nodes keep everything by the settings.
    pub(crate) fn contribution(
        &self,
        store: &impl Store,
        guest: OwnerId,
        more: u64,
    ) -> Option<Contribution> {
        let candidates = || self.candidates.iter();
        let copies = self
            .settings()
            .copies
            .number()
            .filter(|_| guest != OwnerId::FOUNDER)?;
        let copies = copies.min(
            candidates()
                .filter(|candidate| candidate.offer.gives())
                .count(),
        );
        // A draining node counts until it is gone. Otherwise no node would take its last uploads.
        let gives = candidates()
            .filter(|candidate| candidate.owner == guest)
            .map(|candidate| candidate.offer.space)
            .fold(0, u64::saturating_add);
        Some(Contribution {
            gives,
            uses: store
                .published(guest)
                .saturating_add(more)
                .saturating_mul(copies as u64),
        })
    }

    /// Whether a record belongs to another owner that is overdrawn, with `more` bytes that are not
    /// on the disk yet.
    pub(crate) fn is_beyond_share(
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

    /// The other owners that are overdrawn.
    pub(super) fn overdrawn_guests(
        &self,
        members: &Membership,
        store: &impl Store,
    ) -> BTreeSet<OwnerId> {
        // Only a closed network has owners.
        let others = members.me().proof.iter().flat_map(|_| members.others());
        let mut owners: BTreeSet<_> = others.map(|(member, _)| member.owner()).collect();
        owners.retain(|owner| self.is_overdrawn(members, store, *owner, 0));
        owners
    }

    /// A guest without a live node has no new bytes to bring, so it does not count.
    fn is_overdrawn(
        &self,
        members: &Membership,
        store: &impl Store,
        owner: OwnerId,
        more: u64,
    ) -> bool {
        owner != members.me().owner()
            && self
                .contribution(store, owner, more)
                .is_some_and(|share| share.is_overdrawn())
            && members.nodes_of(owner).any(|member| member.state.is_live())
    }

    /// Why the network does not take an upload of `size` bytes at this node; `None` if it does.
    pub(crate) fn lack_of_place(
        &self,
        members: &Membership,
        store: &impl Store,
        size: u64,
    ) -> Option<NoPlace> {
        if let Some(copies) = self.copies {
            let giving = || {
                self.candidates
                    .iter()
                    .filter(|candidate| candidate.offer.gives())
            };
            if !giving().any(|candidate| candidate.id == members.me().id) {
                return Some(NoPlace::Draining);
            }
            // A guest that says that it is full must not stop the uploads of others.
            let needed = copies.min(
                giving()
                    .filter(|candidate| members.trusts(candidate.id))
                    .count(),
            );
            let has_room = |candidate: &&Candidate| {
                candidate.id == members.me().id || candidate.offer.fits(size.min(BLOCK_SIZE))
            };
            // The blocks of a large file are spread over all nodes, but none gets a block twice.
            let total = giving()
                .map(|candidate| u128::from(candidate.offer.most_room().min(size)))
                .sum::<u128>();
            let code = self
                .code_for_size(size)
                .filter(|_| members.me().owner() == OwnerId::FOUNDER);
            let stored = code
                .map_or(u128::MAX, |code| {
                    u128::from(code.shard_size(size)) * code.width() as u128
                })
                .min(u128::from(size) * needed as u128);
            if giving().filter(has_room).count() < needed || size > BLOCK_SIZE && total < stored {
                return Some(NoPlace::NetworkFull(needed));
            }
        }
        self.contribution(store, members.me().owner(), size)
            .filter(Contribution::is_overdrawn)
            .map(NoPlace::BeyondShare)
    }
}
