//! Simulates erasure codes: their settings, the reading of shards, and the nodes' own recipe for
//! getting one.
//!
//! A recipe runs in one step, against the disks of the hosts that answer at that moment. No host
//! may keep a shard that a faulty encoder has computed.

use gossip_cdn_protocol::calls::{ClientCall, Target, TransferId};
use gossip_cdn_protocol::io::{FetchError, ShardFetch};
use gossip_cdn_protocol::model::item::KeyHash;
use gossip_cdn_protocol::model::layout::code::{Code, Piece, Shard};
use gossip_cdn_protocol::model::layout::rendezvous::Candidate;
use gossip_cdn_protocol::model::layout::{
    CopyCount, LayoutChange, NetworkSettings, SettingsChange, capacity,
};
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::placement::recipe::{Recipe, RecipeStep, ShardSource};
use gossip_cdn_protocol::wire::Keeps;
use gossip_cdn_protocol::{BlobId, Command, ContentHash, Input, NodeId, Store as _};
use rand::RngExt as _;

use crate::disk::shards::{ShardFile, is_readable};
use crate::disk::{Bytes, Queued};
use crate::network::{Half, Parcel};
use crate::transcript;
use crate::world::{Event, Generation, Host, SECOND, World};

impl World {
    /// An operator sets a code or none, with three copies.
    pub fn set_code(&mut self, host: usize, code: Option<Code>) -> Option<ClientCall> {
        self.placed.least = self
            .placed
            .least
            .into_iter()
            .chain([code.map_or(3, |code| code.parity() + 1)])
            .min();
        self.ask(
            host,
            Command::Layout(LayoutChange::Settings(SettingsChange {
                copies: Some(CopyCount::USUAL),
                away: None,
                code: Some(code),
            })),
        )
    }

    /// From now on, the encoder of that host computes wrong shards.
    pub fn break_encoder(&mut self, host: usize) {
        self.placed.faulty_encoder = Some(host);
    }

    /// The intact pieces that running hosts keep of a blob's winner, in the order of the pieces.
    pub fn pieces(&self, blob: BlobId) -> Vec<(Piece, usize)> {
        let mut pieces = Vec::new();
        for host in self.hosts.iter().filter(|host| host.core.is_some()) {
            let hash = self.record(host.number, blob).winning_hash();
            pieces.extend(
                hash.into_iter()
                    .flat_map(|hash| host.disk.platter().kept_pieces(hash))
                    .map(|piece| (piece, host.number)),
            );
        }
        pieces.sort_unstable();
        pieces
    }

    /// How many shards were copied, and how many were computed, since the last call.
    pub fn take_shard_counts(&mut self) -> [u64; 2] {
        std::mem::take(&mut self.placed.shards_fetched)
    }

    /// Sets a code soon if there is none, and changes it now and then.
    pub(super) fn stir_code(&mut self, host: usize) {
        self.placed.faulty_encoder.get_or_insert(host);
        let odds = if self.code_at(host).is_none() {
            1
        } else if self.placed.is_fickle {
            40
        } else {
            10
        };
        if self.rng.random_ratio(1, odds) {
            let nodes = u8::try_from(self.honest().count()).unwrap_or(u8::MAX);
            let parity = if nodes < 4 || self.rng.random_ratio(1, 6) {
                1
            } else {
                2
            };
            let code = Code::new(
                self.rng
                    .random_range(2..=nodes.saturating_sub(parity).clamp(2, 4)),
                parity,
            );
            // A host that has not heard of any settings would also bring back the default of
            // `away`.
            let is_off = self.rng.random_ratio(1, 5) && self.code_at(host).is_some();
            self.set_code(host, code.filter(|_| !is_off));
        }
    }

    fn code_at(&self, host: usize) -> Option<Code> {
        self.hosts[host].core.as_ref()?.settings().code
    }

    /// A boast names all shards, mostly in place of the whole copies.
    pub(super) fn boast_of_shards(&mut self, host: usize, keeps: &mut Keeps) {
        if let Some(code) = self.code_at(host) {
            keeps.shards = keeps
                .hashes
                .iter()
                .map(|hash| (*hash, code.shards().collect()))
                .collect();
            if self.rng.random_ratio(3, 4) {
                keeps.hashes.clear();
            }
        }
    }

