//! Runs one randomized simulation: clients write while faults are injected, then all faults heal
//! and the network must converge.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use gossip_cdn_protocol::calls::ClientCall;
use gossip_cdn_protocol::model::item::{KeyHash, first_key};
use gossip_cdn_protocol::model::summary::Summary;
use gossip_cdn_protocol::{BlobId, Command, ContentHash, Input, Node, StoreError};
use rand::{Rng, RngExt};

use super::locks::Contenders;
use super::{Event, SECOND, World, micros};
use crate::client::{ClientRequest, key};
use crate::faults::FaultKind;
use crate::network::Cut;

/// Milliseconds.
const YEAR: i64 = 365 * 86_400_000;
/// A healed network must be at rest after this many microseconds. That is several of the core's
/// longest pauses.
pub(super) const HEALING: u64 = 120 * SECOND;
/// Microseconds in which a healed network has a leader again, and a slow disk has finished its
/// queue.
const RECOVERY: u64 = 10 * SECOND;
/// The most hosts that join later.
const NEWCOMERS: usize = 2;
/// The fewest kinds of fault that must have acted in a seed.
const FEWEST_ACTED: usize = 3;
/// The fewest messages that must have been delivered in a seed.
const FEWEST_DELIVERED: u64 = 20;
/// Number of messages that are sent while the network forms.
const EARLY: u32 = 16;
/// The fewest writes that must have been tried in a seed.
const FEWEST_WRITES: u64 = 100;

/// Faults that begin at some moment. The others are weather.
const TROUBLES: [FaultKind; 26] = [
    FaultKind::OneWayCut,
    FaultKind::Firewall,
    FaultKind::Partition,
    FaultKind::CrashKeeping,
    FaultKind::CrashLosing,
    FaultKind::DiskFault,
    FaultKind::SlowDisk,
    FaultKind::ClockJump,
    FaultKind::Join,
    FaultKind::Leave,
    FaultKind::WrongBytes,
    FaultKind::BootstrapDown,
    FaultKind::SlowHost,
    FaultKind::Pause,
    FaultKind::NewAddress,
    FaultKind::Flood,
    FaultKind::YearsAway,
    FaultKind::RestoredDisk,
    FaultKind::CopiedDisk,
    FaultKind::RottenByte,
    FaultKind::Liar,
    FaultKind::LostDisk,
    FaultKind::FullDisk,
    FaultKind::DamagedRecord,
    FaultKind::LostMajority,
    FaultKind::RashRecovery,
];

impl World {
    /// Runs a seed from its beginning to its end.
    pub(crate) fn swarm(&mut self) {
        let count = self.settings.nodes.unwrap_or_else(|| {
            self.rng
                .random_range(if self.settings.locks { 3..5 } else { 5..10 })
        });
        let end = self.settings.seconds * SECOND;
        if self.rng.random() {
            self.founds(0);
        } else {
            self.names_a_founder();
        }
        // Signatures would take most of the time of short seeds.
        if self
            .rng
            .random_ratio(1, if self.settings.locks { 16 } else { 4 })
        {
            self.close();
        }
        for _ in 0..count {
            let host = self.add();
            self.skew(host);
            let at = self.rng.random_range(0..2 * SECOND);
            self.at(at, Event::Start(host));
        }
        if self.settings.owners {
            self.divide_by_dice(end);
        }
        for _ in 0..self.settings.writes {
            let at = self.rng.random_range(SECOND..end.max(2 * SECOND));
            self.at(at, Event::Write);
        }
        for _ in 0..self.settings.writes {
            let at = self.rng.random_range(SECOND..end.max(2 * SECOND));
            self.at(at, Event::Say);
        }
        // These are sent while the first epochs follow each other.
        for _ in 0..EARLY {
            let at = self.rng.random_range(SECOND / 2..4 * SECOND);
            self.at(at, Event::Say);
        }
        if self.plan.has(FaultKind::TwoFounders) && self.rng.random() {
            self.found_twice();
        }
        let forgetful =
            self.plan.has(FaultKind::RestoredDisk) || self.plan.has(FaultKind::CopiedDisk);
        self.careless = forgetful && self.rng.random_ratio(1, 4);
        self.at(3 * SECOND, Event::Trouble);
        let mut contenders = Contenders::default();
        if self.settings.locks {
            self.contend_until(&mut contenders, end);
        }
        self.run_until(end);
        self.heal();
        self.found_after_all();
        if self.settings.locks {
            self.contend_at_last(&mut contenders, self.now + HEALING);
        }
        self.come_to_rest(count + NEWCOMERS);
        self.check_validity();
    }

