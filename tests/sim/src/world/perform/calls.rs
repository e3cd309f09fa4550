//! Carries requests and answers between hosts, and checks what they say.

use std::collections::BTreeSet;

use gossip_cdn_protocol::calls::{OwnCall, PeerCall, Target};
use gossip_cdn_protocol::io::{CallError, Refusal};
use gossip_cdn_protocol::model::item::RecordKey;
use gossip_cdn_protocol::wire::{Answer, Envelope, Kind, Request, SnapshotAnswer, SnapshotRequest};
use gossip_cdn_protocol::{BlobId, Input};
use rand::RngExt;

use super::pushes::{IDLE, Incoming, Received, length_of};
use crate::faults::FaultKind;
use crate::network::{Half, Parcel};
use crate::plant::Plant;
use crate::wire;
use crate::wire::Said;
use crate::world::host::OpenRequest;
use crate::world::{
    CONNECT_TIMEOUT, Event, Generation, SECOND, SMALL_WORLD, WRITTEN_OUT, World, micros,
};

/// In a world with up to this many hosts, the first exchange of each pair is recorded.
const MEETINGS_KEPT: usize = 64;
/// Microseconds after which a caller knows the key of the other end.
const HANDSHAKE: u64 = 10_000;

impl World {
    pub(super) fn check_sent(&mut self, number: usize, incarnation: u64, said: &Said<'_>) {
        self.checker.on_sent(number, said.entries());
        self.check_relays(number, said.members());
        let host = &mut self.hosts[number];
        let durable = host.disk.incarnation();
        let id = host.id;
        host.announced = host.announced.max(incarnation);
        let own = said.members().iter().filter(|member| member.id == id);
        let announced = own
            .map(|member| member.incarnation)
            .max()
            .unwrap_or(incarnation);
        self.checker
            .require(announced.max(incarnation) <= durable, || {
                format!("n{number} tells incarnation {announced} before it is durable")
            });
        for ack in &said.acks {
            let host = &self.hosts[number];
            let record = host
                .core
                .as_ref()
                .map(|core| host.disk.record(core.records().key(ack.id)))
                .unwrap_or_default();
            self.checker.on_ack(number, &host.disk, &record, *ack);
        }
    }

    /// Fails if a page of a snapshot leaves out a record that is durable and may leave.
    fn check_page(&mut self, number: usize, range: SnapshotRequest, page: &SnapshotAnswer) {
        let Some(core) = &self.hosts[number].core else {
            return;
        };
        let records = core.records();
        let after = range.after.map(|after| records.key(after));
        let next = page.next.map(|next| records.key(next));
        let covers = |key: &RecordKey| {
            (range.first..=range.last).contains(&key.hash.partition())
                && after.is_none_or(|after| *key > after)
                && next.is_none_or(|next| *key <= next)
        };
        let given: BTreeSet<BlobId> = page.give.iter().map(|entry| entry.id).collect();
        let is_due = |key: &RecordKey| {
            covers(key)
                && !given.contains(&key.blob)
                && !matches!(records.shareable(*key), Ok(None))
        };
        let platter = self.hosts[number].disk.platter();
        let left_out = platter.records().map(|(key, _)| *key).find(is_due);
        drop(platter);
        self.checker.require(left_out.is_none(), || {
            format!("n{number} leaves a record out of its snapshot: {left_out:?}")
        });
    }

    /// Whether this message is written as JSON and read back.
    fn is_sample(&self) -> bool {
        let one_in = if self.hosts.len() > SMALL_WORLD {
            16 * WRITTEN_OUT
        } else {
            WRITTEN_OUT
        };
        self.next_event.is_multiple_of(one_in)
    }

