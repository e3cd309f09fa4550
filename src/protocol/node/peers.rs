//! Dispatches the requests of peers, and the answers to this node's calls.
//!
//! Every message is validated before it changes any state: protocol version, cluster name, size
//! limits and, in a closed network, the sender's membership.

use crate::calls::{OwnCall, PeerCall};
use crate::io::{CallError, Event, Misbehaviour, Outbox, Output, Refusal};
use crate::membership::allowance;
use crate::model::admission::NotAdmitted;
use crate::model::error::StoreError;
use crate::model::horizon::Horizon;
use crate::model::ids::NodeId;
use crate::model::owner::OwnerId;
use crate::model::time::Now;
use crate::node::{Node, Purpose};
use crate::placement::Placement;
use crate::store::Store;
use crate::sync::SyncPurpose;
use crate::sync::reconciliation::{BUSY, items_of, sketches_of};
use crate::sync::snapshot::page_of;
use crate::wire::{
    Answer, Digest, Envelope, HoldsAnswer, ItemsAnswer, MemberList, MembersRequest,
    PartitionsAnswer, Probed, Request, SnapshotAnswer, Taken, check_version,
};

impl<S: Store> Node<S> {
    /// Handles a request. Returns the answer, or `None` if the answer goes out as an output of its
    /// own.
    pub(super) fn on_request(
        &mut self,
        now: Now,
        call: PeerCall,
        request: Envelope<Request>,
        out: &mut Outbox,
    ) -> Result<Option<Result<Envelope<Answer>, Refusal>>, StoreError> {
        let from = match self.check_request(now, &request, out) {
            Ok(from) => from,
            Err(refusal) => return Ok(Some(Err(refusal))),
        };
        self.on_heard_from(now, from, request.incarnation, out);
        self.callbacks.on_called(from, now.instant);
        if let Err(refusal) = self.reserve_capacity(now, from, &request.body) {
            return Ok(Some(Err(refusal)));
        }
        self.ask_for_log(now, from, &request.body, out);
        let answer = match request.body {
            Request::Probe(probe) => match self.on_probe(now, call, probe, out) {
                Some(alive) => Answer::Probe(Probed { alive }),
                None => return Ok(None),
            },
            Request::Callback(probe) => match self.on_callback(now, from, call, probe, out) {
                Ok(Some(alive)) => Answer::Probe(Probed { alive }),
                Ok(None) => return Ok(None),
                Err(refusal) => return Ok(Some(Err(refusal))),
            },
            Request::Log(said) => {
                self.on_log_call(now, from, call, *said, out)?;
                return Ok(None);
            }
            Request::Show(show) => {
                self.on_show(now, from, call, show, out)?;
                return Ok(None);
            }
            Request::Handoff(_) | Request::Garbage(_) if self.leaving => {
                return Ok(Some(Err(BUSY)));
            }
            Request::Handoff(asked) => {
                return self
                    .with_placement(now, out, |placement, cx| {
                        placement.on_handoff(cx, from, call, asked)
                    })
                    .map(|()| None);
            }
            Request::Keeps(asked) => Answer::Keeps(Placement::on_keeps(&self.records, asked)?),
            Request::Layout(theirs) => {
                self.with_placement(now, out, |placement, cx| {
                    placement.merge_layout(cx, from, theirs)
                });
                Answer::Layout(self.placement.layout().clone())
            }
            Request::Exchange(digest) => {
                Answer::Exchange(self.answer_exchange(now, from, digest, out))
            }
            Request::Cells(cells) => {
                match self
                    .sync
                    .on_cells(&self.membership, from, &cells, now.instant)
                {
                    Ok(cells) => Answer::Cells(cells),
                    Err(refusal) => return Ok(Some(Err(refusal))),
                }
            }
            Request::Partitions(_) => Answer::Partitions(self.partitions()),
            Request::Pin(asked) => return Ok(self.on_pin(now, from, call, asked, out)?.map(Err)),
            Request::Submit(submission) => {
                Answer::Submitted(self.on_submission(now, from, submission, out))
            }
            Request::Barrier(asked) => Answer::Barrier(self.on_last_vote(asked)),
            Request::Garbage(asked) => {
                self.with_writes(now, out, |writes, cx| {
                    writes.on_garbage(cx, from, call, asked)
                });
                return Ok(None);
            }
            Request::Freeze(_) if self.membership.owner_of(from) != Some(OwnerId::FOUNDER) => {
                return Ok(Some(Err(BUSY)));
            }
            Request::Freeze(freeze) => Answer::Frozen(Box::new(self.on_freeze(now, freeze, out)?)),
            Request::Sketches(sketches) => Answer::Sketches(sketches_of(&sketches, &self.records)?),
            Request::Items(items) => Answer::Items(ItemsAnswer {
                complete: self.completeness(),
                ..items_of(&items, &self.records)?
            }),
            Request::Records(records) => Answer::Records(self.on_records(now, from, records, out)?),
            Request::Snapshot(range) => {
                self.counters.snapshot_pages_served += 1;
                Answer::Snapshot(SnapshotAnswer {
                    complete: self.completeness(),
                    ..page_of(&range, &self.records)?
                })
            }
            Request::Members(MembersRequest { members, full }) => {
                self.merge_and_spread_claims(now, from, members, out);
                let members = if full {
                    self.membership.list()
                } else {
                    self.membership.recent_changes(now.instant)
                };
                Answer::Members(MemberList {
                    members,
                    fingerprint: Some(self.membership.fingerprint()),
                })
            }
            Request::Rumors(rumors) => {
                self.on_rumors(now, from, rumors, out)?;
                Answer::Taken(Taken {})
            }
            Request::Acks(acks) => {
                self.on_acks(from, acks, out);
                Answer::Taken(Taken {})
            }
            Request::Grants(grants) => Answer::Grants(self.on_grants(from, grants, out)),
            Request::Holds(holds) => Answer::Holds(HoldsAnswer {
                holds: self.holds(&holds)?,
            }),
        };
        Ok(Some(Ok(self.envelope(answer))))
    }

