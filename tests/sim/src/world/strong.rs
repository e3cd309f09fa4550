//! Runs one randomized simulation of strong buckets: a short life of a small network, with tiny
//! periods and tails.
//!
//! After the faults every node of the founder must write and list again. An operator helps only
//! where a majority is lost or two logs stay apart ([`super::disasters`]).

use std::time::Duration;

use gossip_cdn_protocol::Reply;
use gossip_cdn_protocol::io::{WriteError, Written};
use gossip_cdn_protocol::log::tail::Retention;
use gossip_cdn_protocol::model::owner::OwnerId;
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::swarm::HEALING;
use super::{Event, Found, SECOND, World};
use crate::client::{Bucket, ClientRequest, STRONG};
use crate::faults::FaultKind;

/// Writes of loose blobs and of the eventual bucket, and as many messages, in one round.
const OTHERS: u32 = 4;
/// After this many microseconds a voter that is gone has lost its seat.
const SLEEP: u64 = 75 * SECOND;
/// The microseconds after which an operator looks at a network that does not work, and between two
/// looks.
const OPERATOR: u64 = 20 * SECOND;
/// Time between two looks of the last clients at their answers.
const STEP: Duration = Duration::from_millis(100);

impl World {
    /// Sets the periods and tails of the hosts that start from now on.
    pub fn retain(&mut self, retention: Retention) {
        self.retention = retention;
    }

    /// From now on hosts start without a bootstrap node that anybody has named, so they may found a
    /// log unasked.
    pub fn stand_alone(&mut self) {
        self.is_standalone = true;
    }

    /// From its next start on, a host wants no vote.
    pub fn give_up_vote(&mut self, host: usize) {
        self.hosts[host].votes = false;
    }

    /// Runs a seed from its beginning to its end.
    pub(crate) fn swarm_strong(&mut self) {
        let seconds = self.settings.seconds;
        self.draw_retention();
        self.draw_hosts();
        self.keep_busy(seconds);
        if self.plan.has(FaultKind::SleepingVoter) && self.voters(0) > 3 {
            self.acted(FaultKind::SleepingVoter);
            let sleeper = self.rng.random_range(0..self.hosts.len());
            self.kill(sleeper, usize::MAX);
            self.at(self.now + SLEEP, Event::Start(sleeper));
            self.run_until(self.now + SLEEP - seconds * SECOND);
            self.keep_busy(2 * seconds);
        }
        if self.retention.tombstones < Retention::default().tombstones
            && self.hosts.len() > 2
            && self.rng.random()
        {
            self.miss_deletes();
            self.keep_busy(seconds / 2);
        }
        self.heal();
        self.relieve_placement();
        self.serve_at_last(HEALING);
        self.come_to_rest(self.hosts.len());
    }

    /// One host is away while keys are deleted, the floor passes and the tail is cut. It returns
    /// among further faults.
    fn miss_deletes(&mut self) {
        self.run_for(Duration::from_secs(5));
        let away = self.rng.random_range(0..self.hosts.len());
        let cut = self.split([away]);
        for step in 0..24 {
            // Only the first of these deletes find their keys.
            self.repeat(if step < 8 {
                STRONG[0].delete(step % 2)
            } else {
                STRONG[1].delete(0)
            });
            self.run_for(4 * STEP);
        }
        let at = self.now + self.rng.random_range(0..2 * SECOND);
        self.at(at, Event::Mend(cut));
        // A key that is written again no longer depends on the floor.
        self.settings.writes = self.rng.random_range(0..16);
        self.at(at, Event::Trouble);
    }

    pub(super) fn draw_retention(&mut self) {
        let usual = Retention::default();
        self.retention = Retention {
            period: Duration::from_millis(250 << self.rng.random_range(0..5)),
            period_bytes: 4000 << self.rng.random_range(0..6),
            tail: Duration::from_millis(100 << self.rng.random_range(0..8)),
            tail_bytes: 1000 << self.rng.random_range(0..7),
            slots: [2, 2, 3, 4, 4, 8, 16, usual.slots]
                .choose(&mut self.rng)
                .copied()
                .unwrap_or(usual.slots),
            tombstones: if self.rng.random_ratio(1, 4) {
                usual.tombstones
            } else {
                Duration::from_millis(1 << self.rng.random_range(0..12))
            },
        };
        if self.retention.slots == usual.slots {
            // A node has to miss that many slots before it passes over any.
            self.settings.writes *= 3;
        }
    }

    pub(super) fn draw_hosts(&mut self) {
        let sizes: &[usize] = if self.settings.owners || self.settings.placement {
            &[3, 4, 4, 5]
        } else {
            &[1, 2, 3, 3, 3, 3, 3, 4, 4, 5, 5]
        };
        let count = self
            .settings
            .nodes
            .or(sizes.choose(&mut self.rng).copied())
            .unwrap_or(3);
        self.settings.nodes = Some(count);
        self.max_voters = [3, 3, 5][self.rng.random_range(0..3_usize)];
        for _ in 0..count {
            let host = self.add();
            self.skew(host);
            self.hosts[host].votes = host < 2 || self.rng.random_ratio(7, 8);
            let at = if host == 0 {
                0
            } else {
                self.rng.random_range(0..SECOND)
            };
            self.at(at, Event::Start(host));
        }
        if self.settings.owners {
            self.divide_by_dice(self.settings.seconds * SECOND);
        } else if self.rng.random_ratio(1, 16) {
            // Signatures would take most of the time if more networks were closed.
            self.close();
            self.give_to_guest((count > 2).then(|| count - 1), OwnerId(7));
        }
        self.draw_founding(count);
        if self.settings.placement {
            self.run_until(0);
            self.begin_placement();
        }
    }

