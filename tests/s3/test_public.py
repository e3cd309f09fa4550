"""What clients without a key get: ACLs, policies, CORS rules and POST forms. Also the wishes that an upload brings."""

import io
import json
import zipfile

import boto3
from botocore.exceptions import ClientError

from nodes import Node, WithBucket, client, post, send, signed


class Readers(WithBucket):
    def status(self, path):
        return send("GET", f"{self.b.url}/{self.bucket}{path}").status

    def test_an_object_has_one_tag_and_a_folder_is_no_object(self):
        self.a.s3.put_bucket_acl(Bucket=self.bucket, ACL="public-read")
        tag = self.a.s3.put_object(Bucket=self.bucket, Key="key/a", Body=b"1")["ETag"]
        self.assertIn(tag.strip('"').encode(), send("GET", f"{self.a.url}/{self.bucket}?list-type=2").data)
        for url, headers in (self.url + "/a", {}), (self.a.url + "/key/a", {"Host": f"{self.bucket}.localhost"}):
            self.assertEqual(send("GET", url, None, headers).headers["ETag"], tag)
            statuses = [send("GET", url, None, headers | {"If-Match": sent}).status for sent in (tag, "W/" + tag)]
            self.assertEqual(statuses, [200, 412])
        self.assertEqual([send("GET", self.url, None, {"Accept": kind}).status for kind in ("*/*", "text/html")], [404, 302])

    def test_an_acl_of_an_object_overrides_its_bucket(self):
        for key, acl in ("public", "public-read"), ("private", "private"):
            self.a.s3.put_object(Bucket=self.bucket, Key=key, Body=b"1", ACL=acl)
        self.assertEqual([self.status("/public"), self.status("/private")], [200, 401])
        self.a.s3.put_bucket_acl(Bucket=self.bucket, ACL="public-read")
        self.a.s3.put_object_acl(Bucket=self.bucket, Key="private", ACL="bucket-owner-full-control")
        self.assertEqual([self.status("/private"), self.status("/private?x-id=GetObject")], [401, 403])
        self.assertEqual(zipfile.ZipFile(io.BytesIO(send("GET", f"{self.a.url}/{self.bucket}/?zip").data)).namelist(), ["public"])
        self.a.s3.put_public_access_block(Bucket=self.bucket, PublicAccessBlockConfiguration={"IgnorePublicAcls": True})
        self.assertEqual(self.status("/public"), 401)

    def test_a_public_upload_needs_the_admin_right_or_the_owners_consent(self):
        uploader = client(self.a.url, *self.a.issue(f"write:{self.bucket}"))
        self.refused("AccessDenied", uploader.put_object, **self.at, ACL="public-read")
        self.a.ask("PATCH", f"/-/buckets/{self.bucket}?public_uploads=true")
        uploader.put_object(**self.at, ACL="public-read")
        self.assertEqual(self.status("/key"), 200)

    def test_a_key_cannot_publish_what_it_may_not_read(self):
        self.a.ask("PATCH", f"/-/buckets/{self.bucket}?public_uploads=true&public=true&prefix=www/")
        writer = client(self.a.url, *self.a.issue(f"write:{self.bucket}"))
        copy = {"Bucket": self.bucket, "Key": "www/copy"}
        part = copy | {"UploadId": writer.create_multipart_upload(**copy)["UploadId"], "PartNumber": 1}
        for key in "key", "www/key":
            at = {"Bucket": self.bucket, "Key": key}
            self.a.s3.put_object(**at, Body=b"secret", ACL="private")
            self.refused("AccessDenied", writer.put_object_acl, **at, ACL="public-read")
            self.refused("AccessDenied", writer.copy_object, **at, CopySource=at, ACL="public-read", MetadataDirective="REPLACE")
            self.refused("AccessDenied", writer.copy_object, **copy, CopySource=at)
            self.refused("AccessDenied", writer.upload_part_copy, **part, CopySource=at)
            self.assertEqual(self.status(f"/{key}"), 401)
        client(self.a.url, *self.a.issue(f"read,write:{self.bucket}")).put_object_acl(**self.at, ACL="public-read")
        self.assertEqual(send("GET", self.url).data, b"secret")

    def test_a_policy_opens_prefixes_and_a_doubtful_one_is_refused(self):
        allow = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{self.bucket}/img/*"}
        put = lambda statement: self.a.s3.put_bucket_policy(Bucket=self.bucket, Policy=json.dumps({"Statement": [statement]}))
        others = {"Effect": "deny"}, {"Action": "s3:GetObjects"}, {"Principal": {"AWS": "someone"}}, {"Resource": "arn:aws:s3:::other/*"}, {"Condition": {"Bool": {}}}
        for other in others:
            self.refused("MalformedPolicy", put, statement=allow | other)
        put(allow)
        for key in "img/a", "b":
            self.a.s3.put_object(Bucket=self.bucket, Key=key)
        self.assertEqual([self.status(path) for path in ("/img/a", "/b", "?list-type=2&prefix=img/")], [200, 401, 403])

    def test_cors_rules_replace_the_defaults(self):
        rule = {"AllowedOrigins": ["https://*.example.org"], "AllowedMethods": ["GET", "PUT"], "AllowedHeaders": ["content-*"]}
        self.a.s3.put_bucket_cors(Bucket=self.bucket, CORSConfiguration={"CORSRules": [rule]})
        self.a.s3.put_object(**self.at, ACL="public-read")
        for origin, status in ("https://app.example.org", 200), ("https://example.com", 403):
            asking = {"Origin": origin, "Access-Control-Request-Method": "PUT", "Access-Control-Request-Headers": "Content-Type"}
            self.assertEqual(send("OPTIONS", self.url, None, asking).status, status)
            allowed = send("GET", self.url, None, {"Origin": origin}).headers["Access-Control-Allow-Origin"]
            self.assertEqual(allowed, origin if status == 200 else None)

    def test_cors_rules_do_not_show_a_stranger_that_a_private_bucket_exists(self):
        rule = {"AllowedOrigins": ["https://app.example.org"], "AllowedMethods": ["GET", "PUT"]}
        self.a.s3.put_bucket_cors(Bucket=self.bucket, CORSConfiguration={"CORSRules": [rule]})

        def ask(method, path, headers):
            answer = send(method, f"{self.a.url}/{path}", None, headers)
            return answer.status, sorted(pair for pair in answer.getheaders() if pair[0].lower() != "date" and "request-id" not in pair[0].lower())

        for method in "GET", "HEAD", "PUT", "DELETE":
            for rest in "/key", "/key?x-id=GetObject", "?list-type=2":
                for headers in {}, {"Origin": "https://example.com"}:
                    self.assertEqual(ask(method, self.bucket + rest, headers), ask(method, "x" * len(self.bucket) + rest, headers), (method, rest, headers))


class Forms(WithBucket):
    def test_a_form_is_stored_only_within_its_policy(self):
        for version in "s3v4", "s3":
            signer = client(self.a.url, signature_version=version)
            form = signer.generate_presigned_post(self.bucket, "in/${filename}", Conditions=[["content-length-range", 2, 20 << 20]])
            forged = {"x-amz-signature" if version == "s3v4" else "signature": "0" * 64}
            refused = [post(form, b"12", key="out"), post(form, b"12", acl="public-read"), post(form, b"12", **forged)]
            self.assertEqual((refused, post(form, b"1"), post(form, bytes(1 + (20 << 20)))), ([403] * 3, 400, 400))
            self.assertEqual((self.keys(), post(form, bytes(20 << 20)), len(self.read("in/a.txt"))), ([], 204, 20 << 20))
            self.a.s3.delete_object(Bucket=self.bucket, Key="in/a.txt")

    def test_the_query_of_a_form_asks_for_nothing(self):
        form = self.a.s3.generate_presigned_post(self.bucket, "key")
        query = "?X-Amz-Signature=0&X-Amz-Expires=5&X-Amz-SignedHeaders=host&x-amz-acl=public-read"
        self.assertEqual((post(form | {"url": form["url"] + query}, b"1"), self.keys()), (400, []))

    def test_a_form_needs_a_live_signature_by_a_key_that_may_upload(self):
        reader = client(self.a.url, *self.a.issue("read")).generate_presigned_post(self.bucket, "key")
        expired = self.a.s3.generate_presigned_post(self.bucket, "key", ExpiresIn=-1)
        unsigned = {"url": expired["url"], "fields": {"key": "key"}}
        self.assertEqual([post(form, b"1") for form in (reader, expired, unsigned)], [403] * 3)


class Wishes(WithBucket):
    def test_tags_change_neither_the_content_nor_its_date_in_either_mode(self):
        for mode in "strong", "eventual":
            self.a.ask("PATCH", f"/-/buckets/{self.bucket}?consistency={mode}")
            self.a.s3.put_object(**self.at, Body=b"1", Tagging="a=1")
            before = self.a.ask("GET", f"/-/buckets/{self.bucket}")["objects"]
            self.b.s3.put_object_tagging(**self.at, Tagging={"TagSet": [{"Key": "b", "Value": "2"}]})
            self.assertEqual(self.c.s3.get_object_tagging(**self.at)["TagSet"], [{"Key": "b", "Value": "2"}])
            self.assertEqual((self.a.ask("GET", f"/-/buckets/{self.bucket}")["objects"], self.read()), (before, b"1"))

    def test_a_wish_that_is_not_met_is_refused(self):
        self.refused("InvalidStorageClass", self.a.s3.put_object, **self.at, StorageClass="GLACIER")
        self.refused("InvalidArgument", self.a.s3.put_object, **self.at, ACL="unheard-of")
        self.refused("InvalidRequest", self.a.s3.put_object, **self.at, ObjectLockLegalHoldStatus="ON")
        for wish in {"WebsiteRedirectLocation": "/"}, {"GrantRead": "id=1"}, {"ServerSideEncryption": "aws:kms"}:
            self.refused("NotImplemented", self.a.s3.put_object, **self.at, **wish)
        self.assertEqual(self.keys(), [])

    def test_errors_have_the_elements_that_clients_read(self):
        self.a.s3.put_object(**self.at)
        answer = send("GET", self.url, None, signed("GET", self.url, {"Range": "bytes=0-9"}))
        self.assertEqual((answer.status, answer.headers["Content-Range"]), (416, "bytes */0"))
        self.assertIn(b"<ActualObjectSize>0</ActualObjectSize>", answer.data)
        self.assertIn(b"<Message>", send("GET", self.url, None, signed("GET", self.url, secret="wrong")).data)

    def test_the_error_of_a_copy_names_its_missing_source(self):
        for source, named in [({"Key": "missing"}, {"Key": "missing"}), ({"Bucket": "missing"}, {"BucketName": "missing"})]:
            with self.assertRaises(ClientError) as caught:
                self.a.s3.copy_object(**self.at, CopySource=self.at | source)
            self.assertLessEqual(named.items(), caught.exception.response["Error"].items())

    def test_the_clients_of_sts_and_iam_can_read_their_refusal(self):
        self.refused("NotImplemented", boto3.client("iam", endpoint_url=self.a.url).list_users)
        self.refused("NotImplemented", boto3.client("iam", endpoint_url=self.a.url).list_users)
