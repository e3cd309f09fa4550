#!/usr/bin/env bash
# skeleton-rendezvous 1.1.3 (npm): when a site leaves, rendezvous hashing moves the keys of that site and no others.
# That holds here for 31 sites. When one of 32 leaves, two clusters become one, and the name of the cluster is part of
# every score. So nearly all of 10000 keys move, as with a hash modulo the number of sites.
#
# Seen: one of 31 leaves: it had 280 keys, 280 move
#       one of 32 leaves: it had 318 keys, 9669 move
set -euo pipefail

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
npm install --silent --no-fund --no-audit skeleton-rendezvous@1.1.3 >/dev/null
cat >leave.cjs <<'JS'
const Hasher = require("skeleton-rendezvous");

const keys = Array.from({ length: 10000 }, (_, n) => `key${n}`);
for (const count of [31, 32]) {
  const sites = Array.from({ length: count }, (_, n) => `site${String(n).padStart(3, "0")}`);
  const hasher = new Hasher({ sites });
  const before = keys.map((key) => hasher.findSite(key));
  hasher.removeSites(sites[0]);
  const had = before.filter((site) => site === sites[0]).length;
  const moved = keys.filter((key, n) => hasher.findSite(key) !== before[n]).length;
  console.log(`one of ${count} leaves: it had ${had} keys, ${moved} move`);
}
JS
node leave.cjs | tee seen
[ "$(cat seen)" = "one of 31 leaves: it had 280 keys, 280 move
one of 32 leaves: it had 318 keys, 9669 move" ]
