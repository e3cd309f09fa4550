"""Leaves a real MinIO: its data, its users, and the tools around it.

Needs these packages of conda-forge on PATH: minio-server, minio-client, opentofu, terraform-provider-aws, rclone and
age (1.3 or later), and nginx. `BINARY` names the build, and `OBJECTS` their number: `tests/s3/run switch.py -v`.
"""

import datetime
import io
import itertools
import json
import os
import random
import shutil
import statistics
import subprocess
import threading
import time
import unittest
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import harness
from botocore.exceptions import ClientError
from harness import Connection, free_address, now, wait_until
from inventory import differences, inventory
from nodes import FOLDER, KEY, MIB, SECRET, Node, WithBucket, client, network, send
from receiver import Receiver
from test_import import REMOTE, TOMORROW, AnySource, Following, losses, public
from test_lists import document, names, versions

Node.binary = os.environ.get("BINARY", Node.binary)
OBJECTS = int(os.environ.get("OBJECTS", 20_000))
BUCKETS = "plain", "versions", "locked", "suspended", "web"
ODD_KEYS = "a b+c%41", "a-b", "a.b", "a/b", "a/", "a0", "ü/<&>?#", "a=b;c,d", "~*'()"
OLD_SECRET = "an old+secret/1"
KMS_KEY = "key:" + "A" * 43 + "="
NGINX = """daemon off; master_process off; pid nginx.pid; events {}
http { access_log off; client_body_temp_path body; proxy_temp_path proxy;
server { listen %s; location / { proxy_pass %s; proxy_set_header Host $http_host; } } }"""
PLAN = """
terraform {
  required_providers {
    aws = { source = "%s/hashicorp/aws" }
  }
}
provider "aws" {
  s3_use_path_style           = true
  skip_credentials_validation = true
  skip_requesting_account_id  = true
}
resource "aws_s3_bucket" "it" { bucket = "declared" }
resource "aws_s3_bucket_versioning" "it" {
  bucket = aws_s3_bucket.it.id
  versioning_configuration { status = "Enabled" }
}
resource "aws_s3_bucket_cors_configuration" "it" {
  bucket = aws_s3_bucket.it.id
  cors_rule {
    allowed_methods = ["GET", "PUT"]
    allowed_origins = ["https://example.org"]
  }
}
resource "aws_s3_bucket_lifecycle_configuration" "it" {
  bucket = aws_s3_bucket.it.id
  rule {
    id     = "all"
    status = "Enabled"
    filter {}
    expiration { days = 9 }
  }
  rule {
    id     = "tagged"
    status = "Enabled"
    filter {
      and {
        prefix = "logs/"
        tags   = { b = "1", a = "2" }
      }
    }
    noncurrent_version_expiration { noncurrent_days = 3 }
  }
}
resource "aws_s3_bucket_policy" "it" {
  bucket = aws_s3_bucket.it.id
  policy = jsonencode(%s)
}
resource "aws_s3_bucket_object_lock_configuration" "it" {
  bucket = aws_s3_bucket_versioning.it.bucket
  rule {
    default_retention {
      mode = "GOVERNANCE"
      days = 1
    }
  }
}
"""


def allow(actions, *resources, **more):
    return {"Effect": "Allow", "Action": [f"s3:{name}" for name in actions.split()], "Resource": [f"arn:aws:s3:::{name}" for name in resources], **more}


