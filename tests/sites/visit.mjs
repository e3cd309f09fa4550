// Publishes each project twice while a tab is open, and asks Lighthouse about the result.
// Its arguments are the binary, the URL of a running node, and that node's root key.

import assert from "node:assert/strict";
import { execFileSync, execSync } from "node:child_process";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { dirname } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

import lighthouse from "lighthouse";
import puppeteer from "puppeteer-core";

import { projects } from "./projects.mjs";

const AUDITS = ["network-requests", "cache-insight"];
const TEXT_TYPES = ["Document", "Script", "Stylesheet", "Fetch", "XHR"];
// Bytes from which a text must arrive compressed.
const WORTH_COMPRESSING = 1400;
// Milliseconds within which a visited site must be compressed.
const COMPRESSION_DEADLINE = 180_000;
const [binary, node, key] = process.argv.slice(2);
const env = { ...process.env, NEXT_TELEMETRY_DISABLED: "1" };
// The guide's own example.
const headers = readFileSync("sites.md", "utf8").match(/^# _headers\n[^`]+/m)[0];

function publish(name, text) {
  const { files, build, output } = projects[name];
  for (const [path, content] of Object.entries(files(text))) {
    mkdirSync(dirname(`${name}/${path}`), { recursive: true });
    writeFileSync(`${name}/${path}`, content);
  }
  execSync(build, { cwd: name, env });
  writeFileSync(`${name}/${output}/_headers`, headers);
  const flags = ["--domain", `${name}.localhost`, "--node", node];
  execFileSync(binary, ["publish", `${name}/${output}`, name, ...flags], { env: { ...env, GOSSIP_CDN_KEY: key } });
}

function isUncompressedText({ resourceType, resourceSize, transferSize }) {
  return TEXT_TYPES.includes(resourceType) && resourceSize >= WORTH_COMPRESSING && transferSize >= resourceSize;
}

async function check(browser, name) {
  const { deep, isApplication, more = [] } = projects[name];
  const [site, tab, faults] = [`https://${name}.localhost:${new URL(node).port}`, await browser.newPage(), []];
  const shows = (text) => tab.waitForSelector(`h1::-p-text(${text})`);
  tab.on("pageerror", (error) => faults.push(error.message));
  tab.on("response", (answer) => answer.status() >= 400 && !answer.url().endsWith("/favicon.ico") && faults.push(answer.url()));
  publish(name, "Old text");
  await tab.goto(site, { waitUntil: "networkidle0" });
  publish(name, "New text");
  await tab.locator(`a[href$="${deep.slice(1)}"]:not(nav a, .navbar a)`).click();
  // An application stays on its release, and loads a file that only that one has.
  await shows(isApplication ? "Old text" : "New text");
  await tab.goto(`${site}${deep}?version=1`);
  await shows("New text");
  for (const path of [...more, "/"]) assert.equal((await tab.goto(site + path, { waitUntil: "networkidle0" })).ok(), true);
  assert.deepEqual(faults, []);
  // The node compresses in the background, one file after the other.
  const deadline = Date.now() + COMPRESSION_DEADLINE;
  let audits, requests;
  do {
    await sleep(5_000);
    audits = (await lighthouse(site, { onlyAudits: AUDITS }, undefined, tab)).lhr.audits;
    requests = audits["network-requests"].details.items.filter(({ url }) => url.startsWith(site));
  } while (requests.some(isUncompressedText) && Date.now() < deadline);
  assert.deepEqual(requests.filter(isUncompressedText), [], `${name}: compression`);
  assert.deepEqual(new Set(requests.map(({ protocol }) => protocol)), new Set(["h2"]), `${name}: protocol`);
  const { errorMessage, details } = audits["cache-insight"];
  assert.deepEqual([errorMessage, details?.items ?? []], [undefined, []], `${name}: caching`);
  console.log(`${name}: ok`);
}

const browser = await puppeteer.launch({ executablePath: "/usr/bin/chromium", args: ["--no-sandbox", "--ignore-certificate-errors"] });
for (const name of Object.keys(projects)) await check(browser, name);
await browser.close();
process.exit();
