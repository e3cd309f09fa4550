//! The `bucket` command: lists, creates and removes buckets, and changes their settings.

mod versions;

use std::fmt;
use std::marker::PhantomData;
use std::str::FromStr;

use awc::http::{Method, Uri};
use clap::{Args, Subcommand};
use gossip_cdn_model::object::Object;
use gossip_cdn_schema::buckets::{
    BucketResponse, BucketUsageResponse, BucketsResponse, KeysResponse,
};
use gossip_cdn_schema::keys::{escaped, is_folder};
use gossip_cdn_schema::members::{MemberResponse, MemberStatus, Members};
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::size::Size;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::client::{Client, with_query};
use super::credentials::Staleness;
use super::error::{CommandError, Tally};
use super::files::deletion::Consent;
use super::files::{PAGE, remove};
use super::screen::{Screen, Verbatim, bytes, printable, table};
use super::{Connection, Outcome, webhooks};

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
        /// Do not ask before deleting the files. The command asks only if standard input is a
        /// terminal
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
    /// Keep earlier versions of a bucket's files, limit its locks, allow public uploads, or turn
    /// compression off; prints these settings
    Set(versions::SetArgs),
    /// Put a folder back to an earlier time, in a bucket that keeps versions
    ///
    /// Files get their earlier content as a new version, and files that did not exist then are
    /// deleted. All later versions stay, so a restore can be undone by another one.
    Restore(versions::RestoreArgs),
    /// Name the receivers of bucket events, and show their queues
    #[command(
        subcommand,
        after_help = "Example: gossip-cdn bucket webhook set thumbnails https://app.example.org/events"
    )]
    Webhook(webhooks::WebhookCommand),
    /// Limit how much a bucket may hold; prints its usage and its quota
    Quota {
        /// Bucket name
        #[arg(value_parser = name)]
        bucket: String,
        /// Maximum total size, such as 10GiB, or "none" to remove the limit
        #[arg(long, value_name = "SIZE", value_parser = |text: &str| limit(text, text.parse().map(|Size(bytes)| bytes)))]
        bytes: Option<String>,
        /// Maximum number of objects, or "none" to remove the limit
        #[arg(long, value_name = "N", value_parser = |text: &str| limit(text, text.parse::<u64>()))]
        objects: Option<String>,
        #[command(flatten)]
        connection: Connection,
    },
}

/// A bucket, and a key in it that may be empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct KeyRef {
    pub(super) bucket: String,
    pub(super) key: String,
}

impl FromStr for KeyRef {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (bucket, key) = text.split_once('/').unwrap_or((text, ""));
        Object::new(bucket, key)
            .validate()
            .map_err(|bad| bad.to_string())?;
        Ok(Self {
            bucket: bucket.to_owned(),
            key: key.to_owned(),
        })
    }
}

impl fmt::Display for KeyRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.bucket, self.key)
    }
}

impl KeyRef {
    /// The beginning of all keys in the folder of this name.
    pub(super) fn prefix(&self) -> String {
        if is_folder(&self.key) {
            self.key.clone()
        } else {
            format!("{}/", self.key)
        }
    }

    /// The list of that folder.
    pub(super) fn pages(&self, recursive: bool) -> Pages<KeysResponse> {
        Pages::of(
            &format!("/-/buckets/{}", self.bucket),
            self.prefix(),
            recursive,
        )
    }

    /// A list with only the file of this name.
    pub(super) async fn file(&self, client: &Client) -> Result<KeysResponse, CommandError> {
        let query = [
            ("prefix", Some(self.key.clone())),
            ("limit", Some("1".into())),
        ];
        let page: KeysResponse = client
            .json(&with_query(&format!("/-/buckets/{}", self.bucket), &query))
            .await?;
        if page
            .objects
            .first()
            .is_some_and(|first| first.key == self.key)
        {
            return Ok(KeysResponse { next: None, ..page });
        }
        Err(self.explain_absence(client).await)
    }

    /// Whether a folder has this name, and no file. False if the client may not list it.
    pub(super) async fn is_only_folder(&self, client: &Client) -> bool {
        self.has_files(client).await
            && matches!(
                self.file(client).await,
                Err(CommandError::NotFound(_) | CommandError::Usage(_) | CommandError::Denied(_))
            )
    }

