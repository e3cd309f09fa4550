//! Joins and leaves the network: registers at bootstrap nodes, and introduces this node at the
//! addresses that operators name.

use crate::calls::{ClientCall, OwnCall, Target};
use crate::io::{CallError, Event, Outbox, Output, Persist, Reply};
use crate::model::horizon::Horizon;
use crate::model::ids::NodeId;
use crate::model::member::{Member, is_base_url};
use crate::model::time::Now;
use crate::node::trust::Informant;
use crate::node::{Acceptance, AfterPersist, Node, Purpose};
use crate::store::Store;
use crate::wire::{Introduction, Join, MembersRequest, Request};

/// How many live members are told of a graceful stop.
const FAREWELLS: usize = 8;

impl<S: Store> Node<S> {
    pub(in crate::node) fn make_due_contacts(&mut self, now: Now, out: &mut Outbox) {
        for address in self.contacts.due_bootstraps(now.instant) {
            self.register_at(address, out);
        }
        for address in self.contacts.due_introduced(now.instant) {
            self.introduce(address, None, out);
        }
        self.warn_suspects(now, out);
        if let Some(peer) = self.membership.due_dead(now.instant, &mut self.rng) {
            self.begin_exchange(now, peer, out);
        }
    }

    fn register_at(&mut self, address: String, out: &mut Outbox) {
        let root = self.records.summary().root();
        let member = self.membership.me().clone();
        let block_bytes = self.records.store().block_bytes().unwrap_or_default();
        let exchanged = self.sync.take_exchanged();
        let log = self.log.founding().map(|founding| founding.id);
        let may_found = log.is_none()
            && member.may_vote()
            && self.contacts.bootstraps().first() == Some(&address);
        let wanted = self.transfers.count() as u64;
        let messages = self.log.delivered();
        let records = root.count;
        let program = None;
        let join = Join {
            member,
            records,
            block_bytes,
            root,
            wanted,
            messages,
            program,
            exchanged,
            log,
            may_found,
        };
        let join = self.envelope(join);
        let call = OwnCall(self.ids.next());
        self.calls.insert(call, Purpose::Join(address.clone()));
        out.push(Output::Join(call, address, join));
    }

    /// Sends this node's state to every bootstrap node at once.
    fn join_all(&mut self, out: &mut Outbox) {
        for address in self.contacts.bootstraps() {
            self.register_at(address, out);
        }
    }

    pub(in crate::node) fn on_joined(
        &mut self,
        now: Now,
        call: OwnCall,
        result: Result<Introduction, CallError>,
        out: &mut Outbox,
    ) {
        let Some(Purpose::Join(address)) = self.calls.remove(&call) else {
            return;
        };
        match result {
            Ok(Introduction { members, founder }) => {
                if founder {
                    self.on_named_founder(now.instant);
                }
                self.contacts
                    .on_join_ended(&address, true, now.instant, &mut self.rng);
                // These claims are not pushed on, because the bootstrap node tells other newcomers
                // the same.
                let valid = members
                    .into_iter()
                    .filter(|member| member.validate(Horizon::at(now.wall)).is_ok());
                self.merge_claims(now, Informant::Unknown, valid.collect(), out);
            }
            Err(error) => self.on_no_answer(now, Purpose::Join(address), error, out),
        }
    }

    pub(in crate::node) fn on_introduce(
        &mut self,
        call: ClientCall,
        address: String,
        out: &mut Outbox,
    ) {
        let address = address.trim_end_matches('/').to_owned();
        if !is_base_url(&address) {
            let error = CallError::Malformed(
                "the address is not a base URL such as http://127.0.0.1:7701".into(),
            );
            out.push(Output::Reply(call, Reply::Introduce(Err(error))));
            return;
        }
        self.introduce(address, Some(call), out);
    }

    /// A listed peer has shown its claim. It counts like that of any stranger.
    pub(in crate::node) fn on_meet(
        &mut self,
        now: Now,
        call: ClientCall,
        claim: Member,
        out: &mut Outbox,
    ) {
        let id = claim.id;
        if id != self.id() && claim.validate(Horizon::at(now.wall)).is_ok() {
            let is_news = !self
                .merge_claims(now, Informant::Unknown, vec![claim], out)
                .is_empty();
            if self.membership.owner_of(id).is_some()
                && (is_news || !self.membership.is_live(id) || !self.membership.has_heard(id))
            {
                self.begin_exchange(now, id, out);
            }
        }
        let stranger =
            || CallError::Refused("the peer is not a member of this closed network".into());
        out.push(Output::Reply(
            call,
            Reply::Introduce(self.membership.member(id).cloned().ok_or_else(stranger)),
        ));
    }

