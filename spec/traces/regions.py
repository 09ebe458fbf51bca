"""Translates what an engine does outside its protocol into the steps of TraceRegions.tla. It serves all engines.

A delivery is no step. A step that relies on messages has them as a parameter, and an earlier step has checked each of them
when it was sent.
"""

from dataclasses import dataclass, field

from direct_acks import Acks, own_acks
from paxos_format import NONE, acknowledgement, ballot
from translator import NoAction, Record, Translator

# TLC's integers have 32 bits, so the wall clocks count from this many microseconds before their first reading.
ORIGIN_US = 10_000_000


@dataclass
class Process:
    """What the lines have shown of a node since its last start."""

    emitted: int
    # The ballot of each entry, and of the last entry of each snapshot.
    ballots: dict
    acks: Acks = field(default_factory=Acks)
    # The protocol's latest output and its latest state.
    output: dict | None = None
    state: dict | None = None
    # The uptime at which the node has learned of each commit, and the last such entry.
    learned_at: dict = field(default_factory=dict)
    commit: int = 0
    # The latest position for each sender and end of its log. No message shows the node's own, so they have its clocks.
    positions: dict = field(default_factory=dict)
    own_positions: dict = field(default_factory=dict)
    # The line at which each local read has arrived.
    local_reads: dict = field(default_factory=dict)
    # The countable entries that the node has written in each of its own ballots, and those that each read must cover.
    countable: dict = field(default_factory=dict)
    leader_reads: dict = field(default_factory=dict)


