//! Chooses the node that a command connects to, and the access key that it sends.
//!
//! The first of these keys is used:
//!
//! 1. `GOSSIP_CDN_KEY`;
//! 2. the key that `login` saved for the node, unless the command needs the admin key and that key
//!    can be read (see 4);
//! 3. an issued key in the AWS variables, unless the command manages the node ([`Purpose`]); or a
//!    temporary key that is in them, or that the node gives for `AWS_WEB_IDENTITY_TOKEN_FILE`;
//! 4. the admin key, if the node runs on this machine and this user can read the file;
//! 5. the root key in `GOSSIP_CDN_ROOT_KEY` and `GOSSIP_CDN_ROOT_SECRET`, or else any key in the
//!    AWS variables.
//!
//! The variables of 3 and 5 are often set for other programs. So they are sent only to a node that
//! has said that it is locked, and never if they hold a key of AWS itself.

pub(crate) mod environment;
pub(crate) mod local_node;
pub(crate) mod login;
pub(crate) mod logins;

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use awc::http::header;
use clap::Args;
pub(crate) use gossip_cdn_client::client::Key;
use gossip_cdn_model::grant::policy::ACCOUNT;
use gossip_cdn_model::grant::{KeyId, Secret};
use gossip_cdn_platform::admin_key::AdminKey;
use gossip_cdn_schema::access::{AdminKeyResponse, CredentialsResponse, TEMPORARY_PREFIX};
use gossip_cdn_schema::keys::escaped;

use self::environment::variable;
use self::logins::Logins;
use super::address::{BlobName, NodeUrl};
use super::client::Client;
use super::connector::ExpectedFingerprint;
use super::error::CommandError;
use super::screen::consequences::reviewer;
use super::screen::printable;

/// How the ids of AWS's own keys begin.
const AWS_PREFIXES: [&str; 2] = ["AKIA", "ASIA"];
/// How long a node may take to answer a request that only serves to choose the key.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// The node to connect to.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Connection")]
pub struct Connection {
    /// Base URL of the node to connect to. If the node is locked, set GOSSIP_CDN_KEY=ID:SECRET or
    /// use `gossip-cdn login` [default: the node of the last login, or the one on this machine,
    /// usually http://127.0.0.1:7701]
    #[arg(long, value_name = "URL", env = "GOSSIP_CDN_NODE")]
    node: Option<NodeUrl>,
}

/// The options of a command whose change may have consequences that it does not name.
#[derive(Debug, Args)]
pub(crate) struct Confirming {
    /// Do not ask before ending a link, a host name, a password or a Deny, or before publishing
    /// what looks like the wrong folder
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Confirming {
    /// Creates a client as [`Connection::admin`] does.
    pub(crate) async fn admin(self) -> Result<Client, CommandError> {
        Ok(confirming(self.connection.admin().await?, self.yes))
    }

    /// Creates a client as [`Connection::client`] does.
    pub(crate) async fn client(self) -> Result<Client, CommandError> {
        Ok(confirming(self.connection.client().await?, self.yes))
    }
}

/// Returns `client` with a reviewer for the consequences of changes. If `yes` is true, the reviewer
/// accepts them all. Otherwise it asks the user.
pub(crate) fn confirming(mut client: Client, yes: bool) -> Client {
    client.reviewer = Some(reviewer(yes));
    client
}

/// Whether a command that reads from buckets accepts an outdated answer.
#[derive(Debug, Clone, Copy, Default, Args)]
pub(crate) struct Staleness {
    /// Read buckets as the node knows them, without asking other nodes. This works without a
    /// majority, but may miss recent changes
    #[arg(long)]
    pub(crate) stale: bool,
}

/// The kind of work that a command does, which affects the choice of its key.
///
/// A user who exports an issued key to try it out expects its limits to apply to data, but must
/// still be able to issue the next key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// The command reads or writes files.
    Data,
    /// The command inspects or manages the node.
    Management,
    /// The command changes the members or their disks, or gets secrets. Only the admin key may do
    /// that.
    Ownership,
}

