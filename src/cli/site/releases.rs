//! The commands for sites with releases: `publish`, `releases` and `rollback` (proposal 0050).

use std::path::{Path, PathBuf};
use std::process::Command;

use awc::http::Method;
use clap::Args;
use gossip_cdn_client::publish::{Build, Dialect, Publication, Published};
use gossip_cdn_schema::buckets::{BucketResponse, KeysResponse};
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::site::admin::RolloutResponse;
use gossip_cdn_schema::site::admin::SitesResponse;
use gossip_cdn_schema::site::redirects::is_within;
use gossip_cdn_schema::site::{Release, Series, is_preview_name};
use gossip_cdn_schema::time::rfc3339;
use serde_json::json;

use super::{ShowArgs, report_rollout};
use crate::bucket::{links, make, name};
use crate::client::{Client, with_query};
use crate::error::{CommandError, Tally};
use crate::files::key_ref::KeyRef;
use crate::screen::{Screen, bytes, printable, table};
use crate::{Connection, Outcome};

/// A longer message is cut to this many characters.
const MAX_MESSAGE: usize = 200;

/// Arguments of `publish`.
#[derive(Debug, Args)]
pub struct PublishArgs {
    /// The folder with the built site. Names that start with a dot are left out, except .well-known
    #[arg(value_name = "FOLDER")]
    folder: PathBuf,
    /// The site, which is created with its bucket if it is missing
    #[arg(value_name = "SITE", value_parser = name)]
    site: String,
    /// Publish a preview of this name instead, such as pr-7 or the name of a branch. It is served
    /// under the site's *. domain for 30 days
    #[arg(long, value_name = "NAME", value_parser = label)]
    preview: Option<String>,
    /// What the list of releases says about this one [default: the Git commit of the folder, if it
    /// has one]
    #[arg(short, long, value_name = "TEXT")]
    message: Option<String>,
    /// Serve the site under this host name at all your nodes from now on; *.example.org serves its
    /// previews, and is the only form allowed with --preview. May be given several times, and needs
    /// the admin right
    #[arg(long, value_name = "NAME")]
    domain: Vec<String>,
    /// Stop serving the site under this host name
    #[arg(long, value_name = "NAME")]
    remove_domain: Vec<String>,
    /// Delete all earlier releases and previews, and the old files that open tabs may still ask for
    #[arg(long, conflicts_with = "preview")]
    withdraw: bool,
    /// Read _redirects and _headers as Cloudflare Pages does, not as Netlify does: for example, the
    /// default status is 302, and a rule applies even if its path has a file
    #[arg(long)]
    cloudflare_pages: bool,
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

/// The name of a preview: `feature/New_Nav` becomes `feature-new-nav`.
fn label(text: &str) -> Result<String, &'static str> {
    let name = text.to_ascii_lowercase().replace(['/', '_', '.'], "-");
    is_preview_name(&name)
        .then_some(name)
        .ok_or("use 1 to 63 letters, digits and hyphens")
}

