"""The repository's Markdown pages, with their links and anchors. `check-docs` and `build-site` use this module."""

import os
import re
import subprocess
from collections import Counter
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
# The end of a relative link: `](FILE#ANCHOR)`, in which either part may be missing.
TARGET = re.compile(r"\]\((?![a-z]+:)(?P<file>[^)#\s]*)(?:#(?P<anchor>[^)\s]+))?\)")
CODE_BLOCK = re.compile(r"(^ *(?:```|~~~).*?^ *(?:```|~~~)$)", re.MULTILINE | re.DOTALL)


def all_pages():
    """Returns the paths of the pages, relative to the root."""
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard", "*.md"]
    names = subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout.splitlines()
    return [Path(name) for name in names if (ROOT / name).exists()]


def read(path):
    return (ROOT / path).read_text(encoding="utf-8")


def prose(page):
    """Returns the text of a page without its code blocks."""
    return CODE_BLOCK.sub("", read(page))


def resolve(page, link):
    """Returns the file that a match of TARGET in `page` leads to, relative to the root."""
    return Path(os.path.normpath(page.parent / link["file"])) if link["file"] else page


def anchors(page):
    """Returns the anchors of a page. GitHub and mdBook derive the same anchor from a heading."""
    text, seen = prose(page), Counter()
    found = set(re.findall(r'<a id="([^"]+)"', text))
    for heading in re.findall(r"^#+ (.*)", text, re.MULTILINE):
        anchor = re.sub(r"<[^>]*>|\]\([^)]*\)|[^\w -]", "", heading.lower()).replace(" ", "-")
        found.add(f"{anchor}-{seen[anchor]}" if seen[anchor] else anchor)
        seen[anchor] += 1
    return found


def chapters():
    """Returns the pages that the book's table of contents lists."""
    summary = Path("docs/SUMMARY.md")
    return [resolve(summary, link) for link in TARGET.finditer(read(summary))]
