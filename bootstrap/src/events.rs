//! Changes in the network, as server-sent events. They notify a live view that something changed; `/network` returns
//! the current state.

use std::collections::BTreeSet;

use gossip_cdn_protocol::wire::Join;
use gossip_cdn_protocol::{MemberState, NodeId};
use gossip_cdn_server::events::Event;
use serde::Serialize;
use utoipa::ToSchema;

use crate::registry::Taken;

/// A change in the network: the data of an event. The event is named like the variant, in lower case.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
#[serde(untagged)]
pub enum Change {
    /// A member introduced itself, came back, left, or was silent for too long.
    Member {
        /// The member.
        #[schema(value_type = String)]
        id: NodeId,
        /// `alive`, `dead` (silent for 15 s) or `left`.
        #[schema(value_type = String)]
        state: MemberState,
    },
    /// A node renewed its registration and reported the nodes that it called for an exchange since its last report.
    Exchanges {
        /// The node.
        #[schema(value_type = String)]
        from: NodeId,
        /// The nodes that it called.
        #[schema(value_type = Vec<String>)]
        to: BTreeSet<NodeId>,
    },
}

impl Change {
    /// The changes that follow from a claim with this outcome.
    pub fn of(join: &Join, taken: Taken) -> Vec<Self> {
        let member = Self::Member { id: join.member.id, state: join.member.state };
        let exchanges = Self::Exchanges { from: join.member.id, to: join.exchanged.clone() };
        match taken {
            Taken::New | Taken::Changed => vec![member, exchanges],
            Taken::Renewed => vec![exchanges],
            Taken::Stale | Taken::Unremembered => vec![],
        }
    }

    /// The change as it is sent to clients.
    pub fn event(&self) -> Event {
        let name = match self {
            Self::Member { .. } => "member",
            Self::Exchanges { .. } => "exchanges",
        };
        Event { id: None, name, data: serde_json::to_string(self).unwrap_or_default() }
    }
}
