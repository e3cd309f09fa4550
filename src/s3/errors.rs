//! S3's names for the node's faults. The sentences are those of [`crate::http`].

use actix_web::ResponseError as _;
use gossip_cdn_protocol::object::BadObject;
use gossip_cdn_server::problem::Problem;
use gossip_cdn_server::request;
use http1::StatusCode;
use s3s::{S3Error, S3ErrorCode};

use super::Call;
use crate::blobs::BlobFault;
use crate::buckets::BucketFault;
use crate::http::errors::Fault;

/// Why a request is not done.
#[derive(Debug)]
pub(super) struct Failure(pub(super) S3Error);

/// A failure with S3's code and a sentence.
macro_rules! failure {
    ($code:ident, $($sentence:tt)+) => {
        $crate::s3::errors::Failure(s3s::S3Error::with_message(s3s::S3ErrorCode::$code, format!($($sentence)+)))
    };
}
pub(super) use failure;

impl Failure {
    pub(super) fn no_bucket() -> Self {
        failure!(NoSuchBucket, "There is no bucket of that name. Create it first.")
    }

    pub(super) fn no_key() -> Self {
        failure!(NoSuchKey, "The bucket has no object with that key.")
    }

    pub(super) fn no_upload() -> Self {
        failure!(NoSuchUpload, "This key has no upload with that id. It was completed or aborted, or got no part for a week.")
    }

    pub(super) fn precondition() -> Self {
        failure!(PreconditionFailed, "A condition of the request does not hold.")
    }

    pub(super) fn of_problem(problem: &Problem) -> Self {
        request::log(problem);
        let (code, status) = match (problem.status_code().as_u16(), problem.kind()) {
            (_, "body-cut") => (S3ErrorCode::IncompleteBody, 400),
            (401 | 403 | 421, _) => (S3ErrorCode::AccessDenied, 403),
            (404 | 410, _) => return Self::no_key(),
            (408, _) => (S3ErrorCode::RequestTimeout, 400),
            (412, _) => return Self::precondition(),
            (413, _) => (S3ErrorCode::EntityTooLarge, 400),
            (416, _) => (S3ErrorCode::InvalidRange, 416),
            (400..500, _) => (S3ErrorCode::InvalidRequest, 400),
            (_, "busy" | "too-many-uploads") => (S3ErrorCode::SlowDown, 503),
            (status @ (503 | 504), _) => (S3ErrorCode::ServiceUnavailable, status),
            (507, _) => (S3ErrorCode::Custom("InsufficientStorage".into()), 507),
            _ => (S3ErrorCode::InternalError, 500),
        };
        let mut error = S3Error::with_message(code, problem.to_string());
        error.set_status_code(StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR));
        Self(error)
    }

    pub(super) fn of_bucket(fault: BucketFault) -> Self {
        match fault {
            BucketFault::Unknown => Self::no_bucket(),
            BucketFault::NotEmpty => failure!(BucketNotEmpty, "The bucket has objects. Delete them first."),
            BucketFault::Blob(fault) => fault.into(),
        }
    }

    pub(super) fn of_object(fault: BadObject) -> Self {
        match fault {
            BadObject::Bucket => failure!(InvalidBucketName, "Nothing was written: {fault}."),
            BadObject::HeadersTooLarge => failure!(MetadataTooLarge, "Nothing was written: {fault}."),
            BadObject::Key | BadObject::Header | BadObject::Misplaced => failure!(InvalidArgument, "Nothing was written: {fault}."),
        }
    }

    /// Converts an error of the files of a multipart upload.
    pub(super) fn of_upload(error: std::io::Error) -> Self {
        use std::io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
        if error.kind() == NotFound {
            Self::no_upload()
        } else if matches!(error.kind(), InvalidData | UnexpectedEof) {
            failure!(InvalidPart, "A part was replaced meanwhile, or is damaged. Upload the parts again.")
        } else {
            BlobFault::of_disk(error).into()
        }
    }
}

impl<F: Into<Fault>> From<F> for Failure {
    fn from(fault: F) -> Self {
        Self::of_problem(&fault.into().into())
    }
}

impl Call {
    /// The error with the id under which the log has the request.
    pub(super) fn named(&self, Failure(mut error): Failure) -> S3Error {
        error.set_request_id(request::id_of(&self.request));
        error
    }
}
