//! Gives the paths in a configuration their meaning. A path that is misread names an empty folder,
//! in which a node would start a new network.
//!
//! 1. A leading `~` is the home folder, and a relative path in a file counts from that file.
//! 2. What only a shell would have removed is refused: control characters, spaces at the ends, and
//!    a leading quotation mark, `$` or `~user`.
//! 3. Release 0.1.0 took every path literally, from the current folder. A data folder that is
//!    there stays in use, whatever these rules say.

use std::fs;
use std::path::{Path, PathBuf};

use clap::builder::{PathBufValueParser, TypedValueParser};
use gossip_cdn_platform::process;
use gossip_cdn_store::Store;

use super::{ConfigError, NodeArgs};

/// Returns the folder from which the paths of flags and variables count.
pub(super) fn current_folder() -> &'static Path {
    Path::new("")
}

/// Returns the folder from which the path of a setting counts. It is that of the configuration
/// file, unless `flags` have the setting's `value`.
pub(super) fn base<'a, T>(flags: &'a NodeArgs, value: Option<&T>) -> &'a Path {
    match (&flags.config, value) {
        // A pipe has no folder.
        (Some(file), None) if file.is_file() => file.parent().unwrap_or(current_folder()),
        _ => current_folder(),
    }
}

/// Replaces the paths in `args`, which are `flags` merged with the file, by their meanings. Returns
/// a warning if the data folder is only where release 0.1.0 has put it.
pub(super) fn resolve(
    args: &mut NodeArgs,
    flags: &NodeArgs,
) -> Result<Option<String>, ConfigError> {
    for (name, path, flag) in [
        ("--tls-cert", &mut args.tls_cert, &flags.tls_cert),
        ("--tls-key", &mut args.tls_key, &flags.tls_key),
        (
            "--geo-database",
            &mut args.geo_database,
            &flags.geo_database,
        ),
        ("--apply", &mut args.apply, &flags.apply),
    ] {
        if let Some(path) = path {
            *path = file(name, path, base(flags, flag.as_ref()))?;
        }
    }

    let Some(data) = &mut args.data else {
        return Ok(None);
    };
    let meant = meaning("--data", data, base(flags, flags.data.as_ref()));
    let literal = fs::canonicalize(data.as_path()).ok();
    let is_same = meant
        .as_ref()
        .is_ok_and(|meant| fs::canonicalize(meant).ok() == literal);
    match literal {
        Some(literal) if !is_same && !Store::is_new(&literal) => Ok(Some(format!(
            "using the data folder {literal:?}, which --data names only from the current folder \
             and letter by letter; move it, or give --data its absolute path"
        ))),
        Some(_) | None => {
            *data = meant?;
            Ok(None)
        }
    }
}

/// Returns the file that the setting `name` means by `given`, which counts from `base`. If only
/// the literal path exists, returns that.
pub(super) fn file(name: &str, given: &Path, base: &Path) -> Result<PathBuf, ConfigError> {
    match meaning(name, given, base) {
        Ok(meant) if meant.exists() => Ok(meant),
        _ if given.exists() => Ok(given.to_owned()),
        missing => missing,
    }
}

/// Returns the folder that the flag `--data` of a command other than `node` means.
pub(super) fn folder(given: PathBuf) -> Result<PathBuf, ConfigError> {
    if given.is_dir() {
        return Ok(given);
    }
    meaning("--data", &given, current_folder())
}

/// Returns [`folder`] as a parser for clap.
pub(crate) fn folder_parser() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(folder)
}

/// Applies the first two rules to the path `given` in the setting `name`.
fn meaning(name: &str, given: &Path, base: &Path) -> Result<PathBuf, ConfigError> {
    let text = given.to_string_lossy();
    let refusal = |why: &str| ConfigError(format!("{name} {text:?} {why}"));
    if text.is_empty() {
        return Err(ConfigError(format!("{name} is empty: specify a path")));
    }
    if text.contains(char::is_control) || text.trim() != text {
        return Err(refusal(
            "has a control character, or a space at one end: remove it, and save settings with \
             Unix line ends",
        ));
    }
    if text.starts_with(['"', '\'', '$', '~']) && !given.starts_with("~") {
        return Err(refusal(
            "begins with a character that only a shell understands: write the path itself",
        ));
    }
    match process::expand_home(given) {
        Some(path) => Ok(base.join(path)),
        None => Err(refusal(
            "needs HOME, which is not set: write the whole path",
        )),
    }
}
