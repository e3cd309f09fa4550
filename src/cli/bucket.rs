//! The `bucket` command: lists, creates and removes buckets, and makes them public.

use std::str::FromStr;

use awc::http::Method;
use clap::{Args, Subcommand};
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_schema::keys::{is_folder, path_of};
use serde_json::Value;

use super::client::{Client, with_query};
use super::error::{CommandError, Tally};
use super::list::{PAGE, size_of};
use super::screen::{Screen, entries, printable, table, text_of};
use super::{Connection, Outcome};

/// Arguments of `bucket`.
#[derive(Debug, Args)]
pub struct BucketArgs {
    #[command(subcommand)]
    command: BucketCommand,
}

#[derive(Debug, Subcommand)]
enum BucketCommand {
    /// List all buckets, or the contents of a bucket or folder
    Ls {
        /// Bucket to list, optionally followed by a folder
        #[arg(value_name = "BUCKET[/FOLDER]")]
        folder: Option<KeyRef>,
        /// Also list the files in all subfolders
        #[arg(short, long, requires = "folder")]
        recursive: bool,
        /// Print JSON, one page per line
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        connection: Connection,
    },
    /// Create a private bucket; prints its link
    Make {
        /// Bucket name: 3 to 63 lowercase letters, digits, hyphens and dots
        #[arg(value_parser = name)]
        bucket: String,
        #[command(flatten)]
        connection: Connection,
    },
    /// Remove an empty bucket, or delete a file from a bucket, on all nodes
    Rm {
        /// Bucket, file or folder to remove
        #[arg(value_name = "BUCKET[/KEY]")]
        target: KeyRef,
        /// Delete all files in the bucket or folder
        #[arg(short, long)]
        recursive: bool,
        #[command(flatten)]
        connection: Connection,
    },
    /// Allow anyone to read and list a bucket; prints its link
    Public {
        /// Bucket name
        #[arg(value_parser = name)]
        bucket: String,
        /// Make a bucket private again
        #[arg(long)]
        off: bool,
        #[command(flatten)]
        connection: Connection,
    },
}

/// A bucket, and a key in it that may be empty.
#[derive(Debug, Clone)]
pub(super) struct KeyRef {
    pub(super) bucket: String,
    pub(super) key: String,
}

impl FromStr for KeyRef {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (bucket, key) = text.split_once('/').unwrap_or((text, ""));
        Object::new(bucket, key).validate().map_err(|bad| bad.to_string())?;
        Ok(Self { bucket: bucket.to_owned(), key: key.to_owned() })
    }
}

impl KeyRef {
    /// The beginning of all keys in the folder of this name.
    pub(super) fn prefix(&self) -> String {
        if is_folder(&self.key) { self.key.clone() } else { format!("{}/", self.key) }
    }

    /// The list of that folder.
    pub(super) fn pages(&self, recursive: bool) -> Pages {
        Pages::of(&format!("/-/buckets/{}", self.bucket), self.prefix(), recursive)
    }
}

fn name(text: &str) -> Result<String, String> {
    Object::new(text, "").validate().map(|()| text.to_owned()).map_err(|bad| bad.to_string())
}

/// A list of buckets or keys, page by page.
pub(super) struct Pages {
    path: String,
    prefix: String,
    delimiter: Option<String>,
    /// `None` after the last page.
    after: Option<String>,
}

impl Pages {
    fn of(path: &str, prefix: String, recursive: bool) -> Self {
        Self { path: path.to_owned(), prefix, delimiter: (!recursive).then(|| "/".to_owned()), after: Some(String::new()) }
    }

    pub(super) async fn next(&mut self, client: &Client) -> Result<Option<Value>, CommandError> {
        let Some(after) = self.after.take() else { return Ok(None) };
        let query = [
            ("prefix", Some(self.prefix.clone())),
            ("delimiter", self.delimiter.clone()),
            ("after", Some(after.clone())),
            ("limit", Some(PAGE.to_string())),
        ];
        let page: Value = client.json(&with_query(&self.path, &query)).await?;
        self.after = page["next"].as_str().map(Into::into);
        if self.after == Some(after) {
            return Err(CommandError::Failed(format!("cannot continue the listing: {} returned the same page twice", client.node)));
        }
        Ok(Some(page))
    }
}

pub(crate) async fn run(screen: &Screen, arguments: BucketArgs) -> Outcome {
    match arguments.command {
        BucketCommand::Ls { folder, recursive, json, connection } => {
            let mut pages = folder.map_or_else(|| Pages::of("/-/buckets", String::new(), true), |folder| folder.pages(recursive));
            let client = connection.client();
            while let Some(page) = pages.next(&client).await? {
                screen.raw(&if json { format!("{page}\n") } else { rows(&page) })?;
            }
        }
        BucketCommand::Make { bucket, connection } => screen.line(&text_of(&make(&connection.client(), &bucket).await?, "url"))?,
        BucketCommand::Rm { target, recursive, connection } => remove(&connection.client(), &target, recursive).await?,
        BucketCommand::Public { bucket, off, connection } => {
            let bucket = set_public(&connection.client(), &bucket, !off).await?;
            screen.line(&text_of(&bucket, "url"))?;
            if off && bucket["needs_token"] == false {
                screen.note("this node allows reads without a token, so anyone who can reach it can still read the bucket");
            }
        }
    }
    Ok(Tally::default())
}

fn rows(page: &Value) -> String {
    let buckets = entries(page, "buckets").map(|bucket| {
        let readers = match (bucket["public"] == true, bucket["needs_token"] == true) {
            (true, _) => "public",
            (false, true) => "private",
            (false, false) => "open",
        };
        vec![text_of(bucket, "created"), readers.into(), text_of(bucket, "name")]
    });
    let folders = entries(page, "folders").filter_map(Value::as_str).map(|folder| vec![String::new(), "folder".into(), printable(folder)]);
    let objects = entries(page, "objects").map(|object| vec![text_of(object, "created"), size_of(object), text_of(object, "key")]);
    table(&buckets.chain(folders).chain(objects).collect::<Vec<_>>())
}

/// Makes a bucket unless it is there, and returns its description.
pub(super) async fn make(client: &Client, bucket: &str) -> Result<Value, CommandError> {
    client.change(Method::PUT, &format!("/-/buckets/{bucket}")).await
}

/// Makes a bucket public or private, and returns its description.
pub(super) async fn set_public(client: &Client, bucket: &str, is_public: bool) -> Result<Value, CommandError> {
    client.change(Method::PATCH, &format!("/-/buckets/{bucket}?public={is_public}")).await
}

async fn remove(client: &Client, target: &KeyRef, recursive: bool) -> Result<(), CommandError> {
    let delete = async |path: String| client.success(client.write(Method::DELETE, &path).send()).await.map(drop);
    let (mut pages, mut was_folder) = (target.pages(true), false);
    while recursive && let Some(page) = pages.next(client).await? {
        for key in entries(&page, "objects").filter_map(|object| object["key"].as_str()) {
            delete(path_of(&target.bucket, key)).await?;
            was_folder = true;
        }
    }
    match target.key.as_str() {
        "" => delete(format!("/-/buckets/{}", target.bucket)).await,
        _ if was_folder => Ok(()),
        key => delete(path_of(&target.bucket, key)).await,
    }
}
