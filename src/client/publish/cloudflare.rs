//! Turns the rule files of a Cloudflare Pages project into those of a node, which have the same
//! shape.
//!
//! At Cloudflare Pages:
//!
//! - The default status is 302, and a rule applies even if its path has a file.
//! - A rule from a folder to an index page is ignored as a loop. If it is a rewrite, the
//!   translation keeps it as the fallback of a single-page application.
//! - The final slash of a path matters. The translation marks such an exact path with `=`.
//! - The values of a header add up over all blocks. The translation marks such a header with `+`.

use gossip_cdn_schema::keys::is_folder;
use gossip_cdn_schema::site::Remark;
use gossip_cdn_schema::site::headers::is_pattern;

/// The statuses that Pages accepts in `_redirects`.
const STATUSES: [&str; 6] = ["200", "301", "302", "303", "307", "308"];

/// Translates the text of `_redirects`. Every line keeps its number. A line that Pages ignores
/// becomes empty, and gets a warning in `remarks`.
pub(super) fn translate_redirects(text: &str, remarks: &mut Vec<Remark>) -> String {
    let without_byte_order_mark = text.trim_start_matches('\u{feff}');
    let mut translated = String::new();
    for (number, line) in (1..).zip(without_byte_order_mark.lines()) {
        match translate_redirect(line) {
            Ok(line) => translated.push_str(&line),
            Err(remedy) => remarks.push(Remark::warning(
                number,
                format!("Cloudflare Pages ignores this line, so it is left out; {remedy}"),
            )),
        }
        translated.push('\n');
    }
    translated
}

/// Translates one line of `_redirects` from the dialect of Cloudflare Pages into a node's. If Pages
/// ignores the line, the error says how to correct it.
fn translate_redirect(line: &str) -> Result<String, &'static str> {
    // A line that restricts access stays as it is, so that it is refused rather than left out.
    let has_role = line
        .to_ascii_lowercase()
        .split_whitespace()
        .any(|word| word.starts_with("role="));
    if has_role {
        return Ok(line.to_owned());
    }

    let words: Vec<&str> = line
        .split_whitespace()
        .take_while(|word| !word.starts_with('#'))
        .collect();
    let (from, to, status) = match words[..] {
        // This is no rule, so it needs no translation.
        [] | [_] => return Ok(line.to_owned()),
        [from, to] => (from, to, "302"),
        [from, to, status] if STATUSES.contains(&status) => (from, to, status),
        _ => {
            return Err(
                "write only two paths, and 200 or the status of a redirect, or publish without \
                 --cloudflare-pages",
            );
        }
    };
    let is_rewrite = status == "200";
    let is_proxy_rule = is_rewrite && to.contains("://");
    if from.contains("://") || is_proxy_rule {
        return Err("a rule for a host name and a proxy rule work without --cloudflare-pages");
    }

    let from = from.strip_prefix('/').unwrap_or(from);
    // A rule from a folder to an index page counts as a loop, so it must not win over files.
    let is_to_index =
        to.starts_with('/') && (to.ends_with("/index.html") || to.ends_with("/index"));
    let is_loop = is_to_index && is_folder(from.trim_end_matches('*'));
    if !is_loop {
        // `=` makes the final slash matter, and `!` makes the rule win over a file.
        Ok(format!("=/{from} {to} {status}!"))
    } else if is_rewrite {
        // Without `!`, this is the fallback of a single-page application.
        Ok(format!("=/{from} {to} 200"))
    } else {
        Err("redirect to the folder instead of its index page")
    }
}

/// Translates the text of `_headers`, from which the passwords and comments have been removed.
///
/// A path gets `=`, so that its final slash matters. A header gets `+`, so that its values add up.
/// A line that already has such a mark, or that removes a header with `!`, stays as it is.
pub(super) fn translate_headers(text: &str) -> String {
    let mut translated = String::new();
    for line in text.lines() {
        let mark = if line.is_empty() || line.starts_with(['!', '+', '=']) {
            ""
        } else if is_pattern(line) {
            "="
        } else {
            "+ "
        };
        translated.extend([mark, line, "\n"]);
    }
    translated
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_that_pages_ignores_is_left_out_with_a_warning() {
        for line in [
            "/* / 404",
            "/a /b 301!",
            "/ /us 302 Country=us",
            "https://a.test/* /",
            "/a https://b.test 200",
            "/* /index.html",
        ] {
            let mut remarks = Vec::new();
            assert_eq!(
                translate_redirects(&format!("# old\n{line}\n/x /y"), &mut remarks),
                "# old\n\n=/x /y 302!\n"
            );
            assert!(
                matches!(
                    remarks[..],
                    [Remark {
                        line: 2,
                        is_error: false,
                        ..
                    }]
                ),
                "{line}"
            );
        }
    }

    #[test]
    fn a_line_with_a_role_stays_so_that_it_is_refused() {
        assert_eq!(
            translate_redirect("/admin/* 200! Role=admin").as_deref(),
            Ok("/admin/* 200! Role=admin")
        );
    }
}
