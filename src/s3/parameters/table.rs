//! The parameters that each operation understands. Add one here only together with the code that
//! honours it.
//!
//! Standard HTTP headers such as `Range` and `If-Match` need no entry, unless they may also come in
//! a query. `tests/s3/test_model.py` compares what a node accepts with the newest model of the S3
//! API.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use gossip_cdn_schema::buckets::import::{DRY_RUN_HEADER, IMPORT_HEADER};
use gossip_cdn_schema::headers::OWN_ACL;

use super::{Parameter, Parameters, Place};
use crate::REGION;
use crate::buckets::lifecycle::TRANSITION_MINIMUM;

/// The parameters of each operation. One that is not listed has only the [`COMMON`] parameters.
const TABLE: &[(&str, Parameters)] = &[
    (
        "ListBuckets",
        &[&[
            query("prefix"),
            query("max-buckets"),
            query("continuation-token"),
            query("bucket-region").only(&[REGION]),
        ]],
    ),
    ("CreateBucket", &[CHECKSUM, NEW_BUCKET]),
    ("GetBucketLocation", &[&[query("location")]]),
    ("GetBucketAcl", &[&[query("acl")]]),
    ("PutBucketAcl", &[&[query("acl")], CHECKSUM, ACL]),
    ("GetObjectAcl", &[&[query("acl"), VERSION]]),
    (
        "PutObjectAcl",
        &[
            IMPORT,
            &[query("acl"), VERSION, header(OWN_ACL)],
            CHECKSUM,
            ACL,
        ],
    ),
    ("GetPublicAccessBlock", &[&[query("publicAccessBlock")]]),
    (
        "PutPublicAccessBlock",
        &[
            DRY_RUN,
            &[query("publicAccessBlock")],
            CHECKSUM,
            ACCESS_BLOCK,
        ],
    ),
    (
        "DeletePublicAccessBlock",
        &[DRY_RUN, &[query("publicAccessBlock")]],
    ),
    ("GetBucketPolicy", &[&[query("policy")]]),
    // No policy can lock the owner out, because the root key and the admin key are exempt from it.
    (
        "PutBucketPolicy",
        &[
            DRY_RUN,
            &[
                query("policy"),
                no_effect("x-amz-confirm-remove-self-bucket-access"),
            ],
            CHECKSUM,
        ],
    ),
    ("DeleteBucketPolicy", &[DRY_RUN, &[query("policy")]]),
    ("GetBucketPolicyStatus", &[&[query("policyStatus")]]),
    ("GetBucketCors", &[&[query("cors")]]),
    (
        "PutBucketCors",
        &[DRY_RUN, &[query("cors")], CHECKSUM, CORS],
    ),
    ("DeleteBucketCors", &[DRY_RUN, &[query("cors")]]),
    ("GetBucketEncryption", &[&[query("encryption")]]),
    (
        "PutBucketEncryption",
        &[DRY_RUN, &[query("encryption")], CHECKSUM, ENCRYPTION],
    ),
    ("DeleteBucketEncryption", &[DRY_RUN, &[query("encryption")]]),
    ("GetBucketLifecycleConfiguration", &[&[query("lifecycle")]]),
    (
        "PutBucketLifecycleConfiguration",
        &[DRY_RUN, &[query("lifecycle")], CHECKSUM, LIFECYCLE],
    ),
    ("DeleteBucketLifecycle", &[DRY_RUN, &[query("lifecycle")]]),
    (
        "GetBucketNotificationConfiguration",
        &[&[query("notification")]],
    ),
    (
        "PutBucketNotificationConfiguration",
        &[DRY_RUN, &[query("notification")], CHECKSUM, EVENTS],
    ),
    ("GetBucketTagging", &[&[query("tagging")]]),
    (
        "PutBucketTagging",
        &[DRY_RUN, &[query("tagging")], CHECKSUM, TAGS],
    ),
    ("DeleteBucketTagging", &[DRY_RUN, &[query("tagging")]]),
    ("GetObjectTagging", &[&[query("tagging"), VERSION]]),
    (
        "PutObjectTagging",
        &[IMPORT, &[query("tagging"), VERSION], CHECKSUM, TAGS],
    ),
    ("DeleteObjectTagging", &[&[query("tagging"), VERSION]]),
    ("GetBucketVersioning", &[&[query("versioning")]]),
    (
        "PutBucketVersioning",
        &[
            DRY_RUN,
            &[
                query("versioning"),
                element("Status"),
                element("MfaDelete").only(&["Disabled", "Enabled"]),
            ],
            CHECKSUM,
            MINIO_MFA,
        ],
    ),
    ("GetObjectLockConfiguration", &[&[query("object-lock")]]),
    (
        "PutObjectLockConfiguration",
        &[DRY_RUN, &[query("object-lock")], CHECKSUM, LOCK_SETTINGS],
    ),
    ("GetObjectRetention", &[&[query("retention"), VERSION]]),
    (
        "PutObjectRetention",
        &[
            IMPORT,
            &[query("retention"), VERSION, BYPASS],
            CHECKSUM,
            RETENTION,
        ],
    ),
    ("GetObjectLegalHold", &[&[query("legal-hold"), VERSION]]),
    (
        "PutObjectLegalHold",
        &[
            IMPORT,
            &[query("legal-hold"), VERSION, element("Status")],
            CHECKSUM,
        ],
    ),
    (
        "ListObjects",
        &[
            &[
                query("list-type").only(&["1"]),
                query("max-keys"),
                query("marker"),
            ],
            LISTING,
        ],
    ),
    (
        "ListObjectsV2",
        &[
            &[
                query("list-type"),
                query("max-keys"),
                query("continuation-token"),
                query("start-after"),
            ],
            LISTING,
        ],
    ),
    (
        "ListObjectVersions",
        &[
            &[
                query("versions"),
                query("max-keys"),
                query("key-marker"),
                query("version-id-marker"),
            ],
            LISTING,
        ],
    ),
    (
        "ListMultipartUploads",
        &[
            &[
                query("uploads"),
                query("max-uploads"),
                query("key-marker"),
                query("upload-id-marker"),
            ],
            LISTING,
        ],
    ),
    ("GetObject", &[DOWNLOAD]),
    ("HeadObject", &[DOWNLOAD]),
    (
        "GetObjectAttributes",
        &[&[query("attributes"), VERSION], ATTRIBUTES],
    ),
    (
        "PutObject",
        &[
            DRY_RUN,
            IMPORT,
            NEW_OBJECT,
            CHECKSUM,
            FRAMES,
            &[no_effect("x-amz-checksum-type").only(&["FULL_OBJECT"])],
        ],
    ),
    (
        "PostObject",
        &[
            NEW_OBJECT,
            CHECKSUM,
            &[header("x-amz-algorithm"), header("x-amz-credential")],
        ],
    ),
    ("CopyObject", &[NEW_OBJECT, ALGORITHM, SOURCE, DIRECTIVES]),
    (
        "DeleteObject",
        &[
            IMPORT,
            &[
                VERSION,
                BYPASS,
                header("x-amz-if-match-size"),
                header("x-amz-if-match-last-modified-time"),
            ],
        ],
    ),
    (
        "DeleteObjects",
        &[&[query("delete"), BYPASS], CHECKSUM, DELETIONS],
    ),
    (
        "CreateMultipartUpload",
        &[
            IMPORT,
            &[query("uploads"), CHECKSUM_TYPE],
            NEW_OBJECT,
            ALGORITHM,
        ],
    ),
    // Some clients repeat the upload's type of checksum with each part.
    (
        "UploadPart",
        &[
            &[
                UPLOAD,
                query("partNumber"),
                no_effect("x-amz-checksum-type"),
            ],
            CHECKSUM,
            FRAMES,
            REPEATED,
        ],
    ),
    (
        "UploadPartCopy",
        &[
            &[
                UPLOAD,
                query("partNumber"),
                header("x-amz-copy-source-range"),
            ],
            ALGORITHM,
            SOURCE,
            REPEATED,
        ],
    ),
    (
        "ListParts",
        &[&[UPLOAD, query("max-parts"), query("part-number-marker")]],
    ),
    ("AbortMultipartUpload", &[&[UPLOAD]]),
    (
        "CompleteMultipartUpload",
        &[
            IMPORT,
            &[UPLOAD, CHECKSUM_TYPE, header("x-amz-mp-object-size")],
            CHECKSUM,
            PARTS,
            REPEATED,
        ],
    ),
];

