"""Versioning, object lock, lifecycle rules and `bucket restore`, as clients see them."""

import os
import subprocess
import time
from datetime import datetime, timedelta, timezone

from harness import wait_until
from nodes import Node, WithBucket, client, post, send


def in_days(days):
    return datetime.now(timezone.utc) + timedelta(days=days)


def locked(mode, days):
    """The arguments of an upload with that retention."""
    return {"ObjectLockMode": mode, "ObjectLockRetainUntilDate": in_days(days)}


def command(node, *arguments):
    environment = os.environ | {"GOSSIP_CDN_KEY": ":".join(node.admin_key()), "GOSSIP_CDN_NODE": node.url}
    return subprocess.run([Node.binary, *arguments], env=environment, check=True, stdout=subprocess.PIPE, text=True).stdout


class WithVersions(WithBucket):
    def setUp(self):
        super().setUp()
        self.a.s3.put_bucket_versioning(Bucket=self.bucket, VersioningConfiguration={"Status": "Enabled"})

    def put(self, body, key="key", **more):
        return self.a.s3.put_object(Bucket=self.bucket, Key=key, Body=body, **more).get("VersionId")

    def versions(self, **more):
        pages = self.c.s3.get_paginator("list_object_versions").paginate(Bucket=self.bucket, **more)
        return [(found["Key"], found["VersionId"], found["IsLatest"]) for page in pages for kind in ("Versions", "DeleteMarkers") for found in page.get(kind, [])]


