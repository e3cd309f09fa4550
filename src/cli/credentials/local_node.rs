//! Finds the node on this machine, so that commands there work on whichever port it listens. Also
//! finds its network secret.
//!
//! A container has the node's settings in its environment, and the systemd service has them in a
//! file.

use std::fs;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

use gossip_cdn_platform::process::expand_home;

use super::environment::variable;

/// The `EnvironmentFile` of the service. Only root and the service can read it.
const SERVICE_SETTINGS: &str = "/etc/gossip-cdn/node.env";
/// Where a node without settings listens.
const DEFAULT_URL: &str = "http://127.0.0.1:7701";

/// Returns the base URL of the node on this machine. The URL uses plain HTTP, which a node accepts
/// from its own machine even if it has a certificate.
pub(super) fn url() -> String {
    let address = listen_address(variable).or_else(|| listen_address(service_variable));
    address
        .and_then(|address| url_of(&address))
        .unwrap_or_else(|| DEFAULT_URL.to_owned())
}

/// Returns the network secret that the node on this machine is configured with, if it can be read.
pub(crate) fn secret() -> Option<String> {
    secret_in(variable, "secret").or_else(|| secret_in(service_variable, "secret"))
}

/// Returns the network secrets of the node on this machine: the current one, and then the old one
/// if that is configured too. Returns none if the current one cannot be read.
pub fn secrets() -> Vec<String> {
    let Some(current) = secret() else {
        return Vec::new();
    };
    let old =
        secret_in(variable, "old_secret").or_else(|| secret_in(service_variable, "old_secret"));
    let mut secrets = vec![current];
    secrets.extend(old);
    secrets
}

/// Returns the secret `setting` of a node. `variable` looks up a variable of that node's
/// environment.
///
/// The secret comes from the file that `GOSSIP_CDN_<SETTING>_FILE` names, or else from
/// `GOSSIP_CDN_<SETTING>`, or else from the configuration file.
fn secret_in(variable: impl Fn(&str) -> Option<String>, setting: &str) -> Option<String> {
    let name = format!("GOSSIP_CDN_{}", setting.to_uppercase());
    if let Some(path) = variable(&format!("{name}_FILE")) {
        return read(&path);
    }
    variable(&name).or_else(|| configured(variable, setting))
}

/// Returns the value of a variable in the environment file of the systemd service.
fn service_variable(name: &str) -> Option<String> {
    value_in(&fs::read_to_string(SERVICE_SETTINGS).ok()?, name)
}

/// Returns the listening address that a node's environment sets, either directly or through the
/// configuration file that it names. `variable` looks up a variable of that environment.
fn listen_address(variable: impl Fn(&str) -> Option<String>) -> Option<String> {
    variable("GOSSIP_CDN_LISTEN").or_else(|| configured(variable, "listen"))
}

/// Returns a setting in the configuration file that a node's environment names.
fn configured(variable: impl Fn(&str) -> Option<String>, setting: &str) -> Option<String> {
    let config_path = variable("GOSSIP_CDN_CONFIG")?;
    let config: toml::Table = read(&config_path)?.parse().ok()?;
    Some(config.get(setting)?.as_str()?.to_owned())
}

/// Reads a file that a node's environment names.
fn read(path: &str) -> Option<String> {
    fs::read_to_string(expand_home(Path::new(path))?).ok()
}

/// Returns the value of a variable in the text of an environment file. As in systemd, the last
/// assignment counts.
fn value_in(file: &str, name: &str) -> Option<String> {
    let (_, value) = file
        .lines()
        .filter_map(|line| line.split_once('='))
        .rfind(|(key, _)| key.trim() == name)?;
    Some(value.trim().trim_matches(['"', '\'']).to_owned())
}

/// Returns the URL at which this machine reaches a listening address. Returns `None` for an invalid
/// address, and for port 0, which does not say where the node listens.
fn url_of(listen: &str) -> Option<String> {
    let mut address: SocketAddr = listen.parse().ok()?;
    if address.port() == 0 {
        return None;
    }
    if address.ip().is_unspecified() {
        address.set_ip(if address.is_ipv4() {
            Ipv4Addr::LOCALHOST.into()
        } else {
            Ipv6Addr::LOCALHOST.into()
        });
    }
    Some(format!("http://{address}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_assignment_counts_and_a_comment_does_not() {
        for (file, value) in [
            ("A=1\nAB=2\nA=3\n#A=4\n; A=5\n", Some("3")),
            (" A = \"[::]:443\" \r\n", Some("[::]:443")),
            ("A='1'", Some("1")),
            ("B=A=1\nA\n", None),
        ] {
            assert_eq!(value_in(file, "A").as_deref(), value, "{file}");
        }
    }

    #[test]
    fn the_variable_takes_precedence_over_the_configuration_file() {
        let config = tempfile::NamedTempFile::new().unwrap();
        fs::write(
            &config,
            "name = 'a'\nlisten = '0.0.0.0:1' # all addresses\n",
        )
        .unwrap();
        for (more, address) in [
            ("", "0.0.0.0:1"),
            ("GOSSIP_CDN_LISTEN=0.0.0.0:2", "0.0.0.0:2"),
        ] {
            let file = format!("GOSSIP_CDN_CONFIG={}\n{more}", config.path().display());
            assert_eq!(
                listen_address(|name| value_in(&file, name)).as_deref(),
                Some(address)
            );
        }
    }

    #[test]
    fn a_node_on_all_addresses_is_reached_through_loopback() {
        for (listen, url) in [
            ("0.0.0.0:443", Some("http://127.0.0.1:443")),
            ("[::]:80", Some("http://[::1]:80")),
            ("10.0.0.2:7701", Some("http://10.0.0.2:7701")),
            ("0.0.0.0:0", None),
            ("", None),
        ] {
            assert_eq!(url_of(listen).as_deref(), url, "{listen}");
        }
    }
}
