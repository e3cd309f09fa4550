//! The states in which `GET /readyz` fails.

use serde::de::value::{Error, StrDeserializer};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Why a node is not ready. Each state is also the code of a problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Unreadiness {
    /// It may lack writes, and is fetching them.
    CatchingUp,
    /// It replaces a member, and does not have its vote and its copies yet.
    TakingOver,
    /// It is empty or damaged, and waits for the peers in its configuration.
    WaitingForPeers,
    /// It has stopped, because its secret has an older network.
    SecondNetwork,
    /// No member has accepted it yet.
    NotAdmittedYet,
    /// Its network refuses it.
    Refused,
    /// No member can connect to it.
    Unreachable,
    /// Its links to all other members pass small messages, but drop large ones.
    LinksStalled,
    /// It was restored from a backup, and has not caught up with a majority of the voters.
    Restored,
    /// Its store has failed, and is being reopened.
    #[serde(rename = "not-ready")]
    StoreFailed,
    /// Its disk does not respond.
    DiskHangs,
    /// Its disk has no room for records.
    BehindFullDisk,
    /// Its clock is too far from the network's time for the signatures of S3.
    WrongClock,
    /// It has not applied its setup file yet, or cannot.
    SetupPending,
    /// It gives no space.
    Draining,
    /// It is about to stop.
    Stopping,
    /// It cannot reach a majority of the voters. Only `/readyz?strong` checks this.
    NoMajority,
    /// None of its disks takes an upload. Only `/readyz?strong` checks this.
    NoRoom,
    /// It cannot open a connection to any other member. Only `/readyz?strong` checks this.
    NoConnections,
    /// A state that this release does not know.
    #[serde(other)]
    Other,
}

impl Unreadiness {
    /// Returns the code of the problem with which `/readyz` reports this state.
    pub fn code(self) -> &'static str {
        match self {
            Self::CatchingUp => "catching-up",
            Self::TakingOver => "taking-over",
            Self::WaitingForPeers => "waiting-for-peers",
            Self::SecondNetwork => "second-network",
            Self::NotAdmittedYet => "not-admitted-yet",
            Self::Refused => "refused",
            Self::Unreachable => "unreachable",
            Self::LinksStalled => "links-stalled",
            Self::Restored => "restored",
            Self::StoreFailed => "not-ready",
            Self::DiskHangs => "disk-hangs",
            Self::BehindFullDisk => "behind-full-disk",
            Self::WrongClock => "wrong-clock",
            Self::SetupPending => "setup-pending",
            Self::Draining => "draining",
            Self::Stopping => "stopping",
            Self::NoMajority => "no-majority",
            Self::NoRoom => "no-room",
            Self::NoConnections => "no-connections",
            Self::Other => "other",
        }
    }
}

/// The body of a failed check.
#[derive(Debug, Deserialize)]
pub struct ReadinessProblem {
    r#type: String,
}

impl ReadinessProblem {
    /// Returns the state that the problem's type names, or [`Unreadiness::Other`] if it is unknown.
    pub fn state(&self) -> Unreadiness {
        let Some(code) = self.r#type.strip_prefix("urn:gossip-cdn:problem:") else {
            return Unreadiness::Other;
        };
        Unreadiness::deserialize(StrDeserializer::<Error>::new(code)).unwrap_or(Unreadiness::Other)
    }
}

#[cfg(test)]
mod tests {
    use super::Unreadiness::*;
    use super::*;

    #[test]
    fn a_problem_names_a_state_by_its_whole_type() {
        let state = |r#type: String| ReadinessProblem { r#type }.state();
        for known in [
            CatchingUp,
            TakingOver,
            WaitingForPeers,
            SecondNetwork,
            NotAdmittedYet,
            Refused,
            Unreachable,
            Restored,
            StoreFailed,
            DiskHangs,
            BehindFullDisk,
            Draining,
            Stopping,
            NoMajority,
            NoRoom,
            NoConnections,
        ] {
            assert_eq!(
                state(format!("urn:gossip-cdn:problem:{}", known.code())),
                known
            );
        }
        assert_eq!(
            ["urn:gossip-cdn:problem:new", "urn:proxy:stopping"]
                .map(|other| state(other.to_owned())),
            [Other; 2]
        );
    }
}