    /// Fails if both a file and a folder have this name. A repeated command would take the file
    /// after the folder.
    pub(super) async fn refuse_ambiguity(&self, client: &Client) -> Result<(), CommandError> {
        if self.key != self.prefix()
            && self.file(client).await.is_ok()
            && self.has_files(client).await
        {
            let advice = "add a slash for the folder, or leave out -r for the file";
            return Err(CommandError::Usage(printable(&format!(
                "{self} is both a file and a folder; {advice}"
            ))));
        }
        Ok(())
    }

    async fn has_files(&self, client: &Client) -> bool {
        matches!(self.pages(true).next(client).await, Ok(Some(page)) if !page.read.objects.is_empty())
    }

    /// The error for a name that no file has.
    pub(super) async fn explain_absence(&self, client: &Client) -> CommandError {
        match self.pages(true).next(client).await {
            Ok(Some(page)) if self.key.is_empty() || !page.read.objects.is_empty() => {
                CommandError::Usage(printable(&format!("{self} is a folder; add -r")))
            }
            Err(error @ CommandError::NotFound(_)) => error,
            Ok(_) | Err(_) => {
                CommandError::NotFound(printable(&format!("there is no file or folder {self}")))
            }
        }
    }
}

pub(super) fn name(text: &str) -> Result<String, String> {
    Object::new(text, "")
        .validate()
        .map(|()| text.to_owned())
        .map_err(|bad| bad.to_string())
}

/// A quota as the node expects it: a number or `none`.
fn limit(text: &str, number: Result<u64, impl ToString>) -> Result<String, String> {
    if text == "none" {
        Ok(text.to_owned())
    } else {
        number
            .map(|number| number.to_string())
            .map_err(|why| why.to_string())
    }
}

/// A page of a list of buckets or keys.
pub(super) trait Page: DeserializeOwned {
    /// The cursor of the next page.
    fn next(&self) -> Option<String>;
}

impl Page for BucketsResponse {
    fn next(&self) -> Option<String> {
        self.next.clone()
    }
}

impl Page for KeysResponse {
    fn next(&self) -> Option<String> {
        self.next.clone()
    }
}

/// A list of buckets or keys, page by page.
pub(super) struct Pages<P> {
    path: String,
    prefix: String,
    delimiter: Option<String>,
    /// `None` after the last page.
    after: Option<String>,
    page: PhantomData<P>,
}

impl<P: Page> Pages<P> {
    fn of(path: &str, prefix: String, recursive: bool) -> Self {
        Self {
            path: path.to_owned(),
            prefix,
            delimiter: (!recursive).then(|| "/".to_owned()),
            after: Some(String::new()),
            page: PhantomData,
        }
    }

    pub(super) async fn next(
        &mut self,
        client: &Client,
    ) -> Result<Option<Verbatim<P>>, CommandError> {
        let Some(after) = self.after.take() else {
            return Ok(None);
        };
        let query = [
            ("prefix", Some(self.prefix.clone())),
            ("delimiter", self.delimiter.clone()),
            ("after", Some(after.clone())),
            ("limit", Some(PAGE.to_string())),
        ];
        let page: Verbatim<P> = client.json(&with_query(&self.path, &query)).await?;
        self.after = page.read.next();
        if self.after == Some(after) {
            return Err(CommandError::Failed(format!(
                "cannot continue the listing: {} returned the same page twice",
                client.node
            )));
        }
        Ok(Some(page))
    }
}