    pub(super) fn skew(&mut self, host: usize) {
        if self.plan.has(FaultKind::ClockSkew) {
            self.hosts[host].skew += self.rng.random_range(-300_000..300_000);
            self.acted(FaultKind::ClockSkew);
        }
        if self.plan.has(FaultKind::ClockDrift) {
            // A good clock errs by a hundredth of this.
            self.hosts[host].drift = self.rng.random_range(-10_000..10_000);
        }
    }

    pub(super) fn write_by_dice(&mut self) {
        let live: Vec<usize> = self
            .honest()
            .filter(|host| host.core.is_some())
            .map(|host| host.number)
            .collect();
        if live.is_empty() {
            // Only hostile hosts may be left for most of a seed, so an operator starts an honest
            // one.
            if self.settings.owners {
                self.start_process(0);
            }
            self.at(self.now + SECOND / 2, Event::Write);
            return;
        }
        let host = live[self.rng.random_range(0..live.len())];
        self.write_at(host);
    }

    fn write_at(&mut self, host: usize) {
        // A log that may fork decides nothing reliably.
        let has_log = !(self.careless
            || self.settings.placement && !self.settings.strong && self.founders.is_empty());
        let blob = self
            .client
            .choose(&mut self.rng)
            .filter(|blob| has_log || !blob.is_of_key());
        if blob.is_some_and(BlobId::is_of_key) && !self.has_bucket(host) {
            self.ask_for_write(host, ClientRequest::make_bucket());
            return;
        }
        let record = blob.and_then(|blob| {
            self.hosts[host]
                .core
                .as_ref()
                .map(|core| core.records().record(core.records().key(blob)))
        });
        let record = record.and_then(Result::ok).unwrap_or_default();
        let mut wish = self.client.request(blob, &record, &mut self.rng);
        wish.write.condition.0.retain(|_| has_log);
        self.ask_for_write(host, wish);
        if let Some(blob) = blob.filter(|_| self.rng.random_ratio(1, 8)) {
            self.ask_by_dice(host, blob);
        }
    }

    /// Whether a host has the settings of the eventual bucket.
    pub(super) fn has_bucket(&self, host: usize) -> bool {
        self.record(host, key("")).winner().is_some()
    }

    /// A client reads, or sends another command than a write.
    fn ask_by_dice(&mut self, host: usize, blob: BlobId) {
        let call: ClientCall = self.client_call();
        let mut middle = [0; 32];
        self.rng.fill_bytes(&mut middle);
        let missing = self.hosts[host]
            .disk
            .lacks(ContentHash(middle))
            .or_else(|| self.hosts[host].disk.lacks(ContentHash([0; 32])));
        let command = match (self.rng.random_range(0..5), missing) {
            (0 | 1, _) => return self.read_core(host),
            (2, _) => Command::Introduce(self.some_address()),
            (3, Some(missing)) => Command::Want(missing),
            _ => Command::Holders(blob),
        };
        self.hosts[host].clients.insert(call, None);
        self.input(host, Input::Command(call, command));
    }

    /// The status and the members of a node can be read at any time.
    fn read_core(&self, host: usize) {
        let host = &self.hosts[host];
        if let Some(core) = &host.core {
            drop((
                core.status(host.now(self.now)),
                core.members(host.now(self.now)),
            ));
        }
    }

    /// An address that some host has or had.
    fn some_address(&mut self) -> String {
        let all: Vec<&String> = self.addresses.keys().chain(&self.vacant).collect();
        all[self.rng.random_range(0..all.len())].clone()
    }

    /// Begins a random fault, and schedules the next.
    pub(super) fn trouble(&mut self) {
        let next = self.now + self.rng.random_range(SECOND / 5..2 * SECOND);
        if next < self.settings.seconds * SECOND {
            self.at(next, Event::Trouble);
        }
        let on: Vec<FaultKind> = TROUBLES
            .into_iter()
            .filter(|kind| self.plan.has(*kind))
            .collect();
        if on.is_empty() || self.healing {
            return;
        }
        let kind = on[self.rng.random_range(0..on.len())];
        let host = self.rng.random_range(0..self.hosts.len());
        self.note(Some(host), format_args!("trouble: {kind}"));
        self.begin(kind, host);
    }

