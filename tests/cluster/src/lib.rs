//! Starts real nodes as child processes for tests and benchmarks, and provides a simple HTTP client
//! for them.
//!
//! Each process listens on a free loopback port and stores its data in a temporary folder. It is
//! killed when its handle is dropped, even if the test fails.
//!
//! The binaries must be in the folder of the running program, or in the parent folder for tests,
//! which Cargo puts in `deps`. Cargo builds the node's binary automatically only for the node's own
//! tests. Otherwise, build it first, for example with `cargo build --workspace`.

#![expect(clippy::unwrap_used, reason = "in a test a panic is the answer")]
#![expect(clippy::disallowed_methods, reason = "waiting needs a clock")]

pub mod demo;
pub mod interruption;
mod keys;
pub mod overtime;
pub mod peers;
mod sites;
pub mod voice;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use tempfile::TempDir;
use ureq::http;

pub use keys::{ROOT, key_id, root_key_variables};
use overtime::Running;
pub use sites::site_in_front_of;

/// How long anything may take before a test gives up: ten times what it takes on a slow machine.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// The binary, which is node, bootstrap node and client.
pub fn node_binary() -> &'static Path {
    static PATH: LazyLock<PathBuf> = LazyLock::new(find_binary);
    &PATH
}

fn find_binary() -> PathBuf {
    let own = std::env::current_exe().unwrap();
    let folder = own.parent().unwrap();
    let folder = if folder.ends_with("deps") {
        folder.parent().unwrap()
    } else {
        folder
    };
    let path = folder.join("gossip-cdn");
    assert!(
        path.exists(),
        "{} is not built: build the package gossip-cdn in the same profile",
        path.display()
    );
    path
}

/// The command that runs the binary, without arguments. See [`isolate`].
pub fn node_command() -> Command {
    let mut command = Command::new(node_binary());
    isolate(&mut command);
    command
}

/// Hides the developer's own settings, keys, saved logins and certificate authorities from a
/// command. Variables that are set later still apply.
pub fn isolate(command: &mut Command) -> &mut Command {
    let is_setting = |name: &str| {
        ["AWS_", "MINIO_", "GOSSIP_CDN_", "S3_BUCKET"]
            .iter()
            .any(|start| name.starts_with(start))
    };
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_setting)) {
        command.env_remove(name);
    }
    command
        .env("SSL_CERT_FILE", "/dev/null")
        .env_remove("SSL_CERT_DIR");
    // Without this variable, the command line would look in the home folder.
    command.env(
        "XDG_CONFIG_HOME",
        std::env::temp_dir().join(format!("gossip-cdn-no-config-{}", std::process::id())),
    )
}

/// The command that runs a bootstrap node, without its flags.
pub fn bootstrap_command() -> Command {
    let mut command = node_command();
    command.arg("bootstrap");
    command
}

/// A process that listens, and says so in its first line on stdout.
pub struct Server {
    child: Child,
    running: Option<Running>,
    /// Its base URL.
    pub url: String,
    /// The rest of that line after the URL: `node <id>` or `bootstrap`.
    pub said: String,
}

impl Server {
    /// Starts a command and waits for `listening on <url> ...`.
    pub fn start(command: &mut Command) -> Self {
        let mut child = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let running = Some(Running::new(&child));
        let mut line = String::new();
        BufReader::new(child.stdout.take().unwrap())
            .read_line(&mut line)
            .unwrap();
        let Some((url, said)) = line
            .trim()
            .strip_prefix("listening on ")
            .and_then(|rest| rest.split_once(' '))
        else {
            let status = child.wait();
            panic!("{command:?} said {line:?} and ended with {status:?}");
        };
        // A wildcard address has no scheme, because no browser could open it.
        let url = if url.contains("://") {
            url.to_owned()
        } else {
            format!("http://{url}")
        };
        Self {
            url,
            said: said.to_owned(),
            child,
            running,
        }
    }

