"""Uploads in parts, also when something fails."""

import base64
import hashlib
import os
import signal
import socket
from concurrent.futures import ThreadPoolExecutor

from harness import wait_until
from nodes import MIB, Node, WithBucket, ahead_by, signed

LARGE = os.urandom(5 * MIB)


class Multipart(WithBucket):
    def begin(self, **more):
        self.upload = {**self.at, "UploadId": self.a.s3.create_multipart_upload(**self.at, **more)["UploadId"]}
        self.folder = self.a.data / "uploads" / self.upload["UploadId"].split(".")[0]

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
        self.assertEqual((self.read(PartNumber=2), self.uploads(), self.folder.exists()), (b"end", [], False))

    def test_an_empty_part_is_accepted_at_another_node(self):
        self.begin()
        self.complete([self.part(self.c, 1, b"")])
        self.assertEqual(self.read(), b"")

    def test_wrong_or_damaged_parts_make_no_object(self):
        self.begin()
        one, two = self.part(self.a, 1, b"one"), self.part(self.a, 2, b"two")
        self.refused("EntityTooSmall", self.complete, parts=[one, two])
        self.refused("InvalidPartOrder", self.complete, parts=[two, one])
        self.refused("InvalidPart", self.complete, parts=[{**one, "ETag": two["ETag"]}])
        self.refused("NoSuchUpload", self.a.s3.list_parts, **{**self.upload, "Key": "other"})
        with open(self.folder / "1", "r+b") as part:
            part.write(b"x")
        self.refused("InvalidPart", self.complete, parts=[one])
        self.c.s3.abort_multipart_upload(**self.upload)
        self.refused("NoSuchUpload", self.complete, parts=[two])
        self.assertEqual((self.keys(), self.folder.exists()), ([], False))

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
            wait_until("the completion has begun", lambda: os.listdir(self.a.data / "tmp") or completing.done())
            self.a.kill()
        self.a.start()
        if not self.keys():
            self.assertIsNotNone(completing.exception(), "the client was told of success")
        self.complete(parts)
        self.assertTrue(self.read() == LARGE * 12)

    def test_a_node_that_is_drained_refuses_an_upload_before_its_parts(self):
        self.alone()
        self.begin()
        self.a.ask("POST", "/-/placement?copies=1")
        self.a.ask("POST", "/-/placement?drain=true")
        self.refused("InsufficientStorage", self.begin)
        self.refused("InsufficientStorage", self.part, node=self.a, number=1, body=LARGE[: 2 * MIB])

    def test_an_upload_without_a_part_for_a_week_is_removed(self):
        self.alone()
        self.begin()
        # libfaketime leaves files behind if its process is killed.
        self.addCleanup(self.a.stop, signal.SIGTERM)
        for days in 6, 8:
            self.assertTrue(self.folder.exists())
            self.a.stop(signal.SIGTERM)
            self.a.environment |= ahead_by(days)
            self.a.start()
            # The first sweep follows the start.
            wait_until("the node has run for a while", lambda: self.a.status()["uptime"] >= 2)
        wait_until("the upload is removed", lambda: not self.folder.exists())
