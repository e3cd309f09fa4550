"""A real MinIO and a node behind one interface, each with a receiver for its events.

Each server makes its own ids. Commands and answers have names in their place, such as `version3` and `upload1`.
"""

import atexit
import base64
import datetime
import hashlib
import http.server
import json
import os
import re
import subprocess
import threading
from typing import NamedTuple
from urllib.parse import quote, urlencode

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from harness import Connection, expect, free_address, wait_until
from nodes import FOLDER, KEY, SECRET, Node, send

from .answers import Field, from_json, from_xml

# The parameter that continues a list, by the element that has its value.
CURSORS = {
    "NextMarker": "marker",
    "NextContinuationToken": "continuation-token",
    "NextKeyMarker": "key-marker",
    "NextVersionIdMarker": "version-id-marker",
    "NextUploadIdMarker": "upload-id-marker",
    "NextPartNumberMarker": "part-number-marker",
}
ISO_DATE = re.compile(r"(\d{4})-\d\d-\d\dT[\d:.]+(Z|[+-]\d\d:\d\d)")
HTTP_DATE = re.compile(r"\w{3}, \d\d \w{3} (\d{4}) [\d:]{8} GMT")


class Version(NamedTuple):
    """An entry of ListObjectVersions. A delete marker has no entity tag."""

    key: str
    id: str
    etag: str | None


class Answer(NamedTuple):
    """`status` has the code of an error too. For a program, it says whether that has failed."""

    status: str
    fields: tuple

    def xml(self):
        return next((field for field in self.fields if field.name == "xml"), Field("xml"))

    def is_truncated(self):
        return self.xml().text_of("IsTruncated") == "true"


def without_present_time(text):
    """Replaces the dates that a server takes from its clock. Those in commands are years away."""
    year = datetime.date.today().year
    for pattern, name in (ISO_DATE, "ISO-DATE"), (HTTP_DATE, "HTTP-DATE"):
        text = pattern.sub(lambda date: name if abs(int(date[1]) - year) <= 1 else date[0], text)
    return text


