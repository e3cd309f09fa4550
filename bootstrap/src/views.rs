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

/// Builds the response of `GET /-/members`.
pub fn members(listings: &[Listing]) -> Members {
    Members {
        members: listings.iter().map(member).collect(),
    }
}

/// Builds the response of `GET /-/network`. Exchanges with nodes that the registry does not know
/// are left out.
pub fn map(listings: &[Listing]) -> Map {
    let known_ids: BTreeSet<NodeId> = listings.iter().map(|listing| listing.member.id).collect();
    let mut nodes = Vec::new();
    let mut exchanges = Vec::new();
    for listing in listings {
        nodes.push(NodeView {
            member: member(listing),
            is_self: false,
            report: listing.report.clone(),
        });
        for (peer, reported) in &listing.exchanges {
            if known_ids.contains(peer) {
                exchanges.push(Exchange::new(listing.member.id, *peer, *reported));
            }
        }
    }
    Map { nodes, exchanges }
}

fn member(listing: &Listing) -> MemberView {
    MemberView::new(&listing.member, Some(listing.last_seen))
}
