"""The scripts `minio` and `mc` of the image for MinIO's compose files, run outside a container."""

import os
import re
import subprocess
import unittest
import uuid
from pathlib import Path

import harness
from nodes import FOLDER, KEY, SECRET, Node, client, send

SCRIPTS = Path(__file__).resolve().parents[2] / "deploy/compat"
PATH = f"{Path(Node.binary).parent}:{os.environ['PATH']}"


def new_folder():
    folder = FOLDER / uuid.uuid4().hex
    folder.mkdir()
    return folder


def run(script, *words, **variables):
    environment = {"PATH": PATH, "HOME": FOLDER, "MC_CONFIG_DIR": FOLDER / "mc", **variables}
    return subprocess.run([SCRIPTS / script, *words], capture_output=True, text=True, env=environment, timeout=60)


def start(volume, *flags, **variables):
    """Returns the node that `minio server` has started."""
    node = harness.Node(Node.binary, volume / ".gossip-cdn", log=volume.with_suffix(".log"))
    node.environment = {"PATH": PATH, "HOME": FOLDER, "RUNTIME_DIRECTORY": volume.with_suffix(".run"), **variables}
    node.binary, node.runtime_folder = SCRIPTS / "minio", volume.with_suffix(".run")
    node.authority = node.launch(["server", "--address=localhost:0", volume, *flags])
    node.binary = Node.binary
    harness.wait_until("the node is ready", lambda: send("GET", f"{node.url}/minio/health/cluster").status == 200, pause=0.05)
    return node


class Start(unittest.TestCase):
    def test_without_credentials_it_has_the_default_of_minio_and_warns(self):
        node = start(new_folder(), AWS_ACCESS_KEY_ID=KEY, AWS_SECRET_ACCESS_KEY=SECRET, MINIO_BROWSER="off")
        self.addCleanup(node.kill)
        client(node.url, "minioadmin", "minioadmin").create_bucket(Bucket="app")
        self.assertEqual(send("PUT", f"{node.url}/app/a", b"a").status, 401)
        self.assertIn("secret is minioadmin", node.log.read_text())
        self.assertIn("MINIO_BROWSER has no effect", node.log.read_text())
        self.assertIn("secret is minioadmin", node.command("doctor").stdout)

        # Only an admin is told.
        reader = node.ask("POST", "/-/keys", {"may": ["read"]})
        status = send("GET", f"{node.url}/-/status", None, {"authorization": f"Bearer {reader['id']}:{reader['secret']}"})
        self.assertIn(b'"well_known_root_key":false', status.data)

    def test_it_serves_https_with_the_certificate_in_the_folder_for_those(self):
        folder = new_folder()
        files = "-keyout", folder / "private.key", "-out", folder / "public.crt"
        names = "-subj", "/CN=minio", "-addext", "subjectAltName=DNS:minio", "-addext", "basicConstraints=CA:FALSE"
        subprocess.run(["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", *files, *names], capture_output=True, check=True)
        node = start(new_folder(), "--certs-dir", folder)
        self.addCleanup(node.kill)
        words = "alias", "set", "secure", f"https://{node.authority}", "minioadmin", "minioadmin"
        self.assertEqual([run("mc", *words).returncode, run("mc", "--insecure", *words).returncode], [1, 0])

    def test_what_it_cannot_honour_is_refused(self):
        volume = new_folder()
        for words, variables, reason in [
            (["gateway", "s3"], {}, "only `minio server"),
            (["server", "--ftp=address=:8021", volume], {}, "nothing like --ftp"),
            (["server", f"{volume}/{{1...4}}"], {}, "lists of drives"),
            (["server", volume, volume], {}, "lists of drives"),
            (["server", volume], {"MINIO_KMS_SECRET_KEY": "key"}, "no KMS"),
            (["server", volume], {"MINIO_CONFIG_ENV_FILE": "/etc/config.env"}, "env_file"),
            (["server", volume], {"MINIO_ROOT_PASSWORD_FILE": volume / "none"}, "missing or empty"),
            (["server", volume], {"MINIO_ROOT_USER": "half"}, "set both"),
            (["server", volume], {"GOSSIP_CDN_REMOTE_TIER": "s3://bucket"}, "Set GOSSIP_CDN_ROOT_KEY"),
        ]:
            with self.subTest(reason):
                ended = run("minio", *words, **variables, MINIO_ADDRESS="localhost:0")
                self.assertEqual(ended.returncode, 2)
                self.assertIn(reason, ended.stderr)
        self.assertEqual(list(volume.iterdir()), [])

    def test_a_volume_with_files_is_refused_and_stays_unchanged(self):
        volume = new_folder()
        (volume / "photos").mkdir()
        (volume / "photos/a.jpg").touch()
        self.assertIn("would not serve the files", run("minio", "server", volume, MINIO_ADDRESS="localhost:0").stderr)

        (volume / ".minio.sys").mkdir()
        before = sorted(volume.rglob("*"))
        node = Node.binary, "node", "--listen", "127.0.0.1:0"
        for command in [
            ("minio", "server", "--address", "localhost:0", volume),
            (*node, "--data", volume),
            (*node, "--data", new_folder(), "--disk", volume),
        ]:
            ended = run(*command)
            self.assertEqual(ended.returncode, 2)
            self.assertIn("gossip-cdn import", ended.stderr)
        self.assertEqual(sorted(volume.rglob("*")), before)

    def test_an_open_node_gets_no_second_address(self):
        ended = run(Node.binary, "node", "--listen", "127.0.0.1:0", "--also-listen", "127.0.0.2:0", "--data", new_folder())
        self.assertIn("needs a locked node", ended.stderr)


