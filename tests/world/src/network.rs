//! The network of a world: who listens where, and which links are cut or slow.
//!
//! Like processes on loopback, all machines share one space of addresses. A fault applies to a pair
//! of machines, whichever addresses they use.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use gossip_cdn_platform::net::{PipeListener, Socket};
use parking_lot::Mutex;
use rand::rngs::ChaCha8Rng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{Instant, sleep};

use crate::pipe::{Connection, End, Endpoint};
use crate::waiter::Waiters;

/// How often a connection that gets no answer is attempted, a second apart. Linux gives up after
/// about two minutes.
const ATTEMPTS: u32 = 127;
/// The ports of listeners that ask for any port. None is used twice.
const FIRST_LISTENING_PORT: u16 = 20_000;
/// The ports of outgoing connections, which are used in turn.
const FIRST_OUTGOING_PORT: u16 = 40_000;

/// The number of a machine in its world.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MachineId(pub(crate) usize);

/// The state of the link between two machines.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Link {
    /// Since when nothing gets through.
    pub(crate) cut_at: Option<Instant>,
    /// How much longer than usual bytes take.
    pub(crate) delay: Duration,
}

#[derive(Debug)]
pub(crate) struct Network {
    state: Mutex<State>,
    pub(crate) waiters: Arc<Waiters>,
}

#[derive(Debug)]
struct State {
    /// How many bytes each machine has read, by its id.
    received_bytes: Vec<usize>,
    /// By the lower and the higher id. Links that have never had a fault are absent.
    links: BTreeMap<[MachineId; 2], Link>,
    /// The address and the prefix length of each machine that has one besides loopback.
    interfaces: BTreeMap<MachineId, (IpAddr, u8)>,
    listeners: BTreeMap<SocketAddr, Weak<Backlog>>,
    connections: Vec<Weak<Connection>>,
    next_listening_port: u16,
    next_outgoing_port: u16,
    random: ChaCha8Rng,
}

fn pair(one: MachineId, other: MachineId) -> [MachineId; 2] {
    [one.min(other), one.max(other)]
}

impl Network {
    pub(crate) fn new(seed: u64) -> Self {
        let state = State {
            received_bytes: Vec::new(),
            links: BTreeMap::new(),
            interfaces: BTreeMap::new(),
            listeners: BTreeMap::new(),
            connections: Vec::new(),
            next_listening_port: FIRST_LISTENING_PORT,
            next_outgoing_port: FIRST_OUTGOING_PORT,
            random: ChaCha8Rng::seed_from_u64(!seed),
        };
        Self {
            state: Mutex::new(state),
            waiters: Arc::default(),
        }
    }

    pub(crate) fn add_machine(&self) -> MachineId {
        let mut state = self.state.lock();
        state.received_bytes.push(0);
        MachineId(state.received_bytes.len() - 1)
    }

    pub(crate) fn set_interface(&self, machine: MachineId, address: IpAddr, prefix: u8) {
        let interfaces = &mut self.state.lock().interfaces;
        interfaces.insert(machine, (address, prefix));
    }

    pub(crate) fn interface(&self, machine: MachineId) -> Option<(IpAddr, u8)> {
        self.state.lock().interfaces.get(&machine).copied()
    }

    pub(crate) fn count_received(&self, machine: MachineId, bytes: usize) {
        self.state.lock().received_bytes[machine.0] += bytes;
    }

    pub(crate) fn received_bytes(&self, machine: MachineId) -> usize {
        self.state.lock().received_bytes[machine.0]
    }

    pub(crate) fn link(&self, one: MachineId, other: MachineId) -> Link {
        let state = self.state.lock();
        let link = state.links.get(&pair(one, other));
        link.copied().unwrap_or_default()
    }

    /// Begins or ends a cut, and lets all connections see the change.
    pub(crate) fn set_cut(&self, one: MachineId, other: MachineId, is_cut: bool) {
        let mut state = self.state.lock();
        let link = state.links.entry(pair(one, other)).or_default();
        link.cut_at = is_cut.then(|| link.cut_at.unwrap_or_else(Instant::now));
        let connections = state.connections.clone();
        drop(state);

        for connection in connections.iter().filter_map(Weak::upgrade) {
            connection.wake();
        }
    }

    pub(crate) fn set_delay(&self, one: MachineId, other: MachineId, delay: Duration) {
        let mut state = self.state.lock();
        state.links.entry(pair(one, other)).or_default().delay = delay;
    }

