//! The nodes of a run: how they start, stop and are destroyed.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use gossip_cdn_cluster::peers::{Peers, free_address};
use gossip_cdn_world::thread::sleep;
use gossip_cdn_world::{Launch, Machine, Process, Signal};
use serde_json::Value;

use crate::actor::Actor;
use crate::bootstrap::Bootstrap;
use crate::exclusive::Exclusive;
use crate::model::{NodeId, Outage, Time};
use crate::request::{Request, Sender};
use crate::swarm::Swarm;

/// A day, in milliseconds.
pub(crate) const DAY: i64 = 86_400_000;

/// How long a node may take to start or to stop, as in the service files of `deploy/`.
const START_OR_STOP: Duration = Duration::from_secs(60);

/// A node with one data folder, on a machine of its own.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) address: String,
    pub(crate) machine: Machine,
    /// The folder that has its data folder and its further disks.
    pub(crate) folder: PathBuf,
    /// Whether it belongs to a guest. The others are the founder's *own* nodes.
    pub(crate) is_guest: bool,
    /// Whether a thread has the sole right to stop and start it.
    pub(crate) is_reserved: Exclusive<bool>,
    /// Whether it has damage that no scrub has looked for yet.
    pub(crate) needs_scrub: Exclusive<bool>,
    /// How far its clock is ahead of the calendar, in milliseconds.
    pub(crate) clock_error: Exclusive<i64>,
    /// Its id in the network, which is noted when it is destroyed.
    pub(crate) last_id: Exclusive<String>,
    process: Exclusive<Option<Arc<Process>>>,
}

impl Node {
    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.folder.join("data")
    }

    /// Returns where it keeps its plain admin key, if its data folder is encrypted.
    fn runtime_folder(&self) -> PathBuf {
        self.folder.with_extension("run")
    }

    /// Returns the folders that have the files of its blocks: one in its data folder, and its
    /// further disks.
    pub(crate) fn block_folders(&self) -> Vec<PathBuf> {
        let mut folders = vec![self.data().join("blocks")];
        for entry in self.folder.read_dir().into_iter().flatten().flatten() {
            if entry.path() != self.data() {
                folders.push(entry.path());
            }
        }
        folders.sort();
        folders
    }

    /// Returns the sender that has its admin key, which an open node does not have.
    pub(crate) fn admin(&self) -> Sender {
        let read = |folder: PathBuf| std::fs::read_to_string(folder.join("admin-key"));
        // An encrypted file is no text.
        match read(self.data()).or_else(|_| read(self.runtime_folder())) {
            Ok(key) => Sender::Key(key.trim().to_owned()),
            Err(_) => Sender::Root,
        }
    }

    pub(crate) fn is_running(&self) -> bool {
        self.process.lock().is_some()
    }

    /// Returns whether its process has ended although nobody has stopped it.
    pub(crate) fn has_crashed(&self) -> bool {
        let process = self.process.get();
        process.is_some_and(|process| process.try_wait().is_some())
    }

    /// Ends its process at once.
    pub(crate) fn kill(&self) {
        let process = self.process.lock().take();
        drop(process);
    }
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_guest { "guest" } else { "node" };
        write!(f, "{kind}-{}", self.id)
    }
}

/// Replaces the host of an address with a name that resolves to it.
fn by_name(address: &str) -> String {
    address.replace("127.0.0.1", "node.test")
}

/// An outage of a node in the timeline, which ends when this is dropped.
#[must_use]
pub(crate) struct Ongoing {
    swarm: Arc<Swarm>,
    number: usize,
}

impl Drop for Ongoing {
    fn drop(&mut self) {
        // During a panic, the world and its clock may be gone.
        if !std::thread::panicking() {
            let now = self.swarm.now();
            self.swarm.timeline.lock().end(self.number, now);
        }
    }
}

/// Choosing nodes.
impl Actor {
    /// Returns the founder's nodes, whether or not they run.
    pub(crate) fn own_nodes(&self) -> Vec<Arc<Node>> {
        let mut nodes = self.swarm.nodes.get();
        nodes.retain(|node| !node.is_guest);
        nodes
    }

    /// Picks one of the founder's nodes, and if possible one that runs.
    pub(crate) fn node(&mut self) -> Arc<Node> {
        let mut nodes = self.own_nodes();
        if nodes.iter().any(|node| node.is_running()) {
            nodes.retain(|node| node.is_running());
        }
        self.pick(&nodes).unwrap()
    }

