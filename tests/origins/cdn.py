"""Three nodes with HTTPS, and what every application behind them needs: a name, a certificate, visitors, a browser."""

import atexit
import functools
import http.client
import os
import shutil
import socket
import ssl
import subprocess
import tempfile
import unittest
from pathlib import Path

from harness import Answer, Node, expect, make_equal, temporary_folder, wait_until
from playwright.sync_api import expect as expect_on_page
from playwright.sync_api import sync_playwright

NODES = ["127.0.0.11", "127.0.0.12", "127.0.0.13"]
ORIGIN = "127.0.0.20"
PASSWORD = "a-password-for-this-test"
ROOT_KEY = "root", "a-secret-for-these-nodes"
FOLDER = temporary_folder()
AUTHORITY, CERTIFICATE, KEY = FOLDER / "authority.pem", FOLDER / "certificate.pem", FOLDER / "key.pem"


def run(*command, **options):
    """What a successful command prints."""
    ended = subprocess.run(list(map(str, command)), capture_output=True, text=True, **options)
    expect(ended.returncode == 0, f"{command} exited with {ended.returncode}: {ended.stdout}{ended.stderr}")
    return ended.stdout


@functools.cache
def certify():
    new = "openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes"
    run(*new, "-subj", "/CN=authority", "-keyout", FOLDER / "authority.key", "-out", AUTHORITY)
    signed = "-CA", AUTHORITY, "-CAkey", FOLDER / "authority.key", "-addext", "basicConstraints=CA:FALSE"
    run(*new, *signed, "-subj", "/CN=sites", "-addext", "subjectAltName=DNS:*.example.test,DNS:*.team.example.test", "-keyout", KEY, "-out", CERTIFICATE)


@functools.cache
def network(port):
    certify()
    binary = Path(os.environ["TARGET"]) / "debug/gossip-cdn"
    flags = "--log", "warn", "--tls-cert", CERTIFICATE, "--tls-key", KEY
    nodes = []
    for address in NODES:
        redirect = ["--redirect-from", f"{address}:80"] if port == 443 else []
        nodes.append(Node(binary, FOLDER / f"{address}-{port}", *flags, *redirect, listen=f"{address}:{port}", root_key=ROOT_KEY))
    make_equal(nodes)
    for node in nodes:
        node.environment["SSL_CERT_FILE"] = AUTHORITY
        node.start()
    wait_until("the nodes are ready", lambda: all(node.request("GET", "/readyz", check=False).status == 200 for node in nodes), pause=0.1)
    return nodes


@functools.cache
def browser():
    playwright = sync_playwright().start()
    atexit.register(playwright.stop)
    expect_on_page.set_options(timeout=60_000)
    return playwright.chromium.launch(executable_path=shutil.which("chromium"), args=["--no-proxy-server", "--ignore-certificate-errors"])


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex((ORIGIN, port)) == 0


def is_hit(answer):
    return "; hit" in answer.headers["cache-status"]


class Application(unittest.TestCase):
    """The tests of an application on one port. A subclass starts it in `install`, which returns the URL of the origin."""

    site = None
    port = 443

    @classmethod
    def setUpClass(cls):
        cls.nodes = network(cls.port)
        cls.name = f"{cls.site}.example.test"
        cls.host = cls.name if cls.port == 443 else f"{cls.name}:{cls.port}"
        cls.url = f"https://{cls.host}"
        cls.folder = Path(tempfile.mkdtemp(dir=FOLDER))
        (cls.folder / "hosts").write_text(f"127.0.0.1 localhost\n{NODES[0]} {cls.name}\n")
        run("mount", "--bind", cls.folder / "hosts", "/etc/hosts")
        cls.addClassCleanup(run, "umount", "/etc/hosts")
        cls.origin = cls.install()
        cls.addClassCleanup(cls.nodes[0].output, "site", "rm", cls.site)
        cls.nodes[0].output("site", "create", cls.site, "--domain", cls.name, "--origin", cls.origin)

    @classmethod
    def serve(cls, port, *command, **variables):
        """Starts a server, and waits until it listens on this port of the origin's address."""
        log = cls.folder / f"{port}.log"
        with log.open("w") as output:
            options = {"cwd": cls.folder, "env": os.environ | variables, "stdout": output, "stderr": output}
            process = subprocess.Popen(list(map(str, command)), **options)
        cls.addClassCleanup(lambda: (process.terminate(), process.wait()))
        wait_until(f"{command[0]} listens", lambda: process.poll() is not None or is_listening(port), seconds=120, pause=0.1)
        expect(process.poll() is None, f"{command[0]} has ended: {log.read_text()}")
        return process

    @classmethod
    def nginx(cls, server):
        """Starts the web server that was public before the nodes, and returns its URL."""
        paths = "".join(f"{kind}_temp_path {cls.folder}/{kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
        (cls.folder / "nginx.conf").write_text(
            f"daemon off; master_process off; user root; pid {cls.folder}/pid; events {{}}"
            f"http {{ {paths} include /etc/nginx/mime.types; access_log off; client_max_body_size 0; gzip on;"
            f"server {{ listen {ORIGIN}:{cls.port} ssl default_server; ssl_reject_handshake on; }}"
            f"server {{ listen {ORIGIN}:{cls.port} ssl; server_name {cls.name};"
            f"ssl_certificate {CERTIFICATE}; ssl_certificate_key {KEY}; {server} }} }}"
        )
        cls.serve(cls.port, "nginx", "-e", "stderr", "-c", cls.folder / "nginx.conf")
        return f"https://{ORIGIN}:{cls.port}"

    def get(self, path, node=0, **headers):
        """Asks one of the nodes, with only these headers."""
        return self.ask("GET", path, node, headers)

    def ask(self, method, path, node, headers, body=None):
        connection = http.client.HTTPConnection(self.name, timeout=120)
        plain = socket.create_connection((NODES[node], self.port), timeout=120)
        connection.sock = ssl.create_default_context(cafile=AUTHORITY).wrap_socket(plain, server_hostname=self.name)
        connection.request(method, path, body, headers={"Host": self.host, **headers})
        response = connection.getresponse()
        answer = Answer(response.status, response.headers, response.read())
        connection.close()
        return answer

    def new_visitor(self):
        """A page in a browser without cookies."""
        context = browser().new_context()
        context.set_default_timeout(60_000)
        self.addCleanup(context.close)
        return context.new_page()

    def cookies_of(self, page):
        return "; ".join(f"{cookie['name']}={cookie['value']}" for cookie in page.context.cookies(self.url))