    /// Exchanges member lists with the node at that address.
    pub(in crate::node) fn introduce(
        &mut self,
        address: String,
        call: Option<ClientCall>,
        out: &mut Outbox,
    ) {
        // Whoever answers there may be a stranger. A closed network tells it nothing about others.
        let members = if self.is_closed_network() {
            vec![self.membership.me().clone()]
        } else {
            self.membership.list()
        };
        let request = Request::Members(MembersRequest {
            members,
            full: true,
        });
        let target = Target::new(None, address.clone());
        self.call(target, request, Purpose::Introduction(address, call), out);
    }

    /// The node at an address has answered an introduction with its members. `asked`: an operator
    /// waits for that.
    pub(in crate::node) fn merge_introduced_members(
        &mut self,
        now: Now,
        address: &str,
        asked: bool,
        sender: NodeId,
        members: Vec<Member>,
        out: &mut Outbox,
    ) {
        if !self.is_closed_network() {
            self.merge_and_spread_claims(now, sender, members, out);
            if self
                .membership
                .member(sender)
                .is_some_and(|member| member.address == address)
            {
                self.mark_as_met(now, sender, out);
            }
            return self.membership.on_complete();
        }
        // The call expected no key, so the answer may name any sender. The other members come with
        // the exchange that follows, which does expect one.
        let own = members
            .into_iter()
            .find(|claim| claim.id == sender)
            .into_iter()
            .collect();
        let changed = self.merge_claims(
            now,
            if asked {
                Informant::Introduced
            } else {
                Informant::Unknown
            },
            own,
            out,
        );
        if changed.contains(&sender) {
            self.begin_exchange(now, sender, out);
        }
    }

    pub(in crate::node) fn on_introduction_ended(
        &mut self,
        now: Now,
        address: &str,
        call: Option<ClientCall>,
        result: Result<NodeId, CallError>,
        out: &mut Outbox,
    ) {
        // An incompatible node may be upgraded later. An operator who waits gets the error instead.
        let is_incompatible = matches!(result, Err(CallError::Incompatible(_)));
        let again = matches!(result, Err(CallError::Unreachable | CallError::Busy))
            || is_incompatible && call.is_none();
        let mut changed =
            self.contacts
                .on_introduction_ended(address, !again, now.instant, &mut self.rng);
        if call.is_some() && again {
            changed |= self
                .contacts
                .introduce(address.to_owned(), now.instant, &mut self.rng);
        }
        if changed {
            let contacts = Some(self.contacts.introduced());
            self.persist(
                Persist {
                    contacts,
                    ..Persist::default()
                },
                AfterPersist::default(),
                out,
            );
        }
        let Some(call) = call else {
            if result == Err(CallError::Unreachable) && self.acceptance() == Acceptance::Pending {
                out.push(Output::Event(Event::EntranceSilent(address.to_owned())));
            }
            let why = match result {
                Err(CallError::Refused(why)) => why,
                Err(CallError::Incompatible(error)) => error.to_string(),
                Ok(_) | Err(_) => return,
            };
            // Any node may have answered. If the address is a member's, only a call that expects
            // the member's key shows whether the network refuses this node.
            if self
                .membership
                .others()
                .all(|(member, _)| member.address != address)
            {
                self.refused = Some(why.clone());
            }
            return self.on_refused(now, address.to_owned(), why, out);
        };
        let reply = result.and_then(|id| {
            self.membership.member(id).cloned().ok_or_else(|| {
                CallError::Malformed("the peer is missing from its own member list".into())
            })
        });
        out.push(Output::Reply(call, Reply::Introduce(reply)));
    }

    /// The node at that address does not exchange members with this one.
    pub(in crate::node) fn on_refused(
        &mut self,
        now: Now,
        address: String,
        why: String,
        out: &mut Outbox,
    ) {
        self.refusals.note(&address, why.clone(), now.instant);
        out.push(Output::Event(Event::NotTaken(address, why)));
    }

    /// A member has answered, so it can be called, and neither it nor the network refuses this
    /// node.
    pub(in crate::node) fn clear_incidents(&mut self, by: NodeId) {
        self.refused = None;
        if !(self.refusals.is_empty() && self.uncallable.is_empty())
            && let Some(member) = self.membership.member(by)
        {
            self.refusals.clear(&member.address);
            self.uncallable.clear(&member.address);
        }
    }

    pub(in crate::node) fn on_leave(&mut self, call: ClientCall, out: &mut Outbox) {
        self.leaving = true;
        self.membership.leave();
        for id in self.membership.pick_some(FAREWELLS, &[], &mut self.rng) {
            let Some(target) = self.membership.target(id) else {
                continue;
            };
            let request = Request::Members(MembersRequest {
                members: vec![self.membership.me().clone()],
                full: false,
            });
            self.call(target, request, Purpose::Farewell, out);
        }
        self.join_all(out);
        self.end_waits(out);
        out.push(Output::Reply(call, Reply::Left));
    }
}