    /// Picks any node, which may be a guest's.
    pub(crate) fn any_node(&mut self) -> Arc<Node> {
        let nodes = self.swarm.nodes.get();
        self.pick(&nodes).unwrap()
    }

    /// Returns the answer of a node to a `GET` with its admin key, which is null after a failure.
    pub(crate) fn inspect(&self, node: &Node, target: &str) -> Value {
        let reply = self.probe(node, &Request::get(target).by(node.admin()));
        if reply.is_success() {
            reply.json()
        } else {
            Value::Null
        }
    }

    /// Excuses a node from hearing of changes, until the result is dropped.
    pub(crate) fn outage(&self, node: &Node, outage: Outage) -> Ongoing {
        let now = self.swarm.now();
        Ongoing {
            swarm: Arc::clone(&self.swarm),
            number: self.swarm.timeline.lock().begin(node.id, outage, now),
        }
    }
}

/// Starting and stopping nodes.
impl Actor {
    /// Starts the founder's nodes. An open network also gets a bootstrap node.
    pub(crate) fn start_network(&mut self) {
        let shape = self.swarm.shape.clone();
        let mut peers = Peers::of(shape.nodes);
        let addresses = peers.addresses.clone();
        if shape.has_names {
            peers.addresses = Vec::from_iter(addresses.iter().map(|address| by_name(address)));
        }
        let mut settings = peers.variables();
        if !shape.is_closed {
            let bootstrap = Bootstrap::start(&self.swarm, free_address());
            settings = vec![("GOSSIP_CDN_BOOTSTRAP".into(), bootstrap.url())];
            self.swarm.bootstrap.set(Some(bootstrap));
        } else if shape.nodes == 1 {
            // A node whose only peer is itself waits for others.
            settings.retain(|(name, _)| name != "GOSSIP_CDN_PEERS");
        }
        self.swarm.settings.set(settings);

        let copies = shape.copies_text();
        for (index, address) in addresses.iter().enumerate() {
            let node = self.new_node(address, false);
            let mut flags = format!("--copies {copies} {}", self.draw_disks(&node));
            if index == 0 && !shape.is_closed {
                flags += " --found";
            }
            self.add_node(&node, &flags, &[]);
        }
    }

    /// Prepares a machine and a folder for a node.
    pub(crate) fn new_node(&self, address: &str, is_guest: bool) -> Arc<Node> {
        let id = self.swarm.next_number();
        let folder = self.swarm.root.join(format!("node-{id}"));
        std::fs::create_dir(&folder).unwrap();
        let machine = Machine::new(&format!("node-{id}-on"));
        machine.set_clock_offset(i64::from(self.swarm.today.get()) * DAY);
        Arc::new(Node {
            id,
            address: address.to_owned(),
            machine,
            folder,
            is_guest,
            is_reserved: Exclusive::default(),
            needs_scrub: Exclusive::default(),
            clock_error: Exclusive::default(),
            last_id: Exclusive::default(),
            process: Exclusive::default(),
        })
    }

    /// Creates an empty disk on the machine of a node, and returns its path.
    pub(crate) fn new_disk(&self, node: &Node) -> String {
        let name = format!("disk-{}", self.swarm.next_number());
        let path = node.folder.join(name);
        std::fs::create_dir(&path).unwrap();
        path.display().to_string()
    }

    /// Returns the flags that give a new node its further disks, if it gets any.
    pub(crate) fn draw_disks(&mut self, node: &Node) -> String {
        let mut flags = String::new();
        for _ in 0..2 {
            if self.swarm.shape.has_disks && self.chance(60) {
                flags += &format!(" --disk {}", self.new_disk(node));
            }
        }
        flags
    }

    /// Starts a new node, with flags and variables that only its first start needs. It takes the
    /// place of the destroyed node that had its address, if any.
    pub(crate) fn add_node(&mut self, node: &Arc<Node>, flags: &str, variables: &[(&str, &str)]) {
        let absence = Ongoing {
            swarm: Arc::clone(&self.swarm),
            number: (self.swarm.timeline.lock()).begin(node.id, Outage::Away, Time::ZERO),
        };
        self.launch(node, flags, variables);
        drop(absence);
        let mut nodes = self.swarm.nodes.lock();
        nodes.retain(|other| other.address != node.address);
        nodes.push(Arc::clone(node));
        drop(nodes);
        self.set_clocks();
    }

