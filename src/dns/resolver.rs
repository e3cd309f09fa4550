//! Sends single queries to other name servers, and to the resolvers of this machine.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use gossip_cdn_platform::net;
use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use crate::transport::{MAX_DATAGRAM, read_frame, write_frame};

const PORT: u16 = 53;
/// How long a server may take.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Whether a server may ask others.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Recursion {
    Desired,
    Forbidden,
}

/// Sends a query to the resolvers in `/etc/resolv.conf`. Returns `None` if none of them answers it.
pub(crate) async fn resolve(name: &Name, kind: RecordType) -> Option<Message> {
    let config = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    let resolvers: Vec<IpAddr> = config.lines().filter_map(parse_nameserver).collect();
    ask_any(&resolvers, name, kind, Recursion::Desired).await
}

/// Parses a line of `resolv.conf` that has the form `nameserver ADDRESS`.
fn parse_nameserver(line: &str) -> Option<IpAddr> {
    let address = line.strip_prefix("nameserver")?.split_whitespace().next()?;
    address.parse().ok()
}

/// Looks up the IPv4 and IPv6 addresses of a name, with the resolvers of this machine.
pub(crate) async fn addresses_of(name: &Name) -> Vec<IpAddr> {
    let (ipv4, ipv6) = tokio::join!(
        resolve(name, RecordType::A),
        resolve(name, RecordType::AAAA)
    );
    let mut addresses = Vec::new();
    for response in [ipv4, ipv6].into_iter().flatten() {
        addresses.extend(
            response
                .answers
                .iter()
                .filter_map(|record| record.data.ip_addr()),
        );
    }
    addresses
}

/// Sends a query to several servers at once, and returns the first answer. NXDOMAIN counts as an
/// answer, and other errors do not.
pub(crate) async fn ask_any(
    servers: &[IpAddr],
    name: &Name,
    kind: RecordType,
    recursion: Recursion,
) -> Option<Message> {
    let mut query = Message::query();
    query.add_query(Query::query(name.clone(), kind));
    query.metadata.recursion_desired = recursion == Recursion::Desired;

    let mut pending: FuturesUnordered<_> = servers
        .iter()
        .map(|server| timeout(TIMEOUT, ask(*server, &query)))
        .collect();
    while let Some(result) = pending.next().await {
        let Ok(Some(response)) = result else {
            continue;
        };
        let code = response.metadata.response_code;
        let is_answer = matches!(code, ResponseCode::NoError | ResponseCode::NXDomain);
        if is_answer && response.metadata.id == query.metadata.id {
            return Some(response);
        }
    }
    None
}

/// Sends a query to one server over UDP, and again over TCP if the response is truncated or
/// malformed.
async fn ask(server: IpAddr, query: &Message) -> Option<Message> {
    net::require_real_network().ok()?;
    let packet = query.to_vec().ok()?;
    let local_address: IpAddr = if server.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind((local_address, 0)).await.ok()?;
    socket.connect((server, PORT)).await.ok()?;
    socket.send(&packet).await.ok()?;
    let mut datagram = Vec::with_capacity(MAX_DATAGRAM.into());
    socket.recv_buf(&mut datagram).await.ok()?;
    if let Ok(response) = Message::from_vec(&datagram)
        && !response.metadata.truncation
    {
        return Some(response);
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "like the datagram before, this is only for a real network"
    )]
    let mut stream = TcpStream::connect((server, PORT)).await.ok()?;
    write_frame(&mut stream, &packet).await?;
    let frame = read_frame(&mut stream, u16::MAX).await?;
    Message::from_vec(&frame).ok()
}
