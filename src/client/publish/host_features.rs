//! Finds what another host would do for a site besides serving its files and applying its rule
//! files.
//!
//! A node runs no code. Any function may be a login, and only running it would show that. So a
//! project with a function, a form handler or an access rule of another server is refused,
//! whichever dialect its rule files have.

use std::io;
use std::path::Path;

use gossip_cdn_schema::site::{Remark, is_page};
use walkdir::WalkDir;

use super::{Build, Dialect};
use crate::Error;

/// Where Netlify looks for functions by default, and where the adapters of frameworks write them.
const NETLIFY_FUNCTIONS: [&str; 6] = [
    "netlify/edge-functions",
    "netlify/functions",
    ".netlify/edge-functions",
    ".netlify/functions-internal",
    ".netlify/v1/edge-functions",
    ".netlify/v1/functions",
];
/// The extensions of a function's source or archive.
const CODE: [&str; 11] = [
    "cjs", "cts", "go", "js", "jsx", "mjs", "mts", "rs", "ts", "tsx", "zip",
];
/// How a function of Cloudflare Pages declares its handler.
const PAGES_HANDLERS: [&str; 3] = ["function onrequest", "const onrequest", "as onrequest"];
/// The rule files that a node does not read, each with the words in lowercase by which it restricts
/// access.
const FOREIGN_RULES: [(&str, &[&str]); 5] = [
    (
        ".htaccess",
        &[
            "authtype",
            "require valid-user",
            "require user",
            "require group",
            "require ip",
            "require host",
            "require not",
            "require local",
            "require all denied",
            "deny from",
        ],
    ),
    (
        ".netlify/v1/config.json",
        &["basic-auth", "\"role\"", "\"edge_functions\""],
    ),
    ("firebase.json", &[]),
    ("staticwebapp.config.json", &["allowedroles"]),
    ("vercel.json", &["www-authenticate"]),
];

const FUNCTION: &str = "this function would not run, so any page that it protects would be \
                        public; replace it with Basic-Auth in _headers or with a server behind a \
                        proxy rule, and remove it";
const FORM: &str = "this form needs Netlify Forms, so what visitors submit would be lost; give it \
                    the action of a server that accepts it, and remove its netlify attribute";
const RESTRICTION: &str = "a node does not read this file, so what it protects would be public; \
                           use Basic-Auth in _headers or a rule in the site file, and remove this \
                           restriction";
const UNREAD: &str =
    "a node does not read this file; put its redirects and headers into _redirects and _headers";

/// Examines a folder that may be the root of the site's project.
pub(super) fn check_project(build: &mut Build, project: &Path) -> Result<(), Error> {
    for folder in NETLIFY_FUNCTIONS {
        refuse_functions(build, &project.join(folder))?;
    }
    // Any project may have a folder of this name, and so may the site itself.
    let is_pages_project = build.dialect == Dialect::CloudflarePages
        && build.root.canonicalize().is_ok_and(|root| root != project);
    refuse_code(build, &project.join("functions"), |file| {
        let text = lowercase_text(file)?;
        let is_middleware = file.file_stem().is_some_and(|name| name == "_middleware");
        Ok(is_pages_project
            || is_middleware
            || PAGES_HANDLERS.iter().any(|handler| text.contains(handler)))
    })?;
    for name in [
        "middleware.js",
        "middleware.ts",
        "src/middleware.js",
        "src/middleware.ts",
    ] {
        let is_for_vercel =
            project.join("vercel.json").exists() || project.join(".vercel").exists();
        refuse_code(build, &project.join(name), |file| {
            let text = lowercase_text(file)?;
            Ok(is_for_vercel || text.contains("@vercel/") || text.contains("next/server"))
        })?;
    }
    check_foreign_rules(build, project)
}