    pub(super) fn call(
        &mut self,
        number: usize,
        call: OwnCall,
        target: &Target,
        mut request: Envelope<Request>,
    ) {
        let mut said = wire::said_in_request(&mut request.body);
        self.check_sent(number, request.incarnation, &said);
        if self.settings.plant == Some(Plant::SiblingsStayHome) {
            said.winners_only();
        }
        let to = self.addresses.get(&target.address).copied();
        let kind = request.body.kind();
        let attacks = to.is_some_and(|to| self.attacks(number, to));
        let cargo = self.load(number, call, attacks, &mut request.body);
        self.lie_in_request(number, attacks, &mut request.body);
        self.equivocate(number, target, &mut request.body);
        self.watch_placement(number, attacks, &mut request.body);
        let written = !self.is_sample() || wire::request_survives(&request);
        self.checker.require(written, || {
            format!("n{number} sends a request that does not survive the wire: {request:?}")
        });
        if attacks {
            self.garble(&mut request, |json| kind.read_request(json).ok());
        }
        request.sender = self.hosts[number].key_id;
        if self.transcript.is_on() {
            let whom = to.map_or_else(|| "nowhere".into(), |to| format!("n{to}"));
            let text = self.transcript.request(&request.body);
            self.note(Some(number), format_args!("-> {whom}  {text}"));
        }
        let bytes = if self.weighs() {
            wire::weight(&request)
        } else {
            0
        };
        if self.counts(number) {
            self.report
                .of(kind)
                .on_request(wire::PATH + kind.name().len() as u64, bytes);
        }
        let generation = self.hosts[number].this_generation();
        self.hosts[number].calls.insert(call, Some(kind));
        if to.is_some_and(|to| !self.connects(number, to, target, kind != Kind::Callback)) {
            self.at(
                self.now + CONNECT_TIMEOUT,
                Event::Answered(generation, call, Err(CallError::Unreachable), 0),
            );
            return;
        }
        // TLS ends a call to a member that has another key by now, before anything is sent.
        let there = to
            .map(|to| &self.hosts[to])
            .filter(|host| host.core.is_some() && Some(host.id) == target.id);
        if let Some(found) = there
            .map(|host| host.key_id)
            .filter(|found| Some(*found) != target.key)
        {
            self.at(
                self.now + HANDSHAKE,
                Event::Answered(generation, call, Err(CallError::AnotherNode(found)), 0),
            );
            return;
        }
        let incoming = Incoming {
            back: Some((generation, call)),
            request,
            bytes,
            cargo,
        };
        let arrival = to.and_then(|to| {
            let at = self.carry_request(number, to, target, &incoming)?;
            Some((to, at))
        });
        let gives_up_at = match arrival {
            None => self.now + CONNECT_TIMEOUT,
            Some(_) if incoming.cargo.is_empty() => self.now + micros(kind.timeout()),
            Some((_, at)) => at + self.transfer_time(length_of(&incoming.cargo)) + IDLE,
        };
        self.at(
            gives_up_at,
            Event::Answered(generation, call, Err(CallError::Unreachable), 0),
        );
        match arrival {
            Some((to, at)) => drop(self.at(at, Event::Request(to, incoming))),
            None if to.is_none() => self.acted(FaultKind::NewAddress),
            None => {}
        }
    }

    /// Puts a request on the network, and schedules the duplicates that faults make of it. Returns
    /// when the request itself arrives, or `None` if it is lost.
    fn carry_request(
        &mut self,
        number: usize,
        to: usize,
        target: &Target,
        incoming: &Incoming,
    ) -> Option<u64> {
        if target.id.is_some_and(|id| {
            id != self.hosts[to].id || self.hosts[to].core.is_none() && self.hosts[to].moves
        }) {
            self.tally.acted(FaultKind::NewAddress);
        }
        let parcel = Parcel {
            from: number,
            to,
            half: Half::Request,
            bytes: incoming.bytes + length_of(&incoming.cargo),
        };
        let duplicate = || Incoming {
            back: None,
            ..incoming.clone()
        };
        if self.network.duplicates(&mut self.rng, &mut self.tally)
            && let Some(at) = self
                .network
                .carry(parcel, self.now, &mut self.rng, &mut self.tally)
        {
            self.at(at, Event::Request(to, duplicate()));
        }
        if self.plan.has(FaultKind::LateCall) && !self.healing && self.rng.random_ratio(1, 12) {
            self.tally.acted(FaultKind::LateCall);
            let at = self.now + self.rng.random_range(SECOND / 2..10 * SECOND);
            self.at(at, Event::Request(to, duplicate()));
        }
        self.network
            .carry(parcel, self.now, &mut self.rng, &mut self.tally)
    }

