#!/usr/bin/env python3
"""Builds the playground: one HTML file with the page, the tour's scripts, the engines as WebAssembly, and licences."""

import argparse
import base64
import gzip
import html
import json
import os
import re
import subprocess
import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
DIAGRAM = ROOT / "testing/simulator/src/diagram"
PAGE = HERE / "page"
TARGET = "wasm32-unknown-unknown"
PAGE_BYTES_MAX = 4_000_000
# The profile is defined here, because a user's crate does not inherit the workspace's profiles.
PROFILE = {
    "inherits": "dev",
    "opt-level": "s",
    "debug": False,
    "debug-assertions": False,
    "incremental": False,
    "strip": True,
}
CARGO = os.environ.get("CARGO", "cargo")

MARKUP = [PAGE / "page.html", DIAGRAM / "diagram.html"]
STYLES = [DIAGRAM / "page.css", PAGE / "page.css"]
SCRIPTS = [DIAGRAM / f"{name}.js" for name in ["layout", "timelines", "panels", "diagram"]] + [
    PAGE / f"{name}.js"
    for name in ["engines", "timeline", "script", "outcomes", "clusters", "actions", "player", "dialogs", "main"]
]
# The page ends with the part that needs the compiler.
COMPILED = '<script type="application/gzip" id="wasm">'


def cargo(crate, *arguments, env=None):
    """Runs Cargo in the crate's folder, and returns its output."""
    done = subprocess.run([CARGO, *arguments], cwd=crate, env=env, stdout=subprocess.PIPE, text=True)
    if done.returncode != 0:
        sys.exit(f"error: cargo {arguments[0]} has failed. If the target is missing, run: rustup target add {TARGET}")
    return done.stdout


def compile_engines(crate, packages):
    """Returns the crate's program `playground` as WebAssembly."""
    # A panic names its source file. The page should not contain the builder's folders.
    folders = {ROOT} | {Path(package["manifest_path"]).parent.parent for package in packages if package["source"]}
    flags = [f"--remap-path-prefix={folder}=" for folder in sorted(folders)]
    settings = [f"--config=profile.playground.{name}={json.dumps(value)}" for name, value in PROFILE.items()]
    arguments = ["--bin=playground", f"--target={TARGET}", "--profile=playground", *settings]
    env = {**os.environ, "CARGO_ENCODED_RUSTFLAGS": "\x1f".join(flags)}
    messages = cargo(crate, "build", *arguments, "--message-format=json-render-diagnostics", env=env)
    programs = [json.loads(line).get("executable") for line in messages.splitlines()]
    return Path(next(filter(None, programs))).read_bytes()


def linked_packages(crate):
    """Returns the metadata of the packages whose code the WebAssembly may contain."""
    tree = cargo(crate, "tree", f"--target={TARGET}", "--edges=normal,no-proc-macro", "--prefix=none")
    linked = {tuple(line.split()[:2]) for line in tree.splitlines()}
    packages = json.loads(cargo(crate, "metadata", "--format-version=1", f"--filter-platform={TARGET}"))["packages"]
    return [package for package in packages if (package["name"], "v" + package["version"]) in linked]


def licences(packages):
    """Returns the notices of the embedded code. Where a package offers the Apache licence, that licence is chosen."""
    apache, others = ["Quorate", "the Rust standard library"], []
    for package in sorted((it for it in packages if it["source"]), key=lambda it: (it["name"], it["version"])):
        name, folder = f"{package['name']} {package['version']}", Path(package["manifest_path"]).parent
        is_apache = "Apache-2.0" in (package["license"] or "") and " AND " not in package["license"]
        prefixes = ("NOTICE",) if is_apache else ("NOTICE", "LICENSE", "LICENCE", "COPYING")
        files = sorted(file for file in folder.iterdir() if file.is_file() and file.name.upper().startswith(prefixes))
        if is_apache:
            apache.append(name)
        elif not files:
            sys.exit(f"error: {name} has no licence file, so the page cannot embed it; remove that dependency")
        others += [f"{name}:\n\n{file.read_text()}" for file in files]
    d3 = f"d3-selection:\n\n{(DIAGRAM / 'd3-selection/LICENSE').read_text()}"
    return "\n\n".join([d3, *others, f"{', '.join(apache)}:\n\n{(ROOT / 'LICENSE').read_text()}"])


def compiled_part(crate):
    packages = linked_packages(crate)
    packed = base64.encodebytes(gzip.compress(compile_engines(crate, packages), mtime=0)).decode()
    notices = html.escape(licences(packages), quote=False)
    return f'{COMPILED}\n{packed}</script>\n<pre id="licences" hidden>\n{notices}</pre>\n'


def written_part():
    """Returns the part of the page that needs no compiler. The scenarios are in the order of docs/tour.md."""
    names = dict.fromkeys(re.findall(r"\(tour/(\w+)\)", (ROOT / "docs/tour.md").read_text()))
    scenario = '<script type="text/plain" class="scenario" data-name="{}">{}</script>\n'

    def join(files):
        return "".join(file.read_text() for file in files)

    return "".join([
        join(MARKUP),
        "<!-- `make playground` generates this file from testing/playground. The licences are at its end. -->\n",
        f"<style>\n{join(STYLES)}</style>\n",
        *(scenario.format(name, (ROOT / "docs/tour" / name).read_text()) for name in names),
        f"<script>\n{(DIAGRAM / 'd3-selection/d3-selection.min.js').read_text()}</script>\n",
        f"<script>\n{join(SCRIPTS)}</script>\n",
    ])


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--crate", type=Path, help="a crate with a program `playground`; the page is written there")
    parser.add_argument("--keep-engines", action="store_true", help="reuse the WebAssembly of the existing page")
    arguments = parser.parse_args()
    crate = arguments.crate.expanduser().resolve() if arguments.crate else HERE
    path = crate / "playground.html" if arguments.crate else ROOT / "docs/playground/index.html"
    if arguments.keep_engines and not path.exists():
        sys.exit(f"error: {path} does not exist, so it has no engines to keep; build it with its engines first")
    compiled = COMPILED + path.read_text().split(COMPILED)[1] if arguments.keep_engines else compiled_part(crate)
    page = (written_part() + compiled).encode()
    if len(page) > PAGE_BYTES_MAX:
        sys.exit(f"error: the page has {len(page):,} bytes, and may have {PAGE_BYTES_MAX:,}; add fewer engines")
    path.write_bytes(page)
    print(f"Open {path.as_uri()} in a browser. It has {len(page):,} bytes.")


if __name__ == "__main__":
    main()
