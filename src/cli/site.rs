//! The `site` command: creates, shows, changes, explains and removes sites (proposal 0059).

pub(crate) mod access_logs;
pub(crate) mod checks;
pub(crate) mod dns;
pub(crate) mod hosts;
pub(crate) mod purge;
pub(crate) mod releases;
pub(crate) mod tail;
pub(crate) mod traffic;
mod wrong_folder;

use std::path::PathBuf;

use awc::http::{Method, header};
use clap::{Args, Subcommand};
use gossip_cdn_model::bucket::site::{FileSource, Preset, SiteSettings};
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::site::admin::{
    ExplainRequest, ExplainResponse, RolloutResponse, SitesResponse,
};
use serde_json::json;

use self::checks::Detail;
use crate::bucket::{links, make, name};
use crate::client::{Client, collect, with_query};
use crate::credentials::Confirming;
use crate::error::{CommandError, Tally};
use crate::screen::{Screen, Verbatim, header_row, printable, table};
use crate::{Connection, Outcome};

/// The subcommands of `site`.
#[derive(Debug, Subcommand)]
pub enum SiteCommand {
    /// Create a site in front of a web server, a bucket or releases; all nodes serve it at once
    #[command(
        after_help = "Example: gossip-cdn site create blog --domain www.example.org \
                      --origin http://10.0.0.5 --preset wordpress\n         \
                      gossip-cdn site create photos --domain photos.example.org --plain"
    )]
    Create(CreateArgs),
    /// List the host names of all sites
    #[command(after_help = "Example: gossip-cdn site ls")]
    Ls(Connection),
    /// Print a site as a file that `apply` takes, and on standard error whether its names,
    /// certificates and origins work
    #[command(after_help = "Example: gossip-cdn site show blog > blog.toml")]
    Show(ShowArgs),
    /// Create or replace a site from a TOML file with its domains, origins and rules; a wrong file
    /// changes nothing
    #[command(after_help = "Example: gossip-cdn site apply blog blog.toml")]
    Apply(ApplyArgs),
    /// Let the proxy rules in a site's releases lead to these URLs, and to those below them
    #[command(after_help = "Example: gossip-cdn site allow-proxy blog https://api.example.org/v1/")]
    AllowProxy(AllowProxyArgs),
    /// Say which rules match a URL, where its request goes, and why its response is or is not
    /// cached
    ///
    /// If the request goes to an origin, the node sends it there once, and stores nothing.
    #[command(
        after_help = "Example: gossip-cdn site explain https://www.example.org/news/ --header \
                      'Cookie: _ga=1'"
    )]
    Explain(ExplainArgs),
    /// Remove a site with its names and rules; its bucket stays
    #[command(after_help = "Example: gossip-cdn site rm blog")]
    Rm(RmArgs),
    /// List the releases and the previews of a site
    #[command(after_help = "Example: gossip-cdn site releases blog")]
    Releases(ShowArgs),
    /// Make an earlier release of a site live again
    #[command(after_help = "Example: gossip-cdn site rollback blog")]
    Rollback(releases::RollbackArgs),
    /// Remove URLs from the cache in front of an origin, on all your nodes; see
    /// `gossip-cdn site create`
    #[command(
        after_help = "Example: gossip-cdn site purge https://www.example.org/index.html\n         \
                            gossip-cdn site purge https://www.example.org/news/ --prefix\n         \
                            gossip-cdn site purge https://www.example.org --group prices"
    )]
    Purge(purge::PurgeArgs),
    /// Follow the requests for a site or a bucket at all nodes; press Ctrl-C to stop
    #[command(after_help = "Example: gossip-cdn site tail www --status 5xx")]
    Tail(tail::TailArgs),
    /// Write the requests for a site or a bucket into another bucket
    #[command(
        subcommand,
        after_help = "Example: gossip-cdn site access-log set www --to logs"
    )]
    AccessLog(access_logs::AccessLogCommand),
    /// Let the nodes be the name servers of a domain, and send visitors to a near and healthy one
    #[command(
        subcommand,
        after_help = "Example: gossip-cdn site dns set cdn.example.org --ns \
                      ns1.example.org,ns2.example.org"
    )]
    Dns(dns::DnsCommand),
}

