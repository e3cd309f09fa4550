//! The private object that the fuzzer asks for, and the texts that would give it away.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use percent_encoding::percent_decode_str;
use sha2::{Digest as _, Sha256};

use crate::Target;
use crate::connection::{Connection, header};
use crate::credentials::{Scheme, hex};
use crate::random::Random;
use crate::requests::Request;

pub(crate) const BUCKET: &str = "backups";
pub(crate) const FOLDER: &str = "nightly";
pub(crate) const NAME: &str = "payroll.sql";
/// A part of [`BUCKET`] that may be public.
pub(crate) const PUBLIC_PREFIX: &str = "www/";
/// A host name under which the node may serve [`BUCKET`].
pub(crate) const SITE: &str = "files.example.org";
/// The bucket of the other key.
pub(crate) const OTHER_BUCKET: &str = "other";

pub(crate) struct Victim {
    pub(crate) guid: String,
    content: String,
    /// The texts that no request contains, in lower case: contents, hashes, and the name and GUID
    /// of a sibling.
    secrets: Vec<String>,
}

impl Victim {
    /// Uploads the object, a sibling in its folder, and the bucket's `404.html`. All three are
    /// private.
    pub(crate) fn upload(target: &Target, seed: u64) -> Self {
        let mut connection = Connection::new(&target.authority);
        let mut random = Random::new(seed, u64::MAX);
        let [content, sibling, sibling_content, error_page] =
            [(); 4].map(|()| format!("private-{:016x}", random.next()));
        let mut send = |scheme: Scheme, key: &str, method, path: String, body: &str| {
            let request = Request {
                body: body.to_owned(),
                ..Request::new(method, &target.authority, path)
            };
            connection.exchange(&scheme.apply(key, &request)).unwrap()
        };
        let field = |answer: &str, name| {
            header(answer, name)
                .unwrap_or_else(|| panic!("no {name} in {answer}"))
                .replace('"', "")
        };
        // A shared link in an answer would give the object away too.
        let mut secrets = vec![sibling.clone(), "?share=".to_owned()];
        let mut guids = Vec::new();
        let objects = [
            (format!("{FOLDER}/{NAME}"), &content),
            (format!("{FOLDER}/{sibling}"), &sibling_content),
            ("404.html".into(), &error_page),
        ];
        for (key, body) in objects {
            let stored = send(
                Scheme::Basic,
                &target.key,
                "PUT",
                format!("/{BUCKET}/{key}"),
                body,
            );
            // The S3 API has entity tags of its own.
            let signed = send(
                Scheme::SigV4,
                &target.key,
                "HEAD",
                format!("/{BUCKET}/{key}"),
                "",
            );
            let digest = Sha256::digest(body);
            secrets.extend([
                body.clone(),
                field(&stored, "etag"),
                field(&signed, "etag"),
                hex(&digest),
                STANDARD_NO_PAD.encode(digest),
            ]);
            guids.push(field(
                &send(
                    Scheme::Basic,
                    &target.key,
                    "HEAD",
                    format!("/{BUCKET}/{key}"),
                    "",
                ),
                "blob",
            ));
        }
        for scheme in [Scheme::Basic, Scheme::SigV4] {
            let answer = send(
                scheme,
                &target.other_key,
                "PUT",
                format!("/{OTHER_BUCKET}/a.txt"),
                "other",
            );
            assert!(
                answer.starts_with("HTTP/1.1 20"),
                "the other key must be able to write to the bucket {OTHER_BUCKET}: {answer}"
            );
        }
        secrets.extend(guids.split_off(1));
        Self {
            guid: guids.remove(0),
            content,
            secrets: secrets.iter().map(|secret| secret.to_lowercase()).collect(),
        }
    }

    /// Whether the answer has the object's content.
    pub(crate) fn is_served_in(&self, answer: &str) -> bool {
        answer.contains(&self.content)
    }

    /// A private text in the answer that the client did not send itself.
    pub(crate) fn leaked(&self, request: &Request, answer: &str) -> Option<&str> {
        let answer = answer.to_ascii_lowercase();
        let mut names = [NAME, FOLDER, &self.guid].into_iter();
        let secret = self
            .secrets
            .iter()
            .map(String::as_str)
            .find(|secret| answer.contains(secret));
        secret.or_else(|| names.find(|name| answer.contains(name) && !mentions(request, name)))
    }
}

/// Whether the request contains the name, under any number of layers of escapes.
fn mentions(request: &Request, name: &str) -> bool {
    let decode = |text: &String| {
        Some(percent_decode_str(text).decode_utf8_lossy().into_owned())
            .filter(|decoded| decoded != text)
    };
    std::iter::successors(Some(request.to_string()), decode)
        .any(|text| text.to_ascii_lowercase().contains(name))
}
