"""Encryption (proposals 0084 and 0085): what the disks give away, and that nothing is lost when the secret changes."""

import base64
import hashlib
import itertools
import json
import os
import re
import shutil
import signal
import subprocess
import threading
import time
import uuid
import zlib

from blake3 import blake3
from botocore.exceptions import BotoCoreError, ClientError
from decrypt import DataKey, WrongSecret
from harness import Failure, wait_until
from nodes import FOLDER, KEY, MIB, SECRET, Node, WithBucket, WithOwnNodes, post, send, signed
from receiver import Receiver

SSE = {"ServerSideEncryption": "AES256"}
BEARER = {"Authorization": f"Bearer {KEY}:{SECRET}"}
REMOTE = {"GOSSIP_CDN_REMOTE_KEY": f"{KEY}:{SECRET}"}


def program(*words, **variables):
    return subprocess.run([Node.binary, *words], capture_output=True, text=True, env={"HOME": FOLDER, **variables}, timeout=60)


def new_secret():
    return program("secret", "--new").stdout.strip()


def founder(secret, *flags, peer=None, **variables):
    """A node that has the secret in its settings."""
    peers = {"GOSSIP_CDN_PEERS": peer.authority} if peer else {}
    node = Node(*flags, variables={"GOSSIP_CDN_SECRET": secret, **peers, **variables})
    await_ready(node)
    return node


def guest_of(node, **variables):
    invitation = node.ask("POST", "/-/invitations?owner=ada")["invitation"]
    guest = Node(has_root_key=False, variables={"GOSSIP_CDN_JOIN": invitation, **variables})
    del guest.environment["GOSSIP_CDN_JOIN"]
    await_ready(guest)
    return guest


def await_ready(node):
    wait_until(f"{node} is ready", lambda: send("GET", f"{node.url}/readyz").status == 200)


def await_copies(source, *others):
    def has_all(node):
        status = node.status()
        return status["root"] == source.status()["root"] and status["wanted"] == 0 and status["blocks"] >= source.status()["blocks"]

    wait_until("all nodes have everything", lambda: all(map(has_all, others)), pause=0.1)


def restart(node, *flags, **variables):
    """Starts a node again. A variable whose value is `None` is removed."""
    node.stop(signal.SIGTERM)
    node.environment = {name: value for name, value in (node.environment | variables).items() if value is not None}
    node.start(*flags)


