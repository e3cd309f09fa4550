"""Debian's MediaWiki with SQLite, behind nginx and PHP as FastCGI. It purges as it does at Varnish."""

import http.client
import json
import time
import urllib.parse

from cdn import NODES, ORIGIN, PASSWORD, Application, is_hit, run
from harness import wait_until

ROOT = "/usr/share/mediawiki"
# Linux gives this source address to the connections that MediaWiki makes to the nodes.
WIKI = "127.0.0.1"
STRANGER = "127.0.0.99"


class MediaWiki(Application):
    site = "wiki"
    # The port of --redirect-from, which answers everything else with a redirect.
    purge_port = 80

    @classmethod
    def install(cls):
        settings = cls.folder / "LocalSettings.php"
        variables = {"MW_CONFIG_FILE": str(settings)}
        database = "--dbtype", "sqlite", "--dbpath", cls.folder / "database"
        address = "--server", cls.url, "--scriptpath", ""
        install = "php", f"{ROOT}/maintenance/install.php", "--confpath", cls.folder, "--pass", PASSWORD
        run(*install, *database, *address, "A wiki", "Admin")
        with settings.open("a") as file:
            file.write(
                f"$wgUseCdn = true; $wgInternalServer = 'http://{cls.host}';"
                f"$wgCdnServers = ['{NODES[1]}:{cls.purge_port}'];"
                f"$wgCacheDirectory = '{cls.folder}/cache'; $wgArticlePath = '/wiki/$1';"
            )
        cls.serve(9000, "php-cgi", "-b", f"{ORIGIN}:9000", PHP_FCGI_CHILDREN="4", **variables)
        return cls.nginx(
            f"root {ROOT}; location /wiki/ {{ rewrite ^ /index.php; }}"
            f"location ~ \\.php$ {{ include /etc/nginx/fastcgi.conf; fastcgi_param HTTP_HOST $http_host; fastcgi_pass {ORIGIN}:9000; }}"
        )

    def test_an_edit_appears_at_all_nodes(self):
        file = self.folder / "site.toml"
        file.write_text(f'purge_from = ["{WIKI}"]\n' + self.nodes[0].output("site", "show", self.site))
        self.nodes[0].output("site", "apply", self.site, file)
        for title in "Tea", "Käse_(C++)":
            path = "/wiki/" + urllib.parse.quote(title, safe="()")
            self.edit(title, "The first text.")
            self.wait_for_hits(path)
            self.check_that_a_stranger_removes_nothing(path)

            self.edit(title, "The second text.")
            saved = time.monotonic()
            wait_until("all nodes show the edit", lambda: all(b"The second text." in answer.body for answer in self.at_all_nodes(path)), pause=0.02)
            print(f"the edit of {title} was at all three nodes after {time.monotonic() - saved:.2f} s", flush=True)

    def at_all_nodes(self, path):
        return [self.get(path, node) for node in range(len(NODES))]

    def wait_for_hits(self, path):
        def is_kept(answer):
            return is_hit(answer) and b"The first text." in answer.body

        wait_until(f"{path} is a hit everywhere", lambda: all([is_kept(answer) for answer in self.at_all_nodes(path)]), seconds=60)

    def edit(self, title, text):
        """Saves a page as an anonymous user. The request has another URL than the page, so it invalidates nothing."""
        form = urllib.parse.urlencode({"action": "edit", "title": title, "text": text, "token": "+\\", "format": "json"})
        answer = self.ask("POST", "/api.php", 0, {"Content-Type": "application/x-www-form-urlencoded"}, form)
        self.assertEqual(json.loads(answer.body).get("edit", {}).get("result"), "Success", answer.body)

    def status_for_stranger(self, method, path, headers):
        connection = http.client.HTTPConnection(NODES[1], self.purge_port, source_address=(STRANGER, 0))
        connection.request(method, path, headers={"Host": self.host, **headers})
        status = connection.getresponse().status
        connection.close()
        return status

    def check_that_a_stranger_removes_nothing(self, path):
        for forged in {}, {"X-Forwarded-For": WIKI}:
            self.assertEqual(self.status_for_stranger("PURGE", path, forged), 403)
        if self.purge_port == 80:
            self.assertEqual(self.status_for_stranger("GET", path, {}), 308)
        self.assertEqual([is_hit(answer) for answer in self.at_all_nodes(path)], [True] * len(NODES))


class OnAnotherPort(MediaWiki):
    port = purge_port = 8443
