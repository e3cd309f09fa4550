//! Checks the replies to ordered writes, to barriers, and to requests that wait until a write is
//! visible on all nodes.
//!
//! When a node reports a record as visible, the record must be on the disk of every member that the
//! node trusts and considers alive.

use gossip_cdn_protocol::calls::ClientCall;
use gossip_cdn_protocol::io::Reply;
use gossip_cdn_protocol::log::outcome::RequestId;
use gossip_cdn_protocol::model::item::RecordKey;
use gossip_cdn_protocol::{BlobId, Command, Input, Record};

use super::World;
use super::buckets::Read;

/// What the reply to a call is checked against.
#[derive(Debug)]
pub(super) enum Promise {
    Ordered(RequestId),
    Read(Box<Read>),
    /// The record, and the hosts that must serve it.
    Visible(RecordKey, Record, Vec<usize>),
}

impl World {
    /// A client waits until the members serve a host's record. `None` if the host does not run.
    pub fn make_visible(&mut self, host: usize, blob: BlobId) -> Option<ClientCall> {
        let call = self.client_call();
        let core = self.hosts[host].core.as_ref()?;
        let members = self.hosts.iter().filter(|other| {
            core.membership().is_live(other.id) && core.membership().trusts(other.id)
        });
        let promise = Promise::Visible(
            core.records().key(blob),
            self.record(host, blob),
            members.map(|other| other.number).collect(),
        );
        self.promises.insert(call, promise);
        self.hosts[host].clients.insert(call, None);
        self.input(host, Input::Command(call, Command::MakeVisible(blob)));
        Some(call)
    }

    pub(super) fn check_promise(&mut self, number: usize, call: ClientCall, reply: &Reply) {
        match (self.promises.remove(&call), reply) {
            (Some(Promise::Ordered(request)), Reply::Write(result)) => {
                self.checker.on_answered(request, result);
                self.read_back(result);
            }
            (Some(Promise::Read(read)), Reply::Barrier(result)) => {
                self.on_barrier(number, read, *result)
            }
            (Some(Promise::Visible(key, record, hosts)), Reply::Visible(true)) => {
                for host in hosts {
                    let served = self.hosts[host].disk.record(key);
                    let is_fresh = record
                        .versions()
                        .iter()
                        .all(|version| served.covers(version));
                    self.checker.require(is_fresh, || {
                        format!(
                            "n{host} serves a stale record of {}, which was made visible",
                            key.blob
                        )
                    });
                }
            }
            _ => {}
        }
    }
}
