//! Runs the rules of [`gossip_cdn_protocol::model::admission::founding`] for a new node that has
//! the secret and a list of peers.
//!
//! The node has no store yet, because it does not know its network. It keeps its key and the
//! founding in the state `Waiting` until the store has them.

use std::time::Duration;

use gossip_cdn_platform::tls::OwnKey;
use gossip_cdn_protocol::model::admission::founding::{Newcomer, Obstacle, Plan, Round, Step};
use gossip_cdn_protocol::model::admission::{
    Entrance, MAX_ENTRANCES, NetworkSecret, NodeCredentials,
};
use gossip_cdn_protocol::model::signing::SecretKey;
use gossip_cdn_protocol::wire::{Envelope, VERSION};
use gossip_cdn_protocol::{Member, NodeId};
use gossip_cdn_runtime::greeting::{Credential, Standing};
use gossip_cdn_runtime::peers::Greeter;
use gossip_cdn_schema::status::readiness::Unreadiness;
use gossip_cdn_service::readiness::joining::{JoinState, Restore, Waiting};
use gossip_cdn_store::{Identity, OpenError};

use super::waiting_room::WaitingRoom;
use super::{Opening, neighbours};
use crate::StartError;
use crate::peers::{Answers, greet_all};

/// The pause between two rounds.
pub(super) const PAUSE: Duration = Duration::from_millis(400);

/// Returns what a new node with the secret `key` needs to greet its peers: its id, its client, and
/// its proof that it has the network secret.
pub(super) fn new_greeter(
    key: [u8; 32],
    cluster: &str,
    secret: &NetworkSecret,
) -> (NodeId, Greeter, Credential) {
    let id = NodeId::from_public_key(&SecretKey::from(key).public().0);
    let head = Envelope {
        version: VERSION,
        cluster: cluster.to_owned(),
        network: None,
        sender: id,
        incarnation: 0,
        body: (),
    };
    let greeter = Greeter::new(&OwnKey::new(move || key), head, secret.network_key());
    (id, greeter, Credential::of_secret(secret, id))
}

impl Opening<'_> {
    /// Starts the server that answers in place of the node while it waits for its peers.
    pub(super) fn open_waiting_room(&self, secret: &NetworkSecret) -> std::io::Result<WaitingRoom> {
        WaitingRoom::open(
            self.config,
            self.listener,
            self.fresh_key,
            Some(secret.clone()),
            Unreadiness::WaitingForPeers,
        )
    }

    /// Records on disk that the node is waiting for its peers, together with the seed of the key by
    /// which they will know it. If an earlier start has already done so, returns that record
    /// instead.
    pub(super) fn begin_waiting(&self) -> Result<Waiting, OpenError> {
        let state = self.state_file.state();
        if let JoinState::Waiting(waiting) = state {
            return Ok(waiting);
        }
        // A restored node that is already taking over has only its old ids left to remember.
        let mut restore = state.restore().cloned();
        if restore.is_none() && !state.old_ids().is_empty() {
            restore = Some(Restore {
                old_ids: state.old_ids().to_vec(),
                ..Restore::default()
            });
        }
        let waiting = Waiting {
            seed: self.seed,
            plan: None,
            restore,
        };
        self.state_file
            .set_state(JoinState::Waiting(waiting.clone()))?;
        Ok(waiting)
    }

    /// Leaves the state `Waiting`, if the node is in it. That state preserved the node's secret
    /// key, which is in the store now.
    ///
    /// The next state follows from the store, and not from the peers' last answers, because the
    /// store may be from a start that crashed just before this step.
    pub(super) fn end_waiting(&self, identity: &Identity) -> Result<(), OpenError> {
        let JoinState::Waiting(waiting) = self.state_file.state() else {
            return Ok(());
        };
        // A node that has joined an existing network must first copy its records.
        let lacks_records = identity
            .node_credentials
            .as_ref()
            .is_some_and(NodeCredentials::has_joined_with_secret);
        let next = match waiting.restore {
            Some(restore) => JoinState::Restored(Restore {
                lacks_records,
                ..restore
            }),
            None if lacks_records => JoinState::Copying,
            None => JoinState::Member,
        };
        self.state_file.set_state(next)
    }

    /// Greets the peers in rounds, until the node has found a network or has created one with them.
    /// Returns the plan for entering that network, and the members through which to join it.
    pub(super) async fn find_network(
        &mut self,
        mut waiting: Waiting,
        secret: &NetworkSecret,
    ) -> Result<(Plan, Vec<Entrance>), StartError> {
        let config = self.config;
        let (id, greeter, credential) = new_greeter(self.fresh_key, &config.cluster, secret);
        let max_voters = if config.votes { config.voters } else { 0 };
        let mut newcomer = Newcomer {
            id,
            started: crate::wall(),
            max_voters,
            proposal: None,
            stored: waiting.plan.clone(),
        };
        let room = self.open_waiting_room(secret)?;

        loop {
            room.set_standing(Standing::Newcomer(newcomer.clone()));
            let mut answers = greet_all(&config.peers, &greeter, &credential).await;
            let (round, entrances) = evaluate_answers(&mut answers, secret);

            match newcomer.on_round(&round) {
                Step::Wait(obstacle) => {
                    // The round may have changed this node's proposal.
                    room.set_standing(Standing::Newcomer(newcomer.clone()));
                    report_obstacle(&room, obstacle, &answers.missing);
                    self.announcer.announce(self.listener.local_addr()?, id);
                    tokio::time::sleep(PAUSE).await;
                }
                // The peers learn that this node has agreed to a plan only after it is durable.
                Step::Store(plan) => {
                    neighbours::check_before_founding(config, self.dir)?;
                    waiting.plan = Some(plan);
                    self.state_file
                        .set_state(JoinState::Waiting(waiting.clone()))?;
                    newcomer.stored.clone_from(&waiting.plan);
                }
                Step::Start(plan) => {
                    if plan.voters.is_empty() {
                        tracing::info!(network = %plan.network, "found the network");
                    } else {
                        tracing::info!(network = %plan.network, "created a network with the peers");
                    }
                    room.close().await;
                    return Ok((plan, entrances));
                }
            }
        }
    }
}

