//! Defines the simulator's events and dispatches them in order.
//!
//! 1. Events run one at a time, ordered by their time and then by when they were scheduled.
//! 2. While a process is paused or busy, its events wait in its inbox. Events from before its last
//!    restart are dropped.
//! 3. The simulation stops at the first invariant violation.

use std::time::Duration;

use gossip_cdn_protocol::calls::{ClientCall, OwnCall, TransferId};
use gossip_cdn_protocol::io::ShardFetch;
use gossip_cdn_protocol::io::{CallError, Fetch};
use gossip_cdn_protocol::wire::{Answer, Envelope, Introduction, Join};
use gossip_cdn_protocol::{BlobId, ContentHash, Input};

use super::buckets::Read;
use super::perform::pushes::{Incoming, Received};
use super::{NOTABLE_DRIFT, Scenario, World, micros};
use crate::client::ClientRequest;
use crate::disk::Bytes;
use crate::faults::{Cpu, FaultKind};

/// A host and the number of its generation. An event for an earlier generation is dropped.
pub(super) type Generation = (usize, u64);

#[derive(Debug)]
pub(super) enum Event {
    Tick(Generation),
    /// A call reaches that host.
    Request(usize, Incoming),
    /// The bytes that follow a call have arrived.
    Pushed(Generation, Box<Incoming>, Received),
    /// The blocks of a plain push have waited long enough for their records.
    LetGo(Generation, Received),
    /// A host passes a client's write to its core again, now that its block is stored.
    Rewrite(Generation, ClientCall, Box<ClientRequest>),
    Answered(
        Generation,
        OwnCall,
        Result<Envelope<Answer>, CallError>,
        u64,
    ),
    Join {
        from: Generation,
        call: OwnCall,
        join: Envelope<Join>,
    },
    Joined(Generation, OwnCall, Result<Introduction, CallError>),
    Serve {
        from: usize,
        to: Generation,
        fetch: Fetch,
    },
    /// A host follows the recipe for a shard.
    FetchShard(Generation, Box<ShardFetch>),
    Arrive {
        to: Generation,
        transfer: TransferId,
        results: Vec<(ContentHash, Arrived)>,
    },
    Synced(Generation),
    Input(Generation, Box<Input>),
    Start(usize),
    Stop(Generation),
    Write,
    Say,
    /// A client of a strong bucket sends a request.
    Visit,
    /// It sends a request again.
    Repeat(Box<ClientRequest>),
    /// A client of an upload goes on after that call.
    Proceed(ClientCall),
    /// A client reads a key that it has just written.
    ReadBack(BlobId),
    /// A host reads its store for a client.
    Look(Generation, Box<Read>),
    /// An operator tells some host to recover.
    Recover,
    Trouble,
    Mend(u64),
    Expose(usize),
    Relief(usize),
    Doom(Generation),
    BootstrapUp,
    /// Something happens that moves copies.
    Stir,
    /// The hostile guest sends a forgery.
    Forge,
    /// The founder expels the hostile guest.
    Expel,
    /// The disk of a host is put back to the state that was kept.
    PutBack(usize),
    /// A scrub reads everything on the disk of a host.
    Scrub(usize),
    /// The identity of a host has ended, so it takes a new key.
    NewKey(Generation),
    /// A host that was stopped or busy goes on.
    Wake(Generation),
}

