//! Enforces access control between the nodes of a closed network: who may join, who is expelled,
//! who may write a blob, and who gets the access keys. In an open network every node is a member
//! and nothing is signed.
//!
//! - Every node of a closed network belongs to an **owner**. The **founder** is the owner who
//!   created the network. A node trusts the nodes of its own owner and those of the founder.
//! - A GUID that a node generates contains the id of its owner. A GUID without an owner is called
//!   **common**.
//! - The **ledger** lists the access keys that an owner's nodes have issued or revoked.
//!
//! [`super::guests`] checks what untrusted nodes send. In a network with one owner, no version is
//! checked.
//!
//! Access keys:
//!
//! 1. A node exchanges its ledger only with nodes of the same owner.
//! 2. New keys and revocations are pushed to all those nodes immediately. Anti-entropy repairs any
//!    other difference.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::calls::{ClientCall, Target};
use crate::io::{Event, ForgetError, Majority, Outbox, Output, Persist, Reply};
use crate::membership::allowance;
use crate::model::admission::{Expulsion, MAX_NODES_OF_GUEST, Network, NotAdmitted, Scope};
use crate::model::grant::ledger::{IssuedInvitation, Ledger, LedgerChange};
use crate::model::horizon::MAX_UNTRUSTED_COUNT;
use crate::model::ids::{BlobId, NodeId};
use crate::model::member::{Member, MemberState};
use crate::model::owner::OwnerId;
use crate::model::time::{Instant, Now};
use crate::node::{AfterPersist, Node, Purpose};
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::wire::{Answer, Envelope, Grants, MembersRequest, Request};

/// How long a member that is to be expelled may take to give up its vote. With few nodes this takes
/// some seconds.
const VOTE_HANDOVER_TIMEOUT: Duration = Duration::from_secs(10);
/// How often nodes that were expelled and still call are sent the proof of it.
const PROOF_INTERVAL: Duration = Duration::from_secs(1);

/// An expulsion that waits until its members have given up their votes.
#[derive(Debug)]
pub(super) struct PendingExpulsion {
    pub(super) call: ClientCall,
    /// The member's claim, with the expulsion already in it.
    member: Member,
    majority: Majority,
    /// Until when the members may give up their votes.
    pub(super) deadline: Instant,
}

/// Where claims come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Informant {
    /// A node that has shown its key.
    Node(NodeId),
    /// An address to which an operator has just introduced this node.
    Introduced,
    /// A bootstrap node, or any other address.
    Unknown,
}

impl<S: Store> Node<S> {
    /// The network, if it is closed.
    pub fn network(&self) -> Option<Network> {
        self.credentials
            .as_ref()
            .map(|credentials| credentials.node.network)
    }

    /// Returns the id of the member that currently uses a public key. `key` is the id derived from
    /// that public key, which differs from the member's id once the member has changed keys. An
    /// open network admits every key.
    pub fn member_with(&self, key: NodeId) -> Result<NodeId, NotAdmitted> {
        if !self.is_closed_network() {
            return Ok(key);
        }
        match self.membership.caller(key) {
            None => Err(NotAdmitted::Uninvited),
            Some(member) if member.is_expelled() => Err(NotAdmitted::Expelled),
            Some(member) if member.key_id() != key => Err(NotAdmitted::OldKey),
            Some(member) => Ok(member.id),
        }
    }

    /// Returns the account to which the member with `key` is charged for limited resources. A
    /// trusted member has its own account, and all nodes of a guest share one.
    ///
    /// Returns `None` for a stranger, in an open network, and if this node is expelled.
    pub fn account_of(&self, key: NodeId) -> Option<NodeId> {
        if !self.is_closed_network() || self.expelled.is_some() {
            return None;
        }
        let member = self.member_with(key).ok()?;
        Some(self.membership.account(member))
    }

    /// Whether the node with that key is a member.
    pub fn admits(&self, key: NodeId) -> bool {
        self.member_with(key).is_ok()
    }

    /// Returns the id of a request's sender if the sender is a member. A newcomer, or a member with
    /// a new key, is accepted only with a request that carries its valid claim.
    pub(super) fn authenticate(
        &self,
        now: Now,
        request: &Envelope<Request>,
    ) -> Result<NodeId, NotAdmitted> {
        // Other nodes may not know yet that this node is expelled.
        if self.expelled.is_some() {
            return Err(NotAdmitted::Outside);
        }
        let member = self.member_with(request.sender);

        // A newcomer sends only its own claim, so a stranger costs the check of one claim at most.
        if member == Err(NotAdmitted::Uninvited)
            && let Request::Members(list) = &request.body
            && let [claim] = &list.members[..]
        {
            return self.authenticate_by_claim(now, request.sender, claim);
        }
        member
    }

