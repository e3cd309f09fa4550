//! Writes the XML of lists and of the results about objects, in the order of Amazon S3.
//!
//! The types of `s3s` cannot express that order, but clients depend on it:
//!
//! 1. The fields that describe a page come before its entries. Some clients continue after the last
//!    element.
//! 2. Versions and delete markers are one sequence, sorted by key and then from the newest to the
//!    oldest. A client that meets a key twice acts on it twice.
//! 3. A script that cuts a value out of a result finds it at the same place as at other servers.
//!
//! It also writes the documents about locks, to which `s3s` gives no namespace.

use gossip_cdn_protocol::model::object::checksum::Algorithm;
use gossip_cdn_service::Error;
use s3s::dto;
use s3s::xml::{SerResult, Serializer};

use super::{OperationResult, Substitute};
use crate::checksums::fields::{Fields, checksums_in};

const NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";

type Writer<'a> = Serializer<&'a mut Vec<u8>>;

/// A value that appears in a document.
pub(crate) trait Element {
    /// Writes the content of the element, without its own tags.
    fn write_content(&self, writer: &mut Writer<'_>) -> SerResult;

    /// Writes the value as an element with that name.
    fn write(&self, name: &str, writer: &mut Writer<'_>) -> SerResult {
        writer.element(name, |writer| self.write_content(writer))
    }
}

/// A page of ListObjectVersions.
pub(crate) struct VersionList {
    /// The fields of the page, and its folders.
    pub(crate) page: dto::ListObjectVersionsOutput,
    pub(crate) entries: Vec<VersionEntry>,
}

/// A version or a delete marker. A marker has no entity tag, size or storage class.
pub(crate) struct VersionEntry {
    pub(crate) is_marker: bool,
    pub(crate) fields: dto::ObjectVersion,
}

/// Returns a response whose body is `content`, in a root element of that name.
pub(crate) fn response<T: Default>(root: &str, content: &impl Element) -> OperationResult<T> {
    let mut xml = Vec::new();
    let mut writer = Serializer::new(&mut xml);
    writer.decl().map_err(Error::internal)?;
    writer
        .element_with_ns(root, NAMESPACE, |writer| content.write_content(writer))
        .map_err(Error::internal)?;
    Ok(Substitute::Document(xml.into()).into_response())
}

/// Implements [`Element`] for types whose content `s3s` writes correctly.
macro_rules! delegated {
    ($($type:ty),*) => {
        $(impl Element for $type {
            fn write_content(&self, writer: &mut Writer<'_>) -> SerResult {
                s3s::xml::SerializeContent::serialize_content(self, writer)
            }
        })*
    };
}

/// Implements [`Element`] for structures, given their children in order. A field that is `None` is
/// left out, and a `repeated` one becomes an element for each of its items. The word `checksums`
/// stands for the fields of all algorithms.
macro_rules! structures {
    ($(
        $type:ident { $($name:ident: $field:ident),* $(,)? }
        $(checksums { $($later_name:ident: $later_field:ident,)* })?
        $(repeated { $($item:ident: $list:ident,)* })?;
    )*) => {
        $(impl Element for dto::$type {
            fn write_content(&self, writer: &mut Writer<'_>) -> SerResult {
                $(write_all(stringify!($name), &self.$field, writer)?;)*
                $(
                    write_checksums(checksums_in!(self), writer)?;
                    $(write_all(stringify!($later_name), &self.$later_field, writer)?;)*
                )?
                $($(write_all(stringify!($item), self.$list.iter().flatten(), writer)?;)*)?
                Ok(())
            }
        })*
    };
}

/// Writes each checksum as an element that is named after its algorithm.
fn write_checksums(checksums: Fields<&Option<String>>, writer: &mut Writer<'_>) -> SerResult {
    for (algorithm, checksum) in Algorithm::ALL.into_iter().zip(checksums) {
        if let Some(checksum) = checksum {
            checksum.write(&format!("Checksum{}", algorithm.name()), writer)?;
        }
    }
    Ok(())
}

/// Writes each of `values` as an element with that name.
fn write_all<'a, T: Element + 'a>(
    name: &str,
    values: impl IntoIterator<Item = &'a T>,
    writer: &mut Writer<'_>,
) -> SerResult {
    for value in values {
        value.write(name, writer)?;
    }
    Ok(())
}

delegated!(
    String,
    bool,
    i32,
    i64,
    dto::ETag,
    dto::ChecksumType,
    dto::EncodingType,
    dto::StorageClass,
    dto::ObjectLockConfiguration,
    dto::ObjectLockLegalHold,
    dto::ObjectLockRetention,
    dto::ObjectStorageClass,
    dto::ObjectVersionStorageClass
);

structures! {
    ListBucketsOutput {
        Owner: owner,
        Buckets: buckets,
        ContinuationToken: continuation_token,
        Prefix: prefix,
    };

    Bucket { Name: name, CreationDate: creation_date };

    Owner { ID: id, DisplayName: display_name };

    Initiator { ID: id, DisplayName: display_name };

    ListObjectsOutput {
        Name: name,
        Prefix: prefix,
        Marker: marker,
        NextMarker: next_marker,
        MaxKeys: max_keys,
        Delimiter: delimiter,
        EncodingType: encoding_type,
        IsTruncated: is_truncated,
    } repeated {
        Contents: contents,
        CommonPrefixes: common_prefixes,
    };

    ListObjectsV2Output {
        Name: name,
        Prefix: prefix,
        StartAfter: start_after,
        ContinuationToken: continuation_token,
        NextContinuationToken: next_continuation_token,
        KeyCount: key_count,
        MaxKeys: max_keys,
        Delimiter: delimiter,
        EncodingType: encoding_type,
        IsTruncated: is_truncated,
    } repeated {
        Contents: contents,
        CommonPrefixes: common_prefixes,
    };

    Object {
        Key: key,
        LastModified: last_modified,
        ETag: e_tag,
        Size: size,
        Owner: owner,
        StorageClass: storage_class,
    };

    CommonPrefix { Prefix: prefix };

    ListObjectVersionsOutput {
        Name: name,
        Prefix: prefix,
        KeyMarker: key_marker,
        VersionIdMarker: version_id_marker,
        NextKeyMarker: next_key_marker,
        NextVersionIdMarker: next_version_id_marker,
        MaxKeys: max_keys,
        Delimiter: delimiter,
        EncodingType: encoding_type,
        IsTruncated: is_truncated,
    };

    ObjectVersion {
        Key: key,
        VersionId: version_id,
        IsLatest: is_latest,
        LastModified: last_modified,
        ETag: e_tag,
        Size: size,
        Owner: owner,
        StorageClass: storage_class,
    };

    ListMultipartUploadsOutput {
        Bucket: bucket,
        KeyMarker: key_marker,
        UploadIdMarker: upload_id_marker,
        NextKeyMarker: next_key_marker,
        NextUploadIdMarker: next_upload_id_marker,
        Delimiter: delimiter,
        Prefix: prefix,
        MaxUploads: max_uploads,
        EncodingType: encoding_type,
        IsTruncated: is_truncated,
    } repeated {
        Upload: uploads,
        CommonPrefixes: common_prefixes,
    };

    MultipartUpload {
        Key: key,
        UploadId: upload_id,
        Initiator: initiator,
        Owner: owner,
        StorageClass: storage_class,
        Initiated: initiated,
    };

    ListPartsOutput {
        Bucket: bucket,
        Key: key,
        UploadId: upload_id,
        Initiator: initiator,
        Owner: owner,
        StorageClass: storage_class,
        PartNumberMarker: part_number_marker,
        NextPartNumberMarker: next_part_number_marker,
        MaxParts: max_parts,
        IsTruncated: is_truncated,
    } repeated {
        Part: parts,
    };

    Part {
        PartNumber: part_number,
        LastModified: last_modified,
        ETag: e_tag,
        Size: size,
    } checksums {};

    CopyObjectResult {
        LastModified: last_modified,
        ETag: e_tag,
    } checksums {
        ChecksumType: checksum_type,
    };

    CopyPartResult {
        LastModified: last_modified,
        ETag: e_tag,
    } checksums {};

    CompleteMultipartUploadOutput {
        Location: location,
        Bucket: bucket,
        Key: key,
        ETag: e_tag,
    } checksums {
        ChecksumType: checksum_type,
    };

    GetObjectAttributesOutput {
        ETag: e_tag,
        Checksum: checksum,
        ObjectParts: object_parts,
        StorageClass: storage_class,
        ObjectSize: object_size,
    };

    Checksum {} checksums {
        ChecksumType: checksum_type,
    };

    GetObjectAttributesParts {
        IsTruncated: is_truncated,
        MaxParts: max_parts,
        NextPartNumberMarker: next_part_number_marker,
        PartNumberMarker: part_number_marker,
        PartsCount: total_parts_count,
    } repeated {
        Part: parts,
    };

    ObjectPart {
        PartNumber: part_number,
        Size: size,
    } checksums {};
}

impl Element for dto::Timestamp {
    fn write_content(&self, writer: &mut Writer<'_>) -> SerResult {
        let mut text = Vec::new();
        self.format(dto::TimestampFormat::DateTime, &mut text)
            .expect("the dates of a document end with the year 9999");
        writer.write_raw_text(&String::from_utf8_lossy(&text))
    }
}

impl Element for Vec<dto::Bucket> {
    fn write_content(&self, writer: &mut Writer<'_>) -> SerResult {
        write_all("Bucket", self, writer)
    }
}

impl Element for VersionList {
    fn write_content(&self, writer: &mut Writer<'_>) -> SerResult {
        self.page.write_content(writer)?;
        for entry in &self.entries {
            let name = if entry.is_marker {
                "DeleteMarker"
            } else {
                "Version"
            };
            entry.fields.write(name, writer)?;
        }
        write_all(
            "CommonPrefixes",
            self.page.common_prefixes.iter().flatten(),
            writer,
        )
    }
}
