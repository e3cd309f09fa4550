//! Controls who belongs to a closed network: creates invitations, and expels nodes and guests
//! (invited owners).
//!
//! All of this works only on a node that has its owner's key.

use std::collections::BTreeMap;
use std::time::Duration;

use gossip_cdn_platform::clock;
use gossip_cdn_protocol::io::{ForgetError, Majority};
use gossip_cdn_protocol::model::admission::{Entrance, MAX_ENTRANCES, OwnerKey, Scope};
use gossip_cdn_protocol::model::grant::KeyId;
use gossip_cdn_protocol::model::grant::ledger::{IssuedInvitation, LedgerChange};
use gossip_cdn_protocol::model::owner::{self, Guest, MAX_NAME, OwnerId};
use gossip_cdn_protocol::{Member, MemberState, NodeId, WallTime};
use gossip_cdn_schema::members::InvitationResponse;
use gossip_cdn_schema::time::rfc3339;

use super::consequences::Consent;
use super::members::{loss_of_majority, removal_error, unknown_member};
use crate::auth::Principal;
use crate::{Error, Service};

/// How long an invitation lasts if the request does not say.
const DEFAULT_VALIDITY: Duration = Duration::from_secs(24 * 3600);
/// The longest time for which an invitation can be valid.
const MAX_VALIDITY: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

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
    pub async fn invite(
        &self,
        author: &Principal,
        request: InvitationRequest,
    ) -> Result<InvitationResponse, Error> {
        let nodes = request.nodes.unwrap_or(1);
        let validity = request
            .seconds
            .map_or(DEFAULT_VALIDITY, Duration::from_secs);
        if nodes == 0 || validity.is_zero() || validity > MAX_VALIDITY {
            let why = "`nodes` must be at least 1, and `seconds` must be between one second and \
                       ten years.";
            return Err(Error::Invalid("bad-invitation", why.to_owned()));
        }

        let key = self.owner_key()?;
        let members = self.claims().await?;
        if self.settings.is_address_unknown {
            let why = "This node has not found an address at which other nodes can reach it. \
                       Restart it with --advertise http://HOST:PORT.";
            return Err(Error::Conflict("no-address", why.to_owned()));
        }

        let validity_millis = u64::try_from(validity.as_millis()).unwrap_or(u64::MAX);
        let until = WallTime(self.now().0.saturating_add(validity_millis));
        let seed = clock::entropy().map_err(Error::internal)?;
        let entrances = entrances_for_newcomers(&members);
        let invitation = match &request.guest {
            None => key.invite(seed, until, nodes, entrances),
            Some(_) if nodes != 1 => {
                let why = "`nodes` cannot be combined with `owner`.";
                return Err(Error::Invalid("bad-invitation", why.to_owned()));
            }
            Some(name) => {
                let guest = guest_to_invite(name, &members)?;
                let why = "Only the founder (the network's creator) can invite other owners.";
                key.invite_guest(seed, until, guest, entrances)
                    .ok_or(Error::OtherOwner(why))?
            }
        };
        let id = IssuedInvitation::id(invitation.public_key());
        let issued = IssuedInvitation {
            creator: self.live_creator(author)?.id(),
            author: self.blobs.author(author),
            until,
            nodes,
            guest: request.guest,
        };
        let change = LedgerChange::Invite(id, Box::new(issued));
        self.driver.change_ledger(change).await??;
        Ok(InvitationResponse {
            id: id.to_string(),
            invitation: invitation.to_string(),
            nodes,
            until: rfc3339(until),
        })
    }

    /// Revokes an invitation. The nodes that have joined with it stay.
    pub async fn revoke_invitation(&self, id: KeyId) -> Result<(), Error> {
        self.require_locked()?;
        let access = self.driver.access()?;
        let mut invitations = access.ledger().invitations();
        let Some((_, invitation)) = invitations.find(|(known, _)| *known == id) else {
            let why = "There is no such invitation. `gossip-cdn access` lists them.";
            return Err(Error::NotFound("no-invitation", why.to_owned()));
        };
        // The ledger revokes an invitation in the same way as a shared link.
        let change = LedgerChange::RevokeLink {
            id,
            until: invitation.until,
            is_admin: true,
        };
        Ok(self.driver.change_ledger(change).await??)
    }

    /// Expels a node permanently. Succeeds if it has already been expelled.
    pub async fn expel_node(&self, consent: &Consent, id: NodeId) -> Result<(), Error> {
        let key = self.owner_key()?;
        let members = self.claims().await?;
        let member = members
            .iter()
            .find(|member| member.id == id)
            .ok_or_else(|| unknown_member(id))?;
        self.expel(consent, &key, member, Scope::Node).await
    }

    /// Expels the guest of that name permanently, with all its nodes.
    pub async fn expel_guest(&self, consent: &Consent, name: &str) -> Result<(), Error> {
        let key = self.owner_key()?;
        let members = self.claims().await?;

        // Two invitations for one name make two guests, so pick one node of each of them.
        let node_by_guest: BTreeMap<_, _> = members
            .iter()
            .filter(|member| belongs_to_guest(member, name))
            .map(|member| (member.owner(), member))
            .collect();
        if node_by_guest.is_empty() {
            let why =
                "No invited owner has that name. Run `gossip-cdn member ls` to see the names.";
            return Err(Error::Invalid("unknown-owner", why.to_owned()));
        }

        for member in node_by_guest.values() {
            self.expel(consent, &key, member, Scope::Owner).await?;
        }
        Ok(())
    }

    /// Signs the expulsion of `member`, or of its whole owner, and hands it to the core. Ending the
    /// majority of the voters is a consequence that `consent` must accept.
    async fn expel(
        &self,
        consent: &Consent,
        key: &OwnerKey,
        member: &Member,
        scope: Scope,
    ) -> Result<(), Error> {
        let expulsion = key.expel(member, scope);
        let attempt = |majority| self.driver.expel(member.id, expulsion, majority);
        // Only an attempt shows whether a voter that seems alive gives up its vote.
        let mut result = attempt(Majority::MustRemain).await?;
        if matches!(result, Err(ForgetError::EndsMajority)) {
            self.accept(consent, vec![loss_of_majority()])?;
            result = attempt(Majority::MayEnd).await?;
        }
        result.map_err(|error| removal_error(error, member.id))?;
        Ok(())
    }

    /// Returns the key of this node's owner. Fails on an open node, and on a node that joined with
    /// an invitation and so lacks the network secret.
    pub(crate) fn owner_key(&self) -> Result<OwnerKey, Error> {
        self.require_locked()?;
        let why = "This node does not have the network secret, because it was invited, or \
                   restored without its keys. Use a node that has it.";
        let credentials = self.store.identity().node_credentials;
        let key = credentials.and_then(|credentials| credentials.owner_key());
        key.ok_or_else(|| Error::Conflict("no-owner-key", why.to_owned()))
    }

    /// Returns the latest claim about each member, beginning with this node.
    pub(super) async fn claims(&self) -> Result<Vec<Member>, Error> {
        let views = self.driver.members().await?;
        Ok(views.into_iter().map(|view| view.member).collect())
    }
}

