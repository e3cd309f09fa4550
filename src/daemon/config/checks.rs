//! Checks the names and URLs in a configuration, and that its settings fit together.

use gossip_cdn_protocol::model::layout::MAX_ZONE;
use gossip_cdn_protocol::model::member::{MAX_ADDRESS, is_base_url};
use gossip_cdn_protocol::model::object::{ObjectError, is_bucket_name};

use gossip_cdn_protocol::model::owner::OwnerId;

use super::{ConfigError, NodeConfig};

/// Longest cluster name, in bytes: it travels in every message.
const MAX_CLUSTER_NAME: usize = 100;

impl NodeConfig {
    /// Checks the rules that a range of numbers cannot express.
    pub(super) fn check(&self) -> Result<(), ConfigError> {
        check_names(&self.cluster, &self.hosts)?;
        if let Some(name) = self.buckets.iter().find(|name| !is_bucket_name(name)) {
            return Err(ConfigError(format!(
                "--s3-bucket (S3_BUCKET) {name:?}: {}",
                ObjectError::Bucket
            )));
        }
        if let Some(zone) = &self.zone
            && (zone.is_empty() || zone.len() > MAX_ZONE)
        {
            return Err(ConfigError(format!(
                "--zone must be a name of 1 to {MAX_ZONE} bytes: choose another"
            )));
        }

        self.check_combinations()?;
        self.check_urls()
    }

    /// Refuses settings that contradict each other, or that need a missing one.
    fn check_combinations(&self) -> Result<(), ConfigError> {
        if self.certificate.is_some() && self.acme.is_some() {
            return Err(ConfigError(
                "--tls-name and --acme obtain certificates, and --tls-cert provides one: use only \
                 one way"
                    .into(),
            ));
        }
        if self.redirect_from.is_some() && self.certificate.is_none() && self.acme.is_none() {
            return Err(ConfigError(
                "--redirect-from leads to HTTPS, which needs --acme, --tls-name or --tls-cert: \
                 add one"
                    .into(),
            ));
        }
        // The warnings about an exposed open node look only at `--listen`, and would miss this
        // address.
        if self.also_listen.is_some() && !self.locks() {
            return Err(ConfigError(
                "--also-listen needs a locked node: give the node a root key".into(),
            ));
        }
        if self.asks_to_be_open() && self.locks() {
            let lock = match &self.key {
                Some(key) => &key.source,
                None if self.join.is_some() => "--join (GOSSIP_CDN_JOIN)",
                None => "a network secret or --closed",
            };
            return Err(ConfigError(format!(
                "--open lets in everybody, but this node is locked by {lock}: remove one of them"
            )));
        }
        if self.closed && self.join.is_some() {
            return Err(ConfigError(
                "--closed creates a network, and --join joins one: use only one of them".into(),
            ));
        }
        if self.closed && !self.peers.is_empty() {
            return Err(ConfigError(
                "--closed creates a network alone, and --peers names other nodes: remove --closed"
                    .into(),
            ));
        }
        // A guest may have both: its own secret admits nodes only after an invitation has certified
        // the guest's key.
        let invites_guest = matches!(&self.join, Some(Ok(invitation))
            if invitation.owner() != OwnerId::FOUNDER);
        if self.secrets.is_some() && self.join.is_some() && !invites_guest {
            return Err(ConfigError(
                "a node with the network secret needs no invitation: remove --join \
                 (GOSSIP_CDN_JOIN)"
                    .into(),
            ));
        }
        Ok(())
    }

    /// Checks the URLs of nodes, and the origins of web pages.
    fn check_urls(&self) -> Result<(), ConfigError> {
        for url in &self.bootstrap {
            check_node_url("--bootstrap", url)?;
        }
        if let Some(url) = &self.advertise {
            check_node_url("--advertise", url)?;
        }
        for url in &self.allow_origin {
            check_origin("--allow-origin", url)?;
        }
        if let Some(url) = &self.public_url {
            check_origin("--public-url", url)?;
        }
        Ok(())
    }
}

/// Checks that the value of `flag` is a base URL that begins with `http://`.
fn check_node_url(flag: &str, url: &str) -> Result<(), ConfigError> {
    if url.starts_with("http://") && is_base_url(url) {
        return Ok(());
    }
    Err(ConfigError(format!(
        "{flag} {url:?} is not a valid node URL: use a base URL of up to {MAX_ADDRESS} bytes such \
         as http://10.0.0.7:7701"
    )))
}

/// Checks that the value of `flag` is a URL without a path.
fn check_origin(flag: &str, url: &str) -> Result<(), ConfigError> {
    if is_base_url(url) {
        return Ok(());
    }
    Err(ConfigError(format!(
        "{flag} {url:?} is not an origin: use scheme, host and port without a path, such as \
         https://example.org"
    )))
}

/// Checks the values of `--cluster` and `--host`.
pub(super) fn check_names(cluster: &str, hosts: &[String]) -> Result<(), ConfigError> {
    let has_valid_length = (1..=MAX_CLUSTER_NAME).contains(&cluster.len());
    if !has_valid_length || cluster.chars().any(char::is_control) {
        return Err(ConfigError(format!(
            "--cluster must be a name of 1 to {MAX_CLUSTER_NAME} bytes on one line: choose another"
        )));
    }
    for host in hosts {
        if !is_base_url(&format!("http://{host}")) {
            return Err(ConfigError(format!(
                "--host {host:?} is not a host name: use one such as cdn.example.org"
            )));
        }
    }
    Ok(())
}
