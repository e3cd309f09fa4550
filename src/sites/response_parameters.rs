//! The parameters of a signed URL that set headers of a file, as those of S3 do behind CloudFront.
//!
//! A signature with a wildcard does not cover the query, so a visitor may have chosen them. So they
//! may only name a file or make browsers save it. Anything else could turn an uploaded file into a
//! page of the site, and is refused.

use actix_web::http::StatusCode;
use actix_web::http::header::{CONTENT_DISPOSITION, HeaderMap, HeaderValue};
use actix_web::web::Query;
use gossip_cdn_server::problem::Problem;

const DISPOSITION: &str = "response-content-disposition";

/// Applies the parameters in `query` to the `headers` of a file. Fails if it cannot honour one.
pub(crate) fn apply(query: &str, headers: &mut HeaderMap) -> Result<(), Problem> {
    let Query(parameters) = Query::<Vec<(String, String)>>::from_query(query)
        .map_err(|_| refusal("The query cannot be parsed."))?;
    for (name, value) in parameters {
        if name == DISPOSITION {
            set_disposition(&value, headers)?;
        } else if name.starts_with("response-") {
            return Err(refusal(
                "A signed URL can set only response-content-disposition. Store other headers \
                 with the file, or set them in a rule of the site.",
            ));
        }
    }
    Ok(())
}

/// Sets `Content-Disposition` to `text`. That may turn an inline file into an attachment, but never
/// an attachment into an inline file.
fn set_disposition(text: &str, headers: &mut HeaderMap) -> Result<(), Problem> {
    let present = headers.get(CONTENT_DISPOSITION);
    let was_inline = present.is_none_or(|present| has_type(present, "inline"));
    match HeaderValue::from_str(text) {
        Ok(value)
            if has_type(&value, "attachment") || (was_inline && has_type(&value, "inline")) =>
        {
            headers.insert(CONTENT_DISPOSITION, value);
            Ok(())
        }
        Ok(_) | Err(_) => Err(refusal(
            "response-content-disposition must begin with attachment. It may begin with inline \
             only if the file is not an attachment otherwise.",
        )),
    }
}

/// Returns whether a `Content-Disposition` has this type before its parameters.
fn has_type(value: &HeaderValue, expected: &str) -> bool {
    let mut parts = value.as_bytes().split(|byte| *byte == b';');
    let first = parts.next().unwrap_or_default();
    first.trim_ascii().eq_ignore_ascii_case(expected.as_bytes())
}

fn refusal(why: &'static str) -> Problem {
    Problem::new(StatusCode::BAD_REQUEST, "bad-query", why)
}
