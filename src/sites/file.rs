//! A site as a TOML file.

use gossip_cdn_platform::password::hash_login;
use gossip_cdn_protocol::model::bucket::site::SiteSettings;
use toml::de::{DeTable, DeValue};

use crate::site::{SiteError, check};

/// Reads and checks a site file. The error begins with the line, as in `line 3: `, and does not
/// quote it, because it may have a password.
pub fn from_toml(text: &str) -> Result<SiteSettings, String> {
    let line_at = |offset: usize| {
        1 + text
            .bytes()
            .take(offset)
            .filter(|byte| *byte == b'\n')
            .count()
    };
    let settings: SiteSettings = toml::from_str(text).map_err(|error| {
        let line = line_at(error.span().map_or(0, |span| span.start));
        let has_password = text
            .lines()
            .nth(line - 1)
            .is_some_and(|line| line.trim_start().starts_with("password"));
        format!(
            "line {line}: {}",
            if has_password {
                r#"write password = ["USER:PASSWORD"] in a rule"#
            } else {
                error.message()
            }
        )
    })?;
    check(&settings)
        .map_err(|error| format!("line {}: {error}", line_at(offset_of(text, &error))))?;
    Ok(settings)
}

/// The file of a site.
pub fn to_toml(settings: &SiteSettings) -> String {
    toml::to_string(settings).expect("a site has only strings, numbers, lists and tables")
}

/// Replaces the passwords in a site that has passed the checks by their hashes. This blocks for
/// about 30 ms for each.
pub fn hash_passwords(settings: &mut SiteSettings) -> std::io::Result<()> {
    for login in settings
        .rules
        .iter_mut()
        .filter_map(|rule| rule.password.as_mut())
        .flatten()
    {
        *login = hash_login(login)?;
    }
    Ok(())
}

/// Where the setting of an error is written, or else the table that lacks it.
fn offset_of(text: &str, error: &SiteError) -> usize {
    let Ok(document) = DeTable::parse(text) else {
        return 0;
    };
    let root = DeValue::Table(document.into_inner());
    let mut value = &root;
    let mut offset = 0;
    for step in &error.place {
        let next = value.as_array().map_or_else(
            || value.get(step.as_str()),
            |entries| entries.get(step.parse::<usize>().ok()?),
        );
        let Some(next) = next else { break };
        offset = next.span().start;
        value = next.get_ref();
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
            ("origin = 'other'", "no origin"),
            ("lifetime = 'soon'", "duration"),
            ("lifetime = 600", "string"),
            ("allow = ['10.0.0.0/33']", "range"),
            ("allow = []", "nobody"),
            ("rate = '10'", "10/s"),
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
