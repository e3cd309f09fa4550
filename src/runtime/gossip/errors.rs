//! Builds the HTTP error responses that this node sends to other nodes.

use actix_web::http::StatusCode;
use gossip_cdn_protocol::ContentHash;
use gossip_cdn_protocol::io::Refusal;
use gossip_cdn_protocol::wire::VERSION;
use gossip_cdn_server::problem::Problem;

use crate::peers::OTHER_NETWORK;

/// Returns the response that asks a peer to retry later. `why` names the limit that was reached.
pub(super) fn busy(why: &str) -> Problem {
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, "busy", why).header("Retry-After", 1)
}

/// Returns the response for a message that the core refuses.
pub(super) fn refused(refusal: &Refusal) -> Problem {
    let (status, kind) = match refusal {
        Refusal::OtherCluster { .. } => (StatusCode::CONFLICT, "other-cluster"),
        Refusal::OtherNetwork => (StatusCode::CONFLICT, OTHER_NETWORK),
        Refusal::Incompatible(_) => (StatusCode::UPGRADE_REQUIRED, "unknown-version"),
        Refusal::NotAdmitted(_) => (StatusCode::FORBIDDEN, "not-admitted"),
        Refusal::Malformed(_) | Refusal::FromSelf => (StatusCode::BAD_REQUEST, "malformed"),
        Refusal::Busy { .. } => (StatusCode::TOO_MANY_REQUESTS, "busy"),
        Refusal::Stopped { .. } => (StatusCode::SERVICE_UNAVAILABLE, "stopping"),
    };

    let mut problem = Problem::new(status, kind, refusal.to_string());
    if let Refusal::Busy { retry_after } = refusal {
        problem = problem.header("Retry-After", retry_after);
    }
    // RFC 9110 section 15.5.22 requires this header, and the caller learns this node's version from
    // it.
    if status == StatusCode::UPGRADE_REQUIRED {
        problem = problem.header("upgrade", format!("gossip-cdn/{VERSION}"));
    }
    problem
}

/// Returns the response for a caller that has not authenticated with a node key.
pub(super) fn no_node() -> Problem {
    let detail = "This route is only for other nodes, which authenticate with mutual TLS. Use the \
                  HTTP API or the command line instead.";
    Problem::new(StatusCode::FORBIDDEN, "no-node", detail)
}

/// Returns the response for a caller that may not make a call which is reserved for the nodes of
/// this node's owner.
pub(super) fn other_owner(detail: &'static str) -> Problem {
    Problem::new(StatusCode::FORBIDDEN, "other-owner", detail)
}

/// Returns the response with which a node of an open network refuses a greeting.
pub(super) fn open_network() -> Problem {
    Problem::new(
        StatusCode::FORBIDDEN,
        "not-admitted",
        "That node belongs to an open network, and has no network secret.",
    )
}

/// Returns the response for a greeting from a node that has neither this network's secret nor an
/// admission signed with it.
pub(super) fn other_secret() -> Problem {
    Problem::new(
        StatusCode::FORBIDDEN,
        "not-admitted",
        "That node has another network secret. Run `gossip-cdn secret` on its machine.",
    )
}

/// Returns the response for a message whose media type is not JSON.
pub(super) fn not_json() -> Problem {
    Problem::new(
        StatusCode::UNSUPPORTED_MEDIA_TYPE,
        "unsupported-media-type",
        "peer messages must have the Content-Type application/json",
    )
}

/// Returns the response for a message of more than `limit` bytes.
pub(super) fn message_too_large(limit: usize) -> Problem {
    Problem::new(
        StatusCode::PAYLOAD_TOO_LARGE,
        "too-large",
        format!("peer messages are limited to {limit} bytes"),
    )
}

/// Returns the response for a body that is not a valid message of the protocol.
pub(super) fn no_message(error: &dyn std::fmt::Display) -> Problem {
    Problem::new(
        StatusCode::BAD_REQUEST,
        "malformed",
        format!("not a valid protocol message: {error}"),
    )
}

/// Returns the response for a request for a block that is not here.
pub(super) fn no_block(hash: ContentHash) -> Problem {
    Problem::new(
        StatusCode::NOT_FOUND,
        "no-block",
        format!("this node has no copy of block {hash}"),
    )
}

/// Returns the response for a request for bytes outside a block. The peer then has a record that
/// gives the block another size.
pub(super) fn no_range(offset: u64, end: u64, size: u64) -> Problem {
    let detail =
        format!("the byte range {offset} to {end} is outside the block, which has {size} bytes");
    Problem::new(StatusCode::RANGE_NOT_SATISFIABLE, "no-such-range", detail)
}

/// Returns the response for a body that arrived too slowly.
pub(super) fn stalled() -> Problem {
    Problem::new(
        StatusCode::REQUEST_TIMEOUT,
        "body-stalled",
        "the request body arrived too slowly",
    )
}

/// Returns the response of a node that is stopping, or whose store is failing. The peer is not told
/// of `error`.
pub(super) fn unable(error: &dyn std::fmt::Display) -> Problem {
    Problem::new(
        StatusCode::SERVICE_UNAVAILABLE,
        "unable",
        "this node is stopping, or its storage is failing",
    )
    .private(error)
    .header("Retry-After", 5)
}