impl Event {
    /// The host whose process handles it; `None` if no process does.
    fn handled_by(&self) -> Option<usize> {
        match self {
            Self::Tick((host, _))
            | Self::Request(host, _)
            | Self::Pushed((host, _), ..)
            | Self::LetGo((host, _), _)
            | Self::Rewrite((host, _), ..)
            | Self::Answered((host, _), ..)
            | Self::Joined((host, _), ..)
            | Self::Serve { from: host, .. }
            | Self::Arrive { to: (host, _), .. }
            | Self::FetchShard((host, _), _)
            | Self::Synced((host, _))
            | Self::Look((host, _), _)
            | Self::Input((host, _), _) => Some(*host),
            Self::Join { .. }
            | Self::Start(_)
            | Self::Stop(_)
            | Self::Write
            | Self::Say
            | Self::Visit
            | Self::Repeat(_)
            | Self::Proceed(_)
            | Self::ReadBack(_)
            | Self::Recover
            | Self::Trouble
            | Self::Mend(_)
            | Self::Expose(_)
            | Self::Relief(_)
            | Self::Doom(_)
            | Self::BootstrapUp
            | Self::Stir
            | Self::Forge
            | Self::Expel
            | Self::PutBack(_)
            | Self::Scrub(_)
            | Self::NewKey(_)
            | Self::Wake(_) => None,
        }
    }
}

/// A holder's answer for one block.
#[derive(Debug, Clone, Copy)]
pub(super) enum Arrived {
    Bytes(Bytes),
    Absent,
    /// The bytes ended early.
    Short(Bytes),
    Unreachable,
}

impl World {
    /// Lets one event happen; `false` if there is none.
    pub fn step(&mut self) -> bool {
        let next = self
            .queue
            .first_key_value()
            .map(|((at, _), _)| *at)
            .filter(|_| self.checker.failure().is_none());
        next.inspect(|_| self.happen_next()).is_some()
    }

    /// Runs the world for this long.
    pub fn run_for(&mut self, duration: Duration) {
        let end = self.now + micros(duration);
        self.run_until(end);
    }

    pub(super) fn run_until(&mut self, end: u64) {
        while self.checker.failure().is_none() {
            if self
                .queue
                .first_key_value()
                .is_none_or(|((at, _), _)| *at > end)
            {
                break;
            }
            self.happen_next();
        }
        self.now = end.max(self.now);
    }

    fn happen_next(&mut self) {
        let Some(((at, _), event)) = self.queue.pop_first() else {
            return;
        };
        self.now = at;
        self.checker.set_now(at);
        self.handled += 1;
        if let Some(event) = self.unless_held(event) {
            self.come_about(event);
        }
    }

    pub(super) fn at(&mut self, at: u64, event: Event) -> (u64, u64) {
        self.next_event += 1;
        let key = (at, self.next_event);
        self.queue.insert(key, event);
        key
    }

    pub(super) fn lives(&self, generation: Generation) -> bool {
        let (number, starts) = generation;
        self.hosts
            .get(number)
            .is_some_and(|host| host.generation == starts && host.core.is_some())
    }

    /// Lets an event happen now, or when the process that handles it is free.
    pub(super) fn come_about(&mut self, event: Event) {
        let Some(number) = event.handled_by() else {
            return self.happen(event);
        };
        let now = self.now;
        let host = &mut self.hosts[number];
        if host.core.is_none() || host.held_until() <= now && host.inbox.is_empty() {
            return self.happen(event);
        }
        let paused = host.paused_until > now;
        if matches!(event, Event::Tick(_)) {
            host.tick = None;
        }
        host.inbox.push_back(event);
        if host.inbox.len() == 1 {
            let at = host.held_until();
            let generation = host.this_generation();
            self.at(at, Event::Wake(generation));
        }
        if paused {
            self.acted(FaultKind::Pause);
        }
    }

    /// Handles the first event in the inbox, and comes back for the next.
    pub(super) fn wake(&mut self, generation: Generation) {
        let number = generation.0;
        if self.hosts[number].held_until() <= self.now
            && let Some(event) = self.hosts[number].inbox.pop_front()
        {
            self.happen(event);
        }
        // Handling may have ended this generation.
        if self.lives(generation) && !self.hosts[number].inbox.is_empty() {
            let at = self.hosts[number].held_until().max(self.now);
            self.at(at, Event::Wake(generation));
        }
    }