    fn begin(&mut self, kind: FaultKind, host: usize) {
        match kind {
            FaultKind::OneWayCut => {
                let others: BTreeSet<usize> = (0..self.hosts.len())
                    .filter(|other| *other != host && self.rng.random_bool(0.5))
                    .collect();
                let one = BTreeSet::from([host]);
                let cut = if self.rng.random_bool(0.5) {
                    Cut::OneWay(one, others)
                } else {
                    Cut::OneWay(others, one)
                };
                self.cut_for_a_while(cut, 15);
            }
            FaultKind::Firewall => self.hide_by_dice(host),
            FaultKind::Partition => {
                let side: BTreeSet<usize> = (0..self.hosts.len())
                    .filter(|_| self.rng.random_bool(0.5))
                    .collect();
                self.cut_for_a_while(Cut::Split(side), 25);
            }
            FaultKind::CrashKeeping => {
                let kept = self.hosts[host].disk.queued();
                self.crash_for_a_while(host, kept);
            }
            FaultKind::CrashLosing => self.hosts[host].doomed = true,
            FaultKind::DiskFault => self.refuse_persist(host),
            FaultKind::SlowDisk => {
                self.slow_disk(host, 10);
                self.relieve_later(host);
            }
            FaultKind::WrongBytes => {
                if self.rng.random_bool(0.7) {
                    self.hosts[host].lies = true;
                } else {
                    self.hosts[host].full = true;
                    self.run_short(host, true);
                }
                self.relieve_later(host);
            }
            FaultKind::ClockJump => {
                // The jump is up to an hour, which is more than a node follows.
                self.hosts[host].skew += self.rng.random_range(-3_600_000..3_600_000);
                self.acted(kind);
            }
            FaultKind::Join => self.newcomer(),
            FaultKind::Leave => self.leave_for_a_while(host),
            FaultKind::BootstrapDown => {
                self.registry.down = true;
                let at = self.after_a_while(SECOND..20 * SECOND);
                self.at(at, Event::BootstrapUp);
            }
            FaultKind::SlowHost => {
                let times = self.rng.random_range(5..50);
                self.network.slow_down(host, Some(times));
                self.relieve_later(host);
            }
            FaultKind::Pause => {
                if self.hosts[host].core.is_some() {
                    self.hosts[host].paused_until = self.after_a_while(SECOND / 2..10 * SECOND);
                }
            }
            FaultKind::NewAddress => {
                self.hosts[host].moves = true;
                self.crash_for_a_while(host, usize::MAX);
            }
            FaultKind::Flood => self.flood(host),
            FaultKind::YearsAway => self.send_away(host),
            FaultKind::RestoredDisk => self.put_back_later(host),
            FaultKind::CopiedDisk => self.copy_by_dice(host),
            FaultKind::RottenByte => self.rot_by_dice(host),
            FaultKind::Liar => {
                self.hosts[host].slanders = true;
                self.relieve_later(host);
            }
            FaultKind::LostDisk => self.lose_disk_by_dice(host),
            FaultKind::FullDisk => {
                self.acted(kind);
                self.fill(host, true);
                self.relieve_later(host);
            }
            FaultKind::DamagedRecord => self.damage_by_dice(host),
            FaultKind::LostMajority => self.lose_majority(),
            FaultKind::RashRecovery => self.recover_rashly(host),
            FaultKind::CutAfterEpoch
            | FaultKind::LateCall
            | FaultKind::LoneNodes
            | FaultKind::LostFounder
            | FaultKind::SleepingVoter
            | FaultKind::ClockDrift
            | FaultKind::LostRequest
            | FaultKind::LostAnswer
            | FaultKind::Duplicate
            | FaultKind::Reorder
            | FaultKind::Restart
            | FaultKind::ClockSkew
            | FaultKind::BrokenTransfer
            | FaultKind::TwoFounders => {}
        }
    }

