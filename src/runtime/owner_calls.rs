//! The table of the calls that only the nodes of one owner make to each other, outside the protocol
//! core.
//!
//! The calls of the core are in the table of [`gossip_cdn_protocol::wire`], and have the protocol
//! version in their envelope. The calls here have bodies of their own, so the version is in the
//! query: `/gossip/purges?v=9`. It is not a header, because the headers of a call to the cache come
//! from a client and go on to an origin.
//!
//! [`Peers::request`] makes these calls, and [`PeerContext::admit`] checks the caller and the
//! version of each. To add a call, add a row to the table, and answer it in the daemon's router.
//!
//! [`Peers::request`]: crate::peers::Peers::request
//! [`PeerContext::admit`]: crate::gossip::PeerContext::admit

use std::time::Duration;

use actix_web::http::StatusCode;
use actix_web::web::Payload;
use gossip_cdn_protocol::wire::VERSION;
use gossip_cdn_server::problem::Problem;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

/// The largest JSON body of a call, in bytes.
const MAX_QUESTION: usize = 64 << 10;
/// How long that body may take to arrive.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(5);

/// A call between the nodes of one owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OwnerCall {
    /// Gets a response from the home of its URL in the HTTP cache, or drops it there.
    Cache,
    /// Exchanges the purges of the HTTP cache.
    Purges,
    /// Asks for a certificate and its private key, or passes on a challenge of the authority.
    Certificates,
    /// Makes a node read the latest state of a site, and asks whether it serves that.
    Rollout,
    /// Asks where visitors reach a node, and whether it is ready for them.
    Probe,
    /// Asks for the statistics of a node.
    Traffic,
    /// Asks for the latest requests that a node has served.
    Tail,
    /// Asks whether a node is able to do a job that one node does for all. The answer is 204 if it
    /// is, and otherwise 409.
    Job,
}

/// The body of an [`OwnerCall::Job`].
#[derive(Debug, Serialize, Deserialize)]
pub struct JobQuestion {
    /// The name of the job.
    pub job: String,
}

/// What the table says about a call.
pub(crate) struct Row {
    path: &'static str,
    /// The label of its requests in the metrics.
    pub(crate) operation: &'static str,
    /// Whether it carries secrets. An open network refuses it then, because any node can join
    /// there. So does a node whose caller still has the old network secret.
    pub(crate) is_secret: bool,
    /// The sentence for a caller that may not make it.
    pub(crate) refusal: &'static str,
}

impl OwnerCall {
    const ALL: [Self; 8] = [
        Self::Cache,
        Self::Purges,
        Self::Certificates,
        Self::Rollout,
        Self::Probe,
        Self::Traffic,
        Self::Tail,
        Self::Job,
    ];

    /// Returns the row of the table for this call.
    pub(crate) fn row(self) -> Row {
        const CACHES: &str = "Only the nodes of one owner share their HTTP caches.";
        const CERTIFICATES: &str =
            "Only the nodes of one owner in a closed network share certificates.";
        const SITES: &str = "Only the nodes of one owner serve its sites.";
        const TRAFFIC: &str = "Only the nodes of one owner see its traffic.";
        match self {
            Self::Cache => Row {
                path: "/gossip/cache",
                operation: "cache",
                is_secret: false,
                refusal: CACHES,
            },
            Self::Purges => Row {
                path: "/gossip/purges",
                operation: "cache",
                is_secret: false,
                refusal: CACHES,
            },
            Self::Certificates => Row {
                path: "/gossip/certificates",
                operation: "certificates",
                is_secret: true,
                refusal: CERTIFICATES,
            },
            Self::Traffic => Row {
                path: "/gossip/traffic",
                operation: "traffic",
                is_secret: false,
                refusal: TRAFFIC,
            },
            Self::Tail => Row {
                path: "/gossip/tail",
                operation: "traffic",
                is_secret: false,
                refusal: TRAFFIC,
            },
            Self::Probe => Row {
                path: "/gossip/visitors",
                operation: "dns",
                is_secret: false,
                refusal: SITES,
            },
            Self::Rollout => Row {
                path: "/gossip/rollout",
                operation: "rollout",
                is_secret: false,
                refusal: SITES,
            },
            Self::Job => Row {
                path: "/gossip/job",
                operation: "job",
                is_secret: false,
                refusal: "Only the nodes of one owner share their jobs.",
            },
        }
    }

    /// Returns the call that has this `path`.
    pub(crate) fn at(path: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|call| call.row().path == path)
    }

    /// Returns the path and the query with which this node makes the call.
    pub(crate) fn path_and_query(self) -> String {
        format!("{}?v={VERSION}", self.row().path)
    }
}

/// Reads the JSON body of a call that has been admitted. Fails with 400 if the body is too slow,
/// too large or malformed.
pub async fn read_question<T: DeserializeOwned>(body: Payload) -> Result<T, Problem> {
    let malformed = || {
        Problem::new(
            StatusCode::BAD_REQUEST,
            "malformed",
            "The body is not what this call needs.",
        )
    };
    #[expect(
        clippy::disallowed_methods,
        reason = "the caller is a node of this owner"
    )]
    let reading = timeout(QUESTION_TIMEOUT, body.to_bytes_limited(MAX_QUESTION));
    let Ok(Ok(Ok(json))) = reading.await else {
        return Err(malformed());
    };
    serde_json::from_slice(&json).map_err(|_| malformed())
}

/// Returns the protocol version in the `query` of a call. Other parameters are ignored, so that a
/// later release can add some.
pub(crate) fn version_in(query: &str) -> Option<u32> {
    let version = query
        .split('&')
        .find_map(|parameter| parameter.strip_prefix("v="))?;
    version.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_receiver_reads_the_call_and_the_version_that_were_sent() {
        for call in OwnerCall::ALL {
            let sent = call.path_and_query();
            let (path, query) = sent.split_once('?').unwrap();
            assert_eq!(
                (OwnerCall::at(path), version_in(query)),
                (Some(call), Some(VERSION))
            );
        }
        assert_eq!(
            ["new=1&v=5", "", "v=", "vv=4"].map(version_in),
            [Some(5), None, None, None]
        );
    }
}
