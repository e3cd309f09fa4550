//! The server-sent events that report membership changes and gossip activity to the web page.
//! Events carry only changes; `/-/network` returns the full state.

use std::collections::BTreeSet;

use gossip_cdn_protocol::wire::Join;
use gossip_cdn_protocol::{MemberState, NodeId};
use gossip_cdn_server::events::Event;
use serde::Serialize;
use utoipa::ToSchema;

use crate::registry::JoinOutcome;

/// The data of a `member` or `exchanges` event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
#[serde(untagged)]
pub enum Change {
    /// A member joined, rejoined, left, or timed out.
    Member {
        /// The member's node id.
        #[schema(value_type = String)]
        id: NodeId,
        /// `alive`, `dead` (registration not renewed for 15 s) or `left`.
        #[schema(value_type = String)]
        state: MemberState,
    },
    /// A node renewed its registration and listed the peers that it has gossiped with since its
    /// last report.
    Exchanges {
        /// The id of the reporting node.
        #[schema(value_type = String)]
        from: NodeId,
        /// The ids of the peers that the node contacted.
        #[schema(value_type = Vec<String>)]
        to: BTreeSet<NodeId>,
    },
}

impl Change {
    /// Returns the changes to announce after a join request that had this outcome.
    pub fn from_join(join: &Join, outcome: JoinOutcome) -> Vec<Self> {
        let member = Self::Member {
            id: join.member.id,
            state: join.member.state,
        };
        let exchanges = Self::Exchanges {
            from: join.member.id,
            to: join.exchanged.clone(),
        };
        match outcome {
            JoinOutcome::New | JoinOutcome::Changed => vec![member, exchanges],
            JoinOutcome::Renewed => vec![exchanges],
            JoinOutcome::Stale | JoinOutcome::Unremembered => vec![],
        }
    }

    /// Converts the change into a server-sent event.
    pub fn event(&self) -> Event {
        let name = match self {
            Self::Member { .. } => "member",
            Self::Exchanges { .. } => "exchanges",
        };
        Event {
            id: None,
            name,
            data: serde_json::to_string(self).unwrap_or_default(),
        }
    }
}
