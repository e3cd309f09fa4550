"""Programs work with only the token of a service account, which a real Kubernetes API server issues (proposal 0088).

It installs Kubernetes, etcd and Helm from conda-forge, with micromamba or conda: `tests/s3/run pods.py -v`. There is no
kubelet, so the test asks for each token, and runs each program as a process.
"""

import atexit
import functools
import hashlib
import hmac
import json
import os
import shutil
import signal
import subprocess
import sys
import unittest
import uuid
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat
from harness import expect, free_address, free_port, wait_until
from nodes import FOLDER, Node, WithOwnNodes, ahead_by, send
from provider import Provider, encoded

PACKAGES = ["kubernetes-server=1.34.3", "kubernetes-client=1.34.3", "kubernetes-helm=4.2.0", "etcd=3.4.16"]
PREFIX = Path(os.environ["TARGET"]) / "kubernetes"
CHART = Path(__file__).resolve().parents[2] / "deploy/chart"
# The issuer of every cluster that kubeadm creates.
ISSUER = "https://kubernetes.default.svc.cluster.local"
SETUP = f"""
[providers.cluster]
issuer = "{ISSUER}"
audience = "gossip-cdn"
jwks = {{ from_file = "jwks.json" }}

[roles.deploy]
provider = "cluster"
claims = {{ sub = "system:serviceaccount:default:deploy" }}
may = ["read,write,delete:www", "read,write:data"]
"""


def setUpModule():
    installed = PREFIX / "installed"
    if not installed.exists() or installed.read_text().split() != PACKAGES:
        conda = shutil.which("micromamba") or shutil.which("mamba") or shutil.which("conda")
        expect(conda, "install micromamba or conda, and run this again")
        subprocess.run([conda, "create", "--yes", "--quiet", "--prefix", PREFIX, "--channel", "conda-forge", *PACKAGES], check=True)
        installed.write_text("\n".join(PACKAGES))


def new_folder():
    folder = FOLDER / uuid.uuid4().hex
    folder.mkdir()
    return folder


class Cluster:
    """An API server with its etcd, and the service account `deploy`. It signs tokens with `key`, or with a new key."""

    def __init__(self, issuer=ISSUER, key=None):
        self.folder = new_folder()
        self.key = key or rsa.generate_private_key(65537, 2048)
        self.processes = []
        atexit.register(self.stop)
        (self.folder / "accounts.key").write_bytes(self.key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption()))
        (self.folder / "tokens").write_text("token,admin,1,system:masters\n")

        etcd = f"http://{free_address()}"
        self.serve("etcd", f"--listen-client-urls={etcd}", f"--advertise-client-urls={etcd}", "--listen-peer-urls=http://127.0.0.1:0")
        host, port = "127.0.0.1", free_port()
        self.serve(
            "kube-apiserver",
            f"--etcd-servers={etcd}",
            f"--bind-address={host}",
            f"--secure-port={port}",
            # An API server can advertise a loopback address only if it maintains no endpoints for itself.
            f"--advertise-address={host}",
            "--endpoint-reconciler-type=none",
            "--service-cluster-ip-range=10.96.0.0/16",
            "--cert-dir=certificates",
            "--token-auth-file=tokens",
            "--authorization-mode=RBAC",
            f"--service-account-issuer={issuer}",
            "--service-account-key-file=accounts.key",
            "--service-account-signing-key-file=accounts.key",
        )
        self.kubectl("config", "set-cluster", "test", f"--server=https://{host}:{port}", "--insecure-skip-tls-verify")
        self.kubectl("config", "set-credentials", "test", "--token=token")
        self.kubectl("config", "set-context", "test", "--cluster=test", "--user=test")
        self.kubectl("config", "use-context", "test")
        wait_until("the API server is ready", lambda: self.run("kubectl", "get", "--raw", "/readyz").returncode == 0, 180, 1)
        wait_until("the account is created", lambda: self.run("kubectl", "create", "serviceaccount", "deploy").returncode == 0, pause=1)
        (self.folder / "jwks.json").write_text(self.kubectl("get", "--raw", "/openid/v1/jwks"))

    def serve(self, program, *flags):
        with open(self.folder / f"{program}.log", "w") as log:
            self.processes.append(subprocess.Popen([PREFIX / "bin" / program, *flags], cwd=self.folder, stdout=log, stderr=log))

    def stop(self):
        for process in self.processes:
            process.kill()
            process.wait()

    def run(self, program, *words):
        environment = {"HOME": self.folder, "KUBECONFIG": self.folder / "config"}
        return subprocess.run([PREFIX / "bin" / program, *words], cwd=self.folder, env=environment, capture_output=True, text=True)

    def output(self, program, *words):
        ended = self.run(program, *words)
        expect(ended.returncode == 0, f"{program} {words}: {ended.stderr}")
        return ended.stdout

    def kubectl(self, *words):
        return self.output("kubectl", *words)

    def get(self, kind, name):
        return json.loads(self.kubectl("get", kind, name, "--output=json"))

    def token(self, *flags, account="deploy", audience="gossip-cdn"):
        return self.kubectl("create", "token", account, f"--audience={audience}", *flags).strip()


