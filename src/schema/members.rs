//! Request and response types of the API for membership, invitations and recovery.

use gossip_cdn_model::{Member, MemberState};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The membership list.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Members {
    /// The members that this node knows, including itself.
    pub members: Vec<MemberResponse>,
}

impl Members {
    /// Returns the entry of the node that sent the list.
    pub fn own_entry(&self) -> Option<&MemberResponse> {
        self.members.iter().find(|member| member.is_self)
    }

    /// Returns whether `member` has the same owner as the node that sent the list.
    pub fn is_own(&self, member: &MemberResponse) -> bool {
        self.own_entry()
            .is_some_and(|own| own.owner_number == member.owner_number)
    }

    /// Returns the members that have been neither forgotten nor expelled.
    pub fn current(&self) -> impl Iterator<Item = &MemberResponse> {
        self.members.iter().filter(|member| {
            !matches!(
                member.state,
                MemberStatus::Forgotten | MemberStatus::Expelled
            )
        })
    }

    /// Returns the ids of the expelled nodes whose machines have the present network secret.
    pub fn expelled_with_secret(&self) -> Vec<String> {
        self.members
            .iter()
            .filter(|member| member.state == MemberStatus::Expelled && self.is_own(member))
            // The owner key comes from the network secret. An outdated member has only the old one.
            .filter(|member| member.has_owner_key && !member.outdated)
            .map(|member| member.id.clone())
            .collect()
    }

    /// Counts the current members that have the owner key of the node that sent the list.
    pub fn key_holders(&self) -> usize {
        self.current()
            .filter(|member| member.has_owner_key && self.is_own(member))
            .count()
    }
}

/// The state of a member.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum MemberStatus {
    /// It answers.
    #[default]
    Alive,
    /// It has missed a probe.
    Suspect,
    /// It has stopped answering.
    Dead,
    /// It was shut down.
    Left,
    /// It is not expected to return.
    Forgotten,
    /// It may not return.
    Expelled,
}

impl MemberStatus {
    /// Returns the state's name in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Dead => "dead",
            Self::Left => "left",
            Self::Forgotten => "forgotten",
            Self::Expelled => "expelled",
        }
    }
}

impl From<&Member> for MemberStatus {
    fn from(member: &Member) -> Self {
        if member.is_expelled() {
            return Self::Expelled;
        }
        match member.state {
            MemberState::Alive => Self::Alive,
            MemberState::Suspect => Self::Suspect,
            MemberState::Dead => Self::Dead,
            MemberState::Left => Self::Left,
            MemberState::Forgotten => Self::Forgotten,
        }
    }
}

/// A member of the network.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct MemberResponse {
    /// The member's node id.
    pub id: String,
    /// The member's base URL.
    pub address: String,
    /// The ids of the members that relay connections to this one, because it is behind NAT or a
    /// firewall. Absent if it needs no relay.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub relays: Vec<String>,
    /// The name of the member's owner. Present only in a closed network.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// The owner's number, as eight hexadecimal digits. The GUIDs of the owner's blobs end in these
    /// digits. Present only in a closed network.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner_number: Option<String>,
    /// True if the member's invitation was used by more nodes than it allowed; otherwise absent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub overbooked: bool,
    /// True if the member has its owner's secret, and so can invite and expel nodes; otherwise
    /// absent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub has_owner_key: bool,
    /// The name that the member was given with `--name`. Present only in a closed network.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub given_name: Option<String>,
    /// True if the member is forgotten, and another one has its address or its name; otherwise
    /// absent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub replaced: bool,
    /// True if only the old network secret has admitted the member; otherwise absent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub outdated: bool,
    /// The member's state.
    pub state: MemberStatus,
    /// The member's incarnation number. It increases when the member restarts or refutes a report
    /// that it has failed.
    pub incarnation: u64,
    /// The member's zone (failure domain). Null if it has none, if `copies` is `all`, or if it has
    /// been away for so long that other nodes have taken over its copies.
    pub zone: Option<String>,
    /// Whether the member votes on the order of writes and messages.
    pub voter: bool,
    /// The time of the last contact with the member, or null if there has been none since this node
    /// started.
    pub last_seen: Option<String>,
    /// Whether the member is the node that sent this response.
    #[serde(rename = "self")]
    pub is_self: bool,
}

/// The node to connect to.
#[derive(Debug, Deserialize, ToSchema)]
pub struct Introduction {
    /// The node's base URL, such as `http://127.0.0.1:7702`.
    pub address: String,
}

/// An object that was deleted, and that a recovery has brought back.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ReturnedObject {
    /// Its GUID.
    pub id: String,
    /// The name of its bucket.
    pub bucket: String,
    /// Its key.
    pub key: String,
    /// Its version id if it is an earlier version of the key, or null if it is the current one.
    pub version: Option<String>,
}

/// The result of a recovery from a lost majority, or of the check before it.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct RecoveryResponse {
    /// The number of voters before the recovery, or 0 if the node had no history.
    pub voters: usize,
    /// Those of them that are not known to be alive.
    pub absent: Vec<AbsentVoter>,
    /// The id of the new history, or null if the request was not confirmed.
    pub history: Option<String>,
}

/// A voting node that is not known to be alive.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct AbsentVoter {
    /// The node id.
    pub id: String,
    /// The node's last base URL, if it is known.
    pub address: Option<String>,
}

/// An invitation to a closed network.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct InvitationResponse {
    /// The id by which it is listed and revoked. It is not secret.
    pub id: String,
    /// The secret invitation code. Use it on the new node:
    /// `echo INVITATION | gossip-cdn node --join -`.
    pub invitation: String,
    /// The number of nodes that may join with the invitation.
    pub nodes: u32,
    /// When the invitation expires.
    pub until: String,
}

/// The settings that all nodes of an owner need.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct NetworkSettings {
    /// The network secret. Whoever has it can add nodes, and so read all data.
    pub secret: String,
    /// The nodes that the others look for, each as `HOST:PORT`.
    pub peers: Vec<String>,
    /// The root key of this node, or null if it has none.
    pub root_key: Option<RootKeyResponse>,
}

/// A root key.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct RootKeyResponse {
    /// Its id.
    pub id: String,
    /// Its secret.
    pub secret: String,
}
