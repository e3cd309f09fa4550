"""Real clients, unchanged. Each writes at one node, and reads the same bytes at another."""

import os
import subprocess
from pathlib import Path

import obstore
from minio import Minio
from minio.commonconfig import CopySource
from minio.deleteobjects import DeleteObject

from nodes import FOLDER, KEY, MIB, SECRET, WithBucket, client

TWENTY = os.urandom(20 * MIB)
FILES = {"empty": b"", "five": b"hello", "twenty": TWENTY}
# A walk through this folder has another order than a list of S3.
FILES |= {f"dir/{name}": name.encode() for name in ["photos/a.jpg", "photos-2025.zip", "photos.txt", "c d+e.txt"]}


class Clients(WithBucket):
    def setUp(self):
        super().setUp()
        self.folder = FOLDER / self.bucket
        (self.folder / "dir/photos").mkdir(parents=True)
        for name, content in FILES.items():
            (self.folder / name).write_bytes(content)
            os.utime(self.folder / name, (1e9, 1e9))

    def shell(self, program, script):
        """Runs a script in which `a` and `b` call the program at the two nodes. `$B` is the bucket."""
        calls = "".join(f'{name}() {{ {program.format(getattr(self, name).authority)} "$@"; }}\n' for name in "ab")
        command = ["bash", "-exo", "pipefail", "-c", f"B={self.bucket}\n{calls}{script}"]
        done = subprocess.run(command, cwd=self.folder, capture_output=True, text=True, timeout=300)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def test_boto3(self):
        self.a.s3.upload_file(self.folder / "twenty", self.bucket, "key")
        self.a.s3.copy_object(Bucket=self.bucket, Key="copy", CopySource=self.at)
        self.b.s3.download_file(self.bucket, "copy", self.folder / "back")
        self.assertTrue((self.folder / "back").read_bytes() == TWENTY)

    def aws(self, program):
        script = """
            a mb s3://$B-new
            for f in five twenty; do a cp $f s3://$B/; a cp s3://$B/$f s3://$B-new/; b cp s3://$B-new/$f back; cmp $f back; done
            a sync dir s3://$B/d; b sync --delete dir s3://$B/d >said; cmp said empty
            a rm --recursive s3://$B"""
        self.shell(program + " --endpoint-url http://{} s3", script)
        self.assertEqual(self.keys(), [])

    def test_aws_cli_1(self):
        self.aws("aws")

    def test_aws_cli_2(self):
        self.aws("aws2")

    def test_s5cmd(self):
        script = """
            for f in empty five twenty; do a cp $f s3://$B/; b cp s3://$B/$f back; cmp $f back; done
            a sync dir/ s3://$B/d/; b sync "s3://$B/d/*" again/; diff -r dir again
            test $(b ls "s3://$B/*" | wc -l) = 7
            a rm "s3://$B/*" """
        self.shell("s5cmd --endpoint-url http://{}", script)
        self.assertEqual(self.keys(), [])

    def test_rclone(self):
        script = """
            a copyto five :s3:$B/five; b cat :s3:$B/five | cmp five
            a copyto --s3-upload-cutoff 5M twenty :s3:$B/twenty; b copyto :s3:$B/twenty back; cmp twenty back
            cat twenty | a rcat :s3:$B/piped; b cat :s3:$B/piped | cmp twenty
            a sync dir :s3:$B/d; b sync -vv --dump headers --log-file said dir :s3:$B/d
            grep 'nothing to transfer' said; test $(grep -c 'PUT /' said) = 0
            b check dir :s3:$B/d
            a purge :s3:$B"""
        self.shell("rclone --retries 1 --s3-provider Other --s3-env-auth --s3-endpoint http://{}", script)
        self.refused("NoSuchBucket", self.keys)

    def test_rclone_copies_all_versions_that_were_written_in_one_second(self):
        self.a.s3.put_bucket_versioning(Bucket=self.bucket, VersioningConfiguration={"Status": "Enabled"})
        # rclone names the earlier versions by their dates. So write until two of them share a second.
        seconds = []
        while len(set(seconds[:-1])) == len(seconds[:-1]):
            self.a.s3.put_object(**self.at, Body=str(len(seconds)))
            seconds.append(self.a.s3.head_object(**self.at)["LastModified"])
        self.shell("rclone --retries 1 --s3-provider Other --s3-env-auth --s3-endpoint http://{}", "b copy --s3-versions :s3:$B back")
        self.assertEqual(sorted(int(file.read_text()) for file in (self.folder / "back").iterdir()), [*range(len(seconds))])

    def test_s3cmd(self):
        script = """
            for f in five twenty; do a put $f s3://$B/; b get --force s3://$B/$f back; cmp $f back; done
            a sync dir s3://$B/; b --signature-v2 sync dir s3://$B/ >said; cmp said empty
            a del --recursive --force s3://$B"""
        self.shell("s3cmd -c empty --no-ssl --host {0} --host-bucket {0}", script)
        self.assertEqual(self.keys(), [])

    def test_restic(self):
        script = """
            a init; a backup dir twenty; b check --read-data
            b restore latest --target back; diff -r dir back/dir; cmp twenty back/twenty
            a forget --prune latest"""
        self.shell("restic --no-cache --password-file five --repo s3:http://{}/$B", script)

    def test_restic_with_a_key_that_cannot_destroy_its_backups(self):
        key, secret = self.a.issue(f"read,create:{self.bucket}", f"delete:{self.bucket}/locks/")
        restic = f"AWS_ACCESS_KEY_ID={key} AWS_SECRET_ACCESS_KEY={secret} restic --no-cache --password-file five"
        restic += " --repo s3:http://{}/$B"
        self.shell(restic, "a init; a backup dir")
        kept, intruder = self.keys(), client(self.a.url, key, secret)
        self.assertEqual({name.split("/")[0] for name in kept}, {"config", "data", "index", "keys", "snapshots"})
        # restic retries a refused deletion for a long time. The closed pipe ends it after the first refusal.
        self.shell(restic, "(a forget latest 2>&1 || true) | grep -m 1 'delete right'; a unlock --remove-all")
        for name in kept:
            self.refused("AccessDenied", intruder.delete_object, Bucket=self.bucket, Key=name)
            self.refused("AccessDenied", intruder.put_object, Bucket=self.bucket, Key=name, Body=b"destroyed")
        intruder.delete_objects(Bucket=self.bucket, Delete={"Objects": [{"Key": name} for name in kept]})
        self.refused("AccessDenied", intruder.delete_bucket, Bucket=self.bucket)
        self.shell(restic, "b restore latest --target back; diff -r dir back/dir")
        self.assertEqual(self.keys(), kept)

    def test_minio(self):
        a, b = (Minio(node.authority, KEY, SECRET, secure=False) for node in [self.a, self.b])
        a.fput_object(self.bucket, "a b", self.folder / "twenty")
        a.copy_object(self.bucket, "c+d", CopySource(self.bucket, "a b"))
        self.assertEqual([found.object_name for found in b.list_objects(self.bucket)], ["a b", "c+d"])
        self.assertTrue(b.get_object(self.bucket, "c+d").read() == TWENTY)
        self.assertEqual(list(a.remove_objects(self.bucket, map(DeleteObject, ["a b", "c+d"]))) + self.keys(), [])

    def test_aws_sdk_for_javascript(self):
        self.shell(f"node '{Path(__file__).with_name('client.cjs')}' http://{{}} $B", "a write; b read")

    def test_obstore(self):
        options = {"allow_http": True}
        a, b = (obstore.store.S3Store(self.bucket, endpoint=node.url, client_options=options) for node in [self.a, self.b])
        a.put("twenty", TWENTY)
        first = {"e_tag": a.put("lock", b"1", mode="create")["e_tag"]}
        self.assertRaises(obstore.exceptions.AlreadyExistsError, b.put, "lock", b"2", mode="create")
        b.put("lock", b"3", mode=first)
        self.assertRaises(obstore.exceptions.PreconditionError, a.put, "lock", b"4", mode=first)
        a.rename("twenty", "renamed")
        self.assertTrue(bytes(b.get("renamed").bytes()) == TWENTY)
        self.assertEqual((self.keys(), self.read("lock")), (["lock", "renamed"], b"3"))
