"""The commands of the documents.

They are in the blocks that are fenced with tildes; other blocks are not run.
Within a block, each paragraph begins with a comment, which is its title.
"""

import re
from pathlib import Path

import processes
from checks import expect

ROOT = Path(__file__).resolve().parents[2]
PAGES = ("docs/kubernetes.md", "deploy/README.md")

_text = "".join((ROOT / page).read_text() for page in PAGES)
_blocks = re.findall(r"^~~~sh\n(.*?)\n~~~$", _text, re.MULTILINE | re.DOTALL)
_paragraphs = [paragraph for block in _blocks for paragraph in block.split("\n\n")]
unused = set(_paragraphs)


def commands(title):
    """Returns the paragraph whose title begins with `title`."""
    found = [paragraph for paragraph in _paragraphs if paragraph.startswith(f"# {title}")]
    expect(len(found) == 1, f"one paragraph '{title}' in {PAGES}", found)
    unused.discard(found[0])
    return found[0]


def shell(script, variables):
    """Runs commands at the top of the repository, and returns their output. Every command must succeed."""
    return processes.run(["bash", "-euo", "pipefail", "-c", f"cd '{ROOT}'\n{script}"], 400, variables)
