"""CopyObject, which makes a new record for the bytes of its source."""

import os
import subprocess
import zlib
from base64 import b64encode

from harness import stored_size, wait_until
from nodes import FOLDER, MIB, Node, WithBucket, client

LARGE = os.urandom(11 * MIB)


def moved(node):
    """The bytes of blocks that a node has fetched, or that were pushed to it."""
    return node.status()["transfers"]["block_bytes_received"]


class Copies(WithBucket):
    def upload_in_parts(self, node, **more):
        upload = {**self.at, "UploadId": node.s3.create_multipart_upload(**self.at, **more)["UploadId"]}
        sent = [node.s3.upload_part(**upload, PartNumber=1 + n, Body=LARGE[n * 6 * MIB :][: 6 * MIB], **more) for n in (0, 1)]
        parts = [{"PartNumber": 1 + n, "ETag": part["ETag"]} for n, part in enumerate(sent)]
        return node.s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})["ETag"]

    def test_a_copy_keeps_the_tag_and_the_parts_unless_it_gets_a_new_checksum(self):
        tag = self.upload_in_parts(self.a, ChecksumAlgorithm="CRC32")
        copied = self.a.s3.copy_object(Bucket=self.bucket, Key="same", CopySource=self.at)["CopyObjectResult"]
        head = self.b.s3.head_object(Bucket=self.bucket, Key="same", PartNumber=2)
        self.assertEqual((copied["ETag"], head["ETag"], head["PartsCount"], head["ContentLength"]), (tag, tag, 2, 5 * MIB))
        copied = self.a.s3.copy_object(Bucket=self.bucket, Key="new", CopySource=self.at, ChecksumAlgorithm="CRC32")["CopyObjectResult"]
        self.assertEqual(copied["ChecksumCRC32"], b64encode(zlib.crc32(LARGE).to_bytes(4)).decode())
        self.a.s3.delete_object(**self.at)
        self.assertTrue(self.read("same") == self.read("new") == LARGE)

    def upload_to_two_of_three(self, consistency):
        """Starts three nodes, and returns them. The last one has so little space that it keeps nothing."""
        first = Node("--space", "1TiB")
        nodes = [first, *(Node("--join", first.ask("POST", "/-/invitations")["invitation"], "--space", space) for space in ("1TiB", "64MiB"))]
        wait_until("all nodes vote", lambda: len(first.status()["epoch"]["voters"]) == 3)
        first.ask("POST", "/-/placement?copies=2")
        knows_layout = lambda shown: (len(shown["nodes"]), shown["copies"]) == (3, "2")
        wait_until("all nodes know the layout", lambda: all(knows_layout(node.ask("GET", "/-/placement")) for node in nodes))
        self.b = nodes[2]
        first.s3.create_bucket(Bucket=self.bucket)
        first.ask("PATCH", f"/-/buckets/{self.bucket}?consistency={consistency}")
        self.upload_in_parts(first)
        return nodes

    def test_a_rename_at_a_node_without_the_bytes_moves_none_and_survives_the_loss_of_a_holder(self):
        for consistency in "strong", "eventual":
            with self.subTest(consistency):
                first, _, lacking = self.upload_to_two_of_three(consistency)
                copy = {"Bucket": self.bucket, "CopySource": self.at}
                lacking.s3.copy_object(**copy, Key="renamed")
                self.refused("PreconditionFailed", lacking.s3.copy_object, **copy, Key="renamed", IfNoneMatch="*")
                limited = client(lacking.url, *lacking.issue(f"read,write:{self.bucket}", bytes=MIB))
                self.refused("QuotaExceeded", limited.copy_object, **copy, Key="other")
                self.assertEqual(moved(lacking), 0)

                # The other nodes do not know this key, so the node makes the copy itself.
                client(lacking.url, *lacking.admin_key()).copy_object(**copy, Key="own")
                self.assertEqual(moved(lacking) == 0, consistency == "strong")
                for key in "key", "own":
                    lacking.s3.delete_object(Bucket=self.bucket, Key=key)
                first.kill()
                self.assertTrue(self.read("renamed") == LARGE)

    def test_a_copy_of_bytes_that_only_one_live_node_has_makes_a_second_copy(self):
        first, _, lacking = self.upload_to_two_of_three("strong")
        first.kill()
        lacking.s3.copy_object(Bucket=self.bucket, Key="copy", CopySource=self.at)
        self.assertGreaterEqual(moved(lacking), len(LARGE))

    def test_the_aws_cli_copies_its_own_upload_by_parts_without_moving_a_block(self):
        first, second, lacking = nodes = self.upload_to_two_of_three("strong")
        (FOLDER / self.bucket).write_bytes(content := os.urandom(20 * MIB))
        aws = lambda node, *paths: subprocess.run(["aws2", "--endpoint-url", node.url, "s3", "cp", "--quiet", *paths], check=True)
        aws(first, FOLDER / self.bucket, f"s3://{self.bucket}/file")
        stored = sum(stored_size(part * MIB) for part in (6, 5, 8, 8, 4))
        wait_until("both replicas have all", lambda: all(node.status()["block_bytes"] == stored for node in (first, second)))
        counts = lambda: [(moved(node), node.status()["blocks"]) for node in nodes]
        before = counts()
        for number, node in enumerate(nodes):
            aws(node, f"s3://{self.bucket}/file", f"s3://{self.bucket}/by-parts-{number}")
            node.s3.copy_object(Bucket=self.bucket, Key=f"whole-{number}", CopySource=f"{self.bucket}/file")
        self.assertEqual(counts(), before)
        lacking.s3.delete_object(Bucket=self.bucket, Key="file")
        self.assertTrue(self.read("by-parts-2") == self.read("whole-2") == content)
