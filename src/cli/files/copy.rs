//! The commands `cp` and `mv`. Between buckets they use S3's CopyObject, so no bytes pass through
//! the client.
//!
//! 1. A file is replaced only with `--force`. One with the same content counts as the copy, so that
//!    a command that was interrupted can be repeated.
//! 2. A move deletes a file only after its copy was acknowledged, and only if its content has not
//!    changed since. An equal file counts as its copy only if that is newer. Otherwise `mv a b` and
//!    `mv b a` could delete both.
//! 3. No copy lands among the files that are being copied.
//! 4. A copy keeps the ACL `private`. Only a move within a bucket also keeps `public-read`.
//! 5. A folder goes into another folder under its own name, as a file does. Only `--merge` mixes
//!    the files of two.

use awc::http::{Method, StatusCode, header};
use awc::{ClientRequest, ClientResponse};
use clap::Args;
use futures_util::{StreamExt as _, stream};
use gossip_cdn_model::BlobId;
use gossip_cdn_schema::blobs::Versions;
use gossip_cdn_schema::buckets::KeysResponse;
use gossip_cdn_schema::headers::OWN_ACL;
use gossip_cdn_schema::keys::{base_name, is_folder, path_of};
use serde_json::json;

use super::{AT_ONCE, Amount, Operand, announce, resolve_here};
use crate::address::BlobName;
use crate::bucket::KeyRef;
use crate::client::{Client, collect};
use crate::error::{CommandError, Tally};
use crate::remote::{self, S3Error, escaped_path, parse_xml, text_of, with_retries};
use crate::screen::{Screen, printable};
use crate::{Connection, Outcome};

/// Arguments of `cp` and `mv`.
#[derive(Debug, Args)]
pub struct CopyArgs {
    /// BUCKET/PATH of a file or folder, or the id or link of a file
    source: Operand,
    /// The new BUCKET/PATH. A file or folder keeps its name if this is a bucket or a folder, or
    /// ends in /
    destination: KeyRef,
    /// Take all files in a folder; they keep their paths below it
    #[arg(short, long)]
    recursive: bool,
    /// With -r: put the folder's files directly into the destination, even if that exists. An
    /// interrupted command needs it to resume only if it gave the folder a new name
    #[arg(short = 'T', long, requires = "recursive")]
    merge: bool,
    /// Replace files that have other content
    #[arg(short, long)]
    force: bool,
    /// Only list the files and where they would go
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connection: Connection,
}

/// What becomes of the files that were copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Originals {
    Keep,
    Delete,
}

enum Source {
    Blob(BlobId),
    Object(KeyRef),
}

/// One file, and where it goes.
struct Step {
    source: Source,
    etag: String,
    size: u64,
    /// When the source was written, in RFC 3339; empty for a blob, which no move can have as its
    /// destination.
    created: String,
    to: KeyRef,
}

struct Copier<'a> {
    screen: &'a Screen,
    client: Client,
    originals: Originals,
    force: bool,
    dry_run: bool,
}

pub(crate) async fn run(screen: &Screen, arguments: CopyArgs, originals: Originals) -> Outcome {
    let CopyArgs {
        source,
        destination,
        recursive,
        merge,
        force,
        dry_run,
        connection,
    } = arguments;
    let copier = Copier {
        screen,
        client: connection.client().await?,
        originals,
        force,
        dry_run,
    };
    let destination = look_up(&copier.client, destination, recursive && force && !merge).await?;
    let steps = match &source {
        Operand::Blob(name) => plan_blob(&copier.client, name, &destination).await?,
        Operand::Path(path) if recursive => {
            let target = if merge {
                destination.clone()
            } else {
                place_folder(&destination, path)
            };
            let steps = plan_folder(&copier.client, path, &target).await?;
            if steps.is_empty() && !path.key.is_empty() {
                plan_file(&copier.client, path, &destination).await?
            } else {
                // The first copy makes a new destination a folder, so the same command would then
                // go inside it.
                let is_new = !merge && !is_folder(&destination.key);
                let advice = if is_new {
                    "; if this is interrupted, run it again with --merge"
                } else {
                    ""
                };
                screen.note(&printable(&format!(
                    "the files go to {}/{}{advice}",
                    target.bucket,
                    target.prefix()
                )));
                steps
            }
        }
        Operand::Path(path) => plan_file(&copier.client, path, &destination).await?,
    };
    let mut results = stream::iter(&steps)
        .map(|step| copier.perform(step))
        .buffer_unordered(AT_ONCE);
    let mut tally = Tally::default();
    let mut done = Amount::default();
    let mut end = Ok(());
    while end.is_ok()
        && let Some(result) = results.next().await
    {
        end = tally.go_on(screen, result.map(|size| done.add(size)));
    }
    let [planned, past] = if originals == Originals::Keep {
        ["would copy", "copied"]
    } else {
        ["would move", "moved"]
    };
    screen.note(&format!("{} {done}", if dry_run { planned } else { past }));
    end.map(|()| tally)
}

