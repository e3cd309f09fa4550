//! The new node's side of [`crate::enrolment`]: asks a member for an invitation, and retries until the member is up.

use std::rc::Rc;
use std::time::Duration;

use awc::http::Method;
use bytes::Bytes;
use gossip_cdn_platform::clock;
use gossip_cdn_platform::tls::OwnKey;
use gossip_cdn_protocol::NodeId;
use gossip_cdn_protocol::calls::Target;
use gossip_cdn_protocol::io::CallError;
use gossip_cdn_protocol::model::admission::{Entrance, Invitation, OwnerKey};
use gossip_cdn_protocol::wire::{Envelope, Incompatible, MAX_BODY, SMALL_CALL, VERSION};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Clients, MOST, json, post, send};
use crate::enrolment::pake::KeyExchange;
use crate::enrolment::{BEGIN, Challenge, Outcome, PROVE, Password};
use crate::relays::Routes;

/// The pause after the first failed attempt. It doubles after each further one.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const LONGEST_PAUSE: Duration = Duration::from_secs(4);

/// Why a new node gives up asking for an invitation.
#[derive(Debug, thiserror::Error)]
pub enum EnrolmentError {
    /// The member at that address has not proved that it has the same root key.
    #[error("the node at {0} has a different root key; give all nodes the same key id and secret")]
    WrongKey(String),
    /// The member at that address refuses for that reason.
    #[error("the node at {0} refused the request with status {1}")]
    Refused(String, String),
    /// The member at that address runs a release that is too old or too new.
    #[error("cannot join the node at {0}: {1}")]
    Incompatible(String, Incompatible),
    /// The operating system provides no random bytes.
    #[error(transparent)]
    System(#[from] std::io::Error),
}

/// Why one attempt has failed.
enum AttemptError {
    /// A later attempt may succeed.
    Transient(String),
    Fatal(EnrolmentError),
}

/// Gets an invitation from the member at `address`, or from a member to which it refers. Waits as long as it takes.
/// A node that has its `owner` key needs only to know the member, because it may be the only one that can invite.
pub async fn ask_for_invitation(
    address: &str,
    password: &Password,
    cluster: &str,
    owner: Option<OwnerKey>,
) -> Result<Invitation, EnrolmentError> {
    // The data folder is not open yet, so the node connects with a temporary key.
    let seed = clock::entropy()?;
    let key = OwnKey::new(move || seed);
    let public = key.public().ok_or_else(|| std::io::Error::other("cannot create a TLS key"))?;
    let head =
        Envelope { version: VERSION, cluster: cluster.to_owned(), sender: NodeId::from_public_key(&public.0), incarnation: 0, body: () };
    let joiner = Joiner { clients: Clients::new(&key, Routes::default(), MOST), head, password, owner };
    let (mut pause, mut logged) = (FIRST_PAUSE, String::new());
    loop {
        match joiner.attempt(address).await {
            Ok(invitation) => return Ok(invitation),
            Err(AttemptError::Fatal(error)) => return Err(error),
            Err(AttemptError::Transient(why)) if why == logged => {}
            Err(AttemptError::Transient(why)) => {
                tracing::warn!("waiting to join the network: {why}");
                logged = why;
            }
        }
        tokio::time::sleep(pause).await;
        pause = LONGEST_PAUSE.min(2 * pause);
    }
}

struct Joiner<'a> {
    clients: Rc<Clients>,
    head: Envelope<()>,
    password: &'a Password,
    owner: Option<OwnerKey>,
}

impl Joiner<'_> {
    /// Asks the member at `address`, and follows its referral.
    async fn attempt(&self, address: &str) -> Result<Invitation, AttemptError> {
        let mut result = Err(AttemptError::Transient(format!("{address} cannot invite nodes, and the node with the owner key is down")));
        let holders = match self.ask(address).await? {
            (member, Outcome::Invitation(text)) => return self.accept(address, member, &text).await,
            (member, Outcome::Referral(holders)) => match &self.owner {
                Some(owner) => return Ok(owner.backup(vec![Entrance::new(member, address.to_owned())])),
                None => holders,
            },
        };
        for holder in holders {
            match self.ask(&holder).await {
                Ok((member, Outcome::Invitation(text))) => return self.accept(&holder, member, &text).await,
                Ok((_, Outcome::Referral(_))) => {}
                Err(error @ AttemptError::Transient(_)) => result = Err(error),
                Err(error @ AttemptError::Fatal(_)) => return Err(error),
            }
        }
        result
    }

    /// Runs the key exchange with one member. Also returns the fingerprint of the member's TLS key.
    async fn ask(&self, address: &str) -> Result<(NodeId, Outcome), AttemptError> {
        let seed = clock::entropy().map_err(|error| AttemptError::Fatal(error.into()))?;
        let exchange = KeyExchange::new(self.password, self.head.sender, seed);
        let Challenge { member, share, proof } = self.call(address, None, BEGIN, exchange.share).await?;
        let proofs = exchange.finish_as_joiner(member, share).filter(|proofs| proofs.of_member == proof);
        let proof = proofs.map(|proofs| *proofs.of_joiner.as_bytes());
        // This request goes only to the TLS key that the proofs cover. Without a proof, the member logs a warning.
        let outcome = self.call(address, Some(member), PROVE, proof).await;
        if proof.is_none() {
            return Err(AttemptError::Fatal(EnrolmentError::WrongKey(address.to_owned())));
        }
        Ok((member, outcome?))
    }

    /// Checks that the member can be reached at the address that it advertises, because all later calls go there.
    async fn accept(&self, address: &str, member: NodeId, text: &str) -> Result<Invitation, AttemptError> {
        let invitation: Invitation = text.parse().map_err(|_| AttemptError::Transient(format!("{address} sent an invalid invitation")))?;
        for entrance in &invitation.entrances {
            let request =
                self.clients.request(Method::GET, self.head.sender, &Target::new(Some(member), entrance.address.clone()), "/healthz");
            if send(request, Bytes::new(), SMALL_CALL, MAX_BODY).await.is_err() {
                return Err(AttemptError::Transient(format!(
                    "the node at {address} advertises {}, which is unreachable from here; restart that node with --advertise {address}",
                    entrance.address
                )));
            }
        }
        Ok(invitation)
    }

    async fn call<T: DeserializeOwned>(
        &self,
        address: &str,
        member: Option<NodeId>,
        route: &str,
        body: impl Serialize,
    ) -> Result<T, AttemptError> {
        let calling = async {
            let request =
                self.clients.request(Method::POST, self.head.sender, &Target::new(member, address.to_owned()), &format!("/gossip/{route}"));
            let answer = post(request, json(&self.head.saying(body).unnamed())?, SMALL_CALL).await?;
            serde_json::from_slice(&answer).map_err(|error| CallError::Malformed(error.to_string()))
        };
        calling.await.map_err(|error| match error {
            CallError::Refused(why) => AttemptError::Fatal(EnrolmentError::Refused(address.to_owned(), why)),
            CallError::Incompatible(error) => AttemptError::Fatal(EnrolmentError::Incompatible(address.to_owned(), error)),
            CallError::Busy => AttemptError::Transient(format!("{address} is busy, or has had too many failed attempts to join")),
            CallError::Unreachable | CallError::AnotherNode(_) | CallError::Malformed(_) => AttemptError::Transient(format!(
                "no node responds at {address} yet (the first node of a network must start without --join)"
            )),
        })
    }
}
