"""Private videos and downloads, with the signatures of botocore, django-storages and AWS's signer for JavaScript."""

import json
import re
import shutil
import signal
import string
import subprocess
import time
from datetime import datetime, timezone
from functools import partial
from itertools import cycle, product
from urllib.parse import quote

from botocore.signers import CloudFrontSigner
from cdn import NODES, ORIGIN, run
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding
from django.conf import settings
from django.test import override_settings
from harness import wait_until
from playwright.sync_api import expect
from recipe import HERE, VISITOR, Recipe, Recorder, ask, cookie_header
from storages.backends.s3 import S3Storage

SHOP = "https://shop.example.test"
NAMES = ["plain.txt", "a space.txt", "grün.txt", "c++ (1), it's.txt"]
QUERIES = ["", "?v=2&title=a+b%20gr%C3%BCn"]
FILE = f"{SHOP}/videos/notes/plain.txt"
HOUR = 3600
JAVASCRIPT = """const signer = require("@aws-sdk/cloudfront-signer");
    require("readline").createInterface(process.stdin).on("line", (line) => {
        const [name, options] = JSON.parse(line);
        console.log(JSON.stringify(signer[name](options)));
    });"""

settings.configure()


def in_seconds(seconds):
    return datetime.fromtimestamp(int(time.time()) + seconds, timezone.utc)


class Shop(Recipe):
    """The guide's site with its files. A subclass starts the application."""

    heading = "Private video"
    site = "shop"

    @classmethod
    def install(cls):
        cls.shell(cls.block("genrsa"))
        cls.shell("openssl genrsa -out other.pem 2048")
        cls.placeholders = {"PUBLIC_KEY": (cls.folder / "public.pem").read_text().strip()}
        cls.save("shop.toml", cls.block("domains ="))
        cls.shell("ffmpeg -f lavfi -i testsrc=duration=6:size=160x90:rate=10 -g 10 -pix_fmt yuv420p -c:v libx264 intro.mp4")
        for name in NAMES:
            cls.save(f"videos/notes/{name}", name)
        cls.shell(cls.block("site apply"))
        cls.shell("gossip-cdn put videos/intro/ --to shop/videos/intro-2")


class Player(Shop):
    @classmethod
    def install(cls):
        super().install()
        cls.save("allow.mjs", cls.block("getSignedCookies"))
        shutil.copy(HERE / "shop.mjs", cls.folder)
        cls.serve(3000, "node", "shop.mjs", ORIGIN)

    def test_hls_js_plays_the_video_and_cannot_fetch_the_next_folder(self):
        page = self.new_visitor()
        statuses = {}
        page.on("response", lambda response: statuses.update({response.url: response.status}))
        page.goto(f"{SHOP}/watch#intro")
        expect(page).to_have_title("ended")
        self.assertGreater(page.evaluate("document.querySelector('video').getVideoPlaybackQuality().totalVideoFrames"), 0)
        files = [file.name for file in (self.folder / "videos/intro").iterdir()]
        self.assertGreater(len(files), 2)
        self.assertEqual([statuses[f"{SHOP}/videos/intro/{name}"] for name in files], [200] * len(files))

        # A cheat sends the cookies to all paths.
        cookies = {cookie["name"]: cookie["value"] for cookie in page.context.cookies()}
        cheat = self.new_visitor()
        cheat.context.add_cookies([{"name": name, "value": value, "url": SHOP} for name, value in cookies.items()])
        cheat.goto(f"{SHOP}/watch#intro-2")
        expect(cheat).to_have_title("manifestLoadError 403")

        headers = cookie_header(cookies)
        for node in NODES:
            for name in files:
                self.assertEqual(ask(f"{SHOP}/videos/intro/{name}", node, headers=headers).status, 200)
                self.assertEqual(ask(f"{SHOP}/videos/intro/{name}", node).status, 403)
                self.assertEqual(ask(f"{SHOP}/videos/intro-2/{name}", node, headers=headers).status, 403)
            for path in "../intro-2/index.m3u8", "%2e%2e/intro-2/index.m3u8", "..%2Fintro-2/index.m3u8", "", "?zip":
                self.assertIn(ask(f"{SHOP}/videos/intro/{path}", node, headers=headers).status, (400, 401, 403, 404), path)


