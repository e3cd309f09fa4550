//! Computes all shards of a staged block at once, and checks them before any leaves this node.
//!
//! No other node can check one shard against the block's hash. So the very bytes that were hashed
//! are decoded again, in sets that together include every shard.
//!
//! A block is cut into *stripes*, and each stripe is encoded as one *unit* for each shard. A shard
//! is its unit of every stripe, followed by a *label* that names the block, the code and the
//! shard's index. `shards/striping.rs` has a picture.

use std::io;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::ContentHash;
use gossip_cdn_protocol::model::layout::code::{Code, Shard};

use super::buffers::BUFFER;
use super::complete::Content;
use super::staged::StagedBlock;
use super::{Staging, Upload};
use crate::blocks::guards::BlockGuard;
use crate::blocks::medium::Excerpt;
use crate::blocks::tree::Tree;
use crate::{Shared, Stripe, Striping};

/// The shards of a staged block.
pub(super) struct Shards {
    /// The file of each shard, by its index.
    pub(super) files: Vec<Arc<StagedBlock>>,
    /// Keeps a shard that this node has stored, until a pin refers to its block.
    guard: OnceLock<BlockGuard>,
}

impl Shards {
    /// Returns the hashes of all shards.
    pub(super) fn hashes(&self) -> Vec<ContentHash> {
        self.files.iter().map(|file| file.block.hash).collect()
    }

    /// Protects the stored shards of `block` from garbage collection while these exist.
    pub(super) fn guard(&self, shared: &Arc<Shared>, block: ContentHash) {
        self.guard.get_or_init(|| BlockGuard::new(shared, block));
    }
}

/// Computes and checks the shards of a block. If that fails, logs why, and returns `None`.
pub(super) async fn encode(staged: &Arc<StagedBlock>, code: Code) -> Option<Shards> {
    let block = staged.block;
    let striping = Striping { block, code };
    let files = compute(staged, striping)
        .await
        .inspect_err(|error| tracing::debug!(hash = %block.hash, %error, "cannot compute shards"))
        .ok()?;

    let contents: Vec<Content> = files.iter().map(|file| file.content.clone()).collect();
    let checking = spawn_blocking(move || check(striping, &contents));
    if let Err(error) = checking.await.ok()? {
        tracing::error!(
            hash = %block.hash,
            %error,
            "this node has computed wrong shards, so it sends whole copies; its memory may be \
             faulty"
        );
        return None;
    }
    Some(Shards {
        files,
        guard: OnceLock::new(),
    })
}

/// Divides the stripes of a block into runs of [`BUFFER`] bytes, and returns the range of stripe
/// numbers of each run.
fn runs(striping: Striping) -> impl Iterator<Item = Range<u64>> {
    (0..striping.block.size).step_by(BUFFER).map(move |start| {
        let end = striping.block.size.min(start + BUFFER as u64);
        Stripe::covering(&(start..end))
    })
}

/// Computes all shards of a block, and returns them in the order of their indexes. Each is written
/// like an upload: its unit of every stripe, and then its label.
async fn compute(
    staged: &Arc<StagedBlock>,
    striping: Striping,
) -> io::Result<Vec<Arc<StagedBlock>>> {
    let shard_size = striping.shard_size().ok_or(io::ErrorKind::InvalidInput)?;
    let mut uploads = Vec::new();
    for _ in striping.code.shards() {
        let mut upload = Upload::of_piece(&staged.shared, staged.block.hash, Staging::InMemory);
        upload.book(shard_size).await?;
        uploads.push(upload);
    }

    for run in runs(striping) {
        let staged = Arc::clone(staged);
        let splitting = spawn_blocking(move || split(&staged, striping, run));
        for units_of_stripe in splitting.await?? {
            for (upload, unit) in uploads.iter_mut().zip(units_of_stripe) {
                upload.write(unit).await?;
            }
        }
    }

    let mut files = Vec::new();
    for (mut upload, shard) in uploads.into_iter().zip(striping.code.shards()) {
        upload.write(striping.label(shard).into()).await?;
        files.push(Arc::new(StagedBlock::new(upload.complete().await?)));
    }
    Ok(files)
}

