//! Executes the outputs of a host's protocol core, such as network calls and disk writes, in the
//! simulation.

use std::collections::BTreeSet;
use std::sync::Arc;

use gossip_cdn_protocol::calls::{ClientCall, OwnCall, PeerCall, Target};
use gossip_cdn_protocol::io::{
    CallError, Event as Noted, Misbehaviour, RecoverError, Refusal, Reply, Written,
};
use gossip_cdn_protocol::log::disk::LogChange;
use gossip_cdn_protocol::log::outcome::RequestId;
use gossip_cdn_protocol::model::condition::Change;
use gossip_cdn_protocol::model::item::RecordKey;
use gossip_cdn_protocol::placement::transfer::Lane;
use gossip_cdn_protocol::wire::{
    Answer, Envelope, Introduction, JOIN_PERIOD, Join, Kind, Request, SnapshotAnswer,
    SnapshotRequest,
};
use gossip_cdn_protocol::{BlobId, Command, Content, Input, Output, Persist};
use rand::RngExt;

use super::host::OpenRequest;
use super::promises::Promise;
use super::{
    BOOTSTRAP_HOST, CHECKED_IN_LARGE_WORLD, CONNECT_TIMEOUT, Event, Generation, JOIN_TIMEOUT,
};
use super::{SECOND, SMALL_WORLD, WRITTEN_OUT, World, micros};
use crate::checker::{self, Cause, Writing};
use crate::client::{Bucket, ClientRequest, value_of};
use crate::disk::{Committed, Queued};
use crate::faults::FaultKind;
use crate::network::{Half, Parcel};
use crate::plant::Plant;
use crate::wire::Said;
use crate::{transcript, wire};

/// In a world with up to this many hosts, the first exchange of each pair is recorded.
const MEETINGS_KEPT: usize = 64;
/// Microseconds after which a caller knows the key of the other end.
const HANDSHAKE: u64 = 10_000;

impl World {
    /// Gives a core an input and performs its outputs. Every input comes this way.
    pub(super) fn input(&mut self, host: usize, input: Input) {
        let out = self.handle(host, input);
        self.perform_all(host, out, None);
    }

    fn handle(&mut self, number: usize, input: Input) -> Vec<Output> {
        let now = self.hosts[number].now(self.now);
        let mut out = Vec::new();
        let large = self.hosts.len() > SMALL_WORLD;
        if let Some(core) = self.hosts[number].core.as_mut() {
            core.handle(now, input, &mut out);
            if !large || self.handled.is_multiple_of(CHECKED_IN_LARGE_WORLD) {
                core.check();
            }
        }
        out
    }

    fn perform_all(&mut self, number: usize, out: Vec<Output>, writing: Option<&Writing>) {
        for output in out {
            self.perform(number, output, writing);
        }
        self.arm(number);
    }

    fn perform(&mut self, number: usize, output: Output, writing: Option<&Writing>) {
        match output {
            Output::Call(call, target, request) => self.call(number, call, &target, request),
            Output::Join(call, _, join) => self.join(number, call, join),
            Output::Answer(call, answer) => self.answer(number, call, answer),
            Output::Reply(call, reply) => self.on_reply(number, call, reply),
            Output::Persist(persist) => self.persist(number, persist, writing),
            Output::Inspect(call, hashes) => self.inspect(number, call, hashes),
            Output::FetchShard(fetch) => self.begin_shard_fetch(number, fetch),
            Output::Fetch(fetch) => self.fetch(number, fetch),
            Output::Hurry(transfer) => {
                let is_throttled = self.hosts[number]
                    .landings
                    .get(&transfer)
                    .is_none_or(|landing| landing.lane == Lane::Throttled);
                self.checker.require(is_throttled, || {
                    format!("n{number} hurries a transfer that is not throttled")
                });
            }
            Output::IdentityTaken(conflict) => self.give_up(number, &conflict),
            // The nodes share no network segment, so heartbeats are off.
            Output::Heartbeat(_) => {}
            Output::Event(event) => {
                if let Noted::Misbehaved(_, Misbehaviour::Malformed | Misbehaviour::Foreign, what) =
                    &event
                    && !self.has_liars()
                {
                    self.checker.fail(format!(
                        "n{number} takes a message of another core for bad: {what}"
                    ));
                }
                if self.transcript.is_on() {
                    let text = self.transcript.event(&event);
                    self.note(Some(number), format_args!("notes {text}"));
                }
                self.on_noted(number, &event);
            }
            Output::Stop(error) => {
                self.note(Some(number), format_args!("core ends: {error}"));
                let generation = self.hosts[number].this_generation();
                self.at(self.now, Event::Stop(generation));
                self.at(self.now + 100_000, Event::Start(number));
            }
        }
    }

