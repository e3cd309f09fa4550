"""The guide "Build an application": its server and its page in Chromium, with the recipe for resized pictures."""

import io
import json
import os
import re
from urllib.parse import urlsplit

import boto3
import pictures
from botocore.exceptions import ClientError
from cdn import AUTHORITY, NODES
from harness import wait_until
from PIL import Image
from playwright.sync_api import expect
from recipe import GUIDES, Recipe, ask

APP = "https://app.example.test"
API = "https://cdn.example.test"


class Uploads(Recipe):
    guide = GUIDES / "application.md"
    site = "app"

    @classmethod
    def install(cls):
        cls.save("setup.toml", cls.block("[buckets.uploads]"))
        cls.shell(cls.block("gossip-cdn apply"))
        cls.install_pictures()
        cls.save("app.py", cls.block("Flask(__name__)") + cls.block("def publish"))
        cls.save("index.html", cls.block("<!doctype"))
        cls.serve(3000, "bash", "-euc", cls.block("flask run").replace("flask run", "exec flask run"), AWS_CA_BUNDLE=AUTHORITY)
        wait_until("the nodes reach the application", lambda: all(ask(f"{APP}/", node).status == 200 for node in NODES), pause=0.2)

    @classmethod
    def install_pictures(cls):
        block = pictures.Pictures.block
        cls.save("thumbor.conf", block("SECURITY_KEY"))
        cls.serve(8888, "bash", "-euc", "exec " + block("thumbor --"), SSL_CERT_FILE=AUTHORITY)
        cls.save("pictures.toml", block("domains ="))
        cls.save("originals/cat.jpg", pictures.picture())
        cls.shell(block("site apply"))
        cls.addClassCleanup(cls.nodes[0].output, "site", "rm", "pictures")
        cls.save("pictures.py", block("def resized"))

    def new_user(self):
        page = self.new_visitor()
        page.goto(APP)
        return page

    def choose(self, page, name, content):
        page.get_by_label("Upload").set_input_files({"name": name, "mimeType": "application/octet-stream", "buffer": content})

    def upload(self, page, name, content):
        """Uploads a file through the page, and returns its key when the event has reached the application."""
        self.choose(page, name, content)
        expect(page.get_by_role("status")).to_contain_text("Uploaded")
        [key] = wait_until("the file is listed", lambda: json.loads(self.call(page, "GET", "/files").body), pause=0.1)
        return key

    def call(self, page, method, path):
        cookies = "; ".join(f"{cookie['name']}={cookie['value']}" for cookie in page.context.cookies(APP))
        return ask(APP + path, method=method, headers={"Cookie": cookies})

    def test_a_user_uploads_and_downloads_a_file_that_nobody_else_gets(self):
        content = os.urandom(3_000_000)
        page = self.new_user()
        # The cache treats a picture's path as a static file, which it may share between visitors.
        key = self.upload(page, "my passport.jpg", content)
        page.reload()
        with page.expect_download() as download:
            page.get_by_role("link", name="my_passport.jpg").click()
        self.assertEqual(download.value.path().read_bytes(), content)

        other = self.new_user()
        self.assertEqual(json.loads(self.call(other, "GET", "/files").body), [])
        self.assertEqual(self.call(other, "GET", f"/files/{key}").status, 404)
        self.assertEqual(self.call(other, "POST", f"/publish/{key}").status, 404)
        self.assertEqual(ask(f"{APP}/files/{key}").status, 404)
        signed = self.call(page, "GET", f"/files/{key}").headers["Location"]
        for node in NODES:
            self.assertEqual(ask(signed, node).body, content)
            self.assertIn(ask(signed.split("?")[0], node).status, (401, 403))

    def test_a_file_above_the_limit_is_not_stored(self):
        page = self.new_user()
        self.choose(page, "large.bin", bytes(20_000_001))
        expect(page.get_by_role("status")).to_contain_text("failed")
        self.assertNotIn("large.bin", self.shell("gossip-cdn ls -r uploads"))

    def test_only_the_application_s_pages_pass_a_preflight(self):
        for origin, allowed in (APP, APP), ("https://other.example.test", None):
            answer = ask(f"{API}/uploads", method="OPTIONS", headers={"Origin": origin, "Access-Control-Request-Method": "POST"})
            self.assertEqual(answer.headers["Access-Control-Allow-Origin"], allowed)

    def test_the_key_cannot_list_replace_or_delete(self):
        secret = re.search(r"APP_SECRET=(\w+)", (self.folder / "app.env").read_text())[1]
        s3 = boto3.client("s3", "us-east-1", endpoint_url=self.nodes[0].url, aws_access_key_id="app", aws_secret_access_key=secret)
        file = {"Bucket": "uploads", "Key": "kept"}
        s3.put_object(**file, Body=b"first")
        for call, arguments in (s3.list_objects_v2, {"Bucket": "uploads"}), (s3.put_object, file | {"Body": b"second"}), (s3.delete_object, file):
            with self.assertRaisesRegex(ClientError, "AccessDenied"):
                call(**arguments)
        self.assertEqual(s3.get_object(**file)["Body"].read(), b"first")

    def test_an_event_without_a_signature_is_refused(self):
        self.assertEqual(ask(f"{APP}/events", method="POST").status, 401)

    def test_a_published_picture_is_resized_for_everybody_and_its_original_is_no_page(self):
        page = self.new_user()
        key = self.upload(page, "cat.jpg", pictures.picture())
        url = json.loads(self.call(page, "POST", f"/publish/{key}").body)["url"]
        for node in NODES:
            self.assertEqual(Image.open(io.BytesIO(ask(url, node).body)).size, (200, 150))
        original = ask(f"{pictures.PICTURES}/originals/{urlsplit(url).path.split('/')[-1]}")
        self.assertEqual((original.status, original.headers["Content-Type"]), (200, "application/octet-stream"))