class Server:
    """`events` has the messages that have arrived. A subclass starts the server, and sets `authority`."""

    def __init__(self):
        self.bucket, self.ids, self.cursor = None, {}, {}
        events = self.events = []

        class Handler(http.server.BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_POST(self):
                events.append(json.loads(self.rfile.read(int(self.headers["content-length"]))))
                self.wfile.write(b"HTTP/1.1 204 No Content\r\n\r\n")

        receiver = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        threading.Thread(target=receiver.serve_forever, daemon=True).start()
        self.webhook = f"http://127.0.0.1:{receiver.server_port}/"

    def use_bucket(self, bucket):
        self.bucket, self.ids = bucket, {}

    def name_id(self, kind, id):
        if id and id != "null" and id not in self.ids.values():
            self.ids[f"{kind}{sum(name.startswith(kind) for name in self.ids) + 1}"] = id

    def with_ids(self, text):
        return re.sub(r"(version|upload)\d+", lambda name: self.ids[name[0]], text).replace("BUCKET", self.bucket)

    def with_names(self, text):
        for name, id in self.ids.items():
            text = text.replace(id, name)
        return without_present_time(text.replace(self.bucket, "BUCKET").replace(self.authority, "HOST"))

    def named(self, fields):
        return tuple(field.rewritten(self.with_names) for field in fields)

    def request(self, method, key="", query=(), headers=(), body=b"", continues=False):
        """Sends a signed request. With `continues`, it asks for the page after the last one."""
        query = {name: self.with_ids(str(value)) for name, value in dict(query).items()} | (self.cursor if continues else {})
        headers = {name: self.with_ids(value) for name, value in dict(headers).items()}
        if isinstance(body, str):
            body = self.with_ids(body).encode()
            headers["content-md5"] = base64.b64encode(hashlib.md5(body).digest()).decode()
        url = f"http://{self.authority}/{self.bucket}" + f"/{quote(key)}" * bool(key)
        url += f"?{urlencode(query, quote_via=quote)}" * bool(query)
        request = AWSRequest(method, url, headers, body)
        S3SigV4Auth(Credentials(KEY, SECRET), "s3", "us-east-1").add_auth(request)
        return self.parse(send(method, url, body, request.headers), is_of_bucket=not key)

    def parse(self, response, is_of_bucket):
        headers = [Field(name.lower(), value) for name, value in response.getheaders()]
        if not response.data.startswith(b"<"):
            body = response.data.decode() if len(response.data) < 500 else hashlib.md5(response.data).hexdigest()
            return Answer(str(response.status), (Field("headers", children=tuple(headers)), Field("body", body)))
        namespace, xml = from_xml(response.data)
        if is_of_bucket and xml.name == "Tagging":
            # MinIO 2025-01-20 varies the order of a bucket's tags between two reads.
            xml = xml._replace(children=tuple(tags._replace(children=tuple(sorted(tags.children))) for tags in xml.children))
        # The length of a document follows from its elements and its white space.
        headers = tuple(header for header in headers if header.name not in ("content-length", "transfer-encoding"))
        status = f"{response.status} {xml.text_of('Code')}" if xml.name == "Error" else str(response.status)
        if xml.name == "InitiateMultipartUploadResult":
            self.name_id("upload", xml.text_of("UploadId"))
        root = Field("root", xml.name), Field("xmlns", namespace)
        return Answer(status, (Field("headers", children=headers), *root, xml._replace(name="xml")))

    def remember_cursor(self, answer):
        self.cursor = {CURSORS[field.name]: field.text for field in answer.xml().children if field.name in CURSORS}

    def run_program(self, words, is_sorted):
        """Runs mc or rclone, which know this server as `s3`. With `is_sorted`, the order of the lines does not count."""
        remote = {"TYPE": "s3", "PROVIDER": "Minio", "ENV_AUTH": "true", "ENDPOINT": f"http://{self.authority}"}
        variables = {f"RCLONE_CONFIG_S3_{name}": value for name, value in remote.items()}
        variables["MC_HOST_s3"] = f"http://{KEY}:{SECRET}@{self.authority}"
        command = [self.with_ids(word) for word in words]
        ended = subprocess.run(command, cwd=FOLDER, env=os.environ | variables, capture_output=True, text=True, timeout=300)
        # mc measures its transfers, and rclone prints an array with an item in each line.
        lines = [re.sub(r'("duration"|"speed"):[\d.e+]+', r"\1:0", line).rstrip(",") for line in ended.stdout.splitlines()]
        output = [from_json("output", json.loads(line)) if line.startswith("{") else Field("output", line) for line in lines]
        if is_sorted:
            output.sort(key=lambda line: [line.text_of(name) or "" for name in ("key", "source", "target")])
        return Answer("fails" if ended.returncode else "succeeds", tuple(output))

    def versions(self):
        """The versions and the delete markers, sorted by key and then from the newest. New ones get their names."""
        answer = self.request("GET", query={"versions": ""})
        expect(answer.status == "200", answer)
        entries = [entry for entry in answer.xml().children if entry.name in ("Version", "DeleteMarker")]
        entries.sort(key=lambda entry: (entry.text_of("LastModified"), entry.text_of("IsLatest")), reverse=True)
        entries.sort(key=lambda entry: entry.text_of("Key"))
        for entry in entries:
            self.name_id("version", entry.text_of("VersionId"))
        names = {id: name for name, id in self.ids.items()} | {"null": "null"}
        return [Version(entry.text_of("Key"), names[entry.text_of("VersionId")], entry.text_of("ETag") or None) for entry in entries]

    def take_events(self):
        """The events since the last call, sorted by version. The name of each has its kind and its key."""
        self.wait_for_events()
        fields = []
        while self.events:
            message = self.events.pop()
            (record,) = message.pop("Records")
            version = self.with_names(record["s3"]["object"].get("versionId", ""))
            fields.append((version, from_json(self.with_names(f"{message['EventName']} {message['Key']}"), message | record)))
        return self.named(field for _, field in sorted(fields))


class Minio(Server):
    def __init__(self):
        super().__init__()
        self.authority = free_address()
        settings = {"ROOT_USER": KEY, "ROOT_PASSWORD": SECRET, "BROWSER": "off", "SCANNER_SPEED": "slowest", "API_SYNC_EVENTS": "on"}
        settings |= {"NOTIFY_WEBHOOK_ENABLE_ORACLE": "on", "NOTIFY_WEBHOOK_ENDPOINT_ORACLE": self.webhook}
        variables = {f"MINIO_{name}": value for name, value in settings.items()}
        command = "minio", "server", "minio", "--address", self.authority
        with (FOLDER / "minio.log").open("w") as log:
            process = subprocess.Popen(command, cwd=FOLDER, env=os.environ | variables, stdout=log, stderr=log)
        atexit.register(lambda: (process.kill(), process.wait()))
        wait_until("MinIO answers", lambda: Connection(self.authority, 5).send("GET", "/minio/health/cluster").status == 200, 120, 0.2)

    def wait_for_events(self):
        """With `MINIO_API_SYNC_EVENTS`, an event arrives before the answer to its request ends."""


class GossipCdn(Server):
    def __init__(self, binary):
        super().__init__()
        Node.binary = binary
        self.node = Node()
        self.authority = self.node.authority
        self.node.ask("PUT", "/-/webhooks/ORACLE", {"url": self.webhook})

    def wait_for_events(self):
        wait_until("no event waits", lambda: self.node.ask("GET", "/-/webhooks")["webhooks"][0]["waiting"] == 0)
