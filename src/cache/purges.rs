//! Spreads purges among the nodes of an owner. [`gossip_cdn_protocol::model::owner::purge`] has the
//! rules.
//!
//! 1. The node that gets a purge pushes its list to all others, and reports those that do not
//!    confirm it.
//! 2. Every second, a node with an origin pulls the lists that it lacks from one other node
//!    (anti-entropy).
//! 3. A node that starts pulls from all others before it serves an entry.

mod log;

use std::sync::Arc;
use std::time::Duration;

use actix_web::HttpResponse;
use actix_web::http::{Method, StatusCode};
use actix_web::web::Payload;
use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt as _, stream};
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::NodeId;
use gossip_cdn_protocol::calls::Target;
use gossip_cdn_protocol::model::owner::purge::{PurgeList, PurgeMessage, PurgeTarget, Purges};
use gossip_cdn_runtime::owner_calls::OwnerCall;
use gossip_cdn_schema::cache::PurgeResponse;
use gossip_cdn_server::problem::Problem;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

pub(crate) use self::log::PurgeLog;
use crate::Worker;

/// The largest message, in bytes. All lists fit.
const MAX_MESSAGE: usize = 4 << 20;
/// How long an exchange may take.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The time between two rounds of anti-entropy.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// The most nodes that are called at once.
const MAX_CONCURRENT_CALLS: usize = 64;

