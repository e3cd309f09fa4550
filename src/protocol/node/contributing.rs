//! Contribution: a guest publishes at most what its nodes give, copies counted.
//!
//! 1. A guest's node refuses an upload with which the guest would be **overdrawn**.
//! 2. While a guest is overdrawn, the nodes of other owners begin to keep none of its payloads.
//! 3. A payload that a trusted node keeps already is exempt. So repairs and drains go on, and no blob loses a copy.

use std::collections::BTreeSet;

use crate::model::item::RecordKey;
use crate::model::layout::Contribution;
use crate::model::owner::OwnerId;
use crate::node::Node;
use crate::store::Store;

impl<S: Store> Node<S> {
    /// What a guest gives, and what it uses if it publishes `more` bytes. `None` for the founder, and while all nodes
    /// keep everything by the settings.
    pub fn contribution(&self, guest: OwnerId, more: u64) -> Option<Contribution> {
        let sites = || self.placing.sites.iter();
        let copies = self.settings().copies.number().filter(|_| guest != OwnerId::FOUNDER)?;
        let copies = copies.min(sites().filter(|site| site.offer.gives()).count());
        // A draining node counts until it is gone. Otherwise no node would take its last uploads.
        let gives = sites().filter(|site| site.owner == guest).map(|site| site.offer.space).fold(0, u64::saturating_add);
        Some(Contribution { gives, uses: self.records.store().published(guest).saturating_add(more).saturating_mul(copies as u64) })
    }

    /// Whether a record belongs to another owner that is overdrawn, with `more` bytes that are not on the disk yet.
    pub(super) fn is_beyond_share(&self, key: RecordKey, more: u64) -> bool {
        key.blob.owner().is_some_and(|owner| self.is_overdrawn(owner, more))
    }

    /// The other owners that are overdrawn.
    pub(super) fn overdrawn_guests(&self) -> BTreeSet<OwnerId> {
        let members = self.credentials.iter().flat_map(|_| self.membership.others());
        let mut owners: BTreeSet<_> = members.map(|(member, _)| member.owner()).collect();
        owners.retain(|owner| self.is_overdrawn(*owner, 0));
        owners
    }

    /// A guest without a live node has no new bytes to bring, so it does not count.
    fn is_overdrawn(&self, owner: OwnerId, more: u64) -> bool {
        owner != self.membership.me().owner()
            && self.contribution(owner, more).is_some_and(|share| share.is_overdrawn())
            && self.membership.nodes_of(owner).any(|member| member.state.is_live())
    }
}