    /// Opens a listener of `machine`. Port 0 takes a new port.
    pub(crate) fn listen(
        &self,
        machine: MachineId,
        mut address: SocketAddr,
    ) -> io::Result<Arc<Backlog>> {
        let mut state = self.state.lock();
        if address.port() == 0 {
            address.set_port(state.next_listening_port);
            state.next_listening_port += 1;
        }

        state.listeners.retain(|_, open| open.strong_count() > 0);
        let overlaps = |other: &SocketAddr| covers(*other, address) || covers(address, *other);
        if state.listeners.keys().any(overlaps) {
            return Err(ErrorKind::AddrInUse.into());
        }
        let backlog = Arc::new(Backlog {
            machine,
            address,
            waiting: Mutex::default(),
        });
        state.listeners.insert(address, Arc::downgrade(&backlog));
        Ok(backlog)
    }

    /// Opens a connection from `machine` to whoever listens at `address`.
    pub(crate) async fn connect(
        self: Arc<Self>,
        machine: MachineId,
        address: SocketAddr,
    ) -> io::Result<End> {
        let latency = Duration::from_millis(self.state.lock().random.random_range(1..=2));
        for _ in 0..ATTEMPTS {
            let link = match self.listener_at(address) {
                Some(listener) => self.link(machine, listener.machine),
                None => Link::default(),
            };
            if link.cut_at.is_some() {
                sleep(Duration::from_secs(1)).await;
                continue;
            }
            sleep(2 * (latency + link.delay)).await;
            let listener = self.listener_at(address);
            let listener = listener.ok_or(ErrorKind::ConnectionRefused)?;
            return Ok(self.establish(machine, address, &listener, latency));
        }
        Err(ErrorKind::TimedOut.into())
    }

    fn listener_at(&self, address: SocketAddr) -> Option<Arc<Backlog>> {
        let state = self.state.lock();
        let mut listeners = state.listeners.iter();
        listeners.find_map(|(own, open)| covers(*own, address).then(|| open.upgrade())?)
    }

    /// Creates a connection, gives one end to `listener`, and returns the other.
    fn establish(
        self: &Arc<Self>,
        machine: MachineId,
        address: SocketAddr,
        listener: &Backlog,
        latency: Duration,
    ) -> End {
        let mut state = self.state.lock();
        let port = state.next_outgoing_port;
        state.next_outgoing_port = port.checked_add(1).unwrap_or(FIRST_OUTGOING_PORT);
        let source = match state.interfaces.get(&machine) {
            Some((own, _prefix)) => *own,
            None => loopback_like(address),
        };
        let client = Endpoint {
            machine,
            address: SocketAddr::new(source, port),
        };
        let server = Endpoint {
            machine: listener.machine,
            address,
        };
        let connection = Connection::new(Arc::clone(self), [client, server], latency);
        state.connections.retain(|open| open.strong_count() > 0);
        state.connections.push(Arc::downgrade(&connection));
        drop(state);

        let [client_end, server_end] = connection.into_ends();
        listener.push(server_end);
        client_end
    }
}

/// Returns whether a listener at `listening` gets the connections to `address`.
fn covers(listening: SocketAddr, address: SocketAddr) -> bool {
    let is_wildcard = listening.ip().is_unspecified() && (listening.is_ipv6() || address.is_ipv4());
    listening.port() == address.port() && (is_wildcard || listening.ip() == address.ip())
}

/// Returns the loopback address of the same family as `address`.
pub(crate) fn loopback_like(address: SocketAddr) -> IpAddr {
    match address {
        SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
        SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
    }
}

/// A listener, with the connections that it has not accepted yet.
#[derive(Debug)]
pub(crate) struct Backlog {
    machine: MachineId,
    pub(crate) address: SocketAddr,
    waiting: Mutex<Waiting>,
}

#[derive(Debug, Default)]
struct Waiting {
    connections: VecDeque<End>,
    acceptor: Option<Waker>,
}

impl Backlog {
    fn push(&self, end: End) {
        let mut waiting = self.waiting.lock();
        waiting.connections.push_back(end);
        if let Some(acceptor) = waiting.acceptor.take() {
            acceptor.wake();
        }
    }

    pub(crate) fn poll_next(&self, context: &Context<'_>) -> Poll<End> {
        let mut waiting = self.waiting.lock();
        let Some(end) = waiting.connections.pop_front() else {
            waiting.acceptor = Some(context.waker().clone());
            return Poll::Pending;
        };
        Poll::Ready(end)
    }
}

impl PipeListener for Backlog {
    fn local_addr(&self) -> SocketAddr {
        self.address
    }

    fn poll_accept(&self, context: &mut Context<'_>) -> Poll<Socket> {
        self.poll_next(context).map(End::into_socket)
    }
}
