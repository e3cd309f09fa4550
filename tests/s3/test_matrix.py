"""Calls every S3 operation with every kind of principal, in a private, a public and a listable bucket.

The operations come from the node's source code, so a new one fails this test until it has a row here.
"""

import itertools
import os
import re
import unittest
import uuid
from pathlib import Path
from typing import NamedTuple

from botocore import UNSIGNED, xform_name
from botocore.exceptions import ClientError

from nodes import KEY, SECRET, Node, client
from test_policies import document
from test_temporary_keys import assume, service

SOURCE = Path(__file__).parents[2] / "src/s3/lib.rs"
BUCKETS = ["private", "public", "listable"]

# Where a key has its rights. All requests are for objects under `in/`.
PLACES = {
    "everywhere": [""],
    "bucket": [f":{bucket}" for bucket in BUCKETS],
    "prefix": [f":{bucket}/in/" for bucket in BUCKETS],
    "other-prefix": [f":{bucket}/out/" for bucket in BUCKETS],
    "other-bucket": [":other"],
}
KEYS = [
    *itertools.product(["everywhere"], ["read", "write", "create", "delete", "metrics", "admin"]),
    *itertools.product(["bucket"], ["read", "write", "create", "delete", "admin"]),
    *itertools.product(["prefix"], ["read", "write", "create", "delete"]),
    ("everywhere", "destroy"),
    ("prefix", "lock"),
    ("other-prefix", "read,write,delete"),
    ("other-bucket", "admin"),
]
WHOLE = "everywhere bucket"
COVERING = WHOLE + " prefix"
INSIDE = COVERING + " other-prefix"
READ, WRITE, CREATE, DELETE = "read admin", "write admin", "create write admin", "delete admin"
LOCK = "lock admin"
ANY = "read create write delete admin"


class Row(NamedTuple):
    """A key may call the operation if it has one of the rights in one of the places."""

    arguments: str
    rights: str
    places: str
    # The buckets in which every valid key may call it, and whether a client without a key may too.
    open_in: str = ""
    needs_key: bool = True
    # What a permitted call gets. Calls that would disturb later ones are made to fail after the access check.
    outcome: str = "ok"


def every_key(arguments, outcome):
    return Row(arguments, ANY + " metrics destroy lock", " ".join(PLACES), outcome=outcome)


def setting(name, missing, argument, outcome):
    """The three operations on a setting of a bucket. The last one removes what the second has stored."""
    return {
        f"Get{name}": Row("bucket", READ, WHOLE, outcome=missing),
        f"Put{name}": Row(f"bucket {argument}", "admin", WHOLE, outcome=outcome),
        f"Delete{name}".removesuffix("Configuration"): Row("bucket", "admin", WHOLE),
    }


