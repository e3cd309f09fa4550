"""Temporary keys from STS (proposal 0087), and roles for the tokens of an identity provider (proposal 0088)."""

import base64
import json
import os
import signal
import subprocess
import sys
import time
import uuid
from urllib.parse import urlencode

import boto3
from botocore.config import Config
from harness import wait_until
from minio.credentials import AssumeRoleProvider, WebIdentityProvider
from nodes import FOLDER, Node, WithOwnNodes, client, post, send
from provider import AUDIENCE, Provider
from test_policies import ROOT, WithPolicies, bearer, document, verdict

ROLE = "arn:aws:iam::000000000000:role/"
ANY_ROLE = {"RoleArn": f"{ROLE}any", "RoleSessionName": "test"}


def service(name, node, key, **config):
    """A client of boto3. A temporary key has its token as a third field."""
    credentials = dict(zip(["aws_access_key_id", "aws_secret_access_key", "aws_session_token"], key))
    return boto3.client(name, endpoint_url=node.url, config=Config(retries={"total_max_attempts": 1}, **config), **credentials)


def key_in(answer):
    return tuple(answer["Credentials"][field] for field in ("AccessKeyId", "SecretAccessKey", "SessionToken"))


def native(key):
    """The form in which the HTTP API takes a temporary key."""
    return f"{key[0]}/{key[2]}", key[1]


def assume(node, key, *statements):
    return key_in(service("sts", node, key).assume_role(**ANY_ROLE, **({"Policy": document(*statements)} if statements else {})))


def apply(node, text, *flags):
    (file := FOLDER / uuid.uuid4().hex).write_text(text)
    return node.command("apply", file, *flags)


def exchange(node, token, role=None, **more):
    """Returns the status and the JSON of the container endpoint."""
    answer = send("GET", f"{node.url}/-/credentials?{urlencode(more | ({'role': role} if role else {}))}", None, {"Authorization": token})
    return answer.status, json.loads(answer.data)


