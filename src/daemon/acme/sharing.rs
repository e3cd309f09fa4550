//! Lets the nodes of one owner share a certificate, so that one order serves them all.
//!
//! 1. A node whose certificate is missing or due first asks the others for a newer one.
//! 2. If there is none, the *home* of the name orders it: the first by rendezvous hashing among the
//!    nodes that answer, serve that name, and do not pause after a failure. The others wait.
//! 3. The authority may connect to any of them, so the home gives all of them the challenge first.
//! 4. Keys travel only between the nodes of one owner in a closed network, and never in a record.

use std::time::Duration;

use actix_web::HttpResponse;
use actix_web::web::Payload;
use awc::http::{Method, StatusCode};
use futures_util::future::join_all;
use gossip_cdn_protocol::calls::Target;
use gossip_cdn_runtime::owner_calls::{OwnerCall, read_question};
use gossip_cdn_server::problem::Problem;
use gossip_cdn_service::Service;
use gossip_cdn_service::jobs::rank;
use tokio::time::timeout;

use super::certificates::{Answer, Certificates, Question};

/// The largest answer, in bytes.
const MAX_MESSAGE: usize = 64 << 10;
const TIMEOUT: Duration = Duration::from_secs(3);

/// The answer of another node about a name.
pub(super) struct PeerAnswer {
    pub(super) answer: Answer,
    /// Whether that node ranks before this one as the home of the name.
    pub(super) ranks_higher: bool,
}

/// Sends a question to all other live nodes of the owner, and returns the answers that arrive in
/// time. A node of an open network asks nobody.
pub(super) async fn ask_all(service: &Service, question: &Question) -> Vec<PeerAnswer> {
    if !service.settings.is_locked {
        return Vec::new();
    }
    let others = service.own_nodes(None).await.unwrap_or_default();
    let calls = others
        .iter()
        .map(|target| timeout(TIMEOUT, ask(service, target, question)));

    let mut answers = Vec::new();
    for result in join_all(calls).await {
        if let Ok(Some(answer)) = result {
            answers.push(answer);
        }
    }
    answers
}

/// Asks the node `target` about its certificate for a name. Returns `None` if the call fails, or if
/// that node is not trusted with this node's secrets.
async fn ask(service: &Service, target: &Target, question: &Question) -> Option<PeerAnswer> {
    let me = service.id();
    let request = service
        .peers
        .request(Method::POST, me, target, OwnerCall::Certificates);
    let mut response = request.send_json(question).await.ok()?;

    // A node that still has the old network secret must get the question, so that it can answer the
    // authority's challenge. But its answer is not trusted.
    let peer = target.id?;
    if !service.shares_secrets(peer).await.ok()? {
        return None;
    }

    Some(PeerAnswer {
        answer: response.json().limit(MAX_MESSAGE).await.ok()?,
        // The node of the highest rank is the first to order the certificate.
        ranks_higher: rank(&question.name, peer) > rank(&question.name, me),
    })
}

/// Answers an [`OwnerCall::Certificates`] of a node that has been admitted. `certificates` is
/// `None` if this node does not use ACME.
pub(crate) async fn answer(
    body: Payload,
    certificates: Option<&Certificates>,
) -> Result<HttpResponse, Problem> {
    let question = read_question(body).await?;
    match certificates.and_then(|certificates| certificates.answer(&question)) {
        Some(answer) => Ok(HttpResponse::Ok().json(answer)),
        None => Err(Problem::new(
            StatusCode::NOT_FOUND,
            "no-certificate",
            "This node gets no certificate for that name from that authority.",
        )),
    }
}
