"""Debian's WordPress with MariaDB, behind nginx and PHP as FastCGI."""

import re
import shutil

from cdn import NODES, ORIGIN, PASSWORD, Application, is_hit, run
from harness import wait_until
from playwright.sync_api import expect

ADMIN_BAR = b'id="wpadminbar"'


class WordPress(Application):
    site = "wordpress"

    @classmethod
    def install(cls):
        database = "--no-defaults", f"--datadir={cls.folder}/database", "--innodb-log-file-size=8M", "--innodb-flush-method=nosync"
        run("mariadb-install-db", *database, "--skip-test-db")
        socket = f"--socket={cls.folder}/socket"
        cls.serve(3306, "mariadbd", *database, socket, "--user=root", f"--bind-address={ORIGIN}")
        run("mariadb", socket, "-e", f"CREATE DATABASE blog; GRANT ALL ON blog.* TO blog IDENTIFIED BY '{PASSWORD}'")
        root = shutil.copytree("/usr/share/wordpress", cls.folder / "www", ignore=shutil.ignore_patterns("wp-config.php", ".htaccess"))
        settings = (root / "wp-config-sample.php").read_text()
        for sample, value in {"database_name_here": "blog", "username_here": "blog", "password_here": PASSWORD, "localhost": ORIGIN}.items():
            settings = settings.replace(sample, value)
        (root / "wp-config.php").write_text(settings)
        cls.serve(9000, "php-cgi", "-b", f"{ORIGIN}:9000", PHP_FCGI_CHILDREN="6")
        return cls.nginx(
            f"root {root}; index index.php; location / {{ try_files $uri $uri/ /index.php?$args; }}"
            f"location ~ \\.php$ {{ include /etc/nginx/fastcgi.conf; fastcgi_param HTTP_HOST $http_host; fastcgi_pass {ORIGIN}:9000; }}"
        )

    def test_a_blog(self):
        editor = self.new_visitor()
        self.set_up_blog(editor)
        self.log_in(editor)
        self.check_that_only_files_are_shared(editor)
        self.nodes[0].output("site", "rm", self.site)
        self.nodes[0].output("site", "create", self.site, "--domain", self.name, "--origin", self.origin, "--preset", "wordpress")
        post = self.write_post(editor)
        picture = self.upload(editor)
        self.check_that_tracked_visitors_get_hits(["/", post, "/?page_id=2", picture])
        self.check_that_the_editor_gets_personal_pages(editor, ["/", post])
        self.delete(editor, post, picture)

    def set_up_blog(self, page):
        page.goto(self.url)
        if page.locator("#language-continue").count():
            page.click("#language-continue")
        expect(page.locator("#pass1")).not_to_have_value("")
        for field, value in {"weblog_title": "A blog", "user_login": "editor", "pass1": PASSWORD, "admin_email": "editor@example.org"}.items():
            page.fill(f"#{field}", value)
        page.click("#submit")
        expect(page.get_by_text("Success!")).to_be_visible()

    def log_in(self, page):
        page.goto(f"{self.url}/wp-admin/")
        # The page moves the focus after it has loaded.
        expect(page.locator("#user_login")).to_be_focused()
        page.fill("#user_login", "editor")
        page.fill("#user_pass", PASSWORD)
        page.click("#wp-submit")
        expect(page).to_have_url(f"{self.url}/wp-admin/")

    def write_post(self, page):
        page.goto(f"{self.url}/wp-admin/post-new.php")
        page.get_by_role("button", name="Close dialog").click()
        page.get_by_role("textbox", name="Add title").fill("Through the nodes")
        page.get_by_role("button", name="Publish", exact=True).click()
        panel = page.get_by_role("region", name="Editor publish")
        panel.get_by_role("button", name="Publish", exact=True).click()
        link = panel.get_by_role("link", name="View Post").get_attribute("href")
        self.assertTrue(link.startswith(f"{self.url}/"), link)
        self.assertIn(b"Through the nodes", self.get(link.removeprefix(self.url)).body)
        return link.removeprefix(self.url)

    def upload(self, page):
        page.goto(f"{self.url}/wp-admin/media-new.php?browser-uploader")
        picture = page.screenshot(path=self.folder / "picture.png")
        page.set_input_files("#async-upload", self.folder / "picture.png")
        page.click("#html-upload")
        page.wait_for_url("**/upload.php*")
        [path] = (f"/{file.relative_to(self.folder / 'www')}" for file in self.folder.glob("www/wp-content/uploads/*/*/picture.png"))
        self.assertEqual(self.get(path).body, picture)
        return path

    def delete(self, page, post, picture):
        page.goto(f"{self.url}/wp-admin/upload.php?mode=list")
        page.on("dialog", lambda dialog: dialog.accept())
        page.locator("#the-list tr").first.hover()
        page.locator("#the-list .submitdelete").first.click()
        expect(page.get_by_text("permanently deleted")).to_be_visible()
        page.goto(f"{self.url}/wp-admin/edit.php")
        page.locator("#the-list tr", has_text="Through the nodes").hover()
        page.get_by_label("Move “Through the nodes” to the Trash").click()
        expect(page.get_by_text("1 post moved to the Trash")).to_be_visible()
        self.nodes[1].output("purge", f"{self.url}/", "--prefix")
        self.assertEqual([self.get(post, node).status for node in range(3)], [404] * 3)
        self.assertNotIn(200, [self.get(picture, node).status for node in range(3)])

    def files_of(self, path):
        return [found.decode() for found in re.findall(f"src=['\"]{self.url}(/[^'\"]*)".encode(), self.get(path).body)]

    def check_that_only_files_are_shared(self, editor):
        files = self.files_of("/") + self.files_of("/wp-login.php")
        self.assertGreater(len(files), 2)
        for path in files:
            self.get(path, Cookie="_ga=1")
            wait_until(f"{path} is a hit", lambda: is_hit(self.get(path, Cookie=self.cookies_of(editor))), seconds=10)
        for path in ["/", "/?p=1", "/?feed=rss2"] * 2:
            self.assertFalse(is_hit(self.get(path)), path)

    def check_that_tracked_visitors_get_hits(self, pages):
        paths = pages + self.files_of("/") + self.files_of("/wp-login.php")

        def visit(path, node, visitor):
            tracked = f"{path}{'&' if '?' in path else '?'}utm_source=letter-{visitor}&fbclid={visitor}"
            answer = self.get(tracked, node, Cookie=f"_ga=GA1.1.{visitor}; _fbp=fb.1.{visitor}")
            self.assertEqual(answer.status, 200, tracked)
            self.assertNotIn(ADMIN_BAR, answer.body)
            return is_hit(answer)

        for visitor in 1, 2:
            hits = [visit(path, node, visitor) for path in paths for node in range(len(NODES))]
        print(f"{sum(hits)} of {len(hits)} hits in the second pass", flush=True)
        self.assertGreaterEqual(sum(hits), 0.95 * len(hits))

    def check_that_the_editor_gets_personal_pages(self, editor, pages):
        for path in pages:
            editor.goto(self.url + path)
            expect(editor.locator("#wpadminbar")).to_be_visible()
            for node in range(len(NODES)):
                self.assertIn(ADMIN_BAR, self.get(path, node, Cookie=self.cookies_of(editor)).body)
                self.assertNotIn(ADMIN_BAR, self.get(path, node).body)


class OnAnotherPort(WordPress):
    port = 8443
