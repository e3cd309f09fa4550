"""Usage: kept.py [keep]

The folder `releases` has an archive for each release: the data folders of three nodes and a backup, as that release
wrote them, and the answers that its nodes gave. This checks that the present build gives the same answers from those
folders, and from that backup. With `keep`, it adds the archive of the present build instead.

1. An archive is never changed. If this test fails, a format has changed without a conversion.
2. The nodes' clocks show the day of the archive, so that nothing in it expires.
3. The addresses are fixed, so the script `kept` runs this one in a network namespace.
"""

import datetime
import hashlib
import json
import random
import signal
import subprocess
import sys
import tarfile
import time
import tomllib
from pathlib import Path

import botocore.auth
import harness
from harness import expect, wait_until
from nodes import FOLDER, KEY, MIB, SECRET, Node, ahead_by, client, send

RELEASES = Path(__file__).with_name("releases")
ADDRESSES = [f"127.0.0.1:{port}" for port in [7701, 7702, 7703]]
ROOT = {"Authorization": f"Bearer {KEY}:{SECRET}"}
READER = {"Authorization": "Bearer reader:the-secret-of-the-reader"}
HEADERS = ["etag", "content-type", "cache-control", "location", "x-amz-meta-colour", "x-amz-server-side-encryption"]
# It repeats, so the archive stays small. It is large enough for shards and a Merkle tree.
LARGE = (random.Random(1).randbytes(1000) * 1600)[: 3 * MIB // 2]

SETUP = """
hosts = ["s3.example.org"]

[buckets.plain]
public = ["public/"]
compression = false
max_bytes = "1GiB"
tags = { team = "web" }
cors = [{ origins = ["https://example.org"], methods = ["GET"] }]
lifecycle = [{ prefix = "tmp/", days = 30 }]

[buckets.eventual]
consistency = "eventual"

[buckets.versions]
versioning = "enabled"
lock = {}
events = [{ webhook = "receiver", on = ["s3:ObjectCreated:*"] }]

[buckets.encrypted]
encryption = true

[policies]
reading = '''{"Version": "2012-10-17", "Statement": [
    {"Effect": "Allow", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::plain/*"},
    {"Effect": "Deny", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::plain/large"}]}'''

[keys.reader]
secret = { from_env = "READER_SECRET" }
policies = ["reading"]

[webhooks.receiver]
url = "http://127.0.0.1:7700/events"

[dns."cdn.example.org"]
name_servers = ["ns1.example.org"]
records = ["@ TXT hello"]
"""


def node_at(number, folder, settings):
    node = harness.Node(Node.binary, folder / f"node-{number}", "--name", f"node-{number}", listen=ADDRESSES[number],
                        root_key=(KEY, SECRET), log=FOLDER / f"{folder.name}-{number}.log")
    node.environment |= settings
    return node


def await_ready(nodes):
    for node in nodes:
        wait_until(f"{node} is ready", lambda: node.command("ready", "--strong").returncode == 0, pause=0.2)


def await_content(nodes):
    """Waits until all files have their copies or shards."""
    for node in nodes:
        # The command compares its own clock with the node's.
        clock = {name: value for name, value in node.environment.items() if name in ahead_by(0)}
        wait_until(f"the doctor of {node} is content", lambda: node.command("doctor", **clock).returncode == 0, pause=0.5)


def answer_of(node, path, headers):
    answer = send("GET", node.url + path, None, headers)
    if answer.status >= 400:
        return {"status": answer.status}
    present = {name: answer.headers[name] for name in HEADERS if name in answer.headers}
    return {"status": answer.status, "sha256": hashlib.sha256(answer.data).hexdigest(), **present}


def write_objects(node):
    """Stores objects of every kind. Returns the requests that show them, each with the status that it must get."""
    s3 = client(node.url)
    for bucket in ["plain", "eventual", "encrypted"]:
        s3.put_object(Bucket=bucket, Key="small", Body=b"small", Metadata={"colour": "green"}, Tagging="kind=small",
                      ContentType="text/plain", CacheControl="max-age=60")
        s3.put_object(Bucket=bucket, Key="medium", Body=LARGE[:20_000])
        s3.put_object(Bucket=bucket, Key="deleted", Body=b"in the trash")
        s3.delete_object(Bucket=bucket, Key="deleted")
        for path, status in [("small", 200), ("medium", 200), ("deleted", 410)]:
            yield f"/{bucket}/{path}", ROOT, status
        yield f"/{bucket}/small", {}, 401
    for bucket in ["plain", "eventual"]:
        s3.put_object(Bucket=bucket, Key="large", Body=LARGE)
        yield f"/{bucket}/large", ROOT, 200
        yield f"/{bucket}/large", ROOT | {"Range": "bytes=1200000-1200099"}, 206
    s3.put_object(Bucket="plain", Key="public/Grüße", Body=b"for everybody")
    yield "/plain/public/Gr%C3%BC%C3%9Fe", {}, 200
    yield "/plain/small", READER, 200
    yield "/plain/large", READER, 403

    for key in ["parts", "unfinished"]:
        upload = {"Bucket": "eventual", "Key": key}
        upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
        bodies = [LARGE * 4, b"the last part"] if key == "parts" else [b"the only part"]
        parts = [{"PartNumber": number, "ETag": s3.upload_part(**upload, PartNumber=number, Body=body)["ETag"]}
                 for number, body in enumerate(bodies, 1)]
        if key == "parts":
            s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
    yield "/eventual/parts", ROOT, 200

    until = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=30)
    s3.put_object(Bucket="versions", Key="file", Body=b"first", ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=until)
    s3.put_object(Bucket="versions", Key="file", Body=b"second")
    s3.delete_object(Bucket="versions", Key="file")
    yield "/versions/file", ROOT, 410


