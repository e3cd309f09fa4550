"""Both APIs give the same verdicts and store the same objects, because they share one set of rules."""

import base64
import http.client
import itertools
import uuid
from urllib.parse import urlsplit

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from harness import wait_until
from nodes import KEY, SECRET, Node, WithBucket, client, send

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
                self.assertEqual(native("PUT", url, node.admin_key(), body=b"1").status // 100, 2)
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

    def test_a_key_has_the_same_rights_at_both_apis(self):
        self.check(self.a, [
            ("local", None, [], "", "r"),
            ("remote", None, REMOTE, "", "r"),
            ("root", (KEY, SECRET), REMOTE, "rwd", "rwd"),
            ("read", self.a.issue("read"), REMOTE, "r", "r"),
            ("write", self.a.issue("write"), REMOTE, "w", "rw"),
            ("create", self.a.issue("create"), REMOTE, "", "r"),
            ("delete", self.a.issue("delete"), REMOTE, "d", "rd"),
            ("admin", self.a.issue("admin"), REMOTE, "rwd", "rwd"),
            ("another bucket", self.a.issue(f"admin:{self.bucket}"), REMOTE, "", "r"),
        ])

    def test_a_node_without_a_root_key_treats_a_client_the_same_at_both_apis(self):
        for flags, rights in [([], "rwd"), (["--closed"], "")]:
            node = Node(*flags, has_root_key=False)
            self.check(node, [("anonymous", None, lines, rights, rights or "r") for lines in [[], REMOTE]])
            node.kill()

    def test_shared_caches_may_keep_only_public_objects(self):
        def caching(answer, status=200):
            self.assertEqual(answer.status, status)
            return answer.getheader("Cache-Control"), answer.getheader("Expires")

        stored, private, root = ("public, max-age=60", FUTURE), ("private, no-cache", None), (KEY, SECRET)
        tag = s3("PUT", self.url, root, [*zip(["Cache-Control", "Expires"], stored)]).getheader("ETag")
        self.assertEqual([caching(api("GET", self.url, root)) for api in [native, s3]], [private] * 2)
        self.assertEqual(caching(s3("GET", self.url, root, [("If-None-Match", tag)]), 304), private)
        self.assertEqual(caching(s3("GET", f"{self.a.url}/{self.bucket}", root)), private)
        self.assertEqual(caching(s3("GET", self.url + "-missing", root), 404), ("no-store", None))
        for version in ["s3", "s3v4"]:
            sign = client(self.a.url, signature_version=version).generate_presigned_url
            for more in [{}, {"ResponseCacheControl": "public", "ResponseExpires": FUTURE}]:
                self.assertEqual(caching(send("GET", sign("get_object", {**self.at, **more}))), private)
            self.assertEqual(caching(send("HEAD", sign("head_object", self.at))), private)
        metadata = s3("HEAD", self.url, root)
        self.assertEqual((caching(metadata), metadata.getheader("Vary")), (stored, "Authorization, Origin"))

        self.a.ask("PATCH", f"/-/buckets/{self.bucket}?public=true&listable=true")
        self.assertEqual([caching(native("GET", self.url, None)), caching(s3("GET", self.url, root))], [stored] * 2)
        self.assertEqual(caching(s3("GET", self.url, root, [("If-None-Match", tag)]), 304), stored)
        for url in [self.url, f"{self.a.url}/{self.bucket}/"]:
            self.assertEqual(caching(s3("GET", url, None)), ("no-store", None))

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
                    read = s3("HEAD", url, (KEY, SECRET))
                    found = {name: read.getheader(name) for name in STORED if read.getheader(name)}
                    if stored is None:
                        self.assertEqual((written.status, read.status), (400, 404))
                    else:
                        self.assertEqual((written.status // 100, found), (2, {**stored, "Content-Type": "image/png"}))

    def test_the_same_preconditions_give_the_same_status(self):
        self.a.s3.put_object(**self.at, Body=b"1")
        wait_until("a date in the future gives 304", lambda: native("GET", self.url, (KEY, SECRET), [("If-Modified-Since", FUTURE)]).status == 304)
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
