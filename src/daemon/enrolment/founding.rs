//! Runs the rules of [`gossip_cdn_protocol::model::admission::founding`] for a new node that has
//! the secret and a list of peers.
//!
//! The node has no store yet, because it does not know its network. It keeps its key and the
//! founding in a file of their own until the store has them.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::time::Duration;

use gossip_cdn_platform::file::replace;
use gossip_cdn_platform::tls::OwnKey;
use gossip_cdn_protocol::model::admission::founding::{Newcomer, Obstacle, Plan, Round, Step};
use gossip_cdn_protocol::model::admission::{Entrance, MAX_ENTRANCES, NetworkSecret};
use gossip_cdn_protocol::model::signing::SecretKey;
use gossip_cdn_protocol::wire::{Envelope, VERSION};
use gossip_cdn_protocol::{Member, NodeId};
use gossip_cdn_runtime::greeting::{Credential, Standing};
use gossip_cdn_runtime::peers::Greeter;
use gossip_cdn_schema::status::readiness::Unreadiness;
use gossip_cdn_store::{OpenError, checked_json};
use serde::{Deserialize, Serialize};

use super::Opening;
use super::waiting_room::WaitingRoom;
use crate::StartError;
use crate::peers::{Answers, greet_all};

const FILE_NAME: &str = "joining.json";
const DRAFT_NAME: &str = "joining.json.new";
/// The pause between two rounds.
pub(super) const PAUSE: Duration = Duration::from_millis(400);

/// The content of the file.
#[derive(Serialize, Deserialize)]
pub(super) struct Joining {
    pub(super) key: [u8; 32],
    stored: Option<Plan>,
}

impl Joining {
    pub(super) fn is_under_way(dir: &Path) -> Result<bool, OpenError> {
        dir.join(FILE_NAME)
            .try_exists()
            .map_err(|error| unusable(dir, error))
    }

    /// Reads the file, or creates it with that key.
    pub(super) fn resume(dir: &Path, key: [u8; 32]) -> Result<Self, OpenError> {
        if Self::is_under_way(dir)? {
            return fs::read(dir.join(FILE_NAME))
                .and_then(|json| checked_json::from_slice(&json))
                .map_err(|error| unusable(dir, error));
        }
        let joining = Self { key, stored: None };
        joining.write(dir).map(|()| joining)
    }

    /// Removes the file, because the store has its content.
    pub(super) fn end(dir: &Path) -> Result<(), OpenError> {
        fs::remove_file(dir.join(FILE_NAME))
            .and_then(|()| fs::File::open(dir)?.sync_all())
            .map_err(|error| unusable(dir, error))
    }

    fn write(&self, dir: &Path) -> Result<(), OpenError> {
        let created = DirBuilder::new().recursive(true).mode(0o700).create(dir);
        let written = created.and_then(|()| {
            replace(
                &dir.join(FILE_NAME),
                &dir.join(DRAFT_NAME),
                &checked_json::to_vec(self)?,
            )
        });
        written.map(drop).map_err(|error| unusable(dir, error))
    }
}

fn unusable(dir: &Path, source: io::Error) -> OpenError {
    OpenError::Io {
        path: dir.join(FILE_NAME),
        source,
    }
}

/// The id of a new node with that key, and how it greets its peers.
pub(super) fn greeter(
    key: [u8; 32],
    cluster: &str,
    secret: &NetworkSecret,
) -> (NodeId, Greeter, Credential) {
    let id = NodeId::from_public_key(&SecretKey::from(key).public().0);
    let head = Envelope {
        version: VERSION,
        cluster: cluster.to_owned(),
        sender: id,
        incarnation: 0,
        body: (),
    };
    (
        id,
        Greeter::new(&OwnKey::new(move || key), head, secret.network_key()),
        Credential::of_secret(secret, id),
    )
}

impl Opening<'_> {
    /// Waits until the node has found a network, or has founded one with its peers. Also returns
    /// the members that it found.
    pub(super) async fn find_network(
        &mut self,
        joining: &mut Joining,
        secret: &NetworkSecret,
    ) -> Result<(Plan, Vec<Entrance>), StartError> {
        let config = self.config;
        let (id, greeter, credential) = greeter(joining.key, &config.cluster, secret);
        let max_voters = if config.votes { config.voters } else { 0 };
        let mut newcomer = Newcomer {
            id,
            started: crate::wall(),
            max_voters,
            proposal: None,
            stored: joining.stored.clone(),
        };
        let room = WaitingRoom::open(
            config,
            self.listener,
            joining.key,
            Some(secret.clone()),
            Unreadiness::WaitingForPeers,
        )?;
        loop {
            room.show(Standing::Newcomer(newcomer.clone()));
            let mut answers = greet_all(&config.peers, &greeter, &credential).await;
            let (round, entrances) = round_of(&mut answers, secret);
            match newcomer.on_round(&round) {
                Step::Wait(obstacle) => {
                    room.show(Standing::Newcomer(newcomer.clone()));
                    let reason = reason(obstacle, &answers.missing);
                    // These steps are part of every founding.
                    let is_usual = matches!(obstacle, Obstacle::Founding | Obstacle::Disagreement);
                    match (room.explain(&reason), is_usual) {
                        (true, true) => tracing::info!("{reason}"),
                        (true, false) => tracing::warn!("{reason}"),
                        (false, _) => {}
                    }
                    self.announcer.announce(self.listener.local_addr()?, id);
                    tokio::time::sleep(PAUSE).await;
                }
                Step::Store(plan) => {
                    joining.stored = Some(plan);
                    joining.write(self.dir)?;
                    newcomer.stored.clone_from(&joining.stored);
                }
                Step::Start(plan) => {
                    tracing::info!(network = %plan.network, "{}", if plan.voters.is_empty() { "found the network" } else { "created a network with the peers" });
                    room.close().await;
                    return Ok((plan, entrances));
                }
            }
        }
    }
}

/// Sorts the answers. One that does not count is added to the missing peers.
pub(super) fn round_of(answers: &mut Answers, secret: &NetworkSecret) -> (Round, Vec<Entrance>) {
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
    (
        round,
        members
            .into_iter()
            .take(MAX_ENTRANCES)
            .map(|member| Entrance::new(member.id, member.address))
            .collect(),
    )
}

fn reason(obstacle: Obstacle, missing: &[String]) -> String {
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
