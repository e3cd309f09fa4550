//! Chooses the node that a command connects to, and the access key that it sends.
//!
//! The first of these keys is used:
//!
//! 1. `GOSSIP_CDN_KEY`;
//! 2. the key that `login` saved for the node, unless the command needs the admin key and 4 has it;
//! 3. an issued key in the AWS variables, unless the command manages the node ([`Purpose`]);
//! 4. the admin key, if the node runs on this machine and this user can read the file;
//! 5. the root key in `GOSSIP_CDN_ROOT_KEY` and `GOSSIP_CDN_ROOT_SECRET`, or else any key in the
//!    AWS variables.
//!
//! The variables of 3 and 5 are often set for other programs. So they are sent only to a node that
//! has said that it is locked, and never if they hold a key of AWS itself.

pub(crate) mod environment;
mod local_node;
pub(crate) mod login;
pub(crate) mod logins;

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use awc::http::header;
use clap::Args;
pub(crate) use gossip_cdn_client::client::Key;
use gossip_cdn_model::grant::KeyId;
use gossip_cdn_platform::admin_key::AdminKey;
use gossip_cdn_schema::access::AdminKeyResponse;

use self::environment::variable;
use self::logins::Logins;
use super::address::{BlobName, NodeUrl};
use super::client::Client;
use super::connector::ExpectedFingerprint;
use super::error::CommandError;
use super::screen::printable;

/// How the ids of AWS's own keys begin.
const AWS_PREFIXES: [&str; 2] = ["AKIA", "ASIA"];
/// How long a node may take to answer a request that only serves to choose the key.
const PROBE: Duration = Duration::from_secs(10);

/// The node to connect to.
#[derive(Debug, Args)]
#[command(next_help_heading = "Connection")]
pub struct Connection {
    /// Base URL of the node to connect to. If the node is locked, set GOSSIP_CDN_KEY=ID:SECRET or
    /// use `gossip-cdn login` [default: the node of the last login, or the one on this machine,
    /// usually http://127.0.0.1:7701]
    #[arg(long, value_name = "URL", env = "GOSSIP_CDN_NODE")]
    node: Option<NodeUrl>,
}

/// Whether a command that reads from buckets accepts an outdated answer.
#[derive(Debug, Clone, Copy, Default, Args)]
pub(crate) struct Staleness {
    /// Read buckets as the node knows them, without asking other nodes. This works without a
    /// majority, but may miss recent changes
    #[arg(long)]
    pub(crate) stale: bool,
}

/// What a command does. A user who exports an issued key to try it out expects its limits to apply
/// to data, but must still be able to issue the next key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Data,
    Management,
    /// It changes the members or their disks, or gets secrets. Only the admin key may do that.
    Ownership,
}

fn key_in_variables(id: &str, secret: &str) -> Option<Key> {
    let key = Key::parse(&format!("{}:{}", variable(id)?, variable(secret)?), id)?;
    (!AWS_PREFIXES.iter().any(|prefix| key.id.starts_with(prefix))).then_some(key)
}

impl Connection {
    /// Whether the user has named the node.
    pub(crate) fn is_named(&self) -> bool {
        self.node.is_some()
    }

    /// A client for a command that reads or writes data.
    pub(crate) async fn client(self) -> Result<Client, CommandError> {
        let (client, logins) = self.without_key()?;
        with_key(client, &logins, Purpose::Data).await
    }

    /// A client for a command that inspects or manages the node.
    pub(crate) async fn admin(self) -> Result<Client, CommandError> {
        let (client, logins) = self.without_key()?;
        with_key(client, &logins, Purpose::Management).await
    }

    /// A client for a command that needs the admin key.
    pub(crate) async fn owner(self) -> Result<Client, CommandError> {
        let (client, logins) = self.without_key()?;
        with_key(client, &logins, Purpose::Ownership).await
    }

    /// A client for a command that reads blobs, at the nodes in `from` or else at those in their
    /// links. If all of these are other nodes, no key is needed, and the node of this connection is
    /// not contacted.
    pub(crate) async fn reader(
        self,
        blobs: &[BlobName],
        from: &[NodeUrl],
    ) -> Result<Client, CommandError> {
        let (client, logins) = self.without_key()?;
        let is_here = |blob: &BlobName| {
            blob.node()
                .map_or(from.is_empty(), |node| *node == client.node)
        };
        let is_needed = from.contains(&client.node) || blobs.iter().any(is_here);
        if is_needed {
            with_key(client, &logins, Purpose::Data).await
        } else {
            Ok(client)
        }
    }

