"""Thumbor as an origin, which resizes the public pictures of a bucket."""

import io
from concurrent.futures import ThreadPoolExecutor

import boto3
import pillow_heif
from cdn import AUTHORITY, NODES, PASSWORD, ROOT_KEY, is_hit
from harness import wait_until
from PIL import Image
from recipe import Recipe, ask

PICTURES = "https://pictures.example.test"
WEBP = {"Accept": "image/avif,image/webp,image/*,*/*;q=0.8"}
ANY = {"Accept": "*/*"}

pillow_heif.register_heif_opener()


def picture(kind="JPEG", size=(800, 600)):
    file = io.BytesIO()
    Image.radial_gradient("L").resize(size).convert("RGB").save(file, kind)
    return file.getvalue()


class Pictures(Recipe):
    heading = "Resized pictures"
    site = "pictures"
    placeholders = {"THUMBOR_KEY": PASSWORD}

    @classmethod
    def install(cls):
        cls.save("thumbor.conf", cls.block("SECURITY_KEY"))
        cls.serve_block(8888, "thumbor", "--log-level info", SSL_CERT_FILE=AUTHORITY)
        cls.save("pictures.toml", cls.block("domains ="))
        for name in "cat.jpg", "grüne Wiese.jpg", "replaced.jpg", "deleted.jpg":
            cls.save(f"originals/{name}", picture())
        cls.save("originals/phone.heic", picture("HEIF"))
        cls.shell(cls.block("site apply"))
        guide = {}
        exec(cls.block("def resized"), guide)
        cls.resized = staticmethod(guide["resized"])
        cls.s3 = boto3.client("s3", "us-east-1", endpoint_url=cls.nodes[0].url, aws_access_key_id=ROOT_KEY[0], aws_secret_access_key=ROOT_KEY[1])

    def shape_of(self, answer):
        self.assertEqual(answer.status, 200)
        image = Image.open(io.BytesIO(answer.body))
        return image.format, image.size

    def resizes_of(self, url):
        return (self.folder / "8888.log").read_text().count(f"200 GET {url.removeprefix(PICTURES)} ")

    def test_each_accept_header_gets_its_variant_which_is_made_once_for_all_nodes(self):
        url = self.resized("originals/cat.jpg", 200)
        for node in NODES:
            for accept, kind in (WEBP, "WEBP"), (ANY, "JPEG"):
                self.assertEqual(self.shape_of(ask(url, node, headers=accept)), (kind, (200, 150)))
        for node in NODES:
            for accept, kind in (WEBP, "WEBP"), (ANY, "JPEG"):
                answer = ask(url, node, headers=accept | {"Cookie": "_ga=1"})
                self.assertEqual(self.shape_of(answer), (kind, (200, 150)))
                self.assertTrue(is_hit(answer), answer.headers)
        self.assertEqual(self.resizes_of(url), 2)

    def test_chromium_shows_a_heic_photo_and_a_name_with_a_space_and_an_umlaut(self):
        page = self.new_visitor()
        page.set_content("".join(f'<img src="{self.resized(f"originals/{name}", 120)}">' for name in ("phone.heic", "grüne Wiese.jpg")))
        self.assertEqual(page.evaluate("[...document.images].map((image) => image.naturalWidth)"), [120, 120])

    def test_a_burst_of_new_sizes_is_served(self):
        widths = range(300, 330)
        with ThreadPoolExecutor(len(widths)) as pool:
            answers = pool.map(lambda width: ask(self.resized("originals/cat.jpg", width), NODES[width % 3]), widths)
        self.assertEqual([self.shape_of(answer)[1][0] for answer in answers], list(widths))

    def test_a_visitor_cannot_order_another_size(self):
        url = self.resized("originals/cat.jpg", 100)
        self.assertEqual(ask(url).status, 200)
        self.assertTrue(is_hit(ask(f"{url}?again=1")))
        self.assertEqual(ask(url.replace("/100x0/", "/101x0/")).status, 400)
        self.assertEqual(ask(f"{PICTURES}/unsafe/100x0/pictures.example.test/originals/cat.jpg").status, 400)

    def test_a_private_picture_stays_private_even_if_the_application_signs_for_it(self):
        key = "private/passport.jpg"
        self.s3.put_object(Bucket="pictures", Key=key, Body=picture())
        for path in key, f"originals/../{key}", f"originals/%2e%2e/{key}":
            self.assertIn(ask(f"{PICTURES}/{path}").status, (400, 403, 404), path)
            self.assertIn(ask(self.resized(path, 100)).status, (400, 404), path)

    def test_an_original_that_is_no_longer_public_is_not_resized_even_with_a_link(self):
        url = self.resized("originals/cat.jpg", 50)
        self.assertEqual(ask(url).status, 200)
        self.addCleanup(self.shell, self.block("site apply"))
        self.shell("gossip-cdn bucket private pictures/originals/")
        for node in NODES:
            wait_until("the original is private", lambda: ask(f"{PICTURES}/originals/cat.jpg", node).status != 200)
        self.assertEqual(ask(self.resized("originals/cat.jpg", 51)).status, 404)
        query = self.shell("gossip-cdn share pictures/originals/cat.jpg").split()[0].split("?")[1]
        self.assertEqual(ask(f"{PICTURES}/originals/cat.jpg?{query}").status, 200)
        self.assertEqual(ask(self.resized(f"originals/cat.jpg?{query}", 51)).status, 400)
        self.shell(self.block("purge"))
        self.assertEqual([ask(url, node).status for node in NODES], [404] * 3)

    def test_a_purge_removes_the_sizes_of_a_replaced_and_of_a_deleted_original(self):
        replaced, deleted = (self.resized(f"originals/{name}.jpg", 100) for name in ("replaced", "deleted"))
        for node in NODES:
            for url in replaced, deleted:
                self.assertEqual(self.shape_of(ask(url, node)), ("JPEG", (100, 75)))
        self.s3.put_object(Bucket="pictures", Key="originals/replaced.jpg", Body=picture(size=(400, 400)))
        self.s3.delete_object(Bucket="pictures", Key="originals/deleted.jpg")
        self.shell(self.block("purge"))
        for node in NODES:
            self.assertEqual(self.shape_of(ask(replaced, node)), ("JPEG", (100, 100)))
            self.assertEqual(ask(deleted, node).status, 404)