    fn partitions(&self) -> PartitionsAnswer {
        PartitionsAnswer {
            roots: self.records.summary().partitions().to_vec(),
            complete: self.completeness(),
        }
    }

    /// If this node belongs to no log and the peer to one, asks it for that. So does a node that
    /// waits for the log of a recovery.
    fn ask_for_log(&mut self, now: Now, peer: NodeId, request: &Request, out: &mut Outbox) {
        let has_one = matches!(
            request,
            Request::Log(_) | Request::Exchange(Digest { log: Some(_), .. })
        );
        let is_asked = || {
            self.calls
                .values()
                .any(|purpose| matches!(purpose, Purpose::Exchange(asked) if *asked == peer))
        };
        let is_another = matches!(request, Request::Log(call) if self.log.founding().is_some_and(|ours| ours.id != call.log));
        if (has_one && self.log.founding().is_none() || is_another && self.log.abstains())
            && !self.log.is_joining()
            && !is_asked()
        {
            self.begin_exchange(now, peer, out);
        }
    }

    /// A peer that compares records with this node's, or takes them, needs a place. While this node
    /// takes a snapshot, it gets all records from it and reconciles with no peer. A guest that has
    /// cost much gets nothing for a moment.
    fn reserve_capacity(
        &mut self,
        now: Now,
        peer: NodeId,
        request: &Request,
    ) -> Result<(), Refusal> {
        if self.debt(now, peer) >= allowance::REFUSAL_THRESHOLD {
            return Err(BUSY);
        }
        self.charge(now, peer, allowance::of_request(request));
        match request {
            Request::Cells(_) | Request::Sketches(_) | Request::Items(_) | Request::Records(_)
                if self.sync.is_taking_snapshot() =>
            {
                Err(BUSY)
            }
            Request::Partitions(_)
            | Request::Sketches(_)
            | Request::Items(_)
            | Request::Records(_)
            | Request::Snapshot(_) => self.sync.enter_session(&self.membership, peer, now.instant),
            Request::Exchange(_)
            | Request::Cells(_)
            | Request::Members(_)
            | Request::Rumors(_)
            | Request::Show(_)
            | Request::Acks(_)
            | Request::Keeps(_)
            | Request::Handoff(_)
            | Request::Layout(_)
            | Request::Holds(_)
            | Request::Grants(_)
            | Request::Probe(_)
            | Request::Callback(_)
            | Request::Pin(_)
            | Request::Submit(_)
            | Request::Barrier(_)
            | Request::Garbage(_)
            | Request::Freeze(_)
            | Request::Log(_) => Ok(()),
        }
    }

