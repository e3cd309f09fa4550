"""Does the jobs of the five guides on one network, in two orders. After each job, all earlier ones must still work.

    tests/consistency/run combined.py [--binary PATH] [--order minio,site,...] [--no-remote-backup]

Three nodes and a real MinIO run as local processes. Clients name their hosts in `Host`, and use plain HTTP; `tests/guides`
has the packages, the certificates and NAT. Needs `minio` and `mc` from conda-forge, and `age-keygen`.

Each job returns a function that checks its result at one node, by reading and by writing.
"""

import argparse
import atexit
import http.server
import json
import os
import re
import shutil
import signal
import socket
import struct
import subprocess
import threading
import uuid
from pathlib import Path
from urllib.parse import urlsplit

from client import KEY, SECRET, Client
from harness import Connection, Node, expect, make_equal, now, temporary_folder, wait_until

ORDERS = ["minio,photos,site,cdn,operate", "operate,cdn,site,photos,minio"]
# The script has a network namespace of its own, so these ports are free.
ADDRESSES = ["127.0.0.11", "127.0.0.12", "127.0.0.13"]
PUBLIC_ADDRESSES = ["203.0.113.1", "203.0.113.2", "203.0.113.3"]
MINIO = "127.0.0.1:9000"
MINIO_KEY = "minio:old-secret"
# Large enough for an erasure code.
VIDEO = os.urandom(3 << 20)


def run(*command, cwd=None, **variables):
    ended = subprocess.run(command, capture_output=True, text=True, cwd=cwd, env=os.environ | variables)
    expect(ended.returncode == 0, f"{command} exited with {ended.returncode}: {ended.stdout}{ended.stderr}")
    return ended.stdout


def visit(node, host, path, method="GET", body=None, key=None):
    headers = {"host": host}
    if key:
        headers["authorization"] = "Bearer " + ":".join(key)
    return Connection(node.authority, node.timeout).send(method, path, body, headers)


def expect_answer(answer, status, body=None):
    is_right = answer.status == status and body in (None, answer.body)
    expect(is_right, f"expected {status}, and got {answer.status} {answer.body[:300]}")


class Installation:
    """Three equal nodes that begin without any host name, and a MinIO."""

    def __init__(self, binary, folder, has_remote_backup):
        self.binary = binary
        self.folder = folder
        self.has_remote_backup = has_remote_backup
        self.nodes = []
        for number, (address, public) in enumerate(zip(ADDRESSES, PUBLIC_ADDRESSES), 1):
            name = f"node{number}"
            flags = "--name", name, "--dns", address, "--public-address", public, "--rate", "dns=0"
            log = folder / f"{name}.log"
            self.nodes.append(Node(binary, folder / name, *flags, listen=f"{address}:7701", root_key=(KEY, SECRET), log=log))
        make_equal(self.nodes)
        for node in self.nodes:
            node.start()
        user, password = MINIO_KEY.split(":")
        variables = {"HOME": folder, "MINIO_ROOT_USER": user, "MINIO_ROOT_PASSWORD": password, "MINIO_BROWSER": "off"}
        with open(folder / "minio.log", "w") as log:
            command = ["minio", "server", folder / "minio", "--address", MINIO]
            self.minio = subprocess.Popen(command, env=os.environ | variables, stdout=log, stderr=log)
        wait_until("MinIO is ready", lambda: Connection(MINIO, 10).send("GET", "/minio/health/cluster").status == 200, pause=0.2)
        self.await_health()

    def close(self):
        for node in self.nodes:
            node.kill()
        self.minio.kill()
        self.minio.wait()

    def await_health(self):
        def is_healthy(node):
            report = node.command("doctor").stdout
            has_copies = re.search(r"^fine +data", report, re.MULTILINE)
            return has_copies and "3 of 3 voters" in report and node.command("ready", "--strong").returncode == 0

        for node in self.nodes:
            wait_until(f"{node} reports three voters and all copies", lambda: is_healthy(node), seconds=300, pause=1)

    def command(self, *words, **variables):
        """Runs a command at the first node. If it is refused because of host names, declares them as it advises."""
        ended = self.nodes[0].command(*words, **variables)
        if advice := re.search(r"`gossip-cdn (host add [^`]+)`", ended.stderr):
            print(f"       {words[0]} was refused, and advised: {advice[1]}")
            self.nodes[0].output(*advice[1].split())
            return self.nodes[0].output(*words, **variables)
        expect(ended.returncode == 0, f"{words} exited with {ended.returncode}: {ended.stdout}{ended.stderr}")
        return ended.stdout

    def point_at_nodes(self, host):
        """Begins to use a host name. Like a hasty operator, it declares the name only if the nodes ask for that."""
        if b"gossip-cdn host add" in visit(self.nodes[1], host, "/-/status").body:
            self.command("host", "add", host)
        return host

    def create_key(self, *words):
        key = json.loads(self.command("key", "create", *words, "--json"))
        return key["id"], key["secret"]

    def write(self, path, content):
        file = self.folder / path
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(content)
        return file

    def mc(self, *words):
        return run("mc", *words, cwd=self.folder, HOME=self.folder, MC_HOST_old=f"http://{MINIO_KEY}@{MINIO}")


