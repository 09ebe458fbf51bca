#!/usr/bin/env bash
# RocksDB 9.8.4, through rocksdict 0.3.29. Version 11.8.1 behaves the same.
# Expected: a checkpoint contains every write that returned before it began. It flushes the memtables first, so that
# includes writes without a write-ahead log.
# Behaviour: with `atomic_flush`, and while an automatic flush is running, the checkpoint can lack the last writes. It
# does if a column family has been written only before that flush. `AtomicFlushMemTables` takes the memtable ids to wait
# for from an unordered map, but the column families from a vector, so a family can wait for another family's id.
set -euo pipefail

seen='atomic_flush False: every checkpoint has the last write
atomic_flush True: a checkpoint lacks the last write'

directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory"
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check rocksdict==0.3.29
found=$(venv/bin/python - <<'END'
import os
from rocksdict import Checkpoint, Options, Rdict, WriteOptions

without_log = WriteOptions()
without_log.disable_wal = True


def checkpoint_has_last_write(path, atomic):
    options = Options(raw_mode=True)
    options.set_atomic_flush(atomic)
    options.set_write_buffer_size(8 << 20)
    options.set_max_write_buffer_number(6)
    db = Rdict(path, options)
    values = db.create_column_family("values", options)
    db.put(b"position", b"1", without_log)
    values.put(b"large", os.urandom(9 << 20), without_log)
    # This write finds a full memtable, and starts the automatic flush.
    db.put(b"position", b"2", without_log)
    Checkpoint(db).create_checkpoint(f"{path}-checkpoint")
    return Rdict(f"{path}-checkpoint", Options(raw_mode=True)).get(b"position") == b"2"


for atomic in (False, True):
    complete = all(checkpoint_has_last_write(f"{atomic}-{run}", atomic) for run in range(20))
    print(f"atomic_flush {atomic}: {'every checkpoint has' if complete else 'a checkpoint lacks'} the last write")
END
)
echo "$found"
[[ $found == "$seen" ]] || { echo "the behaviour has changed" >&2; exit 1; }