pub(crate) async fn run(screen: &Screen, arguments: BucketArgs) -> Outcome {
    match arguments.command {
        BucketCommand::Ls {
            staleness,
            connection,
        } => list(screen, &connection.client().await?.reading(staleness.stale)).await?,
        BucketCommand::Webhook(command) => return webhooks::run(screen, command).await,
        BucketCommand::Create {
            bucket: name,
            consistency,
            connection,
        } => {
            let bucket = make(&connection.client().await?, &name, consistency.clone()).await?;
            if let Some(wanted) = consistency.filter(|wanted| bucket.consistency.name() != wanted) {
                let mode = bucket.consistency.name();
                return Err(CommandError::Conflict(format!(
                    "the bucket is {mode}; `gossip-cdn bucket consistency {name} {wanted}` \
                     changes that"
                )));
            }
            screen.show(&json!(bucket), &printable(&bucket.url))?;
        }
        BucketCommand::Rm {
            bucket,
            recursive,
            dry_run,
            yes,
            connection,
        } => {
            remove(
                screen,
                &connection.client().await?,
                bucket,
                recursive,
                Consent::of_flags(dry_run, yes),
            )
            .await?
        }
        BucketCommand::Public {
            target,
            list,
            connection,
        } => {
            let bucket = configure(
                screen,
                &connection.admin().await?,
                &target,
                Some(true),
                list.then_some(true),
            )
            .await?;
            screen.show(
                &json!(bucket),
                &(printable(&bucket.url) + &escaped(&target.prefix())),
            )?;
        }
        BucketCommand::Private {
            target,
            list,
            connection,
        } => {
            if list && !target.key.is_empty() {
                return Err(CommandError::Usage(
                    "--list applies to a whole bucket: leave out the prefix".into(),
                ));
            }
            let client = connection.admin().await?;
            configure(
                screen,
                &client,
                &target,
                (!list).then_some(false),
                list.then_some(false),
            )
            .await?;
            if !client.is_locked().await? {
                screen.note(
                    "this node is open, so anyone who can reach it can still read and list the \
                     bucket",
                );
            }
        }
        BucketCommand::Consistency {
            bucket,
            mode,
            connection,
        } => {
            let bucket =
                show_or_change(screen, connection, &bucket, &[("consistency", mode)]).await?;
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
            let bucket = show_or_change(
                screen,
                connection,
                &bucket,
                &[("max_bytes", bytes), ("max_objects", objects)],
            )
            .await?;
            screen.show(&json!(bucket), &usage(&bucket).join(", "))?;
        }
    }
    Ok(Tally::default())
}

/// Changes the settings that have a value, if there are any. Returns the bucket's description.
async fn show_or_change(
    screen: &Screen,
    connection: Connection,
    bucket: &str,
    settings: &[(&str, Option<String>)],
) -> Result<BucketResponse, CommandError> {
    if settings.iter().any(|(_, value)| value.is_some()) {
        return change(screen, &connection.admin().await?, bucket, settings).await;
    }
    Ok(connection
        .client()
        .await?
        .json::<KeysResponse>(&format!("/-/buckets/{bucket}?limit=1"))
        .await?
        .bucket)
}

/// Changes settings, and names the members that do not know of that yet. Returns the bucket's
/// description.
async fn change(
    screen: &Screen,
    client: &Client,
    bucket: &str,
    settings: &[(&str, Option<String>)],
) -> Result<BucketResponse, CommandError> {
    let changed = client
        .change(
            Method::PATCH,
            &with_query(&format!("/-/buckets/{bucket}"), settings),
        )
        .await?;
    let known: Members = client.json("/-/members").await.unwrap_or_default();
    let is_down = |member: &&MemberResponse| {
        matches!(
            member.state,
            MemberStatus::Suspect | MemberStatus::Dead | MemberStatus::Left
        )
    };
    let down = Vec::from_iter(
        known
            .members
            .iter()
            .filter(is_down)
            .map(|member| printable(&member.address)),
    );
    if !down.is_empty() {
        screen.note(&format!(
            "these nodes are down or cut off, and use the old settings until they are back: {}",
            down.join(", ")
        ));
    }
    Ok(changed)
}

/// The size of a bucket and its number of objects, each with its quota. Both are empty if the node
/// does not show them.
fn usage(bucket: &BucketResponse) -> [String; 2] {
    let Some(BucketUsageResponse {
        objects,
        bytes: size,
        max_objects,
        max_bytes,
        ..
    }) = bucket.usage
    else {
        return Default::default();
    };
    [
        max_bytes.map_or_else(
            || bytes(size),
            |most| format!("{} of {}", bytes(size), bytes(most)),
        ),
        max_objects.map_or_else(
            || counted(objects, "object"),
            |most| format!("{objects} of {}", counted(most, "object")),
        ),
    ]
}

/// Who may read a bucket, in words.
fn readers(bucket: &BucketResponse, is_locked: bool) -> String {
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
    } else {
        if is_locked { "private" } else { "open" }.to_owned()
    }
}

