//! The caller's side of a [greeting](crate::greeting).

use std::net::SocketAddr;
use std::rc::Rc;

use awc::http::Method;
use futures_util::future::LocalBoxFuture;
use gossip_cdn_platform::clock;
use gossip_cdn_platform::tls::OwnKey;
use gossip_cdn_protocol::calls::Target;
use gossip_cdn_protocol::io::CallError;
use gossip_cdn_protocol::wire::{Envelope, SMALL_CALL};
use gossip_cdn_protocol::{ContentHash, PublicKey};

use super::{Clients, MOST, json, post};
use crate::greeting::{Credential, Greeting, ROUTE, SignedStanding, Standing};
use crate::relays::Routes;

/// Greets peers. Use it on a thread with a local task set: an arbiter.
pub struct Greeter {
    clients: Rc<Clients>,
    head: Envelope<()>,
    network_key: PublicKey,
    wants_health: bool,
}

impl Greeter {
    /// A greeter for the node with that key and that head of its messages.
    pub fn new(own: &OwnKey, head: Envelope<()>, network_key: PublicKey) -> Self {
        Self {
            clients: Clients::new(own, Routes::default(), MOST),
            head,
            network_key,
            wants_health: false,
        }
    }

    /// The same, and members are asked for the health of their network.
    #[must_use]
    pub fn wanting_health(self) -> Self {
        Self {
            wants_health: true,
            ..self
        }
    }

    /// Greets the node at that address.
    pub fn greet<'a>(
        &'a self,
        address: SocketAddr,
        credential: &'a Credential,
    ) -> LocalBoxFuture<'a, Result<Standing, CallError>> {
        Box::pin(self.greet_unboxed(address, credential))
    }

    async fn greet_unboxed(
        &self,
        address: SocketAddr,
        credential: &Credential,
    ) -> Result<Standing, CallError> {
        let nonce = ContentHash(clock::entropy().map_err(|_| CallError::Busy)?);
        let greeting = Greeting {
            nonce,
            credential: credential.clone(),
            wants_health: self.wants_health,
        };
        let target = Target::new(None, format!("http://{address}"));
        let request = self.clients.request(
            Method::POST,
            self.head.sender,
            &target,
            &format!("/gossip/{ROUTE}"),
        );
        let answer = post(
            request,
            json(&self.head.saying(greeting).unnamed())?,
            SMALL_CALL,
        )
        .await?;
        let signed = serde_json::from_slice::<SignedStanding>(&answer)
            .map_err(|error| CallError::Malformed(error.to_string()))?;
        signed
            .open(nonce, self.network_key)
            .ok_or_else(|| CallError::Malformed("the answer has a wrong signature".to_owned()))
    }
}
