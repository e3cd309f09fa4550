"""Generates commands that fit the state of a bucket: raw requests, and calls of mc and rclone."""

import base64
import hashlib
import zlib
from datetime import date
from typing import NamedTuple
from urllib.parse import quote
from xml.sax.saxutils import escape

from nodes import FOLDER, MIB

# No key is the folder of another one, because MinIO does not list `a/b` beside `a`.
KEYS = "a", "b.txt", "d-e", "d/f", "d/g h+i", "d/j/ü&=k"
PREFIXES = "", "", "d", "d/", "d/g h", "d/j/", "z"
FILES = {"files/a": b"first file", "files/d/f": b"second", "files/m.txt": b""}
PAST, FUTURE = "Sat, 01 Jan 2000 00:00:00 GMT", "Fri, 01 Jan 2100 00:00:00 GMT"
OTHER_ETAG = '"' + "0" * 32 + '"'
STORED_HEADERS = {
    "cache-control": "max-age=60",
    "content-disposition": 'attachment; filename="a b.txt"',
    "content-encoding": "identity",
    "content-language": "de",
    "expires": FUTURE,
    "x-amz-meta-colour": "dark  red",
    "x-amz-meta-Size": "7",
    "x-amz-tagging": "kind=a%20b",
}


class Command(NamedTuple):
    """A request, which has the arguments of `Server.request`, or else the words of a program."""

    name: str
    circumstances: frozenset
    request: dict | None = None
    words: tuple = ()
    writes: bool = False

    def __str__(self):
        return f"{self.name} {sorted(self.circumstances)} {str(self.request or ' '.join(self.words))[:400]}"


def xml(name, *children, **fields):
    texts = [*children, *(f"<{field}>{escape(str(text))}</{field}>" for field, text in fields.items() if text is not None)]
    return f"<{name}>{''.join(texts)}</{name}>"


def folders(keys):
    return {key[:end] for key in keys for end, character in enumerate(key) if character == "/"}


def write_files():
    """Makes the files that mc and rclone upload."""
    for name, content in FILES.items():
        (FOLDER / name).parent.mkdir(parents=True, exist_ok=True)
        (FOLDER / name).write_bytes(content)