    pub(super) fn cut_for_a_while(&mut self, cut: Cut, seconds: u64) {
        let number = self.network.cut(cut);
        let at = self.after_a_while(SECOND..seconds * SECOND);
        self.at(at, Event::Mend(number));
    }

    fn crash_for_a_while(&mut self, host: usize, kept: usize) {
        if self.hosts[host].core.is_some() {
            self.kill(host, kept);
            if self.settings.owners && !self.hosts[host].is_hostile() && self.rng.random_ratio(1, 4)
            {
                self.rotate(host);
            }
            self.start_later(host);
        }
    }

    pub(super) fn start_later(&mut self, host: usize) {
        let at = self.after_a_while(SECOND / 10..15 * SECOND);
        self.at(at, Event::Start(host));
    }

    /// When a fault ends that lasts for so many microseconds in a long seed.
    pub(super) fn after_a_while(&mut self, range: Range<u64>) -> u64 {
        self.now + self.rng.random_range(range) / self.plan.haste
    }

    /// Kills a host, and loses everything that waits for its disk or everything after the first
    /// steps.
    pub(super) fn crash_losing(&mut self, host: usize) {
        let waiting = self.hosts[host].disk.queued();
        let kept = if waiting > 1 && self.rng.random_bool(0.5) {
            self.rng.random_range(0..waiting)
        } else {
            0
        };
        self.crash_for_a_while(host, kept);
    }

    /// The disk refuses a persist. The core must end, and a new one is built.
    fn refuse_persist(&mut self, host: usize) {
        let Some(persist_id) = self.hosts[host]
            .disk
            .next_persist()
            .filter(|_| self.hosts[host].core.is_some())
        else {
            return;
        };
        self.acted(FaultKind::DiskFault);
        self.input(
            host,
            Input::Persisted(persist_id, Err(StoreError("simulated".into()))),
        );
        let stopped = self.hosts[host]
            .core
            .as_ref()
            .is_some_and(|core| Node::deadline(core).is_none());
        self.checker.require(stopped, || {
            format!("n{host} goes on after a persist failed")
        });
        // The steps that waited for the disk are lost with the core.
        self.kill(host, 0);
    }

    /// Sends hundreds of writes to a host at once. A seed does this at most once.
    fn flood(&mut self, host: usize) {
        if self.flood > 0 || self.hosts[host].is_hostile() || self.hosts[host].core.is_none() {
            return;
        }
        self.flood = self.rng.random_range(100..400) / if self.settings.placement { 8 } else { 1 };
        self.acted(FaultKind::Flood);
        for _ in 0..self.flood {
            self.write_at(host);
        }
    }

    /// The host does not run for a long while, and years pass on all wall clocks.
    fn send_away(&mut self, host: usize) {
        if self.hosts[host].core.is_none() {
            return;
        }
        self.kill(host, usize::MAX);
        self.hosts[host].long_away = true;
        let years = self.rng.random_range(YEAR..5 * YEAR);
        self.leap(years);
        let at = self.now + self.rng.random_range(10 * SECOND..40 * SECOND);
        self.at(at, Event::Start(host));
    }

    fn relieve_later(&mut self, host: usize) {
        let at = self.after_a_while(SECOND..10 * SECOND);
        self.at(at, Event::Relief(host));
    }

    pub(super) fn has_room(&self) -> bool {
        self.hosts.len() < self.settings.nodes.unwrap_or(9) + NEWCOMERS
    }

    fn newcomer(&mut self) {
        if self.has_room() {
            let host = self.add();
            self.skew(host);
            self.acted(FaultKind::Join);
            self.start_process(host);
        }
    }

    fn leave_for_a_while(&mut self, host: usize) {
        if self.hosts[host].core.is_none() {
            return;
        }
        self.acted(FaultKind::Leave);
        let call = self.client_call();
        self.input(host, Input::Command(call, Command::Leave));
        let generation = self.hosts[host].this_generation();
        self.at(self.now + SECOND / 2, Event::Stop(generation));
        let at = self
            .after_a_while(SECOND..15 * SECOND)
            .max(self.now + SECOND);
        self.at(at, Event::Start(host));
    }

