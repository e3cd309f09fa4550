"""Tests the shares of S3 clients in a node's pools, and the limit on wrong signatures."""

import unittest
from concurrent.futures import ThreadPoolExecutor

from botocore.exceptions import ClientError
from harness import wait_until
from nodes import KEY, MIB, SECRET, Node, client, send, signed
from pools import begin, metrics

AT = {"Bucket": "bucket", "Key": "key"}


class Pools(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.node = Node("--max-uploads", "8", "--failed-logins", "3", "--trusted-proxy", "127.0.0.1", "--workers", "1")
        cls.node.s3.create_bucket(Bucket="bucket")

    def setUp(self):
        wait_until("the pools are empty", lambda: [metrics(self.node, "pool_used")[pool] for pool in ("uploads", "body_bytes")] == [0, 0])

    def hold(self, pool, amount, connections, node=None):
        for connection in connections:
            self.addCleanup(connection.close)
        wait_until("the pool holds that amount", lambda: metrics(node or self.node, "pool_used")[pool] == amount)

    def test_a_presigned_url_cannot_use_up_the_upload_slots_of_its_key(self):
        url = self.node.s3.generate_presigned_url("put_object", AT)
        self.hold("uploads", 4, [begin("PUT", url, {"Content-Length": 1000}) for _ in range(8)])
        self.assertEqual(send("PUT", url, b"bytes").status, 503)
        self.node.s3.put_object(**AT, Body=b"bytes")

    def test_a_forwarded_part_counts_for_its_client_at_the_node_that_forwards_it(self):
        home = Node("--s3-bucket", "bucket")
        other = Node("--join", home.ask("POST", "/-/invitations")["invitation"], "--max-uploads", "8")
        self.addCleanup(home.kill)
        self.addCleanup(other.kill)
        wait_until("the nodes know each other", lambda: [member["state"] for member in other.ask("GET", "/-/members")["members"]] == ["alive"] * 2)
        part = {**AT, "UploadId": home.s3.create_multipart_upload(**AT)["UploadId"], "PartNumber": 1}
        url = other.s3.generate_presigned_url("upload_part", part)
        self.hold("uploads", 4, [begin("PUT", url, {"Content-Length": 1000}) for _ in range(8)], other)
        other.s3.upload_part(**part, Body=b"bytes")

    def test_one_request_may_upload_more_than_5_gib(self):
        url = self.node.s3.generate_presigned_url("put_object", AT)
        self.hold("uploads", 1, [begin("PUT", url, {"Content-Length": 5 * 1024 * MIB + 1})])

    def test_memory_is_reserved_for_a_large_signed_chunk(self):
        url = f"{self.node.url}/bucket/key"
        headers = {"x-amz-content-sha256": "STREAMING-AWS4-HMAC-SHA256-PAYLOAD", "x-amz-decoded-content-length": str(8 * MIB)}
        start = f"{8 * MIB:x};chunk-signature={'0' * 64}\r\n".encode() + bytes(3 * MIB)
        self.hold("body_bytes", 16 * MIB, [begin("PUT", url, {**signed("PUT", url, headers), "Content-Length": 9 * MIB}, start)])

    def test_memory_for_xml_is_reserved_before_the_body_is_read(self):
        s3 = self.node.s3
        upload = {**AT, "UploadId": s3.create_multipart_upload(**AT)["UploadId"]}
        url = s3.generate_presigned_url("complete_multipart_upload", upload)
        self.hold("body_bytes", 16 * MIB, [begin("POST", url, {"Content-Length": 4 * MIB}) for _ in range(20)])
        tag = s3.upload_part(**upload, PartNumber=1, Body=b"bytes")["ETag"]
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": tag}]})

    def test_unfinished_multipart_uploads_count_for_their_key_after_a_restart(self):
        node = Node()
        self.addCleanup(node.kill)
        node.s3.create_bucket(Bucket="bucket")
        key, url = node.issue("write"), f"{node.url}/bucket/key?uploads="
        greedy, headers = client(node.url, *key), signed("POST", url, (), *key)
        first = greedy.create_multipart_upload(**AT)["UploadId"]
        with ThreadPoolExecutor(32) as threads:
            self.assertEqual(set(threads.map(lambda _: send("POST", url, b"", headers).status, range(7499))), {200})
        node.kill()
        node.start()
        with self.assertRaisesRegex(ClientError, "SlowDown"):
            greedy.create_multipart_upload(**AT)
        node.s3.abort_multipart_upload(**AT, UploadId=node.s3.create_multipart_upload(**AT)["UploadId"])
        greedy.abort_multipart_upload(**AT, UploadId=first)
        greedy.create_multipart_upload(**AT)

    def test_wrong_signatures_block_the_root_key_for_their_address_only(self):
        def status(address, key):
            url = f"{self.node.url}/bucket"
            return send("GET", url, headers={**signed("GET", url, (), *key), "X-Forwarded-For": address}).status

        with ThreadPoolExecutor(10) as threads:
            statuses = threads.map(lambda number: status("192.0.2.1", (KEY, f"guess-{number}")), range(10))
        self.assertEqual(sorted(statuses), [403] * 3 + [429] * 7)
        self.assertEqual(status("192.0.2.1", (KEY, SECRET)), 429)
        self.assertEqual((status("192.0.2.2", (KEY, SECRET)), status("192.0.2.1", self.node.issue("read"))), (200, 200))

    def test_wrong_signatures_count_although_the_response_to_a_head_has_no_error_code(self):
        def status(secret):
            url = f"{self.node.url}/bucket"
            return send("HEAD", url, headers={**signed("HEAD", url, (), KEY, secret), "X-Forwarded-For": "192.0.2.3"}).status

        self.assertEqual(status(SECRET), 200)
        with ThreadPoolExecutor(10) as threads:
            statuses = threads.map(status, [f"guess-{number}" for number in range(10)])
        self.assertEqual(sorted(statuses), [403] * 3 + [429] * 7)
        self.assertEqual(status(SECRET), 429)