PUBLIC = "public listable"
OPERATIONS = {
    "ListBuckets": every_key("", "ok"),
    "CreateBucket": Row("bucket", CREATE, INSIDE),
    "HeadBucket": Row("bucket", ANY, INSIDE, PUBLIC, needs_key=False),
    "DeleteBucket": Row("bucket", DELETE, WHOLE, outcome="BucketNotEmpty"),
    "GetBucketLocation": Row("bucket", ANY, INSIDE, PUBLIC, needs_key=False),
    "GetBucketVersioning": Row("bucket", ANY, INSIDE, PUBLIC),
    "GetObjectLockConfiguration": Row("bucket", ANY, INSIDE, PUBLIC, outcome="ObjectLockConfigurationNotFoundError"),
    "GetBucketAcl": Row("bucket", READ, WHOLE),
    "PutBucketAcl": Row("bucket shared", "admin", WHOLE, outcome="NotImplemented"),
    "GetObjectAcl": Row("bucket key", READ, COVERING, PUBLIC),
    "PutObjectAcl": Row("bucket new acl", WRITE, COVERING, outcome="NoSuchKey"),
    "ListObjects": Row("bucket prefix", READ, COVERING, "listable", needs_key=False),
    "ListObjectsV2": Row("bucket prefix", READ, COVERING, "listable", needs_key=False),
    "ListObjectVersions": Row("bucket prefix", READ, COVERING),
    "ListMultipartUploads": Row("bucket prefix", CREATE, COVERING),
    "GetObject": Row("bucket key", READ, COVERING, PUBLIC, needs_key=False),
    "HeadObject": Row("bucket key", READ, COVERING, PUBLIC, needs_key=False),
    "GetObjectAttributes": Row("bucket key attributes", READ, COVERING, PUBLIC),
    "GetObjectTagging": Row("bucket key", READ, COVERING, PUBLIC),
    "PutObject": Row("bucket new", CREATE, COVERING),
    "CopyObject": Row("bucket new source", CREATE, COVERING),
    "DeleteObject": Row("bucket new", DELETE, COVERING),
    "DeleteObjects": Row("bucket deletions", DELETE, COVERING),
    "CreateMultipartUpload": Row("bucket new", CREATE, COVERING),
    "UploadPart": Row("bucket key upload part", CREATE, COVERING),
    "UploadPartCopy": Row("bucket key upload part source", CREATE, COVERING),
    "ListParts": Row("bucket key upload", CREATE, COVERING),
    "AbortMultipartUpload": Row("bucket new upload", CREATE, COVERING, outcome="NoSuchUpload"),
    "CompleteMultipartUpload": Row("bucket key upload", CREATE, COVERING, outcome="MalformedXML"),
    "PutObjectTagging": Row("bucket key tags", WRITE, COVERING),
    "DeleteObjectTagging": Row("bucket key", WRITE, COVERING),
    "GetObjectRetention": Row("bucket key", READ, COVERING, PUBLIC, outcome="InvalidRequest"),
    "PutObjectRetention": Row("bucket key retention", LOCK, COVERING, outcome="InvalidRequest"),
    "GetObjectLegalHold": Row("bucket key", READ, COVERING, PUBLIC, outcome="InvalidRequest"),
    "PutObjectLegalHold": Row("bucket key hold", LOCK, COVERING, outcome="InvalidRequest"),
    "PutBucketVersioning": Row("bucket versioning", "admin", WHOLE, outcome="MalformedXML"),
    "PutObjectLockConfiguration": Row("bucket lock", "admin", WHOLE, outcome="InvalidBucketState"),
    "GetBucketPolicyStatus": Row("bucket", READ, WHOLE),
    "GetBucketNotificationConfiguration": Row("bucket", READ, WHOLE),
    "PutBucketNotificationConfiguration": Row("bucket events", "admin", WHOLE),
    **setting("BucketPolicy", "NoSuchBucketPolicy", "policy", "MalformedPolicy"),
    **setting("BucketCors", "NoSuchCORSConfiguration", "cors", "InvalidRequest"),
    **setting("BucketTagging", "NoSuchTagSet", "tags", "ok"),
    **setting("BucketEncryption", "ok" if os.environ.get("ENCRYPTION") else "ServerSideEncryptionConfigurationNotFoundError", "encryption", "ok"),
    **setting("BucketLifecycleConfiguration", "NoSuchLifecycleConfiguration", "lifecycle", "InvalidRequest"),
    **setting("PublicAccessBlock", "NoSuchPublicAccessBlockConfiguration", "block", "ok"),
}
NOT_IMPLEMENTED = {
    "GetBucketWebsite": every_key("bucket", "NotImplemented"),
    "DeleteBucketReplication": every_key("bucket", "NotImplemented"),
    "GetObjectTorrent": every_key("bucket key", "NotImplemented"),
}


def arguments(names, bucket, upload):
    new = f"in/{uuid.uuid4()}"
    known = {
        "bucket": {"Bucket": bucket},
        "key": {"Key": "in/key"},
        "new": {"Key": new},
        "prefix": {"Prefix": "in/key"},
        "acl": {"ACL": "private"},
        "shared": {"ACL": "authenticated-read"},
        "tags": {"Tagging": {"TagSet": [{"Key": "a", "Value": "1"}]}},
        "retention": {"Retention": {}},
        "events": {"NotificationConfiguration": {}},
        "hold": {"LegalHold": {"Status": "ON"}},
        "versioning": {"VersioningConfiguration": {"Status": "Unknown"}},
        "lock": {"ObjectLockConfiguration": {"ObjectLockEnabled": "Enabled"}},
        "policy": {"Policy": "{}"},
        "cors": {"CORSConfiguration": {"CORSRules": [{"AllowedMethods": ["PATCH"], "AllowedOrigins": ["*"]}]}},
        "encryption": {"ServerSideEncryptionConfiguration": {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]}},
        "lifecycle": {"LifecycleConfiguration": {"Rules": [{"Status": "Enabled", "Prefix": ""}]}},
        "block": {"PublicAccessBlockConfiguration": {"BlockPublicPolicy": True}},
        "attributes": {"ObjectAttributes": ["ETag"]},
        "source": {"CopySource": "public/in/key"},
        "deletions": {"Delete": {"Objects": [{"Key": new}]}},
        "upload": {"UploadId": upload},
        "part": {"PartNumber": 1},
    }
    return {name: value for group in names.split() for name, value in known[group].items()}


