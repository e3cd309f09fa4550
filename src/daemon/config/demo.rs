//! The flags of `gossip-cdn demo`, and the node settings derived from them.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use clap::Args;
use gossip_cdn_protocol::model::bucket::site::{Preset, SiteSettings};
use gossip_cdn_server::logging::LogFormat;

use super::root_key::KeyVariables;
use super::{ConfigError, NodeConfig, paths};

/// The configuration of a demo: the flags of `gossip-cdn demo`. The environment variables are for a
/// node and do not apply.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct DemoConfig {
    /// Number of nodes; a demo that is resumed starts all the nodes that it had, even if they are
    /// more
    #[arg(
        long,
        value_name = "N",
        default_value_t = 3,
        value_parser = clap::value_parser!(u16).range(1..=100)
    )]
    pub nodes: u16,
    /// Port of the bootstrap node; the nodes use the following ports, and the console the one
    /// before. 0 picks free ports
    #[arg(long, value_name = "PORT", default_value_t = 7700)]
    pub base_port: u16,
    /// Data folder for all nodes; reuse it to resume an earlier demo
    #[arg(
        long,
        value_name = "DIR",
        default_value = "gossip-cdn-data",
        value_parser = paths::folder_parser()
    )]
    pub data: PathBuf,
    /// Also be a cache in front of the web server at this base URL, under the host name
    /// cache.localhost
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

    /// Checks the URL of `--origin` or `--mirror`, and that the console and all nodes have a port.
    pub fn check(&self) -> Result<(), ConfigError> {
        if let Some(site) = self.site()
            && let Err(error) = gossip_cdn_sites::check(&site)
        {
            return Err(ConfigError(format!("--origin, --mirror: {error}")));
        }
        if self.base_port == 1 {
            return Err(ConfigError(
                "--base-port 1 leaves no port before it for the console: choose a higher port"
                    .to_owned(),
            ));
        }
        // If the last node's port is in range, all others are too.
        let last_node = usize::from(self.nodes);
        self.node_address(last_node).map(drop)
    }

    /// Returns the base URL of the web server that is cached under [`Self::CACHED_NAME`], if there
    /// is one.
    pub fn cached(&self) -> Option<&String> {
        self.origin.as_ref().or(self.mirror.as_ref())
    }

    /// Returns the settings of the site that caches the web server of `--origin` or `--mirror`, if
    /// one is set.
    pub(crate) fn site(&self) -> Option<SiteSettings> {
        let site = SiteSettings::in_front_of(vec![self.cached()?.clone()]);
        Some(SiteSettings {
            domains: vec![Self::CACHED_NAME.to_owned()],
            preset: self.mirror.as_ref().map(|_| Preset::Mirror),
            ..site
        })
    }

    /// Returns the address of the console, which is on the port before the bootstrap node.
    pub(crate) fn console_address(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.base_port.saturating_sub(1)).into()
    }

    /// Returns the configuration of the bootstrap node.
    pub(crate) fn bootstrap(&self) -> gossip_cdn_bootstrap::Config {
        let address = (Ipv4Addr::LOCALHOST, self.base_port).into();
        gossip_cdn_bootstrap::Config {
            is_demo: true,
            ..gossip_cdn_bootstrap::Config::new(address, self.data.join("bootstrap"))
        }
    }

    /// Returns how many nodes the demo starts with. Every node of an earlier run is included,
    /// because the others might otherwise lack a majority.
    pub(crate) fn node_count(&self) -> usize {
        let resumed = (1..=usize::from(u16::MAX))
            .take_while(|number| self.data.join(format!("node-{number}")).is_dir())
            .count();
        resumed.max(self.nodes.into())
    }

    /// Returns the configuration of the node with that `number`, counted from 1. `bootstrap` and
    /// `console` are the addresses of the demo's other servers.
    pub(crate) fn node(
        &self,
        number: usize,
        bootstrap: SocketAddr,
        console: SocketAddr,
    ) -> Result<NodeConfig, ConfigError> {
        let is_first = number == 1;
        let mut warnings = Vec::new();
        if is_first && let Some(names) = KeyVariables::read().names() {
            warnings.push(format!("the demo is always open, and ignores {names}"));
        }

        Ok(NodeConfig {
            listen: Some(self.node_address(number)?),
            name: format!("node-{number}"),
            data: Some(self.data.join(format!("node-{number}"))),
            bootstrap: vec![format!("http://{bootstrap}")],
            is_bootstrap_default: false,
            // One node founds the message history. After a restart the nodes continue it.
            found: is_first,
            buckets: vec!["demo".into()],
            warnings,
            suspect_settings: Vec::new(),
            demo_console: Some(format!("http://{console}")),
            // All nodes share one machine.
            cache_bytes: 16 << 20,
            workers: Some(2),
            log_format: self.log_format,
            log: self.log.clone(),
            ..NodeConfig::default()
        })
    }

    /// Returns the address of the node with that `number`, which follows the base port. With the
    /// base port 0, every node picks a free port.
    fn node_address(&self, number: usize) -> Result<SocketAddr, ConfigError> {
        let base_port = self.base_port;
        if base_port == 0 {
            return Ok((Ipv4Addr::LOCALHOST, 0).into());
        }
        let Ok(port) = u16::try_from(usize::from(base_port) + number) else {
            return Err(ConfigError(format!(
                "--base-port {base_port} is too high for {number} nodes: choose a lower port"
            )));
        };
        Ok((Ipv4Addr::LOCALHOST, port).into())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::config::BOOTSTRAP;

    fn demo(base_port: u16) -> DemoConfig {
        DemoConfig {
            nodes: 2,
            base_port,
            data: "d".into(),
            origin: None,
            mirror: None,
            log_format: LogFormat::Pretty,
            log: "warn".into(),
        }
    }

    #[test]
    fn a_demo_has_its_ports_in_a_row() {
        let usual = demo(7700);
        let nodes = [1, 2].map(|number| {
            usual
                .node(number, usual.bootstrap().listen, usual.console_address())
                .unwrap()
        });
        assert_eq!(
            nodes.each_ref().map(|node| node.listen.unwrap().port()),
            [7701, 7702]
        );
        assert_eq!(nodes[1].data.as_deref(), Some(Path::new("d/node-2")));
        assert_eq!(nodes[0].bootstrap, [BOOTSTRAP]);
        assert_eq!(
            nodes[0].demo_console.as_deref(),
            Some("http://127.0.0.1:7699")
        );
        assert!(usual.check().is_ok() && demo(65_534).check().is_err() && demo(1).check().is_err());
        assert_eq!(
            [
                demo(0).console_address().port(),
                demo(0).node_address(2).unwrap().port()
            ],
            [0, 0]
        );
    }
}
