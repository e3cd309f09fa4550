//! Lists the members, connects to a new one, and retires one by draining or forgetting it.

use std::time::Duration;

use gossip_cdn_protocol::io::{CallError, ForgetError, MemberView};
use gossip_cdn_protocol::model::admission;
use gossip_cdn_protocol::model::layout::{LayoutChange, SettingsChange};
use gossip_cdn_protocol::model::member::is_base_url;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::{Member, MemberState, NodeId};
use gossip_cdn_schema::members::MemberResponse;
use gossip_cdn_schema::time::rfc3339;

use super::before;
use super::consequences::{Consent, Consequence, Effect, Topic};
use crate::network::is_answering;
use crate::{Error, Service};

/// How often a node looks for members whose names it does not know.
const NAMES_INTERVAL: Duration = Duration::from_secs(1);

/// The result of introducing this node to another one.
#[derive(Debug)]
pub enum Introduced {
    /// The other node has responded, and is a member now.
    Member(Box<MemberResponse>),
    /// Nobody has responded at that address yet. This node keeps trying.
    Pending(String),
}

impl Service {
    /// Lists the members that this node knows, itself included.
    pub async fn members(&self) -> Result<Vec<MemberResponse>, Error> {
        self.describe_members(&self.driver.members().await?).await
    }

    /// Learns the names of the members as they appear. Runs until the node stops.
    pub async fn learn_names(&self) {
        loop {
            // The core gives no answer while the store is being repaired.
            if let Ok(members) = self.driver.members().await {
                self.driver
                    .names()
                    .learn(self.id(), &self.settings.name, &self.peers, &members)
                    .await;
            }
            tokio::time::sleep(NAMES_INTERVAL).await;
        }
    }

    /// Returns the label that people see for a node: its name, or else its address or its id.
    pub fn label_of(&self, id: NodeId) -> String {
        self.driver.names().label(id)
    }

    /// Returns the members that do not answer, but may come back with their copies.
    pub async fn absent_members(&self) -> Result<Vec<NodeId>, Error> {
        let views = self.driver.members().await?;
        Ok(views
            .iter()
            .filter(|view| view.member.state != MemberState::Forgotten && !is_answering(view))
            .map(|view| view.member.id)
            .collect())
    }

    /// Connects this node to the node at the base URL `address`, which may end in a slash.
    pub async fn introduce(&self, address: &str) -> Result<Introduced, Error> {
        let address = address.strip_suffix('/').unwrap_or(address).to_owned();
        if !is_base_url(&address) {
            let detail = "`address` must be a base URL with a scheme, host and port, such as \
                          http://127.0.0.1:7702.";
            return Err(Error::Invalid("bad-address", detail.to_owned()));
        }

        match self.driver.introduce(address.clone()).await? {
            Ok(member) => {
                let view = MemberView {
                    member,
                    is_self: false,
                    last_heard: Some(Duration::ZERO),
                };
                let description = self.describe_members(&[view]).await?.remove(0);
                Ok(Introduced::Member(Box::new(description)))
            }
            Err(
                CallError::Unreachable
                | CallError::AnotherNode(_)
                | CallError::OtherNetwork
                | CallError::Busy,
            ) => Ok(Introduced::Pending(address)),
            Err(CallError::Refused(why)) => Err(Error::Conflict(
                "other-cluster",
                format!("Cannot connect to the other node: {why}."),
            )),
            Err(CallError::Incompatible(why)) => Err(Error::Conflict(
                "other-release",
                format!("Cannot connect to the other node: {why}."),
            )),
            Err(CallError::Malformed(cause)) => Err(Error::NoNode { address, cause }),
        }
    }

    /// Removes a member that is dead or has left. Giving up a voter that the majority needs is a
    /// consequence that `consent` must accept.
    pub async fn forget(&self, consent: &Consent, id: NodeId) -> Result<(), Error> {
        let is_needed = self.driver.look(move |node, _| {
            // The core refuses to forget a running node anyway.
            let is_running = id == node.id() || node.membership().is_live(id);
            !is_running && node.lacks_majority_without(|other| other == id)
        });
        if is_needed.await? {
            self.accept(consent, vec![loss_of_majority()])?;
        }
        self.driver
            .forget(id)
            .await?
            .map_err(|error| removal_error(error, id))?;
        Ok(())
    }

    /// Changes the replication settings of the network, or starts or stops draining this node.
    /// Going down to a single copy of each file is a consequence that `consent` must accept.
    /// Refuses a drain that would lose the network secret.
    pub async fn change_layout(
        &self,
        consent: &Consent,
        change: LayoutChange,
    ) -> Result<(), Error> {
        match change {
            LayoutChange::Settings(settings) => {
                let loss = self.loss_of_redundancy(settings).await?;
                self.accept(consent, Vec::from_iter(loss))?;
            }
            LayoutChange::Drain(true) => self.check_drain_keeps_secret().await?,
            LayoutChange::Drain(false) => {}
        }
        Ok(self.driver.change_layout(change).await?)
    }

