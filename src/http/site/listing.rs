//! Renders the HTML directory listing for a folder in a bucket. The links are relative, so they work under any URL at
//! which the bucket is served.

use actix_web::{HttpRequest, HttpResponse};
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_schema::blobs::written;
use gossip_cdn_schema::keys::escaped;
use gossip_cdn_server::page::{Page, Size, Text};
use gossip_cdn_service::auth::Resource;
use gossip_cdn_service::{Error, Service};
use gossip_cdn_store::{KeyQuery, ListedObject};

use crate::auth;
use crate::buckets::keys::KeyPath;
use crate::page::ASSETS;

/// Most entries of one page.
const LIMIT: usize = 1000;

/// The page of a folder's list that follows the key `after`.
pub(crate) async fn answer(request: &HttpRequest, service: &Service, path: &KeyPath, after: &str) -> Result<HttpResponse, Error> {
    let query = KeyQuery { prefix: &path.key, delimiter: "/", after, limit: LIMIT };
    let page = service.buckets.of(path.owner).keys(&auth::freshness(request), &path.bucket, query).await?;
    // The links on the page must carry the token of the shared link that opened it.
    let (only, also) =
        auth::link_query(request).map(|query| (format!("?{}", Text(&query)), format!("&amp;{}", Text(&query)))).unwrap_or_default();
    let entry = |key: &str, facts: &str| {
        let name = key.strip_prefix(&path.key).unwrap_or(key);
        format!("<li><a href=\"./{}{only}\">{}</a><span class=\"soft\">{facts}</span></li>\n", escaped(name), Text(name))
    };
    let file = |object: &ListedObject| {
        let time = written(object.stamp, (service.wall)());
        entry(&object.key, &format!("{} · <time datetime=\"{time}\">{time:.10}</time>", Size(object.size)))
    };
    // Some S3 clients mark a folder with an empty object of its name.
    let files = page.objects.iter().filter(|object| object.key != path.key).map(file);
    let entries: String = page.folders.iter().map(|folder| entry(folder, "")).chain(files).collect();
    let list = if entries.is_empty() { "<p class=\"soft\">This folder is empty.</p>".to_owned() } else { format!("<ul>\n{entries}</ul>") };
    let parent = path.key.strip_suffix('/').map(|folder| folder.trim_end_matches(|letter| letter != '/'));
    let may_list =
        |parent: &&str| service.allows(&auth::principal(request), Right::Read, Resource::Listing(path.owner, &path.bucket, parent));
    let up = parent.filter(may_list).map(|_| format!("<a href=\"../{only}\">Parent folder</a> · ")).unwrap_or_default();
    let more =
        page.next.map(|next| format!("<p><a rel=\"next\" href=\"?after={}{also}\">Next page</a></p>", escaped(&next))).unwrap_or_default();
    let title = format!("{}/{}", path.bucket, path.key);
    let body = format!(
        "<h1>{}</h1><p class=\"lead\">{up}<a rel=\"nofollow\" href=\"?zip{also}\">Download as a zip</a></p>\
         <section class=\"card\">{list}</section>{more}",
        Text(&title)
    );
    Ok(Page { title: &title, whose: "", script: None, body: &body, foot: "" }.respond(ASSETS, HttpResponse::Ok()))
}
