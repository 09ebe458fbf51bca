"""Converts the states, entries and messages of a Raft trace from JSON into the values of Raft.tla."""

from dataclasses import dataclass, field

from translator import NoAction, Record, variant


def ballot(value):
    return (value["round"], value["node"]) if value else (0, 0)


def log_id(value):
    return Record(index=value["index"], term=value["ballot"]["round"])


def kind_of(message):
    """Returns the kind of a message and its fields. A reply that grants or carries nothing has its own kind."""
    kind, body = variant(message)
    if kind == "AppendReply" and "Matched" not in body["outcome"]:
        return variant(body["outcome"])[0], body
    if kind == "Vote" and not body["granted"]:
        return "DeniedVote", body
    if kind == "Fetched" and body["entries"] == [0]:
        return "EmptyFetched", body
    return kind, body


@dataclass(frozen=True)
class State:
    """The state of an engine after a line."""

    term: int = 0
    vote: int = 0
    # A suspended leader leads too. A candidate may be one that only asks for pre-votes.
    leads: bool = False
    is_candidate: bool = False
    commit: int = 0
    base: int = 0
    last: int = 0
    voters: frozenset = frozenset()
    # What each peer has acknowledged, or None while the leader is suspended.
    match: dict | None = None

    @staticmethod
    def of(state):
        term, vote = ballot(state["ballot"])
        match = None if state["suspended"] else {int(peer): index for peer, index in state["progress"].items()}
        roles = state["role"] == "Leader" or state["suspended"], state["role"] == "Candidate"
        indexes = state["commit"], state["base"], state["last"]
        return State(term, vote, *roles, *indexes, frozenset(state["voters"]), match)


@dataclass(frozen=True)
class Disk:
    """The result of an engine's writes."""

    term: int = 0
    vote: int = 0
    commit: int = 0
    entries: dict = field(default_factory=dict)

    def after(self, write, written):
        """Returns the disk after a write with the entries `written`."""
        kept = {index: entry for index, entry in self.entries.items() if index < (write["remove_from"] or index + 1)}
        term, vote = ballot(write["ballot"]) if write["ballot"] else (self.term, self.vote)
        return Disk(term, vote, write["commit"], kept | written)

    def summary(self, applied):
        """Returns what a restart shows of this disk."""
        terms = {(index, entry["term"]) for index, entry in self.entries.items() if index > applied}
        return {"term": self.term, "vote": self.vote, "commit": self.commit, "terms": terms}


class Values:
    """Converts entries and messages, and gives each command and each read a number."""

    def __init__(self):
        self.commands, self.queries, self.reads = {}, {}, 0

    def command(self, payload):
        return self.commands.setdefault(repr(payload), len(self.commands) + 1)

    def entry(self, entry):
        kind, body = variant(entry["payload"])
        members = body["membership"] if kind == "Membership" else {"voters": [], "outgoing": []}
        command = 0 if kind in ("Noop", "Membership") else self.command(entry["payload"])
        config = Record(voters=frozenset(members["voters"]), outgoing=frozenset(members["outgoing"]))
        return Record(term=entry["ballot"]["round"], command=command, config=config)

    def entries(self, records):
        """The list begins with the number of entries. A record is an entry, and the number of no-ops after it."""
        return tuple(self.entry(first) for first, *run in records[1:] for _ in range(1 + sum(run)))

    def new_read(self):
        self.reads += 1
        return self.reads

    def query(self, reader, body):
        """Returns the read that stands for a round of queries."""
        key = reader, body["boot"], body["round"]
        return self.queries.get(key) or self.queries.setdefault(key, self.new_read())

    def message(self, sender, receiver, message):
        kind, body = kind_of(message)
        fields = {"term": body["ballot"]["round"]} if "ballot" in body else {}
        match kind:
            case "Vote":
                pass
            case "RequestVote":
                fields.update(last=log_id(body["last"]))
            case "Append":
                fields.update(prev=body["prev"]["index"], prevTerm=body["prev"]["ballot"]["round"])
                fields.update(entries=self.entries(body["entries"]), commit=body["commit"])
            case "AppendReply":
                fields.update(through=body["outcome"]["Matched"]["through"])
            case "Heartbeat":
                fields.update(commit=body["commit"], match=body["match_index"], round=body["round"])
            case "HeartbeatReply":
                fields.update(round=body["round"])
            case "ReadQuery":
                fields.update(id=self.query(sender, body))
            case "ReadReport":
                fields.update(id=self.query(receiver, body), last=log_id(body["last"]))
            case "Fetched":
                prev = body["entries"][1][0]["index"] - 1
                fields.update(term=body["term"], prev=prev, entries=self.entries(body["entries"]))
            case _:
                raise NoAction(f"a message of the kind {kind}")
        return Record({"type": kind, "from": sender, "to": receiver}, **fields)


def acknowledgement(ack):
    return ack.message(ack.round, leads=ack.sender == ack.leader)


def range_of(m):
    return m["prev"], m["prev"] + len(m["entries"])


def fits(m, state):
    """Returns whether a node in this state can have created the Append, Fetched or Acknowledgement message."""
    if m["type"] == "Acknowledgement":
        return (state.term, state.leads) == (m["ballot"], m["leads"]) and m["last"] <= state.last
    prev, last = range_of(m)
    if state.term != m["term"] or prev < state.base:
        return False
    if m["type"] == "Append":
        return state.leads and state.commit == m["commit"] and last <= state.last
    return last <= state.commit
