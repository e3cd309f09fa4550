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

use super::{Clients, MAX_CONNECTIONS, json, malformed, post};
use crate::greeting::{Credential, Greeting, ROUTE, SignedStanding, Standing};
use crate::relays::Routes;

/// Greets peers. Use it on a thread with a local task set, such as an `EventLoop`.
pub struct Greeter {
    clients: Rc<Clients>,
    head: Envelope<()>,
    network_key: PublicKey,
    wants_health: bool,
}

impl Greeter {
    /// Creates a greeter for the node with the key `own`. `head` is the envelope of its messages,
    /// and `network_key` verifies the answers.
    pub fn new(own: &OwnKey, head: Envelope<()>, network_key: PublicKey) -> Self {
        Self {
            clients: Clients::new(own, Routes::default(), MAX_CONNECTIONS),
            head,
            network_key,
            wants_health: false,
        }
    }

    /// Makes this greeter also ask members for the health of their network.
    #[must_use]
    pub fn wanting_health(self) -> Self {
        Self {
            wants_health: true,
            ..self
        }
    }

    /// Greets the node at `address`, and returns its answer.
    pub fn greet<'a>(
        &'a self,
        address: SocketAddr,
        credential: &'a Credential,
    ) -> LocalBoxFuture<'a, Result<Standing, CallError>> {
        Box::pin(self.greet_unboxed(address, credential))
    }

    /// Sends a greeting with a new nonce to `address`, and verifies the signature of the answer.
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
        let path = format!("/gossip/{ROUTE}");
        let request = self
            .clients
            .request(Method::POST, self.head.sender, &target, &path);
        let body = json(&self.head.saying(greeting).unnamed())?;
        let answer = post(request, body, SMALL_CALL).await?;

        let signed: SignedStanding = serde_json::from_slice(&answer).map_err(malformed)?;
        signed
            .verify(nonce, self.network_key)
            .ok_or_else(|| malformed("the answer has a wrong signature"))
    }
}
