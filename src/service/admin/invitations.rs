//! Controls who belongs to a closed network: creates invitations, and expels nodes and guests
//! (invited owners).
//!
//! All of this works only on a node that has its owner's key.

use std::collections::BTreeMap;
use std::time::Duration;

use gossip_cdn_platform::clock;
use gossip_cdn_protocol::model::admission::{Entrance, MAX_ENTRANCES, OwnerKey, Scope};
use gossip_cdn_protocol::model::owner::{self, Guest, MAX_NAME, OwnerId};
use gossip_cdn_protocol::{Member, MemberState, NodeId, WallTime};
use gossip_cdn_schema::members::InvitationResponse;
use gossip_cdn_schema::time::rfc3339;

use super::members::{of_removal, unknown_member};
use crate::{Error, Service};

/// How long an invitation lasts if the request does not say.
const USUAL: Duration = Duration::from_secs(24 * 3600);
/// The longest time for which one can be made.
const LONGEST: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

/// The invitation that an operator asks for.
#[derive(Debug)]
pub struct InvitationRequest {
    /// How many nodes may join with it; one if `None`.
    pub nodes: Option<u32>,
    /// For how many seconds it is valid; a day if `None`.
    pub seconds: Option<u64>,
    /// The name of a new guest; `None` invites nodes of this node's owner.
    pub guest: Option<String>,
}

impl Service {
    /// Creates an invitation. Only the founder can invite a guest.
    pub async fn invite(&self, request: InvitationRequest) -> Result<InvitationResponse, Error> {
        let invalid = |why: &str| Error::Invalid("bad-invitation", why.to_owned());
        let nodes = request.nodes.unwrap_or(1);
        let span = request.seconds.map_or(USUAL, Duration::from_secs);
        if nodes == 0 || span.is_zero() || span > LONGEST {
            return Err(invalid(
                "`nodes` must be at least 1, and `seconds` must be between one second and ten \
                 years.",
            ));
        }
        let key = self.owner_key()?;
        let members = self.claims().await?;
        if self.settings.is_address_unknown {
            let why = "This node has not found an address at which other nodes can reach it. Restart it with --advertise http://HOST:PORT.";
            return Err(Error::Conflict("no-address", why.to_owned()));
        }
        let until = WallTime(
            self.now()
                .0
                .saturating_add(u64::try_from(span.as_millis()).unwrap_or(u64::MAX)),
        );
        let seed = clock::entropy().map_err(Error::internal)?;
        let entrances = entrances_for_newcomers(&members);
        let invitation = match &request.guest {
            None => key.invite(seed, until, nodes, entrances),
            Some(name) if nodes == 1 => {
                let invited = key.invite_guest(seed, until, new_guest(name, &members)?, entrances);
                invited.ok_or(Error::OtherOwner(
                    "Only the founder (the network's creator) can invite other owners.",
                ))?
            }
            Some(_) => {
                return Err(invalid("`nodes` cannot be combined with `owner`."));
            }
        };
        Ok(InvitationResponse {
            invitation: invitation.to_string(),
            nodes,
            until: rfc3339(until),
        })
    }

    /// Expels a node permanently. Succeeds if it has already been expelled.
    pub async fn expel_node(&self, id: NodeId) -> Result<(), Error> {
        let key = self.owner_key()?;
        let members = self.claims().await?;
        let member = members
            .iter()
            .find(|member| member.id == id)
            .ok_or_else(|| unknown_member(id))?;
        self.expel(&key, member, Scope::Node).await
    }

    /// Expels the guest of that name permanently, with all its nodes.
    pub async fn expel_guest(&self, name: &str) -> Result<(), Error> {
        let key = self.owner_key()?;
        let members = self.claims().await?;
        // Two invitations for one name make two guests.
        let guests: BTreeMap<_, _> = members
            .iter()
            .filter(|member| is_of(member, name))
            .map(|member| (member.owner(), member))
            .collect();
        if guests.is_empty() {
            let why =
                "No invited owner has that name. Run `gossip-cdn member ls` to see the names.";
            return Err(Error::Invalid("unknown-owner", why.to_owned()));
        }
        for member in guests.values() {
            self.expel(&key, member, Scope::Owner).await?;
        }
        Ok(())
    }