    fn draw_founding(&mut self, count: usize) {
        if self.plan.has(FaultKind::LoneNodes) && count > 1 && self.invitation.is_none() {
            self.acted(FaultKind::LoneNodes);
            self.stand_alone();
            for host in 0..count {
                let cut = self.split([host]);
                let at = self.rng.random_range(3 * SECOND..6 * SECOND);
                self.at(at, Event::Mend(cut));
            }
            return;
        }
        match self.rng.random_range(0..3) {
            // The first request founds the log.
            0 if count <= 3 && self.invitation.is_none() => self.stand_alone(),
            1 => self.names_a_founder(),
            _ => self.founds(0),
        }
        if self.plan.has(FaultKind::TwoFounders) && count > 1 {
            self.found_twice();
        }
    }

    /// Lets clients come in bursts, while faults begin.
    pub(super) fn keep_busy(&mut self, seconds: u64) {
        let begin = self.now + SECOND / 4;
        let end = self.now + seconds * SECOND;
        let mut at = begin;
        let bursts = self.rng.random_range(1..6);
        for _ in 0..self.settings.writes {
            let is_burst = self.rng.random_ratio(bursts, 8);
            at = if is_burst {
                at + ((SECOND / 8) >> self.rng.random_range(0..8))
            } else {
                self.rng.random_range(begin..end)
            };
            self.at(at, Event::Visit);
        }
        for _ in 0..OTHERS {
            for event in [Event::Write, Event::Say] {
                // A log that holds a message does not yield to another one.
                let at = self.rng.random_range(
                    if self.plan.has(FaultKind::LoneNodes) {
                        end - SECOND
                    } else {
                        begin
                    }..end,
                );
                self.at(at, event);
            }
        }
        self.settings.seconds = end / SECOND;
        self.at(begin + SECOND, Event::Trouble);
        self.run_until(end);
    }

    /// Fails unless every host of the founder writes and lists again within so many microseconds.
    pub(super) fn serve_at_last(&mut self, patience: u64) {
        let end = self.now + patience;
        let mut look = self.now + OPERATOR;
        let mut waiting: Vec<usize> = self
            .hosts
            .iter()
            .filter(|host| host.owner() == OwnerId::FOUNDER)
            .map(|host| host.number)
            .collect();
        let mut last = String::new();
        while let Some(&host) = waiting
            .last()
            .filter(|_| self.now < end && self.failure().is_none())
        {
            match if self.is_divided() {
                Err("there are several logs".into())
            } else {
                self.serve_once(host)
            } {
                Ok(()) => _ = waiting.pop(),
                Err(why) => {
                    last = format!("n{host} does not serve after the faults: {why}");
                    self.run_for(10 * STEP);
                }
            }
            if self.now >= look && !waiting.is_empty() {
                self.operate();
                look = self.now + OPERATOR;
            }
        }
        self.checker.require(waiting.is_empty(), || last);
        self.repeat_lost_settings();
    }

    fn serve_once(&mut self, host: usize) -> Result<(), String> {
        let bucket = &STRONG[0];
        let payload = self.fresh_payload();
        let listed = self.list_and_wait(host, bucket);
        let Some(Ok(found)) = &listed else {
            return Err(format!("a list ends with {listed:?}"));
        };
        let wish = if found.last().is_some_and(Option::is_some) {
            bucket.put(0, payload)
        } else {
            bucket.make()
        };
        match self.write_and_wait(host, wish) {
            Some(Ok(_)) => Ok(()),
            other => Err(format!("a write ends with {other:?}")),
        }
    }

    /// A client writes, and waits for the answer. `None` if the host does not run or does not
    /// answer.
    pub fn write_and_wait(
        &mut self,
        host: usize,
        wish: ClientRequest,
    ) -> Option<Result<Written, WriteError>> {
        let call = self.write(host, wish)?;
        if let Reply::Write(result) = self.wait_for(|world| world.reply(call))? {
            Some(result)
        } else {
            None
        }
    }

    /// A client lists a bucket, and waits for the answer. `None` if the host does not run or does
    /// not answer.
    pub fn list_and_wait(&mut self, host: usize, bucket: &Bucket) -> Option<Found> {
        let call = self.list(host, bucket, Duration::ZERO)?;
        self.wait_for(|world| world.found(call))
    }

    /// Runs the world until `look` finds something, for as long as any request may take.
    pub fn wait_for<T>(&mut self, mut look: impl FnMut(&mut Self) -> Option<T>) -> Option<T> {
        let end = self.now + 40 * SECOND;
        loop {
            let found = look(self);
            if found.is_some() || self.now >= end || !self.step() {
                return found;
            }
        }
    }
}