class OwnRights(WithPolicies):
    def test_a_key_for_one_prefix_works_at_all_nodes_in_every_form_and_nowhere_else(self):
        key = assume(self.a, ROOT, self.allow("*", "table/*"))
        for node in self.a, self.b, self.c:
            s3 = service("s3", node, key, signature_version="s3v4")
            for name, is_allowed in ("table/a", True), ("other", False):
                at = self.at | {"Key": name}
                results = [
                    verdict(s3.put_object, **at) == "ok",
                    send("PUT", s3.generate_presigned_url("put_object", at), b"x").status == 200,
                    send("PUT", service("s3", node, key, signature_version="s3").generate_presigned_url("put_object", at), b"x").status == 200,
                    post(s3.generate_presigned_post(self.bucket, name), b"x") == 204,
                    send("PUT", f"{node.url}/{self.bucket}/{name}", b"x", bearer(native(key))).status < 300,
                ]
                self.assertEqual(results, [is_allowed] * 5, name)
        self.assertEqual(self.keys(), ["table/a"])

    def test_no_changed_missing_or_foreign_token_is_accepted(self):
        self.put("key")
        narrow, wide = assume(self.a, ROOT, self.allow("GetObject", "key")), assume(self.a, ROOT)
        token = base64.urlsafe_b64decode(narrow[2] + "==")
        flipped = [token[:at] + bytes([token[at] ^ 1]) + token[at + 1 :] for at in (10, 30, 60, len(token) - 1)]
        wrong = [base64.urlsafe_b64encode(one).rstrip(b"=").decode() for one in flipped] + [None, wide[2], narrow[2][:-4]]
        self.assertEqual(verdict(service("s3", self.c, narrow).get_object, **self.at), "ok")
        self.assertEqual({verdict(service("s3", self.c, (*narrow[:2], one)).get_object, **self.at) for one in wrong}, {"InvalidToken"})
        self.assertEqual(verdict(service("s3", self.c, (wide[0], narrow[1], wide[2])).get_object, **self.at), "SignatureDoesNotMatch")

    def test_a_key_has_at_most_the_present_rights_of_its_parent(self):
        self.put("key")
        parent = self.key_with(self.allow("GetObject", "*"))
        s3 = service("s3", self.a, assume(self.b, parent, self.allow("*", "*")))
        self.assertEqual([verdict(call, **self.at) for call in (s3.get_object, s3.put_object)], ["ok", "AccessDenied"])
        self.set_policy(self.allow("PutObject", "*"), {"Effect": "Deny", "Action": "sts:AssumeRole"})
        self.assertEqual([verdict(call, **self.at) for call in (s3.get_object, s3.put_object)], ["AccessDenied", "ok"])
        self.refused("AccessDenied", service("sts", self.a, parent).assume_role, **ANY_ROLE)
        self.a.revoke(parent)
        self.assertEqual(verdict(s3.put_object, **self.at), "ExpiredToken")

    def test_a_bucket_can_deny_a_temporary_key_of_the_root_key(self):
        s3 = service("s3", self.a, assume(self.a, ROOT))
        self.set_bucket_policy(self.deny("PutObject", "*"))
        self.assertEqual(verdict(s3.put_object, **self.at), "AccessDenied")
        # Nor can it get rid of the policy by removing the bucket.
        self.a.ask("PATCH", f"/-/buckets/{self.bucket}?max_objects=5")
        self.assertEqual(verdict(s3.delete_bucket, Bucket=self.bucket), "AccessDenied")

    def test_a_key_leaves_no_right_behind(self):
        self.put("key")
        key = assume(self.a, ROOT)
        for method, path, body in [
            ("POST", "/-/keys", {"may": ["read"]}),
            ("POST", "/-/links", {"bucket": self.bucket, "key": "key"}),
            ("POST", "/-/links", {"bucket": self.bucket, "key": "inbox/", "quota": 1000}),
            ("POST", f"/-/shares?bucket={self.bucket}&key=key", None),
            ("POST", "/-/sessions", None),
            ("PUT", "/-/policies/mine", {"document": document()}),
            ("PUT", "/-/setup", {}),
            ("POST", "/-/invitations", None),
        ]:
            answer = send(method, self.a.url + path, body and json.dumps(body), bearer(native(key)) | {"Content-Type": "application/json"})
            self.assertEqual(answer.status, 403, (path, answer.data))
        self.refused("AccessDenied", service("s3", self.a, key).put_bucket_policy, Bucket=self.bucket, Policy=document())
        blob = send("POST", f"{self.a.url}/blobs", b"x", bearer(native(key)))
        self.assertTrue(blob.status == 201 and b"share=" not in blob.data, blob.data)
        for caller in key, self.a.admin_key():
            self.refused("AccessDenied", service("sts", self.a, caller).assume_role, **ANY_ROLE)

    def test_sts_honours_or_refuses_each_parameter_and_stores_nothing(self):
        sts = service("sts", self.a, ROOT)
        self.assertEqual(sts.get_caller_identity()["Arn"], f"arn:aws:iam::000000000000:user/{ROOT[0]}")
        self.refused("ValidationError", sts.assume_role, **ANY_ROLE, DurationSeconds=43_201)
        self.refused("ValidationError", sts.assume_role, **ANY_ROLE, PolicyArns=[{"arn": "arn:aws:iam::aws:policy/ReadOnly"}])
        self.refused("MalformedPolicyDocument", sts.assume_role, **ANY_ROLE, Policy=document(self.deny("GetObjekt", "*")))
        self.refused("SignatureDoesNotMatch", service("sts", self.a, (ROOT[0], "wrong")).assume_role, **ANY_ROLE)
        self.refused("NotImplemented", sts.get_session_token)
        self.assertEqual(send("POST", f"{self.a.url}/?Action=AssumeRole").status, 403)

        listed, records = self.a.ask("GET", "/-/keys"), record_count(self.a)
        keys = {AssumeRoleProvider(sts_endpoint=self.a.url, access_key=ROOT[0], secret_key=ROOT[1], policy=document(self.allow("*", "*"))).retrieve().access_key for _ in range(20)}
        self.assertEqual((len(keys), self.a.ask("GET", "/-/keys")), (20, listed))
        # Each of the three nodes may begin a batch of each of the audit trail's three sections meanwhile.
        self.assertLessEqual(record_count(self.a) - records, 9)


def record_count(node):
    return int(node.status()["root"].partition(".")[2])


