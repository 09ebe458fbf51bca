"""Translates a run of Multi-Paxos into steps of TraceMultiPaxos.tla.

A node's calls are translated when its next output arrives, because only the output shows their messages and entries.
Each call becomes the action for its input, if that is not skipped, and then the actions that explain how the node's
state has changed: commits, a new role, proposals and reads. The checker decides whether the specification allows them.
"""

from collections import defaultdict, deque
from dataclasses import dataclass, field, replace

from paxos_format import Format, State, acknowledgement, ballot, new_leader, ranges
from translator import NoAction, Record, Translator, snake_case, variant


@dataclass
class Node:
    """What the translator remembers of a node since its last start."""

    boot: int
    state: State
    # The ballot of each slot and the promise, as of the output that is being translated.
    log: dict
    promise: int
    # The first slot that the write of that output removes.
    removed_from: int | None = None
    # The lines since the last output.
    calls: list = field(default_factory=list)
    # The Learned messages that have arrived, by slot.
    learned: dict = field(default_factory=lambda: defaultdict(set))
    # The appended values that have no slot yet.
    queue: deque = field(default_factory=deque)
    # The quorum reads that have no index yet, those among them that have been in a query, and those with an index.
    quorum_reads: set = field(default_factory=set)
    queried: set = field(default_factory=set)
    resolved: set = field(default_factory=set)
    # The reads at a leader that wait for a round, by context, and the contexts that have an index.
    index_reads: dict = field(default_factory=dict)
    indexed: set = field(default_factory=set)


