"""Tests setup files, keys with a given id and secret, and what scripts for MinIO and OpenTofu expect."""

import base64
import hashlib
import json
import unittest
import uuid

import xxhash
from harness import wait_until
from nodes import FOLDER, Node, WithBucket, client, post, send

SECRETS = {"SECRET": 'a "chosen" secret', "LOGIN": "ann:her-password", "TOKEN": "a-token"}
SETUP = """
[buckets.media]
public = ["img/"]
public_uploads = true
max_bytes = "1GiB"
versioning = "enabled"
lock = { default_retention = { mode = "GOVERNANCE", period = { days = 1 } } }
cors = [{ origins = ["*"], methods = ["GET"] }]
lifecycle = [{ prefix = "tmp/", days = 1, tags = [["kind", "scratch"]] }]
events = [{ webhook = "hook", on = ["s3:ObjectRemoved:*"] }]

[keys."app@web"]
secret = { from_env = "SECRET" }
may = ["read,write:media"]

[webhooks.hook]
url = "http://127.0.0.1:9/a-token-4F2"
token = { from_env = "TOKEN" }

[sites.shop]
domains = ["shop.example.org"]
origins.app.urls = ["http://127.0.0.1:9"]
rules = [{ path = "/*", origin = "app", password = [{ from_env = "LOGIN" }], request_headers.x-key.from_env = "TOKEN" }]
"""


def file_with(text):
    file = FOLDER / f"{uuid.uuid4().hex}.toml"
    file.write_text(text)
    return file


class SetupFiles(unittest.TestCase):
    refused = WithBucket.refused

    def setUp(self):
        self.node = Node()
        self.addCleanup(self.node.kill)

    def apply(self, text, *flags, **secrets):
        """Returns the changes, without their details."""
        printed = self.node.output("apply", file_with(text), *flags, **SECRETS | secrets)
        self.assertNotRegex(printed, "chosen|her-password|a-token|argon2|whsec")
        return [line.split(":")[0] for line in printed.splitlines()]

    def upload(self, secret=SECRETS["SECRET"]):
        client(self.node.url, "app@web", secret).put_object(Bucket="media", Key="a", ACL="public-read")

    def test_a_file_can_be_repeated_and_its_export_changes_nothing(self):
        changes = ["+ webhook hook", "+ bucket media", "+ bucket shop", "+ site shop", "+ key app@web"]
        self.assertEqual([self.apply(SETUP, "--dry-run"), self.apply(SETUP), self.apply(SETUP, "--prune")], [changes, changes, []])
        self.upload()
        self.node.issue("read")
        exported = self.node.output("export")
        self.assertNotRegex(exported, "chosen|her-password|a-token|argon2|whsec")
        self.assertEqual(self.apply(exported, "--prune"), [])
        self.assertEqual(self.apply(SETUP, SECRET="another secret"), ["~ key app@web"])
        self.refused("SignatureDoesNotMatch", self.upload)
        self.upload("another secret")

    def test_only_prune_removes_and_never_a_bucket(self):
        self.apply(SETUP)
        self.assertEqual(self.apply("[buckets.media]"), [])
        self.assertIn("would remove the webhook hook", self.node.command("apply", file_with("[buckets.shop]"), "--prune").stderr)
        self.assertEqual(self.apply("[buckets.media]", "--prune"), ["- webhook hook", "~ bucket media", "- site shop", "- key app@web"])
        self.refused("InvalidAccessKeyId", self.upload)
        self.assertRegex(self.node.output("export"), "(?s)enabled.*GOVERNANCE.*buckets.shop")

    def test_a_wrong_entry_is_named_and_nothing_changes(self):
        before = self.node.output("export")
        for entry, why in [
            ('[keys.other]\nmay = ["read"]', "key other: A new key needs a secret"),
            ('[keys.other]\nmay = ["read"]\nsecret = "in the file"', "must not be in the file"),
            ('[keys.other]\nmay = ["read"]\nsecret.from_env = "UNSET"', "UNSET is not set"),
            ("[buckets.other]\npubilc = true", "pubilc"),
            ('[buckets.other]\nconsistency = "eventual"\nversioning = "enabled"', "bucket other: Only a strong bucket"),
            ('[sites.other]\ndomains = ["shop.example.org"]', "used twice"),
        ]:
            self.assertIn(why, self.node.command("apply", file_with(SETUP + entry), **SECRETS).stderr)
        self.assertEqual(self.node.output("export"), before)

    def test_a_node_applies_a_file_once_and_before_it_is_ready(self):
        def restart(**secrets):
            self.node.stop()
            self.node.environment |= SECRETS | secrets
            self.node.start("--apply", file_with(SETUP))
            wait_until("it is ready", lambda: send("GET", f"{self.node.url}/minio/health/live").status == 200)

        restart()
        self.upload()
        self.node.output("key", "revoke", "app@web")
        restart()
        self.refused("InvalidAccessKeyId", self.upload)
        self.assertIn("was revoked", self.node.command("apply", file_with(SETUP + "[buckets.more]"), **SECRETS).stderr)
        restart(SECRET="another secret")
        self.upload("another secret")

    def test_guesses_at_a_chosen_secret_block_only_that_key(self):
        one, other = (self.node.issue("read", id=name, secret="password") for name in ("one", "other"))
        whoami = lambda *key: send("GET", f"{self.node.url}/-/whoami", None, {"authorization": "Bearer " + ":".join(key)}).status
        wait_until("it is throttled", lambda: whoami("one", "a wrong guess") == 429)
        self.refused("SlowDown", client(self.node.url, *one).list_buckets)
        self.assertEqual((whoami(*one), whoami(*other)), (429, 200))
        self.assertEqual(self.node.request("POST", "/-/keys", {"may": ["admin"], "id": "one", "secret": "password"}, check=False).status, 409)


