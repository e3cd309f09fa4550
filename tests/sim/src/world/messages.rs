//! Sets up the message history in a simulated network, sends messages as a client, and checks that
//! every node delivers them.

use std::collections::BTreeSet;
use std::time::Duration;

use gossip_cdn_protocol::calls::{ClientCall, Target};
use gossip_cdn_protocol::io::Say;
use gossip_cdn_protocol::log::chain::Fork;
use gossip_cdn_protocol::log::disk::Founding;
use gossip_cdn_protocol::log::memory::MemoryLog;
use gossip_cdn_protocol::log::message::{Body, Channel, Message};
use gossip_cdn_protocol::log::ordered::{Batch, Entry, Step};
use gossip_cdn_protocol::log::rpc::Ask;
use gossip_cdn_protocol::wire::Request;
use gossip_cdn_protocol::{Command, Input, NodeId};
use rand::RngExt;

use super::{Event, SECOND, World};
use crate::broadcasts::Broadcasts;
use crate::chronicle::has_majority;
use crate::faults::FaultKind;
use crate::network::Cut;

impl World {
    /// This host founds a message history at its first start.
    pub fn founds(&mut self, host: usize) {
        self.founders.insert(host);
    }

    /// Sets the most voters. This must come before the first start of a host.
    pub fn max_voters(&mut self, count: usize) {
        self.max_voters = count;
    }

    /// The bootstrap node names a founder of the message history.
    pub fn names_a_founder(&mut self) {
        self.registry.names = true;
    }

    /// A client sends a message to a host. After some time [`Self::reply`] has the answer. `None`
    /// if the host does not run.
    pub fn say(
        &mut self,
        host: usize,
        channel: Channel,
        wait: Option<Duration>,
    ) -> Option<ClientCall> {
        let id = self.hosts.get(host).filter(|host| host.core.is_some())?.id;
        let call = self.client_call();
        let body = self.chronicle.body(host, id);
        self.note(
            Some(host),
            format_args!("client c{} says message {}", call.0, self.chronicle.said()),
        );
        self.hosts[host].clients.insert(call, None);
        if let Some(broadcasts) = &mut self.broadcasts {
            broadcasts.on_said(call, self.now);
        }
        self.input(
            host,
            Input::Command(
                call,
                Command::Say(Say {
                    channel,
                    media_type: "text/plain".into(),
                    body,
                    wait,
                }),
            ),
        );
        Some(call)
    }

    /// From now on a host proposes other batches to the victim than to the rest, or to nobody. No
    /// rule of the log holds after that.
    pub fn let_deceive(&mut self, host: usize, victim: Option<usize>) {
        self.hosts[host].deceives = victim.map(|victim| self.hosts[victim].id);
        self.careless = true;
    }

    /// Changes the messages in a batch that a host proposes to its victim.
    pub(super) fn equivocate(&self, host: usize, target: &Target, request: &mut Request) {
        if self.hosts[host]
            .deceives
            .is_some_and(|victim| target.id == Some(victim))
            && let Request::Log(call) = request
            && let Ask::Step(Step::Update { batch, .. }) = &mut call.ask
        {
            let forged = |message: &Message| {
                Entry::Message(Message {
                    body: Body::Text("forged".into()),
                    ..message.clone()
                })
            };
            *batch = Batch::of(batch.messages().map(forged).collect());
        }
    }

    /// The forks that a host reports.
    pub fn forks(&self, host: usize) -> Vec<Fork> {
        self.hosts[host]
            .core
            .as_ref()
            .map(|core| core.log().forks(core.membership()))
            .unwrap_or_default()
    }

    /// The log that a host's disk belongs to.
    pub fn founding(&self, host: usize) -> Option<Founding> {
        self.hosts[host].disk.log().founding()
    }

    /// The last slot decided at a host.
    pub fn decided(&self, host: usize) -> u64 {
        self.hosts[host]
            .core
            .as_ref()
            .map_or(0, |core| core.log().decided())
    }

    /// From now on, follows how causal messages get around.
    pub(crate) fn follow_broadcasts(&mut self) {
        self.broadcasts = Some(Broadcasts::default());
    }

    /// How the messages got around that were sent since then.
    pub(crate) fn broadcasts(&self) -> Option<&Broadcasts> {
        self.broadcasts.as_ref()
    }

    /// The host that leads the ordered channel, if one does.
    pub fn leader(&self) -> Option<usize> {
        let leads = |host: &&super::Host| {
            host.core
                .as_ref()
                .is_some_and(|core| core.log().leader() == Some(host.id))
        };
        self.hosts.iter().find(leads).map(|host| host.number)
    }

    /// Why the histories of the running hosts differ, or lack a message that a node accepted or
    /// delivered; `None` if all is well.
    pub fn history_gap(&self) -> Option<String> {
        self.with_logs(|disks| self.chronicle.gap(disks))
    }

    /// Whether the voters that are still there are a majority of the log's voters.
    pub(super) fn has_majority(&self) -> bool {
        self.with_logs(has_majority)
    }

