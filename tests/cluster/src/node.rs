//! A node with its folder, which can be stopped and started again.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use gossip_cdn_world::{Machine, is_virtual};
use tempfile::TempDir;

use crate::{Answer, Server, isolate, node_binary, node_command, output_of, owned, send};

/// A node and its folder.
pub struct Node {
    /// The process.
    pub server: Server,
    /// Its data folder.
    pub data: PathBuf,
    start: Start,
    _folder: Option<TempDir>,
}

/// The settings of a node.
#[derive(Debug, Clone, Default)]
pub struct Start {
    /// The address it listens on; a free port of loopback if it is empty.
    pub listen: String,
    /// Its flags.
    pub flags: Vec<String>,
    /// Variables of its environment.
    pub variables: Vec<(String, String)>,
    /// If set, the folder is an in-memory disk of this size. It vanishes with the process, and
    /// creating it needs root.
    pub disk: Option<String>,
    /// If set, its log is appended to this file.
    pub log: Option<PathBuf>,
    /// The machine on which it runs in virtual time; a new one if `None`.
    pub machine: Option<Machine>,
}

impl Node {
    /// A node that knows no other node and asks no bootstrap node.
    pub fn alone() -> Self {
        Self::start(&["--no-bootstrap"])
    }

    /// A node that asks that bootstrap node.
    pub fn joined(bootstrap: &Server) -> Self {
        Self::start(&["--bootstrap", &bootstrap.url])
    }

    /// A node with these flags, in a folder of its own.
    pub fn start(flags: &[&str]) -> Self {
        Self::start_with(Start {
            flags: owned(flags),
            ..Start::default()
        })
    }

    /// A node with these settings, in a folder of its own.
    pub fn start_with(start: Start) -> Self {
        let folder = TempDir::new().unwrap();
        let mut node = Self::start_as(&folder.path().join("data"), start);
        node._folder = Some(folder);
        node
    }

    /// A node with these flags in that folder.
    pub fn start_in(data: &Path, flags: &[&str]) -> Self {
        Self::start_as(
            data,
            Start {
                flags: owned(flags),
                ..Start::default()
            },
        )
    }

    /// A node in that folder with these settings.
    pub fn start_as(data: &Path, mut start: Start) -> Self {
        if is_virtual() {
            start.machine.get_or_insert_with(|| Machine::new("node"));
        } else if start.listen.is_empty() {
            start.listen = format!("127.0.0.1:{}", crate::free_port());
        }
        let mut node = Self {
            server: start.server(data),
            data: data.to_owned(),
            start,
            _folder: None,
        };
        if node.start.listen.is_empty() {
            node.start.listen = node.server.authority().to_owned();
        }
        node
    }

    /// Starts it again with its folder and its port, after it has ended.
    pub fn restart(&mut self) {
        self.server = self.start.server(&self.data);
    }

    /// Restarts the node with other flags.
    pub fn restart_with(&mut self, flags: &[&str]) {
        self.start.flags = owned(flags);
        self.restart();
    }

    /// Restarts the node with other environment variables.
    pub fn restart_with_variables(&mut self, variables: Vec<(String, String)>) {
        self.start.variables = variables;
        self.restart();
    }

    /// Restarts the node with other environment variables, and without its flags.
    pub fn restart_as_peer(&mut self, variables: Vec<(String, String)>) {
        self.start.flags.clear();
        self.restart_with_variables(variables);
    }

    /// Kills it, and removes its folder.
    pub fn lose_disk(&mut self) {
        self.server.kill();
        std::fs::remove_dir_all(&self.data).unwrap();
    }

    /// Declares its folder a restored copy, after it has ended.
    pub fn restore_in_place(&self) {
        let mut command = node_command();
        command.envs(self.start.variables.clone());
        command.args(["restore", "--in-place", "--data"]);
        let output = output_of(command.arg(&self.data), &[]);
        assert!(output.status.success(), "{output:?}");
    }

    /// The path of its folder as the process sees it: the folder may be a disk of its own.
    pub fn folder(&self) -> PathBuf {
        if is_virtual() {
            return self.data.clone();
        }
        let within = self.data.strip_prefix("/").unwrap();
        Path::new("/proc")
            .join(self.server.pid().to_string())
            .join("root")
            .join(within)
    }

    /// Its machine in virtual time, on which a test can cause faults. It outlasts a restart.
    pub fn machine(&self) -> &Machine {
        self.server
            .machine()
            .expect("the test runs in virtual time")
    }

    /// Its id.
    pub fn id(&self) -> &str {
        self.server.said.strip_prefix("node ").unwrap()
    }

    /// The URL of a path on it.
    pub fn url(&self, path: &str) -> String {
        format!("{}{path}", self.server.url)
    }

