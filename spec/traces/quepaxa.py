"""Chooses the actions of QuePaxa.tla for a run of the QuePaxa engine.

This module follows the lines, and handles restarts, snapshots, reads and the comparison. quepaxa_slots.py handles the
actions in single slots, and quepaxa_terms.py the values and messages.
"""

from collections import defaultdict, namedtuple

from quepaxa_slots import Slots, shown_by
from quepaxa_terms import NO_PROCESS, Store, Terms, report
from translator import NoAction, Record, Translator, variant

Epoch = namedtuple("Epoch", "number version voters")


class Node:
    """What the lines have shown of one process of a node."""

    def __init__(self, process, store, commit, base, reported):
        self.process, self.store, self.commit, self.base = process, store, commit, base
        # The `LeaderRun` messages that the specification has sent for this node, in any of its processes.
        self.reported = reported
        # The inputs since the last output.
        self.inputs = []
        # The content of the store and the OnPersisted step for each write. Write 0 is the recovered content.
        self.writes, self.persisted = [(store, None)], 0
        # The delivered messages, by type and slot.
        self.delivered = defaultdict(set)
        # Each epoch, slot, step and proposal that the recorder has been given.
        self.recorded = set()
        # The requests of each step of each slot that the proposer has joined, and the slots that it has decided.
        self.requests, self.decided = {}, set()
        # The number of each waiting read, by its context.
        self.reads = {}
        # The messages that need no second comparison, the last state that was compared, and the steps that compact.
        self.compared, self.state, self.compactions = set(), Record(leads=False), []


