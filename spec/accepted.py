"""Remembers the inputs with which the quick checks have passed, as digests in accepted.json.

The checks are deterministic, so a check whose inputs have that digest would pass again.
"""

import hashlib
import json
from pathlib import Path

HERE = Path(__file__).resolve().parent
FILE = HERE / "accepted.json"


def digest_of(folder, *texts):
    """Returns a digest of the texts, the specifications, the checking scripts, and the files in a folder of `spec`."""
    files = sorted(file for file in [*HERE.iterdir(), *folder.iterdir()] if file.suffix in (".tla", ".cfg", ".toml", ".py"))
    inputs = [texts, [(file.relative_to(HERE).as_posix(), file.read_text("utf-8")) for file in files]]
    return hashlib.sha256(json.dumps(inputs).encode()).hexdigest()


def run_unless_accepted(name, digest, check):
    """Returns whether `check` passes. It is not called if it has passed with this digest."""
    accepted = json.loads(FILE.read_text()) if FILE.exists() else {}
    if accepted.get(name) == digest:
        print(f"ok     {name}: the inputs have not changed since this check passed")
        return True
    if not check():
        return False
    FILE.write_text(json.dumps({**accepted, name: digest}, indent=2, sort_keys=True) + "\n")
    print(f"{name}: commit spec/{FILE.name}, so that CI need not repeat this check")
    return True