def minio(network):
    """Imports a bucket with versions and its user, and gives a new application its own bucket and key."""
    old_key = "app", "app-secret"
    network.mc("mb", "--with-versioning", "old/media")
    for content in b"first", VIDEO:
        network.mc("cp", network.write("video", content), "old/media/")
    first_version = re.search(r"(\S+) v1 PUT", network.mc("ls", "--versions", "old/media"))[1]
    network.mc("admin", "user", "add", "old", *old_key)
    network.mc("admin", "policy", "attach", "old", "readwrite", "--user", "app")
    network.mc("admin", "cluster", "iam", "export", "old")
    network.command("import", f"http://{MINIO}", "--users", network.folder / "old-iam-info.zip", GOSSIP_CDN_REMOTE_KEY=MINIO_KEY)
    network.command("bucket", "create", "shop")
    new_key = network.create_key("shop", "--bucket", "shop")
    host = network.point_at_nodes("s3.example.org")

    def check(node):
        def s3(key, method, bucket, name, body=None, **query):
            return Client(node.authority, node.timeout, key).s3(method, name, body, {"host": f"{host}:7701"}, query, bucket=bucket)

        expect_answer(s3(old_key, "GET", "media", "video"), 200, VIDEO)
        expect_answer(s3(old_key, "GET", "media", "video", versionId=first_version), 200, b"first")
        for key, bucket in (old_key, "media"), (new_key, "shop"):
            content = os.urandom(100)
            expect_answer(s3(key, "PUT", bucket, "new", content), 200)
            expect_answer(s3(key, "GET", bucket, "new"), 200, content)
        expect_answer(s3(new_key, "GET", "media", "video"), 403)
        expect_answer(visit(node, host, "/media/video"), 401)
        for site in node.ask("GET", "/-/sites")["sites"]:
            expect(s3(old_key, "DELETE", site["site"], "").status in (403, 409), f"an application has removed {site}")

    return check


def photos(network):
    """Shares a folder by a link that also takes uploads, and revokes another link."""
    host = network.point_at_nodes("photos.example.org")
    expect_answer(visit(network.nodes[2], host, "/-/sessions", "POST", key=(KEY, SECRET)), 201)
    video = VIDEO[::-1]
    network.command("put", network.write("holiday/beach.bin", video).parent, "--to", "photos/holiday")
    link = urlsplit(network.command("share", "photos/holiday/", "--for", "30d", "--upload", "10GiB", "--read").strip())
    revoked = network.command("share", "photos/holiday/").strip()
    network.command("share", "revoke", revoked)

    def check(node):
        name = f"{uuid.uuid4()}.txt"
        expect_answer(visit(node, host, f"{link.path}beach.bin?{link.query}"), 200, video)
        expect_answer(visit(node, host, f"{link.path}{name}?{link.query}", "PUT", b"from a phone"), 201)
        expect(name.encode() in visit(node, host, f"{link.path}?{link.query}").body, "the album lacks the new file")
        expect_answer(visit(node, host, f"{link.path}beach.bin?{urlsplit(revoked).query}"), 403)
        expect_answer(visit(node, host, f"{link.path}beach.bin"), 401)
        session = json.loads(visit(node, host, "/-/sessions", "POST", key=(KEY, SECRET)).body)
        expect_answer(visit(node, host, "/-/buckets/photos", key=(session["id"], session["secret"])), 200)

    return check


def site(network):
    """Publishes a site and a preview. A pipeline then makes releases, which are rolled back."""
    dist = network.write("dist/_redirects", b"/* /index.html 200\n").parent
    network.write("dist/index.html", b"good")
    network.command("publish", dist, "www", "--domain", "www.example.org")
    network.write("dist/index.html", b"draft")
    network.command("publish", dist, "www", "--preview", "new-menu", "--domain", "*.preview.example.org")
    pipeline_key = ":".join(network.create_key("deploy", "--bucket", "www"))

    def check(node):
        expect_answer(visit(node, "www.example.org", "/a/deep/link"), 200, b"good")
        expect_answer(visit(node, "new-menu.preview.example.org", "/"), 200, b"draft")
        page = uuid.uuid4().hex.encode()
        network.write("dist/index.html", page)
        node.output("publish", dist, "www", GOSSIP_CDN_KEY=pipeline_key)
        expect_answer(visit(node, "www.example.org", "/"), 200, page)
        node.output("site", "rollback", "www")

    return check