class MultiPaxos(Translator):
    MODULE = "TraceMultiPaxos"
    SKIPPED = {
        "Tick": "timers only decide when an action is taken",
        "Campaign": "an operator only decides when an action is taken",
        "StepDown": "an operator only decides when an action is taken",
        "ResumeLeadership": "a suspended leader is a leader that takes no action",
        "EntriesRead": "the specification has the whole log in memory",
        "PreVote": "it promises nothing",
        "PreVoteReply": "it promises nothing",
        "Nack": "a node may step down at any time",
        "AcceptReport": "a leader may send its proposals again at any time",
        "LearnRequest": "a node may send its entries at any time",
        "LearnQuery": "flow control",
        "LearnReport": "flow control",
        "empty message": "it has no entry, slot or read, so it is only flow control",
        "ignored message": "it is outdated, or the node declines it; any message may be lost",
        "ignored input": "a read at a node that does not lead, a run at a candidate, or a base that the log has passed",
        "rejected append": "it changes nothing",
        "call without an output": "the node crashes or the trace ends first, so the call has no effect",
    }

    def __init__(self, start):
        super().__init__(start)
        self.format = Format()
        self.nodes = {}
        # The node of the current call, its states before and after the call, and the call's messages.
        self.node = self.before = self.after = None
        self.incoming, self.outgoing = [], []
        # A read is named by the number of its line. These map a read to its index, and an output to its reads.
        self.read_indexes = {}
        self.completed = defaultdict(list)

    def constants(self):
        return {
            "Node": set(range(1, self.start["nodes"] + 1)),
            "InitialVoters": set(range(1, self.start["founders"] + 1)),
            "Window": self.start["window"],
            "WriteQuorum": self.start["write_quorum"] or 0,
            "DirectAcks": set(self.start["direct_acks"]),
            "Command": set(self.format.commands.values()),
            "Read": {step["read"] for _, step in self.steps if step["action"] == "BeginRead"},
        }

    def translate(self, lines):
        self.find_read_indexes(lines)
        for self.line in lines:
            line, self.node = self.line, self.nodes.get(self.line["node"])
            if line["kind"] == "Recover":
                self.recover(line)
                continue
            self.node.calls.append(line)
            if line["kind"] == "ReadIndex":
                self.step("BeginRead", read=line["line"])
            elif line["kind"] == "Output":
                self.translate_calls(line)
        for node in self.nodes.values():
            self.drop_calls(node)

    def drop_calls(self, node):
        for _ in node.calls:
            self.skip("call without an output")

    def find_read_indexes(self, lines):
        reads = {}
        for line in lines:
            if line["kind"] == "ReadIndex":
                reads[line["node"], line["context"]] = line["line"]
            for result in line.get("reads", []):
                read = reads[line["node"], result["context"]]
                self.read_indexes[read] = result["index"]
                self.completed[line["line"]].append((result["context"], read))

    def recover(self, line):
        base, log = line["base"]["index"], ranges(line["ballots"])
        promise = ballot(line["ballot"]) if line["ballot"] else 0
        commit = max(line["commit"], line["applied"]["index"])
        fact = new_leader(line["new_leader"])
        if self.node:
            self.drop_calls(self.node)
            self.step("SyncBeforeCrash", ballot=promise, newLeader=fact, log=log, base=base)
            if base > self.node.state.base:
                self.step("OnTrimmed" if base <= self.node.state.commit else "OnSnapshotInstalled", base=base)
        self.step("Recover", ballot=promise, newLeader=fact, log=log, base=base, commit=commit)
        ballots = {slot: it["ballot"] for it in log for slot in range(it["first"], it["last"] + 1)}
        self.nodes[line["node"]] = Node(line["boot"], State(promise, commit, base, new_leader=line["new_leader"]), ballots, promise)

    def translate_calls(self, output):
        """Translates the node's calls up to this output. Each handler sees the states before and after its call."""
        node, write = self.node, output["write"]
        written = [self.format.entry(entry) for entry in write["entries"]] if write else []
        node.log.update((entry["slot"], entry["ballot"]) for entry in written)
        node.removed_from = write and write["remove_from"]
        self.name_read_rounds()
        outgoing = [self.decode(output["node"], it["to"], it["message"]) for it in output["messages"]]
        for self.line in node.calls:
            self.before, self.after = node.state, State.of(self.line)
            end = None if self.line is output else self.after.messages
            self.incoming, self.outgoing = [], outgoing[self.before.messages : end]
            self.request_promises(lambda number: number == self.before.ballot)
            self.run_quorum_reads()
            if self.line["kind"] in self.SKIPPED:
                self.skip(self.line["kind"])
            elif self.line is not output:
                getattr(self, f"on_{snake_case(self.line['kind'])}")(self.line)
            self.send_learned()
            self.commit()
            self.change_role()
            self.request_promises(lambda number: number != self.before.ballot)
            if self.after.leading:
                self.propose()
                if self.after.current_version != self.before.current_version:
                    node.indexed.clear()
                self.start_reads()
                self.replicate()
            node.state = self.after
        node.calls = []
        self.store_new_leader()
        if node.removed_from:
            node.log = {slot: it for slot, it in node.log.items() if slot < node.removed_from}
            node.log.update((entry["slot"], entry["ballot"]) for entry in written)
        self.finish_reads(output)
        if output["acks"]:
            self.step("AcknowledgeWrite", runs={acknowledgement(ack) for ack, _ in output["acks"]})
        self.compare(output, written, outgoing)
        self.compare_view(output)

    def decode(self, sender, receiver, message):
        messages = self.format.messages(sender, receiver, message)
        if not messages:
            self.skip(variant(message)[0] if messages is None else "empty message")
        return messages or []

    def sent(self, kind):
        """Returns the distinct messages of this kind that the current call has produced."""
        return list(dict.fromkeys(m for messages in self.outgoing for m in messages if m["type"] == kind))

    # ---- Inputs

    def on_message(self, line):
        self.incoming = self.decode(line["from"], line["node"], line["message"])
        for m in self.incoming:
            if not self.deliver(m):
                self.skip("ignored message")

    def deliver(self, m):
        """Adds the step for a message. Returns whether the node has used it."""
        before, kind = self.before, m["type"]
        match kind:
            case "Prepare":
                pages = self.sent("Promise")
                for page in pages:
                    self.step("OnPrepare", m=m, next=page["next"])
                return bool(pages)
            case "Learned":
                self.node.learned[m["entry"]["slot"]].add(m)
                return True
            case "Accept" | "AcceptQuery" | "Heartbeat":
                is_used = before.ballot <= m["ballot"] <= self.after.ballot
            case "NewLeader":
                # The node follows the sender as after a query, and stores the fact with its output.
                return self.deliver(Record(type="AcceptQuery", ballot=m["ballot"]))
            case "Promise":
                is_used = m["ballot"] == before.ballot and before.role != "follower"
            case "Accepted":
                is_used = m["ballot"] == before.ballot and before.leading and m["slot"] > before.commit
            case "HeartbeatReply" | "NewLeaderAck":
                is_used = m["ballot"] == before.ballot and before.leading
            case "ReadQuery":
                is_used = True
            case "ReadReport":
                is_used = m["read"] in self.node.queried
        if is_used:
            slot = m["entry"]["slot"] if kind == "Accept" else 0
            is_removed = self.node.removed_from and slot >= self.node.removed_from
            is_dropped = slot > before.commit and not is_removed and self.node.log.get(slot, 0) < m["ballot"]
            self.step("DropAccept" if is_dropped else f"On{kind}", m=m)
        return is_used

    def on_append(self, line):
        if line["accepted"]:
            self.node.queue.append(self.format.value(line))
        else:
            self.skip("rejected append")

    def on_stored(self, line):
        """The node may also commit later slots in this call, by another rule."""
        acks = set(map(acknowledgement, line["received"]))
        last = min(line["run"]["last"], self.after.commit)
        if last <= self.before.commit:
            return self.skip("ignored input")
        for slot in range(self.before.commit + 1, last + 1):
            self.apply_reports(below=slot)
            self.step("OnStored", slot=slot, acks=acks)
        self.before = replace(self.before, commit=last)

    def on_persisted(self, line):
        self.step("OnPersisted", write=line["write"])

    def on_trimmed(self, line):
        if line["base"]["index"] <= self.before.base:
            return self.skip("ignored input")
        self.step("OnTrimmed", base=line["base"]["index"])

    def on_snapshot_installed(self, line):
        base = line["base"]["index"]
        if base <= self.before.base:
            return self.skip("ignored input")
        self.apply_reports(below=base)
        self.step("OnSnapshotInstalled", base=base)

    def on_read_index(self, line):
        leading = self.before.leading
        if line["mode"] == "Quorum":
            return  # The read waits for the next round; see name_read_rounds.
        if self.after.read_states > self.before.read_states:
            self.step("OnLeaseRead", read=line["line"])
        elif leading and self.after.leading:
            self.node.index_reads[line["context"]] = line["line"]
            # Otherwise the read gets its index once phase 1 is over, which may be later in this call.
            if leading["prepared"] >= self.before.current_version:
                self.start_reads()
        else:
            self.skip("ignored input")

    # ---- What a call has changed or sent

    def request_promises(self, has_ballot):
        for m in self.sent("Prepare"):
            if has_ballot(m["ballot"]):
                self.step("RequestPromises", first=m["first"])

    def send_learned(self):
        for m in self.sent("Learned"):
            self.step("SendLearned", slot=m["entry"]["slot"])

    def collect(self, slot, is_needed):
        """Delivers fetched values only when they are needed, because the engine does not show which it keeps."""
        for m in sorted(self.node.learned[slot], key=str):
            if is_needed(m["entry"]):
                self.step("CollectValue", m=m)

    def commit(self):
        for slot in range(max(self.before.commit, self.after.base) + 1, self.after.commit + 1):
            number = self.node.log.get(slot, 0)
            self.apply_reports(below=slot)
            if self.before.role == "candidate":
                self.collect(slot, lambda entry: entry["ballot"] == number < self.before.ballot)
            learned = {m for m in self.node.learned[slot] if m["isChosen"] and m["entry"]["ballot"] <= number}
            self.step("Commit", slot=slot, ballot=number, learned=learned)

    def change_role(self):
        before, after, node = self.before, self.after, self.node
        is_new_ballot = after.ballot > before.ballot
        campaigns = is_new_ballot and after.ballot % 10 == self.line["node"]
        for m in self.incoming if is_new_ballot else []:
            if m["type"] == "Learned" and m["entry"]["ballot"] == after.ballot:
                self.step("CollectValue", m=m)
        if before.role != "follower" and (campaigns or after.role == "follower"):
            self.step("BecomeFollower")
        if campaigns:
            self.step("Campaign", round=after.ballot // 10)
        if not after.leading:
            node.queue, node.index_reads, node.indexed = deque(), {}, set()
        elif not before.leading:
            self.step("BecomeLeader", values=self.collect_inherited())
        elif after.leading["prepared"] > before.leading["prepared"]:
            self.step("FinishNewConfig", prepared=after.leading["prepared"], values=self.collect_inherited())

    def store_new_leader(self) -> None:
        """Only the call for an output stores or sends the fact of a new leader."""
        fact = new_leader(self.after.new_leader)
        if self.after.leading and fact["ballot"] == self.after.ballot:
            if self.sent("NewLeader") or self.before.new_leader != self.after.new_leader:
                self.step("AnnounceLeader")
        elif self.sent("NewLeaderAck"):
            self.step("OnNewLeader", m=Record(fact, type="NewLeader"))

    def first_proposal(self):
        """Returns the first slot in which the current call can have proposed."""
        return max(self.before.leading["next_slot"] if self.before.leading else 0, self.after.commit + 1)

    def collect_inherited(self):
        """Returns the values that the leader has proposed again in this call, or has yet to propose."""
        leading, own = self.after.leading, self.after.ballot
        waiting = {slot: ballot(number) for slot, number in leading["inherited"]}
        inherited = set()
        for slot in range(self.first_proposal(), leading["inherited_through"] + 1):
            known, number = self.format.values[slot], own if slot < leading["next_slot"] else waiting.get(slot)
            if number:
                # A proposal that is replaced before the next output never shows its value.
                values = frozenset([known[number]] if number in known else known.values())
                self.collect(slot, lambda entry: entry["ballot"] < own and entry["value"] in values)
                inherited.add(Record(slot=slot, values=values))
        return inherited

    def propose(self):
        """A call proposes inherited values first, then no-ops, and then appended values."""
        leading, queue = self.after.leading, self.node.queue
        for slot in range(self.first_proposal(), leading["next_slot"]):
            if leading["next_slot"] - slot > len(queue):
                self.step("ReproposeOpenSlots" if slot <= leading["inherited_through"] else "ProposeNoops")
            elif (value := queue.popleft())["version"]:
                self.step("ChangeMembership", voters=value["voters"])
            else:
                self.step("ProposeOrQueue", command=value["command"])

    def replicate(self):
        number = self.after.leading["round"]
        ends = {max((it["last"] for it in m["chosenRange"]), default=0) for m in self.sent("Heartbeat")}
        is_new_round = number > (self.before.leading["round"] if self.before.leading else 0)
        for last in sorted(ends) or [0] * is_new_round:
            self.step("SendHeartbeat", round=number, last=last)
        if slots := {m["entry"]["slot"] for m in self.sent("Accept")}:
            self.step("Replicate", slots=slots)
        if self.sent("AcceptQuery"):
            self.step("SendAcceptQuery")

    # ---- Reads

    def name_read_rounds(self):
        """A round of quorum reads begins with an output, and serves the reads that have arrived before.

        A single voter sends no query, so that output may be empty and have no line. The next line then shows the round.
        """
        node, last = self.node, self.node.state.quorum_read_round
        for line in node.calls:
            if (number := line["state"]["paxos"]["quorum_read_round"]) > last:
                self.format.rounds[line["node"], node.boot, number], last = sorted(node.quorum_reads), number
            if line.get("mode") == "Quorum":
                node.quorum_reads.add(line["line"])

    def run_quorum_reads(self):
        if self.after.quorum_read_round > self.before.quorum_read_round:
            reads = self.format.rounds[self.line["node"], self.node.boot, self.after.quorum_read_round]
        else:
            reads = [m["read"] for m in self.sent("ReadQuery")]
        for read in reads:
            self.node.queried.add(read)
            self.step("RunQuorumReads", read=read)

    def start_reads(self):
        for context, read in self.node.index_reads.items():
            if context not in self.after.leading["deferred_reads"] and context not in self.node.indexed:
                self.node.indexed.add(context)
                self.step("OnReadIndex", read=read)

    def apply_reports(self, below=0, completed=()):
        """The engine shows the index of a quorum read late. It has found the index before it commits a higher slot."""
        for read in sorted(self.node.quorum_reads):
            if read in completed or read in self.node.queried and self.read_indexes.get(read, below) < below:
                self.node.quorum_reads.remove(read)
                self.node.queried.discard(read)
                self.node.resolved.add(read)
                self.step("ApplyReports", read=read, index=self.read_indexes[read])

    def finish_reads(self, output):
        self.apply_reports(completed=[read for _, read in self.completed[output["line"]]])
        for context, read in self.completed[output["line"]]:
            if self.node.index_reads.pop(context, None):
                self.step("TakeConfirmed", read=read)

    # ---- Outputs

    def compare(self, output, written, outgoing):
        after, write, node = self.after, output["write"], self.node
        state = after.compared(output)
        sent = {(it["after"], m) for it, messages in zip(output["messages"], outgoing) for m in messages}
        sent |= {(write_id, acknowledgement(ack)) for ack, write_id in output["acks"]}
        for _, read in self.completed[output["line"]]:
            if read not in node.resolved:
                sent.add((0, Record(type="ReadState", read=read, index=self.read_indexes[read])))
        if not write:
            return self.step("Compare", state=state, sent=sent)
        self.check_stored_commit(output)
        if write["remove_from"] is not None and self.before.new_leader == after.new_leader:
            raise NoAction(f"the write removes the entries from {write['remove_from']} on")
        before, node.promise = node.promise, ballot(write["ballot"]) if write["ballot"] else node.promise
        entries = {entry for entry in written if entry["slot"] > after.base}
        changes = {"id": write["id"], "ballot": node.promise if node.promise != before else 0, "entries": entries}
        self.step("Compare", state=state, sent=sent, write=changes)


TRANSLATOR = MultiPaxos
