//! The UDP sockets that send and receive heartbeats on the local network (`--lan`). The protocol
//! core interprets the heartbeats.
//!
//! 1. The receiving socket is bound to the multicast group or broadcast address, not only to the
//!    port, so it receives only datagrams sent to that address.
//! 2. Several nodes on one machine share the address, and each receives every heartbeat.
//! 3. Nothing leaves the network segment: multicast has a TTL of 1, and routers do not forward
//!    broadcasts.
//! 4. Sending never blocks. A datagram that the operating system rejects is treated as packet loss.
//!    The error is logged once, and not again until a send has succeeded.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};

use gossip_cdn_platform::net;
use gossip_cdn_protocol::wire::{Heartbeat, MAX_DATAGRAM};
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, ipproto, socket_with, sockopt};
use tokio::net::UdpSocket;

use super::host_of;

/// Where heartbeats go, and by which interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Segment {
    /// The multicast group or broadcast address, and the port.
    pub address: SocketAddrV4,
    /// The local address of the interface; unspecified leaves the choice to the system.
    pub interface: Ipv4Addr,
}

impl Segment {
    /// Returns the segment on which a node sends its heartbeats to `address`. It uses the interface
    /// that the node is `listening` on or, if that is every interface, the one with its
    /// `advertised` address.
    ///
    /// Returns `None` if the node listens on IPv6 only, which has no broadcast.
    pub fn of(address: SocketAddrV4, listening: SocketAddr, advertised: &str) -> Option<Self> {
        let interface = match listening.ip() {
            IpAddr::V4(ip) if !ip.is_unspecified() => ip,
            IpAddr::V6(ip) if !ip.is_unspecified() => ip.to_ipv4_mapped()?,
            IpAddr::V4(_) | IpAddr::V6(_) => {
                // If the advertised host is a name, the system chooses the interface.
                host_of(advertised)
                    .and_then(|host| host.parse().ok())
                    .unwrap_or(Ipv4Addr::UNSPECIFIED)
            }
        };
        Some(Self { address, interface })
    }
}

/// The two sockets of a node on its segment.
#[derive(Debug)]
pub struct Lan {
    segment: Segment,
    receiving: std::net::UdpSocket,
    sending: std::net::UdpSocket,
}

impl Lan {
    /// Opens the sockets that receive and send heartbeats on `segment`.
    pub fn open(segment: Segment) -> io::Result<Self> {
        net::require_real_network()?;
        let Segment { address, interface } = segment;
        let receiving = datagram_socket()?;
        sockopt::set_socket_reuseaddr(&receiving, true)?;
        // Systems other than Linux need this to share the address.
        sockopt::set_socket_reuseport(&receiving, true)?;
        bind(&receiving, &SocketAddr::V4(address))?;

        let sending = datagram_socket()?;
        bind(&sending, &SocketAddr::V4(SocketAddrV4::new(interface, 0)))?;

        if address.ip().is_multicast() {
            sockopt::set_ip_add_membership(&receiving, address.ip(), &interface)?;
            sockopt::set_ip_multicast_if(&sending, &interface)?;
            sockopt::set_ip_multicast_ttl(&sending, 1)?;
            // Other nodes on this machine must receive it too.
            sockopt::set_ip_multicast_loop(&sending, true)?;
        } else {
            sockopt::set_socket_broadcast(&sending, true)?;
        }

        // This sends nothing, but fails if the interface does not lead to the address.
        sending.connect(SocketAddr::V4(address))?;
        Ok(Self {
            segment,
            receiving,
            sending,
        })
    }

    /// Registers the sockets with the current runtime.
    pub fn start(self) -> io::Result<RunningLan> {
        let receiving = UdpSocket::from_std(self.receiving)?;
        Ok(RunningLan {
            segment: self.segment,
            receiving,
            sending: self.sending,
            is_failing: false,
            buffer: vec![0; MAX_DATAGRAM + 1],
        })
    }
}

/// Creates a non-blocking UDP socket that is not bound yet, so that its options can be set first.
fn datagram_socket() -> io::Result<std::net::UdpSocket> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(
        AddressFamily::INET,
        SocketType::DGRAM,
        flags,
        Some(ipproto::UDP),
    )?;
    Ok(socket.into())
}

/// The sockets of a running node on its segment.
#[derive(Debug)]
pub struct RunningLan {
    segment: Segment,
    receiving: UdpSocket,
    sending: std::net::UdpSocket,
    /// Whether the system refused the last datagram.
    is_failing: bool,
    /// One byte longer than the longest valid datagram, so that a longer one is recognised.
    buffer: Vec<u8>,
}

