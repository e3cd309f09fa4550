//! Builds the JSON responses of `GET /-/members` and `GET /-/network` from the member registry.

use std::collections::BTreeSet;

use gossip_cdn_protocol::NodeId;
use gossip_cdn_schema::map::{Exchange, Map, MemberView, NodeView};
use serde::Serialize;
use utoipa::ToSchema;

use crate::registry::Listing;

/// The members of the network.
#[derive(Debug, Serialize, ToSchema)]
pub struct Members {
    /// The members, sorted by id.
    pub members: Vec<MemberView>,
}

/// The members alone.
pub fn members(shown: &[Listing]) -> Members {
    Members {
        members: shown.iter().map(member).collect(),
    }
}

/// The whole map. Exchanges with nodes that the registry does not know are left out.
pub fn map(shown: &[Listing]) -> Map {
    let known: BTreeSet<NodeId> = shown.iter().map(|node| node.member.id).collect();
    let exchanges = shown.iter().flat_map(|node| {
        node.exchanges
            .iter()
            .map(|(to, seen)| (node.member.id, *to, *seen))
    });
    let exchanges = exchanges
        .filter(|(_, to, _)| known.contains(to))
        .map(|(from, to, seen)| Exchange::new(from, to, seen));
    let nodes = shown.iter().map(|node| NodeView {
        member: member(node),
        is_self: false,
        report: node.report.clone(),
    });
    Map {
        nodes: nodes.collect(),
        exchanges: exchanges.collect(),
    }
}

fn member(shown: &Listing) -> MemberView {
    MemberView::new(&shown.member, Some(shown.last_seen))
}