/// The other names in S3's queries. They belong to operations that a node does not have.
const OTHER_WORDS: &str = "abac accelerate analytics annotation annotation-prefix annotationName \
                           default-storage-class intelligent-tiering inventory logging \
                           max-annotation-results max-directory-buckets metadataAnnotationTable \
                           metadataConfiguration metadataInventoryTable metadataJournalTable \
                           metadataTable metrics ownershipControls part renameObject replication \
                           requestPayment restore select select-type session torrent website";

/// MinIO's SDK for .NET repeats the headers with which an upload has begun in its later requests.
const REPEATED: &[Parameter] = &[no_effect("x-amz-meta-"), no_effect("x-amz-acl")];
/// MinIO's SDK for Python spells the element like this.
const MINIO_MFA: &[Parameter] = &[element("MFADelete").only(&["Disabled"])];

/// What any request may have.
pub(super) const COMMON: &[Parameter] = &[
    // Signatures.
    header("x-amz-date"),
    header("x-amz-content-sha256"),
    query("X-Amz-Content-Sha256").only(&["UNSIGNED-PAYLOAD"]),
    query("x-amz-content-sha256").only(&["UNSIGNED-PAYLOAD"]),
    query("X-Amz-Algorithm"),
    query("X-Amz-Credential"),
    query("X-Amz-Date"),
    query("X-Amz-Expires"),
    query("X-Amz-SignedHeaders"),
    query("X-Amz-Signature"),
    query("AWSAccessKeyId"),
    query("Expires"),
    query("Signature"),
    // The token belongs to a temporary key. With any other key, it has no effect.
    no_effect("x-amz-security-token"),
    // What SDKs, proxies and pages add by themselves. `x-amz-te` offers an encoding that the server
    // need not use.
    no_effect("x-amz-api-version"),
    no_effect("x-amz-user-agent"),
    no_effect("x-amz-te"),
    no_effect("x-amz-cf-"),
    no_effect("x-amz-request-id"),
    no_effect("x-amz-id-2"),
    no_effect("content-length"),
    no_effect("content-type"),
    no_effect("nocache"),
    // Some clients send these settings with every request. Nobody is charged, and there is one
    // owner.
    header_or_query("x-amz-expected-bucket-owner"),
    header_or_query("x-amz-storage-class"),
    header_or_query("x-amz-server-side-encryption"),
    no_effect("x-amz-server-side-encryption-bucket-key-enabled").only(&["false", "False"]),
    no_effect("x-amz-request-payer"),
    no_effect("x-amz-acl").only(&["bucket-owner-full-control"]),
];

