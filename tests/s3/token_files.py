"""Released clients work with only a token file, and go on when their key expires (proposals 0087 and 0088).

It installs rclone with micromamba, because Debian's is too old. `BINARY` names the build: `tests/s3/run token_files.py -v`.
"""

import json
import os
import re
import ssl
import subprocess
import sys
import threading
import unittest
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, urlencode, urlsplit

from harness import Connection, expect, free_address, wait_until
from nodes import FOLDER, Node, WithOwnNodes, send
from provider import AUDIENCE, Provider
from test_policies import ROOT, bearer, document, statement, verdict
from test_temporary_keys import ANY_ROLE, ROLE, apply, key_in, native, record_count, service

Node.binary = os.environ.get("BINARY", Node.binary)
RCLONE = Path(os.environ["TARGET"]) / "rclone-1.73.3"
AUTHORITY, CERTIFICATE, TLS_KEY = (FOLDER / f"{name}.pem" for name in ("authority", "certificate", "key"))
# For how many seconds a key lasts in the test of expiry.
LIFETIME = 30

SETUP = """
[policies]
own = '{policy}'

[providers.cluster]
issuer = "{issuer}"
audience = "{audience}"

[roles.pod]
provider = "cluster"
claims = {{ groups = "pods" }}
policies = ["own"]
"""

# Each program makes one client. For each line of its input, it uploads an object of that name, and prints the line.
PYTHON = """
import io, os, sys
endpoint = os.environ["AWS_ENDPOINT_URL_S3"]
{}
for line in sys.stdin:
    put(line.strip())
    print(line, end="", flush=True)
"""
BOTO3 = """
import boto3
s3 = boto3.client("s3")
put = lambda key: s3.put_object(Bucket="pods", Key=key, Body=b"data")
"""
OBSTORE = """
from obstore.store import S3Store
store = S3Store("pods")
put = lambda key: store.put(key, b"data")
"""
PYARROW = """
from pyarrow.fs import S3FileSystem
files = S3FileSystem(endpoint_override=endpoint)
def put(key):
    with files.open_output_stream(f"pods/{key}") as file:
        file.write(b"data")
"""
MINIO = """
from minio import Minio
from minio.credentials import IamAwsProvider
s3 = Minio(endpoint.removeprefix("https://"), credentials=IamAwsProvider())
put = lambda key: s3.put_object("pods", key, io.BytesIO(b"data"), 4)
"""
JAVASCRIPT = """
const { S3 } = require("@aws-sdk/client-s3");
const s3 = new S3({ forcePathStyle: true });
require("node:readline").createInterface(process.stdin).on("line", async (Key) => {
  await s3.putObject({ Bucket: "pods", Key, Body: "data" });
  console.log(Key);
});
"""


def setUpModule():
    if not (RCLONE / "bin/rclone").exists():
        subprocess.run(["micromamba", "create", "--yes", "--quiet", "--prefix", RCLONE, "--channel", "conda-forge", "rclone=1.73.3"], check=True)
    new = "openssl req -x509 -newkey rsa:2048 -nodes".split()
    signed = "-CA", AUTHORITY, "-CAkey", FOLDER / "authority.key", "-addext", "basicConstraints=CA:FALSE"
    for command in (
        [*new, "-subj", "/CN=authority", "-keyout", FOLDER / "authority.key", "-out", AUTHORITY],
        [*new, *signed, "-subj", "/CN=node", "-addext", "subjectAltName=IP:127.0.0.1", "-keyout", TLS_KEY, "-out", CERTIFICATE],
    ):
        subprocess.run(command, check=True, capture_output=True)


class Library:
    """A running program with one client."""

    def __init__(self, command, environment):
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment)

    def put(self, key):
        print(key, file=self.process.stdin, flush=True)
        expect(self.process.stdout.readline().strip() == key, f"the client did not upload {key}")

    def stop(self):
        self.process.kill()
        self.process.communicate()


