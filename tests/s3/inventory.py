"""Describes a bucket as boto3 sees it, so that two servers can be compared. It knows nothing about imports."""

import hashlib
import json
from concurrent.futures import ThreadPoolExecutor

from botocore.exceptions import ClientError

FIELDS = """CacheControl ChecksumCRC32 ChecksumSHA256 ContentDisposition ContentEncoding ContentLanguage ContentType ETag ExpiresString
    LastModified Metadata ObjectLockLegalHoldStatus ObjectLockMode ObjectLockRetainUntilDate""".split()
SETTINGS = "bucket_versioning object_lock_configuration bucket_lifecycle_configuration bucket_tagging bucket_cors bucket_policy".split()


def unordered(value):
    if isinstance(value, dict):
        return {name: unordered(value[name]) for name in sorted(value) if name != "ResponseMetadata"}
    return sorted(map(unordered, value), key=repr) if isinstance(value, list) else value


def setting(s3, bucket, name):
    try:
        found = getattr(s3, "get_" + name)(Bucket=bucket)
        return unordered(json.loads(found["Policy"]) if "Policy" in found else found)
    except ClientError as error:
        return error.response["ResponseMetadata"]["HTTPStatusCode"]


def describe(s3, bucket, listed):
    described = {"listed": [listed.get(name) for name in ("VersionId", "IsLatest", "LastModified", "ETag", "Size")]}
    if "Size" in listed:
        at = {"Bucket": bucket, "Key": listed["Key"], "VersionId": listed["VersionId"]}
        found, head = s3.get_object(**at), s3.head_object(**at, ChecksumMode="ENABLED")
        # A private download does not have the stored caching headers.
        described |= {name: head.get(name) for name in FIELDS} | {"bytes": hashlib.sha256(found["Body"].read()).hexdigest()}
        described["tags"] = found.get("TagCount") and unordered(s3.get_object_tagging(**at)["TagSet"])
        if "-" in found["ETag"]:
            first = s3.head_object(**at, PartNumber=1)
            described["parts"] = first.get("PartsCount"), first["ContentLength"]
    return described


def inventory(s3, bucket):
    """The settings by their names, and the versions and the markers of each key in their order."""
    found = {name: setting(s3, bucket, name) for name in SETTINGS}
    with ThreadPoolExecutor(4) as pool:
        for page in s3.get_paginator("list_object_versions").paginate(Bucket=bucket):
            for kind in "Versions", "DeleteMarkers":
                for listed, described in zip(page.get(kind, []), pool.map(lambda listed: describe(s3, bucket, listed), page.get(kind, []))):
                    found.setdefault((kind, listed["Key"]), []).append(described)
    return found


def differences(one, other):
    return [(name, one.get(name), other.get(name)) for name in {*one, *other} if one.get(name) != other.get(name)]
