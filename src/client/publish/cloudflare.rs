//! Turns the rule files of a Cloudflare Pages project into those of a node, which have the same
//! shape.
//!
//! There the default status is 302, and a rule applies even if its path has a file. But Pages
//! ignores a rule from a folder to an index page as a loop. If that is a rewrite, it stays as the
//! fallback of a single-page application. The final slash of a path matters, and the values of a
//! header add up over all blocks.

use gossip_cdn_schema::keys::is_folder;
use gossip_cdn_schema::site::Remark;
use gossip_cdn_schema::site::headers::is_pattern;

/// The same rules for a node. Every line keeps its number. Those that Pages ignores are left out
/// with a warning.
pub(super) fn redirects(text: &str, remarks: &mut Vec<Remark>) -> String {
    let mut translated = String::new();
    for (number, line) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
        match redirect(line) {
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

/// Fails with the remedy if Pages ignores the line.
fn redirect(line: &str) -> Result<String, &'static str> {
    let (from, to, status) = match Vec::from_iter(
        line.split_whitespace()
            .take_while(|word| !word.starts_with('#')),
    )[..]
    {
        // A line that restricts access must be refused, and not just left out.
        _ if line
            .to_ascii_lowercase()
            .split_whitespace()
            .any(|word| word.starts_with("role=")) =>
        {
            return Ok(line.to_owned());
        }
        [] | [_] => return Ok(line.to_owned()),
        [from, to] => (from, to, "302"),
        [
            from,
            to,
            status @ ("200" | "301" | "302" | "303" | "307" | "308"),
        ] => (from, to, status),
        _ => {
            return Err(
                "write only two paths, and 200 or the status of a redirect, or publish without \
                 --cloudflare-pages",
            );
        }
    };
    if from.contains("://") || status == "200" && to.contains("://") {
        return Err("a rule for a host name and a proxy rule work without --cloudflare-pages");
    }
    let is_index = to.starts_with('/') && (to.ends_with("/index.html") || to.ends_with("/index"));
    let from = from.strip_prefix('/').unwrap_or(from);
    match (is_index && is_folder(from.trim_end_matches('*')), status) {
        (false, _) => Ok(format!("=/{from} {to} {status}!")),
        (true, "200") => Ok(format!("=/{from} {to} 200")),
        (true, _) => Err("redirect to the folder instead of its index page"),
    }
}

/// The same for `_headers`, from which the passwords and comments have been taken.
pub(super) fn headers(text: &str) -> String {
    let mut translated = String::new();
    for line in text.lines() {
        let mark = match line.chars().next() {
            None | Some('!' | '+' | '=') => "",
            Some(_) if is_pattern(line) => "=",
            Some(_) => "+ ",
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
                redirects(&format!("# old\n{line}\n/x /y"), &mut remarks),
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
            redirect("/admin/* 200! Role=admin").as_deref(),
            Ok("/admin/* 200! Role=admin")
        );
    }
}
