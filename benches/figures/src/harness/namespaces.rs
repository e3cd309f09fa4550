//! Runs each node in its own network namespace, so that links can be cut and traffic can be
//! counted. Requires Linux, root and iproute2.
//!
//! ```text
//!  the hub's namespace:    bridge group0 ──── cable ──── bridge group1
//!                             │     │                       │
//!  a node's namespace:     gossip 10.77.0.N             gossip 10.77.0.N     and loopback
//! ```
//!
//! 1. Each namespace is unnamed and held open by a child process that reads a pipe from this
//!    program. When this program exits for any reason, the child exits and the namespace
//!    disappears. The machine's own network is not changed.
//! 2. This program's requests are not counted as traffic, because a thread enters the namespace and
//!    uses loopback.

use std::fs::File;
use std::io;
use std::net::TcpStream;
use std::os::fd::AsFd;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use gossip_cdn_cluster::interruption::go_on;
use gossip_cdn_cluster::{Node, Start};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::harness::client::Client;
use crate::harness::report::Broken;

/// The port of every node. They do not collide, because each node has a network of its own.
const PORT: u16 = 7701;
const OWN: &str = "/proc/thread-self/ns/net";

/// A network namespace, and the process that keeps it.
struct Namespace {
    process: Child,
    file: File,
}

