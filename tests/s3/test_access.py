"""Who may do what."""

from botocore import UNSIGNED

from nodes import TOKEN, Node, WithBucket, client, send, signed


class Access(WithBucket):
    def pair(self, query):
        issued = self.a.ask("POST", f"/tokens?s3=true&{query}")
        return issued["id"], client(self.a.url, issued["id"], issued["secret"])

    def test_a_bucket_is_private_until_it_is_made_public(self):
        self.a.s3.put_object(**self.at, Body=b"1")
        stranger = client(self.b.url, signature_version=UNSIGNED)
        self.refused("AccessDenied", stranger.get_object, **self.at)
        self.refused("AccessDenied", stranger.list_objects_v2, Bucket=self.bucket)
        self.a.s3.put_bucket_acl(Bucket=self.bucket, ACL="public-read")
        self.assertEqual(stranger.get_object(**self.at)["Body"].read(), b"1")
        self.refused("AccessDenied", stranger.put_object, **self.at)
        self.refused("AccessDenied", stranger.delete_object, **self.at)
        self.refused("AccessDenied", stranger.list_buckets)

    def test_a_pair_has_the_rights_and_the_bytes_of_its_grant_until_it_is_revoked(self):
        name, writer = self.pair("may=write&bytes=5")
        writer.put_object(**self.at, Body=b"123")
        self.refused("AccessDenied", writer.put_object, **self.at, Body=b"456")
        self.refused("AccessDenied", writer.get_object, **self.at)
        self.refused("AccessDenied", writer.delete_objects, Bucket=self.bucket, Delete={"Objects": [{"Key": "key"}]})
        self.refused("AccessDenied", writer.put_bucket_acl, Bucket=self.bucket, ACL="public-read")
        self.refused("AccessDenied", self.pair("may=write")[1].copy_object, Bucket=self.bucket, Key="b", CopySource=self.at)
        self.refused("AccessDenied", self.pair("may=read")[1].put_object, **self.at)
        self.a.ask("DELETE", f"/tokens/{name}")
        self.refused("AccessDenied", writer.put_object, **self.at)

    def test_the_known_pair_works_only_where_no_token_is_needed(self):
        self.refused("InvalidAccessKeyId", client(self.a.url, "nobody").list_buckets)
        self.refused("SignatureDoesNotMatch", client(self.a.url, "gossip", "gossip-cdn").list_buckets)
        client(self.a.url, "gossip", TOKEN).put_object(**self.at)
        friend = "https://example.com"
        unguarded = Node("--closed", "--s3-bucket", self.bucket, "--allow-origin", friend, has_pair=False)
        local = client(unguarded.url, "gossip", "gossip-cdn")
        local.put_object(**self.at)
        get, put = (local.generate_presigned_url(operation, self.at) for operation in ["get_object", "put_object"])
        answer = send("GET", get)
        self.assertEqual((answer.status, answer.getheader("Access-Control-Allow-Origin")), (200, None))
        self.assertEqual(send("GET", get, headers={"X-Forwarded-For": "192.0.2.1"}).status, 403)
        self.assertEqual(send("PUT", put, b"", {"Origin": "https://example.org"}).status, 403)
        self.assertEqual(send("PUT", put, b"", {"Origin": friend}).getheader("Access-Control-Allow-Origin"), "*")

    def test_a_node_with_a_pair_refuses_writes_without_it(self):
        for node in [Node("--s3-bucket", self.bucket), Node("--closed", "--s3-bucket", self.bucket)]:
            node.s3.put_object(**self.at, Body=b"kept")
            for stranger in [client(node.url, signature_version=UNSIGNED), client(node.url, "gossip", "gossip-cdn")]:
                self.refused("AccessDenied", stranger.put_object, **self.at)
                self.refused("AccessDenied", stranger.delete_object, **self.at)
            self.assertEqual(node.s3.get_object(**self.at)["Body"].read(), b"kept")

    def test_presigned_urls_of_both_versions_work_from_other_origins_until_they_end(self):
        page = {"Origin": "https://example.org"}
        for version in ["s3", "s3v4"]:
            sign = client(self.a.url, signature_version=version).generate_presigned_url
            put = sign("put_object", self.at)
            self.assertEqual(send("OPTIONS", put, headers={**page, "Access-Control-Request-Method": "PUT"}).status, 204)
            self.assertEqual(send("PUT", put, version.encode(), page).status, 200)
            answer = send("GET", sign("get_object", self.at), headers=page)
            self.assertEqual((answer.data.decode(), answer.getheader("Access-Control-Allow-Origin")), (version, "*"))
            self.assertEqual(answer.getheader("Cache-Control"), "private")
            self.assertIn("sandbox", answer.getheader("Content-Security-Policy"))
            self.assertEqual(send("GET", sign("get_object", self.at, ExpiresIn=-5)).status, 403)

    def test_a_signature_must_be_recent_and_cover_the_request(self):
        client(self.a.url, signature_version="s3").put_object(**self.at)
        old = {"Authorization": "AWS nobody:nothing", "Date": "Mon, 01 Jan 2001 00:00:00 GMT"}
        self.assertIn(b"RequestTimeTooSkewed", send("GET", self.url, headers=old).data)
        partial = {"Authorization": "AWS4-HMAC-SHA256 SignedHeaders=host, Signature=0", "x-amz-meta-colour": "red"}
        self.assertIn(b"does not cover", send("GET", self.url, headers=partial).data)
        for malformed in ["AWS4-HMAC-SHA256", "AWS4-HMAC-SHA256 SignedHeaders=host;host"]:
            self.assertIn(b"AuthorizationHeaderMalformed", send("GET", self.url, headers={"Authorization": malformed}).data)

    def test_a_bucket_may_be_named_by_the_host_or_like_a_route(self):
        host = {"Host": f"{self.bucket}.localhost:1"}
        self.assertEqual(send("PUT", self.a.url + "/key", b"1", signed("PUT", self.a.url + "/key", host)).status, 200)
        self.assertEqual(self.read(), b"1")
        for self.bucket in ["blobs", "gossip"]:
            self.a.s3.create_bucket(Bucket=self.bucket)
            self.a.s3.put_object(Bucket=self.bucket, Key="key", Body=b"2")
            self.assertEqual(self.read(), b"2")
