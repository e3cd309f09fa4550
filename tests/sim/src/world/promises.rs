//! Checks the replies to conditional writes and to requests that wait until a write is visible on all nodes.
//!
//! When a node reports a record as visible, the record must be on the disk of every member that the node trusts and
//! considers alive.

use gossip_cdn_protocol::history::disk::HistoryChange;
use gossip_cdn_protocol::io::{Reply, Write};
use gossip_cdn_protocol::model::calls::ClientCall;
use gossip_cdn_protocol::model::item::RecordKey;
use gossip_cdn_protocol::{BlobId, Command, Input, NodeId, Persist, Record};

use super::World;

/// What the reply to a call is checked against.
#[derive(Debug)]
pub(super) enum Promise {
    Conditional(Box<Write>),
    /// The record, and the hosts that must serve it.
    Visible(RecordKey, Record, Vec<usize>),
}

impl World {
    /// A client waits until the members serve a host's record. `None` if the host does not run.
    pub fn make_visible(&mut self, host: usize, blob: BlobId) -> Option<ClientCall> {
        let call = self.client_call();
        let core = self.hosts[host].core.as_ref()?;
        let members = self.hosts.iter().filter(|other| core.membership().is_live(other.id) && core.membership().trusts(other.id));
        let promise = Promise::Visible(core.records().key(blob), self.record(host, blob), members.map(|other| other.number).collect());
        self.promises.insert(call, promise);
        self.hosts[host].clients.insert(call, None);
        self.input(host, Input::Command(call, Command::MakeVisible(blob)));
        Some(call)
    }

    pub(super) fn check_promise(&mut self, call: ClientCall, reply: &Reply) {
        match (self.promises.remove(&call), reply) {
            (Some(Promise::Conditional(write)), Reply::Write(result)) => self.checker.on_judged(&write, result),
            (Some(Promise::Visible(key, record, hosts)), Reply::Visible(true)) => {
                for host in hosts {
                    let served = self.hosts[host].disk.record(key);
                    let is_fresh = record.versions().iter().all(|version| served.covers(version));
                    self.checker.require(is_fresh, || format!("n{host} serves a stale record of {}, which was made visible", key.blob));
                }
            }
            _ => {}
        }
    }

    /// The origin of the versions that a host's history decides.
    pub(super) fn history_origin(&self, host: usize) -> Option<NodeId> {
        let core = self.hosts[host].core.as_ref()?;
        Some(NodeId::of_history(core.history().founding()?.id, core.network()))
    }

    /// Tells the checkers of the conditional writes that a host sends. Returns whether there are any.
    pub(super) fn note_proposals(&mut self, number: usize, persist: &Persist) -> bool {
        let mut proposes = false;
        let host = &self.hosts[number];
        let leaves = persist.history.iter().any(|change| matches!(change, HistoryChange::Join(_)));
        for change in &persist.history {
            let HistoryChange::Keep(message) = change else { continue };
            let Some((write, core)) = message.conditional_write().zip(host.core.as_ref()) else { continue };
            let key = core.records().key(write.blob);
            self.chronicle.on_internal(message.id.origin, &message.body);
            self.checker.on_proposed(number, write, &host.shadow.get(&key).cloned().unwrap_or_else(|| host.disk.record(key)));
            // The history that the host leaves may still decide the write, but the host lets go of the bytes.
            self.checker.endanger(message.proposed_payload().filter(|_| leaves));
            proposes = true;
        }
        proposes
    }
}