class Rclone(Library):
    """A running rclone, which is told by HTTP what to copy. It keeps its client of S3 between two copies."""

    def __init__(self, environment):
        self.address = free_address()
        flags = "--s3-provider Other --s3-env-auth --s3-no-check-bucket --log-level ERROR".split()
        super().__init__([RCLONE / "bin/rclone", "rcd", "--rc-no-auth", "--rc-addr", self.address, *flags], environment)

    def is_listening(self):
        with closing(Connection(self.address, 5)) as connection:
            return connection.send("POST", "/rc/noop").status == 200

    def put(self, key):
        wait_until("rclone listens", self.is_listening, pause=0.2)
        copy = {"srcFs": FOLDER, "srcRemote": "data", "dstFs": ":s3:pods", "dstRemote": key}
        answer = send("POST", f"http://{self.address}/operations/copyfile?{urlencode(copy)}")
        expect(answer.status == 200, f"rclone did not upload {key}: {answer.data}")


def python(program):
    return lambda environment: Library([sys.executable, "-c", PYTHON.format(program)], environment)


CLIENTS = {
    "boto3": python(BOTO3),
    "javascript": lambda environment: Library(["node", "--no-warnings", "-e", JAVASCRIPT], environment),
    "rclone": Rclone,
    "obstore": python(OBSTORE),
    "pyarrow": python(PYARROW),
    "minio": python(MINIO),
}
# pyarrow and minio-py cannot be given the URL of another STS.
CASES = [(name, "sts") for name in ("boto3", "javascript", "rclone", "obstore")] + [(name, "container") for name in CLIENTS]


def scheme_for(name, way):
    """At the container endpoint, boto3 cannot be told to trust the authority of this test."""
    return "http" if (name, way) == ("boto3", "container") else "https"


class Relay:
    """Passes requests for keys on to a node, and notes the keys.

    Clients ask STS for an hour, and most have no setting for that. So this puts `LIFETIME` into their unsigned request.
    """

    def __init__(self, node, scheme):
        keys = []

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self):
                answer = send("GET", f"{node.url}{self.path}&seconds={LIFETIME}", None, {"Authorization": self.headers["Authorization"]})
                self.pass_on(answer, lambda: tuple(json.loads(answer.data)[field] for field in ("AccessKeyId", "SecretAccessKey", "Token")))

            def do_POST(self):
                form = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
                parameters = dict(parse_qsl(form or urlsplit(self.path).query), DurationSeconds=LIFETIME)
                answer = send("POST", f"{node.url}/?{urlencode(parameters)}")
                self.pass_on(answer, lambda: tuple(re.findall("<(?:AccessKeyId|SecretAccessKey|SessionToken)>(.*?)<", answer.data.decode())))

            def pass_on(self, answer, key):
                if answer.status == 200:
                    keys.append(key())
                self.send_response(answer.status)
                for name in "Content-Type", "Content-Length":
                    self.send_header(name, answer.headers[name])
                self.end_headers()
                self.wfile.write(answer.data)

            def log_message(self, *_):
                pass

        server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        if scheme == "https":
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            tls.load_cert_chain(CERTIFICATE, TLS_KEY)
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.keys, self.url = keys, f"{scheme}://127.0.0.1:{server.server_port}"


