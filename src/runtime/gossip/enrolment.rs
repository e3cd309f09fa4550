//! The member's side of [`crate::enrolment`]: verifies that a new node has the root key, and invites it.

use std::net::IpAddr;
use std::time::Duration;

use actix_web::web::{Data, Payload};
use actix_web::{HttpRequest, HttpResponse};
use gossip_cdn_platform::clock;
use gossip_cdn_protocol::model::admission::{Entrance, MAX_ENTRANCES, NodeCredentials};
use gossip_cdn_protocol::{Member, NodeId, WallTime};
use gossip_cdn_server::pool::subnet_of;
use gossip_cdn_server::problem::Problem;
use gossip_cdn_server::request::AUDIT;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::{PeerContext, caller, errors, malformed, ours, read, with_head};
use crate::enrolment::pake::{KeyExchange, PublicShare};
use crate::enrolment::{Challenge, Outcome};
use crate::peers::own_key;

/// How long an invitation is valid, in milliseconds. A guess: the new node only has to open its data folder.
const VALIDITY: u64 = 10 * 60 * 1000;
/// How long an attempt counts against the limits, unless it succeeds.
const WINDOW: Duration = Duration::from_secs(60);
/// The limit of attempts for one IPv4 address or one IPv6 /64 network.
const MAX_PER_ADDRESS: usize = 5;
/// The limit of attempts for all addresses together.
const MAX_ATTEMPTS: usize = 100;

/// The attempts of the last [`WINDOW`] that have not succeeded; at most [`MAX_ATTEMPTS`].
#[derive(Default)]
pub(super) struct Attempts(Mutex<Vec<Attempt>>);

struct Attempt {
    joiner: NodeId,
    from: Option<IpAddr>,
    began: Instant,
    /// The proof that the new node must send; `None` after it has sent one.
    expected: Option<blake3::Hash>,
}

impl Attempts {
    /// Records an attempt, unless a limit is reached.
    fn begin(&self, joiner: NodeId, from: Option<IpAddr>, expected: blake3::Hash) -> bool {
        let from = from.map(subnet_of);
        let mut attempts = self.0.lock();
        attempts.retain(|attempt| attempt.began.elapsed() < WINDOW);
        let is_allowed = attempts.len() < MAX_ATTEMPTS && attempts.iter().filter(|attempt| attempt.from == from).count() < MAX_PER_ADDRESS;
        attempts.extend(is_allowed.then(|| Attempt { joiner, from, began: Instant::now(), expected: Some(expected) }));
        is_allowed
    }

    /// Whether the proof is right for the node's latest attempt; `None` if no attempt is waiting for a proof. Each
    /// attempt allows one proof.
    fn finish(&self, joiner: NodeId, proof: Option<[u8; 32]>) -> Option<bool> {
        let mut attempts = self.0.lock();
        let index = attempts.iter().rposition(|attempt| attempt.joiner == joiner)?;
        let is_right = Some(attempts[index].expected.take()?) == proof.map(blake3::Hash::from_bytes);
        if is_right {
            attempts.remove(index);
        }
        Some(is_right)
    }
}

/// Responds to a new node's share with a [`Challenge`].
pub(super) async fn on_begin(request: HttpRequest, body: Payload, context: Data<PeerContext>) -> Result<HttpResponse, Problem> {
    let (joiner, theirs): (NodeId, PublicShare) = receive(&request, body, &context).await?;
    let password = context.password.as_ref().ok_or_else(errors::no_root_key)?;
    let own = own_key(&context.store).public().ok_or_else(|| Problem::internal("the node's key is invalid"))?;
    let (member, from) = (NodeId::from_public_key(&own.0), request.peer_addr().map(|address| address.ip()));
    let exchange = KeyExchange::new(password, joiner, clock::entropy().map_err(Problem::internal)?);
    let share = exchange.share;
    let proofs = exchange.finish_as_member(member, theirs).ok_or_else(|| malformed(request.head(), &context, &"the share is invalid"))?;
    if !context.attempts.begin(joiner, from, proofs.of_joiner) {
        return Err(errors::too_many_attempts());
    }
    // An attacker need not send the second request, so this may be the only trace of a guess.
    tracing::info!(target: AUDIT, client = from.map(tracing::field::display), "a node is trying to join with the root key");
    Ok(HttpResponse::Ok().json(Challenge { member, share, proof: proofs.of_member.into() }))
}

