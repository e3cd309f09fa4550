//! Simulates the clients of a bucket with versioning and locks, while nodes crash, are cut off or
//! fall behind. The clock of one node is a year ahead. In another scenario, the clients write to
//! both sides of a rash recovery.
//!
//! The leader derives versions that no client has sent, so the model of registers does not
//! apply. These rules are checked instead, from the answers that clients get:
//!
//! 1. **No acknowledged version is lost.** In the end every node has it, with its blocks, unless a
//!    client has asked to destroy it. No disk drops one of those blocks meanwhile.
//! 2. **No locked version is destroyed**, whoever asks.
//! 3. The current version of a key is the newest one, unless that is a delete marker.
//! 4. An acknowledged legal hold stays, even if the other side of a recovery has destroyed its
//!    version.
//! 5. **Each acknowledged version and marker has exactly one event**, and no event lacks its write.
//!    Within a timeline, the events of a key are in the order of its versions.

mod imports;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gossip_cdn_protocol::calls::ClientCall;
use gossip_cdn_protocol::io::{Barrier, Write};
use gossip_cdn_protocol::model::bucket::BucketConfig;
use gossip_cdn_protocol::model::bucket::events::{BucketEvent, EventRule};
use gossip_cdn_protocol::model::condition::Change;
use gossip_cdn_protocol::model::object::archive::{self, Versioning};
use gossip_cdn_protocol::model::object::edit::{Annotation, Edit, EditKind};
use gossip_cdn_protocol::model::object::lock::{Clearance, DAY, LockMode, Retention};
use gossip_cdn_protocol::model::object::version_id::ObjectVersionId;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::model::owner::system::EventBatch;
use gossip_cdn_protocol::wire::Kind;
use gossip_cdn_protocol::{BlobId, Block, Command, Reply, Version, WallTime};
use rand::RngExt;
use rand::seq::IteratorRandom;

use super::{Event, SECOND, World};
use crate::client::{ClientRequest, KEYS, STRONG};
use crate::traps::tombstones::FORGETFUL;

/// How many requests the clients send.
const REQUESTS: u32 = 150;
const HOSTS: usize = 3;

/// A version or a delete marker whose client was answered.
#[derive(Debug)]
struct Acknowledged {
    key: usize,
    id: ObjectVersionId,
    /// Its blocks. A delete marker has none.
    blocks: Vec<Block>,
    is_locked: bool,
    /// Whether a client has asked to destroy it, and no lock forbids that.
    is_doomed: bool,
    /// The hosts that have had each block.
    holders: BTreeSet<(usize, Block)>,
}

#[derive(Default)]
struct Clients {
    /// The unanswered requests that add a version, each with its key, its blocks and whether it is
    /// locked.
    waiting: Vec<(ClientCall, usize, Vec<Block>, bool)>,
    versions: Vec<Acknowledged>,
    /// The requests for legal holds, each with its key and version.
    holds: Vec<(ClientCall, usize, ObjectVersionId)>,
    /// Whether each file is uploaded in two parts.
    is_in_parts: bool,
}

fn edit(key: usize, action: EditKind, clearance: Clearance) -> ClientRequest {
    let edit = Edit {
        bucket: STRONG[0].name.to_owned(),
        key: KEYS[key].to_owned(),
        action,
        clearance,
    };
    ClientRequest {
        write: Write {
            change: Change::Edit(Box::new(edit)),
            ..STRONG[0].delete(key).write
        },
        bytes: None,
        seems_ordered: false,
    }
}

impl World {
    /// Switches off the model of registers, which does not apply to buckets with versioning.
    pub fn expect_derived_versions(&mut self) {
        self.checker.has_derived_versions = true;
    }

    /// Runs a seed from its beginning to its end.
    pub fn swarm_versions(&mut self) {
        self.keep_versions_busy(Clients::default(), REQUESTS);
    }

    /// Runs a seed like [`Self::swarm_versions`], with fewer requests, whose files have two blocks.
    pub(super) fn swarm_versions_in_parts(&mut self) {
        self.keep_versions_busy(
            Clients {
                is_in_parts: true,
                ..Clients::default()
            },
            REQUESTS / 3,
        );
    }