    /// Passes an event of a core to the report and the checkers.
    fn on_noted(&mut self, number: usize, event: &Noted) {
        match event {
            Noted::MemberChanged(id, state) => {
                self.watch
                    .on_belief(number, *id, *state, self.now, &mut self.report)
            }
            Noted::Refuted(_) => self.report.refutations += 1,
            Noted::Delivered(place) => {
                let checked =
                    self.chronicle
                        .on_delivered(number, *place, &self.hosts[number].disk.log());
                self.require_of_log(checked);
                if let Some(broadcasts) = &mut self.broadcasts {
                    broadcasts.on_delivered(self.hosts[number].id, place.id, self.now);
                }
            }
            Noted::LogForked(fork) => self.require_of_log(Err(format!(
                "n{number} reports {fork:?}, but all voters are honest"
            ))),
            Noted::LogJoined(_)
            | Noted::LogsApart(..)
            | Noted::Conflict(_)
            | Noted::Misbehaved(..)
            | Noted::NoHolder(_)
            | Noted::AddressTaken(..)
            | Noted::NotTaken(..)
            | Noted::ForeignCaller(_)
            | Noted::EntranceSilent(_)
            | Noted::RelaysChanged(_)
            | Noted::Reachability(_)
            | Noted::Expelled
            | Noted::FloorLost
            | Noted::Silent(_) => {}
        }
    }

    pub(super) fn ask_for_write(
        &mut self,
        number: usize,
        wish: ClientRequest,
    ) -> Option<ClientCall> {
        let writing = self.expected_writing(number, &wish)?;
        let call = self.client_call();
        self.tried += 1;
        if self.transcript.is_on() {
            self.note_write(number, call, &wish);
        }
        let mut pinned = None;
        if let Some(bytes) = wish.bytes {
            let name = bytes.hash();
            self.hosts[number].disk.pin(name);
            self.hosts[number].disk.queue_block(name, bytes, None);
            pinned = Some(name);
            self.sync(number);
        }
        if let (None, true, Some(Content::Payload(restored))) =
            (pinned, self.placed.is_on(), &writing.content)
            && wish.write.sources.is_empty()
        {
            self.hosts[number].disk.pin(restored.hash);
            pinned = Some(restored.hash);
        }
        self.hosts[number].clients.insert(call, pinned);
        let condition = wish.write.condition.clone();
        let sources = wish.write.sources.clone();
        let disks = self.disks_promised(number);
        let named = wish
            .write
            .blob
            .and_then(|blob| RequestId::of(blob, &wish.write));
        let out = self.handle(number, Input::Command(call, Command::Write(wish.write)));
        if let Some((id, content)) = named
            .or_else(|| self.hosts[number].core.as_ref()?.request_of(call))
            .zip(writing.content.clone())
        {
            self.checker.on_attempt(
                id,
                checker::Request {
                    host: number,
                    content,
                    condition,
                    sources,
                    began: self.now,
                    disks,
                },
            );
            self.promises.insert(call, Promise::Ordered(id));
        }
        self.perform_all(number, out, Some(&writing));
        Some(call)
    }

    /// Returns what the checker needs to judge the records that a host persists for this request,
    /// or `None` if the host does not run.
    fn expected_writing(&self, number: usize, wish: &ClientRequest) -> Option<Writing> {
        let core = self.hosts.get(number)?.core.as_ref()?;
        let before = wish
            .write
            .blob
            .map(|blob| core.records().record(core.records().key(blob)));
        let before = before.and_then(Result::ok).unwrap_or_default();
        let live = before.winner().and_then(|winner| value_of(&winner.content));
        let content = match &wish.write.change {
            Change::Put(payload) => Some(Content::Payload(payload.clone())),
            Change::Configure(settings) => Some(Content::Bucket(Arc::clone(settings))),
            Change::System(record) => Some(Content::System(Arc::clone(record))),
            Change::Begin(upload) => Some(Content::Upload(Arc::clone(upload))),
            Change::Delete | Change::Edit(_) => Some(Content::Tombstone),
            Change::Restore(version) => before
                .version(*version)
                .map(|version| version.content.clone()),
        };
        // A node that judges a write alone must find its condition true, and its bucket eventual.
        let is_plain = |blob: BlobId| {
            if blob.is_hidden() {
                blob.is_of_plain_upload()
            } else {
                Bucket::of(blob).is_none()
            }
        };
        let is_local = wish
            .write
            .blob
            .is_none_or(|blob| is_plain(blob) && !wish.write.condition.needs_order())
            && wish
                .write
                .sources
                .iter()
                .all(|source| source.is_of_plain_upload());
        Some(Writing {
            allowed: is_local && checker::holds(&wish.write.condition, live),
            before,
            content,
        })
    }

