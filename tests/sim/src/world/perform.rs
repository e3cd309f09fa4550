//! Executes the outputs of a host's protocol core, such as network calls and disk writes, in the
//! simulation.

mod calls;
mod clients;
mod joins;
mod persists;
pub(super) mod pushes;
pub(super) mod staging;

use gossip_cdn_protocol::io::{Event as Noted, Misbehaviour};
use gossip_cdn_protocol::placement::transfer::Lane;
use gossip_cdn_protocol::{Input, Output};

use super::{CHECKED_IN_LARGE_WORLD, Event, SMALL_WORLD, World};
use crate::checker::Writing;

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
            Output::Scan(scan) => self.scan(number, scan),
            Output::FetchShard(fetch) => self.begin_shard_fetch(number, fetch),
            Output::Store(piece) => self.store_piece(number, piece),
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
            | Noted::OtherNetwork(_)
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
}
