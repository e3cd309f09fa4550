//! A web server whose responses a test writes by hand, and nodes in front of it.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use gossip_cdn_cluster::{Answer, Node, alive, eventually, site_in_front_of, try_send};
use gossip_cdn_world::net::{TcpListener, TcpStream};
use gossip_cdn_world::thread;

/// The host name of the origin's clients.
pub const NAME: &str = "www.example.org";
pub const FRESH: &str = "cache-control: max-age=600";
pub const MIB: usize = 1 << 20;

/// A request that the origin has received.
#[derive(Debug, Clone)]
pub struct Seen {
    pub method: String,
    pub path: String,
    /// The names are in lowercase.
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

/// The origin's end of a connection.
pub struct Wire(pub TcpStream);

pub struct Origin {
    pub url: String,
    seen: Arc<Mutex<Vec<Seen>>>,
    is_down: Arc<AtomicBool>,
    probes: Step,
}

/// A number that a test raises, and that the origin reads or waits for.
#[derive(Clone, Default)]
pub struct Step(Arc<AtomicUsize>);

impl Step {
    /// One handle for the test, and one for the origin.
    pub fn pair() -> (Self, Self) {
        let step = Self::default();
        (step.clone(), step)
    }

    pub fn get(&self) -> usize {
        self.0.load(Ordering::SeqCst)
    }

    pub fn raise(&self) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }

    pub fn wait_for(&self, number: usize) {
        eventually("the test lets the origin go on", || self.get() >= number);
    }
}

impl Seen {
    /// The values of a header, or the empty text.
    pub fn header(&self, name: &str) -> String {
        self.headers
            .iter()
            .filter(|(found, _)| found == name)
            .map(|(_, value)| value.as_str())
            .collect::<Vec<_>>()
            .join(", ")
    }

    /// The next request on a connection.
    pub fn read(stream: impl io::Read) -> io::Result<Self> {
        let mut reader = BufReader::new(stream);
        let lines: Vec<String> = (&mut reader)
            .lines()
            .map_while(Result::ok)
            .take_while(|line| !line.is_empty())
            .collect();
        let [method, path, _] = lines
            .first()
            .map_or("", String::as_str)
            .split(' ')
            .collect::<Vec<_>>()[..]
        else {
            return Err(io::ErrorKind::InvalidData.into());
        };
        let headers = lines
            .iter()
            .skip(1)
            .filter_map(|line| line.split_once(": "))
            .map(|(name, value)| (name.to_lowercase(), value.into()));
        let mut seen = Self {
            method: method.into(),
            path: path.into(),
            headers: headers.collect(),
            body: Vec::new(),
        };
        let length = seen.header("content-length").parse().unwrap_or(0);
        reader.by_ref().take(length).read_to_end(&mut seen.body)?;
        // Chunks are kept with their framing.
        while seen.header("transfer-encoding") == "chunked"
            && !seen.body.ends_with(b"0\r\n\r\n")
            && reader.read_until(b'\n', &mut seen.body)? > 0
        {}
        Ok(seen)
    }
}

impl Wire {
    pub fn send(&mut self, bytes: impl AsRef<[u8]>) {
        // The node may have hung up, which some tests intend.
        self.0.write_all(bytes.as_ref()).ok();
    }

    /// Sends a status and headers, which are separated by `|`.
    pub fn head(&mut self, status: u16, headers: &str) {
        let lines: String = headers
            .split('|')
            .filter(|line| !line.is_empty())
            .flat_map(|line| [line, "\r\n"])
            .collect();
        self.send(format!(
            "HTTP/1.1 {status} Any\r\nconnection: close\r\n{lines}\r\n"
        ));
    }

    pub fn respond(&mut self, status: u16, headers: &str, body: impl AsRef<[u8]>) {
        self.head(
            status,
            &format!("{headers}|content-length: {}", body.as_ref().len()),
        );
        self.send(body);
    }

    /// Answers like a file server: with the entity tag, and with 304 or one range if the request
    /// asks for that.
    pub fn file(&mut self, seen: &Seen, headers: &str, tag: &str, bytes: &[u8]) {
        let headers = format!("{headers}|etag: {tag}");
        let range = seen.header("range");
        let range = range
            .strip_prefix("bytes=")
            .filter(|_| ["", tag].contains(&seen.header("if-range").as_str()));
        match range
            .and_then(|range| range.split_once('-'))
            .map(|(first, last)| (first.parse::<usize>().ok(), last.parse::<usize>().ok()))
        {
            _ if seen.header("if-none-match") == tag => self.head(304, &headers),
            None => self.respond(200, &headers, bytes),
            Some((first, last)) => {
                let end = first
                    .and(last)
                    .map_or(bytes.len(), |last| bytes.len().min(last + 1));
                let start = first.unwrap_or_else(|| end.saturating_sub(last.unwrap()));
                self.respond(
                    206,
                    &format!(
                        "{headers}|content-range: bytes {start}-{}/{}",
                        end - 1,
                        bytes.len()
                    ),
                    &bytes[start..end],
                );
            }
        }
    }
}

