//! The `key` command: issues, lists and revokes access keys.

mod audit;
mod ending;
mod identities;
pub(crate) mod names;

use awc::http::Method;
use clap::{Args, Subcommand};
use gossip_cdn_model::grant::scope::KeyScope;
use gossip_cdn_schema::access::{AccessKeyRequest, AccessKeyResponse, AccessKeysResponse};
use gossip_cdn_schema::site::Series;
use gossip_cdn_schema::size::Size;
use gossip_cdn_schema::time::Span;

use self::identities::{EntryCommand, ExplainArgs, PolicyCommand, Section};
use super::client::collect;
use super::credentials::login;
use super::credentials::login::read_key;
use super::error::{CommandError, Tally};
use super::files::key_ref::path_text;
use super::screen::{Screen, Verbatim, bytes, printable, table, to_the_second};
use super::{Connection, Outcome};

/// What an application usually needs.
const DEFAULT_RIGHTS: &str = "read,write,delete";

/// Arguments of `key`.
#[derive(Debug, Args)]
pub struct KeyArgs {
    #[command(subcommand)]
    command: KeyCommand,
}

#[derive(Debug, Subcommand)]
enum KeyCommand {
    /// Issue an access key; prints its id and secret as environment variables
    #[command(
        after_help = "Example: gossip-cdn key create shop --bucket shop\n         gossip-cdn key \
                      create restic --may read,create:backups --may delete:backups/locks/"
    )]
    Create(CreateArgs),
    /// Save an access key for a node, and make that node the default; reads the key from the
    /// terminal or standard input
    #[command(after_help = "Example: gossip-cdn key login https://files.example.org")]
    Login(login::LoginArgs),
    /// Remove a saved access key from this machine
    #[command(after_help = "Example: gossip-cdn key logout")]
    Logout(login::LogoutArgs),
    /// List the issued keys, without their secrets
    Ls {
        #[command(flatten)]
        connection: Connection,
    },
    /// Revoke issued keys on all your nodes, and with them the shared links that they created
    Revoke(ending::RevokeArgs),
    /// Issue a successor with the rights and the links of a key, and let that key expire; for a
    /// stolen key, use `revoke`
    #[command(after_help = "Example: gossip-cdn key rotate GCDN5F0A9FA17C1C8D6E --overlap 7d")]
    Rotate(ending::RotateArgs),
    /// List who can reach what, by which grant, and who has made that grant
    #[command(after_help = "Example: gossip-cdn key access photos --since 2d")]
    Access(audit::AccessArgs),
    /// Show who has changed settings, signed in and deleted files, at all nodes
    #[command(after_help = "Example: gossip-cdn key audit photos/2026 --since 2d")]
    Audit(audit::AuditArgs),
    /// Say whether a key or a role may do something, and which statement decides that
    #[command(after_help = "Example: gossip-cdn key explain shop s3:GetObject shop/a.jpg")]
    Explain(ExplainArgs),
    /// Set, list and remove the policies that keys and roles can name
    #[command(
        subcommand,
        after_help = "Example: gossip-cdn key policy set homes homes.json"
    )]
    Policy(PolicyCommand),
    /// List and remove roles; a setup file adds them
    #[command(subcommand)]
    Role(EntryCommand),
    /// List and remove identity providers; a setup file adds them
    #[command(subcommand)]
    Provider(EntryCommand),
}

