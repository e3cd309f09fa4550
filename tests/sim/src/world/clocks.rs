//! Simulates one wall clock that jumps by 400 days in either direction, while nodes crash and are
//! cut off. Clients write into a bucket with a default retention, and outside buckets.
//!
//! 1. **No node relies on a wrong time.** The time by which a node ends locks and expires objects
//!    is never ahead of the truth, and never far behind it.
//! 2. **A date is right, or is marked as unconfirmed**, also if an earlier version of its blob has
//!    a wrong stamp.
//! 3. **Every retention ends when it should.** Without network time, none begins.
//! 4. When the network is whole, every node has network time and names the wrong clock, and no
//!    other.

use std::collections::BTreeSet;
use std::time::Duration;

use gossip_cdn_protocol::model::bucket::BucketConfig;
use gossip_cdn_protocol::model::object::archive::Versioning;
use gossip_cdn_protocol::model::object::lock::{
    DAY, DefaultRetention, LockMode, LockSettings, Period,
};
use gossip_cdn_protocol::model::time::NetworkTime;
use gossip_cdn_protocol::{BlobId, NodeId, Now, Version, VersionId};
use rand::RngExt;
use uuid::Uuid;

use super::{Event, SECOND, World};
use crate::client::{ClientRequest, KEYS, STRONG};

const REQUESTS: u32 = 100;
const JUMP: i64 = (400 * DAY).cast_signed();
const RETENTION_DAYS: u16 = 30;
/// By how many milliseconds a time may be wrong.
const TOLERANCE: u64 = 5000;

/// What the checks remember.
struct Observed {
    /// The host with the wrong clock.
    wrong: usize,
    /// The true time before the first write.
    began: u64,
    checked: BTreeSet<(BlobId, VersionId)>,
    locks: usize,
}

impl World {
    /// Runs a seed from its beginning to its end.
    pub fn swarm_clocks(&mut self) {
        self.expect_derived_versions();
        self.founds(0);
        let hosts = if self.rng.random() { 3 } else { 5 };
        self.acquainted(hosts);
        self.run_for(Duration::from_secs(10));
        let wrong = self.rng.random_range(0..hosts);
        let mut observed = Observed {
            wrong,
            began: self.true_time(wrong),
            checked: BTreeSet::new(),
            locks: 0,
        };
        let default_retention = Some(DefaultRetention {
            mode: LockMode::Compliance,
            period: Period::Days(RETENTION_DAYS),
        });
        let lock = Some(LockSettings { default_retention });
        self.write_and_wait(
            0,
            STRONG[0].make_with(BucketConfig {
                versioning: Some(Versioning::Enabled),
                lock,
                ..BucketConfig::default()
            }),
        );
        for request in 0..REQUESTS {
            if request % 5 == 0 {
                self.disturb_time(wrong);
            }
            if let Some(host) = self.any_own_host() {
                self.write_dated(host);
            }
            let pause = SECOND >> self.rng.random_range(0..12);
            self.watch_time(&mut observed, pause);
        }
        self.watch_time(&mut observed, 30 * SECOND);
        self.lose_network_time(&mut observed);
        self.checker
            .require(observed.locks > REQUESTS as usize / 10, || {
                "invalid: few retentions have begun".into()
            });
        self.check_wrong_clocks(wrong);
    }

    /// Writes into the bucket with locks, or overwrites one of two blobs.
    fn write_dated(&mut self, host: usize) {
        let payload = self.fresh_payload();
        let request = match self.rng.random_range(0..KEYS.len() + 2) {
            key if key < KEYS.len() => STRONG[0].put(key, payload),
            number => {
                ClientRequest::put(Some(BlobId(Uuid::from_u128(number as u128))), payload, 100)
            }
        };
        self.write(host, request);
    }

    /// The wrong clock jumps, or a host crashes or is cut off.
    fn disturb_time(&mut self, wrong: usize) {
        let host = if self.rng.random() {
            wrong
        } else {
            self.rng.random_range(0..self.count())
        };
        let end = self.now + self.rng.random_range(SECOND / 2..4 * SECOND);
        match self.rng.random_range(0..4) {
            0 if self.hosts[host].core.is_some() => {
                self.kill(host, usize::MAX);
                self.at(end, Event::Start(host));
            }
            1 => {
                let cut = self.split([host]);
                self.at(end, Event::Mend(cut));
            }
            _ => self.hosts[wrong].skew = JUMP * self.rng.random_range(-1..=1),
        }
    }