    /// Lets a call to the host `to` fail. The caller learns that as fast as an answer would travel.
    pub(super) fn fail_call(
        &mut self,
        to: usize,
        back: Option<(Generation, OwnCall)>,
        error: CallError,
    ) {
        let Some((generation, call)) = back else {
            return;
        };
        let parcel = Parcel {
            from: to,
            to: generation.0,
            half: Half::Answer,
            bytes: 0,
        };
        if let Some(at) = self
            .network
            .carry(parcel, self.now, &mut self.rng, &mut self.tally)
        {
            self.at(at, Event::Answered(generation, call, Err(error), 0));
        }
    }

    pub(in crate::world) fn deliver(&mut self, to: usize, incoming: Incoming) {
        if self.hosts[to].core.is_none() {
            // No process listens there.
            self.fail_call(to, incoming.back, CallError::Unreachable);
        } else if incoming.cargo.is_empty() {
            self.ask_core(to, incoming, Received::default());
        } else {
            self.begin_receiving(to, incoming);
        }
    }

    /// Passes a call to a host's core. `received` is what the host has made of its bytes.
    pub(super) fn ask_core(&mut self, to: usize, incoming: Incoming, received: Received) {
        let Incoming {
            back,
            mut request,
            bytes,
            ..
        } = incoming;
        self.occupy(to, bytes);
        if let Request::Layout(layout) = &mut request.body {
            self.distort(to, layout);
        }
        self.report.copies += wire::said_in_request(&mut request.body).entries().len() as u64;
        if let (Some(broadcasts), Request::Log(call)) = (&mut self.broadcasts, &request.body) {
            broadcasts.on_call(request.sender, self.hosts[to].id, call);
        }
        if let (Some(((caller, _), _)), Request::Rumors(rumors)) = (back, &request.body)
            && self.attacks(to, caller)
            && !rumors.acks.is_empty()
        {
            self.forge_acks(caller, &rumors.acks);
        }
        let is_hostile = self.is_hostile(request.sender);
        let is_expelled = is_hostile && self.has_expelled(to);
        let host = &mut self.hosts[to];
        host.next_peer_call += 1;
        let call = PeerCall(host.next_peer_call);
        let range = if let Request::Snapshot(range) = &request.body {
            Some(*range)
        } else {
            None
        };
        host.asked.insert(
            call,
            OpenRequest {
                back,
                kind: request.body.kind(),
                range,
                is_hostile,
                is_expelled,
                received,
            },
        );
        self.input(to, Input::Request(call, request));
    }

