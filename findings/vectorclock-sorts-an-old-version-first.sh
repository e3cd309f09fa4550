#!/usr/bin/env bash
# vectorclock 0.0.0 (npm) offers its comparison for Array.sort, and its recipe for read repair takes the first clock
# after a descending sort for the greatest. But concurrent clocks compare as equal, which is no order that a sort can
# use. With a concurrent clock between them, an old version stays ahead of its successor, and the recipe, which keeps
# the first clock and those concurrent with it, drops the successor.
#
# Seen: a2 is newer than a1: true
#       newest first: a1 b1 a2
#       kept: a1 b1
set -euo pipefail

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
npm install --silent --no-fund --no-audit vectorclock@0.0.0 >/dev/null
cat >repair.cjs <<'JS'
const { compare, descSort, isConcurrent, GT } = require("vectorclock");

const a1 = { name: "a1", clock: { a: 1 } };
const b1 = { name: "b1", clock: { b: 1 } };
const a2 = { name: "a2", clock: { a: 2 } };
const names = (versions) => versions.map(({ name }) => name).join(" ");
const sorted = [a1, b1, a2].sort(descSort);
console.log(`a2 is newer than a1: ${compare(a2, a1) === GT}`);
console.log(`newest first: ${names(sorted)}`);
console.log(`kept: ${names(sorted.filter((version) => isConcurrent(version, sorted[0])))}`);
JS
node repair.cjs | tee seen
[ "$(cat seen)" = "a2 is newer than a1: true
newest first: a1 b1 a2
kept: a1 b1" ]