impl Origin {
    /// Answers each request on a thread and a connection of its own. The probes of nodes get 200,
    /// and are not counted.
    pub fn start(answer: impl Fn(&Seen, &mut Wire) + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let answer = Arc::new(answer);
        let origin = Self {
            url: format!("http://{}", listener.local_addr().unwrap()),
            seen: Arc::default(),
            is_down: Arc::default(),
            probes: Step::default(),
        };
        let probes = origin.probes.clone();
        let all = Arc::clone(&origin.seen);
        let is_down = Arc::downgrade(&origin.is_down);
        thread::spawn(move || {
            for (stream, is_down) in listener
                .incoming()
                .map_while(|stream| stream.ok().zip(is_down.upgrade()))
            {
                let all = Arc::clone(&all);
                let answer = Arc::clone(&answer);
                let probes = probes.clone();
                thread::spawn(move || {
                    if let Some(seen) = Seen::read(&stream)
                        .ok()
                        .filter(|_| !is_down.load(Ordering::SeqCst))
                    {
                        if seen.header("user-agent") == "gossip-cdn-probe" {
                            probes.raise();
                            return Wire(stream).respond(200, "", "");
                        }
                        all.lock().unwrap().push(seen.clone());
                        answer(&seen, &mut Wire(stream));
                    }
                });
            }
        });
        origin
    }

    /// An origin whose pages are fresh for a long time, and show a version that the test raises.
    pub fn with_versions() -> (Self, Step) {
        let (version, shown) = Step::pair();
        let answer = move |seen: &Seen, wire: &mut Wire| {
            wire.respond(
                200,
                &format!("{FRESH}|surrogate-key: all {}", seen.path.replace('/', "")),
                shown.get().to_string(),
            );
        };
        (Self::start(answer), version)
    }

    /// From now on it closes each connection without a response.
    pub fn fail(&self) {
        self.is_down.store(true, Ordering::SeqCst);
    }

    pub fn seen(&self) -> Vec<Seen> {
        self.seen.lock().unwrap().clone()
    }

    pub fn probes(&self) -> usize {
        self.probes.get()
    }

    pub fn count(&self) -> usize {
        self.seen.lock().unwrap().len()
    }

    /// The file of the site `www` in front of it. Further settings of its only rule may follow.
    pub fn site(&self) -> String {
        site_in_front_of(NAME, &self.url)
    }

    /// The file of the site `www` in front of this origin, with the preset for mirrors.
    pub fn mirror(&self) -> String {
        format!("preset = 'mirror'\n{}", self.site())
    }

    /// Puts a node in front of it.
    pub fn behind(&self, node: Node) -> Node {
        node.caching(NAME, &self.url)
    }

    /// An open node that is alone.
    pub fn node(&self) -> Node {
        self.behind(Node::alone())
    }

    /// Three nodes of a closed network that know each other.
    pub fn network(&self) -> Vec<Node> {
        network_with(&self.site())
    }
}

/// Three nodes of a closed network that know each other, and serve that file as the site `www`.
pub fn network_with(site: &str) -> Vec<Node> {
    let mut nodes = vec![Node::locked()];
    nodes.extend([nodes[0].add_member(&[]), nodes[0].add_member(&[])]);
    eventually("all nodes are ready", || {
        nodes
            .iter()
            .all(|node| alive(node) == 3 && node.get("/readyz").status == 200)
    });
    nodes[0].apply_site("www", site);
    nodes
}

/// An open node that is alone, and serves that file as the site `www`.
pub fn node_with(site: &str) -> Node {
    let node = Node::alone();
    node.apply_site("www", site);
    node
}

/// Sends a request under the origin's name. It fails if the response breaks off.
pub fn try_ask(
    node: &Node,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
) -> Result<Answer, ureq::Error> {
    try_send(
        method,
        &node.url(path),
        &[&[("host", NAME)], headers].concat(),
        None,
    )
}

pub fn get_with(node: &Node, path: &str, headers: &[(&str, &str)]) -> Answer {
    try_ask(node, "GET", path, headers).unwrap()
}

pub fn get(node: &Node, path: &str) -> Answer {
    get_with(node, path, &[])
}

/// What the cache says about a response.
pub fn how(answer: &Answer) -> &str {
    answer
        .header("cache-status")
        .trim_start_matches("gossip-cdn; ")
}

/// Purges with the query that follows the host name, and returns the nodes that have not confirmed
/// it.
pub fn purge(node: &Node, query: &str) -> Vec<String> {
    let answer = node.as_admin("POST", &format!("/-/purges?url=http://{NAME}{query}"));
    assert_eq!(answer.status, 200, "{}", answer.text());
    serde_json::from_value(answer.json()["unconfirmed"].clone()).unwrap()
}