class Versions(WithVersions):
    def test_removing_the_latest_version_or_marker_brings_back_the_one_before(self):
        one, two = self.put(b"one"), self.put(b"two")
        marker = self.b.s3.delete_object(**self.at)["VersionId"]
        self.assertEqual((self.keys(), self.read(VersionId=one)), ([], b"one"))
        self.refused("MethodNotAllowed", self.read, VersionId=marker)
        self.refused("BucketNotEmpty", self.a.s3.delete_bucket, Bucket=self.bucket)
        for removed, current, body in [(marker, two, b"two"), (two, one, b"one")]:
            self.c.s3.delete_object(**self.at, VersionId=removed)
            self.assertEqual((self.read(), self.versions()[0]), (body, ("key", current, True)))
        self.c.s3.delete_object(**self.at, VersionId=one)
        self.a.s3.delete_bucket(Bucket=self.bucket)

    def test_pages_of_any_size_list_each_version_once(self):
        ids = [(key, self.put(b"", key)) for key in ["a", "a", "a/b", "b", "b", "b"]]
        self.a.s3.delete_object(Bucket=self.bucket, Key="b", VersionId=ids.pop()[1])
        wanted = [(*ids[1], True), (*ids[0], False), (*ids[2], True), (*ids[4], True), (*ids[3], False)]
        for size in 1, 2, 1000:
            self.assertEqual(self.versions(PaginationConfig={"PageSize": size}), wanted)

    def test_a_suspended_bucket_replaces_only_the_null_version(self):
        kept = self.put(b"kept")
        self.a.s3.put_bucket_versioning(Bucket=self.bucket, VersioningConfiguration={"Status": "Suspended"})
        self.assertEqual([self.put(b"first"), self.put(b"second")], [None, None])
        self.assertEqual(self.versions(), [("key", "null", True), ("key", kept, False)])

    def test_the_native_api_keeps_versions_too(self):
        first = self.put(b"first")
        self.b.ask("DELETE", "/blobs/" + self.b.ask("PUT", f"/{self.bucket}/key", "second")["id"])
        self.assertEqual((self.keys(), len(self.versions()), self.read(VersionId=first)), ([], 3, b"first"))

    def test_a_key_destroys_versions_only_with_that_right(self):
        version = self.put(b"precious")
        usual = client(self.b.url, *self.b.issue(f"read,write,delete:{self.bucket}"))
        self.refused("AccessDenied", usual.delete_object, **self.at, VersionId=version)
        self.refused("AccessDenied", usual.put_bucket_versioning, Bucket=self.bucket, VersioningConfiguration={"Status": "Suspended"})
        client(self.b.url, *self.b.issue(f"delete,destroy:{self.bucket}")).delete_object(**self.at, VersionId=version)
        self.assertEqual(self.versions(), [])

    def test_earlier_versions_are_never_public(self):
        self.a.s3.put_bucket_acl(Bucket=self.bucket, ACL="public-read")
        old, _ = self.put(b"secret"), self.put(b"public")
        self.assertEqual(send("GET", self.url).data, b"public")
        self.assertEqual(send("GET", f"{self.url}?versionId={old}").status, 403)
        self.assertEqual(send("GET", f"{self.url}%00{old}").status, 400)
        stranger = client(self.a.url, *self.a.issue("read:another"))
        self.refused("AccessDenied", stranger.get_object, **self.at, VersionId=old)
        self.refused("AccessDenied", stranger.list_object_versions, Bucket=self.bucket)

    def test_a_key_that_may_not_read_cannot_uncover_an_earlier_version(self):
        self.a.s3.put_bucket_acl(Bucket=self.bucket, ACL="public-read")
        self.put(b"secret")
        blind = client(self.a.url, *self.a.issue(f"write,delete,destroy:{self.bucket}"))
        self.refused("AccessDenied", blind.delete_object, **self.at, VersionId=self.put(b"public"))
        self.assertEqual(send("GET", self.url).data, b"public")

    def test_restore_puts_a_folder_back_and_can_be_repeated(self):
        self.assertIn("keep-versions=30d", command(self.a, "bucket", "set", self.bucket, "--keep-versions", "30d"))
        for key in "in/changed", "in/deleted", "in/same", "out":
            self.put(key.encode(), key)
        time.sleep(0.05)
        then = datetime.now().isoformat(" ")
        time.sleep(0.05)
        for key in "in/changed", "in/new", "out":
            self.put(b"later", key)
        self.a.s3.delete_object(Bucket=self.bucket, Key="in/deleted")
        self.assertIn("restored 2 files, and deleted 1", command(self.c, "bucket", "restore", f"{self.bucket}/in", "--at", then))
        self.assertEqual([self.read(key) for key in self.keys()], [b"in/changed", b"in/deleted", b"in/same", b"later"])
        self.assertIn("restored 0 files, and deleted 0", command(self.c, "bucket", "restore", f"{self.bucket}/in", "--at", then))

    def test_a_restore_makes_an_object_public_only_for_a_key_that_may(self):
        self.put(b"public", ACL="public-read")
        time.sleep(0.05)
        then = datetime.now(timezone.utc).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
        time.sleep(0.05)
        self.put(b"private")
        key = {"Authorization": "Bearer " + ":".join(self.a.issue("read,write,delete"))}
        self.assertEqual(send("POST", f"{self.a.url}/-/buckets/{self.bucket}/restore?at={then}", None, key).status, 403)


