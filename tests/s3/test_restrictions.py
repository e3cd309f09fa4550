"""A restriction never grants anything, on any route of either API (proposal 0086).

The routes come from the node's OpenAPI document and from the matrix of S3 operations, so new ones are covered too.
"""

import contextlib
import http.client
import json
import random
import re

from botocore import UNSIGNED
from nodes import client, send
from test_matrix import OPERATIONS, arguments, outcome
from test_policies import WithPolicies, bearer
from test_temporary_keys import assume, native, service

ACTIONS = ["*", "Get*", "Put*", "List*", "Delete*", "GetObject", "PutObject", "ListBucket", "DeleteObject", "*Tagging", "*Acl"]
PLACES = [[None], ["*"], [None, "*"], [None, "in/*"], ["in/key"], ["out/*"]]
CONDITIONS = [
    {"IpAddress": {"aws:SourceIp": "127.0.0.0/8"}},
    {"NotIpAddress": {"aws:SourceIp": "127.0.0.0/8"}},
    {"StringLikeIfExists": {"s3:prefix": "in/*"}},
    {"Null": {"aws:Referer": "true"}},
]
BLOCKS = ["BlockPublicAcls", "IgnorePublicAcls", "RestrictPublicBuckets"]
# These would end the key that is being tested.
LEFT_OUT = {("DELETE", "/-/sessions")}


class Restrictions(WithPolicies):
    def setUp(self):
        super().setUp()
        self.bucket_policy, self.block = [], None
        self.restore()
        self.upload = self.a.s3.create_multipart_upload(Bucket=self.bucket, Key="in/key")["UploadId"]
        guid = self.a.ask("GET", f"/-/buckets/{self.bucket}")["objects"][0]["id"]
        values = {"{bucket}": self.bucket, "{key}": "in/key", "{folder}": "in", "{id}": guid}
        self.routes = [("GET", f"/{self.bucket}/in/?zip"), ("GET", f"/{self.bucket}/in/key?thumbnail")]
        for pattern, item in json.loads(send("GET", f"{self.a.url}/openapi.json").data)["paths"].items():
            path = re.sub(r"\{\w+\}", lambda name: values.get(name[0], "unknown"), pattern)
            self.routes += {(method.upper(), path) for method in item} - LEFT_OUT

    def restore(self):
        """Undoes what an allowed request may have changed."""
        s3, at = self.a.s3, {"Bucket": self.bucket}
        s3.delete_public_access_block(**at)
        self.put("in/key")
        if self.bucket_policy:
            self.set_bucket_policy(*self.bucket_policy)
        else:
            s3.delete_bucket_policy(**at)
        if self.block:
            s3.put_public_access_block(**at, PublicAccessBlockConfiguration={self.block: True})

    def native_answers(self, key=None, link=None):
        """The routes of the HTTP API that do not refuse the sender."""
        answered = set()
        for method, path in self.routes:
            query = ("&" if "?" in path else "?") + link if link else ""
            with contextlib.closing(http.client.HTTPConnection(self.a.authority, timeout=60)) as connection:
                connection.request(method, path + query, None, bearer(native(key) if key and key[2:] else key))
                status = connection.getresponse().status
            self.assertLess(status, 500, (method, path))
            if status not in (401, 403):
                answered.add((method, path))
            if status < 300 and method == "DELETE":
                self.restore()
        return answered

    def answers(self, key=None):
        """The routes of both APIs that do not refuse the holder of `key`."""
        s3 = service("s3", self.a, key, signature_version="s3v4") if key else client(self.a.url, signature_version=UNSIGNED)
        answered = self.native_answers(key)
        for operation, row in OPERATIONS.items():
            given = arguments(row.arguments, self.bucket, self.upload)
            given |= {"CopySource": f"{self.bucket}/in/key"} if "CopySource" in given else {}
            if outcome(s3, operation, given) != "refused":
                answered.add(operation)
                if re.match("(Put|Delete).*(Policy|Block)", operation):
                    self.restore()
        return answered

    def draw(self, chance, effect):
        more = {"Condition": chance.choice(CONDITIONS)} if chance.random() < 0.3 else {}
        return self.allow(" ".join(chance.sample(ACTIONS, 2)), *chance.choice(PLACES), effect=effect, **more)

    def test_a_deny_a_session_policy_or_a_public_access_block_never_turns_a_refusal_into_an_answer(self):
        narrowed = set()
        for seed, kind in enumerate(["key's Deny", "bucket's Deny", "session policy", "block"] * 3):
            chance = random.Random(seed)
            own = [self.allow("gossip:Share ListBucket", None, "*"), self.allow("GetObject", "in/*"), self.draw(chance, "Allow")]
            self.bucket_policy, self.block = [], None
            self.restore()
            key = self.key_with(*own)
            link, temporary = self.link(key, "in/"), assume(self.a, key)
            self.bucket_policy = [self.draw(chance, effect) for effect in ("Allow", "Allow", "Deny")]
            self.restore()
            measure = lambda: [self.answers(key), self.answers(temporary), self.answers(), self.native_answers(link=link)]
            before = measure()
            self.assertLessEqual(before[1], before[0], f"seed {seed}: a temporary key has more than its parent")

            match kind:
                case "key's Deny":
                    self.set_policy(*own, self.draw(chance, "Deny"))
                case "bucket's Deny":
                    self.bucket_policy.append(self.draw(chance, "Deny"))
                case "session policy":
                    temporary = assume(self.a, key, self.draw(chance, "Allow"), self.draw(chance, chance.choice(["Allow", "Deny"])))
                case "block":
                    self.block = BLOCKS[seed % len(BLOCKS)]
            self.restore()
            after = measure()
            self.assertEqual([new - old for old, new in zip(before, after)], [set()] * 4, f"seed {seed}, {kind}")
            narrowed |= {kind} if after != before else set()
        self.assertEqual(len(narrowed), 4, "each kind of restriction must have refused something")

    def test_a_temporary_key_gets_what_its_parent_does_except_for_lasting_rights(self):
        parent = self.a.issue("read", f"admin:{self.bucket}")
        missing = self.native_answers(parent) ^ self.native_answers(assume(self.a, parent))
        self.assertEqual({route for route in missing if not re.search("sessions|share|links", route[1])}, set())

    def test_an_admin_who_is_denied_everything_gets_no_more_than_a_key_without_rights(self):
        self.set_policy(self.allow("GetObject", "elsewhere"), name=f"{self.bucket}-none")
        without_rights = self.a.issue(policies=[f"{self.bucket}-none"])
        self.set_policy({"Effect": "Deny", "Action": "*", "Resource": "*"})
        denied = self.a.issue("admin", policies=[self.bucket])
        self.assertEqual(self.native_answers(denied) - self.native_answers(without_rights), set())
