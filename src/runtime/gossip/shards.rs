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
use tokio::time::timeout;

use super::{PeerContext, accept_request, authenticate, errors, is_trusted, refuse_malformed};
use crate::driver::Handle;

/// Most requests for hashes that run at once. Those for the same block share their work.
pub(super) const MAX_WITNESSING: usize = 32;
/// After this time the caller is asked to retry later, while the work goes on.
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

impl Unsent {
    fn new(bytes: Bytes, permit: OwnedSemaphorePermit) -> Self {
        Self {
            bytes,
            _permit: permit,
        }
    }

    /// Returns a response with these bytes as its body.
    fn into_response(self) -> HttpResponse {
        HttpResponse::Ok()
            .insert_header(ContentType::octet_stream())
            .body(Bytes::from_owner(self))
    }
}

/// Responds with the list of the pieces of a block that this node has.
pub(super) async fn on_inventory(
    request: HttpRequest,
    body: Payload,
    context: Data<PeerContext>,
) -> Result<HttpResponse, Problem> {
    let (hash, _permit) = accept_request::<ContentHash>(&request, body, &context, |_| 0).await?;
    let inventory = context
        .store
        .inventory(hash)
        .map_err(|error| errors::unable(&error))?;
    Ok(HttpResponse::Ok().json(inventory))
}

/// Responds with the bytes that one shard has of a run of stripes.
pub(super) async fn on_stripes(
    request: HttpRequest,
    body: Payload,
    context: Data<PeerContext>,
) -> Result<HttpResponse, Problem> {
    let (query, permit) = accept_request(&request, body, &context, stripes_length).await?;
    if !(1..=MAX_STRIPES).contains(&stripe_count(&query)) {
        let reason = format!("the request must ask for 1 to {MAX_STRIPES} stripes");
        return Err(refuse_malformed(request.head(), &context, &reason));
    }

    let StripesRequest {
        hash,
        size,
        shard,
        stripes,
    } = query;
    context.store.on_peer_request(hash);
    let block = Block { hash, size };
    match context.store.read_shard(block, shard, stripes).await {
        Ok(bytes) => Ok(Unsent::new(bytes, permit).into_response()),
        Err(error) => {
            tracing::debug!(%hash, %shard, %error, "cannot send a shard");
            Err(errors::no_block(hash))
        }
    }
}

fn stripe_count(query: &StripesRequest) -> u64 {
    query.stripes.end.saturating_sub(query.stripes.start)
}

/// Returns the approximate length in bytes of the response to `query`.
fn stripes_length(query: &StripesRequest) -> u64 {
    let bytes_in_stripes = Stripe::start_of(stripe_count(query).min(MAX_STRIPES));
    let data_shards = query.shard.code().data() as u64;
    bytes_in_stripes / data_shards
}

/// Responds with one stripe of a piece that may be damaged, without verifying it. The caller
/// combines it with the same stripe of other pieces.
pub(super) async fn on_unverified(
    request: HttpRequest,
    body: Payload,
    context: Data<PeerContext>,
) -> Result<HttpResponse, Problem> {
    let response_length = |query: &UnverifiedRequest| query.size.min(MAX_UNVERIFIED);
    let (query, permit) = accept_request(&request, body, &context, response_length).await?;

    // A faulty disk may have put the bytes of any other file into this piece.
    let caller = authenticate(&request, &context)?;
    if !is_trusted(caller, &context)? {
        return Err(errors::other_owner(
            "only trusted nodes may read bytes that are not verified",
        ));
    }

    let block = Block {
        hash: query.hash,
        size: query.size,
    };
    match context
        .store
        .read_unverified(block, query.piece, query.stripe)
        .await
    {
        Ok(bytes) => Ok(Unsent::new(bytes, permit).into_response()),
        Err(_) => Err(errors::no_block(block.hash)),
    }
}

/// Acts as a witness: responds with the hashes of all shards of a block, so that the caller can
/// check its own shard.
///
/// If that takes longer than [`WITNESS_WAIT`], the caller is asked to retry, and the work goes on.
pub(super) async fn on_witness(
    request: HttpRequest,
    body: Payload,
    context: Data<PeerContext>,
) -> Result<HttpResponse, Problem> {
    let (query, _) = accept_request::<HashesRequest>(&request, body, &context, |_| 0).await?;
    let caller = authenticate(&request, &context)?;
    if !is_trusted(caller, &context)? {
        return Err(errors::other_owner("only the founder's nodes keep shards"));
    }
    if query.witness != context.store.identity().id {
        return Err(errors::no_block(query.hash));
    }

    let busy = || errors::busy("this node is still computing shards; retry later");
    let permit = Arc::clone(&context.witnessing)
        .try_acquire_owned()
        .map_err(|_| busy())?;
    let striping = Striping {
        block: Block {
            hash: query.hash,
            size: query.size,
        },
        code: query.code,
    };
    let work = compute_hashes(
        context.store.clone(),
        context.driver.clone(),
        striping,
        permit,
    );

    match timeout(WITNESS_WAIT, context.tasks.spawn(work)).await {
        Ok(Ok(Some(hashes))) => Ok(HttpResponse::Ok().json(hashes)),
        Ok(Ok(None) | Err(_)) => Err(errors::no_block(query.hash)),
        Err(_) => Err(busy()),
    }
}

/// Fetches a block into the cache unless it is here, and computes the hashes of its shards. Returns
/// `None` if no record names the block, or if it cannot be fetched or read.
async fn compute_hashes(
    store: Store,
    driver: Handle,
    striping: Striping,
    _permit: OwnedSemaphorePermit,
) -> Option<Vec<ContentHash>> {
    let block = striping.block;
    let _guard = store.guard_for_reader(block.hash);

    // A fetch needs the key of any one record that names the block.
    let key = store.referrers(block.hash, KeyHash(0), 1).ok()?.pop()?;
    let transfer = driver.want(Missing::new(block, key)).await;
    transfer.await.ok()?;

    store.shard_hashes(striping).await.ok()
}
