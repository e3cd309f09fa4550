//! The bootstrap node of an open network.

use gossip_cdn_world::{Launch, Machine, Process};

use crate::actor::Actor;
use crate::request::Request;
use crate::swarm::Swarm;

/// A running bootstrap node. It is killed when this is dropped.
pub(crate) struct Bootstrap {
    address: String,
    _process: Process,
}

impl Bootstrap {
    /// Starts one with an empty folder.
    pub(crate) fn start(swarm: &Swarm, address: String) -> Self {
        let data = swarm.new_folder("bootstrap");
        let line = format!("bootstrap --listen {address} --data {}", data.display());
        let launch = Launch {
            arguments: line.split(' ').map(Into::into).collect(),
            ..Launch::default()
        };
        let process = Process::start(&Machine::new("bootstrap"), launch);
        process.first_line();
        Self {
            address,
            _process: process,
        }
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.address)
    }
}

impl Actor {
    /// Returns the URL of the bootstrap node. The network must be open.
    pub(crate) fn bootstrap_url(&self) -> String {
        self.swarm.bootstrap.lock().as_ref().unwrap().url()
    }

    /// Kills the bootstrap node, and after a while starts it with an empty folder.
    pub(crate) fn empty_bootstrap(&mut self) {
        let old = self.swarm.bootstrap.lock().take().unwrap();
        let address = old.address.clone();
        drop(old);
        self.note("the bootstrap node has lost its folder");
        self.pause(0..=10);
        let new = Bootstrap::start(&self.swarm, address);
        self.swarm.bootstrap.set(Some(new));
    }

    /// Waits until the bootstrap node lists all nodes. Before that, a new node might found another
    /// network.
    pub(crate) fn await_registrations(&mut self) {
        let url = self.bootstrap_url();
        for node in self.own_nodes() {
            // The host may be a name.
            let port = node.address.trim_start_matches("127.0.0.1");
            self.insist("the bootstrap node", |_| {
                let listed = Request::get("/-/members").exchange(&url, false)?.json();
                let mut members = listed["members"].as_array().into_iter().flatten();
                let is_listed = members.any(|member| {
                    member["state"] == "alive"
                        && member["address"].as_str().unwrap().ends_with(port)
                });
                is_listed.then_some(()).ok_or(format!("it lacks {node}"))
            });
        }
    }
}
