//! The `site` command: creates, shows, changes, explains and removes sites (proposal 0059).

pub(crate) mod access_logs;
pub(crate) mod dns;
pub(crate) mod hosts;
pub(crate) mod purge;
pub(crate) mod releases;
pub(crate) mod tail;
pub(crate) mod traffic;

use std::path::PathBuf;

use awc::http::{Method, header};
use clap::{Args, Subcommand};
use gossip_cdn_model::bucket::site::{FileSource, Preset, SiteSettings};
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::site::admin::{
    ExplainRequest, ExplainResponse, RolloutResponse, SiteResponse, SitesResponse,
};
use serde_json::json;

use crate::bucket::{links, make, name};
use crate::client::{Client, collect, with_query};
use crate::error::{CommandError, Tally};
use crate::screen::{Screen, Verbatim, printable, table};
use crate::{Connection, Outcome};

/// The subcommands of `site`.
#[derive(Debug, Subcommand)]
pub enum SiteCommand {
    /// Create a site in front of a web server, a bucket or releases; all nodes serve it at once
    #[command(
        after_help = "Example: gossip-cdn site create blog --domain www.example.org --origin http://10.0.0.5 --preset wordpress\n         \
                            gossip-cdn site create photos --domain photos.example.org --plain"
    )]
    Create(CreateArgs),
    /// List the host names of all sites
    #[command(after_help = "Example: gossip-cdn site ls")]
    Ls(Connection),
    /// Print a site as a file that `apply` takes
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
    #[arg(long, value_name = "NAME", value_parser = preset, requires = "origin")]
    preset: Option<Preset>,
    /// Serve the objects of the bucket as they are, to those who may read them
    #[arg(long)]
    plain: bool,
    #[command(flatten)]
    connection: Connection,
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
    connection: Connection,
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
    connection: Connection,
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

fn preset(text: &str) -> Result<Preset, String> {
    serde_json::from_value(text.into()).map_err(|error| error.to_string())
}

pub(crate) async fn run(screen: &Screen, command: SiteCommand) -> Outcome {
    match command {
        SiteCommand::Create(arguments) => create(screen, arguments).await,
        SiteCommand::Ls(arguments) => list(screen, arguments).await,
        SiteCommand::Show(arguments) => show(screen, arguments).await,
        SiteCommand::Apply(arguments) => apply(screen, arguments).await,
        SiteCommand::AllowProxy(AllowProxyArgs {
            site,
            urls,
            previews,
            connection,
        }) => {
            let path = with_query(
                &path_of(&site),
                &[(
                    if previews { "preview_proxy" } else { "proxy" },
                    Some(urls.join(",")),
                )],
            );
            let rollout = connection
                .admin()
                .await?
                .change(Method::PATCH, &path)
                .await?;
            let series = if previews { "previews" } else { "releases" };
            screen.note(&format!(
                "the proxy rules in the {series} of {site} may now lead to everything at or below \
                 {}",
                urls.join(", ")
            ));
            Ok(report_rollout(screen, &rollout))
        }
        SiteCommand::Explain(arguments) => explain(screen, arguments).await,
        SiteCommand::Rm(RmArgs { site, connection }) => {
            let rollout = connection
                .admin()
                .await?
                .change(Method::DELETE, &path_of(&site))
                .await?;
            screen.note(&format!(
                "the site is removed; its bucket stays until `gossip-cdn bucket rm -r {site}`"
            ));
            Ok(report_rollout(screen, &rollout))
        }
        SiteCommand::Purge(arguments) => purge::run(screen, arguments).await,
        SiteCommand::Tail(arguments) => tail::run(screen, arguments).await,
        SiteCommand::AccessLog(command) => access_logs::run(screen, command).await,
        SiteCommand::Dns(command) => dns::run(screen, command).await,
        SiteCommand::Releases(arguments) => releases::releases(screen, arguments).await,
        SiteCommand::Rollback(arguments) => releases::rollback(screen, arguments).await,
    }
}

fn path_of(site: &str) -> String {
    format!("/-/sites/{site}")
}

async fn create(
    screen: &Screen,
    CreateArgs {
        site,
        domain,
        redirect_from,
        origin,
        preset,
        plain,
        connection,
    }: CreateArgs,
) -> Outcome {
    let lowercase =
        |names: Vec<String>| names.iter().map(|name| name.to_ascii_lowercase()).collect();
    let settings = SiteSettings {
        domains: lowercase(domain),
        redirect_from: lowercase(redirect_from),
        files: if plain {
            FileSource::Bucket
        } else {
            FileSource::Releases
        },
        preset,
        ..if origin.is_empty() {
            SiteSettings::default()
        } else {
            SiteSettings::in_front_of(origin)
        }
    };
    let client = connection.admin().await?;
    let send = || {
        client
            .write(Method::PUT, &format!("{}?new=true", path_of(&site)))
            .send_json(&settings)
    };
    let rollout = client.parse(&collect(client.persist(send).await?).await?)?;
    report_stored(screen, &client, &site, &rollout).await
}