/// Adds the slash to a destination that is a folder already. Fails if its bucket does not exist, or
/// if the command `must_know` whether it is a folder, and may not list it.
async fn look_up(
    client: &Client,
    destination: KeyRef,
    must_know: bool,
) -> Result<KeyRef, CommandError> {
    match destination.pages(true).next(client).await {
        Ok(Some(page)) if !page.read.objects.is_empty() => Ok(KeyRef {
            key: destination.prefix(),
            ..destination
        }),
        Err(CommandError::Denied(_)) if must_know && !is_folder(&destination.key) => {
            Err(CommandError::Usage(printable(&format!(
                "this key cannot see whether {destination} is a folder whose files --force would \
                 replace; add a slash to go inside it, or --merge"
            ))))
        }
        Ok(_) | Err(CommandError::Denied(_)) => Ok(destination),
        Err(error) => Err(error.about(&destination.bucket)),
    }
}

/// Where a single file of that name goes.
fn place(destination: &KeyRef, name: &str) -> Result<KeyRef, CommandError> {
    let key = if is_folder(&destination.key) {
        format!("{}{name}", destination.key)
    } else {
        destination.key.clone()
    };
    if is_folder(&key) {
        return Err(CommandError::Usage(
            "this file has no name, so add one to the destination".into(),
        ));
    }
    Ok(KeyRef {
        bucket: destination.bucket.clone(),
        key,
    })
}

/// The folder that gets the files of `source`. A whole bucket keeps its keys if it goes to another
/// bucket.
fn place_folder(destination: &KeyRef, source: &KeyRef) -> KeyRef {
    let are_buckets = source.key.is_empty() && destination.key.is_empty();
    if are_buckets || !is_folder(&destination.key) {
        return destination.clone();
    }
    let path = source.to_string();
    let name = base_name(path.trim_end_matches('/'));
    KeyRef {
        bucket: destination.bucket.clone(),
        key: format!("{}{name}/", destination.key),
    }
}

/// The steps for the files of a list. `to` says where each key goes.
fn steps_of(
    KeysResponse {
        bucket, objects, ..
    }: KeysResponse,
    to: impl Fn(&str) -> KeyRef,
) -> impl Iterator<Item = Step> {
    objects.into_iter().map(move |object| {
        let to = to(&object.key);
        let path = KeyRef {
            bucket: bucket.name.clone(),
            key: object.key,
        };
        Step {
            source: Source::Object(path),
            etag: object.etag,
            size: object.size,
            created: object.created,
            to,
        }
    })
}

async fn plan_file(
    client: &Client,
    file: &KeyRef,
    destination: &KeyRef,
) -> Result<Vec<Step>, CommandError> {
    if is_folder(&file.key) {
        return Err(file.explain_absence(client).await);
    }
    let to = place(destination, base_name(&file.key))?;
    if to == *file {
        return Err(CommandError::Usage(
            "the source and the destination are the same file".into(),
        ));
    }
    Ok(steps_of(file.file(client).await?, |_| to.clone()).collect())
}

async fn plan_folder(
    client: &Client,
    folder: &KeyRef,
    destination: &KeyRef,
) -> Result<Vec<Step>, CommandError> {
    folder.refuse_ambiguity(client).await?;
    let mut pages = folder.pages(true);
    let prefix = folder.prefix();
    let mut steps = Vec::new();
    let to = |key: &str| KeyRef {
        bucket: destination.bucket.clone(),
        key: destination.prefix() + key.strip_prefix(&prefix).unwrap_or(key),
    };
    while let Some(page) = pages.next(client).await? {
        steps.extend(steps_of(page.read, to));
    }
    if let Some(step) = steps
        .iter()
        .find(|step| step.to.bucket == folder.bucket && step.to.key.starts_with(&prefix))
    {
        return Err(CommandError::Usage(printable(&format!(
            "{} would be inside {folder} again; choose another destination",
            step.to
        ))));
    }
    Ok(steps)
}

