"""Every way in which the bytes of an object leave a node or are copied, while that node's copy has a flipped bit."""

import http.client
import io
import itertools
import os
import subprocess
import unittest
import uuid
import zipfile

from botocore.exceptions import BotoCoreError, ClientError
from harness import Failure, block_size, stored_size, wait_until
from nodes import FOLDER, KEY, MIB, SECRET, Node, network, send

# The place of the flipped bit. An answer has begun by the time that the node reads it.
ROTTEN = 3 * MIB
# Each object has a size of its own, by which its file is found.
SIZES = itertools.count(6 * MIB)


def native(node, path, **headers):
    answer = send("GET", node.url + path, headers={"Authorization": f"Bearer {KEY}:{SECRET}", **headers})
    if answer.status not in (200, 206):
        raise Failure(f"GET {path} got {answer.status}")
    return answer.data


def s3_get(node, at, **more):
    return node.s3.get_object(**at, **more)["Body"].read()


def s3_ranges(node, at):
    return s3_get(node, at, Range=f"bytes=0-{ROTTEN - 1}") + s3_get(node, at, Range=f"bytes={ROTTEN}-")


def native_get(node, at):
    return native(node, "/{Bucket}/{Key}".format(**at))


def native_ranges(node, at):
    path = "/{Bucket}/{Key}".format(**at)
    return native(node, path, Range=f"bytes=0-{ROTTEN}") + native(node, path, Range=f"bytes={ROTTEN + 1}-")


def archive(node, at):
    return zipfile.ZipFile(io.BytesIO(native(node, "/{Bucket}/?zip".format(**at)))).read(at["Key"])


def copy(node, at, **more):
    node.s3.copy_object(Bucket=at["Bucket"], Key="copy", CopySource=at, **more)
    return s3_get(node, {**at, "Key": "copy"})


def copy_with_new_checksum(node, at):
    return copy(node, at, ChecksumAlgorithm="SHA256")


def copy_in_parts(node, at):
    target = {**at, "Key": "copy"}
    upload = {**target, "UploadId": node.s3.create_multipart_upload(**target)["UploadId"]}
    tag = node.s3.upload_part_copy(**upload, PartNumber=1, CopySource=at)["CopyPartResult"]["ETag"]
    node.s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": tag}]})
    return s3_get(node, target)


def backup(node, at):
    folder, file = FOLDER / uuid.uuid4().hex, FOLDER / uuid.uuid4().hex
    node.output("backup", folder, **node.environment)
    subprocess.run([node.binary, "backup", "get", folder, "{Bucket}/{Key}".format(**at), "-o", file], check=True, capture_output=True)
    return file.read_bytes()


def block_files(node, size):
    return [file for file in node.data.glob("blocks/*/*") if block_size(file.stat().st_size) == stored_size(size)]


# Transfers to peers and to the remote tier are tested in the store.
WAYS = s3_get, s3_ranges, native_get, native_ranges, archive, copy, copy_with_new_checksum, copy_in_parts, backup


class Damage(unittest.TestCase):
    def rotten_object(self, nodes, was_read):
        """Uploads an object to all nodes, and flips a bit at the first one. Returns its place and its right bytes."""
        at, body = {"Bucket": uuid.uuid4().hex, "Key": "key"}, os.urandom(next(SIZES))
        nodes[0].s3.create_bucket(Bucket=at["Bucket"])
        nodes[0].s3.put_object(**at, Body=body)
        wait_until("all nodes have the file", lambda: all(block_files(node, len(body)) for node in nodes), pause=0.05)
        if was_read:
            self.assertTrue(s3_get(nodes[0], at) == body)
        with open(block_files(nodes[0], len(body))[0], "r+b") as file:
            os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, ROTTEN)[0] ^ 1]), ROTTEN)
        return at, body

    def test_every_way_gives_the_right_bytes_and_the_copy_is_repaired(self):
        nodes = network("--scrub-interval", "0")
        for count, (way, was_read) in enumerate(zip(WAYS, itertools.cycle([True, False])), 1):
            with self.subTest(way.__name__):
                at, body = self.rotten_object(nodes, was_read)
                self.assertTrue(way(nodes[0], at) == body)
                wait_until("the copy is replaced", lambda: nodes[0].status()["damage"]["replaced"] == count, pause=0.05)

    def test_at_a_single_node_every_way_fails_and_none_looks_complete(self):
        node = Node()
        for way, was_read in zip(WAYS, itertools.cycle([False, True])):
            with self.subTest(way.__name__):
                at, _ = self.rotten_object([node], was_read)
                with self.assertRaises((BotoCoreError, ClientError, http.client.HTTPException, ConnectionError, Failure)):
                    way(node, at)
