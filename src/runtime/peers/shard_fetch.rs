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
use gossip_cdn_store::{ReceiveError, Stored, Stripe, Striping};

use super::shard_reader::{ShardReader, TIMEOUT, runs};

/// How many requests for one shard are under way.
const IN_FLIGHT: usize = 2;

/// Returns when the shard is durable here.
pub(super) async fn fetch_shard(
    reader: &ShardReader,
    &ShardFetch {
        block,
        shard,
        ref holders,
        ..
    }: &ShardFetch,
) -> Result<(), FetchError> {
    let unstored = |error: &dyn std::fmt::Display| {
        tracing::warn!(hash = %block.hash, %shard, "cannot store a shard: {error}");
        FetchError::Local
    };
    if !reader
        .store
        .room_for(shard.code().shard_size(block.size))
        .unwrap_or(true)
    {
        return Err(FetchError::Local);
    }
    let mut inventories: Vec<_> = reader.inventories().collect().await;
    inventories.sort_by_key(|(node, _)| holders.iter().position(|holder| holder.id == Some(*node)));
    let mut recipe = Recipe::new(reader.head.sender, shard, &inventories);
    loop {
        match recipe.next_step().ok_or(FetchError::Absent)? {
            RecipeStep::Ask(witness) => {
                recipe.on_hashes(witness, ask(reader, witness, shard).await?)
            }
            RecipeStep::Fetch(source, hashes) => {
                let Some(file) = download(reader, source, shard)
                    .await
                    .map_err(|error| unstored(&error))?
                else {
                    continue;
                };
                if reader
                    .store
                    .keep_shard(block.hash, shard, file, hashes)
                    .await
                    .map_err(|error| unstored(&error))?
                {
                    if !matches!(source, ShardSource::Copy(_)) {
                        reader.store.count_computed_shard();
                    }
                    return Ok(());
                }
                tracing::error!(hash = %block.hash, %shard, ?source, "a node has computed a wrong shard; its memory may be faulty");
            }
        }
    }
}

/// The hashes that a witness computes; none if it cannot. Fails while it is still at work, because
/// the next witness would have to fetch the block too.
async fn ask(
    reader: &ShardReader,
    witness: NodeId,
    shard: Shard,
) -> Result<Vec<ContentHash>, FetchError> {
    let striping @ Striping { block, code } = Striping {
        block: reader.block,
        code: shard.code(),
    };
    if witness == reader.head.sender {
        return Ok(reader
            .store
            .shard_hashes(striping)
            .await
            .unwrap_or_default());
    }
    match reader
        .call(
            witness,
            "/gossip/witness",
            HashesRequest {
                witness,
                hash: block.hash,
                size: block.size,
                code,
            },
            TIMEOUT,
        )
        .await
    {
        Ok(answer) => Ok(serde_json::from_slice(&answer).unwrap_or_default()),
        Err(CallError::Busy) => Err(FetchError::Busy),
        Err(_) => Ok(Vec::new()),
    }
}

/// Writes the shard to a file. `None` if the source fails.
async fn download(
    reader: &ShardReader,
    source: ShardSource,
    shard: Shard,
) -> io::Result<Option<Stored>> {
    let striping = Striping {
        block: reader.block,
        code: shard.code(),
    };
    let mut upload = reader.store.upload();
    let requests =
        runs(0..striping.count(), MAX_STRIPES).map(|stripes| span(reader, source, shard, stripes));
    let mut spans = pin!(stream::iter(requests).buffered(IN_FLIGHT));
    while let Some(span) = upload.wait_for(spans.next()).await? {
        let Some(span) = span else { return Ok(None) };
        upload.write(span).await?;
    }
    upload.write(striping.label(shard).into()).await?;
    upload.finish().await.map(Some)
}

async fn span(
    reader: &ShardReader,
    source: ShardSource,
    shard: Shard,
    stripes: Range<u64>,
) -> Option<Bytes> {
    let striping = Striping {
        block: reader.block,
        code: shard.code(),
    };
    let compute = move |stripe: Stripe| {
        stripe
            .verified(striping.block)
            .map_err(|_| ReceiveError::WrongBytes)?;
        striping.unit(shard, stripe).map_err(ReceiveError::Local)
    };
    match source {
        ShardSource::Copy(node) | ShardSource::Whole(node) => {
            reader.span(node, shard, stripes).await
        }
        ShardSource::OtherShards => Some(reader.read(stripes, compute).await.ok()?.concat().into()),
    }
}