    fn keep_versions_busy(&mut self, mut clients: Clients, requests: u32) {
        if self.rng.random() {
            self.retain(FORGETFUL);
        }
        self.make_versioned_bucket();
        self.write_and_wait(0, STRONG[0].put(0, 0));
        let by_guid = self.write_and_wait(0, ClientRequest::delete(STRONG[0].settings));
        self.checker.require(matches!(by_guid, Some(Err(_))), || {
            "the settings of a bucket with versions were deleted".into()
        });
        let ahead = self.rng.random_range(0..HOSTS);
        let until = WallTime(self.hosts[ahead].now(self.now).wall.0 + DAY);
        self.hosts[ahead].skew += (365 * DAY).cast_signed();
        for request in 0..requests {
            if request % 15 == 14 {
                self.disturb(&mut clients, until);
            }
            self.request(&mut clients, until);
            let pause = (SECOND / 4) >> self.rng.random_range(0..10);
            self.watch_versions(&mut clients, pause);
        }
        self.watch_versions(&mut clients, 60 * SECOND);
        self.checker
            .require(clients.versions.len() > requests as usize / 5, || {
                "invalid: few versions were acknowledged".into()
            });
        (0..HOSTS).for_each(|host| self.check_versions(host, &clients));
    }

    /// Runs a seed in which one host recovers while the others go on. Then both sides meet.
    pub fn swarm_conflicts(&mut self) {
        self.make_versioned_bucket();
        let until = WallTime(self.hosts[0].now(self.now).wall.0 + DAY);
        let mut clients = Clients::default();
        self.requests(&mut clients, until, 15);
        let apart = self.rng.random_range(0..HOSTS);
        let cut = self.split([apart]);
        self.watch_versions(&mut clients, 10 * SECOND);
        self.recover(apart);
        self.watch_versions(&mut clients, 5 * SECOND);
        self.requests(&mut clients, until, 40);
        self.mend(cut);
        self.watch_versions(&mut clients, 40 * SECOND);
        self.requests(&mut clients, until, 5);
        self.resolve_conflicts(&mut clients);
        self.watch_versions(&mut clients, 30 * SECOND);
        self.checker.require(clients.versions.len() > 10, || {
            "invalid: few versions were acknowledged".into()
        });
        (0..HOSTS).for_each(|host| self.check_versions(host, &clients));
    }

    /// The old side of a recovery puts a legal hold on a version that the new side overwrites.
    pub fn hold_on_the_losing_side(&mut self) {
        self.make_versioned_bucket();
        let Some(Ok(written)) = self.write_and_wait(0, STRONG[0].put(0, 1)) else {
            panic!("the first write has failed")
        };
        let id = ObjectVersionId::Stamp(written.version.stamp);
        self.run_for(Duration::from_secs(1));
        let cut = self.split([2]);
        self.run_for(Duration::from_secs(10));
        self.recover(2);
        self.run_for(Duration::from_secs(5));
        self.write_and_wait(2, STRONG[0].put(0, 2));
        let hold = EditKind::Annotate {
            version: Some(id),
            annotation: Annotation::LegalHold(true),
        };
        let holds = Vec::from_iter(
            self.write(0, edit(0, hold, Clearance::default()))
                .map(|call| (call, 0, id)),
        );
        self.run_for(Duration::from_secs(5));
        self.mend(cut);
        self.run_for(Duration::from_secs(40));
        let mut clients = Clients {
            holds,
            ..Clients::default()
        };
        self.resolve_conflicts(&mut clients);
        self.check_versions(0, &clients);
    }

    /// The old side of a recovery overwrites a version. The new side hears of that, but not of the
    /// archived record.
    pub(crate) fn overwrite_on_the_losing_side(&mut self) {
        self.make_versioned_bucket();
        let mut clients = Clients::default();
        let first = STRONG[0].put(0, 1);
        let blocks = first.blocks();
        clients
            .waiting
            .extend(self.write(0, first).map(|call| (call, 0, blocks, false)));
        self.watch_versions(&mut clients, SECOND);
        let cut = self.split([2]);
        self.run_for(Duration::from_secs(10));
        self.recover(2);
        self.run_for(Duration::from_secs(5));
        self.write_and_wait(0, STRONG[0].put(0, 2));
        self.deafen(2);
        self.mend(cut);
        self.run_for(Duration::from_secs(40));
        self.ask(0, Command::MakeVisible(STRONG[0].keys[0]));
        self.watch_versions(&mut clients, 10 * SECOND);
    }