    /// Refuses a request that is not for this node, or that breaks a rule, before anything changes.
    /// Returns its sender.
    fn check_request(
        &mut self,
        now: Now,
        request: &Envelope<Request>,
        out: &mut Outbox,
    ) -> Result<NodeId, Refusal> {
        let (kind, refusal) = if let Err(error) = check_version(request.version) {
            (Misbehaviour::Foreign, Refusal::Incompatible(error))
        } else if request.cluster != self.cluster {
            (
                Misbehaviour::Foreign,
                Refusal::OtherCluster {
                    ours: self.cluster.clone(),
                    theirs: request.cluster.clone(),
                },
            )
        } else if request.sender == self.membership.me().key_id() {
            self.on_request_from_self(now, &request.body);
            return Err(Refusal::FromSelf);
        } else if let Err(error) = request.validate(Horizon::at(now.wall)) {
            (
                Misbehaviour::Malformed,
                Refusal::Malformed(error.to_string()),
            )
        } else {
            // This is no misbehaviour: news of a new member may be on its way.
            let heard = self.authenticate(now, request);
            if heard == Err(NotAdmitted::Expelled) {
                self.notify_expelled(now, request.sender);
            } else if heard == Err(NotAdmitted::Uninvited) {
                self.on_uninvited(now, &request.body, out);
            }
            return Ok(heard?);
        };
        self.report_misbehaviour(request.sender, kind, refusal.to_string(), out);
        Err(refusal)
    }

    pub(super) fn on_answered(
        &mut self,
        now: Now,
        call: OwnCall,
        result: Result<Envelope<Answer>, CallError>,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        let Some(purpose) = self.calls.remove(&call) else {
            return Ok(());
        };
        match self.check_answer(now, &purpose, result, out) {
            Ok(envelope) => {
                self.clear_incidents(envelope.sender);
                self.membership.on_call_ended(envelope.sender, true);
                self.readiness.refusers.remove(&envelope.sender);
                self.on_heard_from(now, envelope.sender, envelope.incarnation, out);
                // A node that was probed on a peer's behalf is not met yet: it answered at the
                // address that the peer gave.
                if let Some(peer) = purpose.peer().filter(|_| {
                    !matches!(purpose, Purpose::ProbeForPeer(..) | Purpose::Callback(..))
                }) {
                    self.mark_as_met(now, peer, out);
                }
                if matches!(
                    purpose,
                    Purpose::Exchange(_) | Purpose::Admission(_) | Purpose::Probe(_)
                ) {
                    self.membership.health.on_success();
                }
                self.on_answer(now, purpose, envelope, out)
            }
            Err(error) => {
                self.on_no_answer(now, purpose, error, out);
                Ok(())
            }
        }
    }

    /// Checks an answer like a request, and also that it comes from the node that was called.
    fn check_answer(
        &mut self,
        now: Now,
        purpose: &Purpose,
        result: Result<Envelope<Answer>, CallError>,
        out: &mut Outbox,
    ) -> Result<Envelope<Answer>, CallError> {
        let expected = purpose.peer();
        let envelope = match (result, expected) {
            (Ok(envelope), _) => envelope,
            (Err(CallError::AnotherNode(found)), Some(peer)) => {
                return Err(self.on_address_taken(now, purpose, peer, found, out));
            }
            (Err(error), _) => {
                if let (CallError::Malformed(what), Some(peer)) = (&error, expected) {
                    self.report_misbehaviour(peer, Misbehaviour::Malformed, what.clone(), out);
                }
                return Err(error);
            }
        };
        check_version(envelope.version).map_err(CallError::Incompatible)?;
        if envelope.cluster != self.cluster {
            self.report_misbehaviour(
                envelope.sender,
                Misbehaviour::Foreign,
                "wrong cluster name".into(),
                out,
            );
            return Err(CallError::Refused(format!(
                "the peer belongs to the cluster {:?}",
                envelope.cluster
            )));
        }
        if let Some(peer) = expected.filter(|peer| *peer != envelope.sender) {
            return Err(self.on_address_taken(now, purpose, peer, envelope.sender, out));
        }
        if let Err(error) = envelope.validate(Horizon::at(now.wall)) {
            self.report_misbehaviour(
                envelope.sender,
                Misbehaviour::Malformed,
                error.to_string(),
                out,
            );
            return Err(CallError::Malformed(error.to_string()));
        }
        if !self.is_from_member(&envelope) {
            return Err(CallError::Refused(
                "the peer is not a member of this closed network".into(),
            ));
        }
        Ok(envelope)
    }

