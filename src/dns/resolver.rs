//! Sends single queries to other name servers, and to the resolvers of this machine.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use crate::reply::MAX_DATAGRAM;
use crate::server::{read_frame, write_frame};

const PORT: u16 = 53;
/// How long a server may take.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Whether a server may ask others.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Recursion {
    Desired,
    Forbidden,
}

/// Asks the resolvers of this machine. `None` if none of them finds out.
pub(crate) async fn resolve(name: &Name, kind: RecordType) -> Option<Message> {
    let config = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    let resolvers = config.lines().filter_map(|line| {
        line.strip_prefix("nameserver")?
            .split_whitespace()
            .next()?
            .parse()
            .ok()
    });
    ask_any(&Vec::from_iter(resolvers), name, kind, Recursion::Desired).await
}

/// The addresses of a name, according to the resolvers of this machine.
pub(crate) async fn addresses_of(name: &Name) -> Vec<IpAddr> {
    let (ipv4, ipv6) = tokio::join!(
        resolve(name, RecordType::A),
        resolve(name, RecordType::AAAA)
    );
    ipv4.into_iter()
        .chain(ipv6)
        .flat_map(|response| response.answers)
        .filter_map(|record| record.data.ip_addr())
        .collect()
}

/// Asks several servers at once, and returns the first response that is no error.
pub(crate) async fn ask_any(
    servers: &[IpAddr],
    name: &Name,
    kind: RecordType,
    recursion: Recursion,
) -> Option<Message> {
    let mut query = Message::query();
    query
        .add_query(Query::query(name.clone(), kind))
        .metadata
        .recursion_desired = recursion == Recursion::Desired;
    let mut asking = FuturesUnordered::from_iter(
        servers
            .iter()
            .map(|server| timeout(TIMEOUT, ask(*server, &query))),
    );
    loop {
        if let Ok(Some(response)) = asking.next().await?
            && response.metadata.id == query.metadata.id
            && matches!(
                response.metadata.response_code,
                ResponseCode::NoError | ResponseCode::NXDomain
            )
        {
            return Some(response);
        }
    }
}

async fn ask(server: IpAddr, query: &Message) -> Option<Message> {
    let packet = query.to_vec().ok()?;
    let any: IpAddr = if server.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind((any, 0)).await.ok()?;
    socket.connect((server, PORT)).await.ok()?;
    socket.send(&packet).await.ok()?;
    let mut received = Vec::with_capacity(MAX_DATAGRAM.into());
    socket.recv_buf(&mut received).await.ok()?;
    if let Some(response) = Message::from_vec(&received)
        .ok()
        .filter(|response| !response.metadata.truncation)
    {
        return Some(response);
    }
    let mut stream = TcpStream::connect((server, PORT)).await.ok()?;
    write_frame(&mut stream, &packet).await?;
    Message::from_vec(&read_frame(&mut stream, u16::MAX).await?).ok()
}
