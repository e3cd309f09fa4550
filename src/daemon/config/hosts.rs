//! Parses and validates `--host`. A value is either a host name of the node, or `NAME=BUCKET`, which serves a bucket as
//! a website.

use std::collections::BTreeMap;

use gossip_cdn_protocol::model::member::is_base_url;
use gossip_cdn_protocol::model::object::{ObjectError, is_bucket_name};
use gossip_cdn_runtime::peers::host_of;
use gossip_cdn_service::sites::captures_api;

use super::{ConfigError, NodeConfig, origins};

/// Sorts the values into the node's names and the buckets by their names. Requests may use a name with any port.
pub(super) fn read(values: Vec<String>) -> Result<(Vec<String>, BTreeMap<String, String>), ConfigError> {
    let (mut hosts, mut sites) = (Vec::new(), BTreeMap::new());
    for value in values {
        let refuse = |why: &str| Err(ConfigError(format!("--host {value}: {why}")));
        if value.contains([':', '/']) {
            return refuse("give only the name, such as files.example.org, without a port or a path");
        }
        match value.split_once('=') {
            None => hosts.push(value),
            Some((_, bucket)) if !is_bucket_name(bucket) => return refuse(&ObjectError::Bucket.to_string()),
            Some((name, _)) if !is_base_url(&format!("http://{}", name.strip_prefix("*.").unwrap_or(name))) => {
                return refuse("expected NAME=BUCKET, such as www.example.org=site");
            }
            Some((name, _)) if sites.contains_key(&normal(name)) => return refuse("this host name is already mapped to a bucket"),
            Some((name, bucket)) => drop(sites.insert(normal(name), bucket.to_owned())),
        }
    }
    Ok((hosts, sites))
}

/// Refuses to give a bucket or an origin a name under which clients or other nodes expect the node, or both the same.
pub(super) fn check(config: &NodeConfig) -> Result<(), ConfigError> {
    let own = own(config, config.advertise.as_deref().unwrap_or_default());
    let is_own = |name: &&String| captures_api(name, &own);
    if let Some(name) = config.sites.keys().find(is_own) {
        return Err(ConfigError(format!(
            "--host: {name} is already used for the node's own API; use a different host name for the bucket"
        )));
    }
    match config.origins.iter().find(|(name, _)| is_own(name) || config.sites.contains_key(*name)) {
        Some((name, origin)) => {
            let flag = origins::flag(origin.is_mirror);
            Err(ConfigError(format!("{flag}: {name} is already used for the node's own API or a bucket; use a different host name")))
        }
        None => Ok(()),
    }
}

/// All host names that the configuration gives the node's API.
pub(super) fn own(config: &NodeConfig, advertised: &str) -> Vec<String> {
    let addressed = config.public_url.as_deref().into_iter().chain([advertised]).filter_map(host_of);
    let certified = config.acme.iter().flat_map(|acme| acme.names.clone());
    addressed.chain(certified).chain(config.hosts.clone()).map(|name| normal(&name)).collect()
}

pub(super) fn normal(name: &str) -> String {
    name.trim_end_matches('.').to_ascii_lowercase()
}