    /// A host reads some of its shards. Returns the hashes of all that it has afterwards.
    pub(in crate::world) fn read_shards(
        &self,
        host: usize,
        is_read: impl Fn(ContentHash) -> bool,
    ) -> Vec<ContentHash> {
        let disk = &self.hosts[host].disk;
        let files = |block| {
            Vec::from_iter(
                disk.platter()
                    .local_shards(block)
                    .map(|local| local.file.hash),
            )
        };
        let blocks = Vec::from_iter(disk.platter().coded_blocks());
        for block in blocks
            .iter()
            .filter(|block| files(**block).into_iter().any(&is_read))
        {
            disk.check_shards(*block);
        }
        blocks.into_iter().flat_map(files).collect()
    }

    /// That host, and those of these peers that answer it now.
    pub(in crate::world) fn answering(&mut self, host: usize, peers: &[Target]) -> Vec<usize> {
        let mut hosts = vec![host];
        for peer in peers {
            let Some(other) = self.addresses.get(&peer.address).copied() else {
                continue;
            };
            let parcels = [(host, other, Half::Request), (other, host, Half::Answer)].map(
                |(from, to, half)| Parcel {
                    from,
                    to,
                    half,
                    bytes: 0,
                },
            );
            let answers = self.hosts[other].core.is_some()
                && self.connects(host, other, peer, true)
                && parcels.into_iter().all(|parcel| {
                    self.network
                        .carry(parcel, self.now, &mut self.rng, &mut self.tally)
                        .is_some()
                });
            hosts.extend(answers.then_some(other));
        }
        hosts
    }

    /// Reads a block from the shards of these hosts.
    pub(in crate::world) fn join_shards(
        &self,
        block: ContentHash,
        hosts: &[usize],
    ) -> Option<Bytes> {
        let mut pieces = Vec::new();
        let mut bytes = None;
        for disk in hosts.iter().map(|host| &self.hosts[*host].disk) {
            disk.check_shards(block);
            pieces.extend(disk.platter().sound_shards(block).map(Piece::Shard));
            bytes = bytes.or(disk
                .platter()
                .shard_files(block)
                .map(|(_, file)| file.source)
                .find(|source| source.hash() == block));
        }
        bytes.filter(|_| is_readable(&pieces))
    }

    pub(in crate::world) fn begin_shard_fetch(&mut self, host: usize, fetch: ShardFetch) {
        let at = self.now + self.rng.random_range(0..SECOND / 5);
        self.at(
            at,
            Event::FetchShard(self.hosts[host].this_generation(), Box::new(fetch)),
        );
    }

    pub(in crate::world) fn fetch_shard(&mut self, generation: Generation, fetch: &ShardFetch) {
        if !self.lives(generation) {
            return;
        }
        let host = generation.0;
        let &ShardFetch {
            transfer,
            block,
            shard,
            ..
        } = fetch;
        let has_room = !self.hosts[host].full
            && self.hosts[host]
                .disk
                .fits(shard.code().shard_size(block.size));
        let Some(file) = has_room.then(|| self.follow_recipe(host, fetch)).flatten() else {
            return self.input(
                host,
                Input::Fetched(transfer, vec![(block.hash, Err(FetchError::Absent))]),
            );
        };
        self.note(
            Some(host),
            format_args!(
                "has fetched the shard {shard} of {}",
                transcript::hash(block.hash)
            ),
        );
        self.keep_shard(host, block.hash, shard, file, Some(transfer));
    }

    /// Stores a shard that was pushed, or that `transfer` has brought. Fails if it is wrong.
    pub(in crate::world) fn keep_shard(
        &mut self,
        host: usize,
        block: ContentHash,
        shard: Shard,
        file: ShardFile,
        transfer: Option<TransferId>,
    ) {
        self.checker.require(file.source.hash() == block, || {
            format!("n{host} keeps a wrong shard of {block}")
        });
        self.hosts[host].disk.queue(Queued::Shard {
            block,
            shard,
            file,
            transfer,
        });
        self.sync(host);
    }

