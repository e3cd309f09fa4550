"""Both APIs give the same verdicts and store the same objects, because they share one set of rules."""

import base64
import http.client
import itertools
import uuid
from urllib.parse import urlsplit

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from nodes import KEY, SECRET, Node, WithBucket, eventually

REMOTE = [("X-Forwarded-For", "192.168.0.9")]
STORED = ["Cache-Control", "Content-Disposition", "Content-Encoding", "Content-Language", "Content-Type", "x-amz-meta-a"]
PAST, FUTURE = "Mon, 01 Jan 2001 00:00:00 GMT", "Fri, 01 Jan 2100 00:00:00 GMT"


def exchange(method, url, lines, body):
    """One request with exactly these header lines."""
    parts = urlsplit(url)
    connection = http.client.HTTPConnection(parts.netloc, timeout=60)
    connection.putrequest(method, parts.path + "?" * bool(parts.query) + parts.query)
    for name, value in [*lines, ("Content-Length", str(len(body)))]:
        connection.putheader(name, value)
    connection.endheaders(body)
    answer = connection.getresponse()
    answer.data = answer.read()
    connection.close()
    return answer


def native(method, url, pair, lines=(), body=b""):
    password = [("Authorization", "Basic " + base64.b64encode(":".join(pair).encode()).decode())] if pair else []
    answer = exchange(method, url, [*lines, *password], body)
    assert not answer.getheader("x-amz-request-id")
    return answer


def s3(method, url, pair, lines=(), body=b""):
    request = AWSRequest(method, url + "?x-id=Any", {name: value for name, value in lines if name.startswith("x-amz-")}, body)
    if pair:
        S3SigV4Auth(Credentials(*pair), "s3", "gossip").add_auth(request)
    unsigned = [(name, value) for name, value in lines if not name.startswith("x-amz-")]
    answer = exchange(method, request.url, [*unsigned, *request.headers.items()], body)
    assert answer.getheader("x-amz-request-id")
    return answer


class Parity(WithBucket):
    def rights(self, node, bucket, pair, lines):
        """The operations that a client may do, as letters. Both APIs must agree on each."""
        url, allowed = f"{node.url}/{bucket}/key", ""
        for letter, method in zip("rwd", ["GET", "PUT", "DELETE"]):
            statuses = []
            for api in [native, s3]:
                self.assertEqual(exchange("PUT", url, [("Authorization", f"Bearer {node.admin_token()}")], b"1").status // 100, 2)
                statuses.append(api(method, url, pair, lines).status)
            verdicts = {{200: True, 204: True, 401: False, 403: False}[status] for status in statuses}
            self.assertEqual(len(verdicts), 1, f"{method}: {statuses}")
            allowed += letter * verdicts.pop()
        return allowed

    def check(self, node, table):
        """Each row has a client, and its rights in a private and in a public bucket."""
        private, public = uuid.uuid4().hex, uuid.uuid4().hex
        node.ask("PUT", f"/-/buckets/{public}")
        node.ask("PATCH", f"/-/buckets/{public}?public=true")
        for name, pair, lines, *expected in table:
            with self.subTest(flags=node.flags, client=name):
                self.assertEqual([self.rights(node, bucket, pair, lines) for bucket in [private, public]], expected)

    def test_an_issued_pair_has_the_same_rights_at_both_apis(self):
        def pair(may):
            issued = self.a.ask("POST", f"/tokens?s3=true&may={may}")
            return issued["id"], issued["secret"]

        revoked = pair("read,write,delete")
        self.a.ask("DELETE", f"/tokens/{revoked[0]}")
        self.check(self.a, [
            ("read", pair("read"), REMOTE, "r", "r"),
            ("write", pair("write"), REMOTE, "w", "rw"),
            ("delete", pair("delete"), REMOTE, "d", "rd"),
            ("admin", pair("admin"), REMOTE, "rwd", "rwd"),
            ("revoked", revoked, REMOTE, "", "r"),
        ])

    def test_every_kind_of_node_treats_a_client_the_same_at_both_apis(self):
        # Flags, whether the node has a key pair, and the rights of a local and of a remote client in a private bucket.
        for flags, has_pair, local, remote in [
            ([], False, "rwd", "rwd"),
            ([], True, "r", "r"),
            (["--closed"], False, "rwd", ""),
            (["--closed"], True, "", ""),
            (["--closed", "--private"], False, "rwd", ""),
            (["--closed", "--public-url", "https://files.example.org"], False, "", ""),
            (["--closed", "--open-clients"], False, "rwd", "rwd"),
            (["--closed", "--open-clients"], True, "r", "r"),
        ]:
            node = Node(*flags, has_pair=has_pair)
            table = [("local", None, [], local, local or "r"), ("remote", None, REMOTE, remote, remote or "r")]
            self.check(node, table + has_pair * [("own pair", (KEY, SECRET), REMOTE, "rwd", "rwd")])
            node.kill()

    def test_the_same_headers_make_the_same_object(self):
        for lines, stored in [
            ([("Cache-Control", "max-age=60"), ("x-amz-meta-a", "b")], {"Cache-Control": "max-age=60", "x-amz-meta-a": "b"}),
            ([("Content-Language", "de"), ("Content-Language", "en")], {"Content-Language": "de, en"}),
            ([("Content-Encoding", "gzip"), ("Set-Cookie", "a=b")], {"Content-Encoding": "gzip"}),
            ([("Content-Language", b"\xff")], None),
            ([("x-amz-meta-a", "b" * 9000)], None),
        ]:
            for api in [native, s3]:
                with self.subTest(api=api.__name__, lines=str(lines)[:60]):
                    url = f"{self.url}-{uuid.uuid4().hex}"
                    written = api("PUT", url, (KEY, SECRET), [*lines, ("Content-Type", "image/png")], b"1")
                    read = s3("GET", url, (KEY, SECRET))
                    found = {name: read.getheader(name) for name in STORED if read.getheader(name)}
                    if stored is None:
                        self.assertEqual((written.status, read.status), (400, 404))
                    else:
                        self.assertEqual((written.status // 100, found), (2, {**stored, "Content-Type": "image/png"}))

    def test_the_same_preconditions_give_the_same_status(self):
        self.a.s3.put_object(**self.at, Body=b"1")
        eventually(lambda: native("GET", self.url, (KEY, SECRET), [("If-Modified-Since", FUTURE)]).status == 304)
        table = [
            ({"If-Match": "TAG"}, 200),
            ({"If-Match": '"other"'}, 412),
            ({"If-Match": "TAG", "If-Unmodified-Since": PAST}, 200),
            ({"If-Unmodified-Since": PAST}, 412),
            ({"If-None-Match": "TAG"}, 304),
            ({"If-None-Match": '"other"', "If-Modified-Since": FUTURE}, 200),
            ({"If-Modified-Since": FUTURE}, 304),
            ({"If-Modified-Since": PAST}, 200),
        ]
        for (headers, status), api in itertools.product(table, [native, s3]):
            tag = api("GET", self.url, (KEY, SECRET)).getheader("ETag")
            lines = [(name, value.replace("TAG", tag)) for name, value in headers.items()]
            self.assertEqual(api("GET", self.url, (KEY, SECRET), lines).status, status, (api.__name__, headers))
