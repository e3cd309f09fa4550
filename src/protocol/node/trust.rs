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
use crate::io::{Event, ForgetError, Outbox, Output, Persist, Reply};
use crate::membership::allowance;
use crate::model::admission::{Expulsion, MAX_NODES_OF_GUEST, Network, NotAdmitted, Scope};
use crate::model::grant::ledger::{Ledger, LedgerChange};
use crate::model::horizon::MODEST;
use crate::model::ids::{BlobId, NodeId};
use crate::model::member::{Member, MemberState};
use crate::model::owner::OwnerId;
use crate::model::time::Now;
use crate::node::{AfterPersist, Node, Purpose};
use crate::planted::{Bug, is_planted};
use crate::store::Store;
use crate::wire::{Answer, Envelope, Grants, MembersRequest, Request};

/// How long a member that is to be expelled may take to give up its vote. With few nodes this takes
/// some seconds.
const VOTE_HANDOVER_TIMEOUT: Duration = Duration::from_secs(10);
/// How often nodes that were expelled and still call are sent the proof of it.
const PROOF_INTERVAL: Duration = Duration::from_secs(1);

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

    /// The member that has this key now. A key is named by the id made from it.
    pub fn member_with(&self, key: NodeId) -> Result<NodeId, NotAdmitted> {
        match self.membership.caller(key) {
            _ if !self.is_closed_network() => Ok(key),
            None => Err(NotAdmitted::Uninvited),
            Some(member) if member.is_expelled() => Err(NotAdmitted::Expelled),
            Some(member) if member.key_id() != key => Err(NotAdmitted::OldKey),
            Some(member) => Ok(member.id),
        }
    }

    /// The name under which the member with that key uses limited resources: its id, or one for all
    /// nodes of a guest. `None` for a stranger, and in an open network.
    pub fn account_of(&self, key: NodeId) -> Option<NodeId> {
        let member = self
            .member_with(key)
            .ok()
            .filter(|_| self.is_closed_network() && self.expelled.is_none())?;
        Some(self.membership.account(member))
    }

    /// Whether the node with that key is a member.
    pub fn admits(&self, key: NodeId) -> bool {
        self.member_with(key).is_ok()
    }

    /// The id of a request's sender, if this node listens to it: to every member, and to a newcomer
    /// or a new key that shows its claim in an exchange of members.
    pub(super) fn authenticate(
        &self,
        now: Now,
        request: &Envelope<Request>,
    ) -> Result<NodeId, NotAdmitted> {
        // Others may not know it yet.
        if self.expelled.is_some() {
            return Err(NotAdmitted::Outside);
        }
        let known = self.member_with(request.sender);
        // A newcomer sends its own claim alone. So a stranger costs the check of one claim.
        let (Err(NotAdmitted::Uninvited), Request::Members(MembersRequest { members, .. })) =
            (known, &request.body)
        else {
            return known;
        };
        let [own] = &members[..] else { return known };
        let own = &self.with_own_admission_first(own.clone());
        if own.key_id() != request.sender || own.incarnation > MODEST || !self.is_proven(own) {
            return known;
        }
        match self.membership.member(own.id) {
            held if own.is_expelled()
                || held.is_some_and(Member::is_expelled) && !self.membership.readmits(own) =>
            {
                Err(NotAdmitted::Expelled)
            }
            Some(_) => Ok(own.id),
            None => self
                .check_newcomer(now, Informant::Unknown, own)
                .map(|()| own.id),
        }
    }

    /// Notes a caller that shows an admission to another network, if this node is the only one of a
    /// network that it has founded. It may have lost its data folder, and the caller may be a
    /// member of its former network. Anybody can make such a call, so it is only reported.
    pub(super) fn on_uninvited(&mut self, now: Now, request: &Request, out: &mut Outbox) {
        let has_founded = self
            .credentials
            .as_ref()
            .is_some_and(|credentials| credentials.node.began_alone());
        if has_founded
            && self.membership.others().next().is_none()
            && let Request::Members(MembersRequest { members, .. }) = request
            && let [
                Member {
                    address,
                    proof: Some(_),
                    ..
                },
            ] = &members[..]
            && self.foreign_callers.note(address, (), now.instant)
        {
            out.push(Output::Event(Event::ForeignCaller(address.clone())));
        }
    }

    /// Whether an answer may come from this network: it names a member as its sender, or has a
    /// valid claim of its sender.
    pub(super) fn is_from_member(&self, answer: &Envelope<Answer>) -> bool {
        match (self.membership.member(answer.sender), &answer.body) {
            _ if !self.is_closed_network() => true,
            (Some(member), _) => !member.is_expelled(),
            (None, Answer::Members(list)) => list
                .members
                .iter()
                .find(|claim| claim.id == answer.sender)
                .is_some_and(|own| self.is_proven(&self.with_own_admission_first(own.clone()))),
            (None, _) => false,
        }
    }

    /// Shows this node's admission to a member of the closed network, and takes its list of
    /// members.
    pub(super) fn send_admission(&mut self, target: Target, member: NodeId, out: &mut Outbox) {
        let request = Request::Members(MembersRequest {
            members: vec![self.membership.me().clone()],
            full: true,
        });
        self.call(target, request, Purpose::Admission(member), out);
    }

    /// What this node believes of a claim; `None` if nothing, or nothing new.
    pub(super) fn verify_claim(
        &mut self,
        now: Now,
        from: Informant,
        claim: Member,
    ) -> Option<Member> {
        if !self.is_closed_network() {
            return claim.proof.is_none().then_some(claim);
        }
        let mut claim = self.with_own_admission_first(claim);
        let is_mine = claim.id == self.id();
        if !is_mine {
            claim.state = self.believed_state(from, &claim);
        }
        let held = self.membership.member(claim.id);
        // A claim about this node may show a twin, even if it is older than this node's own.
        let is_news = held.is_none_or(|held| {
            if is_mine {
                claim != *held
            } else {
                claim.overrides(held)
            }
        }) || self.membership.readmits(&claim);
        let is_welcome = held.is_some() || self.check_newcomer(now, from, &claim).is_ok();
        if !is_news || !is_welcome || claim.incarnation > MODEST {
            return None;
        }
        if let Informant::Node(from) = from {
            if self.debt(now, from) >= allowance::REFUSAL_THRESHOLD {
                return None;
            }
            let accuses = is_mine
                && claim.incarnation == self.membership.me().incarnation
                && self.membership.denies(&claim);
            self.charge(
                now,
                from,
                if accuses {
                    allowance::REFUTATION
                } else {
                    allowance::CLAIM
                },
            );
        }
        (self.is_proven(&claim) || is_planted(Bug::ClaimUnchecked)).then_some(claim)
    }

    /// The state in a claim is not signed. If the informant's word does not count, this node finds
    /// out for itself.
    fn believed_state(&self, from: Informant, claim: &Member) -> MemberState {
        let is_dead_here = |held: &Member| {
            held.state == MemberState::Dead && held.incarnation == claim.incarnation
        };
        let has_left = claim.state == MemberState::Left
            && self.membership.member(claim.id).is_some_and(is_dead_here);
        if claim.is_expelled() {
            MemberState::Forgotten
        } else if self.vouches_for(from, claim) || has_left || is_planted(Bug::SlanderBelieved) {
            claim.state
        } else {
            MemberState::Alive
        }
    }

    fn vouches_for(&self, from: Informant, claim: &Member) -> bool {
        matches!(from, Informant::Node(from) if self.membership.speaks_for(from, claim.owner()))
    }

    fn is_entrance(&self, node: NodeId) -> bool {
        self.credentials
            .iter()
            .flat_map(|credentials| &credentials.node.entrances)
            .any(|entrance| entrance.is(node))
    }

    /// Whether a node that is no member yet may become one now, if the signatures of its claim
    /// hold.
    fn check_newcomer(&self, now: Now, from: Informant, claim: &Member) -> Result<(), NotAdmitted> {
        let proof = claim.proof.as_ref().ok_or(NotAdmitted::Uninvited)?;
        let is_lost = || {
            !self.membership.others().any(|(member, _)| {
                self.membership.trusts(member.id) && self.membership.has_met(member.id)
            })
        };
        let is_believed = match from {
            // An owner that has lost all its nodes learns of them from the guest through which it
            // enters.
            Informant::Node(from) => {
                self.membership.trusts(from)
                    || self.is_entrance(from) && self.membership.me().has_owner_key() && is_lost()
            }
            Informant::Introduced => true,
            Informant::Unknown => false,
        };
        if is_believed || self.is_entrance(claim.id) {
            return Ok(());
        }
        let known = self.membership.proofs_of(claim.owner());
        if claim.charter().is_some() && known.len() >= MAX_NODES_OF_GUEST {
            Err(NotAdmitted::TooMany)
        } else if proof.expelled() == Some(Scope::Owner) || self.vouches_for(from, claim) {
            Ok(())
        } else {
            proof.admission.joins(now.wall, &known)
        }
    }

    /// Whether clients may write that blob here. The founder's nodes may also clear away what an
    /// expelled guest left.
    pub(super) fn may_write(&self, blob: BlobId) -> bool {
        let mine = self.membership.me().owner();
        let is_orphaned = |owner| self.membership.nodes_of(owner).all(Member::is_expelled);
        !self.is_closed_network()
            || blob
                .owner()
                .is_none_or(|owner| owner == mine || mine == OwnerId::FOUNDER && is_orphaned(owner))
    }

    /// Whether the record of a blob can show that another node has this one's key. Other owners can
    /// write any stamp of this node into the clocks of their own blobs and of common ones.
    pub(super) fn can_reveal_duplicate_key(&self, blob: BlobId) -> bool {
        !self.is_closed_network() || blob.owner() == Some(self.membership.me().owner())
    }

    /// Adds to the debt of a node's owner, unless the node is trusted.
    pub(super) fn charge(&mut self, now: Now, node: NodeId, price: Duration) {
        if let Some(guest) = self
            .membership
            .owner_of(node)
            .filter(|_| !self.membership.trusts(node))
        {
            self.allowances.charge(guest, price, now.instant);
        }
    }

    /// The debt of a node's owner: see [`allowance`].
    pub(super) fn debt(&self, now: Now, node: NodeId) -> Duration {
        self.membership
            .owner_of(node)
            .map_or(Duration::ZERO, |owner| {
                self.allowances.debt(owner, now.instant)
            })
    }

    /// Expels a member, or all nodes of its owner. Those that vote on messages have a moment to
    /// give up their votes: of two voters, the other one could decide nothing alone afterwards.
    pub(super) fn on_expel(
        &mut self,
        now: Now,
        call: ClientCall,
        id: NodeId,
        expulsion: Expulsion,
        out: &mut Outbox,
    ) {
        let error = match self.membership.member(id) {
            None => ForgetError::Unknown,
            Some(_) if id == self.id() => ForgetError::Myself,
            Some(held)
                if self
                    .network()
                    .is_some_and(|network| expulsion.holds(network, held)) =>
            {
                self.expelling.push((
                    call,
                    held.expelled(expulsion),
                    now.instant + VOTE_HANDOVER_TIMEOUT,
                ));
                return self.complete_expulsions(now, out);
            }
            Some(_) => ForgetError::OtherOwner,
        };
        out.push(Output::Reply(call, Reply::Forget(Err(error))));
    }

    /// Expels the members that have given up their votes, or whose time for that is over.
    pub(super) fn complete_expulsions(&mut self, now: Now, out: &mut Outbox) {
        self.membership.vacating.clear();
        for (call, member, until) in std::mem::take(&mut self.expelling) {
            let is_meant = |id: NodeId| match member.expulsion() {
                Some(Expulsion {
                    scope: Scope::Owner,
                    ..
                }) => self.membership.owner_of(id) == Some(member.owner()),
                _ => id == member.id,
            };
            let voters = self.log.epoch().voters.iter().copied();
            let voting: Vec<NodeId> = voters
                .filter(|id| is_meant(*id) && self.membership.is_live(*id))
                .collect();
            if voting.is_empty() || now.instant >= until {
                self.expel(now, call, member, out);
            } else {
                self.membership.vacating.extend(voting);
                self.expelling.push((call, member, until));
            }
        }
    }

    /// The reply waits for the disk, as when a member is forgotten.
    fn expel(&mut self, now: Now, call: ClientCall, member: Member, out: &mut Outbox) {
        let mut members = self
            .membership
            .merge(vec![member.clone()], now.instant)
            .changed;
        self.expel_with_owners(now, &mut members, out);
        for member in &members {
            out.push(Output::Event(Event::MemberChanged(member.id, member.state)));
            self.sync.rumors().spread_member(member.id, None);
        }
        self.persist(
            Persist {
                members,
                ..Persist::default()
            },
            AfterPersist {
                forgotten: Some((call, member)),
                ..AfterPersist::default()
            },
            out,
        );
    }

    /// If a changed member belongs to a guest that is expelled, so are all nodes of that guest.
    /// Adds them to `changed`.
    pub(super) fn expel_with_owners(
        &mut self,
        now: Now,
        changed: &mut Vec<Member>,
        out: &mut Outbox,
    ) {
        let guests: BTreeSet<_> = changed
            .iter()
            .filter_map(Member::charter)
            .map(|charter| charter.guest.id)
            .collect();
        for guest in guests {
            let nodes = || self.membership.nodes_of(guest);
            let Some(expulsion) = nodes()
                .filter_map(Member::expulsion)
                .find(|expulsion| expulsion.scope == Scope::Owner)
            else {
                continue;
            };
            let (own, others): (Vec<_>, _) = nodes()
                .map(|member| member.expelled(expulsion))
                .partition(|member| member.id == self.id());
            changed.extend(self.membership.merge(others, now.instant).changed);
            own.into_iter().for_each(|own| self.on_expelled(own, out));
        }
    }

    /// This node itself is expelled, as that claim shows.
    pub(super) fn on_expelled(&mut self, own: Member, out: &mut Outbox) {
        if std::mem::replace(&mut self.expelled, own.expulsion()).is_none() {
            out.push(Output::Event(Event::Expelled));
            self.persist(
                Persist {
                    members: vec![own],
                    ..Persist::default()
                },
                AfterPersist::default(),
                out,
            );
        }
    }

    /// Sends the expelled node with that key the proof of it, now and then, so that it stops
    /// calling.
    pub(super) fn notify_expelled(&mut self, now: Now, key: NodeId) {
        if let Some(member) = self
            .membership
            .caller(key)
            .filter(|_| now.instant >= self.next_proof)
        {
            self.next_proof = now.instant + PROOF_INTERVAL;
            self.sync.rumors().push_member(member.id, member.id);
        }
    }

    /// The access keys and revocations that this node knows.
    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// A client changes the ledger.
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
            return out.push(Output::Reply(call, Reply::Ledger(Err(error))));
        }
        let persist = Persist {
            ledger: Some(Arc::clone(&self.ledger)),
            may_wait: is_charge,
            ..Persist::default()
        };
        if is_charge {
            // The client's write follows this persist, so the count is durable when the write is.
            self.persist(persist, AfterPersist::default(), out);
            return out.push(Output::Reply(call, Reply::Ledger(Ok(()))));
        }
        self.persist(
            persist,
            AfterPersist {
                granted: Some(call),
                ..AfterPersist::default()
            },
            out,
        );
        let live: Vec<_> = self
            .membership
            .others()
            .filter(|(member, _)| member.state.is_live())
            .map(|(member, _)| member.id)
            .collect();
        live.into_iter()
            .for_each(|peer| self.send_ledger(peer, out));
    }

    /// The fingerprint of the ledger, if the peer may know it.
    pub(super) fn ledger_fingerprint(&self, peer: NodeId) -> Option<u64> {
        self.membership
            .shares_secrets(peer)
            .then(|| self.ledger.fingerprint())?
    }

    /// Sends the ledger to a peer, if the peer may know it.
    pub(super) fn send_ledger(&mut self, peer: NodeId, out: &mut Outbox) {
        if let Some(target) = self
            .membership
            .target(peer)
            .filter(|_| self.membership.shares_secrets(peer))
        {
            self.call(
                target,
                Request::Grants(Grants {
                    ledger: self.ledger().clone(),
                }),
                Purpose::Grants(peer),
                out,
            );
        }
    }

    /// A peer sends its ledger, and gets what it lacks.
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

    /// Takes a peer's entries, and persists the ledger if they change it.
    pub(super) fn merge_ledger(&mut self, peer: NodeId, mut theirs: Ledger, out: &mut Outbox) {
        if !self.membership.shares_secrets(peer) {
            return;
        }
        // A secret waits until this node knows of the expulsions before it. Otherwise this node
        // could pass it on to an expelled node, and a node could plant a secret that outlives its
        // own expulsion.
        let expulsions = self.expulsions();
        let owner_key = self.owner_fingerprint();
        theirs.retain(|key| key.expulsions <= expulsions || key.owner_key != owner_key);
        self.readiness.has_compared_ledger = true;
        let mut merged = self.ledger().clone();
        merged.merge(theirs);
        if merged != *self.ledger {
            self.ledger = Arc::new(merged);
            self.persist(
                Persist {
                    ledger: Some(Arc::clone(&self.ledger)),
                    ..Persist::default()
                },
                AfterPersist::default(),
                out,
            );
        }
    }
}