class Regions(Translator):
    MODULE = "TraceRegions"

    def __init__(self, start):
        super().__init__(start)
        self.hold, self.skew = 1000 * start["hold_ms"], 1000 * start["skew_ms"]
        self.processes, self.process = {}, None
        self.origin = None
        # For the id of each line `Effects`, the same node's outputs up to its next effects, and those effects.
        self.following = {}

    def constants(self):
        nodes = set(range(1, self.start["nodes"] + 1))
        return {"Node": nodes, "WriteQuorum": self.start["write_quorum"] or 0, "Hold": self.hold, "Skew": self.skew}

    def translate(self, lines):
        effects = {}
        for line in lines:
            if line["kind"] in ("Output", "Effects") and (previous := effects.get(line["node"])):
                self.following.setdefault(id(previous), []).append(line)
            if line["kind"] == "Effects":
                effects[line["node"]] = line
        for self.line in lines:
            if self.line["kind"] == "Recover":
                self.on_recover(self.line)
            elif self.line["node"] in self.start["direct_acks"]:
                self.translate_line(self.line)

    def translate_line(self, line):
        process = self.process = self.processes[line["node"]]
        process.acks.observe(line)
        process.state = line.get("state", process.state)
        match line["kind"]:
            case "Output":
                self.on_output(line)
            case "SnapshotInstalled":
                self.restore(process, line["base"])
            case "Position":
                position = self.position(line["from"], line["last"], self.time(line["at"]))
                key = position["from"], position.last, position.term
                process.positions[key] = max(position, process.positions.get(key, position), key=lambda it: it.at)
            case "LocalRead":
                process.local_reads[str(line["id"])] = line
                line["read"] = len(self.steps)
                self.step("PushLocalRead", read=line["read"], clocks=self.clocks(line))
            case "LeaderReads":
                own = process.countable.get(process.state["ballot"]["round"], ())
                countable = {index for index in own if index > process.commit}
                for read in line["ids"]:
                    process.leader_reads.setdefault((str(read), ballot(process.state["ballot"])), countable)
            case "Effects":
                self.on_effects(line)

    # Values

    def time(self, reading):
        if reading is None:
            return NONE
        self.origin = self.origin or reading["micros"] - ORIGIN_US
        return reading["micros"] - self.origin

    def clocks(self, line):
        clocks = line["clocks"]
        error = NONE if clocks["error"] is None else clocks["error"]
        return Record(uptime=clocks["uptime"], time=self.time(clocks["time"]), error=error)

    def term(self, entry_ballot):
        """Only Raft compares the terms at the ends of logs."""
        return entry_ballot["round"] if self.start["family"] == "Raft" else 0

    def term_at(self, index):
        return self.term(self.process.ballots.get(index, {"round": 0}))

    def position(self, sender, last, at):
        return Record({"from": sender}, last=last["index"], term=self.term(last["ballot"]), at=at)

    def own_position(self):
        last = self.process.state["last"]
        return Record({"from": self.line["node"]}, last=last, term=self.term_at(last), at=self.clocks(self.line))

    def view(self):
        view, commit = self.process.output["view"], self.process.commit
        config = Record(voters=frozenset(view["voters"]), outgoing=frozenset(view["outgoing"]))
        return Record(commit=commit, config=config, membersAfter=view["members_after"], term=self.term_at(commit))

    # The protocol's lines

    def on_recover(self, line):
        ballots = {index: run["ballot"] for run in line["ballots"] for index in range(run["first"], run["last"] + 1)}
        process = self.processes[line["node"]] = Process(0, ballots)
        self.restore(process, line["applied"], is_restart=True)

    def restore(self, process, last, is_restart=False):
        process.ballots[last["index"]] = last["ballot"]
        process.emitted, process.commit = max(process.emitted, last["index"]), max(process.commit, last["index"])
        if self.hold:
            self.step("Restore", index=last["index"], isRestart=is_restart)

    def on_output(self, line):
        process = self.process
        process.output = line
        process.ballots |= {entry["index"]: entry["ballot"] for entry in line["write"]["entries"]} if line["write"] else {}
        for ack in own_acks(line):
            if ack.leader == line["node"]:
                process.countable.setdefault(ack.round, []).extend(range(ack.first, ack.last + 1))

    # The engine's effects

    def on_effects(self, line):
        process = self.process
        commit = max(process.commit, process.output["commit"])
        process.learned_at |= dict.fromkeys(range(process.commit + 1, commit + 1), line["clocks"]["uptime"])
        process.commit = commit
        for ready in line["reads"]:
            if countable := process.leader_reads.pop((str(ready["id"]), ballot(process.state["ballot"])), None):
                self.step("ServeLeaderRead", index=ready["index"], countable=countable)
        if not self.hold:
            return
        own = self.own_position()
        process.own_positions[own.last, own.term, own.at.error] = own
        for _, held_at, _ in line["acks"]:
            if held_at:
                self.step("AcknowledgeWrite", at=self.time(held_at), clocks=own.at)
        for last, at in line["positions"]:
            self.step("ReportPosition", position=self.position(line["node"], last, self.time(at)), own=own)
        self.release(line)
        for ready in line["local_reads"]:
            self.serve_local_read(ready)

    def is_before_change(self, line):
        """Returns whether the node has other members or another bound on its clock at its next effects."""
        trust = lambda it: (it["clocks"]["error"], it["clocks"]["time"] is None)
        differs = lambda it: it["view"] != self.process.output["view"] if "view" in it else trust(it) != trust(line)
        return any(map(differs, self.following.get(id(line), [])))

    def release(self, line):
        """A released entry may wait for the disk. So the step is also taken before the rules could stop releasing it."""
        process, emitted = self.process, line["emitted"] or 0
        if emitted > process.commit:
            raise NoAction(f"entry {emitted} is emitted before it is committed")
        first, last = process.emitted + 1, process.commit if self.is_before_change(line) else emitted
        if first > last:
            return
        entries = {
            Record(index=index, ballot=ballot(process.ballots[index]), learnedAt=process.learned_at[index])
            for index in range(first, last + 1)
        }
        acks, own = set(), set()
        for ack, source in process.acks.overlapping(first, last):
            is_own = source["kind"] == "Effects"
            at = self.clocks(source) if is_own else self.time(source["at"])
            (own if is_own else acks).add(acknowledgement(ack, at=at))
        self.step("Apply", emitted=emitted, entries=entries, view=self.view(), clocks=self.clocks(line), acks=acks, own=own)
        process.emitted = max(process.emitted, emitted)

    def serve_local_read(self, ready):
        process = self.process
        if not (arrival := process.local_reads.pop(str(ready["id"]), None)):
            raise NoAction(f"the read {ready['id']} is served without being a local read")
        # Much older positions would only slow the checker down.
        oldest = self.clocks(arrival).time - self.hold - self.skew
        positions = {it for it in process.positions.values() if it.at >= oldest}
        own = {it for it in process.own_positions.values() if it.at.time >= oldest}
        self.step("ServeLocalRead", read=arrival["read"], index=ready["index"], view=self.view(), positions=positions, own=own)
