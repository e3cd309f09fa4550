//! Turns the users and service accounts in MinIO's export (`mc admin cluster iam export`) into
//! access keys.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::Path;

use awc::http::Method;
use gossip_cdn_model::grant::policy::{Policy, Requester};
use gossip_cdn_model::grant::scope::KeyScope;
use gossip_cdn_model::grant::{MAX_NAME, Secret};
use gossip_cdn_schema::access::{AccessKeyRequest, AccessKeysResponse, PolicyRequest};
use gossip_cdn_schema::keys::escaped;
use serde_json::Value;

use super::Import;
use super::policies::{adapt, for_user};
use super::source::in_utc;
use crate::error::CommandError;
use crate::screen::printable;

/// The maximum size of a decompressed file of the archive, in bytes.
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
    /// The name that its key gets.
    name: String,
    secret: Secret,
    until: Option<String>,
    /// The account's rights, or the reason why it gets no key.
    rights: Result<Rights, String>,
}

/// The policies of an account, each with the name that it gets here.
#[derive(Default)]
struct Rights {
    /// Whether it belongs to MinIO's root user.
    is_of_root: bool,
    policies: BTreeMap<String, Policy>,
    /// The own policy of a service account, which must allow each request too.
    limit: Option<(String, Policy)>,
}

/// MinIO's export of its users, groups and policies.
struct Export {
    /// The JSON of each of [`FILES`], by its name.
    files: BTreeMap<&'static str, Value>,
}

/// Reads the users and service accounts in the archive `file`. `source_key_id` is the id of the
/// import's key at the source.
pub(super) fn read(file: &Path, source_key_id: &str) -> Result<Vec<Account>, CommandError> {
    let bytes = std::fs::read(file).map_err(|error| CommandError::of_file("read", file, &error))?;
    let Some(export) = Export::unzip(&bytes) else {
        return Err(CommandError::Usage(format!(
            "{} is not a file from `mc admin cluster iam export`",
            file.display()
        )));
    };

    let mut accounts = Vec::new();
    for (id, user) in export.entries("users") {
        accounts.push(Account::new(id, user, export.rights_of_user(id)));
    }
    for (id, service) in export.entries("svcaccts") {
        let rights = export.rights_of_service(id, service, source_key_id);
        accounts.push(Account::new(id, service, rights));
    }
    Ok(accounts)
}

impl Account {
    /// Creates an account with the secret and the expiry time of its `entry` in the export.
    fn new(id: &str, entry: &Value, rights: Result<Rights, String>) -> Self {
        // MinIO writes the year 1970 or 1 for an account that does not expire. The time begins with
        // its year, so it can be compared as text.
        let expiration = entry["expiration"].as_str().filter(|time| *time > "1971");
        Self {
            id: id.to_owned(),
            name: key_name(id, entry),
            secret: Secret::new(entry["secretKey"].as_str().unwrap_or_default()),
            until: expiration.map(in_utc),
            rights,
        }
    }
}

/// Returns the name for the key of the account `id`, which tells people whose key it is. The name
/// has no control characters, and at most [`MAX_NAME`] bytes.
fn key_name(id: &str, entry: &Value) -> String {
    let own_name = entry["name"].as_str().filter(|name| !name.is_empty());
    let mut name = match (entry["parent"].as_str(), own_name) {
        (None, _) => format!("MinIO user {id}"),
        (Some(user), None) => format!("MinIO service account of {user}"),
        (Some(user), Some(own_name)) => format!("{own_name} (MinIO user {user})"),
    };
    name.retain(|character| !character.is_control());
    name.truncate(name.floor_char_boundary(MAX_NAME));
    name
}

impl Export {
    /// Reads a ZIP archive. Returns `None` if it is damaged, or lacks one of [`FILES`].
    fn unzip(bytes: &[u8]) -> Option<Self> {
        let archive = rawzip::ZipArchive::from_slice(bytes).ok()?;
        let mut entries = archive.entries();
        let mut files = BTreeMap::new();
        while let Some(entry) = entries.next_entry().ok()? {
            let Some(name) = name_of_needed_file(entry.file_path().as_ref()) else {
                continue;
            };
            let file = archive.get_entry(entry.wayfinder()).ok()?;
            let mut json = Vec::new();
            if entry.compression_method() == rawzip::CompressionMethod::DEFLATE {
                let decoder = flate2::bufread::DeflateDecoder::new(file.data());
                let mut reader = file.verifying_reader(decoder).take(MAX_FILE);
                reader.read_to_end(&mut json).ok()?;
            } else {
                let mut reader = file.verifying_reader(file.data());
                reader.read_to_end(&mut json).ok()?;
            }
            files.insert(name, serde_json::from_slice(&json).ok()?);
        }

        let is_complete = files.len() == FILES.len();
        is_complete.then_some(Self { files })
    }

    /// Returns the fields of the JSON object in `file`.
    fn entries(&self, file: &str) -> impl Iterator<Item = (&String, &Value)> {
        self.files[file].as_object().into_iter().flatten()
    }

