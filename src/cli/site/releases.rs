//! The commands for sites with releases: `publish`, `releases` and `rollback` (proposal 0050).

use std::path::{Path, PathBuf};
use std::process::Command;

use awc::http::Method;
use clap::Args;
use gossip_cdn_client::publish::{Build, Dialect, Publication, Published};
use gossip_cdn_schema::buckets::{BucketResponse, KeysResponse};
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::site::admin::{RolloutResponse, SitesResponse};
use gossip_cdn_schema::site::redirects::is_within;
use gossip_cdn_schema::site::{Release, Series, is_preview_name};
use gossip_cdn_schema::time::rfc3339;
use serde_json::json;

use super::checks::{self, Detail};
use super::{ShowArgs, path_of, report_rollout, wrong_folder};
use crate::bucket::{links, make, name};
use crate::client::{Client, with_query};
use crate::credentials::Confirming;
use crate::error::{CommandError, Tally};
use crate::files::key_ref::KeyRef;
use crate::screen::{Screen, bytes, header_row, printable, table};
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
    #[arg(long, value_name = "NAME", value_parser = parse_preview_name)]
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
    connection: Confirming,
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

/// A request that adds and removes host names of a site, and makes it serve its releases.
struct SiteUpdate<'a> {
    site: &'a str,
    added_domains: &'a [String],
    removed_domains: &'a [String],
    /// Whether all earlier releases and previews are deleted before the update is applied.
    withdraws: bool,
}

impl SiteUpdate<'_> {
    fn changes_domains(&self) -> bool {
        !self.added_domains.is_empty() || !self.removed_domains.is_empty()
    }

    /// Fails if the node would refuse this update, or if the user does not confirm its
    /// consequences. Changes nothing.
    async fn check(&self, client: &Client) -> Result<(), CommandError> {
        let parameters = [
            ("dry_run", Some("true".to_owned())),
            ("withdrawn", self.withdraws.then(|| "true".to_owned())),
        ];
        self.send(client, &parameters).await
    }

    /// Applies this update after `release` was published. The node is told of that release, so that
    /// it does not take it for one that an earlier site has left.
    async fn apply(&self, client: &Client, release: &Release) -> Result<(), CommandError> {
        let parameters = [("upload", Some(release.upload.to_string()))];
        self.send(client, &parameters).await
    }

    /// Sends this update to the node, with further `parameters` in its query.
    async fn send(
        &self,
        client: &Client,
        parameters: &[(&str, Option<String>)],
    ) -> Result<(), CommandError> {
        let joined = |names: &[String]| (!names.is_empty()).then(|| names.join(","));
        let mut query = vec![
            ("domain", joined(self.added_domains)),
            ("remove_domain", joined(self.removed_domains)),
        ];
        query.extend_from_slice(parameters);
        let path = with_query(&path_of(self.site), &query);
        client
            .change::<RolloutResponse>(Method::PATCH, &path)
            .await?;
        Ok(())
    }
}

/// Turns the value of `--preview` into a DNS label: `feature/New_Nav` becomes `feature-new-nav`.
fn parse_preview_name(text: &str) -> Result<String, &'static str> {
    let name = text.to_ascii_lowercase().replace(['/', '_', '.'], "-");
    if !is_preview_name(&name) {
        return Err("use 1 to 63 letters, digits and hyphens");
    }
    Ok(name)
}