    /// Writes a client's request into the transcript.
    fn note_write(&mut self, number: usize, call: ClientCall, wish: &ClientRequest) {
        let blob = wish
            .write
            .blob
            .map_or_else(|| "a new blob".into(), transcript::blob);
        let what = match &wish.write.change {
            Change::Put(payload) => format!(
                "put {} ({} bytes)",
                transcript::hash(payload.hash),
                payload.size
            ),
            Change::Configure(settings) => format!("make bucket {}", settings.name),
            Change::Begin(_) | Change::System(_) | Change::Delete | Change::Edit(_) => {
                wish.write.change.to_string()
            }
            Change::Restore(version) => {
                format!("restore {}", self.transcript.version_id(*version))
            }
        };
        self.note(
            Some(number),
            format_args!(
                "client c{} asks: {what} as {blob}, copies {}",
                call.0, wish.write.copies
            ),
        );
    }

    fn on_reply(&mut self, number: usize, call: ClientCall, reply: Reply) {
        if let Some(pinned) = self.hosts[number].clients.remove(&call) {
            if let Some(hash) = pinned {
                self.hosts[number].disk.unpin(hash);
            }
            self.sync(number);
        }
        if self.transcript.is_on() {
            let text = match &reply {
                Reply::Write(Ok(written)) => {
                    let blob = transcript::blob(written.blob);
                    let version = self.transcript.version_id(written.version);
                    format!("{blob} is {version}, on {} nodes", written.copies)
                }
                Reply::Write(Err(error)) => format!("not written: {error:?}"),
                Reply::Want(result) => format!("wanted: {result:?}"),
                Reply::Holders(holders) => format!(
                    "{} holders",
                    holders.as_ref().map_or(0, |holders| holders.holders.len())
                ),
                Reply::Count(counts) => format!("copies {counts:?}"),
                Reply::Layout(result) => format!("layout {result:?}"),
                Reply::Introduce(result) => format!("introduced: {}", result.is_ok()),
                Reply::Say(result) => format!("said: {}", result.is_ok()),
                Reply::AdoptLog(result) => format!("adopted: {}", result.is_ok()),
                Reply::Forget(result) => format!("forgotten: {}", result.is_ok()),
                Reply::Ledger(result) => format!("ledger {result:?}"),
                Reply::Visible(everywhere) => format!("visible: {everywhere}"),
                Reply::Replicated(copies) => format!("replicated: {}", copies.is_some()),
                Reply::Barrier(result) => format!("barrier {result:?}"),
                Reply::Recover(result) => format!(
                    "recovered: {:?}",
                    result.map(|founding| founding.timeline())
                ),
                Reply::ConfirmTime(result) => format!("time confirmed {result:?}"),
                Reply::Concluded => "concluded".into(),
                Reply::Left => "left".into(),
            };
            self.note(Some(number), format_args!("answers c{}: {text}", call.0));
        }
        self.check_promise(number, call, &reply);
        if let Reply::Recover(result) = &reply {
            self.hosts[number].recoveries -= 1;
            self.open_recoveries = self.open_recoveries.saturating_sub(usize::from(
                result.is_ok() || *result == Err(RecoverError::Busy),
            ));
            self.coverage.recoveries += u64::from(result.is_ok());
        }
        if let Reply::Say(Ok(said)) = &reply {
            if let Some(broadcasts) = &mut self.broadcasts {
                broadcasts.on_accepted(call, said.id);
            }
            let checked = self
                .chronicle
                .on_said(number, *said, &self.hosts[number].disk.log());
            self.require_of_log(checked);
        }
        if let Reply::Write(Ok(written)) = &reply {
            self.check_written(number, written);
            self.client.learn(written.blob);
        }
        if matches!(reply, Reply::Left) {
            self.hosts[number].leaving = true;
        }
        let first = self.replies.insert(call, reply).is_none();
        self.checker.require(first, || {
            format!("n{number} answers its client c{} twice", call.0)
        });
        self.wake_client(call);
    }

