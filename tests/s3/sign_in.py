"""Signs in to the console in Chromium, at two real OpenID Connect providers (proposal 0088).

It installs oidc-provider from npm, and LemonLDAP::NG from Debian: `tests/s3/run sign_in.py -v`. `SCREENSHOTS` names a
folder for pictures of the pages.
"""

import base64
import json
import os
import subprocess
import unittest
import uuid
from contextlib import closing
from pathlib import Path

from harness import Connection, free_address, wait_until
from nodes import FOLDER, Node, WithOwnNodes, send
from test_policies import bearer, document, statement

HERE = Path(__file__).resolve().parent
MODULES = Path(os.environ["TARGET"]) / "oidc-provider"
SETUP = """
[policies]
homes = {{ from_file = "homes.json" }}

[providers.office]
issuer = "{issuer}"
client_id = "files"
secret = {{ from_env = "OIDC_SECRET" }}

[roles.staff]
provider = "office"
claims = {{ groups = "staff" }}
policies = ["homes"]
"""


def setUpModule():
    subprocess.run([HERE.parent / "install", "sign-in"], check=True)
    if not (MODULES / "node_modules/oidc-provider").exists():
        subprocess.run(["npm", "install", "--prefix", MODULES, "--ignore-scripts", "--no-audit", "--no-fund", "oidc-provider@9.17.0"], check=True)


class Browser:
    """A Chromium with a profile of its own, by WebDriver."""

    def __init__(self, driver):
        self.url = f"http://{driver}/session"
        options = {"args": ["--headless", "--no-sandbox", "--window-size=1280,900"]}
        self.url += "/" + self.call("POST", "", capabilities={"alwaysMatch": {"goog:chromeOptions": options}})["sessionId"]

    def call(self, method, path, **body):
        return json.loads(send(method, self.url + path, json.dumps(body) if method == "POST" else None).data)["value"]

    def run(self, script):
        return self.call("POST", "/execute/sync", script=script, args=[])

    def await_text(self, text):
        wait_until(f"the page says {text}", lambda: text in str(self.run("return document.body.innerText")), 30, 0.1)

    def press(self, text):
        self.await_text(text)
        self.run(f"[...document.querySelectorAll('a, button')].find((it) => it.innerText === '{text}').click()")

    def photograph(self, name):
        if folder := os.environ.get("SCREENSHOTS"):
            Path(folder, f"{name}.png").write_bytes(base64.b64decode(self.call("GET", "/screenshot")))