    /// Returns the id of a node that calls with an unknown `key`, if its claim proves that it
    /// belongs to this network.
    fn authenticate_by_claim(
        &self,
        now: Now,
        key: NodeId,
        claim: &Member,
    ) -> Result<NodeId, NotAdmitted> {
        let claim = self.with_own_admission_first(claim.clone());
        if claim.key_id() != key
            || claim.incarnation > MAX_UNTRUSTED_COUNT
            || !self.is_proven(&claim)
        {
            return Err(NotAdmitted::Uninvited);
        }
        if claim.is_expelled() {
            return Err(NotAdmitted::Expelled);
        }

        match self.membership.member(claim.id) {
            Some(known) if known.is_expelled() && !self.membership.readmits(&claim) => {
                Err(NotAdmitted::Expelled)
            }
            Some(_) => Ok(claim.id),
            None => {
                self.check_newcomer(now, Informant::Unknown, &claim)?;
                Ok(claim.id)
            }
        }
    }

    /// Reports a caller that shows an admission to another network, if this node has founded its
    /// own network and is still alone in it.
    ///
    /// This node may have lost its data folder, and the caller may be a member of its former
    /// network. Anybody can make such a call, so nothing else follows from it.
    pub(super) fn on_uninvited(&mut self, now: Now, request: &Request, out: &mut Outbox) {
        let has_founded = self
            .credentials
            .as_ref()
            .is_some_and(|credentials| credentials.node.began_alone());
        let is_alone = self.membership.others().next().is_none();
        if has_founded
            && is_alone
            && let Request::Members(list) = request
            && let [claim] = &list.members[..]
            && claim.proof.is_some()
        {
            let is_new = self.foreign_callers.note(&claim.address, (), now.instant);
            if is_new {
                out.push(Output::Event(Event::ForeignCaller(claim.address.clone())));
            }
        }
    }

    /// Returns whether the sender of an answer belongs to this network: it is a known member, or
    /// the answer contains its valid claim.
    pub(super) fn is_from_member(&self, answer: &Envelope<Answer>) -> bool {
        if !self.is_closed_network() {
            return true;
        }
        if let Some(member) = self.membership.member(answer.sender) {
            return !member.is_expelled();
        }
        let Answer::Members(list) = &answer.body else {
            return false;
        };
        let Some(claim) = list.members.iter().find(|claim| claim.id == answer.sender) else {
            return false;
        };
        self.is_proven(&self.with_own_admission_first(claim.clone()))
    }

    /// Sends this node's claim, which proves its admission, to a member of the closed network. The
    /// member answers with its whole member list.
    pub(super) fn send_admission(&mut self, target: Target, member: NodeId, out: &mut Outbox) {
        let request = Request::Members(MembersRequest {
            members: vec![self.membership.me().clone()],
            full: true,
        });
        self.call(target, request, Purpose::Admission(member), out);
    }

    /// Checks a claim before it is merged. Returns the claim with the state that this node
    /// believes, or `None` if the claim is invalid, is not news, or comes from a guest that is over
    /// its allowance.
    pub(super) fn verify_claim(
        &mut self,
        now: Now,
        from: Informant,
        claim: Member,
    ) -> Option<Member> {
        if !self.is_closed_network() {
            // A claim with a proof belongs to a closed network.
            return claim.proof.is_none().then_some(claim);
        }
        let mut claim = self.with_own_admission_first(claim);
        if claim.id != self.id() {
            claim.state = self.believed_state(from, &claim);
        }

        // The cheap checks come before those of the signatures.
        if claim.incarnation > MAX_UNTRUSTED_COUNT || !self.is_news(&claim) {
            return None;
        }
        let is_newcomer = self.membership.member(claim.id).is_none();
        if is_newcomer && self.check_newcomer(now, from, &claim).is_err() {
            return None;
        }
        if let Informant::Node(sender) = from {
            if self.is_over_allowance(now, sender) {
                return None;
            }
            self.charge(now, sender, self.price_of_claim(&claim));
        }

        let is_valid = self.is_proven(&claim) || is_planted(Bug::ClaimUnchecked);
        is_valid.then_some(claim)
    }

