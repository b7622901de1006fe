"""The vocabulary that the pgvector destination cuts texts by, which it would fetch from the network: a made-up one."""

import hashlib
import itertools
import json

PLACE = "https://openaipublic.blob.core.windows.net/gpt-2/encodings/main/"
MERGES = 50_000


def write_vocabulary(directory):
    """Fills a directory for TIKTOKEN_CACHE_DIR: each byte is a word, and so are as many pairs of bytes as GPT-2 has."""
    plain = [byte for byte in range(256) if chr(byte).isprintable() and byte != 32]
    others = [byte for byte in range(256) if byte not in plain]
    letters = [chr(byte) for byte in plain] + [chr(256 + index) for index in range(len(others))]
    pairs = list(itertools.islice(itertools.product(letters, letters), MERGES))
    words = letters + [first + second for first, second in pairs]
    files = {
        "vocab.bpe": "#version: 0.2\n" + "".join(f"{first} {second}\n" for first, second in pairs),
        "encoder.json": json.dumps({word: rank for rank, word in enumerate(words)})}
    directory.mkdir(parents=True, exist_ok=True)
    for name, text in files.items():
        (directory / hashlib.sha1((PLACE + name).encode()).hexdigest()).write_text(text, encoding="utf-8")
    return directory
