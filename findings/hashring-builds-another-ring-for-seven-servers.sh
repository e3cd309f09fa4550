#!/usr/bin/env bash
# hashring 3.2.0 (npm) promises the ring of ketama, with 160 points for each server. Seven equal servers get 156 each,
# because 1 / 7 * 40 * 7 is just below 40 in floating point and is rounded down. So it sends some keys to other servers
# than uhashring 2.5 (Python) does as ketama. With six or eight servers the two agree on all 10000 keys.
#
# Seen: 6 servers: 160 points each, 0 keys elsewhere
#       7 servers: 156 points each, 182 keys elsewhere
#       8 servers: 160 points each, 0 keys elsewhere
set -euo pipefail

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv env
env/bin/pip install -q --no-compile uhashring==2.5
npm install --silent --no-fund --no-audit hashring@3.2.0 >/dev/null
env/bin/python - >rings.json <<'PY'
import json
from uhashring import HashRing

rings = []
for count in [6, 7, 8]:
    servers = [f"cache{n}:11211" for n in range(count)]
    ring = HashRing(servers, hash_fn="ketama")
    rings.append({"servers": servers, "owners": [ring.get_node(f"key{n}") for n in range(10000)]})
print(json.dumps(rings))
PY
cat >compare.cjs <<'JS'
const HashRing = require("hashring");

for (const { servers, owners } of require("./rings.json")) {
  const ring = new HashRing(servers);
  const elsewhere = owners.filter((owner, n) => ring.get(`key${n}`) !== owner).length;
  console.log(`${servers.length} servers: ${ring.size / servers.length} points each, ${elsewhere} keys elsewhere`);
}
JS
node compare.cjs | tee seen
[ "$(cat seen)" = "6 servers: 160 points each, 0 keys elsewhere
7 servers: 156 points each, 182 keys elsewhere
8 servers: 160 points each, 0 keys elsewhere" ]