/// Encodes some `stripes` of a block. Returns a list for each stripe, which has one unit for each
/// shard. Blocks the thread.
fn split(
    staged: &StagedBlock,
    striping: Striping,
    stripes: Range<u64>,
) -> io::Result<Vec<Vec<Bytes>>> {
    let block = staged.block;
    let start = Stripe::start_of(stripes.start);
    let end = Stripe::start_of(stripes.end).min(block.size);
    let bytes = staged.content.read_blocking(start..end)?;
    let data = Excerpt { start, bytes };
    let tree = Tree {
        hash: block.hash,
        size: block.size,
        outboard: &&staged.nodes[..],
    };

    let mut units = Vec::new();
    for number in stripes {
        let mut stripe = striping.empty(number);
        // No group is hashed here, because `check` verifies the bytes in the finished shards.
        let skip_hashing = |_offset, _group: &[u8]| true;
        tree.append_encoding(&data, &stripe.range, skip_hashing, &mut stripe.encoded)?;
        let needs_parity = true;
        units.push(striping.split(stripe, needs_parity)?);
    }
    Ok(units)
}

/// Verifies the `files` of all shards of a block. Blocks the thread.
///
/// Each stripe is decoded from the data shards, and checked against the block's hash. It is then
/// decoded from further sets of shards until every parity shard was used, and each result must be
/// the same.
fn check(striping: Striping, files: &[Content]) -> io::Result<()> {
    let data_shards = striping.code.data();
    let start_of_last_set = striping.code.width() - data_shards;
    for number in 0..striping.count() {
        let numbers = number..number + 1;
        let (offset, length) = striping.span(&numbers).ok_or(io::ErrorKind::InvalidInput)?;
        let mut units: Vec<(Shard, Bytes)> = Vec::new();
        for (shard, file) in striping.code.shards().zip(files) {
            units.push((shard, file.read_blocking(offset..offset + length as u64)?));
        }

        // A set has as many consecutive shards as there are data shards. The last set may overlap
        // the one before it.
        let join_from = |first: usize| {
            let first = first.min(start_of_last_set);
            let set = &units[first..first + data_shards];
            // Only this stripe's unit was read from each shard.
            let offset_of_unit = 0;
            striping.join_stripe(number, set, offset_of_unit)
        };
        // The data shards come first.
        let stripe = join_from(0)?;
        for first in (data_shards..units.len()).step_by(data_shards) {
            if join_from(first)?.encoded != stripe.encoded {
                let why = "a parity shard does not give the bytes of the block";
                return Err(io::Error::new(io::ErrorKind::InvalidData, why));
            }
        }
        // This verifies the whole stripe. None of its bytes are needed, hence the empty range.
        stripe.into_verified(striping.block, &(0..0))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shards::tests::Coded;

    #[tokio::test]
    async fn the_check_notices_a_wrong_bit_in_any_shard() {
        for code in ["2+1", "4+2", "2+4", "3+4"] {
            let coded = Coded::of(crate::fixture::noise(300_000, 1), code).await;
            let in_memory = |file: &Bytes| Content::Memory([file.clone()].into());
            let files: Vec<Content> = coded
                .shards
                .iter()
                .map(|(_, file)| in_memory(file))
                .collect();
            check(coded.striping, &files).unwrap();

            for (index, (_, file)) in coded.shards.iter().enumerate() {
                for offset in [0, file.len() / 2, file.len() - 60] {
                    let mut wrong = file.to_vec();
                    wrong[offset] ^= 1;
                    let mut files = files.clone();
                    files[index] = in_memory(&wrong.into());
                    assert!(
                        check(coded.striping, &files).is_err(),
                        "{code}, shard {index}, byte {offset}"
                    );
                }
            }
        }
    }
}
