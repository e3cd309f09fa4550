//! The commands that create, list and revoke shared links: `share`, `share ls` and `share revoke`.

use std::io::{self, IsTerminal as _};
use std::net::IpAddr;

use awc::http::{Method, Uri};
use clap::{Args, Subcommand};
use console::Term;
use gossip_cdn_model::BlobId;
use gossip_cdn_model::grant::Secret;
use gossip_cdn_model::grant::link::LinkCredential;
use gossip_cdn_model::grant::stored_link::LinkId;
use gossip_cdn_schema::access::{LinkRequest, LinkResponse, LinksResponse, ShareResponse};
use gossip_cdn_schema::keys;
use gossip_cdn_schema::size::Size;
use gossip_cdn_schema::time::Span;
use percent_encoding::percent_decode_str;
use serde_json::json;

use super::address::{BlobName, share_token, split_link};
use super::client::{Client, collect, with_query};
use super::error::{CommandError, Tally};
use super::files::Operand;
use super::files::key_ref::KeyRef;
use super::screen::{Screen, bytes, printable, table};
use super::{Connection, Outcome};

/// Arguments of `share`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct ShareArgs {
    #[command(subcommand)]
    command: Option<ShareCommand>,
    /// BUCKET/PATH of a file or folder, or its id or link
    #[arg(value_name = "BUCKET/PATH|ID|LINK", required = true, value_parser = target)]
    target: Option<Target>,
    /// How long the link is valid, such as 90m, 24h or 30d
    #[arg(long = "for", value_name = "TIME", default_value = "7d")]
    span: Span,
    /// What the link is for, as `share ls` shows it
    #[arg(long)]
    name: Option<String>,
    /// Ask for a password that the link will need, or read it from standard input
    #[arg(long)]
    password: bool,
    /// Let people add files to the folder, up to this size in total. They replace nothing, and see
    /// nothing without --read
    #[arg(long, value_name = "SIZE")]
    upload: Option<Size>,
    /// With --upload: also let them see and download the folder
    #[arg(long, requires = "upload")]
    read: bool,
    /// Make a long link that no node stores or lists, like a presigned URL of S3
    #[arg(long, conflicts_with_all = ["name", "password", "upload"])]
    signed: bool,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, Subcommand)]
enum ShareCommand {
    /// List the links that work
    #[command(after_help = "Example: gossip-cdn share ls")]
    Ls(Connection),
    /// Revoke a link on all your nodes
    #[command(after_help = "Example: gossip-cdn share revoke 5f0a9fa17c1c8d6e")]
    Revoke(RevokeArgs),
}

/// Arguments of `share revoke`.
#[derive(Debug, Args)]
struct RevokeArgs {
    /// The link, or its id from `share ls`
    #[arg(value_name = "LINK|ID", value_parser = route_of_link)]
    route: String,
    #[command(flatten)]
    connection: Connection,
}

/// What to share.
#[derive(Debug, Clone)]
enum Target {
    Blob(BlobId),
    InBucket(KeyRef),
}

/// The host in a link is ignored, because the command's own node creates the new link.
fn target(text: &str) -> Result<Target, String> {
    if text.contains("://")
        && text
            .split(['?', '&'])
            .any(|parameter| parameter.starts_with("version="))
    {
        return Err(
            "a link shows the current version of its file; remove ?version=, or upload that \
             version under another name"
                .into(),
        );
    }
    let path = split_link(text)
        .1
        .split('?')
        .next()
        .filter(|_| text.contains("://"));
    if let Some((None, bucket, key)) = path.and_then(keys::split) {
        return format!("{bucket}/{}", percent_decode_str(key).decode_utf8_lossy())
            .parse()
            .map(Target::InBucket);
    }
    match text.parse()? {
        Operand::Path(path) => Ok(Target::InBucket(path)),
        Operand::Blob(BlobName::Id(blob)) => Ok(Target::Blob(blob.id)),
        Operand::Blob(BlobName::Key { .. }) => Err("this link names an owner; for a file in one \
                                                    of your own buckets, use BUCKET/PATH"
            .into()),
    }
}

