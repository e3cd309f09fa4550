//! Tells the operator and systemd that a node has started.

use std::net::SocketAddr;
use std::path::PathBuf;

use gossip_cdn_protocol::NodeId;

use crate::address::default_route;
use crate::config::NodeConfig;

/// What the operator needs to know about a node that answers requests. It may not have a network
/// yet.
#[derive(Debug)]
pub struct Announcement {
    /// The node's id.
    pub id: NodeId,
    /// The node's name.
    pub name: String,
    /// Where it listens, which may be a wildcard address.
    pub address: SocketAddr,
    /// The URL of its console.
    pub console: String,
    /// Its data folder.
    pub folder: PathBuf,
}

/// Announces a node at most once. The default value announces nothing.
#[derive(Default)]
pub(crate) struct Announcer(Option<Box<dyn FnOnce(SocketAddr, NodeId)>>);

impl Announcer {
    /// Returns an announcer that passes the announcement to `print`.
    pub(crate) fn new(config: NodeConfig, print: impl FnOnce(Announcement) + 'static) -> Self {
        Self(Some(Box::new(move |address, id| {
            let console = console_url(&config, address);
            print(Announcement {
                id,
                address,
                console,
                folder: config.folder(address.port()),
                name: config.name,
            });
        })))
    }

    /// Announces the node to the operator and to systemd, unless that has already been done.
    pub(crate) fn announce(&mut self, address: SocketAddr, id: NodeId) {
        let Some(announce) = self.0.take() else {
            return;
        };
        announce(address, id);
        // `systemctl start` returns only now, so the next command finds the node. Without systemd,
        // this does nothing.
        #[cfg(target_os = "linux")]
        if !gossip_cdn_platform::host::is_simulated()
            && let Err(error) = sd_notify::notify(&[sd_notify::NotifyState::Ready])
        {
            tracing::warn!(%error, "cannot tell systemd that the node has started");
        }
    }
}

/// Returns the URL at which a browser most likely reaches a node that listens on `address`.
fn console_url(config: &NodeConfig, address: SocketAddr) -> String {
    if let Some(url) = &config.public_url {
        return url.clone();
    }
    if let Some(url) = config.https_url() {
        return url;
    }
    if !address.ip().is_unspecified() {
        return format!("http://{address}");
    }

    // A browser cannot connect to a wildcard address.
    if let Some(url) = &config.advertise {
        return url.clone();
    }
    match default_route(address.is_ipv4()) {
        Some(ip) => format!("http://{}", SocketAddr::new(ip, address.port())),
        None => format!("http://localhost:{}", address.port()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_url_of_the_console_is_never_a_wildcard_address() {
        let everywhere = "0.0.0.0:443".parse().unwrap();
        let plain = NodeConfig::default();
        assert_eq!(
            console_url(&plain, "127.0.0.1:7701".parse().unwrap()),
            "http://127.0.0.1:7701"
        );
        let found = console_url(&plain, everywhere);
        assert!(
            !found.contains("//0.0.0.0") && found.ends_with(":443"),
            "{found}"
        );
        let advertised = NodeConfig {
            advertise: Some("http://a.example:443".into()),
            ..plain
        };
        assert_eq!(console_url(&advertised, everywhere), "http://a.example:443");
        let public = NodeConfig {
            public_url: Some("https://cdn.example".into()),
            ..advertised
        };
        assert_eq!(console_url(&public, everywhere), "https://cdn.example");
    }
}