    /// Keeps the process of a host busy for the time that a message of this size takes.
    pub(super) fn occupy(&mut self, number: usize, bytes: u64) {
        if let Some(Cpu {
            per_message,
            bytes_per_micro,
        }) = self.plan.cpu
        {
            self.hosts[number].busy_until = self.now + per_message + bytes / bytes_per_micro;
        }
    }

    pub(super) fn happen(&mut self, event: Event) {
        match event {
            Event::Tick(generation) if self.lives(generation) => {
                self.hosts[generation.0].tick = None;
                if self.hosts[generation.0].drifted(self.now) > NOTABLE_DRIFT {
                    self.acted(FaultKind::ClockDrift);
                }
                self.input(generation.0, Input::Tick);
            }
            Event::Request(to, incoming) => self.deliver(to, incoming),
            Event::Pushed(generation, incoming, received) if self.lives(generation) => {
                self.receive(generation.0, *incoming, received)
            }
            Event::LetGo(generation, received) if self.lives(generation) => {
                self.let_go(generation.0, received, true)
            }
            Event::Rewrite(generation, call, wish) if self.lives(generation) => {
                self.submit_write(generation.0, call, *wish)
            }
            Event::Answered(generation, call, result, bytes) => {
                self.answered(generation, call, result, bytes)
            }
            Event::Join { from, call, join } => self.register(from, call, &join),
            Event::Joined(generation, call, result) => self.joined(generation, call, result),
            Event::Serve { from, to, fetch } => self.serve(from, to, &fetch),
            Event::FetchShard(generation, fetch) => self.fetch_shard(generation, &fetch),
            Event::Arrive {
                to,
                transfer,
                results,
            } => self.arrive(to, transfer, results),
            Event::Synced(generation) if self.lives(generation) => self.synced(generation.0),
            Event::Input(generation, input) if self.lives(generation) => {
                self.input(generation.0, *input)
            }
            Event::Start(host) => self.start_process(host),
            Event::Stop(generation) if self.lives(generation) => {
                self.kill(generation.0, usize::MAX)
            }
            Event::Doom(generation) if self.lives(generation) => self.crash_losing(generation.0),
            Event::NewKey(generation) if self.lives(generation) => self.take_key(generation.0),
            Event::Wake(generation) if self.lives(generation) => self.wake(generation),
            Event::Look(generation, read) if self.lives(generation) => {
                self.look(generation.0, read)
            }
            Event::Look(..)
            | Event::Pushed(..)
            | Event::LetGo(..)
            | Event::Rewrite(..)
            | Event::Tick(_)
            | Event::Synced(_)
            | Event::Input(..)
            | Event::Stop(_)
            | Event::Doom(_)
            | Event::NewKey(_)
            | Event::Wake(_) => {}
            Event::PutBack(host) => self.put_back_by_dice(host),
            Event::Scrub(host) => self.scrub(host),
            Event::Write => self.write_by_dice(),
            Event::Say => self.say_by_dice(),
            Event::Visit if self.settings.scenario == Some(Scenario::Uploads) => {
                self.visit_with_upload()
            }
            Event::Visit => self.visit(),
            Event::Proceed(call) => self.proceed(call),
            Event::Repeat(wish) => self.repeat(*wish),
            Event::ReadBack(blob) => self.get_anywhere(blob),
            Event::Recover => self.recover_anywhere(),
            Event::Stir => self.stir(),
            Event::Forge => self.forge(),
            Event::Expel => self.expel_hostile_guest(),
            Event::Trouble => self.trouble(),
            Event::Mend(cut) => self.mend(cut),
            Event::Expose(host) => self.expose(host),
            Event::Relief(host) => {
                self.network.slow_down(host, None);
                let host = &mut self.hosts[host];
                (
                    host.lies,
                    host.slowdown,
                    host.full,
                    host.doomed,
                    host.slanders,
                ) = (false, 1, false, false, false);
                host.disk.fill(false);
            }
            Event::BootstrapUp => self.registry.down = false,
        }
    }
}
