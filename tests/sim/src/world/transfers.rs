//! Simulates block transfers from one host's disk to another's.

use std::collections::BTreeSet;

use gossip_cdn_protocol::calls::TransferId;
use gossip_cdn_protocol::io::{Fetch, FetchError};
use gossip_cdn_protocol::placement::transfer::{Lane, MAX_RUNNING};
use gossip_cdn_protocol::{ContentHash, Input, NodeId};
use rand::RngExt;

use super::host::Landing;
use super::{Arrived, Event, FETCH_TIMEOUT, Generation, World};
use crate::disk::Bytes;
use crate::faults::FaultKind;
use crate::network::{Half, Parcel};
use crate::plant::Plant;
use crate::transcript;

impl World {
    pub(super) fn fetch(&mut self, number: usize, fetch: Fetch) {
        let to = self.addresses.get(&fetch.from.address).copied();
        if self.transcript.is_on() {
            self.note_fetch(number, to, &fetch);
        }
        let host = &mut self.hosts[number];
        for wanted in &fetch.wants {
            let twice = host
                .landings
                .values()
                .filter(|landing| !landing.overtaken.contains(&wanted.hash))
                .any(|landing| landing.results.iter().any(|(hash, _)| *hash == wanted.hash));
            self.checker.require(!twice, || {
                format!("n{number} fetches {} twice at once", wanted.hash)
            });
        }
        let generation = host.this_generation();
        let silence = fetch
            .wants
            .iter()
            .map(|missing| (missing.hash, Arrived::Unreachable))
            .collect();
        let results = fetch
            .wants
            .iter()
            .map(|missing| (missing.hash, Err(FetchError::Unreachable)))
            .collect();
        host.fetches.insert(fetch.transfer);
        let size = fetch.wants[0].size;
        let lane = Lane::of(size, fetch.rate.is_some(), !fetch.cache.is_empty());
        let landing = Landing {
            from: fetch.from.id,
            lane,
            in_flight: lane.in_flight(size),
            open: 0,
            overtaken: BTreeSet::new(),
            cache: fetch.cache.clone(),
            results,
        };
        host.landings.insert(fetch.transfer, landing);
        self.check_in_flight(number, &fetch, lane);
        self.at(
            self.now + FETCH_TIMEOUT,
            Event::Arrive {
                to: generation,
                transfer: fetch.transfer,
                results: silence,
            },
        );
        let Some(to) = to.filter(|to| self.connects(number, *to, &fetch.from, true)) else {
            return;
        };
        if let Some(at) = self.network.carry(
            Parcel {
                from: number,
                to,
                half: Half::Request,
                bytes: 0,
            },
            self.now,
            &mut self.rng,
            &mut self.tally,
        ) {
            self.at(
                at,
                Event::Serve {
                    from: to,
                    to: generation,
                    fetch,
                },
            );
        }
    }

    /// Writes a fetch from the host `to` into the transcript.
    fn note_fetch(&mut self, number: usize, to: Option<usize>, fetch: &Fetch) {
        let wants: Vec<String> = fetch
            .wants
            .iter()
            .map(|missing| transcript::hash(missing.hash))
            .collect();
        let whom = to.map_or_else(|| "nowhere".into(), |to| format!("n{to}"));
        self.note(
            Some(number),
            format_args!("-> {whom}  fetch [{}]", wants.join(" ")),
        );
    }

    /// Fails if a transfer has started although its lane had no room. All nodes of the hostile
    /// guest count as one peer.
    fn check_in_flight(&mut self, number: usize, fetch: &Fetch, lane: Lane) {
        let host = &self.hosts[number];
        let is_guest = |from: Option<NodeId>| {
            !host.is_hostile() && from.is_some_and(|from| self.is_hostile(from))
        };
        let is_same_peer = |landing: &&Landing| {
            landing.from == fetch.from.id || is_guest(landing.from) && is_guest(fetch.from.id)
        };
        let running = || host.landings.iter();
        let others = || {
            running()
                .filter(|(id, other)| **id != fetch.transfer && other.lane == lane)
                .map(|(_, other)| other)
        };
        let from_peer = others()
            .filter(is_same_peer)
            .map(|other| other.in_flight)
            .sum();
        let fits = running().count() <= MAX_RUNNING
            && Lane::has_room(from_peer, others().map(|other| other.in_flight).sum());
        self.checker.require(fits, || {
            format!("n{number} has more bytes in flight than its limits allow")
        });
    }

