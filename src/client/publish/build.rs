//! Reads the folder of a site: the hashes of its files, and its rules.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use gossip_cdn_model::ContentHash;
use gossip_cdn_platform::password::hash_login;
use gossip_cdn_schema::keys::base_name;
use gossip_cdn_schema::site::headers::{HeaderRules, is_password_rule, take_passwords};
use gossip_cdn_schema::site::redirects::Redirects;
use gossip_cdn_schema::site::{Password, RULE_FILES, Remark, Rules};
use tokio::task::spawn_blocking;
use walkdir::WalkDir;

use super::{cloudflare, host_features, netlify};
use crate::Error;
use crate::client::printable;
use crate::get::part::hash_of;

/// The most wrong lines that an error names.
const MAX_NAMED: usize = 20;

/// The host for which `_redirects` and `_headers` were written. Both read the same lines, with
/// different meanings.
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
    /// Sentences about what was left out, or looks wrong.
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

    fn scan(root: PathBuf, dialect: Dialect) -> Result<Self, Error> {
        let (files, rules, passwords, proxy_targets, hosts, warnings, errors) = Default::default();
        let mut build = Self {
            root: root.clone(),
            dialect,
            files,
            rules,
            passwords,
            proxy_targets,
            hosts,
            warnings,
            errors,
        };
        for entry in WalkDir::new(&root)
            .into_iter()
            .filter_entry(|entry| !is_hidden(entry))
        {
            let entry =
                entry.map_err(|error| Error::Failed(format!("cannot read the folder: {error}")))?;
            if entry.depth() > 0 && !entry.file_type().is_dir() {
                build.add(entry.path(), entry.file_type().is_file())?;
            } else if entry.depth() > 0 {
                host_features::check_foreign_rules(&mut build, entry.path())?;
            }
        }
        let projects = projects_near(&root);
        netlify::add_rules(&mut build, &projects)?;
        for project in &projects {
            host_features::check_project(&mut build, project)?;
        }
        host_features::check_files(&mut build)?;
        if !build.errors.is_empty() {
            // A project may name a folder with functions that is also examined by default.
            let mut named = BTreeSet::new();
            build.errors.retain(|error| named.insert(error.clone()));
            let more = build.errors.len().saturating_sub(MAX_NAMED);
            build.errors.truncate(MAX_NAMED);
            build
                .errors
                .extend((more > 0).then(|| format!("and {more} more")));
            return Err(Error::Failed(format!(
                "nothing was published, because a node cannot honour these lines:\n{}",
                build.errors.join("\n")
            )));
        }
        let Rules { redirects, headers } = Rules::parse(&build.rules).map_err(Error::Failed)?;
        build.proxy_targets.extend(redirects.proxy_targets());
        build
            .hosts
            .extend(redirects.hosts().chain(headers.hosts()).map(str::to_owned));
        if build.files.is_empty() {
            return Err(Error::Failed(format!(
                "{} has no files, so nothing was published",
                root.display()
            )));
        }
        if !build.files.contains_key("index.html") {
            build.warnings.push(format!(
                "{} has no index.html; is it the folder that your build has written?",
                root.display()
            ));
        }
        Ok(build)
    }

    /// A link could lead to a secret outside the folder, and a site without the file would be
    /// broken.
    fn add(&mut self, file: &Path, is_regular: bool) -> Result<(), Error> {
        let refusal = |why: &str| Error::of_file("publish", file, &io::Error::other(why));
        let path = file
            .strip_prefix(&self.root)
            .ok()
            .and_then(Path::to_str)
            .ok_or_else(|| refusal("its name is not UTF-8"))?;
        let name = base_name(path).to_ascii_lowercase();
        let text =
            || std::fs::read_to_string(file).map_err(|error| Error::of_file("read", file, &error));
        match path {
            _ if !is_regular => {
                return Err(refusal(
                    "it is not a regular file; replace a symbolic link with a copy",
                ));
            }
            _ if path == "readyz" || path.starts_with("-/assets/") => {
                return Err(refusal("a node answers that path itself; rename it"));
            }
            _ if path == RULE_FILES[0] && self.dialect == Dialect::CloudflarePages => {
                let mut remarks = Vec::new();
                self.add_redirects(&cloudflare::redirects(&text()?, &mut remarks), file, None);
                self.report(remarks, file, None);
            }
            _ if path == RULE_FILES[0] => self.add_redirects(&text()?, file, None),
            _ if path == RULE_FILES[1] => self.add_headers(&text()?, self.dialect, file, None),
            _ if name == netlify::FILE => {}
            // In another folder or spelling it is an ordinary file, which visitors could read.
            _ if name == RULE_FILES[1] && has_password_rule(file)? => {
                return Err(refusal(
                    "it has a password, which counts only in _headers at the top of the folder; \
                     move it there",
                ));
            }
            _ => drop(self.files.insert(path.to_owned(), hash_of(file)?)),
        }
        Ok(())
    }

    /// Adds lines of `_redirects`. `line` is that of the entry in `file` from which they were made,
    /// if they were.
    pub(super) fn add_redirects(&mut self, text: &str, file: &Path, line: Option<usize>) {
        let mut remarks = Vec::new();
        Redirects::parse(text, &mut remarks);
        self.report(remarks, file, line);
        self.rules[0].extend([text, "\n"]);
    }

    /// The same for `_headers`.
    pub(super) fn add_headers(
        &mut self,
        text: &str,
        dialect: Dialect,
        file: &Path,
        line: Option<usize>,
    ) {
        let (text, passwords) = take_passwords(text);
        let text = if dialect == Dialect::CloudflarePages {
            cloudflare::headers(&text)
        } else {
            text
        };
        let mut remarks = Vec::new();
        HeaderRules::parse(&text, &mut remarks);
        for password in passwords {
            match password
                .logins
                .iter()
                .map(|login| hash_login(login))
                .collect::<io::Result<Vec<_>>>()
            {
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
        self.report(remarks, file, line);
        self.rules[1].push_str(&text);
    }

    pub(super) fn report(&mut self, remarks: Vec<Remark>, file: &Path, line: Option<usize>) {
        for remark in remarks {
            let list = if remark.is_error {
                &mut self.errors
            } else {
                &mut self.warnings
            };
            list.push(printable(&format!(
                "{}:{}: {}",
                file.display(),
                line.unwrap_or(remark.line),
                remark.why
            )));
        }
    }
}

/// The roots of the projects to which a folder may belong, the nearest first. The search upwards
/// ends with the folder's repository, or else with its parent or the current folder.
fn projects_near(folder: &Path) -> Vec<PathBuf> {
    let absolute = folder.canonicalize().unwrap_or_default();
    let current = Path::new(".").canonicalize().ok();
    let depth_of = |is_end: &dyn Fn(&Path) -> bool| absolute.ancestors().position(is_end);
    let depth = depth_of(&|place| place.join(".git").exists())
        .or_else(|| depth_of(&|place| Some(place) == current.as_deref()));
    absolute
        .ancestors()
        .take(depth.unwrap_or_default().max(1) + 1)
        .map(Path::to_path_buf)
        .collect()
}

/// Whether an entry of a folder is hidden. What the user named is not.
pub fn is_hidden(entry: &walkdir::DirEntry) -> bool {
    entry.depth() > 0 && is_hidden_name(&entry.file_name().to_string_lossy())
}

/// Whether a file of that name is left out. `.well-known` is meant for everybody (RFC 8615).
pub fn is_hidden_name(name: &str) -> bool {
    name.starts_with('.') && name != ".well-known"
}

fn has_password_rule(file: &Path) -> Result<bool, Error> {
    let bytes = std::fs::read(file).map_err(|error| Error::of_file("read", file, &error))?;
    let text = String::from_utf8_lossy(&bytes);
    let mut names = text
        .split(['\r', '\n'])
        .filter_map(|line| Some(line.split_once(':')?.0.trim()));
    Ok(names.any(|name| !name.starts_with('/') && is_password_rule(name)))
}
