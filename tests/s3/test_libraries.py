"""DuckDB, pyarrow and Django with their usual settings."""

from pathlib import Path

import django.conf
import duckdb
import duckdb_extension_httpfs
import pyarrow.fs
from django.core.files.base import ContentFile
from nodes import KEY, SECRET, WithBucket, send
from storages.backends.s3 import S3Storage


class Libraries(WithBucket):
    def test_duckdb_globs_a_public_bucket_without_a_key(self):
        self.a.s3.put_bucket_acl(Bucket=self.bucket, ACL="public-read")
        for number in range(3):
            self.a.s3.put_object(Bucket=self.bucket, Key=f"z/{number}.csv", Body=f"n\n{number}\n")
        database = duckdb.connect()
        database.load_extension(str(next(Path(duckdb_extension_httpfs.__path__[0]).rglob("httpfs.duckdb_extension"))))
        database.sql(f"create secret (type s3, key_id '', secret '', endpoint '{self.b.authority}', use_ssl false, url_style 'path')")
        self.assertEqual(database.sql(f"select sum(n) from 's3://{self.bucket}/z/*.csv'").fetchall(), [(3,)])

    def test_pyarrow_writes_empty_files(self):
        files = pyarrow.fs.S3FileSystem(access_key=KEY, secret_key=SECRET, endpoint_override=self.a.url, region="gossip")
        for number in range(32):
            files.open_output_stream(f"{self.bucket}/{number}/_SUCCESS").close()
        self.assertEqual(len(self.keys()), 32)

    def test_the_link_of_a_public_and_encrypted_upload_by_django_opens(self):
        django.conf.settings.configure()
        options = {"default_acl": "public-read", "querystring_auth": False, "object_parameters": {"ServerSideEncryption": "AES256"}}
        storage = S3Storage(bucket_name=self.bucket, endpoint_url=self.a.url, **options)
        self.assertEqual(send("GET", storage.url(storage.save("avatar.txt", ContentFile(b"me")))).data, b"me")