/// Arguments of `site rm`.
#[derive(Debug, Args)]
pub struct RmArgs {
    /// The name of the site, which is also that of its bucket
    #[arg(value_name = "SITE", value_parser = name)]
    site: String,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `site create`.
#[derive(Debug, Args)]
pub struct CreateArgs {
    /// The name of the site, which is also that of its bucket
    #[arg(value_name = "SITE", value_parser = name)]
    site: String,
    /// A host name of the site; may be given several times
    #[arg(long, value_name = "NAME", required = true)]
    domain: Vec<String>,
    /// A host name that redirects to the first domain; may be given several times
    #[arg(long, value_name = "NAME")]
    redirect_from: Vec<String>,
    /// The base URL of the web server to cache. Further ones are its backups [default: serve
    /// releases]
    #[arg(long, value_name = "URL")]
    origin: Vec<String>,
    /// Shipped rules for that server: wordpress, or mirror for a server that has only public files
    #[arg(long, value_name = "NAME", value_parser = parse_preset, requires = "origin")]
    preset: Option<Preset>,
    /// Serve the objects of the bucket as they are, to those who may read them
    #[arg(long)]
    plain: bool,
    #[command(flatten)]
    connection: Confirming,
}

/// Arguments of `site show` and `site releases`.
#[derive(Debug, Args)]
pub struct ShowArgs {
    /// The name of the site, which is also that of its bucket
    #[arg(value_name = "SITE", value_parser = name)]
    site: String,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `site apply`.
#[derive(Debug, Args)]
pub struct ApplyArgs {
    /// The name of the site, which is also that of its bucket
    #[arg(value_name = "SITE", value_parser = name)]
    site: String,
    /// The site file
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    connection: Confirming,
}

/// Arguments of `site allow-proxy`.
#[derive(Debug, Args)]
pub struct AllowProxyArgs {
    /// The name of the site, which is also that of its bucket
    #[arg(value_name = "SITE", value_parser = name)]
    site: String,
    /// The URL prefixes. One without a path allows the whole server
    #[arg(value_name = "URL", required = true)]
    urls: Vec<String>,
    /// Allow them for previews instead, and so for everybody who can publish a preview
    #[arg(long)]
    previews: bool,
    #[command(flatten)]
    connection: Confirming,
}

/// Arguments of `site explain`.
#[derive(Debug, Args)]
pub struct ExplainArgs {
    /// The URL as visitors request it
    #[arg(value_name = "URL")]
    url: String,
    /// A header of the request; may be given several times
    #[arg(long = "header", short = 'H', value_name = "NAME: VALUE")]
    headers: Vec<String>,
    #[command(flatten)]
    connection: Connection,
}

fn parse_preset(text: &str) -> Result<Preset, String> {
    serde_json::from_value(text.into()).map_err(|error| error.to_string())
}

/// Runs a subcommand of `site`.
pub(crate) async fn run(screen: &Screen, command: SiteCommand) -> Outcome {
    match command {
        SiteCommand::Create(arguments) => create(screen, arguments).await,
        SiteCommand::Ls(arguments) => list(screen, arguments).await,
        SiteCommand::Show(arguments) => show(screen, arguments).await,
        SiteCommand::Apply(arguments) => apply(screen, arguments).await,
        SiteCommand::AllowProxy(arguments) => allow_proxy(screen, arguments).await,
        SiteCommand::Explain(arguments) => explain(screen, arguments).await,
        SiteCommand::Rm(arguments) => remove(screen, arguments).await,
        SiteCommand::Purge(arguments) => purge::run(screen, arguments).await,
        SiteCommand::Tail(arguments) => tail::run(screen, arguments).await,
        SiteCommand::AccessLog(command) => access_logs::run(screen, command).await,
        SiteCommand::Dns(command) => dns::run(screen, command).await,
        SiteCommand::Releases(arguments) => releases::list(screen, arguments).await,
        SiteCommand::Rollback(arguments) => releases::rollback(screen, arguments).await,
    }
}

fn path_of(site: &str) -> String {
    format!("/-/sites/{site}")
}

/// Runs `site create`: creates a site from the flags, and prints its links.
async fn create(screen: &Screen, arguments: CreateArgs) -> Outcome {
    let mut settings = if arguments.origin.is_empty() {
        SiteSettings::default()
    } else {
        SiteSettings::in_front_of(arguments.origin)
    };
    let lowercase = |names: &[String]| names.iter().map(|name| name.to_ascii_lowercase()).collect();
    settings.domains = lowercase(&arguments.domain);
    settings.redirect_from = lowercase(&arguments.redirect_from);
    settings.preset = arguments.preset;
    // With `--plain`, the site serves the bucket's objects as they are, not published releases.
    settings.files = if arguments.plain {
        FileSource::Bucket
    } else {
        FileSource::Releases
    };

    let client = arguments.connection.admin().await?;
    let path = format!("{}?new=true", path_of(&arguments.site));
    let send = || client.write(Method::PUT, &path).send_json(&settings);
    let response = client.send_with_retries(send).await?;
    let rollout = client.parse(&collect(response).await?)?;
    report_stored(screen, &client, &arguments.site, &rollout).await
}

/// Runs `site apply`: creates or replaces a site from a TOML file, and prints its links.
async fn apply(screen: &Screen, arguments: ApplyArgs) -> Outcome {
    let ApplyArgs {
        site,
        file,
        connection,
    } = arguments;
    let toml =
        std::fs::read(&file).map_err(|error| CommandError::of_file("read", &file, &error))?;

    let client = connection.admin().await?;
    let send = || {
        client
            .write(Method::PUT, &path_of(&site))
            .content_type("application/toml")
            .send_body(toml.clone())
    };
    let response = match client.send_with_retries(send).await {
        Ok(response) => response,
        Err(CommandError::Failed(why)) => {
            return Err(CommandError::Failed(format!("{}: {why}", file.display())));
        }
        Err(error) => return Err(error),
    };
    let rollout = client.parse(&collect(response).await?)?;
    report_stored(screen, &client, &site, &rollout).await
}

/// Runs `site allow-proxy`: lets the proxy rules in a site's releases or previews lead to more
/// URLs.
async fn allow_proxy(screen: &Screen, arguments: AllowProxyArgs) -> Outcome {
    let AllowProxyArgs {
        site,
        urls,
        previews,
        connection,
    } = arguments;
    let parameter = if previews { "preview_proxy" } else { "proxy" };
    let path = with_query(&path_of(&site), &[(parameter, Some(urls.join(",")))]);
    let client = connection.admin().await?;
    let rollout = client.change(Method::PATCH, &path).await?;

    let series = if previews { "previews" } else { "releases" };
    screen.note(&format!(
        "the proxy rules in the {series} of {site} may now lead to everything at or below {}",
        urls.join(", ")
    ));
    checks::report(screen, &client, &site, None, Detail::Problems).await;
    Ok(report_rollout(screen, &rollout))
}

/// Runs `site rm`: removes a site, but not its bucket.
async fn remove(screen: &Screen, RmArgs { site, connection }: RmArgs) -> Outcome {
    let client = connection.admin().await?;
    let rollout = client.change(Method::DELETE, &path_of(&site)).await?;
    screen.note(&format!(
        "the site is removed, with its names, rules and passwords; its bucket keeps all files, \
         releases and previews until `gossip-cdn bucket rm -r {site}`"
    ));
    Ok(report_rollout(screen, &rollout))
}

/// Prints the links of a site that was just created or replaced, which nodes serve it, and whether
/// its names and origins work.
async fn report_stored(
    screen: &Screen,
    client: &Client,
    site: &str,
    rollout: &RolloutResponse,
) -> Outcome {
    screen.note(&format!(
        "the site {site} is served by {}",
        counted(rollout.confirmed, "node")
    ));
    // The bucket exists, so this only fetches its description.
    let bucket = make(client, site, None).await?;
    let urls = links(client, &bucket, None);
    let checks = checks::report(screen, client, site, None, Detail::Everything).await;
    screen.show(
        &json!({ "urls": urls, "rollout": rollout, "checks": checks }),
        &urls.join("\n"),
    )?;
    Ok(report_rollout(screen, rollout))
}

/// Warns of the host names and the nodes that do not show a change of a site yet. If a live node is
/// among them, the returned tally makes the command exit with "outcome unknown".
fn report_rollout(screen: &Screen, rollout: &RolloutResponse) -> Tally {
    for name in &rollout.hidden {
        screen.note(&printable(&format!(
            "{name} does not show the release on its first page, because a rule of the site \
             answers that"
        )));
    }
    if !rollout.absent.is_empty() {
        screen.note(&printable(&format!(
            "these nodes are down, and follow when they are back: {}",
            rollout.absent.join(", ")
        )));
    }

    let mut tally = Tally::default();
    if !rollout.pending.is_empty() {
        let warning = printable(&format!(
            "these nodes do not serve it yet: {}; their logs and `doctor` say why",
            rollout.pending.join(", ")
        ));
        screen.error(&warning);
        tally.add(CommandError::Undecided(warning));
    }
    tally
}

/// Runs `site ls`: prints each host name with its site and what it serves.
async fn list(screen: &Screen, connection: Connection) -> Outcome {
    let client = connection.client().await?;
    let listing: Verbatim<SitesResponse> = client.json("/-/sites").await?;

    let mut rows = vec![header_row(&["NAME", "SITE", "SERVES"])];
    for host in listing.read.sites {
        let mut sources = Vec::new();
        if let Some(target) = host.redirects_to {
            sources.push(format!("a redirect to {target}"));
        }
        if host.bucket.is_some() {
            sources.push("its files".to_owned());
        }
        if let Some(origin) = host.origin {
            sources.push(origin);
        }
        rows.push(vec![host.name, host.site, sources.join(", ")]);
    }
    screen.show(&listing.json, &table(&rows))?;
    Ok(Tally::default())
}

/// Runs `site show`: prints the settings of a site as TOML, or with `--json`, as JSON. The
/// checks go to standard error, so that the output remains a site file.
async fn show(screen: &Screen, ShowArgs { site, connection }: ShowArgs) -> Outcome {
    let client = connection.admin().await?;
    let media_type = if screen.is_json {
        "application/json"
    } else {
        "application/toml"
    };
    let send = || {
        client
            .read(&path_of(&site))
            .insert_header((header::ACCEPT, media_type))
            .send()
    };
    let body = collect(client.send_with_retries(send).await?).await?;

    for line in String::from_utf8_lossy(&body).lines() {
        screen.raw(&(printable(line) + "\n"))?;
    }
    checks::report(screen, &client, &site, None, Detail::Everything).await;
    Ok(Tally::default())
}

/// Runs `site explain`: prints how the node would handle a request for a URL.
async fn explain(screen: &Screen, arguments: ExplainArgs) -> Outcome {
    let ExplainArgs {
        url,
        headers,
        connection,
    } = arguments;
    let client = connection.admin().await?;
    let request = client
        .write(Method::POST, "/-/explain")
        .send_json(&ExplainRequest { url, headers });
    let response = client.success(request).await?;
    let explanation: Verbatim<ExplainResponse> = client.parse(&collect(response).await?)?;
    screen.show(&explanation.json, &format_explanation(explanation.read))?;
    Ok(Tally::default())
}

/// Formats an explanation in sections, each with its heading to the left of its first line.
fn format_explanation(explanation: ExplainResponse) -> String {
    let sections = [
        ("site", vec![explanation.site]),
        ("matches", explanation.rules),
        ("needs", explanation.access),
        ("refused", Vec::from_iter(explanation.refusal)),
        ("source", vec![explanation.source]),
        ("cache", explanation.caching),
    ];
    let mut text = String::new();
    for (heading, lines) in sections {
        for (index, line) in lines.iter().enumerate() {
            let label = if index == 0 { heading } else { "" };
            text += &format!("{label:9}{}\n", printable(line));
        }
    }
    text
}
