//! Decides when data may be destroyed.
//!
//! A careful operator destroys nothing until the network says that all files have their copies. The
//! swarm does the same, so a node that overrates the safety of a file loses it, and is found out.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;

use crate::actor::Actor;
use crate::features::Role;
use crate::network::Node;
use crate::request::{Request, elements};
use crate::swarm::Swarm;

/// How long a thread waits for the faults to end and for the repairs, before it gives up its plan.
const PATIENCE: Duration = Duration::from_secs(45);
/// How long a node leaves a suspect piece to the ordinary repair, before it rebuilds it.
const REPAIR_AFTER_SCRUB: Duration = Duration::from_secs(32);

/// Which steps may begin.
#[derive(Debug, Default)]
pub(crate) struct Schedule {
    /// Whether the time for steps is over.
    pub(crate) is_over: bool,
    /// Whether a [`Window`] is open or being waited for. No fault begins meanwhile.
    is_window_taken: bool,
    are_clients_paused: bool,
    /// How many steps of clients are under way.
    pub(crate) client_steps: usize,
}

impl Schedule {
    pub(crate) fn allows(&self, role: Role) -> bool {
        match role {
            Role::Client => !self.are_clients_paused,
            Role::Operator | Role::Fault => !self.is_window_taken,
        }
    }
}

impl Swarm {
    /// Returns whether the steps that are under way should come to their end.
    pub(crate) fn is_ending(&self) -> bool {
        self.schedule.lock().is_over || self.has_failed()
    }
}

/// What clients do during a [`Window`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Clients {
    /// They go on, so their latest writes are on no more disks than they were promised.
    Working,
    /// They wait, and all nodes have all their writes.
    Paused,
}

/// A time in which the network is whole, and no fault begins. It ends when this is dropped.
#[must_use]
pub(crate) struct Window {
    swarm: Arc<Swarm>,
    /// How many nodes may be lost without losing a file.
    pub(crate) may_lose: usize,
}

impl Window {
    /// Lets the clients go on, while faults still wait.
    pub(crate) fn resume_clients(&self) {
        self.swarm.schedule.lock().are_clients_paused = false;
    }
}

impl Drop for Window {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            let mut schedule = self.swarm.schedule.lock();
            schedule.is_window_taken = false;
            schedule.are_clients_paused = false;
        }
    }
}

impl Actor {
    /// Waits until the network is whole. Returns `None` if that takes too long, or if another
    /// thread is waiting already.
    pub(crate) fn open_window(&mut self, clients: Clients) -> Option<Window> {
        if std::mem::replace(&mut self.swarm.schedule.lock().is_window_taken, true) {
            return None;
        }
        let mut window = Window {
            swarm: Arc::clone(&self.swarm),
            may_lose: 0,
        };
        let result = self.retry(PATIENCE, |actor| {
            let may_lose = actor.assess(Clients::Working)?;
            if clients == Clients::Working {
                return Ok(may_lose);
            }
            actor.swarm.schedule.lock().are_clients_paused = true;
            actor.assess(Clients::Paused)
        });
        match result {
            Ok(may_lose) => window.may_lose = may_lose,
            Err(reason) => {
                self.note(format!("gives up, because {reason}"));
                return None;
            }
        }
        // What the caller destroys should be in use.
        self.await_beat();
        Some(window)
    }