async fn plan_blob(
    client: &Client,
    name: &BlobName,
    destination: &KeyRef,
) -> Result<Vec<Step>, CommandError> {
    let blob = resolve_here(client, name).await?;
    let Versions {
        winner, versions, ..
    } = client.json(&format!("/blobs/{}/versions", blob.id)).await?;
    let version = versions
        .into_iter()
        .find(|version| version.version == winner && version.size.is_some());
    let version =
        version.ok_or_else(|| CommandError::NotFound(format!("{} is deleted", blob.id)))?;
    let not_current = || {
        CommandError::Usage(
            "this is not the current version of one of your files; use `get` and `put`".into(),
        )
    };
    if blob.version.is_some() {
        return Err(not_current());
    }
    if let Some((bucket, key)) = version.bucket.zip(version.key) {
        let file = KeyRef { bucket, key };
        let is_current = file
            .file(client)
            .await?
            .objects
            .iter()
            .any(|object| object.id == blob.id.to_string());
        return if is_current {
            plan_file(client, &file, destination).await
        } else {
            Err(not_current())
        };
    }
    let head = client
        .perform(Method::HEAD, &format!("/blobs/{}", blob.id))
        .await?;
    let etag = remote::header(&head, "etag").unwrap_or_default().to_owned();
    let to = place(destination, &version.file_name.unwrap_or_default())?;
    Ok(vec![Step {
        source: Source::Blob(blob.id),
        etag,
        size: version.size.unwrap_or_default(),
        created: String::new(),
        to,
    }])
}

