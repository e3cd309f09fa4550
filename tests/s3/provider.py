"""An issuer of identity tokens for workloads, which can also make wrong ones, change its keys and go down."""

import base64
import hashlib
import hmac
import json
import threading
import time
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa, utils

AUDIENCE = "gossip-cdn"


def encoded(value):
    data = value if isinstance(value, bytes) else json.dumps(value).encode()
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


class Provider:
    def __init__(self):
        self.is_down, self.requests = False, 0
        self.new_keys()
        provider = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self):
                provider.requests += 1
                metadata = {"issuer": provider.issuer, "jwks_uri": f"{provider.issuer}/keys"}
                body = (provider.jwks() if self.path == "/keys" else json.dumps(metadata)).encode()
                self.send_response(503 if provider.is_down else 200)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *_):
                pass

        server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.issuer = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, daemon=True).start()

    def new_keys(self):
        self.generation = uuid.uuid4().hex
        self.rsa, self.ec, self.ed = rsa.generate_private_key(65537, 2048), ec.generate_private_key(ec.SECP256R1()), ed25519.Ed25519PrivateKey.generate()

    def jwks(self):
        point = self.ec.public_key().public_numbers()
        keys = {
            "RS256": {"kty": "RSA", "n": encoded(self.rsa.public_key().public_numbers().n.to_bytes(256)), "e": "AQAB"},
            "ES256": {"kty": "EC", "crv": "P-256", "x": encoded(point.x.to_bytes(32)), "y": encoded(point.y.to_bytes(32))},
            "EdDSA": {"kty": "OKP", "crv": "Ed25519", "x": encoded(self.ed.public_key().public_bytes_raw())},
        }
        return json.dumps({"keys": [key | {"kid": self.generation + algorithm} for algorithm, key in keys.items()]})

    def token(self, algorithm="RS256", **claims):
        """A claim whose value is `None` is left out."""
        claims = {"iss": self.issuer, "aud": [AUDIENCE], "sub": "job", "exp": int(time.time()) + 600} | claims
        payload = {name: value for name, value in claims.items() if value is not None}
        signed = f"{encoded({'alg': algorithm, 'kid': self.generation + algorithm})}.{encoded(payload)}".encode()
        sign = {
            "RS256": lambda: self.rsa.sign(signed, padding.PKCS1v15(), hashes.SHA256()),
            "ES256": lambda: b"".join(half.to_bytes(32) for half in utils.decode_dss_signature(self.ec.sign(signed, ec.ECDSA(hashes.SHA256())))),
            "EdDSA": lambda: self.ed.sign(signed),
            "HS256": lambda: hmac.digest(b"secret", signed, hashlib.sha256),
            "none": lambda: b"",
        }
        return f"{signed.decode()}.{encoded(sign[algorithm]())}"
