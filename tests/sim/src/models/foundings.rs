//! Simulates the founding of a network, with the rules of
//! [`gossip_cdn_protocol::model::admission::founding`].
//!
//! Two to six machines ask their listed peers in rounds. Each question is answered at a time of its
//! own, or is lost. Processes crash, also between a decision and its write, and disks are emptied.
//! In every other seed the lists differ.
//!
//! 1. Two machines that list each other never store different networks. The lists differ only a
//!    little here: two groups that list only themselves would each found one.
//! 2. If all lists are equal, a network serves only after every listed machine has stored it, and
//!    another one only after all these disks were lost.
//! 3. A machine that is not in its own list founds nothing.
//! 4. If all lists are equal, all machines end up in one network when the faults end.

use std::collections::BTreeSet;

use gossip_cdn_protocol::model::admission::founding::{Newcomer, Plan, Round, Step};
use gossip_cdn_protocol::planted::{self, Bug};
use gossip_cdn_protocol::{NetworkId, NodeId, WallTime};
use rand::rngs::ChaCha8Rng;
use rand::{RngExt as _, SeedableRng as _};

/// The steps with faults, and those without them at the end.
const STEPS: u64 = 1500;
const CALM_STEPS: u64 = 3000;

/// The bugs that this simulation reveals.
pub const BUGS: [Bug; 4] = [
    Bug::FoundedWithoutAll,
    Bug::FoundedWithoutAgreement,
    Bug::StartedBeforeStored,
    Bug::FoundedUnlisted,
];

#[derive(Default)]
struct Disk {
    id: Option<NodeId>,
    stored: Option<Plan>,
    /// The network of which the node is a member.
    network: Option<NetworkId>,
}

/// A running process that has no network yet.
struct Process {
    newcomer: Newcomer,
    round: Round,
    /// The peers that this round has yet to ask.
    unasked: Vec<usize>,
    /// What the last round has decided, until it is durable.
    decided: Option<Step>,
}

struct Machine {
    peers: BTreeSet<usize>,
    disk: Disk,
    is_running: bool,
    process: Option<Process>,
}

struct Run {
    rng: ChaCha8Rng,
    machines: Vec<Machine>,
    /// The list of all machines, if they have the same one.
    common: Option<BTreeSet<usize>>,
    /// Each founding that a machine has ever stored.
    stores: BTreeSet<(usize, NetworkId)>,
    /// The network that last began to serve, and the listed machines that have not lost their disks
    /// since.
    serving: Option<(NetworkId, BTreeSet<usize>)>,
    now: u64,
}

/// Runs one seed, perhaps with a bug. Returns whether a network was founded, or how an invariant
/// was broken.
pub fn simulate(seed: u64, bug: Option<Bug>) -> Result<bool, String> {
    planted::plant(bug);
    let result = Run::new(seed)
        .run()
        .map_err(|why| format!("seed {seed}: {why}"));
    planted::plant(None);
    result
}

