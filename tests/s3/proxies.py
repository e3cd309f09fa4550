"""Puts nginx, Caddy, HAProxy and Varnish in front of a locked node: with the configurations in docs/proxies.md, and
with the shortest ones that work.

The script moves into its own namespaces, which needs root. There the configurations can keep their addresses and ports,
and a client can have a public address.
"""

from namespaces import add_address

import json
import re
import subprocess
import unittest
import uuid
import warnings
from pathlib import Path

from botocore.exceptions import ClientError

from harness import wait_until
from nodes import FOLDER, KEY, SECRET, Node, client, send

REPOSITORY = Path(__file__).parents[2]
PUBLIC_ADDRESS = "203.0.113.7"
ROOT = f"{KEY}:{SECRET}"
CONTENT = b"private content"
FORGED = ["X-Forwarded-For: 10.0.0.9", "X-Forwarded-Proto: https", "X-Forwarded-Host: forged.example"]
FORGED += ["Forwarded: for=10.0.0.9;proto=https;host=forged.example"]

NGINX = """user root; daemon off; pid nginx.pid; events {}
http { access_log off; client_body_temp_path body; proxy_temp_path proxy;
%s
}"""
CADDY = "{\nadmin off\nskip_install_trust\n}\n%s"
# For each proxy: its command, and what its configuration file needs around the text of a site.
PROXIES = {
    "nginx": ("nginx -e stderr -p . -c config", NGINX),
    "Caddy": ("caddy run --adapter caddyfile --config config", CADDY),
    "HAProxy": ("haproxy -f config", "global\n    maxconn 100\n%s"),
    "Varnish": ("varnishd -F -j none -T none -a :80 -s malloc,16m -n {0}/work -f {0}/config", "%s"),
}


def documented():
    """The configuration in each section of docs/proxies.md: a code block, or a link to a file."""
    found = {}
    for section in (REPOSITORY / "docs/proxies.md").read_text().split("\n## ")[1:]:
        files = [(REPOSITORY / path).read_text() for path in re.findall(r"\]\(\.\./(deploy/\S+?)\)", section)]
        (found[section.split()[0]],) = files + re.findall(r"^```\w*\n(.*?)^```", section, re.M | re.S)
    return found


def curl(url, *options):
    """The status and the body of a response."""
    done = subprocess.run(["curl", "-sk", "-m", "60", "-w", "%{http_code}", *options, url], capture_output=True)
    return int(done.stdout[-3:]), done.stdout[:-3]


def setUpModule():
    global node
    for address in [PUBLIC_ADDRESS, "10.0.0.7", "10.0.0.8"]:
        add_address(address)
    certificate = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost -keyout -"
    (FOLDER / "files.pem").write_bytes(subprocess.check_output(certificate.split(), stderr=subprocess.DEVNULL))
    node = Node("--trusted-proxy", "127.0.0.1", "--failed-logins", "0", listen="0.0.0.0:7701")


