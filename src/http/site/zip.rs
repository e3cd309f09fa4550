//! Streams a folder as an uncompressed zip archive.
//!
//! 1. Memory use grows with the number of files, because the central directory at the end of the archive repeats their
//!    names. It does not grow with the size of the files.
//! 2. If a payload cannot be read, the connection closes before the central directory. So no program mistakes a
//!    truncated archive for a complete one.
//! 3. The archive is not a snapshot of the folder. Each file is looked up just before it is sent, and is left out if it
//!    has been deleted. A file never mixes bytes of two versions.

use std::cell::RefCell;
use std::future::ready;
use std::io::{self, Write};
use std::pin::pin;

use actix_web::http::{Method, header};
use actix_web::web::{Bytes, Data};
use actix_web::{HttpRequest, HttpResponse};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use gossip_cdn_schema::keys::{base_name, is_folder};
use gossip_cdn_server::request::client_of;
use gossip_cdn_service::read::Found;
use gossip_cdn_service::{Error, Service};
use gossip_cdn_store::{KeyQuery, ListedObject};
use rawzip::ZipArchiveWriter;
use rawzip::time::UtcDateTime;
use tokio::sync::mpsc;

use crate::auth;
use crate::buckets::keys::KeyPath;
use crate::syntax::disposition::content_disposition;

/// Most files of one archive.
const MAX_FILES: usize = 10_000;
const MEDIA_TYPE: &str = "application/zip";

/// Answers with all files in a folder and below it.
pub(crate) async fn answer(request: &HttpRequest, service: &Data<Service>, folder: &KeyPath) -> Result<HttpResponse, Error> {
    let permit = service.pools.admit_zip(client_of(request))?;
    let query = KeyQuery { prefix: &folder.key, limit: MAX_FILES, ..KeyQuery::default() };
    let page = service.buckets.of(folder.owner).keys(&auth::freshness(request), &folder.bucket, query).await?;
    if page.next.is_some() {
        let detail =
            format!("A zip archive can contain at most {MAX_FILES} files. Download the subfolders separately, or use an S3 client.");
        return Err(Error::Invalid("too-many-files", detail));
    }
    let name = format!("{}.zip", base_name(format!("{}/{}", folder.bucket, folder.key).trim_end_matches('/')));
    let mut answer = HttpResponse::Ok();
    answer
        .content_type(MEDIA_TYPE)
        .insert_header((header::CONTENT_DISPOSITION, content_disposition(MEDIA_TYPE, Some(&name), true)))
        .insert_header((header::CACHE_CONTROL, "no-cache"));
    if request.method() == Method::HEAD {
        return Ok(answer.streaming(stream::empty::<io::Result<Bytes>>()));
    }
    let (client, mut chunks) = mpsc::channel(1);
    let archive = Archive { service: service.clone(), folder: folder.clone(), unsent: RefCell::default(), client };
    let writing = stream::once(Box::pin(async move {
        let _permit = permit;
        archive.write_files(&page.objects).await.err().map(Err)
    }));
    // The body itself runs the writer, so the writer ends when the client leaves.
    Ok(answer.streaming(stream::select(stream::poll_fn(move |waking| chunks.poll_recv(waking)).map(Ok), writing.filter_map(ready))))
}

/// An archive on its way to a client.
struct Archive {
    service: Data<Service>,
    folder: KeyPath,
    /// What the library has written since the last chunk of a payload.
    unsent: RefCell<Vec<u8>>,
    client: mpsc::Sender<Bytes>,
}

impl Archive {
    async fn write_files(&self, objects: &[ListedObject]) -> io::Result<()> {
        let mut zip = ZipArchiveWriter::new(self);
        for object in objects.iter().filter(|object| !is_folder(&object.key)) {
            self.write_file(&mut zip, &object.key).await?;
        }
        zip.finish().map_err(io::Error::other)?;
        self.send().await
    }

    async fn write_file(&self, zip: &mut ZipArchiveWriter<&Self>, key: &str) -> io::Result<()> {
        let failed = |error: Error| io::Error::other(error.describe().2);
        let blob = self.folder.with_key(key.to_owned()).id();
        let Some((Found { version, payload, .. }, opened)) = self.service.read_live(blob).await.map_err(failed)? else { return Ok(()) };
        // On Windows these characters would lead out of the folder.
        let name = key.strip_prefix(&self.folder.key).unwrap_or(key).replace(['\\', ':'], "_");
        let modified = UtcDateTime::from_unix((version.stamp.wall().min((self.service.wall)()).0 / 1000).cast_signed());
        let (entry, config) = zip.new_file(name).last_modified(modified).unix_permissions(0o100_644).start().map_err(io::Error::other)?;
        let (mut file, mut chunks) = (config.wrap(entry), pin!(opened.stream(0..payload.size)));
        while let Some(chunk) = chunks.try_next().await? {
            file.write_all(&chunk)?;
            self.service.blobs.counts.downloaded_bytes.inc_by(chunk.len() as u64);
            self.send().await?;
        }
        file.finish().and_then(|(entry, sums)| entry.finish(sums)).map_err(io::Error::other)?;
        self.send().await
    }

    async fn send(&self) -> io::Result<()> {
        self.client.send(self.unsent.take().into()).await.map_err(io::Error::other)
    }
}

impl Write for &Archive {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.unsent.borrow_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