/// Reads an access key from two environment variables. Returns `None` if they hold no valid key, or
/// a key of AWS itself, which must never be sent to a node.
fn key_in_variables(id_variable: &str, secret_variable: &str) -> Option<Key> {
    let mut id = variable(id_variable)?;
    if id.starts_with(TEMPORARY_PREFIX) {
        // The HTTP API takes `ID/TOKEN` as the id of a temporary key.
        id = format!("{id}/{}", variable("AWS_SESSION_TOKEN")?);
    }
    let secret = variable(secret_variable)?;
    let key = Key::parse(&format!("{id}:{secret}"), id_variable)?;
    let belongs_to_aws = AWS_PREFIXES.iter().any(|prefix| key.id.starts_with(prefix));
    if belongs_to_aws { None } else { Some(key) }
}

impl Connection {
    /// Returns whether the user has named the node.
    pub(crate) fn is_named(&self) -> bool {
        self.node.is_some()
    }

    /// Creates a client for a command that reads or writes data.
    pub(crate) async fn client(self) -> Result<Client, CommandError> {
        let (client, logins) = self.without_key()?;
        add_key(client, &logins, Purpose::Data).await
    }

    /// Creates a client for a command that inspects or manages the node.
    pub(crate) async fn admin(self) -> Result<Client, CommandError> {
        let (client, logins) = self.without_key()?;
        add_key(client, &logins, Purpose::Management).await
    }

    /// Creates a client for a command that needs the admin key.
    pub(crate) async fn owner(self) -> Result<Client, CommandError> {
        let (client, logins) = self.without_key()?;
        add_key(client, &logins, Purpose::Ownership).await
    }

    /// Creates a client for a command that reads `blobs`, from the nodes in `from` or else from the
    /// nodes in their links.
    ///
    /// An access key is looked up only if something is read from this connection's own node,
    /// because the lookup may contact that node.
    pub(crate) async fn reader(
        self,
        blobs: &[BlobName],
        from: &[NodeUrl],
    ) -> Result<Client, CommandError> {
        let (client, logins) = self.without_key()?;
        let is_read_from_own_node = |blob: &BlobName| match blob.node() {
            Some(linked_node) => *linked_node == client.node,
            None => from.is_empty(),
        };
        if from.contains(&client.node) || blobs.iter().any(is_read_from_own_node) {
            add_key(client, &logins, Purpose::Data).await
        } else {
            Ok(client)
        }
    }

    /// Creates a client that sends no key, and returns it with the saved logins. Its node is the
    /// one that the user has named, or that of the last login, or the one on this machine.
    pub(crate) fn without_key(self) -> Result<(Client, Logins), CommandError> {
        let logins = Logins::load()?;
        let node = match (self.node, &logins.default) {
            (Some(named_node), _) => named_node,
            (None, Some(last_login)) => last_login.parse()?,
            (None, None) => local_node::url().parse()?,
        };
        let mut client = Client::new(node);
        client.reviewer = Some(reviewer(false));
        Ok((client, logins))
    }
}

/// Returns whether a command without `--node` would connect to `node`.
pub(crate) fn is_default_node(node: &NodeUrl) -> bool {
    let connection = Connection {
        node: variable("GOSSIP_CDN_NODE").and_then(|url| url.parse().ok()),
    };
    connection
        .without_key()
        .is_ok_and(|(client, _)| client.node == *node)
}

/// Creates a client for each of `nodes`. The node of `client` gets that client's key. Any other
/// node gets the key that `login` saved for it, if there is one.
pub(crate) fn clients_at(client: &Client, nodes: &[NodeUrl]) -> Result<Vec<Client>, CommandError> {
    let logins = Logins::load()?;
    let mut clients = Vec::new();
    for node in nodes {
        let mut node_client = client.at(node);
        if *node != client.node
            && let Some(key) = logins.key_for(node)
        {
            node_client = node_client.with_key(key)?;
        }
        clients.push(node_client);
    }
    Ok(clients)
}

