//! Reads the folder of a site: the hashes of its files, and its rules.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use gossip_cdn_client::get::part::hash_of;
use gossip_cdn_model::ContentHash;
use gossip_cdn_schema::keys::base_name;
use gossip_cdn_schema::site::headers::{NO_PASSWORDS, is_password_rule};
use gossip_cdn_schema::site::{RULE_FILES, Rules};
use tokio::task::spawn_blocking;
use walkdir::WalkDir;

use super::netlify;
use crate::error::CommandError;
use crate::put::is_hidden;
use crate::screen::{Screen, printable};

/// A site on the local disk.
pub(super) struct Folder {
    pub(super) root: PathBuf,
    /// The hash of each file, by its path in the folder.
    pub(super) files: BTreeMap<String, ContentHash>,
    /// The texts of the rule files, which are valid.
    pub(super) rules: [String; 2],
}

impl Folder {
    pub(super) async fn read(screen: &Screen, root: PathBuf) -> Result<Self, CommandError> {
        if !root.is_dir() {
            return Err(CommandError::Usage(format!("{} is not a folder; give the one that your build has written", root.display())));
        }
        let folder = spawn_blocking(move || Self::scan(root)).await.map_err(|error| CommandError::Failed(error.to_string()))??;
        Rules::parse(&folder.rules).map_err(|error| CommandError::Failed(printable(&folder.root.join(error).to_string_lossy())))?;
        netlify::check(screen, &folder.root)?;
        if folder.files.is_empty() {
            return Err(CommandError::Failed(format!("{} has no files, so nothing was published", folder.root.display())));
        }
        if !folder.files.contains_key("index.html") {
            screen.note(&format!("{} has no index.html; is it the folder that your build has written?", folder.root.display()));
        }
        Ok(folder)
    }

    fn scan(root: PathBuf) -> Result<Self, CommandError> {
        let mut folder = Self { files: BTreeMap::new(), rules: Default::default(), root: root.clone() };
        for entry in WalkDir::new(&root).into_iter().filter_entry(|entry| !is_hidden(entry)) {
            let entry = entry.map_err(|error| CommandError::Failed(format!("cannot read the folder: {error}")))?;
            if entry.depth() > 0 && !entry.file_type().is_dir() {
                folder.add(entry.path(), entry.file_type().is_file())?;
            }
        }
        Ok(folder)
    }

    /// A link could lead to a secret outside the folder, and a site without the file would be broken.
    fn add(&mut self, file: &Path, is_regular: bool) -> Result<(), CommandError> {
        let refusal = |why: &str| CommandError::of_file("publish", file, &io::Error::other(why));
        let path = file.strip_prefix(&self.root).ok().and_then(Path::to_str).ok_or_else(|| refusal("its name is not UTF-8"))?;
        let name = base_name(path).to_ascii_lowercase();
        match RULE_FILES.iter().position(|name| *name == path) {
            _ if !is_regular => return Err(refusal("it is not a regular file; replace a symbolic link with a copy")),
            _ if path == "readyz" || path.starts_with("-/assets/") => return Err(refusal("a node answers that path itself; rename it")),
            Some(which) => {
                self.rules[which] = std::fs::read_to_string(file).map_err(|error| CommandError::of_file("read", file, &error))?
            }
            None if name == netlify::FILE => {}
            // In another folder or spelling it is an ordinary file, which visitors could read.
            None if name == "_headers" && has_password_rule(file)? => return Err(refusal(&format!("it has a password: {NO_PASSWORDS}"))),
            None => drop(self.files.insert(path.to_owned(), hash_of(file)?)),
        }
        Ok(())
    }
}

fn has_password_rule(file: &Path) -> Result<bool, CommandError> {
    let bytes = std::fs::read(file).map_err(|error| CommandError::of_file("read", file, &error))?;
    let text = String::from_utf8_lossy(&bytes);
    let mut names = text.split(['\r', '\n']).filter_map(|line| Some(line.split_once(':')?.0.trim()));
    Ok(names.any(|name| !name.starts_with('/') && is_password_rule(name)))
}
