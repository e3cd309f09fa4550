//! The host names under which the node's API answers.

use gossip_cdn_runtime::peers::host_of;

use super::{ConfigError, NodeArgs, NodeConfig};

/// Checks that each value of `--host` is a bare name. Requests may use a name with any port.
pub(super) fn check(values: &[String]) -> Result<(), ConfigError> {
    for value in values {
        if let Some((name, bucket)) = value.split_once('=') {
            return Err(ConfigError(format!(
                "--host {value}: a bucket gets its name from `gossip-cdn site create {bucket} \
                 --domain {name} --plain` now"
            )));
        }
        if value.contains([':', '/']) {
            return Err(ConfigError(format!(
                "--host {value}: give only the name, such as files.example.org, without a port or \
                 a path"
            )));
        }
    }
    Ok(())
}

/// Fails if the removed settings `--origin` or `--mirror` have a value. A node that ignored them
/// would expose its API under their host names.
pub(super) fn refuse_origins(args: &NodeArgs) -> Result<(), ConfigError> {
    if args.origin.iter().chain(&args.mirror).all(String::is_empty) {
        return Ok(());
    }
    let why = "--origin and --mirror are no settings of a node any more; remove them, and run \
               once for the whole network: gossip-cdn site create SITE --domain NAME --origin URL \
               [--preset mirror]";
    Err(ConfigError(why.to_owned()))
}

impl NodeConfig {
    /// Returns all host names that the configuration gives the node's API.
    pub(crate) fn api_host_names(&self, advertised_url: &str) -> Vec<String> {
        let mut names = Vec::new();
        if let Some(url) = &self.public_url {
            names.extend(host_of(url));
        }
        names.extend(host_of(advertised_url));
        if let Some(acme) = &self.acme {
            names.extend_from_slice(&acme.names);
        }
        names.extend_from_slice(&self.hosts);
        names.iter().map(|name| normalize(name)).collect()
    }
}

/// Returns a host name in lowercase, and without a dot at its end.
pub(super) fn normalize(name: &str) -> String {
    name.trim_end_matches('.').to_ascii_lowercase()
}
