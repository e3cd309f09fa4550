//! Finds ports that stay free until a server takes them, and while that server is down.
//!
//! Binding port 0 and closing the socket again does not do that: the system may give the same port
//! to the next socket that asks for any. So these ports are below its range for such sockets, which
//! begins at 32768 on Linux.

use std::net::{TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};

/// `tests/harness.py` uses the ports from 16,000 up to these.
const PORTS: Range<u32> = 24_000..32_000;

/// A real port that is free for TCP and UDP at every address, and that no other test gets.
pub fn free_port() -> u16 {
    static TAKEN: AtomicU32 = AtomicU32::new(0);
    // Test programs that run at the same time begin far from each other.
    let first = std::process::id() % 8_000 * 1_237;
    for _ in PORTS {
        let offset = first + TAKEN.fetch_add(1, Ordering::Relaxed);
        let port = u16::try_from(PORTS.start + offset % (PORTS.end - PORTS.start)).unwrap();
        if is_free(port) {
            return port;
        }
    }
    panic!("all ports in {PORTS:?} are in use");
}

fn is_free(port: u16) -> bool {
    TcpListener::bind(("0.0.0.0", port)).is_ok() && UdpSocket::bind(("0.0.0.0", port)).is_ok()
}
