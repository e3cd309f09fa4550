//! The list of all secrets that a node holds, and what becomes of each when its machine is stolen.
//!
//! `gossip-cdn member expel` prints the list for a node of the same owner. A guest holds none of
//! another owner's secrets. A test compares it with the files of a real node.

/// A secret of a node.
#[derive(Debug, Clone, Copy)]
pub struct NodeSecret {
    /// What it is.
    pub name: &'static str,
    /// The entries of the data folder that hold it or its hash; none if it is only in the
    /// configuration.
    pub files: &'static [&'static str],
    /// What the operator must do after an expulsion; `None` if the expulsion ends or replaces it.
    pub remedy: Option<&'static str>,
}

/// The database and its journal.
const STORE: &[&str] = &["store.redb", "journal"];

/// All secrets of a node.
pub const SECRETS: [NodeSecret; 12] = [
    NodeSecret {
        name: "the node's own key, which signs its shared links",
        files: STORE,
        remedy: None,
    },
    NodeSecret {
        name: "its admin key",
        files: &["admin-key"],
        remedy: None,
    },
    NodeSecret {
        name: "the issued access keys",
        files: STORE,
        remedy: None,
    },
    NodeSecret {
        name: "the keys of automatic certificates",
        files: &["acme"],
        remedy: None,
    },
    NodeSecret {
        name: "the network secret, unless the node was invited",
        files: STORE,
        remedy: Some(
            "replace it as \"If a machine is stolen\" in docs/failures.md describes, or the thief \
             can add nodes",
        ),
    },
    NodeSecret {
        name: "the data keys, which open all files that were encrypted so far",
        files: STORE,
        remedy: Some(
            "replace the network secret, even if the node was invited, or the thief can also \
             read later files on a guest's disk",
        ),
    },
    NodeSecret {
        name: "the URLs, tokens and secrets of webhooks",
        files: STORE,
        remedy: Some("set new ones with `gossip-cdn apply`, after you have replaced the secret"),
    },
    NodeSecret {
        name: "the request headers and the password hashes of sites",
        files: STORE,
        remedy: Some("likewise set new ones, also at the origins"),
    },
    NodeSecret {
        name: "the client secrets of identity providers",
        files: STORE,
        remedy: Some("likewise set new ones, also at the providers"),
    },
    NodeSecret {
        name: "the root key",
        files: &["link-aliases"],
        remedy: Some("set a new one on all nodes"),
    },
    NodeSecret {
        name: "the certificates that it has served, and its account at their authority",
        files: &["acme"],
        remedy: Some("revoke them at the authority, and replace the files of --tls-key"),
    },
    NodeSecret {
        name: "the credentials of its remote tier (--remote-tier)",
        files: &[],
        remedy: Some("replace them at that object store"),
    },
];