/// Creates a client for a command that needs the admin key of `node`, which is not the node of
/// `client`. It uses the admin key if `node` runs on this machine and that key can be read.
/// Otherwise it uses the key that `login` saved for `node`, if there is one.
///
/// It takes no key from an environment variable, because the URL of `node` comes from the member
/// list, and not from the user.
pub(crate) async fn owner_client_for(
    client: &Client,
    node: &NodeUrl,
) -> Result<Client, CommandError> {
    let client = client.at(node);
    if node.is_on_this_machine()
        && asks_for_key(&client).await
        && let Ok(Some(admin_client)) = with_admin_key(&client).await
    {
        return Ok(admin_client);
    }
    match Logins::load()?.key_for(node) {
        Some(key) => client.with_key(key),
        None => Ok(client),
    }
}

/// Returns whether the server says that it is a locked node, which is one that requires an access
/// key. Returns `false` if the server does not answer, because the command's own request will
/// report that.
pub(crate) async fn asks_for_key(client: &Client) -> bool {
    let request = client.read("/-/whoami").send();
    let Ok(Ok(response)) = tokio::time::timeout(PROBE_TIMEOUT, request).await else {
        return false;
    };
    let is_locked_node = response
        .headers()
        .get_all(header::WWW_AUTHENTICATE)
        .any(|value| value.as_bytes().ends_with(b"realm=\"gossip-cdn\""));
    // The connection is reused only if the body was read.
    drop(super::client::collect(response).await);
    is_locked_node
}

/// Gives `client` the first available access key: the one in `GOSSIP_CDN_KEY`, the one that `login`
/// has saved for its node, or one that `add_implicit_key` finds. Returns the client without a key
/// if there is none.
async fn add_key(
    client: Client,
    logins: &Logins,
    purpose: Purpose,
) -> Result<Client, CommandError> {
    if let Some(text) = variable("GOSSIP_CDN_KEY") {
        let Some(key) = Key::parse(&text, "GOSSIP_CDN_KEY") else {
            return Err(CommandError::Usage(
                "GOSSIP_CDN_KEY must have the form ID:SECRET".into(),
            ));
        };
        return client.with_key(key);
    }

    if let Some(saved_key) = logins.key_for(&client.node) {
        // Only the node's admin key may run such a command, so prefer it if its file is readable.
        if purpose == Purpose::Ownership
            && client.node.is_on_this_machine()
            && let Ok(Some(admin_client)) = with_admin_key(&client).await
        {
            return Ok(admin_client);
        }
        return client.with_key(saved_key);
    }

    add_implicit_key(client, purpose).await
}

/// Gives `client` an access key that the user has not chosen for this node, if the node requires
/// one. In order of preference, that is:
///
/// 1. unless the command needs the admin key: a temporary key in the AWS variables, or, if those
///    have no key at all, one that the node gives for a web identity token;
/// 2. for a command on files, a key from `key create` in the AWS variables;
/// 3. the admin key in the file of a node on this machine;
/// 4. the root key in its variables;
/// 5. any other key in the AWS variables.
async fn add_implicit_key(mut client: Client, purpose: Purpose) -> Result<Client, CommandError> {
    let aws_key = key_in_variables("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY");
    let root_key = key_in_variables("GOSSIP_CDN_ROOT_KEY", "GOSSIP_CDN_ROOT_SECRET");
    let is_local = client.node.is_on_this_machine();
    let identity = web_identity();
    let may_have_key = is_local || aws_key.is_some() || root_key.is_some() || identity.is_some();
    // The variables are often set for other programs, so send them only to a node that asks for a
    // key.
    if !may_have_key || !asks_for_key(&client).await {
        return Ok(client);
    }

    if purpose != Purpose::Ownership {
        match (&aws_key, identity) {
            (Some(key), _) if key.id.starts_with(TEMPORARY_PREFIX) => {
                return client.with_key(key.clone());
            }
            (None, Some((file, role))) => return assume_role(client, &file, &role).await,
            _ => {}
        }
    }
    if purpose == Purpose::Data
        && let Some(key) = &aws_key
    {
        let is_issued_key = key.id.parse::<KeyId>().is_ok();
        if is_issued_key {
            return client.with_key(key.clone());
        }
    }
    if is_local {
        match with_admin_key(&client).await {
            Ok(Some(admin_client)) => return Ok(admin_client),
            // The server names no file with an admin key.
            Ok(None) => {}
            Err(problem) => client.admin_key_problem = Some(problem),
        }
    }
    match root_key.or(aws_key) {
        Some(key) => client.with_key(key),
        None => Ok(client),
    }
}