/// The path at which a link is revoked.
fn route_of_link(text: &str) -> Result<String, &'static str> {
    if let Ok(id) = text.parse::<LinkId>() {
        return Ok(format!("/-/links/{id}"));
    }
    let token =
        share_token(split_link(text).1).filter(|token| token.parse::<LinkCredential>().is_ok());
    token.map(|token| format!("/-/shares/{token}")).ok_or(
        "expected an id from `gossip-cdn share ls`, or a complete shared link with its ?share=",
    )
}

pub(crate) async fn run(screen: &Screen, arguments: ShareArgs) -> Outcome {
    match arguments.command {
        Some(ShareCommand::Ls(connection)) => list(screen, connection).await,
        Some(ShareCommand::Revoke(arguments)) => revoke(screen, arguments).await,
        None => share(screen, arguments).await,
    }
}

async fn share(
    screen: &Screen,
    ShareArgs {
        target,
        span,
        name,
        password,
        upload,
        read,
        signed,
        connection,
        ..
    }: ShareArgs,
) -> Outcome {
    let mut target =
        target.ok_or_else(|| CommandError::Usage("name the file or folder to share".into()))?;
    let mut request = LinkRequest {
        seconds: Some(span.0.as_secs()),
        name: name.unwrap_or_default(),
        password: password.then(read_password).transpose()?,
        quota: upload.map(|size| size.0),
        read: read.then_some(true),
        ..LinkRequest::default()
    };
    let client = connection.client().await?;
    match &mut target {
        Target::Blob(blob) => request.blob = Some(blob.to_string()),
        Target::InBucket(path) => {
            if upload.is_some() && path.file(&client).await.is_err()
                || path.is_only_folder(&client).await
            {
                path.key = path.prefix();
            }
            (request.bucket, request.key) = (Some(path.bucket.clone()), Some(path.key.clone()));
        }
    }
    let answer = create(&client, request, signed).await?;
    let link = for_others(printable(&answer.url), &printable(&answer.node));
    screen.show(
        &json!({ "id": answer.id, "url": link, "until": answer.until }),
        &link,
    )?;
    let action = match upload.map(|size| bytes(size.0)) {
        Some(size) if read => format!("shows the folder and takes uploads of {size}"),
        Some(size) => format!("shows nothing, and takes uploads of {size}"),
        None => "opens without a key".to_owned(),
    };
    let id = answer.id.as_deref().unwrap_or("LINK");
    screen.note(&printable(&format!(
        "The link {action} until {}. To revoke it: gossip-cdn share revoke {id}",
        answer.until
    )));
    if password {
        screen.note("It needs the password. Send that separately.");
    }
    if upload.is_none() && is_empty_folder(&client, &target).await {
        screen.note(
            "The folder has no files, so the link shows nothing yet. If you expected some, check \
             its name with `gossip-cdn ls`.",
        );
    }
    if is_local(&link) {
        screen.note(
            "The link has a loopback address, so it works only on this machine. Start the node \
             with --public-url to change that.",
        );
    }
    if !answer.private {
        screen.note(
            "What you shared is public anyway: anyone can open the link without its query string, \
             even after it expires.",
        );
    }
    Ok(Tally::default())
}

async fn create(
    client: &Client,
    request: LinkRequest,
    is_signed: bool,
) -> Result<ShareResponse, CommandError> {
    if is_signed {
        let LinkRequest {
            blob,
            bucket,
            key,
            seconds,
            ..
        } = request;
        let query = [
            ("blob", blob),
            ("bucket", bucket),
            ("key", key),
            ("seconds", seconds.map(|seconds| seconds.to_string())),
        ];
        return client
            .change(Method::POST, &with_query("/-/shares", &query))
            .await;
    }
    client.parse(
        &collect(
            client
                .persist(|| client.write(Method::POST, "/-/links").send_json(&request))
                .await?,
        )
        .await?,
    )
}