/// Responds to a new node's proof with an [`Outcome`]. A node that has rejected the challenge sends no proof.
pub(super) async fn on_proof(request: HttpRequest, body: Payload, context: Data<PeerContext>) -> Result<HttpResponse, Problem> {
    let (joiner, proof) = receive(&request, body, &context).await?;
    let from = request.peer_addr().map(|address| tracing::field::display(address.ip()));
    let is_right = context.attempts.finish(joiner, proof).ok_or_else(|| errors::busy("this node has sent no challenge to the caller"))?;
    if !is_right {
        tracing::warn!(target: AUDIT, client = from, "refused a node that tried to join with a wrong root key");
        return Err(errors::wrong_root_key());
    }
    let credentials = context.store.identity().node_credentials.ok_or_else(errors::no_root_key)?;
    let members = context.driver.members().await.map_err(|stopped| errors::unable(&stopped))?;
    let members: Vec<Member> = members.into_iter().map(|view| view.member).collect();
    let (Some(key), Some(me)) = (credentials.owner_key(), members.first()) else {
        return Ok(HttpResponse::Ok().json(Outcome::Referral(key_holders(&credentials, &members))));
    };
    let (seed, until) = (clock::entropy().map_err(Problem::internal)?, WallTime(context.driver.now().0 + VALIDITY));
    let invitation = key.invite(seed, until, 1, vec![Entrance::new(me.id, me.address.clone())]);
    tracing::info!(target: AUDIT, client = from, "invited a node that has the root key");
    Ok(HttpResponse::Ok().json(Outcome::Invitation(invitation.to_string())))
}

/// Reads a request. Also returns the fingerprint of the caller's TLS key.
async fn receive<T: DeserializeOwned>(request: &HttpRequest, body: Payload, context: &PeerContext) -> Result<(NodeId, T), Problem> {
    let (caller, head) = (caller(request, context)?, request.head());
    let (json, _) = read(head, caller, body, context).await?;
    ours(head, context, caller, with_head(&json, serde_json::from_slice(&json))).map(|envelope| (envelope.sender, envelope.body))
}

/// The addresses of the live members that have the key of this node's owner.
fn key_holders(credentials: &NodeCredentials, members: &[Member]) -> Vec<String> {
    // Only a node with the owner key has an admission whose `uses` is 0.
    let has_key = |member: &&Member| member.proof.as_ref().is_some_and(|proof| proof.admission.terms.uses == 0);
    let own = members.iter().filter(|member| member.state.is_live() && member.owner() == credentials.admission.owner());
    own.filter(has_key).take(MAX_ENTRANCES).map(|member| member.address.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROOF: [u8; 32] = [7; 32];

    fn joiner() -> NodeId {
        NodeId::from_public_key(&[1; 32])
    }

    #[tokio::test(start_paused = true)]
    async fn attempts_that_do_not_succeed_are_limited_for_each_address_and_in_total() {
        let attempts = Attempts::default();
        let begin = |from: &str| attempts.begin(joiner(), from.parse().ok(), PROOF.into());
        assert!((0..200).all(|_| begin("10.0.0.1") && attempts.finish(joiner(), Some(PROOF)) == Some(true)));
        assert_eq!((0..200).filter(|_| begin("10.0.0.1")).count(), MAX_PER_ADDRESS);
        assert_eq!((0..200).filter(|host| begin(&format!("2001:db8::{host}"))).count(), MAX_PER_ADDRESS);
        assert_eq!((0..200).filter(|host| begin(&format!("10.0.1.{host}"))).count(), MAX_ATTEMPTS - 2 * MAX_PER_ADDRESS);
        tokio::time::advance(WINDOW).await;
        assert!(begin("10.0.0.1"));
    }

    #[test]
    fn an_attempt_allows_one_proof_from_the_node_that_began_it() {
        for (proof, is_right) in [(Some(PROOF), true), (Some([8; 32]), false), (None, false)] {
            let attempts = Attempts::default();
            assert!(attempts.begin(joiner(), None, PROOF.into()));
            assert_eq!(attempts.finish(NodeId::from_public_key(&[2; 32]), Some(PROOF)), None);
            assert_eq!(attempts.finish(joiner(), proof), Some(is_right));
            assert_eq!(attempts.finish(joiner(), Some(PROOF)), None);
        }
    }
}
