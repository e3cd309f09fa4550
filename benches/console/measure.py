"""Measures the console of one locked node. A missed goal is only a figure; a wrong result is an
error.
"""

import contextlib
import hashlib
import os
import shutil
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from statistics import median

from harness import wait_until
from PIL import Image
from playwright.sync_api import sync_playwright
from proxy import Proxy
from rows import run
from servers import ADMIN, KEY, Connection, OneNode

# Resolves to the milliseconds from the start of the navigation until the frame with the first file
# has been drawn.
FIRST_SCREEN = """window.firstScreen ??= new Promise((resolve, reject) => {
    setTimeout(reject, 60000, 'the first file was not shown');
    const look = () => document.querySelector('tbody')?.textContent.includes('000000.txt')
        ? setTimeout(() => resolve(performance.now())) : requestAnimationFrame(look);
    look();
})"""
VISIBLE_PHOTOS_ARE_LOADED = """all => all.length > 0
    && all.every(photo => photo.naturalWidth > 0
        || photo.getBoundingClientRect().top > innerHeight)"""


class Console(OneNode):
    """A node with the empty bucket `files`."""

    def __init__(self):
        self.options = ()

    def create_site(self):
        """It needs none."""

    def start(self):
        super().start()
        self.url = self.members[0].url
        wait_until(
            "the bucket is created",
            lambda: Connection(self.ports[0]).ask("PUT", "/-/buckets/files", ADMIN).status < 300,
        )


@contextlib.contextmanager
def chromium():
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(
            executable_path=shutil.which("chromium"), args=["--no-proxy-server"]
        )


def press(page, name):
    page.get_by_role("button", name=name, exact=True).first.click()


def open_bucket(browser, url):
    page = browser.new_page()
    page.set_default_timeout(300_000)
    page.goto(f"{url}/#/buckets/files/")
    for label, value in zip(["Key id", "Secret"], KEY.split(":")):
        page.get_by_label(label, exact=True).fill(value)
    page.get_by_label("Stay signed in").check()
    press(page, "Sign in")
    page.get_by_role("button", name="New folder").wait_for()
    return page


def write_photos(folder):
    """Writes 200 JPEGs of 12 megapixels. They have detail at several scales, so their thumbnails
    have some too.
    """

    def noise(width):
        size = width, width * 3 // 4
        return Image.frombytes("RGB", size, os.urandom(3 * size[0] * size[1])).resize((4000, 3000))

    folder.mkdir()
    detail = Image.blend(noise(100), noise(3000), 0.5)
    for number in range(200):
        Image.blend(noise(12), detail, 0.5).save(folder / f"{number:03}.jpg", quality=87)


def album():
    """A shared album of 200 photos of 4 MB: downloads for its first screen (goal: 1 MB)"""
    with Console() as node, chromium() as browser:
        write_photos(photos := node.folder / "album")
        print(
            "  the smallest photo has "
            f"{min(photo.stat().st_size for photo in photos.iterdir()) / 1e6:.1f} MB"
        )
        owner = open_bucket(browser, node.url)
        owner.get_by_label("Upload folder").set_input_files(photos)
        owner.get_by_text("200 uploaded").first.wait_for()
        owner.locator("a[href$='/files/album/']").first.click()
        owner.get_by_text("000.jpg").first.wait_for()
        press(owner, "Share")
        press(owner, "Create link")
        link = owner.get_by_role("dialog").locator("code").inner_text()
        for width in 1200, 390:
            proxy, visitor = (
                Proxy(node.ports[0]),
                browser.new_page(viewport={"width": width, "height": 800}),
            )
            visitor.goto(link.replace(node.url, proxy.url), wait_until="networkidle")
            assert visitor.locator(".gallery img").evaluate_all(VISIBLE_PHOTOS_ARE_LOADED)
            print(f"  {width} x 800: {proxy.bytes['down'] / 1000:.0f} KB")


def folder():
    """A folder of 100,000 keys: seconds until its first screen, in 15 loads of each kind
    (goal: 0.5)
    """

    def write(first):
        connection = Connection(node.ports[0])
        for number in range(first, 100_000, 32):
            assert connection.ask("PUT", f"/files/{number:06}.txt", ADMIN, b"x").status < 300

    def first_screen(page):
        page.goto("about:blank")
        page.add_init_script(FIRST_SCREEN)
        page.goto(f"{node.url}/#/buckets/files/")
        return page.evaluate("firstScreen") / 1000

    with Console() as node:
        with ThreadPoolExecutor(32) as pool:
            list(pool.map(write, range(32)))
        with chromium() as browser:
            signed_in = open_bucket(browser, node.url).context.storage_state()
        times = {"while the browser starts": [], "empty cache": [], "warm cache": []}
        for _ in range(15):
            with chromium() as browser:
                times["while the browser starts"].append(
                    first_screen(browser.new_page(storage_state=signed_in))
                )
            with chromium() as browser:
                page = browser.new_page(storage_state=signed_in)
                # Chromium's own start keeps two cores busy for about a second, even with a blank
                # page.
                time.sleep(2)
                times["empty cache"].append(first_screen(page))
                times["warm cache"].append(first_screen(page))
        for name, seconds in times.items():
            print(
                f"  {name}: median {median(seconds):.2f}, from {min(seconds):.2f} "
                f"to {max(seconds):.2f}"
            )


def upload():
    """An upload of 2 GiB: its connections are cut after a third, and its node is killed after two
    thirds
    """
    size = 2 << 30
    with Console() as node, chromium() as browser:
        with open(video := node.folder / "video.mp4", "wb") as file:
            file.writelines(os.urandom(1 << 20) for _ in range(size >> 20))
        proxy = Proxy(node.ports[0])
        page, start = open_bucket(browser, proxy.url), time.monotonic()
        page.locator("#files").set_input_files(video)
        wait_until("a third is sent", lambda: proxy.bytes["up"] > size / 3)
        proxy.cut()
        wait_until("two thirds are sent", lambda: proxy.bytes["up"] > size * 2 / 3)
        node.members[0].kill()
        node.members[0].start()
        page.get_by_text("1 uploaded").first.wait_for()
        seconds = time.monotonic() - start
        stored = urllib.request.urlopen(
            urllib.request.Request(f"{node.url}/files/video.mp4", headers=ADMIN)
        )
        with open(video, "rb") as file:
            assert (
                hashlib.file_digest(stored, "sha256").digest()
                == hashlib.file_digest(file, "sha256").digest()
            )
        print(
            f"  identical after {seconds:.0f} s; {proxy.bytes['up'] / size:.3f} "
            "bytes were sent for each byte"
        )


run(__doc__, album, folder, upload)