@functools.cache
def cluster():
    """The cluster that the nodes trust."""
    return Cluster()


def run_with(variables, *command):
    """Runs a program that has no key, and no other settings than these variables."""
    environment = {"PATH": os.environ["PATH"], "HOME": new_folder(), **variables}
    return subprocess.run(command, env=environment, capture_output=True, text=True)


class Tokens(WithOwnNodes):
    """Follows docs/policies.md."""

    def setUp(self):
        super().setUp()
        self.site = new_folder()
        self.start_node()

    def start_node(self, **options):
        self.node = Node(**options)
        (cluster().folder / "setup.toml").write_text(SETUP)
        self.node.output("apply", cluster().folder / "setup.toml")
        for bucket in "data", "other":
            self.node.output("bucket", "create", bucket)
        (self.site / "index.html").write_text("by hand")
        self.node.output("publish", self.site, "www", "--domain", "www.localhost")

    def variables(self, token):
        file = new_folder() / "token"
        file.write_text(token)
        return {"AWS_WEB_IDENTITY_TOKEN_FILE": file, "AWS_ROLE_ARN": "arn:aws:iam::000000000000:role/deploy"}

    def upload(self, variables, bucket="data"):
        script = f"import boto3; boto3.client('s3', endpoint_url='{self.node.url}').put_object(Bucket='{bucket}', Key='a', Body=b'by a pod')"
        return run_with(variables, sys.executable, "-c", script)

    def upload_by_sts(self, token, bucket="data"):
        return self.upload(self.variables(token) | {"AWS_ENDPOINT_URL_STS": self.node.url}, bucket)

    def publish(self, token):
        (self.site / "index.html").write_text("by a pod")
        return run_with(self.variables(token), Node.binary, "publish", self.site, "www", "--node", self.node.url)

    def page(self):
        return send("GET", f"{self.node.url}/", None, {"Host": "www.localhost"}).data

    def assert_succeeded(self, ended):
        self.assertEqual(ended.returncode, 0, ended.stderr)

    def assert_refused(self, token, code, reason):
        """Checks that both programs fail with that reason, and that boto3 has that code from STS."""
        uploaded = self.upload_by_sts(token)
        self.assertIn(f"({code}) when calling the AssumeRoleWithWebIdentity operation", uploaded.stderr)
        for ended in uploaded, self.publish(token):
            self.assertNotEqual(ended.returncode, 0)
            self.assertIn(reason, ended.stderr)
        self.assertEqual(self.page(), b"by hand")

    def test_boto3_needs_only_the_token_and_gets_only_the_rights_of_the_role(self):
        self.assert_succeeded(self.upload_by_sts(cluster().token()))
        self.assertEqual(self.node.s3.get_object(Bucket="data", Key="a")["Body"].read(), b"by a pod")
        self.assertIn("(AccessDenied) when calling the PutObject", self.upload_by_sts(cluster().token(), "other").stderr)

    def test_boto3_can_use_the_container_endpoint_instead(self):
        variables = {
            "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": self.variables(cluster().token())["AWS_WEB_IDENTITY_TOKEN_FILE"],
            "AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{self.node.url}/-/credentials?role=deploy",
        }
        self.assert_succeeded(self.upload(variables))

    def test_publish_needs_only_the_token(self):
        self.assert_succeeded(self.publish(cluster().token()))
        self.assertEqual(self.page(), b"by a pod")

    def test_another_account_is_refused_also_if_it_has_the_same_name(self):
        cluster().kubectl("create", "serviceaccount", "other")
        cluster().kubectl("create", "namespace", "other")
        cluster().kubectl("create", "serviceaccount", "deploy", "--namespace=other")
        for token in cluster().token(account="other"), cluster().token("--namespace=other"):
            self.assert_refused(token, "AccessDenied", "no role named deploy admits you")

    def test_a_token_for_another_audience_is_refused(self):
        # The token that every pod has is meant for the API server.
        for audience in "vault", ISSUER:
            self.assert_refused(cluster().token(audience=audience), "InvalidIdentityToken", "another issuer or audience")

    def test_another_issuer_is_refused_although_it_has_the_same_key(self):
        other = Cluster("https://other.example.org", cluster().key)
        self.addCleanup(other.stop)
        self.assert_refused(other.token(), "InvalidIdentityToken", "another issuer or audience")

    def test_another_cluster_is_refused_although_it_has_the_same_issuer(self):
        other = Cluster()
        self.addCleanup(other.stop)
        self.assert_refused(other.token(), "InvalidIdentityToken", "not signed by its provider")

    def test_an_expired_token_is_refused(self):
        # A token lasts for at least ten minutes, and libfaketime has no effect on programs in Go. So the node is ahead.
        self.start_node(variables=ahead_by(1))
        self.assert_refused(cluster().token("--duration=1h"), "ExpiredTokenException", "expired")
        self.assert_succeeded(self.publish(cluster().token("--duration=48h")))

    def test_an_unsigned_token_is_refused(self):
        header, payload, _ = cluster().token().split(".")
        self.assert_refused(f"{header}.{payload}.", "InvalidIdentityToken", "not signed by its provider")
        self.assert_refused(f"{encoded({'alg': 'none'})}.{payload}.", "InvalidIdentityToken", "not signed with RS256")

    def test_a_token_that_uses_the_public_key_as_a_secret_for_hs256_is_refused(self):
        [published] = json.loads((cluster().folder / "jwks.json").read_text())["keys"]
        payload = cluster().token().split(".")[1]
        signed = f"{encoded({'alg': 'HS256', 'kid': published['kid']})}.{payload}"
        secret = cluster().key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
        signature = hmac.digest(secret, signed.encode(), hashlib.sha256)
        self.assert_refused(f"{signed}.{encoded(signature)}", "InvalidIdentityToken", "not signed with RS256")


