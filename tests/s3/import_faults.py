"""Imports from a real MinIO with a fault at each request in turn, and compares what its users may do afterwards.

Needs minio-server and minio-client of conda-forge, and nginx, on PATH. `BINARY` names the build, and `FAULTS` chooses among the
kinds of fault: `FAULTS=kill tests/s3/run import_faults.py -v`.
"""

import contextlib
import http.server
import itertools
import json
import os
import re
import subprocess
import threading
import unittest

import switch
from botocore import UNSIGNED
from inventory import differences, inventory
from nodes import FOLDER, KEY, SECRET, Node, client, send
from switch import OLD_SECRET, allow
from test_import import REMOTE, TOMORROW, losses
from test_policies import verdict

# `refusal`: the request gets 403, and does not arrive. `cut`: it takes effect, and its response breaks off. `kill`: it takes
# effect, and the command is killed before it hears of that.
FAULTS = os.environ.get("FAULTS", "refusal cut kill").split()
BUCKETS = "one", "one-more", "two"
USERS = ["readonly", "writeonly", "readwrite", "bucket", "objects", "pattern", "prefix", "listed-prefix", "backups", "denied", "conditional", "by-tag"]
STRANGER = "a stranger"


class Relayed(http.server.BaseHTTPRequestHandler):
    def relay(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        run = self.server.run
        fault = run.fault_for(f"{self.command} {self.path.split('X-Amz')[0]}")
        if fault == "refusal":
            return self.send_error(403)
        answer = send(self.command, self.server.upstream + self.path, body or None, self.headers)
        if fault == "kill":
            return run.process.kill()
        headers = [f"{name}: {value}" for name, value in answer.getheaders() if name.lower() not in ("connection", "transfer-encoding")]
        if answer.getheader("Transfer-Encoding"):
            headers.append(f"Content-Length: {len(answer.data)}")
        head = "\r\n".join([f"HTTP/1.1 {answer.status} {answer.reason}", "Connection: close", *headers, "", ""]).encode("latin-1")
        with contextlib.suppress(ConnectionError):
            self.wfile.write((head + answer.data)[: -1 if fault == "cut" else None])

    do_GET = do_HEAD = do_PUT = do_POST = do_PATCH = do_DELETE = relay

    def log_message(self, *_):
        pass


class Relay(http.server.ThreadingHTTPServer):
    """Passes requests on to `upstream`, with the faults that `run` chooses."""

    def __init__(self, test):
        super().__init__(("127.0.0.1", 0), Relayed)
        self.url, self.upstream, self.run = f"http://127.0.0.1:{self.server_port}", None, None
        threading.Thread(target=self.serve_forever, daemon=True).start()
        test.addCleanup(self.server_close)
        test.addCleanup(self.shutdown)


class Run:
    """One finished run of `import`. Its request with the number `at`, counted over both servers, gets the `fault`."""

    def __init__(self, source, target, flags, fault=None, at=None):
        self.fault, self.at, self.requests, self.lock = fault, at, [], threading.Lock()
        source.run = target.run = self
        command = [Node.binary, "import", source.url, "--node", target.url, "--yes", "--reopen", "--transfers=1", *flags]
        variables = REMOTE | {"HOME": FOLDER, "GOSSIP_CDN_ROOT_KEY": KEY, "GOSSIP_CDN_ROOT_SECRET": SECRET}
        with self.lock:
            self.process = subprocess.Popen(command, env=variables, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        self.stdout, self.stderr = self.process.communicate(timeout=600)

    def fault_for(self, request):
        with self.lock:
            self.requests.append(request)
            return self.fault if len(self.requests) - 1 == self.at else None


def for_everybody(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": [statement | {"Principal": {"AWS": ["*"]}} for statement in statements]})


def verdicts(url, user):
    """Whether a server allows a user each of some requests, by their operations, buckets and folders."""
    # MinIO closes some connections after a response, without saying so.
    config = {"retries": {"total_max_attempts": 3}} | ({"signature_version": UNSIGNED} if user == STRANGER else {})
    root, s3, found = client(url), client(url, user, OLD_SECRET, **config), {}
    for bucket, folder in itertools.product(BUCKETS, ["", "in/", "in/closed/"]):
        at, listing = {"Bucket": bucket, "Key": f"{folder}file"}, {"Bucket": bucket, "Prefix": folder}
        version = at | {"VersionId": root.put_object(**at)["VersionId"]}
        attempts = {
            "list": (s3.list_objects_v2, listing),
            "list versions": (s3.list_object_versions, listing),
            "get": (s3.get_object, at),
            "get version": (s3.get_object, version),
            "get tags": (s3.get_object_tagging, at),
            "put tags": (s3.put_object_tagging, at | {"Tagging": {"TagSet": [{"Key": "a", "Value": "b"}]}}),
            "put": (s3.put_object, at),
            "delete": (s3.delete_object, at),
        }
        for name, (call, arguments) in attempts.items():
            code = verdict(call, **arguments)
            assert code in ("ok", "AccessDenied", "InvalidAccessKeyId"), (user, name, arguments, code)
            found[name, bucket, folder] = code == "ok"
    return found


class Directly(switch.WithMinio):
    def setUp(self):
        super().setUp()
        self.source, self.target = Relay(self), Relay(self)
        self.source.upstream = self.url
        self.fill()
        # A node cannot enforce this condition.
        condition = {"StringEquals": {"s3:ExistingObjectTag/team": "web"}}
        self.admin("policy create", "by-tag", self.policy_file([allow("PutObject", "two/*"), allow("GetObject", "*", Condition=condition)]))
        self.add_users(*USERS)
        self.users = self.export_users()

    def fill(self):
        old, at = self.old, {"Bucket": "one", "Key": "in/locked"}
        for bucket in BUCKETS:
            old.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
        old.put_object(**at, Body=b"draft", ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=TOMORROW)
        old.delete_object(**at)
        old.put_object(**at, Body=b"final", Tagging="a=b", Metadata={"by": "ann"}, ObjectLockLegalHoldStatus="ON")
        at = {"Bucket": "one", "Key": "in/deleted"}
        upload = at | {"UploadId": old.create_multipart_upload(**at)["UploadId"]}
        part = {"PartNumber": 1, "ETag": old.upload_part(**upload, PartNumber=1, Body=b"in parts")["ETag"]}
        old.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
        old.delete_object(**at)
        old.put_object(Bucket="one", Key="in/closed/secret", Body=b"secret")

        self.say("mc", "ilm", "rule", "add", "old/one", "--expire-days=300", "--noncurrent-expire-days=30")
        self.say("mc", "tag", "set", "old/one", "team=web")
        old.put_bucket_policy(Bucket="one", Policy=for_everybody(allow("GetObject", "one/in/*"), allow("*", "one/in/closed/*", Effect="Deny")))
        self.say("mc", "anonymous", "set", "public", "old/two/in/")

    @contextlib.contextmanager
    def new_node(self):
        node = Node()
        self.target.upstream = node.url
        try:
            yield node
        finally:
            node.s3.close()
            node.destroy()

    def run_import(self, *flags, **fault):
        return Run(self.source, self.target, [*self.users, *flags], **fault)

    def state(self, node):
        """All that an import of the bucket `one` leaves at a node."""
        keys = sorted((key["id"], key["may"]) for key in node.ask("GET", "/-/keys")["keys"])
        setup, uploads = node.ask("GET", "/-/setup"), node.s3.list_multipart_uploads(Bucket="one").get("Uploads")
        more = {"keys": keys, "buckets": setup["buckets"], "policies": setup["policies"], "uploads": uploads}
        return inventory(node.s3, "one") | more | {"import": node.ask("GET", "/-/imports")["imports"]["one"]["is_running"]}

    def assert_shows_nothing_wrong(self, node):
        for key, right in {"in/locked": b"final", "in/deleted": None, "in/closed/secret": None}.items():
            answer = send("GET", f"{node.url}/one/{key}")
            self.assertTrue(answer.status in (401, 404, 410) or answer.data == right, (key, answer.status, answer.data))

    def test_a_further_run_completes_an_import_after_a_fault_at_any_request(self):
        with self.new_node() as node:
            clean = self.run_import("--bucket=one")
            expected = self.state(node)
            self.assertEqual([name for name, *_ in differences(inventory(self.old, "one"), inventory(node.s3, "one"))], ["bucket_policy"])
        self.assertEqual([loss.split(":")[0] for loss in losses(clean)], ["key by-tag"], clean.stderr)

        for fault in FAULTS:
            disturbed = 0
            for at, request in enumerate(clean.requests):
                with self.subTest(fault=fault, at=at, request=request), self.new_node() as node:
                    first = self.run_import("--bucket=one", fault=fault, at=at)
                    self.assertGreater(len(first.requests), at)
                    self.assert_shows_nothing_wrong(node)
                    disturbed += "the import has ended" not in first.stderr or losses(first) != losses(clean)
                    self.assertNotIn("changed or deleted here", first.stdout)
                    further = self.run_import("--bucket=one")
                    said = first.stdout + first.stderr + further.stderr
                    self.assertEqual(losses(further), losses(clean), said)
                    self.assertEqual(differences(expected, self.state(node)), [], said)
            print(f"\n  {fault} at each of {len(clean.requests)} requests; {disturbed} of the first runs were left incomplete")

    def test_each_verdict_is_that_of_minio_or_was_in_the_dry_run(self):
        with self.new_node() as node:
            dry = self.run_import("--dry-run")
            self.assertEqual((node.s3.list_buckets()["Buckets"], node.ask("GET", "/-/keys")["keys"]), ([], []))
            self.assertEqual(self.run_import(fault="kill", at=len(dry.requests) // 2).process.returncode, -9)
            self.assertEqual(losses(self.run_import()), losses(dry))
            old, new = ({(user, *request): is_allowed for user in [*USERS, STRANGER] for request, is_allowed in verdicts(url, user).items()} for url in (self.url, node.url))

        def announcement(user, name, bucket, folder):
            """The line of the dry run that a difference in this verdict needs."""
            if new[user, name, bucket, folder]:
                is_public = user != STRANGER and old[STRANGER, name, bucket, folder]
                return is_public and f"warning: {bucket}: .*every key may also do what its policy allows everybody"
            if user == STRANGER:
                return name in ("put", "delete") and f"not kept: {bucket}: that everybody may upload or delete"
            return f"not kept: key {user}: it gets no rights"

        different = {request: announcement(*request) for request in old if old[request] != new[request]}
        self.assertEqual([request for request, line in different.items() if not (line and re.search(line, dry.stdout + dry.stderr))], [], dry.stdout + dry.stderr)
        self.assertEqual(len({*different.values()}), 3)
        print(f"\n  {len(old)} verdicts, of which MinIO allows {sum(old.values())}; {len(different)} differ, all announced")


class BehindNginx(Directly):
    def setUp(self):
        super().setUp()
        self.source.upstream = self.start_nginx(self.url)


if __name__ == "__main__":
    unittest.main(warnings="ignore")