    pub(super) fn answer(
        &mut self,
        number: usize,
        call: PeerCall,
        mut answer: Result<Envelope<Answer>, Refusal>,
    ) {
        let Some(open) = self.hosts[number].asked.remove(&call) else {
            self.checker.fail(format!(
                "n{number} answers a request twice, or one that nobody made"
            ));
            return;
        };
        let back = open.back;
        let kind = open.kind;
        self.conclude(number, open.received, &mut answer);
        self.checker
            .require(!open.is_expelled || answer.is_err(), || {
                format!("n{number} answers a guest that it knows to be expelled")
            });
        let attacks = back.is_some_and(|((caller, _), _)| self.attacks(number, caller));
        if attacks && self.rng.random_ratio(1, 8) {
            return;
        }
        let mut result = match answer {
            Ok(answer) => Ok(answer),
            Err(Refusal::Busy { .. } | Refusal::Stopped { .. }) => {
                self.report.busy += 1;
                Err(CallError::Busy)
            }
            // The host called an address that was another's and is its own now, or it is one of two
            // hosts with the same key.
            Err(refusal @ Refusal::FromSelf)
                if self.checker.has_doubts()
                    || back.is_none_or(|((caller, _), _)| caller == number) =>
            {
                Err(CallError::Refused(refusal.to_string()))
            }
            Err(Refusal::OtherNetwork) => Err(CallError::OtherNetwork),
            // In a closed network, news of a member may come after the member itself.
            Err(refusal @ Refusal::NotAdmitted(_)) => Err(CallError::Refused(refusal.to_string())),
            Err(refusal) if open.is_hostile => Err(CallError::Refused(refusal.to_string())),
            Err(refusal) => {
                self.checker
                    .fail(format!("n{number} refuses a peer: {refusal}"));
                return;
            }
        };
        if let (
            Some(range),
            Ok(Envelope {
                body: Answer::Snapshot(page),
                ..
            }),
        ) = (open.range, &result)
        {
            self.check_page(number, range, page);
        }
        if let Ok(envelope) = &mut result {
            let mut said = wire::said_in_answer(&mut envelope.body);
            self.check_sent(number, envelope.incarnation, &said);
            if self.settings.plant == Some(Plant::SiblingsStayHome) {
                said.winners_only();
            }
            self.lie_in_answer(number, attacks, &mut envelope.body);
            self.boast(number, kind, attacks, &mut envelope.body);
            let written = !self.is_sample() || wire::answer_survives(envelope);
            self.checker.require(written, || {
                format!("n{number} gives an answer that does not survive the wire: {envelope:?}")
            });
            if attacks {
                self.garble(envelope, |json| kind.read_answer(json).ok());
            }
        }
        let bytes = result.as_ref().map_or(0, |envelope| {
            if self.weighs() {
                wire::weight(envelope)
            } else {
                0
            }
        });
        if back.is_none_or(|((caller, _), _)| self.counts(caller)) {
            self.report.of(kind).on_answer(bytes);
        }
        self.occupy(number, bytes);
        let Some((generation, call)) = back else {
            return;
        };
        if kind == Kind::Exchange && self.hosts.len() <= MEETINGS_KEPT {
            self.meetings
                .entry((generation.0, number))
                .or_insert(self.now);
        }
        let parcel = Parcel {
            from: number,
            to: generation.0,
            half: Half::Answer,
            bytes,
        };
        if let Some(at) = self
            .network
            .carry(parcel, self.now, &mut self.rng, &mut self.tally)
        {
            self.at(at, Event::Answered(generation, call, result, bytes));
        }
    }

    pub(in crate::world) fn answered(
        &mut self,
        generation: Generation,
        call: OwnCall,
        mut result: Result<Envelope<Answer>, CallError>,
        bytes: u64,
    ) {
        if !self.lives(generation) {
            return;
        }
        let Some(kind) = self.hosts[generation.0].calls.remove(&call) else {
            return;
        };
        self.hosts[generation.0].outgoing.remove(&call);
        self.occupy(generation.0, bytes);
        if let Ok(Envelope {
            body: Answer::Layout(layout),
            ..
        }) = &mut result
        {
            self.distort(generation.0, layout);
        }
        if self.transcript.is_on() {
            let (from, text) = match &result {
                Ok(answer) => (
                    self.transcript.node(answer.sender),
                    self.transcript.answer(&answer.body),
                ),
                Err(error) => ("nobody".into(), format!("{error:?}")),
            };
            self.note(Some(generation.0), format_args!("<- {from}  {text}"));
        }
        if let (Some(kind), Ok(answer)) = (kind, &mut result) {
            if self.counts(generation.0) {
                self.report.of(kind).answered += 1;
                if matches!(
                    kind,
                    Kind::Cells | Kind::Partitions | Kind::Sketches | Kind::Items
                ) {
                    self.searched_until = self.now;
                }
            }
            self.report.copies += wire::said_in_answer(&mut answer.body).entries().len() as u64;
            if let (Some(broadcasts), Answer::Log(said)) = (&mut self.broadcasts, &answer.body) {
                broadcasts.on_answer(answer.sender, self.hosts[generation.0].id, said);
            }
        }
        self.input(generation.0, Input::Answered(call, result));
    }
}
