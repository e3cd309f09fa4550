"""What is not in the model of S3: made-up parameters, harmless additions, forms and trailers. See also `test_model`."""

import base64
import hashlib
import zlib
from urllib.parse import quote, urlencode

from botocore.auth import S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from nodes import KEY, SECRET, WithBucket, client, send, signed

BODY = b"abc"
CRC32 = base64.b64encode(zlib.crc32(BODY).to_bytes(4, "big")).decode()
SHA256 = base64.b64encode(hashlib.sha256(BODY).digest()).decode()
WRONG = base64.b64encode(bytes(range(32))).decode()
VERIFIED = "crc32 crc32c crc64nvme md5 sha1 sha256 sha512 xxhash3 xxhash64 xxhash128".split()
UNSUPPORTED = ["future"]


def outcome(answer):
    """The error code of a response, or else its status."""
    return answer.data.split(b"<Code>")[1].split(b"<")[0].decode() if b"<Code>" in answer.data else answer.status


class Parameters(WithBucket):
    def ask(self, method, query="", headers=(), body=None, url=None):
        url = (url or self.url) + query
        return outcome(send(method, url, body, signed(method, url, headers)))

    def put_presigned(self, query):
        request = AWSRequest("PUT", self.url + "?" + urlencode(query, quote_via=quote))
        S3SigV4QueryAuth(Credentials(KEY, SECRET), "s3", "gossip").add_auth(request)
        return outcome(send("PUT", request.url, BODY))

    def put_with_trailers(self, announced, trailers, headers=()):
        headers = {"x-amz-content-sha256": "STREAMING-UNSIGNED-PAYLOAD-TRAILER", "x-amz-trailer": announced, **dict(headers)}
        lines = "".join(f"{name}:{value}\r\n" for name, value in trailers.items())
        return self.ask("PUT", "", headers | {"x-amz-decoded-content-length": "3"}, b"3\r\nabc\r\n0\r\n%s\r\n" % lines.encode())

    def post(self, fields, headers=()):
        form = self.a.s3.generate_presigned_post(self.bucket, "key", dict(fields), [{name: fields[name]} for name in fields])
        parts = [f'name="{name}"\r\n\r\n{value}' for name, value in (form["fields"] | {"file": BODY.decode()}).items()]
        body = "".join(f"--end\r\nContent-Disposition: form-data; {part}\r\n" for part in parts) + "--end--\r\n"
        return outcome(send("POST", form["url"], body, {"Content-Type": "multipart/form-data; boundary=end", **dict(headers)}))

    def test_an_unknown_header_is_refused_wherever_it_is_sent(self):
        unknown = {"x-amz-object-lock-nonsense": "ON"}
        outcomes = [self.ask("PUT", "", unknown), self.put_presigned(unknown), self.post(unknown), self.post({}, unknown)]
        self.assertEqual((outcomes, self.keys()), (["NotImplemented"] * 4, []))

    def test_a_parameter_is_refused_where_the_node_would_not_read_it(self):
        self.assertEqual(self.post({}, {"x-amz-tagging": "a=1"}), "NotImplemented")
        self.assertEqual(self.post({"tagging": "<Tagging><TagSet/><Future/></Tagging>"}), "NotImplemented")
        self.assertEqual(self.ask("PUT", "?x-amz-tagging=a"), "InvalidArgument")
        self.assertEqual(self.ask("PUT", "?partNumber=1"), "NotImplemented")
        self.assertEqual(self.put_presigned({"x-amz-copy-source": f"{self.bucket}/other"}), "NotImplemented")
        self.assertEqual(self.keys(), [])

    def test_an_operation_of_the_future_is_not_taken_for_another(self):
        self.a.s3.put_object(**self.at, Body=BODY)
        for url in self.url, f"{self.a.url}/{self.bucket}":
            for method in "GET", "PUT", "DELETE":
                self.assertEqual(self.ask(method, "?futureThing=", url=url), "NotImplemented", (method, url))
        self.assertEqual(self.ask("DELETE", "?future-option=1"), "NotImplemented")
        self.assertEqual([self.ask("PUT", "?tagging2="), self.ask("DELETE", "?tags_v2=")], ["NotImplemented"] * 2)
        self.assertEqual(self.read(), BODY)

    def test_a_part_of_an_object_is_not_taken_for_the_whole(self):
        self.a.s3.put_object(**self.at, Body=BODY, Tagging="a=1")
        self.assertEqual(self.ask("PUT", "", {"Content-Range": "bytes 1-1/3"}, b"x"), "NotImplemented")
        plain = {"Authorization": "Basic " + base64.b64encode(f"{KEY}:{SECRET}".encode()).decode()}
        self.assertEqual(send("DELETE", self.url + "?tagging", None, plain).status, 204)
        self.assertEqual((self.read(), self.a.s3.get_object_tagging(**self.at)["TagSet"]), (BODY, []))

    def test_harmless_additions_pass(self):
        headers = dict.fromkeys(["X-Amzn-Trace-Id", "traceparent", "amz-sdk-request", "x-amz-user-agent", "x-amz-api-version"], "1")
        headers |= {"x-amz-grant-read": "", "x-amz-request-payer": "requester"}
        for query in "?x-id=Any", "?_=1700000000", "?v=2", "?1700000000=", "?nocache=", "?utm_source=mail", "?x-request=1":
            self.assertEqual([self.ask(method, query, headers) for method in ["PUT", "GET"]], [200, 200], query)
        self.assertEqual(self.ask("GET", "?cachebuster=1"), 200)
        self.assertEqual(self.ask("GET", "?cachebuster=1&list-type=2", url=f"{self.a.url}/{self.bucket}"), 200)
        link = client(self.a.url, signature_version="s3").generate_presigned_url("get_object", self.at)
        self.assertEqual(send("GET", link + "&version=3").status, 200)

    def test_the_habits_of_minios_sdks_pass(self):
        """minio-dotnet repeats the upload's headers with each part, and minio-py 7.2.20 writes `MFADelete`."""
        upload = self.a.s3.create_multipart_upload(**self.at, Metadata={"a": "b"})["UploadId"]
        repeated = {"x-amz-meta-a": "b", "x-amz-acl": "private"}
        self.assertEqual(self.ask("PUT", f"?partNumber=1&uploadId={quote(upload, safe='')}", repeated, BODY), 200)
        body = b"<VersioningConfiguration><Status>Enabled</Status><MFADelete>Disabled</MFADelete></VersioningConfiguration>"
        self.assertEqual(self.ask("PUT", "?versioning=", (), body, url=f"{self.a.url}/{self.bucket}"), 200)

    def test_a_plain_link_may_have_any_query_that_s3_has_not_taken(self):
        self.a.s3.put_object(**self.at, ACL="public-read")
        # With `annotation`, the request is another operation, which needs a key.
        for query, status in ("download", 200), ("id=3", 200), ("renameObject", 501), ("annotation", 403):
            self.assertEqual(send("GET", f"{self.a.url}/key?{query}", None, {"Host": f"{self.bucket}.localhost"}).status, status)

    def test_a_wrong_checksum_is_never_stored(self):
        for algorithm in VERIFIED + UNSUPPORTED:
            name = f"x-amz-checksum-{algorithm}"
            wrong = {name: WRONG}
            outcomes = [self.ask("PUT", "", wrong, BODY), self.put_presigned(wrong), self.post(wrong), self.put_with_trailers(name, wrong)]
            expected = ["BadDigest"] * 4 if algorithm in VERIFIED else ["NotImplemented"] * 3 + ["InvalidRequest"]
            self.assertEqual(outcomes, expected, algorithm)
        self.assertEqual(self.put_presigned({"Content-MD5": base64.b64encode(bytes(16))}), "BadDigest")
        self.assertEqual(self.keys(), [])

    def test_a_right_checksum_does_not_hide_a_wrong_one(self):
        name = "x-amz-checksum-crc32"
        right, other = {name: CRC32}, {"x-amz-checksum-sha256": WRONG}
        self.assertEqual(self.ask("PUT", "", right | other, BODY), "InvalidRequest")
        self.assertEqual(self.put_with_trailers(name, right | other), "InvalidRequest")
        self.assertEqual(self.put_with_trailers("x-amz-checksum-sha256", other, right), "InvalidRequest")
        self.assertEqual(self.put_with_trailers(name, {name: "AAAAAA=="}, right), "BadDigest")
        self.assertEqual(self.keys(), [])

    def test_a_presigned_checksum_counts_unless_it_is_the_placeholder_of_the_javascript_sdk(self):
        placeholder = {"x-amz-checksum-crc32": "AAAAAA==", "x-amz-sdk-checksum-algorithm": "CRC32"}
        self.assertEqual(self.put_presigned({"x-amz-checksum-crc32": "AAAAAA=="}), "BadDigest")
        self.assertEqual(self.put_presigned(placeholder | {"x-amz-checksum-sha256": WRONG}), "BadDigest")
        self.assertEqual(self.put_presigned(placeholder | {"X-Amz-Content-Sha256": "UNSIGNED-PAYLOAD"}), 200)
        self.assertEqual(self.put_presigned({"x-amz-checksum-sha256": SHA256}), 200)
        self.assertEqual(self.b.s3.head_object(**self.at, ChecksumMode="ENABLED")["ChecksumSHA256"], SHA256)

    def test_a_multipart_upload_has_the_type_of_checksum_that_it_asks_for(self):
        s3 = self.a.s3
        self.refused("InvalidRequest", s3.create_multipart_upload, **self.at, ChecksumType="FULL_OBJECT")
        upload = self.at | {"UploadId": s3.create_multipart_upload(**self.at, ChecksumAlgorithm="CRC32")["UploadId"]}
        parts = {"Parts": [{"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=BODY)["ETag"]}]}
        self.refused("InvalidRequest", s3.complete_multipart_upload, **upload, MultipartUpload=parts, ChecksumType="FULL_OBJECT")
        s3.complete_multipart_upload(**upload, MultipartUpload=parts, ChecksumType="COMPOSITE")

    def test_a_new_bucket_gets_its_tags_from_a_key_that_may_set_them(self):
        name, tags = self.bucket + "-new", [{"Key": "team", "Value": "a&b"}]
        tagged = {"CreateBucketConfiguration": {"LocationConstraint": "eu-west-1", "Tags": tags}}
        self.refused("AccessDenied", client(self.a.url, *self.a.issue("write")).create_bucket, Bucket=name, **tagged)
        for node in self.a, self.b:
            node.s3.create_bucket(Bucket=name, **tagged)
        self.assertEqual(self.c.s3.get_bucket_tagging(Bucket=name)["TagSet"], tags)
        self.refused("BucketAlreadyOwnedByYou", self.a.s3.create_bucket, Bucket=self.bucket, **tagged)

    def test_an_owner_in_a_request_must_be_the_real_one(self):
        s3 = self.a.s3
        s3.put_object(**self.at)
        acl = s3.get_object_acl(**self.at)
        copy = {"Bucket": self.bucket, "Key": "copy", "CopySource": self.at}
        self.refused("AccessDenied", s3.copy_object, **copy, ExpectedSourceBucketOwner="other")
        self.assertEqual(self.put_presigned({"x-amz-expected-bucket-owner": "other"}), "AccessDenied")
        self.refused("AccessDenied", s3.put_object_acl, **self.at, AccessControlPolicy={"Owner": {"ID": "other"}, "Grants": acl["Grants"]})
        s3.copy_object(**copy, ExpectedSourceBucketOwner=acl["Owner"]["ID"])