    /// The node `found` is where `peer` should be, so `peer` is not reached.
    fn on_address_taken(
        &mut self,
        now: Now,
        purpose: &Purpose,
        peer: NodeId,
        found: NodeId,
        out: &mut Outbox,
    ) -> CallError {
        // Two homes may use the same private address. If either end is hidden, this only means that
        // there is no direct route.
        let has_relays = |id| {
            self.membership
                .member(id)
                .is_some_and(|member| !member.relays().is_empty())
        };
        if matches!(purpose, Purpose::Callback(..)) || has_relays(peer) {
            return CallError::Unreachable;
        }
        let is_hidden = has_relays(self.id());
        // In a closed network it may be the same node with a new key, which it shows when it is
        // asked for its members. A hidden node asks too, because no member can call it to tell it
        // so.
        let may_be_it = self
            .member_with(found)
            .ok()
            .is_none_or(|found| found == peer);
        if let Some(target) = self.membership.target(peer).filter(|_| may_be_it) {
            self.introduce(target.address, None, out);
            return CallError::Unreachable;
        }
        if is_hidden {
            return CallError::Unreachable;
        }
        let struck = self.membership.on_address_taken(peer, now.instant);
        self.persist_members(struck.into_iter().collect(), None, out);
        out.push(Output::Event(Event::AddressTaken(peer, found)));
        CallError::Unreachable
    }

    fn on_answer(
        &mut self,
        now: Now,
        purpose: Purpose,
        envelope: Envelope<Answer>,
        out: &mut Outbox,
    ) -> Result<(), StoreError> {
        if let Purpose::CatchUp(_, number) = purpose {
            return self.on_catch_up_answer(now, number, envelope, out);
        }
        match (purpose, envelope.body) {
            (Purpose::Write(peer, asked), answer) => self.with_writes(now, out, |writes, cx| {
                writes.on_answer(cx, peer, asked, Some(answer))
            }),
            (Purpose::Freeze(peer), Answer::Frozen(frozen)) => self.on_frozen(peer, Some(*frozen)),
            (Purpose::Time(peer), Answer::Barrier(vote)) => self.clocks.on_reading(peer, vote.time),
            (Purpose::Exchange(peer), Answer::Exchange(theirs)) => {
                self.on_exchange_answer(now, peer, theirs, out)
            }
            (Purpose::Sync(peer, SyncPurpose::Reconcile(step)), answer) => {
                self.on_reconciliation_answer(now, peer, &step, answer, out)?
            }
            (Purpose::Sync(peer, SyncPurpose::Snapshot(asked)), answer) => {
                self.on_snapshot_answer(now, peer, asked, answer, out)?
            }
            (Purpose::Probe(_) | Purpose::Ping(_), Answer::Probe(_))
            | (Purpose::Warning(_), Answer::Taken(_)) => {}
            (Purpose::IndirectProbe(helper, about), Answer::Probe(probed)) => self.on_probe_result(
                now,
                about,
                Some(probed.alive && self.believes_report(helper, about)),
                out,
            ),
            (
                Purpose::ProbeForPeer(_, peer_call) | Purpose::Callback(_, peer_call),
                Answer::Probe(_),
            ) => self.answer_probe_request(peer_call, true, out),
            (Purpose::CallbackRequest(peer), Answer::Probe(probed)) => {
                self.on_callback_result(now, peer, Ok(probed.alive), out)
            }
            (Purpose::Members(_, full), Answer::Members(list)) => {
                self.merge_and_spread_claims(now, envelope.sender, list.members, out);
                match list.fingerprint {
                    _ if full => self.membership.on_complete(),
                    Some(fingerprint) => self.membership.on_changes_exchanged(fingerprint),
                    None => {}
                }
            }
            (Purpose::Admission(_), Answer::Members(list)) => {
                self.merge_and_spread_claims(now, envelope.sender, list.members, out);
                self.membership.on_complete();
            }
            (Purpose::Farewell, Answer::Members(_)) => {}
            (Purpose::Introduction(address, call), Answer::Members(list)) => {
                self.merge_introduced_members(
                    now,
                    &address,
                    call.is_some(),
                    envelope.sender,
                    list.members,
                    out,
                );
                self.on_introduction_ended(now, &address, call, Ok(envelope.sender), out);
            }
            (Purpose::Log(peer, asked), Answer::Log(answer)) => {
                self.on_log_answer(now, peer, asked, *answer, out)
            }
            (Purpose::Placement(peer, asked), answer) if asked.expects(&answer) => self
                .with_placement(now, out, |placement, cx| {
                    placement.on_answer(cx, peer, asked, Some(answer))
                }),
            (Purpose::Sync(peer, SyncPurpose::Rumors), Answer::Taken(_)) => {
                self.sync.rumors().on_ended(peer, true)
            }
            (Purpose::Sync(peer, SyncPurpose::Show), Answer::Taken(_)) => {
                self.with_sync(now, out, |sync, cx| sync.on_show_ended(cx, peer, true))
            }
            (Purpose::Grants(peer), Answer::Grants(grants)) => {
                self.merge_ledger(peer, grants.ledger, out)
            }
            (Purpose::Acks(_), Answer::Taken(_)) => {}
            (Purpose::Holds(peer, call), Answer::Holds(answer)) => {
                self.on_search_answer(call, Some(peer).filter(|_| answer.holds), out)
            }
            (purpose, _) => {
                self.report_misbehaviour(
                    envelope.sender,
                    Misbehaviour::Malformed,
                    "the response does not match the request".into(),
                    out,
                );
                self.on_no_answer(
                    now,
                    purpose,
                    CallError::Malformed("the response does not match the request".into()),
                    out,
                );
            }
        }
        Ok(())
    }

