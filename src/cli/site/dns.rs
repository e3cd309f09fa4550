//! The `dns` command: the domains of the name servers, and the nodes that they name.

use std::path::PathBuf;

use awc::http::Method;
use clap::{Args, Subcommand};
use gossip_cdn_schema::keys::escaped;
use gossip_cdn_schema::site::dns::{DnsNode, DnsResponse, DomainChange, DomainChanged};
use serde_json::json;

use crate::client::collect;
use crate::error::{CommandError, Tally};
use crate::network::NamedMembers;
use crate::screen::{Screen, Verbatim, header_row, printable, table};
use crate::{Connection, Outcome};

/// The subcommands of `dns`.
#[derive(Debug, Subcommand)]
pub enum DnsCommand {
    /// Add a domain, or change its name servers, its fixed records and the zones of its clients
    #[command(after_help = "Example: gossip-cdn site dns set cdn.example.org --ns \
                            ns1.example.org,ns2.example.org\n         gossip-cdn dns set \
                            cdn.example.org --network 10.1.0.0/16=berlin,paris")]
    Set(SetArgs),
    /// Replace the fixed records of a domain with those of a zone file, or add the domain
    #[command(after_help = "Example: gossip-cdn site dns apply example.org example.org.zone")]
    Apply(ApplyArgs),
    /// Print the fixed records of a domain as a zone file
    #[command(after_help = "Example: gossip-cdn site dns show example.org")]
    Show(DomainArgs),
    /// List the domains, and which nodes are in the answers
    #[command(after_help = "Example: gossip-cdn site dns ls")]
    Ls(Connection),
    /// Remove a domain with its records
    #[command(after_help = "Example: gossip-cdn site dns rm cdn.example.org")]
    Rm(DomainArgs),
    /// Take a node out of the answers, for example before maintenance
    #[command(after_help = "Example: gossip-cdn site dns withhold node2")]
    Withhold(WithholdArgs),
}

