"""A disk with a volatile write cache, under a real ext4. It needs root, FUSE and loop devices.

A thread serves one file by the FUSE protocol (`linux/fuse.h`), and a loop device makes a disk of that file. A flush of
the disk arrives here as an `fsync`. When the power is cut, each sector that was written since then keeps its new content
or loses it at random.
"""

import contextlib
import errno
import mmap
import os
import random
import stat
import struct
import subprocess
import threading
import time

SECTOR, MAX_WRITE = 512, 128 << 10
FORGET, GETATTR, SETATTR, OPEN, READ, WRITE, RELEASE, FSYNC, FLUSH, INIT, INTERRUPT, DESTROY, BATCH_FORGET = (
    2, 3, 4, 14, 15, 16, 18, 20, 25, 26, 36, 38, 42,
)
HEADER, TRANSFER = struct.Struct("IIQ24x"), struct.Struct("8xQI20x")
BIG_WRITES, DIRECT_IO = 1 << 5, 1
# Seconds that a flush takes. The power can fail meanwhile.
FLUSH_TIME = 0.002


class VolatileDisk:
    """A disk of so many MiB that is mounted at `folder`.

    While `ignores_flushes` is set, it only pretends to flush. While `fails_reads` is set, it answers every read with EIO.
    """

    def __init__(self, folder, mib):
        self.folder, self.ignores_flushes = folder, False
        self.fails_reads = False
        self.failed_reads = 0
        self._file, self._bytes = folder.with_suffix(".disk"), mmap.mmap(-1, mib << 20)
        # The offset and the earlier content of each write since the last flush.
        self._unflushed, self._has_power, self._lock = [], True, threading.Lock()
        folder.mkdir()
        self._file.touch()
        self._device = os.open("/dev/fuse", os.O_RDWR)
        options = f"fd={self._device},rootmode=100600,user_id=0,group_id=0"
        subprocess.run(["mount", "-i", "-t", "fuse", "-o", options, "disk", self._file], pass_fds=[self._device], check=True)
        threading.Thread(target=self._serve, daemon=True).start()
        subprocess.run(["mkfs.ext4", "-q", "-b", "4096", "-E", "nodiscard", self._file], check=True)
        self._mount()

    def cut_power(self):
        """All requests fail from now on. Returns how many bytes of the cache were lost."""
        with self._lock:
            self._has_power, lost = False, 0
            share, unit = 1 if self.ignores_flushes else random.choice([1, 0.5, 0.5, 0.1]), random.choice([SECTOR, 8 * SECTOR])
            for offset, earlier in reversed(self._unflushed):
                for start in (start for start in range(0, len(earlier), unit) if random.random() < share):
                    piece = earlier[start : start + unit]
                    self._bytes[offset + start : offset + start + len(piece)] = piece
                    lost += len(piece)
            self._unflushed.clear()
            return lost

    def restore_power(self):
        """Mounts the file system again, as a boot does. No process may be using it."""
        subprocess.run(["umount", self.folder], check=True)
        self._has_power = True
        self._mount()

    def drop_page_cache(self):
        """Makes the next reads of all files reach the disk, and brings the inodes of the folders into memory.

        If ext4 cannot read the inode of a folder during a rename, it leaves an entry there that can be neither opened
        nor replaced. No program can repair that.
        """
        for folder in filter(os.path.isdir, self.folder.rglob("*")):
            os.utime(folder)
        subprocess.run(["sync", "--file-system", self.folder], check=True)
        for path in filter(os.path.isfile, self.folder.rglob("*")):
            with contextlib.suppress(FileNotFoundError), open(path, "rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def remount(self, options):
        subprocess.run(["mount", "-o", f"remount,{options}", self.folder], check=True)

    def remove(self):
        subprocess.run(["umount", self.folder], check=True)
        subprocess.run(["umount", "--lazy", self._file], check=True)

    def _mount(self):
        subprocess.run(["mount", "-t", "ext4", "-o", "loop", self._file, self.folder], check=True)

    def _serve(self):
        while True:
            try:
                request = os.read(self._device, MAX_WRITE + 4096)
            except OSError:
                return
            _, operation, unique = HEADER.unpack_from(request)
            if operation in (FORGET, BATCH_FORGET, INTERRUPT):
                continue
            if operation == FSYNC:
                time.sleep(FLUSH_TIME)
            with self._lock:
                answer = self._answer(operation, request[HEADER.size :])
            error, body = (answer, b"") if isinstance(answer, int) else (0, answer)
            os.write(self._device, struct.pack("IiQ", 16 + len(body), -error, unique) + body)

    def _answer(self, operation, body):
        """The body of the answer, or the number of an error."""
        if operation in (READ, WRITE, FSYNC):
            return self._access(operation, body) if self._has_power else errno.EIO
        if operation == INIT:
            return struct.pack("4I2HI40x", 7, 31, 0, BIG_WRITES, 0, 0, MAX_WRITE)
        if operation in (GETATTR, SETATTR):
            return struct.pack("Q8x2Q44x2I20x", 3600, 1, len(self._bytes), stat.S_IFREG | 0o600, 1)
        if operation == OPEN:
            return struct.pack("8xI4x", DIRECT_IO)
        return b"" if operation in (FLUSH, RELEASE, DESTROY) else errno.ENOSYS

    def _access(self, operation, body):
        if operation == FSYNC:
            if not self.ignores_flushes:
                self._unflushed.clear()
            return b""
        offset, size = TRANSFER.unpack_from(body)
        earlier = self._bytes[offset : offset + size]
        if operation == READ and self.fails_reads:
            self.failed_reads += 1
            return errno.EIO
        if operation == READ:
            return earlier
        self._unflushed.append((offset, earlier))
        self._bytes[offset : offset + size] = body[TRANSFER.size :]
        return struct.pack("I4x", size)