def write_others(node):
    """The same for a blob outside buckets, shared links, a revoked key, a site and messages."""
    blob = "/blobs/67e55044-10b1-426f-9247-bb680e5fe0c8"
    expect(send("PUT", node.url + blob, b"a blob", ROOT).status == 201, "the blob was refused")
    yield blob, ROOT, 200
    for options in [[], ["--signed"]]:
        link = node.output("share", "plain/small", *options).split()[0]
        yield link[link.index("/plain/"):], {}, 200
    revoked = node.ask("POST", "/-/keys", {"may": ["read"]})
    node.ask("DELETE", f"/-/keys/{revoked['id']}")
    yield "/plain/small", {"Authorization": f"Bearer {revoked['id']}:{revoked['secret']}"}, 401

    site = FOLDER / "site"
    site.mkdir()
    (site / "_redirects").write_text("/old / 301\n")
    for release in ["first", "second"]:
        (site / "index.html").write_text(f"<h1>The {release} release</h1>")
        node.output("publish", site, "www", "--domain", "www.example.org")
    yield "/", {"Host": "www.example.org"}, 200
    yield "/old", {"Host": "www.example.org"}, 301
    node.output("message", "say", "a causal message")
    node.output("message", "say", "an ordered message", "--ordered")


def keep():
    folder = FOLDER / "kept"
    folder.mkdir()
    nodes = [node_at(number, folder, {}) for number in range(3)]
    harness.make_equal(nodes)
    await_ready([node.start() for node in nodes])
    first = nodes[0]
    first.output("data", "settings", "copies=2", "code=2+1")
    (FOLDER / "setup.toml").write_text(SETUP)
    first.output("apply", FOLDER / "setup.toml", "--yes", READER_SECRET=READER["Authorization"].split(":")[1])
    requests = [*write_objects(first), *write_others(first)]
    await_content([first])
    for path, headers, status in requests:
        for node in nodes:
            answer = answer_of(node, path, headers)
            expect(answer["status"] == status, f"{node} answers {path} with {answer}")
    first.output("backup", folder / "backup")
    facts = {
        "time": int(time.time()),
        "settings": {name: first.environment[name] for name in ["GOSSIP_CDN_SECRET", "GOSSIP_CDN_PEERS"]},
        "setup": first.output("export"),
        "answers": [[path, headers, answer_of(first, path, headers)] for path, headers, _ in requests],
    }
    (folder / "facts.json").write_text(json.dumps(facts, indent=1))
    # One folder is that of a clean stop, and two are those of a crash.
    for node, how in zip(nodes, [signal.SIGTERM, signal.SIGKILL, signal.SIGKILL]):
        node.stop(how)
    version = subprocess.check_output([Node.binary, "--version"], text=True).split()[1]
    RELEASES.mkdir(exist_ok=True)
    with tarfile.open(RELEASES / f"{version}.tar.xz", "x:xz", preset=9) as archive:
        for name in ["facts.json", "backup", *(node.data.name for node in nodes)]:
            archive.add(folder / name, name)


