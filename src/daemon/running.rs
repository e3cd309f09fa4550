//! A running node, and the order in which its components stop.
//!
//! After a signal, a node first waits for its load balancers, its requests and its copies
//! (`Shutdown`). It then stops in these steps:
//!
//! 1. Requests that are waiting for other nodes, for example for more copies, get their response.
//!    Ordered writes under way get two seconds to finish.
//! 2. The server stops accepting connections. The remaining requests finish, and then pending
//!    commits finish.
//! 3. The core informs other nodes that this node is leaving.
//! 4. The store is closed.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use gossip_cdn_platform::threads::EventLoop;
use gossip_cdn_protocol::{NetworkId, NodeId, StoreError};
use gossip_cdn_runtime::driver::Handle;
use gossip_cdn_server::events::Streams;
use gossip_cdn_server::{serve, signals};
use gossip_cdn_service::Service;
use gossip_cdn_store::Store;
use gossip_cdn_traffic::Traffic;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;
use tokio_util::task::TaskTracker;

use crate::enrolment::state_file::StateFile;
use crate::threads::RunningWriter;

/// How long each step of a stop waits for commits in flight: a few fsyncs of a slow disk.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);

/// A node that has started.
pub struct RunningNode {
    /// The node's id.
    pub id: NodeId,
    /// The address on which it listens.
    pub address: SocketAddr,
    /// Its data folder.
    pub(crate) folder: PathBuf,
    pub(crate) server: serve::Server,
    /// The server of `--redirect-from`.
    pub(crate) redirector: Option<serve::Server>,
    pub(crate) streams: Streams,
    pub(crate) service: Rc<Service>,
    pub(crate) traffic: Arc<Traffic>,
    pub(crate) driver: Handle,
    pub(crate) driver_ended: oneshot::Receiver<()>,
    /// The work that requests have started, and that continues without their clients.
    pub(crate) tasks: TaskTracker,
    /// The threads of the jobs, the driver, the tasks and the name server.
    pub(crate) event_loops: Vec<EventLoop>,
    pub(crate) store: Store,
    pub(crate) writer: RunningWriter,
    pub(crate) state_file: StateFile,
    /// The id of an older network with the same secret, once the node has met one.
    pub(crate) older_network: watch::Sender<Option<NetworkId>>,
}

impl RunningNode {
    /// Resolves when the driver or the store's writer has ended. A disk error alone does not end
    /// them. Call this once.
    pub async fn failed(&mut self) -> StoreError {
        tokio::select! {
            _ = &mut self.driver_ended => {}
            ended = &mut self.writer => {
                if let Ok(Err(error)) = ended {
                    return error;
                }
            }
        }
        StoreError("the protocol thread or the store's writer thread has stopped".to_owned())
    }

    /// Returns a future that resolves when the node meets an older network with the same secret.
    /// Its output is `None` if the node has been dropped before.
    pub(crate) fn wait_for_older_network(&self) -> impl Future<Output = Option<NetworkId>> + use<> {
        let mut receiver = self.older_network.subscribe();
        async move { *receiver.wait_for(Option::is_some).await.ok()? }
    }

    /// Waits until the node can stop without harm: load balancers have noticed, running requests
    /// have finished, and other nodes have copied the blocks that only this one has. A second
    /// signal ends the wait.
    pub(crate) async fn prepare_to_stop(&self) {
        let second_signal = match signals::shutdown() {
            Ok(signal) => signal,
            Err(error) => {
                tracing::warn!(
                    "cannot listen for a second signal, so the node stops without waiting: {error}"
                );
                return;
            }
        };
        let shutdown = &self.service.shutdown;
        Box::pin(shutdown.prepare(|| self.streams.end(), second_signal)).await;
    }

