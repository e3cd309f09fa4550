"""Policies of keys and buckets (proposal 0086): each is enforced on every route, or refused when it is set."""

import base64
import http.client
import io
import itertools
import json
import signal
import uuid
import zipfile

from botocore import UNSIGNED
from botocore.exceptions import ClientError
from nodes import FOLDER, KEY, SECRET, Node, WithBucket, WithOwnNodes, client, post, send

ROOT = KEY, SECRET


def statement(effect, actions, *paths, **more):
    """Actions without a service belong to S3, and each path is that of a bucket or of objects."""
    names = [name if ":" in name else f"s3:{name}" for name in actions.split()]
    return {"Effect": effect, "Action": names, "Resource": [f"arn:aws:s3:::{path}" for path in paths], **more}


def document(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def bearer(key):
    return {"Authorization": "Bearer {}:{}".format(*key)} if key else {}


def verdict(call, **arguments):
    try:
        errors = call(**arguments).get("Errors")
    except ClientError as error:
        return error.response["Error"]["Code"].replace("403", "AccessDenied")
    return errors[0]["Code"] if errors else "ok"


class WithPolicies(WithBucket):
    def allow(self, actions, *keys, effect="Allow", **more):
        """A key that is `None` stands for the bucket."""
        return statement(effect, actions, *(self.bucket if key is None else f"{self.bucket}/{key}" for key in keys), **more)

    def deny(self, actions, *keys, **more):
        return self.allow(actions, *keys, effect="Deny", **more)

    def set_policy(self, *statements, name=None):
        self.a.ask("PUT", f"/-/policies/{name or self.bucket}", {"document": document(*statements)})

    def set_bucket_policy(self, *statements):
        self.a.s3.put_bucket_policy(Bucket=self.bucket, Policy=document(*({"Principal": "*"} | one for one in statements)))

    def key_with(self, *statements, **more):
        self.set_policy(*statements)
        return self.a.issue(policies=[self.bucket], **more)

    def get(self, path, key=None, **headers):
        return send("GET", self.b.url + (path if path.startswith("/") else f"/{self.bucket}/{path}"), None, bearer(key) | headers)

    def put(self, key, body=b"x", **more):
        return self.a.s3.put_object(Bucket=self.bucket, Key=key, Body=body, **more)

    def link(self, key, folder, **more):
        body = json.dumps({"bucket": self.bucket, "key": folder, **more})
        made = send("POST", f"{self.a.url}/-/links", body, bearer(key) | {"Content-Type": "application/json"})
        self.assertEqual(made.status, 201, made.data)
        return json.loads(made.data)["url"].split("?")[1]


class Denials(WithPolicies):
    def setUp(self):
        super().setUp()
        self.a.s3.put_bucket_versioning(Bucket=self.bucket, VersioningConfiguration={"Status": "Enabled"})
        self.versions = {}
        for name in "open", "secret":
            thumbnail = base64.b64encode(b"\xff\xd8\xff" + f"<{name}>".encode()).decode()
            for _ in range(2):
                sent = self.put(f"dir/{name}", f"<{name}>".encode(), Metadata={"gossip-cdn-thumbnail": thumbnail})
                self.versions.setdefault(name, sent["VersionId"])
        self.guids = {one["key"][4:]: one["id"] for one in self.b.ask("GET", f"/-/buckets/{self.bucket}")["objects"]}

    def routes(self, name, key=None, query=""):
        """The routes on which the sender gets the content of the object `name`."""
        guid, mark = self.guids[name], f"<{name}>".encode()
        paths = {"key": f"dir/{name}?", "GUID": f"/blobs/{guid}?", "thumbnail": f"dir/{name}?thumbnail&", "GUID's thumbnail": f"/blobs/{guid}?thumbnail&"}
        bodies = {route: self.get(path + query, key).data for route, path in paths.items()}
        archive = self.get(f"dir/?zip&{query}", key)
        if archive.status == 200:
            bodies["zip"] = b"".join(map((zipped := zipfile.ZipFile(io.BytesIO(archive.data))).read, zipped.namelist()))
        found = {route for route, body in bodies.items() if mark in body}
        if query:
            return found

        s3 = client(self.b.url, *key) if key else client(self.b.url, signature_version=UNSIGNED)
        at, copy = {"Bucket": self.bucket, "Key": f"dir/{name}"}, {"Bucket": self.bucket, "Key": "copy"}
        calls = {"S3": (s3.get_object, at), "head": (s3.head_object, at), "version": (s3.get_object, at | {"VersionId": self.versions[name]})}
        if key:
            upload = copy | {"UploadId": s3.create_multipart_upload(**copy)["UploadId"], "PartNumber": 1}
            calls |= {"copy": (s3.copy_object, copy | {"CopySource": at}), "part": (s3.upload_part_copy, upload | {"CopySource": at})}
            calls["attributes"] = s3.get_object_attributes, at | {"ObjectAttributes": ["ETag"]}
        return found | {route for route, (call, arguments) in calls.items() if verdict(call, **arguments) == "ok"}

    def assert_hole(self, count, key=None, query=""):
        self.assertEqual(len(routes := self.routes("open", key, query)), count, routes)
        self.assertEqual(self.routes("secret", key, query), set())

    def test_a_keys_deny_holds_on_every_route_and_for_the_links_that_it_has_made_before(self):
        everything = self.allow("* gossip:Share", None, "*")
        key = self.key_with(everything)
        link = self.link(key, "dir/")
        self.assertEqual(len(self.routes("secret", query=link)), 5)
        self.set_policy(everything, self.deny("GetObject", "dir/secret"))
        self.assert_hole(11, key)
        self.assert_hole(5, query=link)
        self.set_policy(self.allow("*", None, "*"))
        self.assertEqual(self.routes("open", query=link), set())

    def test_a_buckets_deny_holds_for_keys_links_and_strangers_but_not_for_the_root_key(self):
        self.a.ask("PATCH", f"/-/buckets/{self.bucket}?public=true&listable=true")
        self.set_bucket_policy(self.allow("GetObjectVersion", "*"), self.deny("GetObject", "dir/secret"))
        self.assert_hole(11, self.a.issue("admin"))
        self.assert_hole(8)
        self.assertEqual(len(self.routes("secret", ROOT)), 11)

        # Making the bucket private removes what it allows everybody, and no Deny.
        self.a.ask("PATCH", f"/-/buckets/{self.bucket}?public=false")
        self.assert_hole(0)
        self.assert_hole(5, query=self.link(ROOT, "dir/"))
        self.a.s3.put_public_access_block(Bucket=self.bucket, PublicAccessBlockConfiguration={"RestrictPublicBuckets": True})
        self.assert_hole(11, self.a.issue("admin"))

    def test_a_denied_write_fails_on_every_route(self):
        key = self.key_with(self.allow("* gossip:Share", None, "*"), self.deny("PutObject DeleteObject", "dir/secret*"))
        s3, inbox = client(self.b.url, *key), self.link(key, "dir/", quota=10_000)
        for name, expected in ("secret", False), ("open", True):
            at, url = {"Bucket": self.bucket, "Key": f"dir/{name}"}, f"{self.b.url}/{self.bucket}/dir/{name}"
            restore = f"{self.b.url}/-/versions/{self.bucket}?key=dir/{name}&version={self.versions[name]}"
            results = {
                "put": verdict(s3.put_object, **at) == "ok",
                "copy": verdict(s3.copy_object, **at, CopySource=at | {"Key": "dir/open"}, MetadataDirective="REPLACE") == "ok",
                "parts": verdict(s3.create_multipart_upload, **at) == "ok",
                "form": post(s3.generate_presigned_post(self.bucket, at["Key"]), b"x") < 300,
                "native put": send("PUT", url, b"x", bearer(key)).status < 300,
                "link": send("PUT", f"{url}?{inbox}", b"x").status < 300,
                "restore": send("POST", restore, None, bearer(key)).status < 300,
                "delete by GUID": send("DELETE", f"{self.b.url}/blobs/{self.guids[name]}", None, bearer(key)).status < 300,
                "version": verdict(s3.delete_object, **at, VersionId=self.versions[name]) == "ok",
                "delete": verdict(s3.delete_object, **at) == "ok",
                "deletes": verdict(s3.delete_objects, Bucket=self.bucket, Delete={"Objects": [{"Key": at["Key"]}]}) == "ok",
            }
            self.assertEqual(results, dict.fromkeys(results, expected))


class Keys(WithPolicies):
    def test_a_policy_that_cannot_be_enforced_is_refused_and_the_old_one_stays(self):
        self.put("key")
        key = self.key_with(self.allow("GetObject", "*"))
        file = FOLDER / self.bucket
        file.write_text(document(self.allow("*", "*"), self.deny("GetObjekt", "*", Sid="Typo")))
        self.assertRegex(self.a.command("key", "policy", "set", self.bucket, file).stderr, r'statement 2 \(Typo\).*"s3:GetObjekt"')
        self.assertIn(key[0], self.a.command("key", "policy", "rm", self.bucket).stderr)
        self.assertIn("needs the policy", self.a.command("key", "create", "--policy", "missing").stderr)
        self.assertEqual([verdict(call, **self.at) for call in (client(self.b.url, *key).get_object, client(self.b.url, *key).put_object)], ["ok", "AccessDenied"])
        self.a.revoke(key)
        self.a.output("key", "policy", "rm", self.bucket)

    def test_one_policy_gives_each_user_a_folder_and_explain_names_the_statement(self):
        own_prefix = {"StringLike": {"s3:prefix": "${aws:username}/*"}}
        name = f"ann-{self.bucket}"
        statements = self.allow("*", "${aws:username}/*"), self.allow("ListBucket", None, Condition=own_prefix), self.deny("DeleteObject", "*", Sid="Keep")
        key = self.key_with(*statements, id=name, secret=self.bucket)
        s3, at = client(self.b.url, *key), {"Bucket": self.bucket}
        self.assertEqual([verdict(s3.put_object, **at, Key=f"{user}/a") for user in (name, "bob")], ["ok", "AccessDenied"])
        self.assertEqual([verdict(s3.list_objects_v2, **at, Prefix=prefix) for prefix in (f"{name}/", "", "bob/")], ["ok", "AccessDenied", "AccessDenied"])
        self.assertEqual([bucket["Name"] for bucket in s3.list_buckets()["Buckets"]], [self.bucket])
        self.assertRegex(" ".join(json.loads(self.get("/-/whoami", key).data)["may"]), f"get,list,.*:{self.bucket}/{name}/")

        explain = lambda action, path: self.b.output("key", "explain", name, action, f"{self.bucket}/{path}").strip()
        self.assertEqual(explain("s3:GetObject", f"{name}/a"), f"allowed: statement 1 of the policy {self.bucket}")
        self.assertEqual(explain("DeleteObject", f"{name}/a"), f"refused: statement 3 (Keep) of the policy {self.bucket}")
        self.assertEqual(explain("s3:GetObject", "bob/a"), "refused: no statement allows it")

    def test_no_wildcard_and_no_bucket_policy_gives_the_nodes_own_actions(self):
        key = self.key_with({"Effect": "Allow", "Action": "*", "Resource": "*"})
        for path in "/-/keys", "/-/status", "/metrics", "/blobs", "/-/setup", "/-/identities":
            self.assertEqual(self.get(path, key).status, 403, path)
        self.refused("MalformedPolicy", lambda: self.set_bucket_policy(self.allow("gossip:Admin", None)))

    def test_the_link_to_a_blob_ends_when_its_creator_is_denied_reading(self):
        of_node = lambda effect, action: {"Effect": effect, "Action": action, "Resource": "*"}
        key = self.key_with(of_node("Allow", "gossip:CreateBlob"))
        link = json.loads(send("POST", f"{self.a.url}/blobs", b"x", bearer(key) | {"Accept": "application/json"}).data)["url"]
        self.assertEqual(send("GET", link).data, b"x")
        self.set_policy(of_node("Allow", "gossip:CreateBlob"), of_node("Deny", "gossip:ReadNode"))
        self.assertIn(send("GET", link).status, (401, 403))

    def test_a_bucket_can_name_a_key(self):
        self.put("key")
        named, other = self.a.issue("metrics"), self.a.issue("metrics")
        self.set_bucket_policy(self.allow("GetObject", "*", Principal={"AWS": f"arn:aws:iam::000000000000:user/{named[0]}"}))
        self.assertEqual([self.get("key", key).status for key in (named, other, None)], [200, 403, 401])
        self.assertFalse(self.a.s3.get_bucket_policy_status(Bucket=self.bucket)["PolicyStatus"]["IsPublic"])

    def test_a_demand_for_encryption_applies_to_uploads_forms_and_the_start_of_parts(self):
        unless_encrypted = {"StringNotEquals": {"s3:x-amz-server-side-encryption": "AES256"}}
        s3 = client(self.b.url, *self.key_with(self.allow("*", "*"), self.deny("PutObject", "*", Condition=unless_encrypted)))
        for call in s3.put_object, s3.create_multipart_upload:
            self.assertEqual([verdict(call, **self.at, **more) for more in ({}, {"ServerSideEncryption": "AES256"})], ["AccessDenied", "ok"])
        field = {"x-amz-server-side-encryption": "AES256"}
        forms = s3.generate_presigned_post(self.bucket, "form"), s3.generate_presigned_post(self.bucket, "form", field, [field])
        self.assertEqual([post(form, b"x") for form in forms], [403, 204])
        upload = self.at | {"UploadId": s3.create_multipart_upload(**self.at, ServerSideEncryption="AES256")["UploadId"]}
        parts = [{"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"parts")["ETag"]}]
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})


class Strangers(WithPolicies):
    def get_from(self, address, **headers):
        connection = http.client.HTTPConnection(self.b.authority, source_address=(address, 0))
        connection.request("GET", f"/{self.bucket}/key", headers=headers)
        self.addCleanup(connection.close)
        return connection.getresponse()

    def test_a_condition_is_judged_for_each_request_and_keeps_the_response_from_caches(self):
        self.put("key", CacheControl="max-age=60")
        self.set_bucket_policy(self.allow("GetObject", "*", Condition={"IpAddress": {"aws:SourceIp": "127.0.0.2"}}))
        # A node prepares a popular response, and must not give that to others.
        for _ in range(5):
            inside = self.get_from("127.0.0.2")
            self.assertEqual((inside.status, inside.headers["Cache-Control"], inside.headers["Access-Control-Allow-Origin"]), (200, "private, no-cache", None))
        self.assertEqual(self.get_from("127.0.0.3", **{"X-Forwarded-For": "127.0.0.2"}).status, 401)

        self.set_bucket_policy(self.allow("GetObject", "*", Condition={"StringLike": {"aws:Referer": "https://shop.example/*"}}))
        for _ in range(5):
            embedded = self.get("key", Referer="https://shop.example/a")
            self.assertEqual((embedded.status, embedded.headers["Cache-Control"]), (200, "private, no-cache"))
            self.assertNotEqual(embedded.headers["Cross-Origin-Resource-Policy"], "same-origin")
        self.assertEqual([self.get("key", **headers).status for headers in ({}, {"Referer": "https://other.example/"})], [401, 401])

    def test_a_forwarded_request_keeps_the_address_of_its_client(self):
        self.a.ask("PATCH", f"/-/buckets/{self.bucket}?consistency=eventual")
        key = self.key_with(self.allow("*", "*", Condition={"IpAddress": {"aws:SourceIp": "127.0.0.2"}}))
        upload = self.at | {"UploadId": self.a.s3.create_multipart_upload(**self.at)["UploadId"], "PartNumber": 1}
        path = client(self.b.url, *key).generate_presigned_url("upload_part", upload).removeprefix(self.b.url)
        for address, status in ("127.0.0.2", 200), ("127.0.0.1", 403):
            connection = http.client.HTTPConnection(self.b.authority, source_address=(address, 0))
            connection.request("PUT", path, b"x", {"gossip-cdn-client": "127.0.0.2 true"})
            self.assertEqual(connection.getresponse().status, status)
            connection.close()

    def test_an_address_proves_nothing_under_the_host_name_of_a_stranger(self):
        self.put("key")
        self.set_bucket_policy(self.allow("GetObject", "*", Condition={"IpAddress": {"aws:SourceIp": "127.0.0.0/8"}}))
        self.assertEqual([self.get("key", **headers).status for headers in ({}, {"Host": "stranger.example"})], [200, 401])

    def test_a_condition_on_the_acl_holds_however_the_acl_is_sent(self):
        self.put("key")
        self.a.ask("PATCH", f"/-/buckets/{self.bucket}?public_uploads=true")
        is_public = {"StringEquals": {"s3:x-amz-acl": "public-read"}}
        s3 = client(self.a.url, *self.key_with(self.allow("*", "*"), self.deny("*", "*", Condition=is_public)))
        at = self.at | {"Key": "key"}
        grants = s3.get_object_acl(**at)
        everybody = {"Grantee": {"Type": "Group", "URI": "http://acs.amazonaws.com/groups/global/AllUsers"}, "Permission": "READ"}
        listed = {"Owner": grants["Owner"], "Grants": [*grants["Grants"], everybody]}
        self.assertEqual(verdict(s3.put_object_acl, **at, AccessControlPolicy=listed), "AccessDenied")
        fields = {"acl": "private", "x-amz-acl": "public-read"}
        self.assertEqual(post(s3.generate_presigned_post(self.bucket, "key", fields, [dict([it]) for it in fields.items()]), b"x"), 403)
        self.assertEqual(verdict(s3.put_object, **at), "ok")
        s3.meta.events.register("before-sign.s3", lambda request, **_: request.headers.add_header("x-amz-gossip-acl", "public-read"))
        self.assertEqual(verdict(s3.put_object, **at), "AccessDenied")

    def test_a_deny_of_a_setting_holds_in_the_native_api(self):
        key = self.a.issue(f"admin:{self.bucket}")
        self.set_bucket_policy(self.deny("*", None))
        change = lambda query: send("PATCH", f"{self.a.url}/-/buckets/{self.bucket}?{query}", None, bearer(key)).status
        self.assertEqual(list(map(change, ["public=true", "keep_versions=off", "encryption=false", "max_objects=9"])), [403, 403, 403, 200])

    def test_an_upload_link_ends_when_its_creator_may_share_no_longer(self):
        link = self.link(self.key_with(self.allow("PutObject gossip:Share", "*")), "in/", quota=10_000)
        upload = lambda: send("PUT", f"{self.a.url}/{self.bucket}/in/{uuid.uuid4().hex}?{link}", b"x").status
        self.assertEqual(upload(), 201)
        self.set_bucket_policy(self.deny("gossip:Share", "*"))
        self.assertEqual(upload(), 401)

    def test_a_key_that_only_writes_objects_sees_no_uploads(self):
        key = self.a.issue(f"write:{self.bucket}/img*")
        self.assertEqual(verdict(client(self.a.url, *key).list_multipart_uploads, Bucket=self.bucket, Prefix="img"), "AccessDenied")

    def test_everybody_may_upload_and_delete_but_nothing_more(self):
        self.put("private", ACL="private")
        owners = self.at | {"UploadId": self.a.s3.create_multipart_upload(**self.at)["UploadId"]}
        self.set_bucket_policy(self.allow("*", None, "*"))
        s3, url = client(self.b.url, signature_version=UNSIGNED), f"{self.b.url}/{self.bucket}/by-curl"
        upload = self.at | {"UploadId": s3.create_multipart_upload(**self.at)["UploadId"]}
        parts = [{"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"parts")["ETag"]}]
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
        self.assertEqual([send(method, url, body).status for method, body in (("PUT", b"x"), ("GET", None), ("DELETE", None))], [201, 200, 204])

        at, private = {"Bucket": self.bucket}, self.at | {"Key": "private"}
        for call, arguments in [
            (s3.put_object, self.at | {"ACL": "public-read"}),
            (s3.put_object, self.at | {"ACL": "private"}),
            (s3.put_object, self.at | {"Key": "-/head"}),
            (s3.put_object, private),
            (s3.delete_object, private),
            (s3.put_object_tagging, self.at | {"Tagging": {"TagSet": []}}),
            (s3.delete_bucket_policy, at),
            (s3.delete_bucket, at),
        ]:
            self.assertEqual(verdict(call, **arguments), "AccessDenied", arguments)
        self.assertEqual(verdict(s3.abort_multipart_upload, **owners), "NoSuchUpload")
        self.assertRegex(self.a.command("doctor").stdout, f"everybody may upload.*{self.bucket}")

        self.a.s3.put_public_access_block(**at, PublicAccessBlockConfiguration={"RestrictPublicBuckets": True})
        self.assertEqual(verdict(s3.put_object, **self.at), "AccessDenied")
        self.a.s3.delete_bucket_policy(**at)


class OwnNodes(WithOwnNodes):
    def apply(self, node, text):
        (file := FOLDER / uuid.uuid4().hex).write_text(text)
        return node.command("apply", file)

    def test_a_site_hides_what_its_bucket_denies_and_takes_no_public_writes(self):
        node, name = Node(), "www.example.org"
        node.s3.create_bucket(Bucket=name)
        for key in "open", "secret":
            node.s3.put_object(Bucket=name, Key=key, Body=f"<{key}>".encode())
        node.s3.put_object(Bucket=name, Key="_redirects", Body=b"/alias /secret 200\n")
        everybody = lambda *arguments: statement(*arguments, Principal="*")
        node.s3.put_bucket_policy(Bucket=name, Policy=document(everybody("Allow", "GetObject", f"{name}/*"), everybody("Deny", "*", f"{name}/secret")))
        self.assertEqual(self.apply(node, f'[sites."{name}"]\nfiles = "bucket"\ndomains = ["{name}"]\n').returncode, 0)
        bodies = [send("GET", f"{node.url}/{key}", None, {"Host": name}).data for key in ("open", "secret", "alias")]
        self.assertEqual([body for body, mark in itertools.product(bodies, [b"<open>", b"<secret>"]) if mark in body], [b"<open>"])

        # The fallback for a visitor who may not have a file must not reach those who may.
        node.s3.put_object(Bucket=name, Key="_redirects", Body=b"/* /open 200\n")
        unless_embedded = statement("Deny", "*", f"{name}/secret", Principal="*", Condition={"Null": {"aws:Referer": "true"}})
        node.s3.put_bucket_policy(Bucket=name, Policy=document(everybody("Allow", "GetObject", f"{name}/*"), unless_embedded))
        fallback = send("GET", f"{node.url}/secret", None, {"Host": name})
        self.assertEqual((fallback.data, fallback.headers["Cache-Control"]), (b"<open>", "private, no-cache"))
        self.assertEqual(verdict(node.s3.put_bucket_policy, Bucket=name, Policy=document(everybody("Allow", "*", f"{name}/*"))), "InvalidBucketState")

    def test_no_path_keeps_a_request_for_a_site_or_for_s3_out_of_the_log(self):
        node, name = Node(log=FOLDER / uuid.uuid4().hex), "www.example.org"
        self.assertEqual(self.apply(node, f'[sites."{name}"]\nfiles = "bucket"\ndomains = ["{name}"]\n').returncode, 0)
        for path in "/gossip/x", "/healthz":
            send("GET", node.url + path, None, {"Host": name})
        verdict(node.s3.get_object, Bucket="gossip", Key="y")
        node.stop(signal.SIGTERM)
        answered = [line for line in node.log.read_text().splitlines() if "answered" in line]
        self.assertEqual([sum(path in line for line in answered) for path in ("/gossip/x", "/healthz", "/gossip/y")], [1, 1, 1])

    def test_an_open_node_refuses_a_deny(self):
        node = Node(has_root_key=False)
        s3 = client(node.url, "gossip", "gossip-cdn")
        s3.create_bucket(Bucket="docs")
        self.assertEqual(verdict(s3.put_bucket_policy, Bucket="docs", Policy=document(statement("Deny", "*", "docs/*", Principal="*"))), "InvalidBucketState")
