"""Decrypts files as proposal 0084 describes it, without any code of the node."""

import base64
import json
import struct

import zstandard
from blake3 import blake3
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

STORED_CHUNK = 16384
CONTINUED = 1 << 31
FOUNDER = bytes(4)


class WrongSecret(Exception):
    pass


def derive(purpose, material, length=32):
    return blake3(material, derive_key_context=f"gossip-cdn 2027 {purpose}").digest(length)


def nonce(index, is_last):
    return index.to_bytes(11) + bytes([is_last])


class DataKey:
    def __init__(self, secret):
        self.key = derive("data key of an owner", bytes.fromhex(secret.removeprefix("gcdn-secret-")[:64]))
        self.id = derive("id of a key", self.key, 16)

    def keyed(self, purpose, *inputs, length=32):
        return derive(purpose, self.key + b"".join(len(one).to_bytes(8) + one for one in inputs), length)

    def check_id(self, key_id):
        if key_id != self.id:
            raise WrongSecret(key_id.hex())

    def field(self, guid, name, text):
        """The value of an encrypted field of the record with that GUID."""
        key_id, salt, rest = struct.unpack(f"16s16s{len(base64.b64decode(text)) - 32}s", base64.b64decode(text))
        self.check_id(key_id)
        key = self.keyed("key of a value", guid.bytes, name.encode(), salt)
        return json.loads(AESGCM(key).decrypt(nonce(0, True), rest, None))

    def file(self, blocks, read_block, owner=FOUNDER):
        """The bytes of a file with that list of blocks. `read_block` gets the hash of a block in hexadecimal."""
        content = b""
        for entries in struct.iter_unpack(">32sI32sI16s16sI", base64.b64decode(blocks)):
            stored_hash, _, hidden_hash, size, key_id, salt, is_compressed = entries
            self.check_id(key_id)
            material = self.keyed("key of a block", owner, salt, length=64)
            cipher, stored = AESGCM(material[:32]), read_block(stored_hash.hex())
            chunks = [stored[start : start + STORED_CHUNK] for start in range(0, len(stored), STORED_CHUNK)]
            plain = b"".join(cipher.decrypt(nonce(n, n + 1 == len(chunks)), chunk, None) for n, chunk in enumerate(chunks))
            if is_compressed:
                plain = zstandard.ZstdDecompressor().stream_reader(plain, read_across_frames=True).read()
            assert len(plain) == size - CONTINUED
            assert blake3(plain).digest() == bytes(a ^ b for a, b in zip(hidden_hash, material[32:]))
            content += plain
        return content