const VERSION: Parameter = query("versionId");
const UPLOAD: Parameter = query("uploadId");
const BYPASS: Parameter = header_or_query("x-amz-bypass-governance-retention");
const CHECKSUM_TYPE: Parameter = header_or_query("x-amz-checksum-type");

const IMPORT: &[Parameter] = &[header(IMPORT_HEADER)];
const DRY_RUN: &[Parameter] = &[header(DRY_RUN_HEADER)];

const ALGORITHM: &[Parameter] = &[
    header_or_query("x-amz-checksum-algorithm"),
    header_or_query("x-amz-sdk-checksum-algorithm"),
];

const CHECKSUM: &[Parameter] = &[
    header_or_query("content-md5"),
    header_or_query("x-amz-checksum-algorithm"),
    header_or_query("x-amz-sdk-checksum-algorithm"),
    header_or_query("x-amz-checksum-crc32"),
    header_or_query("x-amz-checksum-crc32c"),
    header_or_query("x-amz-checksum-crc64nvme"),
    header_or_query("x-amz-checksum-sha1"),
    header_or_query("x-amz-checksum-sha256"),
    header_or_query("x-amz-checksum-sha512"),
    header_or_query("x-amz-checksum-md5"),
    header_or_query("x-amz-checksum-xxhash64"),
    header_or_query("x-amz-checksum-xxhash3"),
    header_or_query("x-amz-checksum-xxhash128"),
];

/// A body in the encoding `aws-chunked`.
const FRAMES: &[Parameter] = &[
    header("x-amz-decoded-content-length"),
    header("x-amz-trailer"),
];

const NEW_OBJECT: &[Parameter] = &[
    header_or_query("cache-control"),
    header_or_query("content-disposition"),
    header_or_query("content-encoding"),
    header_or_query("content-language"),
    header_or_query("content-type"),
    header_or_query("expires"),
    header_or_query("x-amz-meta-"),
    header_or_query("x-amz-acl"),
    header(OWN_ACL),
    header_or_query("x-amz-tagging"),
    header_or_query("x-amz-object-lock-mode"),
    header_or_query("x-amz-object-lock-retain-until-date"),
    header_or_query("x-amz-object-lock-legal-hold"),
    no_effect("x-amz-object-lock-event-hold").only(&["OFF"]),
];

