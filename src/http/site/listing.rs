//! Renders the HTML directory listing for a folder in a bucket. The links are relative, so they work under any URL at
//! which the bucket is served.

use actix_web::HttpResponse;
use gossip_cdn_schema::blobs::written;
use gossip_cdn_schema::keys::escaped;
use gossip_cdn_server::page::{Page, Size, Text};
use gossip_cdn_service::{Error, Service};
use gossip_cdn_store::{KeyQuery, ListedObject};

use crate::buckets::keys::KeyPath;
use crate::page::ASSETS;

/// Most entries of one page.
const LIMIT: usize = 1000;

/// The page of a folder's list that follows the key `after`.
pub(crate) fn answer(service: &Service, path: &KeyPath, after: &str) -> Result<HttpResponse, Error> {
    let page = service.store.objects(path.owner, &path.bucket, KeyQuery { prefix: &path.key, delimiter: "/", after, limit: LIMIT })?;
    let entry = |key: &str, facts: &str| {
        let name = key.strip_prefix(&path.key).unwrap_or(key);
        format!("<li><a href=\"./{}\">{}</a><span class=\"soft\">{facts}</span></li>\n", escaped(name), Text(name))
    };
    let file = |object: &ListedObject| {
        let time = written(object.stamp, (service.wall)());
        entry(&object.key, &format!("{} · <time datetime=\"{time}\">{time:.10}</time>", Size(object.size)))
    };
    // Some S3 clients mark a folder with an empty object of its name.
    let files = page.objects.iter().filter(|object| object.key != path.key).map(file);
    let entries: String = page.folders.iter().map(|folder| entry(folder, "")).chain(files).collect();
    let list = if entries.is_empty() { "<p class=\"soft\">This folder is empty.</p>".to_owned() } else { format!("<ul>\n{entries}</ul>") };
    let up = if path.key.is_empty() { "" } else { "<a href=\"../\">Parent folder</a> · " };
    let more = page.next.map(|next| format!("<p><a rel=\"next\" href=\"?after={}\">Next page</a></p>", escaped(&next))).unwrap_or_default();
    let title = format!("{}/{}", path.bucket, path.key);
    let body = format!(
        "<h1>{}</h1><p class=\"lead\">{up}<a rel=\"nofollow\" href=\"?zip\">Download as a zip</a></p>\
         <section class=\"card\">{list}</section>{more}",
        Text(&title)
    );
    Ok(Page { title: &title, whose: "", script: None, body: &body, foot: "" }.respond(ASSETS, HttpResponse::Ok()))
}
