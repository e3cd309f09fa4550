//! Reads the invitation that `--join` names.

use std::io;
use std::path::Path;

use gossip_cdn_platform::process;
use gossip_cdn_protocol::model::admission::{FORMAT, Invitation};

use super::{ConfigError, paths};

/// Reads the invitation of `--join`. `given` is the invitation itself, the name of a file, or `-`
/// for standard input. The invitation may be surrounded by the rest of the command that `invite`
/// prints. The name of a file counts from `base`.
pub(super) fn read(given: &str, base: &Path) -> Result<Invitation, ConfigError> {
    if given.trim().is_empty() {
        return Err(ConfigError(
            "--join (GOSSIP_CDN_JOIN) is empty: set it to the invitation from `gossip-cdn invite`"
                .into(),
        ));
    }
    if given.contains("://") {
        let remedy = "to join by address, set GOSSIP_CDN_SECRET and GOSSIP_CDN_PEERS as \
                      `gossip-cdn secret` prints them at a member";
        return Err(ConfigError(format!(
            "--join takes an invitation, and not a URL: {remedy}"
        )));
    }

    let unreadable = |error| {
        ConfigError(format!(
            "--join {given}: {error}; expected an invitation, or a file that contains one"
        ))
    };
    let text = match invitation_in(given) {
        Some(text) => text.to_owned(),
        None if given.contains("gcdn-secret-") => {
            return Err(ConfigError(
                "--join has a network secret: use GOSSIP_CDN_SECRET".into(),
            ));
        }
        None if given == "-" => io::read_to_string(process::input()).map_err(unreadable)?,
        None => {
            let path = paths::file("--join", Path::new(given), base)?;
            std::fs::read_to_string(path).map_err(unreadable)?
        }
    };

    // If the text has no invitation, parsing the empty string yields the error.
    let invitation = invitation_in(&text).unwrap_or_default();
    invitation
        .parse()
        .map_err(|error| ConfigError(format!("--join: {error}")))
}

/// Returns the first word of `text` that looks like an invitation.
pub(super) fn invitation_in(text: &str) -> Option<&str> {
    text.split_whitespace()
        .find(|word| word.starts_with(FORMAT))
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::model::admission::{Entrance, OwnerKey};
    use gossip_cdn_protocol::{NodeId, WallTime};

    use super::*;

    fn read(given: &str) -> Result<Invitation, ConfigError> {
        super::read(given, paths::current_folder())
    }

    #[test]
    fn an_invitation_is_read_from_the_flag_a_file_or_the_command_that_was_printed() {
        let entrance = Entrance::new(NodeId::from_public_key(&[1; 32]), "http://a:1".into());
        let invitation = OwnerKey::of_founder(
            [1; 32],
            gossip_cdn_protocol::model::fixture::NETWORK,
        )
        .invite([2; 32], WallTime(1), 1, vec![entrance]);
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("invitation");
        std::fs::write(
            &path,
            format!("echo {invitation} | gossip-cdn node --join -\n"),
        )
        .unwrap();
        for given in [
            invitation.to_string(),
            format!("echo {invitation} | gossip-cdn node --join -"),
            path.display().to_string(),
        ] {
            assert_eq!(read(&given), Ok(invitation.clone()));
        }
        std::fs::write(&path, "nothing").unwrap();
        for wrong in [path.to_str().unwrap(), "gcdn1x", "/none", "node1:7701"] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn an_empty_value_is_reported_as_empty() {
        for empty in ["", " \n"] {
            assert!(
                read(empty).unwrap_err().to_string().contains("is empty"),
                "{empty:?}"
            );
        }
    }

    #[test]
    fn a_url_is_answered_with_the_settings_that_take_one() {
        assert!(
            read("http://node1:7701")
                .unwrap_err()
                .to_string()
                .contains("GOSSIP_CDN_PEERS")
        );
    }
}