    /// Ends all faults, and makes every host run.
    pub(super) fn heal(&mut self) {
        self.note(None, format_args!("heals"));
        self.healing = true;
        self.network.heal();
        self.registry.down = false;
        let is_trouble = |event: &Event| {
            matches!(
                event,
                Event::Write
                    | Event::Say
                    | Event::Trouble
                    | Event::Stop(_)
                    | Event::Doom(_)
                    | Event::PutBack(_)
            ) || matches!(event, Event::Visit | Event::Recover)
        };
        self.queue.retain(|_, event| !is_trouble(event));
        for host in 0..self.hosts.len() {
            self.happen(Event::Relief(host));
            if self.invitation.is_none() {
                self.expose(host);
            }
            self.scrub(host);
            self.resume(host);
            self.start_process(host);
            // A host that was about to stop has told all others, so it starts again.
            let leaving = self.hosts[host]
                .core
                .as_ref()
                .is_some_and(|core| Node::deadline(core).is_none());
            if leaving {
                self.kill(host, usize::MAX);
                self.start_process(host);
            }
        }
    }

    /// A stopped process goes on at once.
    fn resume(&mut self, host: usize) {
        if self.hosts[host].paused_until > self.now {
            self.hosts[host].paused_until = self.now;
            let generation = self.hosts[host].this_generation();
            self.at(self.now, Event::Wake(generation));
        }
    }

    pub(super) fn come_to_rest(&mut self, most_hosts: usize) {
        self.checker
            .require(self.hosts.len() <= most_hosts.max(11), || {
                "too many hosts".into()
            });
        // A pin keeps its bytes until the second period after its own. In an idle log a period ends
        // only with an empty slot, for which the pin's node asks every half period. So each of the
        // two takes up to one and a half.
        let healed = self.now;
        let last_pin = self.now + RECOVERY + 3 * micros(self.retention.period);
        let mut end = healed + HEALING;
        while self.now < end && self.checker.failure().is_none() && self.any_gap().is_some() {
            if self.now < last_pin
                && self
                    .hosts
                    .iter()
                    .any(|host| host.disk.platter().pinned().next().is_some())
            {
                end = end.max(self.now + RECOVERY);
            }
            self.run_for(Duration::from_millis(500));
            self.forget_lost_members();
            if !self.settings.strong {
                self.join_logs();
            }
        }
        if let Some(gap) = self.any_gap() {
            self.checker.fail(format!(
                "{gap}, {} s after the network healed",
                (self.now - healed) / SECOND
            ));
        }
        for host in &self.hosts {
            if let Some(core) = &host.core {
                let mut counted = Summary::new(core.records().summary().sketch().hasher().clone());
                let items = core.records().items(first_key(KeyHash(0)), usize::MAX);
                if let Ok(items) = &items {
                    for (_, item) in items {
                        counted.add(*item);
                    }
                }
                let equal = items.is_ok() && counted == *core.records().summary();
                self.checker.require(equal, || {
                    format!("the summary of n{} is not that of its records", host.number)
                });
            }
        }
        for number in 0..self.hosts.len() {
            let confused = self.hosts[number]
                .core
                .as_ref()
                .map_or(0, |core| core.counters().decode_failures);
            self.check_decoding(number, confused);
        }
        // Clients wait for a reply at most until the timeout of a write or of a call.
        let end = self.now + 40 * SECOND;
        while self.now < end && self.hosts.iter().any(|host| !host.clients.is_empty()) {
            self.run_for(Duration::from_secs(1));
        }
        for host in &self.hosts {
            let waits = host.clients.keys().next();
            self.checker.require(waits.is_none(), || {
                format!("n{} never answered its client {waits:?}", host.number)
            });
        }
    }

    /// Fails a seed in which too little happened, because it proves nothing.
    fn check_validity(&mut self) {
        let kinds = self.tally.kinds();
        self.checker.require(kinds >= FEWEST_ACTED, || {
            format!("invalid seed: only {kinds} kinds of fault acted")
        });
        if self.settings.locks {
            // The clients have shown enough by taking the lock.
            return;
        }
        let delivered = self.chronicle.delivered();
        let few = delivered < FEWEST_DELIVERED && self.has_majority() && !self.careless;
        self.checker.require(!few, || {
            format!("invalid seed: only {delivered} messages were delivered")
        });
        let tried = self.tried.saturating_sub(self.flood);
        self.checker.require(tried >= FEWEST_WRITES, || {
            format!("invalid seed: only {tried} writes were tried")
        });
    }
}
