"""Uploads in parts, also when something fails."""

import base64
import hashlib
import os
import random
import signal
import socket
import time
from concurrent.futures import ThreadPoolExecutor

from harness import wait_until
from nodes import FOLDER, KEY, MIB, SECRET, Node, WithBucket, ahead_by, client, network, signed

LARGE = os.urandom(5 * MIB)


class Multipart(WithBucket):
    def begin(self, **more):
        self.upload = {**self.at, "UploadId": self.a.s3.create_multipart_upload(**self.at, **more)["UploadId"]}

    def stored(self):
        return self.a.status()["block_bytes"]

    def alone(self):
        self.a = self.b = Node()
        self.a.s3.create_bucket(Bucket=self.bucket)

    def part(self, node, number, body, **more):
        return {"PartNumber": number, "ETag": node.s3.upload_part(**self.upload, PartNumber=number, Body=body, **more)["ETag"]}

    def complete(self, parts):
        return self.b.s3.complete_multipart_upload(**self.upload, MultipartUpload={"Parts": parts})["ETag"]

    def uploads(self):
        return [upload["UploadId"] for upload in self.b.s3.list_multipart_uploads(Bucket=self.bucket).get("Uploads", [])]

    def test_parts_come_in_any_order_with_gaps_at_any_node(self):
        self.begin(ChecksumAlgorithm="CRC32", Metadata={"a": "b"})
        self.part(self.a, 5, b"left out")
        parts = [self.part(self.b, 9, b"end"), self.part(self.c, 2, LARGE)][::-1]
        self.assertEqual([part["PartNumber"] for part in self.c.s3.list_parts(**self.upload)["Parts"]], [2, 5, 9])
        self.assertEqual((self.uploads(), self.keys()), ([self.upload["UploadId"]], []))
        with ThreadPoolExecutor() as pool:
            (tag,) = set(pool.map(self.complete, [parts] * 3))
        head = self.c.s3.head_object(**self.at, PartNumber=1)
        self.assertEqual((head["ETag"], head["PartsCount"], head["Metadata"], tag[-3:]), (tag, 2, {"a": "b"}, '-2"'))
        self.assertTrue(self.read() == LARGE + b"end")
        self.assertEqual((self.read(PartNumber=2), self.uploads()), (b"end", []))

    def test_an_empty_part_is_accepted_at_another_node(self):
        self.begin()
        self.complete([self.part(self.c, 1, b"")])
        self.assertEqual(self.read(), b"")

    def test_wrong_parts_make_no_object(self):
        self.alone()
        self.begin()
        one, two = self.part(self.a, 1, b"one"), self.part(self.a, 2, b"two")
        self.refused("EntityTooSmall", self.complete, parts=[one, two])
        self.refused("InvalidPartOrder", self.complete, parts=[two, one])
        self.refused("InvalidPart", self.complete, parts=[{**one, "ETag": two["ETag"]}])
        self.refused("NoSuchUpload", self.a.s3.list_parts, **{**self.upload, "Key": "other"})
        self.a.s3.abort_multipart_upload(**self.upload)
        self.refused("NoSuchUpload", self.complete, parts=[two])
        self.assertEqual((self.keys(), self.uploads()), ([], []))
        wait_until("the parts are freed", lambda: not self.stored())

    def test_an_upload_outlives_the_node_where_it_began(self):
        self.a, self.b, self.c = network.__wrapped__()
        wait_until("all nodes vote", lambda: len(self.a.status()["epoch"]["voters"]) == 3)
        self.a.s3.create_bucket(Bucket=self.bucket)
        self.begin()
        first = self.part(self.a, 1, LARGE)
        self.a.destroy()
        self.b.s3 = self.c.s3 = client(self.b.url, retries={"total_max_attempts": 10})
        self.assertEqual(self.uploads(), [self.upload["UploadId"]])
        self.complete([first, self.part(self.c, 2, b"end")])
        self.assertTrue(self.read() == LARGE + b"end")

    def test_an_upload_into_an_eventual_bucket_is_served_by_every_node(self):
        self.a.ask("PATCH", f"/-/buckets/{self.bucket}?consistency=eventual")
        self.begin()
        parts = [self.part(self.b, 1, LARGE), self.part(self.c, 2, b"end")]
        self.assertEqual((len(self.c.s3.list_parts(**self.upload)["Parts"]), self.uploads()), (2, [self.upload["UploadId"]]))
        self.complete(parts)
        self.assertTrue(self.read() == LARGE + b"end")

    def test_concurrent_changes_of_tags_all_succeed_in_an_eventual_bucket(self):
        self.a.ask("PATCH", f"/-/buckets/{self.bucket}?consistency=eventual")
        self.begin()
        self.complete([self.part(self.a, 1, LARGE), self.part(self.a, 2, b"end")])
        tag = lambda value: self.a.s3.put_object_tagging(**self.at, Tagging={"TagSet": [{"Key": "k", "Value": value}]})
        with ThreadPoolExecutor() as pool:
            list(pool.map(tag, "abcd"))
        self.assertTrue(self.read() == LARGE + b"end")

    def test_the_command_line_skips_a_file_that_was_uploaded_in_parts(self):
        self.begin()
        tag = self.complete([self.part(self.a, 1, LARGE), self.part(self.a, 2, b"end")])
        (folder := FOLDER / self.bucket).mkdir()
        for end, is_skipped in (b"end", True), (b"new", False):
            (folder / "key").write_bytes(LARGE + end)
            self.a.output("put", folder, "--to", self.bucket, GOSSIP_CDN_KEY=f"{KEY}:{SECRET}")
            self.assertEqual(self.a.s3.head_object(**self.at)["ETag"] == tag, is_skipped)

    def test_the_last_block_of_a_file_needs_only_its_own_room(self):
        node = Node("--space", "30MiB")
        node.s3.create_bucket(Bucket=self.bucket)
        node.s3.put_object(**self.at, Body=os.urandom(16 * MIB + 5))

    def test_uploads_and_parts_are_no_blobs(self):
        self.alone()
        before = self.a.ask("GET", "/blobs")["blobs"], self.a.status()["blobs"]
        self.begin()
        self.part(self.a, 1, b"one")
        self.assertEqual((self.a.ask("GET", "/blobs")["blobs"], self.a.status()["blobs"]), before)

    def test_a_download_outlasts_the_overwrite_of_its_file(self):
        old = os.urandom(70 * MIB)
        self.a.s3.put_object(**self.at, Body=old)
        body = self.b.s3.get_object(**self.at)["Body"]
        beginning = body.read(10)
        self.a.s3.put_object(**self.at, Body=b"new")
        self.assertEqual(self.read(), b"new")
        self.assertTrue(beginning + body.read() == old)

    def test_listed_checksums_and_the_checksum_type_are_checked(self):
        for algorithm, kind in [("SHA256", "FULL_OBJECT"), ("SHA1", "FULL_OBJECT"), ("CRC64NVME", "COMPOSITE")]:
            self.refused("InvalidRequest", self.begin, ChecksumAlgorithm=algorithm, ChecksumType=kind)
        self.begin(ChecksumAlgorithm="CRC32", ChecksumType="FULL_OBJECT")
        part = self.part(self.a, 1, b"hello")
        for wrong in [{"ChecksumCRC32": "AAAAAA=="}, {"ChecksumCRC32C": "NhCmhg=="}]:
            self.refused("InvalidPart", self.complete, parts=[{**part, **wrong}])
        self.complete([{**part, "ChecksumCRC32": "NhCmhg=="}])
        self.assertEqual(self.read(), b"hello")

    def test_the_checksums_of_many_parts_are_kept_and_copied(self):
        self.alone()
        self.begin(ChecksumAlgorithm="SHA256")
        sums, parts = [], []
        for number in range(1, 25):
            body = bytes([number]) + LARGE[1:]
            sums.append(base64.b64encode(hashlib.sha256(body).digest()).decode())
            parts.append({**self.part(self.a, number, body, ChecksumSHA256=sums[-1]), "ChecksumSHA256": sums[-1]})
        self.complete(parts)
        self.a.s3.copy_object(Bucket=self.bucket, Key="copy", CopySource=self.at)
        for at in [self.at, {**self.at, "Key": "copy"}]:
            listed = self.a.s3.get_object_attributes(**at, ObjectAttributes=["ObjectParts"])["ObjectParts"]["Parts"]
            self.assertEqual([part["ChecksumSHA256"] for part in listed], sums)
            self.assertEqual(self.a.s3.head_object(**at, PartNumber=24, ChecksumMode="ENABLED")["ChecksumSHA256"], sums[-1])

    def test_a_part_that_fails_or_whose_client_vanishes_leaves_the_earlier_one(self):
        self.alone()
        self.begin()
        first = self.part(self.a, 1, b"first")
        self.refused("BadDigest", self.part, node=self.a, number=1, body=b"second", ChecksumCRC32="AAAAAA==")
        path = f"/{self.bucket}/key?partNumber=1&uploadId={self.upload['UploadId']}"
        headers = signed("PUT", self.a.url + path, {"Host": self.a.authority, "Content-Length": str(9 * MIB)})
        with socket.create_connection(self.a.authority.split(":")) as connection:
            lines = [f"PUT {path} HTTP/1.1", *map(": ".join, headers.items()), "", ""]
            connection.sendall("\r\n".join(lines).encode() + LARGE)
            wait_until("the part has a temporary file", lambda: os.listdir(self.a.data / "tmp"))
        wait_until("the temporary file is removed", lambda: not os.listdir(self.a.data / "tmp"))
        self.complete([first])
        self.assertEqual(self.read(), b"first")

    def test_a_node_that_is_killed_while_it_completes_has_the_object_or_its_parts(self):
        self.alone()
        self.begin()
        parts = [self.part(self.a, number, LARGE) for number in range(1, 13)]
        with ThreadPoolExecutor() as pool:
            completing = pool.submit(self.complete, parts)
            time.sleep(random.uniform(0, 0.03))
            self.a.kill()
        self.a.start()
        if not self.keys():
            self.assertIsNotNone(completing.exception(), "the client was told of success")
        self.complete(parts)
        self.assertTrue(self.read() == LARGE * 12)

    def test_a_node_that_is_drained_refuses_an_upload_before_its_parts(self):
        self.alone()
        self.begin()
        self.a.output("data", "settings", "copies=1", "--yes")
        self.a.ask("POST", "/-/placement?drain=true")
        self.refused("InsufficientStorage", self.begin)
        self.refused("InsufficientStorage", self.part, node=self.a, number=1, body=LARGE[: 2 * MIB])

    def test_an_upload_without_a_part_for_a_week_is_removed(self):
        self.alone()
        self.begin()
        self.part(self.a, 1, b"one")
        # libfaketime leaves files behind if its process is killed.
        self.addCleanup(self.a.stop, signal.SIGTERM)
        for days in 6, 8:
            self.assertTrue(self.stored())
            self.a.stop(signal.SIGTERM)
            self.a.environment |= ahead_by(days)
            self.a.start()
            # A single node cannot tell days of downtime from a wrong clock.
            wait_until("the node doubts the time", lambda: self.a.status()["time"]["source"] == "unconfirmed")
            now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + days * 86_400))
            self.a.ask("POST", f"/-/confirm-time?now={now}")
            self.a.stop(signal.SIGTERM)
            self.a.start()
            # The first sweep follows the start.
            wait_until("the node has run for a while", lambda: self.a.status()["uptime"] >= 2)
        wait_until("the upload is removed", lambda: not self.a.ask("GET", "/-/placement")["unfinished_bytes"] and not self.stored())