class Origin(http.server.BaseHTTPRequestHandler):
    """Sends another body each time, so that a repeated body must come from the cache."""

    def do_GET(self):
        self.send_response(200)
        self.send_header("Cache-Control", "max-age=3600")
        self.send_header("Content-Type", "text/css")
        self.send_header("Content-Length", "32")
        self.end_headers()
        self.wfile.write(uuid.uuid4().hex.encode())

    def log_message(self, *_):
        pass


def names_a_node(name_server, name):
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(60)
        client.sendto(struct.pack("!6H", 1, 0, 1, 0, 0, 0) + labels + struct.pack("!BHH", 0, 1, 1), (name_server, 53))
        answer = client.recv(512)
    return any(socket.inet_aton(address) in answer for address in PUBLIC_ADDRESSES)


def cdn(network):
    """Caches a web server, and makes the nodes the name servers of a domain."""
    origin = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Origin)
    threading.Thread(target=origin.serve_forever, daemon=True).start()
    host = "blog.example.org"
    url = f"http://127.0.0.1:{origin.server_port}"
    network.command("site", "create", "blog", "--domain", host, "--origin", url, "--preset", "wordpress")
    network.command("dns", "set", "cdn.example.org", "--ns", "ns1.example.org,ns2.example.org,ns3.example.org")

    def check(node):
        cached = visit(node, host, "/style.css").body
        expect_answer(visit(node, host, "/style.css"), 200, cached)
        network.command("purge", f"http://{host}/style.css")
        purged = visit(node, host, "/style.css")
        expect(purged.status == 200 and purged.body != cached, "the purge had no effect")
        wait_until("the traffic has the path", lambda: "/style.css" in node.output("traffic", "blog"), pause=1)
        wait_until("the name server names a node", lambda: names_a_node(urlsplit(node.url).hostname, "cdn.example.org"), pause=0.2)

    return check


def operate(network):
    """Reads metrics, replaces a node, restarts all, adds a disk and an erasure code, and restores both kinds of backup."""
    first, second, _ = network.nodes
    content = os.urandom(len(VIDEO))
    network.command("put", network.write("hello.bin", content), "--to", "test", "--copies", "3")
    metrics_key = network.create_key("prometheus", "--may", "metrics")
    hosts = {node: network.point_at_nodes(f"{node.data.name}.example.org") for node in network.nodes}
    backup = network.folder / "backup"
    network.command("backup", backup)

    def restore(*source, **variables):
        first.stop(signal.SIGTERM)
        shutil.rmtree(first.data)
        run(network.binary, "restore", *source, "--data", first.data, **variables)
        first.start()
        network.await_health()

    network.await_health()
    second.destroy()
    second.start()
    network.await_health()
    for node in network.nodes:
        node.stop(signal.SIGTERM)
        node.start()
        network.await_health()
    restore(backup)

    disk = network.folder / "disk"
    disk.mkdir()
    run("mount", "-t", "tmpfs", "tmpfs", disk)
    atexit.register(run, "umount", "--lazy", disk)
    second.output("disk", "add", disk)
    network.command("data", "settings", "copies=2", "code=2+1")
    network.await_health()

    if network.has_remote_backup:
        identity = network.folder / "backup.key"
        run("age-keygen", "-o", identity)
        network.mc("mb", "old/backups")
        remote = f"http://{MINIO}/backups/cdn"
        network.command("backup", remote, "--recipient", run("age-keygen", "-y", identity).strip(), GOSSIP_CDN_REMOTE_KEY=MINIO_KEY)
        secret = first.environment["GOSSIP_CDN_SECRET"]
        restore(remote, "--identity", identity, GOSSIP_CDN_REMOTE_KEY=MINIO_KEY, GOSSIP_CDN_SECRET=secret)
    network.command("backup", backup)

    def check(node):
        expect_answer(visit(node, hosts[node], "/metrics", key=metrics_key), 200)
        expect_answer(node.request("GET", "/test/hello.bin"), 200, content)
        if node is first:
            network.await_health()
            network.command("backup", backup)

    return check


JOBS = {job.__name__: job for job in (minio, photos, site, cdn, operate)}


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--binary", type=Path, default=Path(os.environ["TARGET"]) / "debug/gossip-cdn")
    parser.add_argument("--order", action="append", help="jobs, separated by commas; may be given several times")
    parser.add_argument("--no-remote-backup", action="store_true", help="for a build without the feature remote-backup")
    options = parser.parse_args()
    for program in "minio", "mc", "age-keygen":
        expect(shutil.which(program), f"{program} is missing; the header of this script says what it needs")
    run("ip", "link", "set", "lo", "up")
    for order in options.order or ORDERS:
        print(f"A new network, for {order}")
        network = Installation(options.binary.resolve(), temporary_folder(), not options.no_remote_backup)
        checks = {}
        for name in order.split(","):
            checks[name] = JOBS[name](network)
            for check in checks.values():
                for node in network.nodes:
                    check(node)
            print(f"{now():4.0f} s after {name}, these work at every node: {', '.join(checks)}")
        network.close()


if __name__ == "__main__":
    main()
