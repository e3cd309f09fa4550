//! Parses `--peers`.

use std::net::Ipv6Addr;

use awc::http::uri::Authority;
use gossip_cdn_protocol::model::member::is_base_url;

use super::ConfigError;

/// Most peers in the list. All of them are asked at once, and a large network needs only a few to
/// be found.
const MAX_PEERS: usize = 64;

/// Parses the values of `--peers`, and returns each distinct peer as `HOST:PORT`. A peer without a
/// port gets `own_port`, because equal nodes listen on the same port.
pub(super) fn read(values: &[String], own_port: u16) -> Result<Vec<String>, ConfigError> {
    let words = values
        .iter()
        .flat_map(|value| value.split([',', ' ']))
        .filter(|word| !word.is_empty());

    let mut peers = Vec::new();
    for word in words {
        let Some(peer) = parse_peer(word, own_port) else {
            return Err(ConfigError(format!(
                "--peers {word:?} is not a host with an optional port: use one such as \
                 a.example.org:7701"
            )));
        };
        if !peers.contains(&peer) {
            peers.push(peer);
        }
    }

    if peers.len() > MAX_PEERS {
        return Err(ConfigError(format!(
            "--peers has more than {MAX_PEERS} entries: list only a few nodes, and the others \
             will find them"
        )));
    }
    Ok(peers)
}

/// Turns a name, an IP address or an `http://` URL, with or without a port, into `HOST:PORT`.
/// Returns `None` if `word` is none of these.
fn parse_peer(word: &str, default_port: u16) -> Option<String> {
    let bare = word
        .strip_prefix("http://")
        .unwrap_or(word)
        .trim_end_matches('/');
    let text = if bare.parse::<Ipv6Addr>().is_ok() {
        format!("[{bare}]")
    } else {
        bare.to_ascii_lowercase()
    };
    if !is_base_url(&format!("http://{text}")) {
        return None;
    }

    let authority = text.parse::<Authority>().ok()?;
    let host = authority.host();
    let has_port = host != text;
    let port = if has_port {
        authority.port_u16()?
    } else {
        default_port
    };
    if host.is_empty() || port == 0 {
        return None;
    }
    Some(format!("{host}:{port}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_a_name_or_an_address_and_has_this_nodes_port_unless_it_names_one() {
        let given = [
            "A.example, b:1,http://10.0.0.1:2/".to_owned(),
            "fd00::1,[fd00::2]:3,a.example:443,".to_owned(),
        ];
        assert_eq!(
            read(&given, 443).unwrap(),
            [
                "a.example:443",
                "b:1",
                "10.0.0.1:2",
                "[fd00::1]:443",
                "[fd00::2]:3"
            ]
        );
        for wrong in ["a/b", "a:", "a:70000", "a:0", ":1", "user@a", "https://a"] {
            assert!(read(&[wrong.to_owned()], 443).is_err(), "{wrong}");
        }
        assert!(
            read(&["a".to_owned()], 0).is_err(),
            "a node on a free port cannot guess the others'"
        );
    }
}
