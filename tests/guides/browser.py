"""The steps of the guide about photos that happen in a browser: the owner on a computer, the family on a phone."""

import shutil
import zipfile

from playwright.sync_api import expect, sync_playwright

SWIPE = """stage => {
    const at = clientX => [new Touch({identifier: 0, target: stage, clientX, clientY: 300})];
    stage.dispatchEvent(new TouchEvent('touchstart', {touches: at(300)}));
    stage.dispatchEvent(new TouchEvent('touchend', {changedTouches: at(50)}));
}"""


def share_album(host, address, key, photos):
    """`photos` are the files of one folder, in the order in which they were taken."""
    album = photos[0].parent
    expect.set_options(timeout=120_000)
    with sync_playwright() as playwright:
        flags = [f"--host-resolver-rules=MAP {host} {address}", "--no-proxy-server", "--ignore-certificate-errors"]
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=flags)
        owner = browser.new_page()

        def press(name):
            owner.get_by_role("button", name=name, exact=True).first.click()

        owner.goto(f"https://{host}/#/files")
        for label, value in zip(["Key id", "Secret"], key.split(":")):
            owner.get_by_label(label, exact=True).fill(value)
        press("Sign in")
        press("New bucket")
        owner.get_by_role("dialog").get_by_role("textbox").fill("photos")
        press("Create")
        owner.get_by_label("Upload folder").set_input_files(album)
        expect(owner.get_by_text(f"{len(photos)} uploaded").first).to_be_visible()
        owner.locator(f"a[href$='/photos/{album.name}/']").first.click()
        expect(owner.get_by_text(min(photos).name).first).to_be_visible()
        press("Share")
        owner.get_by_label("They can").first.select_option(label="View, download and add files")
        press("Create link")
        link = owner.get_by_role("dialog").locator("code").inner_text()

        phone = browser.new_page(viewport={"width": 390, "height": 844}, is_mobile=True, has_touch=True)
        phone.goto(link)
        expect(phone.locator(".gallery a:not(.save)")).to_have_text([photo.name for photo in photos])
        expect(phone.locator(".gallery img").first).not_to_have_js_property("naturalWidth", 0)
        phone.locator(".gallery a:not(.save)").first.tap()
        phone.locator(".stage").evaluate(SWIPE)
        expect(phone.get_by_role("dialog").get_by_alt_text(photos[1].name)).to_be_visible()
        phone.get_by_role("button", name="Close").tap()
        with phone.expect_download() as download:
            phone.get_by_role("link", name="Download all").tap()
        with zipfile.ZipFile(download.value.path()) as archive:
            assert sorted(map(archive.read, archive.namelist())) == sorted(photo.read_bytes() for photo in photos)

        # Two cameras give their photos the same names.
        theirs = {"name": photos[0].name, "mimeType": "image/jpeg", "buffer": photos[1].read_bytes()}
        phone.get_by_label("Add files").set_input_files(theirs)
        expect(phone.locator(".gallery a:not(.save)")).to_have_count(len(photos) + 1)
        phone.locator(".gallery .video").first.scroll_into_view_if_needed()
        expect(phone.locator(".gallery video").first).not_to_have_js_property("videoWidth", 0)
        phone.locator(".gallery a:not(.save)", has_text=".HEIC").first.tap()
        expect(phone.get_by_role("link", name="Download it")).to_be_visible()

        owner.keyboard.press("Escape")
        owner.get_by_role("link", name="Links").click()
        press(f"Revoke photos/{album.name}/")
        press("Revoke")
        expect(owner.get_by_text("No links.")).to_be_visible()
        assert phone.goto(link).status >= 400