    fn follow_recipe(
        &mut self,
        host: usize,
        &ShardFetch {
            block,
            shard,
            ref holders,
            ..
        }: &ShardFetch,
    ) -> Option<ShardFile> {
        let hosts = self.answering(host, holders);
        let inventories = Vec::from_iter(hosts.iter().map(|host| {
            (
                self.hosts[*host].id,
                self.hosts[*host].disk.platter().inventory(block.hash),
            )
        }));
        let host_of = |node: NodeId| {
            hosts[inventories
                .iter()
                .position(|(id, _)| *id == node)
                .expect("a recipe names only known nodes")]
        };
        let mut recipe = Recipe::new(self.hosts[host].id, shard, &inventories);
        loop {
            match recipe.next_step()? {
                RecipeStep::Ask(witness) => {
                    let input = self.encoder_input(host_of(witness), block.hash, &hosts);
                    let hashes = input.map(|bytes| bytes.shard_hashes(shard.code()));
                    recipe.on_hashes(witness, hashes.unwrap_or_default());
                }
                RecipeStep::Fetch(from, hashes) => {
                    let source = match from {
                        ShardSource::Copy(node) => self.source_of(host_of(node), block.hash, shard),
                        ShardSource::Whole(node) => {
                            self.encoder_input(host_of(node), block.hash, &hosts)
                        }
                        ShardSource::OtherShards => self.encoder_input(host, block.hash, &hosts),
                    };
                    if let Some(source) = source
                        .filter(|source| source.shard(shard).hash == hashes.hashes[shard.index()])
                    {
                        self.placed.shards_fetched
                            [usize::from(!matches!(from, ShardSource::Copy(_)))] += 1;
                        return Some(ShardFile {
                            source,
                            hashes,
                            is_rotten: false,
                        });
                    }
                }
            }
        }
    }

    /// The bytes from which a host's shard was computed.
    fn source_of(&self, host: usize, block: ContentHash, shard: Shard) -> Option<Bytes> {
        let disk = &self.hosts[host].disk;
        disk.check_shards(block);
        disk.platter()
            .shard_files(block)
            .find(|(other, _)| *other == shard)
            .map(|(_, file)| file.source)
    }

    /// What the encoder of a host sees of a block, which it reads from itself or from those hosts.
    fn encoder_input(&mut self, host: usize, block: ContentHash, hosts: &[usize]) -> Option<Bytes> {
        let whole = [host].iter().chain(hosts).find_map(|holder| {
            self.look_at(*holder, block);
            self.hosts[*holder].disk.bytes(block)
        });
        let bytes = whole.or_else(|| self.join_shards(block, hosts))?;
        Some(self.seen_by_encoder(host, bytes))
    }

    /// The bytes from which a host computes the shards of `bytes`.
    pub(in crate::world) fn seen_by_encoder(&self, host: usize, bytes: Bytes) -> Bytes {
        let is_faulty = self.placed.faulty_encoder == Some(host);
        Bytes {
            seed: bytes.seed ^ u64::from(is_faulty) << 59,
            ..bytes
        }
    }

    /// Why a block does not yet have exactly the shards of its code. Nodes that cannot hold it must
    /// keep it readable.
    pub(super) fn shard_gap(
        &self,
        running: &[&Host],
        hash: ContentHash,
        code: Code,
        candidates: &[Candidate],
    ) -> Option<String> {
        let mut pieces = Vec::from_iter(
            running
                .iter()
                .flat_map(|host| host.disk.platter().kept_pieces(hash)),
        );
        pieces.sort_unstable();
        let is_done = match capacity::check_nodes(code, candidates) {
            Ok(()) => {
                pieces.iter().copied().eq(code.shards().map(Piece::Shard))
                    && self.disks_keeping(hash) > code.parity()
            }
            Err(_) => is_readable(&pieces),
        };
        (!is_done).then(|| format!("{hash} has {pieces:?} instead of the shards of {code}"))
    }
}

/// The code that a block should have, by the records of a host.
pub(super) fn code_of(host: &Host, settings: NetworkSettings, hash: ContentHash) -> Option<Code> {
    let code = settings.code?;
    let is_large = |key| {
        host.disk
            .record(key)
            .blocks()
            .any(|block| block.hash == hash && code.applies_to(block.size))
    };
    let referrers = host
        .disk
        .view()
        .referrers(hash, KeyHash(0), usize::MAX)
        .ok()?;
    referrers
        .into_iter()
        .all(|key| key.blob.owner() == Some(OwnerId::FOUNDER) && is_large(key))
        .then_some(code)
}
