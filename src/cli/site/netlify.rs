//! Looks for rules in a project's `netlify.toml`, which a site does not follow.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use gossip_cdn_schema::site::headers::{NO_PASSWORDS, is_password_rule};
use toml::{Table, Value};

use crate::error::CommandError;
use crate::screen::{Screen, printable};

/// The name of the file. It is never published, because it may contain secrets.
pub(super) const FILE: &str = "netlify.toml";
/// Its sections that say how requests are answered.
const RULES: [&str; 3] = ["redirects", "headers", "edge_functions"];

/// Warns about such rules in or above the published folder, or in the current one. Fails if they restrict access.
pub(super) fn check(screen: &Screen, folder: &Path) -> Result<(), CommandError> {
    for file in files_near(folder) {
        let name = printable(&file.to_string_lossy());
        // The parser's error would quote a line, which may have a password.
        let Some(settings) = std::fs::read_to_string(&file).ok().and_then(|text| text.parse::<Table>().ok()) else {
            return Err(CommandError::Failed(format!("cannot read {name} to check it for a password rule; correct or remove it")));
        };
        let rules = Vec::from_iter(RULES.iter().filter_map(|section| settings.get(*section)));
        if rules.iter().any(|rule| restricts_access(rule)) {
            return Err(CommandError::Failed(format!("{name} restricts access, which is not supported: {NO_PASSWORDS}")));
        }
        if !rules.is_empty() {
            screen.note(&format!("the rules in {name} are not applied; put them into _redirects and _headers in the published folder"));
        }
    }
    Ok(())
}

/// The files of the projects to which a folder may belong. The search upwards ends with the folder's repository.
fn files_near(folder: &Path) -> BTreeSet<PathBuf> {
    let mut places = vec![folder.to_owned(), folder.join(".."), PathBuf::from(".")];
    let absolute = folder.canonicalize().unwrap_or_default();
    if let Some(depth) = absolute.ancestors().position(|place| place.join(".git").exists()) {
        places.extend(absolute.ancestors().take(depth + 1).map(Path::to_owned));
    }
    places.iter().filter_map(|place| place.join(FILE).canonicalize().ok()).collect()
}

/// Whether a rule asks for a password or a role.
fn restricts_access(rule: &Value) -> bool {
    if let Some(rules) = rule.as_array() {
        return rules.iter().any(restricts_access);
    }
    let mut fields = rule.as_table().into_iter().flatten();
    // The `headers` of a redirect are sent to the server behind it.
    fields.any(|(name, value)| is_password_rule(name) || name.eq_ignore_ascii_case("role") || name != "headers" && restricts_access(value))
}