class Signers(Shop):
    @classmethod
    def install(cls):
        super().install()
        cls.requests = cls.record(3000)
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        cls.node_js = cls.enterClassContext(subprocess.Popen(["node", "-e", JAVASCRIPT], cwd=cls.folder, text=True, **pipes))

    def botocore(self, url, key="private.pem", end=HOUR, resource=None, start=None, address=None):
        """A signed URL and no headers. With a `resource`, the policy is a custom one."""
        private = serialization.load_pem_private_key((self.folder / key).read_bytes(), None, unsafe_skip_rsa_key_validation=True)
        signer = CloudFrontSigner("shop", lambda message: private.sign(message, padding.PKCS1v15(), hashes.SHA1()))
        if not resource:
            return signer.generate_presigned_url(url, in_seconds(end)), {}
        policy = signer.build_policy(resource, in_seconds(end), start and in_seconds(start), address)
        return signer.generate_presigned_url(url, policy=policy), {}

    def javascript(self, function, algorithm, url, key="private.pem", end=HOUR, resource=None, start=None, address=None):
        """A URL and headers, one of which has the signature. A start or an address makes the policy a custom one."""
        options = {"url": url, "keyPairId": "shop", "privateKey": (self.folder / key).read_text(), "algorithm": algorithm}
        if resource in (None, url):
            options |= {"dateLessThan": in_seconds(end), "dateGreaterThan": start and in_seconds(start), "ipAddress": address}
        else:
            options["policy"] = CloudFrontSigner("shop", None).build_policy(resource, in_seconds(end))
        print(json.dumps([function, options], default=datetime.isoformat), file=self.node_js.stdin, flush=True)
        signed = json.loads(self.node_js.stdout.readline())
        return (signed, {}) if function == "getSignedUrl" else (url, cookie_header(signed))

    def django(self, name, parameters=None, expire=HOUR, **changes):
        guide = {"open": lambda file: self.enterContext(open(self.folder / file))}
        exec(self.block("AWS_CLOUDFRONT_KEY"), guide)
        with override_settings(**{name: value for name, value in guide.items() if name.isupper()} | changes):
            return S3Storage(bucket_name="shop").url(name, parameters, expire)

    def signers(self):
        """Each way to sign a URL, by its name."""
        ways = {"botocore": self.botocore}
        for function in "getSignedUrl", "getSignedCookies":
            for algorithm in "SHA1", "SHA256":
                ways[f"{function} {algorithm}"] = partial(self.javascript, function, algorithm)
        return ways.items()

    def assert_opens(self, url, headers, content, **options):
        answer = ask(url, headers=headers, **options)
        self.assertEqual((answer.status, answer.body), (200, content), url)
        self.assertIn("private", answer.headers["Cache-Control"])

    def assert_is_refused(self, url, headers=(), **options):
        self.assertEqual(ask(url, headers=headers, **options).status, 403, url)

    def test_canned_and_custom_policies_open_files_with_spaces_umlauts_and_queries(self):
        for (signer, sign), name, query in product(self.signers(), NAMES, QUERIES):
            for folder, content in ("videos/notes", name.encode()), ("downloads", Recorder.BODY):
                url = f"{SHOP}/{folder}/{quote(name)}{query}"
                custom = {"resource": url, "start": -HOUR, "address": VISITOR}
                for node, policy in zip(NODES, [{}, custom, {"resource": f"{SHOP}/{folder}/*"}]):
                    with self.subTest(signer=signer, url=url, policy=policy):
                        self.assert_opens(*sign(url, **policy), content, at=node)

    def test_get_signed_url_encodes_a_url_by_itself(self):
        for name in NAMES:
            self.assert_opens(*self.javascript("getSignedUrl", "SHA1", f"{SHOP}/videos/notes/{name}?title=a grün&flag"), name.encode())

    def test_a_url_that_was_signed_before_the_browser_encoded_it_opens_its_file(self):
        for (signer, sign), name in product(self.signers(), ["a space.txt", "grün.txt"]):
            raw = f"{SHOP}/videos/notes/{name}"
            for policy in {}, {"resource": raw, "start": -HOUR}:
                with self.subTest(signer=signer, name=name, policy=policy):
                    url, headers = sign(raw, **policy)
                    self.assert_opens(quote(url, safe=string.punctuation), headers, name.encode())

    def test_the_urls_of_django_storages_open_only_their_files(self):
        for name, parameters in product(NAMES, [None, {"title": "a b+grün"}]):
            with self.subTest(name=name, parameters=parameters):
                self.assert_opens(self.django(f"videos/notes/{name}", parameters), {}, name.encode())
        name = "videos/notes/plain.txt"
        self.assert_is_refused(self.django(name).replace("plain", "a%20space"))
        self.assert_is_refused(self.django(name, expire=-HOUR))
        self.assert_is_refused(self.django(name, AWS_CLOUDFRONT_KEY=(self.folder / "other.pem").read_text()))
        self.assert_is_refused(self.django(name, AWS_S3_CUSTOM_DOMAIN="other.example.test").replace("other.example", "shop.example"))

    def test_another_path_query_host_key_or_time_is_refused(self):
        for (signer, sign), custom, url in product(self.signers(), [False, True], [FILE, f"{SHOP}/downloads/plain.txt"]):

            def signed(url, **options):
                return sign(url, **({"resource": url, "start": -2 * HOUR} if custom else {}), **options)

            def moved(before, after):
                """Signs the URL with `before` in place of `after`, and then asks for the real one."""
                link, headers = signed(url.replace(after, before))
                return link.replace(before, after, 1), headers

            with self.subTest(signer=signer, custom=custom, url=url):
                link, headers = signed(url)
                self.assertEqual(ask(link, headers=headers).status, 200)
                self.assert_is_refused(link + ("&" if "?" in link else "?") + "more=1", headers)
                self.assert_is_refused(*moved("other.txt", "plain.txt"))
                self.assert_is_refused(*moved("PLAIN.txt", "plain.txt"))
                self.assert_is_refused(*moved("other.example.test", "shop.example.test"))
                self.assert_is_refused(*moved("example.test:8443", "example.test"))
                self.assert_is_refused(*moved("http://", "https://"))
                self.assert_is_refused(*signed(url, key="other.pem"))
                self.assert_is_refused(*signed(url, end=-HOUR))

    def test_a_custom_policy_holds_only_for_its_addresses_its_folder_and_after_its_start(self):
        for signer, sign in self.signers():
            with self.subTest(signer=signer):
                near = sign(FILE, resource=FILE, address="127.0.0.64/26")
                self.assert_opens(*near, b"plain.txt")
                self.assert_is_refused(*near, source="127.0.0.200")
                self.assert_is_refused(near[0], near[1] | {"X-Forwarded-For": VISITOR}, source="127.0.0.200")
                self.assert_is_refused(*sign(FILE, resource=FILE, start=HOUR // 2))
                self.assert_is_refused(*sign(FILE, resource=f"{SHOP}/videos/intro/*"))
                # The signers write a bare `?` before a query, so it is a wildcard only beside the separator `\?`.
                self.assert_opens(*sign(FILE, resource=rf"{SHOP}/videos/*/plai?.txt\?*"), b"plain.txt")
                self.assert_is_refused(*sign(FILE, resource=rf"{SHOP}/videos/*/pla?.txt\?*"))

    def test_a_hundred_differently_signed_urls_cost_one_fetch(self):
        # This origin has only cacheable pages. After a private one, a node fetches new pages by itself for a while.
        urls = {self.botocore(f"{SHOP}/downloads/book.pdf?edition=2", end=HOUR + number)[0] for number in range(100)}
        self.assertEqual(len(urls), 100)
        for url, node in zip(urls, cycle(NODES)):
            self.assert_opens(url, {}, Recorder.BODY, at=node)
        self.assert_opens(*self.javascript("getSignedCookies", "SHA256", f"{SHOP}/downloads/book.pdf?edition=2"), Recorder.BODY)
        self.assertEqual([path for path, _ in self.requests if "book.pdf" in path], ["/downloads/book.pdf?edition=2"])
        self.assert_is_refused(f"{SHOP}/downloads/book.pdf?edition=2")

    def log_everything(self, node):
        """Restarts the node with its most detailed log, until the test ends."""

        def restart(flags, log):
            node.stop(signal.SIGTERM)
            node.flags, node.log = flags, log
            node.start()
            wait_until("the node is ready", lambda: node.request("GET", "/readyz", check=False).status == 200, pause=0.1)

        self.addCleanup(restart, node.flags, None)
        restart(["trace" if flag == "warn" else flag for flag in node.flags], self.folder / "node.log")

    def access_log(self):
        run("bash", "-c", "gossip-cdn get logs/access-logs/ -o logs/ || true", **self.operator())
        return "".join(file.read_text() for file in self.folder.glob("logs/**/*.jsonl"))

    def test_no_log_and_no_origin_gets_a_signature(self):
        self.log_everything(self.nodes[0])
        self.shell("gossip-cdn access-log set shop --to logs")
        tail = self.folder / "tail.log"
        with tail.open("w") as output:
            process = subprocess.Popen(["gossip-cdn", "site", "tail", "shop", "--json"], stdout=output, **self.operator())
        self.addCleanup(lambda: (process.kill(), process.wait()))
        wait_until("the tail runs", lambda: ask(f"{SHOP}/first") and "/first" in tail.read_text(), pause=1)

        signatures = []
        paths = ["videos/notes/plain.txt", "videos/missing.txt", "downloads/logged.txt"]
        policies = [{}, {"resource": f"{SHOP}/*"}, {"end": -HOUR}, {"key": "other.pem"}]
        for (_, sign), path, policy in product(self.signers(), paths, policies):
            url, headers = sign(f"{SHOP}/{path}", **policy)
            # Its longest run of letters and digits would survive any encoding.
            signature = re.search(r"Signature=([^&;]+)", url + headers.get("Cookie", ""))[1]
            signatures.append(max(re.findall("[A-Za-z0-9]+", signature), key=len)[:20])
            ask(url, headers=headers)
            ask(url, method="POST", headers=headers)
            ask(FILE, headers={"Referer": url})
        ask(f"{SHOP}/last")

        logs = {
            "the node's log": (self.folder / "node.log").read_text,
            "the tail": tail.read_text,
            "the access log": self.access_log,
            "the statistics": lambda: self.shell("gossip-cdn traffic shop --json"),
            "the origin's requests": lambda: "".join(f"{path} {headers}" for path, headers in self.requests),
        }
        for name, read in logs.items():
            with self.subTest(name):
                wait_until(f"{name} has the last request", lambda: "/last" in read(), seconds=120, pause=1)
                text = read()
                self.assertIn("/downloads/logged.txt", text)
                self.assertEqual([line for line in text.splitlines() if any(part in line for part in signatures)][:3], [])
