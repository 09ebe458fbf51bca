#!/usr/bin/env bash
# RocksDB 9.8.4, through rocksdict 0.3.29.
# Expected: a manual compaction of all keys merges a tombstone with the value that it deletes, whichever key that is.
# Behaviour: if the deleted key is the first key of the older file, as it is for the oldest entry of a log, both level-0 files are only
# moved to the last level. Reads find no key, but the value stays on the disk and in every checkpoint.
set -euo pipefail

seen='deleted a: 2 files, the value is on the disk
deleted b: 1 files, the value is gone
deleted c: 1 files, the value is gone'

directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check rocksdict==0.3.29
found=$(venv/bin/python - <<'END'
from pathlib import Path
from rocksdict import DBCompressionType, Options, Rdict

for deleted in "abc":
    options = Options(raw_mode=True)
    options.set_compression_type(DBCompressionType.none())
    db = Rdict(deleted, options)
    for key in "abc":
        db[key.encode()] = f"value-of-{key}".encode()
    db.flush()
    del db[deleted.encode()]
    db.flush()
    db.compact_range(None, None)
    assert db.get(deleted.encode()) is None
    db.close()
    files = [path.read_bytes() for path in Path(deleted).glob("*.sst")]
    stays = any(f"value-of-{deleted}".encode() in file for file in files)
    print(f"deleted {deleted}: {len(files)} files, the value is {'on the disk' if stays else 'gone'}")
END
)
echo "$found"
[[ $found == "$seen" ]] || { echo "the behaviour has changed" >&2; exit 1; }
