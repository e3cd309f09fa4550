"""Runs mc, OpenTofu, pyarrow and Uppy through HAProxy, at three nodes.

Needs a debug build, and `haproxy`, `chromium`, `npm`, `mc` and `tofu` on PATH (conda-forge's `minio-client` and
`opentofu`): `tests/s3/run tools.py -v`.
"""

import atexit
import http.server
import json
import os
import subprocess
import threading
import unittest
import uuid

import pyarrow.fs
from harness import free_address, wait_until
from nodes import FOLDER, KEY, SECRET, Node, client, send

HAPROXY = "defaults\n mode http\n timeout connect 5s\n timeout client 1m\n timeout server 1m\nlisten s3\n balance roundrobin\n"
BACKEND = """terraform {
  backend "s3" {
    bucket                      = "%s"
    key                         = "state"
    encrypt                     = true
    use_lockfile                = true
    use_path_style              = true
    skip_credentials_validation = true
    skip_requesting_account_id  = true
  }
}
resource "terraform_data" "one" {}
"""
PAGE = b"""<script type="module">
import { Uppy, AwsS3 } from "/uppy.min.mjs";
const uppy = new Uppy().use(AwsS3, { companionEndpoint: location.origin });
uppy.addFile({ name: "hello.txt", type: "text/plain", data: new Blob(["hello"]) });
fetch("/uploaded/" + (await uppy.upload()).successful.length);
</script>"""


def setUpModule():
    global URL
    nodes = [Node()]
    nodes += [Node("--join", nodes[0].ask("POST", "/-/invitations")["invitation"]) for _ in range(2)]
    wait_until("all nodes vote", lambda: len(nodes[0].status()["epoch"]["voters"]) == 3)
    address = free_address()
    (FOLDER / "haproxy").write_text(f"{HAPROXY} bind {address}\n" + "".join(f" server {n} {node.authority}\n" for n, node in enumerate(nodes)))
    atexit.register(subprocess.Popen(["haproxy", "-n", "200", "-f", FOLDER / "haproxy"]).kill)
    URL = f"http://{address}"
    wait_until("the proxy answers", lambda: subprocess.call(["curl", "-so", os.devnull, URL]) == 0)
    os.environ.update(AWS_ENDPOINT_URL_S3=URL, MC_HOST_cdn=f"http://{KEY}:{SECRET}@{address}")


class Tools(unittest.TestCase):
    def setUp(self):
        self.s3, self.bucket = client(URL), uuid.uuid4().hex
        self.s3.create_bucket(Bucket=self.bucket)
        self.folder = FOLDER / self.bucket
        self.folder.mkdir()

    def say(self, command):
        done = subprocess.run(command.replace(" @", f" cdn/{self.bucket}").split(), cwd=self.folder, capture_output=True, text=True)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        return done.stdout

    def test_mc(self):
        self.s3.put_object(Bucket=self.bucket, Key="open/a", Body=b"a")
        for change, question, answer in [
            ("anonymous set download @/open", "anonymous get @/open", "download"),
            ("tag set @/open/a color=red", "tag list @/open/a", "red"),
            ("tag set @ team=web", "tag list @", "web"),
            ("encrypt set sse-s3 @", "encrypt info @", "sse-s3"),
            ("cp @/open/a @/secret", "stat @/secret", "SSE-S3"),
            ("version enable @", "version info @", "enabled"),
            ("ilm rule add --expire-days 7 --noncurrent-expire-days 3 @", "ilm rule export @", '"NoncurrentDays":3'),
            ("rm @/open/a", "ls --versions @/open/", "DEL"),
            ("undo @/open/a", "cat @/open/a", "a"),
        ]:
            self.say("mc " + change)
            self.assertIn(answer, self.say("mc " + question))
        self.assertEqual(send("GET", f"{URL}/{self.bucket}/open/a").data, b"a")
        self.say("mc anonymous set none @/open")
        wait_until("the object is private again", lambda: send("GET", f"{URL}/{self.bucket}/open/a").status == 401)

    def test_opentofu_with_encryption_and_a_lock_file(self):
        (self.folder / "main.tf").write_text(BACKEND % self.bucket)
        self.say("tofu init")
        self.say("tofu apply -auto-approve")
        self.assertIn("No changes", self.say("tofu plan"))

    def test_pyarrow_writes_empty_files(self):
        files = pyarrow.fs.S3FileSystem(access_key=KEY, secret_key=SECRET, endpoint_override=URL, region="gossip")
        for number in range(32):
            files.open_output_stream(f"{self.bucket}/{number}/_SUCCESS").close()
        self.assertEqual(self.s3.list_objects_v2(Bucket=self.bucket)["KeyCount"], 32)

    def test_uppy_posts_a_form_from_another_origin(self):
        self.say("npm install --prefix . --ignore-scripts --no-audit --no-fund uppy@6.0.1")
        form, asked = json.dumps(self.s3.generate_presigned_post(self.bucket, "hello.txt")).encode(), []
        script = (self.folder / "node_modules/uppy/dist/uppy.min.mjs").read_bytes()

        class Site(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                asked.append(self.path)
                kind, body = {"/": ("text/html", PAGE), "/uppy.min.mjs": ("text/javascript", script)}.get(self.path, ("application/json", form))
                self.wfile.write(f"HTTP/1.0 200 OK\r\nContent-Type: {kind}\r\n\r\n".encode() + body)

        with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Site) as site:
            threading.Thread(target=site.serve_forever, daemon=True).start()
            command = ["chromium", "--headless", "--no-sandbox", "--remote-debugging-port=0", f"http://localhost:{site.server_port}/"]
            browser = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
            self.addCleanup(lambda: (browser.terminate(), browser.wait()))
            wait_until("the page has uploaded its file", lambda: any(path.startswith("/uploaded/") for path in asked))
            site.shutdown()
        self.assertIn("/uploaded/1", asked)
        self.assertEqual(self.s3.get_object(Bucket=self.bucket, Key="hello.txt")["Body"].read(), b"hello")


unittest.main()
