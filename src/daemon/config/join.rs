//! Parses `--join`, which is either an invitation or the URL of a member.

use std::io;

use gossip_cdn_protocol::model::admission::{FORMAT, Invitation};
use gossip_cdn_protocol::model::member::is_base_url;

use super::{ConfigError, base};

/// How a node joins a closed network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Join {
    /// The node has an invitation.
    Invitation(Invitation),
    /// The node asks the member at this base URL for an invitation, and authenticates with the root key.
    Member(String),
}

impl Join {
    /// Reads a URL, an invitation, or the invitation in a file. An invitation may be part of the command that `invite`
    /// prints.
    pub(super) fn read(given: &str, has_root_key: bool) -> Result<Self, ConfigError> {
        if given.trim().is_empty() {
            return Err(ConfigError("--join (GOSSIP_CDN_JOIN) is empty: set it to the invitation from `gossip-cdn invite`".into()));
        }
        if is_base_url(&base(given)) {
            let no_key = "--join with a URL requires the network's root key: set the same two variables as on the other node, such as \
                          GOSSIP_CDN_ROOT_KEY and GOSSIP_CDN_ROOT_SECRET, or pass an invitation instead";
            return if has_root_key { Ok(Self::Member(base(given))) } else { Err(ConfigError(no_key.into())) };
        }
        let unreadable = |error| {
            // A URL may contain a password.
            let given = given.rsplit('@').next().unwrap_or(given);
            ConfigError(format!(
                "--join {given}: {error}; expected a URL such as http://10.0.0.2:7701, an invitation, or a file that contains one"
            ))
        };
        let text = match invitation_in(given) {
            Some(text) => text.to_owned(),
            None if given == "-" => io::read_to_string(io::stdin()).map_err(unreadable)?,
            None => std::fs::read_to_string(given).map_err(unreadable)?,
        };
        invitation_in(&text).unwrap_or_default().parse().map(Self::Invitation).map_err(|error| ConfigError(format!("--join: {error}")))
    }

    /// The base URLs of the members that the node contacts first.
    pub fn addresses(&self) -> Vec<String> {
        match self {
            Self::Invitation(invitation) => invitation.entrances.iter().map(|entrance| entrance.address.clone()).collect(),
            Self::Member(address) => vec![address.clone()],
        }
    }
}

/// The word of a text that looks like an invitation.
pub(super) fn invitation_in(text: &str) -> Option<&str> {
    text.split_whitespace().find(|word| word.starts_with(FORMAT))
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::model::admission::{Entrance, OwnerKey};
    use gossip_cdn_protocol::{NodeId, WallTime};

    use super::*;

    #[test]
    fn an_invitation_is_read_from_the_flag_a_file_or_the_command_that_was_printed() {
        let entrance = Entrance::new(NodeId::from_public_key(&[1; 32]), "http://a:1".into());
        let invitation = OwnerKey::of_founder([1; 32]).invite([2; 32], WallTime(1), 1, vec![entrance]);
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("invitation");
        std::fs::write(&path, format!("echo {invitation} | gossip-cdn node --join -\n")).unwrap();
        for given in [invitation.to_string(), format!("echo {invitation} | gossip-cdn node --join -"), path.display().to_string()] {
            assert_eq!(Join::read(&given, false), Ok(Join::Invitation(invitation.clone())));
        }
        std::fs::write(&path, "nothing").unwrap();
        for wrong in [path.to_str().unwrap(), "gcdn1x", "/none", "node1:7701"] {
            assert!(Join::read(wrong, true).is_err(), "{wrong}");
        }
    }

    #[test]
    fn an_empty_value_is_reported_as_empty() {
        for empty in ["", " \n"] {
            assert!(Join::read(empty, true).unwrap_err().to_string().contains("is empty"), "{empty:?}");
        }
    }

    #[test]
    fn a_url_requires_the_root_key() {
        assert_eq!(Join::read("http://node1:7701/", true), Ok(Join::Member("http://node1:7701".into())));
        assert!(Join::read("http://node1:7701", false).unwrap_err().to_string().contains("GOSSIP_CDN_ROOT_KEY"));
    }
}
