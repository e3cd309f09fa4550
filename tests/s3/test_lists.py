"""Checks the order of the elements in the raw XML of lists and results, which boto3 hides."""

from xml.etree import ElementTree

from nodes import WithBucket, send, signed


def document(url, method="GET", body=None, headers=(), status=200):
    """The root element of an answer, without namespaces."""
    answer = send(method, url, body, signed(method, url, headers))
    assert (answer.status, answer.headers["content-type"]) == (status, "application/xml"), answer.data
    root = ElementTree.fromstring(answer.data)
    for element in root.iter():
        element.tag = element.tag.rpartition("}")[2]
    return root


def names(element):
    return " ".join(child.tag for child in element)


def versions(url, page_size=1000):
    """The versions and delete markers of a bucket, in the order of its pages."""
    found, cursor = [], ""
    while True:
        page = document(f"{url}?versions=&max-keys={page_size}{cursor}")
        found += [entry for entry in page if entry.tag in ("Version", "DeleteMarker")]
        if page.findtext("IsTruncated") == "false":
            return found
        cursor = f"&key-marker={page.findtext('NextKeyMarker')}&version-id-marker={page.findtext('NextVersionIdMarker')}"


class Lists(WithBucket):
    def test_versions_and_markers_are_one_sequence_with_exact_dates(self):
        s3, expected = self.a.s3, []
        s3.put_bucket_versioning(Bucket=self.bucket, VersioningConfiguration={"Status": "Enabled"})
        for key, steps in ("c", "dp"), ("b", "pdpd"), ("a", "pdp"):
            for step in steps:
                write, tag = (s3.put_object, "Version") if step == "p" else (s3.delete_object, "DeleteMarker")
                expected.insert(0, (tag, key, write(Bucket=self.bucket, Key=key)["VersionId"]))
        for page_size in 1, 2, 1000:
            found = versions(f"{self.b.url}/{self.bucket}", page_size)
            self.assertEqual([(entry.tag, entry.findtext("Key"), entry.findtext("VersionId")) for entry in found], expected)
        self.assertEqual(names(found[0]), "Key VersionId IsLatest LastModified ETag Size Owner StorageClass")
        self.assertEqual(names(found[1]), "Key VersionId IsLatest LastModified Owner")
        self.assertFalse(all(entry.findtext("LastModified").endswith(".000Z") for entry in found))

    def test_the_fields_of_a_page_come_before_its_entries(self):
        for key in "a/b", "b", "key":
            self.a.s3.put_object(Bucket=self.bucket, Key=key)
            upload = self.a.s3.create_multipart_upload(Bucket=self.bucket, Key=key)["UploadId"]
        self.a.s3.upload_part(**self.at, UploadId=upload, PartNumber=1)
        folders, rest = "delimiter=%2F&encoding-type=url", "MaxKeys Delimiter EncodingType IsTruncated"
        for target, expected in {
            "?max-keys=1": "Name Prefix Marker NextMarker MaxKeys IsTruncated Contents",
            f"?max-keys=2&{folders}": f"Name Prefix Marker NextMarker {rest} Contents CommonPrefixes",
            f"?list-type=2&max-keys=2&start-after=0&{folders}": f"Name Prefix StartAfter NextContinuationToken KeyCount {rest} Contents CommonPrefixes",
            f"?versions=&max-keys=2&{folders}": f"Name Prefix KeyMarker VersionIdMarker NextKeyMarker NextVersionIdMarker {rest} Version CommonPrefixes",
            f"?uploads=&max-uploads=2&{folders}": "Bucket KeyMarker UploadIdMarker NextKeyMarker NextUploadIdMarker Delimiter Prefix MaxUploads EncodingType IsTruncated Upload CommonPrefixes",
            f"/key?uploadId={upload}": "Bucket Key UploadId Initiator Owner StorageClass PartNumberMarker NextPartNumberMarker MaxParts IsTruncated Part",
        }.items():
            self.assertEqual(names(document(f"{self.a.url}/{self.bucket}{target}")), expected)
        self.assertEqual(names(document(f"{self.a.url}/{self.bucket}")[-1]), "Key LastModified ETag Size Owner StorageClass")
        self.assertEqual(names(document(f"{self.a.url}/{self.bucket}?uploads=")[-1]), "Key UploadId Initiator Owner StorageClass Initiated")
        buckets = document(f"{self.a.url}/")
        self.assertEqual([names(buckets), names(buckets[0]), names(buckets[1][0])], ["Owner Buckets", "ID DisplayName", "Name CreationDate"])

    def test_results_and_errors_have_the_order_of_amazon(self):
        self.a.s3.put_object(**self.at, Body=b"x", ChecksumAlgorithm="CRC32")
        source = {"x-amz-copy-source": f"{self.bucket}/key"}
        self.assertEqual(names(document(f"{self.url}2", "PUT", headers=source)), "LastModified ETag ChecksumCRC32 ChecksumType")
        upload = f"{self.url}?uploadId={self.a.s3.create_multipart_upload(**self.at)['UploadId']}"
        part = document(f"{upload}&partNumber=1", "PUT", headers=source)
        self.assertEqual(names(part), "LastModified ETag")
        parts = f"<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{part[1].text}</ETag></Part></CompleteMultipartUpload>"
        self.assertEqual(names(document(upload, "POST", parts)), "Location Bucket Key ETag")
        self.assertEqual(names(document(f"{self.url}3", status=404)), "Code Message Key RequestId")

    def test_only_the_requested_attributes_are_returned(self):
        self.a.s3.put_object(**self.at, Body=b"x", ChecksumAlgorithm="CRC32")
        for requested, expected in {"ObjectSize, ETag": "ETag ObjectSize", "StorageClass,Checksum": "Checksum StorageClass"}.items():
            self.assertEqual(names(document(f"{self.url}?attributes=", headers={"x-amz-object-attributes": requested})), expected)

    def test_the_documents_about_locks_have_the_namespace_of_s3(self):
        self.a.s3.put_bucket_versioning(Bucket=self.bucket, VersioningConfiguration={"Status": "Enabled"})
        self.a.s3.put_object_lock_configuration(Bucket=self.bucket, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled"})
        self.a.s3.put_object(**self.at, ObjectLockMode="GOVERNANCE", ObjectLockRetainUntilDate="2090-01-01", ObjectLockLegalHoldStatus="ON")
        for target, root in {"?object-lock=": "ObjectLockConfiguration", "/key?retention=": "Retention", "/key?legal-hold=": "LegalHold"}.items():
            url = f"{self.a.url}/{self.bucket}{target}"
            self.assertIn(f'<{root} xmlns="http://s3.amazonaws.com/doc/2006-03-01/">'.encode(), send("GET", url, headers=signed("GET", url)).data)
