"""Translates the lines of a Raft run into the steps of TraceRaft.tla.

Some choices of the engine show only in its next output, for example whether it has ignored a request for its vote. So
the translator looks ahead to that output.
"""

from dataclasses import dataclass, field

from raft_values import Disk, State, Values, acknowledgement, ballot, fits, kind_of, log_id, range_of
from translator import NoAction, Record, Translator, snake_case, variant

NO_OUTPUT = {"messages": [], "reads": [], "acks": []}


@dataclass
class Process:
    """What the translator remembers of a node until its next restart."""

    state: State = State()
    # The disk after each write that is in flight, and after the last durable write, by the id of the write.
    disks: dict = field(default_factory=lambda: {0: Disk()})
    # The length of the specification's `tables`.
    applied: int = 0
    # The next output, and those of its entries and acknowledgements for which no action was taken yet.
    output: dict | None = None
    unsent: list = field(default_factory=list)
    # At a candidate, the votes that it has received. Otherwise None.
    votes: list | None = None
    # At a leader, the peers that have acknowledged an entry, and the latest heartbeat round.
    acknowledged: set = field(default_factory=set)
    round: int = 0
    # At a follower, the last Append since the last output, and whether another input may have changed the reply.
    last_append: dict | None = None
    is_reply_outdated: bool = False
    # The highest `prev` of the Appends that the follower may still keep.
    early_prev: int | None = None
    # By context: the id and the preceding round of each ReadIndex, and the rounds that began after each quorum read.
    index_reads: dict = field(default_factory=dict)
    quorum_reads: dict = field(default_factory=dict)
    # The id of the latest round of queries.
    query: int = 0


