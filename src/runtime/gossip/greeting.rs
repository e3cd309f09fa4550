//! Answers a [greeting](crate::greeting), at a member and at a node that has no network to serve.

use std::time::Duration;

use actix_web::web::{Bytes, Data, Payload};
use actix_web::{HttpRequest, HttpResponse};
use gossip_cdn_protocol::io::{Barrier, Refusal};
use gossip_cdn_protocol::model::admission::NetworkSecret;
use gossip_cdn_protocol::model::signing::SecretKey;
use gossip_cdn_protocol::wire::{Envelope, check_version};
use gossip_cdn_server::problem::Problem;
use tokio::time::timeout;

use super::{
    PeerContext, authenticate, bodies, caller_of, check_message, errors, parse_message, read_body,
};
use crate::greeting::{Credential, Greeting, Health, Presence, SignedStanding, Standing};

/// How long a barrier may take, and the body of a greeting. The caller waits a little longer.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Answers a greeting at a running node. The caller must be a member, or prove that it knows the
/// network's secret or was admitted with it.
pub(super) async fn on_greeting(
    request: HttpRequest,
    body: Payload,
    context: Data<PeerContext>,
) -> Result<HttpResponse, Problem> {
    let caller = authenticate(&request, &context)?;
    let head = request.head();
    let (json, _) = read_body(head, caller, body, &context).await?;
    let parsed = parse_message(&json, decode_greeting);
    let greeting = check_message(head, &context, caller, parsed)?.body;

    let credentials = context
        .store
        .identity()
        .credentials()
        .ok_or_else(errors::open_network)?;
    let network = credentials.node.network;
    let core_state = context.driver.look(move |node, _| CoreState {
        presence: Presence::of(node),
        admits_caller: node.admits(caller.id),
        has_spare_copies: node.settings().copies.number() != Some(1),
    });
    let core_state = core_state
        .await
        .map_err(|stopped| errors::unable(&stopped))?;
    if !core_state.admits_caller && !greeting.credential.is_valid(caller.id, network.key) {
        return Err(errors::other_secret());
    }

    // The same secret may have founded two networks. If the caller proves that its own is the older
    // one, report that network to whoever watches `older_network`.
    if let Credential::Member(caller_presence) = &greeting.credential
        && caller_presence.claim.key_id() == caller.id
        && caller_presence.is_older_than(network)
    {
        context
            .older_network
            .send_replace(Some(caller_presence.network));
    }

    let health = if greeting.wants_health {
        Some(Health {
            has_majority: reaches_majority(&context).await,
            has_spare_copies: core_state.has_spare_copies,
        })
    } else {
        None
    };
    let presence = core_state.presence.ok_or_else(errors::open_network)?;
    let standing = Standing::Member(Box::new(presence), health);
    respond(&greeting, &standing, &credentials.key)
}

/// What the answer to a greeting needs from the protocol core.
struct CoreState {
    /// This node as a member; `None` in an open network.
    presence: Option<Presence>,
    admits_caller: bool,
    has_spare_copies: bool,
}

/// Returns whether a majority of the voters answers within [`TIMEOUT`].
async fn reaches_majority(context: &PeerContext) -> bool {
    let barrier = context.driver.barrier(Barrier::Quorum);
    matches!(timeout(TIMEOUT, barrier).await, Ok(Ok(_)))
}

/// Answers a greeting at a node that has the `secret`, but serves no network. `standing` supplies
/// the answer, or `None` if the caller should retry later.
pub async fn on_greeting_while_waiting(
    request: &HttpRequest,
    body: Payload,
    cluster: &str,
    secret: &NetworkSecret,
    standing: impl FnOnce() -> Option<Standing>,
) -> Result<HttpResponse, Problem> {
    let caller = caller_of(request).ok_or_else(errors::no_node)?;
    let json = read_small_body(body).await?;
    let envelope = decode_greeting(&json).map_err(|error| errors::no_message(&error))?;

    check_version(envelope.version)
        .map_err(|error| errors::refused(&Refusal::Incompatible(error)))?;
    if envelope.cluster != cluster {
        return Err(errors::refused(&Refusal::OtherCluster {
            ours: cluster.to_owned(),
            theirs: envelope.cluster,
        }));
    }
    let greeting = envelope.body;
    if !greeting.credential.is_valid(caller, secret.network_key()) {
        return Err(errors::other_secret());
    }

    let Some(standing) = standing() else {
        return Err(errors::busy("this node has data that it cannot read yet"));
    };
    respond(&greeting, &standing, secret.key())
}

/// Receives a body of at most [`bodies::SMALL`] bytes within [`TIMEOUT`].
#[expect(
    clippy::disallowed_methods,
    reason = "it counts as part of a waiting connection"
)]
async fn read_small_body(body: Payload) -> Result<Bytes, Problem> {
    timeout(TIMEOUT, body.to_bytes_limited(bodies::SMALL))
        .await
        .map_err(|_| errors::stalled())?
        .map_err(|_| errors::message_too_large(bodies::SMALL))?
        .map_err(|error| errors::no_message(&error))
}

/// Decodes a greeting. This function is not generic, so only this crate compiles serde's code.
fn decode_greeting(json: &[u8]) -> Result<Envelope<Greeting>, serde_json::Error> {
    serde_json::from_slice(json)
}

/// Returns the response to `greeting`: this node's `standing`, signed with `key`.
fn respond(
    greeting: &Greeting,
    standing: &Standing,
    key: &SecretKey,
) -> Result<HttpResponse, Problem> {
    let signed = SignedStanding::new(standing, greeting.nonce, key).map_err(Problem::internal)?;
    Ok(HttpResponse::Ok().json(signed))
}