impl Run {
    fn new(seed: u64) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let count = rng.random_range(2..=6);
        let common = rng
            .random_bool(0.5)
            .then(|| BTreeSet::from_iter(0..rng.random_range(2..=count)));
        let mut machine = |_| {
            let peers = common
                .clone()
                .unwrap_or_else(|| (0..count).filter(|_| rng.random_bool(0.9)).collect());
            Machine {
                peers,
                disk: Disk::default(),
                is_running: false,
                process: None,
            }
        };
        let machines = (0..count).map(&mut machine).collect();
        Self {
            rng,
            machines,
            common,
            stores: BTreeSet::new(),
            serving: None,
            now: 0,
        }
    }

    fn run(mut self) -> Result<bool, String> {
        let trouble = [0.002, 0.01, 0.04][self.rng.random_range(0..3)];
        while self.now < STEPS + CALM_STEPS {
            self.now += 1;
            self.step(if self.now < STEPS { trouble } else { 0.0 })?;
        }
        let networks =
            BTreeSet::from_iter(self.machines.iter().map(|machine| machine.disk.network));
        if self.common.is_some() && (networks.len() != 1 || networks.contains(&None)) {
            return Err(format!("the machines end up in {networks:?}"));
        }
        Ok(self.serving.is_some())
    }

    fn step(&mut self, trouble: f64) -> Result<(), String> {
        let number = self.rng.random_range(0..self.machines.len());
        if self.rng.random_bool(trouble) {
            self.crash(number);
        } else if self.machines[number].is_running {
            return self.advance(number, trouble);
        } else {
            self.start(number);
        }
        Ok(())
    }

    /// Ends a process, and half of the time empties its disk.
    fn crash(&mut self, number: usize) {
        // Machines outside the list keep a network that all listed ones have lost. Only its age can
        // settle that.
        let has_outsiders = self
            .common
            .as_ref()
            .is_none_or(|listed| listed.len() < self.machines.len());
        let may_empty = !has_outsiders
            || self
                .machines
                .iter()
                .all(|machine| machine.disk.network.is_none());
        let machine = &mut self.machines[number];
        machine.is_running = false;
        machine.process = None;
        if self.rng.random_bool(0.5) && may_empty {
            machine.disk = Disk::default();
            if let Some((_, intact)) = &mut self.serving {
                intact.remove(&number);
            }
        }
    }

    fn start(&mut self, number: usize) {
        let machine = &mut self.machines[number];
        let id = *machine
            .disk
            .id
            .get_or_insert(NodeId::from_public_key(&self.rng.random()));
        let newcomer = Newcomer {
            id,
            started: WallTime(self.now),
            max_voters: 7,
            proposal: None,
            stored: machine.disk.stored.clone(),
        };
        let round = Round {
            is_complete: true,
            ..Round::default()
        };
        let unasked = Vec::from_iter(machine.peers.iter().copied());
        machine.process = machine.disk.network.is_none().then_some(Process {
            newcomer,
            round,
            unasked,
            decided: None,
        });
        machine.is_running = true;
    }

    /// Lets a process write what it has decided, ask one peer, or end its round.
    fn advance(&mut self, number: usize, trouble: f64) -> Result<(), String> {
        let Some(process) = &mut self.machines[number].process else {
            return Ok(());
        };
        if let Some(step) = process.decided.take() {
            return self.write(number, step);
        }
        if process.unasked.is_empty() {
            let round = std::mem::replace(
                &mut process.round,
                Round {
                    is_complete: true,
                    ..Round::default()
                },
            );
            process.decided = Some(process.newcomer.on_round(&round));
            return Ok(());
        }
        let peer = process
            .unasked
            .swap_remove(self.rng.random_range(0..process.unasked.len()));
        let peer = Some(&self.machines[peer])
            .filter(|peer| peer.is_running && !self.rng.random_bool(2.0 * trouble));
        let newcomer = peer.and_then(|peer| Some(peer.process.as_ref()?.newcomer.clone()));
        let network = peer.and_then(|peer| peer.disk.network);
        if let Some(process) = &mut self.machines[number].process {
            process.round.is_complete &= newcomer.is_some() || network.is_some();
            process.round.newcomers.extend(newcomer);
            process.round.networks.extend(network);
        }
        Ok(())
    }

    fn write(&mut self, number: usize, step: Step) -> Result<(), String> {
        let machine = &mut self.machines[number];
        let Some(process) = &mut machine.process else {
            return Ok(());
        };
        process.unasked = Vec::from_iter(machine.peers.iter().copied());
        match step {
            Step::Wait(_) => Ok(()),
            Step::Store(_) if !machine.peers.contains(&number) => {
                Err(format!("machine {number} founds, and is not in its list"))
            }
            Step::Store(plan) => {
                process.newcomer.stored = Some(plan.clone());
                self.stores.insert((number, plan.network));
                machine.disk.stored = Some(plan);
                self.check(number)
            }
            Step::Start(plan) => {
                machine.disk.network = Some(plan.network);
                machine.process = None;
                self.on_serving(plan.network)?;
                self.check(number)
            }
        }
    }

    fn on_serving(&mut self, network: NetworkId) -> Result<(), String> {
        match &self.serving {
            Some((before, _)) if *before == network => return Ok(()),
            Some((before, intact)) if !intact.is_empty() => {
                return Err(format!(
                    "{network} follows {before}, although {intact:?} kept their disks"
                ));
            }
            Some(_) | None => {}
        }
        let listed = || self.common.iter().flatten().copied();
        if let Some(number) = listed().find(|number| !self.stores.contains(&(*number, network))) {
            return Err(format!(
                "{network} serves, although machine {number} has never stored it"
            ));
        }
        self.serving = Some((
            network,
            listed()
                .filter(|number| self.network_on(*number) == Some(network))
                .collect(),
        ));
        Ok(())
    }

    fn network_on(&self, number: usize) -> Option<NetworkId> {
        let disk = &self.machines[number].disk;
        disk.network
            .or(disk.stored.as_ref().map(|plan| plan.network))
    }

    /// Checks invariant 1 for a machine whose disk has changed.
    fn check(&self, number: usize) -> Result<(), String> {
        let own = self.network_on(number);
        let lists_each_other = |other: &&usize| self.machines[**other].peers.contains(&number);
        let mut peers = self.machines[number].peers.iter().filter(lists_each_other);
        match peers.find(|other| {
            self.network_on(**other)
                .is_some_and(|theirs| Some(theirs) != own)
        }) {
            Some(other) => Err(format!(
                "the machines {number} and {other} list each other, and have different networks"
            )),
            None => Ok(()),
        }
    }
}
