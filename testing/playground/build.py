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
import tempfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
sys.path.insert(0, str(ROOT / "scripts"))
from notices import CARGO, linked_packages, notices

DIAGRAM = ROOT / "testing/simulator/src/diagram"
PAGE = HERE / "page"
TARGET = "wasm32-unknown-unknown"
PAGE_BYTES_MAX = 4_000_000
# The profile is defined here, because a user's crate does not inherit the workspace's profiles.
PROFILE = {
    "inherits": "release",
    "overflow-checks": True,
    "opt-level": "s",
    "debug": False,
    "debug-assertions": False,
    "incremental": False,
    "strip": "debuginfo",
}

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
    """Compiles the crate's program `playground` to WebAssembly, and returns its path."""
    # A panic names its source file. The page should not contain the builder's folders.
    folders = {ROOT} | {Path(package["manifest_path"]).parent.parent for package in packages if package["source"]}
    flags = [f"--remap-path-prefix={folder}=" for folder in sorted(folders)]
    settings = [f"--config=profile.playground.{name}={json.dumps(value)}" for name, value in PROFILE.items()]
    arguments = ["--bin=playground", f"--target={TARGET}", "--profile=playground", *settings]
    env = {**os.environ, "CARGO_ENCODED_RUSTFLAGS": "\x1f".join(flags)}
    messages = cargo(crate, "build", *arguments, "--message-format=json-render-diagnostics", env=env)
    programs = [json.loads(line).get("executable") for line in messages.splitlines()]
    return next(filter(None, programs))


def find_wasm_bindgen(packages):
    """Returns the program wasm-bindgen, which must have the version of the library. It is installed if need be."""
    version = next(package["version"] for package in packages if package["name"] == "wasm-bindgen")
    root = ROOT / f"target/tools/wasm-bindgen-{version}"
    if not (root / "bin/wasm-bindgen").exists():
        print(f"Installing wasm-bindgen {version} in {root}.")
        flags = ["--locked", "--debug", f"--root={root}", f"--version={version}", "--bin=wasm-bindgen"]
        cargo(ROOT, "install", *flags, "wasm-bindgen-cli")
    return root / "bin/wasm-bindgen"


def compiled_part(crate):
    packages = linked_packages(crate, TARGET)
    command = [find_wasm_bindgen(packages), compile_engines(crate, packages), "--target=no-modules", "--no-typescript"]
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run([*command, "--remove-name-section", f"--out-dir={folder}"], check=True)
        engines, bindings = Path(folder, "playground_bg.wasm").read_bytes(), Path(folder, "playground.js").read_text()
    packed = base64.encodebytes(gzip.compress(engines, mtime=0)).decode()
    licences = f"d3-selection:\n\n{(DIAGRAM / 'd3-selection/LICENSE').read_text()}\n\n{notices(packages)}"
    return (
        f"{COMPILED}\n{packed}</script>\n"
        f"<script>\nfunction newBindings() {{\n{bindings}\nreturn wasm_bindgen;\n}}\n</script>\n"
        f'<pre id="licences" hidden>\n{html.escape(licences, quote=False)}</pre>\n'
    )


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
