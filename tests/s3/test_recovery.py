"""An operator recovers at a node that has missed writes, and then the old voters return with their disks."""

import unittest
from datetime import datetime, timedelta, timezone

from botocore.exceptions import ClientError
from harness import wait_until
from nodes import network

BUCKET = "locked"


def is_ready(node):
    return node.request("GET", "/readyz?strong", check=False).status == 200


def attempt(call, **arguments):
    try:
        return call(Bucket=BUCKET, **arguments)
    except ClientError:
        return None


def do(call, **arguments):
    """Repeats a request until it succeeds."""
    return wait_until(f"{call.__name__} succeeds with {arguments}", lambda: attempt(call, **arguments), 120, 0.2)


def set_versioning(node, status):
    do(node.s3.put_bucket_versioning, VersioningConfiguration={"Status": status})


class Recovery(unittest.TestCase):
    def setUp(self):
        # The flag makes this a network of its own.
        self.a, self.b, self.c = self.nodes = network("--host", self._testMethodName[:30].replace("_", "") + ".test")
        for node in self.nodes:
            self.addCleanup(node.kill)
        wait_until("all nodes vote", lambda: all(len(node.status()["epoch"]["voters"]) == 3 and is_ready(node) for node in self.nodes))
        self.a.s3.create_bucket(Bucket=BUCKET)

    def recover_at_c(self):
        self.a.kill()
        self.b.kill()
        self.c.start()
        key = ":".join(self.c.admin_key())
        wait_until("the recovery succeeds", lambda: self.c.command("data", "recover", "--yes", GOSSIP_CDN_KEY=key).returncode == 0, pause=1)

    def test_every_locked_version_can_be_read_by_its_id_afterwards(self):
        a, b, c = self.nodes
        until, versions = (datetime.now(timezone.utc) + timedelta(days=1)).replace(microsecond=0), {}

        def put(node, key, body):
            written = do(node.s3.put_object, Key=key, Body=body, ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=until)
            versions[key, written["VersionId"]] = body

        do(c.s3.put_object, Key="held", Body=b"null")
        set_versioning(c, "Enabled")
        do(c.s3.put_object_lock_configuration, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled"})
        expected = {"overwritten": b"fourth", "deleted": None, "untouched": b"third"}
        for key in expected:
            put(c, key, b"first")
        c.kill()
        for key in expected:
            put(a, key, b"second")
            put(b, key, b"third")
        do(a.s3.put_object_legal_hold, Key="held", LegalHold={"Status": "ON"})
        self.recover_at_c()
        put(c, "overwritten", b"fourth")
        put(c, "held", b"later")
        c.s3.delete_object(Bucket=BUCKET, Key="deleted")
        a.start()
        b.start()

        for node in self.nodes:
            for (key, version), body in versions.items():
                found = do(node.s3.get_object, Key=key, VersionId=version)
                self.assertEqual((found["Body"].read(), found["ObjectLockRetainUntilDate"]), (body, until))
            wait_until("the hold is back", lambda: do(node.s3.head_object, Key="held", VersionId="null").get("ObjectLockLegalHoldStatus"))
            listed = node.s3.list_object_versions(Bucket=BUCKET)["Versions"]
            self.assertCountEqual([*versions, ("held", "null")], [(version["Key"], version["VersionId"]) for version in listed])
            current = {key: attempt(node.s3.get_object, Key=key) for key in expected}
            self.assertEqual({key: found and found["Body"].read() for key, found in current.items()}, expected)

    def test_a_newer_loser_does_not_cost_a_suspended_bucket_its_null_version(self):
        a, b, c = self.nodes
        do(c.s3.put_object, Key="key", Body=b"null")
        set_versioning(c, "Enabled")
        c.kill()
        self.recover_at_c()
        do(c.s3.put_object, Key="key", Body=b"winner")
        set_versioning(c, "Suspended")
        c.kill()
        a.start()
        b.start()
        loser = do(a.s3.put_object, Key="key", Body=b"loser")["VersionId"]
        c.start()
        for version, body in ({"VersionId": loser}, b"loser"), ({"VersionId": "null"}, b"null"), ({}, b"winner"):
            self.assertEqual(do(c.s3.get_object, Key="key", **version)["Body"].read(), body)
