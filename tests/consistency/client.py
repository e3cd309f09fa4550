"""An S3 client that sends each request exactly once, over one connection. It needs far less CPU than an SDK."""

import hashlib
import hmac
import http.client
import re
import time
from typing import NamedTuple
from urllib.parse import quote, urlencode

from history import NO_ANSWER, NOT_SENT

KEY, SECRET = "root", "the secret of the test network"
BUCKET = "checked"
_START = time.monotonic()


def now():
    """Seconds since the start of the run."""
    return time.monotonic() - _START


class Answer(NamedTuple):
    status: int | str
    headers: dict = {}
    body: bytes = b""

    def elements(self, name):
        """The contents of all XML elements with this name."""
        return re.findall(f"<{name}>(.*?)</{name}>", self.body.decode(errors="replace"), re.DOTALL)


class Client:
    def __init__(self, authority, timeout, key=(KEY, SECRET)):
        self.authority, self._key = authority, key
        self._connection = http.client.HTTPConnection(authority, timeout=timeout)

    def send(self, method, target, body=None, headers=(), streams=False):
        """With `streams`, the body of the answer is a file, from which the caller reads."""
        try:
            if not self._connection.sock:
                self._connection.connect()
        except OSError:
            return Answer(NOT_SENT)
        try:
            self._connection.request(method, target, body, dict(headers))
            response = self._connection.getresponse()
            return Answer(response.status, response.headers, response if streams else response.read())
        except (OSError, http.client.HTTPException):
            self._connection.close()
            return Answer(NO_ANSWER)

    def s3(self, method, key="", body=None, headers=(), query=(), streams=False):
        """Sends a request for a key of the bucket, with a signature of version 4."""
        path, date = f"/{BUCKET}/{key}".rstrip("/"), time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        query = urlencode(sorted(dict(query).items()), quote_via=quote)
        headers = {"host": self.authority, "x-amz-content-sha256": "UNSIGNED-PAYLOAD", "x-amz-date": date, **dict(headers)}
        names, scope = ";".join(sorted(headers)), f"{date[:8]}/us-east-1/s3/aws4_request"
        lines = "".join(f"{name}:{value}\n" for name, value in sorted(headers.items()))
        digest = hashlib.sha256(f"{method}\n{path}\n{query}\n{lines}\n{names}\nUNSIGNED-PAYLOAD".encode()).hexdigest()
        secret = f"AWS4{self._key[1]}".encode()
        for step in scope.split("/"):
            secret = hmac.digest(secret, step.encode(), "sha256")
        signature = hmac.digest(secret, f"AWS4-HMAC-SHA256\n{date}\n{scope}\n{digest}".encode(), "sha256").hex()
        headers["authorization"] = f"AWS4-HMAC-SHA256 Credential={self._key[0]}/{scope}, SignedHeaders={names}, Signature={signature}"
        return self.send(method, f"{path}?{query}" if query else path, body, headers, streams)
