//! Reads the folder of a site: the hashes of its files, and its rules.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use gossip_cdn_model::ContentHash;
use gossip_cdn_platform::password::hash_login;
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_schema::keys::base_name;
use gossip_cdn_schema::site::headers::{HeaderRules, is_password_rule, take_passwords};
use gossip_cdn_schema::site::redirects::Redirects;
use gossip_cdn_schema::site::{Password, RULE_FILES, Remark, Rules};
use walkdir::WalkDir;

use super::{cloudflare, host_features, netlify};
use crate::Error;
use crate::client::printable;
use crate::get::partial::hash_of;

/// The maximum number of wrong lines that an error lists.
const MAX_LISTED_ERRORS: usize = 20;
/// The index of `_redirects` in [`RULE_FILES`] and in [`Build::rules`].
const REDIRECTS: usize = 0;
/// The index of `_headers` in [`RULE_FILES`] and in [`Build::rules`].
const HEADERS: usize = 1;

/// The host for which `_redirects` and `_headers` were written. Both hosts accept the same lines,
/// but give them different meanings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// The default status is 301, and a file wins over a rule that is not forced.
    Netlify,
    /// The default status is 302, and a rule wins over a file.
    CloudflarePages,
}

/// A built site on the local disk, whose rules are valid.
#[derive(Debug)]
pub struct Build {
    pub(super) root: PathBuf,
    pub(super) dialect: Dialect,
    /// The hash of each file, by its path in the folder.
    pub(super) files: BTreeMap<String, ContentHash>,
    /// The texts of the rule files, without passwords, and with the rules of `netlify.toml` at
    /// their ends.
    pub(super) rules: [String; 2],
    pub(super) passwords: Vec<Password>,
    /// The URL prefixes to which its proxy rules lead.
    pub proxy_targets: BTreeSet<String>,
    /// The host names to which some of its rules are limited.
    pub hosts: BTreeSet<String>,
    /// Warnings about what was left out, or looks wrong.
    pub warnings: Vec<String>,
    /// The wrong lines, each with its file and its number.
    errors: Vec<String>,
}

impl Build {
    /// Reads a folder, with its `_redirects` and `_headers`, and the `netlify.toml` of its project.
    /// Fails if a file cannot be published, if a rule cannot be honoured, or if the project needs
    /// another host's functions or forms. The error then names each such line.
    pub async fn read(root: PathBuf, dialect: Dialect) -> Result<Self, Error> {
        if !root.is_dir() {
            return Err(Error::Usage(format!(
                "{} is not a folder; give the one that your build has written",
                root.display()
            )));
        }
        spawn_blocking(move || Self::scan(root, dialect))
            .await
            .map_err(|error| Error::Failed(error.to_string()))?
    }

    /// Returns the paths of the files that are published, relative to the folder.
    pub fn paths(&self) -> impl Iterator<Item = &str> {
        self.files.keys().map(String::as_str)
    }

    /// Does the work of [`Self::read`]. Blocks.
    fn scan(root: PathBuf, dialect: Dialect) -> Result<Self, Error> {
        let mut build = Self {
            root,
            dialect,
            files: BTreeMap::new(),
            rules: Default::default(),
            passwords: Vec::new(),
            proxy_targets: BTreeSet::new(),
            hosts: BTreeSet::new(),
            warnings: Vec::new(),
            errors: Vec::new(),
        };
        build.add_folder()?;

        let projects = project_roots(&build.root);
        netlify::add_rules(&mut build, &projects)?;
        for project in &projects {
            host_features::check_project(&mut build, project)?;
        }
        host_features::check_files(&mut build)?;
        build.fail_on_errors()?;

        let Rules { redirects, headers } = Rules::parse(&build.rules).map_err(Error::Failed)?;
        build.proxy_targets.extend(redirects.proxy_targets());
        build
            .hosts
            .extend(redirects.hosts().chain(headers.hosts()).map(str::to_owned));

        let root = build.root.display();
        if build.files.is_empty() {
            return Err(Error::Failed(format!(
                "{root} has no files, so nothing was published"
            )));
        }
        if !build.files.contains_key("index.html") {
            build.warnings.push(format!(
                "{root} has no index.html, which is the home page of a site"
            ));
        }
        Ok(build)
    }