    /// A holder reads the blocks that it was asked for.
    pub(super) fn serve(&mut self, from: usize, to: Generation, fetch: &Fetch) {
        if self.hosts[from].core.is_none() {
            return;
        }
        let lies = self.hosts[from].lies || self.attacks(from, to.0);
        let breaks = self.plan.has(FaultKind::BrokenTransfer)
            && !self.healing
            && self.rng.random_ratio(1, 8);
        let whole = if breaks {
            self.rng.random_range(0..fetch.wants.len())
        } else {
            fetch.wants.len()
        };
        let short = breaks && self.rng.random_bool(0.5);
        let mut results = Vec::with_capacity(fetch.wants.len());
        let mut total = 0;
        for (n, missing) in fetch.wants.iter().enumerate() {
            self.look_at(from, missing.hash);
            let mut found = self.hosts[from].disk.bytes(missing.hash);
            if found.is_none() && self.hosts[from].disk.platter().has_piece(missing.hash) {
                let holders = self.answering(to.0, &fetch.shard_holders);
                found = self.join_shards(missing.hash, &holders);
            }
            let arrived =
                match found.filter(|bytes| self.forger.is_none() || bytes.size == missing.size) {
                    Some(bytes) if n == whole && short => Arrived::Short(bytes),
                    _ if n >= whole => Arrived::Unreachable,
                    None => Arrived::Absent,
                    Some(bytes) if lies => {
                        self.acted(FaultKind::WrongBytes);
                        Arrived::Bytes(Bytes {
                            seed: bytes.seed ^ 1 << 60,
                            ..bytes
                        })
                    }
                    Some(bytes) => Arrived::Bytes(bytes),
                };
            total += missing.size;
            results.push((missing.hash, arrived));
        }
        if breaks {
            self.acted(FaultKind::BrokenTransfer);
        }
        if let Some(at) = self.network.carry(
            Parcel {
                from,
                to: to.0,
                half: Half::Answer,
                bytes: total,
            },
            self.now,
            &mut self.rng,
            &mut self.tally,
        ) {
            let took = self.transfer_time(total);
            // A throttled transfer pauses for a random time, because others share its rate.
            let paused = fetch
                .rate
                .map_or(0, |_| self.rng.random_range(0..FETCH_TIMEOUT / 5));
            self.at(
                at + took + paused,
                Event::Arrive {
                    to,
                    transfer: fetch.transfer,
                    results,
                },
            );
        }
    }

    pub(super) fn arrive(
        &mut self,
        to: Generation,
        transfer: TransferId,
        results: Vec<(ContentHash, Arrived)>,
    ) {
        if !self.lives(to) || !self.hosts[to.0].fetches.remove(&transfer) {
            return;
        }
        let plant = self.settings.plant;
        let Some(mut landing) = self.hosts[to.0].landings.remove(&transfer) else {
            return;
        };
        landing.results.clear();
        for (hash, arrived) in results {
            let full = self.hosts[to.0].full;
            self.meter_block(to.0, hash, arrived);
            let result = match arrived {
                Arrived::Bytes(bytes) if full || !self.hosts[to.0].disk.fits(bytes.size) => {
                    Err(FetchError::Local)
                }
                Arrived::Bytes(_) if plant == Some(Plant::FetchedWithoutBytes) => Ok(()),
                Arrived::Bytes(bytes)
                    if bytes.hash() == hash || plant == Some(Plant::UnverifiedBytes) =>
                {
                    landing.open += 1;
                    self.hosts[to.0].disk.queue_copy(
                        hash,
                        bytes,
                        Some(transfer),
                        landing.cache.contains(&hash),
                    );
                    Ok(())
                }
                Arrived::Short(bytes) if plant == Some(Plant::PartTakenForWhole) => {
                    landing.open += 1;
                    self.hosts[to.0].disk.queue_block(
                        hash,
                        Bytes {
                            size: bytes.size / 2,
                            ..bytes
                        },
                        Some(transfer),
                    );
                    Ok(())
                }
                Arrived::Bytes(_) => Err(FetchError::WrongBytes),
                Arrived::Short(_) => Err(FetchError::ShortBody),
                Arrived::Absent => Err(FetchError::Absent),
                Arrived::Unreachable => Err(FetchError::Unreachable),
            };
            landing.results.push((hash, result));
        }
        // This extra one lets a transfer end here too that brought nothing for the disk.
        landing.open += 1;
        self.hosts[to.0].landings.insert(transfer, landing);
        self.sync(to.0);
        self.landed(to.0, transfer);
    }

    /// Counts the bytes of a block that arrived whole.
    fn meter_block(&mut self, number: usize, hash: ContentHash, arrived: Arrived) {
        let Arrived::Bytes(bytes) = arrived else {
            return;
        };
        self.report.block_received += bytes.size;
        if bytes.hash() == hash && !self.hosts[number].disk.expects(hash) {
            self.report.block_stored += bytes.size;
        }
    }

    /// A block of a transfer is durable. When all are, the core gets the result.
    pub(super) fn landed(&mut self, number: usize, transfer: TransferId) {
        let Some(landing) = self.hosts[number].landings.get_mut(&transfer) else {
            return;
        };
        landing.open -= 1;
        if landing.open > 0 {
            return;
        }
        let Some(landing) = self.hosts[number].landings.remove(&transfer) else {
            return;
        };
        if self.transcript.is_on() {
            let each = landing.results.iter().map(|(hash, result)| match result {
                Ok(()) => transcript::hash(*hash),
                Err(fault) => format!("{}:{fault:?}", transcript::hash(*hash)),
            });
            let text = each.collect::<Vec<_>>().join(" ");
            self.note(Some(number), format_args!("has fetched [{text}]"));
        }
        self.input(number, Input::Fetched(transfer, landing.results));
    }
}
