//! The flags of `gossip-cdn demo`, and the node settings derived from them.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use clap::Args;
use gossip_cdn_protocol::model::bucket::site::{Preset, SiteSettings};
use gossip_cdn_server::logging::LogFormat;

use super::root_key::KeyVariables;
use super::{ConfigError, NodeConfig};

/// The configuration of a demo: the flags of `gossip-cdn demo`. The environment variables are for a node and do not
/// apply.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct DemoConfig {
    /// Number of nodes
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=100))]
    pub nodes: u16,
    /// Port of the bootstrap node; the nodes use the following ports. 0 picks free ports
    #[arg(long, value_name = "PORT", default_value_t = 7700)]
    pub base_port: u16,
    /// Data folder for all nodes; reuse it to resume an earlier demo
    #[arg(long, value_name = "DIR", default_value = "gossip-cdn-data")]
    pub data: PathBuf,
    /// Also be a cache in front of the web server at this base URL, under the host name cache.localhost
    #[arg(long, value_name = "URL")]
    pub origin: Option<String>,
    /// Like --origin, for a server that must get its own host name, such as a package mirror
    #[arg(long, value_name = "URL", conflicts_with = "origin")]
    pub mirror: Option<String>,
    /// Format of the log on standard error
    #[arg(long, value_name = "FORMAT", default_value = "pretty")]
    pub log_format: LogFormat,
    /// Log filter, such as info, or info,gossip_cdn=debug
    #[arg(long, value_name = "FILTER", default_value = "warn")]
    pub log: String,
}

impl DemoConfig {
    /// The host name for `--origin` or `--mirror`. Browsers and curl resolve it to this machine.
    pub const CACHED_NAME: &str = "cache.localhost";

    /// Checks what a range alone cannot express.
    pub fn check(&self) -> Result<(), ConfigError> {
        if let Some(Err(error)) = self.site().as_ref().map(gossip_cdn_sites::check) {
            return Err(ConfigError(format!("--origin, --mirror: {error}")));
        }
        let Self { nodes, base_port, .. } = self;
        match base_port.checked_add(*nodes) {
            Some(_) => Ok(()),
            None => Err(ConfigError(format!("--base-port {base_port} is too high for {nodes} nodes: choose a lower port"))),
        }
    }

    /// The base URL of the web server under [`Self::CACHED_NAME`], if there is one.
    pub fn cached(&self) -> Option<&String> {
        self.origin.as_ref().or(self.mirror.as_ref())
    }

    /// The site in front of that server.
    pub(crate) fn site(&self) -> Option<SiteSettings> {
        let site = SiteSettings::in_front_of(vec![self.cached()?.clone()]);
        Some(SiteSettings { domains: vec![Self::CACHED_NAME.to_owned()], preset: self.mirror.as_ref().map(|_| Preset::Mirror), ..site })
    }

    /// The bootstrap node.
    pub fn bootstrap(&self) -> gossip_cdn_bootstrap::Config {
        gossip_cdn_bootstrap::Config::new(self.listen(0), self.data.join("bootstrap"))
    }

    /// The nodes; `bootstrap` is the address of the bootstrap node.
    pub fn nodes(&self, bootstrap: SocketAddr) -> impl Iterator<Item = NodeConfig> + '_ {
        let ignored = KeyVariables::read().names();
        (1..=self.nodes).map(move |number| NodeConfig {
            listen: Some(self.listen(number)),
            name: format!("node-{number}"),
            data: Some(self.data.join(format!("node-{number}"))),
            bootstrap: vec![format!("http://{bootstrap}")],
            bootstrap_unsaid: false,
            // One node founds the message history. After a restart the nodes continue it.
            found: number == 1,
            buckets: vec!["demo".into()],
            warnings: ignored.iter().filter(|_| number == 1).map(|names| format!("the demo is always open, and ignores {names}")).collect(),
            // All of them share one machine.
            cache_bytes: 16 << 20,
            workers: Some(2),
            log_format: self.log_format,
            log: self.log.clone(),
            ..NodeConfig::default()
        })
    }

    fn listen(&self, number: u16) -> SocketAddr {
        let port = if self.base_port == 0 { 0 } else { self.base_port.saturating_add(number) };
        (Ipv4Addr::LOCALHOST, port).into()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::config::BOOTSTRAP;

    #[test]
    fn a_demo_has_its_ports_in_a_row() {
        let demo = |base_port| DemoConfig {
            nodes: 2,
            base_port,
            data: "d".into(),
            origin: None,
            mirror: None,
            log_format: LogFormat::Pretty,
            log: "warn".into(),
        };
        let nodes: Vec<_> = demo(7700).nodes(([127, 0, 0, 1], 7700).into()).collect();
        assert_eq!(nodes.iter().map(|node| node.listen.unwrap().port()).collect::<Vec<_>>(), [7701, 7702]);
        assert_eq!(nodes[1].data.as_deref(), Some(Path::new("d/node-2")));
        assert_eq!(nodes[0].bootstrap, [BOOTSTRAP]);
        assert!(demo(7700).check().is_ok() && demo(65_534).check().is_err());
        assert!(demo(0).nodes(([127, 0, 0, 1], 1).into()).all(|node| node.listen.unwrap().port() == 0));
    }
}