    fn with_logs<T>(&self, look: impl FnOnce(&[(usize, NodeId, &MemoryLog)]) -> T) -> T {
        let running = self.honest().filter(|host| host.core.is_some());
        let disks: Vec<_> = running
            .map(|host| (host.number, host.id, host.disk.log()))
            .collect();
        look(
            &disks
                .iter()
                .map(|(host, id, disk)| (*host, *id, &**disk))
                .collect::<Vec<_>>(),
        )
    }

    /// Number of messages that clients sent, and of those that were delivered somewhere.
    pub fn messages(&self) -> (u64, u64) {
        (self.chronicle.said(), self.chronicle.delivered())
    }

    /// Number of voters in the host's view.
    pub fn voters(&self, host: usize) -> usize {
        self.hosts[host]
            .core
            .as_ref()
            .map_or(0, |core| core.log().epoch().voters.len())
    }

    /// A client sends a message to a random host, and may wait until it is delivered.
    pub(super) fn say_by_dice(&mut self) {
        let live: Vec<usize> = self
            .honest()
            .filter(|host| host.core.is_some())
            .map(|host| host.number)
            .collect();
        if live.is_empty() {
            self.at(self.now + SECOND / 2, Event::Say);
            return;
        }
        let host = live[self.rng.random_range(0..live.len())];
        let channel = if self.rng.random() {
            Channel::Causal
        } else {
            Channel::Ordered
        };
        let wait = self
            .rng
            .random_ratio(1, 4)
            .then_some(Duration::from_secs(5));
        self.say(host, channel, wait);
    }

    /// Another host founds a log too. At first it can reach only some of the others.
    pub(super) fn found_twice(&mut self) {
        let rival = self.rng.random_range(1..self.hosts.len());
        self.founders.insert(rival);
        self.acted(FaultKind::TwoFounders);
        let its: BTreeSet<usize> = (1..self.hosts.len())
            .filter(|host| *host == rival || self.rng.random())
            .collect();
        self.cut_for_a_while(Cut::Split(its), 10);
    }

    /// Fails if the message history broke a rule. If the world is careless, a disk may forget
    /// unnoticed what its node said and promised, and then no rule holds.
    pub(super) fn require_of_log(&mut self, checked: Result<(), String>) {
        if let Err(what) = checked
            && !self.careless
        {
            self.checker.fail(what);
        }
    }

    /// Why the network is not at rest yet; `None` if it is.
    pub(super) fn any_gap(&self) -> Option<String> {
        let has_messages = !self.settings.placement
            && !self.careless
            && !self.stays_apart()
            && !self.has_recovered();
        let log_gap = || self.log_gap().filter(|_| self.settings.strong);
        self.gap()
            .or_else(|| self.history_gap().filter(|_| has_messages))
            .or_else(log_gap)
            .or_else(|| self.relay_gap())
    }

    /// The logs that running nodes belong to, and one of them that none of these nodes has left.
    fn foundings(&self) -> (BTreeSet<Founding>, Option<Founding>) {
        let running = || {
            self.hosts
                .iter()
                .filter_map(|host| Some(host.core.as_ref()?.log()))
        };
        let all: BTreeSet<Founding> = running().filter_map(|log| log.founding()).collect();
        let fits = |founding: &&Founding| running().all(|log| !log.has_left(founding.id));
        let chosen = all.iter().find(fits).copied();
        (all, chosen)
    }

    /// Whether there are several logs, and some node has left each of them for another. Then they
    /// stay apart.
    fn stays_apart(&self) -> bool {
        let (all, chosen) = self.foundings();
        self.plan.has(FaultKind::TwoFounders) && all.len() > 1 && chosen.is_none()
    }

    /// An operator sees two logs, and makes the nodes of one of them adopt the other: one that none
    /// of them has left.
    pub(super) fn join_logs(&mut self) {
        let (all, Some(chosen)) = self.foundings() else {
            return;
        };
        let belongs = |host: &&super::Host| {
            host.core
                .as_ref()
                .is_some_and(|core| core.log().founding() == Some(chosen))
        };
        let others: Vec<usize> = self
            .hosts
            .iter()
            .filter(|host| host.core.is_some() && !belongs(host))
            .map(|host| host.number)
            .collect();
        for host in others.into_iter().filter(|_| all.len() > 1) {
            self.ask(host, Command::AdoptLog(chosen.id));
        }
    }

    /// An operator sees that there is no log, because the named founder never came back, and starts
    /// a host with `--found`.
    pub(super) fn found_after_all(&mut self) {
        let gone = self
            .registry
            .founder
            .is_some_and(|named| self.hosts.iter().all(|host| host.id != named));
        if gone
            && self
                .hosts
                .iter()
                .all(|host| host.disk.log().founding().is_none())
        {
            self.founders.insert(0);
            self.kill(0, usize::MAX);
            self.start_process(0);
        }
    }
}