    /// Returns whether a claim says something that this node's member list does not.
    fn is_news(&self, claim: &Member) -> bool {
        let Some(known) = self.membership.member(claim.id) else {
            return true;
        };
        if self.membership.readmits(claim) {
            true
        } else if claim.id == self.id() {
            // Even an older claim about this node may show that another node has its key.
            claim != known
        } else {
            claim.overrides(known)
        }
    }

    /// Returns what a guest is charged for sending a new claim. A claim that this node must refute
    /// costs far more, because every member then has to learn of the refutation.
    fn price_of_claim(&self, claim: &Member) -> Duration {
        let me = self.membership.me();
        let is_about_this_run = claim.id == me.id && claim.incarnation == me.incarnation;
        if is_about_this_run && self.membership.denies(claim) {
            allowance::REFUTATION
        } else {
            allowance::CLAIM
        }
    }

    /// Returns the state that this node accepts for a claim about another member.
    ///
    /// The state is not signed. If the informant is not believed, the member counts as alive, and
    /// this node's own probes find out the rest.
    fn believed_state(&self, from: Informant, claim: &Member) -> MemberState {
        if claim.is_expelled() {
            return MemberState::Forgotten;
        }
        if self.vouches_for(from, claim) || is_planted(Bug::SlanderBelieved) {
            return claim.state;
        }

        // Anybody is believed that a member has left, if this node already considers it dead.
        let is_dead_here = self.membership.member(claim.id).is_some_and(|known| {
            known.state == MemberState::Dead && known.incarnation == claim.incarnation
        });
        if is_dead_here && claim.state == MemberState::Left {
            MemberState::Left
        } else {
            MemberState::Alive
        }
    }

    /// Returns whether the informant is believed about the nodes of the claim's owner.
    fn vouches_for(&self, from: Informant, claim: &Member) -> bool {
        matches!(from, Informant::Node(from) if self.membership.speaks_for(from, claim.owner()))
    }

    /// Returns whether `node` is one of the members through which this node has entered the
    /// network.
    fn is_entrance(&self, node: NodeId) -> bool {
        self.credentials
            .iter()
            .flat_map(|credentials| &credentials.node.entrances)
            .any(|entrance| entrance.is(node))
    }

    /// Checks whether the invitation of a node that is not a member yet lets it join now. `from` is
    /// the source of its `claim`. The caller checks the claim's signatures.
    fn check_newcomer(&self, now: Now, from: Informant, claim: &Member) -> Result<(), NotAdmitted> {
        let proof = claim.proof.as_ref().ok_or(NotAdmitted::Uninvited)?;
        // No limits apply if the source may introduce members, or if this node has itself entered
        // the network through the newcomer.
        if self.may_introduce_members(from) || self.is_entrance(claim.id) {
            return Ok(());
        }

        let owners_proofs = self.membership.proofs_of(claim.owner());
        let is_guest = claim.charter().is_some();
        if is_guest && owners_proofs.len() >= MAX_NODES_OF_GUEST {
            return Err(NotAdmitted::TooMany);
        }
        // The limits of the invitation do not matter if the claim only brings the expulsion of a
        // guest, or if the newcomer's own owner reports it.
        if proof.expelled() == Some(Scope::Owner) || self.vouches_for(from, claim) {
            return Ok(());
        }
        let invitation = proof.admission.invitation(owners_proofs.is_empty());
        let id = IssuedInvitation::id(invitation.key);
        if invitation.uses > 0 && self.ledger.is_revoked(id, invitation.until) {
            return Err(NotAdmitted::Ended);
        }
        proof.admission.joins(now.wall, &owners_proofs)
    }

    /// Returns whether this node accepts new members from the informant without checking the limits
    /// of their invitations.
    fn may_introduce_members(&self, informant: Informant) -> bool {
        let node = match informant {
            Informant::Node(node) => node,
            Informant::Introduced => return true,
            Informant::Unknown => return false,
        };
        if self.membership.trusts(node) {
            return true;
        }
        // An owner that has lost all its nodes learns of them from the guest through which it
        // enters.
        self.is_entrance(node)
            && self.membership.me().has_owner_key()
            && !self.has_met_trusted_member()
    }

    fn has_met_trusted_member(&self) -> bool {
        self.membership.others().any(|(member, _)| {
            self.membership.trusts(member.id) && self.membership.has_met(member.id)
        })
    }

