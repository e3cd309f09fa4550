"""Walks botocore's model of S3. Every operation and parameter is listed here as honoured, or a real node refuses it.

When a newer botocore in `requirements.txt` brings something that the node silently accepts, this test fails. Refuse it
in `src/s3/parameters/table.rs`, or implement it, test it, and list it here.
"""

import re
import unittest
import uuid
from datetime import datetime, timezone
from urllib.parse import quote, urlencode

import botocore.session
from botocore.auth import S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.exceptions import ClientError
from botocore.serialize import create_serializer

from nodes import KEY, SECRET, Node, send, signed

MODEL = botocore.session.get_session().get_service_model("s3")
SERIALIZER = create_serializer("rest-xml", include_validation=False)


def below(parent, names):
    return " " + " ".join(f"{parent}.{name}" for name in names.split()) + " "


# A parameter is named by its path. For an enumeration or a boolean, the honoured values follow.
# A value that asks for what the node does anyway counts as honoured.
EVERYWHERE = """
    Bucket Key VersionId UploadId ExpectedBucketOwner RequestPayer=requester ContentMD5
    ChecksumAlgorithm=CRC32,CRC32C,CRC64NVME,MD5,SHA1,SHA256,SHA512,XXHASH3,XXHASH64,XXHASH128 """
CHECKSUMS = """
    ChecksumCRC32 ChecksumCRC32C ChecksumCRC64NVME ChecksumMD5 ChecksumSHA1 ChecksumSHA256 ChecksumSHA512 ChecksumXXHASH3
    ChecksumXXHASH64 ChecksumXXHASH128 """
CHECKSUM_TYPE = " ChecksumType=COMPOSITE,FULL_OBJECT "
BYPASS = " BypassGovernanceRetention=True,False "
OBJECT_ACL = " ACL=private,public-read,bucket-owner-read,bucket-owner-full-control "
NEW_OBJECT = OBJECT_ACL + """
    CacheControl ContentDisposition ContentEncoding ContentLanguage ContentType Expires Metadata Tagging
    ServerSideEncryption=AES256 BucketKeyEnabled=False StorageClass=STANDARD,REDUCED_REDUNDANCY
    ObjectLockMode=GOVERNANCE,COMPLIANCE ObjectLockRetainUntilDate ObjectLockLegalHoldStatus=ON,OFF
    ObjectLockEventHold=OFF """
SOURCE = """
    CopySource CopySourceIfMatch CopySourceIfNoneMatch CopySourceIfModifiedSince CopySourceIfUnmodifiedSince
    ExpectedSourceBucketOwner """
DOWNLOAD = """
    IfMatch IfNoneMatch IfModifiedSince IfUnmodifiedSince Range PartNumber ChecksumMode=ENABLED ResponseCacheControl
    ResponseContentDisposition ResponseContentEncoding ResponseContentLanguage ResponseContentType ResponseExpires """
LISTING = " Prefix Delimiter EncodingType=url OptionalObjectAttributes=RestoreStatus "
GRANTS = below("AccessControlPolicy", """
    Owner.ID Owner.DisplayName Grants.Permission=FULL_CONTROL,READ Grants.Grantee.Type=CanonicalUser,Group
    Grants.Grantee.ID Grants.Grantee.DisplayName Grants.Grantee.URI""")
TAGS = " Tagging.TagSet.Key Tagging.TagSet.Value "
RULES = below("LifecycleConfiguration.Rules", """
    ID Prefix Status=Enabled,Disabled Expiration.Date Expiration.Days Expiration.ExpiredObjectDeleteMarker=True,False
    NoncurrentVersionExpiration.NoncurrentDays NoncurrentVersionExpiration.NewerNoncurrentVersions
    AbortIncompleteMultipartUpload.DaysAfterInitiation""")
FILTER = below("LifecycleConfiguration.Rules.Filter", """
    Prefix Tag.Key Tag.Value ObjectSizeGreaterThan ObjectSizeLessThan
    And.Prefix And.Tags.Key And.Tags.Value And.ObjectSizeGreaterThan And.ObjectSizeLessThan""")
