//! Turns the users and service accounts in MinIO's export (`mc admin cluster iam export`) into
//! access keys.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::Path;

use awc::http::Method;
use gossip_cdn_model::grant::Secret;
use gossip_cdn_model::grant::scope::KeyScope;
use gossip_cdn_schema::access::{AccessKeyRequest, AccessKeysResponse};
use serde_json::Value;

use super::Import;
use super::policies::Rights;
use crate::error::CommandError;
use crate::screen::printable;

/// Most bytes of a file in the archive.
const MAX_FILE: u64 = 256 << 20;
/// The files that the import reads. If one is missing, a `Deny` could be missing with it.
const FILES: [&str; 6] = [
    "users",
    "groups",
    "policies",
    "svcaccts",
    "user_mappings",
    "group_mappings",
];

/// A user or a service account.
pub(super) struct Account {
    id: String,
    secret: Secret,
    until: Option<String>,
    /// The error says why it gets no key.
    rights: Result<Rights, String>,
}

/// The files of the archive, by their names.
struct Export(BTreeMap<&'static str, Value>);

/// Reads the archive. `signer` is the id of the import's key at the source, which is the root user
/// if it is in no file.
pub(super) fn read(file: &Path, signer: &str) -> Result<Vec<Account>, CommandError> {
    let bytes = std::fs::read(file).map_err(|error| CommandError::of_file("read", file, &error))?;
    let export = Export::unzip(&bytes);
    let export = export.ok_or_else(|| {
        CommandError::Usage(format!(
            "{} is not a file from `mc admin cluster iam export`",
            file.display()
        ))
    })?;
    let account = |id: &String, entry: &Value, rights| Account {
        id: id.clone(),
        secret: Secret::new(entry["secretKey"].as_str().unwrap_or_default()),
        // MinIO writes the year 1970 or 1 for an account that does not expire.
        until: entry["expiration"]
            .as_str()
            .filter(|time| *time > "1971")
            .map(in_utc),
        rights,
    };
    let users = export
        .entries("users")
        .map(|(id, user)| account(id, user, export.rights_of_user(id)));
    Ok(users
        .chain(
            export.entries("svcaccts").map(|(id, service)| {
                account(id, service, export.rights_of_service(service, signer))
            }),
        )
        .collect())
}

/// A time that cannot be read stays as it is, so that the node refuses it.
fn in_utc(time: &str) -> String {
    time.parse::<jiff::Timestamp>()
        .map_or_else(|_| time.to_owned(), |time| time.to_string())
}

impl Export {
    fn unzip(bytes: &[u8]) -> Option<Self> {
        let archive = rawzip::ZipArchive::from_slice(bytes).ok()?;
        let mut entries = archive.entries();
        let mut files = BTreeMap::new();
        while let Some(entry) = entries.next_entry().ok()? {
            if let Some(name) = FILES.into_iter().find(|name| {
                entry.file_path().as_ref() == format!("iam-assets/{name}.json").as_bytes()
            }) {
                let content = archive.get_entry(entry.wayfinder()).ok()?;
                let mut text = Vec::new();
                if entry.compression_method() == rawzip::CompressionMethod::DEFLATE {
                    content
                        .verifying_reader(flate2::bufread::DeflateDecoder::new(content.data()))
                        .take(MAX_FILE)
                        .read_to_end(&mut text)
                        .ok()?;
                } else {
                    content
                        .verifying_reader(content.data())
                        .read_to_end(&mut text)
                        .ok()?;
                }
                files.insert(name, serde_json::from_slice(&text).ok()?);
            }
        }
        (files.len() == FILES.len()).then_some(Self(files))
    }

    fn entries(&self, file: &str) -> impl Iterator<Item = (&String, &Value)> {
        self.0[file].as_object().into_iter().flatten()
    }

    /// What the policies of a user and of its groups allow together.
    fn rights_of_user(&self, user: &str) -> Result<Rights, String> {
        if self.0["users"][user]["status"] != "enabled" {
            return Err(format!(
                "the user {user} is disabled, or comes from another identity provider"
            ));
        }
        let is_in = |group: &Value| {
            group["members"]
                .as_array()
                .is_some_and(|all| all.iter().any(|one| one == user))
        };
        // MinIO 2025-01-20 then denies even what the user's own policies allow.
        if let Some((name, _)) = self
            .entries("groups")
            .find(|(_, group)| is_in(group) && group["status"] != "enabled")
        {
            return Err(format!("its group {name} is disabled"));
        }
        let of_groups = self
            .entries("groups")
            .filter(|(_, group)| is_in(group))
            .map(|(name, _)| &self.0["group_mappings"][name]);
        let names = of_groups
            .chain([&self.0["user_mappings"][user]])
            .filter_map(|mapping| mapping["policy"].as_str())
            .flat_map(|list| list.split(','));
        let mut rights = Rights::default();
        for name in names.map(str::trim).filter(|name| !name.is_empty()) {
            rights
                .add(&self.0["policies"][name], user)
                .map_err(|why| format!("the policy {name} {why}"))?;
        }
        Ok(rights)
    }

    /// A service account may do what both its own policy and its user allow.
    fn rights_of_service(&self, service: &Value, signer: &str) -> Result<Rights, String> {
        if service["status"] != "on" && service["status"] != "enabled" {
            return Err("it is disabled".to_owned());
        }
        let user = service["parent"].as_str().unwrap_or_default();
        let of_user = if user == signer && self.0["users"].get(user).is_none() {
            Rights::all()
        } else {
            self.rights_of_user(user)?
        };
        if service["sessionPolicy"].is_null()
            && service["claims"]["sa-policy"] == "inherited-policy"
        {
            return Ok(of_user);
        }
        let mut own = Rights::default();
        own.add(&service["sessionPolicy"], user)
            .map_err(|why| format!("its policy {why}"))?;
        Ok(own.within(&of_user))
    }
}

/// Issues a key for each account that has rights, and reports the others. `own_buckets` exist here
/// apart from this import.
pub(super) async fn issue(
    import: &Import<'_>,
    accounts: Vec<Account>,
    own_buckets: &[String],
    is_dry_run: bool,
) -> Result<(), CommandError> {
    let client = &import.client;
    for Account {
        id,
        secret,
        until,
        rights,
    } in accounts
    {
        let subject = format!("key {id}");
        for what in rights.iter().flat_map(|rights| &rights.unmapped) {
            import.report(&subject, &format!("it lacks {what}"));
        }
        let opened: Vec<&str> = own_buckets
            .iter()
            .map(String::as_str)
            .filter(|name| rights.as_ref().is_ok_and(|rights| rights.apply_to(name)))
            .collect();
        let may = match rights.and_then(|rights| checked(rights.permissions())) {
            Ok(may) => may,
            Err(why) => {
                let held = client.json::<AccessKeysResponse>("/-/keys").await?.keys;
                let verdict = if held.iter().any(|key| key.id == id) {
                    "it exists here already and keeps its rights; you may want to revoke it"
                } else {
                    "it gets no rights"
                };
                import.report(&subject, &format!("{verdict}, because {why}"));
                continue;
            }
        };
        if !opened.is_empty() {
            let what = format!(
                "its rights also cover buckets that were here before: {}. A setup file can narrow \
                 them",
                opened.join(", ")
            );
            import.warn(&format!("warning: {subject}"), &what);
        }
        let summary = printable(&format!("{subject} may {}", may.join(" ")));
        let request = AccessKeyRequest {
            name: "imported".to_owned(),
            may,
            until,
            id: Some(id),
            secret: Some(secret),
            ..Default::default()
        };
        let send = || client.write(Method::POST, "/-/keys").send_json(&request);
        match if is_dry_run {
            Ok(())
        } else {
            client.persist(send).await.map(drop)
        } {
            Ok(()) => import.screen.note(&summary),
            Err(CommandError::Failed(why) | CommandError::Conflict(why)) => {
                import.report(&subject, &why)
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn checked(permissions: Vec<String>) -> Result<Vec<String>, String> {
    if permissions.is_empty() {
        return Err("its policies allow nothing that a key can have".to_owned());
    }
    KeyScope::parse(&permissions)
        .map(|_| permissions)
        .map_err(|error| error.to_string())
}
