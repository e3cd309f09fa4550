#!/usr/bin/env bash
# structured-headers 2.1.0 (npm): a decimal in a structured field is rounded to three places, and keeps at least one
# digit after the point (RFC 9651 section 4.1.5). If the rounding gives a whole number, the library writes no digit
# there, and its own parser refuses the field.
#
# Seen: 0.999 is written as 0.999 and read as 0.999
#       0.9999 is written as 1. and refused
#       0.0004 is written as 0. and refused
set -euo pipefail

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
npm install --silent --no-fund --no-audit structured-headers@2.1.0 >/dev/null
cat >write.mjs <<'JS'
import { ParseError, parseItem, serializeItem } from "structured-headers";

for (const number of [0.999, 0.9999, 0.0004]) {
  const field = serializeItem(number);
  try {
    console.log(`${number} is written as ${field} and read as ${parseItem(field)[0]}`);
  } catch (error) {
    if (!(error instanceof ParseError)) throw error;
    console.log(`${number} is written as ${field} and refused`);
  }
}
JS
node write.mjs | tee seen
[ "$(cat seen)" = "0.999 is written as 0.999 and read as 0.999
0.9999 is written as 1. and refused
0.0004 is written as 0. and refused" ]
