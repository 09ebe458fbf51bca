"""Converts the states, entries and messages of Multi-Paxos from JSON to the values of MultiPaxos.tla.

The fields of a message that serve only leases, catch-up or flow control are dropped.
"""

import json
from collections import defaultdict
from dataclasses import dataclass

from translator import Record, variant

NONE = -1


def ballot(value):
    assert value["node"] < 10, "a ballot of the specification has one digit for its node"
    return 10 * value["round"] + value["node"]


def acknowledgement(ack, **more):
    return ack.message(ballot({"round": ack.round, "node": ack.leader}), **more)


def ranges(values):
    return frozenset(Record(first=it["first"], last=it["last"], ballot=ballot(it["ballot"])) for it in values)


def new_leader(value: dict) -> Record:
    return Record(ballot=ballot(value["ballot"]), first=value["first"])


def slots(pairs):
    return [slot for first, last in pairs for slot in range(first, last + 1)]


@dataclass
class State:
    """The projection of an engine's state; see engine-multipaxos/src/projection.rs."""

    ballot: int
    commit: int
    base: int
    role: str = "follower"
    current_version: int = 0
    latest_version: int = 0
    quorum_read_round: int = 0
    messages: int = 0
    read_states: int = 0
    leading: dict | None = None
    new_leader: dict | None = None

    @staticmethod
    def of(line):
        state = line["state"]
        return State(ballot(state["ballot"]), state["commit"], state["base"], **state["paxos"])

    def compared(self, output):
        """Returns the record that TraceMultiPaxos compares with the specification's state at an output."""
        leader = self.leading
        inherited_through = leader and max(leader["inherited_through"], self.commit)
        return Record(
            role=self.role,
            ballot=self.ballot,
            newLeader=new_leader(self.new_leader),
            base=self.base,
            commit=output["commit"],
            last=output["state"]["last"],
            voters=frozenset(output["state"]["voters"]),
            versions=(self.current_version, self.latest_version),
            leading=(leader["prepared"], inherited_through, leader["next_slot"], leader["round"]) if leader else (),
        )


class Format:
    """Numbers the commands, and remembers which reads each round of quorum reads serves."""

    def __init__(self):
        self.commands = {}
        # The value of each slot and ballot that has occurred.
        self.values = defaultdict(dict)
        # The reads of each round, by the reader's id, its boot id and the number of the round.
        self.rounds = defaultdict(list)

    def value(self, entry):
        kind, fields = variant(entry["payload"])
        if kind == "Membership":
            members = fields["membership"]
            return Record(command=0, version=members["version"], voters=frozenset(members["voters"]))
        key = json.dumps([entry["payload"], entry["log_time"]])
        command = 0 if kind == "Noop" else self.commands.setdefault(key, len(self.commands) + 1)
        return Record(command=command, version=0, voters=frozenset())

    def entry(self, entry):
        slot, number, value = entry["index"], ballot(entry["ballot"]), self.value(entry)
        self.values[slot][number] = value
        return Record(slot=slot, ballot=number, value=value)

    def entries(self, encoded):
        """Decodes a count and its records. A record is an entry, and for a no-op the number of no-ops after it."""
        runs = [(first, sum(following)) for first, *following in encoded[1:]]
        return [self.entry({**first, "index": first["index"] + i}) for first, more in runs for i in range(more + 1)]

    def learned(self, encoded, chosen_through):
        entries = self.entries(encoded)
        return [Record(type="Learned", entry=entry, isChosen=entry["slot"] <= chosen_through) for entry in entries]

    def messages(self, sender, receiver, message):
        """Returns the specification's messages for an engine's message, or None if its kind has none."""
        kind, it = variant(message)
        if kind == "NewLeaderAck":
            return [Record({"from": sender}, type=kind, ballot=ballot(it))]
        own = Record(type=kind, ballot=ballot(it["ballot"])) if "ballot" in it else Record(type=kind)
        reply = {**own, "from": sender}
        match kind:
            case "Prepare":
                return [Record(own, first=it["from"])]
            case "Promise":
                page = Record(reply, first=it["from"], next=it["next"] or NONE, accepted=ranges(it["accepted"]))
                values = self.learned(it["values"], it["chosen_through"])
                fact = new_leader(it["new_leader"])
                return [Record(page, chosenThrough=it["chosen_through"], newLeader=fact), *values]
            case "Accept":
                entries = self.entries(it["entries"])
                return [Record(own, entry=entry, chosenThrough=it["chosen_through"]) for entry in entries]
            case "Accepted":
                return [Record(reply, slot=slot) for slot in slots(it["slots"])]
            # The receiver of a TimeoutNow follows its sender as after a query. Its campaign is an action of its own.
            case "AcceptQuery" | "TimeoutNow":
                return [Record(own, type="AcceptQuery")]
            case "NewLeader":
                return [Record(own, first=it["first"])]
            case "Heartbeat":
                chosen = ranges(filter(None, [it["chosen_range"]]))
                return [Record(own, round=it["round"], chosenThrough=it["chosen_through"], chosenRange=chosen)]
            case "HeartbeatReply":
                return [Record(reply, round=it["round"])]
            case "Learned":
                return self.learned(it["entries"], it["chosen_through"])
            case "ReadQuery":
                return [Record(reply, read=read) for read in self.rounds[sender, it["boot"], it["round"]]]
            case "ReadReport":
                reads = self.rounds[receiver, it["boot"], it["round"]]
                return [Record(reply, read=read, last=it["accepted_through"]) for read in reads]
        return None