#[derive(Debug, Args)]
struct CreateArgs {
    /// What the key is for; shown by `gossip-cdn key ls`
    name: Option<String>,
    /// Limit the key to this bucket, or to a prefix in it; can be repeated
    #[arg(long = "bucket", value_name = "BUCKET[/PREFIX]", value_parser = path_text)]
    buckets: Vec<String>,
    /// Let the key publish previews of this site, and nothing else; can be repeated
    #[arg(long, value_name = "SITE", conflicts_with = "may")]
    previews: Vec<String>,
    /// Rights, comma-separated: read, get (download but not list), list, write, create (upload but
    /// not replace), delete, destroy (remove versions), lock (set object locks), metrics, admin.
    /// Without a bucket, they apply to each --bucket, or else to everything; can be repeated
    /// [default: read,write,delete]
    #[arg(long, value_name = "RIGHTS[:BUCKET[/PREFIX]]")]
    may: Vec<String>,
    /// Give the key a policy from `gossip-cdn key policy set`. It then has no default rights; can
    /// be repeated
    #[arg(long = "policy", value_name = "NAME")]
    policies: Vec<String>,
    /// Read the id and the secret from the terminal or standard input, instead of generating them
    #[arg(long)]
    given: bool,
    /// How long the key is valid, such as 90m, 24h or 365d [default: until it is revoked]
    #[arg(long = "for", value_name = "TIME")]
    span: Option<Span>,
    /// How much the key may upload in total, such as 10G [default: no limit]
    #[arg(long, value_name = "SIZE")]
    bytes: Option<Size>,
    #[command(flatten)]
    connection: Connection,
}

pub(crate) async fn run(screen: &Screen, arguments: KeyArgs) -> Outcome {
    match arguments.command {
        KeyCommand::Create(arguments) => create(screen, arguments).await,
        KeyCommand::Login(arguments) => login::login(screen, arguments).await,
        KeyCommand::Logout(arguments) => login::logout(screen, arguments),
        KeyCommand::Access(arguments) => audit::access(screen, arguments).await,
        KeyCommand::Audit(arguments) => audit::audit(screen, arguments).await,
        KeyCommand::Explain(arguments) => identities::explain(screen, arguments).await,
        KeyCommand::Policy(command) => identities::policy(screen, command).await,
        KeyCommand::Role(command) => {
            identities::list_or_remove(screen, Section::Roles, command).await
        }
        KeyCommand::Provider(command) => {
            identities::list_or_remove(screen, Section::Providers, command).await
        }
        KeyCommand::Ls { connection } => {
            let client = connection.admin().await?;
            let response: Verbatim<AccessKeysResponse> = client.json("/-/keys").await?;
            screen.show(&response.json, &key_table(response.read.keys))?;
            Ok(Tally::default())
        }
        KeyCommand::Revoke(arguments) => ending::revoke(screen, arguments).await,
        KeyCommand::Rotate(arguments) => ending::rotate(screen, arguments).await,
    }
}

/// Issues an access key. Prints its id and its secret, unless the user has supplied them.
async fn create(screen: &Screen, arguments: CreateArgs) -> Outcome {
    let CreateArgs {
        name,
        mut buckets,
        previews,
        may,
        policies,
        given,
        span,
        bytes,
        connection,
    } = arguments;
    for site in &previews {
        buckets.push(format!("{site}/{}", Series::Previews.prefix()));
    }
    let has_only_policies = !policies.is_empty() && may.is_empty();
    if has_only_policies && !buckets.is_empty() {
        let why = "--bucket does not limit a policy. Name the bucket in the policy, or add --may";
        return Err(CommandError::Usage(why.into()));
    }
    let permissions = if has_only_policies {
        Vec::new()
    } else {
        combine_permissions(may, &buckets)
    };
    KeyScope::with_policies(&permissions, &policies)
        .map_err(|error| CommandError::Usage(error.to_string()))?;

    let mut client = connection.admin().await?;
    // The note below says more than the node's list of consequences.
    client.reviewer = None;
    let mut request = AccessKeyRequest {
        name: name.unwrap_or_default(),
        may: permissions,
        policies,
        seconds: span.map(|span| span.0.as_secs()),
        until: None,
        id: None,
        secret: None,
        bytes: bytes.map(|size| size.0),
    };
    if given {
        let supplied_key = read_key()?;
        request.id = Some(supplied_key.id);
        request.secret = Some(supplied_key.secret);
    }
    let sent = client.write(Method::POST, "/-/keys").send_json(&request);
    let body = collect(client.success(sent).await?).await?;
    let key: Verbatim<AccessKeyResponse> = client.parse(&body)?;

    let id = printable(&key.read.id);
    let variables = variables_of(&key.read);
    screen.show(&key.json, if given { "" } else { &variables })?;

    let warning = if given {
        ""
    } else {
        "The secret is shown only once. "
    };
    screen.note(&format!(
        "{warning}The key (permissions: {}) is valid on all your nodes until {}. Use its id and \
         its secret in S3 clients, `curl -u ID:SECRET`, the console or `gossip-cdn login`. To \
         revoke it: gossip-cdn key revoke {id}",
        printable(&key.read.may.join(" ")),
        printable(key.read.until.as_deref().unwrap_or("it is revoked"))
    ));
    Ok(Tally::default())
}

