//! Finds what another host would do for a site besides serving its files and applying its rule
//! files.
//!
//! A node runs no code. Any function might restrict access, and only running it would show that. So
//! a project with a function, a form handler or an access rule of another server is refused,
//! whichever dialect its rule files have.

use std::io;
use std::path::{Path, PathBuf};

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
const CODE_EXTENSIONS: [&str; 11] = [
    "cjs", "cts", "go", "js", "jsx", "mjs", "mts", "rs", "ts", "tsx", "zip",
];
/// How a function of Cloudflare Pages declares its handler.
const PAGES_HANDLERS: [&str; 3] = ["function onrequest", "const onrequest", "as onrequest"];
/// Where Vercel and Next.js look for middleware.
const MIDDLEWARE_FILES: [&str; 4] = [
    "middleware.js",
    "middleware.ts",
    "src/middleware.js",
    "src/middleware.ts",
];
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

const FUNCTION_ERROR: &str = "this function would not run, so any page that it protects would be \
                              public; replace it with Basic-Auth in _headers or with a server \
                              behind a proxy rule, and remove it";
const FORM_ERROR: &str = "this form needs Netlify Forms, so what visitors submit would be lost; \
                          give it the action of a server that accepts it, and remove its netlify \
                          attribute";
const RESTRICTION_ERROR: &str = "a node does not read this file, so what it protects would be \
                                 public; use Basic-Auth in _headers or a rule in the site file, \
                                 and remove this restriction";
const UNREAD_WARNING: &str =
    "a node does not read this file; put its redirects and headers into _redirects and _headers";

/// Reports the features of other hosts that a node cannot run: functions, middleware, and the rule
/// files of other servers. `project` is a folder that may be the root of the site's project.
pub(super) fn check_project(build: &mut Build, project: &Path) -> Result<(), Error> {
    for folder in NETLIFY_FUNCTIONS {
        refuse_functions(build, &project.join(folder))?;
    }

    // Any project may have a folder named `functions`, so usually only files that look like Pages
    // Functions are refused. All code in it is refused if the project is for Cloudflare Pages, and
    // is not itself the published folder.
    let is_pages_project = build.dialect == Dialect::CloudflarePages
        && build.root.canonicalize().is_ok_and(|root| root != project);
    refuse_code(build, &project.join("functions"), |file| {
        Ok(looks_like_pages_function(file)? || is_pages_project)
    })?;

    let is_vercel_project =
        project.join("vercel.json").exists() || project.join(".vercel").exists();
    for name in MIDDLEWARE_FILES {
        refuse_code(build, &project.join(name), |file| {
            let text = lowercase_text(file)?;
            Ok(is_vercel_project || text.contains("@vercel/") || text.contains("next/server"))
        })?;
    }

    check_foreign_rules(build, project)
}

/// Returns whether a source file has the name or a handler of a Cloudflare Pages function.
fn looks_like_pages_function(file: &Path) -> Result<bool, Error> {
    let text = lowercase_text(file)?;
    let is_middleware = file.file_stem().is_some_and(|name| name == "_middleware");
    Ok(is_middleware || PAGES_HANDLERS.iter().any(|handler| text.contains(handler)))
}

/// Reports a Cloudflare worker and Netlify forms among the files that are about to be published.
pub(super) fn check_files(build: &mut Build) -> Result<(), Error> {
    // Cloudflare Pages runs this file or folder for every request, and never serves its source.
    refuse_functions(build, &build.root.join("_worker.js"))?;

    let pages: Vec<PathBuf> = build
        .files
        .keys()
        .filter(|path| is_page(path))
        .map(|path| build.root.join(path))
        .collect();
    for page in pages {
        if let Some(line) = line_of_netlify_form(&lowercase_text(&page)?) {
            build.report_error(&page, line, FORM_ERROR);
        }
    }
    Ok(())
}

/// Reports each rule file of another server in `folder`: as an error if it restricts access, and
/// otherwise as a warning.
pub(super) fn check_foreign_rules(build: &mut Build, folder: &Path) -> Result<(), Error> {
    for (name, restrictions) in FOREIGN_RULES {
        let file = folder.join(name);
        if !file.is_file() {
            continue;
        }
        let restricts_access = |line: &str| {
            let is_comment = line.trim_start().starts_with('#');
            !is_comment && restrictions.iter().any(|words| line.contains(words))
        };
        let remark = match lowercase_text(&file)?.lines().position(restricts_access) {
            Some(index) => Remark::error(index + 1, RESTRICTION_ERROR.to_owned()),
            None => Remark::warning(1, UNREAD_WARNING.to_owned()),
        };
        build.report(vec![remark], &file, None);
    }
    Ok(())
}

/// Reports an error for every source file at or below `path`, which need not exist.
pub(super) fn refuse_functions(build: &mut Build, path: &Path) -> Result<(), Error> {
    refuse_code(build, path, |_| Ok(true))
}

/// Reports an error for each source file at or below `path` for which `is_function` returns true.
/// Skips `node_modules`.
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
        let file = entry.path();
        if entry.file_type().is_file() && has_code_extension(file) && is_function(file)? {
            build.report_error(file, 1, FUNCTION_ERROR);
        }
    }
    Ok(())
}

fn has_code_extension(file: &Path) -> bool {
    let extension = file.extension().unwrap_or_default();
    CODE_EXTENSIONS.iter().any(|known| extension == *known)
}

fn lowercase_text(file: &Path) -> Result<String, Error> {
    let bytes = std::fs::read(file).map_err(|error| Error::of_file("read", file, &error))?;
    Ok(String::from_utf8_lossy(&bytes).to_ascii_lowercase())
}

/// Returns the line number of the first form that has the attribute `netlify` or `data-netlify`.
/// `html` must be in lowercase.
fn line_of_netlify_form(html: &str) -> Option<usize> {
    let mut sections = html.split("<form");
    let before_first_form = sections.next()?;
    let mut line = 1 + before_first_form.matches('\n').count();
    // Each further section is the text from one `<form` to the next.
    for section in sections {
        let has_attributes = section.starts_with(char::is_whitespace);
        if has_attributes && has_netlify_attribute(section) {
            return Some(line);
        }
        line += section.matches('\n').count();
    }
    None
}

/// Returns whether `text`, which follows the name of a tag, has the attribute `netlify` or
/// `data-netlify` before that tag ends.
fn has_netlify_attribute(text: &str) -> bool {
    without_quoted_values(text)
        .split_whitespace()
        .any(|attribute| {
            let name = attribute.split('=').next();
            matches!(name, Some("netlify" | "data-netlify"))
        })
}

/// Returns the attributes at the start of `text`, up to the `>` that ends their tag. Each value in
/// quotation marks is replaced by a space.
fn without_quoted_values(text: &str) -> String {
    let mut attributes = String::new();
    let mut open_quote = None;
    for character in text.chars() {
        match (open_quote, character) {
            (None, '>') => break,
            (None, '"' | '\'') => open_quote = Some(character),
            (None, _) => attributes.push(character),
            (Some(quote), _) if character == quote => {
                open_quote = None;
                attributes.push(' ');
            }
            (Some(_), _) => {}
        }
    }
    attributes
}
