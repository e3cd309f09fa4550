"""Signatures, and what a key for one bucket cannot reach. `test_matrix` has the rights for each operation."""

import base64
import hmac
import uuid
from email.utils import formatdate
from xml.etree import ElementTree

from botocore import UNSIGNED
from botocore.exceptions import ClientError

from nodes import KEY, SECRET, Node, WithBucket, client, send, signed

WEEK = 7 * 24 * 3600


def version_2(text):
    """The Authorization header whose signature of version 2 covers that text."""
    return f"AWS {KEY}:{base64.b64encode(hmac.digest(SECRET.encode(), text.encode(), 'sha1')).decode()}"


class Access(WithBucket):
    def holder(self, *may):
        return client(self.a.url, *self.a.issue(*may))

    def test_a_bucket_is_private_until_it_is_made_public(self):
        self.a.s3.put_object(**self.at, Body=b"1")
        stranger = client(self.b.url, signature_version=UNSIGNED)
        self.refused("AccessDenied", stranger.get_object, **self.at)
        self.a.s3.put_bucket_acl(Bucket=self.bucket, ACL="public-read")
        self.assertEqual(stranger.get_object(**self.at)["Body"].read(), b"1")
        self.assertEqual(stranger.list_objects_v2(Bucket=self.bucket)["KeyCount"], 1)
        self.a.ask("PATCH", f"/-/buckets/{self.bucket}?listable=false")
        self.refused("AccessDenied", stranger.list_objects_v2, Bucket=self.bucket)
        self.assertEqual(send("GET", self.url + "?x-id=GetObject", headers={"Host": "any.example"}).data, b"1")
        self.a.s3.put_bucket_acl(Bucket=self.bucket, ACL="private")
        self.refused("AccessDenied", stranger.get_object, **self.at)

    def test_a_key_has_its_bytes_until_it_is_revoked(self):
        key = self.a.issue("write", bytes=15_000)
        writer = client(self.a.url, *key)
        writer.put_object(**self.at, Body=bytes(8000))
        self.refused("QuotaExceeded", writer.put_object, **self.at, Body=bytes(8000))
        writer.put_object(**self.at)
        self.a.revoke(key)
        self.refused("InvalidAccessKeyId", writer.put_object, **self.at)

    def test_the_known_key_works_only_at_an_open_node(self):
        self.refused("InvalidAccessKeyId", client(self.a.url, "gossip", "gossip-cdn").list_buckets)
        friend = "https://example.com"
        node = Node("--s3-bucket", self.bucket, "--allow-origin", friend, has_root_key=False)
        self.addCleanup(node.kill)
        anybody = client(node.url, "gossip", "gossip-cdn")
        anybody.put_object(**self.at)
        get, put = (anybody.generate_presigned_url(operation, self.at) for operation in ["get_object", "put_object"])
        answer = send("GET", get)
        self.assertEqual((answer.status, answer.getheader("Access-Control-Allow-Origin")), (200, None))
        self.assertEqual(send("PUT", put, b"", {"Origin": "https://example.org"}).status, 403)
        self.assertEqual(send("PUT", put, b"", {"Origin": friend}).getheader("Access-Control-Allow-Origin"), "*")
        self.assertEqual(send("GET", f"{node.url}/?x-id=ListBuckets", headers={"Host": "any.example"}).status, 403)

    def test_two_applications_learn_nothing_of_each_other(self):
        def refusal(call, **arguments):
            with self.assertRaises(ClientError) as caught:
                call(**arguments)
            self.assertEqual(caught.exception.response["ResponseMetadata"]["HTTPStatusCode"], 403)
            return caught.exception.response["Error"]

        applications = {}
        for bucket in [uuid.uuid4().hex, uuid.uuid4().hex]:
            key = self.a.issue(f"admin:{bucket}")
            s3, at = client(self.a.url, *key), {"Bucket": bucket, "Key": "key"}
            s3.create_bucket(Bucket=bucket)
            s3.put_object(**at, Body=b"secret")
            applications[bucket] = key, s3, s3.create_multipart_upload(**at)["UploadId"]
        for mine, theirs in [list(applications), list(applications)[::-1]]:
            (key, s3, my_upload), their_upload = applications[mine], applications[theirs][2]
            self.assertEqual([bucket["Name"] for bucket in s3.list_buckets()["Buckets"]], [mine])
            self.assertEqual(s3.list_buckets(Prefix=theirs)["Buckets"], [])
            own, refusals = {"Bucket": mine, "Key": "key"}, []
            for bucket, name in [(theirs, "key"), (theirs, "missing"), (uuid.uuid4().hex, "key")]:
                at, part = {"Bucket": bucket, "Key": name}, {"UploadId": my_upload, "PartNumber": 1}
                on_bucket = [s3.head_bucket, s3.create_bucket, s3.delete_bucket, s3.get_bucket_location]
                on_bucket += [s3.get_bucket_acl, s3.list_objects_v2, s3.list_multipart_uploads]
                refusals.append([
                    *(refusal(call, Bucket=bucket) for call in on_bucket),
                    *(refusal(call, **at) for call in [s3.get_object, s3.head_object, s3.put_object, s3.delete_object]),
                    refusal(s3.list_parts, **at, UploadId=their_upload),
                    refusal(s3.copy_object, **own, CopySource=at, CopySourceIfMatch="other"),
                    refusal(s3.copy_object, **at, CopySource=own),
                    refusal(s3.upload_part_copy, **own, **part, CopySource=at),
                ])
            self.assertEqual(refusals, [refusals[0]] * 3)
            # The node `b` forwards these requests to the node that has the upload.
            stolen, forwarded = {**own, "UploadId": their_upload}, client(self.b.url, *key)
            self.refused("NoSuchUpload", forwarded.list_parts, **stolen)
            self.refused("NoSuchUpload", forwarded.upload_part, **stolen, PartNumber=1)
            parts = {"Parts": [{"PartNumber": 1, "ETag": "any"}]}
            self.refused("NoSuchUpload", forwarded.complete_multipart_upload, **stolen, MultipartUpload=parts)
            self.refused("NoSuchUpload", forwarded.abort_multipart_upload, **stolen)
            uploads = forwarded.list_multipart_uploads(Bucket=mine)["Uploads"]
            self.assertEqual([upload["UploadId"] for upload in uploads], [my_upload])
            for host, path, status in [(mine, "key", 200), (theirs, "key", 403), (theirs, f"{mine}/key", 403)]:
                url = f"{self.a.url}/{path}"
                headers = signed("GET", url, {"Host": f"{host}.localhost"}, *key)
                self.assertEqual(send("GET", url, headers=headers).status, status)

    def test_a_key_for_a_prefix_stays_under_it(self):
        for key in ["a", "in/a", "z"]:
            self.a.s3.put_object(Bucket=self.bucket, Key=key)
            self.a.s3.create_multipart_upload(Bucket=self.bucket, Key=key)
        key = self.a.issue(f"read,write,delete:{self.bucket}/in/")
        s3 = client(self.a.url, *key)
        for call, marker, entries in [
            (s3.list_objects, "Marker", "Contents"),
            (s3.list_objects_v2, "StartAfter", "Contents"),
            (s3.list_object_versions, "KeyMarker", "Versions"),
            (s3.list_multipart_uploads, "KeyMarker", "Uploads"),
        ]:
            for prefix in [{}, {"Prefix": "in"}]:
                self.refused("AccessDenied", call, Bucket=self.bucket, **prefix)
            for after, expected in [("0", ["in/a"]), ("j", [])]:
                page = call(Bucket=self.bucket, Prefix="in/", **{marker: after})
                self.assertEqual([entry["Key"] for entry in page.get(entries, [])], expected)
        url = f"{self.a.url}/{self.bucket}?prefix=in%2F&prefix=z"
        self.assertIn(b"only one", send("GET", url, headers=signed("GET", url, {}, *key)).data)
        copy = {"Bucket": self.bucket, "Key": "in/b"}
        self.refused("AccessDenied", s3.copy_object, **copy, CopySource=f"{self.bucket}/a")
        self.refused("NoSuchKey", s3.copy_object, **copy, CopySource=f"{self.bucket}/in/../a")
        s3.delete_objects(Bucket=self.bucket, Delete={"Objects": [{"Key": key} for key in ["a", "in/a", "in/../z"]]})
        self.assertEqual(self.keys(), ["a", "z"])

    def test_a_key_with_the_create_right_cannot_replace(self):
        s3, other = self.holder(f"read,create:{self.bucket}"), {**self.at, "Key": "other"}
        tag = s3.put_object(**self.at, Body=b"kept")["ETag"]
        s3.put_object(**self.at, Body=b"kept")
        s3.put_object(**other, Body=b"new")
        self.refused("AccessDenied", s3.put_object, **self.at, Body=b"new")
        self.refused("AccessDenied", s3.put_object, **self.at, Body=b"new", IfMatch=tag)
        self.refused("AccessDenied", s3.copy_object, **self.at, CopySource=other)
        changed = {"MetadataDirective": "REPLACE", "ContentEncoding": "gzip"}
        self.refused("AccessDenied", s3.copy_object, **self.at, CopySource=self.at, **changed)
        # The key can neither complete its own upload, nor touch that of another key.
        for first, code in [(s3, "AccessDenied"), (self.a.s3, "NoSuchUpload")]:
            upload = {**self.at, "UploadId": first.create_multipart_upload(**self.at)["UploadId"]}
            parts = [{"PartNumber": 1, "ETag": first.upload_part(**upload, PartNumber=1, Body=b"new")["ETag"]}]
            self.refused(code, s3.complete_multipart_upload, **upload, MultipartUpload={"Parts": parts})
        self.refused("NoSuchUpload", s3.abort_multipart_upload, **upload)
        self.assertEqual(self.read(), b"kept")

    def test_the_acl_of_an_object_under_a_public_prefix_says_that_it_is_public(self):
        self.a.ask("PATCH", f"/-/buckets/{self.bucket}?public=true&prefix=www/")
        for key, permissions in [("www/a", ["READ", "FULL_CONTROL"]), ("a", ["FULL_CONTROL"])]:
            self.a.s3.put_object(Bucket=self.bucket, Key=key)
            grants = self.a.s3.get_object_acl(Bucket=self.bucket, Key=key)["Grants"]
            self.assertEqual([grant["Permission"] for grant in grants], permissions)

    def test_only_multipart_operations_are_forwarded(self):
        self.a.s3.put_object(**self.at)
        self.a.s3.put_bucket_acl(Bucket=self.bucket, ACL="public-read")
        self.assertEqual(send("HEAD", f"{self.url}?uploadId={uuid.uuid4()}.{uuid.uuid4()}").status, 501)

    def test_only_a_signed_request_overrides_response_headers(self):
        self.a.s3.put_object(**self.at)
        self.a.s3.put_bucket_acl(Bucket=self.bucket, ACL="public-read")
        stranger, override = client(self.a.url, signature_version=UNSIGNED), {"ResponseContentDisposition": "inline"}
        self.refused("InvalidRequest", stranger.get_object, **self.at, **override)
        self.assertEqual(self.a.s3.get_object(**self.at, **override)["ContentDisposition"], "inline")

    def test_a_presigned_url_of_version_2_runs_only_five_operations_for_a_week(self):
        sign, whole = client(self.a.url, signature_version="s3").generate_presigned_url, {"Bucket": self.bucket}
        upload = {**self.at, "UploadId": self.a.s3.create_multipart_upload(**self.at)["UploadId"]}
        self.assertEqual(send("PUT", sign("put_object", self.at, WEEK), b"1").status, 200)
        source = {"x-amz-copy-source": f"{self.bucket}/key"}
        for method, url, headers in [
            # boto3 signs the path of a bucket with a trailing slash.
            ("GET", sign("list_objects", {**whole, "Prefix": "a/"}).replace("?", "/?"), {}),
            ("GET", sign("get_object_acl", self.at), {}),
            ("GET", sign("get_object", self.at) + "&attributes", {}),
            ("PUT", sign("copy_object", {**whole, "Key": "copy", "CopySource": self.at}), source),
            ("DELETE", sign("abort_multipart_upload", upload), {}),
        ]:
            self.assertIn(b"must use AWS Signature Version 4", send(method, url, headers=headers).data, url)
        self.assertEqual(send("GET", sign("get_object", self.at) + "&acl&acl").status, 400)
        self.assertIn(b"within a week", send("GET", sign("get_object", self.at, WEEK + 3600)).data)
        for method, operation, arguments, status in [
            ("PUT", "upload_part", {**upload, "PartNumber": 1}, 200),
            ("GET", "get_object", self.at, 200),
            ("HEAD", "head_object", self.at, 200),
            ("DELETE", "delete_object", self.at, 204),
        ]:
            self.assertEqual(send(method, sign(operation, arguments)).status, status, operation)

    def test_presigned_urls_of_both_versions_work_from_other_origins_until_they_end(self):
        page = {"Origin": "https://example.org"}
        for version in ["s3", "s3v4"]:
            sign = client(self.a.url, signature_version=version).generate_presigned_url
            put = sign("put_object", self.at)
            self.assertEqual(send("OPTIONS", put, headers={**page, "Access-Control-Request-Method": "PUT"}).status, 204)
            self.assertEqual(send("PUT", put, version.encode(), page).status, 200)
            answer = send("GET", sign("get_object", self.at), headers=page)
            self.assertEqual((answer.data.decode(), answer.getheader("Access-Control-Allow-Origin")), (version, "*"))
            self.assertIn("sandbox", answer.getheader("Content-Security-Policy"))
            self.assertEqual(send("GET", sign("get_object", self.at, ExpiresIn=-5)).status, 403)

    def test_a_signature_must_be_recent_and_cover_the_request(self):
        client(self.a.url, signature_version="s3").put_object(**self.at)
        old = {"Authorization": "AWS nobody:nothing", "Date": "Mon, 01 Jan 2001 00:00:00 GMT"}
        self.assertIn(b"RequestTimeTooSkewed", send("GET", self.url, headers=old).data)
        partial = {"Authorization": "AWS4-HMAC-SHA256 SignedHeaders=host, Signature=0", "x-amz-meta-colour": "red"}
        self.assertIn(b"does not cover", send("GET", self.url, headers=partial).data)
        hostless = {"Authorization": "AWS4-HMAC-SHA256 SignedHeaders=date, Signature=0"}
        self.assertIn(b"does not cover the header host", send("GET", self.url, headers=hostless).data)
        for malformed in ["AWS4-HMAC-SHA256", "AWS4-HMAC-SHA256 SignedHeaders=host;host"]:
            self.assertIn(b"AuthorizationHeaderMalformed", send("GET", self.url, headers={"Authorization": malformed}).data)

    def test_version_2_covers_headers_and_parameters_in_both_styles_of_url(self):
        s3, at = client(self.a.url, signature_version="s3"), {**self.at, "Key": "a b/ü+%"}
        s3.put_object(**at, Body=b"1", ContentType="text/plain", Metadata={"b": "2", "a": "1"})
        read = s3.get_object(**at, VersionId="null", ResponseContentType="text/a b")
        self.assertEqual((read["Metadata"], read["ContentType"]), ({"a": "1", "b": "2"}, "text/a b"))
        self.assertEqual(len(s3.list_objects(Bucket=self.bucket)["Contents"]), 1)
        self.assertEqual(len(s3.get_bucket_acl(Bucket=self.bucket)["Grants"]), 1)
        hosted = s3.generate_presigned_url("get_object", at).replace(f"/{self.bucket}", "", 1)
        self.assertEqual(send("GET", hosted, headers={"Host": f"{self.bucket}.localhost"}).data, b"1")

    def test_version_2_may_have_its_date_in_x_amz_date(self):
        self.a.s3.put_object(**self.at, Body=b"1")
        for date in formatdate(usegmt=True), formatdate(usegmt=True).replace("GMT", "+0000"):
            text = f"GET\n\n\n\nx-amz-date:{date}\n/{self.bucket}/key"
            headers = {"Authorization": version_2(text), "x-amz-date": date}
            self.assertEqual(send("GET", self.url, headers=headers).data, b"1")

    def test_version_2_covers_an_upload_with_a_header_in_utf_8(self):
        url = client(self.a.url, signature_version="s3").generate_presigned_url("put_object", self.at)
        body, name = bytes(2 << 20), 'inline; filename="ü"'.encode()
        self.assertEqual(send("PUT", url, body, {"Content-Disposition": name}).status, 200)
        stored = send("GET", self.url, headers=signed("GET", self.url))
        self.assertEqual((stored.data, stored.getheader("Content-Disposition").encode("latin-1")), (body, name))

    def test_a_link_may_name_its_download_in_utf_8(self):
        self.a.s3.put_object(**self.at)
        name = 'attachment; filename="é.txt"'
        for version in "s3", "s3v4":
            sign = client(self.a.url, signature_version=version).generate_presigned_url
            answer = send("GET", sign("get_object", {**self.at, "ResponseContentDisposition": name}))
            self.assertEqual(answer.getheader("Content-Disposition").encode("latin-1"), name.encode())
            self.assertEqual(send("GET", sign("get_object", {**self.at, "ResponseContentDisposition": "é\n"})).status, 400)

    def test_a_body_that_only_version_4_could_decode_or_verify_is_refused(self):
        for value in "STREAMING-UNSIGNED-PAYLOAD-TRAILER", "A" * 64:
            date = formatdate(usegmt=True)
            text = f"PUT\n\n\n{date}\nx-amz-content-sha256:{value}\n/{self.bucket}/key"
            headers = {"Authorization": version_2(text), "Date": date, "x-amz-content-sha256": value}
            self.assertIn(b"InvalidArgument", send("PUT", self.url, b"1\r\na\r\n0\r\n\r\n", headers).data)
        self.assertEqual(self.keys(), [])

    def test_of_the_query_only_a_marker_may_have_a_character_that_xml_forbids(self):
        bucket = f"{self.a.url}/{self.bucket}"
        refused = "max-keys=", "prefix=", "delimiter="
        markers = "marker=", "encoding-type=url&marker=", "list-type=2&start-after=", "versions=&key-marker=", "uploads=&key-marker="
        for query in *refused, *markers:
            for character in "%01", "%EF%BF%BF":
                url = f"{bucket}?{query}{character}"
                answer = send("GET", url, headers=signed("GET", url))
                self.assertEqual(answer.status, 400 if query in refused else 200, url)
                ElementTree.fromstring(answer.data)

    def test_a_character_that_xml_forbids_is_neither_stored_nor_repeated(self):
        rule = {"ID": "a\uffff", "AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}
        self.refused("MalformedXML", self.a.s3.put_bucket_cors, Bucket=self.bucket, CORSConfiguration={"CORSRules": [rule]})
        self.refused("NoSuchKey", self.a.s3.get_object, Bucket=self.bucket, Key="a\uffff")

    def test_x_id_does_not_choose_the_operation(self):
        self.a.s3.put_object(**self.at, Body=b"1")
        url = self.url + "?x-id=GetObjectTagging"
        self.assertEqual(send("GET", url, headers=signed("GET", url)).data, b"1")

    def test_cloudfront_may_add_its_header_after_the_signature(self):
        self.a.s3.put_object(**self.at, Body=b"1")
        self.assertEqual(send("GET", self.url, headers={**signed("GET", self.url), "x-amz-cf-id": "request"}).data, b"1")

    def test_a_wrong_signature_of_version_2_is_refused_before_s3s_sees_the_request(self):
        # s3s would first complain that the URL has expired, and that the name of the bucket is too short.
        forger = client(self.a.url, secret="wrong", signature_version="s3")
        expired = forger.generate_presigned_url("get_object", self.at, ExpiresIn=-5)
        self.assertIn(b"SignatureDoesNotMatch", send("GET", expired).data)
        self.refused("SignatureDoesNotMatch", forger.get_object, Bucket="b", Key="key")
        self.refused("InvalidBucketName", client(self.a.url, signature_version="s3").get_object, Bucket="b", Key="key")

    def test_a_bucket_may_be_named_by_the_host_or_like_a_route(self):
        host = {"Host": f"{self.bucket}.localhost:1"}
        self.assertEqual(send("PUT", self.a.url + "/key", b"1", signed("PUT", self.a.url + "/key", host)).status, 200)
        self.assertEqual(self.read(), b"1")
        for self.bucket in ["blobs", "gossip"]:
            self.a.s3.create_bucket(Bucket=self.bucket)
            self.a.s3.put_object(Bucket=self.bucket, Key="key", Body=b"2")
            self.assertEqual(self.read(), b"2")
