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

/// Asks all other live nodes of the owner. Each answer comes with whether its node ranks before
/// this one for the name.
pub(super) async fn ask_all(service: &Service, question: &Question) -> Vec<(Answer, bool)> {
    let me = service.id();
    let ask = async |target: Target| {
        let mut response = service
            .peers
            .request(Method::POST, me, &target, OwnerCall::Certificates)
            .send_json(question)
            .await
            .ok()?;
        // A node that still has the old network secret answers the authority's check, but is not
        // believed.
        service
            .shares_secrets(target.id?)
            .await
            .ok()?
            .then_some(())?;
        Some((
            response.json::<Answer>().limit(MAX_MESSAGE).await.ok()?,
            rank(&question.name, target.id?) > rank(&question.name, me),
        ))
    };
    let others = if service.settings.is_locked {
        service.own_nodes(None).await.unwrap_or_default()
    } else {
        Vec::new()
    };
    join_all(
        others
            .into_iter()
            .map(|target| timeout(TIMEOUT, ask(target))),
    )
    .await
    .into_iter()
    .flatten()
    .flatten()
    .collect()
}

/// Answers an [`OwnerCall::Certificates`] of a node that has been admitted.
pub(crate) async fn answer(
    body: Payload,
    certificates: Option<&Certificates>,
) -> Result<HttpResponse, Problem> {
    let question = read_question(body).await?;
    let answer = certificates.and_then(|certificates| certificates.answer(&question));
    let unknown = || {
        Problem::new(
            StatusCode::NOT_FOUND,
            "no-certificate",
            "This node gets no certificate for that name from that authority.",
        )
    };
    answer
        .map(|answer| HttpResponse::Ok().json(answer))
        .ok_or_else(unknown)
}
