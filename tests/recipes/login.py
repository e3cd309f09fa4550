"""A login for previews and an application, by oauth2-proxy and a real OpenID Connect provider."""

import re
import signal

from cdn import NODES, ORIGIN, PASSWORD, is_hit
from harness import wait_until
from playwright.sync_api import expect
from recipe import HERE, MODULES, Recipe, Recorder, ask, cookie_header

ISSUER = f"http://{ORIGIN}:9000"
PREVIEW = "https://pr-7.team.example.test"
TEAM = "https://team.example.test"
PUBLIC = "https://www.example.test"
DRAFT = "an unpublished draft"
WEBSOCKET = {"Connection": "Upgrade", "Upgrade": "websocket", "Sec-WebSocket-Version": "13", "Sec-WebSocket-Key": "A" * 22 + "=="}


class Login(Recipe):
    heading = "A login"
    site = "www"
    placeholders = {"ISSUER": ISSUER, "CLIENT_ID": "team", "CLIENT_SECRET": PASSWORD, "COOKIE_SECRET": "0123456789abcdef" * 2}

    @classmethod
    def install(cls):
        redirect = re.search(r"--redirect-url=(\S+)", cls.block("--redirect-url"))[1]
        cls.serve(9000, "node", HERE / "provider.mjs", MODULES, ISSUER, PASSWORD, redirect)
        cls.proxy = cls.serve_block(4180, "oauth2-proxy")
        cls.requests = cls.record(3000)
        cls.save("www.toml", cls.block("domains ="))
        cls.save("dist/index.html", "<p>the home page")
        cls.save("dist/news/index.html", f"<p>{DRAFT}")
        cls.shell(cls.block("site apply"))
        cls.save("live/index.html", "<p>the live release")
        cls.shell("gossip-cdn publish live/ www")

    def sign_in(self, url, email="ann@example.test"):
        page = self.new_visitor()
        page.goto(url)
        self.assertTrue(page.url.startswith(ISSUER), page.content())
        page.fill("[name=login]", email)
        page.fill("[name=password]", "any")
        page.get_by_role("button", name="Sign-in").click()
        page.get_by_role("button", name="Continue").click()
        page.wait_for_url(re.compile("^https:"))
        return page

    def session_of(self, page):
        return cookie_header({cookie["name"]: cookie["value"] for cookie in page.context.cookies(TEAM)})

    def assert_is_sent_to_the_provider(self, answer):
        self.assertEqual(answer.status, 302)
        self.assertTrue(answer.headers["Location"].startswith(ISSUER), answer.headers)

    def let_pages_be_cached(self):
        site = self.block("domains =")
        self.addCleanup(self.apply, site)
        self.apply(re.sub("copy_headers.*", "", site))

    def test_a_visitor_arrives_at_the_page_with_its_query_and_the_cookie_works_at_all_nodes(self):
        url = f"{PREVIEW}/news/?tab=2&q=gr%C3%BCn+%26+blau&next=/a?b"
        page = self.sign_in(url)
        expect(page.locator("body")).to_have_text(DRAFT)
        self.assertEqual(page.url, url)
        for node in NODES:
            answer = ask(url, node, headers=self.session_of(page))
            self.assertIn(DRAFT.encode(), answer.body)
            self.assertIn("private", answer.headers["Cache-Control"])
            self.assert_is_sent_to_the_provider(ask(url, node))
            self.assert_is_sent_to_the_provider(ask(url, node, headers={"Cookie": "_oauth2_proxy=forged"}))
            self.assertIn(b"the live release", ask(f"{PUBLIC}/", node).body)

    def test_a_person_from_another_domain_stays_outside(self):
        page = self.sign_in(f"{PREVIEW}/news/", "eve@elsewhere.test")
        expect(page.locator("body")).to_contain_text("Forbidden")
        self.assert_is_sent_to_the_provider(ask(f"{PREVIEW}/news/", headers=self.session_of(page)))

    def test_a_visitor_who_has_signed_out_stays_outside(self):
        page = self.sign_in(f"{PREVIEW}/news/")
        page.goto(f"{PREVIEW}/oauth2/sign_out?rd=/oauth2/userinfo")
        self.assert_is_sent_to_the_provider(ask(f"{PREVIEW}/news/", headers=self.session_of(page)))

    def test_the_application_gets_the_checked_email_address_and_not_the_session(self):
        forged = {"X-Auth-Request-Email": "boss@example.test", "X_Auth_Request_Email": "boss@example.test"}
        for email in "ann@example.test", "bob@example.test":
            session = self.session_of(self.sign_in(f"{TEAM}/", email))
            answer = ask(f"{TEAM}/profile", headers=forged | {"Cookie": session["Cookie"] + "; theme=dark"})
            self.assertEqual(answer.body, Recorder.BODY)
            headers = [headers for path, headers in self.requests if path == "/profile"][-1]
            self.assertEqual(headers.get_all("X-Auth-Request-Email"), [email])
            self.assertNotIn("boss", str(headers))
            self.assertEqual(headers["Cookie"], "theme=dark")
        self.assert_is_sent_to_the_provider(ask(f"{TEAM}/profile", headers=forged))

    def test_without_copied_headers_all_visitors_share_a_page(self):
        self.let_pages_be_cached()
        sessions = [self.session_of(self.sign_in(f"{TEAM}/", f"{name}@example.test")) for name in ("ann", "bob")]
        for number in range(100):
            self.assertEqual(ask(f"{TEAM}/shared", NODES[number % 3], headers=sessions[number % 2]).body, Recorder.BODY)
        self.assertEqual([path for path, _ in self.requests].count("/shared"), 1)
        self.assert_is_sent_to_the_provider(ask(f"{TEAM}/shared"))

    def test_no_guarded_byte_goes_out_while_oauth2_proxy_is_paused_or_stopped(self):
        self.let_pages_be_cached()
        session = self.session_of(self.sign_in(f"{TEAM}/"))
        for node in NODES:
            wait_until("the page is cached", lambda: is_hit(ask(f"{TEAM}/plans", node, headers=session)))
        # Each request, with the status that it gets while oauth2-proxy runs.
        requests = [
            (f"{TEAM}/plans", {}, 200),
            (f"{TEAM}/plans", {"Range": "bytes=0-15"}, 206),
            (f"{TEAM}/plans", {"If-None-Match": '"1"'}, 304),
            (f"{TEAM}/socket", WEBSOCKET, 101),
            (f"{PREVIEW}/news/", {}, 200),
        ]

        def assert_all_are_served():
            for node in NODES:
                wait_until("the node admits the visitor", lambda: ask(f"{TEAM}/plans", node, headers=session).status == 200, pause=0.2)
                for url, headers, status in requests:
                    self.assertEqual(ask(url, node, headers=session | headers).status, status, (url, headers))

        def assert_all_are_refused(nodes):
            before = len(self.requests)
            for node in nodes:
                for url, headers, _ in requests:
                    answer = ask(url, node, headers=session | headers)
                    self.assertEqual(answer.status, 503, (url, headers))
                    self.assertNotIn(Recorder.BODY[:16], answer.body)
                    self.assertNotIn(DRAFT.encode(), answer.body)
                self.assertIn(b"the live release", ask(f"{PUBLIC}/", node).body)
            self.assertEqual(self.requests[before:], [])

        assert_all_are_served()
        self.proxy.send_signal(signal.SIGSTOP)
        try:
            assert_all_are_refused(NODES[:1])
        finally:
            self.proxy.send_signal(signal.SIGCONT)
        self.proxy.kill()
        self.proxy.wait()
        try:
            assert_all_are_refused(NODES)
        finally:
            type(self).proxy = self.serve_block(4180, "oauth2-proxy")
        assert_all_are_served()
