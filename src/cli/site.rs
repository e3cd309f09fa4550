//! The commands for sites with releases: `publish`, `releases` and `rollback` (proposal 0050).

mod folder;
mod netlify;
mod release;

use std::path::PathBuf;

use awc::http::Method;
use clap::Args;
use gossip_cdn_schema::buckets::{BucketResponse, KeysResponse};
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::site::Release;
use gossip_cdn_schema::site::traffic::SitesResponse;
use gossip_cdn_schema::time::rfc3339;

use self::folder::Folder;
use self::release::{Change, Source, read_head};
use crate::bucket::{KeyRef, links, make, name};
use crate::client::{Client, with_query};
use crate::error::{CommandError, Tally};
use crate::screen::{Screen, bytes, printable, table};
use crate::{Connection, Outcome};

/// Arguments of `publish`.
#[derive(Debug, Args)]
pub struct PublishArgs {
    /// The folder with the built site. Names that start with a dot are left out, except .well-known
    #[arg(value_name = "FOLDER")]
    folder: PathBuf,
    /// The site's bucket, which is created if it is missing
    #[arg(value_name = "SITE", value_parser = name)]
    site: String,
    /// Publish a preview of this name instead, such as pr-7. It is served under the site's *. domain for 30 days
    #[arg(long, value_name = "NAME", value_parser = label)]
    preview: Option<String>,
    /// Serve the site under this host name at all your nodes from now on; *.example.org serves its previews, and is
    /// the only form allowed with --preview. May be given several times, and needs the admin right
    #[arg(long, value_name = "NAME")]
    domain: Vec<String>,
    /// Stop serving the site under this host name
    #[arg(long, value_name = "NAME")]
    remove_domain: Vec<String>,
    /// Delete all earlier releases and previews, and the old files that open tabs may still ask for
    #[arg(long, conflicts_with = "preview")]
    forget: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `releases`.
#[derive(Debug, Args)]
pub struct ReleasesArgs {
    /// The site's bucket
    #[arg(value_name = "SITE", value_parser = name)]
    site: String,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `rollback`.
#[derive(Debug, Args)]
pub struct RollbackArgs {
    /// The site's bucket
    #[arg(value_name = "SITE", value_parser = name)]
    site: String,
    /// The number of the release to go back to [default: the one before the live one]
    #[arg(long, value_name = "NUMBER")]
    to: Option<u64>,
    #[command(flatten)]
    connection: Connection,
}

fn label(text: &str) -> Result<String, &'static str> {
    let is_label = (1..=63).contains(&text.len()) && text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    is_label.then(|| text.to_owned()).ok_or("use 1 to 63 lowercase letters, digits and hyphens")
}

pub(crate) async fn publish(screen: &Screen, arguments: PublishArgs) -> Outcome {
    let PublishArgs { folder, site, preview, domain, remove_domain, forget, connection } = arguments;
    if let Some(plain) = domain.iter().find(|name| preview.is_some() && !name.starts_with("*.")) {
        return Err(CommandError::Usage(format!(
            "{plain} would show the live release, not the preview; with --preview, give a domain such as '*.preview.example.org'"
        )));
    }
    let folder = Folder::read(screen, folder).await?;
    let client = if domain.is_empty() && remove_domain.is_empty() { connection.client().await? } else { connection.admin().await? };
    let bucket = make(&client, &site, None).await?;
    let is_site = bucket.site;
    if !is_site {
        check_new(&client, &site, preview.is_some()).await?;
    }
    if let Some(preview) = &preview {
        check_preview_names(&client, &bucket, &domain, preview).await?;
    }
    // The settings are checked first and changed last, so a failure shows visitors nothing new.
    let names = |names: Vec<String>| (!names.is_empty()).then(|| names.join(",").to_ascii_lowercase());
    let settings = [("domain", names(domain)), ("remove_domain", names(remove_domain)), ("site", (!is_site).then(|| "true".to_owned()))];
    let patch = settings.iter().any(|(_, value)| value.is_some()).then(|| with_query(&format!("/-/buckets/{site}"), &settings));
    if let Some(patch) = &patch {
        client.change::<BucketResponse>(Method::PATCH, &format!("{patch}&dry_run=true")).await?;
    }
    let change = Change { site: &site, source: Source::Folder(&folder), preview: preview.as_deref(), forgets: forget };
    let (release, sent) = change.apply(screen, &client).await?;
    let bucket = if let Some(patch) = &patch { client.change(Method::PATCH, patch).await? } else { bucket };
    if forget && bucket.keep_versions != "off" {
        screen.note("visitors no longer get the old files, but the bucket still keeps them as versions");
    }
    let what = preview.as_ref().map_or(format!("release {} is live", release.number), |name| format!("the preview {name} is ready"));
    screen.note(&format!("{what}: {}, {sent} sent", counted(release.files, "file")));
    let links = links(&client, &bucket, preview.as_deref());
    if links.is_empty() {
        let example = if preview.is_some() { "'*.preview.example.org'" } else { "www.example.org" };
        screen.note(&format!("it has no host name at this node; publish it again with --domain {example}"));
    }
    if preview.is_some() && links.iter().any(|link| link.starts_with("https:")) {
        screen.note("a preview opens over HTTPS only with a wildcard certificate, from --tls-cert or a proxy; --acme gets none for it");
    }
    for link in &links {
        screen.line(link)?;
    }
    Ok(Tally::default())
}

/// Fails if a host name of a preview leads to something else. An exact name comes before one with a `*`.
async fn check_preview_names(client: &Client, bucket: &BucketResponse, added: &[String], preview: &str) -> Result<(), CommandError> {
    // A key for one site may not list the names of the others.
    let all = match client.json::<SitesResponse>("/-/sites").await {
        Err(CommandError::Denied(_)) => Vec::new(),
        listed => listed?.sites,
    };
    let is_taken = |host: &String| bucket.site_names.contains(host) || all.iter().any(|site| site.name == *host);
    let parents = bucket.site_names.iter().chain(added).filter_map(|name| name.strip_prefix('*'));
    match parents.map(|parent| format!("{preview}{parent}").to_ascii_lowercase()).find(is_taken) {
        None => Ok(()),
        Some(host) => Err(CommandError::Conflict(format!(
            "{} shows a live site, so it cannot show this preview; give the preview another name",
            printable(&host)
        ))),
    }
}

/// Fails unless a bucket that is no site may become one.
async fn check_new(client: &Client, site: &str, is_preview: bool) -> Result<(), CommandError> {
    let top = KeyRef { bucket: site.to_owned(), key: String::new() }.pages(false).next(client).await?;
    let has_files = |top: KeysResponse| !top.objects.is_empty() || top.folders.iter().any(|folder| folder != "-/");
    let why = if top.is_some_and(|top| has_files(top.read)) {
        "has other files; publish into a new or empty bucket"
    } else if is_preview && !read_head(client, site).await?.0.releases.is_empty() {
        "was made private, and a preview would show its last release again; publish a release first"
    } else {
        return Ok(());
    };
    Err(CommandError::Conflict(format!("the bucket {site} {why}")))
}

pub(crate) async fn releases(screen: &Screen, ReleasesArgs { site, json, connection }: ReleasesArgs) -> Outcome {
    let (head, tag) = read_head(&connection.client().await?, &site).await?;
    if tag.is_none() {
        return Err(CommandError::NotFound(format!("{site} has no releases; `gossip-cdn publish FOLDER {site}` makes one")));
    }
    let row = |Release { number, created, files, bytes: size, rollback_of, .. }: &Release, state: &str| {
        let rollback = rollback_of.map(|original| format!("rollback to {original}"));
        let note =
            [state, rollback.as_deref().unwrap_or_default()].into_iter().filter(|text| !text.is_empty()).collect::<Vec<_>>().join(", ");
        vec![number.to_string(), rfc3339(*created), files.to_string(), bytes(*size), printable(&note)]
    };
    let mut rows = vec![["RELEASE", "PUBLISHED", "FILES", "SIZE", "STATE"].map(str::to_owned).to_vec()];
    rows.extend(head.releases.iter().enumerate().map(|(at, release)| row(release, if at == 0 { "live" } else { "" })));
    rows.extend(head.previews.iter().map(|(name, release)| row(release, &format!("preview {name}"))));
    screen.raw(&if json { format!("{}\n", serde_json::json!(head)) } else { table(&rows) }).map(|()| Tally::default())
}

pub(crate) async fn rollback(screen: &Screen, RollbackArgs { site, to, connection }: RollbackArgs) -> Outcome {
    let client = connection.client().await?;
    // The target is chosen once, so that two people who roll back at the same time do not go back twice.
    let (head, _) = read_head(&client, &site).await?;
    let target = to.map_or(head.previous(), |number| head.releases.iter().find(|release| release.number == number));
    let target = target.ok_or_else(|| release::no_release(&site))?;
    let (release, _) =
        Change { site: &site, source: Source::Release(target.number), preview: None, forgets: false }.apply(screen, &client).await?;
    screen.line(&format!("release {} is live, with the files of release {}", release.number, release.original())).map(|()| Tally::default())
}
