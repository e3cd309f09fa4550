// Small projects for real site generators. In each, the first page has a link "Next" to the page at `deep`, which shows
// the given text.

const prose = "Some words to make the page worth compressing. ".repeat(60);

export const projects = {
  vite: {
    build: "npx vite build",
    output: "dist",
    deep: "/users/7",
    isApplication: true,
    files: (text) => ({
      "vite.config.mjs": `import react from "@vitejs/plugin-react"; export default { plugins: [react()] };`,
      "index.html": `<!doctype html><title>Vite</title><div id="root"></div><script type="module" src="/main.jsx"></script>`,
      "public/_redirects": "/* /index.html 200",
      "User.jsx": `export default () => <h1>${text}</h1>;`,
      "main.jsx": `
        import { lazy } from "react";
        import { createRoot } from "react-dom/client";
        import { BrowserRouter, Link, Route, Routes } from "react-router-dom";
        const User = lazy(() => import("./User.jsx"));
        createRoot(document.getElementById("root")).render(
          <BrowserRouter><Routes>
            <Route path="/" element={<Link to="/users/7">Next</Link>} /><Route path="/users/:id" element={<User />} />
          </Routes></BrowserRouter>);`,
    }),
  },
  next: {
    build: "npx next build",
    output: "out",
    deep: "/blog/first",
    files: (text) => ({
      "next.config.mjs": `export default { output: "export" };`,
      "app/layout.js": `export default function Layout({ children }) { return <html><body>{children}</body></html>; }`,
      "app/page.js": `import Link from "next/link"; export default function Page() { return <Link href="/blog/first" prefetch={false}>Next</Link>; }`,
      "app/blog/page.js": `export default function Page() { return <h1>Blog</h1>; }`,
      "app/blog/first/page.js": `"use client"; export default function Page() { return <h1>${text}</h1>; }`,
    }),
    more: ["/blog"],
  },
  hugo: {
    build: "hugo --quiet",
    output: "public",
    deep: "/posts/first/",
    files: (text) => ({
      "config.toml": `baseURL = "/"\ndisableKinds = ["taxonomy", "term", "section"]`,
      "assets/assets/site.css": `h1::after { content: "${text}"; } /* ${prose} */`,
      "content/posts/first.md": `# ${text}\n${prose}`,
      "layouts/index.html": `<!doctype html>{{ partial "style" }}<a href="/posts/first/">Next</a>${prose}`,
      "layouts/_default/single.html": `<!doctype html>{{ partial "style" }}{{ .Content }}`,
      "layouts/partials/style.html": `<link rel="stylesheet" href="{{ (resources.Get "assets/site.css" | fingerprint).RelPermalink }}">`,
    }),
  },
  mkdocs: {
    build: "mkdocs build --quiet",
    output: "site",
    deep: "/guide/first/",
    files: (text) => ({
      "mkdocs.yml": "site_name: Docs\ntheme:\n  name: mkdocs\n  highlightjs: false",
      "docs/index.md": "[Next](guide/first.md)",
      "docs/guide/first.md": `# ${text}\n${prose}`,
    }),
  },
};
