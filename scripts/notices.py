#!/usr/bin/env python3
"""Prints the licences of the code that is linked into a package of the workspace: scripts/notices.py PACKAGE."""

import json
import os
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
CARGO = os.environ.get("CARGO", "cargo")
LICENCE_FILES = ("NOTICE", "LICENSE", "LICENCE", "COPYING")


def linked_packages(folder, target, *selection):
    """Returns Cargo's metadata of the packages whose code a program may contain. `selection` has flags of Cargo."""

    def cargo(*arguments):
        done = subprocess.run([CARGO, *arguments], cwd=folder, stdout=subprocess.PIPE, text=True)
        return done.stdout if done.returncode == 0 else sys.exit(f"error: cargo {arguments[0]} has failed in {folder}")

    tree = cargo("tree", *selection, f"--target={target}", "--edges=normal,no-proc-macro", "--prefix=none")
    linked = {tuple(line.split()[:2]) for line in tree.splitlines()}
    packages = json.loads(cargo("metadata", "--format-version=1", f"--filter-platform={target}"))["packages"]
    return [package for package in packages if (package["name"], "v" + package["version"]) in linked]


def notices(packages):
    """Returns the notices of the packages. Where a package offers the Apache licence, that licence is chosen."""
    apache, others = ["Quorate", "the Rust standard library"], []
    for package in sorted((it for it in packages if it["source"]), key=lambda it: (it["name"], it["version"])):
        name, folder = f"{package['name']} {package['version']}", Path(package["manifest_path"]).parent
        licence = package["license"] or ""
        # A package that links a C library carries that library in a folder, with licences of its own.
        is_apache = "Apache-2.0" in licence and " AND " not in licence and not package["links"]
        candidates = folder.rglob("*") if package["links"] else folder.iterdir()
        prefixes = "NOTICE" if is_apache else LICENCE_FILES
        files = sorted(file for file in candidates if file.is_file() and file.name.upper().startswith(prefixes))
        # In RocksDB the GPL is an alternative to the Apache licence, and in LZ4 it covers programs that are not linked.
        files = [file for file in files if b"GENERAL PUBLIC LICENSE" not in file.read_bytes()[:200]]
        if is_apache:
            apache.append(name)
        elif not files:
            authors = ", ".join(package["authors"]) or "its authors"
            others.append(f"{name}:\n\nBy {authors}, under the licence {licence}. The package has no licence file.\n")
        others += [f"{name}, {file.relative_to(folder)}:\n\n{file.read_text(errors='replace')}" for file in files]
    return "\n\n".join([*others, f"{', '.join(apache)}:\n\n{(ROOT / 'LICENSE').read_text()}"])


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    host = subprocess.check_output(["rustc", "--print", "host-tuple"], text=True).strip()
    print("This program contains the following code. Where Apache-2.0 is one of several choices, it is chosen.\n")
    print(notices(linked_packages(ROOT, host, "--package", sys.argv[1])))
