// The AWS SDK for JavaScript, for test_clients.py. Arguments: endpoint, bucket, and write or read.
const assert = require("node:assert");
const { createReadStream, readFileSync } = require("node:fs");
const { S3 } = require("@aws-sdk/client-s3");
const { Upload } = require("@aws-sdk/lib-storage");

const [endpoint, Bucket, step] = process.argv.slice(2);
const client = new S3({ endpoint, forcePathStyle: true, maxAttempts: 1 });
const files = { buffer: "five", copy: "five", parts: "twenty", stream: "twenty" };

async function write() {
  await client.putObject({ Bucket, Key: "buffer", Body: readFileSync("five") });
  await client.putObject({ Bucket, Key: "stream", Body: createReadStream("twenty") });
  await new Upload({ client, params: { Bucket, Key: "parts", Body: createReadStream("twenty") } }).done();
  await client.copyObject({ Bucket, Key: "copy", CopySource: `${Bucket}/buffer` });
}

async function read() {
  const { Contents } = await client.listObjectsV2({ Bucket });
  assert.deepEqual(Contents.map(({ Key }) => Key), Object.keys(files));
  for (const [Key, file] of Object.entries(files)) {
    const { Body } = await client.getObject({ Bucket, Key });
    assert(readFileSync(file).equals(await Body.transformToByteArray()), Key);
  }
}

({ write, read })[step]();