class Proxies(unittest.TestCase):
    def start(self, name, site, scheme="http"):
        warnings.filterwarnings("ignore", "Unverified HTTPS request")
        self.url, self.bucket = f"{scheme}://localhost", uuid.uuid4().hex
        folder, (command, frame) = FOLDER / self.bucket, PROXIES[name]
        folder.mkdir()
        for example, real in [("files.example.org", "localhost"), ("/etc/haproxy", FOLDER), ("/var/cache", folder)]:
            site = site.replace(example, str(real))
        (folder / "config").write_text(frame % site)
        with open(folder / "log", "w") as log:
            proxy = subprocess.Popen(command.format(folder).split(), cwd=folder, stdout=log, stderr=log)
        self.addCleanup(proxy.wait)
        self.addCleanup(proxy.terminate)
        wait_until("the proxy answers or ends", lambda: proxy.poll() is not None or curl(self.url + "/healthz")[0] == 200)
        self.assertIsNone(proxy.poll(), (folder / "log").read_text())

    def check_lock(self, version="s3v4"):
        s3, bucket = client(self.url, signature_version=version), f"{self.url}/{self.bucket}"
        node.s3.create_bucket(Bucket=self.bucket)
        at, lasting = {"Bucket": self.bucket, "Key": "key"}, "public, max-age=31536000"
        s3.put_object(**at, Body=CONTENT, CacheControl=lasting)
        self.assertEqual(s3.get_object(**at)["Body"].read(), CONTENT)
        self.assertEqual(s3.head_object(**at)["CacheControl"], lasting)
        self.assertEqual(curl(f"{bucket}/curl", "-u", ROOT, "-X", "PUT", "-d", CONTENT)[0] // 100, 2)
        self.assertIn(self.bucket, [found["Name"] for found in s3.list_buckets()["Buckets"]])
        self.assertEqual(curl(f"{bucket}/curl", "-u", ROOT, "-X", "DELETE")[0], 204)
        blob = send("HEAD", f"{bucket}/key", headers={"Authorization": f"Bearer {ROOT}"}).getheader("Blob")
        for path in [f"{self.bucket}/key", f"{self.bucket}/", f"blobs/{blob}", "blobs", "-/buckets"]:
            url = f"{self.url}/{path}"
            self.assertEqual(curl(url, "-u", ROOT)[0], 200, url)
            self.assertEqual([send(method, url).status for method in ["GET", "HEAD"]], [401, 401], url)
        for method, url in [("PUT", f"{bucket}/new"), ("DELETE", f"{bucket}/key"), ("POST", f"{self.url}/-/secret")]:
            self.assertEqual(send(method, url).status, 401, url)
        for method, path in [("GET", "key"), ("GET", ""), ("PUT", "key"), ("DELETE", "key")]:
            self.assertEqual(send(method, f"{bucket}/{path}?x-id=Any").status, 403, (method, path))

        # A presigned URL and a shared link end with their key, although the cache has seen their responses.
        key = node.issue(f"read:{self.bucket}")
        presigned = client(self.url, *key, signature_version=version).generate_presigned_url("get_object", at)
        _, shared = curl(f"{self.url}/-/shares?blob={blob}", "-u", ":".join(key), "-d", "")
        urls = [presigned, f"{self.url}/blobs/{blob}?" + json.loads(shared)["url"].split("?")[1]]
        self.assertEqual([send("GET", url).data for url in urls], [CONTENT] * 2)
        node.revoke(key)
        self.assertEqual([send("GET", url).status for url in urls], [403] * 2)

        # Unsigned S3 requests neither replace a site's page in the cache, nor keep a file there.
        s3.put_object(Bucket=self.bucket, Key="index.html", Body=b"home")
        node.ask("PATCH", f"/-/buckets/{self.bucket}?public=true&listable=true")
        self.assertIn(b"<ListBucketResult", send("GET", f"{bucket}/", headers={"x-amz-user-agent": "test"}).data)
        self.assertEqual(send("GET", f"{bucket}/", headers={"Accept": "text/html"}).data, b"home")
        self.assertEqual(send("GET", f"{bucket}/key?x-id=GetObject").data, CONTENT)
        node.ask("PATCH", f"/-/buckets/{self.bucket}?public=false")
        self.assertEqual(send("GET", f"{bucket}/key?x-id=GetObject").status, 403)

    def check_documented(self, name, scheme, plain_status=403):
        self.start(name, documented()[name], scheme)
        self.check_lock()
        head = client(self.url).generate_presigned_url("head_object", {"Bucket": self.bucket, "Key": "key"})
        self.assertEqual(send("HEAD", head).status, 200)
        at, metadata = {"Bucket": self.bucket, "Key": "described"}, {"user_id": "1", "app.version": "2"}
        client(self.url).put_object(**at, Metadata=metadata)
        returned = client(self.url).head_object(**at)["Metadata"]
        # Caddy capitalises the names of headers.
        self.assertEqual({name.lower(): value for name, value in returned.items()}, metadata)
        forged = [option for header in FORGED for option in ["-H", header]]
        status, link = curl(f"{self.url}/a.txt", "-u", ROOT, "-X", "PUT", "-d", "1", *forged)
        self.assertEqual((status, link.decode().split("/blobs/")[0]), (201, self.url))
        remote = ["-u", ROOT, "--connect-to", f"localhost::{PUBLIC_ADDRESS}:"]
        for headers in [[], forged]:
            self.assertEqual(curl(f"http://localhost/{self.bucket}/key", *remote, *headers)[0], plain_status)
        if scheme == "https":
            self.assertEqual(curl(f"{self.url}/{self.bucket}/key", *remote), (200, CONTENT))

    def test_every_documented_configuration_is_tested(self):
        self.assertEqual(list(documented()), list(PROXIES))
        for page in [REPOSITORY / "README.md", REPOSITORY / "deploy/README.md", *REPOSITORY.glob("docs/*.md")]:
            if page.name != "proxies.md":
                self.assertNotRegex(page.read_text(), r"proxy_pass |reverse_proxy |default_backend |vcl 4", page)

    def test_nginx_as_documented(self):
        self.check_documented("nginx", "http")

    def test_caddy_as_documented(self):
        # Caddy redirects plain HTTP to HTTPS.
        self.check_documented("Caddy", "https", plain_status=308)

    def test_haproxy_as_documented(self):
        self.check_documented("HAProxy", "https")

    def test_varnish_as_documented(self):
        self.check_documented("Varnish", "http")

    def test_shortest_nginx(self):
        self.start("nginx", "server { location / { proxy_pass http://127.0.0.1:7701; } }")
        # It replaces the Host header, which only Signature Version 2 does not cover.
        self.check_lock(version="s3")
        self.assertRaisesRegex(ClientError, "SignatureDoesNotMatch", client(self.url).list_buckets)

    def test_nginx_that_caches_every_path(self):
        cache = "proxy_cache all; proxy_cache_valid 200 1h; proxy_cache_convert_head off;"
        site = "proxy_cache_path cache keys_zone=all:1m; server { location / { %s %s } }"
        self.start("nginx", site % ("proxy_pass http://127.0.0.1:7701; proxy_set_header Host $http_host;", cache))
        self.check_lock()

    def test_shortest_caddy(self):
        self.start("Caddy", ":80\nreverse_proxy 127.0.0.1:7701\n")
        self.check_lock()

    def test_shortest_haproxy(self):
        self.start("HAProxy", "listen files\n    mode http\n    bind :80\n    server one 127.0.0.1:7701\n")
        self.check_lock()

    def test_shortest_varnish(self):
        self.start("Varnish", 'vcl 4.1;\nbackend default { .host = "127.0.0.1:7701"; }\n')
        self.check_lock()


unittest.main()