    /// Returns the rights that the policies of `user` and of its groups grant together, or the
    /// reason why the user gets no key.
    fn rights_of_user(&self, user: &str) -> Result<Rights, String> {
        if self.files["users"][user]["status"] != "enabled" {
            return Err(format!(
                "the user {user} is disabled, or comes from another identity provider"
            ));
        }

        let mut mappings = Vec::new();
        for (name, group) in self.entries("groups") {
            if !has_member(group, user) {
                continue;
            }
            // With a disabled group, MinIO 2025-01-20 denies even what the user's own policies
            // allow.
            if group["status"] != "enabled" {
                return Err(format!("its group {name} is disabled"));
            }
            mappings.push(&self.files["group_mappings"][name]);
        }
        mappings.push(&self.files["user_mappings"][user]);

        let mut rights = Rights::default();
        for name in mappings.into_iter().flat_map(policy_names) {
            let policy = adapt(&self.files["policies"][name])
                .map_err(|why| format!("the policy {name} {why}"))?;
            rights.policies.insert(name.to_owned(), policy);
        }
        Ok(rights)
    }

    /// Returns the rights of a service account, or the reason why it gets no key. A service account
    /// may do what both its own policy and its user allow.
    fn rights_of_service(
        &self,
        id: &str,
        service: &Value,
        source_key_id: &str,
    ) -> Result<Rights, String> {
        let is_enabled = service["status"] == "on" || service["status"] == "enabled";
        if !is_enabled {
            return Err("it is disabled".to_owned());
        }

        let user = service["parent"].as_str().unwrap_or_default();
        // The export does not list MinIO's root user. So if the key with which the import reads the
        // source is not listed, it is root's key. The service accounts of root have a parent with
        // all rights.
        let is_source_key_root = self.files["users"].get(source_key_id).is_none();
        let is_root = is_source_key_root && user == source_key_id;
        let mut rights = Rights {
            is_of_root: is_root,
            ..Rights::default()
        };
        if !is_root {
            for (name, policy) in self.rights_of_user(user)?.policies {
                let own = for_user(&policy, user).map_err(|why| format!("a policy {why}"))?;
                // A policy in which the user's name was filled in is stored under a name of its
                // own.
                let name = if own == policy {
                    name
                } else {
                    format!("{name}@{user}")
                };
                rights.policies.insert(name, own);
            }
        }

        let policy = &service["sessionPolicy"];
        // An account without a policy of its own has all the rights of its user.
        if policy.is_null() && service["claims"]["sa-policy"] == "inherited-policy" {
            return Ok(rights);
        }
        let limit = adapt(policy).and_then(|policy| for_user(&policy, user));
        let limit = limit.map_err(|why| format!("its policy {why}"))?;
        rights.limit = Some((format!("limit@{id}"), limit));
        Ok(rights)
    }
}

impl Rights {
    /// Returns all policies that must be stored for the key, each with its name.
    fn policies_and_limit(&self) -> impl Iterator<Item = (&String, &Policy)> {
        let limit = self.limit.iter().map(|(name, policy)| (name, policy));
        self.policies.iter().chain(limit)
    }

    /// Returns the permissions of the key, or the reason why no key can have them.
    fn permissions(&self) -> Result<Vec<String>, String> {
        let mut permissions = Vec::new();
        if self.is_of_root {
            permissions.push("admin:*".to_owned());
        }
        permissions.extend(self.policies.keys().map(|name| format!("policy:{name}")));
        if permissions.is_empty() {
            return Err("it has no policy".to_owned());
        }
        if let Some((name, _)) = &self.limit {
            permissions.push(format!("limit:{name}"));
        }
        // Parse them only to find out whether a node would accept them.
        KeyScope::parse(&permissions).map_err(|error| error.to_string())?;
        Ok(permissions)
    }

    /// Returns whether the policies name an action of MinIO's admin API.
    fn has_admin_actions(&self) -> bool {
        let mut policies = self.policies.values();
        policies.any(|policy| policy.text().contains("\"admin:"))
    }

    /// Returns whether these rights may allow the key `id` anything in `bucket`.
    fn may_reach_bucket(&self, id: &str, bucket: &str) -> bool {
        let key = Requester {
            name: Some(id.to_owned()),
            ..Requester::default()
        };
        // `places` gives each resource of an `Allow` as its text before the first wildcard.
        let is_in_bucket =
            |(beginning, has_wildcard): &(String, bool)| match beginning.split_once('/') {
                Some((name, _)) => name == bucket,
                None => beginning == bucket || (*has_wildcard && bucket.starts_with(beginning)),
            };
        let mentions_bucket =
            |policy: &Policy| policy.resource_prefixes(&key).iter().any(is_in_bucket);

        if let Some((_, limit)) = &self.limit
            && !mentions_bucket(limit)
        {
            return false;
        }
        self.is_of_root || self.policies.values().any(mentions_bucket)
    }
}

/// Returns the member of [`FILES`] that has this path in the archive, if any.
fn name_of_needed_file(path: &[u8]) -> Option<&'static str> {
    FILES
        .into_iter()
        .find(|name| path == format!("iam-assets/{name}.json").as_bytes())
}