POLICIES = {
    "bucket": [allow("*", "one", "one/*")],
    "objects": [allow("GetObject PutObject DeleteObject ListBucket", "one/*")],
    "pattern": [allow("GetObject ListBucket", "on*")],
    "prefix": [allow("GetObject PutObject DeleteObject", "one/in/*"), allow("ListBucket", "one")],
    "all-in-prefix": [allow("*", "one/in/*")],
    "listed-prefix": [allow("GetObject", "one/in*"), allow("ListBucket", "one", Condition={"StringLike": {"s3:prefix": ["in/*"]}})],
    "tags": [allow("GetObject GetObjectTagging PutObject PutObjectTagging DeleteObjectTagging AbortMultipartUpload", "one/in*")],
    # Tags may be set but not removed, as in the policy that Velero documents.
    "backups": [allow("GetObject DeleteObject PutObject PutObjectTagging AbortMultipartUpload ListMultipartUploadParts", "one/*"), allow("ListBucket", "one")],
    "denied": [allow("*", "*"), allow("DeleteObject", "one/*", Effect="Deny")],
    "conditional": [allow("GetObject", "*"), allow("PutObject", "*", Condition={"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}})],
}


class WithPrograms(unittest.TestCase):
    maxDiff = None

    def setUp(self):
        self.folder = FOLDER / uuid.uuid4().hex
        self.folder.mkdir()

    def say(self, *command, **variables):
        ended = subprocess.run(command, cwd=self.folder, env=os.environ | variables, capture_output=True, text=True, timeout=900)
        self.assertEqual(ended.returncode, 0, ended.stdout + ended.stderr)
        return ended.stdout

    def serve(self, address, path, *command, **variables):
        with (self.folder / "log").open("a") as log:
            server = subprocess.Popen(command, cwd=self.folder, env=os.environ | variables, stdout=log, stderr=log)
        self.addCleanup(lambda: (server.kill(), server.wait()))
        wait_until(f"{command} answers", lambda: Connection(address, 5).send("GET", path).status == 200, 120, 0.2)

    def new_network(self):
        nodes = network.__wrapped__()
        for node in nodes:
            self.addCleanup(node.kill)
        wait_until("all nodes vote", lambda: len(nodes[0].status()["epoch"]["voters"]) == 3)
        return nodes

    def start_minio(self, **variables):
        """Returns its URL. mc knows it as `old`."""
        address = free_address()
        self.serve(address, "/minio/health/cluster", "minio", "server", "minio", "--address", address, MINIO_ROOT_USER=KEY, MINIO_ROOT_PASSWORD=SECRET, MINIO_BROWSER="off", MINIO_KMS_SECRET_KEY=KMS_KEY, **variables)
        os.environ["MC_HOST_old"] = f"http://{KEY}:{SECRET}@{address}"
        return f"http://{address}"

    def start_nginx(self, upstream):
        """Returns the URL of a proxy for that MinIO."""
        address = free_address()
        (self.folder / "nginx.conf").write_text(NGINX % (address, upstream))
        self.serve(address, "/minio/health/live", "nginx", "-e", "stderr", "-p", ".", "-c", "nginx.conf")
        return f"http://{address}"


class FromMinio(AnySource, WithPrograms, WithBucket):
    def setUp(self):
        WithPrograms.setUp(self)
        WithBucket.setUp(self)
        self.source_url = self.start_minio()
        self.old, self.new = client(self.source_url), self.b.s3
        self.old.create_bucket(Bucket=self.bucket)

    def make_source_ignore_acls(self):
        """MinIO always does."""

    def test_a_latest_version_that_the_node_refuses_uncovers_no_earlier_one(self):
        self.enable_versions()
        draft = self.put(self.old, "key", b"draft")
        link = self.old.generate_presigned_url("put_object", self.at)
        self.assertEqual(send("PUT", link, b"final", {"Content-Disposition": b"caf\xe9"}).status, 200)
        for _ in range(2):
            self.assertIn("/key: the node answered 400", self.import_after_dry_run())
            self.assertEqual((self.shown(), self.read(VersionId=draft)), (None, b"draft"))

    def test_a_dry_run_lists_the_settings_that_the_node_refuses(self):
        self.enable_versions()
        self.say("mc", "ilm", "rule", "add", f"old/{self.bucket}", "--expire-days=30", "--expire-all-object-versions")
        self.say("mc", "encrypt", "set", "sse-s3", f"old/{self.bucket}")
        self.put(self.old, "key")
        self.assertRegex(self.import_after_dry_run(), r"^\w+: its setting lifecycle, .*ExpiredObjectAllVersions.*$")
        self.assertEqual(self.new.head_object(**self.at)["ServerSideEncryption"], "AES256")

    def test_a_dry_run_lists_that_the_key_server_is_not_kept(self):
        self.put(self.old, "key", ServerSideEncryption="aws:kms", SSEKMSKeyId="key")
        self.assertIn("keys from a key server", self.import_after_dry_run())


class FromMinioBehindNginx(FromMinio):
    def setUp(self):
        super().setUp()
        self.source_url = self.start_nginx(self.source_url)


class BesideMinio(WithPrograms):
    """Gives MinIO and a node the same input, and compares the results."""

    def setUp(self):
        super().setUp()
        node = self.new_network()[0]
        os.environ["MC_HOST_new"] = f"http://{KEY}:{SECRET}@{node.authority}"
        self.urls = {"old": self.start_minio(), "new": node.url}

    def listed(self, *words):
        lines = map(json.loads, self.say("mc", "ls", "--json", *words).splitlines())
        return [[line.get(name) for name in ("key", "size", "etag", "versionOrdinal", "isDeleteMarker")] for line in lines]

    def transcript(self, alias):
        s3, docs, times = client(self.urls[alias]), f"{alias}/docs", []
        self.say("mc", "mb", "--with-versioning", docs)
        for key, body in ("a", b"1"), ("b", b"22"), ("a", None), ("a", b"333"), ("d/c", b"4"), ("a", b"55555"), ("d/c", None):
            s3.put_object(Bucket="docs", Key=key, Body=body) if body else s3.delete_object(Bucket="docs", Key=key)
            latest = max(entry.findtext("LastModified") for entry in versions(f"{self.urls[alias]}/docs"))
            times.append((datetime.datetime.fromisoformat(latest) + datetime.timedelta(microseconds=500)).isoformat())
        seen = {"raw": [(entry.tag, entry.findtext("Key"), entry.findtext("IsLatest")) for entry in versions(f"{self.urls[alias]}/docs")]}
        seen["pages"] = [names(document(f"{self.urls[alias]}/docs?{query}")) for query in ("max-keys=1", "list-type=2&max-keys=1")]
        seen["versions"] = self.listed("--versions", docs), self.listed("--versions", "-r", docs)
        seen["rewound"] = [self.listed("-r", "--rewind", at, docs) for at in times]
        self.assertEqual([self.say("mc", "cat", "--rewind", times[step], f"{docs}/a") for step in (0, 3, 6)], ["1", "333", "55555"])
        self.say("mc", "rm", "-r", "--force", docs)
        seen["removed"] = self.listed("--versions", "-r", docs)
        self.say("mc", "undo", "-r", "--force", docs)
        seen["undone"] = self.listed("--versions", "-r", docs)
        self.assertEqual(self.say("mc", "cat", f"{docs}/a", f"{docs}/b"), "5555522")
        self.say("mc", "undo", "--last", "3", f"{docs}/a")
        seen["undone further"] = self.listed("--versions", "-r", docs)
        self.assertEqual(self.say("mc", "cat", f"{docs}/a"), "1")
        return seen

    def test_mc_lists_rewinds_and_undoes_alike(self):
        self.assertEqual(self.transcript("old"), self.transcript("new"))

    def test_mc_undoes_a_delete_of_more_than_a_page(self):
        for alias, url in self.urls.items():
            self.say("mc", "mb", "--with-versioning", f"{alias}/many")
            s3 = client(url)
            with ThreadPoolExecutor(8) as pool:
                # The second version of the first key makes a page end between a marker and its version.
                list(pool.map(lambda number: s3.put_object(Bucket="many", Key=f"{number:03}", Body=b"x"), [0, *range(510)]))
            before = self.listed("--versions", f"{alias}/many")
            self.say("mc", "rm", "-r", "--force", f"{alias}/many")
            self.say("mc", "undo", "-r", "--force", f"{alias}/many")
            self.assertEqual(self.listed("--versions", f"{alias}/many"), before, alias)


class WithMinio(WithPrograms):
    def setUp(self):
        super().setUp()
        self.url = self.start_minio()
        self.old = client(self.url)

    def admin(self, words, *more):
        self.say("mc", "admin", *words.split(), "old", *more)

    def policy_file(self, statements):
        (self.folder / "policy.json").write_text(json.dumps({"Version": "2012-10-17", "Statement": statements}))
        return "policy.json"

    def add_users(self, *policies):
        for name in policies:
            if name in POLICIES:
                self.admin("policy create", name, self.policy_file(POLICIES[name]))
            self.admin("user add", name, OLD_SECRET)
            self.admin("policy attach", name, "--user", name)

    def export_users(self):
        self.admin("cluster iam export")
        return "--users", self.folder / "old-iam-info.zip"

    def set_versioning(self, bucket, status="Enabled"):
        self.old.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": status})


class Minio(WithMinio):
    def fill(self):
        for bucket in BUCKETS:
            self.old.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=bucket == "locked")
            for key in ODD_KEYS:
                self.old.put_object(Bucket=bucket, Key=key)
        at = {"Bucket": "plain", "Key": "with an empty last part"}
        at["UploadId"] = self.old.create_multipart_upload(**at, ContentDisposition='inline; filename="ü"')["UploadId"]
        tags = {number: self.old.upload_part(**at, PartNumber=number, Body=bytes(size))["ETag"] for number, size in [(1, 5 * MIB), (2, 0)]}
        self.old.complete_multipart_upload(**at, MultipartUpload={"Parts": [{"PartNumber": number, "ETag": tags[number]} for number in tags]})
        self.set_versioning("versions")
        self.set_versioning("suspended")
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(self.add_object, range(OBJECTS)))
        self.set_versioning("suspended", "Suspended")
        self.say("mc", "ilm", "rule", "add", "old/versions", "--expire-days=300", "--noncurrent-expire-days=30", "--prefix=1/")
        self.say("mc", "retention", "set", "--default", "governance", "1d", "old/locked")
        self.say("mc", "anonymous", "set", "download", "old/web/a/")
        self.say("mc", "tag", "set", "old/plain", "team=web&cost=low")

    def add_object(self, number):
        at = {"Bucket": BUCKETS[number % 5], "Key": f"{number % 97}/{number}"}
        more = {"Metadata": {"number": str(number)}, "ContentType": "text/x-test"}
        if number % 7 == 0:
            more |= {"Tagging": f"n={number}&with=a%20b", "CacheControl": "max-age=5", "ContentDisposition": "attachment"}
        if number % 15 == 2:
            more |= {"ObjectLockMode": random.choice(["GOVERNANCE", "COMPLIANCE"]), "ObjectLockRetainUntilDate": TOMORROW}
        if number % 35 == 2:
            more |= {"ObjectLockLegalHoldStatus": "ON"}
        if number % 1001 == 2:
            return self.old.upload_fileobj(io.BytesIO(os.urandom(20 * MIB)), *at.values(), ExtraArgs=more)
        for step in "ppdp" if number % 19 == 0 else "p":
            self.old.delete_object(**at) if step == "d" else self.old.put_object(**at, **more, Body=os.urandom(random.randrange(20_000)))

    def application(self, s3, has_stopped):
        """Writes, tags and deletes until it is told to stop, and at least once in each way."""
        for number in itertools.takewhile(lambda number: number < 60 or not has_stopped.wait(0.02), itertools.count()):
            at = {"Bucket": BUCKETS[number % 5], "Key": f"app/{random.randrange(100)}"}
            version = s3.put_object(**at, Body=os.urandom(1000)).get("VersionId")
            if number % 4 == 0:
                s3.delete_object(**at)
            elif number % 4 == 1:
                s3.put_object_tagging(**at, Tagging={"TagSet": [{"Key": "seen", "Value": str(number)}]})
            elif number % 4 == 2 and at["Bucket"] == "locked":
                s3.put_object_legal_hold(**at, LegalHold={"Status": "ON"})
            elif number % 4 == 2 and version:
                s3.delete_object(**at, VersionId=s3.list_object_versions(Bucket=at["Bucket"], Prefix=at["Key"])["Versions"][0]["VersionId"])

    def test_an_application_goes_on_and_nothing_differs(self):
        self.fill()
        self.add_users("readwrite", "readonly", "writeonly")
        nodes, flags, has_stopped = self.new_network(), ("--yes", *self.export_users()), threading.Event()
        self.addCleanup(has_stopped.set)
        writing = ThreadPoolExecutor().submit(self.application, client(self.url, "readwrite", OLD_SECRET), has_stopped)
        for kill_at in OBJECTS // 4, OBJECTS // 2, None:
            following = Following(nodes[0], self.url, *flags)
            self.addCleanup(following.kill)
            if kill_at:
                wait_until("it has copied a part", lambda: nodes[0].status()["blobs"] > kill_at or following.process.poll(), 600, 0.1)
                following.kill()
        following.catch_up()
        time.sleep(15)
        has_stopped.set()
        began = now()
        writing.result()
        code, said = following.end()
        print(f"{said}the writes paused for {now() - began:.1f} s")
        self.assertEqual(code, 0)
        for bucket in BUCKETS:
            # The copy of a policy also says what MinIO implies.
            found = differences(inventory(self.old, bucket), inventory(nodes[1].s3, bucket))
            self.assertEqual([name for name, *_ in found], ["bucket_policy"] * (bucket == "web"), found[:2])
        self.assertEqual([send("GET", f"{nodes[2].url}/web/{key}").status for key in ("a/b", "a0")], [200, 401])
        self.application(client(nodes[2].url, "readwrite", OLD_SECRET), has_stopped)

    def test_speed_beside_rclone(self):
        remote = lambda url: f":s3,provider=Minio,env_auth,endpoint='{url}':"
        for bucket, count, size in ("small", OBJECTS // 2, 10_000), ("large", OBJECTS // 200, 8 * MIB):
            self.old.create_bucket(Bucket=bucket)
            with ThreadPoolExecutor(8) as pool:
                list(pool.map(lambda number: self.old.put_object(Bucket=bucket, Key=f"{number % 97}/{number}", Body=os.urandom(size)), range(count)))
            seconds = {"import": [], "rclone": []}
            for tool in [*seconds] * 3:
                nodes = self.new_network()
                began = now()
                if tool == "import":
                    nodes[0].output("import", self.url, "--bucket", bucket, **REMOTE)
                else:
                    self.say("rclone", "copy", "--transfers=32", remote(self.url) + bucket, remote(nodes[0].url) + bucket)
                seconds[tool].append(now() - began)
                self.assertEqual(nodes[0].ask("GET", f"/-/buckets/{bucket}")["bucket"]["usage"]["objects"], count)
                for node in nodes:
                    node.destroy()
            print(f"{count} objects of {size} bytes:", *(f"{tool} {statistics.median(times):.1f} s" for tool, times in seconds.items()))

    def allowed(self, url, user):
        """What a user can do at a server."""
        # MinIO closes some connections after a response, without saying so.
        root, s3, found = client(url), client(url, user, OLD_SECRET, retries={"total_max_attempts": 3}), set()
        attempts = [("create_bucket", {"Bucket": f"by-{user}"})]
        for bucket, folder in itertools.product(["one", "one-more", "two"], ["", "in/", "inner/"]):
            at = {"Bucket": bucket, "Key": f"{folder}file"}
            version = at | {"VersionId": root.put_object(**at)["VersionId"]}
            attempts += [(name, {"Bucket": bucket, "Prefix": folder}) for name in ("list_objects_v2", "list_object_versions")]
            attempts += [("get_object_tagging", at), ("delete_object_tagging", at), ("put_object_tagging", at | {"Tagging": {"TagSet": [{"Key": "a", "Value": "b"}]}})]
            attempts += [("get_object", at), ("get_object", version), ("put_object", at), ("delete_object", at), ("delete_object", version)]
            attempts += [("delete_bucket_policy", {"Bucket": bucket})]
        for name, arguments in attempts:
            try:
                getattr(s3, name)(**arguments)
                found.add(" ".join([name, *(field if field in ("VersionId", "Tagging") else value for field, value in arguments.items())]))
            except ClientError as error:
                self.assertEqual(error.response["Error"]["Code"], "AccessDenied")
        return found

    def test_each_user_may_do_exactly_what_it_could(self):
        for bucket in "one", "one-more", "two":
            self.old.create_bucket(Bucket=bucket)
            self.set_versioning(bucket)
        users = ["readonly", "writeonly", "readwrite", *POLICIES]
        self.add_users(*users)
        self.admin("user add", "member", OLD_SECRET)
        self.admin("group add", "team", "member")
        self.admin("policy attach", "prefix", "readonly", "--group", "team")
        self.admin("user add", "locked-out", OLD_SECRET)
        self.admin("policy attach", "readonly", "--user", "locked-out")
        self.admin("group add", "former", "locked-out")
        self.admin("group disable", "former")
        limit = "--policy", self.policy_file([allow("PutObject ListBucket", "*")])
        for name, more in {"heir": ["member"], "limited": ["member", *limit], "of-root": [KEY, *limit], "of-denied": ["denied"]}.items():
            self.admin("user svcacct add", *more, "--access-key", name, "--secret-key", OLD_SECRET)
            users.append(name)
        node = self.new_network()[0]
        ended = node.command("import", self.url, *self.export_users(), **REMOTE)
        unmapped = ["locked-out"]
        self.assertEqual([line.split(": ")[1] for line in ended.stdout.splitlines()], [f"key {user}" for user in unmapped], ended)
        for user in [*users, "member"]:
            with self.subTest(user):
                if user in unmapped:
                    self.assertRaisesRegex(ClientError, "InvalidAccessKeyId", client(node.url, user, OLD_SECRET).list_buckets)
                else:
                    self.assertEqual(self.allowed(node.url, user), self.allowed(self.url, user))

    def test_imported_users_publish_nothing_and_their_other_buckets_are_named(self):
        self.old.create_bucket(Bucket="one")
        self.add_users("readwrite", "objects")
        node = self.new_network()[0]
        node.s3.create_bucket(Bucket="ours")
        for flags in ["--dry-run", *self.export_users()], ["--users", self.folder / "old-iam-info.zip"]:
            said = node.command("import", self.url, *flags, **REMOTE).stderr
            self.assertRegex(said, "warning: key readwrite: .* ours")
            self.assertNotIn("warning: key objects", said)
        for url, user in itertools.product([self.url, node.url], ["readwrite", "objects"]):
            client(url, user, OLD_SECRET).put_object(Bucket="one", Key=user, Body=b"x", ACL="public-read")
            self.assertIn(send("GET", f"{url}/one/{user}").status, (401, 403))

    def test_an_import_asks_before_it_lets_strangers_write(self):
        self.old.create_bucket(Bucket="drop")
        self.old.put_object(Bucket="drop", Key="old", Body=b"x")
        self.say("mc", "anonymous", "set", "public", "old/drop")
        node = self.new_network()[0]
        statuses = lambda: [send(method, f"{node.url}/drop/{key}").status for method, key in (("GET", "old"), ("PUT", "new"))]
        for flags in ["--dry-run"], []:
            self.assertIn("--public-writes", node.command("import", self.url, *flags, **REMOTE).stdout)
        self.assertEqual(statuses(), [200, 401])
        node.output("import", self.url, "--public-writes", "--reopen", **REMOTE)
        self.assertEqual(statuses(), [200, 201])

    def test_a_dry_run_lists_the_keys_and_the_policies_that_the_node_refuses(self):
        node = Node()
        self.addCleanup(node.kill)
        self.add_users("readonly", "objects", "consoleAdmin")
        node.issue("read", id="readonly", secret="another secret")
        node.ask("PUT", "/-/policies/objects", {"document": json.dumps({"Statement": POLICIES["bucket"]})})
        users, before = self.export_users(), node.ask("GET", "/-/setup")
        dry = node.command("import", self.url, *users, "--dry-run", **REMOTE)
        self.assertEqual(node.ask("GET", "/-/setup"), before)
        self.assertIn("warning: key consoleAdmin: MinIO's admin actions", dry.stderr)
        self.assertRegex("\n".join(losses(dry)), "^key objects: .*Another policy has the name.*\nkey readonly: .*Another key has.*$")
        self.assertEqual(losses(node.command("import", self.url, *users, **REMOTE)), losses(dry))

    def test_a_policy_gives_nobody_more_than_it_did_and_what_it_gives_less_is_listed(self):
        node = Node()
        self.addCleanup(node.kill)
        self.add_users("writeonly")
        statements = {
            "all": [allow("*", "all/*", Principal="*"), allow("GetObject", "all/closed", Principal="*", Effect="Deny")],
            "named": [allow("GetObject", "named/*", Principal={"AWS": ["arn:aws:iam:::user/writeonly"]})],
            "tags": [allow("GetObject GetObjectTagging", "tags/open", Principal="*")],
        }
        for bucket in statements:
            self.old.create_bucket(Bucket=bucket)
            self.old.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Version": "2012-10-17", "Statement": statements[bucket]}))
            for key in "open", "closed":
                self.old.put_object(Bucket=bucket, Key=key)
        ended = node.command("import", self.url, *self.export_users(), **REMOTE)
        self.assertRegex(ended.stdout, r"^.* all: that everybody may upload or delete \(s3:\*\).*\n.* tags: .*\(s3:GetObjectTagging\).*\n$")
        self.assertIn("warning: named: its policy has statements for named users", ended.stderr)
        for url in self.url, node.url:
            self.assertEqual([send("GET", f"{url}/{path}").status == 200 for path in ("all/open", "all/closed", "tags/open")], [True, False, True])
            for bucket in "all", "named":
                self.assertRaisesRegex(ClientError, "AccessDenied", client(url, "writeonly", OLD_SECRET).get_object, Bucket=bucket, Key="closed")
        self.assertEqual(send("PUT", f"{node.url}/all/new").status, 401)

    def test_public_files_stay_public(self):
        node, names = Node(), ("events", "messages", "metrics", "status", "members", "shares", "network", "invitations")
        self.addCleanup(node.kill)
        for bucket in *names, "blobs":
            self.old.create_bucket(Bucket=bucket)
            self.old.put_object(Bucket=bucket, Key="pre/k", Body=b"x", ACL="private")
            self.say("mc", "anonymous", "set", "download", f"old/{bucket}")
        dry, real = (node.command("import", self.url, *flags, **REMOTE) for flags in (["--dry-run"], []))
        self.assertEqual(losses(dry), losses(real))
        self.assertRegex(real.stdout, r"^not kept: blobs: its setting policy, .*routes of its own.*\n$")
        for bucket in names:
            node.s3.put_object(Bucket=bucket, Key="later", Body=b"x", ACL="private")
            self.assertEqual([send("GET", f"{node.url}/{bucket}/{key}").data for key in ("pre/k", "later")], [b"x", b"x"], bucket)

    def test_the_objects_that_minio_does_not_list_are_warned_of_and_copied_after_a_rename(self):
        node = Node()
        self.addCleanup(node.kill)
        self.old.create_bucket(Bucket="one")
        for key in "a", "a/b":
            self.old.put_object(Bucket="one", Key=key, Body=key.encode())
        self.assertNotIn("Contents", self.old.list_objects_v2(Bucket="one", Prefix="a/"))
        for flags in ["--dry-run"], []:
            self.assertIn("MinIO does not list", node.command("import", self.url, *flags, **REMOTE).stderr)
        self.say("mc", "mv", "old/one/a", "old/one/renamed")
        node.command("import", self.url, "--reopen", **REMOTE)
        self.assertEqual(node.s3.get_object(Bucket="one", Key="a/b")["Body"].read(), b"a/b")

    def test_a_network_is_restored_from_its_encrypted_backup(self):
        nodes, mark = self.new_network(), "confidential"
        nodes[0].output("data", "settings", "copies=2")
        nodes[0].s3.create_bucket(Bucket=mark, ObjectLockEnabledForBucket=True)
        for number, size in enumerate([10, 1000, 200_000] * 30 + [20 * MIB]):
            nodes[number % 3].s3.put_object(Bucket=mark, Key=f"{mark}{number % 40}", Body=os.urandom(size) + mark.encode())
        key, before = nodes[0].issue("read"), inventory(nodes[0].s3, mark)
        self.old.create_bucket(Bucket="offsite")
        self.say("age-keygen", "-pq", "-o", "key")
        recipient = self.say("age-keygen", "-y", "key").strip()
        made = json.loads(nodes[0].output("backup", f"{self.url}/offsite", "--recipient", recipient, "--json", **REMOTE))
        for node in nodes:
            node.destroy()
        for file in (self.folder / "minio").rglob("*"):
            self.assertFalse(mark in file.name or file.is_file() and mark.encode() in file.read_bytes(), file)

        source = f"{self.url}/offsite", "--identity", "key", "--fingerprint", made["fingerprint"]
        self.say(Node.binary, "restore", *source, "--data", "restored", **REMOTE)
        settings = {"root_key": (KEY, SECRET), "log": self.folder / "log"}
        first = harness.Node(Node.binary, self.folder / "restored", "--no-bootstrap", **settings).start()
        self.addCleanup(first.kill)
        wait_until("it has recovered", lambda: first.command("data", "recover", "--yes").returncode == 0, 180, 1)
        for _ in range(2):
            node = Node("--join", first.ask("POST", "/-/invitations")["invitation"])
            self.addCleanup(node.kill)
            wait_until("it is ready", lambda: node.request("GET", "/readyz?strong", check=False).status == 200)
            self.assertEqual(differences(before, inventory(client(node.url, *key), mark)), [])


class Events(WithPrograms):
    def test_an_imported_rule_sends_what_it_sent_at_minio(self):
        node = Node()
        self.addCleanup(node.kill)
        at_minio, at_node = Receiver(node, "unused", is_signed=False), Receiver(node, "H", token="Basic dTpw")
        settings = {"ENABLE": "on", "ENDPOINT": at_minio.url, "AUTH_TOKEN": "Basic dTpw"}
        url = self.start_minio(**{f"MINIO_NOTIFY_WEBHOOK_{name}_H": value for name, value in settings.items()})
        self.say("mc", "mb", "--with-lock", "old/app")
        self.say("mc", "event", "add", "old/app", "arn:minio:sqs::H:webhook", "--event=put,delete,get", "--suffix=*.json")
        self.say("mc", "event", "add", "old/app", "arn:minio:sqs::H:webhook", "--event=ilm")
        dry, real = (node.command("import", url, "--yes", *flags, **REMOTE) for flags in (["--dry-run"], []))
        lost = "for arn:minio:sqs::H:webhook; a node sends only writes, and only to webhooks", "s3:ObjectAccessed:*"
        self.assertEqual([losses(dry), losses(real)], [[f"app: its events {what}" for what in lost]] * 2)

        def events(s3, receiver):
            for key in "a.txt", "in/a b.json":
                at = {"Bucket": "app", "Key": key}
                s3.put_object(**at, Body=b"x", Metadata={"by-whom": "ann"}, ContentType="text/x", CacheControl="no-cache")
                s3.put_object_tagging(**at, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
                s3.delete_object_tagging(**at)
                s3.put_object_legal_hold(**at, LegalHold={"Status": "ON"})
                s3.put_object_retention(**at, Retention={"Mode": "GOVERNANCE", "RetainUntilDate": TOMORROW})
                s3.delete_object(**at)
            wait_until("six events have come", lambda: len(receiver.requests) >= 6)
            found = {}
            for token, message in receiver.requests:
                [record] = message["Records"]
                about = [record["s3"]["object"].get(name) for name in ("key", "size", "eTag", "contentType", "userMetadata")]
                found[record["eventName"]] = token, message["Key"], about, record["userIdentity"], record["requestParameters"], record["source"]["host"]
            return found

        self.assertEqual(events(node.s3, at_node), events(client(url), at_minio))


class Tools(WithPrograms):
    def test_the_second_plan_of_opentofu_is_empty(self):
        plugins = Path(shutil.which("tofu")).parents[1] / "plugins"
        (self.folder / "main.tf").write_text(PLAN % (next(plugins.iterdir()).name, public("declared", "*/pictures/*")))
        url = self.new_network()[0].url
        for words in f"init -plugin-dir={plugins}", "apply -auto-approve", "plan -detailed-exitcode", "destroy -auto-approve":
            self.say("tofu", *words.split(), "-no-color", AWS_ENDPOINT_URL_S3=url)

    def test_mc_waits_and_adds_events(self):
        node = self.new_network()[0]
        os.environ["MC_HOST_new"] = f"http://{KEY}:{SECRET}@{node.authority}"
        receiver = Receiver(node, "PRIMARY")
        for words in "ready new", "mb new/app", "event add new/app arn:minio:sqs::PRIMARY:webhook --event put", f"cp --attr Content-Disposition=ü {__file__} new/app":
            self.say("mc", *words.split())
        wait_until("the event has come", receiver.first_deliveries)
        self.assertIn("admin API", subprocess.run(["mc", "admin", "user", "ls", "new"], capture_output=True, text=True).stderr)


if __name__ == "__main__":
    unittest.main(warnings="ignore")
