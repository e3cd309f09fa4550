//! A client that keeps writing and reading at all nodes, while they are replaced or reconfigured.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use gossip_cdn_cluster::{Node, ROOT};
use gossip_cdn_world::thread::{self, JoinHandle};
use parking_lot::Mutex;

use crate::equal_nodes::{BUCKET, S3, put, request, wait_until};

/// The pause between two rounds of requests at one node.
const PAUSE: Duration = Duration::from_secs(3);
/// The pause after a refused write. A node is most likely to err when it just begins to serve.
const SHORT_PAUSE: Duration = Duration::from_millis(300);

/// While it runs, a node may refuse a request, but never deny what was acknowledged. At the end,
/// all nodes must have it all.
///
/// It writes objects and loose blobs. A node may hear of a loose blob late, so only the end checks
/// those.
pub(crate) struct SteadyClient {
    state: Arc<Mutex<State>>,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct State {
    /// The root key of each node that gets requests, by the node's URL.
    root_keys: BTreeMap<String, String>,
    /// The keys of the acknowledged objects.
    objects: Vec<String>,
    /// The names of the acknowledged loose blobs, by their paths.
    blobs: BTreeMap<String, String>,
    wrong_answers: Vec<String>,
}

/// Every tenth file is too large to be stored in the database.
fn content_of(name: &str) -> Vec<u8> {
    let count = if name.ends_with('0') { 20_000 } else { 10 };
    name.repeat(count).into_bytes()
}

impl SteadyClient {
    /// Writes the object `first`, and then begins to work at each node.
    pub(crate) fn start(nodes: &[Node]) -> Self {
        put(&nodes[0], "first", &content_of("first"));
        let mut client = Self {
            state: Arc::default(),
            threads: Vec::new(),
        };
        client.state.lock().objects.push("first".to_owned());
        for (index, node) in nodes.iter().enumerate() {
            client.use_root_key(node, ROOT);
            let state = Arc::clone(&client.state);
            let url = node.server.url.clone();
            let thread = thread::spawn(move || work(&state, &url, index));
            client.threads.push(thread);
        }
        client
    }

    pub(crate) fn use_root_key(&self, node: &Node, key: &str) {
        let url = node.server.url.clone();
        self.state.lock().root_keys.insert(url, key.to_owned());
    }

    /// Sends no more requests to this node.
    pub(crate) fn leave(&self, node: &Node) {
        self.state.lock().root_keys.remove(&node.server.url);
    }

    /// Returns the keys of the acknowledged objects, the latest last.
    pub(crate) fn objects(&self) -> Vec<String> {
        self.state.lock().objects.clone()
    }

    /// Waits until so many more objects are acknowledged.
    #[track_caller]
    pub(crate) fn await_writes(&self, count: usize) {
        let enough = self.state.lock().objects.len() + count;
        wait_until("writes are acknowledged", || {
            self.state.lock().objects.len() >= enough
        });
    }

    /// Uploads a loose blob, and returns as soon as it is acknowledged.
    pub(crate) fn upload_blob(&self, node: &Node, name: &str) {
        wait_until("a blob is acknowledged", || {
            upload_blob(&self.state, &node.server.url, ROOT, name)
        });
    }

    /// Stops, and checks that no answer was wrong and that each node has every file.
    pub(crate) fn finish(self, nodes: &[Node], root_key: &str) {
        self.state.lock().root_keys.clear();
        for thread in self.threads {
            thread.join().unwrap();
        }
        let state = std::mem::take(&mut *self.state.lock());
        assert_eq!(state.wrong_answers, [""; 0]);
        for node in nodes {
            for key in &state.objects {
                let path = format!("/{BUCKET}/{key}");
                let answer = node.ask_with(root_key, "GET", &path, &[S3], None);
                assert!(answer.body == content_of(key), "{key}: {}", answer.status);
            }
            for (path, name) in &state.blobs {
                let answer = node.ask(root_key, "GET", path);
                assert!(answer.body == content_of(name), "{name}: {}", answer.status);
            }
        }
    }
}

/// Returns whether the upload was acknowledged.
fn upload_blob(state: &Mutex<State>, url: &str, root_key: &str, name: &str) -> bool {
    let answer = request(&format!("{url}/"), root_key, "PUT", &[], &content_of(name));
    let Some(answer) = answer.filter(|answer| answer.status == 201) else {
        return false;
    };
    let path = answer.header("location").trim_start_matches(url);
    state.lock().blobs.insert(path.to_owned(), name.to_owned());
    true
}

/// Sends requests to the node at `url`, until the client leaves it.
fn work(state: &Mutex<State>, url: &str, index: usize) {
    let current_root_key = || state.lock().root_keys.get(url).cloned();
    for round in 0_usize.. {
        let Some(root_key) = current_root_key() else {
            return;
        };
        let old_key = {
            let objects = &state.lock().objects;
            // A prime scatters the reads over old and new objects.
            objects[(round + index) * 7919 % objects.len()].clone()
        };

        let key = format!("at{index}-{round}");
        let target = format!("{url}/{BUCKET}/{key}");
        let answer = request(&target, &root_key, "PUT", &[S3], &content_of(&key));
        let is_written = answer.is_some_and(|answer| answer.status == 200);
        if is_written {
            state.lock().objects.push(key);
        }
        upload_blob(state, url, &root_key, &format!("loose{index}-{round}"));

        let object = format!("/{BUCKET}/{old_key}");
        let listing = format!("/{BUCKET}?prefix=first");
        let reads = [
            (&*object, &[S3][..], content_of(&old_key)),
            (&listing, &[S3], b"<Key>first</Key>".to_vec()),
            ("/-/buckets", &[], BUCKET.into()),
        ];
        for (path, headers, expected) in reads {
            let answer = request(&format!("{url}{path}"), &root_key, "GET", headers, b"");
            let Some(answer) = answer.filter(|answer| answer.status != 503) else {
                continue;
            };
            let mut parts = answer.body.windows(expected.len());
            let is_right = answer.status == 200 && parts.any(|part| part == expected);
            // The answer may be from a node that has restarted with another root key.
            if !is_right && current_root_key().as_ref() == Some(&root_key) {
                let wrong = format!("{url}{path}: {}", answer.status);
                state.lock().wrong_answers.push(wrong);
            }
        }
        thread::sleep(if is_written { PAUSE } else { SHORT_PAUSE });
    }
}