async fn apply(
    screen: &Screen,
    ApplyArgs {
        site,
        file,
        connection,
    }: ApplyArgs,
) -> Outcome {
    let text =
        std::fs::read(&file).map_err(|error| CommandError::of_file("read", &file, &error))?;
    let client = connection.admin().await?;
    let send = || {
        client
            .write(Method::PUT, &path_of(&site))
            .content_type("application/toml")
            .send_body(text.clone())
    };
    let response = match client.persist(send).await {
        Err(CommandError::Failed(why)) => {
            return Err(CommandError::Failed(format!("{}: {why}", file.display())));
        }
        response => response?,
    };
    report_stored(
        screen,
        &client,
        &site,
        &client.parse(&collect(response).await?)?,
    )
    .await
}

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
    let links = links(client, &make(client, site, None).await?, None);
    screen.show(
        &json!({ "urls": links, "rollout": rollout }),
        &links.join("\n"),
    )?;
    Ok(report_rollout(screen, rollout))
}

/// Names the nodes that do not serve a change yet. If a live one is among them, the outcome is
/// undecided.
fn report_rollout(
    screen: &Screen,
    RolloutResponse {
        pending,
        absent,
        hidden,
        ..
    }: &RolloutResponse,
) -> Tally {
    let mut tally = Tally::default();
    for name in hidden {
        screen.note(&printable(&format!(
            "{name} does not show the release on its first page, because a rule of the site \
             answers that"
        )));
    }
    if !absent.is_empty() {
        screen.note(&printable(&format!(
            "these nodes are down, and follow when they are back: {}",
            absent.join(", ")
        )));
    }
    if !pending.is_empty() {
        let warning = printable(&format!(
            "these nodes do not serve it yet: {}; their logs and `doctor` say why",
            pending.join(", ")
        ));
        screen.note(&warning);
        tally.add(CommandError::Undecided(warning));
    }
    tally
}

async fn list(screen: &Screen, connection: Connection) -> Outcome {
    let listed: Verbatim<SitesResponse> = connection.client().await?.json("/-/sites").await?;
    let mut rows = vec![["NAME", "SITE", "SERVES"].map(str::to_owned).to_vec()];
    for SiteResponse {
        name,
        site,
        redirects_to,
        bucket,
        origin,
    } in listed.read.sites
    {
        let sources = [
            redirects_to.map(|to| format!("a redirect to {to}")),
            bucket.map(|_| "its files".to_owned()),
            origin,
        ];
        rows.push(vec![
            name,
            site,
            Vec::from_iter(sources.into_iter().flatten()).join(", "),
        ]);
    }
    screen
        .show(&listed.json, &table(&rows))
        .map(|()| Tally::default())
}

async fn show(screen: &Screen, ShowArgs { site, connection }: ShowArgs) -> Outcome {
    let client = connection.admin().await?;
    let accepted = if screen.is_json {
        "application/json"
    } else {
        "application/toml"
    };
    let response = client
        .persist(|| {
            client
                .read(&path_of(&site))
                .insert_header((header::ACCEPT, accepted))
                .send()
        })
        .await?;
    String::from_utf8_lossy(&collect(response).await?)
        .lines()
        .try_for_each(|line| screen.raw(&(printable(line) + "\n")))?;
    Ok(Tally::default())
}

async fn explain(
    screen: &Screen,
    ExplainArgs {
        url,
        headers,
        connection,
    }: ExplainArgs,
) -> Outcome {
    let client = connection.admin().await?;
    let response = client
        .success(
            client
                .write(Method::POST, "/-/explain")
                .send_json(&ExplainRequest { url, headers }),
        )
        .await?;
    let said: Verbatim<ExplainResponse> = client.parse(&collect(response).await?)?;
    let mut text = String::new();
    let ExplainResponse {
        site,
        rules,
        access,
        source,
        caching,
    } = said.read;
    for (heading, lines) in [
        ("site", vec![site]),
        ("matches", rules),
        ("needs", access),
        ("source", vec![source]),
        ("cache", caching),
    ] {
        for (at, line) in lines.iter().enumerate() {
            text += &format!(
                "{:9}{}\n",
                if at == 0 { heading } else { "" },
                printable(line)
            );
        }
    }
    screen.show(&said.json, &text)?;
    Ok(Tally::default())
}