async fn list(screen: &Screen, client: &Client) -> Result<(), CommandError> {
    let mut pages = Pages::<BucketsResponse>::of("/-/buckets", String::new(), true);
    while let Some(page) = pages.next(client).await? {
        let is_locked = client.is_locked().await?;
        let row = |bucket: BucketResponse| {
            let [size, objects] = usage(&bucket);
            let readers = readers(&bucket, is_locked);
            vec![
                bucket.created,
                size,
                objects,
                bucket.consistency.name().to_owned(),
                readers,
                bucket.name,
            ]
        };
        screen.show(
            &page.json,
            &table(&Vec::from_iter(page.read.buckets.into_iter().map(row))),
        )?;
    }
    Ok(())
}

/// All buckets that the client may see.
pub(super) async fn all(client: &Client) -> Result<Vec<BucketResponse>, CommandError> {
    let mut pages = Pages::<BucketsResponse>::of("/-/buckets", String::new(), true);
    let mut buckets = Vec::new();
    while let Some(page) = pages.next(client).await? {
        buckets.extend(page.read.buckets);
    }
    Ok(buckets)
}

/// Makes a bucket unless it is there, and returns its description.
pub(super) async fn make(
    client: &Client,
    bucket: &str,
    consistency: Option<String>,
) -> Result<BucketResponse, CommandError> {
    client
        .change(
            Method::PUT,
            &with_query(
                &format!("/-/buckets/{bucket}"),
                &[("consistency", consistency)],
            ),
        )
        .await
}

/// Changes who may read under the prefix `target.key`, and who may list the bucket. Returns the
/// bucket's description.
pub(super) async fn configure(
    screen: &Screen,
    client: &Client,
    target: &KeyRef,
    public: Option<bool>,
    listable: Option<bool>,
) -> Result<BucketResponse, CommandError> {
    let [public, listable] = [public, listable].map(|value| value.map(|value| value.to_string()));
    let query = [
        ("prefix", Some(target.prefix())),
        ("public", public),
        ("listable", listable),
    ];
    change(screen, client, &target.bucket, &query).await
}

/// The addresses of a bucket's site or of a preview, with the scheme and the port of the client's
/// node.
pub(crate) fn links(
    client: &Client,
    bucket: &BucketResponse,
    preview: Option<&str>,
) -> Vec<String> {
    let node: Uri = bucket.url.parse().unwrap_or_default();
    let scheme = node.scheme_str().unwrap_or(if client.node.is_https() {
        "https"
    } else {
        "http"
    });
    let port = node.port_u16();
    let names =
        bucket
            .site_names
            .iter()
            .filter_map(|name| match (name.strip_prefix('*'), preview) {
                (None, None) => Some(name.to_owned()),
                (Some(parent), Some(preview)) => Some(format!("{preview}{parent}")),
                (Some(_), None) | (None, Some(_)) => None,
            });
    let (scheme, port) = if port == Some(443) {
        ("https", None)
    } else {
        (scheme, port)
    };
    names
        .map(|name| {
            printable(&format!(
                "{scheme}://{name}{}/",
                port.map(|port| format!(":{port}")).unwrap_or_default()
            ))
        })
        .collect()
}

async fn remove(
    screen: &Screen,
    client: &Client,
    bucket: String,
    recursive: bool,
    consent: Consent,
) -> Result<(), CommandError> {
    let path = format!("/-/buckets/{bucket}");
    if recursive {
        // No file is deleted if the bucket would have to stay, for example because it has a site.
        client
            .perform(Method::DELETE, &format!("{path}?dry_run=true"))
            .await?;
        let page: KeysResponse = client.json(&format!("{path}?limit=1")).await?;
        if page.bucket.keep_versions != "off" && !page.objects.is_empty() {
            return Err(CommandError::Conflict(format!(
                "nothing was deleted, because {bucket} keeps versions; run `gossip-cdn rm -r \
                 {bucket}`, and remove the bucket when they have expired"
            )));
        }
        remove::folder(
            screen,
            client,
            &KeyRef {
                bucket,
                key: String::new(),
            },
            consent,
        )
        .await?;
    }
    if consent == Consent::DryRun {
        Ok(())
    } else {
        client.perform(Method::DELETE, &path).await.map(drop)
    }
}