class Chart(WithOwnNodes):
    """Follows deploy/README.md."""

    def upgrade(self, jwks):
        """Returns the template of the nodes' pods."""
        files = "--set-file", f"setup={CHART}/examples/setup.toml", "--set-file", rf"setupFiles.jwks\.json={jwks}"
        cluster().output("helm", "upgrade", "gossip-cdn", CHART, "--reset-then-reuse-values", *files)
        return cluster().get("statefulset", "gossip-cdn")["spec"]["template"]

    def mount_setup(self, folder):
        for name, text in cluster().get("configmap", "gossip-cdn-setup")["data"].items():
            (folder / name).write_text(text)

    def run_pod(self, node):
        """Does the kubelet's work for the example. The pod's files are in a new folder."""
        spec = cluster().get("pod", "reports")["spec"]
        [container] = spec["containers"]
        [mount] = container["volumeMounts"]
        [volume] = spec["volumes"]
        projection = volume["projected"]["sources"][0]["serviceAccountToken"]
        flags = f"--duration={projection['expirationSeconds']}s", "--bound-object-kind=Pod", "--bound-object-name=reports"
        folder = new_folder()
        (folder / projection["path"]).write_text(cluster().token(*flags, account=spec["serviceAccountName"], audience=projection["audience"]))

        service = "http://gossip-cdn.default.svc:{port}".format(**cluster().get("service", "gossip-cdn")["spec"]["ports"][0])
        variables = {it["name"]: it["value"].replace(mount["mountPath"], str(folder)).replace(service, node.url) for it in container["env"]}
        # The image has version 2 of the AWS CLI.
        return run_with(variables, "aws2", *container["command"][1:])

    def test_the_example_pod_gets_in_once_the_chart_has_the_present_keys_of_the_cluster(self):
        cluster().output("helm", "install", "gossip-cdn", CHART, "--set", "image.repository=registry.example/gossip-cdn")
        cluster().kubectl("apply", "--validate=strict", "--warnings-as-errors", "--filename", CHART / "examples/pod.yaml")
        (cluster().folder / "outdated.json").write_text(Provider().jwks())
        before = self.upgrade("outdated.json")
        volume = new_folder()
        self.mount_setup(volume)
        node = Node("--apply", volume / "setup.toml")
        is_ready = lambda: node.request("GET", "/readyz", check=False).status == 200
        wait_until("the node is ready", is_ready, pause=0.1)
        self.assertIn("InvalidIdentityToken", self.run_pod(node).stderr)

        self.assertNotEqual(self.upgrade("jwks.json"), before, "new keys must restart the nodes")
        self.mount_setup(volume)
        node.stop(signal.SIGTERM)
        node.start()
        wait_until("the node is ready", is_ready, pause=0.1)
        ended = self.run_pod(node)
        self.assertEqual(ended.returncode, 0, ended.stderr)
        self.assertEqual(node.s3.get_object(Bucket="reports", Key="hostname.txt")["Body"].read(), Path("/etc/hostname").read_bytes())


if __name__ == "__main__":
    unittest.main()