    /// Returns whether clients may write a blob on this node. In a closed network, the blob must
    /// have no owner, or belong to this node's owner.
    pub(super) fn may_write(&self, blob: BlobId) -> bool {
        let Some(blob_owner) = blob.owner() else {
            return true;
        };
        let node_owner = self.membership.me().owner();
        if !self.is_closed_network() || blob_owner == node_owner {
            return true;
        }
        // The founder's nodes may also clear away what an expelled guest has left.
        node_owner == OwnerId::FOUNDER
            && self
                .membership
                .nodes_of(blob_owner)
                .all(Member::is_expelled)
    }

    /// Returns whether the record of a blob can prove that another node has this node's key. It
    /// cannot if other owners may write the blob, because they can put any stamp of this node into
    /// its vector clock.
    pub(super) fn can_reveal_duplicate_key(&self, blob: BlobId) -> bool {
        !self.is_closed_network() || blob.owner() == Some(self.membership.me().owner())
    }

    /// Counts `price`, an amount of this node's time, against the rate limit of the guest that owns
    /// `node`. Trusted nodes have no limit. See [`allowance`].
    pub(super) fn charge(&mut self, now: Now, node: NodeId, price: Duration) {
        if !self.membership.trusts(node)
            && let Some(guest) = self.membership.owner_of(node)
        {
            self.allowances.charge(guest, price, now.instant);
        }
    }

    /// Returns how much of this node's time a node's owner has recently used. Only guests have a
    /// debt. See [`allowance`].
    pub(super) fn debt(&self, now: Now, node: NodeId) -> Duration {
        match self.membership.owner_of(node) {
            Some(owner) => self.allowances.debt(owner, now.instant),
            None => Duration::ZERO,
        }
    }

    /// Returns whether a node's owner has so much debt that this node does no more work for it.
    pub(super) fn is_over_allowance(&self, now: Now, node: NodeId) -> bool {
        self.debt(now, node) >= allowance::REFUSAL_THRESHOLD
    }

    /// Begins to expel a member, or all nodes of its owner.
    ///
    /// Voters first get a moment to give up their votes. Otherwise, if one of two voters were
    /// expelled, the other could never decide anything again.
    pub(super) fn on_expel(
        &mut self,
        now: Now,
        call: ClientCall,
        id: NodeId,
        expulsion: Expulsion,
        majority: Majority,
        out: &mut Outbox,
    ) {
        match self.claim_after_expulsion(id, expulsion) {
            Ok(member) => {
                let deadline = match majority {
                    Majority::MustRemain => now.instant + VOTE_HANDOVER_TIMEOUT,
                    Majority::MayEnd => now.instant,
                };
                self.expelling.push(PendingExpulsion {
                    call,
                    member,
                    majority,
                    deadline,
                });
                self.complete_expulsions(now, out);
            }
            Err(error) => out.push(Output::Reply(call, Reply::Forget(Err(error)))),
        }
    }

    /// Checks that `expulsion` is valid for the member `id`, and returns that member's claim with
    /// the expulsion in it.
    fn claim_after_expulsion(
        &self,
        id: NodeId,
        expulsion: Expulsion,
    ) -> Result<Member, ForgetError> {
        let member = self.membership.member(id).ok_or(ForgetError::Unknown)?;
        if id == self.id() {
            return Err(ForgetError::Myself);
        }
        let is_valid = self
            .network()
            .is_some_and(|network| expulsion.holds(network, member));
        if !is_valid {
            return Err(ForgetError::OtherOwner);
        }
        Ok(member.expelled(expulsion))
    }

    /// Completes the pending expulsions whose members have given up their votes, or whose time for
    /// that is over. For the other expulsions, lists the affected voters in `vacating`, so that the
    /// log takes their votes away.
    pub(super) fn complete_expulsions(&mut self, now: Now, out: &mut Outbox) {
        self.membership.vacating.clear();
        for pending in std::mem::take(&mut self.expelling) {
            let is_expelled = |id| self.is_expelled_with(&pending.member, id);
            let mut live_voters = self.log.epoch().voters.clone();
            live_voters.retain(|voter| is_expelled(*voter) && self.membership.is_live(*voter));

            if !live_voters.is_empty() && now.instant < pending.deadline {
                self.membership.vacating.extend(live_voters);
                self.expelling.push(pending);
            } else if pending.majority == Majority::MustRemain
                && self.lacks_majority_without(is_expelled)
            {
                let reply = Reply::Forget(Err(ForgetError::EndsMajority));
                out.push(Output::Reply(pending.call, reply));
            } else {
                self.expel(now, pending.call, pending.member, out);
            }
        }
    }

