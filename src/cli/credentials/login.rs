//! The `login` and `logout` commands.

use std::io;

use clap::Args;
use console::Term;
use gossip_cdn_platform::process;
use gossip_cdn_schema::access::CallerResponse;

use crate::Outcome;
use crate::address::NodeUrl;
use crate::client::Client;
use crate::credentials::logins::Logins;
use crate::credentials::{Key, asks_for_key};
use crate::error::{CommandError, Tally};
use crate::screen::{Screen, printable};

/// Arguments of `login`.
#[derive(Debug, Args)]
pub(crate) struct LoginArgs {
    /// Base URL of the node
    #[arg(value_name = "URL")]
    node: NodeUrl,
}

/// Arguments of `logout`.
#[derive(Debug, Args)]
pub(crate) struct LogoutArgs {
    /// Base URL of the node [default: the node of the last login]
    #[arg(value_name = "URL")]
    node: Option<NodeUrl>,
}

/// Makes a node the default for later commands. If the node is locked, reads an access key, checks
/// it at the node, and saves it.
pub(crate) async fn login(screen: &Screen, arguments: LoginArgs) -> Outcome {
    let LoginArgs { node } = arguments;
    let mut logins = Logins::load()?;
    let mut client = Client::new(node.clone());
    let key = if asks_for_key(&client).await {
        Some(read_key()?)
    } else {
        None
    };
    if let Some(key) = &key {
        client = client.with_key(key.clone())?;
    }
    let caller: CallerResponse = client.json("/-/whoami").await?;

    logins.default = Some(node.to_string());
    if let Some(key) = &key {
        logins.keys.insert(node.to_string(), key.reveal());
    } else {
        logins.keys.remove(&node.to_string());
    }
    let file = logins.save()?;

    screen.note(&match key {
        Some(key) => format!(
            "saved the key {} ({}) in {}",
            printable(&key.id),
            printable(&caller.may.join(" ")),
            file.display()
        ),
        None => "this node is open, so it needs no key".to_owned(),
    });
    screen.note(&format!(
        "commands now connect to {node}, unless --node or GOSSIP_CDN_NODE names another node"
    ));
    Ok(Tally::default())
}

/// Removes the saved login for a node, or for the default node if none is named.
pub(crate) fn logout(screen: &Screen, arguments: LogoutArgs) -> Outcome {
    let mut logins = Logins::load()?;
    let node = match (arguments.node, &logins.default) {
        (Some(named_node), _) => named_node.to_string(),
        (None, Some(default_node)) => default_node.clone(),
        (None, None) => {
            let mut message = "there is no current login".to_owned();
            for node in logins.keys.keys() {
                message += &format!("; to remove a saved key, run `gossip-cdn logout {node}`");
            }
            return Err(CommandError::NotFound(message));
        }
    };

    let was_default = logins.default.take_if(|default| *default == node).is_some();
    let had_key = logins.keys.remove(&node).is_some();
    if !had_key && !was_default {
        return Err(CommandError::NotFound(format!(
            "there is no login for {node}"
        )));
    }
    logins.save()?;
    screen.note(&format!(
        "removed the login for {node} from this machine; this does not revoke a key"
    ));
    Ok(Tally::default())
}

/// Reads an access key from the terminal, or else from standard input.
pub(crate) fn read_key() -> Result<Key, CommandError> {
    let input = if process::is_input_terminal() {
        prompt_for_key()
    } else {
        io::read_to_string(process::input())
    };
    let text =
        input.map_err(|error| CommandError::Failed(format!("cannot read the key: {error}")))?;
    let expected = "expected a key as ID:SECRET, as an id and a secret on two lines, or as the \
                    output of `gossip-cdn key create`";
    parse_key(&text).ok_or_else(|| CommandError::Usage(expected.into()))
}

/// Asks for a key on the terminal. Returns `ID:SECRET`, or the id and the secret on two lines.
fn prompt_for_key() -> io::Result<String> {
    let terminal = Term::stderr();
    // The id is not echoed either, because users paste `ID:SECRET` at this prompt.
    terminal.write_str("Key id (not shown): ")?;
    let id = terminal.read_secure_line()?;
    if id.contains(':') {
        return Ok(id);
    }
    terminal.write_str("Secret: ")?;
    let secret = terminal.read_secure_line()?;
    Ok(format!("{id}\n{secret}"))
}

/// Parses a key that is given as `ID:SECRET`, as an id and a secret on two lines, or as the two
/// variables that `key create` prints.
fn parse_key(text: &str) -> Option<Key> {
    let mut values = Vec::new();
    for line in text.trim().lines() {
        let value = line
            .trim()
            .trim_start_matches("AWS_ACCESS_KEY_ID=")
            .trim_start_matches("AWS_SECRET_ACCESS_KEY=");
        values.push(value);
    }
    if values.len() > 2 {
        return None;
    }
    Key::parse(&values.join(":"), "standard input")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_read_in_three_forms() {
        for text in [
            "id:se:cret\n",
            "id\r\nse:cret\r\n",
            "AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=se:cret\n",
        ] {
            assert_eq!(
                parse_key(text).map(|key| key.reveal()).as_deref(),
                Some("id:se:cret"),
                "{text}"
            );
        }
        for text in ["", "id", "id:", ":secret", "id\nsecret\nmore"] {
            assert!(parse_key(text).is_none(), "{text}");
        }
    }
}
