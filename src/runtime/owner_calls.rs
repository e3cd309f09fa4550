//! The table of the calls that only the nodes of one owner make to each other, outside the protocol core.
//!
//! The calls of the core are in the table of [`gossip_cdn_protocol::wire`], and have the protocol version in their
//! envelope. The calls here have bodies of their own, so the version is in the query: `/gossip/purges?v=4`. It is not a
//! header, because the headers of a call to the cache come from a client and go on to an origin.
//!
//! [`Peers::request`] makes these calls, and [`PeerContext::admit`] checks the caller and the version of each. To add a
//! call, add a row to the table, and answer it in the daemon's router.
//!
//! [`Peers::request`]: crate::peers::Peers::request
//! [`PeerContext::admit`]: crate::gossip::PeerContext::admit

use gossip_cdn_protocol::wire::VERSION;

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
}

/// What the table says about a call.
pub(crate) struct Row {
    path: &'static str,
    /// The label of its requests in the metrics.
    pub(crate) operation: &'static str,
    /// Whether it carries secrets. An open network refuses it then, because any node can join there. So does a node
    /// whose caller still has the old network secret.
    pub(crate) is_secret: bool,
    /// The sentence for a caller that may not make it.
    pub(crate) refusal: &'static str,
}

impl OwnerCall {
    const ALL: [Self; 4] = [Self::Cache, Self::Purges, Self::Certificates, Self::Rollout];

    pub(crate) fn row(self) -> Row {
        const CACHES: &str = "Only the nodes of one owner share their HTTP caches.";
        const CERTIFICATES: &str = "Only the nodes of one owner in a closed network share certificates.";
        const SITES: &str = "Only the nodes of one owner serve its sites.";
        match self {
            Self::Cache => Row { path: "/gossip/cache", operation: "cache", is_secret: false, refusal: CACHES },
            Self::Purges => Row { path: "/gossip/purges", operation: "cache", is_secret: false, refusal: CACHES },
            Self::Certificates => Row { path: "/gossip/certificates", operation: "certificates", is_secret: true, refusal: CERTIFICATES },
            Self::Rollout => Row { path: "/gossip/rollout", operation: "rollout", is_secret: false, refusal: SITES },
        }
    }

    /// The call that has this path.
    pub(crate) fn at(path: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|call| call.row().path == path)
    }

    /// The path and the query with which this node makes the call.
    pub(crate) fn path_and_query(self) -> String {
        format!("{}?v={VERSION}", self.row().path)
    }
}

/// The protocol version in the query of a call. Other parameters are ignored, so that a later release can add some.
pub(crate) fn version_in(query: &str) -> Option<u32> {
    query.split('&').find_map(|parameter| parameter.strip_prefix("v="))?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_receiver_reads_the_call_and_the_version_that_were_sent() {
        for call in OwnerCall::ALL {
            let sent = call.path_and_query();
            let (path, query) = sent.split_once('?').unwrap();
            assert_eq!((OwnerCall::at(path), version_in(query)), (Some(call), Some(VERSION)));
        }
        assert_eq!(["new=1&v=5", "", "v=", "vv=4"].map(version_in), [Some(5), None, None, None]);
    }
}
