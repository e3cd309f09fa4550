"""Starts the servers of a site on loopback, with the helpers of benches/cache."""

import json
import os
import subprocess

from harness import wait_until
from peer_servers import tls_directives
from servers import KEY, NAME, Nodes, Server, certify, get


class Site(Nodes):
    """Nodes that serve the folder `root`, once it is published."""

    def __init__(self, count):
        self.count = count

    def start(self):
        self.root, (certificate, key) = self.folder / "root", certify(self.folder)
        self.root.mkdir()
        self.options = "--tls-cert", certificate, "--tls-key", key
        super().start()

    def create_site(self):
        """The first release does that."""

    def command(self, number, *words):
        """Starts a command that the caller may kill."""
        settings = {"GOSSIP_CDN_KEY": KEY, "GOSSIP_CDN_NODE": self.members[number].url}
        return subprocess.Popen(
            [self.binary, *words],
            env=os.environ | settings,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )

    def publish(self, page):
        """Returns when all nodes serve that page."""
        (self.root / "index.html").write_text(page)
        self.members[0].output("publish", self.root, "site", "--domain", NAME)
        wait_until(
            "all nodes serve the page",
            lambda: all(get(port, "/").data.decode() == page for port in self.ports),
        )

    def objects(self):
        """The size of each object in the site's bucket."""
        pages = map(json.loads, self.members[0].output("ls", "-r", "--json", "site").splitlines())
        return {found["key"]: found["size"] for page in pages for found in page["objects"]}


class Peer(Server):
    """nginx with the files of a site."""

    def __init__(self, site, settings="", listen=""):
        self.site, self.settings, self.listen = site, settings, listen

    def start(self):
        keys = tls_directives(self.site.options[1], self.site.options[3])
        self.nginx(keys, f"root {self.site.root}; {self.settings}", listen=self.listen)
