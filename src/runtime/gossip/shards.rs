//! The peer routes for the pieces of a block: which ones this node has, their bytes, and their
//! hashes.

use std::sync::Arc;
use std::time::Duration;

use actix_web::http::header::ContentType;
use actix_web::web::{Bytes, Data, Payload};
use actix_web::{HttpRequest, HttpResponse};
use gossip_cdn_protocol::model::item::KeyHash;
use gossip_cdn_protocol::store::Missing;
use gossip_cdn_protocol::wire::{HashesRequest, MAX_STRIPES, StripesRequest, UnverifiedRequest};
use gossip_cdn_protocol::{Block, ContentHash, Store as _};
use gossip_cdn_server::problem::Problem;
use gossip_cdn_store::{Store, Stripe, Striping};
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::{PeerContext, ask, caller, errors, is_trusted, malformed};
use crate::driver::Handle;

/// Most requests for hashes that are at work. Those for the same block share their work.
pub(super) const MAX_WITNESSING: usize = 32;
/// After this time the caller is asked to come back, while the work goes on.
const WITNESS_WAIT: Duration = Duration::from_secs(5);
/// Most bytes in the answer to an [`UnverifiedRequest`]: a whole block without a tree.
const MAX_UNVERIFIED: u64 = 1 << 20;

/// Bytes that count against the limit on transfers until they are sent.
struct Unsent {
    bytes: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

pub(super) async fn on_inventory(
    request: HttpRequest,
    body: Payload,
    context: Data<PeerContext>,
) -> Result<HttpResponse, Problem> {
    let (hash, _permit) = ask::<ContentHash>(&request, body, &context, |_| 0).await?;
    Ok(HttpResponse::Ok().json(
        context
            .store
            .inventory(hash)
            .map_err(|error| errors::unable(&error))?,
    ))
}

pub(super) async fn on_stripes(
    request: HttpRequest,
    body: Payload,
    context: Data<PeerContext>,
) -> Result<HttpResponse, Problem> {
    let count = |asked: &StripesRequest| asked.stripes.end.saturating_sub(asked.stripes.start);
    let length = |asked: &StripesRequest| {
        Stripe::start_of(count(asked).min(MAX_STRIPES)) / asked.shard.code().data() as u64
    };
    let (asked, _permit) = ask(&request, body, &context, length).await?;
    if !(1..=MAX_STRIPES).contains(&count(&asked)) {
        return Err(malformed(
            request.head(),
            &context,
            &format!("the request must ask for 1 to {MAX_STRIPES} stripes"),
        ));
    }
    let StripesRequest {
        hash,
        size,
        shard,
        stripes,
    } = asked;
    let store = context.store.clone();
    store.on_peer_request(hash);
    let read = spawn_blocking(move || {
        store
            .read_shard(Block { hash, size }, shard, stripes)
            .map(|bytes| Unsent { bytes, _permit })
    });
    let read = read
        .await
        .map_err(Problem::internal)?
        .inspect_err(|error| tracing::debug!(%hash, %shard, %error, "cannot send a shard"));
    Ok(HttpResponse::Ok()
        .insert_header(ContentType::octet_stream())
        .body(Bytes::from_owner(read.map_err(|_| errors::no_block(hash))?)))
}

pub(super) async fn on_unverified(
    request: HttpRequest,
    body: Payload,
    context: Data<PeerContext>,
) -> Result<HttpResponse, Problem> {
    let length = |asked: &UnverifiedRequest| asked.size.min(MAX_UNVERIFIED);
    let (
        UnverifiedRequest {
            hash,
            size,
            piece,
            stripe,
        },
        _permit,
    ) = ask(&request, body, &context, length).await?;
    // A faulty disk may have put the bytes of any other file into this one.
    if !is_trusted(caller(&request, &context)?, &context)? {
        return Err(errors::other_owner(
            "only trusted nodes may read bytes that are not verified",
        ));
    }
    let store = context.store.clone();
    let read = spawn_blocking(move || {
        store
            .read_unverified(Block { hash, size }, piece, stripe)
            .map(|bytes| Unsent { bytes, _permit })
    });
    let part = read
        .await
        .map_err(Problem::internal)?
        .map_err(|_| errors::no_block(hash))?;
    Ok(HttpResponse::Ok()
        .insert_header(ContentType::octet_stream())
        .body(Bytes::from_owner(part)))
}

pub(super) async fn on_witness(
    request: HttpRequest,
    body: Payload,
    context: Data<PeerContext>,
) -> Result<HttpResponse, Problem> {
    let (
        HashesRequest {
            witness,
            hash,
            size,
            code,
        },
        _,
    ) = ask(&request, body, &context, |_| 0).await?;
    if !is_trusted(caller(&request, &context)?, &context)? {
        return Err(errors::other_owner("only the founder's nodes keep shards"));
    }
    if witness != context.store.identity().id {
        return Err(errors::no_block(hash));
    }
    let busy = || errors::busy("this node is still computing shards; retry later");
    let permit = Arc::clone(&context.witnessing)
        .try_acquire_owned()
        .map_err(|_| busy())?;
    let work = compute_hashes(
        context.store.clone(),
        context.driver.clone(),
        Striping {
            block: Block { hash, size },
            code,
        },
        permit,
    );
    let hashes = timeout(WITNESS_WAIT, context.tasks.spawn(work))
        .await
        .map_err(|_| busy())?;
    Ok(HttpResponse::Ok().json(
        hashes
            .ok()
            .flatten()
            .ok_or_else(|| errors::no_block(hash))?,
    ))
}

/// Fetches a block into the cache unless it is here, and computes the hashes of its shards.
async fn compute_hashes(
    store: Store,
    driver: Handle,
    striping: Striping,
    _permit: OwnedSemaphorePermit,
) -> Option<Vec<ContentHash>> {
    let _pin = store.pin_for_reader(striping.block.hash);
    let key = store
        .claimants(striping.block.hash, KeyHash(0), 1)
        .ok()?
        .pop()?;
    driver
        .want(Missing::new(striping.block, key))
        .await
        .await
        .ok()?;
    store.shard_hashes(striping).await.ok()
}
