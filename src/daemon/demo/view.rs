//! What each node of a demo knows: its members, its newest files, its versions of one shared blob,
//! and its messages.
//!
//! Every node is asked for itself, and nothing is merged. So the console shows it when the nodes
//! disagree.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;

use gossip_cdn_platform::http::ClientSettings;
use gossip_cdn_protocol::{BlobId, NodeId, Record, VersionId};
use gossip_cdn_runtime::driver::Handle;
use gossip_cdn_schema::blobs::conflicts::explain;
use gossip_cdn_schema::blobs::{BlobResponse, LiveVersion};
use gossip_cdn_schema::events::EventData;
use gossip_cdn_schema::members::MemberStatus;
use gossip_cdn_schema::messages::MessageResponse;
use gossip_cdn_service::{Error, Service};
use serde::Serialize;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::TryRecvError;

use super::network::{DemoNode, Roster};

/// The GUID that the console and the tutorial write on both sides of a cut.
pub(super) const NOTE: &str = "11111111-1111-4111-8111-111111111111";
/// How many files, and how many delivered and pending messages, are shown for each node.
const FILES: usize = 6;
const MESSAGES: usize = 8;
/// How many characters are shown of a version or a message.
const PREVIEW: usize = 200;
/// How many calls between nodes are kept for the picture.
const CALLS: usize = 128;

/// The state of a demo, as `GET /-/demo` returns it.
#[derive(Debug, Serialize)]
pub(super) struct View {
    bootstrap: BootstrapView,
    pub(super) nodes: Vec<NodeView>,
    /// The GUID of the blob whose versions are shown.
    note: &'static str,
    /// The latest calls between nodes, oldest first.
    calls: VecDeque<Call>,
}

#[derive(Debug, Serialize)]
struct BootstrapView {
    url: Option<String>,
    state: State,
}

/// What the demo has done to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum State {
    Running,
    Cut,
    Stopped,
}

#[derive(Debug, Serialize)]
pub(super) struct NodeView {
    pub(super) name: String,
    id: NodeId,
    pub(super) url: String,
    pub(super) state: State,
    #[serde(flatten)]
    knowledge: Knowledge,
}

/// What a node knows. It is empty for a node that is stopped.
#[derive(Debug, Default, Serialize)]
struct Knowledge {
    /// What the node believes about each member, by its id.
    members: BTreeMap<String, MemberStatus>,
    /// Its newest files, newest first.
    files: Vec<FileView>,
    /// The live versions of [`NOTE`], beginning with the winner.
    versions: Vec<VersionView>,
    /// Why the first of these wins; `None` unless there are several.
    reason: Option<String>,
    /// Its last delivered messages in its order, and then those that wait.
    messages: Vec<MessageResponse>,
}

#[derive(Debug, Serialize)]
struct FileView {
    #[serde(flatten)]
    blob: BlobResponse,
    /// Whether the node has the bytes, and not only the record.
    stored: bool,
}

#[derive(Debug, Serialize)]
struct VersionView {
    #[serde(flatten)]
    version: LiveVersion,
    /// The beginning of its content, as the node serves it; `None` if it does not serve it at the
    /// moment.
    text: Option<String>,
}

#[derive(Debug, Clone, Serialize)]
struct Call {
    /// Counts the calls, so that the page animates each one once.
    number: u64,
    from: String,
    to: String,
    kind: &'static str,
}

/// Makes the views of one demo.
pub(super) struct Observer {
    roster: Roster,
    client: awc::Client,
    /// The change feed of each running node.
    feeds: BTreeMap<NodeId, Receiver<EventData>>,
    calls: VecDeque<Call>,
    /// The texts of the live versions of [`NOTE`] that each node has served.
    texts: BTreeMap<NodeId, Vec<(VersionId, String)>>,
}

impl Observer {
    /// Returns an observer of the nodes in `roster`.
    pub(super) fn new(roster: Roster) -> Self {
        let settings = ClientSettings {
            response_timeout: Some(std::time::Duration::from_secs(1)),
            ..ClientSettings::default()
        };
        let client = settings.build();
        Self {
            roster,
            client,
            feeds: BTreeMap::new(),
            calls: VecDeque::new(),
            texts: BTreeMap::new(),
        }
    }

    /// Asks every node what it knows, and returns the state of the whole demo.
    pub(super) async fn view(&mut self) -> View {
        let members = self.roster.borrow().clone();
        let mut nodes = Vec::new();
        for node in members.nodes {
            nodes.push(self.node_view(node).await);
        }

        let bootstrap = BootstrapView {
            url: members.bootstrap.map(url_of),
            state: if members.is_bootstrap_running {
                State::Running
            } else {
                State::Stopped
            },
        };
        View {
            bootstrap,
            nodes,
            note: NOTE,
            calls: self.calls.clone(),
        }
    }

