"""Reads the files and commands of a recipe from the guide, and runs them against three nodes.

Only the guide's domain, its addresses and its placeholders are replaced.
"""

import functools
import http.client
import os
import re
import socket
import ssl
import tempfile
import threading
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import urlsplit

from cdn import AUTHORITY, FOLDER, NODES, ORIGIN, ROOT_KEY, Application, network, run
from harness import Answer

HERE = Path(__file__).resolve().parent
GUIDES = HERE.parents[1] / "docs/guides"
MODULES = Path(os.environ["TARGET"]) / "recipes/node_modules"
VISITOR = "127.0.0.77"
# A login begins at the first node and comes back to the second. Thumbor fetches from the third.
HOSTS = {"pr-7.team": NODES[0], "team": NODES[1], "shop": NODES[0], "pictures": NODES[2], "app": NODES[0], "cdn": NODES[1]}


@functools.cache
def resolve_names():
    lines = [f"{address} {name}.example.test\n" for name, address in HOSTS.items()]
    (FOLDER / "hosts").write_text("127.0.0.1 localhost\n" + "".join(lines))
    run("mount", "--bind", FOLDER / "hosts", "/etc/hosts")


def ask(url, at=NODES[0], method="GET", headers=(), source=VISITOR):
    """Sends one request from the address `source` to the address `at`, with the path and the query as they are."""
    parts = urlsplit(url)
    plain = socket.create_connection((at, parts.port or 443), timeout=120, source_address=(source, 0))
    with closing(http.client.HTTPConnection(parts.netloc)) as connection:
        connection.sock = ssl.create_default_context(cafile=AUTHORITY).wrap_socket(plain, server_hostname=parts.hostname)
        connection.request(method, url.removeprefix(f"https://{parts.netloc}"), headers={"Host": parts.netloc, **dict(headers)})
        response = connection.getresponse()
        return Answer(response.status, response.headers, response.read())


def cookie_header(cookies):
    return {"Cookie": "; ".join(f"{name}={value}" for name, value in cookies.items())}


class Recorder(BaseHTTPRequestHandler):
    """An application that answers with a cacheable page or accepts a WebSocket, and keeps each request."""

    BODY = b"the application's page"
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        if self.headers["User-Agent"] != "gossip-cdn-probe":
            self.server.requests.append((self.path, self.headers))
        self.close_connection = True
        if self.headers["Upgrade"]:
            self.send_response(101)
            self.send_header("Connection", "Upgrade")
            self.send_header("Upgrade", "websocket")
            self.end_headers()
            return
        self.send_response(200)
        self.send_header("Connection", "close")
        self.send_header("Content-Type", "text/plain")
        self.send_header("Cache-Control", "public, max-age=3600")
        self.send_header("ETag", '"1"')
        self.send_header("Content-Length", len(self.BODY))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(self.BODY)

    do_HEAD = do_POST = do_DELETE = do_GET

    def log_message(self, *_):
        pass


class Recipe(Application):
    """The tests of the section `heading` of `guide`, or of all of it without a heading.

    A subclass follows it in `install`, and so creates the site `site`.
    """

    guide = GUIDES / "recipes.md"
    heading = None
    placeholders = {}

    @classmethod
    def setUpClass(cls):
        resolve_names()
        cls.nodes = network(cls.port)
        cls.folder = Path(tempfile.mkdtemp(dir=FOLDER))
        (cls.folder / "node_modules").symlink_to(MODULES)
        cls.addClassCleanup(cls.nodes[0].output, "site", "rm", cls.site)
        cls.install()

    @classmethod
    def block(cls, containing):
        """The only block of code in the section that contains this text."""
        section = cls.guide.read_text()
        if cls.heading:
            section = section.split(f"\n## {cls.heading}\n")[1].split("\n## ")[0]
        [text] = [text for text in re.findall(r"^```\w+\n(.*?)^```", section, re.M | re.S) if containing in text]
        text = re.sub(r"(example\\?\.)org", r"\1test", text)
        for placeholder, value in {"10.0.0.5": ORIGIN, "127.0.0.1": ORIGIN, **cls.placeholders}.items():
            text = re.sub(rf"\b{re.escape(placeholder)}\b", value, text)
        return text

    @classmethod
    def save(cls, name, content):
        file = cls.folder / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(content.encode() if isinstance(content, str) else content)

    @classmethod
    def operator(cls):
        """The options of a process in which `gossip-cdn` acts as the operator."""
        variables = {"HOME": cls.folder, "GOSSIP_CDN_NODE": cls.nodes[0].url, "GOSSIP_CDN_KEY": ":".join(ROOT_KEY)}
        return {"cwd": cls.folder, "env": os.environ | variables}

    @classmethod
    def shell(cls, script):
        return run("bash", "-euc", script, **cls.operator())

    @classmethod
    def apply(cls, text):
        """Replaces the site with a variation of the guide's."""
        cls.save("variation.toml", text)
        cls.shell(f"gossip-cdn site apply {cls.site} variation.toml --yes")

    @classmethod
    def serve_block(cls, port, program, more="", **variables):
        """Starts a server with the guide's command, and with `more` flags."""
        script = cls.block(f"{program} --").replace(f"{program} --", f"exec {program} {more} --")
        return cls.serve(port, "bash", "-euc", script, **variables)

    @classmethod
    def record(cls, port):
        """Starts a `Recorder`, and returns the growing list of its requests, each a target and headers."""
        server = ThreadingHTTPServer((ORIGIN, port), Recorder)
        server.requests = []
        threading.Thread(target=server.serve_forever, daemon=True).start()
        cls.addClassCleanup(lambda: (server.shutdown(), server.server_close()))
        return server.requests
