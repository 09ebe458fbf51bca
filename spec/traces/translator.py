"""The base of the translators, which turn the lines of a run into the steps of a specification.

A translator only chooses actions and their parameters. The rules are in the specification, and the checker applies them.
"""

import re
from collections import Counter


class NoAction(Exception):
    """The engine has done something that no action of the specification describes. This rejects the trace."""


class Function(dict):
    """A TLA+ function, with keys of any kind. A plain dict is a record."""


class Record(dict):
    """A record that never changes, and can be in a set. The module Steps defines it only once, which saves parsing."""

    def __getattr__(self, field):
        return self[field]

    def __hash__(self):
        if "hash" not in self.__dict__:
            self.hash = hash(frozenset(self.items()))
        return self.hash


def tla(value, names=None):
    """Writes a value in TLA+. A list or a tuple is a sequence. Each `Record` gets a name, if there is a dict for them."""
    write = lambda item: tla(item, names)
    match value:
        case Record() if names is not None:
            if value not in names:
                definition = write(dict(value))
                names[value] = f"R{len(names)}", definition
            return names[value][0]
        case bool():
            return "TRUE" if value else "FALSE"
        case int():
            assert abs(value) < 1 << 31, f"TLC has no integer {value}"
            return str(value)
        case str():
            return f'"{value}"'
        case Function() if value:
            return "(" + " @@ ".join(f"{write(key)} :> {write(item)}" for key, item in value.items()) + ")"
        case dict() if value:
            return "[" + ",".join(f"{key}|->{write(item)}" for key, item in value.items()) + "]"
        case set() | frozenset():
            return "{" + ",".join(sorted(map(write, value))) + "}"
        case list() | tuple() | dict():
            return "<<" + ",".join(map(write, value)) + ">>"
    raise TypeError(f"TLA+ has no value like {value!r}")


def variant(value):
    """Returns the name and the fields of a Rust enum in JSON."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def snake_case(name):
    return re.sub(r"(?<=[a-z])(?=[A-Z])", "_", name).lower()


class Translator:
    """Calls `on_KIND(line)` for each line, such as `on_snapshot_installed`. That method adds steps, or skips the line."""

    # The trace module, which defines TraceInit, TraceNext and TraceView.
    MODULE = None
    # The default length of a trace. It must reach well into the faults, which last from the second to the seventh second.
    LINES = 6000
    # Each kind of line or message that has no action, and why.
    SKIPPED = {}

    def __init__(self, start):
        self.start = start
        self.line = None
        # Each step, with the line that it comes from.
        self.steps = []
        self.skipped = Counter()
        # For each node, the commit index and the view that were last compared.
        self.views = {}

    def constants(self):
        """Returns the values of the specification's constants. It is called after the last line."""
        raise NotImplementedError

    def translate(self, lines):
        for self.line in lines:
            getattr(self, f"on_{snake_case(self.line['kind'])}")(self.line)

    def step(self, action, **parameters):
        self.steps.append((self.line, {"action": action, "node": self.line["node"], **parameters}))

    def check_stored_commit(self, output):
        """For a specification whose restart accepts any commit index that is chosen."""
        if output["write"] and (output["write"]["commit"] or 0) > output["commit"]:
            raise NoAction(f"the write stores the commit index {output['write']['commit']}, which the node has not reached")

    def compare_view(self, output):
        """Local reads count by the members that the protocol reports, and TraceRegions relies on that report."""
        view, node = output["view"], output["node"]
        if self.start["hold_ms"] and self.views.get(node) != (output["commit"], view):
            self.views[node] = output["commit"], view
            voters, outgoing = frozenset(view["voters"]), frozenset(view["outgoing"])
            self.step("CompareView", view=Record(voters=voters, outgoing=outgoing, membersAfter=view["members_after"]))

    def skip(self, kind):
        assert kind in self.SKIPPED, f"{kind} has no action, and no reason in SKIPPED"
        self.skipped[kind] += 1
