//! Publishes an invitation to a closed (invitation-only) network, so that anyone can join it. The
//! `--open` flag enables this, and changes the bootstrap node in two ways:
//!
//! 1. It registers only nodes whose certificate chain proves that they belong to that network.
//!    Otherwise, outsiders would discover each other here and form a separate network.
//! 2. It never chooses a node to create the message history (the consensus log), because a closed
//!    network already has one.

use actix_web::http::StatusCode;
use gossip_cdn_platform::clock::Clock;
use gossip_cdn_protocol::WallTime;
use gossip_cdn_protocol::model::admission::{FORMAT, Invitation};
use gossip_cdn_protocol::wire::Join;
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_server::problem::Problem;

/// An invitation for everybody.
#[derive(Debug, Clone)]
pub struct PublicInvitation {
    invitation: Box<Invitation>,
    until: WallTime,
}

impl PublicInvitation {
    /// Reads a file with an invitation, or with the whole command that `invite` prints.
    pub fn read(file: &str) -> Result<Self, String> {
        let bad = |why: &dyn std::fmt::Display| {
            format!(
                "{why}; `gossip-cdn invite --nodes 100 --for 365d > FILE` creates a valid \
                 invitation file"
            )
        };
        let text = std::fs::read_to_string(file).map_err(|why| bad(&why))?;
        let word = text
            .split_whitespace()
            .find(|word| word.starts_with(FORMAT));
        let invitation: Invitation = word
            .and_then(|word| word.parse().ok())
            .ok_or_else(|| bad(&"the file does not contain a complete invitation"))?;
        let until = invitation.for_nodes_until().ok_or_else(|| {
            bad(
                &"the file contains an owner's key or an invitation for a guest owner, not an \
                  invitation for nodes",
            )
        })?;
        Ok(Self {
            invitation: Box::new(invitation),
            until,
        })
    }

    /// Its text, unless it has ended.
    pub fn text(&self) -> Result<String, Problem> {
        if Clock::new().now().wall < self.until {
            return Ok(format!("{}\n", self.invitation));
        }
        let detail = format!(
            "The public invitation expired at {}. The operator must pass a new one to --open.",
            rfc3339(self.until)
        );
        Err(Problem::new(StatusCode::GONE, "invitation-ended", detail))
    }

    /// The claim to register, if its node belongs to the network.
    pub fn admit(&self, join: Join) -> Result<Join, Problem> {
        if join.member.is_proven(self.invitation.network, None) {
            return Ok(Join {
                may_found: false,
                ..join
            });
        }
        // A node logs the first 200 characters.
        let detail = "This network requires its public invitation. Start the node once with \
                      --join and the text that this bootstrap node serves at /invitation, or \
                      start it with a new data folder.";
        Err(Problem::new(StatusCode::FORBIDDEN, "not-admitted", detail))
    }
}
