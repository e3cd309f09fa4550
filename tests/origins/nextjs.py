"""A Next.js server with a server action, a regenerated page, and a prerendered page and a picture behind a login."""

import os
import shutil

from cdn import ORIGIN, Application, is_hit, run
from harness import wait_until
from playwright.sync_api import expect

PROJECT = {
    "next.config.mjs": """export default { headers: async () => [
        { source: "/members/photo.png", headers: [{ key: "Cache-Control", value: "public, max-age=3600" }] }] };""",
    "proxy.js": """import { NextResponse } from "next/server";
        export const config = { matcher: "/members/:path*" };
        export function proxy(request) {
          return request.cookies.has("user") ? NextResponse.next() : new NextResponse("Log in", { status: 401 });
        }""",
    "app/layout.js": "export default function Layout({ children }) { return <html><body>{children}</body></html>; }",
    "app/page.js": """import Link from "next/link"; import { cookies } from "next/headers"; import { redirect } from "next/navigation";
        async function logIn() { "use server"; (await cookies()).set("user", "ann"); redirect("/members"); }
        export default function Page() { return <form action={logIn}><Link href="/news">News</Link><button>Log in</button></form>; }""",
    "app/news/page.js": "export const revalidate = 1; export default function Page() { return <h1>The news</h1>; }",
    "app/members/page.js": "export default function Page() { return <h1>For members</h1>; }",
    "public/members/photo.png": "a private picture",
}


class NextJs(Application):
    site = "nextjs"

    @classmethod
    def install(cls):
        for path, text in PROJECT.items():
            (cls.folder / path).parent.mkdir(parents=True, exist_ok=True)
            (cls.folder / path).write_text(text)
        # The bundler refuses a link to packages outside the project.
        shutil.copytree(f"{os.environ['TARGET']}/origins/node_modules", cls.folder / "node_modules", symlinks=True)
        run("node_modules/.bin/next", "build", cwd=cls.folder)
        cls.server = cls.serve(3000, "node_modules/.bin/next", "start", "--hostname", ORIGIN)
        return f"http://{ORIGIN}:3000"

    def test_a_login_and_an_outage(self):
        page = self.new_visitor()
        page.goto(self.url)
        page.get_by_role("link", name="News").click()
        expect(page.get_by_role("heading")).to_have_text("The news")
        page.goto(self.url)
        page.get_by_role("button", name="Log in").click()
        expect(page.get_by_role("heading")).to_have_text("For members")

        private = [(path, node) for path in ("/members", "/members/photo.png") for node in range(3)]
        for path, node in private * 2:
            self.assertEqual(self.get(path, node, Cookie=self.cookies_of(page)).status, 200)
            self.assertEqual(self.get(path, node).status, 401)
        wait_until("the news are a hit", lambda: is_hit(self.get("/news")), pause=0.1)

        self.server.kill()
        self.server.wait()
        self.assertLessEqual({self.get(path, node).status for path, node in private}, {401, 502})
        wait_until("the news are stale", lambda: "stale" in self.get("/news").headers["cache-status"], pause=0.1)
        self.assertIn(b"The news", self.get("/news").body)


class OnAnotherPort(NextJs):
    port = 8443
