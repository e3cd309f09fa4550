//! The operating system as a host.

#![expect(
    clippy::disallowed_methods,
    reason = "this is the place that calls the operating system"
)]

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, ToSocketAddrs as _, UdpSocket};
use std::num::NonZero;
use std::path::Path;
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use rand::TryRng as _;
use tokio::net::TcpStream;
use tokio::signal::unix::{SignalKind, signal};

use super::{Host, routes};
use crate::file::{Access, Space};
use crate::net::{Listener, Socket};
use crate::process::Output;

/// How many connections the system keeps until they are accepted. The standard library asks
/// for 128. If more clients come at once, the system drops some, and they try again after a second.
const BACKLOG: i32 = 4096;

/// The machine on which the process runs.
pub(super) struct System;

impl Host for System {
    fn name(&self) -> String {
        let system = rustix::system::uname();
        system.nodename().to_string_lossy().into_owned()
    }

    fn wall_time(&self) -> SystemTime {
        SystemTime::now()
    }

    fn fill_random(&self, bytes: &mut [u8]) -> io::Result<()> {
        rand::rngs::SysRng
            .try_fill_bytes(bytes)
            .map_err(|error| io::Error::other(format!("cannot get random bytes: {error}")))
    }

    fn processors(&self) -> Option<usize> {
        // Counting reads files of the control group, and the callers include every disk operation.
        static PROCESSORS: std::sync::LazyLock<usize> = std::sync::LazyLock::new(|| {
            std::thread::available_parallelism().map_or(2, NonZero::get)
        });
        Some(*PROCESSORS)
    }

    fn work_delay(&self) -> Duration {
        Duration::ZERO
    }

    fn listen(&self, address: SocketAddr) -> io::Result<Listener> {
        let listener = TcpListener::bind(address)?;
        // A second call of `listen` changes the backlog.
        rustix::net::listen(&listener, BACKLOG)?;
        Ok(Listener::Tcp(listener))
    }

    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Socket>> {
        Box::pin(async move { Ok(Socket::Tcp(TcpStream::connect(address).await?)) })
    }

    fn resolve(&self, authority: &str) -> io::Result<Vec<SocketAddr>> {
        Ok(authority.to_socket_addrs()?.collect())
    }

    fn local_ip_towards(&self, destination: SocketAddr) -> Option<IpAddr> {
        let wildcard = if destination.is_ipv4() {
            "0.0.0.0:0"
        } else {
            "[::]:0"
        };
        // Connecting a datagram socket sends nothing, but makes the system choose the local address
        // for that destination.
        let socket = UdpSocket::bind(wildcard).ok()?;
        socket.connect(destination).ok()?;
        Some(socket.local_addr().ok()?.ip().to_canonical())
    }

    /// Only Linux has these tables. A service may be denied `/proc/net`, but not its own folder.
    fn subnets(&self) -> Vec<(IpAddr, u8)> {
        let table = |path| std::fs::read_to_string(path).unwrap_or_default();
        routes::subnets(
            &table("/proc/self/net/route"),
            &table("/proc/self/net/ipv6_route"),
        )
    }

    fn before_access(&self, _: &Path, _: Access) -> io::Result<()> {
        Ok(())
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        let disk = rustix::fs::statvfs(path)?;
        // If no file can be created, no byte counts as free. Some file systems do not count files.
        let is_out_of_files = disk.f_files > 0 && disk.f_favail == 0;
        let free_blocks = if is_out_of_files { 0 } else { disk.f_bavail };
        Ok(Space {
            size: disk.f_blocks.saturating_mul(disk.f_frsize),
            free: free_blocks.saturating_mul(disk.f_frsize),
        })
    }

    #[cfg(target_os = "linux")]
    fn fill_if_cached(&self, file: &File, offset: u64, buffer: &mut [u8]) -> bool {
        let length = buffer.len();
        let buffers = &mut [io::IoSliceMut::new(buffer)];
        let read = rustix::io::preadv2(file, buffers, offset, rustix::io::ReadWriteFlags::NOWAIT);
        read == Ok(length)
    }

    /// Only Linux can restrict a read to the page cache.
    #[cfg(not(target_os = "linux"))]
    fn fill_if_cached(&self, _: &File, _: u64, _: &mut [u8]) -> bool {
        false
    }

    fn variables(&self) -> Vec<(OsString, OsString)> {
        std::env::vars_os().collect()
    }

    fn input(&self) -> Box<dyn Read + Send> {
        Box::new(io::stdin())
    }

    fn output(&self, output: Output) -> Box<dyn Write + Send> {
        match output {
            Output::Standard => Box::new(io::stdout()),
            Output::Error => Box::new(io::stderr()),
        }
    }

    fn may_have_terminal(&self) -> bool {
        true
    }

    fn stop_signal(&self) -> io::Result<BoxFuture<'static, &'static str>> {
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        let mut hang_up = signal(SignalKind::hangup())?;
        Ok(Box::pin(async move {
            tokio::select! {
                _ = hang_up.recv() => "SIGHUP",
                _ = interrupt.recv() => "SIGINT",
                _ = terminate.recv() => "SIGTERM",
            }
        }))
    }
}