const SOURCE: &[Parameter] = &[
    header("x-amz-copy-source"),
    header("x-amz-copy-source-if-match"),
    header("x-amz-copy-source-if-none-match"),
    header("x-amz-copy-source-if-modified-since"),
    header("x-amz-copy-source-if-unmodified-since"),
    header_or_query("x-amz-source-expected-bucket-owner"),
];

const DIRECTIVES: &[Parameter] = &[
    header("x-amz-metadata-directive").only(&["COPY", "REPLACE"]),
    header_or_query("x-amz-tagging-directive").only(&["COPY", "REPLACE"]),
    // No object has annotations.
    no_effect("x-amz-object-annotation-directive").only(&["COPY", "EXCLUDE"]),
];

const DOWNLOAD: &[Parameter] = &[
    VERSION,
    query("partNumber"),
    query("response-cache-control"),
    query("response-content-disposition"),
    query("response-content-encoding"),
    query("response-content-language"),
    query("response-content-type"),
    query("response-expires"),
    header_or_query("x-amz-checksum-mode"),
];

/// The response always has all attributes.
const ATTRIBUTES: &[Parameter] = &[
    header("x-amz-object-attributes"),
    header("x-amz-max-parts"),
    header("x-amz-part-number-marker"),
];

const LISTING: &[Parameter] = &[
    query("prefix"),
    query("delimiter"),
    query("encoding-type").only(&["url"]),
    // Only ListObjectsV2 has to be asked for the owners.
    query("fetch-owner"),
    // Only an archived object has that status.
    no_effect("x-amz-optional-object-attributes").only(&["RestoreStatus"]),
];

const NEW_BUCKET: &[Parameter] = &[
    header_or_query("x-amz-acl"),
    header("x-amz-bucket-object-lock-enabled"),
    // Every object belongs to the owner of its bucket. The third value, BucketOwnerEnforced, would
    // turn ACLs off.
    no_effect("x-amz-object-ownership").only(&["BucketOwnerPreferred", "ObjectWriter"]),
    no_effect("x-amz-bucket-namespace").only(&["global"]),
    // Every name of a region stands for this network.
    element("LocationConstraint"),
    element("Tags/Tag/Key"),
    element("Tags/Tag/Value"),
];

const ACL: &[Parameter] = &[
    header_or_query("x-amz-acl"),
    element("Owner/ID"),
    element("Owner/DisplayName"),
    element("AccessControlList/Grant/Permission"),
    element("AccessControlList/Grant/Grantee/ID"),
    element("AccessControlList/Grant/Grantee/DisplayName"),
    element("AccessControlList/Grant/Grantee/URI"),
    element("AccessControlList/Grant/Grantee/EmailAddress").only(&[]),
];

const ACCESS_BLOCK: &[Parameter] = &[
    element("BlockPublicAcls"),
    element("IgnorePublicAcls"),
    element("BlockPublicPolicy"),
    element("RestrictPublicBuckets"),
];

const CORS: &[Parameter] = &[
    element("CORSRule/ID"),
    element("CORSRule/AllowedOrigin"),
    element("CORSRule/AllowedMethod"),
    element("CORSRule/AllowedHeader"),
    element("CORSRule/ExposeHeader"),
    element("CORSRule/MaxAgeSeconds"),
];

const ENCRYPTION: &[Parameter] = &[
    element("Rule/ApplyServerSideEncryptionByDefault/SSEAlgorithm"),
    element("Rule/ApplyServerSideEncryptionByDefault/KMSMasterKeyID").only(&[]),
    element("Rule/BucketKeyEnabled").only(&["false"]),
];

const LIFECYCLE: &[Parameter] = &[
    element("Rule/ID"),
    element("Rule/Status"),
    element("Rule/Prefix"),
    element("Rule/Filter/Prefix"),
    element("Rule/Filter/Tag/Key"),
    element("Rule/Filter/Tag/Value"),
    element("Rule/Filter/ObjectSizeGreaterThan"),
    element("Rule/Filter/ObjectSizeLessThan"),
    element("Rule/Filter/And/Prefix"),
    element("Rule/Filter/And/Tag/Key"),
    element("Rule/Filter/And/Tag/Value"),
    element("Rule/Filter/And/ObjectSizeGreaterThan"),
    element("Rule/Filter/And/ObjectSizeLessThan"),
    element("Rule/Expiration/Date"),
    element("Rule/Expiration/Days"),
    element("Rule/Expiration/ExpiredObjectDeleteMarker"),
    element("Rule/NoncurrentVersionExpiration/NoncurrentDays"),
    element("Rule/NoncurrentVersionExpiration/NewerNoncurrentVersions"),
    element("Rule/AbortIncompleteMultipartUpload/DaysAfterInitiation"),
    // The operation refuses every transition with InvalidStorageClass.
    element("Rule/Transition/Date"),
    element("Rule/Transition/Days"),
    element("Rule/Transition/StorageClass"),
    element("Rule/NoncurrentVersionTransition/NoncurrentDays"),
    element("Rule/NoncurrentVersionTransition/StorageClass"),
    header_or_query(TRANSITION_MINIMUM)
        .only(&["all_storage_classes_128K", "varies_by_storage_class"]),
];

