//! Gets a shard that this node has to keep, by the steps of a [`Recipe`].

use std::io;
use std::ops::Range;
use std::pin::pin;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use gossip_cdn_protocol::io::{CallError, FetchError, ShardFetch};
use gossip_cdn_protocol::model::layout::code::Shard;
use gossip_cdn_protocol::placement::recipe::{Recipe, RecipeStep, ShardSource};
use gossip_cdn_protocol::wire::{HashesRequest, MAX_STRIPES};
use gossip_cdn_protocol::{ContentHash, NodeId};
use gossip_cdn_store::{ReceiveError, Staging, Stored, Stripe, Striping};

use super::shard_reader::{ShardReader, TIMEOUT, runs};

/// How many requests for one shard are under way.
const IN_FLIGHT: usize = 2;

/// Gets a shard, checks it against the hashes from witnesses, and stores it. Returns when the shard
/// is durable here.
pub(super) async fn fetch_shard(
    reader: &ShardReader,
    fetch: &ShardFetch,
) -> Result<(), FetchError> {
    let store = &reader.store;
    let shard = fetch.shard;
    let hash = fetch.block.hash;
    let shard_size = shard.code().shard_size(fetch.block.size);
    if matches!(store.room_for(shard_size), Ok(false)) {
        return Err(FetchError::Local);
    }

    // Put this node first, and the others in the order in which the core has listed them.
    let mut inventories: Vec<_> = reader.inventories().collect().await;
    // This node is not among the holders, and `None` sorts first.
    inventories.sort_by_key(|(node, _)| {
        fetch
            .holders
            .iter()
            .position(|holder| holder.id == Some(*node))
    });

    // The recipe decides whom to ask for the expected hashes, and which source to try next.
    let mut recipe = Recipe::new(reader.head.sender, shard, &inventories);
    loop {
        match recipe.next_step().ok_or(FetchError::Absent)? {
            RecipeStep::Ask(witness) => {
                let hashes = ask_witness(reader, witness, shard).await?;
                recipe.on_hashes(witness, hashes);
            }
            RecipeStep::Fetch(source, hashes) => {
                let file = download(reader, source, shard)
                    .await
                    .map_err(|error| on_store_error(fetch, &error))?;
                let Some(file) = file else {
                    continue;
                };
                let matches_hashes = store
                    .keep_shard(hash, shard, file, hashes)
                    .await
                    .map_err(|error| on_store_error(fetch, &error))?;
                if matches_hashes {
                    if !matches!(source, ShardSource::Copy(_)) {
                        store.count_computed_shard();
                    }
                    return Ok(());
                }
                tracing::error!(
                    %hash,
                    %shard,
                    ?source,
                    "a node has computed a wrong shard; its memory may be faulty"
                );
            }
        }
    }
}

/// Logs that this node cannot store a shard, and returns the error of the fetch.
fn on_store_error(fetch: &ShardFetch, error: &dyn std::fmt::Display) -> FetchError {
    tracing::warn!(hash = %fetch.block.hash, shard = %fetch.shard, "cannot store a shard: {error}");
    FetchError::Local
}

/// Asks a `witness`, which may be this node, for the hashes of all shards of the block. Returns an
/// empty list if it cannot compute them.
///
/// A witness computes these hashes from the whole block. While it is still at work, this fails
/// with `Busy`. An empty list would make the caller ask another witness, which would have to fetch
/// the block too.
async fn ask_witness(
    reader: &ShardReader,
    witness: NodeId,
    shard: Shard,
) -> Result<Vec<ContentHash>, FetchError> {
    let block = reader.block;
    let code = shard.code();
    if witness == reader.head.sender {
        let hashes = reader.store.shard_hashes(Striping { block, code }).await;
        return Ok(hashes.unwrap_or_default());
    }

    let request = HashesRequest {
        witness,
        hash: block.hash,
        size: block.size,
        code,
    };
    match reader
        .call(witness, "/gossip/witness", request, TIMEOUT)
        .await
    {
        Ok(answer) => Ok(serde_json::from_slice(&answer).unwrap_or_default()),
        Err(CallError::Busy) => Err(FetchError::Busy),
        Err(_) => Ok(Vec::new()),
    }
}

/// Downloads a shard from `source` into a new file, and appends its label. Returns `None` if the
/// source fails.
async fn download(
    reader: &ShardReader,
    source: ShardSource,
    shard: Shard,
) -> io::Result<Option<Stored>> {
    let striping = Striping {
        block: reader.block,
        code: shard.code(),
    };
    let mut upload = reader
        .store
        .upload_piece(reader.block.hash, Staging::InFile);
    let requests = runs(0..striping.count(), MAX_STRIPES)
        .map(|stripes| read_span(reader, source, shard, stripes));
    let mut spans = pin!(stream::iter(requests).buffered(IN_FLIGHT));

    while let Some(span) = upload.wait_for(spans.next()).await? {
        let Some(span) = span else { return Ok(None) };
        upload.write(span).await?;
    }
    upload.write(striping.label(shard).into()).await?;
    upload.finish().await.map(Some)
}

/// Returns the bytes that `shard` has of a run of `stripes`, or `None` if the `source` fails. They
/// come from one node, or are computed here from the other shards.
async fn read_span(
    reader: &ShardReader,
    source: ShardSource,
    shard: Shard,
    stripes: Range<u64>,
) -> Option<Bytes> {
    if let ShardSource::Copy(node) | ShardSource::Whole(node) = source {
        return reader.span(node, shard, stripes).await;
    }

    let striping = Striping {
        block: reader.block,
        code: shard.code(),
    };
    let verify_and_encode = move |stripe: Stripe| {
        stripe
            .verified(striping.block)
            .map_err(|_| ReceiveError::WrongBytes)?;
        striping.unit(shard, stripe).map_err(ReceiveError::Local)
    };
    let units = reader.read(stripes, verify_and_encode).await.ok()?;
    Some(units.concat().into())
}