/// Sorts the peers' answers to one round of greetings. Returns the round, from which the node
/// decides whether to join or to create a network, and the members through which it could join. A
/// peer whose answer does not count is added to `answers.missing`.
pub(super) fn evaluate_answers(
    answers: &mut Answers,
    secret: &NetworkSecret,
) -> (Round, Vec<Entrance>) {
    let mut round = Round::default();
    let mut members = Vec::new();
    for standing in std::mem::take(&mut answers.standings) {
        match standing {
            Standing::Newcomer(newcomer) => round.newcomers.push(newcomer),
            Standing::Member(presence, _) if presence.proven(secret.network_key()).is_some() => {
                round.networks.push(presence.network);
                members.push(presence.claim);
            }
            Standing::Member(..) => answers
                .missing
                .push("a member with another secret".to_owned()),
            Standing::Stopped { .. } => answers
                .missing
                .push("a node that has stopped because its network was the second".to_owned()),
        }
    }
    round.is_complete = answers.missing.is_empty();

    // An empty node cannot know whether an invitation was still valid, so it prefers the members
    // that have the secret.
    if members.iter().any(Member::has_owner_key) {
        members.retain(Member::has_owner_key);
    }
    let entrances = members
        .into_iter()
        .take(MAX_ENTRANCES)
        .map(|member| Entrance::new(member.id, member.address))
        .collect();
    (round, entrances)
}

/// Explains to clients why the node is waiting, and logs the reason if it has changed.
fn report_obstacle(room: &WaitingRoom, obstacle: Obstacle, missing: &[String]) {
    let reason = describe_obstacle(obstacle, missing);
    let is_new_reason = room.set_reason(&reason);
    if !is_new_reason {
        return;
    }
    // These two are steps of every founding, so they need no warning.
    if matches!(obstacle, Obstacle::Founding | Obstacle::Disagreement) {
        tracing::info!("{reason}");
    } else {
        tracing::warn!("{reason}");
    }
}

/// Returns the sentences that explain why an empty node is waiting. `missing` lists the peers that
/// have not answered.
fn describe_obstacle(obstacle: Obstacle, missing: &[String]) -> String {
    let why = match obstacle {
        Obstacle::Silent => &format!(
            "It creates one only when all its peers have answered and are empty. It waits for {}.",
            missing.join(", ")
        ),
        Obstacle::NotListed => {
            "None of its peers has one either. It is not in its own list (--peers), so it waits \
             until they create one."
        }
        Obstacle::Alone => {
            "Its list (--peers) leads only to itself. Add the other nodes, or remove the list to \
             run a single server."
        }
        Obstacle::Disagreement => {
            "It waits until its peers see the same nodes. If this lasts, give all of them the same \
             list (--peers)."
        }
        Obstacle::Founding => "It is creating one with its peers.",
    };
    format!("This node is empty, and has found no network yet. {why}")
}
