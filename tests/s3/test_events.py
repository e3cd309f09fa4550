"""Tests bucket events."""

import datetime
import json
import subprocess

from aws_lambda_powertools.utilities.parser.models import S3Model
from harness import wait_until
from nodes import KEY, SECRET, Node, WithBucket, client, post, send
from receiver import Receiver


class Events(WithBucket):
    def setUp(self):
        super().setUp()
        self.s3 = self.a.s3
        self.receiver = Receiver(self.a, self.bucket, token="sesame")

    def received(self, count):
        wait_until(f"{count} events have come", lambda: len(self.receiver.first_deliveries()) >= count)
        return self.receiver.first_deliveries()

    def test_each_kind_of_write_has_its_event_in_order_although_the_receiver_was_down(self):
        s3 = self.s3
        s3.put_bucket_versioning(Bucket=self.bucket, VersioningConfiguration={"Status": "Enabled"})
        self.receiver.subscribe(s3, self.bucket, ["s3:ObjectCreated:*", "s3:ObjectRemoved:*", "s3:ObjectTagging:*"])
        self.receiver.is_down = True
        first = s3.put_object(**self.at, Body=b"a")["VersionId"]
        self.refused("PreconditionFailed", s3.put_object, **self.at, IfNoneMatch="*")
        copy = self.b.s3.copy_object(**self.at, CopySource=self.at | {"VersionId": first})["VersionId"]
        post(self.c.s3.generate_presigned_post(**self.at), b"b")
        posted = s3.head_object(**self.at)["VersionId"]
        upload = self.at | {"UploadId": s3.create_multipart_upload(**self.at)["UploadId"]}
        parts = [{"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"c")["ETag"]}]
        completed = s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})["VersionId"]
        s3.put_object_tagging(**self.at, VersionId=first, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
        marker = s3.delete_object(**self.at)["VersionId"]
        s3.delete_object(**self.at, VersionId=marker)
        self.receiver.is_down = False

        _, names, versions, sequencers = zip(*self.received(7))
        kinds = "Created:Put Created:Copy Created:Post Created:CompleteMultipartUpload Tagging:Put Removed:DeleteMarkerCreated Removed:Delete"
        self.assertEqual([*names], ["Object" + kind for kind in kinds.split()])
        self.assertEqual(versions, (first, copy, posted, completed, first, marker, marker))
        self.assertEqual([*sequencers], sorted({*sequencers}))

    def test_a_rule_filters_and_reads_back_and_its_arn_chooses_the_spelling(self):
        filters = {"Key": {"FilterRules": [{"Name": "prefix", "Value": "in/"}, {"Name": "suffix", "Value": ".jpg"}]}}
        arn = f"arn:minio:sqs::{self.bucket}:webhook"
        rules = self.receiver.subscribe(self.s3, self.bucket, ["s3:ObjectRemoved:*"], Id="one", Filter=filters, QueueArn=arn)
        self.assertEqual(self.b.s3.get_bucket_notification_configuration(Bucket=self.bucket)["QueueConfigurations"], rules)
        for key in "in/a.png", "a.jpg", "in/a b.jpg":
            self.s3.put_object(Bucket=self.bucket, Key=key)
            self.s3.delete_object(Bucket=self.bucket, Key=key)
        self.assertEqual([event[:3] for event in self.received(1)], [("in/a b.jpg", "s3:ObjectRemoved:Delete", None)])
        token, message = self.receiver.requests[0]
        self.assertEqual((token, message["Records"][0]["s3"]["object"]["key"]), ("Bearer sesame", "in%2Fa+b.jpg"))

    def subscribe_as_at_minio(self, **more):
        self.receiver.subscribe(self.s3, self.bucket, QueueArn=f"arn:minio:sqs::{self.bucket}:webhook", **more)

    def expire(self, prefix):
        rule = {"Status": "Enabled", "Filter": {"Prefix": prefix}, "Expiration": {"Date": "2020-01-01"}}
        self.s3.put_bucket_lifecycle_configuration(Bucket=self.bucket, LifecycleConfiguration={"Rules": [rule]})

    def test_amazons_parsers_accept_the_events(self):
        node = Node("--trusted-proxy", "127.0.0.1")
        self.addCleanup(node.kill)
        s3 = self.s3 = node.s3
        s3.create_bucket(Bucket=self.bucket)
        receiver = Receiver(node, "hook")
        groups = "ObjectCreated ObjectRemoved ObjectTagging ObjectAcl LifecycleExpiration".split()
        receiver.subscribe(s3, self.bucket, [f"s3:{group}:*" for group in groups])
        request = s3.put_object(**self.at, Body=b"a")["ResponseMetadata"]["RequestId"]
        self.assertEqual(send("PUT", s3.generate_presigned_url("put_object", self.at), b"", {"X-Forwarded-For": "2001:db8::1"}).status, 200)
        s3.put_object_tagging(**self.at, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
        s3.put_object_acl(**self.at, ACL="private")
        s3.delete_object(**self.at)
        self.assertEqual(send("PUT", f"{node.url}/{self.bucket}/key", b"by the HTTP API", {"Authorization": f"Bearer {KEY}:{SECRET}"}).status, 201)
        self.expire("key")

        records = receiver.records(7)
        messages = [message for _, message in receiver.requests]
        for message in messages:
            S3Model.model_validate(message)
        subprocess.run(["node", "parse_events.cjs"], input=json.dumps(messages), text=True, check=True)
        self.assertEqual(records[0]["responseElements"]["x-amz-request-id"], request)
        writers = [(it["userIdentity"]["principalId"], it["requestParameters"]["sourceIPAddress"], it["source"]["host"]) for it in records]
        local, amazon = (KEY, "127.0.0.1", "127.0.0.1"), "s3.amazonaws.com"
        self.assertEqual(writers, [local, (KEY, amazon, "2001:db8::1"), *[local] * 4, (amazon, amazon, "")])

    def test_a_rule_with_minios_arn_has_wildcards_and_hears_of_tags_locks_and_expiry(self):
        s3 = self.s3
        s3.put_bucket_versioning(Bucket=self.bucket, VersioningConfiguration={"Status": "Enabled"})
        s3.put_object_lock_configuration(Bucket=self.bucket, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled"})
        self.subscribe_as_at_minio(Filter={"Key": {"FilterRules": [{"Name": "prefix", "Value": "i?/"}, {"Name": "suffix", "Value": "*.json"}]}})
        for key in "in/a.txt", "out/a.json", "in/a.json":
            s3.put_object(Bucket=self.bucket, Key=key)
        at = self.at | {"Key": "in/a.json"}
        s3.put_object_tagging(**at, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
        s3.delete_object_tagging(**at)
        s3.put_object_acl(**at, ACL="private")
        s3.put_object_legal_hold(**at, LegalHold={"Status": "OFF"})
        s3.put_object_retention(**at, Retention={"Mode": "GOVERNANCE", "RetainUntilDate": datetime.datetime.now() + datetime.timedelta(2)})
        self.expire("in/")
        kinds = "Created:Put Created:PutTagging Created:DeleteTagging Created:PutLegalHold Created:PutRetention Removed:DeleteMarkerCreated"
        self.assertEqual([event[:2] for event in self.received(6)][:6], [("in/a.json", f"s3:Object{kind}") for kind in kinds.split()])
        self.refused("InvalidArgument", self.subscribe_as_at_minio, events=["s3:LifecycleExpiration:*"])
        self.refused("InvalidArgument", self.subscribe_as_at_minio, Filter={"Key": {"FilterRules": [{"Name": "suffix", "Value": "a" * 129}]}})

    def test_a_rule_with_minios_arn_gets_the_writer_and_the_metadata_even_of_a_deleted_or_encrypted_object(self):
        self.subscribe_as_at_minio()
        key = self.a.issue("write")
        s3 = client(self.a.url, *key, user_agent="uploader/1")
        self.receiver.is_down = True
        for more in {}, {"ServerSideEncryption": "AES256"}:
            s3.put_object(**self.at, Metadata={"by-whom": "ann"}, CacheControl="no-cache", ContentType="text/x", **more)
        self.s3.delete_object(**self.at)
        self.receiver.is_down = False
        for record in self.receiver.records(3)[:2]:
            self.assertEqual(record["s3"]["object"]["userMetadata"], {"X-Amz-Meta-By-Whom": "ann", "cache-control": "no-cache", "content-type": "text/x"})
            self.assertEqual(record["userIdentity"], {"principalId": key[0]})
            self.assertEqual(record["requestParameters"], {"principalId": key[0], "region": "", "sourceIPAddress": "127.0.0.1"})
            self.assertRegex(record["source"]["userAgent"], "^uploader/1")

    def test_a_token_with_a_scheme_and_a_user_in_the_url_are_sent_as_minio_sends_them(self):
        for name, settings in {"token": {"token": "Basic dTpw"}, "user": {"user": "u:%70@"}}.items():
            receiver = Receiver(self.a, name + self.bucket, **settings)
            receiver.subscribe(self.s3, self.bucket)
            self.s3.put_object(**self.at)
            receiver.records(1)
            self.assertEqual(receiver.requests[0][0], "Basic dTpw")
        for settings in {"url": "http://u:p@127.0.0.1/", "token": "a"}, {"url": "http://127.0.0.1/", "token": "a b c"}:
            self.assertEqual(self.a.request("PUT", "/-/webhooks/refused", settings, check=False).status, 400)

    def test_what_cannot_be_honoured_is_refused(self):
        subscribe = lambda **more: self.receiver.subscribe(self.s3, self.bucket, **more)
        self.refused("InvalidArgument", subscribe, QueueArn="arn:minio:sqs::unknown:webhook")
        self.refused("InvalidArgument", subscribe, QueueArn=f"arn:minio:sqs::{self.bucket}:kafka")
        for event in ["s3:ObjectAccessed:*", *self.s3.meta.service_model.shape_for("Event").enum]:
            if event.split(":")[1] not in ("ObjectCreated", "ObjectRemoved", "LifecycleExpiration", "ObjectTagging", "ObjectAcl"):
                self.refused("InvalidArgument", subscribe, events=[event])
        headers = {"authorization": "Bearer " + ":".join(self.a.issue("admin:*")), "content-type": "application/json"}
        self.assertEqual(send("PUT", f"{self.a.url}/-/webhooks/mine", '{"url": "http://127.0.0.1/"}', headers).status, 403)
        self.a.ask("PATCH", f"/-/buckets/{self.bucket}?consistency=eventual")
        self.refused("InvalidBucketState", subscribe)
        self.a.ask("PATCH", f"/-/buckets/{self.bucket}?consistency=strong")
        subscribe()
        self.assertEqual(self.a.request("PATCH", f"/-/buckets/{self.bucket}?consistency=eventual", check=False).status, 409)
        self.assertIn("Remove its rule first", self.a.command("webhook", "rm", self.bucket).stderr)

    def test_an_overflow_drops_the_oldest_events_and_is_reported_until_it_is_reset(self):
        node = Node()
        self.addCleanup(node.kill)
        node.s3.create_bucket(Bucket="app")
        self.receiver = Receiver(node, "small", max_waiting=3)
        self.receiver.subscribe(node.s3, "app")
        self.receiver.is_down = True
        for key in "abcde":
            node.s3.put_object(Bucket="app", Key=key)
        wait_until("two are dropped", lambda: node.ask("GET", "/-/webhooks")["webhooks"][0]["waiting"] == 3)
        node.stop()
        node.start()
        self.receiver.is_down = False
        self.assertEqual({event[0] for event in self.received(3)}, {*"cde"})
        self.assertRegex(node.command("doctor").stdout, "fault +events.*dropped 2 events")
        node.output("webhook", "reset", "small")
        self.assertNotIn("dropped", node.command("doctor").stdout)