    /// Returns whether the expulsion in the claim `expelled` applies to the node `id`. It applies
    /// to that member, or to all nodes of its owner.
    fn is_expelled_with(&self, expelled: &Member, id: NodeId) -> bool {
        let is_for_owner = expelled
            .expulsion()
            .is_some_and(|expulsion| expulsion.scope == Scope::Owner);
        if is_for_owner {
            self.membership.owner_of(id) == Some(expelled.owner())
        } else {
            id == expelled.id
        }
    }

    /// Returns whether removing some members takes away a voter, or all relays of one, and leaves
    /// the other voters without a majority. A suspect voter counts as down.
    pub fn lacks_majority_without(&self, is_removed: impl Fn(NodeId) -> bool) -> bool {
        let epoch = self.log.epoch();
        let mut loses_voter = false;
        let mut remaining = BTreeSet::new();
        for voter in epoch
            .voters
            .iter()
            .filter_map(|id| self.membership.member(*id))
        {
            let relays = voter.relays();
            let is_cut_off = voter.id != self.id()
                && !relays.is_empty()
                && relays.iter().all(|relay| is_removed(*relay));
            if is_removed(voter.id) || is_cut_off {
                loses_voter |= voter.state != MemberState::Forgotten;
            } else if voter.state == MemberState::Alive {
                remaining.insert(voter.id);
            }
        }
        loses_voter && !epoch.is_majority(&remaining)
    }

    /// Merges, gossips and persists the claim of an expelled member. The client gets its reply when
    /// the claim is durable.
    fn expel(&mut self, now: Now, call: ClientCall, expelled: Member, out: &mut Outbox) {
        let merged = self.membership.merge(vec![expelled.clone()], now.instant);
        let mut members = merged.changed;
        self.expel_with_owners(now, &mut members, out);
        for member in &members {
            out.push(Output::Event(Event::MemberChanged(member.id, member.state)));
            self.sync.rumors().spread_member(member.id, None);
        }

        let persist = Persist {
            members,
            ledger: self.note_outdated_expulsion(&expelled),
            ..Persist::default()
        };
        let after = AfterPersist {
            forgotten: Some((call, expelled)),
            ..AfterPersist::default()
        };
        self.persist(persist, after, out);
    }

    /// Applies an expulsion of a whole guest (an owner other than the founder) to every node of
    /// that guest. Looks only at the guests that have a node in `changed`, and appends the newly
    /// expelled members to that list.
    pub(super) fn expel_with_owners(
        &mut self,
        now: Now,
        changed: &mut Vec<Member>,
        out: &mut Outbox,
    ) {
        let guests: BTreeSet<OwnerId> = changed
            .iter()
            .filter_map(Member::charter)
            .map(|charter| charter.guest.id)
            .collect();
        for guest in guests {
            let expulsion = self
                .membership
                .nodes_of(guest)
                .filter_map(Member::expulsion)
                .find(|expulsion| expulsion.scope == Scope::Owner);
            let Some(expulsion) = expulsion else {
                continue;
            };

            let (own_claims, other_claims): (Vec<_>, Vec<_>) = self
                .membership
                .nodes_of(guest)
                .map(|member| member.expelled(expulsion))
                .partition(|member| member.id == self.id());
            changed.extend(self.membership.merge(other_claims, now.instant).changed);
            for claim in own_claims {
                self.on_expelled(claim, out);
            }
        }
    }

    /// Handles a claim which proves that this node itself is expelled. The first such claim is
    /// reported and persisted.
    pub(super) fn on_expelled(&mut self, claim: Member, out: &mut Outbox) {
        let is_news = self.expelled.is_none();
        self.expelled = claim.expulsion();
        if is_news {
            out.push(Output::Event(Event::Expelled));
            let persist = Persist {
                members: vec![claim],
                ..Persist::default()
            };
            self.persist(persist, AfterPersist::default(), out);
        }
    }

    /// Sends the proof of its expulsion to the node that has called with `key`, so that it stops
    /// calling. At most one proof is sent in each [`PROOF_INTERVAL`].
    pub(super) fn notify_expelled(&mut self, now: Now, key: NodeId) {
        if now.instant >= self.next_proof
            && let Some(member) = self.membership.caller(key)
        {
            self.next_proof = now.instant + PROOF_INTERVAL;
            // Send the member its own claim, which contains the expulsion.
            self.sync.rumors().push_member(member.id, member.id);
        }
    }