/// Arguments of `dns set`.
#[derive(Debug, Args)]
pub struct SetArgs {
    /// The domain that you delegate to the nodes
    domain: String,
    /// Host names of the nodes with --dns, separated by commas; replaces the present ones
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    ns: Option<Vec<String>>,
    /// Add a fixed record as in a zone file, such as "@ MX 10 mail.example.org."; may be given
    /// several times
    #[arg(long, value_name = "RECORD")]
    record: Vec<String>,
    /// Send the clients in a range to the first of these zones that has a ready node; may be given
    /// several times
    #[arg(long, value_name = "RANGE=ZONES", value_parser = parse_network)]
    network: Vec<(String, Vec<String>)>,
    /// Remove a fixed record, or a range such as 10.1.0.0/16; may be given several times
    #[arg(long, value_name = "TEXT")]
    remove: Vec<String>,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `dns apply`.
#[derive(Debug, Args)]
pub struct ApplyArgs {
    /// The domain that you delegate to the nodes
    domain: String,
    /// Its zone file, as BIND reads it and DNS providers export it
    file: PathBuf,
    /// Host names of the nodes with --dns, separated by commas; replaces those in the file
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    ns: Option<Vec<String>>,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `dns show` and `dns rm`.
#[derive(Debug, Args)]
pub struct DomainArgs {
    /// The domain
    domain: String,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `dns withhold`.
#[derive(Debug, Args)]
pub struct WithholdArgs {
    /// Name of the node, or the beginning of its id
    member: String,
    /// Put it back into the answers
    #[arg(long)]
    undo: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Runs a subcommand of `site dns`.
pub(crate) async fn run(screen: &Screen, command: DnsCommand) -> Outcome {
    match command {
        DnsCommand::Set(arguments) => set(screen, arguments).await,
        DnsCommand::Apply(arguments) => apply(screen, arguments).await,
        DnsCommand::Show(arguments) => show(screen, arguments).await,
        DnsCommand::Ls(connection) => list(screen, connection).await,
        DnsCommand::Rm(arguments) => remove(arguments).await,
        DnsCommand::Withhold(arguments) => withhold(screen, arguments).await,
    }
}

/// Adds a domain, or changes its name servers, records and networks.
async fn set(screen: &Screen, arguments: SetArgs) -> Outcome {
    let change = DomainChange {
        name_servers: arguments.ns.as_deref().map(normalize_all),
        zone_file: None,
        records: arguments.record,
        networks: arguments.network.into_iter().collect(),
        remove: arguments.remove,
    };
    send_change(screen, arguments.connection, &arguments.domain, &change).await
}

/// Replaces the records of a domain with those of a zone file.
async fn apply(screen: &Screen, arguments: ApplyArgs) -> Outcome {
    let file = &arguments.file;
    let bytes = std::fs::read(file).map_err(|error| CommandError::of_file("read", file, &error))?;
    let change = DomainChange {
        name_servers: arguments.ns.as_deref().map(normalize_all),
        // The file need not be UTF-8, because its comments may have any encoding. If the lossy
        // conversion changes a record, the node refuses that record.
        zone_file: Some(String::from_utf8_lossy(&bytes).into_owned()),
        ..DomainChange::default()
    };
    match send_change(screen, arguments.connection, &arguments.domain, &change).await {
        // The node's error may name a line, but cannot know the name of the file.
        Err(CommandError::Failed(why)) => {
            Err(CommandError::Failed(format!("{}: {why}", file.display())))
        }
        outcome => outcome,
    }
}

/// Sends a change of a domain. Prints the records that it has removed, and warnings about records
/// that are stored but not served.
async fn send_change(
    screen: &Screen,
    connection: Connection,
    domain: &str,
    change: &DomainChange,
) -> Outcome {
    let client = connection.admin().await?;
    let path = path_of(domain);
    let send = || client.write(Method::PATCH, &path).send_json(change);
    let changed: DomainChanged =
        client.parse(&collect(client.send_with_retries(send).await?).await?)?;

    for record in &changed.removed {
        screen.note(&format!("removed: {}", printable(record)));
    }
    for warning in &changed.warnings {
        screen.note(&format!("warning: {}", printable(warning)));
    }
    screen.note(
        "the domain is stored; `gossip-cdn doctor` checks it, and prints the records to create at \
         your DNS provider",
    );
    Ok(Tally::default())
}

/// Prints a domain as a zone file, without any control characters except the line breaks.
async fn show(screen: &Screen, DomainArgs { domain, connection }: DomainArgs) -> Outcome {
    let client = connection.admin().await?;
    let send = || client.read(&path_of(&domain)).send();
    let body = collect(client.send_with_retries(send).await?).await?;
    let mut file = String::new();
    for line in String::from_utf8_lossy(&body).lines() {
        file += &(printable(line) + "\n");
    }
    screen.show(&json!({ "zone_file": file }), &file)?;
    Ok(Tally::default())
}

/// Prints a table of the domains' settings, and a table of the nodes.
async fn list(screen: &Screen, connection: Connection) -> Outcome {
    let client = connection.admin().await?;
    let listing: Verbatim<DnsResponse> = client.json("/-/dns").await?;
    let text = format!(
        "{}\n{}",
        domain_table(&listing.read),
        node_table(listing.read.nodes)
    );
    screen.show(&listing.json, &text)?;
    Ok(Tally::default())
}

async fn remove(DomainArgs { domain, connection }: DomainArgs) -> Outcome {
    let client = connection.admin().await?;
    client.perform(Method::DELETE, &path_of(&domain)).await?;
    Ok(Tally::default())
}

/// Takes a node out of the DNS answers, or with `--undo`, puts it back.
async fn withhold(screen: &Screen, arguments: WithholdArgs) -> Outcome {
    let client = arguments.connection.admin().await?;
    let id = NamedMembers::fetch(&client)
        .await?
        .find(&arguments.member)?;
    let method = if arguments.undo {
        Method::DELETE
    } else {
        Method::PUT
    };
    client
        .perform(method, &format!("/-/dns/withheld/{id}"))
        .await?;
    screen.note("resolvers and browsers follow within about two minutes");
    Ok(Tally::default())
}

/// Splits the value of `--network` into an address range and its zones.
fn parse_network(text: &str) -> Result<(String, Vec<String>), &'static str> {
    let (range, zones) = text
        .split_once('=')
        .ok_or("expected a range and its zones, such as 10.1.0.0/16=berlin,paris")?;
    let zones = zones.split(',').map(|zone| zone.trim().to_owned());
    Ok((range.to_owned(), zones.collect()))
}

/// Returns a DNS name in lowercase, without a final dot.
fn normalize(name: &str) -> String {
    name.trim_end_matches('.').to_ascii_lowercase()
}

fn normalize_all(names: &[String]) -> Vec<String> {
    names.iter().map(|name| normalize(name)).collect()
}

fn path_of(domain: &str) -> String {
    format!("/-/dns/domains/{}", escaped(&normalize(domain)))
}

/// Formats the name servers, fixed records and networks of all domains as a table.
fn domain_table(dns: &DnsResponse) -> String {
    let mut rows = vec![header_row(&["DOMAIN", "SETTING", "VALUE"])];
    for (name, domain) in &dns.domains {
        let row = |setting: &str, value| vec![name.clone(), setting.to_owned(), value];
        rows.push(row("ns", domain.name_servers.join(",")));
        for record in &domain.records {
            rows.push(row("record", record.clone()));
        }
        for (range, zones) in &domain.networks {
            rows.push(row("network", format!("{range} -> {}", zones.join(","))));
        }
    }
    table(&rows)
}

/// Formats nodes as a table that shows whether each of them appears in DNS answers.
fn node_table(nodes: Vec<DnsNode>) -> String {
    let mut rows = vec![header_row(&[
        "NODE",
        "ZONE",
        "ADDRESSES",
        "NAME SERVER",
        "IN THE ANSWERS",
    ])];
    for node in nodes {
        let addresses: Vec<String> = node.addresses.iter().map(ToString::to_string).collect();
        let name_server_cell = if node.name_server { "yes" } else { "" };
        let answers_cell = match node.left_out {
            None => "yes".to_owned(),
            Some(why) => format!("no. {why}"),
        };
        rows.push(vec![
            node.name,
            node.zone.unwrap_or_default(),
            addresses.join(","),
            name_server_cell.to_owned(),
            answers_cell,
        ]);
    }
    table(&rows)
}