class Scripts(WithBucket):
    def test_getting_and_listing_are_separate_rights(self):
        self.a.s3.put_object(**self.at)
        for right, statuses in ("get", [200, 403, 403, 403]), ("list", [403, 200, 200, 403]), ("get,list", [200] * 4):
            headers = {"authorization": "Bearer " + ":".join(self.a.issue(f"{right}:*/*"))}
            paths = f"/{self.bucket}/key", f"/{self.bucket}?list-type=2", f"/-/buckets/{self.bucket}", f"/{self.bucket}/?zip", "/-/status"
            self.assertEqual([send("GET", self.a.url + path, None, headers).status for path in paths], [*statuses, 403], right)
        self.refused("AccessDenied", client(self.a.url, *self.a.issue("write:*/*")).list_multipart_uploads, Bucket=self.bucket)

    def test_a_file_name_in_utf8_is_stored_and_its_signature_verified(self):
        name = 'attachment; filename="grüße.txt"'
        headers, body = {"Content-Disposition": name.encode()}, b"some bytes"
        self.refused("SignatureDoesNotMatch", client(self.a.url, secret="wrong").put_object, **self.at, ContentDisposition=name)
        self.refused("AccessDenied", client(self.a.url, *self.a.issue("read")).put_object, **self.at, ContentDisposition=name)
        self.assertEqual(send("PUT", self.url, body, headers | {"x-amz-content-sha256": "UNSIGNED-PAYLOAD"}).status, 403)
        self.assertEqual(send("PUT", self.a.s3.generate_presigned_url("put_object", self.at), b"", headers).status, 200)
        self.a.s3.put_object(**self.at, Body=body, ContentDisposition=name)
        found = self.b.s3.get_object(**self.at)
        self.assertEqual((found["ContentDisposition"].encode("latin-1"), found["Body"].read()), (name.encode(), body))

    def test_the_paths_of_minio_need_no_key(self):
        for path in "live", "ready", "cluster", "cluster/read":
            wait_until(path, lambda: send("GET", f"{self.a.url}/minio/health/{path}", None, {"x-amz-content-sha256": "0"}).status == 200)
        self.assertIn("admin API", json.loads(send("GET", f"{self.a.url}/minio/admin/v3/info").data)["Message"])

    def test_a_policy_opens_exactly_what_its_patterns_match(self):
        s3 = self.a.s3
        s3.put_bucket_versioning(Bucket=self.bucket, VersioningConfiguration={"Status": "Enabled"})
        opened = [("GetObject", keys) for keys in ("*.jpg", "*/pictures/*", "one")] + [("GetObjectVersion", "one")]
        statements = [{"Effect": "Allow", "Principal": "*", "Action": f"s3:{action}", "Resource": f"arn:aws:s3:::{self.bucket}/{keys}"} for action, keys in opened]
        self.refused("MalformedPolicy", s3.put_bucket_policy, Bucket=self.bucket, Policy=json.dumps({"Version": "x", "Statement": statements}))
        s3.put_bucket_policy(Bucket=self.bucket, Policy=json.dumps({"Statement": statements}))
        for key, statuses in {"a/b.jpg": [200, 403], "a.jpg/b": [401, 403], "a/pictures/b": [200, 403], "one": [200, 200], "one2": [401, 403]}.items():
            earlier, _ = (s3.put_object(Bucket=self.bucket, Key=key)["VersionId"] for _ in range(2))
            self.assertEqual([send("GET", f"{self.a.url}/{self.bucket}/{key}{query}").status for query in ("", f"?versionId={earlier}")], statuses, key)
        marker = s3.delete_object(**self.at)["VersionId"]
        self.refused("MethodNotAllowed", s3.put_object_tagging, **self.at, VersionId=marker, Tagging={"TagSet": []})

    def test_a_thousand_lifecycle_rules_read_back_as_they_were_written(self):
        tags = [{"Key": key, "Value": "1"} for key in "ba"]
        filters = [{}, {"Prefix": ""}, {"Tag": tags[0]}, {"And": {"Tags": tags[:1]}}, {"And": {"Prefix": "customers/logs/", "Tags": tags}}]
        rules = [{"ID": uuid.uuid4().hex, "Status": "Enabled", "Filter": filters[n % 5], "Expiration": {"Days": 9}} for n in range(1001)]
        put = self.a.s3.put_bucket_lifecycle_configuration
        self.refused("InvalidArgument", put, Bucket=self.bucket, LifecycleConfiguration={"Rules": rules})
        put(Bucket=self.bucket, LifecycleConfiguration={"Rules": rules[1:]}, TransitionDefaultMinimumObjectSize="all_storage_classes_128K")
        found = self.b.s3.get_bucket_lifecycle_configuration(Bucket=self.bucket)
        self.assertTrue((found["Rules"], found["TransitionDefaultMinimumObjectSize"]) == (rules[1:], "all_storage_classes_128K"))
        self.assertIn("Expiration", self.c.s3.put_object(**self.at))

    def test_the_five_newer_checksums_are_verified_and_returned(self):
        s3, body = client(self.a.url, response_checksum_validation="when_required"), b"content" * 1000
        hashers = {"SHA512": hashlib.sha512, "MD5": hashlib.md5, "XXHASH64": xxhash.xxh64, "XXHASH3": xxhash.xxh3_64, "XXHASH128": xxhash.xxh3_128}
        for name, hasher in hashers.items():
            field, text = f"Checksum{name}", lambda data: base64.b64encode(hasher(data).digest()).decode()
            self.refused("BadDigest", s3.put_object, **self.at, Body=body, **{field: text(b"")})
            self.assertEqual(s3.put_object(**self.at, Body=body, **{field: text(body)})[field], text(body))
            self.assertEqual(s3.head_object(**self.at, ChecksumMode="ENABLED")[field], text(body))
            upload = self.at | {"UploadId": s3.create_multipart_upload(**self.at, ChecksumAlgorithm=name)["UploadId"]}
            part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=body, **{field: text(body)})["ETag"]}
            self.assertEqual(s3.list_parts(**upload)["Parts"][0][field], text(body))
            self.refused("InvalidPart", s3.complete_multipart_upload, **upload, MultipartUpload={"Parts": [part | {field: text(b"")}]})
            completed = s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part | {field: text(body)}]})
            self.assertEqual(completed[field], text(hasher(body).digest()) + "-1")

    def test_a_form_has_its_file_name_in_any_field_and_its_limits_as_texts(self):
        conditions = [["starts-with", "$x-amz-meta-name", ""], ["content-length-range", "1", "3"]]
        form = self.a.s3.generate_presigned_post(**self.at, Fields={"x-amz-meta-name": "${filename}"}, Conditions=conditions)
        self.assertEqual((post(form, b"abcd"), post(form, b"abc")), (400, 204))
        self.assertEqual(self.a.s3.head_object(**self.at)["Metadata"], {"name": "a.txt"})