class QuePaxa(Translator):
    MODULE = "TraceQuePaxa"
    SKIPPED = {
        "Tick": "the specification has no timers",
        "Campaign": "a node may propose its claim at any time",
        "StepDown": "a leader may stop proposing at any time",
        "ResumeLeadership": "the engine ignores it",
        "Append": "a value enters the specification when a node proposes it",
        "Heartbeat": "only its progress counts",
        "HeartbeatReply": "only its progress counts",
        "Forward": "any node may propose any command",
        "ForwardQuery": "it only repeats a Forward",
        "ForwardReport": "it only repeats a Forward",
        "TimeoutNow": "the leader may propose a claim at any time",
        "Claim": "the leader may propose a claim at any time",
        "Query": "it only finds lost requests, and a request may arrive many times",
        "Report": "it only finds lost requests, and a request may arrive many times",
        "Missing": "the recorder has ignored a request, as if it were lost",
        "Lacks": "the receiver has ignored a message, as if it were lost",
        "LearnRequest": "a node may send a page at any time",
        "refusal in RunRecorded": "it only starts the slow path, which a node may start at any time",
        "ignored Stored": "a node need not count",
        "input before a crash": "without an output it has no effect",
    }

    def translate(self, lines):
        self.terms = Terms(self.start["nodes"], lines, self.append_command)
        self.nodes, self.read_count = {}, 0
        # The epoch after each committed slot.
        self.epochs = [Epoch(1, 0, set(lines[0]["membership"]["latest"]["voters"]))]
        # The specification's queries for each nonce.
        self.queries = {}
        for self.line in lines:
            self.node = self.nodes.get(self.line["node"])
            match self.line["kind"]:
                case "Recover":
                    self.on_recover(self.line)
                case "Output":
                    self.on_output(self.line)
                case _:
                    self.node.inputs.append(self.line)

    def constants(self):
        nodes = set(range(1, self.start["nodes"] + 1))
        # Only Next uses Command and Draws.
        return {"Node": nodes, "SlowDisks": nodes, "InitialVoters": self.epochs[0].voters, "Command": set(),
                "Draws": set(), "Read": set(range(1, self.read_count + 1)), "LeaderPriority": self.terms.leader_priority,
                "DirectAcks": set(self.start["direct_acks"])}

    def append_command(self, command):
        """All commands come first, because an old step may turn out to have proposed the command."""
        self.steps.insert(0, (self.line, {"action": "AppendCommand", "node": self.line["node"], "command": command}))

    # Restarts

    def on_recover(self, line):
        process, old = self.terms.start_process(line["node"], line["boot"]), self.node
        if not old:
            self.nodes[line["node"]] = Node(process, Store(), 0, 0, set())
            return
        for _ in old.inputs:
            self.skip("input before a crash")
        # The crash has lost the writes after the last write whose result was recovered.
        while not old.writes[-1][0].is_recovered_by(line):
            if len(old.writes) - 1 == old.persisted:
                raise NoAction("the recovered log differs from the durable writes")
            lost = old.writes.pop()[1]
            self.steps[:] = [step for step in self.steps if step is not lost]
        store, base = old.writes[-1][0], line["base"]["index"]
        self.compact(base)
        registers = {slot: self.register(store, slot) for slot in store.entries if slot > base}
        commit = max(line["commit"], line["applied"]["index"], *(slot for slot, it in registers.items() if not it))
        registers = {register for slot, register in registers.items() if slot > commit}
        self.step("Restart", commit=commit, registers=registers)
        self.nodes[line["node"]] = Node(process, store, commit, base, old.reported)
        self.nodes[line["node"]].recorded = {shown for register in registers for shown in shown_by(register)}

    def register(self, store, slot):
        return self.terms.register(store.entries[slot], store.states.get(slot))

    def compact(self, base):
        node = self.node
        if base > node.base:
            self.step("OnSnapshotInstalled" if base > node.commit else "OnTrimmed", slot=base)
            node.compactions.append(self.steps[-1])
            node.base, node.commit = base, max(node.commit, base)

    # An output, and the inputs before it

    def on_output(self, output):
        node, first_step = self.node, len(self.steps)
        for line in node.inputs:
            if line["kind"] == "Append":
                self.terms.append(line["payload"])
        node.store, changed = node.store.after(output["write"]) if output["write"] else (node.store, set())
        self.extend_epochs(output["commit"])
        registers = {self.register(node.store, slot) for slot in changed & node.store.entries.keys()} - {None}
        sent = [self.terms.messages(output["node"], it["to"], it["message"]) for it in output["messages"]]
        self.slots = slots = Slots(self, registers, sent)
        for self.line in node.inputs:
            self.replay_input(self.line)
            slots.advance(self.line["state"]["commit"])
        self.line, node.inputs = output, []
        # The messages are in the order of their creation, and each has the prefix of that moment.
        for outgoing, messages in zip(output["messages"], sent):
            slots.advance(outgoing["message"]["progress"]["decided_through"])
            for m in messages:
                self.replay_sending(m)
        slots.advance(output["commit"])
        slots.finish_slots(lambda epoch, slot: True)
        slots.propose_through(output["state"]["last"])
        self.run_reads(output)
        if output["acks"]:
            self.step("AcknowledgeWrite", runs={ack.message(ack.round) for ack, _ in output["acks"]})
        if output["write"]:
            self.step("OnPersisted")
            node.writes.append((node.store, self.steps[-1]))
        self.compare(output, changed, registers, has_steps=len(self.steps) > first_step)
        self.compare_view(output)

    def extend_epochs(self, commit):
        for slot in range(len(self.epochs), commit + 1):
            if slot not in self.node.store.entries:
                raise NoAction(f"slot {slot} is committed without an entry")
            value, (number, version, voters) = self.terms.value(self.node.store.entries[slot]), self.epochs[-1]
            is_change, is_claim = bool(value.voters), value.leader != NO_PROCESS
            self.epochs.append(Epoch(number + is_change + is_claim, version + is_change, value.voters or voters))

    def replay_input(self, line):
        match line["kind"]:
            case "Message":
                self.on_message(line)
            case "EntriesRead":
                # The recorder may have deferred any earlier request.
                self.slots.respond({m for (kind, _), it in self.node.delivered.items() if kind == "Record" for m in it})
            case "Stored" if line["state"]["commit"] > self.node.commit:
                self.slots.advance(line["run"]["last"], {ack.message(ack.round) for ack in line["received"]})
            case "Stored":
                self.skip("ignored Stored")
            case "Persisted":
                self.node.persisted = max(self.node.persisted, line["write"])
            case "ReadIndex":
                self.read_count += 1
                self.node.reads[line["context"]] = self.read_count
                self.step("OnRead", read=self.read_count)
                if self.slots.is_alone:
                    # A single voter may respond to itself before it proposes the commands of the same output.
                    self.send_queries([self.read_count])
            case "Trimmed" | "SnapshotInstalled":
                if (base := line["base"]["index"]) > self.node.commit:
                    self.slots.finish_slots(lambda epoch, slot: slot <= base or epoch < self.epochs[base].number)
                self.compact(base)
            case kind:
                self.skip(kind)

    def on_message(self, line):
        node, sender, (kind, body) = self.node, line["from"], variant(line["message"]["body"])
        messages = self.terms.all_messages(sender, line["node"], line["message"], node.commit)
        for m in messages:
            node.delivered[m.type, m.slot].add(m)
        match kind:
            case "Record":
                self.slots.respond({m for m in messages if m.type == kind})
            case "RecordRun":
                for m in [m for m in messages if m.type == kind]:
                    self.slots.confirm(m)
            case "ReadQuery":
                for query in self.queries[sender, body["boot"], body["number"]]:
                    if report(query, line["node"], line["state"]["last"]) not in node.compared:
                        self.step("OnReadQuery", message=query)
            case "ReadReport":
                for m in self.reports_of(sender, line["node"], body):
                    node.delivered[kind, m.id].add(m)
            case "RunRecorded" if body["refused"]:
                self.skip("refusal in RunRecorded")
            case "RunRecorded" | "Recorded" | "Decided" | "Learned":
                pass
            case _:
                self.skip(kind)

    def replay_sending(self, m):
        if m.type == "Record":
            self.slots.send_request(m)
        elif m.type == "Decided" and (m.epoch, m.slot) in self.slots.announced:
            self.slots.finish_slots(lambda epoch, slot: (epoch, slot) == (m.epoch, m.slot))
        elif m.type == "Learned" and m not in self.node.compared:
            self.send_page(m)

    def send_page(self, m):
        """If the slot is compacted by now, the engine has read the page before that."""
        self.step("SendPage", message=m)
        self.node.compared.add(m)
        if later := [step for step in self.node.compactions if step[1]["slot"] >= m.slot]:
            page = self.steps.pop()
            self.steps.insert(self.steps.index(later[0]), page)

    # Reads

    def run_reads(self, output):
        node, n = self.node, output["node"]
        bodies = [variant(it["message"]["body"]) for it in output["messages"]]
        nonces = {(n, body["boot"], body["number"]) for kind, body in bodies if kind == "ReadQuery"} - self.queries.keys()
        # A new round is a query for each waiting read. A single voter asks only itself.
        if nonces or self.slots.is_alone:
            self.queries |= dict.fromkeys(nonces, self.send_queries(node.reads.values()))
        for state in output["reads"]:
            read = node.reads.pop(state["context"])
            self.step("ApplyReports", read=read, received=node.delivered["ReadReport", read])
            self.step("TakeReady", read=read, index=state["index"])

    def send_queries(self, reads):
        queries = [Record(type="ReadQuery", id=read, version=self.epochs[self.node.commit].version) for read in reads]
        for query in queries:
            self.step("NextQuery", read=query.id)
            self.step("OnReadQuery", message=query)
        return queries

    def reports_of(self, sender, receiver, body):
        queries = self.queries[receiver, body["nonce"]["boot"], body["nonce"]["number"]]
        return [report(query, sender, body["last_slot"]) for query in queries]

    # The comparison

    def compare(self, output, changed, registers, has_steps):
        """A request was compared in its own step. Any other message but a response is compared only once."""
        node, n, state = self.node, output["node"], output["state"]
        self.check_stored_commit(output)
        if unwritten := {slot for slot in self.slots.learned if slot > node.base} - node.store.entries.keys():
            raise NoAction(f"slot {min(unwritten)} is committed without an entry")
        messages, responses = self.slots.reports | self.slots.proposed, set()
        responses |= {Record(message=ack.message(ack.round), write=after) for ack, after in output["acks"]}
        for outgoing in output["messages"]:
            kind, body = variant(outgoing["message"]["body"])
            messages.update(self.reports_of(n, outgoing["to"], body) if kind == "ReadReport" else ())
            for m in self.terms.all_messages(n, outgoing["to"], outgoing["message"]):
                if m.type in ("Recorded", "RunRecorded"):
                    responses.add(Record(message=m, write=outgoing["after"]))
                elif m.type != "Record" and m not in node.reported:
                    messages.add(m)
        messages -= node.compared
        node.compared |= messages
        node.reported |= self.slots.reports
        state = Record(commit=output["commit"], base=state["base"], last=state["last"], voters=frozenset(state["voters"]),
                       known=state["ballot"]["round"], leads=state["role"] == "Leader")
        if has_steps or messages or responses or state != node.state:
            slots = ({slot for slot in changed if slot > node.base} | self.slots.learned) & node.store.entries.keys()
            entries = {Record(slot=slot, value=self.terms.value(node.store.entries[slot])) for slot in slots}
            self.step("Output", state=state, write=len(node.writes) - 1, replaced=changed, registers=registers,
                      entries=entries, messages=messages, responses=responses)
        node.state = state


TRANSLATOR = QuePaxa
