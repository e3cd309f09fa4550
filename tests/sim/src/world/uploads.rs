//! Runs one randomized simulation of uploads in parts, with the hosts and the faults of
//! [`super::strong`].
//!
//! Clients upload files of several blocks, in one request or as multipart uploads, both ordered and
//! plain. They upload parts again, abort, complete twice, copy, overwrite and delete. Files and
//! parts often share a block. Some seeds write and restore such files in a bucket with versioning
//! instead ([`super::versions`]).
//!
//! 1. The rules for ordered writes hold for each block ([`super::ordering`]), and [`plain`] adds
//!    those without a log.
//! 2. After the faults, sweeping removes every upload and every part. The disks then have exactly
//!    the blocks of live files.

mod plain;
mod service;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gossip_cdn_protocol::calls::ClientCall;
use gossip_cdn_protocol::model::object::upload_id::UploadId;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::{BlobId, Record};
use rand::RngExt;
use rand::seq::IndexedRandom;

use self::service::{Client, Multipart, Request};
use super::swarm::HEALING;
use super::{SECOND, World};
use crate::client::{ClientRequest, KEYS, STRONG};
use crate::faults::{FaultKind, Plan};
use crate::network::{Cut, Network};

/// One seed in this many has a bucket with versioning.
const VERSIONED: u32 = 16;
/// No call arrives later than so many microseconds after it was sent.
const LATEST_CALL: u64 = 10 * SECOND;
/// A node of another log keeps a node from serving for so many microseconds after they last met,
/// even if it is gone.
const RIVALRY: u64 = 120 * SECOND;
/// Other clients interfere with so many of the latest multipart uploads, whether these are still
/// open or not.
const RECENT: usize = 3;

/// What the world knows about uploads.
#[derive(Debug, Default)]
pub(super) struct Uploads {
    /// The clients, by the calls that they wait for.
    clients: BTreeMap<ClientCall, Client>,
    begun: Vec<Multipart>,
    plain: plain::Promises,
}

impl World {
    /// Runs a seed from its beginning to its end.
    pub(crate) fn swarm_uploads(&mut self) {
        if self.rng.random_ratio(1, VERSIONED) {
            self.plan = Plan::calm();
            self.network = Network::new(self.plan.weather);
            return self.swarm_versions_in_parts();
        }
        self.settings.strong = true;
        self.settings.placement = self.rng.random_ratio(1, 3);
        self.draw_retention();
        self.draw_hosts();
        if self.settings.placement && self.invitation.is_some() {
            // New nodes of the founder take no layout from a guest, so placement would never come
            // to rest.
            self.plan.on.remove(&FaultKind::LostMajority);
        }
        self.keep_busy(self.settings.seconds);
        self.heal();
        let healed = self.now;
        self.relieve_placement();
        self.serve_at_last(HEALING + RIVALRY);
        // A write that was undecided may still bring a part while the network comes to rest.
        loop {
            self.sweep_at_last(healed);
            self.come_to_rest(self.hosts.len());
            if self.leftover().is_none() || self.failure().is_some() {
                return;
            }
        }
    }

    /// A new client arrives, or a host sweeps.
    pub(super) fn visit_with_upload(&mut self) {
        self.resume_stranded_clients();
        let Some(host) = self.any_own_host() else {
            return;
        };
        let is_ordered = self.rng.random_ratio(3, 5);
        if let Some(make) = self.missing_bucket(host).filter(|_| is_ordered) {
            self.write(host, make);
        }
        let file = self.file_by_dice(host, is_ordered);
        let recent = &self.uploads.begun[self.uploads.begun.len().saturating_sub(RECENT)..];
        let recent = recent.choose(&mut self.rng).cloned();
        let requests = match (self.rng.random_range(0..22), recent) {
            (0..4 | 20.., _) => self.multipart_by_dice(host, is_ordered, file),
            (4..6, Some(upload)) => vec![Request::Part(upload, self.rng.random_range(1..3))],
            (6, Some(upload)) => vec![Request::Complete(upload)],
            (7, Some(upload)) => vec![Request::Abort(upload.id)],
            (8..11, _) => vec![Request::Copy(self.file_by_dice(host, true))],
            (11, _) => vec![Request::Single(file)],
            (12, _) => Vec::from_iter(
                file.write
                    .blob
                    .map(|blob| Request::Single(ClientRequest::delete(blob))),
            ),
            (13 | 14, _) => return self.sweep(host),
            (15, _) if self.plan.has(FaultKind::Partition) => {
                self.cut_for_a_while(Cut::Split([host].into()), 8);
                vec![Request::Long(self.file_by_dice(host, false), false)]
            }
            _ => vec![Request::Long(file, is_ordered)],
        };
        self.start_client(host, requests);
    }

    /// The request that makes a bucket which that host lacks.
    fn missing_bucket(&self, host: usize) -> Option<ClientRequest> {
        let strong = (!self.record(host, STRONG[0].settings).is_live()).then(|| STRONG[0].make());
        strong.or_else(|| (!self.has_bucket(host)).then(ClientRequest::make_bucket))
    }

