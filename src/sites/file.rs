//! A site as a TOML file.

use gossip_cdn_platform::password::hash_login;
use gossip_cdn_protocol::model::bucket::site::SiteSettings;
use toml::de::{DeTable, DeValue};

use crate::setting::SiteError;
use crate::site::check;

/// Parses and checks a site file. An error begins with the line number, as in `line 3: `. It never
/// quotes the line, which may contain a password.
pub fn from_toml(text: &str) -> Result<SiteSettings, String> {
    let settings: SiteSettings =
        toml::from_str(text).map_err(|error| describe_parse_error(text, &error))?;
    if let Err(error) = check(&settings) {
        let line = line_number(text, offset_of(text, &error));
        return Err(format!("line {line}: {error}"));
    }
    Ok(settings)
}

/// Describes an error of the TOML parser. For a line that sets a password, the parser's message is
/// replaced, because it may quote the value.
fn describe_parse_error(text: &str, error: &toml::de::Error) -> String {
    let offset = error.span().map_or(0, |span| span.start);
    let number = line_number(text, offset);
    let line = text.lines().nth(number - 1).unwrap_or_default();
    let message = if line.trim_start().starts_with("password") {
        r#"write password = ["USER:PASSWORD"] in a rule"#
    } else if is_setting_of_site(line) && error.message().starts_with("unknown field") {
        "this is a setting of the whole site; move it above the first line in brackets"
    } else {
        error.message()
    };
    format!("line {number}: {message}")
}

/// Returns whether a line would be valid at the top of a site file.
fn is_setting_of_site(line: &str) -> bool {
    toml::from_str::<SiteSettings>(line).is_ok_and(|site| site != SiteSettings::default())
}

/// Returns the number, counted from 1, of the line that contains the byte at `offset`.
fn line_number(text: &str, offset: usize) -> usize {
    let before = text.bytes().take(offset);
    1 + before.filter(|byte| *byte == b'\n').count()
}

/// Returns the text of the site file for `settings`.
pub fn to_toml(settings: &SiteSettings) -> String {
    toml::to_string(settings).expect("a site has only strings, numbers, lists and tables")
}

/// Replaces each password of a valid site with its hash. This blocks for about 30 ms per password.
pub fn hash_passwords(settings: &mut SiteSettings) -> std::io::Result<()> {
    for rule in &mut settings.rules {
        if let Some(logins) = &mut rule.password {
            for login in logins {
                *login = hash_login(login)?;
            }
        }
    }
    Ok(())
}

/// Returns the byte offset in the site file `text` of the setting that `error` is about. If the
/// setting is missing, returns the offset of the table that lacks it.
fn offset_of(text: &str, error: &SiteError) -> usize {
    let Ok(document) = DeTable::parse(text) else {
        return 0;
    };
    let root = DeValue::Table(document.into_inner());
    let mut value = &root;
    let mut offset = 0;
    for key_or_index in &error.place {
        let child = match (value.as_array(), key_or_index.parse::<usize>()) {
            (Some(entries), Ok(index)) => entries.get(index),
            (Some(_), Err(_)) => None,
            (None, _) => value.get(key_or_index.as_str()),
        };
        let Some(child) = child else { break };
        offset = child.span().start;
        value = child.get_ref();
    }
    offset
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: &str = "domains = ['www.example.org']\n[origins.app]\nurls = \
         ['http://10.0.0.5']\n[[rules]]\npath = '/*'\n";

    #[test]
    fn a_wrong_setting_is_named_with_its_line() {
        for (line, why) in [
            ("orign = 'app'", "unknown field"),
            ("purge_from = ['10.0.0.5']", "whole site"),
            ("origin = 'other'", "no origin"),
            ("lifetime = 'soon'", "duration"),
            ("lifetime = 600", "string"),
            ("allow = ['10.0.0.0/33']", "range"),
            ("allow = []", "nobody"),
            ("rate = '10'", "10/s"),
            ("upgrades = ['derp', 'H2C']", "past all rules"),
            ("upgrades = ['h2c-14']", "past all rules"),
            ("upgrades = ['HTTP/2.0']", "past all rules"),
            ("upgrades = ['TLS/1.2']", "past all rules"),
            ("upgrades = ['derp, h2c']", "one protocol"),
            ("upgrades = ['*']", "one protocol"),
            ("status = 302", "redirect"),
            ("redirect = '/:id'", "placeholder"),
            ("host = 'other.example.org'", "domains"),
            ("request_headers = { Host = 'a' }", "only the node"),
            (
                "response_headers = { Basic-Auth = 'a:hunter2' }",
                "password",
            ),
            ("password = 'a:hunter2'", "USER:PASSWORD"),
            ("password = ['hunter2']", "USER:PASSWORD"),
            ("[[rules]]", "path"),
            ("[origins.b]", "scheme"),
            ("[origins]\u{20}b", "expected"),
        ] {
            let error = from_toml(&format!("{START}{line}\n")).unwrap_err();
            assert!(
                error.starts_with("line 6: ") && error.contains(why) && !error.contains("hunter2"),
                "{line}: {error}"
            );
        }
        for line in [
            "domains = ['A.org']",
            "redirect_from = ['a.org']",
            "preset = 'other'",
            "purge_from = ['wiki.example.org']",
            "anonymous_headers = ['Cookie']",
        ] {
            assert!(
                from_toml(&format!("\n{line}"))
                    .unwrap_err()
                    .starts_with("line 2: "),
                "{line}"
            );
        }
    }

    #[test]
    fn a_file_reads_back_with_its_passwords_hashed() {
        let mut settings = from_toml(&format!(
            "{START}password = ['team:hunter2']\nresponse_headers = {{ A = 'b' }}"
        ))
        .unwrap();
        hash_passwords(&mut settings).unwrap();
        let text = to_toml(&settings);
        assert!(
            !text.contains("hunter2") && from_toml(&text) == Ok(settings),
            "{text}"
        );
    }
}