fn read_password() -> Result<Secret, CommandError> {
    let terminal = Term::stderr();
    let text = match io::stdin().is_terminal() {
        true => terminal
            .write_str("Password of the link (not shown): ")
            .and_then(|()| terminal.read_secure_line()),
        false => io::read_to_string(io::stdin()),
    };
    let text =
        text.map_err(|error| CommandError::Failed(format!("cannot read the password: {error}")))?;
    Ok(Secret::new(text.trim_end_matches(['\r', '\n'])))
}

async fn list(screen: &Screen, connection: Connection) -> Outcome {
    let LinksResponse { mut links, node } = connection.admin().await?.json("/-/links").await?;
    let mut rows = vec![
        ["ID", "NAME", "ALLOWS", "EXPIRES", "LINK"]
            .map(String::from)
            .to_vec(),
    ];
    for LinkResponse {
        id,
        url,
        path,
        name,
        until,
        password,
        read,
        quota,
        used,
        ..
    } in &mut links
    {
        *url = url.take().map(|url| for_others(url, &node));
        let uploads = quota.map(|quota| format!("upload ({} of {})", bytes(*used), bytes(quota)));
        let rights = [
            read.then_some("read"),
            uploads.as_deref(),
            password.then_some("with password"),
        ];
        let rights = Vec::from_iter(rights.into_iter().flatten()).join(", ");
        rows.push(vec![
            id.clone(),
            name.clone(),
            rights,
            format!("{until:.16}Z"),
            url.as_ref().unwrap_or(path).clone(),
        ]);
    }
    screen
        .show(&json!({ "links": links }), &table(&rows))
        .map(|()| Tally::default())
}

/// Whether `target` is a folder without files. False if it cannot be listed, because its link is
/// valid either way.
async fn is_empty_folder(client: &Client, target: &Target) -> bool {
    let Target::InBucket(folder) = target else {
        return false;
    };
    keys::is_folder(&folder.key)
        && matches!(folder.pages(false).next(client).await, Ok(Some(page)) if page.read.objects.is_empty() && page.read.folders.is_empty())
}

async fn revoke(screen: &Screen, RevokeArgs { route, connection }: RevokeArgs) -> Outcome {
    let client = connection.admin().await?;
    client.perform(Method::DELETE, &route).await?;
    screen.note("The link is revoked. Other links to the same file or folder still work.");
    screen
        .show(&json!({ "revoked": true }), "")
        .map(|()| Tally::default())
}

/// Moves a link that works only on this machine to the address that the node offers, if other
/// machines can use that.
fn for_others(link: String, advertised: &str) -> String {
    if is_local(&link) && !is_local(advertised) {
        format!("{advertised}{}", split_link(&link).1)
    } else {
        link
    }
}

/// Whether the host of a URL means nothing to other machines.
pub(crate) fn is_local(url: &str) -> bool {
    let url: Uri = url.parse().unwrap_or_default();
    let host = url.host().unwrap_or("localhost").trim_matches(['[', ']']);
    host.rsplit('.').next() == Some("localhost")
        || host
            .parse()
            .is_ok_and(|ip: IpAddr| ip.is_loopback() || ip.is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loopback_link_moves_to_the_advertised_address_if_that_is_better() {
        for (base_url, advertised, expected) in [
            (
                "http://127.0.0.1:7701",
                "http://10.0.0.2:7701",
                "http://10.0.0.2:7701",
            ),
            (
                "http://[::1]:7701",
                "https://cdn.example",
                "https://cdn.example",
            ),
            (
                "http://localhost:7701",
                "http://10.0.0.2:7701",
                "http://10.0.0.2:7701",
            ),
            (
                "http://localhost:7701",
                "http://0.0.0.0:7701",
                "http://localhost:7701",
            ),
            (
                "https://cdn.example",
                "http://10.0.0.2:7701",
                "https://cdn.example",
            ),
        ] {
            assert_eq!(
                for_others(format!("{base_url}/app/a?share=x"), advertised),
                format!("{expected}/app/a?share=x")
            );
        }
    }
}
