"""Tests `import` with another network as its source. `switch.py` has the tests with MinIO."""

import datetime
import functools
import io
import json
import os
import signal
import subprocess

from harness import wait_until
from inventory import differences, inventory
from nodes import FOLDER, KEY, MIB, SECRET, Node, WithBucket, send, signed
from receiver import Receiver

REMOTE = {"GOSSIP_CDN_REMOTE_KEY": f"{KEY}:{SECRET}"}
TOMORROW = datetime.datetime.now(datetime.UTC).replace(microsecond=0) + datetime.timedelta(1)
source = functools.cache(Node)


def public(bucket, keys):
    statement = {"Effect": "Allow", "Principal": {"AWS": ["*"]}, "Action": ["s3:GetObject"], "Resource": [f"arn:aws:s3:::{bucket}/{keys}"]}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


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


class Import(WithBucket):
    def setUp(self):
        super().setUp()
        self.old, self.new = source().s3, self.b.s3
        self.old.create_bucket(Bucket=self.bucket)

    def run_import(self, code, *flags, url=None):
        ended = self.a.command("import", url or source().url, "--bucket", self.bucket, *flags, **REMOTE)
        self.assertEqual(ended.returncode, code, ended.stdout + ended.stderr)
        return ended.stdout + ended.stderr

    def follow(self):
        following = Following(self.a, source().url, "--bucket", self.bucket, "--yes")
        self.addCleanup(following.kill)
        following.catch_up()
        return following

    def put(self, s3, key, body=b"old", **more):
        return s3.put_object(Bucket=self.bucket, Key=key, Body=body, **more).get("VersionId")

    def assert_equal_buckets(self):
        self.assertEqual(differences(inventory(self.old, self.bucket), inventory(self.new, self.bucket)), [])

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

    def test_what_a_client_has_done_here_stays(self):
        for key in "before", "deleted", "gone", "replaced":
            self.put(self.old, key)
        self.put(self.new, "before", b"new")
        self.old.put_bucket_policy(Bucket=self.bucket, Policy=public(self.bucket, "pub/*"))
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

    def test_lifecycle_rules_and_events_wait_for_the_end(self):
        receiver = Receiver(self.a, self.bucket)
        receiver.subscribe(self.new, self.bucket, ["s3:ObjectCreated:*", "s3:LifecycleExpiration:*"])
        rule = {"Status": "Enabled", "Filter": {}, "Expiration": {"Date": "2020-01-01"}}
        self.new.put_bucket_lifecycle_configuration(Bucket=self.bucket, LifecycleConfiguration={"Rules": [rule]})
        self.put(self.old, "key")
        following = self.follow()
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

    def test_only_an_admin_chooses_dates_and_only_during_an_import(self):
        header = {"x-amz-gossip-import": '{"imported": {"id": "null", "date": 1}}'}
        self.assertEqual(send("PUT", self.url, b"", signed("PUT", self.url, header)).status, 409)
        following = self.follow()
        self.assertEqual(send("PUT", self.url, b"", signed("PUT", self.url, header, *self.a.issue("read,write,delete,lock"))).status, 403)
        self.assertEqual(following.end()[0], 0)
