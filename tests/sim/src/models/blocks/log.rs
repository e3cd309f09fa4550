//! The coordinator's rules for uploads, parts, completions and copies, and the log that they make.
//!
//! 1. A part is accepted only while its upload is open.
//! 2. A completion or a copy takes over blocks without a pin, but only from the very versions that its client has read,
//!    and only while these are live.
//! 3. A completion or an abort closes its upload, in the same slot. A closed upload answers every later attempt.
//! 4. Later slots remove the parts of a closed upload, and then the upload.

use std::collections::BTreeMap;

use rand::rngs::ChaCha8Rng;
use rand::seq::IteratorRandom as _;

use super::Bug;

pub(super) type Block = u8;

/// The key of a record. An upload is named by the request that began it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    File(u8),
    Upload(u32),
    Part(u32, u8),
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Content {
    Tombstone,
    Blocks(Vec<Block>),
    Open,
    Closed,
}

/// Of two versions of a key, the one from the later slot covers the other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Version {
    pub(super) slot: usize,
    content: Content,
}

pub(super) enum Change {
    /// Writes a file or a part with new bytes.
    Put(Key, Vec<Block>),
    /// Writes a file or a part with the blocks of these versions. With an upload, it is that upload's completion.
    Join(Key, Vec<(Key, Version)>, Option<Key>),
    Delete(Key),
    Begin,
    Abort(Key),
}

pub(super) struct Request {
    pub(super) id: u32,
    pub(super) change: Change,
}

/// The outcome of one request. It has no versions if the request was refused.
pub(super) struct Slot {
    pub(super) request: u32,
    pub(super) versions: Vec<(Key, Version)>,
}

pub(super) struct Log {
    bug: Option<Bug>,
    /// The first has the number 1.
    slots: Vec<Slot>,
    /// The records as of the last slot.
    pub(super) records: BTreeMap<Key, Version>,
    /// How many versions have taken over blocks.
    pub(super) takeovers: usize,
}

impl Key {
    /// A part of this upload. Any other key stays as it is.
    pub(super) fn part(self, number: u8) -> Self {
        if let Self::Upload(id) = self { Self::Part(id, number) } else { self }
    }

    /// The upload of this part.
    pub(super) fn upload(self) -> Option<Self> {
        if let Self::Part(id, _) = self { Some(Self::Upload(id)) } else { None }
    }
}

impl Version {
    pub(super) fn blocks(&self) -> &[Block] {
        if let Content::Blocks(blocks) = &self.content { blocks } else { &[] }
    }

    pub(super) fn is_live(&self) -> bool {
        self.content != Content::Tombstone
    }

    pub(super) fn is_closed(&self) -> bool {
        self.content == Content::Closed
    }
}

impl Log {
    pub(super) fn new(bug: Option<Bug>) -> Self {
        Self { bug, slots: Vec::new(), records: BTreeMap::new(), takeovers: 0 }
    }

    /// The number of the last slot.
    pub(super) fn end(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn slot(&self, number: usize) -> &Slot {
        &self.slots[number - 1]
    }

    /// Judges a request in a slot of its own, and returns the number of that.
    pub(super) fn decide(&mut self, request: &Request) -> usize {
        let slot = self.end() + 1;
        let versions = Vec::from_iter(self.judge(request).into_iter().map(|(key, content)| (key, Version { slot, content })));
        self.takeovers += usize::from(matches!(request.change, Change::Join(..)) && !versions.is_empty());
        self.records.extend(versions.iter().cloned());
        self.slots.push(Slot { request: request.id, versions });
        slot
    }

    /// Removes a part of a closed upload, or the upload if it has none. Returns false if no upload is closed.
    pub(super) fn remove_something_closed(&mut self, rng: &mut ChaCha8Rng) -> bool {
        let Some((&upload, _)) = self.records.iter().filter(|(_, version)| version.is_closed()).choose(rng) else { return false };
        let part = self.records.iter().find(|(key, version)| key.upload() == Some(upload) && version.is_live());
        self.decide(&Request { id: 0, change: Change::Delete(part.map_or(upload, |(key, _)| *key)) });
        true
    }

    fn is_open(&self, upload: Key) -> bool {
        self.records.get(&upload).is_some_and(|version| version.content == Content::Open)
    }

    fn judge(&self, request: &Request) -> Vec<(Key, Content)> {
        let may_write = |key: &Key| key.upload().is_none_or(|upload| self.is_open(upload)) || self.bug == Some(Bug::LatePart);
        match &request.change {
            Change::Begin => vec![(Key::Upload(request.id), Content::Open)],
            Change::Delete(key) => vec![(*key, Content::Tombstone)],
            Change::Abort(upload) if self.is_open(*upload) => vec![(*upload, Content::Closed)],
            Change::Put(key, blocks) if may_write(key) => vec![(*key, Content::Blocks(blocks.clone()))],
            Change::Join(key, sources, upload) if may_write(key) && self.may_join(sources, *upload) => {
                let blocks = sources.iter().flat_map(|(_, version)| version.blocks()).copied().take(8).collect();
                [(*key, Content::Blocks(blocks))].into_iter().chain(upload.map(|upload| (upload, Content::Closed))).collect()
            }
            Change::Abort(_) | Change::Put(..) | Change::Join(..) => Vec::new(),
        }
    }

    fn may_join(&self, sources: &[(Key, Version)], upload: Option<Key>) -> bool {
        let takes_any = self.bug == Some(if upload.is_some() { Bug::CompletionOfAnyParts } else { Bug::CopyOfAnyVersion });
        let is_live = |(key, read): &(Key, Version)| self.records.get(key).is_some_and(|now| now == read || takes_any && now.is_live());
        let is_open = upload.is_none_or(|upload| self.is_open(upload)) || self.bug == Some(Bug::CompletedTwice);
        is_open && !sources.is_empty() && sources.iter().all(is_live)
    }
}