    /// Adds all files below the root that are not hidden, and checks each subfolder for the rule
    /// files of other servers.
    fn add_folder(&mut self) -> Result<(), Error> {
        let entries = WalkDir::new(&self.root).sort_by_file_name().into_iter();
        for entry in entries.filter_entry(|entry| !is_hidden(entry)) {
            let entry =
                entry.map_err(|error| Error::Failed(format!("cannot read the folder: {error}")))?;
            let is_root = entry.depth() == 0;
            if is_root {
                continue;
            }
            if entry.file_type().is_dir() {
                host_features::check_foreign_rules(self, entry.path())?;
            } else {
                self.add_file(&entry)?;
            }
        }
        Ok(())
    }

    /// Adds the rules of a rule file, or the hash of any other file. Fails if the file cannot be
    /// published.
    fn add_file(&mut self, entry: &walkdir::DirEntry) -> Result<(), Error> {
        let file = entry.path();
        let refuse = |why: &str| Err(Error::of_file("publish", file, &io::Error::other(why)));
        let Some(path) = file.strip_prefix(&self.root).ok().and_then(Path::to_str) else {
            return refuse("its name is not UTF-8");
        };
        // A link is neither followed nor skipped: it could lead to a secret outside the folder, and
        // the site would be broken without the file.
        if !entry.file_type().is_file() {
            return refuse("it is not a regular file; replace a symbolic link with a copy");
        }
        if path == "readyz" || path.starts_with("-/assets/") {
            return refuse("a node answers that path itself; rename it");
        }

        let lowercase_name = base_name(path).to_ascii_lowercase();
        if path == RULE_FILES[REDIRECTS] {
            self.add_redirects_file(&read_text(file)?, file);
        } else if path == RULE_FILES[HEADERS] {
            self.add_headers(&read_text(file)?, self.dialect, file, None);
        } else if lowercase_name == RULE_FILES[HEADERS] && has_password_rule(file)? {
            // In another folder or spelling it is an ordinary file, which visitors could read.
            return refuse(
                "it has a password, which counts only in _headers at the top of the folder; move \
                 it there",
            );
        } else if lowercase_name != netlify::FILE {
            // Any other file is published, except for `netlify.toml`, which is read separately.
            self.files.insert(path.to_owned(), hash_of(file)?);
        }
        Ok(())
    }

    /// Adds the `text` of the site's `_redirects`, translated from the build's dialect.
    fn add_redirects_file(&mut self, text: &str, file: &Path) {
        match self.dialect {
            Dialect::Netlify => self.add_redirects(text, file, None),
            Dialect::CloudflarePages => {
                let mut remarks = Vec::new();
                let translated = cloudflare::translate_redirects(text, &mut remarks);
                self.add_redirects(&translated, file, None);
                self.report(remarks, file, None);
            }
        }
    }

    /// Adds `text` in the syntax of `_redirects`, and reports its wrong lines. If the text was
    /// generated from an entry in `file`, `entry_line` is the line of that entry.
    pub(super) fn add_redirects(&mut self, text: &str, file: &Path, entry_line: Option<usize>) {
        let mut remarks = Vec::new();
        // The text is parsed only to find its wrong lines.
        Redirects::parse(text, &mut remarks);
        self.report(remarks, file, entry_line);
        self.rules[REDIRECTS].push_str(text);
        self.rules[REDIRECTS].push('\n');
    }

    /// Adds `text` in the syntax of `_headers`, and reports its wrong lines. Its passwords are
    /// taken out and hashed. If the text was generated from an entry in `file`, `entry_line` is the
    /// line of that entry.
    pub(super) fn add_headers(
        &mut self,
        text: &str,
        dialect: Dialect,
        file: &Path,
        entry_line: Option<usize>,
    ) {
        let (mut rules, passwords) = take_passwords(text);
        if dialect == Dialect::CloudflarePages {
            rules = cloudflare::translate_headers(&rules);
        }
        let mut remarks = Vec::new();
        HeaderRules::parse(&rules, &mut remarks);

        for password in passwords {
            let hashed: io::Result<Vec<_>> = password
                .logins
                .iter()
                .map(|login| hash_login(login))
                .collect();
            match hashed {
                Ok(logins) if !logins.is_empty() => self.passwords.push(Password {
                    path: password.path,
                    logins,
                }),
                Ok(_) | Err(_) => remarks.push(Remark::error(
                    password.line,
                    "write Basic-Auth: USER:PASSWORD, with a space between logins".into(),
                )),
            }
        }

        self.report(remarks, file, entry_line);
        self.rules[HEADERS].push_str(&rules);
    }