const EVENTS: &[Parameter] = &[
    element("QueueConfiguration/Id"),
    element("QueueConfiguration/Queue"),
    element("QueueConfiguration/Event"),
    element("QueueConfiguration/Filter/S3Key/FilterRule/Name"),
    element("QueueConfiguration/Filter/S3Key/FilterRule/Value"),
    // A node sends no test event.
    no_effect("x-amz-skip-destination-validation"),
];

const TAGS: &[Parameter] = &[element("TagSet/Tag/Key"), element("TagSet/Tag/Value")];

const LOCK_SETTINGS: &[Parameter] = &[
    element("ObjectLockEnabled"),
    element("Rule/DefaultRetention/Mode"),
    element("Rule/DefaultRetention/Days"),
    element("Rule/DefaultRetention/Years"),
];

const RETENTION: &[Parameter] = &[
    element("Mode"),
    element("RetainUntilDate"),
    element("EventHold").only(&["OFF"]),
];

const DELETIONS: &[Parameter] = &[
    element("Quiet"),
    element("Object/Key"),
    element("Object/VersionId"),
    element("Object/ETag"),
    element("Object/LastModifiedTime"),
    element("Object/Size"),
];

const PARTS: &[Parameter] = &[
    element("Part/PartNumber"),
    element("Part/ETag"),
    element("Part/ChecksumCRC32"),
    element("Part/ChecksumCRC32C"),
    element("Part/ChecksumCRC64NVME"),
    element("Part/ChecksumSHA1"),
    element("Part/ChecksumSHA256"),
    element("Part/ChecksumSHA512"),
    element("Part/ChecksumMD5"),
    element("Part/ChecksumXXHASH64"),
    element("Part/ChecksumXXHASH3"),
    element("Part/ChecksumXXHASH128"),
];

/// Returns the parameters of an operation, apart from the common ones.
pub(crate) fn of(operation: &str) -> Parameters {
    TABLE
        .iter()
        .find(|(name, _)| *name == operation)
        .map_or(&[], |(_, parameters)| parameters)
}

/// Returns whether any operation of S3 has that name in its query, in upper or lower case.
pub(crate) fn has_query_word(name: &str) -> bool {
    static WORDS: LazyLock<BTreeSet<String>> = LazyLock::new(|| {
        let mut words: BTreeSet<String> = OTHER_WORDS
            .split(' ')
            .map(str::to_ascii_lowercase)
            .collect();
        for (_, groups) in TABLE {
            for parameter in groups.iter().copied().flatten() {
                if parameter.place == Place::Query {
                    words.insert(parameter.name.to_ascii_lowercase());
                }
            }
        }
        words
    });
    WORDS.contains(&name.to_ascii_lowercase())
}

/// Declares a query parameter.
const fn query(name: &'static str) -> Parameter {
    Parameter {
        place: Place::Query,
        name,
        values: None,
    }
}

/// Declares a header that must not be moved into the query.
const fn header(name: &'static str) -> Parameter {
    Parameter {
        place: Place::Header,
        name,
        values: None,
    }
}

/// Declares a header that may also be in the query of a presigned URL.
const fn header_or_query(name: &'static str) -> Parameter {
    Parameter {
        place: Place::HeaderOrQuery,
        name,
        values: None,
    }
}

/// Declares a header or a query parameter that is accepted, but that nothing reads.
const fn no_effect(name: &'static str) -> Parameter {
    Parameter {
        place: Place::Anywhere,
        name,
        values: None,
    }
}

/// Declares an XML element by its path below the root element.
const fn element(path: &'static str) -> Parameter {
    Parameter {
        place: Place::Element,
        name: path,
        values: None,
    }
}

impl Parameter {
    /// Restricts the parameter to these values, and the empty one.
    const fn only(self, values: &'static [&'static str]) -> Self {
        Self {
            values: Some(values),
            ..self
        }
    }
}