class Locks(WithVersions):
    def setUp(self):
        super().setUp()
        self.a.s3.put_object_lock_configuration(Bucket=self.bucket, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled"})

    def set_default(self, mode, days):
        rule = {"DefaultRetention": {"Mode": mode, "Days": days}}
        self.a.s3.put_object_lock_configuration(Bucket=self.bucket, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", "Rule": rule})

    def key_that_may(self, rights):
        return client(self.a.url, *self.a.issue(f"{rights}:{self.bucket}"))

    def refuses_every_upload(self, s3, lock):
        self.refused("AccessDenied", s3.put_object, **self.at, **lock)
        self.refused("AccessDenied", s3.create_multipart_upload, **self.at, **lock)
        self.refused("AccessDenied", s3.copy_object, Bucket=self.bucket, Key="copy", CopySource=self.at, **lock)

    def test_locking_needs_the_lock_right(self):
        self.put(b"kept")
        writer, locker = self.key_that_may("read,write,delete,destroy"), self.key_that_may("lock")
        for lock in locked("GOVERNANCE", 1), {"ObjectLockLegalHoldStatus": "ON"}:
            self.refuses_every_upload(writer, lock)
        retention = {"Mode": "COMPLIANCE", "RetainUntilDate": in_days(1)}
        self.refused("AccessDenied", writer.put_object_retention, **self.at, Retention=retention)
        self.refused("AccessDenied", writer.put_object_legal_hold, **self.at, LegalHold={"Status": "ON"})
        locker.put_object_retention(**self.at, Retention=retention)
        locker.put_object_legal_hold(**self.at, LegalHold={"Status": "ON"})
        for s3 in writer, locker:
            self.refused("AccessDenied", s3.put_object_legal_hold, **self.at, LegalHold={"Status": "OFF"})
        self.key_that_may("lock,destroy").put_object_legal_hold(**self.at, LegalHold={"Status": "OFF"})

    def test_a_form_locks_only_with_the_lock_right(self):
        hold = {"x-amz-object-lock-legal-hold": "ON"}
        for rights, status in ("write", 403), ("write,lock", 204):
            form = self.key_that_may(rights).generate_presigned_post(self.bucket, "key", dict(hold), [hold])
            self.assertEqual(post(form, b"held"), status)

    def test_the_native_api_repeats_a_lock_only_with_the_lock_right(self):
        self.put(b"held", ObjectLockLegalHoldStatus="ON")
        key = {"Authorization": "Bearer " + ":".join(self.a.issue(f"read,write:{self.bucket}"))}
        found = send("HEAD", self.url, None, key).headers
        refusal = send("PUT", f"{self.a.url}/blobs/{found['Blob']}?from_version={found['Version']}", None, key)
        self.assertEqual((refusal.status, b"lock right" in refusal.data), (403, True))

    def test_the_default_retention_is_a_minimum_without_the_lock_right(self):
        self.set_default(mode="COMPLIANCE", days=30)
        self.put(b"source")
        writer = self.key_that_may("read,write")
        for lock in locked("GOVERNANCE", 30), locked("COMPLIANCE", 29), locked("COMPLIANCE", 9999):
            self.refuses_every_upload(writer, lock)
        for s3, asked, least in (writer, 29.99, 29.999), (writer, 60, 59.999), (self.key_that_may("write,lock"), 1, 0.999):
            earliest = in_days(least)
            s3.put_object(**self.at, **locked("COMPLIANCE", asked))
            until = self.b.s3.head_object(**self.at)["ObjectLockRetainUntilDate"]
            self.assertTrue(earliest < until < in_days(least + 0.002), until)

    def test_an_upload_that_is_kept_open_does_not_escape_stricter_settings(self):
        self.set_default(mode="GOVERNANCE", days=1)
        uploads = []
        for rights, lock in ("write", locked("GOVERNANCE", 1)), ("write,lock", locked("COMPLIANCE", 365)):
            s3 = self.key_that_may(rights)
            upload = self.at | {"UploadId": s3.create_multipart_upload(**self.at, **lock)["UploadId"]}
            uploads.append((s3, upload, s3.upload_part(**upload, PartNumber=1, Body=b"late")["ETag"]))
        self.set_default(mode="COMPLIANCE", days=30)
        command(self.a, "bucket", "set", self.bucket, "--max-retention", "40d")
        for s3, upload, tag in uploads:
            parts = {"Parts": [{"PartNumber": 1, "ETag": tag}]}
            self.refused("AccessDenied", s3.complete_multipart_upload, **upload, MultipartUpload=parts)
        self.assertEqual(self.keys(), [])

    def test_no_key_exceeds_the_longest_retention_of_a_bucket(self):
        self.assertIn("max-retention=90d", command(self.a, "bucket", "set", self.bucket, "--max-retention", "90d"))
        self.put(b"kept", **locked("COMPLIANCE", 90))
        self.refuses_every_upload(self.b.s3, locked("GOVERNANCE", 91))
        longer = {"Mode": "COMPLIANCE", "RetainUntilDate": in_days(91)}
        self.refused("AccessDenied", self.b.s3.put_object_retention, **self.at, Retention=longer)
        self.refused("InvalidBucketState", self.set_default, mode="COMPLIANCE", days=91)
        command(self.a, "bucket", "set", self.bucket, "--max-retention", "none")
        self.b.s3.put_object_retention(**self.at, Retention=longer)

    def test_nobody_ends_a_retention_in_compliance_mode(self):
        version = self.put(b"kept", **locked("COMPLIANCE", 1))
        for _ in "current", "replaced":
            at = self.at | {"VersionId": version, "BypassGovernanceRetention": True}
            self.refused("AccessDenied", self.b.s3.delete_object, **at)
            self.refused("AccessDenied", self.b.s3.put_object_retention, **at, Retention={})
            self.put(b"newer")
        self.refused("InvalidBucketState", self.a.s3.put_bucket_versioning, Bucket=self.bucket, VersioningConfiguration={"Status": "Suspended"})
        self.assertEqual(self.read(VersionId=version), b"kept")

    def test_only_an_admin_who_asks_overrides_the_default_governance(self):
        self.set_default(mode="GOVERNANCE", days=1)
        at = self.at | {"VersionId": self.put(b"kept")}
        self.refused("AccessDenied", self.b.s3.delete_object, **at)
        self.refused("AccessDenied", client(self.b.url, *self.b.issue("delete,destroy")).delete_object, **at, BypassGovernanceRetention=True)
        self.b.s3.delete_object(**at, BypassGovernanceRetention=True)

    def test_a_copy_has_neither_the_lock_nor_the_id_of_its_source(self):
        held = self.put(b"held", ObjectLockLegalHoldStatus="ON")
        copy = self.a.s3.copy_object(Bucket=self.bucket, Key="copy", CopySource=self.at)["VersionId"]
        self.a.s3.delete_object(Bucket=self.bucket, Key="copy", VersionId=copy)
        self.refused("AccessDenied", self.a.s3.delete_object, **self.at, VersionId=held)


class Expiry(WithBucket):
    def test_a_rule_deletes_what_it_covers_both_before_and_after_it_was_set(self):
        put = lambda key, **more: self.a.s3.put_object(Bucket=self.bucket, Key=key, Body=b"12345", **more)
        put("tmp/before"), put("tagged", Tagging="kind=scratch"), put("kept")
        past = {"Status": "Enabled", "Expiration": {"Date": datetime(2020, 1, 1, tzinfo=timezone.utc)}}
        filters = [{"Prefix": "tmp/"}, {"Tag": {"Key": "kind", "Value": "scratch"}}, {"ObjectSizeGreaterThan": 5}]
        rules = [past | {"ID": str(number), "Filter": one} for number, one in enumerate(filters)]
        self.b.s3.put_bucket_lifecycle_configuration(Bucket=self.bucket, LifecycleConfiguration={"Rules": rules})
        self.assertEqual(self.c.s3.get_bucket_lifecycle_configuration(Bucket=self.bucket)["Rules"], rules)
        wait_until("the objects have expired", lambda: self.keys() == ["kept"])
        self.assertIn('rule-id="0"', put("tmp/after")["Expiration"])
        wait_until("the later object has expired", lambda: self.keys() == ["kept"])

    def test_a_blob_expires_at_every_node(self):
        brief, lasting = (self.a.ask("POST", f"/blobs?public&visible&expires={time}", "bytes")["id"] for time in ("1s", "7d"))
        wait_until("the blob has expired", lambda: self.c.ask("GET", f"/blobs/{brief}/versions")["versions"][0]["deleted"])
        self.assertEqual(send("GET", f"{self.c.url}/blobs/{lasting}").status, 200)