    /// Sends a GET for a path.
    pub fn get(&self, path: &str) -> Answer {
        send("GET", &self.url(path), &[], None)
    }

    /// Sends a GET with headers.
    pub fn get_with(&self, path: &str, headers: &[(&str, &str)]) -> Answer {
        send("GET", &self.url(path), headers, None)
    }

    /// Sends a HEAD.
    pub fn head(&self, path: &str) -> Answer {
        send("HEAD", &self.url(path), &[], None)
    }

    /// Sends a PUT with a body.
    pub fn put(&self, path: &str, body: &[u8]) -> Answer {
        send("PUT", &self.url(path), &[], Some(body))
    }

    /// Sends a PUT with headers and a body.
    pub fn put_with(&self, path: &str, headers: &[(&str, &str)], body: &[u8]) -> Answer {
        send("PUT", &self.url(path), headers, Some(body))
    }

    /// Sends a POST with headers and a body.
    pub fn post_with(&self, path: &str, headers: &[(&str, &str)], body: &[u8]) -> Answer {
        send("POST", &self.url(path), headers, Some(body))
    }

    /// Sends a DELETE.
    pub fn delete(&self, path: &str) -> Answer {
        send("DELETE", &self.url(path), &[], None)
    }

    /// Uploads bytes as a new blob, with the admin key if the node has one. Returns its path,
    /// `/blobs/<id>`.
    pub fn upload(&self, name: &str, body: &[u8]) -> String {
        let answer = self.write(&format!("/{name}"), body);
        assert_eq!(answer.status, 201, "{}", answer.text());
        let link = answer.text();
        let path = link.trim().strip_prefix(&self.server.url).unwrap();
        path.split(['/', '?']).take(3).collect::<Vec<_>>().join("/")
    }

    /// Makes this node and `other` known to each other.
    pub fn introduce(&self, other: &Self) {
        let answer = self.try_to_introduce(other);
        assert_eq!(answer.status, 200, "{}", answer.text());
    }

    /// Asks this node to contact `other`, and returns its answer.
    pub fn try_to_introduce(&self, other: &Self) -> Answer {
        let body = serde_json::json!({"address": other.server.url}).to_string();
        self.ask_with(
            &self.admin_key(),
            "POST",
            "/-/members",
            &[("content-type", "application/json")],
            Some(body.as_bytes()),
        )
    }

    /// The id of its open network, once it has one.
    pub fn network(&self) -> Option<String> {
        serde_json::from_value(self.status()["history"]["ancestor"].take()).unwrap()
    }

    /// Restarts this node with `--merge-into` and the id of the network of `other`.
    pub fn restart_to_merge_into(&mut self, other: &Self) {
        assert!(self.server.terminate().success());
        let flag = format!("--merge-into={}", other.network().unwrap());
        self.start.flags.push(flag);
        self.restart();
    }

    /// `GET /-/status`.
    pub fn status(&self) -> serde_json::Value {
        self.read("/-/status").json()
    }

    /// A member of `GET /-/placement`.
    pub fn placement(&self, name: &str) -> serde_json::Value {
        self.read("/-/placement").json()[name].take()
    }

    /// The ids of the nodes that it regards as voters.
    pub fn voters(&self) -> Vec<String> {
        serde_json::from_value(self.status()["epoch"]["voters"].take()).unwrap()
    }

    /// The root of its record set.
    pub fn root(&self) -> String {
        self.status()["root"].as_str().unwrap().to_owned()
    }
}

/// Where the node with the folder `data` keeps its plain admin key, if that folder is encrypted.
pub fn runtime_folder(data: &Path) -> PathBuf {
    data.with_extension("run")
}

impl Start {
    fn server(&self, data: &Path) -> Server {
        let listen = if self.listen.is_empty() {
            "127.0.0.1:0"
        } else {
            &self.listen
        };
        let mut command = match &self.disk {
            None => node_command(),
            Some(size) => {
                std::fs::create_dir_all(data).unwrap();
                let mounted = r#"mount -t tmpfs -o "size=$1" none "$2" && shift 2 && exec "$@""#;
                let mut command = Command::new("unshare");
                command
                    .args(["--mount", "--", "sh", "-ec", mounted, "sh", size])
                    .arg(data)
                    .arg(node_binary());
                command
            }
        };
        isolate(&mut command)
            .args(["node", "--listen", listen, "--data"])
            .arg(data)
            .args(&self.flags)
            .env("RUNTIME_DIRECTORY", runtime_folder(data))
            .envs(self.variables.clone())
            .env_remove("RUST_LOG")
            .env("GOSSIP_CDN_LOG", "warn");
        let append = |log| File::options().create(true).append(true).open(log).unwrap();
        let log = self.log.as_ref().map(append);
        Server::start_on(self.machine.clone(), &mut command, log)
    }
}