/// Returns the file with a workload's identity token, and the role that it is for. Returns `None`
/// if the role belongs to an account at AWS, because then a node must not get the token.
fn web_identity() -> Option<(String, String)> {
    let arn = variable("AWS_ROLE_ARN")?;
    let role = arn.strip_prefix(&format!("arn:aws:iam::{ACCOUNT}:role/"))?;
    Some((variable("AWS_WEB_IDENTITY_TOKEN_FILE")?, role.to_owned()))
}

/// Trades the identity token in `file` for a temporary key of `role`, and gives `client` that key.
async fn assume_role(client: Client, file: &str, role: &str) -> Result<Client, CommandError> {
    const SOURCE: &str = "AWS_WEB_IDENTITY_TOKEN_FILE";
    /// The lifetime of the key. A command never renews it, so it must outlast the command.
    const SECONDS: u64 = 12 * 3600;

    let token = std::fs::read_to_string(file)
        .map_err(|error| CommandError::of_file("read", Path::new(file), &error))?;
    // The token is as secret as a key, and must not cross the internet by plain HTTP. `with_key`
    // limits a client to safe connections, so it is called with a placeholder. The request does not
    // use that key: it sets its `Authorization` header to the bare token.
    let placeholder = Key {
        id: role.to_owned(),
        secret: Secret::new(token.trim()),
        source: SOURCE.to_owned(),
    };
    let token_client = client.clone().with_key(placeholder)?;
    let path = format!("/-/credentials?role={}&seconds={SECONDS}", escaped(role));
    let request = token_client
        .read(&path)
        .insert_header((header::AUTHORIZATION, token.trim()));
    let body = super::client::collect(client.success(request.send()).await?).await?;
    let key: CredentialsResponse = client.parse(&body)?;
    client.with_key(Key {
        id: format!("{}/{}", key.access_key_id, key.token),
        secret: Secret::new(key.secret_access_key),
        source: SOURCE.to_owned(),
    })
}

/// Asks the node which file has its admin key, and returns a client that sends that key.
///
/// Returns `None` if the server names no file. The error explains why the key cannot be used.
async fn with_admin_key(client: &Client) -> Result<Option<Client>, String> {
    // The first TLS handshake records here which node the server has proved to be.
    let proved_node = ExpectedFingerprint::default();
    let mut admin_client = client
        .clone()
        .with_fingerprint(Rc::clone(&proved_node))
        .map_err(|error| error.to_string())?;
    admin_client.time_limit = PROBE_TIMEOUT;
    let Ok(AdminKeyResponse { file }) = admin_client.json("/-/admin-key").await else {
        return Ok(None);
    };

    let source = printable(&file);
    let key = AdminKey::read(Path::new(&file))
        .ok_or_else(|| format!("this user cannot read the admin key in {source}"))?;
    // Any server can name any file, so a key is sent only to the node that it belongs to.
    if proved_node.get() != Some(&key.node) {
        return Err(format!(
            "the admin key in {source} was not sent, because the server is not the node that \
             wrote it"
        ));
    }

    admin_client.time_limit = client.time_limit;
    Ok(Some(admin_client.sending(Key {
        id: key.id,
        secret: key.secret,
        source,
    })))
}
