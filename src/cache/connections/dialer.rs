//! Opens connections to origins, but never to a name whose address is one at which a cloud serves a
//! machine's credentials.
//!
//! A name can get another address after its site was checked. So an origin at such an address must
//! have the address itself in its URL, which needs the admin key.

use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use gossip_cdn_platform::address::may_serve_metadata;
use gossip_cdn_platform::net::{self, Socket};
use http1::Uri;
use http1::uri::Scheme;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::TokioIo;
use tokio::time::timeout;
use tower_service::Service;

/// How long connecting may take, for all addresses of one family together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The head start of the family of the first address (RFC 6555, "Happy Eyeballs").
const HEAD_START: Duration = Duration::from_millis(300);

/// The connector of hyper's client, without TLS.
#[derive(Clone)]
pub(crate) struct Dialer;

impl Service<Uri> for Dialer {
    type Response = OriginSocket;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<OriginSocket>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Self::Future {
        Box::pin(async move {
            let socket = connect(addresses_of(&url).await?).await?;
            socket.set_nodelay()?;
            Ok(OriginSocket(TokioIo::new(socket)))
        })
    }
}

/// Returns the address in `url`, or else the allowed addresses of its host name.
async fn addresses_of(url: &Uri) -> io::Result<Vec<SocketAddr>> {
    let is_https = url.scheme() == Some(&Scheme::HTTPS);
    let port = url.port_u16().unwrap_or(if is_https { 443 } else { 80 });
    let host = url.host().unwrap_or_default();
    // An IPv6 address in a URL is in brackets.
    match host.trim_matches(['[', ']']).parse() {
        Ok(ip) => Ok(vec![SocketAddr::new(ip, port)]),
        Err(_) => resolve(&format!("{host}:{port}")).await,
    }
}

/// Resolves `host:port`, and drops the addresses at which a cloud may serve credentials.
async fn resolve(authority: &str) -> io::Result<Vec<SocketAddr>> {
    let mut addresses = net::resolve(authority).await?;
    addresses.retain(|address| !may_serve_metadata(address.ip()));
    if addresses.is_empty() {
        return Err(io::Error::other(
            "the name leads to a link-local or metadata address; put that address into the URL \
             instead",
        ));
    }
    Ok(addresses)
}

/// Connects to one of the `addresses`. The family (IPv4 or IPv6) of the first one is tried first,
/// and the other family when that has failed or has had its head start.
async fn connect(addresses: Vec<SocketAddr>) -> io::Result<Socket> {
    let prefers_ipv4 = addresses.first().is_some_and(SocketAddr::is_ipv4);
    let (preferred, others): (Vec<_>, Vec<_>) = addresses
        .into_iter()
        .partition(|address| address.is_ipv4() == prefers_ipv4);
    let mut first = pin!(connect_in_turn(&preferred));
    if others.is_empty() {
        return first.await;
    }

    let mut second = pin!(connect_in_turn(&others));
    match timeout(HEAD_START, &mut first).await {
        Ok(Ok(socket)) => Ok(socket),
        Ok(Err(_)) => second.await,
        Err(_) => tokio::select! {
            biased;
            result = &mut first => match result {
                Ok(socket) => Ok(socket),
                Err(_) => second.await,
            },
            result = &mut second => match result {
                Ok(socket) => Ok(socket),
                Err(_) => first.await,
            },
        },
    }
}

/// Tries one address after the other, each for its share of [`CONNECT_TIMEOUT`]. Fails with the
/// error of the first one.
async fn connect_in_turn(addresses: &[SocketAddr]) -> io::Result<Socket> {
    let count = u32::try_from(addresses.len()).unwrap_or(u32::MAX);
    let mut first_error = None;
    for address in addresses {
        let error = match timeout(CONNECT_TIMEOUT / count, Socket::connect(*address)).await {
            Ok(Ok(socket)) => return Ok(socket),
            Ok(Err(error)) => error,
            Err(elapsed) => elapsed.into(),
        };
        first_error.get_or_insert(error);
    }
    Err(first_error.unwrap_or_else(|| io::ErrorKind::NetworkUnreachable.into()))
}

/// A connection to an origin, as hyper takes it.
pub(crate) struct OriginSocket(TokioIo<Socket>);

impl Connection for OriginSocket {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl Read for OriginSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl Write for OriginSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn no_name_leads_to_a_link_local_address() {
        for name in ["169.254.169.254", "[::ffff:169.254.0.1]", "[fe80::1]"] {
            let error = resolve(&format!("{name}:80")).await.unwrap_err();
            assert!(error.to_string().contains("link-local"), "{name}");
        }
        assert!(resolve("127.0.0.1:80").await.is_ok());
    }

    #[tokio::test]
    async fn an_address_in_the_url_is_used_as_it_is() {
        for (url, address) in [
            ("http://169.254.169.254/", "169.254.169.254:80"),
            ("https://[fe80::1]/", "[fe80::1]:443"),
        ] {
            let addresses = addresses_of(&url.parse().unwrap()).await.unwrap();
            assert_eq!(addresses, [address.parse::<SocketAddr>().unwrap()]);
        }
    }

    #[tokio::test]
    async fn the_other_addresses_are_tried_if_the_first_ones_fail() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let open = listener.local_addr().unwrap();
        let closed = ["[::1]:1", "127.0.0.1:1"].map(|address| address.parse().unwrap());
        let socket = connect(vec![closed[0], closed[1], open]).await.unwrap();
        assert_eq!(socket.peer_addr().unwrap(), open);
    }
}