    /// A version is restored and then destroyed. One host hears by gossip only of the second step.
    pub(crate) fn restore_and_destroy(&mut self) {
        self.make_versioned_bucket();
        let mut clients = Clients::default();
        let first = STRONG[0].put(0, 1);
        let blocks = first.blocks();
        let Some(Ok(written)) = self.write_and_wait(0, first) else {
            panic!("the first write has failed")
        };
        let id = ObjectVersionId::Stamp(written.version.stamp);
        self.write_and_wait(0, STRONG[0].put(0, 2));
        self.run_for(Duration::from_secs(10));
        self.hold(2, Kind::Log);
        self.deafen(2);
        clients.waiting.extend(
            self.write(0, edit(0, EditKind::Revert(id), Clearance::default()))
                .map(|call| (call, 0, blocks, false)),
        );
        self.watch_versions(&mut clients, SECOND);
        self.write_and_wait(0, edit(0, EditKind::Destroy(id), Clearance::default()));
        self.ask(
            0,
            Command::MakeVisible(BlobId::of_archived(
                OwnerId::FOUNDER,
                STRONG[0].name,
                KEYS[0],
                id,
            )),
        );
        self.watch_versions(&mut clients, 3 * SECOND);
    }

    fn make_versioned_bucket(&mut self) {
        self.expect_derived_versions();
        self.founds(0);
        self.acquainted(HOSTS);
        self.run_for(Duration::from_secs(5));
        let on = ["s3:ObjectCreated:*", "s3:ObjectRemoved:DeleteMarkerCreated"]
            .map(String::from)
            .to_vec();
        let events = vec![EventRule {
            webhook: "hook".to_owned(),
            on,
            ..EventRule::default()
        }];
        self.write_and_wait(
            0,
            STRONG[0].make_with(BucketConfig {
                versioning: Some(Versioning::Enabled),
                events,
                ..BucketConfig::default()
            }),
        );
    }

    /// Sends requests one after the other, and lets the last one finish.
    fn requests(&mut self, clients: &mut Clients, until: WallTime, count: u32) {
        for _ in 0..count {
            self.request(clients, until);
            self.watch_versions(clients, SECOND / 4);
        }
        self.watch_versions(clients, 2 * SECOND);
    }

    /// Does the work of a node's background job.
    fn resolve_conflicts(&mut self, clients: &mut Clients) {
        let records = Vec::from_iter(
            self.hosts[0]
                .disk
                .platter()
                .records()
                .map(|(_, record)| record.clone()),
        );
        for record in records
            .iter()
            .filter(|record| archive::needs_resolution(record))
        {
            let Some(object) = record.versions().iter().find_map(Version::object) else {
                continue;
            };
            let key = KEYS
                .iter()
                .position(|key| *key == object.key)
                .expect("the clients write no other key");
            self.write(
                0,
                edit(
                    key,
                    EditKind::Resolve(object.is_archived.then(|| object.version_id())),
                    Clearance::default(),
                ),
            );
        }
        self.watch_versions(clients, 5 * SECOND);
        let is_left = self.hosts[0]
            .disk
            .platter()
            .records()
            .any(|(_, record)| archive::needs_resolution(record));
        self.checker
            .require(!is_left, || "a conflict is not resolved".into());
    }

    /// One host crashes, is cut off, or gets the record of a key before the log.
    fn disturb(&mut self, clients: &mut Clients, until: WallTime) {
        let host = self.rng.random_range(0..HOSTS);
        let end = self.now + self.rng.random_range(SECOND / 2..3 * SECOND);
        match self.rng.random_range(0..4) {
            0 => {
                self.kill(host, usize::MAX);
                self.at(end, Event::Start(host));
            }
            1 => {
                let cut = self.split([host]);
                self.at(end, Event::Mend(cut));
            }
            _ => {
                self.watch_versions(clients, 3 * SECOND);
                self.hold(host, Kind::Log);
                for _ in 0..3 {
                    self.request(clients, until);
                    self.watch_versions(clients, SECOND / 10);
                    STRONG[0].keys.into_iter().for_each(|key| {
                        _ = self.ask((host + 1) % HOSTS, Command::MakeVisible(key))
                    });
                }
                self.watch_versions(clients, SECOND / 2);
                self.release(host, Kind::Log);
            }
        }
    }