def includes(present, kept):
    """Whether a setup has everything that a release had. A later release may add fields."""
    if isinstance(kept, dict):
        return all(name in present and includes(present[name], value) for name, value in kept.items())
    return present == kept


def check_answers(node, facts):
    for path, headers, kept in facts["answers"]:
        present = answer_of(node, path, headers)
        expect(present == kept, f"{node} answers {path} with {present}, and the release with {kept}")
    setup = node.output("export")
    expect(includes(tomllib.loads(setup), tomllib.loads(facts["setup"])), f"the setup has changed to\n{setup}")


def check_versions(node):
    s3 = client(node.url)
    versions = s3.list_object_versions(Bucket="versions")["Versions"]
    found = [s3.get_object(Bucket="versions", Key="file", VersionId=version["VersionId"]) for version in versions]
    kept = [(version["Body"].read(), version.get("ObjectLockMode")) for version in found]
    expect(kept == [(b"second", None), (b"first", "COMPLIANCE")], f"the versions are {kept}")
    tags = s3.get_object_tagging(Bucket="encrypted", Key="small")["TagSet"]
    expect(tags == [{"Key": "kind", "Value": "small"}], f"the tags are {tags}")


def check_folders(folder, facts, settings):
    nodes = [node_at(number, folder, settings) for number in range(3)]
    await_ready([node.start() for node in nodes])
    for node in nodes:
        check_answers(node, facts)
        check_versions(node)
        history = node.output("message", "history")
        expect("a causal message" in history and "an ordered message" in history, f"the history is\n{history}")

    first, second, _ = nodes
    first.output("trash", "restore", "--all")
    first.output("site", "rollback", "www")
    s3 = client(first.url)
    upload = {"Bucket": "eventual", "Key": "unfinished"}
    upload["UploadId"] = s3.list_multipart_uploads(Bucket="eventual")["Uploads"][0]["UploadId"]
    parts = [{"PartNumber": 1, "ETag": s3.list_parts(**upload)["Parts"][0]["ETag"]}]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
    for path, headers, body in [
        *((f"/{bucket}/deleted", ROOT, b"in the trash") for bucket in ["plain", "eventual", "encrypted"]),
        ("/eventual/unfinished", ROOT, b"the only part"),
        ("/", {"Host": "www.example.org"}, b"<h1>The first release</h1>"),
    ]:
        wait_until(f"{path} is {body}", lambda: send("GET", second.url + path, None, headers).data == body, pause=0.1)
    await_content(nodes)
    for node in nodes:
        node.kill()


def check_backup(folder, facts, settings):
    """Restores the whole network on one node, as the manual says."""
    node = node_at(0, folder / "restored", settings)
    node.data.parent.mkdir()
    subprocess.run([node.binary, "restore", folder / "backup", "--data", node.data], env=node.environment, check=True)
    node.start().output("data", "recover", "--yes")
    await_ready([node])
    check_answers(node, facts)
    check_versions(node)
    node.kill()


def check(archive):
    folder = FOLDER / archive.name
    with tarfile.open(archive) as unpacked:
        unpacked.extractall(folder, filter="tar")
    facts = json.loads((folder / "facts.json").read_text())
    ahead = facts["time"] + 60 - int(time.time())
    settings = facts["settings"] | ahead_by(0) | {"FAKETIME": f"{ahead:+}"}
    # Signatures need the time of the nodes.
    botocore.auth.get_current_datetime = lambda: datetime.datetime.fromtimestamp(time.time() + ahead, datetime.UTC)
    check_folders(folder, facts, settings)
    check_backup(folder, facts, settings)
    print(f"{archive.name}: the data folders and the backup each give all {len(facts['answers'])} answers")


if __name__ == "__main__":
    if sys.argv[1:] == ["keep"]:
        keep()
    else:
        archives = sorted(RELEASES.glob("*.tar.xz"))
        expect(archives, f"{RELEASES} has no archive")
        for archive in archives:
            check(archive)