impl Drop for Namespace {
    fn drop(&mut self) {
        // It may have ended already.
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

impl Namespace {
    fn new() -> Result<Self, Broken> {
        let own = std::fs::read_link(OWN)?;
        let mut process = Command::new("unshare")
            .args(["--net", "--", "cat"])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()?;
        let path = format!("/proc/{}/ns/net", process.id());
        // Until `unshare` has made the namespace, the path still leads to the one of this process.
        while std::fs::read_link(&path).is_ok_and(|found| found == own) {
            go_on()?;
            if let Some(status) = process.try_wait()? {
                return Err(Broken::new(format!(
                    "unshare ended with {status}: namespaces need root"
                )));
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        let namespace = Self {
            file: File::open(path)?,
            process,
        };
        namespace.run("ip link set lo up")?;
        Ok(namespace)
    }

    fn inside<T: Send>(&self, work: impl FnOnce() -> T + Send) -> Result<T, Broken> {
        Ok(inside(&self.file, work)?)
    }

    fn run(&self, command: &str) -> Result<(), Broken> {
        let mut words = command.split(' ');
        let mut process = Command::new(words.next().unwrap_or_default());
        process.args(words);
        let output = self.inside(|| process.output())??;
        if output.status.success() {
            return Ok(());
        }
        Err(Broken::new(format!(
            "{command}: {}",
            String::from_utf8_lossy(&output.stderr)
        )))
    }
}

/// Runs `work` on a thread that enters the namespace. Sockets and processes that it opens stay
/// there.
fn inside<T: Send>(namespace: &File, work: impl FnOnce() -> T + Send) -> io::Result<T> {
    let go = || {
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
        Ok(work())
    };
    std::thread::scope(|scope| scope.spawn(go).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// A namespace for a node.
pub(crate) struct Place {
    namespace: Namespace,
    number: u8,
}

/// The namespaces of one measurement.
pub(crate) struct Places {
    places: Vec<Place>,
    hub: Namespace,
}

impl Places {
    /// Makes a group for each number, with that many nodes. If there are two groups, a cable
    /// connects them.
    pub(crate) fn of(groups: &[u8]) -> Result<Self, Broken> {
        let hub = Namespace::new()?;
        for group in 0..groups.len() {
            hub.run(&format!("ip link add group{group} type bridge"))?;
            hub.run(&format!("ip link set group{group} up"))?;
        }
        if groups.len() == 2 {
            hub.run("ip link add cable0 type veth peer name cable1")?;
            hub.run("ip link set cable0 master group0 up")?;
            hub.run("ip link set cable1 master group1 up")?;
        }
        let mut places = Vec::new();
        for (group, count) in groups.iter().enumerate() {
            for _ in 0..*count {
                places.push(Place::new(u8::try_from(places.len() + 1)?, &hub, group)?);
            }
        }
        // Address resolution would be counted too, so the hardware addresses are set here.
        for (one, other) in places
            .iter()
            .flat_map(|one: &Place| places.iter().map(move |other| (one, other)))
        {
            if one.number != other.number {
                let neighbour = format!("10.77.0.{0} lladdr 02:00:00:00:00:{0:02x}", other.number);
                one.namespace.run(&format!(
                    "ip neigh replace {neighbour} dev gossip nud permanent"
                ))?;
            }
        }
        Ok(Self { places, hub })
    }

    /// The places, group by group.
    pub(crate) fn all(&self) -> &[Place] {
        &self.places
    }

    /// Cuts or restores the cable between the two groups.
    pub(crate) fn cable(&self, up: bool) -> Result<(), Broken> {
        self.hub.run(if up {
            "ip link set cable0 up"
        } else {
            "ip link set cable0 down"
        })
    }
}

impl Place {
    fn new(number: u8, hub: &Namespace, group: usize) -> Result<Self, Broken> {
        let namespace = Namespace::new()?;
        // IPv6 neighbour discovery would be counted too. Without IPv6 this write fails, and there
        // is nothing to switch off.
        let quiet = || std::fs::write("/proc/sys/net/ipv6/conf/default/disable_ipv6", "1");
        drop(namespace.inside(quiet)?);
        let pid = namespace.process.id();
        hub.run(&format!(
            "ip link add node{number} type veth peer name gossip netns {pid}"
        ))?;
        hub.run(&format!("ip link set node{number} master group{group} up"))?;
        namespace.run(&format!(
            "ip link set gossip address 02:00:00:00:00:{number:02x}"
        ))?;
        namespace.run(&format!("ip address add 10.77.0.{number}/24 dev gossip"))?;
        namespace.run("ip link set gossip up")?;
        Ok(Self { namespace, number })
    }

    /// Starts a node there, with that folder and without a bootstrap node.
    pub(crate) fn node(&self, data: &Path, flags: &[&str]) -> Result<Node, Broken> {
        let own = [
            "--no-bootstrap".to_owned(),
            "--advertise".to_owned(),
            self.address(),
        ];
        let flags = own
            .into_iter()
            .chain(flags.iter().map(|&flag| flag.to_owned()))
            .collect();
        let start = Start {
            listen: format!("0.0.0.0:{PORT}"),
            reached: Some(format!("http://127.0.0.1:{PORT}")),
            flags,
            ..Start::default()
        };
        self.namespace.inside(|| Node::start_as(data, start))
    }

    /// Starts the node there again, after it has ended.
    pub(crate) fn restart(&self, node: &mut Node) -> Result<(), Broken> {
        self.namespace.inside(|| node.restart())
    }

    /// A connection to the node there, over its loopback.
    pub(crate) fn client(&self) -> Result<Client, Broken> {
        let namespace = self.namespace.file.try_clone()?;
        let connect = move |authority: &str| inside(&namespace, || TcpStream::connect(authority))?;
        Ok(Client::by(
            Arc::new(connect),
            &format!("http://127.0.0.1:{PORT}"),
        )?)
    }

    /// The node's base URL for other nodes.
    pub(crate) fn address(&self) -> String {
        format!("http://10.77.0.{}:{PORT}", self.number)
    }

    /// The traffic between this node and the others, as the kernel counts it: Ethernet headers
    /// included.
    pub(crate) fn traffic(&self) -> Result<Traffic, Broken> {
        let table =
            std::fs::read_to_string(format!("/proc/{}/net/dev", self.namespace.process.id()))?;
        let line = table
            .lines()
            .find_map(|line| line.trim().strip_prefix("gossip:"));
        let numbers: Vec<u64> = line
            .unwrap_or_default()
            .split_whitespace()
            .filter_map(|number| number.parse().ok())
            .collect();
        // Eight columns for received traffic, bytes and packets first, then the same for sent
        // traffic.
        let flow = |column: usize| {
            Some(Flow {
                bytes: *numbers.get(column)?,
                packets: *numbers.get(column + 1)?,
            })
        };
        match (flow(0), flow(8)) {
            (Some(received), Some(sent)) => Ok(Traffic { received, sent }),
            _ => Err(Broken::new(
                "the kernel does not tell what the interface carried",
            )),
        }
    }
}

/// The traffic of an interface.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Traffic {
    pub(crate) received: Flow,
    pub(crate) sent: Flow,
}

/// The traffic in one direction.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Flow {
    pub(crate) bytes: u64,
    packets: u64,
}

/// Bytes of headers in a packet: Ethernet 14, IPv4 20, TCP with timestamps 32. (The first packet of
/// a connection has 8 more; an acknowledgement consists of headers only.)
const HEADERS: u64 = 66;

impl Flow {
    /// The traffic that all nodes have sent.
    pub(crate) fn sent(places: &[Place]) -> Result<Self, Broken> {
        places.iter().try_fold(Self::default(), |sum, place| {
            let sent = place.traffic()?.sent;
            Ok(Self {
                bytes: sum.bytes + sent.bytes,
                packets: sum.packets + sent.packets,
            })
        })
    }

    pub(crate) fn since(self, before: Self) -> Self {
        Self {
            bytes: self.bytes - before.bytes,
            packets: self.packets - before.packets,
        }
    }

    /// Bytes of HTTP: the traffic without the headers of packets.
    pub(crate) fn http(self) -> u64 {
        self.bytes.saturating_sub(self.packets * HEADERS)
    }
}