/// Returns the hash, the subject and the author of the last commit in the Git repository that
/// contains `folder`, if there is one.
fn last_commit(folder: &Path) -> Option<String> {
    let output = Command::new("git")
        .args(["log", "-1", "--no-show-signature", "--format=%h %s (%an)"])
        .current_dir(folder)
        .output()
        .ok()?;
    if !output.status.success() {
        return None;
    }
    Some(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Runs `publish`: uploads a folder as a new release or a preview of a site, and prints its links.
///
/// The site's settings are checked first and changed last, so that a failure shows visitors nothing
/// new.
pub(crate) async fn publish(screen: &Screen, arguments: PublishArgs) -> Outcome {
    let site = arguments.site.as_str();
    let preview = arguments.preview.as_deref();
    let is_preview = preview.is_some();
    if is_preview {
        check_only_wildcards(&arguments.domain)?;
    }
    let message = arguments
        .message
        .or_else(|| last_commit(&arguments.folder))
        .map(|text| format!("{:.MAX_MESSAGE$}", text.trim()));

    let dialect = if arguments.cloudflare_pages {
        Dialect::CloudflarePages
    } else {
        Dialect::Netlify
    };
    let build = Build::read(arguments.folder.clone(), dialect).await?;
    for warning in &build.warnings {
        screen.note(warning);
    }

    let update = SiteUpdate {
        site,
        added_domains: &arguments.domain,
        removed_domains: &arguments.remove_domain,
        withdraws: arguments.withdraw,
    };
    let client = if update.changes_domains() {
        arguments.connection.admin().await?
    } else {
        arguments.connection.client().await?
    };
    let publication = Publication {
        preview,
        message: message.as_deref(),
        withdraws: arguments.withdraw,
        ..Publication::new(&client, site)
    };
    wrong_folder::check(screen, &publication, &arguments.folder, &build).await?;
    let bucket = match prepare_bucket(&client, &update, &build, preview).await {
        Ok(bucket) => bucket,
        Err(error) => return Err(explain_missing_site(&client, site, error).await),
    };

    let published = upload(screen, publication, &build).await?;
    let is_new_site = !bucket.site;
    if is_new_site || update.changes_domains() {
        update.apply(&client, &published.release).await?;
    }
    let rollout = client
        .await_rollout(site, &published.release, preview)
        .await?;

    // Read the bucket again, because its host names may have changed.
    let bucket = make(&client, site, None).await?;
    if arguments.withdraw && bucket.keep_versions != "off" {
        screen.note(
            "visitors no longer get the old files, but the bucket still keeps them as versions",
        );
    }
    screen.note(&summarize(&published, preview));
    warn_of_foreign_hosts(screen, &build, &bucket);
    let urls = links(&client, &bucket, preview);
    warn_of_unusable_links(screen, &urls, is_preview);
    let detail = if update.added_domains.is_empty() {
        Detail::Problems
    } else {
        Detail::Everything
    };
    let checks = checks::report(screen, &client, site, preview, detail).await;
    let json = json!({
        "urls": urls,
        "release": published.release,
        "rollout": rollout,
        "checks": checks,
    });
    screen.show(&json, &urls.join("\n"))?;
    Ok(report_rollout(screen, &rollout))
}

/// Fails unless all `domains` begin with `*.`, as those of previews must.
fn check_only_wildcards(domains: &[String]) -> Result<(), CommandError> {
    if let Some(domain) = domains.iter().find(|domain| !domain.starts_with("*.")) {
        return Err(CommandError::Usage(format!(
            "{domain} would show the live release, not the preview; with --preview, give a domain \
             such as '*.preview.example.org'"
        )));
    }
    Ok(())
}

/// Creates the site's bucket if it is missing, and checks that `build` can be published there, and
/// that `update` can be applied afterwards. Returns the bucket.
async fn prepare_bucket(
    client: &Client,
    update: &SiteUpdate<'_>,
    build: &Build,
    preview: Option<&str>,
) -> Result<BucketResponse, CommandError> {
    // Check new host names first, so that a refused name leaves no bucket behind.
    if update.changes_domains() {
        update.check(client).await?;
    }

    let bucket = make(client, update.site, None).await?;
    let is_new_site = !bucket.site;
    if is_new_site {
        check_can_become_site(client, &bucket, preview.is_some()).await?;
    }
    if let Some(preview) = preview {
        check_preview_names(client, &bucket, update.added_domains, preview).await?;
    }
    check_proxy_targets(build, &bucket, preview.is_some())?;

    // The update also makes a new site serve its releases. So check it now if it was not checked
    // above.
    if is_new_site && !update.changes_domains() {
        update.check(client).await?;
    }
    Ok(bucket)
}

/// Adds the remedy to `error` if access was denied and `site` does not exist, because only an admin
/// can create a site.
async fn explain_missing_site(client: &Client, site: &str, error: CommandError) -> CommandError {
    let CommandError::Denied(why) = &error else {
        return error;
    };
    let route = format!("/-/buckets/{site}?limit=1");
    let is_missing = match client.json::<KeysResponse>(&route).await {
        Ok(page) => !page.bucket.site && page.bucket.site_names.is_empty(),
        Err(CommandError::NotFound(_)) => true,
        Err(_) => false,
    };
    if !is_missing {
        return error;
    }
    CommandError::Denied(format!(
        "the site {site} does not exist yet, and an admin must publish it once with --domain: {why}"
    ))
}

/// Publishes `build` with a progress bar. Warns if old files could not be deleted.
async fn upload(
    screen: &Screen,
    publication: Publication<'_>,
    build: &Build,
) -> Result<Published, CommandError> {
    let bar = screen.bar("sent", None);
    let publication = Publication {
        on_sent: &|size| bar.inc(size),
        ..publication
    };
    let result = publication.publish(build).await;
    bar.finish_and_clear();

    let published = result?;
    if let Some(error) = &published.cleanup_error {
        screen.note(&format!(
            "some old files stay until the next release: {error}"
        ));
    }
    Ok(published)
}

/// Says in one line what was published, and how many of its files had to be sent.
fn summarize(published: &Published, preview: Option<&str>) -> String {
    let status = match preview {
        Some(name) => format!("the preview {name} is ready"),
        None => format!("release {} is live", published.release.number),
    };
    let files = counted(published.release.files, "file");
    format!("{status}: {files}, {} sent", published.sent)
}

/// Warns if a release has no links, or if the links of a preview need a certificate.
fn warn_of_unusable_links(screen: &Screen, links: &[String], is_preview: bool) {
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
            "a certificate from --acme makes the preview's name public; a wildcard certificate \
             does not",
        );
    }
}

