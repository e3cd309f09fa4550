//! The `login` and `logout` commands.

use std::io::{self, IsTerminal as _};

use clap::Args;
use console::Term;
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

pub(crate) async fn login(screen: &Screen, LoginArgs { node }: LoginArgs) -> Outcome {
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
    logins.keys.remove(&node.to_string());
    logins
        .keys
        .extend(key.iter().map(|key| (node.to_string(), key.reveal())));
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

pub(crate) fn logout(screen: &Screen, LogoutArgs { node }: LogoutArgs) -> Outcome {
    let mut logins = Logins::load()?;
    let Some(node) = node
        .map(|node| node.to_string())
        .or_else(|| logins.default.clone())
    else {
        let saved = String::from_iter(
            logins
                .keys
                .keys()
                .map(|node| format!("; to remove a saved key, run `gossip-cdn logout {node}`")),
        );
        return Err(CommandError::NotFound(format!(
            "there is no current login{saved}"
        )));
    };
    let was_default = logins.default.take_if(|default| *default == node).is_some();
    if logins.keys.remove(&node).is_none() && !was_default {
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

/// Reads a key from the terminal, or else from standard input. The id is not echoed either, because
/// users paste `ID:SECRET` there.
pub(crate) fn read_key() -> Result<Key, CommandError> {
    let ask = |prompt: &str| {
        let terminal = Term::stderr();
        terminal
            .write_str(prompt)
            .and_then(|()| terminal.read_secure_line())
    };
    let text = match io::stdin().is_terminal() {
        true => ask("Key id (not shown): ").and_then(|id| {
            Ok(if id.contains(':') {
                id
            } else {
                format!("{id}\n{}", ask("Secret: ")?)
            })
        }),
        false => io::read_to_string(io::stdin()),
    };
    let text =
        text.map_err(|error| CommandError::Failed(format!("cannot read the key: {error}")))?;
    let expected = "expected a key as ID:SECRET, as an id and a secret on two lines, or as the \
                    output of `gossip-cdn key create`";
    key_in(&text).ok_or_else(|| CommandError::Usage(expected.into()))
}

fn key_in(text: &str) -> Option<Key> {
    let lines = text.trim().lines().map(str::trim);
    let values = lines.map(|line| {
        line.trim_start_matches("AWS_ACCESS_KEY_ID=")
            .trim_start_matches("AWS_SECRET_ACCESS_KEY=")
    });
    let values: Vec<_> = values.collect();
    Key::parse(&values.join(":"), "standard input").filter(|_| values.len() <= 2)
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
                key_in(text).map(|key| key.reveal()).as_deref(),
                Some("id:se:cret"),
                "{text}"
            );
        }
        for text in ["", "id", "id:", ":secret", "id\nsecret\nmore"] {
            assert!(key_in(text).is_none(), "{text}");
        }
    }
}