/// Returns the identity under which the guest `name` is invited. `members` begins with this node.
///
/// A new guest gets an unused id. An existing guest can be invited again only after the network
/// secret was replaced, and then keeps its id.
fn guest_to_invite(name: &str, members: &[Member]) -> Result<Guest, Error> {
    if !owner::is_name(name) {
        let why = format!(
            "A guest name must start with a letter, have at most {MAX_NAME} lowercase letters, \
             digits and hyphens, and not be `founder`."
        );
        return Err(Error::Invalid("bad-owner", why));
    }

    let existing_nodes: Vec<&Member> = members
        .iter()
        .filter(|member| belongs_to_guest(member, name) && !member.is_expelled())
        .collect();
    // Each node of a guest has a charter, which names that guest. Without one, the guest is new.
    let Some(charter) = existing_nodes.first().and_then(|node| node.charter()) else {
        return Ok(Guest {
            id: unused_owner_id(members)?,
            name: name.to_owned(),
        });
    };

    // A member's authority is the fingerprint of the network's key that admitted it.
    let current_authority = members.first().and_then(Member::authority);
    let is_admitted_under_current_secret = existing_nodes
        .iter()
        .any(|node| node.authority() == current_authority);
    if is_admitted_under_current_secret {
        let why = format!(
            "The guest {name} already exists. To add nodes, the guest must create an invitation \
             on its first node."
        );
        return Err(Error::Invalid("bad-owner", why));
    }
    Ok(charter.guest.clone())
}

/// Draws a random owner id that none of the members has.
fn unused_owner_id(members: &[Member]) -> Result<OwnerId, Error> {
    loop {
        let [a, b, c, d, ..]: [u8; 32] = clock::entropy().map_err(Error::internal)?;
        let id = OwnerId(u32::from_be_bytes([a, b, c, d]));
        if members.iter().all(|member| member.owner() != id) {
            return Ok(id);
        }
    }
}

fn belongs_to_guest(member: &Member, guest: &str) -> bool {
    member
        .charter()
        .is_some_and(|charter| charter.guest.name == guest)
}

/// Chooses the members that an invitation lists, for the new node to contact. `members` begins with
/// this node.
fn entrances_for_newcomers(members: &[Member]) -> Vec<Entrance> {
    let Some(me) = members.first() else {
        return Vec::new();
    };

    let mut candidates = Vec::new();
    for member in members {
        // A newcomer believes the first list of members that it gets, so it must get that list from
        // a node that it will trust.
        let has_trusted_owner = [me.owner(), OwnerId::FOUNDER].contains(&member.owner());
        // Equal authorities mean that the same key of the network has admitted both nodes.
        let is_trusted = has_trusted_owner && member.authority() == me.authority();
        // All trusted nodes may be behind NAT, so the newcomer also needs this node's relays.
        let is_my_relay = me.relays().contains(&member.id);
        if member.state == MemberState::Alive && (is_trusted || is_my_relay) {
            candidates.push(member);
        }
    }

    // Members that need no relay come first.
    candidates.sort_by_key(|member| !member.relays().is_empty());
    candidates
        .into_iter()
        .take(MAX_ENTRANCES)
        .map(|member| Entrance::new(member.id, member.address.clone()))
        .collect()
}