class RaftTranslator(Translator):
    MODULE = "TraceRaft"
    # Any of these lines may still lead to a campaign, a victory or a resignation; see `follow_role`.
    SKIPPED = {
        "Tick": "the specification has no clock",
        "Campaign": "only a request; a campaign shows in the ballot",
        "StepDown": "only a request; a resignation shows in the role",
        "ResumeLeadership": "a suspended leader is a leader that sends nothing",
        "EntriesRead": "the specification's log is in memory; the entries are compared when they are sent",
        "rejected proposal": "the engine has appended nothing",
        "rejected read": "the node does not lead, and ignores the read",
        "ignored message": "the engine may ignore any message, as if the network had lost it",
        "ignored Stored": "a follower need not count",
        "PreVote": "it changes nothing, and any node may campaign at any time",
        "PreVoteReply": "it promises nothing; a higher term in it leads to OnNack",
        "TimeoutNow": "any node may campaign at any time; a higher term in it leads to OnNack",
        "Nack": "any node may enter any term; a higher term in it leads to OnNack",
        "DeniedVote": "a candidate may give up at any time",
        "Conflict": "it only tells the leader what to send, and a leader may send any part of its log",
        "Early": "like Conflict",
        "Missing": "like Conflict",
        "Fetch": "any node may send committed entries without a request",
        "EmptyFetched": "it has no entries; a higher term in it leads to OnNack",
    }

    def __init__(self, start):
        super().__init__(start)
        self.processes = {node: Process() for node in range(1, start["nodes"] + 1)}
        self.values = Values()
        # The current line's process, and its state before and after the line.
        self.process = self.before = self.after = None

    def constants(self):
        return {
            "Node": set(self.processes),
            "Founders": set(range(1, self.start["founders"] + 1)),
            "WriteQuorum": self.start["write_quorum"] or 0,
            "DirectAcks": set(self.start["direct_acks"]),
            "Command": set(self.values.commands.values()),
            "Read": set(range(1, self.values.reads + 1)),
        }

    def translate(self, lines):
        outputs, following = {}, {}
        for line in reversed(lines):
            if line["kind"] in ("Output", "Recover"):
                following[line["node"]] = line if line["kind"] == "Output" else NO_OUTPUT
            outputs[line["line"]] = following.get(line["node"], NO_OUTPUT)
        for self.line in lines:
            self.process = self.processes[self.line["node"]]
            if self.line["kind"] == "Recover":
                self.on_recover(self.line)
            else:
                self.translate_call(self.line, outputs[self.line["line"]])

    def translate_call(self, line, output):
        process = self.process
        self.before, self.after = process.state, State.of(line["state"])
        if process.output is not output:
            sent = (self.message(line["node"], it["to"], it["message"]) for it in output["messages"])
            process.output, process.unsent = output, [m for m in sent if m and m["type"] in ("Append", "Fetched")]
            process.unsent += [acknowledgement(ack) for ack, _ in output["acks"]]
        # A message that fits the state only before this line was created in an earlier step.
        self.send([m for m in process.unsent if fits(m, self.before) and not fits(m, self.after)])
        # A leader checks its quorum before it handles an input.
        if self.before.leads and not self.after.leads and line["kind"] != "SnapshotInstalled":
            self.step("StepDown")
        if line["kind"] in self.SKIPPED:
            self.skip(line["kind"])
        else:
            getattr(self, f"on_{snake_case(line['kind'])}")(line)
        self.follow_role(line)
        process.state = self.after

    def has_campaigned(self):
        return self.after.vote == self.line["node"] and self.after.term > self.before.term

    def follow_role(self, line):
        """Takes the actions that the engine may take at the end of any step."""
        process, before, after = self.process, self.before, self.after
        if self.has_campaigned():
            self.step("Campaign")
            process.votes = []
        elif after.leads and not before.leads:
            # Votes are delivered only now, because the state does not show whether a candidate has counted them.
            for vote in process.votes or []:
                self.step("OnVote", message=vote)
            self.step("CountOwnVote", role="leader")
            process.votes, process.acknowledged, process.round = None, set(), 0
        elif after.leads and after.last > before.last and line["kind"] != "Append":
            self.step("LeaveJointConfig")
        elif before.leads and not after.leads and line["kind"] == "SnapshotInstalled":
            self.step("StepDown")
        elif process.votes is not None and not (after.is_candidate and after.vote == line["node"]):
            self.end_campaign()
        for peer in sorted(process.acknowledged):
            if (after.match or {}).get(peer) == 0:
                self.step("ResetProgress", peer=peer)
                process.acknowledged.remove(peer)

    def end_campaign(self):
        self.step("StepDown")
        self.process.votes = None

    def message(self, sender, receiver, message):
        """Returns None for a kind of message that the specification does not have."""
        return None if kind_of(message)[0] in self.SKIPPED else self.values.message(sender, receiver, message)

    # Inputs

    def on_message(self, line):
        process, (kind, body) = self.process, kind_of(line["message"])
        m = self.message(line["from"], line["node"], line["message"])
        # The term after the message, and before a campaign in the same step.
        term = self.after.term - self.has_campaigned()
        if not m:
            self.skip(kind)
            revealed = body.get("term") or ballot(body.get("promised") or body.get("ballot"))[0]
            if kind in ("Nack", "PreVoteReply", "TimeoutNow", "EmptyFetched") and revealed == term > self.before.term:
                self.step("OnNack", term=term)
        elif self.is_ignored(m, term):
            self.skip("ignored message")
        elif kind == "Vote":
            process.votes.append(m)
        elif kind == "Append":
            self.deliver_append(m)
        else:
            self.step(f"On{kind}", message=m)
            process.is_reply_outdated |= kind in ("Heartbeat", "Fetched")
            if kind == "AppendReply" and m["through"]:
                process.acknowledged.add(m["from"])
        if process.early_prev is not None:
            self.step("AcceptEarly")
            if self.after.commit >= process.early_prev:
                process.early_prev = None

    def is_ignored(self, m, term):
        after = self.after
        match m["type"]:
            case "Append" | "Heartbeat":
                return m["term"] != term
            case "RequestVote":
                replies = self.replies_to(m)
                return m["term"] != term or not any(kind in ("Vote", "DeniedVote") for kind, _ in replies)
            case "Vote":
                return m["term"] != term or self.process.votes is None
            case "AppendReply":
                is_counted = after.match is None or after.match.get(m["from"], -1) >= m["through"]
                return m["term"] != term or not after.leads or not is_counted
            case "HeartbeatReply":
                return m["term"] != term or not after.leads
            case "ReadReport":
                # Rounds overlap, so a report of an earlier round may still serve a batch.
                return not any(m["id"] in rounds for rounds in self.process.quorum_reads.values())
        return False

    def replies_to(self, m):
        """Returns the messages of the next output for the sender and the term of `m`."""
        sent = (kind_of(it["message"]) for it in self.process.output["messages"] if it["to"] == m["from"])
        return [(kind, body) for kind, body in sent if ballot(body.get("ballot"))[0] == m["term"]]

    def deliver_append(self, m):
        process = self.process
        kept = [body["outcome"]["Early"]["prev"] for kind, body in self.replies_to(m) if kind == "Early"]
        if m["entries"] and m["prev"] in kept:
            self.step("KeepEarly", message=m)
            process.early_prev = max(process.early_prev or 0, m["prev"])
        else:
            self.step("OnAppend", message=m)
            process.last_append, process.is_reply_outdated = m, False

    def on_append(self, line):
        kind, body = variant(line["payload"])
        if not line["accepted"]:
            self.skip("rejected proposal")
        elif kind == "Membership":
            self.step("AppendMembership", target=set(body["membership"]["voters"]), voters=self.after.voters)
        else:
            self.step("OnPropose", command=self.values.command(line["payload"]))

    def on_stored(self, line):
        if self.after.commit == self.before.commit:
            return self.skip("ignored Stored")
        self.step("OnStored", last=line["run"]["last"], acks=set(map(acknowledgement, line["received"])))
        self.process.is_reply_outdated = True

    def on_persisted(self, line):
        self.step("OnPersisted", write=line["write"])
        self.process.disks = {id: disk for id, disk in self.process.disks.items() if id >= line["write"]}

    def on_read_index(self, line):
        process, context = self.process, line["context"]
        if line["mode"] == "Quorum":
            process.quorum_reads[context] = set()
            self.begin_silent_round()
        elif not self.after.leads:
            self.skip("rejected read")
        elif line["mode"] == "Lease" and {"context": context, "index": self.after.commit} in process.output["reads"]:
            self.step("OnLeaseRead", read=self.values.new_read(), index=self.after.commit)
            process.index_reads[context] = None
        else:
            process.index_reads[context] = self.values.new_read(), process.round
            self.step("OnReadIndex", read=process.index_reads[context][0])

    def begin_round(self, read):
        self.step("SendReadQueries", read=read)
        for rounds in self.process.quorum_reads.values():
            rounds.add(read)

    def begin_silent_round(self):
        """No message shows when a single voter begins a round of queries."""
        if self.process.quorum_reads and self.after.voters == {self.line["node"]}:
            self.begin_round(self.values.new_read())

    # Snapshots and restarts. The engine does not see the state machine, so Apply is taken only when it is needed.

    def apply(self, index):
        if index > self.process.applied:
            self.step("Apply", index=index)
            self.process.applied = index

    def on_trimmed(self, line):
        self.apply(line["base"]["index"])
        if line["base"]["index"] > self.before.base:
            self.step("OnTrimmed", index=line["base"]["index"])

    def on_snapshot_installed(self, line):
        self.step("InstallSnapshot", last=log_id(line["base"]))
        self.step("OnSnapshotInstalled")
        self.process.applied, self.process.is_reply_outdated = line["base"]["index"], True

    def on_recover(self, line):
        old, base, applied = self.process, line["base"]["index"], line["applied"]["index"]
        terms = {(i, run["ballot"]["round"]) for run in line["ballots"] for i in range(run["first"], run["last"] + 1)}
        if base == applied > old.applied:
            # The tables may be a snapshot. If the log was trimmed before the crash, it has no entry at that index.
            self.step("InstallSnapshot", last=log_id(line["applied"]))
            if applied not in dict(terms):
                self.step("OnSnapshotInstalled")
        else:
            self.apply(applied)
            if base > old.state.base:
                self.step("OnTrimmed", index=base)
        term, vote = ballot(line["ballot"])
        found = {"term": term, "vote": vote, "commit": line["commit"], "terms": {it for it in terms if it[0] > applied}}
        survivor = max((id for id, disk in old.disks.items() if disk.summary(applied) == found), default=min(old.disks))
        self.step("Recover", survivor=survivor, applied=log_id(line["applied"]), **found)
        state = State(term=term, vote=vote, base=base)
        self.processes[line["node"]] = Process(state, {0: old.disks[survivor]}, applied)

    # Outputs

    def on_output(self, line):
        process, state = self.process, self.after
        sent = [(acknowledgement(ack), after) for ack, after in line["acks"]]
        for it in line["messages"]:
            kind, body = kind_of(it["message"])
            if m := self.message(line["node"], it["to"], it["message"]):
                sent.append((m, it["after"]))
            else:
                self.skip(kind)
            if kind == "PreVote" and body["ballot"]["round"] > state.term and process.votes is not None:
                self.end_campaign()
        for m, _ in sent:
            self.prepare(m)
        self.send(process.unsent, {m["to"] for m, _ in sent if m["type"] == "Heartbeat"})
        self.begin_silent_round()
        for read in line["reads"]:
            self.take_read(read["context"], read["index"])
        if line["write"]:
            self.take_write(line["write"])
        role = "leader" if state.leads else "follower" if process.votes is None else "candidate"
        fields = {name: getattr(state, name) for name in ("term", "vote", "base", "last")}
        expected = Record(fields, role=role, commit=line["commit"], match=frozenset((state.match or {}).items()))
        self.step("Output", state=expected, query=process.query, messages=sent)
        self.compare_view(line)
        process.last_append, process.is_reply_outdated = None, False

    def prepare(self, m):
        """Takes the actions that only a message of the output reveals."""
        process = self.process
        if m["type"] == "Heartbeat":
            self.start_rounds(m["round"])
        elif m["type"] == "ReadQuery" and m["id"] != process.query:
            process.query = m["id"]
            self.begin_round(m["id"])
        elif m["type"] == "AppendReply" and process.is_reply_outdated and process.last_append:
            # The engine computes one reply at the end of a batch. It equals the reply to a duplicate of an Append.
            self.step("OnAppend", message=process.last_append)

    def start_rounds(self, through):
        while self.process.round < through:
            self.step("StartRound")
            self.process.round += 1

    def send(self, messages, notified=frozenset()):
        """Takes the actions that send these messages, and heartbeats to the `notified` peers."""
        if acks := {m for m in messages if m["type"] == "Acknowledgement"}:
            self.step("AcknowledgeWrite", runs=acks)
        appends = [m for m in messages if m["type"] == "Append"]
        if appends or notified:
            peers, ranges = {m["to"] for m in appends}, set(map(range_of, appends))
            self.step("Replicate", peers=peers, ranges=ranges, notified=notified)
        for m in messages:
            if m["type"] == "Fetched":
                self.step("OnFetch", peer=m["to"], prev=m["prev"], last=range_of(m)[1])
        self.process.unsent = [m for m in self.process.unsent if m not in messages]

    def take_read(self, context, index):
        process = self.process
        if context in process.quorum_reads:
            self.step("TakeReady", rounds=process.quorum_reads.pop(context), index=index)
        elif context not in process.index_reads:
            raise NoAction(f"a read index for the unknown context {context}")
        elif waiting := process.index_reads.pop(context):
            # A leader that is a write quorum by itself may confirm a round without any heartbeat.
            self.start_rounds(waiting[1] + 1)
            self.step("TakeConfirmed", read=waiting[0], index=index)

    def take_write(self, write):
        disks, base = self.process.disks, self.after.base
        written = {entry["index"]: self.values.entry(entry) for entry in write["entries"]}
        disk = disks[write["id"]] = disks[max(disks)].after(write, written)
        last = max([base, *disk.entries])
        # The comparison includes the last entry that the write leaves unchanged.
        prev = max(base, min(written, default=last + 1) - 2)
        entries = tuple(entry for index, entry in sorted(disk.entries.items()) if index > prev)
        stored = {"term": disk.term, "vote": disk.vote, "commit": disk.commit, "last": last, "entries": entries}
        self.step("Write", id=write["id"], prev=prev, stored=Record(stored, voters=self.after.voters))


TRANSLATOR = RaftTranslator
