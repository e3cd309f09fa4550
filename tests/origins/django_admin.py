"""A new Django project with its admin site, behind nginx."""

from cdn import ORIGIN, PASSWORD, Application, run
from playwright.sync_api import expect


class Django(Application):
    site = "django"

    @classmethod
    def install(cls):
        run("django-admin", "startproject", "shop", cls.folder)
        with (cls.folder / "shop/settings.py").open("a") as settings:
            settings.write(f"ALLOWED_HOSTS = ['{cls.name}']\nSECURE_PROXY_SSL_HEADER = ('HTTP_X_FORWARDED_PROTO', 'https')\n")
        manage = "python3", cls.folder / "manage.py"
        run(*manage, "migrate")
        run("env", f"DJANGO_SUPERUSER_PASSWORD={PASSWORD}", *manage, "createsuperuser", "--noinput", "--username=ann", "--email=")
        cls.serve(8000, *manage, "runserver", "--noreload", f"{ORIGIN}:8000")
        return cls.nginx(
            f"location / {{ proxy_pass http://{ORIGIN}:8000; proxy_set_header Host $http_host; proxy_set_header X-Forwarded-Proto $scheme; }}"
        )

    def test_forms_pass_the_check_of_their_origin_and_pages_stay_private(self):
        page = self.new_visitor()
        page.goto(f"{self.url}/admin/auth/group/add/")
        page.get_by_label("Username").fill("ann")
        page.get_by_label("Password").fill(PASSWORD)
        page.get_by_role("button", name="Log in").click()
        page.get_by_label("Name:").fill("editors")
        page.get_by_role("button", name="Save", exact=True).click()
        expect(page.get_by_text("was added successfully")).to_be_visible()
        for node in range(3):
            self.assertIn(b"editors", self.get("/admin/auth/group/", node, Cookie=self.cookies_of(page)).body)
            self.assertEqual(self.get("/admin/auth/group/", node).status, 302)


class OnAnotherPort(Django):
    port = 8443
