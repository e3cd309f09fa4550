//! Spreads purges among the nodes of an owner. [`gossip_cdn_protocol::model::purge`] has the rules.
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
use futures_util::{StreamExt as _, stream};
use gossip_cdn_protocol::calls::Target;
use gossip_cdn_protocol::model::purge::{PurgeList, PurgeMessage, PurgeTarget, Purges};
use gossip_cdn_protocol::{MemberState, NodeId};
use gossip_cdn_runtime::owner_calls::OwnerCall;
use gossip_cdn_schema::cache::PurgeResponse;
use gossip_cdn_server::problem::Problem;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

pub(crate) use self::log::PurgeLog;
use crate::Worker;

/// The largest message, in bytes. All lists fit.
const MAX_MESSAGE: usize = 4 << 20;
/// How long an exchange may take.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The time between two rounds of anti-entropy.
const ROUND: Duration = Duration::from_secs(1);
/// So many nodes are called at once.
const AT_ONCE: usize = 64;

impl Worker {
    /// Purges at all nodes of the owner. It takes at most
    /// [`gossip_cdn_protocol::model::purge::WINDOW`] targets.
    pub async fn purge(&self, targets: Vec<PurgeTarget>) -> PurgeResponse {
        let me = self.id();
        let now = self.service.now().0 * 1000;
        let (sender, stamp) = oneshot::channel();
        let saving = self.take(move |purges| {
            let list = purges.next(me, now, &targets);
            sender.send(list.last()).ok();
            vec![(me, list)]
        });
        let is_saved = saving.await;
        let stamp = stamp.await.unwrap_or(u64::MAX);
        let push = |(_, state, target): (NodeId, MemberState, Target)| async move {
            let answer = if state.is_live() {
                self.exchange_purges(&target, true).await
            } else {
                None
            };
            (
                answer.is_some_and(|answer| {
                    self.cache
                        .purges
                        .read()
                        .is_confirmed(&answer.stamps, me, stamp)
                }),
                target.address,
            )
        };
        let others = stream::iter(self.service.own_members().await.unwrap_or_default())
            .map(push)
            .buffer_unordered(AT_ONCE);
        let all: Vec<_> = others
            .chain(stream::iter([(
                is_saved,
                self.service.settings.address.clone(),
            )]))
            .collect()
            .await;
        let confirmed = all.iter().filter(|(is_confirmed, _)| *is_confirmed).count();
        PurgeResponse {
            confirmed,
            unconfirmed: all
                .into_iter()
                .filter(|(is_confirmed, _)| !is_confirmed)
                .map(|(_, address)| address)
                .collect(),
        }
    }

    /// Learns the purges of other nodes, from the time that this node has an origin. Never returns.
    pub async fn follow_purges(&self) {
        self.cache
            .is_in_use
            .subscribe()
            .wait_for(|is_in_use| *is_in_use)
            .await
            .ok();
        // The numbers of this run must be on the disk before an entry gets one.
        self.take(|_| Vec::new()).await;
        let members = stream::iter(self.service.own_members().await.unwrap_or_default());
        members
            .for_each_concurrent(AT_ONCE, async |(.., target)| {
                drop(self.exchange_purges(&target, false).await)
            })
            .await;
        self.cache.purges.is_reconciled.send_replace(true);
        for round in 0.. {
            sleep(ROUND).await;
            let live = self.service.own_nodes(None).await.unwrap_or_default();
            if let Some(target) = live.get(round % live.len().max(1)) {
                self.exchange_purges(target, false).await;
            }
        }
    }

    /// Takes in the lists that another node has and this one lacks, and perhaps pushes this node's
    /// own. Returns the other node's stamps; `None` if it does not answer.
    pub(crate) async fn exchange_purges(
        &self,
        other: &Target,
        pushes: bool,
    ) -> Option<PurgeMessage> {
        let me = self.id();
        let message = self
            .cache
            .purges
            .read()
            .message(|author, _| pushes && author == me);
        let exchange = async {
            let mut response = self
                .service
                .peers
                .request(Method::POST, me, other, OwnerCall::Purges)
                .send_json(&message)
                .await
                .ok()?;
            response
                .json::<PurgeMessage>()
                .limit(MAX_MESSAGE)
                .await
                .ok()
        };
        let mut answer = timeout(TIMEOUT, exchange).await.ok()??;
        self.take_lists(&mut answer).await;
        Some(answer)
    }

    /// Answers an [`OwnerCall::Purges`] of a node that has been admitted.
    pub async fn on_purges(&self, body: Payload) -> Result<HttpResponse, Problem> {
        let json = timeout(TIMEOUT, body.to_bytes_limited(MAX_MESSAGE))
            .await
            .ok()
            .and_then(|read| read.ok()?.ok());
        let message = json.and_then(|json| serde_json::from_slice::<PurgeMessage>(&json).ok());
        let mut message = message.ok_or_else(|| {
            Problem::new(
                StatusCode::BAD_REQUEST,
                "malformed",
                "The body is not a list of purges.",
            )
        })?;
        if !self.take_lists(&mut message).await {
            return Err(Problem::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "store",
                "This node cannot save the purges.",
            ));
        }
        Ok(HttpResponse::Ok().json(self.cache.purges.read().answer(&message.stamps)))
    }

    async fn take_lists(&self, message: &mut PurgeMessage) -> bool {
        let lists = std::mem::take(&mut message.lists);
        lists.is_empty() || self.take(|_| lists.into_iter().collect()).await
    }

    /// Returns whether the purges are durable.
    async fn take(
        &self,
        lists: impl FnOnce(&Purges) -> Vec<(NodeId, PurgeList)> + Send + 'static,
    ) -> bool {
        let cache = Arc::clone(&self.cache);
        let me = self.id();
        matches!(
            spawn_blocking(move || cache.purges.take(me, lists)).await,
            Ok(Ok(()))
        )
    }
}
