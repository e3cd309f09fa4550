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

use crate::disk::{Disk, Found};
use crate::events::Change;
use crate::registry::{Listing, Registry, Taken};

/// The state that all requests share.
#[derive(Debug)]
pub struct Network {
    pub(crate) cluster: String,
    id: NodeId,
    clock: Clock,
    registry: Mutex<Registry>,
    /// `None` after [`Network::close`].
    disk: Mutex<Option<Disk>>,
    failed: AtomicBool,
    changes: Feed<Change>,
}

impl Network {
    /// Starts from the registry that was found on disk.
    pub fn new(cluster: String, clock: Clock, disk: Disk, found: Found, seed: [u8; 32]) -> Self {
        let registry = Registry::new(clock.now(), found.members, found.founder, seed);
        let id = NodeId::from_public_key(&found.key);
        Self {
            cluster,
            id,
            clock,
            registry: Mutex::new(registry),
            disk: Mutex::new(Some(disk)),
            failed: AtomicBool::new(false),
            changes: Feed::default(),
        }
    }

    /// Applies a member's claim, and returns the outcome and the members to introduce to it. The
    /// change is not on disk until [`Network::save`] returns.
    pub fn join(&self, join: Join) -> (Taken, Envelope<Introduction>) {
        let now = self.clock.now();
        let (taken, body) = {
            let mut registry = self.registry.lock();
            let taken = registry.join(now, join.clone());
            let founder = registry.names(now.instant, &join, taken);
            (
                taken,
                Introduction {
                    members: registry.introduce(now.instant, &join.member, taken),
                    founder,
                },
            )
        };
        Change::of(&join, taken)
            .into_iter()
            .for_each(|change| self.changes.announce(change));
        // The bootstrap node is not a member, so its incarnation stays 1.
        (
            taken,
            Envelope {
                version: VERSION,
                cluster: self.cluster.clone(),
                sender: self.id,
                incarnation: 1,
                body,
            },
        )
    }

    /// The limit for the numbers in a claim at this moment.
    pub fn horizon(&self) -> Horizon {
        Horizon::at(self.clock.now().wall)
    }

    /// Expires silent members, and sends an event for each one that died.
    pub fn expire(&self) {
        let died = self.registry.lock().expire(self.clock.now().instant);
        died.into_iter().for_each(|id| {
            self.changes.announce(Change::Member {
                id,
                state: MemberState::Dead,
            })
        });
    }

    /// Whether there is nothing to write.
    pub fn is_saved(&self) -> bool {
        self.registry.lock().is_saved()
    }

    /// Writes all unsaved changes and returns when they are durable. It blocks.
    pub fn save(&self) {
        // A caller that had to wait here usually finds that the commit before it saved its change.
        let disk = self.disk.lock();
        let Some(disk) = disk.as_ref() else { return };
        let unsaved = self.registry.lock().take_unsaved();
        if unsaved.members.is_empty() {
            return;
        }
        match disk.write(&unsaved) {
            Ok(()) => {
                if self.failed.swap(false, Ordering::Relaxed) {
                    tracing::info!("the member registry can be written to disk again");
                }
            }
            Err(fault) => {
                self.registry.lock().keep_unsaved(unsaved);
                if !self.failed.swap(true, Ordering::Relaxed) {
                    tracing::error!(
                        "the member registry cannot be written to disk and is kept in memory for \
                         now: {fault}"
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

    /// An error while the registry cannot be written to disk.
    pub fn ready(&self) -> Result<(), String> {
        if self.failed.load(Ordering::Relaxed) {
            Err("the member registry cannot be written to disk".to_owned())
        } else {
            Ok(())
        }
    }

    /// All members.
    pub fn shown(&self) -> Vec<Listing> {
        let now = self.clock.now().instant;
        self.registry.lock().shown(now)
    }

    /// A feed of all changes from now on.
    pub fn changes(&self) -> impl Source + use<> {
        self.changes.listen(|change| Some(change.event()))
    }

    /// How many members are in which state.
    pub fn counts(&self) -> [(MemberState, u64); 3] {
        let now = self.clock.now().instant;
        self.registry.lock().counts(now)
    }
}