    fn request(&mut self, clients: &mut Clients, until: WallTime) {
        let Some(host) = self.any_own_host() else {
            return;
        };
        let key = self.rng.random_range(0..KEYS.len());
        let payload = self.fresh_payload();
        let newest = if self.rng.random() { 2 } else { usize::MAX };
        let known = clients
            .versions
            .iter_mut()
            .rev()
            .filter(|version| version.key == key)
            .take(newest)
            .choose(&mut self.rng);
        let (wish, blocks, is_locked) = match (self.rng.random_range(0..12), known) {
            (0..4, Some(version)) => {
                let passed = self
                    .ask(host, Command::Barrier(Barrier::Quorum))
                    .and_then(|call| self.wait_for(|world| world.reply(call)));
                let Some(Reply::Barrier(Ok(_))) = passed else {
                    return;
                };
                let now = self
                    .time_at(host)
                    .and_then(|(time, own)| time.reached(own))
                    .unwrap_or_default();
                let action = match self.rng.random_range(0..5) {
                    0 => EditKind::Annotate {
                        version: Some(version.id),
                        annotation: Annotation::Retention(None),
                    },
                    1 => EditKind::Annotate {
                        version: Some(version.id),
                        annotation: Annotation::LegalHold(true),
                    },
                    _ => EditKind::Destroy(version.id),
                };
                version.is_doomed |= !version.is_locked && matches!(action, EditKind::Destroy(_));
                let is_hold = matches!(
                    action,
                    EditKind::Annotate {
                        annotation: Annotation::LegalHold(_),
                        ..
                    }
                );
                let call = self.write(
                    host,
                    edit(
                        key,
                        action,
                        Clearance {
                            now,
                            bypasses_governance: true,
                        },
                    ),
                );
                clients
                    .holds
                    .extend(call.filter(|_| is_hold).map(|call| (call, key, version.id)));
                return;
            }
            // The other side of a recovery may destroy a version that is not locked, and drop its
            // bytes.
            (4, Some(version)) if version.is_locked || !self.has_recovered() => {
                self.coverage.restores += u64::from(version.blocks.len() > 1);
                (
                    edit(key, EditKind::Revert(version.id), Clearance::default()),
                    version.blocks.clone(),
                    false,
                )
            }
            (5, _) => (
                edit(key, EditKind::Mark, Clearance::default()),
                vec![],
                false,
            ),
            (6, _) => (STRONG[0].delete(key), vec![], false),
            (roll, _) => {
                let put = STRONG[0].put(key, payload);
                let lock = Retention {
                    mode: LockMode::Compliance,
                    until,
                };
                let put = if roll < 9 {
                    put.with_object(|object| object.retention = Some(lock))
                } else {
                    put
                };
                if clients.is_in_parts {
                    return self.put_in_parts(clients, host, key, put, roll < 9);
                }
                let blocks = put.blocks();
                (put, blocks, roll < 9)
            }
        };
        clients.waiting.extend(
            self.write(host, wish)
                .map(|call| (call, key, blocks, is_locked)),
        );
    }

    /// Writes two parts, lets the put take them over, and removes them. A slow step makes the put
    /// fail.
    fn put_in_parts(
        &mut self,
        clients: &mut Clients,
        host: usize,
        key: usize,
        put: ClientRequest,
        is_locked: bool,
    ) {
        let upload = self.new_upload(host, true);
        let parts = [1, 2].map(|number| {
            ClientRequest::put(None, self.fresh_payload(), 1000).into_part(
                upload,
                number,
                STRONG[0].keys[key],
            )
        });
        for part in &parts {
            self.write(host, part.clone());
        }
        self.watch_versions(clients, SECOND / 10);
        let put = put.joining(&parts);
        let blocks = put.blocks();
        clients.waiting.extend(
            self.write(host, put)
                .map(|call| (call, key, blocks, is_locked)),
        );
        self.watch_versions(clients, SECOND / 50);
        self.remove_parts(host, upload);
    }

