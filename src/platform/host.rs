//! The machine on which a program runs: the operating system, or a simulated machine in a test.
//!
//! 1. Time, random bytes, sockets, threads, free space, the environment and the standard streams
//!    come from the [`current`] host, through the other modules of this crate. `clippy.toml` bans
//!    the functions of the standard library and of tokio that would bypass it.
//! 2. The host belongs to the thread, as tokio's runtime does, so it also applies in code that a
//!    library calls. It is the operating system unless a test has called [`enter`].
//! 3. Files are always real. A host only decides whether an operation on one fails.
//!
//! Timers need no host: they use tokio's clock, which a test can pause.

mod routes;
mod system;

use std::cell::RefCell;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;

use crate::file::{Access, Space};
use crate::net::{Listener, Socket};
use crate::process::Output;

thread_local! {
    static CURRENT: RefCell<Rc<dyn Host>> = RefCell::new(Rc::new(system::System));
}

/// Everything that a program takes from its machine.
pub trait Host {
    /// Returns the machine's host name.
    fn name(&self) -> String;

    /// Returns the time of the machine's wall clock.
    fn wall_time(&self) -> SystemTime;

    /// Fills `bytes` with random bytes.
    fn fill_random(&self, bytes: &mut [u8]) -> io::Result<()>;

    /// Returns how many threads can run at once, or `None` if no thread may be started. All work
    /// then runs in local tasks of the caller's thread.
    fn processors(&self) -> Option<usize>;

    /// Returns how long the next piece of blocking work waits before it runs in place. This applies
    /// only to a host without threads.
    fn work_delay(&self) -> Duration;

    /// Opens a socket that listens on `address`. Port 0 takes a free port.
    fn listen(&self, address: SocketAddr) -> io::Result<Listener>;

    /// Opens a connection to `address`.
    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Socket>>;

    /// Returns the addresses of `authority`, which is `host:port`. Blocks.
    fn resolve(&self, authority: &str) -> io::Result<Vec<SocketAddr>>;

    /// Returns the local address from which the machine reaches `destination`, or `None` if it has
    /// no route there.
    fn local_ip_towards(&self, destination: SocketAddr) -> Option<IpAddr>;

    /// Returns the subnets that the machine reaches without a router, each as an address and the
    /// length of its prefix.
    fn subnets(&self) -> Vec<(IpAddr, u8)>;

    /// Is called before a file at or below `path` is read or changed. An error stands for the
    /// answer of the disk.
    fn before_access(&self, path: &Path, access: Access) -> io::Result<()>;

    /// Measures the file system that contains `path`.
    fn space(&self, path: &Path) -> io::Result<Space>;

    /// Fills `buffer` from `offset` on if that needs no wait for the disk, and returns whether it
    /// did.
    fn fill_if_cached(&self, file: &File, offset: u64, buffer: &mut [u8]) -> bool;

    /// Returns the names and the values of all environment variables.
    fn variables(&self) -> Vec<(OsString, OsString)>;

    /// Returns the standard input.
    fn input(&self) -> Box<dyn Read + Send>;

    /// Returns the standard output or the standard error.
    fn output(&self, output: Output) -> Box<dyn Write + Send>;

    /// Returns whether the standard streams are those of the process, which may be a terminal.
    fn may_have_terminal(&self) -> bool;

    /// Returns a future that resolves to the name of the next signal that asks the program to stop.
    fn stop_signal(&self) -> io::Result<BoxFuture<'static, &'static str>>;
}

/// Returns the host of this thread.
pub fn current() -> Rc<dyn Host> {
    // A destructor may run after the thread's variables are gone.
    CURRENT
        .try_with(|current| Rc::clone(&current.borrow()))
        .unwrap_or_else(|_| Rc::new(system::System))
}

/// Returns whether the host of this thread is simulated. Code that only the operating system can
/// serve must then leave the real machine alone.
pub fn is_simulated() -> bool {
    current().processors().is_none()
}

/// Makes `host` the host of this thread, until the result is dropped.
pub fn enter(host: Rc<dyn Host>) -> Entered {
    Entered {
        previous: CURRENT.replace(host),
    }
}

/// Restores the previous host of its thread when it is dropped.
#[must_use]
pub struct Entered {
    previous: Rc<dyn Host>,
}

impl Drop for Entered {
    fn drop(&mut self) {
        CURRENT.set(Rc::clone(&self.previous));
    }
}