class SignIn:
    """The tests for each provider. A subclass has `secret`, `start_provider` and `log_in`."""

    def serve(self, address, *command, **options):
        server = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, **options)
        self.addCleanup(lambda: (server.kill(), server.wait()))

        def answers():
            with closing(Connection(address, 5)) as connection:
                return isinstance(connection.send("GET", "/status").status, int)

        wait_until(f"{command} answers", answers, pause=0.2)

    def setUp(self):
        super().setUp()
        # As behind a load balancer, a sign-in begins at the first node, and comes back to the second.
        second, provider, self.driver = (free_address() for _ in range(3))
        self.first = Node("--public-url", f"http://{second}")
        self.second = Node("--join", self.first.ask("POST", "/-/invitations")["invitation"], listen=second)
        self.start_provider(provider, f"http://{second}/")
        self.serve(self.driver, "chromedriver", f"--port={self.driver.split(':')[1]}")

        own_prefix = {"StringLike": {"s3:prefix": "${jwt:sub}/*"}}
        homes = statement("Allow", "* gossip:Share", "homes/${jwt:sub}/*"), statement("Allow", "ListBucket", "homes", Condition=own_prefix)
        (FOLDER / "homes.json").write_text(document(*homes))
        (FOLDER / "setup.toml").write_text(SETUP.format(issuer=f"http://{provider}"))
        self.first.output("apply", FOLDER / "setup.toml", OIDC_SECRET=self.secret)
        self.first.s3.create_bucket(Bucket="homes")
        for key in "ann/diary.txt", "bob/plans.txt":
            self.first.s3.put_object(Bucket="homes", Key=key, Body=key.encode())

    def browser(self):
        browser = Browser(self.driver)
        self.addCleanup(browser.call, "DELETE", "")
        return browser

    def sign_in(self, name, url=None):
        browser = self.browser()
        browser.call("POST", "/url", url=url or self.first.url)
        browser.await_text("Sign in with office")
        browser.photograph("form")
        browser.press("Sign in with office")
        self.log_in(browser, name)
        return browser

    def test_a_person_sees_only_their_folder_and_their_link_ends_with_their_role(self):
        browser = self.sign_in("ann")
        browser.await_text("diary.txt")
        browser.photograph("folder")
        self.assertNotIn("bob", browser.run("return document.body.innerText"))
        self.assertEqual(browser.run("return location.origin + location.search"), self.second.url)
        key = browser.run("return sessionStorage.getItem('access-key')").split(":")
        self.assertEqual([send("GET", f"{self.first.url}/homes/{path}", None, bearer(key)).status for path in ("ann/diary.txt", "bob/plans.txt")], [200, 403])

        def share(**more):
            return send("POST", f"{self.second.url}/-/links", json.dumps({"bucket": "homes", "key": "ann/", **more}), bearer(key) | {"Content-Type": "application/json"})

        self.assertEqual(share(seconds=8 * 24 * 3600).status, 400)
        link = json.loads(share().data)["url"].replace("ann/?", "ann/diary.txt?")
        self.assertEqual(self.first.ask("GET", "/-/links")["links"][0]["creator"], "office:ann")
        browser.press("Sign out")
        browser.await_text("Sign in with office")
        wait_until("the session has ended", lambda: send("GET", f"{self.first.url}/-/whoami", None, bearer(key)).status == 401, pause=0.1)
        self.assertEqual(send("GET", link).data, b"ann/diary.txt")
        self.first.output("key", "role", "rm", "staff")
        self.assertEqual(send("GET", link).status, 403)

    def test_a_person_without_a_role_is_shown_their_claims(self):
        browser = self.sign_in("eve")
        browser.await_text('"groups":["visitors"]')
        browser.await_text("Sign in with office")
        browser.photograph("no-role")

    def test_a_sign_in_that_begins_under_another_name_ends_at_the_public_url(self):
        self.sign_in("ann", self.first.url.replace("127.0.0.1", "localhost")).await_text("diary.txt")

    def test_another_browser_cannot_finish_a_sign_in(self):
        browser = self.browser()
        browser.call("POST", "/url", url=send("GET", f"{self.first.url}/-/sign-in/office").headers["Location"])
        self.log_in(browser, "ann")
        browser.await_text("was begun in another browser")
        self.assertIsNone(browser.run("return sessionStorage.getItem('access-key')"))

    def test_a_browser_that_has_begun_its_own_sign_in_cannot_finish_that_of_another(self):
        browser = self.browser()
        browser.call("POST", "/url", url=self.first.url)
        # The browser gets a cookie but does not visit the provider, which might later resume this sign-in instead.
        self.assertEqual(browser.run("return fetch('/-/sign-in/office', { redirect: 'manual' }).then((it) => it.type)"), "opaqueredirect")
        browser.call("POST", "/url", url=send("GET", f"{self.first.url}/-/sign-in/office").headers["Location"])
        self.log_in(browser, "ann")
        browser.await_text("was begun in another browser")
        self.assertIsNone(browser.run("return sessionStorage.getItem('access-key')"))


class OidcProvider(SignIn, WithOwnNodes):
    secret = "a secret: with+signs"

    def start_provider(self, address, redirect_uri):
        self.serve(address, "node", HERE / "oidc_provider.mjs", MODULES / "node_modules", address.split(":")[1], redirect_uri)

    def log_in(self, browser, name):
        browser.await_text("Sign-in")
        browser.run(f"const form = document.forms[0]; form.login.value = '{name}'; form.password.value = 'any'; form.submit()")
        browser.press("Continue")

    def test_an_admin_edits_a_policy_and_a_wrong_one_is_refused(self):
        browser = self.browser()
        browser.call("POST", "/url", url=f"{self.second.url}/#/keys")
        browser.run("sessionStorage.setItem('access-key', '{}:{}'); location.reload()".format(*self.second.issue("admin")))
        browser.await_text("groups=staff")
        browser.photograph("keys")
        browser.press("Edit")
        browser.run("const text = document.querySelector('textarea'); text.value = text.value.replace('ListBucket', 'ListBukket')")
        browser.press("Save")
        browser.await_text('statement 2: the action "s3:ListBukket" is unknown')
        browser.photograph("policy")


class LemonLdap(SignIn, WithOwnNodes):
    # Version 2.16.1 does not decode the secret in a Basic header, although RFC 6749 demands that. So it refuses this one
    # there, and the node must send it in the form.
    secret = "a secret/+="

    def start_provider(self, address, redirect_uri):
        folder = FOLDER / uuid.uuid4().hex
        folder.mkdir()
        variables = {"ISSUER": f"http://{address}", "REDIRECT_URI": redirect_uri, "CLIENT_SECRET": self.secret}
        # The default server has one process, which a browser's idle connection would block.
        command = "plackup", "--env", "deployment", "--server", "Twiggy", "--listen", address, HERE / "lemonldap.psgi"
        self.serve(address, *command, cwd=folder, env=os.environ | variables)

    def log_in(self, browser, name):
        wait_until("the portal shows its form", lambda: browser.run("return !!document.forms.lform?.password") is True, 30, 0.1)
        browser.run(f"const form = document.forms.lform; form.user.value = form.password.value = '{name}'; form.submit()")


if __name__ == "__main__":
    unittest.main()
