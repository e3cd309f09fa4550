//! The settings of a DNS zone that the nodes of an owner serve. It is called a *domain*, because a
//! zone is a group of nodes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::is_default;

/// A domain that is delegated to the nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DomainSettings {
    /// The host names in its delegation.
    pub name_servers: Vec<String>,
    /// The domain's fixed records, each as in a zone file whose origin is the domain.
    #[serde(skip_serializing_if = "is_default")]
    pub records: Vec<String>,
    /// For ranges of client addresses, such as `10.1.0.0/16`, the zones that serve them, the
    /// nearest first.
    #[serde(skip_serializing_if = "is_default")]
    pub networks: BTreeMap<String, Vec<String>>,
}
