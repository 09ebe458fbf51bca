#!/usr/bin/env bash
# RocksDB 9.8.4, through rocksdict 0.3.29. It needs strace. Version 11.8.1 also repeats the sync.
# Expected: with `track_and_verify_wals_in_manifest`, a closed file of the write-ahead log is recorded in the manifest
# once. So one synced write after the switch to a new file waits for the manifest.
# Behaviour: further synced writes record the same file again, and each waits for its own sync of the manifest.
# `MarkLogsSynced` keeps the old file in its list until a background job has closed it.
set -euo pipefail

seen='tracking false: no write syncs the manifest
tracking true: several writes sync the manifest after one switch'

directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check rocksdict==0.3.29
cat >writes.py <<'END'
import os, sys
from pathlib import Path
from rocksdict import Options, Rdict, WriteOptions

path = tracking = sys.argv[1]
options = Options(raw_mode=True)
options.set_write_buffer_size(32 << 20)
Rdict(path, options).close()
# The binding has no setter for this option.
for file in Path(path).glob("OPTIONS-*"):
    file.write_text(file.read_text().replace("wals_in_manifest=false", f"wals_in_manifest={tracking}"))
db, synced = Rdict(path), WriteOptions()
synced.sync = True
db.put(b"large", os.urandom(40 << 20), synced)
os.access("BEGIN", os.F_OK)
for number in range(50):
    db.put(b"%d" % number, b"v", synced)
os._exit(0)
END
found=$(for tracking in false true; do
    # Without -f, only the writing thread is traced.
    strace -y -e trace=fsync,fdatasync,%file -o trace venv/bin/python writes.py $tracking
    case $(sed -n '/"BEGIN"/,$p' trace | grep -c 'sync(.*MANIFEST') in
    0) echo "tracking $tracking: no write syncs the manifest" ;;
    1) echo "tracking $tracking: one write syncs the manifest" ;;
    *) echo "tracking $tracking: several writes sync the manifest after one switch" ;;
    esac
done)
echo "$found"
[[ $found == "$seen" ]] || { echo "the behaviour has changed" >&2; exit 1; }
