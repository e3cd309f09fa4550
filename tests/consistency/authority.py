"""A certificate authority for the hosts of a `Network`: Pebble, which checks names at the resolver of `Names`."""

import json
import socket
import ssl
import subprocess

from cluster import wait_until
from names import ADDRESSES

ADDRESS = ADDRESSES[socket.AF_INET]


class Authority:
    """Runs while it is entered. It connects to port 7701 of a name, in the place of 443."""

    def __init__(self, folder):
        self._folder = folder

    def __enter__(self):
        own = ["-subj", "/CN=pebble", "-addext", f"subjectAltName=IP:{ADDRESS}", "-addext", "basicConstraints=CA:FALSE"]
        request = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-keyout", "pebble.key", "-out", "pebble.pem", *own]
        subprocess.run(request, cwd=self._folder, check=True, capture_output=True)
        settings = {"listenAddress": f"{ADDRESS}:14000", "tlsPort": 7701, "certificate": "pebble.pem", "privateKey": "pebble.key"}
        (self._folder / "pebble.json").write_text(json.dumps({"pebble": settings}))
        command = ["env", "PEBBLE_VA_NOSLEEP=1", "PEBBLE_WFE_NONCEREJECT=0", "pebble", "-config", "pebble.json"]
        self._process = subprocess.Popen(command, cwd=self._folder, stdout=subprocess.DEVNULL)
        wait_until("the authority listens", lambda: public_key(f"{ADDRESS}:14000", None))
        return self

    def __exit__(self, *_):
        self._process.kill()
        self._process.wait()

    def serve(self, node):
        """From its next start on, the node gets the certificates of its sites here."""
        node.flags += "--acme", "--acme-directory", f"https://{ADDRESS}:14000/dir"
        node.environment["SSL_CERT_FILE"] = self._folder / "pebble.pem"


def public_key(authority, name):
    """The key of the certificate that a server shows for a name. `None` if it shows none for that name."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    host, port = authority.split(":")
    try:
        with context.wrap_socket(socket.create_connection((host, int(port)), 5), server_hostname=name) as connection:
            certificate = connection.getpeercert(binary_form=True)
    except OSError:
        return None
    if name and name.encode() not in certificate:
        return None
    return subprocess.run(["openssl", "x509", "-inform", "DER", "-pubkey", "-noout"], input=certificate, capture_output=True, check=True).stdout