    fn check_written(&mut self, number: usize, written: &Written) {
        // The second disk of an ordered write has its bytes, and gets the record later.
        let is_pinned = written.version.writer.is_log() && written.copies <= 2;
        if is_pinned {
            self.on_promised(written);
        }
        // The word of the hostile guest counts for one copy.
        let copies = if is_pinned {
            0
        } else {
            written.copies - usize::from(self.forger.is_some())
        };
        let key = self.hosts[number]
            .core
            .as_ref()
            .map(|core| core.records().key(written.blob));
        let record = |host: &super::Host| key.map(|key| host.disk.record(key)).unwrap_or_default();
        // The disks of others matter only if copies were requested.
        let others = if written.copies > 1 && !is_pinned {
            self.hosts.as_slice()
        } else {
            &[]
        };
        let others = others
            .iter()
            .filter(|host| host.number != number && !host.is_hostile());
        let disks: Vec<_> = others
            .map(|host| (host.number, &host.disk, record(host)))
            .collect();
        let host = &self.hosts[number];
        self.checker.on_acknowledged(
            number,
            &Written {
                copies,
                ..written.clone()
            },
            &host.disk,
            record(host),
            disks,
        );
    }

    fn persist(&mut self, number: usize, persist: Persist, writing: Option<&Writing>) {
        let own = self.hosts[number].id.0;
        if !self.has_liars() {
            self.checker.on_claims(number, &persist.members);
        }
        self.check_among_owners(number, &persist.members);
        self.watch_persist(number, &persist);
        let is_recovering = self.hosts[number].recoveries > 0
            || persist
                .log
                .iter()
                .any(|change| matches!(change, LogChange::Join(_)));
        let cause = Cause {
            write: writing,
            is_recovering,
            applied: is_recovering.then(|| self.applied(number)).flatten(),
        };
        for change in &persist.records {
            let host = &self.hosts[number];
            let before = host
                .shadow
                .get(&change.key)
                .cloned()
                .unwrap_or_else(|| host.disk.record(change.key));
            self.checker.on_change(number, own, &before, change, cause);
            if self.transcript.is_on() {
                let blob = transcript::blob(change.key.blob);
                let record = self.transcript.record(&change.record);
                self.note(Some(number), format_args!("persists {blob}={record}"));
            }
            self.hosts[number]
                .shadow
                .insert(change.key, change.record.clone());
        }
        if self.transcript.is_on() && !persist.members.is_empty() {
            let members = self.transcript.members(&persist.members);
            self.note(Some(number), format_args!("persists members [{members}]"));
        }
        if self.transcript.is_on()
            && let Some(text) = transcript::log_changes(&persist)
        {
            self.note(Some(number), format_args!("persists {text}"));
        }
        if self.settings.plant == Some(Plant::AckBeforePersist) {
            let generation = self.hosts[number].this_generation();
            self.at(
                self.now,
                Event::Input(generation, Box::new(Input::Persisted(persist.id, Ok(())))),
            );
        }
        if self.hosts[number].doomed && !(persist.records.is_empty() && persist.pins.is_empty()) {
            self.hosts[number].doomed = false;
            let at = self.now + self.rng.random_range(0..self.plan.fsync);
            let generation = self.hosts[number].this_generation();
            self.at(at, Event::Doom(generation));
        }
        self.hosts[number].disk.queue(Queued::Persist(persist));
        self.sync(number);
    }

    /// Begins an fsync if one is due.
    pub(super) fn sync(&mut self, number: usize) {
        self.check_released(number);
        if self.hosts[number].disk.begin() {
            let took = self.fsync(number);
            if self.hosts[number].slowdown > 1 {
                self.acted(FaultKind::SlowDisk);
            }
            let generation = self.hosts[number].this_generation();
            self.at(self.now + took, Event::Synced(generation));
        }
    }