WITHOUT_OWN_PARAMETERS = """
    HeadBucket DeleteBucket GetBucketLocation GetBucketAcl GetObjectAcl GetPublicAccessBlock DeletePublicAccessBlock
    GetBucketPolicy DeleteBucketPolicy GetBucketPolicyStatus GetBucketCors DeleteBucketCors GetBucketEncryption
    DeleteBucketEncryption GetBucketLifecycle GetBucketLifecycleConfiguration DeleteBucketLifecycle GetBucketTagging
    DeleteBucketTagging GetObjectTagging DeleteObjectTagging GetBucketVersioning GetObjectLockConfiguration
    GetObjectRetention GetObjectLegalHold AbortMultipartUpload GetBucketNotification GetBucketNotificationConfiguration"""
HONOURED = dict.fromkeys(WITHOUT_OWN_PARAMETERS.split(), "") | {
    "ListBuckets": "Prefix MaxBuckets ContinuationToken",
    "CreateBucket": """
        ACL=private,public-read ObjectLockEnabledForBucket=True,False BucketNamespace=global
        ObjectOwnership=BucketOwnerPreferred,ObjectWriter"""
        + below("CreateBucketConfiguration", "LocationConstraint Tags.Key Tags.Value"),
    "PutBucketAcl": "ACL=private,public-read" + GRANTS,
    "PutObjectAcl": OBJECT_ACL + GRANTS,
    "PutPublicAccessBlock": below("PublicAccessBlockConfiguration", """
        BlockPublicAcls=True,False IgnorePublicAcls=True,False BlockPublicPolicy=True,False
        RestrictPublicBuckets=True,False"""),
    "PutBucketPolicy": "Policy ConfirmRemoveSelfBucketAccess=True,False",
    "PutBucketCors": below("CORSConfiguration.CORSRules", """
        ID AllowedHeaders AllowedMethods AllowedOrigins ExposeHeaders MaxAgeSeconds"""),
    "PutBucketEncryption": below("ServerSideEncryptionConfiguration.Rules", """
        ApplyServerSideEncryptionByDefault.SSEAlgorithm=AES256 BucketKeyEnabled=False"""),
    "PutBucketLifecycle": RULES,
    "PutBucketLifecycleConfiguration":
        RULES + FILTER + "TransitionDefaultMinimumObjectSize=varies_by_storage_class,all_storage_classes_128K",
    "PutBucketNotification": below("NotificationConfiguration.QueueConfiguration", "Id Queue Event Events"),
    "PutBucketNotificationConfiguration": "SkipDestinationValidation=True,False" + below("NotificationConfiguration.QueueConfigurations", """
        Id QueueArn Events Filter.Key.FilterRules.Name=prefix,suffix Filter.Key.FilterRules.Value"""),
    "PutBucketTagging": TAGS,
    "PutObjectTagging": TAGS,
    "PutBucketVersioning": below("VersioningConfiguration", "Status=Enabled,Suspended MFADelete=Disabled"),
    "PutObjectLockConfiguration": below("ObjectLockConfiguration", """
        ObjectLockEnabled=Enabled Rule.DefaultRetention.Mode=GOVERNANCE,COMPLIANCE Rule.DefaultRetention.Days
        Rule.DefaultRetention.Years"""),
    "PutObjectRetention": BYPASS + below("Retention", "Mode=GOVERNANCE,COMPLIANCE RetainUntilDate EventHold=OFF"),
    "PutObjectLegalHold": "LegalHold.Status=ON,OFF",
    "ListObjects": LISTING + "MaxKeys Marker",
    "ListObjectsV2": LISTING + "MaxKeys ContinuationToken StartAfter FetchOwner=True,False",
    "ListObjectVersions": LISTING + "MaxKeys KeyMarker VersionIdMarker",
    "ListMultipartUploads": "Prefix Delimiter EncodingType=url MaxUploads KeyMarker UploadIdMarker",
    "GetObject": DOWNLOAD,
    "HeadObject": DOWNLOAD,
    "GetObjectAttributes": "MaxParts PartNumberMarker ObjectAttributes=ETag,Checksum,ObjectParts,StorageClass,ObjectSize",
    "PutObject": NEW_OBJECT + CHECKSUMS + "Body ContentLength IfMatch IfNoneMatch",
    "CopyObject": NEW_OBJECT + SOURCE + """
        IfMatch IfNoneMatch MetadataDirective=COPY,REPLACE TaggingDirective=COPY,REPLACE
        AnnotationDirective=COPY,EXCLUDE""",
    "DeleteObject": BYPASS + "IfMatch IfMatchLastModifiedTime IfMatchSize",
    "DeleteObjects":
        BYPASS + "Delete.Quiet=True,False" + below("Delete.Objects", "Key VersionId ETag LastModifiedTime Size"),
    "CreateMultipartUpload": NEW_OBJECT + CHECKSUM_TYPE,
    "UploadPart": CHECKSUMS + "Body ContentLength PartNumber",
    "UploadPartCopy": SOURCE + "CopySourceRange PartNumber",
    "ListParts": "MaxParts PartNumberMarker",
    "CompleteMultipartUpload": CHECKSUMS + CHECKSUM_TYPE + "MpuObjectSize IfMatch IfNoneMatch"
        + below("MultipartUpload.Parts", CHECKSUMS + "ETag PartNumber"),
}
# Every name of a region stands for the network, so the values of this enumeration do not matter.
REGIONS = "BucketLocationConstraint"
# test_events.py tries the values of this one.
EVENTS = "Event"
# The members that a structure needs although the model does not say so.
ALSO_NEEDED = {
    "AccessControlPolicy": ["Grants"],
    "Grant": ["Grantee", "Permission"],
    "Grantee": ["ID"],
    "ServerSideEncryptionRule": ["ApplyServerSideEncryptionByDefault"],
}


