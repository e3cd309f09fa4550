//! What a simulated process takes from its machine.

use std::cell::RefCell;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Cursor, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use gossip_cdn_platform::file::{Access, Space};
use gossip_cdn_platform::host::Host;
use gossip_cdn_platform::net::{Listener, Socket};
use gossip_cdn_platform::process::Output;
use rand::RngExt as _;
use rand::rngs::ChaCha8Rng;
use tokio::time::Instant;

use crate::network::loopback_like;
use crate::process::{Printer, State};
use crate::world::Shared;
use crate::{Launch, Machine};

/// When a world begins: on 1 January 2100. Libraries that compare a date with the real clock then
/// never find it expired.
const BEGINNING: Duration = Duration::from_secs(4_102_444_800);

/// The host of one process, or of one thread of the test.
pub(crate) struct Simulated {
    machine: Machine,
    process: Arc<State>,
    /// When the world began.
    start: Instant,
    random: RefCell<ChaCha8Rng>,
}

impl Simulated {
    pub(crate) fn new(world: &Shared, machine: Machine, process: Arc<State>) -> Self {
        Self {
            machine,
            process,
            start: world.start,
            random: RefCell::new(world.fork_random()),
        }
    }

    /// Returns a host for a thread of the test.
    pub(crate) fn of_test(world: &Shared) -> Self {
        let machine = world.test_machine.clone();
        let process = State::new(&machine, Launch::default());
        Self::new(world, machine, process)
    }
}

impl Host for Simulated {
    /// Like processes on loopback, all machines have the same name.
    fn name(&self) -> String {
        "simulated".to_owned()
    }

    fn wall_time(&self) -> SystemTime {
        let true_time = SystemTime::UNIX_EPOCH + BEGINNING + self.start.elapsed();
        let offset = self.machine.clock_offset();
        let distance = Duration::from_millis(offset.unsigned_abs());
        if offset < 0 {
            true_time - distance
        } else {
            true_time + distance
        }
    }

    fn fill_random(&self, bytes: &mut [u8]) -> io::Result<()> {
        self.random.borrow_mut().fill(bytes);
        Ok(())
    }

    fn processors(&self) -> Option<usize> {
        None
    }

    /// Most work is quick, and some is overtaken by several later requests.
    fn work_delay(&self) -> Duration {
        let mut random = self.random.borrow_mut();
        let longest = if random.random_ratio(1, 50) { 30 } else { 2 };
        Duration::from_millis(random.random_range(0..=longest))
    }

    fn listen(&self, address: SocketAddr) -> io::Result<Listener> {
        let backlog = self.machine.network.listen(self.machine.id, address)?;
        Ok(Listener::Pipes(backlog))
    }

    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Socket>> {
        if !self.machine.can_connect() {
            return Box::pin(async { Err(io::ErrorKind::AddrNotAvailable.into()) });
        }
        let connecting = Arc::clone(&self.machine.network).connect(self.machine.id, address);
        Box::pin(async move { Ok(connecting.await?.into_socket()) })
    }

    /// The only names are `localhost` and those under `.test`, and all stand for 127.0.0.1.
    fn resolve(&self, authority: &str) -> io::Result<Vec<SocketAddr>> {
        let is_known = |host: &str| match host.rsplit_once('.') {
            Some((_, domain)) => domain == "test" && self.machine.has_dns(),
            None => host == "localhost",
        };
        let address = match authority.rsplit_once(':') {
            Some((host, port)) if is_known(host) => port
                .parse()
                .ok()
                .map(|port| (Ipv4Addr::LOCALHOST, port).into()),
            Some(_) | None => authority.parse().ok(),
        };
        match address {
            Some(address) => Ok(vec![address]),
            None => Err(io::Error::other("failed to look up address information")),
        }
    }

    /// Only a machine that was given an address has a default route.
    fn local_ip_towards(&self, destination: SocketAddr) -> Option<IpAddr> {
        let ip = destination.ip();
        if ip.is_loopback() || ip.is_unspecified() {
            return Some(loopback_like(destination));
        }
        let (own, _prefix) = self.machine.network.interface(self.machine.id)?;
        Some(own)
    }

    fn subnets(&self) -> Vec<(IpAddr, u8)> {
        Vec::from_iter(self.machine.network.interface(self.machine.id))
    }

    fn before_access(&self, path: &Path, access: Access) -> io::Result<()> {
        if access == Access::Write {
            self.process.on_write();
        }
        self.machine.check_access(path, access)
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        // A real file system cannot be measured through a path that does not exist.
        path.metadata()?;
        Ok(self.machine.space())
    }

    /// Half of all reads find their bytes in the page cache, and none while a disk fails.
    fn fill_if_cached(&self, file: &File, offset: u64, buffer: &mut [u8]) -> bool {
        self.random.borrow_mut().random()
            && !self.machine.has_failing_disk()
            && file.read_exact_at(buffer, offset).is_ok()
    }

    fn variables(&self) -> Vec<(OsString, OsString)> {
        self.process.launch.variables.clone()
    }

    fn input(&self) -> Box<dyn Read + Send> {
        Box::new(Cursor::new(self.process.launch.input.clone()))
    }

    fn output(&self, output: Output) -> Box<dyn Write + Send> {
        Box::new(Printer {
            process: Arc::clone(&self.process),
            output,
        })
    }

    fn may_have_terminal(&self) -> bool {
        false
    }

    fn stop_signal(&self) -> io::Result<BoxFuture<'static, &'static str>> {
        let signal = self.process.next_stop_signal();
        Ok(Box::pin(async move {
            signal.await.ok();
            "SIGTERM"
        }))
    }
}