impl Copier<'_> {
    /// Copies or moves one file, and returns its size.
    async fn perform(&self, step: &Step) -> Result<u64, CommandError> {
        let (from, route) = match &step.source {
            Source::Blob(id) => (id.to_string(), format!("/blobs/{id}")),
            Source::Object(path) => (path.to_string(), path_of(&path.bucket, &path.key)),
        };
        self.copy(step)
            .await
            .map_err(|error| error.about(&printable(&from)))?;
        if !self.dry_run && self.originals == Originals::Delete {
            let delete = || {
                self.client
                    .write(Method::DELETE, &route)
                    .insert_header((header::IF_MATCH, step.etag.as_str()))
                    .send()
            };
            self.client.persist(delete).await.map_err(|error| {
                error.about(&printable(&format!("{from} was copied, but not deleted")))
            })?;
        }
        let text = if self.dry_run {
            printable(&format!("{from} -> {}", step.to))
        } else {
            String::new()
        };
        announce(
            self.screen,
            &json!({ "from": from, "to": step.to.to_string(), "size": step.size }),
            &text,
        )
        .map(|()| step.size)
    }

    async fn copy(&self, step: &Step) -> Result<(), CommandError> {
        // Some S3 clients mark a folder with an empty object of its name. A bucket needs no such
        // marker.
        if step.to.key.is_empty() {
            return if step.size == 0 {
                Ok(())
            } else {
                Err(CommandError::Usage("this file would have no name".into()))
            };
        }
        if self.dry_run {
            return self.is_copied(step).await.map(drop);
        } else if self.force && self.originals == Originals::Delete {
            // This fails for the source of an opposite move.
            self.is_copied(step).await?;
        }
        match self.write(step).await {
            Err(CommandError::Conflict(_)) if !self.force && self.is_copied(step).await? => Ok(()),
            result => result,
        }
    }

    /// Whether the destination has the copy already. Fails if another file is in the way.
    async fn is_copied(
        &self,
        Step {
            etag,
            size,
            created,
            to,
            ..
        }: &Step,
    ) -> Result<bool, CommandError> {
        let page = match to.file(&self.client).await {
            Err(CommandError::NotFound(_) | CommandError::Usage(_) | CommandError::Denied(_)) => {
                return Ok(false);
            }
            page => page?,
        };
        let why = match page
            .objects
            .iter()
            .find(|there| there.etag == *etag && there.size == *size)
        {
            Some(equal) if self.originals == Originals::Keep || equal.created > *created => {
                return Ok(true);
            }
            Some(_) => {
                "is an older file with the same content; keep it, and remove the source with \
                 `gossip-cdn rm`"
            }
            None if self.force => return Ok(false),
            None => "exists already; --force replaces it",
        };
        Err(CommandError::Conflict(printable(&format!("{to} {why}"))))
    }

    async fn write(
        &self,
        Step {
            source,
            etag,
            size,
            to,
            ..
        }: &Step,
    ) -> Result<(), CommandError> {
        let client = &self.client;
        let condition = (!self.force).then_some(("if-none-match", "*"));
        match source {
            Source::Object(path) => {
                let acl = self.acl_to_keep(path, to).await?.map(|acl| (OWN_ACL, acl));
                let source = escaped_path(&path.to_string());
                let headers = [
                    ("x-amz-copy-source", source.as_str()),
                    ("x-amz-copy-source-if-match", etag.as_str()),
                ];
                let request = || {
                    headers
                        .into_iter()
                        .chain(acl)
                        .chain(condition)
                        .fold(self.s3(Method::PUT, to, ""), ClientRequest::insert_header)
                };
                confirm_copy(
                    with_retries(async || {
                        remote::success("the node", *size, request().send_body("")).await
                    })
                    .await
                    .map_err(of_s3)?,
                )
                .await
            }
            Source::Blob(id) => {
                let download = client
                    .read(&format!("/blobs/{id}"))
                    .insert_header((header::IF_MATCH, etag.as_str()));
                let download = client.success(download.send()).await?;
                let headers = ["content-type", "repr-digest"]
                    .into_iter()
                    .filter_map(|name| Some((name, remote::header(&download, name)?)));
                let request = headers.chain(condition).fold(
                    client.write(Method::PUT, &path_of(&to.bucket, &to.key)),
                    ClientRequest::insert_header,
                );
                let response = request
                    .send_stream(download)
                    .await
                    .map_err(|error| CommandError::of_send(&client.node, &error))?;
                if response.status().is_success() {
                    Ok(())
                } else {
                    Err(client.refusal(response).await)
                }
            }
        }
    }

    async fn acl_to_keep(
        &self,
        from: &KeyRef,
        to: &KeyRef,
    ) -> Result<Option<&'static str>, CommandError> {
        let response = with_retries(async || {
            remote::success("the node", 0, self.s3(Method::GET, from, "?acl").send()).await
        })
        .await
        .map_err(of_s3)?;
        let acl = match remote::header(&response, OWN_ACL) {
            Some("private") => Some("private"),
            Some("public-read")
                if self.originals == Originals::Delete && from.bucket == to.bucket =>
            {
                Some("public-read")
            }
            Some("public-read" | "none") => None,
            _ => {
                return Err(CommandError::Failed(format!(
                    "the response lacks {OWN_ACL}; upgrade the node, or check its proxy"
                )));
            }
        };
        // The connection is reused only if the body was read.
        collect(response).await.map(|_| acl)
    }

    fn s3(&self, method: Method, file: &KeyRef, query: &str) -> ClientRequest {
        // This header is one of those by which a node knows an S3 client.
        self.client
            .write(
                method,
                &format!("/{}{query}", escaped_path(&file.to_string())),
            )
            .insert_header(("x-amz-user-agent", "cp"))
    }
}

/// A long copy may fail after its status was sent, so only the body confirms it.
async fn confirm_copy(response: ClientResponse) -> Result<(), CommandError> {
    let body = collect(response).await?;
    let document = parse_xml(&body)?;
    let root = document.root_element();
    if root.has_tag_name("CopyObjectResult") {
        return Ok(());
    }
    Err(CommandError::Failed(printable(
        text_of(root, "Message").unwrap_or("the node has not confirmed the copy"),
    )))
}

fn of_s3(S3Error { status, text }: S3Error) -> CommandError {
    match status {
        None => CommandError::Unreachable(text),
        Some(StatusCode::GATEWAY_TIMEOUT) => CommandError::Undecided(text),
        Some(status) => CommandError::of_status(status, text),
    }
}