    /// Kills the process at once.
    pub fn kill(&mut self) {
        self.child.kill().unwrap();
        self.ended();
    }

    /// Asks it to end, as a service manager does, and waits until it has ended.
    pub fn terminate(&mut self) -> ExitStatus {
        self.signal("TERM");
        self.ended()
    }

    /// Waits until it has ended.
    pub fn ended(&mut self) -> ExitStatus {
        let status = self.child.wait().unwrap();
        self.running = None;
        status
    }

    /// Sends a signal by name.
    pub fn signal(&self, name: &str) {
        let status = Command::new("kill")
            .args([format!("-{name}"), self.pid().to_string()])
            .status()
            .unwrap();
        assert!(status.success());
    }

    /// Its process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// `host:port`.
    pub fn authority(&self) -> &str {
        self.url.strip_prefix("http://").unwrap()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // It may have ended already.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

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
    /// The base URL under which this program reaches it, if it differs from the one that the node
    /// prints.
    pub reached: Option<String>,
    /// Its flags.
    pub flags: Vec<String>,
    /// Variables of its environment.
    pub variables: Vec<(String, String)>,
    /// If set, the folder is an in-memory disk of this size. It vanishes with the process, and
    /// creating it needs root.
    pub disk: Option<String>,
    /// If set, its log is appended to this file.
    pub log: Option<PathBuf>,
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
    pub fn start_as(data: &Path, start: Start) -> Self {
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
        let output = node_command()
            .args(["restore", "--in-place", "--data"])
            .arg(&self.data)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    /// The path of its folder as the process sees it: the folder may be a disk of its own.
    pub fn folder(&self) -> PathBuf {
        let within = self.data.strip_prefix("/").unwrap();
        Path::new("/proc")
            .join(self.server.pid().to_string())
            .join("root")
            .join(within)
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
        let body = serde_json::json!({"address": other.server.url}).to_string();
        let answer = self.ask_with(
            &self.admin_key(),
            "POST",
            "/-/members",
            &[("content-type", "application/json")],
            Some(body.as_bytes()),
        );
        assert_eq!(answer.status, 200, "{}", answer.text());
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

impl Start {
    fn server(&self, data: &Path) -> Server {
        let listen = if self.listen.is_empty() {
            "127.0.0.1:0"
        } else {
            &self.listen
        };
        let mut command = match &self.disk {
            None => Command::new(node_binary()),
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
            .envs(self.variables.clone())
            .env_remove("RUST_LOG")
            .env("GOSSIP_CDN_LOG", "warn");
        if let Some(log) = &self.log {
            command.stderr(
                std::fs::File::options()
                    .create(true)
                    .append(true)
                    .open(log)
                    .unwrap(),
            );
        }
        let mut server = Server::start(&mut command);
        if let Some(url) = &self.reached {
            server.url.clone_from(url);
        }
        server
    }
}

fn owned(flags: &[&str]) -> Vec<String> {
    flags.iter().map(|&flag| flag.to_owned()).collect()
}

/// Starts a bootstrap node. Its folder is removed when the second value is dropped.
pub fn bootstrap() -> (Server, TempDir) {
    let folder = TempDir::new().unwrap();
    let server = Server::start(
        bootstrap_command()
            .args(["--listen", "127.0.0.1:0", "--data"])
            .arg(folder.path().join("data")),
    );
    (server, folder)
}

/// A network: a bootstrap node and nodes that have all met.
pub struct Network {
    /// The nodes.
    pub nodes: Vec<Node>,
    /// The bootstrap node.
    pub bootstrap: Server,
    _folder: TempDir,
}

impl Network {
    /// Starts it and waits until every node knows every other. Every node keeps every blob.
    pub fn of(count: usize) -> Self {
        Self::begun(count, if count > 3 { &["--copies", "all"] } else { &[] })
    }

    /// Starts a network with the default number of copies, and waits until every node knows every
    /// other.
    pub fn founded(count: usize) -> Self {
        Self::begun(count, &[])
    }

    /// Starts a network with the default number of copies, and waits until every node votes.
    pub fn voting(count: usize) -> Self {
        let network = Self::founded(count);
        eventually("all nodes vote", || {
            network.nodes.iter().all(|node| {
                node.voters().len() == count && node.get("/readyz?strong").status == 200
            })
        });
        network
    }

    fn begun(count: usize, flags: &[&str]) -> Self {
        let (bootstrap, folder) = bootstrap();
        // The first node founds the message history, because the bootstrap node would take ten
        // seconds to name it.
        let flags: Vec<&str> = ["--bootstrap", &bootstrap.url, "--found"]
            .into_iter()
            .chain(flags.iter().copied())
            .collect();
        let first = Node::start(&flags);
        let nodes: Vec<Node> = std::iter::once(first)
            .chain((1..count).map(|_| Node::joined(&bootstrap)))
            .collect();
        for node in &nodes {
            // Every two seconds a node calls one that it has not met, so two dozen nodes take a
            // while.
            within(4 * PATIENCE, "every node has met every other", || {
                node.status()["live_members"] == count
            });
        }
        Self {
            nodes,
            bootstrap,
            _folder: folder,
        }
    }

    /// A network that keeps so many copies. Its nodes give these spaces, and all know that of each
    /// other.
    pub fn placed(copies: usize, spaces: &[u64]) -> Self {
        let (bootstrap, folder) = bootstrap();
        let mut network = Self {
            nodes: Vec::new(),
            bootstrap,
            _folder: folder,
        };
        network.add(&[
            "--found",
            "--copies",
            &copies.to_string(),
            "--space",
            &spaces[0].to_string(),
        ]);
        spaces[1..]
            .iter()
            .for_each(|space| network.add(&["--space", &space.to_string()]));
        let knows_all = |node: &Node| {
            node.placement("nodes").as_array().unwrap().len() == spaces.len()
                && node.status()["live_members"] == spaces.len()
        };
        eventually("every node has every offer", || {
            network.nodes.iter().all(knows_all)
        });
        // Until three nodes vote, the network cannot write without the first.
        eventually("enough nodes vote", || {
            network
                .nodes
                .iter()
                .all(|node| node.voters().len() >= spaces.len().min(3))
        });
        network
    }

    /// Starts one more node, with these flags.
    pub fn add(&mut self, flags: &[&str]) {
        self.nodes.push(Node::start(
            &[&["--bootstrap", &self.bootstrap.url], flags].concat(),
        ));
    }

    /// The sum of a number in `/-/placement` over all nodes.
    pub fn total(&self, name: &str) -> u64 {
        self.nodes
            .iter()
            .map(|node| node.placement(name).as_u64().unwrap())
            .sum()
    }

    /// Waits until all nodes have the same records.
    pub fn converge(&self) {
        eventually("all roots are equal", || {
            self.nodes
                .iter()
                .all(|node| node.root() == self.nodes[0].root())
        });
    }
}

/// How many members a node believes alive, itself included.
pub fn alive(node: &Node) -> usize {
    let members = node.read("/-/members").json();
    members["members"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|member| member["state"] == "alive")
        .count()
}

/// A server's answer.
#[derive(Debug)]
pub struct Answer {
    /// Its status.
    pub status: u16,
    /// Its headers.
    pub headers: http::HeaderMap,
    /// Its body, whole.
    pub body: Vec<u8>,
}

impl Answer {
    /// A header's value; empty if it is not there.
    pub fn header(&self, name: &str) -> &str {
        self.headers
            .get(name)
            .map_or("", |value| value.to_str().unwrap())
    }

    /// The body as text.
    pub fn text(&self) -> String {
        String::from_utf8(self.body.clone()).unwrap()
    }

    /// The body as JSON.
    pub fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body)
            .unwrap_or_else(|fault| panic!("{fault}: {}", self.text()))
    }

    /// Asserts that it is a problem of that status, and returns its detail.
    pub fn problem(&self, status: u16) -> String {
        assert_eq!(self.status, status, "{}", self.text());
        assert_eq!(self.header("content-type"), "application/problem+json");
        let problem = self.json();
        assert_eq!(problem["status"], status);
        for member in ["type", "title", "detail"] {
            assert!(
                problem[member]
                    .as_str()
                    .is_some_and(|text| !text.is_empty()),
                "{member} in {problem}"
            );
        }
        problem["detail"].as_str().unwrap().to_owned()
    }
}

/// Sends a request and reads the whole answer, whatever its status.
pub fn send(method: &str, url: &str, headers: &[(&str, &str)], body: Option<&[u8]>) -> Answer {
    // Some requests ask the node to wait for a minute, and the client must not give up first.
    exchange(method, url, headers, body, 3 * PATIENCE)
        .unwrap_or_else(|fault| panic!("{method} {url}: {fault}"))
}

/// Sends a request to a server that may be gone, and reads the whole answer.
pub fn try_send(
    method: &str,
    url: &str,
    headers: &[(&str, &str)],
    body: Option<&[u8]>,
) -> Result<Answer, ureq::Error> {
    exchange(method, url, headers, body, PATIENCE)
}

fn exchange(
    method: &str,
    url: &str,
    headers: &[(&str, &str)],
    body: Option<&[u8]>,
    timeout: Duration,
) -> Result<Answer, ureq::Error> {
    let agent: ureq::Agent = ureq::Agent::config_builder()
        .http_status_as_error(false)
        .timeout_global(Some(timeout))
        .max_redirects(0)
        .allow_non_standard_methods(true)
        .build()
        .into();
    let mut request = http::Request::builder().method(method).uri(url);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let response = match body {
        Some(body) => agent.run(request.body(body).unwrap()),
        None => agent.run(request.body(()).unwrap()),
    };
    let (parts, mut body) = response?.into_parts();
    let body = body.with_config().limit(1 << 30).read_to_vec()?;
    Ok(Answer {
        status: parts.status.as_u16(),
        headers: parts.headers,
        body,
    })
}

/// Sends bytes as they are and reads until the server closes the connection or nothing comes for
/// two seconds.
pub fn send_raw(authority: &str, bytes: &[u8]) -> String {
    let mut stream = TcpStream::connect(authority).unwrap();
    stream
        .set_read_timeout(Some(Duration::from_secs(2)))
        .unwrap();
    stream.write_all(bytes).unwrap();
    let mut answer = Vec::new();
    let mut piece = [0; 4096];
    while let Ok(count @ 1..) = stream.read(&mut piece) {
        answer.extend_from_slice(&piece[..count]);
    }
    String::from_utf8_lossy(&answer).into_owned()
}

/// A stream of server-sent events, read as it comes.
pub struct Events {
    connection: TcpStream,
    text: String,
}

impl Events {
    /// Opens a stream; `last` is the id of the last event seen, if any.
    pub fn open(server: &Server, path: &str, last: Option<&str>) -> Self {
        Self::open_with(
            server,
            path,
            &last
                .map(|last| format!("Last-Event-ID: {last}\r\n"))
                .unwrap_or_default(),
        )
    }

    /// Opens a stream with an access key.
    pub fn open_as(server: &Server, key: &str, path: &str) -> Self {
        Self::open_with(server, path, &format!("Authorization: Bearer {key}\r\n"))
    }

    fn open_with(server: &Server, path: &str, headers: &str) -> Self {
        let mut connection = TcpStream::connect(server.authority()).unwrap();
        connection.set_read_timeout(Some(PATIENCE)).unwrap();
        let head = format!(
            "GET {path} HTTP/1.1\r\nHost: {}\r\n{headers}\r\n",
            server.authority()
        );
        connection.write_all(head.as_bytes()).unwrap();
        let mut events = Self {
            connection,
            text: String::new(),
        };
        // Every stream begins with a comment. No event after it is missed.
        while !events.text.contains(":\n\n") {
            assert!(events.read() > 0, "{}", events.text);
        }
        events
    }

    /// The id and the data of the next event of that name. Events of other names wait until they
    /// are asked for.
    pub fn next(&mut self, name: &str) -> (String, serde_json::Value) {
        let wanted = format!("event: {name}\ndata: ");
        let start = Instant::now();
        loop {
            if let Some((before, rest)) = self.text.split_once(&wanted)
                && let Some((data, rest)) = rest.split_once('\n')
            {
                let id = before
                    .rsplit_once("id: ")
                    .map(|(_, id)| id.trim().to_owned())
                    .unwrap_or_default();
                let data = serde_json::from_str(data).unwrap();
                self.text = format!("{before}{rest}");
                return (id, data);
            }
            // An idle stream still sends a sign of life now and then, so this loop goes on.
            assert!(
                start.elapsed() < PATIENCE,
                "no event {name} within {PATIENCE:?}: {}",
                self.text
            );
            assert!(self.read() > 0, "the stream ended: {}", self.text);
        }
    }

    /// Whether the server's end of the connection is open, according to the kernel. A client that
    /// does not read need not notice that the server gave up.
    pub fn is_open_at_the_server(&self) -> bool {
        is_open_at_the_server(&self.connection)
    }

    /// Reads until the server ends the stream, and returns the text that [`Events::next`] did not
    /// take.
    pub fn end(mut self) -> String {
        // The connection stays open after the last chunk.
        while !self.text.ends_with("\r\n0\r\n\r\n") && self.read() > 0 {}
        self.text
    }

    fn read(&mut self) -> usize {
        let mut bytes = [0; 4096];
        let count = self.connection.read(&mut bytes).unwrap();
        self.text += &String::from_utf8_lossy(&bytes[..count]);
        count
    }
}

/// Whether the server's end of a connection is open, according to the kernel.
pub fn is_open_at_the_server(stream: &TcpStream) -> bool {
    const ESTABLISHED: &str = "01";
    let local = format!(":{:04X}", stream.peer_addr().unwrap().port());
    let remote = format!(":{:04X}", stream.local_addr().unwrap().port());
    let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
    table.lines().any(|line| {
        let mut fields = line.split_whitespace().skip(1);
        let (Some(own), Some(other), Some(state)) = (fields.next(), fields.next(), fields.next())
        else {
            return false;
        };
        own.ends_with(&local) && other.ends_with(&remote) && state == ESTABLISHED
    })
}

/// Waits until `claim` holds.
pub fn eventually(what: &str, claim: impl FnMut() -> bool) {
    within(PATIENCE, what, claim);
}

fn within(patience: Duration, what: &str, mut claim: impl FnMut() -> bool) {
    let start = Instant::now();
    while !claim() {
        assert!(
            start.elapsed() < patience,
            "not within {patience:?}: {what}"
        );
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Runs a program that must refuse to start, and returns its error: one sentence, with exit code 2.
/// If the program starts after all, it is killed.
pub fn refusal(command: &mut Command) -> String {
    let mut child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let start = Instant::now();
    while child.try_wait().unwrap().is_none() && start.elapsed() < PATIENCE {
        std::thread::sleep(Duration::from_millis(20));
    }
    drop(child.kill());
    let output = child.wait_with_output().unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(2), "{said}");
    assert!(output.stdout.is_empty());
    assert_eq!(said.trim().lines().count(), 1, "one sentence: {said}");
    said
}

/// Pseudo-random bytes. The same seed gives the same bytes.
pub fn noise(length: usize, seed: u64) -> Vec<u8> {
    let mut state = seed | 1;
    let mut bytes = Vec::with_capacity(length + 8);
    while bytes.len() < length {
        // Marsaglia, "Xorshift RNGs", section 3.
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        bytes.extend_from_slice(&state.to_le_bytes());
    }
    bytes.truncate(length);
    bytes
}