class TokenFiles(WithOwnNodes):
    """A token may write only below its `sub`, so the name of an object shows which token was used."""

    def setUp(self):
        super().setUp()
        self.node, self.provider = Node("--tls-cert", CERTIFICATE, "--tls-key", TLS_KEY), Provider()
        policy = document(statement("Allow", "*", "pods/${jwt:sub}/*"))
        ended = apply(self.node, SETUP.format(policy=policy, issuer=self.provider.issuer, audience=AUDIENCE))
        self.assertEqual(ended.returncode, 0, ended.stderr)
        self.node.s3.create_bucket(Bucket="pods")
        (FOLDER / "data").write_text("data")

    def save_token(self, file, subject):
        """Like Kubernetes, this never changes a file, but puts another in its place."""
        (new := FOLDER / uuid.uuid4().hex).write_text(self.provider.token(sub=subject, groups="pods"))
        new.replace(file)

    def start(self, name, way, file, url):
        """Starts a client that has no secret, and asks for its keys at `url`."""
        environment = {variable: os.environ[variable] for variable in ("PATH", "HOME", "NODE_PATH", "AWS_REGION", "AWS_EC2_METADATA_DISABLED")}
        environment |= dict.fromkeys(["SSL_CERT_FILE", "AWS_CA_BUNDLE", "NODE_EXTRA_CA_CERTS"], AUTHORITY)
        environment["AWS_ENDPOINT_URL_S3"] = f"https://{self.node.authority}"
        if way == "sts":
            environment |= {"AWS_WEB_IDENTITY_TOKEN_FILE": file, "AWS_ROLE_ARN": ROLE + "pod", "AWS_ENDPOINT_URL_STS": url}
        else:
            environment |= {"AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": file, "AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{url}/-/credentials?role=pod"}
        client = CLIENTS[name](environment)
        self.addCleanup(client.stop)
        return client

    def upload(self, client, key):
        client.put(key)
        self.assertEqual(self.node.s3.get_object(Bucket="pods", Key=key)["Body"].read(), b"data")

    def has_expired(self, key):
        answer = send("GET", f"{self.node.url}/-/whoami", None, bearer(native(key)))
        return b"key-expired" in answer.data

    def for_each_case(self, check):
        with ThreadPoolExecutor(len(CASES)) as pool:
            results = {(name, way): pool.submit(check, name, way, FOLDER / uuid.uuid4().hex) for name, way in CASES}
        for (name, way), result in results.items():
            with self.subTest(client=name, way=way):
                result.result()

    def test_each_client_gets_its_key_from_the_node_with_only_a_token_file(self):
        def check(name, way, file):
            self.save_token(file, "pod")
            client = self.start(name, way, file, f"{scheme_for(name, way)}://{self.node.authority}")
            self.upload(client, f"pod/{name}-{way}")

        self.for_each_case(check)

    def test_each_client_goes_on_with_a_new_token_after_its_key_has_expired(self):
        def check(name, way, file):
            relay = Relay(self.node, scheme_for(name, way))
            self.save_token(file, "first")
            client = self.start(name, way, file, relay.url)
            self.upload(client, f"first/{name}-{way}")

            self.save_token(file, "second")
            old_keys = [*relay.keys]
            self.assertTrue(old_keys)
            for key in old_keys:
                wait_until("the key has expired", lambda: self.has_expired(key), 4 * LIFETIME, pause=1)
            self.upload(client, f"second/{name}-{way}")
            self.assertGreater(len(relay.keys), len(old_keys))

        self.for_each_case(check)


class ManyKeys(WithOwnNodes):
    def test_ten_thousand_keys_for_one_prefix_each_write_no_record(self):
        node = Node()
        node.s3.create_bucket(Bucket="tables")
        for number in 0, 9999:
            node.s3.put_object(Bucket="tables", Key=f"{number}/rows")
        sts = service("sts", node, ROOT)

        def assume(number):
            return key_in(sts.assume_role(**ANY_ROLE, Policy=document(statement("Allow", "*", f"tables/{number}/*"))))

        listed, records, commits = node.ask("GET", "/-/keys"), record_count(node), node.metric("commits_total")
        keys = [assume(number) for number in range(10_000)]
        self.assertEqual((len({key[0] for key in keys}), node.ask("GET", "/-/keys")), (10_000, listed))
        self.assertLessEqual(record_count(node) - records, 1, "only the audit trail may begin a batch")
        # Neither of those would show a hidden key in the ledger. Only the signer and background jobs may have committed.
        self.assertLess(node.metric("commits_total") - commits, 100)
        for key, expected in (keys[0], ["ok", "AccessDenied"]), (keys[9999], ["AccessDenied", "ok"]):
            s3 = service("s3", node, key)
            self.assertEqual([verdict(s3.head_object, Bucket="tables", Key=f"{number}/rows") for number in (0, 9999)], expected)


if __name__ == "__main__":
    unittest.main()