    /// Stops the node. It closes its connections, finishes its commits, informs the other nodes,
    /// and closes its store, in this order.
    pub async fn stop(self) {
        self.streams.end();
        drop(timeout(COMMIT_TIMEOUT, self.traffic.flush_logs(&self.service)).await);

        // Answer the clients that wait for other nodes, so that the server only has to wait for
        // bytes in flight. This fails only if the driver has ended, and then no client waits.
        self.driver.conclude().await.ok();
        let servers = self.redirector.iter().chain([&self.server]);
        join_all(servers.map(|server| server.stop(serve::Stop::Gracefully))).await;
        drop(timeout(COMMIT_TIMEOUT, self.service.close_trail(&self.folder)).await);
        // Wait for the tasks that outlive their requests, before and after leaving the network.
        self.tasks.close();
        drop(timeout(COMMIT_TIMEOUT, self.tasks.wait()).await);

        if self.driver.leave().await.is_ok() {
            // The store closes next, however the driver ended.
            drop(self.driver_ended.await);
        }
        drop(timeout(COMMIT_TIMEOUT, self.tasks.wait()).await);

        drop(timeout(COMMIT_TIMEOUT, self.traffic.close()).await);
        if let Some(key) = &self.service.settings.admin_key {
            key.withdraw();
        }
        self.store.close();
        // `failed` may have received the writer's result already.
        if !self.writer.is_terminated() && self.writer.await.is_err() {
            tracing::error!("the store's writer thread did not stop cleanly");
        }

        for event_loop in self.event_loops {
            event_loop.stop();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use gossip_cdn_protocol::io::{Barrier, Say};
    use gossip_cdn_protocol::log::message::{Body, Channel};

    use super::*;
    use crate::config::NodeConfig;
    use crate::start;

    async fn ready(node: &RunningNode) -> u16 {
        let url = format!("http://{}/readyz", node.address);
        awc::Client::new()
            .get(url)
            .send()
            .await
            .unwrap()
            .status()
            .as_u16()
    }

    async fn node(dir: &Path) -> RunningNode {
        let listen = Some(SocketAddr::from(([127, 0, 0, 1], 0)));
        let config = NodeConfig {
            listen,
            data: Some(dir.to_owned()),
            bootstrap: vec![],
            workers: Some(1),
            ..NodeConfig::default()
        };
        start(config).await.unwrap()
    }

    #[actix_web::test]
    async fn a_writer_that_ends_is_noticed_without_a_write() {
        let dir = tempfile::tempdir().unwrap();
        let mut node = node(dir.path()).await;
        assert_eq!(ready(&node).await, 200);
        node.store.close();
        let fault = timeout(Duration::from_secs(30), node.failed())
            .await
            .unwrap();
        assert!(fault.0.contains("writer"), "{fault}");
        assert_eq!(ready(&node).await, 503);
        node.stop().await;
    }

    #[actix_web::test]
    async fn a_node_that_leaves_its_history_saves_the_messages_to_a_file() {
        let dir = tempfile::tempdir().unwrap();
        let node = node(dir.path()).await;
        // A node that is alone founds its history for the first barrier.
        node.driver.barrier(Barrier::Read).await.unwrap();
        let body = Body::Text("hello".into());
        let wait = Some(Duration::from_secs(60));
        node.driver
            .say(Say {
                channel: Channel::Ordered,
                media_type: "text/plain".into(),
                body,
                wait,
            })
            .await
            .unwrap();
        let left = node.driver.status().await.unwrap().log.founding.unwrap();
        assert!(node.driver.recover().await.unwrap().succeeds(&left));
        let path = dir.path().join(format!("messages-{}.jsonl", left.id));
        let saved = async {
            while !path.exists() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(Duration::from_secs(60), saved).await.unwrap();
        let line: serde_json::Value =
            serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
        assert_eq!(
            (line["body"].as_str(), line["number"].as_u64()),
            (Some("hello"), Some(1))
        );
        node.stop().await;
    }

    #[actix_web::test]
    async fn a_driver_that_ends_is_noticed() {
        let dir = tempfile::tempdir().unwrap();
        let mut node = node(dir.path()).await;
        node.driver.leave().await.unwrap();
        let fault = timeout(Duration::from_secs(30), node.failed())
            .await
            .unwrap();
        assert!(fault.0.contains("protocol thread"), "{fault}");
        assert_eq!(ready(&node).await, 503);
        node.stop().await;
    }
}