    async fn expel(&self, key: &OwnerKey, member: &Member, scope: Scope) -> Result<(), Error> {
        self.driver
            .expel(member.id, key.expel(member, scope))
            .await?
            .map_err(|error| of_removal(error, member.id))?;
        Ok(())
    }

    pub(crate) fn owner_key(&self) -> Result<OwnerKey, Error> {
        self.require_locked()?;
        let why =
            "This node was invited, and does not have the network secret. Use a node that has it.";
        let key = self
            .store
            .identity()
            .node_credentials
            .and_then(|credentials| credentials.owner_key());
        key.ok_or_else(|| Error::Conflict("no-owner-key", why.to_owned()))
    }

    /// The claims of all members, that of this node first.
    pub(super) async fn claims(&self) -> Result<Vec<Member>, Error> {
        Ok(self
            .driver
            .members()
            .await?
            .into_iter()
            .map(|view| view.member)
            .collect())
    }
}

/// A guest of that name, with a number that no owner has.
fn new_guest(name: &str, members: &[Member]) -> Result<Guest, Error> {
    let bad = |detail: String| Err(Error::Invalid("bad-owner", detail));
    if !owner::is_name(name) {
        return bad(format!(
            "A guest name must start with a letter, have at most {MAX_NAME} lowercase letters, \
             digits and hyphens, and not be `founder`."
        ));
    }
    let mut nodes = members
        .iter()
        .filter(|member| is_of(member, name) && !member.is_expelled())
        .peekable();
    if let Some(guest) = nodes
        .peek()
        .and_then(|member| member.charter())
        .map(|charter| charter.guest.clone())
    {
        // After a change of the secret, a guest needs a new invitation under its old number.
        if nodes.all(|member| member.authority() != members.first().and_then(Member::authority)) {
            return Ok(guest);
        }
        return bad(format!(
            "The guest {name} already exists. To add nodes, the guest must create an invitation \
             on its first node."
        ));
    }
    loop {
        let [a, b, c, d, ..]: [u8; 32] = clock::entropy().map_err(Error::internal)?;
        let id = OwnerId(u32::from_be_bytes([a, b, c, d]));
        if members.iter().all(|member| member.owner() != id) {
            return Ok(Guest {
                id,
                name: name.to_owned(),
            });
        }
    }
}

fn is_of(member: &Member, guest: &str) -> bool {
    member
        .charter()
        .is_some_and(|charter| charter.guest.name == guest)
}

/// Where a new node finds the first of these members. Those that need no relay come first.
fn entrances<'a>(members: impl Iterator<Item = &'a Member>) -> Vec<Entrance> {
    let mut alive = Vec::from_iter(members.filter(|member| member.state == MemberState::Alive));
    alive.sort_by_key(|member| !member.relays().is_empty());
    alive
        .into_iter()
        .take(MAX_ENTRANCES)
        .map(|member| Entrance::new(member.id, member.address.clone()))
        .collect()
}

/// The entrances in an invitation. The first of the members is this node.
fn entrances_for_newcomers(members: &[Member]) -> Vec<Entrance> {
    let Some(me) = members.first() else {
        return Vec::new();
    };
    // A newcomer believes the first list of members that it gets, so it must get it from a node
    // that it will trust.
    let is_trusted = |member: &Member| {
        [me.owner(), OwnerId::FOUNDER].contains(&member.owner())
            && member.authority() == me.authority()
    };
    // They may all be hidden, so it also needs the guests that relay for this node.
    let is_relay = |member: &Member| me.relays().contains(&member.id);
    entrances(
        members
            .iter()
            .filter(|member| is_trusted(member) || is_relay(member)),
    )
}