    /// Returns the state of one node, and what it knows if it is running.
    async fn node_view(&mut self, node: DemoNode) -> NodeView {
        let mut view = NodeView {
            name: node.name,
            id: node.id,
            url: url_of(node.address),
            state: State::Stopped,
            knowledge: Knowledge::default(),
        };
        let Some((service, driver)) = node.running else {
            return view;
        };

        self.record_calls(node.id, &driver);
        view.state = if driver.routes().uplink.is_cut() {
            State::Cut
        } else {
            State::Running
        };
        // A node that is being stopped gives no answer.
        if let Ok(knowledge) = self.knowledge(&service, &view.url).await {
            view.knowledge = knowledge;
        }
        view
    }

    /// Asks the node at `url` for its members, its newest files, its messages, and its versions of
    /// [`NOTE`].
    async fn knowledge(&mut self, service: &Service, url: &str) -> Result<Knowledge, Error> {
        let overview = service.overview(FILES).await?;
        let members = overview
            .members
            .iter()
            .map(|view| (view.member.id.to_string(), MemberStatus::from(&view.member)))
            .collect();

        let mut files = Vec::new();
        for (id, record) in &overview.newest.entries {
            let Some(payload) = record.winner().and_then(|winner| winner.content.payload()) else {
                continue;
            };
            let stored = service.blobs.is_stored_here(payload)?;
            if let Some(blob) = BlobResponse::of_record(url, *id, record, service.now()) {
                files.push(FileView { blob, stored });
            }
        }

        let mut messages = service.latest_messages(MESSAGES).await?;
        messages.extend(service.pending_messages(None, MESSAGES).await?.messages);
        for message in &mut messages {
            message.body = message.body.chars().take(PREVIEW).collect();
        }

        let note = NOTE.parse().expect("it is a GUID");
        let record = service.blobs.local_record(note)?.unwrap_or_default();
        let has_conflict = record.versions().len() > 1;
        let reason = has_conflict.then(|| explain(&record, |node| service.label_of(node)));
        Ok(Knowledge {
            members,
            files,
            versions: self.versions(service, url, note, &record).await,
            reason,
            messages,
        })
    }

    /// Describes the live versions of a record. The text of each is downloaded from the node once.
    async fn versions(
        &mut self,
        service: &Service,
        url: &str,
        blob: BlobId,
        record: &Record,
    ) -> Vec<VersionView> {
        // Only the texts of versions that are still live go back into the cache.
        let cached = self.texts.remove(&service.id()).unwrap_or_default();

        let mut versions = Vec::new();
        for version in record.versions() {
            let id = version.id();
            let has_bytes = version
                .content
                .payload()
                .is_some_and(|payload| payload.size > 0);
            let text = match cached.iter().find(|(cached_id, _)| *cached_id == id) {
                Some((_, text)) => Some(text.clone()),
                None if has_bytes => {
                    let version_url = format!("{url}/blobs/{blob}?version={id}");
                    self.download_preview(&version_url).await
                }
                None => Some(String::new()),
            };

            if let Some(text) = &text {
                let texts = self.texts.entry(service.id()).or_default();
                texts.push((id, text.clone()));
            }
            versions.push(VersionView {
                version: LiveVersion::new(blob, version, service.now()),
                text,
            });
        }
        versions
    }

    /// Downloads the first bytes at `url` as text. Returns `None` if the node does not serve them.
    async fn download_preview(&self, url: &str) -> Option<String> {
        let request = self
            .client
            .get(url)
            .force_close()
            .insert_header(("range", format!("bytes=0-{PREVIEW}")));
        let mut response = request.send().await.ok()?;
        let body = response.body().await.ok()?;
        if !response.status().is_success() {
            return None;
        }
        Some(String::from_utf8_lossy(&body).into_owned())
    }

    /// Adds the calls that have reached a node since the last view to the list of the latest calls.
    fn record_calls(&mut self, id: NodeId, driver: &Handle) {
        let feed = self
            .feeds
            .entry(id)
            .or_insert_with(|| driver.changes().subscribe());
        let own_id = id.to_string();

        loop {
            match feed.try_recv() {
                // Both ends announce a call, so it is counted at its receiver. The fetch of a block
                // is the exception, because only its sender announces it.
                Ok(EventData::Exchange { from, to, kind }) if to == own_id || kind == "block" => {
                    let number = self.calls.back().map_or(1, |call| call.number + 1);
                    if self.calls.len() == CALLS {
                        self.calls.pop_front();
                    }
                    self.calls.push_back(Call {
                        number,
                        from,
                        to,
                        kind,
                    });
                }
                // Skip other events, and carry on after missed ones.
                Ok(_) | Err(TryRecvError::Lagged(_)) => {}
                Err(TryRecvError::Empty) => return,
                // The node was stopped and started again.
                Err(TryRecvError::Closed) => *feed = driver.changes().subscribe(),
            }
        }
    }
}

fn url_of(address: SocketAddr) -> String {
    format!("http://{address}")
}
