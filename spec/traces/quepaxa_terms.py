"""Writes the values, registers and messages of the QuePaxa engine in the terms of QuePaxa.tla."""

import json
import re
from collections import Counter
from functools import cache

from translator import NoAction, Record, variant

FIRST_STEP = 4
ENGINE_LEADER_PRIORITY = 2**64 - 1
NO_PROCESS = Record(node=0, boot=0)
NOOP = Record(command=0, leader=NO_PROCESS, voters=frozenset())
NO_PROPOSAL = Record(priority=0, id=NO_PROCESS, value=NOOP)


def slots_of(run):
    return range(run["first"], run["last"] + 1)


def items_of(slot_runs):
    """Returns each slot of a `SlotRuns` with its item."""
    return [(slot, run["item"]) for run in slot_runs for slot in slots_of(run)]


def entries_of(entries):
    """Returns the list in an `Entries`. Its encoding has a count, and then records that may stand for many no-ops."""
    return [{**first, "index": first["index"] + i} for first, *more in entries[1:] for i in range(1 + sum(more))]


@cache
def leader_run(epoch, slot):
    return Record(type="LeaderRun", epoch=epoch, slot=slot)


class Terms:
    """Numbers the processes, commands and priorities of one run. `on_command` is told each command of a client."""

    def __init__(self, nodes, lines, on_command):
        # TLC's integers have 32 bits, so a priority becomes its rank. Rank 1 is for priorities that no line shows.
        priorities = {*map(int, re.findall(r'"priority": (\d+)', json.dumps(lines))), ENGINE_LEADER_PRIORITY}
        self.ranks = {priority: rank for rank, priority in enumerate(sorted(priorities), start=2)}
        self.leader_priority = self.ranks[ENGINE_LEADER_PRIORITY]
        self.leader_id = Record(node=nodes + 1, boot=0)
        self.on_command = on_command
        self.boots, self.processes, self.commands = Counter(), {}, {}
        # The data of each appended command, by its request id.
        self.data = {}
        # The value that each epoch, slot and id name. The specification's messages carry it.
        self.named = {}

    def start_process(self, node, boot):
        self.boots[node] += 1
        self.processes[node, boot] = Record(node=node, boot=self.boots[node])
        return self.processes[node, boot]

    def append(self, payload):
        kind, fields = variant(payload)
        if kind == "Command":
            self.data[str(fields["id"])] = fields["data"]

    def value(self, value, omitted=()):
        """Translates a `Value` or an `Entry`. Copies of a command with different timestamps are different commands."""
        kind, fields = variant(value["payload"])
        match kind:
            case "Noop":
                return NOOP
            case "Leader":
                return Record(NOOP, leader=self.processes[fields["ballot"]["node"], fields["boot"]])
            case "Membership":
                return Record(NOOP, voters=frozenset(fields["membership"]["voters"]))
            case "Command" | "Hedged":
                appended = self.data.get(str(fields["id"]))
                fields = {**fields, "data": appended} if fields["id"] in omitted else fields
                return self.command((value["log_time"], fields), is_proposed=fields["data"] == appended)
            case "Tick":
                return self.command(value["log_time"], is_proposed=True)
        raise NoAction(f"the payload {kind}")

    def command(self, content, is_proposed):
        if (key := str(content)) not in self.commands:
            self.commands[key] = len(self.commands) + 1
            if is_proposed:
                self.on_command(self.commands[key])
        return Record(NOOP, command=self.commands[key])

    def id(self, value_id):
        kind, fields = variant(value_id)
        return self.leader_id if kind == "Leader" else self.processes[fields["node"], fields["boot"]]

    def value_named(self, epoch, slot, value_id, carried=None):
        """Returns the value that a message or a register carries, or else the first value that had this name."""
        name = epoch, slot, self.id(value_id)
        if not carried and name not in self.named:
            raise NoAction(f"nobody has introduced the value {name}")
        self.named.setdefault(name, carried)
        return carried or self.named[name]

    def proposal(self, epoch, slot, rank, carried=None):
        if not rank:
            return NO_PROPOSAL
        value = self.value_named(epoch, slot, rank["id"], carried)
        return Record(priority=self.ranks[rank["priority"]], id=self.id(rank["id"]), value=value)

    def leader_proposal(self, value):
        return Record(priority=self.leader_priority, id=self.leader_id, value=value)

    def register(self, entry, stored):
        """Returns the register that an entry and its slot state stand for, or None if they mark the slot as decided."""
        slot, epoch, is_leaders = entry["index"], entry["ballot"]["round"], entry["ballot"]["node"] != 0
        if not stored and not is_leaders:
            return None
        fast = {"step": FIRST_STEP, "first": {"priority": ENGINE_LEADER_PRIORITY, "id": "Leader"}, "favourite": "Leader"}
        stored = stored or fast
        if is_leaders != (stored["favourite"] == "Leader"):
            raise NoAction(f"the ballot of entry {slot} contradicts its register")
        values = {self.id(name): self.value(value) for name, value in stored.get("other_values", [])}
        values[self.id(stored["favourite"])] = self.value(entry)
        proposal = lambda rank: self.proposal(epoch, slot, rank, rank and values[self.id(rank["id"])])
        first, previous = proposal(stored["first"]), proposal(stored.get("previous"))
        best = proposal(stored.get("better") or stored["first"])
        return Record(slot=slot, epoch=epoch, step=stored["step"], first=first, best=best, previous=previous)

    def messages(self, sender, receiver, message):
        """Returns the specification's messages for a body about slots, one for each slot. Other bodies have none."""
        kind, body = variant(message["body"])
        epoch, origin = message["progress"]["epoch"]["round"], {"from": sender}
        carried = lambda value: value and self.value(value, message["omitted"])
        match kind:
            case "RecordRun":
                values = {entry["index"]: carried(entry) for entry in entries_of(body)}
                return [Record(type=kind, epoch=epoch, slot=slot, value=value) for slot, value in values.items()]
            case "RunRecorded":
                slots = [slot for first, last in body["recorded"] for slot in range(first, last + 1)]
                return [Record(origin, type=kind, epoch=body["epoch"]["round"], slot=slot) for slot in slots]
            case "Record":
                ends = self.processes[sender, message["boot"]], receiver
                proposal = lambda slot, it: self.proposal(epoch, slot, it["rank"], carried(it["value"]))
                return [request(*ends, epoch, slot, it["step"], proposal(slot, it)) for slot, it in items_of(body)]
            case "Recorded":
                to, epoch = self.processes[receiver, body["proposer_boot"]], body["epoch"]["round"]
                return [
                    Record(origin, type=kind, to=to, epoch=epoch, slot=slot, asked=it["asked"], step=it["step"],
                           **{field: self.proposal(epoch, slot, it[field]) for field in ("first", "previous")})
                    for slot, it in items_of(body["slots"])
                ]
            case "Decided":
                epoch = body[0]["round"]
                values = {slot: self.value_named(epoch, slot, it) for slot, it in items_of(body[1])}
                return [Record(type=kind, epoch=epoch, slot=slot, value=value) for slot, value in values.items()]
            case "Learned":
                match variant(body["page"]):
                    case "Entries", entries:
                        return [Record(type=kind, slot=it["index"], value=self.value(it)) for it in entries_of(entries)]
                    # A page that only skips known decisions has the round 0, and reports nothing.
                    case "Held", run if run["ballot"]["round"] > 0:
                        return [leader_run(run["ballot"]["round"], slot) for slot in slots_of(run)]
        return []

    def all_messages(self, sender, receiver, message, commit=0):
        """Also returns the reports in the progress of the message, for the slots above `commit`."""
        run = message["progress"]["leader_run"]
        reports = [leader_run(run["ballot"]["round"], slot) for slot in slots_of(run) if slot > commit] if run else []
        return self.messages(sender, receiver, message) + reports