class Roles(WithPolicies):
    def setUp(self):
        super().setUp()
        self.provider, self.name = Provider(), self.bucket
        self.set_policy(self.allow("*", "${jwt:sub}/*"))
        self.declare()

    def declare(self, claims='{ groups = "staff" }', more=""):
        name = self.name
        provider = f'[providers.{name}]\nissuer = "{self.provider.issuer}"\naudience = "{AUDIENCE}"\n{more}\n'
        ended = apply(self.a, provider + f'[roles.{name}]\nprovider = "{name}"\nclaims = {claims}\npolicies = ["{name}"]\n')
        self.assertEqual(ended.returncode, 0, ended.stderr)

    def token(self, *algorithm, **claims):
        return self.provider.token(*algorithm, **{"groups": ["all", "staff"]} | claims)

    def assume(self, token, node=None):
        sts = service("sts", node or self.b, ("unused", "unused"))
        return sts.assume_role_with_web_identity(RoleArn=ROLE + self.name, RoleSessionName="test", WebIdentityToken=token)

    def test_only_a_valid_token_with_the_claims_of_the_role_gets_a_key(self):
        for algorithm in "RS256", "ES256", "EdDSA":
            s3 = service("s3", self.c, key_in(self.assume(self.token(algorithm) + "\n")))
            self.assertEqual([verdict(s3.put_object, Bucket=self.bucket, Key=key) for key in ("job/a", "other/a")], ["ok", "AccessDenied"])
        stranger = Provider()
        stranger.issuer, stranger.generation = self.provider.issuer, self.provider.generation
        for code, tokens in {
            "InvalidIdentityToken": [
                *(self.token(algorithm) for algorithm in ("HS256", "none")),
                *(self.token(**wrong) for wrong in ({"aud": "other"}, {"aud": None}, {"iss": self.provider.issuer + "/"}, {"exp": None}, {"sub": None})),
                self.token(nbf=time.time() + 300),
                stranger.token(groups="staff"),
                "not a token",
            ],
            "ExpiredTokenException": [self.token(exp=time.time() - 1)],
            "AccessDenied": [self.token(groups=["staff2"]), self.token(groups=None)],
        }.items():
            for token in tokens:
                self.refused(code, self.assume, token=token)
        self.assertLessEqual(self.provider.requests, 4, "wrong tokens must not make a node call the provider again and again")

    def test_a_key_that_names_a_real_role_does_not_get_its_own_rights_instead(self):
        self.refused("ValidationError", service("sts", self.a, ROOT).assume_role, RoleArn=ROLE + self.name, RoleSessionName="test")

    def test_an_address_counts_only_if_it_is_verified_and_a_role_needs_a_claim(self):
        self.declare('{ email = "ann@example.org" }')
        statuses = [exchange(self.b, self.token(email="ann@example.org", email_verified=it))[0] for it in (True, False, None)]
        self.assertEqual(statuses, [200, 403, 403])
        for claims in "{}", f'{{ aud = "{AUDIENCE}" }}':
            self.assertIn("needs a claim", apply(self.a, f'[roles.open]\nprovider = "{self.name}"\nclaims = {claims}\nmay = ["read"]').stderr)
        self.assertIn("https://", apply(self.a, '[providers.plain]\nissuer = "http://id.example.org"\naudience = "a"').stderr)
        self.assertIn("needs an audience", apply(self.a, '[providers.any]\nissuer = "https://id.example.org"').stderr)

    def test_a_session_ends_with_its_role_its_claims_or_its_provider(self):
        works = lambda key: verdict(service("s3", self.c, key).put_object, Bucket=self.bucket, Key="job/a")
        for change in (
            lambda: self.declare('{ groups = "all" }'),
            lambda: self.declare('{ groups = "all" }', f"jwks = '{self.provider.jwks()}'"),
            lambda: (self.a.output("key", "role", "rm", self.name), self.declare('{ groups = "all" }')),
        ):
            key = key_in(self.assume(self.token()))
            self.assertEqual(works(key), "ok")
            change()
            self.assertEqual(works(key), "ExpiredToken")

    def test_naming_one_role_escapes_no_deny_of_another(self):
        other = f"{self.name}-interns"
        self.set_policy(self.deny("PutObject", "job/secret"), self.allow("PutObject", "other/*"), name=other)
        ended = apply(self.a, f'[roles.{other}]\nprovider = "{self.name}"\nclaims = {{ groups = "interns" }}\npolicies = ["{other}"]\n')
        self.assertEqual(ended.returncode, 0, ended.stderr)
        s3 = service("s3", self.c, key_in(self.assume(self.token(groups=["staff", "interns"]))))
        verdicts = [verdict(s3.put_object, Bucket=self.bucket, Key=key) for key in ("job/a", "job/secret", "other/a")]
        self.assertEqual(verdicts, ["ok", "AccessDenied", "AccessDenied"])

    def test_the_deny_of_a_new_role_binds_each_session_that_no_claim_rules_out(self):
        keys = [key_in(self.assume(self.token(team=team))) for team in ("interns", None, "board")]
        other = f"{self.name}-interns"
        self.set_policy(self.deny("PutObject", "*"), name=other)
        ended = apply(self.a, f'[roles.{other}]\nprovider = "{self.name}"\nclaims = {{ team = "interns" }}\npolicies = ["{other}"]\n')
        self.assertEqual(ended.returncode, 0, ended.stderr)
        verdicts = [verdict(service("s3", self.c, key).put_object, Bucket=self.bucket, Key="job/a") for key in keys]
        self.assertEqual(verdicts, ["AccessDenied", "AccessDenied", "ok"])

    def test_a_setup_keeps_the_policies_and_settings_that_it_leaves_out(self):
        name, key = self.name, f'[keys.{self.name}]\nmay = ["read"]\n'
        (secret := FOLDER / name).write_text(name)
        self.assertEqual(apply(self.a, key + f'secret = {{ from_file = "{secret}" }}\npolicies = ["{name}"]').returncode, 0)
        before = self.a.output("export")
        provider = f'[providers.{name}]\nissuer = "{self.provider.issuer}"\n'
        ended = apply(self.a, key + provider + f'[roles.{name}]\nprovider = "{name}"\nclaims = {{ groups = "staff" }}\n')
        self.assertEqual((ended.returncode, self.a.output("export")), (0, before), ended.stderr)
        self.assertEqual(apply(self.a, key + "policies = []").returncode, 0)
        self.assertNotIn("policies", self.a.ask("GET", "/-/setup")["keys"][name])

    def test_an_expired_key_gets_the_error_after_which_sdks_fetch_another(self):
        _, key = exchange(self.b, self.token(), self.name, seconds=1)
        self.assertRegex(key["Expiration"], r":\d\dZ$")
        s3 = service("s3", self.b, (key["AccessKeyId"], key["SecretAccessKey"], key["Token"]))
        wait_until("the key expires", lambda: verdict(s3.put_object, Bucket=self.bucket, Key="job/a") == "ExpiredToken", pause=0.3)

    def test_programs_need_only_a_token_file(self):
        (file := FOLDER / uuid.uuid4().hex).write_text(self.token() + "\n")
        clean = {name: value for name, value in os.environ.items() if "ACCESS_KEY" not in name} | {"AWS_ENDPOINT_URL": self.b.url}
        by_sts = {"AWS_WEB_IDENTITY_TOKEN_FILE": str(file), "AWS_ROLE_ARN": ROLE + self.name}
        upload = f"import boto3; boto3.client('s3').put_object(Bucket='{self.bucket}', Key='job/boto3')"
        subprocess.run([sys.executable, "-c", upload], env=clean | by_sts, check=True)
        subprocess.run([Node.binary, "put", file, "--to", f"{self.bucket}/job/", "--node", self.b.url], env=clean | by_sts, check=True, capture_output=True)
        self.assertEqual(self.keys(), sorted(["job/boto3", f"job/{file.name}"]))
        # minio-py sends its parameters in the query.
        self.assertTrue(WebIdentityProvider(jwt_provider_func=lambda: {"access_token": file.read_text()}, sts_endpoint=self.b.url).retrieve().session_token)


