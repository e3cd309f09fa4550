//! Makes a request hold a slot of its origin's `max_requests` for as long as the origin works on
//! it.

use std::future::pending;
use std::rc::Rc;
use std::sync::Arc;

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};

use crate::origins::{Lane, Slot};
use crate::request::Request;
use crate::status::CacheError;

impl Request {
    /// Waits for a slot, if the origin has a limit. The slot is shared by the attempts at the
    /// origin's servers.
    pub(super) async fn take_slot(&self, lane: Lane) -> Result<Option<Rc<Slot>>, CacheError> {
        let Some(limit) = &self.origin.limit else {
            return Ok(None);
        };
        let slot = Box::pin(limit.take(lane, self.pool_client())).await?;
        Ok(Some(Rc::new(slot)))
    }

    /// Completes as soon as any request waits for a slot of the origin. Never completes if the
    /// origin has no limit.
    pub(crate) async fn until_limit_exceeded(&self) {
        match &self.origin.limit {
            Some(limit) => limit.until_exceeded().await,
            None => pending().await,
        }
    }

    /// Waits for the `response` of the origin's server at `index`. If the caller stops waiting, the
    /// request keeps its `slot` until that server answers, times out or is down. Otherwise visitors
    /// who leave early could put any number of requests on the server.
    ///
    /// Returns `None` if the node is stopping.
    pub(super) async fn wait_holding_slot<T: 'static>(
        &self,
        slot: Option<Rc<Slot>>,
        index: usize,
        response: impl Future<Output = T> + 'static,
    ) -> Option<T> {
        let Some(slot) = slot else {
            return Some(response.await);
        };
        let origin = Arc::clone(&self.origin);
        let deadline = Instant::now() + origin.config.timeout;
        // A task of its own holds the slot and waits, because it outlives a caller that leaves.
        let (mut sender, receiver) = oneshot::channel();
        actix_rt::spawn(Box::pin(async move {
            let _slot = slot;
            // The task gives up only after the caller has left, and then at the deadline or when
            // the server is down.
            let giving_up = async {
                sender.closed().await;
                tokio::select! {
                    biased;
                    () = sleep_until(deadline) => {}
                    () = origin.servers[index].wait_until_down() => {}
                }
            };
            let response = tokio::select! {
                biased;
                response = response => response,
                () = giving_up => return,
            };
            sender.send(response).ok();
        }));
        receiver.await.ok()
    }
}
