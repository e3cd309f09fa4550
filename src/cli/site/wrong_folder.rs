//! Asks before `publish` uploads a folder that does not look like the built site.
//!
//! The wrong folder takes the site down, and makes its own files public. There are two signs of it:
//!
//! 1. The folder has no `index.html`, and the live release has one.
//! 2. The top of the folder has a file of a project's source, and the live release does not.
//!
//! So a site that is meant to look like this needs only one confirmation.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use gossip_cdn_client::publish::{Build, Publication};

use crate::error::CommandError;
use crate::screen::{Screen, printable};

const HOME_PAGE: &str = "index.html";

/// The names of files and folders that a project has at its top, and a built site rarely has.
const SOURCE_NAMES: [&str; 12] = [
    "package.json",
    "node_modules",
    "hugo.toml",
    "hugo.yaml",
    "config.toml",
    "mkdocs.yml",
    "mkdocs.yaml",
    "_config.yml",
    "Gemfile",
    "book.toml",
    "Cargo.toml",
    "pyproject.toml",
];

/// The beginnings of the names of configuration files that have several possible extensions.
const SOURCE_PREFIXES: [&str; 3] = ["astro.config.", "next.config.", "vite.config."];

/// The folders that site generators write. `public` is last, because it is an input of some.
const OUTPUT_FOLDERS: [&str; 7] = ["dist", "build", "out", "_site", "site", "book", "public"];

/// Fails if `build`, which was read from `folder`, looks like the wrong folder, and the user does
/// not confirm it. Changes nothing.
pub(super) async fn check(
    screen: &Screen,
    publication: &Publication<'_>,
    folder: &Path,
    build: &Build,
) -> Result<(), CommandError> {
    let has_home_page = build.paths().any(|path| path == HOME_PAGE);
    let sources = source_names(build.paths());
    if has_home_page && sources.is_empty() {
        return Ok(());
    }

    let client = publication.client;
    let mut consequences = Vec::new();
    let live_paths = match client.live_paths(publication.site).await {
        Ok(paths) => paths,
        // A key for previews may not read the live release.
        Err(CommandError::Denied(_)) => BTreeSet::new(),
        // `--withdraw` is the way to replace a damaged release, so it must remain possible.
        Err(CommandError::Failed(why)) if publication.withdraws => {
            consequences.push(format!("replaces a release that cannot be read: {why}"));
            BTreeSet::new()
        }
        Err(error) => return Err(error),
    };

    if !has_home_page && live_paths.contains(HOME_PAGE) {
        consequences.push(format!(
            "publishes a folder without {HOME_PAGE}, although the live release has one"
        ));
    }
    let live_sources = source_names(live_paths.iter().map(String::as_str));
    let new_sources: Vec<&str> = sources.difference(&live_sources).copied().collect();
    if !new_sources.is_empty() {
        consequences.push(format!(
            "publishes all files of what looks like a project's source, with {}",
            new_sources.join(", ")
        ));
    }
    if consequences.is_empty() {
        return Ok(());
    }

    let advice = match likely_folder(folder) {
        Some(likely) => format!("did you mean {}/?", likely.display()),
        None => "give the one that your build has written".to_owned(),
    };
    screen.note(&printable(&format!(
        "{} looks like the wrong folder; {advice}",
        folder.display()
    )));
    if let Some(reviewer) = &client.reviewer
        && reviewer.confirm(&consequences)
    {
        return Ok(());
    }
    Err(CommandError::Conflict(
        "nothing was published. If this is the right folder, add --yes".into(),
    ))
}

/// Returns those first components of `paths` that are signs of a project's source.
fn source_names<'a>(paths: impl Iterator<Item = &'a str>) -> BTreeSet<&'a str> {
    let mut names = BTreeSet::new();
    for path in paths {
        let name = path.split_once('/').map_or(path, |(first, _)| first);
        let has_prefix = SOURCE_PREFIXES
            .iter()
            .any(|prefix| name.starts_with(prefix));
        if has_prefix || SOURCE_NAMES.contains(&name) {
            names.insert(name);
        }
    }
    names
}

/// Returns a folder in or beside `folder` that has a generator's usual name, and a home page.
fn likely_folder(folder: &Path) -> Option<PathBuf> {
    for project in folder.ancestors().take(2) {
        for name in OUTPUT_FOLDERS {
            let candidate = project.join(name);
            if candidate != folder && candidate.join(HOME_PAGE).is_file() {
                return Some(candidate);
            }
        }
    }
    None
}