def expanded(entries):
    """The entries of such a list, with one for each value."""
    for entry in entries.split():
        path, _, values = entry.partition("=")
        yield from [f"{path}={value}" for value in values.split(",")] if values else [path]


def is_honoured(operation, label):
    return label in expanded(EVERYWHERE + HONOURED[operation])


def is_refusal(answer):
    """Whether the node has said that it lacks a feature. Any other error could hide that a parameter was ignored."""
    return answer.status == 501 or b"InvalidStorageClass" in answer.data or b"Unsupported checksum" in answer.data


class Walk(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.node = Node()
        cls.addClassCleanup(cls.node.kill)

    def setUp(self):
        s3 = self.node.s3
        self.bucket = uuid.uuid4().hex
        at = {"Bucket": self.bucket, "Key": "key"}
        s3.create_bucket(Bucket=self.bucket, ObjectLockEnabledForBucket=True)
        s3.put_object(**at, Body=b"content")
        s3.put_object(Bucket=self.bucket, Key="source", Body=b"other")
        self.upload = at | {"UploadId": s3.create_multipart_upload(**at)["UploadId"]}
        owner = s3.get_bucket_acl(Bucket=self.bucket)["Owner"]["ID"]
        # Values by the name of their member, where a request would fail for its own reasons with any other.
        self.known = self.upload | {"CopySource": f"{self.bucket}/source", "ID": owner}

    def simplest(self, name, shape):
        """A value of that shape, with only the members that it needs."""
        match shape.type_name:
            case "structure":
                needed = shape.required_members + ALSO_NEEDED.get(shape.name, [])
                return {member: self.simplest(member, shape.members[member]) for member in needed}
            case "list":
                return [self.simplest(name, shape.member)]
            case "string":
                return shape.enum[0] if shape.enum else self.known.get(name, "1")
        future = datetime(2100, 1, 1, tzinfo=timezone.utc)
        return {"integer": 1, "long": 1, "boolean": True, "blob": b"1", "map": {"a": "1"}, "timestamp": future}[shape.type_name]

    def variants(self, name, shape):
        """For each parameter within that shape, and each of its values: its label, and a value of the shape with it."""
        if shape.type_name == "structure" and shape.members:
            for member, inner in shape.members.items():
                for label, value in self.variants(member, inner):
                    yield f".{member}{label}", self.simplest(name, shape) | {member: value}
        elif shape.type_name == "list":
            for label, value in self.variants(name, shape.member):
                yield label, [value]
        elif shape.type_name == "boolean":
            yield from [("=True", True), ("=False", False)]
        elif shape.type_name == "string" and shape.enum and shape.name not in (REGIONS, EVENTS):
            yield from [(f"={value}", value) for value in shape.enum]
        else:
            yield "", self.simplest(name, shape)

    def parameters(self, operation):
        shape = MODEL.operation_model(operation).input_shape
        return [(label.removeprefix("."), arguments) for label, arguments in self.variants("", shape)]

    def serialized(self, operation, arguments):
        """The method, the URL, the body and the headers of a request. No code of the SDK checks or changes it."""
        request = SERIALIZER.serialize_to_request(arguments, MODEL.operation_model(operation))
        path, _, words = request["url_path"].partition("?")
        query = [word if "=" in word else word + "=" for word in words.split("&") if word]
        query += [urlencode({name: value}, quote_via=quote) for name, value in request["query_string"].items()]
        body = request["body"] or b""
        headers = {name: value for name, value in request["headers"].items() if name != "Content-Length"}
        return request["method"], self.node.url + path + "?" * bool(query) + "&".join(query), body, headers

    def call(self, operation, arguments):
        method, url, body, headers = self.serialized(operation, arguments)
        return send(method, url, body, signed(method, url, headers))

    def call_presigned(self, operation, arguments):
        """Moves S3's headers into the query, as the AWS SDK for JavaScript does."""
        method, url, body, headers = self.serialized(operation, arguments)
        required = "x-amz-copy-source", "x-amz-object-attributes"
        moved = {name: value for name, value in headers.items() if name.startswith("x-amz-") and name not in required}
        kept = {name: value for name, value in headers.items() if name not in moved}
        request = AWSRequest(method, url + "?&"["?" in url] + urlencode(moved, quote_via=quote), kept)
        S3SigV4QueryAuth(Credentials(KEY, SECRET), "s3", "gossip").add_auth(request)
        return send(method, request.url, body, kept)

    def state(self):
        """Everything that the honoured operations can read."""
        state = {}
        for operation in HONOURED:
            if operation.startswith(("Get", "List")):
                answer = self.call(operation, self.simplest("", MODEL.operation_model(operation).input_shape))
                state[operation] = answer.status, re.sub(rb"<RequestId>.*</RequestId>", b"", answer.data)
        return state

    def test_every_other_operation_is_refused_and_changes_nothing(self):
        before = self.state()
        # On the wire, only its signature tells this operation from ListBuckets.
        with self.assertRaisesRegex(ClientError, "NotImplemented"):
            self.node.s3.list_directory_buckets()
        for operation in sorted(set(MODEL.operation_names) - set(HONOURED) - {"ListDirectoryBuckets"}):
            with self.subTest(operation):
                answer = self.call(operation, self.simplest("", MODEL.operation_model(operation).input_shape))
                # The path of this operation stands where the name of a bucket would.
                expected = b"InvalidBucketName" if operation == "WriteGetObjectResponse" else b"NotImplemented"
                self.assertIn(b"<Code>%s</Code>" % expected, answer.data)
        self.assertEqual(self.state(), before)

    def test_every_other_parameter_is_refused_and_changes_nothing(self):
        before = self.state()
        accepted = []
        for operation in HONOURED:
            for label, arguments in self.parameters(operation):
                if is_honoured(operation, label):
                    continue
                for call in self.call, self.call_presigned:
                    answer = call(operation, arguments)
                    if not is_refusal(answer):
                        accepted.append(f"{call.__name__} {operation} {label}: {answer.status} {answer.data[:200]}")
        self.assertFalse(accepted, "\n" + "\n".join(accepted))
        self.assertEqual(self.state(), before)

    def test_every_listed_parameter_exists_and_is_understood(self):
        wrong = []
        for operation, entries in HONOURED.items():
            parameters = dict(self.parameters(operation))
            wrong += [f"{operation} has no {label}" for label in expanded(entries) if label not in parameters]
            for label, arguments in parameters.items():
                if is_honoured(operation, label):
                    answer = self.call(operation, arguments)
                    # An ACL is judged as a whole, so most of its parameters are not enough alone.
                    is_incomplete = operation.endswith("Acl") and b"Only the ACLs" in answer.data
                    if is_refusal(answer) and not is_incomplete:
                        wrong.append(f"{operation} {label}: {answer.data}")
        self.assertFalse(wrong, "\n" + "\n".join(wrong))

    def test_every_word_of_a_query_is_refused_where_it_does_not_belong(self):
        words = set()
        for operation in map(MODEL.operation_model, MODEL.operation_names):
            words.update(re.findall(r"[?&]([\w-]+)", operation.http["requestUri"]))
            members = operation.input_shape.members.values()
            words.update(shape.serialization["name"] for shape in members if shape.serialization.get("location") == "querystring")
        # `id` means something only beside another word, and links often have it.
        for word in sorted(words - {"id"}):
            url = f"{self.node.url}/{self.bucket}?{word}=1"
            self.assertEqual(send("HEAD", url, None, signed("HEAD", url)).status, 501, word)
