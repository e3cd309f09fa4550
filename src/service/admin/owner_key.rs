//! Keeps an operator from retiring the only node that has the owner key, without which no node can ever join again.

use gossip_cdn_protocol::{Member, MemberState, Node, NodeId};
use gossip_cdn_store::Store;

use crate::{Error, Service};

impl Service {
    /// Refuses to drain this node if it has the owner key, has never exported it, and no other node that stays has it.
    pub(super) async fn check_drain_keeps_owner_key(&self) -> Result<(), Error> {
        let is_needed = self.driver.look(|node, _| {
            let candidates = node.placement().candidates;
            let is_drained = |id| candidates.iter().any(|candidate| candidate.id == id && candidate.offer.draining);
            let stays = |member: &Member| member.state.is_live() && !is_drained(member.id);
            // A single node leaves no network behind.
            let has_network = node.membership().others().next().is_some();
            has_network && node.membership().me().has_owner_key() && !other_holders(node).any(stays)
        });
        if !is_needed.await? || self.store.key_export()?.is_some() {
            return Ok(());
        }
        let why = "Only this node has the owner key, without which no node can join. Before you drain it, run `(umask 077; gossip-cdn \
                   key backup > owner.key)` on its machine, and restart another of your nodes with `--join owner.key`.";
        Err(Error::Conflict("only-owner-key", why.to_owned()))
    }

    /// Refuses to forget a member if no other one has the owner key. Only that member knows whether the key was exported.
    pub(super) async fn check_forget_keeps_owner_key(&self, id: NodeId) -> Result<(), Error> {
        let is_only_holder = self
            .driver
            .look(move |node, _| !node.membership().me().has_owner_key() && other_holders(node).map(|member| member.id).eq([id]));
        if !is_only_holder.await? {
            return Ok(());
        }
        let why = "Only that member has the owner key, without which no node can join. First restart another of your nodes with \
                   `--join owner.key`. If you have no such file, start that member and run `gossip-cdn key backup` there. If the key \
                   is lost for good, run `gossip-cdn member forget` with --without-owner-key.";
        Err(Error::Conflict("only-owner-key", why.to_owned()))
    }
}

/// The other members that have the key of this node's owner, apart from forgotten and expelled ones.
fn other_holders(node: &Node<Store>) -> impl Iterator<Item = &Member> {
    let members = node.membership();
    let own = members.others().map(|(member, _)| member).filter(|member| members.is_own(member.id));
    own.filter(|member| member.has_owner_key() && member.state != MemberState::Forgotten)
}