/// Fails unless an admin has allowed the targets of all proxy rules in `build`.
fn check_proxy_targets(
    build: &Build,
    bucket: &BucketResponse,
    is_preview: bool,
) -> Result<(), CommandError> {
    let allowed_prefixes = if is_preview {
        &bucket.preview_proxy_targets
    } else {
        &bucket.proxy_targets
    };
    let mut forbidden = Vec::new();
    for target in &build.proxy_targets {
        let is_allowed = allowed_prefixes
            .iter()
            .any(|prefix| is_within(target, prefix));
        if !is_allowed {
            forbidden.push(target.as_str());
        }
    }
    if forbidden.is_empty() {
        return Ok(());
    }

    Err(CommandError::Conflict(printable(&format!(
        "nothing was published, because proxy rules lead to URLs that the site does not allow; if \
         visitors may reach them, an admin has to run: gossip-cdn site allow-proxy {} {}{}",
        bucket.name,
        forbidden.join(" "),
        if is_preview { " --previews" } else { "" }
    ))))
}

/// Warns if rules in `build` apply to host names that the site does not have.
fn warn_of_foreign_hosts(screen: &Screen, build: &Build, bucket: &BucketResponse) {
    let foreign_hosts: Vec<&str> = build
        .hosts
        .iter()
        .map(String::as_str)
        .filter(|host| !serves_host(bucket, host))
        .collect();
    if !foreign_hosts.is_empty() {
        screen.note(&printable(&format!(
            "the rules for {} apply only if the site gets such a name, with --domain",
            foreign_hosts.join(", ")
        )));
    }
}

/// Returns whether the site of `bucket` has the name `host`, or a wildcard name that covers it.
fn serves_host(bucket: &BucketResponse, host: &str) -> bool {
    if bucket.site_names.iter().any(|name| name == host) {
        return true;
    }
    match host.split_once('.') {
        Some((_, parent)) => bucket.site_names.contains(&format!("*.{parent}")),
        None => false,
    }
}