    /// Leaves a bare majority with the wrong clock in it, while that clock is ahead and then
    /// behind.
    fn lose_network_time(&mut self, observed: &mut Observed) {
        let wrong = observed.wrong;
        let cut = self.split(
            (1..=self.count() / 2)
                .map(|step| (wrong + step) % self.count())
                .collect::<Vec<_>>(),
        );
        for skew in [0, JUMP, -JUMP] {
            self.hosts[wrong].skew = skew;
            for _ in 0..8 {
                self.write_dated(wrong);
                self.watch_time(observed, SECOND / 2);
            }
        }
        self.mend(cut);
        self.watch_time(observed, 30 * SECOND);
        for _ in 0..10 {
            self.write_dated((wrong + 1) % self.count());
            self.watch_time(observed, SECOND / 2);
        }
    }

    fn true_time(&self, wrong: usize) -> u64 {
        self.hosts[wrong]
            .now(self.now)
            .wall
            .0
            .saturating_add_signed(-self.hosts[wrong].skew)
    }

    /// Runs the world for so many microseconds, and checks the time of each node and each new
    /// version.
    fn watch_time(&mut self, observed: &mut Observed, time: u64) {
        let end = self.now + time;
        while self.now < end && self.failure().is_none() && self.step() {
            let truth = self.true_time(observed.wrong);
            for host in 0..self.count() {
                let Some(reached) = self.time_at(host).and_then(|(time, own)| time.reached(own))
                else {
                    continue;
                };
                let is_right = (truth - TOLERANCE..=truth + 10).contains(&reached.0);
                self.checker.require(is_right, || {
                    format!(
                        "n{host} relies on the time {}, but it is {truth}",
                        reached.0
                    )
                });
            }
        }
        let truth = self.true_time(observed.wrong);
        for host in 0..self.count() {
            let platter = self.hosts[host].disk.platter();
            let versions = platter.records().flat_map(|(key, record)| {
                record
                    .versions()
                    .iter()
                    .map(move |version| (key.blob, version))
            });
            for (_, version) in
                versions.filter(|(blob, version)| observed.checked.insert((*blob, version.id())))
            {
                observed.locks += usize::from(version.object().is_some());
                let fault = fault_of(version, observed.began - TOLERANCE..truth + TOLERANCE);
                self.checker.require(fault.is_none(), || {
                    format!("version {} {}", version.id(), fault.unwrap_or_default())
                });
            }
        }
    }

    /// Puts the wall clock of a host so many milliseconds ahead of the true time.
    pub fn set_clock(&mut self, host: usize, ahead: i64) {
        self.hosts[host].skew = self.leaped + ahead;
    }

    /// By how many milliseconds the time that a host relies on is wrong; `None` if it relies on
    /// none.
    pub fn error_of_time(&self, host: usize) -> Option<u64> {
        let (time, own) = self.time_at(host)?;
        Some(time.reached(own)?.0.abs_diff(self.true_time(host)))
    }

    /// What a running host knows of the network's time, and what its own clocks show.
    pub fn time_at(&self, host: usize) -> Option<(NetworkTime, Now)> {
        Some((
            self.hosts[host].core.as_ref()?.network_time(),
            self.hosts[host].now(self.now),
        ))
    }

    fn check_wrong_clocks(&mut self, wrong: usize) {
        let expected = vec![self.id(wrong)];
        for host in 0..self.count() {
            let node = self.hosts[host].core.as_ref();
            let named = node.map(|node| node.wrong_clocks().into_keys().collect::<Vec<NodeId>>());
            let has_time =
                node.is_some_and(|node| matches!(node.network_time(), NetworkTime::Agreed(_)));
            self.checker
                .require(has_time && named.as_ref() == Some(&expected), || {
                    format!("n{host} takes {named:?} for wrong clocks")
                });
        }
    }
}

/// What is wrong with the times of a version that was written during `possible`.
fn fault_of(version: &Version, possible: std::ops::Range<u64>) -> Option<&'static str> {
    let date = version.date();
    let retention = version.object().map(|object| object.retention);
    let began = retention.map(|retention| {
        retention.map_or(0, |retention| {
            retention.until.0 - u64::from(RETENTION_DAYS) * DAY
        })
    });
    if date.is_confirmed && !possible.contains(&date.time.0) {
        Some("has a wrong date")
    } else if began.is_some_and(|began| !possible.contains(&began)) {
        Some("has a wrong retention")
    } else {
        None
    }
}