def request(process, to, epoch, slot, step, proposal):
    return Record({"from": process}, type="Record", to=to, epoch=epoch, slot=slot, step=step, proposal=proposal)


def report(query, sender, last):
    return Record({**query, "from": sender}, type="ReadReport", last=last)


class Store:
    """The content of a node's log store: the entry and the slot state at each index."""

    def __init__(self, entries=(), states=()):
        self.entries, self.states = dict(entries), dict(states)

    def after(self, write):
        """Returns the content after a write, and the slots that the write has changed."""
        removed = {slot for slot in self.entries if write["remove_from"] and slot >= write["remove_from"]}
        kept = lambda items: {slot: item for slot, item in items.items() if slot not in removed}
        entries = {entry["index"]: entry for entry in write["entries"]}
        states = {int(slot): state for slot, state in write["registers"].items()}
        return Store(kept(self.entries) | entries, kept(self.states) | states), {*removed, *entries, *states}

    def is_recovered_by(self, line):
        """Returns whether a `Recover` line shows this content."""
        base = line["base"]["index"]
        above = lambda items, last: {int(slot): item for slot, item in items.items() if int(slot) > last and item}
        ballots = {slot: run["ballot"] for run in line["ballots"] for slot in slots_of(run)}
        return (
            above(ballots, base) == above({slot: entry["ballot"] for slot, entry in self.entries.items()}, base)
            and above(line["registers"], max(base, line["commit"])) == above(self.states, max(base, line["commit"]))
            and all(self.entries[entry["index"]] == entry for entry in line["tail"] if entry["index"] > base)
        )
