//! Builds and parses the URLs of blobs.
//!
//! URLs shown to users end in the file name, because many programs derive a file's name or type
//! from its URL. The URL without the name also works, and is the one sent in the `Location` header.

use gossip_cdn_model::ids::NameError;
use gossip_cdn_model::{BlobId, Payload};
use percent_encoding::utf8_percent_encode;

use crate::keys::{self, SEGMENT};

/// The routes below `/blobs/GUID/`. A link never ends in a file name that equals one of them.
const SUBRESOURCES: [&str; 3] = ["holders", "qr", "versions"];

/// Returns the URL of a blob. It ends in `file_name`, unless that is the name of a subresource such
/// as `versions`.
pub fn link(base_url: &str, blob: BlobId, file_name: Option<&str>) -> String {
    match file_name {
        Some(name) if !SUBRESOURCES.contains(&name) => format!(
            "{base_url}/blobs/{blob}/{}",
            utf8_percent_encode(name, SEGMENT)
        ),
        Some(_) | None => format!("{base_url}/blobs/{blob}"),
    }
}

/// Returns the URL of a version: by its bucket and key if it is an object other than a folder, and
/// otherwise by its GUID. The bucket must belong to this node's owner.
pub fn link_of(base_url: &str, blob: BlobId, payload: Option<&Payload>) -> String {
    if let Some(object) = payload.and_then(Payload::object)
        && !keys::is_folder(&object.key)
    {
        return format!("{base_url}{}", keys::path_of(&object.bucket, &object.key));
    }
    link(base_url, blob, payload.and_then(Payload::file_name))
}

/// Parses the GUID in a path of the form `/blobs/GUID/...`. Returns `None` for any other path. The
/// access check and the routes both use this result, so they cannot disagree.
pub fn blob_in(path: &str) -> Result<Option<BlobId>, NameError> {
    let Some(rest) = path.strip_prefix("/blobs/") else {
        return Ok(None);
    };
    let id = rest.split('/').next().unwrap_or_default();
    if id.is_empty() {
        return Ok(None);
    }
    Ok(Some(id.parse()?))
}

/// Returns whether `path` names the content of a blob, as `/blobs/GUID` and `/blobs/GUID/NAME` do,
/// and not a subresource such as its versions.
pub fn is_content_path(path: &str) -> bool {
    let Some(rest) = path.strip_prefix("/blobs/") else {
        return false;
    };
    match rest.split_once('/') {
        Some((_, name)) => !name.is_empty() && !SUBRESOURCES.contains(&name),
        None => true,
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    #[test]
    fn a_link_ends_in_the_name_of_the_file() {
        let blob = BlobId(Uuid::from_u128(1));
        let end = |name| link("http://a", blob, name).split_off("http://a/blobs/".len() + 36);
        assert_eq!(end(Some("a b/ä.txt")), "/a%20b%2F%C3%A4.txt");
        assert_eq!(
            (end(None), end(Some("versions"))),
            (String::new(), String::new())
        );
        assert!(is_content_path("/blobs/x") && is_content_path("/blobs/x/a.txt"));
        assert!(
            !is_content_path("/blobs/x/")
                && !is_content_path("/blobs/x/qr")
                && !is_content_path("/blobs")
        );
    }
}