    /// Adds `remarks` about `file` to the errors or the warnings. If `entry_line` is given, it
    /// replaces their own line numbers.
    pub(super) fn report(&mut self, remarks: Vec<Remark>, file: &Path, entry_line: Option<usize>) {
        for remark in remarks {
            let line = entry_line.unwrap_or(remark.line);
            let message = printable(&format!("{}:{line}: {}", file.display(), remark.why));
            if remark.is_error {
                self.errors.push(message);
            } else {
                self.warnings.push(message);
            }
        }
    }

    /// Adds an error about one line of `file`.
    pub(super) fn report_error(&mut self, file: &Path, line: usize, why: &str) {
        self.report(vec![Remark::error(line, why.to_owned())], file, None);
    }

    /// Fails if any error has been reported. The result lists the first errors.
    fn fail_on_errors(&self) -> Result<(), Error> {
        if self.errors.is_empty() {
            return Ok(());
        }

        // A folder with functions is examined twice if the project names one of the default
        // folders.
        let mut seen = BTreeSet::new();
        let mut lines = self.errors.clone();
        lines.retain(|line| seen.insert(line.clone()));

        if lines.len() > MAX_LISTED_ERRORS {
            let omitted = lines.split_off(MAX_LISTED_ERRORS);
            lines.push(format!("and {} more", omitted.len()));
        }
        Err(Error::Failed(format!(
            "nothing was published, because a node cannot honour these lines:\n{}",
            lines.join("\n")
        )))
    }
}

/// Returns the folders that may be the root of the project that `folder` belongs to, nearest first.
///
/// These are `folder` and its ancestors up to the root of its Git repository, or else up to the
/// current directory. The parent of `folder` is always included.
fn project_roots(folder: &Path) -> Vec<PathBuf> {
    let folder = folder.canonicalize().unwrap_or_default();
    let current_dir = Path::new(".").canonicalize().ok();
    let levels_to_repository = folder
        .ancestors()
        .position(|path| path.join(".git").exists());
    let levels_to_current_dir = folder
        .ancestors()
        .position(|path| Some(path) == current_dir.as_deref());

    let levels = levels_to_repository
        .or(levels_to_current_dir)
        .unwrap_or(0)
        .max(1);
    folder
        .ancestors()
        .take(levels + 1)
        .map(Path::to_path_buf)
        .collect()
}

/// Returns whether an entry of a folder is hidden. The folder that the user has named never is.
pub fn is_hidden(entry: &walkdir::DirEntry) -> bool {
    entry.depth() > 0 && is_hidden_name(&entry.file_name().to_string_lossy())
}

/// Returns whether a file with this name is left out. `.well-known` is meant for everybody (RFC
/// 8615).
pub fn is_hidden_name(name: &str) -> bool {
    name.starts_with('.') && name != ".well-known"
}

pub(super) fn read_text(file: &Path) -> Result<String, Error> {
    std::fs::read_to_string(file).map_err(|error| Error::of_file("read", file, &error))
}

/// Returns whether a file in the syntax of `_headers` has a line that sets a password.
fn has_password_rule(file: &Path) -> Result<bool, Error> {
    let bytes = std::fs::read(file).map_err(|error| Error::of_file("read", file, &error))?;
    for line in String::from_utf8_lossy(&bytes).split(['\r', '\n']) {
        let Some((name, _value)) = line.split_once(':') else {
            continue;
        };
        let name = name.trim();
        let is_path = name.starts_with('/');
        if !is_path && is_password_rule(name) {
            return Ok(true);
        }
    }
    Ok(false)
}
