//! Reads and edits the query of a request for `s3s`.

use s3s::{HttpError, HttpRequest};

/// Decides about a parameter, given its decoded name and value.
type Predicate = fn(&str, &str) -> bool;

/// Returns whether a request has such a parameter.
pub(super) fn has(request: &HttpRequest, is_match: Predicate) -> bool {
    any_matches(request.uri().query().unwrap_or_default(), is_match)
}

/// Removes such parameters from a request. The others keep their spelling.
pub(super) fn remove(request: &mut HttpRequest, is_match: Predicate) -> Result<(), HttpError> {
    let uri = request.uri();
    let pairs = uri.query().unwrap_or_default().split('&');
    let kept: Vec<&str> = pairs.filter(|pair| !any_matches(pair, is_match)).collect();
    *request.uri_mut() = format!("{}?{}", uri.path(), kept.join("&"))
        .parse::<http1::Uri>()
        .map_err(|error| HttpError::from_std_error(error.into()))?;
    Ok(())
}

fn any_matches(query: &str, is_match: Predicate) -> bool {
    form_urlencoded::parse(query.as_bytes()).any(|(name, value)| is_match(&name, &value))
}
