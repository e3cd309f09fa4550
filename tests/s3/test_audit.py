"""The audit trail has what a client has done, even if that client does not wait for the response."""

import json
import socket
import struct
import time
from urllib.parse import urlsplit

from nodes import KEY, SECRET, Node, WithOwnNodes

import harness


def send_and_reset(node, request, body, after):
    """Sends a request, and resets its connection `after` so many seconds."""
    address = urlsplit(node.url)
    head = [f"{request} HTTP/1.1", f"Host: {address.netloc}", f"Authorization: Bearer {KEY}:{SECRET}"]
    head += ["Content-Type: application/json", f"Content-Length: {len(body)}"]
    with socket.create_connection((address.hostname, address.port)) as connection:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        connection.sendall("\r\n".join([*head, "", body]).encode())
        time.sleep(after)


class Resets(WithOwnNodes):
    def test_no_key_is_issued_and_no_file_is_deleted_without_an_entry(self):
        node = Node()
        node.s3.create_bucket(Bucket="box")
        # Some of these pauses end a request between its change and its response, on a fast machine and on a slow one.
        pauses = [0.0005 * 1.3**step for step in range(24)]
        for number, pause in enumerate(pauses):
            node.s3.put_object(Bucket="box", Key=str(number))
            send_and_reset(node, f"DELETE /box/{number}", "", pause)
            send_and_reset(node, "POST /-/keys", json.dumps({"may": ["admin"]}), pause)

        def is_complete():
            left = {found["Key"] for found in node.s3.list_objects_v2(Bucket="box").get("Contents", [])}
            deleted = {f"box/{number}" for number in range(len(pauses)) if str(number) not in left}
            keys = node.ask("GET", "/-/keys")["keys"]
            entries = node.ask("GET", "/-/audit")["entries"]
            issues = [entry for entry in entries if entry["action"] == "POST /-/keys"]
            return deleted and deleted <= {entry["object"] for entry in entries} and 0 < len(keys) <= len(issues)

        harness.wait_until("the trail has every change", is_complete)
