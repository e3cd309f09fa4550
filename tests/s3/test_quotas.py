"""The quotas of buckets and keys apply to every way in which S3 writes."""

import os
from concurrent.futures import ThreadPoolExecutor

from botocore.exceptions import ClientError

from nodes import MIB, WithBucket, client

# The cost of an empty object, or of a multipart upload without parts, with the key `key`.
EMPTY = 512 + len("key") + len("application/octet-stream")


class Quotas(WithBucket):
    def limit(self, query):
        self.a.ask("PATCH", f"/-/buckets/{self.bucket}?{query}")

    def usage(self):
        usage = self.a.ask("GET", f"/-/buckets/{self.bucket}")["bucket"]["usage"]
        return usage["objects"], usage["bytes"], usage["unfinished_bytes"]

    def test_puts_copies_and_conditional_writes_are_refused_without_a_retry(self):
        self.limit(f"max_bytes={EMPTY + 10}")
        s3, other = client(self.a.url, retries={"total_max_attempts": 3}), {"Bucket": self.bucket, "Key": "other"}
        s3.put_object(**self.at, Body=b"1" * 10)
        with self.assertRaises(ClientError) as caught:
            s3.put_object(**self.at, Body=b"1" * 11)
        error, about = caught.exception.response["Error"], caught.exception.response["ResponseMetadata"]
        self.assertEqual((error["Code"], about["HTTPStatusCode"], about["RetryAttempts"]), ("QuotaExceeded", 403, 0))
        self.refused("QuotaExceeded", s3.put_object, **other, Body=b"1" * MIB)
        self.refused("QuotaExceeded", s3.put_object, **other, IfNoneMatch="*")
        self.refused("QuotaExceeded", s3.copy_object, **other, CopySource=self.at)
        self.refused("QuotaExceeded", s3.create_multipart_upload, **other)
        s3.delete_object(**self.at)
        self.assertEqual(self.usage(), (0, 0, 0))

    def test_tags_count_in_the_quotas_of_buckets_and_keys(self):
        s3, text = self.a.s3, "a" * 200
        tags = lambda count: {"TagSet": [{"Key": str(number), "Value": text} for number in range(count)]}
        s3.put_object(**self.at, Tagging=f"0={text}")
        self.assertEqual(self.usage(), (1, EMPTY + 201, 0))
        limited = client(self.a.url, *self.a.issue(f"write:{self.bucket}", bytes=1000))
        self.refused("QuotaExceeded", limited.put_object_tagging, **self.at, Tagging=tags(3))
        self.refused("QuotaExceeded", limited.put_object, **self.at, Tagging=f"0={text}&1={text}&2={text}")
        limited.put_object_tagging(**self.at, Tagging=tags(2))

        self.limit(f"max_bytes={EMPTY + 201}")
        self.refused("QuotaExceeded", s3.put_object_tagging, **self.at, Tagging=tags(3))
        s3.put_object_tagging(**self.at, Tagging=tags(1))
        self.assertEqual(self.usage(), (1, EMPTY + 201, 0))

    def test_parts_count_until_their_upload_is_completed_or_aborted(self):
        size, s3 = 100_000, self.a.s3
        upload = {**self.at, "UploadId": s3.create_multipart_upload(**self.at)["UploadId"]}
        # The encrypted headers of an upload count with their few bytes of JSON.
        self.assertIn(self.usage()[2] - EMPTY, range(64) if os.environ.get("ENCRYPTION") else [0])
        room = self.usage()[2] + 3 * (size + 512)
        self.limit(f"max_bytes={room}")

        def send(number):
            try:
                return {"PartNumber": number, "ETag": s3.upload_part(**upload, PartNumber=number, Body=b"1" * size)["ETag"]}
            except ClientError as error:
                self.assertEqual(error.response["Error"]["Code"], "QuotaExceeded")

        with ThreadPoolExecutor(8) as pool:
            parts = [part for part in pool.map(send, range(1, 9)) if part]
        self.assertEqual((len(parts), self.usage()), (3, (0, 0, room)))
        self.assertEqual(send(parts[0]["PartNumber"]), parts[0], "a part can be sent again")
        self.refused("QuotaExceeded", s3.put_object, **self.at)
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts[:1]})
        self.assertEqual(self.usage(), (1, EMPTY + size, 0))
        upload["UploadId"] = s3.create_multipart_upload(**self.at)["UploadId"]
        s3.upload_part_copy(**upload, PartNumber=1, CopySource=self.at)
        self.refused("QuotaExceeded", s3.upload_part_copy, **upload, PartNumber=2, CopySource=self.at)
        s3.abort_multipart_upload(**upload)
        self.assertEqual(self.usage(), (1, EMPTY + size, 0))

    def test_a_key_pays_once_for_a_multipart_upload_and_cannot_remove_a_quota(self):
        self.limit("max_objects=1")
        s3 = client(self.a.url, *self.a.issue(f"write,delete:{self.bucket}", bytes=EMPTY + 512 + 1))
        self.refused("AccessDenied", s3.delete_bucket, Bucket=self.bucket)
        upload = {**self.at, "UploadId": s3.create_multipart_upload(**self.at)["UploadId"]}
        part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"1")["ETag"]}
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
        self.refused("QuotaExceeded", s3.create_multipart_upload, **self.at)
        self.refused("QuotaExceeded", self.a.s3.create_multipart_upload, Bucket=self.bucket, Key="other")