/// Fails if a host name that `preview` would get already belongs to a site. The preview would not
/// be shown there, because an exact name takes precedence over a wildcard.
async fn check_preview_names(
    client: &Client,
    bucket: &BucketResponse,
    added_domains: &[String],
    preview: &str,
) -> Result<(), CommandError> {
    let all_sites = match client.json::<SitesResponse>("/-/sites").await {
        Ok(listing) => listing.sites,
        // A key for one site may not list the names of the others.
        Err(CommandError::Denied(_)) => Vec::new(),
        Err(error) => return Err(error),
    };

    for domain in bucket.site_names.iter().chain(added_domains) {
        let Some(suffix) = domain.strip_prefix('*') else {
            continue;
        };
        let host = format!("{preview}{suffix}").to_ascii_lowercase();
        if bucket.site_names.contains(&host) || all_sites.iter().any(|site| site.name == host) {
            return Err(CommandError::Conflict(format!(
                "{} shows a live site, so it cannot show this preview; give the preview another \
                 name",
                printable(&host)
            )));
        }
    }
    Ok(())
}

/// Fails if it is unsafe to turn `bucket`, which does not serve releases, into a site that does.
async fn check_can_become_site(
    client: &Client,
    bucket: &BucketResponse,
    is_preview: bool,
) -> Result<(), CommandError> {
    let site = &bucket.name;
    let why = if has_files_besides_releases(client, site).await? {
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

/// Returns whether `bucket` has anything outside the folder `-/`, in which releases are stored.
async fn has_files_besides_releases(client: &Client, bucket: &str) -> Result<bool, CommandError> {
    let root = KeyRef {
        bucket: bucket.to_owned(),
        key: String::new(),
    };
    let Some(page) = root.pages(false).next(client).await? else {
        return Ok(false);
    };
    let has_other_folders = page.read.folders.iter().any(|folder| folder != "-/");
    Ok(has_other_folders || !page.read.objects.is_empty())
}

/// Runs `site releases`: prints a table of the releases of a site, the live one first, and then its
/// previews.
pub(crate) async fn list(screen: &Screen, ShowArgs { site, connection }: ShowArgs) -> Outcome {
    let client = connection.client().await?;
    let release_head = client.site_head(&site, Series::Releases).await?;
    let preview_head = client.site_head(&site, Series::Previews).await?;
    if release_head.is_none() && preview_head.is_none() {
        return Err(CommandError::NotFound(format!(
            "{site} has no releases; `gossip-cdn publish FOLDER {site}` makes one"
        )));
    }
    // Releases and previews are stored apart, but are printed as one value.
    let mut head = release_head.unwrap_or_default();
    head.previews = preview_head.unwrap_or_default().previews;

    let mut rows = vec![header_row(&[
        "RELEASE",
        "PUBLISHED",
        "FILES",
        "SIZE",
        "STATE",
        "MESSAGE",
    ])];
    for (index, release) in head.releases.iter().enumerate() {
        let state = (index == 0).then(|| "live".to_owned());
        rows.push(release_row(release, state));
    }
    for (name, release) in &head.previews {
        rows.push(release_row(release, Some(format!("preview {name}"))));
    }
    screen.show(&json!(head), &table(&rows))?;
    Ok(Tally::default())
}

/// Returns the cells of one release in the table of `site releases`. `state` says whether it is
/// live or a preview.
fn release_row(release: &Release, state: Option<String>) -> Vec<String> {
    let mut states = Vec::from_iter(state);
    if let Some(original) = release.rollback_of {
        states.push(format!("rollback to {original}"));
    }
    vec![
        release.number.to_string(),
        rfc3339(release.created),
        release.files.to_string(),
        bytes(release.bytes),
        states.join(", "),
        release.message.clone().unwrap_or_default(),
    ]
}

/// Runs `site rollback`: makes a new release with the files of an earlier one, and waits until the
/// nodes serve it.
pub(crate) async fn rollback(screen: &Screen, arguments: RollbackArgs) -> Outcome {
    let client = arguments.connection.client().await?;
    let release = client.roll_back(&arguments.site, arguments.to).await?;
    let rollout = client
        .await_rollout(&arguments.site, &release, None)
        .await?;
    screen.show(
        &json!({ "release": release }),
        &format!(
            "release {} is live, with the files of release {}",
            release.number,
            release.original()
        ),
    )?;
    screen.note(
        "scripts, media and JSON files that only the replaced release has stay public for a week; \
         `gossip-cdn publish --withdraw` removes them at once",
    );
    Ok(report_rollout(screen, &rollout))
}