class Generator:
    """Draws the commands of one sequence. The caller keeps `versions` current, and reports each answer to `observe`.

    A method notes the circumstances that a row of the table may demand, such as `of a delete marker`.
    """

    def __init__(self, draw):
        self.draw = draw
        self.kind = draw.choice(["plain", "plain", "versioned", "versioned", "versioned", "locked"])
        self.keys = draw.sample(KEYS, draw.randint(2, len(KEYS)))
        # Each sequence leaves out some groups, so that it goes deeper in the others.
        groups = [self.copies, self.tags, self.uploads, self.settings]
        groups = [self.objects, self.lists, self.programs, *draw.sample(groups, 2)] + [self.locks] * (self.kind == "locked")
        self.weights = {method: weight for group in groups for method, weight in group().items()}

    def objects(self):
        return {self.put: 14, self.get: 12, self.delete: 8, self.delete_many: 3, self.attributes: 1}

    def lists(self):
        return {self.list_objects: 6, self.list_versions: 5}

    def programs(self):
        return {self.mc: 5, self.rclone: 2}

    def copies(self):
        return {self.copy: 10}

    def tags(self):
        return {self.object_tags: 10}

    def uploads(self):
        return {self.multipart: 30}

    def settings(self):
        return {self.versioning: 4, self.bucket_setting: 6, self.bucket_itself: 2}

    def locks(self):
        return {self.retention: 8, self.legal_hold: 5, self.lock_configuration: 2}

    def set_up(self):
        """Yields the commands that make a new bucket with two objects."""
        self.versions, self.open_uploads, self.next_page, self.notes = [], {}, None, set()
        self.status = None if self.kind == "plain" else "Enabled"
        yield self.request("CreateBucket", "PUT", headers={"x-amz-bucket-object-lock-enabled": "true"} if self.kind == "locked" else {})
        if self.kind == "versioned":
            yield self.request("PutBucketVersioning", "PUT", query={"versioning": ""}, body=xml("VersioningConfiguration", Status="Enabled"))
        events = xml("Event", "s3:ObjectCreated:*"), xml("Event", "s3:ObjectRemoved:*")
        rule = xml("QueueConfiguration", *events, Id="all", Queue="arn:minio:sqs::ORACLE:webhook")
        yield self.request("PutBucketNotification", "PUT", query={"notification": ""}, body=xml("NotificationConfiguration", rule))
        for key in self.keys[:2]:
            yield self.request("PutObject", "PUT", key, headers={"content-type": "text/plain"}, body=self.content())

    def next(self):
        if self.next_page:
            return self.next_page
        return self.draw.choices([*self.weights], self.weights.values())[0]()

    def final_state(self):
        """Yields the commands that read all that the bucket has."""
        yield self.request("ListObjectVersions", "GET", query={"versions": ""})
        yield self.request("ListObjectsV2", "GET", query={"list-type": 2})
        for version in self.versions:
            if version.etag:
                query = {"versionId": version.id} if self.status else {}
                for name, method, more in ("GetObject", "GET", {}), ("HeadObject", "HEAD", {}), ("GetObjectTagging", "GET", {"tagging": ""}):
                    self.note_target(version.key, query.get("versionId"))
                    yield self.request(name, method, version.key, query | more)

    def observe(self, command, answer, other_answer):
        """Follows the changes that `versions` does not show. The answers have names in place of ids."""
        self.next_page = None
        if not command.request or not answer.status.startswith("2"):
            return
        query = command.request["query"]
        if command.name.startswith("List") and answer.is_truncated() and other_answer.is_truncated():
            self.next_page = command._replace(request=command.request | {"continues": True}, circumstances=command.circumstances | {"for a later page"})
        elif command.name == "PutBucketVersioning":
            self.status = "Enabled" if "Enabled" in command.request["body"] else "Suspended"
        elif command.name == "CreateMultipartUpload":
            self.open_uploads[answer.xml().text_of("UploadId")] = command.request["key"], {}, self.status
        elif command.name in ("UploadPart", "UploadPartCopy"):
            self.open_uploads[query["uploadId"]][1][query["partNumber"]] = answer.xml().text_of("ETag") or answer.fields[0].text_of("etag")
        elif command.name in ("CompleteMultipartUpload", "AbortMultipartUpload"):
            del self.open_uploads[query["uploadId"]]

    def command(self, name, **fields):
        state = {None: "without versioning", "Enabled": "with versioning", "Suspended": "with suspended versioning"}[self.status]
        notes, self.notes = self.notes, set()
        latest = {version.key: version for version in reversed(self.versions)}
        deleted = {key for key, version in latest.items() if not version.etag}
        if deleted:
            notes.add("beside a deleted key")
        if folders(deleted) - folders(latest.keys() - deleted):
            notes.add("beside a deleted folder")
        return Command(name, frozenset({state, *notes}), **fields)

    def request(self, name, method, key="", query=(), headers=(), body=b""):
        request = {"method": method, "key": key, "query": dict(query), "headers": dict(headers), "body": body}
        return self.command(name, request=request, writes=method not in ("GET", "HEAD"))

    def chance(self, percent, note=None):
        happens = self.draw.randrange(100) < percent
        if happens and note:
            self.notes.add(note)
        return happens

    def some(self, choices, percent):
        return {name: value for name, value in choices.items() if self.chance(percent)}

    def content(self):
        return self.draw.randbytes(self.draw.choice([0, 1, 6, 6, 6, 40, 3000])).hex().encode()

    def note_target(self, key, id=None):
        """Notes what a key and a version id name. Returns its entity tag, or one that no object has."""
        found = next((version for version in self.versions if version.key == key and id in (None, version.id)), None)
        if id:
            self.notes.add("by version id")
        if id == "null" or found and found.id == "null":
            self.notes.add("of the null version")
        self.notes.add("of nothing" if not found else "of an object" if found.etag else "of a delete marker")
        if found and found.etag:
            if "-" in found.etag:
                self.notes.add("with parts")
            if hashlib.md5().hexdigest() in found.etag:
                self.notes.add("without bytes")
        return found and found.etag or OTHER_ETAG

    def target(self, percent_by_id=30):
        """Draws a key, which mostly exists. Returns it, the query that names one of its versions, and the entity tag."""
        if not self.versions or self.chance(15):
            key, id = self.draw.choice(self.keys), self.draw.choice([None, None, "null", *(version.id for version in self.versions[:1])])
        else:
            key, id, _ = self.draw.choice(self.versions)
        id = id if self.chance(percent_by_id) else None
        return key, {"versionId": id} if id else {}, self.note_target(key, id)

    def condition(self, etag, names, prefix=""):
        name = self.draw.choice(names)
        self.notes.add(f"with {name}")
        # Whether a copy happens must not depend on the time, or a seed would not repeat its commands.
        dates = [PAST] if prefix and name == "if-modified-since" else [PAST, FUTURE]
        return {prefix + name: self.draw.choice(dates if "since" in name else [etag, etag, OTHER_ETAG])}

    def metadata(self):
        headers = self.some(STORED_HEADERS, 20) | {"content-type": self.draw.choice(["text/plain", "image/png"])}
        if self.kind == "locked" and self.chance(25):
            until = f"{date.today().year + 6}-01-01T00:00:00Z"
            headers |= {"x-amz-object-lock-mode": "GOVERNANCE", "x-amz-object-lock-retain-until-date": until}
        return headers

    def put(self):
        key, body, headers = self.draw.choice(self.keys), self.content(), self.metadata()
        etag = self.note_target(key)
        digests = {"content-md5": hashlib.md5(body).digest()}
        if self.chance(25, "with a checksum"):
            checksums = {"x-amz-checksum-crc32": zlib.crc32(body).to_bytes(4, "big"), "x-amz-checksum-sha256": hashlib.sha256(body).digest()}
            digests.update([self.draw.choice([*checksums.items()])])
        if self.chance(5, "with a wrong digest"):
            name = [*digests][-1]
            digests[name] = bytes(byte ^ 1 for byte in digests[name])
        elif self.chance(8, "with if-none-match"):
            headers["if-none-match"] = "*"
        elif self.chance(8):
            headers |= self.condition(etag, ["if-match"])
        headers |= {name: base64.b64encode(digest).decode() for name, digest in digests.items()}
        return self.request("PutObject", "PUT", key, headers=headers, body=body)

    def get(self):
        key, query, etag = self.target()
        headers = {}
        if self.chance(25, "with a range"):
            headers["range"] = "bytes=" + self.draw.choice(["0-0", "1-4", "3-", "-2", "0-99999", "99999999-"])
        elif self.chance(10, "with a part number"):
            query["partNumber"] = self.draw.choice([1, 1, 2])
        elif self.chance(30):
            headers |= self.condition(etag, ["if-match", "if-none-match", "if-modified-since", "if-unmodified-since"])
        elif self.chance(15):
            query |= {"response-content-type": "text/csv", "response-content-disposition": "inline"}
        elif self.chance(40, "with a checksum"):
            headers["x-amz-checksum-mode"] = "ENABLED"
        return self.request(*self.draw.choice([("GetObject", "GET"), ("HeadObject", "HEAD")]), key, query, headers)

    def attributes(self):
        key, query, _ = self.target()
        names = self.draw.sample(["ETag", "ObjectSize", "StorageClass", "Checksum", "ObjectParts"], self.draw.randint(1, 5))
        return self.request("GetObjectAttributes", "GET", key, query | {"attributes": ""}, {"x-amz-object-attributes": ",".join(names)})

    def bypass(self):
        return {"x-amz-bypass-governance-retention": "true"} if self.kind == "locked" and self.chance(40, "with a bypass") else {}

    def delete(self):
        key, query, etag = self.target(40)
        condition = self.condition(etag, ["if-match"]) if self.chance(4) else {}
        return self.request("DeleteObject", "DELETE", key, query, self.bypass() | condition)

    def delete_many(self):
        targets = {key: query.get("versionId") for key, query, _ in (self.target(40) for _ in range(self.draw.randint(1, 3)))}
        entries = [xml("Object", Key=key, VersionId=id) for key, id in targets.items()]
        body = xml("Delete", *entries, Quiet="true" if self.chance(20) else None)
        return self.request("DeleteObjects", "POST", query={"delete": ""}, headers=self.bypass(), body=body)

    def source(self):
        key, query, etag = self.target()
        headers = {"x-amz-copy-source": f"/BUCKET/{quote(key)}" + "".join(f"?versionId={id}" for id in query.values())}
        if self.chance(15):
            headers |= self.condition(etag, ["if-match", "if-none-match", "if-modified-since", "if-unmodified-since"], "x-amz-copy-source-")
        return key, headers

    def copy(self):
        (source, headers), key = self.source(), self.draw.choice(self.keys)
        if source == key:
            self.notes.add("onto itself")
        if self.chance(40, "with new metadata"):
            headers |= self.metadata() | {"x-amz-metadata-directive": "REPLACE"}
            headers.pop("x-amz-tagging", None)
        if self.chance(20, "with new tags"):
            headers |= {"x-amz-tagging-directive": "REPLACE", "x-amz-tagging": "copied=yes"}
        return self.request("CopyObject", "PUT", key, headers=headers)

    def tag_set(self):
        tags = self.some({"kind": "a b", "owner": "x/y@z", "void": ""}, 50) or {"only": "1"}
        return xml("Tagging", xml("TagSet", *(xml("Tag", Key=key, Value=value) for key, value in tags.items())))

    def object_tags(self):
        key, query, _ = self.target()
        method = self.draw.choice(["Put", "Put", "Get", "Get", "Delete"])
        body = self.tag_set() if method == "Put" else b""
        return self.request(f"{method}ObjectTagging", method.upper(), key, query | {"tagging": ""}, body=body)

    def listing(self):
        query = {"prefix": self.draw.choice(PREFIXES)} | self.some({"delimiter": "/"}, 50)
        if self.chance(30, "with url encoding"):
            query["encoding-type"] = "url"
        elif self.chance(50, "with a page size"):
            query["max-keys"] = self.draw.choice([1, 2, 3])
        return query

    def list_objects(self):
        query, is_v2 = self.listing(), self.chance(60)
        if not query["prefix"] and self.chance(40, "with a start"):
            query["start-after" if is_v2 else "marker"] = self.draw.choice(KEYS)
        if is_v2:
            return self.request("ListObjectsV2", "GET", query=query | {"list-type": 2} | self.some({"fetch-owner": "true"}, 20))
        return self.request("ListObjects", "GET", query=query)

    def list_versions(self):
        return self.request("ListObjectVersions", "GET", query=self.listing() | {"versions": ""})

    def multipart(self):
        if not self.open_uploads or self.chance(8):
            return self.request("CreateMultipartUpload", "POST", self.draw.choice(self.keys), {"uploads": ""}, self.metadata())
        id = self.draw.choice([*self.open_uploads])
        key, parts, first_status = self.open_uploads[id]
        if first_status != self.status:
            self.notes.add("after a change of versioning")
        query = {"uploadId": id}
        if self.chance(35 if parts else 85):
            query["partNumber"] = self.draw.choice([1, 1, 2, 4])
            if self.chance(25):
                span = {"x-amz-copy-source-range": "bytes=1-4"} if self.chance(40, "with a range") else {}
                return self.request("UploadPartCopy", "PUT", key, query, self.source()[1] | span)
            is_large = query["partNumber"] == 1 and self.chance(25)
            return self.request("UploadPart", "PUT", key, query, body=b"x" * (5 * MIB * is_large) + self.content())
        if self.chance(25):
            return self.request("ListParts", "GET", key, query | self.some({"max-parts": 1}, 30))
        if self.chance(20):
            return self.request("ListMultipartUploads", "GET", query={"uploads": "", "prefix": key})
        if self.chance(15):
            return self.request("AbortMultipartUpload", "DELETE", key, query)
        listed = sorted(parts.items())
        if len(listed) > 1 and self.chance(40):
            listed = self.draw.choice([listed[::-1], listed[1:], listed[:1]])
        elif self.chance(10):
            listed = [(1, OTHER_ETAG)]
        if not listed:
            self.notes.add("with an empty list")
        body = xml("CompleteMultipartUpload", *(xml("Part", PartNumber=number, ETag=etag) for number, etag in listed))
        return self.request("CompleteMultipartUpload", "POST", key, query, body=body)

    def versioning(self):
        if self.chance(25):
            return self.request("GetBucketVersioning", "GET", query={"versioning": ""})
        body = xml("VersioningConfiguration", Status="Suspended" if self.status == "Enabled" else "Enabled")
        return self.request("PutBucketVersioning", "PUT", query={"versioning": ""}, body=body)

    def bucket_setting(self):
        expiry = self.draw.choice([xml("Expiration", Date="2090-01-01T00:00:00Z"), xml("NoncurrentVersionExpiration", NoncurrentDays=30)])
        rule = xml("Rule", xml("ID", "old"), xml("Filter", Prefix=self.draw.choice(["", "d/"])), xml("Status", "Enabled"), expiry)
        name, body = self.draw.choice([("Tagging", self.tag_set()), ("Lifecycle", xml("LifecycleConfiguration", rule))])
        method = self.draw.choice(["Put", "Put", "Get", "Get", "Delete"])
        return self.request(f"{method}Bucket{name}", method.upper(), query={name.lower(): ""}, body=body if method == "Put" else b"")

    def bucket_itself(self):
        choices = [("HeadBucket", "HEAD", {}), ("CreateBucket", "PUT", {})] + [("DeleteBucket", "DELETE", {})] * bool(self.versions)
        choices += [(f"GetBucket{name}", "GET", {name.lower(): ""}) for name in ("Location", "Notification", "Policy", "Encryption", "Cors")]
        name, method, query = self.draw.choice(choices)
        return self.request(name, method, query=query)

    def retention(self):
        key, query, _ = self.target(50)
        if self.chance(40):
            return self.request("GetObjectRetention", "GET", key, query | {"retention": ""})
        mode = self.draw.choice(["GOVERNANCE", "GOVERNANCE", "COMPLIANCE"])
        year = date.today().year + self.draw.choice([3, 6, 9])  # A node limits compliance mode to ten years.
        body = xml("Retention", Mode=mode, RetainUntilDate=f"{year}-01-01T00:00:00Z")
        return self.request("PutObjectRetention", "PUT", key, query | {"retention": ""}, self.bypass(), body)

    def legal_hold(self):
        key, query, _ = self.target(50)
        if self.chance(40):
            return self.request("GetObjectLegalHold", "GET", key, query | {"legal-hold": ""})
        return self.request("PutObjectLegalHold", "PUT", key, query | {"legal-hold": ""}, body=xml("LegalHold", Status=self.draw.choice(["ON", "OFF"])))

    def lock_configuration(self):
        if self.chance(50):
            return self.request("GetObjectLockConfiguration", "GET", query={"object-lock": ""})
        rule = xml("Rule", xml("DefaultRetention", Mode="GOVERNANCE", Days=2))
        body = xml("ObjectLockConfiguration", xml("ObjectLockEnabled", "Enabled"), rule)
        return self.request("PutObjectLockConfiguration", "PUT", query={"object-lock": ""}, body=body)

    def program(self, program, options, root, reads, writes):
        """Draws one of the lines. It may name a `KEY` that mostly exists, an `OTHER` key, a `FILE` and the `ROOT`."""
        line = self.draw.choice(reads + writes)
        key = self.target(0)[0] if "KEY" in line else None
        other = self.draw.choice([other for other in self.keys if other != key])
        places = {"KEY": f"{root}/{key}", "OTHER": f"{root}/{other}", "FILE": self.draw.choice([*FILES]), "ROOT": root, "FOLDER": f"{root}/d/"}
        words = [places.get(word, word) for word in line.split()]
        name = " ".join([program, *(word for word in line.split() if word not in places and word not in ("files", "a=1"))])
        return self.command(name, words=(program, *words, *options), writes=line in writes)

    def mc(self):
        reads = ["ls ROOT", "ls -r ROOT", "ls -r --versions ROOT", "stat KEY", "cat KEY", "du --versions ROOT", "find ROOT", "tag list KEY"]
        writes = ["cp FILE OTHER", "cp KEY OTHER", "mv KEY OTHER", "rm KEY", "rm -r --force FOLDER", "mirror --overwrite files ROOT", "tag set KEY a=1"]
        if self.status == "Enabled":
            writes += ["undo KEY", "undo -r --force ROOT", "undo -r --force ROOT", "rm --versions --force KEY"]
        return self.program("mc", ["--json"], "s3/BUCKET", reads, writes)

    def rclone(self):
        reads = ["lsjson -R --hash ROOT", "lsjson FOLDER", "cat KEY", "size --json --s3-versions ROOT", "check files ROOT"]
        writes = ["copyto --ignore-times FILE OTHER", "copyto --ignore-times KEY OTHER", "moveto --ignore-times KEY OTHER", "deletefile KEY", "sync --checksum files ROOT"]
        if self.status == "Enabled":
            writes += ["backend cleanup-hidden ROOT"]
        return self.program("rclone", ["--retries=1", "--low-level-retries=2"], "s3:BUCKET", reads, writes)
