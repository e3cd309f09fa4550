//! Builds and parses the URLs of blobs.
//!
//! URLs shown to users end in the file name, because many programs derive a file's name or type
//! from its URL. The URL without the name also works, and is the one sent in the `Location` header.

use gossip_cdn_model::ids::NameError;
use gossip_cdn_model::{BlobId, Payload};
use percent_encoding::utf8_percent_encode;

use crate::keys::{self, SEGMENT};

/// What a blob has besides its payload. No link ends in such a name.
const BESIDE: [&str; 3] = ["holders", "qr", "versions"];

/// The link of a blob, with the name of its file if it has one.
pub fn link(base_url: &str, blob: BlobId, file_name: Option<&str>) -> String {
    match file_name.filter(|name| !BESIDE.contains(name)) {
        Some(name) => format!(
            "{base_url}/blobs/{blob}/{}",
            utf8_percent_encode(name, SEGMENT)
        ),
        None => format!("{base_url}/blobs/{blob}"),
    }
}

/// The link of a version: by its key if it has one, which must be of this node's owner.
pub fn link_of(base_url: &str, blob: BlobId, payload: Option<&Payload>) -> String {
    match payload
        .and_then(|payload| payload.object())
        .filter(|object| !keys::is_folder(&object.key))
    {
        Some(object) => format!("{base_url}{}", keys::path_of(&object.bucket, &object.key)),
        None => link(
            base_url,
            blob,
            payload.and_then(|payload| payload.file_name()),
        ),
    }
}

/// The GUID in a path below `/blobs/`. The access check and the routes both use this result, so
/// they cannot disagree.
pub fn blob_in(path: &str) -> Result<Option<BlobId>, NameError> {
    let id = path
        .strip_prefix("/blobs/")
        .and_then(|rest| rest.split('/').next());
    id.filter(|id| !id.is_empty()).map(str::parse).transpose()
}

/// Whether a path is that of a payload, with or without a name.
pub fn is_content_path(path: &str) -> bool {
    let Some(rest) = path.strip_prefix("/blobs/") else {
        return false;
    };
    rest.split_once('/')
        .is_none_or(|(_, name)| !name.is_empty() && !BESIDE.contains(&name))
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