    /// Runs the world for so many microseconds. Collects the answers, and checks that no disk drops
    /// needed bytes.
    fn watch_versions(&mut self, clients: &mut Clients, time: u64) {
        let end = self.now + time;
        while self.now < end && self.failure().is_none() && self.step() {
            clients
                .waiting
                .retain(|&(call, key, ref blocks, is_locked)| {
                    let Some(reply) = self.reply(call) else {
                        return true;
                    };
                    if let Reply::Write(Ok(written)) = reply {
                        let id = ObjectVersionId::Stamp(written.version.stamp);
                        let blocks = blocks.clone();
                        clients.versions.push(Acknowledged {
                            key,
                            id,
                            blocks,
                            is_locked,
                            is_doomed: false,
                            holders: BTreeSet::new(),
                        });
                    }
                    false
                });
            for Acknowledged {
                id,
                blocks,
                holders,
                ..
            } in clients
                .versions
                .iter_mut()
                .filter(|version| !version.is_doomed)
            {
                let copies =
                    (0..HOSTS).flat_map(|host| blocks.iter().map(move |block| (host, *block)));
                let has =
                    BTreeSet::from_iter(copies.filter(|(host, block)| {
                        self.hosts[*host].disk.platter().has_row(block.hash)
                    }));
                self.checker.require(holders.is_subset(&has), || {
                    format!("a disk has dropped the bytes of version {id}")
                });
                *holders = has;
            }
        }
    }

    fn check_events(&mut self, host: usize, clients: &Clients) {
        let records = BTreeMap::from_iter(
            self.hosts[host]
                .disk
                .platter()
                .records()
                .map(|(key, record)| (key.blob, record.clone())),
        );
        let mut batches = Vec::from_iter(records.values().filter_map(EventBatch::of));
        batches.sort_by_key(|batch| batch.position);
        let events = || {
            batches
                .iter()
                .flat_map(|batch| batch.events.iter().map(|event| (batch.position.0, event)))
        };
        for Acknowledged { key, id, .. } in &clients.versions {
            let count = events()
                .filter(|(_, event)| event.key == KEYS[*key] && event.version == Some(*id))
                .count();
            self.checker.require(count == 1, || {
                format!("n{host} has {count} events of version {id}")
            });
        }
        let mut latest = BTreeMap::new();
        for (
            founded,
            BucketEvent {
                bucket,
                key,
                version,
                ..
            },
        ) in events()
        {
            let current = records
                .get(&BlobId::of_key(OwnerId::FOUNDER, bucket, key))
                .and_then(|record| record.winner()?.content.version_id());
            let was_written = |id| {
                current == Some(id)
                    || records.contains_key(&BlobId::of_archived(OwnerId::FOUNDER, bucket, key, id))
            };
            let may_be_collected = |known: &Acknowledged| {
                known.is_doomed && Some(known.id) == *version && self.coverage.collected > 0
            };
            self.checker.require(
                version.is_some_and(was_written) || clients.versions.iter().any(may_be_collected),
                || format!("at n{host} an event of {key} lacks its write"),
            );
            let is_in_order = latest.insert((founded, key), version) < Some(version);
            self.checker.require(is_in_order, || {
                format!("at n{host} the events of {key} are out of order")
            });
        }
    }

    fn check_versions(&mut self, host: usize, clients: &Clients) {
        self.check_events(host, clients);
        let winners: Vec<Version> = self.hosts[host]
            .disk
            .platter()
            .records()
            .filter_map(|(_, record)| record.winner().cloned())
            .collect();
        let versions_of = |key| {
            winners
                .iter()
                .filter(move |version| version.content.place() == Some((STRONG[0].name, key)))
        };
        for Acknowledged {
            key,
            id,
            blocks,
            holders,
            ..
        } in clients.versions.iter().filter(|version| !version.is_doomed)
        {
            let exists = versions_of(KEYS[*key]).any(|version| {
                version.content.version_id() == Some(*id)
                    && version.content.is_marker() == blocks.is_empty()
            });
            let has_blocks = blocks.iter().all(|block| holders.contains(&(host, *block)));
            self.checker.require(exists && has_blocks, || {
                format!("n{host} has lost version {id}")
            });
        }
        for &(call, key, id) in &clients.holds {
            let has_hold = |version: &Version| {
                version.object().is_some_and(|object| {
                    object.version_id() == id && object.legal_hold == Some(true)
                })
            };
            let is_kept = versions_of(KEYS[key]).any(has_hold)
                || !matches!(self.reply(call), Some(Reply::Write(Ok(_))));
            self.checker.require(is_kept, || {
                format!("n{host} has lost the legal hold of version {id}")
            });
        }
        for key in KEYS {
            let newest = versions_of(key)
                .max_by_key(|version| version.written())
                .filter(|version| !version.content.is_marker());
            let current = versions_of(key).find(|version| !version.content.is_archived());
            let is_right = current.map(|version| version.content.version_id())
                == newest.map(|version| version.content.version_id());
            self.checker.require(is_right, || {
                format!("at n{host} the current version of {key} is not the newest")
            });
        }
    }
}