    /// A put of one block under one of a few names. An ordered one goes to a strong bucket, or has
    /// a condition.
    fn file_by_dice(&mut self, host: usize, is_ordered: bool) -> ClientRequest {
        let (seed, size) = self.bytes_by_dice();
        let key = self.rng.random_range(0..KEYS.len());
        let roll = self.rng.random_range(0..6);
        let loose = BlobId::random(OwnerId::FOUNDER, [[1, 2, 3][key]; 16]);
        match (is_ordered, roll) {
            (true, 0) => ClientRequest::put(Some(loose), seed, size)
                .over(self.record(host, loose).winning_hash()),
            (true, _) => STRONG[0].put_sized(key, seed, size),
            (false, 0..3) if self.has_bucket(host) => ClientRequest::put_key(KEYS[key], seed, size),
            (false, _) => ClientRequest::put(Some(loose), seed, size),
        }
    }

    /// The number and the size of a block. Every fourth is one of three that come again and again.
    fn bytes_by_dice(&mut self) -> (u64, u64) {
        let seed = if self.rng.random_ratio(1, 4) {
            u64::MAX - self.rng.random_range(0..3)
        } else {
            self.fresh_payload()
        };
        (
            seed,
            if seed.is_multiple_of(8) {
                1 << 20
            } else {
                1000
            },
        )
    }

    fn multipart_by_dice(
        &mut self,
        host: usize,
        is_ordered: bool,
        file: ClientRequest,
    ) -> Vec<Request> {
        // Only an object can name the upload that its write closes.
        let file = if file.write.bucket().is_some() {
            file
        } else if is_ordered {
            STRONG[0].put(0, 0)
        } else if self.has_bucket(host) {
            ClientRequest::put_key(KEYS[0], 0, 0)
        } else {
            return vec![Request::Long(file, false)];
        };
        let upload = Multipart {
            id: self.new_upload(host, is_ordered),
            file,
        };
        self.uploads.begun.push(upload.clone());
        let mut requests = vec![Request::Single(ClientRequest::begin(upload.id))];
        for _ in 0..self.rng.random_range(1..4) {
            requests.push(Request::Part(upload.clone(), self.rng.random_range(1..4)));
        }
        requests.push(if self.rng.random_ratio(1, 8) {
            Request::Abort(upload.id)
        } else {
            Request::Complete(upload)
        });
        requests
    }

    /// The name of an upload that begins at that host now.
    pub fn new_upload(&mut self, host: usize, is_ordered: bool) -> UploadId {
        UploadId::new(
            self.hosts[host].id,
            is_ordered,
            self.hosts[host].now(self.now).wall,
            self.rng.random(),
        )
    }

    /// The uploads of which a host's disk has a live record.
    fn unfinished(&self, host: usize) -> BTreeSet<UploadId> {
        let platter = self.hosts[host].disk.platter();
        let versions = platter.records().flat_map(|(_, record)| record.versions());
        versions
            .filter_map(|version| version.content.place_in_upload())
            .map(|(upload, _)| upload)
            .collect()
    }

    fn leftover(&self) -> Option<String> {
        (0..self.hosts.len()).find_map(|host| {
            Some(format!(
                "n{host} still has a record of the upload {}",
                self.unfinished(host).first()?
            ))
        })
    }

    /// A host removes the parts that have no upload record. An ordered upload may still be running
    /// at another host.
    fn sweep(&mut self, host: usize) {
        for upload in self.unfinished(host) {
            let may_remove = upload.is_ordered()
                || upload.node == self.hosts[host].id && !self.is_in_use(upload);
            if may_remove && !self.record(host, upload.record(OwnerId::FOUNDER)).is_live() {
                self.coverage.sweeps += 1;
                self.remove_parts(host, upload);
            }
        }
    }

    /// Lets all uploads expire. If the node of a plain upload is gone, each other node removes its
    /// own records of it.
    fn sweep_at_last(&mut self, healed: u64) {
        let end = self.now + HEALING;
        while let Some(leftover) = self.leftover().filter(|_| self.failure().is_none()) {
            self.checker.require(self.now < end, || leftover);
            // The service waits for a week, in which every file that has survived reaches all
            // nodes.
            let has_week_passed = self.now > healed + LATEST_CALL && self.files_agree();
            if has_week_passed {
                self.uploads.plain.forget_parts();
            }
            for host in Vec::from_iter(
                self.hosts
                    .iter()
                    .filter(|host| host.owner() == OwnerId::FOUNDER)
                    .map(|host| host.number),
            ) {
                for upload in self.unfinished(host) {
                    let is_orphan = self.hosts.iter().all(|host| host.id != upload.node);
                    if upload.is_ordered()
                        || upload.node == self.hosts[host].id
                        || is_orphan && has_week_passed
                    {
                        self.expire(host, upload);
                    }
                }
            }
            self.run_for(Duration::from_secs(1));
        }
    }

    /// Whether all disks have the same records, apart from the hidden ones.
    fn files_agree(&self) -> bool {
        let files = |host: usize| -> Vec<Record> {
            self.hosts[host]
                .disk
                .platter()
                .records()
                .filter(|(key, _)| !key.blob.is_hidden())
                .map(|(_, record)| record.clone())
                .collect()
        };
        (1..self.hosts.len()).all(|host| files(host) == files(0))
    }
}