    /// Starts a node again.
    pub(crate) fn start(&mut self, node: &Node) {
        self.launch(node, "", &[]);
    }

    /// Starts the process of a node, and like systemd repeats that if it exits.
    pub(crate) fn launch(&mut self, node: &Node, flags: &str, variables: &[(&str, &str)]) {
        let data = node.data().display().to_string();
        let address = &node.address;
        // With a fixed space, a disk that fills up for a moment moves no copies.
        let mut line = format!("node --listen {address} --data {data} --space 1GiB {flags}");
        if self.swarm.shape.has_names && !node.is_guest {
            line += &format!(" --advertise http://{}", by_name(address));
        }
        let mut all_variables = vec![("RUNTIME_DIRECTORY".into(), node.runtime_folder().into())];
        if !node.is_guest {
            for (name, value) in self.swarm.settings.get() {
                all_variables.push((name.into(), value.into()));
            }
        }
        for (name, value) in variables {
            all_variables.push((name.into(), value.into()));
        }

        let process = self.insist(&node.to_string(), |actor| {
            let launch = Launch {
                arguments: line.split_whitespace().map(Into::into).collect(),
                variables: all_variables.clone(),
                folders: vec![node.folder.clone()],
                ..Launch::default()
            };
            let process = Process::start(&node.machine, launch);
            actor.await_process(&process, || !process.stdout().is_empty());
            if process.stdout().starts_with(b"listening") {
                return Ok(Arc::new(process));
            }
            let errors = String::from_utf8_lossy(&process.stderr()).into_owned();
            Err(format!("it does not start: {errors}"))
        });
        node.process.set(process);
        self.note(format!("{node} runs at {address}"));
    }

    /// Asks a node to stop, and waits until it has.
    pub(crate) fn stop(&self, node: &Node) {
        let Some(process) = node.process.lock().take() else {
            return;
        };
        process.signal(Signal::Terminate);
        self.await_process(&process, || false);
        if process.try_wait().is_none() {
            self.fail(&node.to_string(), "it does not stop within a minute");
        }
    }

    /// Stops a node cleanly, and starts it at once with these flags.
    pub(crate) fn restart(&mut self, node: &Node, flags: &str) {
        let _outage = self.outage(node, Outage::Away);
        if node.has_crashed() {
            self.fail(&node.to_string(), "it has ended by itself");
        }
        self.stop(node);
        self.launch(node, flags, &[]);
    }

    /// Waits until `process` has ended or `is_done`, for at most [`START_OR_STOP`].
    fn await_process(&self, process: &Process, is_done: impl Fn() -> bool) {
        let end = self.swarm.now() + START_OR_STOP;
        while process.try_wait().is_none() && !is_done() && self.swarm.now() < end {
            sleep(Duration::from_millis(50));
        }
    }

    /// Kills a node, and erases its disks. Its successor must get the same address.
    pub(crate) fn destroy(&self, node: &Node) {
        let id = self.inspect(node, "/-/status")["id"].take();
        node.last_id.set(id.as_str().unwrap_or_default().to_owned());
        self.note(format!("{node} is destroyed"));
        node.is_reserved.set(true);
        let now = self.swarm.now();
        self.swarm.timeline.lock().destroy(node.id, now);
        node.kill();
        std::fs::remove_dir_all(&node.folder).unwrap();
    }

    /// Sets the clocks of all machines to the calendar, plus the error of each.
    pub(crate) fn set_clocks(&self) {
        let offset = i64::from(self.swarm.today.get()) * DAY;
        Machine::of_test().set_clock_offset(offset);
        for node in self.swarm.nodes.get() {
            let error = node.clock_error.get();
            node.machine.set_clock_offset(offset + error);
        }
    }

    /// Takes a random node down with `stop`, and starts it again after a while.
    pub(crate) fn interrupt_node(&mut self, verb: &str, stop: impl FnOnce(&Self, &Node)) {
        let node = self.any_node();
        if node.is_reserved.get() {
            return;
        }
        node.is_reserved.set(true);
        self.begin_fault(format!("{node} {verb}"));
        let _outage = self.outage(&node, Outage::Away);
        if node.has_crashed() {
            self.fail(&node.to_string(), "it has ended by itself");
        }
        stop(self, &node);
        // Some nodes are back before anybody misses them, and others are declared dead.
        let longest = if self.chance(50) { 2 } else { 20 };
        self.pause(0..=longest);
        self.start(&node);
        node.is_reserved.set(false);
    }
}