    /// The access keys and revocations that this node knows.
    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// Applies and persists a client's change of the ledger, the replicated list of access keys and
    /// revocations. A new access key or a revocation is also sent to the owner's other live nodes,
    /// and its reply waits for the disk.
    pub(super) fn on_ledger_change(
        &mut self,
        now: Now,
        call: ClientCall,
        change: LedgerChange,
        out: &mut Outbox,
    ) {
        let is_charge = matches!(change, LedgerChange::Charge(..));
        let me = self.id();
        if let Err(error) = Arc::make_mut(&mut self.ledger).apply(change, me, now.wall) {
            out.push(Output::Reply(call, Reply::Ledger(Err(error))));
            return;
        }
        let persist = Persist {
            ledger: Some(Arc::clone(&self.ledger)),
            may_wait: is_charge,
            ..Persist::default()
        };

        if is_charge {
            // A charge counts an upload against its key. The client's write follows this persist,
            // so the count is durable when the write is.
            self.persist(persist, AfterPersist::default(), out);
            out.push(Output::Reply(call, Reply::Ledger(Ok(()))));
            return;
        }

        let after = AfterPersist {
            granted: Some(call),
            ..AfterPersist::default()
        };
        self.persist(persist, after, out);
        let live_members: Vec<NodeId> = self
            .membership
            .others()
            .filter(|(member, _)| member.state.is_live())
            .map(|(member, _)| member.id)
            .collect();
        // `send_ledger` skips the peers that may not know the owner's secrets.
        for peer in live_members {
            self.send_ledger(peer, out);
        }
    }

    /// Returns the fingerprint of the ledger, or `None` if the ledger is empty or the peer may not
    /// know it.
    pub(super) fn ledger_fingerprint(&self, peer: NodeId) -> Option<u64> {
        if self.membership.shares_secrets(peer) {
            self.ledger.fingerprint()
        } else {
            None
        }
    }

    /// Sends the ledger to a peer, if the peer may know it.
    pub(super) fn send_ledger(&mut self, peer: NodeId, out: &mut Outbox) {
        if self.membership.shares_secrets(peer)
            && let Some(target) = self.membership.target(peer)
        {
            let request = Request::Grants(Grants {
                ledger: self.ledger().clone(),
            });
            self.call(target, request, Purpose::Grants(peer), out);
        }
    }

    /// Merges a peer's ledger. Answers with this node's ledger if the peer lacks entries and may
    /// know them, and otherwise with an empty ledger.
    pub(super) fn on_grants(&mut self, peer: NodeId, theirs: Grants, out: &mut Outbox) -> Grants {
        if !self.membership.shares_secrets(peer) {
            return Grants::default();
        }
        self.merge_ledger(peer, theirs.ledger.clone(), out);
        if *self.ledger == theirs.ledger {
            Grants::default()
        } else {
            Grants {
                ledger: self.ledger().clone(),
            }
        }
    }

    /// Merges the ledger of a peer that shares this node's secrets, and persists the result if it
    /// has changed.
    pub(super) fn merge_ledger(&mut self, peer: NodeId, mut theirs: Ledger, out: &mut Outbox) {
        if !self.membership.shares_secrets(peer) {
            return;
        }
        // Drop the access keys that were issued after an expulsion of which this node has not heard
        // yet. Otherwise this node could pass such a key on to the expelled node, and a node could
        // plant a key that outlives its own expulsion.
        let known_expulsions = self.expulsions();
        let owner_key = self.owner_fingerprint();
        theirs.retain(|key| {
            let is_too_new = key.owner_key == owner_key && key.expulsions > known_expulsions;
            !is_too_new
        });
        if let Some(credentials) = &self.credentials {
            theirs.retain_data_key_of(credentials.node.owner_public_key());
        }
        self.readiness.has_compared_ledger = true;

        let mut merged = self.ledger().clone();
        merged.merge(theirs);
        if merged != *self.ledger {
            self.ledger = Arc::new(merged);
            let persist = Persist {
                ledger: Some(Arc::clone(&self.ledger)),
                ..Persist::default()
            };
            self.persist(persist, AfterPersist::default(), out);
        }
    }
}