    /// Returns how many nodes the network may lose, or why it is not whole.
    pub(crate) fn assess(&mut self, clients: Clients) -> Result<usize, String> {
        let is_paused = clients == Clients::Paused;
        if !self.swarm.timeline.lock().is_calm() {
            return Err("a node has an outage".to_owned());
        }
        if is_paused && self.swarm.schedule.lock().client_steps > 0 {
            return Err("a client is still working".to_owned());
        }

        let mut statuses = Vec::new();
        for node in self.swarm.nodes.get() {
            self.scrub_if_needed(&node)?;
            let status = self.inspect(&node, "/-/status");
            check_status(&status, is_paused).map_err(|reason| format!("{node} {reason}"))?;
            if !node.is_guest {
                statuses.push(status);
            }
        }
        for status in &statuses {
            let voters = status["epoch"]["voters"].as_array().unwrap();
            let all_vote = statuses.iter().all(|other| voters.contains(&other["id"]));
            if !all_vote || voters.len() != statuses.len() {
                return Err("the voters are not the founder's nodes".to_owned());
            }
            if is_paused && status["root"] != statuses[0]["root"] {
                return Err("the nodes have different records".to_owned());
            }
        }

        let node = self.node();
        let health = self.inspect(&node, "/-/health?fresh");
        let files = &health["files"];
        let mut counts = vec![];
        for state in ["under_replicated", "unavailable", "damaged", "lost"] {
            counts.push(&files[state]);
        }
        if is_paused {
            counts.extend([&files["copying"], &health["storage"]["converting_bytes"]]);
        }
        if health["counting"] != false || counts.iter().any(|count| **count != 0) {
            return Err(format!("{node} reports {files} {}", health["storage"]));
        }
        let may_lose = health["storage"]["may_lose_nodes"].as_u64().unwrap_or(0);
        Ok(usize::try_from(may_lose).unwrap())
    }

    /// Waits until the network is whole after the last fault, and fails the run if it never is.
    pub(crate) fn insist_on_health(&mut self) {
        // A node is scrubbed only when those before it are whole, so their repairs add up.
        let mut extra = Duration::ZERO;
        for node in self.swarm.nodes.get() {
            if node.needs_scrub.get() {
                extra += REPAIR_AFTER_SCRUB;
            }
        }
        let assess = |actor: &mut Self| actor.assess(Clients::Paused);
        match self.retry(PATIENCE + extra, assess) {
            Ok(_) => return,
            // The network does not say whether deleted files and unfinished uploads have their
            // copies. So a fault may have hit the last one, which nothing can repair.
            Err(reason) if reason.contains("has damage") => {
                self.abort_uploads();
                let node = self.node();
                self.command(&node, "trash empty --all --yes");
            }
            Err(_) => {}
        }
        self.insist_longer(extra, "the network", assess);
    }

    /// Aborts the multipart uploads that clients have left unfinished. All nodes are asked, because
    /// an upload into an eventual bucket belongs to the node where it began.
    fn abort_uploads(&self) {
        for node in self.own_nodes() {
            for bucket in self.buckets(|_| true) {
                let name = bucket.name;
                let request = Request::get(&format!("/{name}?uploads")).s3();
                let listing = self.send(&node, &request).text();
                for upload in elements(&listing, "Upload") {
                    let key = elements(upload, "Key").concat();
                    let id = elements(upload, "UploadId").concat();
                    let target = format!("/{name}/{key}?uploadId={id}");
                    self.send(&node, &Request::delete(&target).s3());
                }
            }
        }
    }

    /// Lets a node find the damage that no read has found.
    fn scrub_if_needed(&mut self, node: &Node) -> Result<(), String> {
        if !node.needs_scrub.get() {
            return Ok(());
        }
        self.demand_at(node, &Request::post("/-/scrub").by(node.admin()))?;
        self.retry(PATIENCE, |actor| {
            let is_done = actor.inspect(node, "/-/status")["scrub"]["running"] == false;
            is_done.then_some(()).ok_or(format!("{node} scrubs"))
        })?;
        node.needs_scrub.set(false);
        Ok(())
    }
}

/// Says what a node with that status lacks, if anything.
fn check_status(status: &Value, is_paused: bool) -> Result<(), String> {
    if status.is_null() {
        return Err("does not answer".to_owned());
    }
    // Neither of these two states makes a file less safe.
    if let Some(state) = status["unready"].as_str()
        && !["wrong-clock", "draining"].contains(&state)
    {
        return Err(format!("is unready: {state}"));
    }
    if status["damage"]["missing"] != 0 || status["damage"]["suspect"] != 0 {
        return Err(format!("has damage: {}", status["damage"]));
    }
    if is_paused && status["history"]["pending"] != 0 {
        return Err("has pending messages".to_owned());
    }
    Ok(())
}
