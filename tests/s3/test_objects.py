"""Objects and lists."""

import base64
import hashlib
import itertools
import os
import zlib

from botocore.exceptions import ClientError

from nodes import MIB, WithBucket, send, signed


class Objects(WithBucket):
    def test_an_object_keeps_its_headers_and_has_its_md5_as_tag(self):
        kept = dict(ContentType="text/x-a", CacheControl="max-age=5", ContentLanguage="de", Metadata={"mtime": "1.5"})
        self.a.s3.put_object(**self.at, Body=b"hello", ContentEncoding="br,aws-chunked", **kept)
        self.c.s3.copy_object(Bucket=self.bucket, Key="copy", CopySource=self.at)
        kept.update(ContentEncoding="br", ETag=f'"{hashlib.md5(b"hello").hexdigest()}"', ChecksumCRC32="NhCmhg==")
        for key in ["key", "copy"]:
            head = self.b.s3.head_object(Bucket=self.bucket, Key=key, ChecksumMode="ENABLED")
            self.assertEqual({name: head[name] for name in kept}, kept)
        self.assertEqual(self.b.s3.get_object(**self.at, ResponseContentType="a/b")["ContentType"], "a/b")

    def test_get_and_head_override_the_same_headers(self):
        self.a.s3.put_object(**self.at, ContentType="text/x-a", ContentLanguage="de", CacheControl="max-age=5")
        self.a.s3.put_bucket_acl(Bucket=self.bucket, ACL="public-read")
        wanted = dict(ContentType="a/b", ContentLanguage="fr", CacheControl="max-age=9", ContentDisposition="inline")
        overrides = {f"Response{name}": value for name, value in wanted.items()}
        for read in [self.a.s3.get_object, self.a.s3.head_object]:
            answer = read(**self.at, **overrides)
            self.assertEqual({name: answer[name] for name in wanted}, wanted)
            with self.assertRaisesRegex(ClientError, "304") as unchanged:
                read(**self.at, **overrides, IfNoneMatch=answer["ETag"])
            headers = unchanged.exception.response["ResponseMetadata"]["HTTPHeaders"]
            self.assertEqual((headers["cache-control"], headers["vary"]), ("max-age=9", "Authorization, Origin"))

    def test_reads_obey_ranges_and_conditions(self):
        tag = self.a.s3.put_object(**self.at, Body=b"hello")["ETag"]
        self.assertEqual([self.read(Range="bytes=1-2", IfMatch=tag), self.read(Range="bytes=-9")], [b"el", b"hello"])
        self.assertEqual(self.b.s3.get_object_attributes(**self.at, ObjectAttributes=["ETag"])["ETag"], tag.strip('"'))
        self.refused("InvalidRange", self.read, Range="bytes=5-")
        self.refused("304", self.read, IfNoneMatch=tag)
        self.refused("PreconditionFailed", self.read, IfMatch='"other"')
        self.refused("PreconditionFailed", self.read, IfUnmodifiedSince="2001-01-01")

    def test_a_range_or_a_part_gets_206_also_from_head(self):
        self.a.s3.put_object(**self.at, Body=b"hello")
        for read in self.b.s3.get_object, self.b.s3.head_object:
            for selection, expected in ({"Range": "bytes=1-2"}, "bytes 1-2/5"), ({"PartNumber": 1}, "bytes 0-4/5"):
                answer = read(**self.at, **selection)["ResponseMetadata"]
                self.assertEqual((answer["HTTPStatusCode"], answer["HTTPHeaders"]["content-range"]), (206, expected))
        self.refused("InvalidPartNumber", self.read, PartNumber=2)
        upload = self.at | {"UploadId": self.a.s3.create_multipart_upload(**self.at)["UploadId"]}
        self.refused("InvalidArgument", self.a.s3.upload_part_copy, **upload, PartNumber=1, CopySource=self.at, CopySourceRange="bytes=1-5")

    def test_requests_for_tags_name_their_version_if_the_bucket_has_versioning(self):
        s3, tags = self.a.s3, {"TagSet": [{"Key": "a", "Value": "b"}]}

        def named(**version):
            at = self.at | version
            answers = s3.put_object_tagging(**at, Tagging=tags), s3.get_object_tagging(**at), s3.delete_object_tagging(**at)
            return {answer.get("VersionId") for answer in answers}

        self.refused("NoSuchVersion", self.read, VersionId="null")
        s3.put_object(**self.at)
        self.assertEqual(named(), {None})
        s3.put_bucket_versioning(Bucket=self.bucket, VersioningConfiguration={"Status": "Enabled"})
        self.assertEqual(named(), {"null"})
        first, second = (s3.put_object(**self.at)["VersionId"] for _ in range(2))
        self.assertEqual((named(VersionId=first), named()), ({first}, {second}))
        s3.delete_object(**self.at)
        self.refused("MethodNotAllowed", s3.put_object_tagging, **self.at, Tagging=tags)

    def test_writes_obey_conditions_at_every_node(self):
        self.refused("NoSuchKey", self.a.s3.put_object, **self.at, IfMatch="*")
        tag = self.a.s3.put_object(**self.at, Body=b"1", IfNoneMatch="*")["ETag"]
        self.refused("PreconditionFailed", self.b.s3.put_object, **self.at, Body=b"2", IfNoneMatch="*")
        newer = self.b.s3.put_object(**self.at, Body=b"3", IfMatch=tag)["ETag"]
        self.refused("PreconditionFailed", self.c.s3.delete_object, **self.at, IfMatch=tag)
        self.c.s3.delete_object(**self.at, IfMatch=newer)
        self.assertEqual(self.keys(), [])

    def test_a_delete_obeys_the_size_and_the_date_that_it_names(self):
        self.a.s3.put_object(**self.at, Body=b"hello")
        modified = self.b.s3.head_object(**self.at)["LastModified"]
        self.refused("PreconditionFailed", self.b.s3.delete_object, **self.at, IfMatchSize=4)
        self.refused("PreconditionFailed", self.b.s3.delete_object, **self.at, IfMatchLastModifiedTime="2001-01-01")
        self.c.s3.delete_object(**self.at, IfMatchSize=5, IfMatchLastModifiedTime=modified)
        self.assertEqual(self.keys(), [])

    def test_a_late_retry_of_a_plain_write_or_delete_does_not_undo_a_later_write(self):
        def attempt(node, method):
            url = f"{node.url}/{self.bucket}/key"
            return send(method, url, b"old" if method == "PUT" else None, signed(method, url, {"amz-sdk-invocation-id": method})).status

        for method, status in [("PUT", 200), ("DELETE", 204)]:
            self.assertEqual(attempt(self.a, method), status)
            self.b.s3.put_object(**self.at, Body=b"new")
            self.assertEqual((attempt(self.c, method), self.read()), (status, b"new"))

    def test_a_retry_of_the_write_that_won_succeeds(self):
        def attempt(node, name):
            url = f"{node.url}/{self.bucket}/key"
            return send("PUT", url, b"1", signed("PUT", url, {"If-None-Match": "*", "amz-sdk-invocation-id": name})).status

        self.assertEqual([attempt(self.a, "one"), attempt(self.b, "one"), attempt(self.b, "two")], [200, 200, 412])

    def test_what_one_node_has_answered_another_one_shows_at_once(self):
        there = set()
        for turn in range(int(os.environ.get("TURNS", 60))):
            at, body = dict(Bucket=self.bucket, Key=str(turn % 7)), str(turn).encode()
            tag = self.a.s3.put_object(**at, Body=body)["ETag"]
            there.add(at["Key"])
            seen = self.b.s3.head_object(**at)["ETag"], self.read(at["Key"]), self.keys()
            self.assertEqual(seen, (tag, body, sorted(there)))
            if turn % 5 == 0:
                self.a.s3.delete_object(**at)
                there.remove(at["Key"])
                self.refused("404", self.b.s3.head_object, **at)
                self.assertEqual(self.keys(), sorted(there))

    def test_pages_of_any_length_give_keys_and_folders_once_in_the_order_of_their_bytes(self):
        keys = ["photos/a.jpg", "photos/b/c", "photos-2025.zip", "photos.txt", "photos/", "c d+e", "p%2Fq", "a//b", "ü\r"]
        for key in keys:
            self.a.s3.put_object(Bucket=self.bucket, Key=key)
        plain = f"{self.a.url}/{self.bucket}"
        self.assertIn("<Key>ü&#13;</Key>".encode(), send("GET", plain, headers=signed("GET", plain)).data)
        forms = ["list_objects", "list_objects_v2", "list_object_versions"]
        for form, prefix, delimiter, length in itertools.product(forms, ["", "photos/", "z"], ["", "/", "os"], [1, 4]):
            rests = [key[len(prefix) :] for key in keys if key.startswith(prefix)]
            wanted = {prefix + ("".join(rest.partition(delimiter)[:2]) if delimiter else rest) for rest in rests}
            asked, found = dict(Bucket=self.bucket, Prefix=prefix, Delimiter=delimiter, MaxKeys=length), []
            for page in self.b.s3.get_paginator(form).paginate(**asked):
                entries = page.get("Contents", []) + page.get("Versions", []) + page.get("CommonPrefixes", [])
                found += sorted(entry.get("Key") or entry["Prefix"] for entry in entries)
            self.assertEqual(found, sorted(wanted), (form, asked))

    def test_only_an_empty_bucket_is_removed(self):
        self.a.s3.put_object(**self.at)
        self.b.s3.create_bucket(Bucket=self.bucket)
        self.refused("BucketNotEmpty", self.b.s3.delete_bucket, Bucket=self.bucket)
        gone = self.b.s3.delete_objects(Bucket=self.bucket, Delete={"Objects": [{"Key": "key"}, {"Key": "never"}]})
        self.assertEqual(len(gone["Deleted"]), 2)
        self.assertEqual(len(self.c.s3.list_buckets(Prefix=self.bucket)["Buckets"]), 1)
        self.c.s3.delete_bucket(Bucket=self.bucket)
        self.assertEqual(self.a.s3.list_buckets(Prefix=self.bucket)["Buckets"], [])
        self.refused("NoSuchBucket", self.a.s3.put_object, **self.at)

    def test_what_breaks_a_rule_is_refused_and_changes_nothing(self):
        for code, more in [
            ("BadDigest", {"ContentMD5": base64.b64encode(bytes(16)).decode()}),
            ("InvalidDigest", {"ContentMD5": "AAAA"}),
            ("BadDigest", {"ChecksumCRC32": "AAAAAA=="}),
            ("InvalidArgument", {"Key": "x/../y"}),
            # XML cannot carry these two characters, so a listing or the tags would be unreadable.
            ("InvalidArgument", {"Key": "x\uffff"}),
            ("InvalidTag", {"Tagging": "a=%EF%BF%BE"}),
            ("MetadataTooLarge", {"Metadata": {"a": "x" * 9000}}),
            ("NotImplemented", {"ServerSideEncryption": "aws:kms"}),
        ]:
            self.refused(code, self.a.s3.put_object, **{**self.at, **more}, Body=b"x")
        self.assertIn(b"BadDigest", send("PUT", self.url, b"x", signed("PUT", self.url, {"x-amz-content-sha256": "0" * 64})).data)
        self.refused("NotImplemented", self.a.s3.rename_object, **self.at, RenameSource="other")
        self.refused("NotImplemented", self.a.s3.get_bucket_website, Bucket=self.bucket)
        self.assertEqual(self.keys(), [])

    def test_a_large_signed_body_must_match_its_sha_256(self):
        body = os.urandom(3 * MIB + 77)
        sha256 = hashlib.sha256(body)
        for more in [{}, {"x-amz-checksum-sha256": base64.b64encode(sha256.digest()).decode()}]:
            wrong = signed("PUT", self.url, {"x-amz-content-sha256": "0" * 64, **more})
            self.assertIn(b"BadDigest", send("PUT", self.url, body, wrong).data)
            self.assertEqual(self.keys(), [])
        answer = send("PUT", self.url, body, signed("PUT", self.url, {"x-amz-content-sha256": sha256.hexdigest()}))
        self.assertEqual(answer.headers["ETag"], f'"{hashlib.md5(body).hexdigest()}"')
        self.assertTrue(self.read() == body)

    def test_an_xml_body_must_match_its_digests_and_fit(self):
        self.a.s3.put_object(**self.at)
        url, xml = f"{self.a.url}/{self.bucket}?delete=", b"<Delete><Object><Key>key</Key></Object></Delete>"
        right = {
            "Content-MD5": base64.b64encode(hashlib.md5(xml).digest()).decode(),
            "x-amz-checksum-crc32": base64.b64encode(zlib.crc32(xml).to_bytes(4, "big")).decode(),
            "x-amz-content-sha256": hashlib.sha256(xml).hexdigest(),
        }
        for name, digest in right.items():
            answer = send("POST", url, xml.replace(b"key", b"kez"), signed("POST", url, {name: digest}))
            self.assertEqual((answer.status, b"BadDigest" in answer.data), (400, True), name)
        answer = send("POST", url, None, signed("POST", url, {"Content-Length": str(5 * MIB)}))
        self.assertEqual((answer.status, b"MaxMessageLengthExceeded" in answer.data), (400, True))
        self.assertEqual(send("POST", url, xml, signed("POST", url, right)).status, 200)
        self.assertEqual(self.keys(), [])

    def test_a_body_in_frames_needs_its_length_and_its_trailer(self):
        def put(body, length, checksum):
            headers = {"x-amz-content-sha256": "STREAMING-UNSIGNED-PAYLOAD-TRAILER", "x-amz-trailer": "x-amz-checksum-crc32"}
            headers["x-amz-decoded-content-length"] = str(length)
            trailer = b"x-amz-checksum-crc32:" + base64.b64encode(checksum.to_bytes(4, "big"))
            return send("PUT", self.url, b"%x\r\n%s\r\n0\r\n%s\r\n\r\n" % (len(body), body, trailer), signed("PUT", self.url, headers))

        self.assertIn(b"IncompleteBody", put(b"abc", 4, zlib.crc32(b"abc")).data)
        self.assertIn(b"BadDigest", put(b"abc", 3, 0).data)
        self.assertEqual(self.keys(), [])
        body = os.urandom(17 * MIB)
        self.assertEqual(put(body, len(body), zlib.crc32(body)).status, 200)
        self.assertTrue(self.read() == body)
