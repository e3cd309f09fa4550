//! Which grants hold at this node, and how its ledger reaches the other nodes of its owner.
//!
//! 1. A node shows its ledger only to the nodes of its owner, and takes entries only from them.
//! 2. It sends a new grant and a revocation to all of them at once. Exchanges find every other difference.

use crate::io::{Outbox, Output, Persist, Reply};
use crate::model::calls::ClientCall;
use crate::model::grant::ledger::{Ledger, LedgerChange, LedgerEntry};
use crate::model::grant::{Grant, Invalid};
use crate::model::ids::{NodeId, PublicKey};
use crate::model::time::Now;
use crate::node::{After, Node, Purpose};
use crate::store::Store;
use crate::wire::{Grants, Request};

impl<S: Store> Node<S> {
    /// The grants that this node knows.
    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// The keys with which a node may have signed tokens and links that hold here, the present one last.
    pub fn issuer_keys(&self, issuer: NodeId) -> Result<Vec<PublicKey>, Invalid> {
        match self.membership.member(issuer) {
            Some(member) if self.is_own(issuer) => Ok(member.keys().collect()),
            Some(member) if member.is_expelled() => Err(Invalid::IssuerExpelled),
            Some(_) | None => Err(Invalid::Foreign),
        }
    }

    /// The keys that may have signed the token of a grant. A replaced key counts only for grants in the ledger, where an
    /// administrator sees them and can revoke them.
    pub fn token_keys(&self, grant: &Grant) -> Result<Vec<PublicKey>, Invalid> {
        let mut keys = self.issuer_keys(grant.issuer)?;
        let is_listed = self.ledger.entry(grant.id).is_some_and(|entry| entry.grant == *grant);
        Ok(if is_listed { keys } else { Vec::from_iter(keys.pop()) })
    }

    /// Checks that a grant holds now. The caller checks the client's signature or secret.
    pub fn check_grant(&self, grant: &Grant, now: Now) -> Result<(), Invalid> {
        self.issuer_keys(grant.issuer)?;
        self.ledger.check(grant, now.wall)?;
        let pair = self.ledger.entry(grant.id).and_then(|entry| entry.pair.as_ref());
        if pair.is_some_and(|pair| pair.expulsions < self.expulsions()) { Err(Invalid::Exposed) } else { Ok(()) }
    }

    /// How many nodes of this node's owner were expelled.
    pub fn expulsions(&self) -> usize {
        self.membership.nodes_of(self.membership.me().owner()).filter(|member| member.is_expelled()).count()
    }

    /// Whether a node belongs to this node's owner, and was not expelled. An open network has no owners.
    fn is_own(&self, node: NodeId) -> bool {
        self.credentials.is_some() && self.membership.is_own(node)
    }

    /// A client changes the ledger.
    pub(super) fn on_ledger_change(&mut self, now: Now, call: ClientCall, change: LedgerChange, out: &mut Outbox) {
        let is_charge = matches!(change, LedgerChange::Charge(..));
        if let Err(fault) = self.ledger.apply(change, self.id(), now.wall) {
            return out.push(Output::Reply(call, Reply::Ledger(Err(fault))));
        }
        let persist = Persist { ledger: Some(self.ledger.entries()), may_wait: is_charge, ..Persist::default() };
        if is_charge {
            // The client's write follows this persist, so the count is durable when the write is.
            self.persist(persist, After::default(), out);
            return out.push(Output::Reply(call, Reply::Ledger(Ok(()))));
        }
        self.persist(persist, After { granted: Some(call), ..After::default() }, out);
        let live: Vec<_> = self.membership.others().filter(|(member, _)| member.state.is_live()).map(|(member, _)| member.id).collect();
        live.into_iter().for_each(|peer| self.send_ledger(peer, out));
    }

    /// The fingerprint of the ledger, if the peer may know it.
    pub(super) fn ledger_fingerprint(&self, peer: NodeId) -> Option<u64> {
        self.is_own(peer).then(|| self.ledger.fingerprint())?
    }

    /// Sends the ledger to a peer, if the peer may know it.
    pub(super) fn send_ledger(&mut self, peer: NodeId, out: &mut Outbox) {
        if let Some(target) = self.membership.target(peer).filter(|_| self.is_own(peer)) {
            self.call(target, Request::Grants(Grants { entries: self.ledger.entries() }), Purpose::Grants(peer), out);
        }
    }

    /// A peer sends its ledger, and gets what it lacks.
    pub(super) fn on_grants(&mut self, peer: NodeId, theirs: Grants, out: &mut Outbox) -> Grants {
        if !self.is_own(peer) {
            return Grants::default();
        }
        self.merge_ledger(peer, theirs.entries.clone(), out);
        let (theirs, mut entries) = (Ledger::new(theirs.entries), self.ledger.entries());
        entries.retain(|entry| theirs.entry(entry.grant.id) != Some(entry));
        Grants { entries }
    }

    /// Takes a peer's entries, and persists the ledger if they change it.
    pub(super) fn merge_ledger(&mut self, peer: NodeId, mut entries: Vec<LedgerEntry>, out: &mut Outbox) {
        if !self.is_own(peer) {
            return;
        }
        // A secret waits until this node knows of the expulsions before it. Otherwise this node could pass it on to an
        // expelled node, and a node could plant a secret that outlives its own expulsion.
        let expulsions = self.expulsions();
        entries.retain(|entry| entry.pair.as_ref().is_none_or(|pair| pair.expulsions <= expulsions));
        let before = self.ledger.clone();
        self.ledger.merge(entries);
        if self.ledger != before {
            self.persist(Persist { ledger: Some(self.ledger.entries()), ..Persist::default() }, After::default(), out);
        }
    }
}
