"""A checking server learns the same about a request from a node as from Traefik."""

import json

from cdn import CERTIFICATE, KEY, NODES, ORIGIN
from harness import wait_until
from recipe import Recipe, ask

NAMES = [f"X-Forwarded-{name}" for name in ("Method", "Proto", "Host", "Uri", "For")]
FORGED = dict(zip(NAMES, ["OPTIONS", "http", "other.example.test", "/public", "198.51.100.1"]))
TARGETS = [
    "/",
    "/Reports/2026/",
    "/a%20b/gr%C3%BCn.pdf",
    "/c++/a,b=c@d:e~(1)",
    "/search?q=a+b%20c&Q=%C3%BC&empty=&flag",
    "/login?next=/a?b%26c&next=https%3A%2F%2Fexample.test",
]


class Traefik(Recipe):
    heading = "A login"
    site = "www"

    @classmethod
    def install(cls):
        cls.checks = cls.record(4180)
        cls.record(3000)
        cls.apply(cls.block("domains ="))
        routes = {
            "routers": {"app": {"rule": "PathPrefix(`/`)", "service": "app", "middlewares": ["login"], "tls": {}}},
            "middlewares": {"login": {"forwardAuth": {"address": f"http://{ORIGIN}:4180/"}}},
            "services": {"app": {"loadBalancer": {"servers": [{"url": f"http://{ORIGIN}:3000"}]}}},
        }
        certificate = {"certFile": str(CERTIFICATE), "keyFile": str(KEY)}
        cls.save("routes.yml", json.dumps({"http": routes, "tls": {"certificates": [certificate]}}))
        cls.serve(cls.port, "traefik", f"--entrypoints.web.address={ORIGIN}:{cls.port}", "--providers.file.filename=routes.yml")
        cls.url = "https://team.example.test" + ("" if cls.port == 443 else f":{cls.port}")
        wait_until("Traefik has read its routes", cls.is_routed, pause=0.1)

    @classmethod
    def is_routed(cls):
        try:
            return ask(f"{cls.url}/", ORIGIN).status == 200
        except OSError:
            return False

    def check_for(self, server, method, target, headers):
        self.checks.clear()
        self.assertEqual(ask(self.url + target, server, method, headers).status, 200)
        [(_, received)] = self.checks
        return {name: received.get_all(name) for name in NAMES}

    def test_the_five_forwarded_headers_are_those_of_traefik(self):
        for target in TARGETS:
            for method in "GET", "HEAD", "POST", "DELETE":
                for headers in {}, FORGED:
                    with self.subTest(method=method, target=target, headers=headers):
                        expected = self.check_for(ORIGIN, method, target, headers)
                        self.assertNotIn(None, expected.values())
                        self.assertEqual(self.check_for(NODES[0], method, target, headers), expected)


class OnAnotherPort(Traefik):
    port = 8443