    /// Returns a consequence if `change` reduces the copies of each file to one, and otherwise
    /// `None`.
    async fn loss_of_redundancy(
        &self,
        change: SettingsChange,
    ) -> Result<Option<Consequence>, Error> {
        let current = self.driver.placement().await?.settings;
        let copies = change.copies.unwrap_or(current.copies);
        let ends_redundancy = copies.number() == Some(1) && copies != current.copies;
        // Nobody is asked about a change that the core refuses anyway: only the founder may change
        // the settings, and a single copy cannot be combined with an erasure code.
        let is_refused =
            self.buckets.owner != OwnerId::FOUNDER || change.code.unwrap_or(current.code).is_some();
        if !ends_redundancy || is_refused {
            return Ok(None);
        }
        Ok(Some(Consequence {
            effect: Effect::Ends,
            topic: Topic::Protection,
            path: String::new(),
            text: "ends all copies of each file but one, so the loss of any disk loses files"
                .to_owned(),
        }))
    }

    /// Converts each view of a member to its entry in the API's response, in the same order.
    async fn describe_members(&self, views: &[MemberView]) -> Result<Vec<MemberResponse>, Error> {
        let voters = self.driver.status().await?.log.epoch.voters;
        let placement = self.driver.placement().await?;
        let overbooked = admission::overbooked(views.iter().map(|view| &view.member));
        let credentials = self.store.identity().node_credentials;
        let own_authority = credentials.map(|credentials| credentials.admission.authority);
        let now = self.now();

        let mut responses = Vec::with_capacity(views.len());
        for view in views {
            let member = &view.member;
            let owner_name = member.owner_name();
            let last_heard = if view.is_self {
                Some(Duration::ZERO)
            } else {
                view.last_heard
            };
            responses.push(MemberResponse {
                id: member.id.to_string(),
                address: member.address.clone(),
                relays: member.relays().iter().map(ToString::to_string).collect(),
                owner: owner_name.map(str::to_owned),
                owner_number: owner_name.map(|_| format!("{:08x}", member.owner().0)),
                overbooked: overbooked.contains(&member.id),
                has_owner_key: member.has_owner_key(),
                given_name: member.name().map(str::to_owned),
                replaced: was_replaced(member, views),
                outdated: member.authority() != own_authority,
                state: member.into(),
                incarnation: member.incarnation,
                zone: placement.zone_of(member.id).map(str::to_owned),
                voter: voters.contains(&member.id),
                last_seen: last_heard.map(|ago| rfc3339(before(now, ago))),
                is_self: view.is_self,
            });
        }
        Ok(responses)
    }
}

/// Returns whether `member` is forgotten, though not expelled, and a current member has taken its
/// place.
fn was_replaced(member: &Member, views: &[MemberView]) -> bool {
    if member.state != MemberState::Forgotten || member.is_expelled() {
        return false;
    }
    views
        .iter()
        .any(|view| view.member.state != MemberState::Forgotten && view.member.has_place_of(member))
}

/// Returns the consequence of removing a member that the majority of the voters needs.
pub(super) fn loss_of_majority() -> Consequence {
    Consequence {
        effect: Effect::Ends,
        topic: Topic::Protection,
        path: String::new(),
        text: "leaves no majority of the voters, so strong buckets and messages fail until enough \
               voters return, or until you run `gossip-cdn data recover`"
            .to_owned(),
    }
}

/// Returns the error for a node id that no member has.
pub(super) fn unknown_member(id: NodeId) -> Error {
    Error::NotFound(
        "unknown-member",
        format!(
            "This node does not know any member with the id {id}; see /-/members for the known \
             members."
        ),
    )
}

/// Converts the reason why the member `id` was not forgotten or expelled to an error for the
/// client.
pub(super) fn removal_error(error: ForgetError, id: NodeId) -> Error {
    match error {
        ForgetError::Unknown => unknown_member(id),
        ForgetError::Myself => Error::Conflict(
            "itself",
            "A node cannot forget or expel itself; stop it, and send the request to another node."
                .to_owned(),
        ),
        ForgetError::Live => Error::Conflict(
            "live-member",
            format!(
                "The member {id} may still be alive; stop it, wait until /-/members shows it as \
                 dead or left, and then forget it."
            ),
        ),
        ForgetError::OtherOwner => Error::OtherOwner(
            "A guest can remove only its own nodes, one at a time. Ask the founder instead.",
        ),
        ForgetError::EndsMajority => Error::Conflict(
            "ends-majority",
            format!("Without the member {id}, the live voters are no majority."),
        ),
        ForgetError::Store(error) => Error::Store(error),
    }
}
