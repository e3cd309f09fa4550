"""Restarts three nodes in turn behind HAProxy, as docs/proxies.md configures it, and counts the requests that fail.

The clients never retry. They write, read, list and delete objects, and upload in parts slowly enough that every
restart meets unfinished uploads. The script fails if a request fails or gets a wrong answer. It needs root and
HAProxy, and takes a few minutes.
"""

from faults import PROXY, PROXY_LOG, cluster, is_ready

import argparse
import itertools
import os
import signal
import sys
import threading
import time
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from harness import wait_until
from nodes import MIB, Node, client

BUCKET = "rolling"


class Client:
    """An S3 client that notes each of its requests."""

    def __init__(self):
        self.s3, self.sent, self.failures, self.slowest = client(f"http://{PROXY}"), Counter(), 0, 0

    def call(self, operation, check=lambda _: True, **arguments):
        begun = time.monotonic()
        self.sent[operation] += 1
        try:
            answer = getattr(self.s3, operation)(Bucket=BUCKET, **arguments)
            assert check(answer), "the answer is wrong"
            return answer
        except Exception as error:
            self.failures += 1
            print(f"{time.strftime('%T')} {operation} failed: {error}", flush=True)
            raise
        finally:
            self.slowest = max(self.slowest, time.monotonic() - begun)

    def read(self, key, body):
        self.call("get_object", lambda answer: answer["Body"].read() == body, Key=key)

    def use_object(self, key):
        body = os.urandom(1000)
        tag = self.call("put_object", Key=key, Body=b"first", IfNoneMatch="*")["ETag"]
        self.call("put_object", Key=key, Body=body, IfMatch=tag)
        for _ in range(6):
            self.read(key, body)
        self.call("list_objects_v2", lambda answer: answer["KeyCount"] == 1, Prefix=key)
        self.call("delete_object", Key=key)

    def upload_in_parts(self, key, sizes):
        upload = {"Key": key, "UploadId": self.call("create_multipart_upload", Key=key)["UploadId"]}
        bodies, parts = [os.urandom(size) for size in sizes], []
        for number, body in enumerate(bodies, 1):
            time.sleep(1)
            parts.append({"PartNumber": number, "ETag": self.call("upload_part", **upload, PartNumber=number, Body=body)["ETag"]})
        time.sleep(1)
        self.call("complete_multipart_upload", **upload, MultipartUpload={"Parts": parts})
        self.read(key, b"".join(bodies))
        self.call("delete_object", Key=key)

    def run(self, story, is_over):
        while not is_over.wait(0.02):
            known = self.failures
            try:
                story(self, uuid.uuid4().hex)
            except Exception:
                if self.failures == known:
                    raise


def restart(node, seconds_down):
    begun = time.monotonic()
    node.stop(signal.SIGTERM)
    stopped = time.monotonic()
    time.sleep(seconds_down)
    node.start()
    started = time.monotonic()
    wait_until("the node is ready", lambda: is_ready(node.authority))
    times = stopped - begun, started - stopped, time.monotonic() - started
    print(time.strftime("%T"), node.authority, "stopped in %.1f s, was down for %.1f s, and caught up in %.1f s" % times, flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--requests", type=int, default=5000, help="restart the nodes until so many requests were sent")
    parser.add_argument("--down", type=float, default=5, help="seconds for which each node is down")
    parser.add_argument("--binary", default=Node.binary)
    options = parser.parse_args()
    Node.binary = options.binary
    nodes, is_over = cluster(), threading.Event()
    client(f"http://{PROXY}").create_bucket(Bucket=BUCKET)
    logged = PROXY_LOG.stat().st_size
    uploads = [partial(Client.upload_in_parts, sizes=sizes) for sizes in [[5 * MIB, 1000], [1000], [1000]]]
    stories = [Client.use_object] * 6 + uploads
    clients = [Client() for _ in stories]
    with ThreadPoolExecutor(len(clients)) as pool:
        running = [pool.submit(each.run, story, is_over) for each, story in zip(clients, stories)]
        try:
            for restarts, node in enumerate(itertools.cycle(nodes)):
                time.sleep(5)
                so_far = sum(each.sent.total() for each in clients)
                print(f"{time.strftime('%T')} {so_far} requests so far", flush=True)
                if restarts >= len(nodes) and so_far >= options.requests:
                    break
                restart(node, options.down)
        finally:
            is_over.set()
    for each in running:
        each.result()
    sent, failures = sum((each.sent for each in clients), Counter()), sum(each.failures for each in clients)
    answers = Counter(line.split()[0] for line in PROXY_LOG.read_text()[logged:].splitlines() if line[:1].isdigit())
    print(f"requests: {dict(sent)}", f"the proxy's answers: {dict(answers)}", sep="\n")
    slowest = max(each.slowest for each in clients)
    print(f"{failures} of {sent.total()} requests failed in {restarts} restarts; the slowest took {slowest:.1f} s")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
