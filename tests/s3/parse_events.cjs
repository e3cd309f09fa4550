// Amazon's parser of S3 events for TypeScript, for test_events.py. It reads a JSON list of events, and fails if it refuses one.
const { readFileSync } = require("node:fs");
const { S3Schema } = require("@aws-lambda-powertools/parser/schemas/s3");

for (const event of JSON.parse(readFileSync(0))) {
  S3Schema.parse(event);
}
