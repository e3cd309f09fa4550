//! The `dns` command: the domains of the name servers, and the nodes that they name.

use awc::http::Method;
use clap::{Args, Subcommand};
use gossip_cdn_schema::keys::escaped;
use gossip_cdn_schema::site::dns::{DnsNode, DnsResponse, DomainChange};

use crate::error::{CommandError, Tally};
use crate::network::NamedMembers;
use crate::screen::{Screen, Verbatim, table};
use crate::{Connection, Outcome};

/// The subcommands of `dns`.
#[derive(Debug, Subcommand)]
pub enum DnsCommand {
    /// Add a domain, or change its name servers, its fixed records and the zones of its clients
    #[command(after_help = "Example: gossip-cdn site dns set cdn.example.org --ns \
                            ns1.example.org,ns2.example.org\n         gossip-cdn dns set \
                            cdn.example.org --network 10.1.0.0/16=berlin,paris")]
    Set(SetArgs),
    /// List the domains, and which nodes are in the answers
    #[command(after_help = "Example: gossip-cdn site dns ls")]
    Ls(Connection),
    /// Remove a domain with its records
    #[command(after_help = "Example: gossip-cdn site dns rm cdn.example.org")]
    Rm(RmArgs),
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
    /// Add a fixed record, such as "@ MX 10 mail.example.org"; may be given several times
    #[arg(long, value_name = "RECORD")]
    record: Vec<String>,
    /// Send the clients in a range to the first of these zones that has a ready node; may be given
    /// several times
    #[arg(long, value_name = "RANGE=ZONES", value_parser = parse_network)]
    network: Vec<(String, Vec<String>)>,
    /// Remove a fixed record as `dns ls` shows it, or a range such as 10.1.0.0/16; may be given
    /// several times
    #[arg(long, value_name = "TEXT")]
    remove: Vec<String>,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `dns rm`.
#[derive(Debug, Args)]
pub struct RmArgs {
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

pub(crate) async fn run(screen: &Screen, command: DnsCommand) -> Outcome {
    match command {
        DnsCommand::Set(arguments) => set(screen, arguments).await?,
        DnsCommand::Ls(connection) => {
            let listed: Verbatim<DnsResponse> = connection.admin().await?.json("/-/dns").await?;
            screen.show(&listed.json, &describe(listed.read))?;
        }
        DnsCommand::Rm(RmArgs { domain, connection }) => {
            connection
                .admin()
                .await?
                .perform(Method::DELETE, &path_of(&domain))
                .await?;
        }
        DnsCommand::Withhold(WithholdArgs {
            member,
            undo,
            connection,
        }) => {
            let client = connection.admin().await?;
            let id = NamedMembers::ask(&client).await?.find(&member)?;
            client
                .perform(
                    if undo { Method::DELETE } else { Method::PUT },
                    &format!("/-/dns/withheld/{id}"),
                )
                .await?;
            screen.note("resolvers and browsers follow within about two minutes");
        }
    }
    Ok(Tally::default())
}

async fn set(
    screen: &Screen,
    SetArgs {
        domain,
        ns,
        record,
        network,
        remove,
        connection,
    }: SetArgs,
) -> Result<(), CommandError> {
    let name_servers = ns.map(|names| names.iter().map(|name| normal(name)).collect());
    let change = DomainChange {
        name_servers,
        records: record,
        networks: network.into_iter().collect(),
        remove,
    };
    let client = connection.admin().await?;
    client
        .persist(|| {
            client
                .write(Method::PATCH, &path_of(&domain))
                .send_json(&change)
        })
        .await?;
    screen.note(
        "the domain is stored; `gossip-cdn doctor` checks it, and prints the records to create at \
         your DNS provider",
    );
    Ok(())
}

fn parse_network(text: &str) -> Result<(String, Vec<String>), &'static str> {
    let (range, zones) = text
        .split_once('=')
        .ok_or("expected a range and its zones, such as 10.1.0.0/16=berlin,paris")?;
    Ok((
        range.to_owned(),
        zones
            .split(',')
            .map(|zone| zone.trim().to_owned())
            .collect(),
    ))
}

fn normal(name: &str) -> String {
    name.trim_end_matches('.').to_ascii_lowercase()
}

fn path_of(domain: &str) -> String {
    format!("/-/dns/domains/{}", escaped(&normal(domain)))
}

fn describe(DnsResponse { domains, nodes }: DnsResponse) -> String {
    let mut settings = vec![["DOMAIN", "SETTING", "VALUE"].map(String::from).to_vec()];
    for (name, domain) in domains {
        let row = |setting: &str, value| vec![name.clone(), setting.to_owned(), value];
        settings.push(row("ns", domain.name_servers.join(",")));
        settings.extend(
            domain
                .records
                .into_iter()
                .map(|record| row("record", record)),
        );
        settings.extend(
            domain
                .networks
                .iter()
                .map(|(range, zones)| row("network", format!("{range} -> {}", zones.join(",")))),
        );
    }
    let mut rows = vec![
        ["NODE", "ZONE", "ADDRESSES", "NAME SERVER", "IN THE ANSWERS"]
            .map(String::from)
            .to_vec(),
    ];
    for DnsNode {
        name,
        zone,
        addresses,
        name_server,
        left_out,
        ..
    } in nodes
    {
        rows.push(vec![
            name,
            zone.unwrap_or_default(),
            Vec::from_iter(addresses.iter().map(ToString::to_string)).join(","),
            if name_server { "yes" } else { "" }.to_owned(),
            left_out.map_or_else(|| "yes".to_owned(), |why| format!("no. {why}")),
        ]);
    }
    format!("{}\n{}", table(&settings), table(&rows))
}