def files_in(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def spellings(value):
    """The forms in which a record might have these bytes."""
    forms = [value, value.hex().encode(), ",".join(map(str, value)).encode()]
    # The text of base64 depends on how many bytes come before, and its ends on the neighbours.
    return forms + [base64.b64encode(bytes(shift) + value)[4:-4] for shift in range(3)]


def found_in(node, secrets):
    """The names of those `secrets` that are in some file of the node."""
    contents = [content.rstrip(b"\0") for content in files_in(node.data).values()]
    return {name for name, value in secrets.items() if any(form in content for form in spellings(value) for content in contents)}


def text_of(size):
    lines = (f"line {number} of a text that shrinks\n".encode() for number in itertools.count())
    return b"".join(itertools.islice(lines, size // 30))[:size]


def read(node, bucket, key):
    return node.s3.get_object(Bucket=bucket, Key=key)["Body"].read()


class MarkedUploads:
    """Uploads files by every route. `secrets` has their marks and digests, and `contents` their bytes."""

    def __init__(self, node, bucket):
        self.node, self.s3, self.bucket = node, node.s3, bucket
        self.secrets, self.contents = {}, {}

    def mark(self, name):
        self.secrets[name] = os.urandom(12).hex().encode()
        return self.secrets[name]

    def body(self, key, rest=b""):
        # Random bytes around the mark keep it readable in a compressed block.
        body = self.contents[key] = os.urandom(16) + self.mark(f"bytes of {key}") + rest
        self.secrets[f"MD5 of {key}"] = hashlib.md5(body).digest()
        return body

    def native_body(self, key):
        body = self.body(key)
        del self.secrets[f"MD5 of {key}"]
        self.secrets |= {f"SHA-256 of {key}": hashlib.sha256(body).digest(), f"BLAKE3 of {key}": blake3(body).digest()}
        return body

    def begin(self, key):
        at = {"Bucket": self.bucket, "Key": key}
        metadata = {"note": self.mark(f"metadata of {key}").decode()}
        return at | {"UploadId": self.s3.create_multipart_upload(**at, Metadata=metadata, ChecksumAlgorithm="SHA256")["UploadId"]}

    def part(self, upload, number, rest):
        body = self.body(f"part {number} of {upload['Key']}", rest)
        self.secrets[f"checksum of part {number} of {upload['Key']}"] = hashlib.sha256(body).digest()
        sent = self.s3.upload_part(**upload, PartNumber=number, Body=body, ChecksumAlgorithm="SHA256")
        return {"PartNumber": number, "ETag": sent["ETag"], "ChecksumSHA256": sent["ChecksumSHA256"]}

    def by_s3(self, guest):
        s3, at = self.s3, {"Bucket": self.bucket}
        self.thumbnail = b"\xff\xd8\xff" + self.mark("thumbnail")
        metadata = {"note": self.mark("metadata").decode(), "gossip-cdn-thumbnail": base64.b64encode(self.thumbnail).decode()}
        self.small = {"Metadata": metadata, "ContentDisposition": self.mark("header").decode()}
        first = s3.put_object(**at, Key="small", Body=self.body("replaced"), IfNoneMatch="*")
        # No node fetches the bytes of a file that has already been replaced.
        await_copies(self.node, guest)
        s3.put_object(**at, Key="small", Body=self.body("small"), IfMatch=first["ETag"], **self.small)
        s3.put_object(**at, Key="file", Body=self.body("file", os.urandom(200_000)))
        s3.put_object(**at, Key="text", Body=self.body("text", text_of(600_000)))
        # Compression hides this mark by itself.
        del self.secrets["bytes of text"], self.contents["replaced"]
        self.secrets["BLAKE3 of text"] = blake3(self.contents["text"]).digest()
        s3.copy_object(**at, Key="copy", CopySource=at | {"Key": "small"})
        self.contents["copy"] = self.contents["small"]
        assert post(s3.generate_presigned_post(self.bucket, "form"), self.body("form")) == 204

        upload = self.begin("parts")
        parts = [self.part(upload, 1, os.urandom(5 * MIB)), self.part(upload, 2, b"")]
        tag = s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})["ETag"]
        self.secrets["entity tag of parts"] = bytes.fromhex(tag[1:33])
        self.contents["parts"] = self.contents.pop("part 1 of parts") + self.contents.pop("part 2 of parts")
        self.part(self.begin("unfinished"), 1, b"")
        del self.contents["part 1 of unfinished"]

    def by_other_routes(self, source):
        assert send("PUT", f"{self.node.url}/{self.bucket}/native", self.native_body("native"), BEARER).status == 201
        link = self.node.ask("POST", "/-/links", {"bucket": self.bucket, "key": "inbox/", "quota": MIB, "read": True})["url"]
        assert send("PUT", link.replace("inbox/?", "inbox/scan?"), self.native_body("inbox/scan")).status in (200, 201)

        source.s3.create_bucket(Bucket=self.bucket)
        source.s3.put_object(Bucket=self.bucket, Key="imported", Body=self.body("imported"))
        self.node.output("import", source.url, "--bucket", self.bucket, "--merge", self.bucket, "--yes", **REMOTE)


class Disks(WithOwnNodes):
    def test_no_disk_has_a_mark_or_a_digest_of_an_encrypted_file_although_it_has_those_of_a_plain_one(self):
        tier, source = Node("--s3-bucket", "tier", may_encrypt=False), Node(may_encrypt=False)
        remote = {"AWS_ENDPOINT_URL": tier.url, "AWS_ALLOW_HTTP": "true"}
        root = {"GOSSIP_CDN_ROOT_KEY": KEY, "GOSSIP_CDN_ROOT_SECRET": SECRET}
        node = founder(new_secret(), "--copies", "all", "--remote-tier", "s3://tier/one", **remote, **root)
        guest, receiver = guest_of(node), Receiver(node, "down")
        receiver.is_down = True
        plain, encrypted = MarkedUploads(node, "plain"), MarkedUploads(node, "encrypted")
        for uploads in plain, encrypted:
            node.s3.create_bucket(Bucket=uploads.bucket)
            node.output("bucket", "set", uploads.bucket, "--encryption", str(uploads is encrypted).lower())
            receiver.subscribe(node.s3, uploads.bucket)
            uploads.by_s3(guest)
            uploads.by_other_routes(source)
        await_copies(node, guest)
        wait_until("the remote tier has everything", lambda: node.ask("GET", "/-/placement")["object_store"]["unsent_bytes"] == 0)

        for disk in guest, node:
            self.assertEqual(found_in(disk, plain.secrets), set(plain.secrets))
        self.assertIn("bytes of file", found_in(tier, plain.secrets))
        for disk in guest, node, tier:
            self.assertEqual(found_in(disk, encrypted.secrets), set())

        for key, content in encrypted.contents.items():
            got = node.s3.get_object(Bucket="encrypted", Key=key)
            self.assertTrue(got["Body"].read() == content and got["ServerSideEncryption"] == "AES256", key)
        head = node.s3.head_object(Bucket="encrypted", Key="copy")
        self.assertEqual(head["ContentDisposition"], encrypted.small["ContentDisposition"])
        self.assertEqual(send("GET", f"{node.url}/encrypted/small?thumbnail", None, BEARER).data, encrypted.thumbnail)
        listed = {one["Key"]: one["ETag"] for one in node.s3.list_objects_v2(Bucket="encrypted")["Contents"]}
        md5 = encrypted.secrets["MD5 of small"].hex()
        self.assertEqual((head["ETag"], listed["small"]), (f'"{md5}"',) * 2)
        receiver.is_down = False
        wait_until("an event has the real entity tag", lambda: md5 in json.dumps(receiver.requests))

        guid = node.ask("GET", "/-/buckets/encrypted?prefix=small")["objects"][0]["id"]
        self.assertEqual(guest.request("GET", f"/blobs/{guid}", check=False).status, 404)
        self.assertRegex(node.output("ls", "encrypted"), r"small +encrypted")
        self.assertRegex(node.command("doctor").stdout, r"can read these private buckets: plain\n")

    def test_a_stolen_folder_has_no_key_does_not_start_and_is_not_changed(self):
        secret = new_secret()
        node = founder(secret)
        node.s3.create_bucket(Bucket="docs")
        node.s3.put_object(Bucket="docs", Key="plain", Body=b"plain")
        node.s3.put_object(Bucket="docs", Key="encrypted", Body=b"encrypted", **SSE)
        secrets = {"secret": bytes.fromhex(secret[12:76]), "data key": DataKey(secret).key, "root": SECRET.encode()}
        secrets |= {"admin": node.admin_key()[1].encode(), "issued": node.issue("read")[1].encode()}
        self.assertNotIn("thief", node.command("doctor").stdout)
        node.stop()
        self.assertEqual(found_in(node, secrets), set())

        loot = shutil.copytree(node.data, FOLDER / uuid.uuid4().hex)
        before = files_in(loot)
        start = "node", "--listen", "127.0.0.1:0", "--data", loot
        restore = "restore", "--in-place", "--data", loot
        for words, variables in itertools.product([start, restore], [{}, {"GOSSIP_CDN_SECRET": new_secret()}]):
            ended = program(*words, **variables)
            self.assertTrue(ended.returncode != 0 and "GOSSIP_CDN_SECRET" in ended.stderr, ended.stderr)
            self.assertTrue(files_in(loot) == before)

        self.assertEqual(program(*restore, "--without-keys").returncode, 0)
        thief = Node(data=loot)
        wait_until("the plain file is served", lambda: send("GET", f"{thief.url}/docs/plain", None, BEARER).data == b"plain")
        self.assertEqual(send("GET", f"{thief.url}/docs/encrypted", None, BEARER).status, 503)
        # Nothing is repaired or deleted for lack of a key, but the owner can still delete the file.
        self.assertEqual(thief.ask("GET", "/-/health?fresh")["files"]["damaged"], 0)
        self.assertRegex(thief.command("doctor").stdout, "fault +encryption")
        self.assertEqual(send("DELETE", f"{thief.url}/docs/encrypted", None, BEARER).status, 204)
        node.start()
        self.assertEqual(read(node, "docs", "encrypted"), b"encrypted")

    def test_doctor_warns_if_the_key_lies_beside_the_files(self):
        node = Node()
        node.s3.create_bucket(Bucket="docs")
        self.assertNotIn("thief", node.command("doctor").stdout)
        node.s3.put_object(Bucket="docs", Key="a", Body=b"a", **SSE)
        self.assertIn("thief", node.command("doctor").stdout)
        # Freed pages may still have the key, so only a new secret helps.
        old = node.settings_for()["GOSSIP_CDN_SECRET"]
        restart(node, GOSSIP_CDN_SECRET=old)
        self.assertIn("thief", node.command("doctor").stdout)
        restart(node, GOSSIP_CDN_SECRET=new_secret(), GOSSIP_CDN_OLD_SECRET=old)
        await_ready(node)
        self.assertNotIn("thief", node.command("doctor").stdout)
        self.assertEqual(read(node, "docs", "a"), b"a")


class Files(WithBucket):
    def put(self, key, body, **more):
        return self.a.s3.put_object(Bucket=self.bucket, Key=key, Body=body, **more)

    def copy(self, source, key, **more):
        return self.a.s3.copy_object(Bucket=self.bucket, Key=key, CopySource={"Bucket": self.bucket, "Key": source}, **more)

    def is_encrypted(self, key):
        return "ServerSideEncryption" in self.b.s3.head_object(Bucket=self.bucket, Key=key)

    def set_encryption(self, value):
        self.a.ask("PATCH", f"/-/buckets/{self.bucket}?encryption={value}")

    def setUp(self):
        super().setUp()
        self.set_encryption("false")

    def test_ranges_around_the_borders_of_chunks_frames_and_blocks(self):
        content = text_of(16 * MIB) + os.urandom(MIB)
        self.put("key", content, **SSE)
        borders = [16_368, 256 << 10, 16 * MIB, 16 * MIB + 16_368, len(content) - 1]
        for start, length in itertools.product([at + shift for at in borders for shift in (-1, 0)], [1, 2, 40_000]):
            self.assertTrue(self.read(Range=f"bytes={start}-{start + length - 1}") == content[start:][:length], (start, length))
        self.assertTrue(self.read() == content)

    def test_a_copy_shares_blocks_only_if_they_are_stored_as_an_upload_would_be(self):
        node = self.a = self.b = Node()
        node.s3.create_bucket(Bucket=self.bucket)
        self.set_encryption("false")
        content = text_of(2 * MIB)

        def growth(write, *arguments, **more):
            before = node.status()["block_bytes"]
            write(*arguments, **more)
            return node.status()["block_bytes"] - before

        plain_size = growth(self.put, "plain", content)
        self.assertTrue(plain_size < growth(self.put, "encrypted", content, **SSE) < 1.01 * plain_size < MIB)
        self.assertEqual(growth(self.copy, "encrypted", "still encrypted"), 0)
        self.assertEqual(growth(self.copy, "plain", "still plain"), 0)
        self.assertGreater(growth(self.copy, "plain", "now encrypted", **SSE), 0)
        self.refused("InvalidRequest", self.copy, source="plain", key="plain")
        self.set_encryption("true")
        self.copy("plain", "plain")
        for key in self.keys():
            self.assertTrue(self.read(key) == content and self.is_encrypted(key) == (key != "still plain"), key)

    def test_a_part_that_is_copied_from_an_encrypted_file_stays_encrypted(self):
        content = os.urandom(5 * MIB + 1)
        self.put("source", content, **SSE)
        upload = self.at | {"UploadId": self.a.s3.create_multipart_upload(**self.at)["UploadId"]}
        copied = self.a.s3.upload_part_copy(**upload, PartNumber=1, CopySource=f"{self.bucket}/source", CopySourceRange=f"bytes=1-{5 * MIB}")
        sent = self.a.s3.upload_part(**upload, PartNumber=2, Body=b"plain")
        parts = [{"PartNumber": 1, "ETag": copied["CopyPartResult"]["ETag"]}, {"PartNumber": 2, "ETag": sent["ETag"]}]
        self.a.s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
        self.assertTrue(self.read() == content[1:] + b"plain" and self.is_encrypted("key"))
        self.assertEqual(send("GET", self.url, None, signed("GET", self.url, {"x-amz-server-side-encryption": "AES256"})).status, 400)

    def test_a_plain_upload_does_not_go_on_once_encryption_is_wanted(self):
        upload = self.at | {"UploadId": self.a.s3.create_multipart_upload(**self.at)["UploadId"]}
        url = f"{self.url}?uploadId={upload['UploadId']}&partNumber=1"
        self.assertEqual(send("PUT", url, b"a", signed("PUT", url, {"x-amz-server-side-encryption": "AES256"})).status, 400)
        parts = [{"PartNumber": 1, "ETag": self.a.s3.upload_part(**upload, PartNumber=1, Body=b"a")["ETag"]}]
        self.set_encryption("true")
        self.refused("InvalidPart", self.a.s3.upload_part, **upload, PartNumber=2, Body=b"b")
        self.refused("InvalidPart", self.a.s3.complete_multipart_upload, **upload, MultipartUpload={"Parts": parts})

    def test_an_encrypted_blob_stays_so_when_it_is_moved_into_a_bucket(self):
        blob = json.loads(send("POST", f"{self.a.url}/blobs?encrypt=true", b"blob", BEARER | {"Accept": "application/json"}).data)
        self.a.output("mv", blob["id"], f"{self.bucket}/key")
        self.assertTrue(self.read() == b"blob" and self.is_encrypted("key"))

    def test_preconditions_checksums_and_versions_work_on_the_plain_digests(self):
        self.set_encryption("true")
        self.a.s3.put_bucket_versioning(Bucket=self.bucket, VersioningConfiguration={"Status": "Enabled"})
        for body in b"", b"first":
            first = self.put("key", body, ChecksumAlgorithm="CRC32")
            self.refused("PreconditionFailed", self.put, key="key", body=b"x", IfMatch='"0123"')
            self.put("key", b"second", IfMatch=first["ETag"])
            old = self.b.s3.get_object(**self.at, VersionId=first["VersionId"], ChecksumMode="ENABLED")
            crc = base64.b64encode(zlib.crc32(body).to_bytes(4)).decode()
            self.assertEqual((old["Body"].read(), old["ChecksumCRC32"], old["ServerSideEncryption"]), (body, crc, "AES256"))
        tags = [version["ETag"].strip('"') for version in self.b.s3.list_object_versions(Bucket=self.bucket)["Versions"]]
        self.assertEqual(tags, [hashlib.md5(body).hexdigest() for body in (b"second", b"first", b"second", b"")])

        url = f"{self.a.url}/{self.bucket}/native"
        tag = send("PUT", url, b"native", BEARER).headers["ETag"]
        self.assertEqual(tag, f'"b3-{blake3(b"native").hexdigest()[:32]}"')
        refused = send("PUT", url, b"x", BEARER | {"If-None-Match": tag})
        self.assertEqual((refused.status, refused.headers["ETag"]), (412, tag))
        self.assertEqual(send("PUT", url, b"x", BEARER | {"If-Match": tag}).status, 200)

    def test_the_trash_keeps_a_file_encrypted_and_encrypts_a_plain_one_if_its_bucket_now_does(self):
        contents = {"plain": os.urandom(100_000), "encrypted": os.urandom(100_000)}
        self.put("plain", contents["plain"], Metadata={"note": "plain"})
        self.put("encrypted", contents["encrypted"], Metadata={"note": "encrypted"}, **SSE)
        self.a.output("rm", "-r", self.bucket, "--yes")
        self.a.output("trash", "restore", f"{self.bucket}/encrypted", "--to", f"{self.bucket}/other")
        self.assertTrue(self.is_encrypted("other/encrypted"))
        self.set_encryption("true")
        for _ in range(2):
            self.a.output("trash", "restore", self.bucket)
        for key, content in contents.items():
            got = self.b.s3.get_object(Bucket=self.bucket, Key=key)
            self.assertTrue(got["Body"].read() == content and self.is_encrypted(key))
            self.assertEqual((got["ETag"], got["Metadata"]), (f'"{hashlib.md5(content).hexdigest()}"', {"note": key}))

    def test_rclone_compares_the_md5s(self):
        self.set_encryption("true")
        folder = FOLDER / self.bucket
        folder.mkdir()
        for size in 0, 1, 16_368, 300_000:
            (folder / str(size)).write_bytes(os.urandom(size))
        remote = f":s3,provider=Other,env_auth,endpoint='{self.a.url}':{self.bucket}"
        for verb in "copy", "check":
            done = subprocess.run(["rclone", verb, folder, remote], capture_output=True, text=True)
            self.assertTrue(done.returncode == 0 and "could not be checked" not in done.stderr, done.stderr)
        self.assertIn("4 matching files", done.stderr)

    def test_an_import_keeps_the_encryption_of_objects_and_buckets(self):
        self.put("encrypted", b"encrypted", **SSE)
        self.put("plain", b"plain")
        self.b = Node()
        self.b.output("import", self.a.url, "--bucket", self.bucket, **REMOTE)
        self.assertEqual((self.read("encrypted"), self.is_encrypted("encrypted")), (b"encrypted", True))

    def test_the_default_of_a_setup_covers_buckets_and_private_blobs(self):
        node = self.a = self.b = Node()
        (FOLDER / self.bucket).write_text(f"encryption = true\n[buckets.{self.bucket}]\n[buckets.exempt]\nencryption = false\n")
        node.output("apply", FOLDER / self.bucket)
        self.assertIn("ServerSideEncryption", self.put("key", b"a"))
        self.assertNotIn("ServerSideEncryption", node.s3.put_object(Bucket="exempt", Key="key"))
        for query, is_encrypted in ("", True), ("?public", False):
            blob = json.loads(send("POST", f"{node.url}/blobs{query}", b"blob", BEARER | {"Accept": "application/json"}).data)
            self.assertEqual((blob.get("encrypted", False), blob["sha256"]), (is_encrypted, hashlib.sha256(b"blob").hexdigest()))
            self.assertEqual(send("GET", blob["url"]).data, b"blob")
        self.assertEqual(send("PUT", f"{node.url}/blobs/{uuid.uuid4()}", b"common", BEARER).status, 409)

    def test_an_open_node_and_other_kinds_of_encryption_are_refused(self):
        self.refused("NotImplemented", self.put, key="key", body=b"", ServerSideEncryption="aws:kms")
        self.refused("NotImplemented", self.put, key="key", body=b"", SSECustomerAlgorithm="AES256", SSECustomerKey="k" * 32)
        node = Node("--s3-bucket", self.bucket, has_root_key=False)
        self.assertEqual(send("PUT", f"{node.url}/-/buckets/{self.bucket}").status // 100, 2)
        self.assertIn("open network", node.command("bucket", "set", self.bucket, "--encryption", "true").stderr)
        self.assertEqual(node.ask("GET", f"/-/buckets/{self.bucket}")["bucket"]["encryption"], False)


class Keys(WithOwnNodes):
    def backup_of(self, node):
        folder = FOLDER / uuid.uuid4().hex
        node.output("backup", folder)
        return folder

    def decrypt(self, backup, path, secret):
        """Decrypts a file with its list of blocks, and not with the keys that the backup has beside that."""
        pieces = {path.name: content for path, content in files_in(backup).items()}
        lines = (line for piece in pieces.values() if piece.startswith(b'{"path"') for line in piece.splitlines())
        entry = next(entry for entry in map(json.loads, lines) if entry["path"] == path)
        return DataKey(secret).file(entry["blocks"], pieces.get)

    def test_another_program_decrypts_a_file_with_the_secret(self):
        secret, content = new_secret(), text_of(16 * MIB) + os.urandom(50_000)
        node = founder(secret)
        node.s3.create_bucket(Bucket="docs")
        node.s3.put_object(Bucket="docs", Key="a", Body=content, Metadata={"note": "hidden"}, **SSE)
        backup = self.backup_of(node)
        self.assertTrue(self.decrypt(backup, "docs/a", secret) == content)

        guid = uuid.UUID(node.ask("GET", "/-/buckets/docs")["objects"][0]["id"])
        fields = re.search(rb'"summary":"(.*?)","details":"(.*?)"', b"".join(files_in(backup).values()))
        self.assertEqual(DataKey(secret).field(guid, "summary", fields[1])["etag"], hashlib.md5(content).hexdigest())
        self.assertEqual(DataKey(secret).field(guid, "details", fields[2])["headers"], {"x-amz-meta-note": "hidden"})

    def test_a_guest_gives_back_a_lost_copy_and_everything_after_the_loss_of_all_own_nodes(self):
        secret = new_secret()
        node = founder(secret, "--copies", "all")
        guest = guest_of(node)
        node.s3.create_bucket(Bucket="docs")
        contents = {"large": os.urandom(300_000), "small": b"small"}
        for key, content in contents.items():
            node.s3.put_object(Bucket="docs", Key=key, Body=content, **SSE)
        await_copies(node, guest)

        node.stop(signal.SIGTERM)
        for path, content in files_in(node.data / "blocks").items():
            if len(content) >= 300_000:
                path.unlink()
        node.start()
        await_ready(node)
        self.assertTrue(all(read(node, "docs", key) == content for key, content in contents.items()))

        node.destroy()
        heir = Node(variables={"GOSSIP_CDN_SECRET": secret, "GOSSIP_CDN_PEERS": guest.authority})
        wait_until("the new node has joined", lambda: heir.request("GET", "/-/status", check=False).status == 200)
        wait_until("it has the records", lambda: heir.status()["root"] == guest.status()["root"])
        wait_until("it has recovered", lambda: heir.command("data", "recover", "--yes").returncode == 0, pause=1)
        await_ready(heir)
        self.assertTrue(all(read(heir, "docs", key) == content for key, content in contents.items()))

    def test_a_node_whose_change_of_the_secret_is_undone_keeps_the_newer_key(self):
        old, new = new_secret(), new_secret()
        a = founder(old)
        b = founder(old, peer=a)
        a.s3.create_bucket(Bucket="docs")
        restart(b, GOSSIP_CDN_SECRET=new, GOSSIP_CDN_OLD_SECRET=old)
        wait_until("it is ready", lambda: send("GET", f"{b.url}/readyz?strong").status == 200)
        b.s3.put_object(Bucket="docs", Key="a", Body=b"a", **SSE)
        self.assertEqual(send("GET", f"{a.url}/docs/a", None, BEARER).status, 503)
        self.assertIn("a network secret that this node does not have", a.command("doctor").stdout)
        self.assertRaises(Failure, restart, b, GOSSIP_CDN_SECRET=old, GOSSIP_CDN_OLD_SECRET=None)
        b.kill()
        b.environment["GOSSIP_CDN_OLD_SECRET"] = new
        b.start()
        wait_until("the other node reads the file", lambda: send("GET", f"{a.url}/docs/a", None, BEARER).data == b"a")

    def test_a_guest_cannot_take_another_secret_later(self):
        invitation = founder(new_secret()).ask("POST", "/-/invitations?owner=ada")["invitation"]
        guest = Node("--join", invitation, has_root_key=False)
        await_ready(guest)
        self.assertRaises(Failure, restart, guest, GOSSIP_CDN_SECRET=new_secret())
        guest.kill()
        del guest.environment["GOSSIP_CDN_SECRET"]
        guest.start()

    def test_the_secret_is_replaced_twice_under_load_with_a_node_away_and_a_guest(self):
        secrets = [new_secret() for _ in range(3)]
        a = founder(secrets[0], "--copies", "all")
        b, away = (founder(secrets[0], peer=a) for _ in range(2))
        wait_until("all vote", lambda: len(a.status()["epoch"]["voters"]) == 3)
        guest = guest_of(a, GOSSIP_CDN_SECRET=new_secret())
        guest.ask("PUT", "/-/buckets/hers")
        guest.ask("PATCH", "/-/buckets/hers?encryption=true")
        guest.request("PUT", "/hers/file", {"of": "the guest"})
        a.s3.create_bucket(Bucket="docs")
        a.output("bucket", "set", "docs", "--encryption", "true")
        written = {key: os.urandom(100_000) for key in ("old", "removed")}
        for key, content in written.items():
            a.s3.put_object(Bucket="docs", Key=key, Body=content)
        first_backup = self.backup_of(a)
        a.s3.delete_object(Bucket="docs", Key="removed")
        await_copies(a, b, away, guest)
        away.stop()

        is_over = threading.Event()

        def write():
            for number in itertools.takewhile(lambda _: not is_over.is_set(), itertools.count()):
                try:
                    content = os.urandom(1000)
                    (a, b)[number % 2].s3.put_object(Bucket="docs", Key=str(number), Body=content)
                    written[str(number)] = content
                except (BotoCoreError, ClientError):
                    pass
                time.sleep(0.1)

        writer = threading.Thread(target=write, daemon=True)
        writer.start()
        self.addCleanup(is_over.set)
        for old, new in itertools.pairwise(secrets):
            for node in a, b:
                restart(node, GOSSIP_CDN_SECRET=new, GOSSIP_CDN_OLD_SECRET=old)
                wait_until("it is ready", lambda: send("GET", f"{node.url}/readyz?strong").status == 200)
                self.assertTrue(read(a, "docs", "old") == read(b, "docs", "old") == written["old"])
            restart(guest, GOSSIP_CDN_JOIN=a.ask("POST", "/-/invitations?owner=ada")["invitation"])
            wait_until("the keys are stored", lambda: not any(node.status()["keys"]["unsaved"] for node in (a, b)))
        for node in a, b:
            restart(node, GOSSIP_CDN_OLD_SECRET=None)
            wait_until("it is ready", lambda: send("GET", f"{node.url}/readyz?strong").status == 200)
        is_over.set()
        writer.join()
        written["new"] = b"new"
        a.s3.put_object(Bucket="docs", Key="new", Body=b"new")
        a.output("trash", "restore", "docs/removed")
        self.assertEqual(guest.ask("GET", "/hers/file"), {"of": "the guest"})

        away.environment["GOSSIP_CDN_SECRET"] = secrets[2]
        away.start()
        for node in away, founder(secrets[2], peer=a):
            await_ready(node)
            self.assertTrue(all(read(node, "docs", key) == content for key, content in written.items()))

        last_backup = self.backup_of(a)
        self.assertEqual(self.decrypt(last_backup, "docs/new", secrets[2]), b"new")
        self.assertRaises(WrongSecret, self.decrypt, last_backup, "docs/new", secrets[1])
        for backup in first_backup, last_backup:
            output = FOLDER / uuid.uuid4().hex
            self.assertEqual(program("backup", "get", backup, "docs/removed", "-o", output).returncode, 0)
            self.assertTrue(output.read_bytes() == written["removed"])

        for node in a, b, away, guest:
            node.stop()
        data = FOLDER / uuid.uuid4().hex
        self.assertEqual(program("restore", first_backup, "--data", data).returncode, 0)
        restored = Node(data=data)
        wait_until("it has recovered", lambda: restored.command("data", "recover", "--yes").returncode == 0, pause=1)
        await_ready(restored)
        self.assertTrue(read(restored, "docs", "old") == written["old"])
