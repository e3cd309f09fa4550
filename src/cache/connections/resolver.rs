//! Resolves the names of origins, but never to an address at which a cloud serves a machine's
//! credentials.
//!
//! A name can get another address after its site was checked. So an origin at such an address must
//! have the address itself in its URL, which needs the admin key, and for which no resolver is
//! asked.

use std::io;
use std::net::SocketAddr;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use gossip_cdn_platform::address::may_serve_metadata;
use hyper_util::client::legacy::connect::dns::{GaiResolver, Name};
use tower_service::Service;

#[derive(Clone)]
pub(crate) struct Resolver;

impl Service<Name> for Resolver {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// Resolves a name, and drops the addresses at which a cloud may serve credentials.
    fn call(&mut self, name: Name) -> Self::Future {
        Box::pin(async move {
            let addresses = GaiResolver::new().call(name).await?;
            let allowed =
                Vec::from_iter(addresses.filter(|address| !may_serve_metadata(address.ip())));
            if allowed.is_empty() {
                return Err(io::Error::other(
                    "the name leads to a link-local or metadata address; put that address into \
                     the URL instead",
                ));
            }
            Ok(allowed.into_iter())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn no_name_leads_to_a_link_local_address() {
        for name in ["169.254.169.254", "::ffff:169.254.0.1", "fe80::1"] {
            assert!(
                Resolver
                    .call(name.parse().unwrap())
                    .await
                    .unwrap_err()
                    .to_string()
                    .contains("link-local"),
                "{name}"
            );
        }
        assert!(Resolver.call("127.0.0.1".parse().unwrap()).await.is_ok());
    }
}
