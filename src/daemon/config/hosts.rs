//! The host names under which the node's API answers.

use gossip_cdn_runtime::peers::host_of;

use super::{ConfigError, NodeConfig};

/// Checks the values of `--host`. Requests may use a name with any port.
pub(super) fn read(values: Vec<String>) -> Result<Vec<String>, ConfigError> {
    for value in &values {
        let why = match value.split_once('=') {
            Some((name, bucket)) => format!(
                "a bucket gets its name from `gossip-cdn site create {bucket} --domain {name} \
                 --plain` now"
            ),
            None if value.contains([':', '/']) => {
                "give only the name, such as files.example.org, without a port or a path".to_owned()
            }
            None => continue,
        };
        return Err(ConfigError(format!("--host {value}: {why}")));
    }
    Ok(values)
}

/// Refuses the values of `--origin` and `--mirror`. A node that ignored them would show its API
/// under their names.
pub(super) fn refuse_origins(values: [Vec<String>; 4]) -> Result<(), ConfigError> {
    if values.iter().flatten().all(String::is_empty) {
        return Ok(());
    }
    let why = "--origin and --mirror are no settings of a node any more; remove them, and run \
               once for the whole network: gossip-cdn site create SITE --domain NAME --origin URL \
               [--preset mirror]";
    Err(ConfigError(why.to_owned()))
}

/// All host names that the configuration gives the node's API.
pub(super) fn own(config: &NodeConfig, advertised: &str) -> Vec<String> {
    let addressed = config
        .public_url
        .as_deref()
        .into_iter()
        .chain([advertised])
        .filter_map(host_of);
    let certified = config.acme.iter().flat_map(|acme| acme.names.clone());
    addressed
        .chain(certified)
        .chain(config.hosts.clone())
        .map(|name| normal(&name))
        .collect()
}

pub(super) fn normal(name: &str) -> String {
    name.trim_end_matches('.').to_ascii_lowercase()
}