    /// A client that sends no key, and the saved keys.
    pub(crate) fn without_key(self) -> Result<(Client, Logins), CommandError> {
        let logins = Logins::load()?;
        let node = self.node.map_or_else(
            || {
                logins
                    .default
                    .clone()
                    .unwrap_or_else(local_node::url)
                    .parse()
            },
            Ok,
        );
        Ok((Client::new(node?), logins))
    }
}

/// A client for each of `nodes`. The node of `client` gets that client's key, and any other the key
/// that `login` saved for it.
pub(crate) fn clients_at(client: &Client, nodes: &[NodeUrl]) -> Result<Vec<Client>, CommandError> {
    let logins = Logins::load()?;
    let at = |node: &NodeUrl| match logins.key_for(node).filter(|_| *node != client.node) {
        Some(key) => client.at(node).with_key(key),
        None => Ok(client.at(node)),
    };
    nodes.iter().map(at).collect()
}

/// Whether the server says that it is a locked node. If it does not answer, the command's own
/// request reports that.
pub(crate) async fn asks_for_key(client: &Client) -> bool {
    let Ok(Ok(response)) = tokio::time::timeout(PROBE, client.read("/-/whoami").send()).await
    else {
        return false;
    };
    let is_of_node = response
        .headers()
        .get_all(header::WWW_AUTHENTICATE)
        .any(|value| value.as_bytes().ends_with(b"realm=\"gossip-cdn\""));
    // The connection is reused only if the body was read.
    drop(super::client::collect(response).await);
    is_of_node
}

async fn with_key(
    mut client: Client,
    logins: &Logins,
    purpose: Purpose,
) -> Result<Client, CommandError> {
    if let Some(text) = variable("GOSSIP_CDN_KEY") {
        let malformed =
            || CommandError::Usage("GOSSIP_CDN_KEY must have the form ID:SECRET".into());
        return client.with_key(Key::parse(&text, "GOSSIP_CDN_KEY").ok_or_else(malformed)?);
    }
    if let Some(key) = logins.key_for(&client.node) {
        if purpose == Purpose::Ownership
            && client.node.is_on_this_machine()
            && let Ok(admin) = with_admin_key(&client).await
        {
            return Ok(admin);
        }
        return client.with_key(key);
    }
    let aws = key_in_variables("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY");
    let issued = aws
        .clone()
        .filter(|key| purpose == Purpose::Data && key.id.parse::<KeyId>().is_ok());
    let fallback = key_in_variables("GOSSIP_CDN_ROOT_KEY", "GOSSIP_CDN_ROOT_SECRET").or(aws);
    let is_local = client.node.is_on_this_machine();
    if !(is_local || fallback.is_some()) || !asks_for_key(&client).await {
        return Ok(client);
    }
    if is_local && issued.is_none() {
        match with_admin_key(&client).await {
            Ok(admin) => return Ok(admin),
            Err(why) => client.admin_key_problem = why,
        }
    }
    match issued.or(fallback) {
        Some(key) => client.with_key(key),
        None => Ok(client),
    }
}

/// Asks the node where its admin key is, and reads it. Any server can name any file, so the key is
/// used only if it belongs to the TLS key that the server has proved. The error explains why a file
/// that was named is not used.
async fn with_admin_key(client: &Client) -> Result<Client, Option<String>> {
    let pin = ExpectedFingerprint::default();
    let mut pinned = client
        .clone()
        .with_fingerprint(Rc::clone(&pin))
        .map_err(|error| error.to_string())?;
    pinned.time_limit = PROBE;
    let AdminKeyResponse { file } = pinned.json("/-/admin-key").await.or(Err(None))?;
    let source = printable(&file);
    let key = AdminKey::read(Path::new(&file))
        .ok_or_else(|| format!("this user cannot read the admin key in {source}"))?;
    if pin.get() != Some(&key.node) {
        return Err(Some(format!(
            "the admin key in {source} was not sent, because the server is not the node that \
             wrote it"
        )));
    }
    pinned.time_limit = client.time_limit;
    Ok(pinned.sending(Key {
        id: key.id,
        secret: key.secret,
        source,
    }))
}
