//! Request and response types of `/-/dns`: the domains of the name servers, and which nodes they
//! name.

use std::collections::BTreeMap;
use std::net::IpAddr;

use gossip_cdn_model::owner::dns::DomainSettings;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The domains, and the nodes as the one that answers sees them now.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct DnsResponse {
    /// The domains by their names, each with `name_servers`, `records` and `networks`.
    #[schema(value_type = Object)]
    pub domains: BTreeMap<String, DomainSettings>,
    /// The nodes of the owner.
    pub nodes: Vec<DnsNode>,
}

/// A node to which visitors may be sent.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct DnsNode {
    /// Its id.
    pub id: String,
    /// Its name or, if it does not answer, its base URL.
    pub name: String,
    /// Its zone, or null.
    pub zone: Option<String>,
    /// The addresses at which visitors reach it.
    #[schema(value_type = Vec<String>)]
    pub addresses: Vec<IpAddr>,
    /// Whether it runs a name server.
    pub name_server: bool,
    /// Why it is not in the answers, or null if it is.
    pub left_out: Option<String>,
}

/// New settings of a domain. Those that are left out stay as they are.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DomainChange {
    /// Replaces the host names of its name servers.
    pub name_servers: Option<Vec<String>>,
    /// The text of a zone file (RFC 1035), which replaces all fixed records. The NS records of the
    /// domain itself become its name servers. If it has other name servers, `name_servers` must say
    /// which to use.
    pub zone_file: Option<String>,
    /// Fixed records to add, each as in a zone file, such as `@ MX 10 mail.example.org.`.
    #[serde(default)]
    pub records: Vec<String>,
    /// Sets the zones that serve ranges of client addresses, the nearest first.
    #[serde(default)]
    pub networks: BTreeMap<String, Vec<String>>,
    /// Fixed records and ranges to remove. The TTL of a record is not compared.
    #[serde(default)]
    pub remove: Vec<String>,
}

/// The result of a change to a domain.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct DomainChanged {
    /// The fixed records that it no longer has, or that have another TTL now.
    pub removed: Vec<String>,
    /// What is stored but not served as it is written, such as a record below a delegation.
    pub warnings: Vec<String>,
}

/// What keeps visitors from reaching the nodes through their name servers.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct DelegationResponse {
    /// The domains that were checked.
    pub domains: Vec<String>,
    /// Empty if all is well.
    pub problems: Vec<DnsProblem>,
}

/// A problem that a check of the domains has found.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct DnsProblem {
    /// What was found.
    pub detail: String,
    /// What to do.
    pub remedy: String,
    /// The records that the remedy needs, as lines of a zone file.
    pub records: Vec<String>,
}