/// Returns the id and the secret of a new key as environment variables.
fn variables_of(key: &AccessKeyResponse) -> String {
    let id = printable(&key.id);
    let secret = printable(key.secret.as_deref().unwrap_or_default());
    format!("AWS_ACCESS_KEY_ID={id}\nAWS_SECRET_ACCESS_KEY={secret}")
}

/// Combines the values of `--may` and `--bucket` into permissions of the form `RIGHTS[:BUCKET]`.
///
/// A value of `--may` that names a bucket is kept as it is. The other values apply to each of
/// `buckets`, or to everything if `buckets` is empty.
fn combine_permissions(may: Vec<String>, buckets: &[String]) -> Vec<String> {
    if may.is_empty() && buckets.is_empty() {
        return vec![DEFAULT_RIGHTS.to_owned()];
    }
    let (with_bucket, without_bucket): (Vec<_>, Vec<_>) = may
        .into_iter()
        .partition(|permission| permission.contains(':'));
    if buckets.is_empty() {
        return [without_bucket, with_bucket].concat();
    }

    let rights = if without_bucket.is_empty() {
        DEFAULT_RIGHTS.to_owned()
    } else {
        without_bucket.join(",")
    };
    let mut permissions: Vec<String> = buckets
        .iter()
        .map(|bucket| format!("{rights}:{bucket}"))
        .collect();
    permissions.extend(with_bucket);
    permissions
}

/// Formats access keys as the table that `key ls` prints.
fn key_table(keys: Vec<AccessKeyResponse>) -> String {
    let heading = [
        "ID",
        "NAME",
        "MAY",
        "UNTIL",
        "STATE",
        "LAST USED",
        "UPLOADED",
    ];
    let mut rows = vec![heading.map(String::from).to_vec()];
    for key in keys {
        let usage = match (key.used, key.bytes) {
            (Some(used), Some(limit)) => format!("{} of {}", bytes(used), bytes(limit)),
            _ => String::new(),
        };
        let state = if key.ends_with_old_secret {
            "ends with the old secret"
        } else {
            key.state.name()
        };
        rows.push(vec![
            key.id,
            key.name,
            key.may.join(" "),
            key.until.unwrap_or_else(|| "-".to_owned()),
            match key.successor {
                Some(successor) => format!("{state}, rotated to {successor}"),
                None => state.to_owned(),
            },
            to_the_second(key.last_used.as_deref()),
            usage,
        ]);
    }
    table(&rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rights_without_a_bucket_apply_to_the_named_buckets_only() {
        let words = |text: &str| Vec::from_iter(text.split_whitespace().map(String::from));
        for (may, buckets, expected) in [
            ("", "", "read,write,delete"),
            (
                "",
                "app logs/a/",
                "read,write,delete:app read,write,delete:logs/a/",
            ),
            (
                "read create delete:app/locks/",
                "app",
                "read,create:app delete:app/locks/",
            ),
            ("read:app", "", "read:app"),
            ("read:logs", "app", "read,write,delete:app read:logs"),
            ("metrics read:app", "", "metrics read:app"),
        ] {
            assert_eq!(
                combine_permissions(words(may), &words(buckets)),
                words(expected),
                "--may {may} --bucket {buckets}"
            );
        }
    }
}
