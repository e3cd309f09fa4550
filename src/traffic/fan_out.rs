//! Asks all nodes of the owner the same question.

use std::time::Duration;

use actix_web::http::Method;
use futures_util::future::{join, join_all};
use gossip_cdn_protocol::NodeId;
use gossip_cdn_protocol::calls::Target;
use gossip_cdn_runtime::owner_calls::OwnerCall;
use gossip_cdn_service::{Error, Service};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

/// How long a node may take.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The largest answer, in bytes: a full tail of the longest lines fits.
const MAX_ANSWER: usize = 32 << 20;

/// Each node of the owner is in exactly one of these lists.
pub(crate) struct Answers<T> {
    pub(crate) received: Vec<(NodeId, T)>,
    /// Base URLs.
    pub(crate) missing: Vec<String>,
}

/// `own` is this node's answer. Nodes that are known to be down are not waited for.
pub(crate) async fn ask_all<T: DeserializeOwned>(
    service: &Service,
    call: OwnerCall,
    question: &impl Serialize,
    own: impl Future<Output = Option<T>>,
) -> Result<Answers<T>, Error> {
    let ask = async |target: &Target| {
        let response = service
            .peers
            .request(Method::POST, service.id(), target, call)
            .timeout(TIMEOUT)
            .send_json(question)
            .await;
        response
            .ok()
            .filter(|response| response.status().is_success())?
            .json()
            .limit(MAX_ANSWER)
            .await
            .ok()
    };
    let others = service
        .own_members()
        .await?
        .into_iter()
        .map(async |(id, state, target)| {
            let answer = if state.is_live() {
                timeout(TIMEOUT, ask(&target)).await.ok().flatten()
            } else {
                None
            };
            (id, target.address, answer)
        });
    let (own, others) = join(timeout(TIMEOUT, own), join_all(others)).await;
    let mut answers = Answers {
        received: Vec::new(),
        missing: Vec::new(),
    };
    for (id, address, answer) in others.into_iter().chain([(
        service.id(),
        service.settings.address.clone(),
        own.ok().flatten(),
    )]) {
        match answer {
            Some(answer) => answers.received.push((id, answer)),
            None => answers.missing.push(address),
        }
    }
    Ok(answers)
}