/// The last commit of the repository that contains a folder, with its subject and its author.
fn commit_of(folder: &Path) -> Option<String> {
    let output = Command::new("git")
        .args(["log", "-1", "--no-show-signature", "--format=%h %s (%an)"])
        .current_dir(folder)
        .output()
        .ok()?;
    output
        .status
        .success()
        .then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

pub(crate) async fn publish(screen: &Screen, arguments: PublishArgs) -> Outcome {
    let PublishArgs {
        folder,
        site,
        preview,
        message,
        domain,
        remove_domain,
        withdraw,
        cloudflare_pages,
        connection,
    } = arguments;
    let preview = preview.as_deref();
    if let Some(plain) = domain
        .iter()
        .find(|name| preview.is_some() && !name.starts_with("*."))
    {
        return Err(CommandError::Usage(format!(
            "{plain} would show the live release, not the preview; with --preview, give a domain \
             such as '*.preview.example.org'"
        )));
    }
    let message = message
        .or_else(|| commit_of(&folder))
        .map(|text| format!("{:.MAX_MESSAGE$}", text.trim()));
    let build = Build::read(
        folder,
        if cloudflare_pages {
            Dialect::CloudflarePages
        } else {
            Dialect::Netlify
        },
    )
    .await?;
    for warning in &build.warnings {
        screen.note(warning);
    }
    let names = |names: &[String]| (!names.is_empty()).then(|| names.join(","));
    let change = [
        ("domain", names(&domain)),
        ("remove_domain", names(&remove_domain)),
    ];
    let patch = |is_dry_run: bool| {
        with_query(
            &format!("/-/sites/{site}"),
            &[&change[..], &[("dry_run", Some(is_dry_run.to_string()))]].concat(),
        )
    };
    let changes_names = !domain.is_empty() || !remove_domain.is_empty();
    let client = if changes_names {
        connection.admin().await?
    } else {
        connection.client().await?
    };
    if changes_names {
        // A name that is refused must leave no bucket behind.
        client
            .change::<RolloutResponse>(Method::PATCH, &patch(true))
            .await?;
    }
    let bucket = make(&client, &site, None).await?;
    if !bucket.site {
        check_new(&client, &bucket, preview.is_some()).await?;
    }
    if let Some(preview) = preview {
        check_preview_names(&client, &bucket, &domain, preview).await?;
    }
    check_proxy_targets(&build, &bucket, preview.is_some())?;
    // The site is checked first and changed last, so a failure shows visitors nothing new.
    let changes_site = !bucket.site || changes_names;
    if changes_site && !changes_names {
        client
            .change::<RolloutResponse>(Method::PATCH, &patch(true))
            .await?;
    }
    let published = send(
        screen,
        Publication {
            preview,
            message: message.as_deref(),
            withdraws: withdraw,
            ..Publication::new(&client, &site)
        },
        &build,
    )
    .await?;
    if changes_site {
        client
            .change::<RolloutResponse>(Method::PATCH, &patch(false))
            .await?;
    }
    let rollout = client
        .await_rollout(&site, &published.release, preview)
        .await?;
    let bucket = make(&client, &site, None).await?;
    if withdraw && bucket.keep_versions != "off" {
        screen.note(
            "visitors no longer get the old files, but the bucket still keeps them as versions",
        );
    }
    let what = preview.map_or(
        format!("release {} is live", published.release.number),
        |name| format!("the preview {name} is ready"),
    );
    screen.note(&format!(
        "{what}: {}, {} sent",
        counted(published.release.files, "file"),
        published.sent
    ));
    note_foreign_hosts(screen, &build, &bucket);
    let links = links(&client, &bucket, preview);
    note_names(screen, &links, preview.is_some());
    screen.show(
        &json!({ "urls": links, "release": published.release, "rollout": rollout }),
        &links.join("\n"),
    )?;
    Ok(report_rollout(screen, &rollout))
}

async fn send(
    screen: &Screen,
    publication: Publication<'_>,
    build: &Build,
) -> Result<Published, CommandError> {
    let bar = screen.bar("sent", None);
    let published = Publication {
        on_sent: &|size| bar.inc(size),
        ..publication
    }
    .publish(build)
    .await;
    bar.finish_and_clear();
    if let Ok(Published {
        cleanup_error: Some(error),
        ..
    }) = &published
    {
        screen.note(&format!(
            "some old files stay until the next release: {error}"
        ));
    }
    published
}

fn note_names(screen: &Screen, links: &[String], is_preview: bool) {
    if links.is_empty() {
        let example = if is_preview {
            "'*.preview.example.org'"
        } else {
            "www.example.org"
        };
        screen.note(&format!(
            "it has no host name at this node; publish it again with --domain {example}"
        ));
    }
    if is_preview && links.iter().any(|link| link.starts_with("https:")) {
        screen.note(
            "over HTTPS it needs a wildcard certificate, or else nodes with --acme; their \
             certificate makes its name public",
        );
    }
}

/// Fails unless an admin has named the targets of all proxy rules.
fn check_proxy_targets(
    build: &Build,
    bucket: &BucketResponse,
    is_preview: bool,
) -> Result<(), CommandError> {
    let allowed = if is_preview {
        &bucket.preview_proxy_targets
    } else {
        &bucket.proxy_targets
    };
    let is_allowed = |target: &&str| allowed.iter().any(|prefix| is_within(target, prefix));
    let missing = Vec::from_iter(
        build
            .proxy_targets
            .iter()
            .map(String::as_str)
            .filter(|target| !is_allowed(target)),
    );
    if missing.is_empty() {
        return Ok(());
    }
    Err(CommandError::Conflict(printable(&format!(
        "nothing was published, because proxy rules lead to URLs that the site does not allow; if \
         visitors may reach them, an admin has to run: gossip-cdn site allow-proxy {} {}{}",
        bucket.name,
        missing.join(" "),
        if is_preview { " --previews" } else { "" }
    ))))
}

fn note_foreign_hosts(screen: &Screen, build: &Build, bucket: &BucketResponse) {
    let is_own = |host: &&str| {
        let previews = host
            .split_once('.')
            .map(|(_, parent)| format!("*.{parent}"));
        bucket
            .site_names
            .iter()
            .any(|name| name == host || Some(name) == previews.as_ref())
    };
    let foreign = Vec::from_iter(
        build
            .hosts
            .iter()
            .map(String::as_str)
            .filter(|host| !is_own(host)),
    );
    if !foreign.is_empty() {
        screen.note(&printable(&format!(
            "the rules for {} apply only if the site gets such a name, with --domain",
            foreign.join(", ")
        )));
    }
}

/// Fails if a host name of a preview leads to something else. An exact name comes before one with a
/// `*`.
async fn check_preview_names(
    client: &Client,
    bucket: &BucketResponse,
    added: &[String],
    preview: &str,
) -> Result<(), CommandError> {
    // A key for one site may not list the names of the others.
    let all = match client.json::<SitesResponse>("/-/sites").await {
        Err(CommandError::Denied(_)) => Vec::new(),
        listed => listed?.sites,
    };
    let is_taken = |host: &String| {
        bucket.site_names.contains(host) || all.iter().any(|site| site.name == *host)
    };
    let parents = bucket
        .site_names
        .iter()
        .chain(added)
        .filter_map(|name| name.strip_prefix('*'));
    match parents
        .map(|parent| format!("{preview}{parent}").to_ascii_lowercase())
        .find(is_taken)
    {
        None => Ok(()),
        Some(host) => Err(CommandError::Conflict(format!(
            "{} shows a live site, so it cannot show this preview; give the preview another name",
            printable(&host)
        ))),
    }
}

/// Fails unless a bucket that has no releases may get some.
async fn check_new(
    client: &Client,
    bucket: &BucketResponse,
    is_preview: bool,
) -> Result<(), CommandError> {
    let site = &bucket.name;
    let top = KeyRef {
        bucket: site.clone(),
        key: String::new(),
    }
    .pages(false)
    .next(client)
    .await?;
    let has_files = |top: KeysResponse| {
        !top.objects.is_empty() || top.folders.iter().any(|folder| folder != "-/")
    };
    let why = if top.is_some_and(|top| has_files(top.read)) {
        "has other files; publish into a new or empty bucket"
    } else if !bucket.site_names.is_empty() {
        "is served as it is; publish into another bucket, or remove its site first"
    } else if is_preview && client.site_head(site, Series::Releases).await?.is_some() {
        "was made private, and a preview would show its last release again; publish a release first"
    } else {
        return Ok(());
    };
    Err(CommandError::Conflict(format!("the bucket {site} {why}")))
}

pub(crate) async fn releases(screen: &Screen, ShowArgs { site, connection }: ShowArgs) -> Outcome {
    let client = connection.client().await?;
    let head = client.site_head(&site, Series::Releases).await?;
    let previews = client.site_head(&site, Series::Previews).await?;
    if head.is_none() && previews.is_none() {
        return Err(CommandError::NotFound(format!(
            "{site} has no releases; `gossip-cdn publish FOLDER {site}` makes one"
        )));
    }
    let mut head = head.unwrap_or_default();
    head.previews = previews.unwrap_or_default().previews;
    let row = |Release {
                   number,
                   created,
                   files,
                   bytes: size,
                   rollback_of,
                   message,
                   ..
               }: &Release,
               state: &str| {
        let rollback = rollback_of.map(|original| format!("rollback to {original}"));
        let note = [state, rollback.as_deref().unwrap_or_default()]
            .into_iter()
            .filter(|text| !text.is_empty())
            .collect::<Vec<_>>()
            .join(", ");
        vec![
            number.to_string(),
            rfc3339(*created),
            files.to_string(),
            bytes(*size),
            note,
            message.clone().unwrap_or_default(),
        ]
    };
    let mut rows = vec![
        ["RELEASE", "PUBLISHED", "FILES", "SIZE", "STATE", "MESSAGE"]
            .map(str::to_owned)
            .to_vec(),
    ];
    rows.extend(
        head.releases
            .iter()
            .enumerate()
            .map(|(at, release)| row(release, if at == 0 { "live" } else { "" })),
    );
    rows.extend(
        head.previews
            .iter()
            .map(|(name, release)| row(release, &format!("preview {name}"))),
    );
    screen
        .show(&json!(head), &table(&rows))
        .map(|()| Tally::default())
}

pub(crate) async fn rollback(
    screen: &Screen,
    RollbackArgs {
        site,
        to,
        connection,
    }: RollbackArgs,
) -> Outcome {
    let client = connection.client().await?;
    let release = client.roll_back(&site, to).await?;
    let rollout = client.await_rollout(&site, &release, None).await?;
    screen.show(
        &json!({ "release": release }),
        &format!(
            "release {} is live, with the files of release {}",
            release.number,
            release.original()
        ),
    )?;
    Ok(report_rollout(screen, &rollout))
}