    pub(super) fn on_no_answer(
        &mut self,
        now: Now,
        purpose: Purpose,
        error: CallError,
        out: &mut Outbox,
    ) {
        self.counters.calls_failed += 1;
        if let (CallError::Incompatible(error), Some(peer)) = (&error, purpose.peer()) {
            self.on_incompatible(peer, *error, out);
        }
        // A refusal and `Busy` are signs of life. An answer that is no message at all may come from
        // any program at that address.
        let silent = matches!(error, CallError::Unreachable | CallError::Malformed(_));
        if let Some(peer) = purpose.peer().filter(|_| {
            silent && !matches!(purpose, Purpose::CallbackRequest(_) | Purpose::Callback(..))
        }) {
            self.membership.on_call_ended(peer, false);
        }
        if let Some(peer) = purpose
            .peer()
            .filter(|peer| silent && self.detects_failure(&purpose, *peer))
        {
            self.on_unreached(now, peer, out);
        }
        if let (Some(lan), Some(peer), false) = (&mut self.lan, purpose.peer(), silent) {
            lan.on_sign_of_life(peer);
        }
        match purpose {
            Purpose::Sync(peer, asked) => {
                self.with_sync(now, out, |sync, cx| sync.on_failed(cx, peer, asked, &error))
            }
            Purpose::Log(peer, asked) => self.unanswered.push((peer, asked)),
            Purpose::Write(peer, asked) => self.with_writes(now, out, |writes, cx| {
                writes.on_answer(cx, peer, asked, None)
            }),
            Purpose::CatchUp(_, number) => self.on_catch_up_failed(now, number, &error),
            Purpose::Freeze(peer) => self.on_frozen(peer, None),
            Purpose::Placement(peer, asked) => self.with_placement(now, out, |placement, cx| {
                placement.on_answer(cx, peer, asked, None)
            }),
            Purpose::Holds(_, call) => self.on_search_answer(call, None, out),
            Purpose::Introduction(address, call) => {
                self.on_introduction_ended(now, &address, call, Err(error), out)
            }
            Purpose::Join(address) => {
                self.contacts
                    .on_join_ended(&address, false, now.instant, &mut self.rng)
            }
            Purpose::IndirectProbe(_, about) | Purpose::Probe(about) => {
                self.on_probe_result(now, about, None, out)
            }
            Purpose::Ping(ping) if silent => self.membership.pings.on_failed(ping, now.instant),
            Purpose::Ping(ping) => self.membership.pings.end(ping.to),
            Purpose::ProbeForPeer(_, peer_call) => self.answer_probe_request(peer_call, false, out),
            Purpose::Callback(peer, peer_call) => {
                self.on_callback_failed(now, peer, peer_call, &error, out)
            }
            Purpose::CallbackRequest(peer) => self.on_callback_result(now, peer, Err(error), out),
            Purpose::Exchange(peer)
                if self.is_closed_network() && matches!(error, CallError::Refused(_)) =>
            {
                // The member has forgotten this node, for example because its disk was put back.
                if let Some(target) = self.membership.target(peer) {
                    self.send_admission(target, peer, out);
                }
            }
            Purpose::Admission(peer) => {
                if let (CallError::Refused(why), Some(target)) =
                    (error, self.membership.target(peer))
                {
                    // A guest must not be able to stop this node's writes.
                    if self.membership.trusts(peer) {
                        self.readiness.refusers.insert(peer);
                        self.refused = Some(why.clone());
                    }
                    self.on_refused(now, target.address, why, out);
                }
            }
            Purpose::Exchange(_)
            | Purpose::Members(..)
            | Purpose::Time(_)
            | Purpose::Acks(_)
            | Purpose::Grants(_)
            | Purpose::Warning(_)
            | Purpose::Farewell => {}
        }
    }

