"""Runs the step of `deploy/github/site.yml` that publishes, with an imitation of GitHub's token service."""

import json
import os
import subprocess
import threading
import uuid
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import yaml
from nodes import FOLDER, Node, WithOwnNodes, send
from provider import Provider

EXAMPLE = Path(__file__).resolve().parents[2] / "deploy/github"
ISSUER = "https://token.actions.githubusercontent.com"


class TokenService(BaseHTTPRequestHandler):
    """Gives the job a token with the server's `claims`, for the audience that the job asks for."""

    def do_GET(self):
        if self.headers["Authorization"] != "Bearer of-the-job":
            self.send_error(401)
            return
        [audience] = parse_qs(urlsplit(self.path).query)["audience"]
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps({"value": self.server.provider.token(aud=audience, **self.server.claims)}).encode())

    def log_message(self, *_):
        pass


class Workflow(WithOwnNodes):
    def setUp(self):
        super().setUp()
        self.github = HTTPServer(("127.0.0.1", 0), TokenService)
        self.github.provider = Provider()
        threading.Thread(target=self.github.serve_forever, daemon=True).start()
        self.addCleanup(self.github.server_close)
        self.addCleanup(self.github.shutdown)

        self.folder = FOLDER / uuid.uuid4().hex
        (self.folder / "dist").mkdir(parents=True)
        (self.folder / "dist/index.html").write_text("by hand")
        (self.folder / "gossip-cdn").symlink_to(Node.binary)
        (self.folder / "setup.toml").write_text((EXAMPLE / "setup.toml").read_text().replace(ISSUER, self.github.provider.issuer))
        self.node = Node()
        self.node.output("publish", self.folder / "dist", "www", "--domain", "www.localhost", "--domain", "*.preview.localhost")
        self.node.output("apply", self.folder / "setup.toml")

    def push(self, branch, text, **claims):
        """Runs the step as a runner does after a push. `claims` replace those of the job's token."""
        (self.folder / "dist/index.html").write_text(text)
        claims = {"repository_id": "456789", "event_name": "push", "ref": f"refs/heads/{branch}"} | claims
        self.github.claims = claims | {"sub": "repo:example@123456/www@{repository_id}:ref:{ref}".format(**claims)}
        step = yaml.safe_load((EXAMPLE / "site.yml").read_text())["jobs"]["publish"]["steps"][-1]
        self.assertEqual(list(step["env"]), ["GOSSIP_CDN_NODE"])
        environment = {
            "PATH": os.environ["PATH"],
            "HOME": self.folder,
            "RUNNER_TEMP": self.folder,
            "GITHUB_REF_NAME": branch,
            "GITHUB_STEP_SUMMARY": self.folder / "summary",
            "ACTIONS_ID_TOKEN_REQUEST_URL": f"http://127.0.0.1:{self.github.server_port}/token?api-version=2.0",
            "ACTIONS_ID_TOKEN_REQUEST_TOKEN": "of-the-job",
            "GOSSIP_CDN_NODE": self.node.url,
        }
        return subprocess.run(["bash", "-eo", "pipefail", "-c", step["run"]], cwd=self.folder, env=environment, capture_output=True, text=True)

    def page(self, host):
        return send("GET", f"{self.node.url}/", None, {"Host": host}).data.decode()

    def test_main_becomes_the_release_and_another_branch_a_preview(self):
        for branch, text in ("main", "the release"), ("feature/nav", "the preview"):
            ended = self.push(branch, text)
            self.assertEqual(ended.returncode, 0, ended.stderr)
        self.assertEqual(self.page("www.localhost"), "the release")
        self.assertEqual(self.page("feature-nav.preview.localhost"), "the preview")
        self.assertIn("feature-nav.preview.localhost", (self.folder / "summary").read_text())

    def test_no_other_branch_repository_or_event_can_change_the_live_site(self):
        for claims in {"ref": "refs/heads/other"}, {"repository_id": "987654"}, {"event_name": "pull_request_target"}:
            ended = self.push("main", "defaced", **claims)
            self.assertNotEqual(ended.returncode, 0, claims)
            self.assertIn("no role named deploy admits you", ended.stderr)
        self.assertIn("refused", self.node.command("key", "explain", "role/preview", "s3:PutObject", "www/-/head").stdout)
        self.assertEqual(self.page("www.localhost"), "by hand")
