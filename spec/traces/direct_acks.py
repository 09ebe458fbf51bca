"""Follows the direct acknowledgements, which the engine sends and receives outside its protocol."""

from collections import namedtuple

from translator import Record, variant

CHANGES = {"Membership", "StopSign", "Leader"}


class Ack(namedtuple("Ack", "sender round leader first last")):
    """An acknowledgement of the ballot that consists of `round` and `leader`."""

    @staticmethod
    def of(sender, run):
        return Ack(sender, run["ballot"]["round"], run["ballot"]["node"], run["first"], run["last"])

    def message(self, ballot, **more):
        """Returns the message of a specification, which has its own form of the ballot."""
        return Record({"from": self.sender}, type="Acknowledgement", ballot=ballot, first=self.first, last=self.last, **more)


def own_acks(output):
    """Returns what a node may acknowledge to itself for a write. No message shows these, and the checker verifies them."""
    write, state = output["write"], output["state"]
    acks = []
    for entry in write["entries"] if write else []:
        index, ballot = entry["index"], entry["ballot"]
        is_plain = variant(entry["payload"])[0] not in CHANGES and not write["registers"].get(str(index))
        if is_plain and ballot["node"] and ballot["round"] == state["ballot"]["round"] and index > state["base"]:
            continues = acks and (acks[-1].leader, acks[-1].last) == (ballot["node"], index - 1)
            first = acks.pop().first if continues else index
            acks.append(Ack(output["node"], ballot["round"], ballot["node"], first, index))
    return acks


class Acks:
    """The acknowledgements that one process may count. Each is kept with the line that has its timestamp."""

    def __init__(self):
        self.received = []
        # The node's own acknowledgements, each with the id of its write.
        self.in_flight = []
        self.output = None

    def observe(self, line):
        match line["kind"]:
            case "Acknowledgement":
                self.received.append((Ack.of(line["from"], line["run"]), line))
            case "Output":
                self.output = line
            case "Effects" if self.output:
                # A sent acknowledgement repeats earlier entries, which may have had no timestamp.
                acks = own_acks(self.output) + [Ack.of(line["node"], run) for run, _, _ in line["acks"]]
                self.in_flight += [(self.output["write"]["id"], ack, line) for ack in acks]
                self.output = None
            case "Persisted":
                self.received += [(ack, effects) for write, ack, effects in self.in_flight if write <= line["write"]]
                self.in_flight = [it for it in self.in_flight if it[0] > line["write"]]

    def overlapping(self, first, last):
        return [(ack, line) for ack, line in self.received if ack.last >= first and ack.first <= last]

    def evidence(self, run):
        """Returns the acknowledgements of these entries, and the latest acknowledgement of their leader."""
        leader = run["ballot"]["node"]
        of_leader = [ack for ack, _ in self.received if ack[:3] == (leader, run["ballot"]["round"], leader)]
        return [ack for ack, _ in self.overlapping(run["first"], run["last"])] + of_leader[-1:]


def protocol_lines(lines):
    """Returns the lines of the protocols, with two more fields.

    An output has `acks`: each acknowledgement of its write, with the id of the write that it waits for. The input `Stored`
    has `received`: the acknowledgements on which it may rely.
    """
    processes, result = {}, []
    for line in lines:
        node, kind = line["node"], line["kind"]
        acks = processes[node] = Acks() if kind == "Recover" else processes[node]
        if kind == "Output":
            line["acks"] = []
        elif kind == "Stored":
            line["received"] = acks.evidence(line["run"])
        elif kind == "Effects" and (output := acks.output):
            output["acks"] += [(ack, output["write"]["id"]) for ack in own_acks(output)]
            output["acks"] += [(Ack.of(node, run), after) for run, _, after in line["acks"]]
        acks.observe(line)
        if "outside_protocol" not in line:
            result.append(line)
    return result
