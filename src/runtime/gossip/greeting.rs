//! Answers a [greeting](crate::greeting), at a member and at a node that has no network to serve.

use std::time::Duration;

use actix_web::web::{Data, Payload};
use actix_web::{HttpRequest, HttpResponse};
use gossip_cdn_protocol::io::{Barrier, Refusal};
use gossip_cdn_protocol::model::admission::NetworkSecret;
use gossip_cdn_protocol::model::signing::SecretKey;
use gossip_cdn_protocol::wire::{Envelope, check_version};
use gossip_cdn_server::problem::Problem;
use tokio::time::timeout;

use super::{PeerContext, bodies, caller, caller_of, errors, ours, read, with_head};
use crate::greeting::{Credential, Greeting, Health, Presence, SignedStanding, Standing};

/// How long a barrier may take, and the body of a greeting. The caller waits a little longer.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Answers at a running node.
pub(super) async fn on_greeting(
    request: HttpRequest,
    body: Payload,
    context: Data<PeerContext>,
) -> Result<HttpResponse, Problem> {
    let caller = caller(&request, &context)?;
    let head = request.head();
    let (json, _) = read(head, caller, body, &context).await?;
    let Envelope {
        sender,
        body: greeting,
        ..
    }: Envelope<Greeting> = ours(
        head,
        &context,
        caller,
        with_head(&json, decode_greeting(&json)),
    )?;
    let credentials = context
        .store
        .identity()
        .credentials()
        .ok_or_else(errors::open_network)?;
    let network = credentials.node.network;
    let seen = context.driver.look(move |node, _| {
        (
            Presence::of(node),
            node.admits(sender),
            node.settings().copies.number() != Some(1),
        )
    });
    let (presence, is_member, has_spare_copies) =
        seen.await.map_err(|stopped| errors::unable(&stopped))?;
    if !is_member && !greeting.credential.holds(sender, network.key) {
        return Err(errors::other_secret());
    }
    if let Credential::Member(theirs) = &greeting.credential
        && theirs.claim.key_id() == sender
        && theirs.is_older_than(network)
    {
        context.older_network.send_replace(Some(theirs.network));
    }
    let mut health = None;
    if greeting.wants_health {
        let has_majority = matches!(
            timeout(TIMEOUT, context.driver.barrier(Barrier::Quorum)).await,
            Ok(Ok(_))
        );
        health = Some(Health {
            has_majority,
            has_spare_copies,
        });
    }
    respond(
        &greeting,
        &Standing::Member(Box::new(presence.ok_or_else(errors::open_network)?), health),
        &credentials.key,
    )
}

/// Answers at a node of that cluster that has the secret, but serves no network.
pub async fn on_greeting_while_waiting(
    request: &HttpRequest,
    body: Payload,
    cluster: &str,
    secret: &NetworkSecret,
    standing: impl FnOnce() -> Option<Standing>,
) -> Result<HttpResponse, Problem> {
    let caller = caller_of(request).ok_or_else(errors::no_node)?;
    let json = timeout(TIMEOUT, body.to_bytes_limited(bodies::SMALL))
        .await
        .map_err(|_| errors::stalled())?;
    let json = json
        .map_err(|_| errors::message_too_large(bodies::SMALL))?
        .map_err(|error| errors::no_message(&error))?;
    let envelope = decode_greeting(&json).map_err(|error| errors::no_message(&error))?;
    check_version(envelope.version)
        .map_err(|error| errors::refused(&Refusal::Incompatible(error)))?;
    if envelope.cluster != cluster {
        return Err(errors::refused(&Refusal::OtherCluster {
            ours: cluster.to_owned(),
            theirs: envelope.cluster,
        }));
    }
    if !envelope.body.credential.holds(caller, secret.network_key()) {
        return Err(errors::other_secret());
    }
    let standing =
        standing().ok_or_else(|| errors::busy("this node has data that it cannot read yet"))?;
    respond(&envelope.body, &standing, secret.key())
}

/// Decodes a greeting. This function is not generic, so only this crate compiles serde's code.
fn decode_greeting(json: &[u8]) -> Result<Envelope<Greeting>, serde_json::Error> {
    serde_json::from_slice(json)
}

fn respond(
    greeting: &Greeting,
    standing: &Standing,
    key: &SecretKey,
) -> Result<HttpResponse, Problem> {
    Ok(HttpResponse::Ok()
        .json(SignedStanding::new(standing, greeting.nonce, key).map_err(Problem::internal)?))
}
