"""Gives the users of a real MinIO generated policies, imports them, and compares the verdicts of both servers.

Needs minio-server and minio-client of conda-forge on PATH. `USERS` sets the number of policies, and `SEED` chooses them:
`tests/s3/run verdicts.py -v`. Proposal 0086 lists the intended differences, which no request here depends on.
"""

import os
import random
import unittest
from concurrent.futures import ThreadPoolExecutor

import switch
from nodes import Node, client
from switch import OLD_SECRET, REMOTE
from test_policies import statement, verdict

USERS, REQUESTS = int(os.environ.get("USERS", 200)), 50
BUCKETS = ["one", "one-more", "two"]
ON_OBJECTS = ["GetObject", "PutObject", "DeleteObject", "GetObjectTagging", "PutObjectTagging", "DeleteObjectTagging", "*"]
ON_BUCKETS = ["ListBucket", "GetBucketPolicy", "GetBucketTagging", "ListBucketMultipartUploads", "*"]
KEYS = ["*", "in/*", "in*", "in/file", "*/file", "?n/*", "*.jpg", "${aws:username}/*"]
CONDITIONS = [
    {"IpAddress": {"aws:SourceIp": "127.0.0.0/8"}},
    {"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}},
    {"NotIpAddress": {"aws:SourceIp": ["10.0.0.0/8", "192.168.0.0/16"]}},
    {"Bool": {"aws:SecureTransport": "false"}},
    {"Bool": {"aws:SecureTransport": "true"}},
    {"StringLike": {"aws:username": "user*1"}},
    {"StringNotLike": {"aws:username": "user*1"}},
    {"Null": {"aws:username": False}},
    {"StringNotLike": {"aws:Referer": "https://*"}},
]
OF_LISTS = [
    {"StringLike": {"s3:prefix": ["in/*", "${aws:username}/*"]}},
    {"StringNotEquals": {"s3:prefix": "in/"}},
    {"StringEquals": {"s3:delimiter": "/"}},
    {"NumericLessThanEquals": {"s3:max-keys": "10"}},
]


def any_statement(draw):
    effect, buckets = draw.choice(["Allow", "Allow", "Deny"]), draw.sample([*BUCKETS, "on*", "*"], 2)
    if draw.random() < 0.15:
        return statement(effect, "ListBucket", *buckets, Condition=draw.choice(OF_LISTS))
    if draw.random() < 0.3:
        made = statement(effect, " ".join(draw.sample(ON_BUCKETS, 2)), *buckets)
    else:
        made = statement(effect, " ".join(draw.sample(ON_OBJECTS, 3)), *(f"{bucket}/{draw.choice(KEYS)}" for bucket in buckets))
    return made | ({"Condition": draw.choice(CONDITIONS)} if draw.random() < 0.3 else {})


def any_request(draw, user):
    bucket, folder = {"Bucket": draw.choice(BUCKETS)}, draw.choice(["in/", "inner/", f"{user}/"])
    at = bucket | {"Key": folder + draw.choice(["file", "a.jpg"])}
    listing = bucket | {"Prefix": folder} | draw.choice([{}, {"Delimiter": "/"}, {"MaxKeys": 5}, {"MaxKeys": 50}])
    on_objects = ["get_object", "head_object", "put_object", "delete_object", "get_object_tagging", "delete_object_tagging"]
    return draw.choice([
        *((name, at) for name in on_objects),
        ("put_object_tagging", at | {"Tagging": {"TagSet": [{"Key": "a", "Value": "b"}]}}),
        ("copy_object", at | {"CopySource": f"{draw.choice(BUCKETS)}/in/source"}),
        *((name, listing) for name in ("list_objects", "list_objects_v2")),
        *((name, bucket) for name in ("get_bucket_policy", "get_bucket_tagging", "list_multipart_uploads")),
    ])


class Verdicts(switch.WithMinio):
    def test_imported_users_get_the_verdicts_that_they_got_at_minio(self):
        draw, users = random.Random(int(os.environ.get("SEED", 1))), [f"user{number}" for number in range(USERS)]
        for bucket in BUCKETS:
            self.old.create_bucket(Bucket=bucket)
            self.old.put_object(Bucket=bucket, Key="in/source", Body=b"x")
        policies = {user: [any_statement(draw) for _ in range(draw.randint(2, 7))] for user in users}
        for user, statements in policies.items():
            self.admin("policy create", user, self.policy_file(statements))
            self.admin("user add", user, OLD_SECRET)
            self.admin("policy attach", user, "--user", user)
        node = Node()
        node.output("import", self.url, *self.export_users(), **REMOTE)

        allowed, wrong = 0, []
        for user in users:
            # MinIO closes some connections after a response, without saying so.
            servers = [client(url, user, OLD_SECRET, retries={"total_max_attempts": 3}) for url in (self.url, node.url)]
            for name, arguments in (any_request(draw, user) for _ in range(REQUESTS)):
                if name.endswith("object_tagging"):
                    # MinIO says that an object is missing before it checks the right to its tags.
                    for root in self.old, node.s3:
                        root.put_object(Bucket=arguments["Bucket"], Key=arguments["Key"])
                with ThreadPoolExecutor(2) as pool:
                    old, new = pool.map(lambda s3: verdict(getattr(s3, name), **arguments) != "AccessDenied", servers)
                allowed += old
                wrong += [f"{user}: {name} {arguments}: MinIO allows it: {old}; {policies[user]}"] * (old != new)
        print(f"{USERS * REQUESTS} requests, of which MinIO allows {allowed}; {len(wrong)} differences")
        self.assertEqual(len(wrong), 0, "\n" + "\n".join(wrong[:20]))
        self.assertGreater(allowed, USERS * REQUESTS // 10)


if __name__ == "__main__":
    unittest.main()