    pub(super) fn synced(&mut self, number: usize) {
        let committed = self.hosts[number].disk.finish();
        committed
            .iter()
            .for_each(|committed| self.check_commit(number, committed));
        let early = self.settings.plant == Some(Plant::AckBeforePersist);
        let generation = self.hosts[number].this_generation();
        for committed in committed {
            if !self.lives(generation) {
                return;
            }
            match committed.queued {
                Queued::Persist(persist) if !early => {
                    self.input(number, Input::Persisted(persist.id, Ok(())))
                }
                Queued::Persist(_)
                | Queued::File { .. }
                | Queued::Unlink(_)
                | Queued::Row { transfer: None, .. } => {}
                Queued::Row {
                    transfer: Some(transfer),
                    ..
                } => self.landed(number, transfer),
                Queued::Shard {
                    block, transfer, ..
                } => self.input(number, Input::Fetched(transfer, vec![(block, Ok(()))])),
            }
        }
        self.sync(number);
    }

    pub(super) fn check_commit(&mut self, number: usize, committed: &Committed) {
        let persist = match &committed.queued {
            Queued::Persist(persist) => persist,
            Queued::Row { .. } | Queued::Shard { .. } | Queued::File { .. } | Queued::Unlink(_) => {
                return;
            }
        };
        self.watch_log(number, &persist.log);
        for change in &persist.records {
            self.checker.on_durable(number, change);
            // A durable record needs no shadow.
            if self.hosts[number]
                .shadow
                .get(&change.key)
                .is_some_and(|record| *record == change.record)
            {
                self.hosts[number].shadow.remove(&change.key);
            }
        }
        committed
            .handed_off
            .iter()
            .for_each(|handed_off| self.check_handoff(number, handed_off));
        self.checker.on_issued(
            self.hosts[number].id,
            persist.incarnation.unwrap_or_default(),
        );
        self.on_stored(number, &committed.fresh);
        self.report.needed +=
            self.checker
                .on_fresh(number, &committed.fresh, &mut self.report.spread);
        committed
            .dropped
            .iter()
            .for_each(|dropped| self.checker.on_dropped(number, dropped));
    }

