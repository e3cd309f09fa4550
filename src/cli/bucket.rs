//! The `bucket` command: lists, creates and removes buckets, and changes their settings.

mod show;
pub(crate) mod versions;
mod webhooks;

use awc::http::{Method, Uri};
use clap::{Args, Subcommand};
use gossip_cdn_model::object::Object;
use gossip_cdn_schema::buckets::{BucketResponse, KeysResponse};
use gossip_cdn_schema::keys::escaped;
use gossip_cdn_schema::members::{MemberStatus, Members};
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::size::Size;
use serde_json::json;

pub(crate) use self::show::show;
use super::client::{Client, with_query};
use super::credentials::Staleness;
use super::credentials::confirming;
use super::error::{CommandError, Tally};
use super::files::deletion::Consent;
use super::files::key_ref::{KeyRef, without_scheme};
use super::files::pages::Pages;
use super::files::remove::delete_folder;
use super::screen::{Screen, bytes, printable, titled_table, to_the_second};
use super::{Connection, Outcome};

/// The consistency modes of a bucket.
const MODES: [&str; 2] = ["strong", "eventual"];

/// Arguments of `bucket`.
#[derive(Debug, Args)]
pub struct BucketArgs {
    #[command(subcommand)]
    command: BucketCommand,
}

#[derive(Debug, Subcommand)]
enum BucketCommand {
    /// List the buckets, with their quotas and who may read them
    Ls {
        #[command(flatten)]
        staleness: Staleness,
        #[command(flatten)]
        connection: Connection,
    },
    /// Show all settings of a bucket, and what it holds
    Show {
        /// Bucket name
        #[arg(value_parser = name)]
        bucket: String,
        #[command(flatten)]
        connection: Connection,
    },
    /// Create a private bucket; prints its link
    #[command(visible_alias = "make")]
    Create {
        /// Bucket name: 3 to 63 lowercase letters, digits, hyphens and dots
        #[arg(value_parser = name)]
        bucket: String,
        /// Consistency mode; see `gossip-cdn bucket consistency --help` [default: strong]
        #[arg(long, value_name = "MODE", value_parser = MODES)]
        consistency: Option<String>,
        #[command(flatten)]
        connection: Connection,
    },
    /// Remove an empty bucket; to delete only files, use `gossip-cdn rm`
    Rm {
        /// Bucket name
        #[arg(value_parser = name)]
        bucket: String,
        /// First delete all its files
        #[arg(short, long)]
        recursive: bool,
        /// Only list the files that would be deleted
        #[arg(long, requires = "recursive")]
        dry_run: bool,
        /// Do not ask before deleting the files, or before ending the bucket's links and access
        /// log. The first question is asked only if standard input is a terminal
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        connection: Connection,
    },
    /// Allow anyone to read a bucket, or the files under a prefix; prints the link
    Public {
        /// Bucket name, optionally followed by a folder such as img/; a missing final / is added
        #[arg(value_name = "BUCKET[/PREFIX]")]
        target: KeyRef,
        /// Also allow anyone to list all public files of the bucket, and to download them as a zip
        /// archive
        #[arg(long)]
        list: bool,
        #[command(flatten)]
        connection: Connection,
    },
    /// Make a bucket, or the files under a prefix, private again
    Private {
        /// Bucket name, optionally followed by a folder such as img/; a missing final / is added
        #[arg(value_name = "BUCKET[/PREFIX]")]
        target: KeyRef,
        /// Only stop anyone from listing the bucket's public files; they stay readable
        #[arg(long)]
        list: bool,
        #[command(flatten)]
        connection: Connection,
    },
    /// Show or change the consistency mode of a bucket; prints the mode
    ///
    /// In a strong bucket, every read sees every acknowledged write, and requests fail while the
    /// node cannot reach a majority of the voting nodes. An eventual bucket also works at a node
    /// that is cut off, but reads may be outdated, and concurrent writes conflict. Only an empty
    /// bucket can become strong.
    Consistency {
        /// Bucket name
        #[arg(value_parser = name)]
        bucket: String,
        /// The new mode
        #[arg(value_parser = MODES)]
        mode: Option<String>,
        #[command(flatten)]
        connection: Connection,
    },
    /// Keep earlier versions of a bucket's files, set its trash, limit its locks, allow public
    /// uploads, or turn compression off; prints these settings
    Set(versions::SetArgs),
    /// Put a folder back to an earlier time, in a bucket that keeps versions
    ///
    /// Files get their earlier content as a new version, and files that did not exist then are
    /// deleted. All later versions stay, so a restore can be undone by another one.
    Restore(versions::RestoreArgs),
    /// Name the receivers of bucket events, and show their queues
    #[command(
        subcommand,
        after_help = "Example: gossip-cdn bucket webhook set thumbnails \
                      https://app.example.org/events"
    )]
    Webhook(webhooks::WebhookCommand),
    /// Limit how much a bucket may hold; prints its usage and its quota
    Quota {
        /// Bucket name
        #[arg(value_parser = name)]
        bucket: String,
        /// Maximum total size, such as 10GiB, or "none" to remove the limit
        #[arg(long, value_name = "SIZE", value_parser = parse_byte_quota)]
        bytes: Option<String>,
        /// Maximum number of objects, or "none" to remove the limit
        #[arg(long, value_name = "N", value_parser = parse_object_quota)]
        objects: Option<String>,
        #[command(flatten)]
        connection: Connection,
    },
}

