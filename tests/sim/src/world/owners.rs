//! Simulates closed networks with several owners. One owner, the hostile guest, attacks the others
//! ([`super::forging`]).
//!
//! The attacks never stop. The honest hosts must still converge, and must satisfy all invariants
//! for blobs and for the message history. In addition, an honest node:
//!
//! 1. lists only admitted nodes, and accepts no forged claim about an honest node: no false owner,
//!    address or incarnation number, and no false removal or expulsion;
//! 2. never lets a node of the hostile guest vote;
//! 3. treats all nodes of the hostile guest as one peer when it counts copies and when it fetches
//!    blocks;
//! 4. stops responding to those nodes once it knows that the guest has been expelled.

use gossip_cdn_protocol::io::Majority;
use gossip_cdn_protocol::model::admission::{Enrolment, OwnerKey, Scope};
use gossip_cdn_protocol::model::fixture::NETWORK;
use gossip_cdn_protocol::model::owner::{Guest, OwnerId};
use gossip_cdn_protocol::{Command, Member, MemberState, NodeId, WallTime};
use rand::RngExt;

use super::forging::{FORGED_ADDRESS, Forger};
use super::host::Host;
use super::{Event, SECOND, World};

/// The number of the hostile guest.
pub(super) const HOSTILE: OwnerId = OwnerId(666);
/// No invitation of a simulated network ends.
const NEVER: WallTime = WallTime(u64::MAX);

impl World {
    /// The key of every closed simulated network.
    pub fn founder() -> OwnerKey {
        OwnerKey::of_founder([1; 32], NETWORK)
    }

    /// Closes the network: every host that starts from now on is invited, unless
    /// [`Self::leave_out`] says otherwise.
    pub fn close(&mut self) {
        self.invitation = Some(Self::founder().invite([2; 32], NEVER, u32::MAX, Vec::new()));
    }

    /// Gives a host no invitation. It belongs to an open network, and tries to meet the others.
    pub fn leave_out(&mut self, host: usize) {
        self.uninvited.insert(host);
    }

    /// These hosts, which have not started yet, belong to a new guest. Returns its key.
    pub fn give_to_guest(
        &mut self,
        hosts: impl IntoIterator<Item = usize>,
        id: OwnerId,
    ) -> OwnerKey {
        let guest = Guest {
            id,
            name: format!("guest-{}", id.0),
        };
        let invitation = Self::founder()
            .invite_guest(self.rng.random(), NEVER, guest, Vec::new())
            .expect("the founder invites guests");
        let node_credentials =
            Enrolment::Invited(invitation).node_credentials(&self.rng.random::<[u8; 32]>().into());
        let key = node_credentials
            .and_then(|credentials| credentials.owner_key())
            .expect("a guest's first node has its key");
        for host in hosts {
            self.hosts[host].invitation =
                Some(key.invite(self.rng.random(), NEVER, u32::MAX, Vec::new()));
        }
        key
    }

    /// These hosts, which have not started yet, belong to the hostile guest.
    pub fn give_to_hostile_guest(&mut self, hosts: impl IntoIterator<Item = usize>) {
        let key = self.give_to_guest(hosts, HOSTILE);
        self.forger = Some(Forger::new(key, &mut self.rng));
        self.at(self.now + SECOND / 10, Event::Forge);
    }

    /// A host replaces its key at its next start, as with `--new-key`.
    pub fn rotate(&mut self, host: usize) {
        self.hosts[host].rotations += 1;
    }

    /// Divides the hosts of a seed: up to a third are hostile, and now and then one belongs to an
    /// honest guest. In every fourth seed the founder expels the hostile guest before `end`.
    pub(super) fn divide_by_dice(&mut self, end: u64) {
        let count = self.hosts.len();
        let hostile = self.rng.random_range(1..=(count / 3).max(1));
        self.close();
        self.give_to_hostile_guest(count - hostile..count);
        if self.rng.random_ratio(1, 3) {
            self.give_to_guest([1], OwnerId(7));
        }
        if self.rng.random_ratio(1, 4) {
            let at = self.rng.random_range(0..end);
            self.at(at, Event::Expel);
        }
    }

    /// The first host expels the hostile guest, if it runs and knows a node of it.
    pub fn expel_hostile_guest(&mut self) {
        if let Some(member) = self
            .members(0)
            .into_iter()
            .map(|view| view.member)
            .find(|member| member.owner() == HOSTILE)
        {
            self.ask(
                0,
                Command::Expel(
                    member.id,
                    Self::founder().expel(&member, Scope::Owner),
                    Majority::MustRemain,
                ),
            );
        }
    }

    /// The hosts that do not belong to the hostile guest.
    pub(super) fn honest(&self) -> impl Iterator<Item = &Host> {
        self.hosts.iter().filter(|host| !host.is_hostile())
    }

    /// Whether an id is or was that of a node of the hostile guest.
    pub(super) fn is_hostile(&self, id: NodeId) -> bool {
        let runs = || {
            self.hosts
                .iter()
                .any(|host| host.is_hostile() && (host.id == id || host.former_ids.contains(&id)))
        };
        self.forger
            .as_ref()
            .is_some_and(|forger| forger.adversary.id == id || runs())
    }

    /// Checks rules 1 to 3 for a host that asks its disk for something.
    pub(super) fn check_among_owners(&mut self, number: usize, claims: &[Member]) {
        let host = &self.hosts[number];
        let Some(core) = host
            .core
            .as_ref()
            .filter(|_| self.forger.is_some() && !host.is_hostile())
        else {
            return;
        };
        let votes = core
            .log()
            .epoch()
            .voters
            .iter()
            .any(|voter| self.is_hostile(*voter));
        self.checker.require(!votes, || {
            format!("n{number} lets a node of the hostile guest vote")
        });
        for claim in claims {
            let holds = if self.is_hostile(claim.id) {
                claim.owner() == HOSTILE
            } else {
                self.checker.on_claims(number, std::slice::from_ref(claim));
                let is_real = self
                    .honest()
                    .any(|host| host.id == claim.id && host.owner() == claim.owner());
                is_real && claim.address != FORGED_ADDRESS && claim.state != MemberState::Forgotten
            };
            self.checker.require(holds, || {
                format!("n{number} believes a forged claim: {claim:?}")
            });
        }
    }

    /// Whether a host knows that the hostile guest is expelled.
    pub(super) fn has_expelled(&self, number: usize) -> bool {
        let is_out = |member: &Member| {
            member
                .expulsion()
                .is_some_and(|expulsion| expulsion.scope == Scope::Owner)
        };
        self.hosts[number]
            .core
            .as_ref()
            .is_some_and(|core| core.membership().others().any(|(member, _)| is_out(member)))
    }
}