def outcome(s3, operation, arguments):
    try:
        errors = getattr(s3, xform_name(operation))(**arguments).get("Errors")
    except ClientError as error:
        is_refused = error.response["ResponseMetadata"]["HTTPStatusCode"] == 403
        return "refused" if is_refused else error.response["Error"]["Code"]
    return errors[0]["Code"].replace("AccessDenied", "refused") if errors else "ok"


def is_allowed(principal, operation, row, bucket):
    is_open = bucket in row.open_in.split()
    match principal:
        case "root key" | "admin key":
            return True
        case "temporary key":
            # It leaves no right behind.
            return operation not in ("PutBucketPolicy", "DeleteBucketPolicy")
        case "denied key":
            return operation in NOT_IMPLEMENTED
        case "wrong secret" | "revoked key":
            return False
        case "anonymous":
            return is_open and not row.needs_key
        case place, rights:
            return is_open or place in row.places.split() and bool(set(rights.split(",")) & set(row.rights.split()))


class Matrix(unittest.TestCase):
    def test_every_operation_has_a_row(self):
        declared = re.search(r"^operations! \{$(.*?)^\}", SOURCE.read_text(), re.M | re.S)[1]
        self.assertEqual(sorted(re.findall(r"\((\w+)Input\)", declared)), sorted(OPERATIONS))

    def test_every_operation_needs_its_right(self):
        node, uploads = Node("--failed-logins", "0"), {}
        self.addCleanup(node.kill)
        for bucket in BUCKETS:
            node.s3.create_bucket(Bucket=bucket, ACL="private" if bucket == "private" else "public-read")
            node.s3.put_object(Bucket=bucket, Key="in/key")
            uploads[bucket] = node.s3.create_multipart_upload(Bucket=bucket, Key="in/key")["UploadId"]
        node.ask("PATCH", "/-/buckets/public?listable=false")
        revoked = node.issue("admin")
        node.revoke(revoked)
        keys = {(place, rights): node.issue(*(rights + end for end in PLACES[place])) for place, rights in KEYS}
        keys["admin key"] = node.admin_key()
        node.ask("PUT", "/-/policies/nothing", {"document": document({"Effect": "Deny", "Action": "s3:*", "Resource": "*"})})
        keys["denied key"] = node.issue("admin", policies=["nothing"])
        clients = {"root key": node.s3, "anonymous": client(node.url, signature_version=UNSIGNED)}
        keys |= {"wrong secret": (KEY, "wrong"), "revoked key": revoked}
        clients |= {principal: client(node.url, *key) for principal, key in keys.items()}
        clients["temporary key"] = service("s3", node, assume(node, (KEY, SECRET)), signature_version="s3v4")
        wrong, rows = [], (OPERATIONS | NOT_IMPLEMENTED).items()
        for (principal, s3), (operation, row), bucket in itertools.product(clients.items(), rows, BUCKETS):
            # Being listable makes a difference only to listings.
            if bucket != "listable" or operation.startswith("List"):
                expected = row.outcome if is_allowed(principal, operation, row, bucket) else "refused"
                if expected == "ok" and principal[1] == "create" and "upload" in row.arguments:
                    # The upload belongs to the root key, and only the write right reaches the uploads of other keys.
                    expected = "NoSuchUpload"
                found = outcome(s3, operation, arguments(row.arguments, bucket, uploads[bucket]))
                wrong += [f"{operation}, {principal}, {bucket}: {found} instead of {expected}"] * (found != expected)
        self.assertFalse(wrong, "\n" + "\n".join(wrong))
