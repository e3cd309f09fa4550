//! Asks all nodes of the owner the same question.

use std::time::Duration;

use actix_web::http::Method;
use futures_util::FutureExt as _;
use futures_util::future::{join, join_all};
use gossip_cdn_protocol::NodeId;
use gossip_cdn_protocol::calls::Target;
use gossip_cdn_runtime::owner_calls::OwnerCall;
use gossip_cdn_service::{Error, Service};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

/// How long a node may take to answer.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The largest answer, in bytes: a full tail of the longest lines fits.
const MAX_ANSWER: usize = 32 << 20;

/// The answers of the owner's nodes. Each node is in exactly one of the two lists.
pub(crate) struct Answers<T> {
    pub(crate) received: Vec<(NodeId, T)>,
    /// The base URLs of the nodes that have not answered.
    pub(crate) missing: Vec<String>,
}

impl<T> Answers<T> {
    fn add(&mut self, node: NodeId, address: String, answer: Option<T>) {
        match answer {
            Some(answer) => self.received.push((node, answer)),
            None => self.missing.push(address),
        }
    }
}

/// Sends `question` to all other nodes of the owner, and computes `local_answer` meanwhile. A node
/// counts as missing if it fails or takes too long, and immediately if it is known to be down.
pub(crate) async fn ask_all<T: DeserializeOwned>(
    service: &Service,
    call: OwnerCall,
    question: &impl Serialize,
    local_answer: impl Future<Output = Option<T>>,
) -> Result<Answers<T>, Error> {
    let peers = service.own_members().await?;
    let ask_peers = peers.into_iter().map(async |(id, state, target)| {
        let answer = if state.is_live() {
            with_timeout(ask_peer(service, &target, call, question)).await
        } else {
            None
        };
        (id, target.address, answer)
    });
    let (local_answer, peer_answers) = join(with_timeout(local_answer), join_all(ask_peers)).await;

    let mut answers = Answers {
        received: Vec::new(),
        missing: Vec::new(),
    };
    for (id, address, answer) in peer_answers {
        answers.add(id, address, answer);
    }
    answers.add(service.id(), service.settings.address.clone(), local_answer);
    Ok(answers)
}

/// Sends `question` to one node. Returns `None` if the call fails in any way.
async fn ask_peer<T: DeserializeOwned>(
    service: &Service,
    target: &Target,
    call: OwnerCall,
    question: &impl Serialize,
) -> Option<T> {
    let request = service
        .peers
        .request(Method::POST, service.id(), target, call)
        .timeout(TIMEOUT);
    let mut response = request.send_json(question).await.ok()?;
    if !response.status().is_success() {
        return None;
    }
    response.json().limit(MAX_ANSWER).await.ok()
}

/// Returns the result of `answer`, or `None` if it takes longer than [`TIMEOUT`].
fn with_timeout<T>(answer: impl Future<Output = Option<T>>) -> impl Future<Output = Option<T>> {
    timeout(TIMEOUT, answer).map(|result| result.ok().flatten())
}