fn has_member(group: &Value, user: &str) -> bool {
    group["members"]
        .as_array()
        .is_some_and(|members| members.iter().any(|member| member == user))
}

/// Returns the names of the policies that a mapping attaches to a user or a group.
fn policy_names(mapping: &Value) -> impl Iterator<Item = &str> {
    let list = mapping["policy"].as_str().unwrap_or_default();
    list.split(',')
        .map(str::trim)
        .filter(|name| !name.is_empty())
}

/// Issues an access key for each MinIO account that has rights, and reports the other accounts.
/// Warns if a key also gives access to one of `native_buckets`, which have data that is not from
/// the source.
pub(super) async fn issue_keys(
    import: &Import<'_>,
    accounts: Vec<Account>,
    native_buckets: &[String],
    is_dry_run: bool,
) -> Result<(), CommandError> {
    let existing: AccessKeysResponse = import.client.json("/-/keys").await?;
    for account in accounts {
        let subject = format!("key {}", account.id);
        let rights = match account.rights {
            Ok(rights) => rights,
            Err(why) => {
                report_no_key(import, &account.id, &why).await?;
                continue;
            }
        };
        let permissions = match rights.permissions() {
            Ok(permissions) => permissions,
            Err(why) => {
                report_no_key(import, &account.id, &why).await?;
                continue;
            }
        };
        // A key that exists keeps its rights, so this import opens nothing to it.
        if !existing.keys.iter().any(|key| key.id == account.id) {
            warn_of_opened_buckets(import, &account.id, &rights, native_buckets);
        }
        if rights.has_admin_actions() {
            let warning = "MinIO's admin actions in its policies give nothing here";
            import.warn_once(&format!("warning: {subject}"), warning);
        }

        let summary = printable(&format!("{subject} may {}", permissions.join(" ")));
        if let Err(why) = store_policies(import, &rights, is_dry_run).await? {
            report_no_key(import, &account.id, &why).await?;
            continue;
        }
        let request = AccessKeyRequest {
            name: account.name,
            may: permissions,
            until: account.until,
            id: Some(account.id),
            secret: Some(account.secret),
            ..Default::default()
        };
        let path = format!("/-/keys?dry_run={is_dry_run}");
        let send = || import.client.write(Method::POST, &path).send_json(&request);
        match import.client.send_with_retries(send).await {
            Ok(_) => import.screen.note(&summary),
            Err(CommandError::Failed(why) | CommandError::Conflict(why)) => {
                import.report_loss(&subject, &why)
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Stores the policies that a key names. The inner error says why one was refused. No policy is
/// replaced, because other keys may have it.
async fn store_policies(
    import: &Import<'_>,
    rights: &Rights,
    is_dry_run: bool,
) -> Result<Result<(), String>, CommandError> {
    for (name, policy) in rights.policies_and_limit() {
        let request = PolicyRequest {
            document: policy.text().to_owned(),
            // Fail instead of replacing another policy of that name.
            keep: true,
        };
        let path = format!("/-/policies/{}?dry_run={is_dry_run}", escaped(name));
        let send = || import.client.write(Method::PUT, &path).send_json(&request);
        match import.client.send_with_retries(send).await {
            Ok(_) => {}
            Err(CommandError::Failed(why) | CommandError::Conflict(why)) => {
                return Ok(Err(format!("the policy {name} was refused: {why}")));
            }
            Err(error) => return Err(error),
        }
    }
    Ok(Ok(()))
}

/// Reports why the account `id` gets no key, and whether a key with that id exists already.
async fn report_no_key(import: &Import<'_>, id: &str, why: &str) -> Result<(), CommandError> {
    let listing: AccessKeysResponse = import.client.json("/-/keys").await?;
    let consequence = if listing.keys.iter().any(|key| key.id == id) {
        "it exists here already and keeps its rights; you may want to revoke it"
    } else {
        "it gets no rights"
    };
    import.report_loss(
        &format!("key {id}"),
        &format!("{consequence}, because {why}"),
    );
    Ok(())
}

/// Warns if `rights` allow the key `id` anything in one of `native_buckets`.
fn warn_of_opened_buckets(
    import: &Import<'_>,
    id: &str,
    rights: &Rights,
    native_buckets: &[String],
) {
    let opened: Vec<&str> = native_buckets
        .iter()
        .map(String::as_str)
        .filter(|name| rights.may_reach_bucket(id, name))
        .collect();
    if !opened.is_empty() {
        let message = format!(
            "its rights also cover buckets that were here before: {}. They may cover later ones \
             too. To narrow them, give the key both `may = [...]` and `policies = []` in a setup \
             file",
            opened.join(", ")
        );
        import.warn_once(&format!("warning: key {id}"), &message);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_key_is_named_after_its_account_within_the_limit_of_a_name() {
        assert_eq!(key_name("ada", &json!({})), "MinIO user ada");
        let service = |name: &str| key_name("X7", &json!({"parent": "ada", "name": name}));
        assert_eq!(service(""), "MinIO service account of ada");
        assert_eq!(service("back\nups"), "backups (MinIO user ada)");
        assert_eq!(service(&"€".repeat(30)), "€".repeat(21));
    }
}