    fn check_sent(&mut self, number: usize, incarnation: u64, said: &Said<'_>) {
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

    fn call(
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
        if let Request::Pin(pins) = &mut request.body {
            self.enclose(number, attacks, pins);
        }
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
        let arrival = to.and_then(|to| {
            let at = self.carry_request(number, to, target, &request, bytes)?;
            Some((to, at))
        });
        let timeout = if arrival.is_some() {
            micros(kind.timeout())
        } else {
            CONNECT_TIMEOUT
        };
        self.at(
            self.now + timeout,
            Event::Answered(generation, call, Err(CallError::Unreachable), 0),
        );
        match arrival {
            Some((to, at)) => drop(self.at(
                at,
                Event::Request {
                    to,
                    back: Some((generation, call)),
                    request,
                    bytes,
                },
            )),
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
        request: &Envelope<Request>,
        bytes: u64,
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
            bytes,
        };
        if self.network.duplicates(&mut self.rng, &mut self.tally)
            && let Some(at) = self
                .network
                .carry(parcel, self.now, &mut self.rng, &mut self.tally)
        {
            self.at(
                at,
                Event::Request {
                    to,
                    back: None,
                    request: request.clone(),
                    bytes,
                },
            );
        }
        if self.plan.has(FaultKind::LateCall) && !self.healing && self.rng.random_ratio(1, 12) {
            self.tally.acted(FaultKind::LateCall);
            let at = self.now + self.rng.random_range(SECOND / 2..10 * SECOND);
            self.at(
                at,
                Event::Request {
                    to,
                    back: None,
                    request: request.clone(),
                    bytes,
                },
            );
        }
        self.network
            .carry(parcel, self.now, &mut self.rng, &mut self.tally)
    }

    pub(super) fn deliver(
        &mut self,
        to: usize,
        back: Option<(Generation, OwnCall)>,
        mut request: Envelope<Request>,
        bytes: u64,
    ) {
        if self.hosts[to].core.is_none() {
            // No process listens there. The caller learns that as fast as an answer would travel.
            if let Some((generation, call)) = back
                && let Some(at) = self.network.carry(
                    Parcel {
                        from: to,
                        to: generation.0,
                        half: Half::Answer,
                        bytes: 0,
                    },
                    self.now,
                    &mut self.rng,
                    &mut self.tally,
                )
            {
                self.at(
                    at,
                    Event::Answered(generation, call, Err(CallError::Unreachable), 0),
                );
            }
            return;
        }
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
            },
        );
        self.input(to, Input::Request(call, request));
    }

    fn answer(&mut self, number: usize, call: PeerCall, answer: Result<Envelope<Answer>, Refusal>) {
        let Some(OpenRequest {
            back,
            kind,
            range,
            is_hostile,
            is_expelled,
        }) = self.hosts[number].asked.remove(&call)
        else {
            self.checker.fail(format!(
                "n{number} answers a request twice, or one that nobody made"
            ));
            return;
        };
        self.checker.require(!is_expelled || answer.is_err(), || {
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
            // In a closed network, news of a member may come after the member itself.
            Err(refusal @ Refusal::NotAdmitted(_)) => Err(CallError::Refused(refusal.to_string())),
            Err(refusal) if is_hostile => Err(CallError::Refused(refusal.to_string())),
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
        ) = (range, &result)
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

    pub(super) fn answered(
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

    fn join(&mut self, number: usize, call: OwnCall, join: Envelope<Join>) {
        let mut claim = vec![join.body.member.clone()];
        self.check_sent(
            number,
            join.incarnation,
            &Said {
                members: Some(&mut claim),
                ..Said::default()
            },
        );
        self.report.joins.on_request(
            "/join".len() as u64,
            if self.weighs() {
                wire::weight(&join)
            } else {
                0
            },
        );
        self.note(Some(number), format_args!("-> bootstrap  join"));
        let generation = self.hosts[number].this_generation();
        self.hosts[number].calls.insert(call, None);
        self.at(
            self.now + JOIN_TIMEOUT,
            Event::Joined(generation, call, Err(CallError::Unreachable)),
        );
        if let Some(at) = self.network.carry(
            Parcel {
                from: number,
                to: BOOTSTRAP_HOST,
                half: Half::Request,
                bytes: 0,
            },
            self.now,
            &mut self.rng,
            &mut self.tally,
        ) {
            self.at(
                at,
                Event::Join {
                    from: generation,
                    call,
                    join,
                },
            );
        }
    }

    pub(super) fn register(&mut self, from: Generation, call: OwnCall, join: &Envelope<Join>) {
        if self.registry.down {
            self.acted(FaultKind::BootstrapDown);
            return;
        }
        let claim = &join.body.member;
        if self
            .registry
            .members
            .get(&claim.id)
            .is_none_or(|held| claim.overrides(held))
        {
            self.registry.members.insert(claim.id, claim.clone());
        }
        if std::mem::take(&mut self.registry.is_emptied) {
            self.registry.names_from = self.now + micros(JOIN_PERIOD);
        }
        let may = self.registry.names && self.registry.founder.is_none();
        if may
            && (join.body.may_found && self.now >= self.registry.names_from
                || join.body.log.is_some())
        {
            self.registry.founder = Some(claim.id);
        }
        let founder = self.registry.founder == Some(claim.id) && join.body.log.is_none();
        let introduction = Introduction {
            members: self.registry.members.values().cloned().collect(),
            founder,
        };
        self.report.joins.on_answer(if self.weighs() {
            wire::weight(&introduction)
        } else {
            0
        });
        if let Some(at) = self.network.carry(
            Parcel {
                from: BOOTSTRAP_HOST,
                to: from.0,
                half: Half::Answer,
                bytes: 0,
            },
            self.now,
            &mut self.rng,
            &mut self.tally,
        ) {
            self.at(at, Event::Joined(from, call, Ok(introduction)));
        }
    }

    pub(super) fn joined(
        &mut self,
        generation: Generation,
        call: OwnCall,
        result: Result<Introduction, CallError>,
    ) {
        if !self.lives(generation) || self.hosts[generation.0].calls.remove(&call).is_none() {
            return;
        }
        if self.transcript.is_on() {
            let text = result.as_ref().map_or_else(
                |error| format!("{error:?}"),
                |introduction| self.transcript.members(&introduction.members),
            );
            self.note(Some(generation.0), format_args!("<- bootstrap  [{text}]"));
        }
        self.report.joins.answered += u64::from(result.is_ok());
        self.input(generation.0, Input::Joined(call, result));
    }
}
