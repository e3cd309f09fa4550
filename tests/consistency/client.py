"""An S3 client that sends each request exactly once, over one connection. It needs far less CPU than an SDK."""

import hashlib
import hmac
import time
from urllib.parse import quote, urlencode

from harness import Connection

KEY, SECRET = "root", "the secret of the test network"
BUCKET = "checked"


class Client(Connection):
    def __init__(self, authority, timeout, key=(KEY, SECRET)):
        super().__init__(authority, timeout)
        self.key = key

    def native(self, method, path, body=None):
        """Sends a request to the native API."""
        return self.send(method, path, body, {"authorization": "Bearer " + ":".join(self.key)})

    def s3(self, method, key="", body=None, headers=(), query=(), streams=False, bucket=BUCKET):
        """Sends a request for a key of the bucket, with a signature of version 4."""
        path, date = f"/{bucket}/{key}".rstrip("/"), time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        query = urlencode(sorted(dict(query).items()), quote_via=quote)
        headers = {"host": self.authority, "x-amz-content-sha256": "UNSIGNED-PAYLOAD", "x-amz-date": date, **dict(headers)}
        names, scope = ";".join(sorted(headers)), f"{date[:8]}/us-east-1/s3/aws4_request"
        lines = "".join(f"{name}:{value}\n" for name, value in sorted(headers.items()))
        digest = hashlib.sha256(f"{method}\n{path}\n{query}\n{lines}\n{names}\nUNSIGNED-PAYLOAD".encode()).hexdigest()
        secret = f"AWS4{self.key[1]}".encode()
        for step in scope.split("/"):
            secret = hmac.digest(secret, step.encode(), "sha256")
        signature = hmac.digest(secret, f"AWS4-HMAC-SHA256\n{date}\n{scope}\n{digest}".encode(), "sha256").hex()
        headers["authorization"] = f"AWS4-HMAC-SHA256 Credential={self.key[0]}/{scope}, SignedHeaders={names}, Signature={signature}"
        return self.send(method, f"{path}?{query}" if query else path, body, headers, streams)
