"""Gitea with its own HTTPS, used with git, git-lfs and a browser."""

import os

from cdn import AUTHORITY, CERTIFICATE, KEY, ORIGIN, PASSWORD, Application, run
from playwright.sync_api import expect


class Gitea(Application):
    site = "gitea"

    @classmethod
    def install(cls):
        (cls.folder / "app.ini").write_text(f"""
            [server]
            PROTOCOL = https
            CERT_FILE = {CERTIFICATE}
            KEY_FILE = {KEY}
            HTTP_ADDR = {ORIGIN}
            HTTP_PORT = 3000
            ROOT_URL = {cls.url}/
            LFS_START_SERVER = true
            DISABLE_SSH = true
            [database]
            DB_TYPE = sqlite3
            [security]
            INSTALL_LOCK = true
        """)
        # It refuses to run as root.
        user = "unshare", "--map-user=1000", "--map-group=1000", "env", "USER=git", f"HOME={cls.folder}"
        gitea = *user, "gitea", "--work-path", cls.folder, "--config", cls.folder / "app.ini"
        run(*gitea, "migrate")
        run(*gitea, "admin", "user", "create", "--username=ann", f"--password={PASSWORD}", "--email=ann@example.org")
        cls.serve(3000, *gitea, "web")
        return f"https://{ORIGIN}:3000"

    def git(self, *words):
        variables = {"PATH": os.environ["PATH"], "HOME": self.folder, "GIT_SSL_CAINFO": AUTHORITY}
        return run("git", "-c", "user.name=Ann", "-c", "user.email=ann@example.org", *words, cwd=self.folder, env=variables)

    def test_a_repository_with_large_files(self):
        page = self.new_visitor()
        page.goto(f"{self.url}/repo/create")
        page.fill("#user_name", "ann")
        page.fill("#password", PASSWORD)
        page.get_by_role("button", name="Sign In").click()
        page.fill("#repo_name", "chart.js")
        page.get_by_role("button", name="Create Repository").click()
        expect(page).to_have_url(f"{self.url}/ann/chart.js")

        remote, film = f"https://ann:{PASSWORD}@{self.host}/ann/chart.js.git", os.urandom(20 << 20)
        self.git("lfs", "install")
        self.git("clone", remote, "first")
        (self.folder / "first/film.mp4").write_bytes(film)
        (self.folder / "first/large.bin").write_bytes(film[: 3 << 20])
        for words in ["lfs", "track", "*.mp4"], ["add", "."], ["commit", "-m", "Add a film"], ["push", "origin", "HEAD"]:
            self.git("-C", "first", *words)
        self.git("clone", remote, "second")
        self.assertIn("film.mp4", self.git("-C", "second", "lfs", "ls-files"))
        self.assertTrue((self.folder / "second/film.mp4").read_bytes() == film)

        # The URL of this page looks like that of a script.
        for node in [0, 1, 2] * 2:
            self.assertNotIn(b"/user/logout", self.get("/ann/chart.js", node).body)
            self.assertIn(b"/user/logout", self.get("/ann/chart.js", node, Cookie=self.cookies_of(page)).body)
        page.reload()
        expect(page.locator("a[href='/ann/chart.js/settings']").first).to_be_visible()


class OnAnotherPort(Gitea):
    port = 8443
