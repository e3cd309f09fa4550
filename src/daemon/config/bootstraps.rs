//! Reads `--bootstrap` and `--no-bootstrap`, of which the source with the highest precedence
//! decides.

use super::{ConfigError, NodeArgs, trim_url};

/// What one source of settings says about bootstrap nodes.
#[derive(Default)]
struct Source<'a> {
    urls: &'a [String],
    no_bootstrap: bool,
}

/// Returns the bootstrap nodes of the first source that has `bootstrap` or `no_bootstrap`: the
/// command line, the environment, or the file. Returns `None` if no source has either.
pub(super) fn read(
    flags: &NodeArgs,
    is_on_command_line: impl Fn(&str) -> bool,
    file: &NodeArgs,
) -> Result<Option<Vec<String>>, ConfigError> {
    // `flags` mixes the command line with the environment.
    let mut command_line = Source::default();
    let mut environment = Source::default();
    if is_on_command_line("bootstrap") {
        command_line.urls = &flags.bootstrap;
    } else {
        environment.urls = &flags.bootstrap;
    }
    if is_on_command_line("no_bootstrap") {
        command_line.no_bootstrap = flags.no_bootstrap;
    } else {
        environment.no_bootstrap = flags.no_bootstrap;
    }
    let file = Source {
        urls: &file.bootstrap,
        no_bootstrap: file.no_bootstrap,
    };

    for source in [command_line, environment, file] {
        let has_urls = !source.urls.is_empty();
        if has_urls && source.no_bootstrap {
            return Err(ConfigError(
                "--bootstrap and --no-bootstrap contradict each other: use only one of them".into(),
            ));
        }
        // With `no_bootstrap`, this returns an empty list.
        if has_urls || source.no_bootstrap {
            return Ok(Some(source.urls.iter().map(|url| trim_url(url)).collect()));
        }
    }
    Ok(None)
}