impl Worker {
    /// Purges the targets at all nodes of the owner, and reports which nodes have confirmed that.
    /// Accepts at most [`gossip_cdn_protocol::model::owner::purge::WINDOW`] targets.
    pub fn purge(&self, targets: Vec<PurgeTarget>) -> LocalBoxFuture<'_, PurgeResponse> {
        Box::pin(self.purge_unboxed(targets))
    }

    /// Purges `targets` on this node, pushes the purges to the owner's other live nodes, and
    /// reports which nodes have confirmed them.
    async fn purge_unboxed(&self, targets: Vec<PurgeTarget>) -> PurgeResponse {
        let (stamp, is_saved) = self.purge_locally(targets).await;

        let members = self.service.own_members().await.unwrap_or_default();
        let mut results: Vec<(String, bool)> = stream::iter(members)
            .map(|(_, state, target)| async move {
                let is_confirmed = state.is_live() && self.push_purges(&target, stamp).await;
                (target.address, is_confirmed)
            })
            .buffer_unordered(MAX_CONCURRENT_CALLS)
            .collect()
            .await;
        results.push((self.service.settings.address.clone(), is_saved));

        let mut response = PurgeResponse {
            confirmed: 0,
            unconfirmed: Vec::new(),
        };
        for (address, is_confirmed) in results {
            if is_confirmed {
                response.confirmed += 1;
            } else {
                response.unconfirmed.push(address);
            }
        }
        response
    }

    /// Appends purges to this node's own list. Returns the stamp (the position in that list's
    /// order) of the last one, and whether they are durable.
    async fn purge_locally(&self, targets: Vec<PurgeTarget>) -> (u64, bool) {
        let me = self.id();
        let now_micros = self.service.now().0 * 1000;
        let (stamp_sender, stamp_receiver) = oneshot::channel();
        let is_saved = self
            .merge(move |purges| {
                let list = purges.next(me, now_micros, &targets);
                stamp_sender.send(list.last()).ok();
                vec![(me, list)]
            })
            .await;
        // If the merge has not run, no node can confirm this stamp.
        let stamp = stamp_receiver.await.unwrap_or(u64::MAX);
        (stamp, is_saved)
    }

    /// Keeps pulling the purges of other nodes, once this node has an origin. Never returns.
    pub async fn follow_purges(&self) {
        let mut is_in_use = self.cache.is_in_use.subscribe();
        is_in_use.wait_for(|is_in_use| *is_in_use).await.ok();

        // Merging nothing writes the log. Entries record the number of the latest purge, so this
        // run's numbering must be durable before one is stored.
        self.merge(|_| Vec::new()).await;

        // Catch up with all other nodes before any entry is served.
        let members = self.service.own_members().await.unwrap_or_default();
        stream::iter(members)
            .for_each_concurrent(MAX_CONCURRENT_CALLS, async |(_, _, target)| {
                self.pull_purges(&target).await;
            })
            .await;
        self.cache.purges.is_reconciled.send_replace(true);

        // From then on, pull from each live node in turn.
        for round in 0..=usize::MAX {
            sleep(ROUND_INTERVAL).await;
            let live_nodes = self.service.own_nodes(None).await.unwrap_or_default();
            if !live_nodes.is_empty() {
                self.pull_purges(&live_nodes[round % live_nodes.len()])
                    .await;
            }
        }
    }

    /// Fetches the purges that another node has and this one lacks. Returns whether that node has
    /// answered.
    pub(crate) async fn pull_purges(&self, other: &Target) -> bool {
        let only_stamps = self.cache.purges.read().message(|_, _| false);
        self.exchange_purges(other, &only_stamps).await.is_some()
    }

    /// Sends this node's own purges to another node. Returns whether that node confirms the purge
    /// with `stamp`.
    async fn push_purges(&self, other: &Target, stamp: u64) -> bool {
        let me = self.id();
        let message = self.cache.purges.read().message(|author, _| author == me);
        let Some(answer) = self.exchange_purges(other, &message).await else {
            return false;
        };
        self.cache
            .purges
            .read()
            .is_confirmed(&answer.stamps, me, stamp)
    }

    /// Sends a message to another node, and merges the lists in its answer. Returns the answer
    /// without those lists, or `None` if the node does not answer in time.
    async fn exchange_purges(
        &self,
        other: &Target,
        message: &PurgeMessage,
    ) -> Option<PurgeMessage> {
        let exchange = async {
            let peers = &self.service.peers;
            let request = peers.request(Method::POST, self.id(), other, OwnerCall::Purges);
            let mut response = request.send_json(message).await.ok()?;
            response
                .json::<PurgeMessage>()
                .limit(MAX_MESSAGE)
                .await
                .ok()
        };
        let mut answer = timeout(TIMEOUT, exchange).await.ok()??;
        self.merge_message(&mut answer).await;
        Some(answer)
    }

    /// Handles an [`OwnerCall::Purges`] from an authenticated node: merges the caller's lists, and
    /// answers with the lists that the caller lacks.
    pub async fn on_purges(&self, body: Payload) -> Result<HttpResponse, Problem> {
        let Some(mut message) = read_message(body).await else {
            return Err(Problem::new(
                StatusCode::BAD_REQUEST,
                "malformed",
                "The body is not a list of purges.",
            ));
        };
        if !self.merge_message(&mut message).await {
            return Err(Problem::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "store",
                "This node cannot save the purges.",
            ));
        }
        let answer = self.cache.purges.read().answer(&message.stamps);
        Ok(HttpResponse::Ok().json(answer))
    }

    /// Takes the lists of purges out of a message, and merges them into this node's. Returns false
    /// if they cannot be saved.
    async fn merge_message(&self, message: &mut PurgeMessage) -> bool {
        let lists = std::mem::take(&mut message.lists);
        if lists.is_empty() {
            return true;
        }
        self.merge(|_| lists.into_iter().collect()).await
    }

    /// Runs [`PurgeLog::merge`] on a blocking thread. Returns whether the purges are durable.
    async fn merge(
        &self,
        make_lists: impl FnOnce(&Purges) -> Vec<(NodeId, PurgeList)> + Send + 'static,
    ) -> bool {
        let cache = Arc::clone(&self.cache);
        let me = self.id();
        let result = spawn_blocking(move || cache.purges.merge(me, make_lists)).await;
        matches!(result, Ok(Ok(())))
    }
}

/// Reads a message from the body of a request. Returns `None` if the body is too slow, too large or
/// malformed.
async fn read_message(body: Payload) -> Option<PurgeMessage> {
    #[expect(
        clippy::disallowed_methods,
        reason = "the caller is a node of this owner"
    )]
    let reading = body.to_bytes_limited(MAX_MESSAGE);
    let Ok(Ok(Ok(json))) = timeout(TIMEOUT, reading).await else {
        return None;
    };
    serde_json::from_slice(&json).ok()
}
