//! The state that all requests to the bootstrap node share: the registry of members, its file on
//! disk, and the feed of change events.
//!
//! 1. A member that registers gets its response once its registration is durable. One group commit
//!    covers all waiting members.
//! 2. A commit always writes the latest in-memory state of each changed member, so it never
//!    overwrites newer data.
//! 3. If the disk fails, the bootstrap node keeps introducing nodes to each other. The failure is
//!    logged once, and `/readyz` reports it.

use std::sync::atomic::{AtomicBool, Ordering};

use gossip_cdn_platform::clock::Clock;
use gossip_cdn_protocol::model::horizon::Horizon;
use gossip_cdn_protocol::wire::{Envelope, Introduction, Join, VERSION};
use gossip_cdn_protocol::{MemberState, NodeId};
use gossip_cdn_server::events::{Feed, Source};
use parking_lot::Mutex;

use crate::disk::{Contents, Disk};
use crate::events::Change;
use crate::registry::{JoinOutcome, Listing, Registry};

/// The state that all requests share.
#[derive(Debug)]
pub struct Network {
    pub(crate) cluster: String,
    id: NodeId,
    clock: Clock,
    registry: Mutex<Registry>,
    /// `None` after [`Network::close`].
    disk: Mutex<Option<Disk>>,
    /// Whether the last write to the disk failed.
    is_disk_failing: AtomicBool,
    changes: Feed<Change>,
}

impl Network {
    /// Creates the state from the contents of the registry on disk. `seed` seeds the random choice
    /// of the members to introduce.
    pub fn new(
        cluster: String,
        clock: Clock,
        disk: Disk,
        contents: Contents,
        seed: [u8; 32],
    ) -> Self {
        let registry = Registry::new(clock.now(), contents.members, contents.founder, seed);
        let id = NodeId::from_public_key(&contents.key);
        Self {
            cluster,
            id,
            clock,
            registry: Mutex::new(registry),
            disk: Mutex::new(Some(disk)),
            is_disk_failing: AtomicBool::new(false),
            changes: Feed::default(),
        }
    }

    /// Applies a member's claim, and returns the outcome and the response, which introduces other
    /// members to it. The change is not on disk until [`Network::save`] returns.
    pub fn join(&self, join: Join) -> (JoinOutcome, Envelope<Introduction>) {
        let now = self.clock.now();
        let mut registry = self.registry.lock();
        let outcome = registry.join(now, join.clone());
        let is_founder = registry.elect_founder(now.instant, &join, outcome);
        let members = registry.introduce(now.instant, &join.member, outcome);
        drop(registry);

        for change in Change::from_join(&join, outcome) {
            self.changes.announce(change);
        }

        let response = Envelope {
            version: VERSION,
            cluster: self.cluster.clone(),
            network: None,
            sender: self.id,
            // The bootstrap node is not a member, so its incarnation stays 1.
            incarnation: 1,
            body: Introduction {
                members,
                founder: is_founder,
            },
        };
        (outcome, response)
    }

    /// Returns the present upper limit for the numbers in a claim.
    pub fn horizon(&self) -> Horizon {
        Horizon::at(self.clock.now().wall)
    }

    /// Expires silent members, and sends an event for each one that died.
    pub fn expire(&self) {
        let newly_dead = self.registry.lock().expire(self.clock.now().instant);
        for id in newly_dead {
            self.changes.announce(Change::Member {
                id,
                state: MemberState::Dead,
            });
        }
    }

    /// Returns whether no change waits to be written.
    pub fn is_saved(&self) -> bool {
        self.registry.lock().is_saved()
    }

    /// Writes all unsaved changes, and blocks until they are durable. If the write fails, the
    /// changes are kept for the next call.
    pub fn save(&self) {
        // This lock makes a group commit: a caller that waits here usually finds that the commit
        // before it has saved its change.
        let disk = self.disk.lock();
        let Some(disk) = disk.as_ref() else { return };
        let unsaved = self.registry.lock().take_unsaved();
        if unsaved.members.is_empty() {
            return;
        }

        match disk.write(&unsaved) {
            Ok(()) => {
                let was_failing = self.is_disk_failing.swap(false, Ordering::Relaxed);
                if was_failing {
                    tracing::info!("the member registry can be written to disk again");
                }
            }
            Err(error) => {
                self.registry.lock().keep_unsaved(unsaved);
                let was_failing = self.is_disk_failing.swap(true, Ordering::Relaxed);
                if !was_failing {
                    tracing::error!(
                        "the member registry cannot be written to disk and is kept in memory for \
                         now: {error}"
                    );
                }
            }
        }
    }

    /// Saves the registry and closes the file. Others may still hold this network, because the
    /// threads of a server end a little after the server reports its end.
    pub fn close(&self) {
        self.save();
        drop(self.disk.lock().take());
    }

    /// Returns an error while the registry cannot be written to disk.
    pub fn ready(&self) -> Result<(), String> {
        if self.is_disk_failing.load(Ordering::Relaxed) {
            Err("the member registry cannot be written to disk".to_owned())
        } else {
            Ok(())
        }
    }

    /// Returns whether the node `id` is registered, alive or not.
    pub fn knows(&self, id: NodeId) -> bool {
        self.listings()
            .iter()
            .any(|listing| listing.member.id == id)
    }

    /// Lists all members, in the order of their ids.
    pub fn listings(&self) -> Vec<Listing> {
        let now = self.clock.now().instant;
        self.registry.lock().listings(now)
    }

    /// Subscribes to all changes from now on.
    pub fn changes(&self) -> impl Source + use<> {
        self.changes.listen(|change| Some(change.event()))
    }

    /// Returns how many members are alive, dead and departed.
    pub fn counts(&self) -> [(MemberState, u64); 3] {
        let now = self.clock.now().instant;
        self.registry.lock().counts(now)
    }
}
