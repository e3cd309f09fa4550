//! Lets tests inspect a simulated network: whether it has converged, and what each host stores.

use std::collections::{BTreeMap, BTreeSet};

use gossip_cdn_protocol::wire::RecordEntry;
use gossip_cdn_protocol::{BlobId, ContentHash, MemberState, Record};

use super::World;
use super::host::Host;

impl World {
    /// Whether a running host knows that its record of a blob may grant too much access.
    pub fn has_missed_restriction(&self, host: usize, blob: BlobId) -> bool {
        self.hosts[host]
            .core
            .as_ref()
            .is_some_and(|core| core.missed_restrictions().affects(blob))
    }

    /// Why the network is not yet at rest with everything everywhere; `None` when it is.
    pub fn gap(&self) -> Option<String> {
        let running: Vec<&Host> = self.honest().filter(|host| host.generation > 0).collect();
        if let Some(host) = running.iter().find(|host| host.core.is_none()) {
            return Some(format!("n{} does not run", host.number));
        }
        let mut keys = BTreeMap::new();
        if let Some((one, other)) = running.iter().find_map(|host| {
            keys.insert(host.id, host.number)
                .map(|other| (other, host.number))
        }) {
            return Some(format!("n{one} and n{other} have one key"));
        }
        let root = |host: &&Host| {
            host.core
                .as_ref()
                .map(|core| core.records().summary().root())
        };
        if let Some(pair) = running
            .windows(2)
            .find(|pair| root(&pair[0]) != root(&pair[1]))
        {
            return Some(format!(
                "n{} and n{} have different roots",
                pair[0].number, pair[1].number
            ));
        }
        if let Some(doubt) = self.doubt(&running) {
            return Some(doubt);
        }
        let expected = self.checker.expected();
        let platters: Vec<_> = running.iter().map(|host| host.disk.platter()).collect();
        let here = self
            .checker
            .referenced(platters.iter().map(|platter| &**platter));
        let gap = running.iter().find_map(|host| {
            self.checker.gap(
                host.number,
                &host.disk,
                &expected,
                &here,
                self.placed.is_on(),
            )
        });
        gap.or_else(|| self.placement_gap(&running, &here))
    }

    /// A running node that another node does not believe to be alive.
    fn doubt(&self, running: &[&Host]) -> Option<String> {
        let believed = |host: &Host, other: &Host| {
            let member = host
                .core
                .as_ref()
                .and_then(|core| core.membership().member(other.id));
            member.is_some_and(|member| member.state == MemberState::Alive)
        };
        let pairs = running
            .iter()
            .flat_map(|host| running.iter().map(move |other| (*host, *other)));
        let doubted = pairs
            .into_iter()
            .find(|(host, other)| !believed(host, other));
        doubted.map(|(host, other)| {
            format!(
                "n{} does not believe that n{} is alive",
                host.number, other.number
            )
        })
    }

    /// The first rule that was broken, if one was.
    pub fn failure(&self) -> Option<&String> {
        self.checker.failure()
    }

    /// Fails the run unless that holds.
    pub(crate) fn require(&mut self, holds: bool, what: &str) {
        self.checker.require(holds, || what.to_owned());
    }

    /// Whether the disk of a host has that block.
    pub fn has_block(&self, host: usize, hash: ContentHash) -> bool {
        self.hosts[host].disk.bytes(hash).is_some()
    }

    /// The durable record of a blob at a host.
    pub fn record(&self, host: usize, blob: BlobId) -> Record {
        let records = self.hosts[host]
            .core
            .as_ref()
            .map(|core| core.records().key(blob));
        records
            .map(|key| self.hosts[host].disk.record(key))
            .unwrap_or_default()
    }

    /// The record of a blob as a host's core sees it, durable or not.
    pub fn pending(&self, host: usize, blob: BlobId) -> Record {
        let records = self.hosts[host].core.as_ref().map(|core| core.records());
        records
            .and_then(|records| records.record(records.key(blob)).ok())
            .unwrap_or_default()
    }

    /// Whether a host holds the bytes of a blob's winner.
    pub fn holds_winner(&self, host: usize, blob: BlobId) -> bool {
        let record = self.record(host, blob);
        let hash = record
            .winner()
            .and_then(|winner| winner.content.payload())
            .map(|payload| payload.hash);
        hash.is_some_and(|hash| self.hosts[host].disk.bytes(hash).is_some())
    }

    /// Number of other hosts' calls that a host has handled since it started.
    pub fn handled(&self, host: usize) -> u64 {
        self.hosts[host].next_peer_call
    }

    /// Number of steps that wait for a host's disk.
    pub fn unsynced(&self, host: usize) -> usize {
        self.hosts[host].disk.queued()
    }

    /// Bytes of JSON of all records that a host got in addition to its shared base.
    pub(crate) fn weight_of_records(&self, host: usize) -> u64 {
        let platter = self.hosts[host].disk.platter();
        let entries = platter.records().map(|(key, record)| RecordEntry {
            id: key.blob,
            versions: record.clone(),
        });
        entries.map(|entry| crate::wire::weight(&entry)).sum()
    }

    /// Whether all running hosts have the same set of records.
    pub fn roots_agree(&self) -> bool {
        let mut roots = self
            .hosts
            .iter()
            .filter_map(|host| host.core.as_ref())
            .map(|core| core.records().summary().root());
        let first = roots.next();
        roots.all(|root| Some(root) == first)
    }

    /// When the first exchange between a host of `side` and another was answered since costs are
    /// counted.
    pub fn met_across(&self, side: &BTreeSet<usize>) -> Option<u64> {
        let across = self
            .meetings
            .iter()
            .filter(|((one, other), _)| side.contains(one) != side.contains(other));
        across.map(|(_, at)| *at).min()
    }
}
