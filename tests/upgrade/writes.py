"""The kinds of write that must survive an upgrade. Each function writes at a node, and returns what to expect there."""

import http.client
import os
import random
import time
import uuid

from botocore.exceptions import BotoCoreError, ClientError
from nodes import KEY, SECRET, send


class Refused(Exception):
    """The native API has answered with an error."""


# A request that ends with one of these is not acknowledged.
FAILURES = Refused, BotoCoreError, ClientError, OSError, http.client.HTTPException


def authorization(node):
    """The headers of a request to the native API. An open node needs none."""
    return {"Authorization": f"Bearer {KEY}:{SECRET}"} if node.admin_key() else {}


def command(node, *arguments):
    """Runs the node's own command line against it."""
    variables = {"GOSSIP_CDN_KEY": f"{KEY}:{SECRET}"} if node.admin_key() else {}
    return node.command(*arguments, **variables)


def content():
    """Small blocks travel between nodes in batches, and large ones as streams."""
    return os.urandom(200_000 if random.random() < 0.1 else 500)


def put(node, path, headers=()):
    body = content()
    answer = send("PUT", node.url + path, body, authorization(node) | dict(headers))
    if answer.status not in [200, 201]:
        raise Refused(answer.status, answer.data)
    return path, body


def put_object(node, bucket, **conditions):
    key, body = uuid.uuid4().hex, content()
    node.s3.put_object(Bucket=bucket, Key=key, Body=body, **conditions)
    return f"/{bucket}/{key}", body


def native_plain(node):
    return put(node, f"/blobs/{uuid.uuid4()}")


def native_strong(node):
    return put(node, f"/strong/{uuid.uuid4().hex}")


def native_conditional(node):
    return put(node, f"/blobs/{uuid.uuid4()}", {"If-None-Match": "*"})


def s3_plain(node):
    return put_object(node, "eventual")


def s3_strong(node):
    return put_object(node, "strong")


def s3_conditional(node):
    at, body = {"Bucket": "strong", "Key": uuid.uuid4().hex}, content()
    tag = node.s3.put_object(**at, Body=b"replaced", IfNoneMatch="*")["ETag"]
    node.s3.put_object(**at, Body=body, IfMatch=tag)
    return f"/strong/{at['Key']}", body


def s3_delete(node):
    path, _ = put_object(node, "strong")
    node.s3.delete_object(Bucket="strong", Key=path.split("/")[2])
    return path, None


KINDS = [native_plain, native_strong, native_conditional, s3_plain, s3_strong, s3_conditional, s3_delete]


def create_buckets(node):
    for bucket in ["strong", "eventual"]:
        node.s3.create_bucket(Bucket=bucket)
    changed = command(node, "bucket", "consistency", "eventual", "eventual")
    assert changed.returncode == 0, changed.stderr


def lost(node, expected):
    """The paths at which the node does not show what was written. Only strong buckets must show it at once."""
    missing = []
    for path, body in expected:
        deadline = time.monotonic() + (0 if missing else 60)
        while True:
            answer = send("GET", node.url + path, None, authorization(node))
            if answer.status in [404, 410] if body is None else (answer.status, answer.data) == (200, body):
                break
            if path.startswith("/strong/") and answer.status < 500 or time.monotonic() > deadline:
                print(f"LOST: {node.url}{path} has status {answer.status}")
                missing.append(path)
                break
            time.sleep(0.1)
    return missing