    /// Whether a failed call of this kind says something new about `peer`.
    fn detects_failure(&self, purpose: &Purpose, peer: NodeId) -> bool {
        match purpose {
            // If the probe is over, it has taken this silence into account already, or another node
            // has reached the member since.
            Purpose::Exchange(_) | Purpose::Admission(_) | Purpose::Probe(_) => {
                self.probes.contains(peer)
            }
            // The peer on whose behalf this node called judges the silence. Otherwise the nodes
            // that probe a dead node for others would start probes of their own, and so on. If a
            // helper does not answer, the cause may be the member that it was asked about, or a
            // lossy path: where one call in ten gets no answer, each probe would cause the next
            // one. An exchange finds whether the helper lives, as for every member.
            Purpose::ProbeForPeer(..) | Purpose::IndirectProbe(..) => false,
            // These calls use no relay.
            Purpose::CallbackRequest(_) | Purpose::Callback(..) => false,
            // These calls spread news about a member. If their failures counted, one suspicion that
            // is told to all would cause the next ones.
            Purpose::Sync(_, SyncPurpose::Rumors) | Purpose::Members(..) => false,
            // All nodes ask the same few voters.
            Purpose::Time(_) => false,
            // Pings only decide whom this node's clients wait for.
            Purpose::Ping(_) => false,
            Purpose::Placement(_, asked) => asked.detects_failures(),
            Purpose::Sync(
                _,
                SyncPurpose::Reconcile(_) | SyncPurpose::Snapshot(_) | SyncPurpose::Show,
            )
            | Purpose::Log(..)
            | Purpose::Write(..)
            | Purpose::CatchUp(..)
            | Purpose::Freeze(_)
            | Purpose::Acks(_)
            | Purpose::Holds(..)
            | Purpose::Grants(_)
            | Purpose::Warning(_)
            | Purpose::Introduction(..)
            | Purpose::Farewell
            | Purpose::Join(_) => true,
        }
    }
}

impl Purpose {
    /// The member called.
    fn peer(&self) -> Option<NodeId> {
        match self {
            Self::Exchange(peer)
            | Self::Sync(peer, _)
            | Self::Admission(peer)
            | Self::Members(peer, _)
            | Self::Probe(peer)
            | Self::IndirectProbe(peer, _)
            | Self::Log(peer, _)
            | Self::Write(peer, _)
            | Self::CatchUp(peer, _)
            | Self::Freeze(peer)
            | Self::Time(peer)
            | Self::ProbeForPeer(peer, _)
            | Self::CallbackRequest(peer)
            | Self::Callback(peer, _)
            | Self::Warning(peer)
            | Self::Placement(peer, _)
            | Self::Acks(peer)
            | Self::Grants(peer)
            | Self::Holds(peer, _) => Some(*peer),
            Self::Ping(ping) => Some(ping.to),
            Self::Introduction(..) | Self::Farewell | Self::Join(_) => None,
        }
    }
}