/// Validates a bucket name on the command line, which may be written as `s3://NAME/`.
pub(super) fn name(text: &str) -> Result<String, String> {
    let text = without_scheme(text);
    let text = text.strip_suffix('/').unwrap_or(text);
    match Object::new(text, "").validate() {
        Ok(()) => Ok(text.to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

/// Converts the value of `--bytes` to the form that the node expects: a plain number or `none`.
fn parse_byte_quota(text: &str) -> Result<String, String> {
    if text == "none" {
        return Ok(text.to_owned());
    }
    let Size(bytes) = text.parse::<Size>().map_err(|error| error.to_string())?;
    Ok(bytes.to_string())
}

/// Converts the value of `--objects` to the form that the node expects: a plain number or `none`.
fn parse_object_quota(text: &str) -> Result<String, String> {
    if text == "none" {
        return Ok(text.to_owned());
    }
    let objects = text.parse::<u64>().map_err(|error| error.to_string())?;
    Ok(objects.to_string())
}

pub(crate) async fn run(screen: &Screen, arguments: BucketArgs) -> Outcome {
    match arguments.command {
        BucketCommand::Ls {
            staleness,
            connection,
        } => {
            let client = connection.client().await?.with_stale_reads(staleness.stale);
            list(screen, &client).await?;
        }
        BucketCommand::Show { bucket, connection } => show(screen, connection, &bucket).await?,
        BucketCommand::Webhook(command) => return webhooks::run(screen, command).await,
        BucketCommand::Create {
            bucket,
            consistency,
            connection,
        } => {
            create(screen, &connection.client().await?, &bucket, consistency).await?;
        }
        BucketCommand::Rm {
            bucket,
            recursive,
            dry_run,
            yes,
            connection,
        } => {
            let client = confirming(connection.client().await?, yes || dry_run);
            let consent = Consent::of_flags(dry_run, yes);
            if recursive {
                delete_all_files(screen, &client, &bucket, consent).await?;
            }
            if !dry_run {
                client
                    .perform(Method::DELETE, &format!("/-/buckets/{bucket}"))
                    .await?;
            }
        }
        BucketCommand::Public {
            target,
            list,
            connection,
        } => make_public(screen, connection, &target, list).await?,
        BucketCommand::Private {
            target,
            list,
            connection,
        } => make_private(screen, connection, &target, list).await?,
        BucketCommand::Consistency {
            bucket,
            mode,
            connection,
        } => {
            let settings = [("consistency", mode)];
            let bucket = read_or_change_settings(screen, connection, &bucket, &settings).await?;
            screen.show(&json!(bucket), bucket.consistency.name())?;
        }
        BucketCommand::Set(arguments) => versions::set(screen, arguments).await?,
        BucketCommand::Restore(arguments) => versions::restore(screen, arguments).await?,
        BucketCommand::Quota {
            bucket,
            bytes,
            objects,
            connection,
        } => {
            let settings = [("max_bytes", bytes), ("max_objects", objects)];
            let bucket = read_or_change_settings(screen, connection, &bucket, &settings).await?;
            screen.show(&json!(bucket), &describe_usage(&bucket).join(", "))?;
        }
    }
    Ok(Tally::default())
}

/// Creates a bucket unless it exists, and prints its link. Fails if an existing bucket does not
/// have the requested consistency mode.
async fn create(
    screen: &Screen,
    client: &Client,
    name: &str,
    requested_mode: Option<String>,
) -> Result<(), CommandError> {
    let bucket = make(client, name, requested_mode.clone()).await?;
    let mode = bucket.consistency.name();
    if let Some(requested) = requested_mode
        && requested != mode
    {
        return Err(CommandError::Conflict(format!(
            "the bucket is {mode}; `gossip-cdn bucket consistency {name} {requested}` changes that"
        )));
    }
    screen.show(&json!(bucket), &printable(&bucket.url))
}

/// Lets anyone read the files under `target`, and prints their common link. With `allow_listing`,
/// also lets anyone list the bucket's public files.
async fn make_public(
    screen: &Screen,
    connection: Connection,
    target: &KeyRef,
    allow_listing: bool,
) -> Result<(), CommandError> {
    let client = connection.admin().await?;
    let public = Some(true);
    let listable = if allow_listing { Some(true) } else { None };
    let bucket = configure(screen, &client, target, public, listable).await?;

    let link = printable(&bucket.url) + &escaped(&target.prefix());
    screen.show(&json!(bucket), &link)
}

/// Makes the files under `target` private. With `only_listing`, they stay readable, and only the
/// public listing of the bucket is turned off.
async fn make_private(
    screen: &Screen,
    connection: Connection,
    target: &KeyRef,
    only_listing: bool,
) -> Result<(), CommandError> {
    if only_listing && !target.key.is_empty() {
        return Err(CommandError::Usage(
            "--list applies to a whole bucket: leave out the prefix".into(),
        ));
    }
    let client = connection.admin().await?;
    let public = if only_listing { None } else { Some(false) };
    let listable = if only_listing { Some(false) } else { None };
    configure(screen, &client, target, public, listable).await?;

    // A node that is not locked requires no access keys, so the setting protects nothing there.
    if !client.is_locked().await? {
        screen.note(
            "this node is open, so anyone who can reach it can still read and list the bucket",
        );
    }
    Ok(())
}

/// Changes those of `settings` that have a value, and returns the bucket's description. If none has
/// a value, only reads the description.
async fn read_or_change_settings(
    screen: &Screen,
    connection: Connection,
    bucket: &str,
    settings: &[(&str, Option<String>)],
) -> Result<BucketResponse, CommandError> {
    if settings.iter().any(|(_, value)| value.is_some()) {
        let client = connection.admin().await?;
        return change_settings(screen, &client, bucket, settings).await;
    }
    // Every page of a bucket's listing has its description.
    let client = connection.client().await?;
    let page: KeysResponse = client.json(&format!("/-/buckets/{bucket}?limit=1")).await?;
    Ok(page.bucket)
}

/// Changes those of `settings` that have a value, and returns the bucket's description. Warns about
/// the members that are down, because they still use the old settings.
async fn change_settings(
    screen: &Screen,
    client: &Client,
    bucket: &str,
    settings: &[(&str, Option<String>)],
) -> Result<BucketResponse, CommandError> {
    use MemberStatus::{Dead, Left, Suspect};

    let route = with_query(&format!("/-/buckets/{bucket}"), settings);
    let description = client.change(Method::PATCH, &route).await?;

    let Members { members } = client.json("/-/members").await.unwrap_or_default();
    let down_addresses: Vec<String> = members
        .iter()
        .filter(|member| matches!(member.state, Suspect | Dead | Left))
        .map(|member| printable(&member.address))
        .collect();
    if !down_addresses.is_empty() {
        screen.note(&format!(
            "these nodes are down or cut off, and use the old settings until they are back: {}",
            down_addresses.join(", ")
        ));
    }
    Ok(description)
}

/// Formats a bucket's size and its number of objects, each with its quota. Both texts are empty if
/// the node does not report the usage to this client.
fn describe_usage(bucket: &BucketResponse) -> [String; 2] {
    let Some(usage) = &bucket.usage else {
        return [String::new(), String::new()];
    };
    let size = match usage.max_bytes {
        Some(limit) => format!("{} of {}", bytes(usage.bytes), bytes(limit)),
        None => bytes(usage.bytes),
    };
    let objects = match usage.max_objects {
        Some(limit) => format!("{} of {}", usage.objects, counted(limit, "object")),
        None => counted(usage.objects, "object"),
    };
    [size, objects]
}

/// Describes who may read a bucket, for `bucket ls`. `is_node_locked` says whether the node
/// requires access keys. If it does not, even a bucket that is not public is open to everybody.
fn describe_access(bucket: &BucketResponse, is_node_locked: bool) -> String {
    let listable = if bucket.listable { ", listable" } else { "" };
    if bucket.public {
        format!("public{listable}")
    } else if !bucket.public_prefixes.is_empty() {
        format!(
            "public under {}{listable}",
            bucket.public_prefixes.join(" ")
        )
    } else if bucket.site {
        "site".to_owned()
    } else if is_node_locked {
        "private".to_owned()
    } else {
        "open".to_owned()
    }
}

/// Prints a row for each bucket that the client may see.
async fn list(screen: &Screen, client: &Client) -> Result<(), CommandError> {
    let mut titles: &[&str] = &[
        "NAME",
        "SIZE",
        "OBJECTS",
        "CONSISTENCY",
        "ACCESS",
        "CREATED",
    ];
    let mut pages = Pages::of_buckets();
    while let Some(page) = pages.next(client).await? {
        let is_node_locked = client.is_locked().await?;
        let mut rows = Vec::new();
        for bucket in page.read.buckets {
            let [size, objects] = describe_usage(&bucket);
            let access = describe_access(&bucket, is_node_locked);
            let mode = bucket.consistency.name().to_owned();
            let created = to_the_second(Some(&bucket.created));
            rows.push(vec![bucket.name, size, objects, mode, access, created]);
        }
        let has_rows = !rows.is_empty();
        screen.show(&page.json, &titled_table(titles, rows))?;
        if has_rows {
            // The titles are printed only once.
            titles = &[];
        }
    }
    Ok(())
}

/// Creates a bucket unless it exists, and returns its description.
pub(super) async fn make(
    client: &Client,
    bucket: &str,
    consistency: Option<String>,
) -> Result<BucketResponse, CommandError> {
    let query = [("consistency", consistency)];
    let route = with_query(&format!("/-/buckets/{bucket}"), &query);
    client.change(Method::PUT, &route).await
}

/// Sets whether anyone may read the files under `target`, and whether anyone may list the bucket's
/// public files. `None` leaves a setting unchanged. Returns the bucket's description.
pub(super) async fn configure(
    screen: &Screen,
    client: &Client,
    target: &KeyRef,
    public: Option<bool>,
    listable: Option<bool>,
) -> Result<BucketResponse, CommandError> {
    let settings = [
        ("prefix", Some(target.prefix())),
        ("public", public.map(|value| value.to_string())),
        ("listable", listable.map(|value| value.to_string())),
    ];
    change_settings(screen, client, &target.bucket, &settings).await
}

/// Returns the URLs of a bucket's site, or those of the named preview. They have the scheme and the
/// port of the client's node.
pub(crate) fn links(
    client: &Client,
    bucket: &BucketResponse,
    preview: Option<&str>,
) -> Vec<String> {
    let bucket_url: Uri = bucket.url.parse().unwrap_or_default();
    let default_scheme = if client.node.is_https() {
        "https"
    } else {
        "http"
    };
    let scheme = bucket_url.scheme_str().unwrap_or(default_scheme);

    let mut urls = Vec::new();
    for name in &bucket.site_names {
        // Previews are served under wildcard names, and the site itself under the other names.
        let host = match (name.strip_prefix('*'), preview) {
            (None, None) => name.clone(),
            (Some(suffix), Some(preview)) => format!("{preview}{suffix}"),
            (Some(_), None) | (None, Some(_)) => continue,
        };
        let url = match bucket_url.port_u16() {
            Some(443) => format!("https://{host}/"),
            Some(port) => format!("{scheme}://{host}:{port}/"),
            None => format!("{scheme}://{host}/"),
        };
        urls.push(printable(&url));
    }
    urls
}

/// Deletes all files of a bucket before its removal. Deletes nothing if the bucket could not be
/// removed afterwards.
async fn delete_all_files(
    screen: &Screen,
    client: &Client,
    bucket: &str,
    consent: Consent,
) -> Result<(), CommandError> {
    // The dry run fails if the bucket would have to stay, for example because it has a site.
    let route = format!("/-/buckets/{bucket}");
    client
        .perform(Method::DELETE, &format!("{route}?dry_run=true"))
        .await?;

    let page: KeysResponse = client.json(&format!("{route}?limit=1")).await?;
    if page.bucket.keep_versions != "off" && !page.objects.is_empty() {
        return Err(CommandError::Conflict(format!(
            "nothing was deleted, because {bucket} keeps versions; run `gossip-cdn rm -r \
             {bucket}`, and remove the bucket when they have expired"
        )));
    }

    let root = KeyRef {
        bucket: bucket.to_owned(),
        key: String::new(),
    };
    delete_folder(screen, client, &root, consent).await?;
    Ok(())
}