class Outages(WithOwnNodes):
    def test_new_keys_of_the_provider_and_its_outage_need_no_restart_and_no_token_is_logged(self):
        node, provider = Node(log=FOLDER / uuid.uuid4().hex), Provider()
        apply(node, f'[providers.ci]\nissuer = "{provider.issuer}"\naudience = "{AUDIENCE}"\n[roles.job]\nprovider = "ci"\nclaims = {{ sub = "job" }}\nmay = ["read"]')
        provider.is_down = True
        node.stop(signal.SIGTERM)
        node.start()
        self.assertEqual(exchange(node, provider.token())[0], 503)
        provider.is_down = False
        wait_until("the node asks again", lambda: exchange(node, provider.token())[0] == 200, pause=0.5)
        provider.new_keys()
        self.assertEqual(exchange(node, provider.token())[0], 200)
        provider.is_down = True
        token = provider.token()
        answer = send("POST", f"{node.url}/?Action=AssumeRoleWithWebIdentity&WebIdentityToken={token}")
        self.assertEqual(answer.status, 200)

        node.stop(signal.SIGTERM)
        log = node.log.read_text()
        self.assertIn("ci:job", log)
        self.assertNotIn(token[-20:], log)
        self.assertNotIn(answer.data.decode().split("<SessionToken>")[1][:60], log)
