"""Puts S3 servers under load, with presigned requests that wrk sends."""

import functools
import hashlib
import hmac
import http.client
import os
import re
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import quote

from nodes import KEY, SECRET

BUCKET, CONNECTIONS = "figures", 32
SCRIPTS = Path(__file__).parents[2] / "benches/src"
NOW = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
SCOPE = f"{NOW[:8]}/us-east-1/s3/aws4_request"


@functools.cache
def signer(key_id, secret, token=None):
    """The query that names an access key, and the key that signs for it."""
    query = f"X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential={quote(f'{key_id}/{SCOPE}', safe='')}&X-Amz-Date={NOW}&X-Amz-Expires=86400"
    query += f"&X-Amz-Security-Token={token}" if token else ""
    signing_key = b"AWS4" + secret.encode()
    for step in SCOPE.split("/"):
        signing_key = hmac.digest(signing_key, step.encode(), "sha256")
    return query + "&X-Amz-SignedHeaders=host", signing_key


def presigned(server, method, key, more="", credentials=(KEY, SECRET)):
    """A signed path. boto3 would take minutes for a million."""
    query, signing_key = signer(*credentials)
    request = f"{method}\n/{BUCKET}/{key}\n{query}{more}\nhost:{server}\n\nhost\nUNSIGNED-PAYLOAD"
    said = f"AWS4-HMAC-SHA256\n{NOW}\n{SCOPE}\n{hashlib.sha256(request.encode()).hexdigest()}"
    return f"/{BUCKET}/{key}?{query}{more}&X-Amz-Signature={hmac.digest(signing_key, said.encode(), 'sha256').hex()}"


def fill(server, prefix, count, size):
    def some(first):
        connection = http.client.HTTPConnection(server)
        for number in range(first, count, CONNECTIONS):
            connection.request("PUT", presigned(server, "PUT", f"{prefix}/{number:07}"), os.urandom(size))
            answer = connection.getresponse()
            assert (answer.read(), answer.status) == (b"", 200)

    with ThreadPoolExecutor(CONNECTIONS) as pool:
        list(pool.map(some, range(CONNECTIONS)))


def each(node, method, keys, body=lambda key: None):
    """Sends a request for each key, and returns the bodies of the answers by key."""

    def some(first):
        connection, bodies = http.client.HTTPConnection(node.authority), {}
        for key in keys[first::CONNECTIONS]:
            connection.request(method, presigned(node.authority, method, key), body(key))
            answer = connection.getresponse()
            bodies[key] = answer.read()
            assert answer.status < 300, bodies[key]
        return bodies

    with ThreadPoolExecutor(CONNECTIONS) as pool:
        return {key: body for bodies in pool.map(some, range(CONNECTIONS)) for key, body in bodies.items()}


def start_wrk(server, threads, connections, seconds, script, *arguments):
    os.sync()
    load = ["wrk", f"-t{threads}", f"-c{connections}", f"-d{seconds}", "--timeout", "30s", "-s", SCRIPTS / script]
    return subprocess.Popen([*load, f"http://{server}", "--", *arguments], stdout=subprocess.PIPE, text=True)


def rate(runs):
    """Waits for runs of wrk, and returns their requests a second together. No request may fail."""
    reports = [run.communicate()[0] for run in runs]
    assert all("Requests/sec" in said and "Non-2xx" not in said and "Socket errors" not in said for said in reports), reports
    return sum(float(re.search(r"Requests/sec: *(\S+)", said)[1]) for said in reports)