/// Examines the files that are about to be published.
pub(super) fn check_files(build: &mut Build) -> Result<(), Error> {
    // Cloudflare Pages runs this file or folder for every request, and never serves its source.
    refuse_functions(build, &build.root.join("_worker.js"))?;
    let pages = Vec::from_iter(
        build
            .files
            .keys()
            .filter(|path| is_page(path))
            .map(|path| build.root.join(path)),
    );
    for page in pages {
        if let Some(line) = line_of_netlify_form(&lowercase_text(&page)?) {
            build.report(vec![Remark::error(line, FORM.to_owned())], &page, None);
        }
    }
    Ok(())
}

/// Reports the rule files of other servers in a folder.
pub(super) fn check_foreign_rules(build: &mut Build, folder: &Path) -> Result<(), Error> {
    for (name, restrictions) in FOREIGN_RULES {
        let file = folder.join(name);
        if !file.is_file() {
            continue;
        }
        let restricts = |line: &str| {
            !line.trim_start().starts_with('#')
                && restrictions.iter().any(|words| line.contains(words))
        };
        let remark = match lowercase_text(&file)?.lines().position(restricts) {
            Some(index) => Remark::error(index + 1, RESTRICTION.to_owned()),
            None => Remark::warning(1, UNREAD.to_owned()),
        };
        build.report(vec![remark], &file, None);
    }
    Ok(())
}

/// Reports all code at or below a path, which need not exist.
pub(super) fn refuse_functions(build: &mut Build, path: &Path) -> Result<(), Error> {
    refuse_code(build, path, |_| Ok(true))
}

fn refuse_code(
    build: &mut Build,
    path: &Path,
    is_function: impl Fn(&Path) -> Result<bool, Error>,
) -> Result<(), Error> {
    if !path.exists() {
        return Ok(());
    }
    let entries = WalkDir::new(path)
        .follow_links(true)
        .sort_by_file_name()
        .into_iter();
    for entry in entries.filter_entry(|entry| entry.file_name() != "node_modules") {
        let entry = entry.map_err(|error| Error::of_file("read", path, &io::Error::from(error)))?;
        let is_code = entry
            .path()
            .extension()
            .is_some_and(|extension| CODE.iter().any(|known| extension == *known));
        if is_code && entry.file_type().is_file() && is_function(entry.path())? {
            build.report(
                vec![Remark::error(1, FUNCTION.to_owned())],
                entry.path(),
                None,
            );
        }
    }
    Ok(())
}

fn lowercase_text(file: &Path) -> Result<String, Error> {
    let bytes = std::fs::read(file).map_err(|error| Error::of_file("read", file, &error))?;
    Ok(String::from_utf8_lossy(&bytes).to_ascii_lowercase())
}

/// The line of the first form that has the attribute `netlify` or `data-netlify`, in a page in
/// lowercase.
fn line_of_netlify_form(html: &str) -> Option<usize> {
    let mut pieces = html.split("<form");
    let mut line = 1 + pieces.next()?.matches('\n').count();
    for piece in pieces {
        let is_marker = |attribute: &str| {
            matches!(
                attribute.split('=').next(),
                Some("netlify" | "data-netlify")
            )
        };
        if piece.starts_with(char::is_whitespace)
            && without_quoted_values(piece)
                .split_whitespace()
                .any(is_marker)
        {
            return Some(line);
        }
        line += piece.matches('\n').count();
    }
    None
}

/// The attributes at the start of a text, up to the end of their tag, with a space for each value
/// in quotation marks.
fn without_quoted_values(text: &str) -> String {
    let mut attributes = String::new();
    let mut open_quote = None;
    for letter in text.chars() {
        match (open_quote, letter) {
            (None, '>') => break,
            (None, '"' | '\'') => open_quote = Some(letter),
            (None, _) => attributes.push(letter),
            (Some(quote), _) if letter == quote => {
                open_quote = None;
                attributes.push(' ');
            }
            (Some(_), _) => {}
        }
    }
    attributes
}
