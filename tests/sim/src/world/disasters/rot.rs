//! Simulates bit rot in stored blocks.
//!
//! 1. Corruption is detected when the block is read, either for a peer or by a scrub.
//! 2. The reader never receives the corrupt bytes. The host treats the block as missing and
//!    fetches it again.

use gossip_cdn_protocol::ContentHash;
use rand::RngExt;

use crate::disk::Disk;
use crate::faults::FaultKind;
use crate::world::{Event, SECOND, World};

impl World {
    /// A block rots on the disk of a host, and a scrub follows later.
    pub(in crate::world) fn rot_by_dice(&mut self, number: usize) {
        let platter = self.hosts[number].disk.platter();
        let here: Vec<ContentHash> = platter.rows().chain(platter.coded_blocks()).collect();
        drop(platter);
        if !here.is_empty() {
            let hash = here[self.rng.random_range(0..here.len())];
            self.rot(number, hash);
            let at = self.now + self.rng.random_range(0..30 * SECOND);
            self.at(at, Event::Scrub(number));
        }
    }

    /// The bytes of a block rot on the disk of a host.
    pub fn rot(&mut self, number: usize, hash: ContentHash) {
        self.placed.on_loss(self.now, Some(hash));
        self.spoil(number, |disk| disk.rot(hash));
    }

    /// Reads everything on the disk of a host.
    pub fn scrub(&mut self, number: usize) {
        for hash in self.hosts[number].disk.rotten() {
            self.find_rotten(number, hash);
        }
        self.read_shards(number, |_| true);
    }

    /// Checks the bytes of a block that are about to be read.
    pub(in crate::world) fn look_at(&mut self, number: usize, hash: ContentHash) {
        if self.hosts[number]
            .disk
            .bytes(hash)
            .is_some_and(|bytes| bytes.hash() != hash)
        {
            self.find_rotten(number, hash);
        }
    }

    fn find_rotten(&mut self, number: usize, hash: ContentHash) {
        self.note(
            Some(number),
            format_args!(
                "finds the bytes of {} rotten",
                crate::transcript::hash(hash)
            ),
        );
        self.acted(FaultKind::RottenByte);
        self.checker.on_rotten(number, hash);
        self.spoil(number, |disk| disk.lose(hash));
    }

    pub(in crate::world) fn spoil(&mut self, number: usize, spoil: impl FnOnce(&mut Disk)) {
        let before = self.hosts[number].disk.image();
        spoil(&mut self.hosts[number].disk);
        let disks: Vec<_> = self.hosts.iter().map(|host| host.disk.platter()).collect();
        let platters: Vec<_> = disks.iter().map(|disk| &**disk).collect();
        self.checker.on_lost(number, &before, &platters);
    }
}