class Running(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        volume, password = new_folder(), new_folder() / "password"
        for folder in "from-folder", "lost+found":
            (volume / folder).mkdir()
        password.write_text(SECRET + "\n")
        variables = {"MINIO_ACCESS_KEY": KEY, "MINIO_SECRET_KEY_FILE": password, "MINIO_DOMAIN": "minio"}
        cls.node = start(volume, "--console-address", "127.0.0.2:0", **variables)
        cls.addClassCleanup(cls.node.kill)
        cls.s3 = client(cls.node.url)

    def setUp(self):
        self.bucket = uuid.uuid4().hex
        self.mc("alias", "set", "store", self.node.url, KEY, SECRET)
        self.mc("mb", "-p", f"store/{self.bucket}")

    def mc(self, *words, **variables):
        ended = run("mc", *words, **variables)
        self.assertEqual(ended.returncode, 0, ended.stderr)
        return ended.stdout

    def refusal(self, *words):
        ended = run("mc", *words)
        self.assertEqual(ended.returncode, 1, ended.stdout)
        return ended.stderr

    def rights_of_strangers(self, folder):
        self.s3.put_object(Bucket=self.bucket, Key=f"{folder}a", Body=b"a")
        url = f"{self.node.url}/{self.bucket}"
        answers = {
            "read": send("GET", f"{url}/{folder}a"),
            "list": send("GET", f"{url}?list-type=2&prefix={folder}"),
            "write": send("PUT", f"{url}/{folder}b", b"b"),
        }
        return {right for right, answer in answers.items() if answer.status < 300}

    def test_the_port_of_the_console_has_the_console(self):
        sockets = subprocess.run(["ss", "-Hltnp", "src 127.0.0.2"], capture_output=True, text=True, check=True).stdout
        [address] = re.findall(rf"(127\.0\.0\.2:\d+) .*pid={self.node.process.pid},", sockets)
        self.assertIn(b"<title>", send("GET", f"http://{address}/", None, {"accept": "text/html"}).data)
        client(f"http://{address}").head_bucket(Bucket=self.bucket)

    def test_a_secret_of_ones_own_gets_no_warning(self):
        self.assertNotIn("minioadmin", self.node.log.read_text() + self.node.command("doctor").stdout)

    def test_a_folder_is_a_bucket(self):
        self.assertIn("from-folder", self.mc("ls", "store"))

    def test_a_bucket_has_a_name_below_the_domain(self):
        self.mc("anonymous", "set", "download", f"store/{self.bucket}")
        self.s3.put_object(Bucket=self.bucket, Key="a", Body=b"found")
        self.assertEqual(send("GET", f"{self.node.url}/a", None, {"host": f"{self.bucket}.minio"}).data, b"found")

    def test_acls_neither_open_nor_close_anything(self):
        bucket = uuid.uuid4().hex
        self.s3.create_bucket(Bucket=bucket, ACL="public-read")
        for acl in "public-read", "private":
            self.s3.put_object(Bucket=bucket, Key=acl, Body=b"a", ACL=acl)
        self.assertEqual(send("GET", f"{self.node.url}/{bucket}/public-read").status, 401)
        self.mc("anonymous", "set", "download", f"store/{bucket}")
        self.assertEqual(send("GET", f"{self.node.url}/{bucket}/private").status, 200)

    def test_a_page_of_any_origin_may_use_a_presigned_url(self):
        url = self.s3.generate_presigned_url("put_object", {"Bucket": self.bucket, "Key": "a"})
        page = {"origin": "http://localhost:3000"}
        for answer in send("OPTIONS", url, None, page | {"access-control-request-method": "PUT"}), send("PUT", url, b"a", page):
            self.assertLess(answer.status, 300)
            self.assertIn(answer.headers["access-control-allow-origin"], ["*", page["origin"]])

    def test_a_key_that_may_create_a_bucket_may_remove_it(self):
        bucket = uuid.uuid4().hex
        key = self.node.ask("POST", "/-/keys", {"may": [f"read,write,delete:{bucket}"]})
        s3 = client(self.node.url, key["id"], key["secret"])
        s3.create_bucket(Bucket=bucket)
        s3.delete_bucket(Bucket=bucket)

    def test_anonymous_set_changes_one_prefix_and_keeps_the_others(self):
        self.mc("anonymous", "set", "download", f"store/{self.bucket}/kept/")
        for access, rights in [
            ("public", {"read", "list", "write"}),
            ("upload", {"write"}),
            ("download", {"read", "list"}),
            ("none", set()),
        ]:
            self.mc("anonymous", "set", access, f"store/{self.bucket}/web/")
            self.assertEqual(self.rights_of_strangers("web/"), rights)
            self.assertEqual(self.rights_of_strangers("kept/"), {"read", "list"})
            self.assertEqual(self.rights_of_strangers("other/"), set())
        self.mc("anonymous", "set", "private", f"store/{self.bucket}/kept/")
        self.assertEqual(self.rights_of_strangers("kept/"), set())

    def test_anonymous_set_leaves_the_policy_of_another_program_alone(self):
        statement = f'{{"Effect":"Allow","Principal":"*","Action":"s3:GetObject","Resource":"arn:aws:s3:::{self.bucket}/*"}}'
        self.s3.put_bucket_policy(Bucket=self.bucket, Policy=f'{{"Version":"2012-10-17","Statement":[{statement}]}}')
        self.assertIn("another program", self.refusal("anonymous", "set", "none", f"store/{self.bucket}"))
        self.assertEqual(self.rights_of_strangers(""), {"read"})

    def test_mb_makes_buckets_with_locks_and_versions(self):
        host = {"MC_HOST_other": f"http://{KEY}:{SECRET}@{self.node.authority}"}
        self.assertIn("is ready", self.mc("ready", "other", **host))
        self.mc("mb", "--with-lock", "--region", "eu-west-1", "other/locked", **host)
        self.mc("mb", "other/versioned", "--with-versioning", **host)
        self.assertEqual(self.s3.get_object_lock_configuration(Bucket="locked")["ObjectLockConfiguration"], {"ObjectLockEnabled": "Enabled"})
        self.assertEqual(self.s3.get_bucket_versioning(Bucket="versioned")["Status"], "Enabled")

    def test_errors_say_what_to_do(self):
        self.assertIn("`gossip-cdn key create`", self.refusal("admin", "user", "add", "store", "ann", "her-secret"))
        self.assertIn("`gossip-cdn rm`", self.refusal("rm", "-r", "--force", f"store/{self.bucket}"))
        self.assertIn("`gossip-cdn bucket public`", self.refusal("policy", "set", "public", f"store/{self.bucket}"))
        self.assertIn("lacks --json", self.refusal("ls", "--json", "store"))
        self.assertIn("no alias", self.refusal("mb", "unknown/bucket"))
        self.assertIn("answered 404", self.refusal("anonymous", "set", "download", "store/missing"))
        self.assertIn("answered 403", self.refusal("config", "host", "add", "wrong", self.node.url, KEY, "wrong-secret"))
