//! The commands that create and revoke shared links: `share` and `share revoke`.

use std::net::IpAddr;
use std::str::FromStr;

use awc::http::{Method, Uri};
use clap::{Args, Subcommand};
use gossip_cdn_model::BlobId;
use gossip_cdn_model::grant::link::SignedLink;
use gossip_cdn_schema::access::ShareResponse;
use gossip_cdn_schema::keys;
use gossip_cdn_schema::time::Span;
use percent_encoding::percent_decode_str;
use serde_json::json;

use super::address::{BlobRef, share_token, split_link};
use super::bucket::KeyRef;
use super::client::{Client, with_query};
use super::error::{CommandError, Tally};
use super::screen::{Screen, printable};
use super::{Connection, Outcome};

/// Arguments of `share`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct ShareArgs {
    #[command(subcommand)]
    command: Option<ShareCommand>,
    /// Id or link of a blob, or the link or path of a file or folder in a bucket; a folder ends in /
    #[arg(value_name = "ID|LINK|BUCKET/KEY", required = true)]
    target: Option<Target>,
    /// How long the link is valid, such as 90m, 24h or 30d
    #[arg(long = "for", value_name = "TIME", default_value = "7d")]
    span: Span,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, Subcommand)]
enum ShareCommand {
    /// Revoke a shared link on all your nodes
    #[command(after_help = "Example: gossip-cdn share revoke 'https://files.example.org/photos/2026/?share=TOKEN'")]
    Revoke(RevokeArgs),
}

/// Arguments of `share revoke`.
#[derive(Debug, Args)]
struct RevokeArgs {
    /// The shared link
    #[arg(value_name = "LINK", value_parser = token)]
    token: String,
    #[command(flatten)]
    connection: Connection,
}

/// What to share. The host in a link is ignored, because only the command's own node can sign the new link.
#[derive(Debug, Clone)]
enum Target {
    Blob(BlobId),
    InBucket(KeyRef),
}

impl FromStr for Target {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.contains('/') && !text.contains("://") {
            return text.parse().map(Self::InBucket);
        }
        match keys::split(split_link(text).1.split('?').next().unwrap_or_default()) {
            Some((None, bucket, key)) => format!("{bucket}/{}", percent_decode_str(key).decode_utf8_lossy()).parse().map(Self::InBucket),
            Some((Some(_), ..)) => Err("this link names an owner; for a file in one of your own buckets, use BUCKET/KEY".into()),
            None => text.parse().map(|blob: BlobRef| Self::Blob(blob.id)),
        }
    }
}

fn token(link: &str) -> Result<String, &'static str> {
    let token = share_token(split_link(link).1).filter(|token| token.parse::<SignedLink>().is_ok());
    token.map(str::to_owned).ok_or("expected a complete shared link, including its ?share= parameter")
}

pub(crate) async fn run(screen: &Screen, ShareArgs { command, target, span, connection }: ShareArgs) -> Outcome {
    match (command, target) {
        (Some(ShareCommand::Revoke(arguments)), _) => revoke(screen, arguments).await,
        (None, Some(target)) => share(screen, target, span, connection).await,
        (None, None) => Err(CommandError::Usage("name the file or folder to share".into())),
    }
}

async fn share(screen: &Screen, target: Target, span: Span, connection: Connection) -> Outcome {
    let mut query = match &target {
        Target::Blob(blob) => vec![("blob", Some(blob.to_string()))],
        Target::InBucket(KeyRef { bucket, key }) => vec![("bucket", Some(bucket.clone())), ("key", Some(key.clone()))],
    };
    query.push(("seconds", Some(span.0.as_secs().to_string())));
    let client = connection.client().await?;
    let answer: ShareResponse = client.change(Method::POST, &with_query("/shares", &query)).await?;
    let link = for_others(printable(&answer.url), &printable(&answer.node));
    screen.show(&json!({ "url": link, "until": answer.until }), &link)?;
    screen.note(&format!("The link opens without a key until {}. To revoke it: gossip-cdn share revoke LINK", printable(&answer.until)));
    if is_empty_folder(&client, &target).await {
        screen.note("The folder has no files, so the link shows nothing yet. If you expected some, check its name with `gossip-cdn ls`.");
    }
    if is_local(&link) {
        screen.note("The link has a loopback address, so it works only on this machine. Start the node with --public-url to change that.");
    }
    if !answer.private {
        screen.note("What you shared is public anyway: anyone can open the link without its query string, even after it expires.");
    }
    Ok(Tally::default())
}

/// Whether `target` is a folder without files. False if it cannot be listed, because its link is valid either way.
async fn is_empty_folder(client: &Client, target: &Target) -> bool {
    let Target::InBucket(folder) = target else { return false };
    keys::is_folder(&folder.key)
        && matches!(folder.pages(false).next(client).await, Ok(Some(page)) if page.read.objects.is_empty() && page.read.folders.is_empty())
}

async fn revoke(screen: &Screen, RevokeArgs { token, connection }: RevokeArgs) -> Outcome {
    let client = connection.admin().await?;
    client.success(client.write(Method::DELETE, &format!("/shares/{token}")).send()).await?;
    screen.note("The link is revoked. Other links to the same file or folder still work.");
    Ok(Tally::default())
}

/// Moves a link that works only on this machine to the address that the node offers, if other machines can use that.
fn for_others(link: String, advertised: &str) -> String {
    if is_local(&link) && !is_local(advertised) { format!("{advertised}{}", split_link(&link).1) } else { link }
}

/// Whether the host of a URL means nothing to other machines.
pub(crate) fn is_local(url: &str) -> bool {
    let url: Uri = url.parse().unwrap_or_default();
    let host = url.host().unwrap_or("localhost").trim_matches(['[', ']']);
    host.rsplit('.').next() == Some("localhost") || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback() || ip.is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loopback_link_moves_to_the_advertised_address_if_that_is_better() {
        for (base_url, advertised, expected) in [
            ("http://127.0.0.1:7701", "http://10.0.0.2:7701", "http://10.0.0.2:7701"),
            ("http://[::1]:7701", "https://cdn.example", "https://cdn.example"),
            ("http://localhost:7701", "http://10.0.0.2:7701", "http://10.0.0.2:7701"),
            ("http://localhost:7701", "http://0.0.0.0:7701", "http://localhost:7701"),
            ("https://cdn.example", "http://10.0.0.2:7701", "https://cdn.example"),
        ] {
            assert_eq!(for_others(format!("{base_url}/app/a?share=x"), advertised), format!("{expected}/app/a?share=x"));
        }
    }
}
