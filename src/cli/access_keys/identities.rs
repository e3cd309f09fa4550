//! The commands `key policy`, `key role`, `key provider` and `key explain`.

use std::path::PathBuf;

use awc::http::Method;
use clap::{Args, Subcommand};
use gossip_cdn_model::grant::policy::ACCOUNT;
use gossip_cdn_schema::access::{ExplanationResponse, PolicyRequest, Verdict};
use gossip_cdn_schema::keys::escaped;
use gossip_cdn_schema::setup::Setup;
use serde_json::json;

use super::names::key_id;
use crate::error::{CommandError, Tally};
use crate::files::key_ref::path_text;
use crate::files::remove::delete;
use crate::screen::{Screen, Verbatim, printable, table};
use crate::{Connection, Outcome};

#[derive(Debug, Subcommand)]
pub(super) enum PolicyCommand {
    /// Add or replace a policy; it applies at once to the keys and roles that name it
    Set {
        /// The name of the policy
        name: String,
        /// A file with the policy, in the JSON of AWS
        file: PathBuf,
        #[command(flatten)]
        connection: Connection,
    },
    /// Print a policy
    Show {
        /// The name of the policy
        name: String,
        #[command(flatten)]
        connection: Connection,
    },
    #[command(flatten)]
    Common(EntryCommand),
}

/// What can be done with policies, roles and providers alike.
#[derive(Debug, Subcommand)]
pub(super) enum EntryCommand {
    /// List them
    Ls {
        #[command(flatten)]
        connection: Connection,
    },
    /// Remove some, unless others need them
    Rm {
        /// Their names
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        #[command(flatten)]
        connection: Connection,
    },
}

/// The kind of entry that a command is about. Each kind is a section of a setup file.
#[derive(Clone, Copy)]
pub(super) enum Section {
    Policies,
    Roles,
    Providers,
}

#[derive(Debug, Args)]
pub(super) struct ExplainArgs {
    /// The name or id of a key, role/NAME, or '*' for a client without a key
    #[arg(value_name = "KEY")]
    who: String,
    /// An action of a policy, such as s3:GetObject
    action: String,
    /// The object or the bucket [default: the whole node]
    #[arg(value_name = "BUCKET[/KEY]", value_parser = path_text)]
    path: Option<String>,
    #[command(flatten)]
    connection: Connection,
}

/// Runs a subcommand of `key policy`.
pub(super) async fn policy(screen: &Screen, command: PolicyCommand) -> Outcome {
    match command {
        PolicyCommand::Set {
            name,
            file,
            connection,
        } => {
            let document = std::fs::read_to_string(&file)
                .map_err(|error| CommandError::of_file("read", &file, &error))?;
            let request = PolicyRequest {
                document: document.trim_end_matches(['\r', '\n']).to_owned(),
                // Replace an existing policy of that name.
                keep: false,
            };
            let client = connection.admin().await?;
            let path = format!("/-/policies/{}", escaped(&name));
            let send = || client.write(Method::PUT, &path).send_json(&request);
            client.send_with_retries(send).await?;
            screen.note(&format!(
                "The policy is set. To give it to a new key: gossip-cdn key create --policy {name}"
            ));
        }
        PolicyCommand::Show { name, connection } => {
            let setup: Setup = connection.admin().await?.json("/-/identities").await?;
            let missing = || CommandError::NotFound(format!("there is no policy {name}"));
            let document = setup.policies.get(&name).ok_or_else(missing)?;
            let lines = document
                .lines()
                .map(|line| printable(&line.replace('\t', "  ")));
            screen.show(
                &json!({ "document": document }),
                &Vec::from_iter(lines).join("\n"),
            )?;
        }
        PolicyCommand::Common(command) => {
            return list_or_remove(screen, Section::Policies, command).await;
        }
    }
    Ok(Tally::default())
}

/// Runs `ls` or `rm` for the policies, the roles or the providers, as `section` says.
pub(super) async fn list_or_remove(
    screen: &Screen,
    section: Section,
    command: EntryCommand,
) -> Outcome {
    match command {
        EntryCommand::Ls { connection } => {
            let setup: Setup = connection.admin().await?.json("/-/identities").await?;
            let json = match section {
                Section::Policies => json!({ "policies": setup.policies }),
                Section::Roles => json!({ "roles": setup.roles }),
                Section::Providers => json!({ "providers": setup.providers }),
            };
            screen.show(&json, &table(&rows(section, setup)))?;
            Ok(Tally::default())
        }
        EntryCommand::Rm { names, connection } => {
            let collection = match section {
                Section::Policies => "/-/policies",
                Section::Roles => "/-/roles",
                Section::Providers => "/-/providers",
            };
            let client = connection.admin().await?;
            delete(
                screen,
                &client,
                collection,
                names.iter().map(|name| escaped(name)),
            )
            .await
        }
    }
}

/// Returns the heading and the rows of a section's table.
fn rows(section: Section, setup: Setup) -> Vec<Vec<String>> {
    let heading: &[&str] = match section {
        Section::Policies => &["NAME", "BYTES"],
        Section::Roles => &["NAME", "PROVIDER", "CLAIMS", "MAY", "ARN"],
        Section::Providers => &["NAME", "ISSUER", "AUDIENCE"],
    };
    let mut rows = vec![heading.iter().copied().map(String::from).collect()];
    match section {
        Section::Policies => {
            for (name, document) in setup.policies {
                rows.push(vec![name, document.len().to_string()]);
            }
        }
        Section::Roles => {
            for (name, role) in setup.roles {
                let claims = role.claims.iter().map(|(name, it)| format!("{name}={it}"));
                let claims = Vec::from_iter(claims).join(" ");
                let mut may = role.may;
                for policy in role.policies.unwrap_or_default() {
                    may.push(format!("policy:{policy}"));
                }
                let arn = format!("arn:aws:iam::{ACCOUNT}:role/{name}");
                rows.push(vec![name, role.provider, claims, may.join(" "), arn]);
            }
        }
        Section::Providers => {
            for (name, provider) in setup.providers {
                let audience = provider.audience().unwrap_or_default().to_owned();
                rows.push(vec![name, provider.issuer, audience]);
            }
        }
    }
    rows
}

/// Prints whether a key, a role (`role/NAME`) or a client without a key (`*`) may do something, and
/// what decides that.
pub(super) async fn explain(screen: &Screen, arguments: ExplainArgs) -> Outcome {
    let client = arguments.connection.admin().await?;
    let mut who = arguments.who;
    let names_key = who != "*" && !who.starts_with("role/");
    if names_key {
        who = key_id(&client, &who).await?;
    }
    let query = form_urlencoded::Serializer::new(String::new())
        .append_pair("who", &who)
        .append_pair("action", &arguments.action)
        .append_pair("path", &arguments.path.unwrap_or_default())
        .finish();
    let path = format!("/-/explanation?{query}");
    let explanation: Verbatim<ExplanationResponse> = client.json(&path).await?;
    let verdict = match explanation.read.verdict {
        Verdict::Allowed => "allowed",
        Verdict::Depends => "depends on the request",
        Verdict::Refused => "refused",
    };
    let text = format!("{verdict}: {}", printable(&explanation.read.reason));
    screen.show(&explanation.json, &text)?;
    Ok(Tally::default())
}
