"""Tests `import` with another network as its source. `switch.py` has the tests with MinIO."""

import datetime
import functools
import http.server
import io
import json
import os
import signal
import subprocess
import threading

from harness import wait_until
from inventory import differences, inventory
from nodes import FOLDER, KEY, MIB, SECRET, Node, WithBucket, client, post, send, signed
from receiver import Receiver
from test_lists import versions

REMOTE = {"GOSSIP_CDN_REMOTE_KEY": f"{KEY}:{SECRET}"}
TOMORROW = datetime.datetime.now(datetime.UTC).replace(microsecond=0) + datetime.timedelta(1)
source = functools.cache(Node)


def public(bucket, keys):
    statement = {"Effect": "Allow", "Principal": {"AWS": ["*"]}, "Action": ["s3:GetObject"], "Resource": [f"arn:aws:s3:::{bucket}/{keys}"]}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


def losses(ended):
    """What an import has listed as not kept."""
    return sorted(line.removeprefix("not kept: ") for line in ended.stdout.splitlines())


class Following:
    """A running `import --follow`."""

    def __init__(self, node, url, *flags):
        self.log = FOLDER / f"import-{os.urandom(8).hex()}.log"
        with self.log.open("w") as log:
            command = [node.binary, "import", url, "--follow", "--node", node.url, *flags]
            self.process = subprocess.Popen(command, env=REMOTE | {"HOME": FOLDER}, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def catch_up(self):
        wait_until("the first pass has ended", lambda: "Ctrl-C" in self.log.read_text() or self.process.poll() is not None, 900, 0.1)

    def end(self):
        """Returns the exit code and the output."""
        self.process.send_signal(signal.SIGINT)
        return self.process.wait(600), self.log.read_text()

    def kill(self):
        self.process.kill()
        self.process.wait()


class RefusingProxy(http.server.ThreadingHTTPServer):
    """Passes reads on to a server, but answers 403 if their target contains one of the texts in `refused`."""

    request_queue_size = 64

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.server.on_request()
            if any(text in self.path for text in self.server.refused):
                return self.send_error(403)
            answer = send(self.command, self.server.upstream + self.path, headers=self.headers)
            self.send_response(answer.status)
            for name, value in answer.getheaders():
                if name.lower() not in ("server", "date", "connection", "transfer-encoding"):
                    self.send_header(name, value)
            self.send_header("Connection", "close")
            self.end_headers()
            self.wfile.write(answer.data)

        do_HEAD = do_GET

        def log_message(self, *_):
            pass

    def __init__(self, test, upstream):
        super().__init__(("127.0.0.1", 0), self.Handler)
        self.upstream, self.refused, self.on_request = upstream, [], lambda: None
        self.url = f"http://127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()
        test.addCleanup(self.server_close)
        test.addCleanup(self.shutdown)


class AnySource:
    """The tests that hold for every kind of source. `self.old` is a client of the one at `self.source_url`."""

    def run_import(self, code, *flags, url=None):
        ended = self.a.command("import", url or self.source_url, "--bucket", self.bucket, "--reopen", *flags, **REMOTE)
        self.assertEqual(ended.returncode, code, ended.stdout + ended.stderr)
        return ended.stdout + ended.stderr

    def import_after_dry_run(self, *flags, node=None):
        """Checks that a dry run changes nothing, and lists what the import then does. Returns that list."""
        node = node or self.a
        state = lambda: [node.ask("GET", path) for path in ("/-/setup", "/-/imports", f"/-/imports/{self.bucket}")]
        run = lambda *more: node.command("import", self.source_url, "--bucket", self.bucket, "--yes", "--reopen", *flags, *more, **REMOTE)
        before, dry = state(), run("--dry-run")
        self.assertEqual(state(), before)
        real = run()
        self.assertEqual((dry.returncode, losses(dry)), (real.returncode, losses(real)), dry.stderr + real.stderr)
        return "\n".join(losses(real))

    def put(self, s3, key, body=b"old", **more):
        return s3.put_object(Bucket=self.bucket, Key=key, Body=body, **more).get("VersionId")

    def assert_equal_buckets(self):
        self.assertEqual(differences(inventory(self.old, self.bucket), inventory(self.new, self.bucket)), [])
        old, new = ([entry.findtext("VersionId") for entry in versions(f"{url}/{self.bucket}")] for url in (self.source_url, self.b.url))
        self.assertEqual(old, new)

    def anonymous(self, *keys):
        return [send("GET", f"{self.a.url}/{self.bucket}/{key}").status for key in keys]

    def shown(self):
        answer = send("GET", self.url, headers=signed("GET", self.url))
        return None if answer.status == 404 else answer.data

    def enable_versions(self):
        self.old.put_bucket_versioning(Bucket=self.bucket, VersioningConfiguration={"Status": "Enabled"})

    def publish_and_expire(self):
        self.old.put_bucket_policy(Bucket=self.bucket, Policy=public(self.bucket, "*"))
        rule = {"ID": "all", "Status": "Enabled", "Filter": {"Prefix": ""}, "Expiration": {"Days": 7}}
        self.old.put_bucket_lifecycle_configuration(Bucket=self.bucket, LifecycleConfiguration={"Rules": [rule]})

    def assert_untouched(self, key):
        self.assertEqual(self.anonymous(key, ""), [401, 401])
        self.assertNotIn("Expiration", self.new.head_object(Bucket=self.bucket, Key=key))
        self.refused("NoSuchLifecycleConfiguration", self.new.get_bucket_lifecycle_configuration, Bucket=self.bucket)

    def test_late_versions_go_below_a_locked_latest_one(self):
        self.old.delete_bucket(Bucket=self.bucket)
        self.old.create_bucket(Bucket=self.bucket, ObjectLockEnabledForBucket=True)
        rule = {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 1}}
        self.old.put_object_lock_configuration(Bucket=self.bucket, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", "Rule": rule})
        drafts = [self.put(self.old, "key", b"draft %d" % number) for number in range(4)]
        self.old.delete_object(**self.at)
        self.put(self.old, "key", b"final")
        proxy, seen = RefusingProxy(self, self.source_url), set()
        proxy.on_request = lambda: seen.add(self.shown())
        for proxy.refused in [drafts[0], drafts[2], drafts[3]], [drafts[3]], []:
            self.run_import(1 if proxy.refused else 0, "--yes", url=proxy.url)
            self.assertEqual(self.shown(), b"final")
        self.assertEqual(seen, {None, b"final"})
        self.assert_equal_buckets()

    def test_a_key_shows_nothing_while_its_latest_version_is_missing(self):
        proxy = RefusingProxy(self, self.source_url)
        self.put(self.old, "key", b"first")
        self.run_import(0, url=proxy.url)
        self.put(self.old, "key", b"null")
        proxy.refused = ["/key?"]
        self.run_import(1, url=proxy.url)
        self.assertIsNone(self.shown())
        self.enable_versions()
        for body in b"draft", b"final":
            proxy.refused = [self.put(self.old, "key", body)]
            self.run_import(1, url=proxy.url)
            self.assertIsNone(self.shown())
            self.assertEqual(self.read(VersionId="null"), b"null")
            proxy.refused = []
            self.run_import(0, url=proxy.url)
            self.assertEqual(self.shown(), body)
            self.assert_equal_buckets()

    def test_a_deleted_key_stays_deleted_until_a_client_removes_its_marker(self):
        self.enable_versions()
        self.put(self.old, "key")
        upload = self.at | {"UploadId": self.old.create_multipart_upload(**self.at)["UploadId"]}
        body = os.urandom(2 * MIB)
        part = {"PartNumber": 1, "ETag": self.old.upload_part(**upload, PartNumber=1, Body=body)["ETag"]}
        self.old.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
        marker = self.old.delete_object(**self.at)["VersionId"]
        self.run_import(0)
        self.assertIsNone(self.shown())
        self.assert_equal_buckets()
        self.new.delete_object(**self.at, VersionId=marker)
        self.assertEqual(self.shown(), body)

    def test_objects_from_before_are_neither_published_nor_expired(self):
        self.publish_and_expire()
        self.assertRegex(self.run_import(0, "--dry-run"), "would set policy.*GetObject.*\n.*would set lifecycle.*>7<")
        self.put(self.new, "ours")
        self.put(self.old, "theirs")
        self.assertIn("--merge", self.run_import(1, "--dry-run"))
        self.assertIn("it has objects", self.run_import(2, "--yes"))
        self.assertIn("not among", self.run_import(2, "--merge", "mistyped"))
        self.assertEqual(self.keys(), ["ours"])
        self.assertNotIn(self.bucket, self.a.ask("GET", "/-/imports")["imports"])
        self.assertRegex(self.run_import(1, "--merge", self.bucket), "setting policy.*\n.*setting lifecycle")
        self.assertEqual(self.keys(), ["ours", "theirs"])
        self.assert_untouched("ours")

    def test_a_repeated_import_does_not_publish_what_clients_wrote_since(self):
        self.old.put_bucket_policy(Bucket=self.bucket, Policy=public(self.bucket, "pub/*"))
        self.run_import(0)
        self.put(self.new, "ours")
        self.run_import(0)
        self.publish_and_expire()
        self.run_import(1)
        self.assert_untouched("ours")

    def test_a_new_policy_does_not_publish_a_copy_that_the_source_has_deleted(self):
        self.put(self.old, "key")
        self.put(self.old, "kept")
        self.run_import(0)
        self.old.delete_object(**self.at)
        self.old.put_bucket_policy(Bucket=self.bucket, Policy=public(self.bucket, "*"))
        self.assertRegex(self.import_after_dry_run(), "no longer at the source.*\n.*could publish copies")
        self.assertEqual(self.anonymous("key", "kept"), [401, 401])
        self.put(self.old, "key", b"for everybody")
        self.run_import(0)
        self.assertEqual(self.anonymous("key", "kept"), [200, 200])

    def test_a_policy_keeps_its_reads_and_its_writes_are_named(self):
        policy = json.loads(public(self.bucket, "pub/*"))
        policy["Statement"][0]["Action"] += ["s3:PutObject", "s3:DeleteObject"]
        self.old.put_bucket_policy(Bucket=self.bucket, Policy=json.dumps(policy))
        self.put(self.old, "pub/a")
        self.put(self.old, "key")
        writes = lambda: [send(method, f"{self.a.url}/{self.bucket}/pub/new").status for method in ("PUT", "DELETE")]
        self.assertRegex(self.import_after_dry_run(), r"^\w+: that everybody may .*\(s3:DeleteObject, s3:PutObject\).* --public-writes$")
        self.assertEqual((self.anonymous("pub/a", "key"), writes()), ([200, 401], [401, 401]))
        self.assertEqual(self.import_after_dry_run("--public-writes"), "")
        self.assertEqual((self.anonymous("pub/a", "key"), writes()), ([200, 401], [201, 204]))

    def test_private_acls_keep_counting_in_a_bucket_that_is_public_here(self):
        self.make_source_ignore_acls()
        self.a.output("bucket", "public", self.bucket)
        self.assertIn("may rely on a private ACL", self.run_import(1, "--merge", self.bucket))
        self.put(self.a.s3, "key", ACL="private")
        self.assertEqual(self.anonymous("key"), [401])

    def test_private_objects_do_not_go_into_a_public_bucket_unasked(self):
        self.put(self.old, "key")
        self.a.output("bucket", "public", self.bucket)
        self.assertIn("could publish the copies", self.run_import(2))
        self.assertEqual(self.keys(), [])

    def test_a_bucket_ignores_acls_as_its_source_did(self):
        self.make_source_ignore_acls()
        self.old.put_bucket_policy(Bucket=self.bucket, Policy=public(self.bucket, "pub/*"))
        self.run_import(0)
        s3, bucket = self.a.s3, {"Bucket": self.bucket}
        self.put(s3, "key", ACL="public-read")
        self.put(client(self.a.url, *self.a.issue("get,put,delete")), "by-user", ACL="public-read-write")
        s3.copy_object(**bucket, Key="copy", CopySource=self.at, ACL="public-read")
        self.assertEqual(post(s3.generate_presigned_post(self.bucket, "form", {"acl": "public-read"}, [{"acl": "public-read"}]), b"x"), 204)
        self.refused("NotImplemented", s3.put_object_acl, **self.at, ACL="public-read")
        self.refused("NotImplemented", s3.put_bucket_acl, **bucket, ACL="public-read")
        link = s3.generate_presigned_url("put_object", self.at)
        self.assertEqual(send("PUT", link, b"x", {"x-amz-gossip-acl": "public-read"}).status, 403)
        self.put(s3, "pub/a", ACL="private")
        s3.put_object_acl(**bucket, Key="pub/a", ACL="private")
        self.assertEqual(self.anonymous("key", "by-user", "copy", "form", "pub/a"), [401, 401, 401, 401, 200])

        self.a.output("bucket", "set", self.bucket, "--ignore-acls", "false")
        self.run_import(0)
        self.put(s3, "open", ACL="public-read")
        self.put(s3, "pub/closed", ACL="private")
        self.assertEqual(self.anonymous("key", "open"), [401, 200])
        self.a.output("bucket", "set", self.bucket, "--ignore-acls", "true")
        self.a.output("cp", f"{self.bucket}/pub/closed", f"{self.bucket}/pub/copy")
        s3.put_object_acl(**bucket, Key="open", ACL="private")
        self.assertEqual(self.anonymous("pub/closed", "pub/copy", "open"), [401, 401, 401])


class Import(AnySource, WithBucket):
    def setUp(self):
        super().setUp()
        self.old, self.new, self.source_url = source().s3, self.b.s3, source().url
        self.old.create_bucket(Bucket=self.bucket)

    def make_source_ignore_acls(self):
        source().output("bucket", "set", self.bucket, "--ignore-acls", "true")

    def follow(self, *flags):
        following = Following(self.a, source().url, "--bucket", self.bucket, "--yes", "--reopen", *flags)
        self.addCleanup(following.kill)
        following.catch_up()
        return following

    def test_acls_count_where_they_did_and_what_the_source_closes_is_closed(self):
        self.old.put_bucket_policy(Bucket=self.bucket, Policy=public(self.bucket, "pub/*"))
        self.put(self.old, "pub/a")
        self.put(self.old, "key", ACL="public-read")
        self.run_import(0)
        self.put(self.a.s3, "ours", ACL="public-read")
        self.assertEqual(self.anonymous("pub/a", "key", "ours"), [200, 200, 200])
        self.old.delete_bucket_policy(Bucket=self.bucket)
        self.old.put_object_acl(**self.at, ACL="private")
        self.run_import(0)
        self.assertEqual(self.anonymous("pub/a", "key", "ours"), [401, 401, 200])

    def test_a_followed_policy_waits_for_the_acls_that_the_source_has_closed(self):
        self.put(self.old, "key")
        self.put(self.old, "open")
        following = self.follow()
        self.old.put_object_acl(**self.at, ACL="private")
        self.old.put_bucket_policy(Bucket=self.bucket, Policy=public(self.bucket, "*"))
        wait_until("a pass has seen the policy", lambda: "could publish copies" in following.log.read_text())
        self.assertEqual(self.anonymous("key"), [401])
        code, said = following.end()
        self.assertEqual((code, self.anonymous("key", "open")), (0, [401, 200]), said)

    def test_a_version_whose_acl_is_refused_is_copied_as_private(self):
        self.enable_versions()
        self.old.put_bucket_policy(Bucket=self.bucket, Policy=public(self.bucket, "*"))
        self.put(self.old, "key", ACL="private")
        proxy = RefusingProxy(self, self.source_url)
        proxy.refused = ["acl=&versionId"]
        self.assertIn("some ACLs", self.run_import(1, url=proxy.url))
        self.assertEqual((self.shown(), self.anonymous("key")), (b"old", [401]))

    def test_versions_settings_tags_and_locks_are_kept_and_followed(self):
        old, bucket = self.old, {"Bucket": self.bucket}
        self.put(old, "key")
        old.put_bucket_versioning(**bucket, VersioningConfiguration={"Status": "Enabled"})
        doomed = self.put(old, "key", Tagging="a=b+c", Metadata={"by": "ann"}, ContentType="text/x", CacheControl="no-cache")
        old.delete_object(**self.at)
        held = self.put(old, "key", b"", ContentDisposition='attachment; filename="grüße.txt"')
        old.upload_fileobj(io.BytesIO(os.urandom(9 * MIB)), self.bucket, "in parts/ü+%41?")
        rule = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}
        old.put_object_lock_configuration(**bucket, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", "Rule": rule})
        locked = self.put(old, "locked", ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=TOMORROW)
        old.put_bucket_policy(**bucket, Policy=public(self.bucket, "pub/*"))
        self.put(old, "pub/private", ACL="private")

        self.assertIn("would copy 7 of 7", self.run_import(0, "--dry-run"))
        self.assertIn("--yes", self.run_import(2))
        self.assertEqual(self.keys(), [])
        following = self.follow()
        self.assert_equal_buckets()
        old.delete_object(**self.at, VersionId=doomed)
        old.put_object_legal_hold(**self.at, VersionId=held, LegalHold={"Status": "ON"})
        old.put_object_tagging(**self.at, VersionId="null", Tagging={"TagSet": [{"Key": "late", "Value": "a&b"}]})
        old.put_bucket_tagging(**bucket, Tagging={"TagSet": [{"Key": "team", "Value": "web"}]})
        code, said = following.end()
        self.assertEqual(code, 0, said)
        self.assert_equal_buckets()
        self.refused("AccessDenied", self.new.delete_object, **bucket, Key="locked", VersionId=locked)
        self.assertEqual(send("GET", f"{self.b.url}/{self.bucket}/pub/private").status, 401)
        self.assertIn("copied 0 versions", self.run_import(0, "--yes"))

    def test_a_lock_until_the_end_of_the_year_9999_is_kept(self):
        # A `Timestamp` of jiff 1.2 ends on 30 December 9999, as the documentation of `Timestamp::MAX` explains.
        for_ever = datetime.datetime(9999, 12, 31, 23, 59, 59, tzinfo=datetime.UTC)
        self.old.put_bucket_versioning(Bucket=self.bucket, VersioningConfiguration={"Status": "Enabled"})
        self.old.put_object_lock_configuration(Bucket=self.bucket, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled"})
        self.put(self.old, "key", ObjectLockMode="GOVERNANCE", ObjectLockRetainUntilDate=for_ever)
        self.run_import(0, "--yes")
        self.assertEqual(self.new.get_object_retention(**self.at)["Retention"]["RetainUntilDate"], for_ever)

    def test_what_a_client_has_done_here_stays(self):
        self.old.put_bucket_policy(Bucket=self.bucket, Policy=public(self.bucket, "pub/*"))
        self.run_import(0)
        for key in "before", "deleted", "gone", "replaced":
            self.put(self.old, key)
        self.put(self.new, "before", b"new")
        following = self.follow()
        self.new.delete_bucket_policy(Bucket=self.bucket)
        for key in "replaced", "own":
            self.put(self.new, key, b"new")
        for key in "deleted", "deleted early":
            self.new.delete_object(Bucket=self.bucket, Key=key)
        self.put(self.old, "deleted early")
        for key in "gone", "replaced":
            self.old.delete_object(Bucket=self.bucket, Key=key)
        code, said = following.end()
        self.assertEqual((code, said.count("not kept: ")), (1, 4), said)
        self.run_import(1)
        self.assertEqual({key: self.read(key) for key in self.keys()}, dict.fromkeys(["before", "own", "replaced"], b"new"))
        self.refused("NoSuchBucketPolicy", self.new.get_bucket_policy, Bucket=self.bucket)

    def test_only_follow_deletes_and_a_removed_bucket_can_be_imported_again(self):
        self.put(self.old, "key")
        self.run_import(0)
        self.new.delete_object(**self.at)
        self.new.delete_bucket(Bucket=self.bucket)
        self.run_import(0)
        self.old.delete_object(**self.at)
        self.assertIn("--follow would remove it", self.run_import(1))
        self.assertIn("--same-source", self.run_import(2, url=source().url.replace("127.0.0.1", "localhost")))
        self.assertEqual(self.keys(), ["key"])

    def test_an_import_that_has_ended_deletes_nothing_unless_it_is_reopened(self):
        self.put(self.old, "key")
        self.run_import(0)
        self.old.delete_object(**self.at)
        # The flags that a first run may need do not confirm a second one.
        flags = ["--bucket", self.bucket, "--yes", "--merge", self.bucket]
        mistake = Following(self.a, self.source_url, *flags)
        self.addCleanup(mistake.kill)
        mistake.catch_up()
        self.assertEqual((mistake.process.poll(), self.keys()), (2, ["key"]))
        self.assertRegex(mistake.log.read_text(), f"{self.bucket} has ended.*--reopen")
        self.assertEqual(self.a.command("import", self.source_url, *flags, **REMOTE).returncode, 2)
        self.assertFalse(self.a.ask("GET", "/-/imports")["imports"][self.bucket]["is_running"])
        self.assertEqual((self.follow().end()[0], self.keys()), (0, []))

    def test_lifecycle_rules_and_events_wait_for_the_end(self):
        receiver = Receiver(self.a, self.bucket)
        receiver.subscribe(self.new, self.bucket, ["s3:ObjectCreated:*", "s3:LifecycleExpiration:*"])
        rule = {"Status": "Enabled", "Filter": {}, "Expiration": {"Date": "2020-01-01"}}
        self.new.put_bucket_lifecycle_configuration(Bucket=self.bucket, LifecycleConfiguration={"Rules": [rule]})
        self.put(self.old, "key")
        self.assertIn("could delete the copies", self.run_import(2))
        following = self.follow("--merge", self.bucket)
        self.put(self.old, "later")
        wait_until("the next pass has come", lambda: "later" in self.keys())
        following.kill()
        self.assertRegex(self.a.command("doctor").stdout, f"warning +imports.*{self.bucket}")
        self.assertEqual(self.keys(), ["key", "later"])
        self.put(self.new, "by a client")
        self.run_import(0, "--abandon")
        wait_until("all have expired", lambda: len(receiver.first_deliveries()) == 4)
        self.assertEqual(sorted(event[1] for event in receiver.first_deliveries()), [*["LifecycleExpiration:Delete"] * 3, "ObjectCreated:Put"])

    def test_a_dry_run_names_a_missing_webhook(self):
        Receiver(source(), self.bucket).subscribe(self.old, self.bucket, ["s3:ObjectCreated:*"])
        self.assertIn(f"webhook set {self.bucket} URL", self.run_import(1, "--dry-run"))

    def test_a_dry_run_meets_the_refusals_of_the_node_also_those_that_depend_on_earlier_settings(self):
        old, bucket = self.old, {"Bucket": self.bucket}
        self.new.delete_bucket(**bucket)
        self.enable_versions()
        old.put_object_lock_configuration(**bucket, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled"})
        old.put_bucket_policy(**bucket, Policy=public(self.bucket, "*"))
        old.put_public_access_block(**bucket, PublicAccessBlockConfiguration={"BlockPublicPolicy": True})
        self.put(old, "key", ObjectLockLegalHoldStatus="ON")
        self.assertRegex(self.import_after_dry_run(), r"^\w+: its setting policy, because the node answered 403.*$")

    def test_only_an_admin_makes_a_dry_run_and_only_of_an_operation_that_has_one(self):
        header = {"x-amz-gossip-dry-run": "null"}
        status = lambda method, *key: send(method, self.url, b"", signed(method, self.url, header, *key)).status
        self.put(self.new, "key")
        self.assertEqual([status("PUT"), status("PUT", *self.a.issue("write")), status("DELETE")], [200, 403, 501])
        self.assertEqual(self.read(), b"old")

    def test_only_an_admin_chooses_dates_and_only_during_an_import(self):
        header = {"x-amz-gossip-import": '{"imported": {"id": "null", "date": 1}}'}
        self.assertEqual(send("PUT", self.url, b"", signed("PUT", self.url, header)).status, 409)
        following = self.follow()
        self.assertEqual(send("PUT", self.url, b"", signed("PUT", self.url, header, *self.a.issue("read,write,delete,lock"))).status, 403)
        self.assertEqual(following.end()[0], 0)