impl RunningLan {
    /// Sends a heartbeat without blocking. If the system does not accept it at once, it is lost.
    /// Only the first of consecutive errors is logged.
    pub fn send(&mut self, heartbeat: &Heartbeat) {
        let result = serde_json::to_vec(heartbeat)
            .map_err(io::Error::other)
            .and_then(|datagram| self.sending.send(&datagram));
        match result {
            Ok(_) => self.is_failing = false,
            Err(error) => {
                if !self.is_failing {
                    tracing::warn!(
                        address = %self.segment.address,
                        "cannot send heartbeats on the local network: {error}; will retry"
                    );
                }
                self.is_failing = true;
            }
        }
    }

    /// Receives the next datagram. No datagram is lost if the future is dropped.
    pub async fn receive(&mut self) -> Vec<u8> {
        loop {
            match self.receiving.recv(&mut self.buffer).await {
                Ok(length) => return self.buffer.iter().take(length).copied().collect(),
                // One datagram failed, not the socket. The pause lets other tasks run.
                Err(error) => {
                    tracing::debug!(%error, "cannot receive a heartbeat from the local network");
                    tokio::time::sleep(gossip_cdn_protocol::membership::lan::INTERVAL).await;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use gossip_cdn_protocol::model::horizon::Horizon;
    use gossip_cdn_protocol::{NodeId, PublicKey, WallTime};

    use super::*;

    /// A port that is free now; several sockets share it from then on.
    fn free_port() -> u16 {
        std::net::UdpSocket::bind("127.0.0.1:0")
            .unwrap()
            .local_addr()
            .unwrap()
            .port()
    }

    fn heartbeat() -> Heartbeat {
        let key = PublicKey([3; 32]);
        let id = NodeId::from_public_key(&key.0);
        Heartbeat {
            version: gossip_cdn_protocol::wire::VERSION,
            cluster: "c".into(),
            id,
            incarnation: 1,
            address: "http://127.0.0.1:1".into(),
            key,
        }
    }

    #[tokio::test]
    async fn everybody_on_the_segment_hears_a_heartbeat_the_sender_too() {
        for ip in [
            Ipv4Addr::new(239, 255, 77, 2),
            Ipv4Addr::new(127, 255, 255, 255),
        ] {
            let segment = Segment {
                address: SocketAddrV4::new(ip, free_port()),
                interface: Ipv4Addr::LOCALHOST,
            };
            let mut nodes: Vec<_> = (0..3)
                .map(|_| Lan::open(segment).unwrap().start().unwrap())
                .collect();
            nodes[0].send(&heartbeat());
            for node in &mut nodes {
                let datagram = tokio::time::timeout(Duration::from_secs(30), node.receive())
                    .await
                    .unwrap();
                assert_eq!(
                    Heartbeat::read(&datagram, "c", Horizon::at(WallTime(0))).unwrap(),
                    heartbeat()
                );
            }
        }
    }

    #[tokio::test]
    async fn a_datagram_that_is_too_long_is_heard_as_that() {
        let segment = Segment {
            address: SocketAddrV4::new(Ipv4Addr::new(127, 255, 255, 255), free_port()),
            interface: Ipv4Addr::LOCALHOST,
        };
        let mut node = Lan::open(segment).unwrap().start().unwrap();
        node.sending.send(&[b' '; 3000]).unwrap();
        let datagram = tokio::time::timeout(Duration::from_secs(30), node.receive())
            .await
            .unwrap();
        assert!(
            Heartbeat::read(&datagram, "c", Horizon::at(WallTime(0)))
                .unwrap_err()
                .to_string()
                .contains("bytes")
        );
    }

    #[test]
    fn the_interface_follows_from_where_a_node_listens() {
        let address = "239.255.77.1:7799".parse().unwrap();
        let interface = |listening: &str, advertised: &str| {
            Segment::of(address, listening.parse().unwrap(), advertised)
                .map(|segment| segment.interface.to_string())
        };
        assert_eq!(
            interface("127.0.0.1:1", "http://10.0.0.7:1").as_deref(),
            Some("127.0.0.1")
        );
        assert_eq!(
            interface("0.0.0.0:1", "http://10.0.0.7:1").as_deref(),
            Some("10.0.0.7")
        );
        assert_eq!(
            interface("[::]:1", "http://10.0.0.7:1").as_deref(),
            Some("10.0.0.7")
        );
        assert_eq!(
            interface("0.0.0.0:1", "http://cdn.example.org").as_deref(),
            Some("0.0.0.0")
        );
        assert_eq!(interface("[::1]:1", "http://[::1]:1"), None);
    }
}
