"""Chooses the actions of QuePaxa.tla for a run of the QuePaxa engine.

The engine may ignore or defer a request, and a trace does not show its proposer's state. So the translator collects a
node's inputs until the next output, and takes only the actions whose effects that output shows:

    a response                                  OnRecord, OnRecordRun or OnReadQuery, at the input that has caused it
    a proposal in a register that no peer sent  ProposeRun, or OnRecord of the node's own request
    a request of a new step                     JoinSlot, or else FinishStep or OnResponse with the delivered responses
    a decision, or a higher commit index        FinishStep, DecideOpenSlots, OnLeaderRun, OnDecided or OnLearned
"""

from collections import defaultdict, namedtuple
from itertools import count

from quepaxa_terms import FIRST_STEP, NO_PROCESS, NO_PROPOSAL, Store, Terms, leader_run, report, request
from translator import NoAction, Record, Translator, variant

# A proposal that a recorder has been given.
Given = namedtuple("Given", "epoch slot step proposal")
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
    VIEW = "View"
    SKIPPED = {
        "Tick": "the specification has no timers",
        "Campaign": "a node may propose its claim at any time",
        "StepDown": "a leader may stop proposing at any time",
        "ResumeLeadership": "the engine ignores it",
        "Append": "a value enters the specification when a node proposes it",
        "Heartbeat": "only its progress counts",
        "HeartbeatReply": "only its progress counts",
        "Forward": "any node may propose any command",
        "TimeoutNow": "the leader may propose a claim at any time",
        "Claim": "the leader may propose a claim at any time",
        "Query": "it only finds lost requests, and a request may arrive many times",
        "Report": "it only finds lost requests, and a request may arrive many times",
        "Missing": "the recorder has ignored a request, as if it were lost",
        "Lacks": "the receiver has ignored a message, as if it were lost",
        "LearnRequest": "a node may send a page at any time",
        "refusal in RunRecorded": "it only starts the slow path, which a node may start at any time",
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
        return {"Node": nodes, "SlowDisks": nodes, "InitialVoters": self.epochs[0].voters, "Command": set(), "Draws": set(),
                "Read": set(range(1, self.read_count + 1)), "LeaderPriority": self.terms.leader_priority}

    def append_command(self, command):
        self.steps.insert(0, (self.line, {"action": "AppendCommand", "node": self.line["node"], "command": command}))

    @property
    def epoch(self):
        return self.epochs[self.node.commit].number

    @property
    def is_alone(self):
        return self.epochs[self.node.commit].voters == {self.node.process.node}

    # Restarts

    def on_recover(self, line):
        process, old = self.terms.start_process(line["node"], line["boot"]), self.node
        if not old:
            self.nodes[line["node"]] = Node(process, Store(), 0, 0, set())
            return
        for _ in old.inputs:
            self.skip("input before a crash")
        while not old.writes[-1][0].is_recovered_by(line):
            if len(old.writes) - 1 == old.persisted:
                raise NoAction("the recovered log differs from the durable writes")
            lost = old.writes.pop()[1]
            self.steps[:] = [step for step in self.steps if step is not lost]
        store, base = old.writes[-1][0], line["base"]["index"]
        self.compact(base)
        registers = {slot: self.terms.register(it, store.states.get(slot)) for slot, it in store.entries.items() if slot > base}
        commit = max(line["commit"], line["applied"]["index"], *(slot for slot, it in registers.items() if not it))
        registers = {register for slot, register in registers.items() if slot > commit}
        self.step("Restart", commit=commit, registers=registers)
        self.nodes[line["node"]] = Node(process, store, commit, base, old.reported)
        self.nodes[line["node"]].recorded = {shown for register in registers for shown in shown_by(register)}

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
        changed = self.read_output(output)
        for self.line in node.inputs:
            self.replay_input(self.line)
            self.advance(self.line["state"]["commit"])
        self.line, node.inputs = output, []
        for outgoing, messages in self.sent:
            self.advance(outgoing["message"]["progress"]["decided_through"])
            self.replay_messages(messages)
        self.advance(output["commit"])
        self.finish_slots(lambda epoch, slot: True)
        self.propose_through(output["state"]["last"])
        self.run_reads(output)
        if output["write"]:
            self.step("OnPersisted")
            node.writes.append((node.store, self.steps[-1]))
        self.compare(output, changed, has_steps=len(self.steps) > first_step)

    def read_output(self, output):
        """Notes what the output shows of the steps before it. Returns the slots that its write changes."""
        node, n = self.node, output["node"]
        node.store, changed = node.store.after(output["write"]) if output["write"] else (node.store, set())
        entries, states = node.store.entries, node.store.states
        self.registers = {self.terms.register(entries[slot], states.get(slot)) for slot in changed & entries.keys()} - {None}
        for slot in range(len(self.epochs), output["commit"] + 1):
            if slot not in entries:
                raise NoAction(f"slot {slot} is committed without an entry")
            value, (number, version, voters) = self.terms.value(entries[slot]), self.epochs[-1]
            is_change, is_claim = bool(value.voters), value.leader != NO_PROCESS
            self.epochs.append(Epoch(number + is_change + is_claim, version + is_change, value.voters or voters))
        self.sent = [(it, self.terms.messages(n, it["to"], it["message"])) for it in output["messages"]]
        of_type = lambda kind: [m for _, messages in self.sent for m in messages if m.type == kind]
        self.confirmed = {(m.epoch, m.slot) for m in of_type("RunRecorded")}
        self.announced = {(m.epoch, m.slot): m for m in of_type("Decided")}
        self.responses = [messages for _, messages in self.sent if messages and messages[0].type == "Recorded"]
        self.shown = {shown for register in self.registers for shown in shown_by(register)}
        self.learned, self.reports, self.proposed = set(), set(), set()
        return changed

    def replay_input(self, line):
        match line["kind"]:
            case "Message":
                self.on_message(line)
            case "EntriesRead":
                self.respond({m for (kind, _), messages in self.node.delivered.items() if kind == "Record" for m in messages})
            case "Persisted":
                self.node.persisted = max(self.node.persisted, line["write"])
            case "ReadIndex":
                self.read_count += 1
                self.node.reads[line["context"]] = self.read_count
                self.step("OnRead", read=self.read_count)
            case "Trimmed" | "SnapshotInstalled":
                if (base := line["base"]["index"]) > self.node.commit:
                    self.finish_slots(lambda epoch, slot: slot <= base or epoch < self.epochs[base].number)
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
                self.respond({m for m in messages if m.type == kind})
            case "RecordRun":
                for m in [m for m in messages if m.type == kind and (m.epoch, m.slot) in self.confirmed]:
                    self.confirmed.remove((m.epoch, m.slot))
                    self.record("OnRecordRun", m, Given(m.epoch, m.slot, FIRST_STEP, self.terms.leader_proposal(m.value)))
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

    # The recorder

    def respond(self, requests):
        """Records the requests that the next responses in the output belong to."""
        requests = {(m["from"], m.epoch, m.slot, m.step): m for m in requests}
        key = lambda response: (response.to, response.epoch, response.slot, response.asked)
        while self.responses and all(key(response) in requests for response in self.responses[0]):
            for response in self.responses.pop(0):
                m = requests.pop(key(response))
                given = Given(m.epoch, m.slot, m.step, m.proposal)
                # The node's own request may have waited for the log store too.
                self.record_own(shown_by(response) - {given})
                self.record("OnRecord", m, given)

    def record(self, action, m, given):
        self.step(action, message=m)
        if given not in self.node.recorded:
            self.node.recorded.add(given)
            self.offer_own_request(m.epoch, m.slot)

    def record_own(self, shown):
        """Takes the proposals that no peer has sent from the node's own proposer. The leader's are left out."""
        node = self.node
        for given in sorted(shown - node.recorded, key=lambda given: (*given[:3], given.proposal.priority)):
            if not self.is_fast(given):
                m = request(node.process, node.process.node, *given)
                self.send_request(m, is_recorded=True)
                self.step("OnRecord", message=m)
                node.recorded.add(given)

    def offer_own_request(self, epoch, slot):
        steps = self.node.requests.get((epoch, slot))
        if steps and epoch == self.epoch and not any(m.to == m["from"].node for m in steps[max(steps)]):
            self.step("OnOwnRequest", slot=slot, step=max(steps))

    def shown_in(self, epoch, slot):
        return {shown for shown in self.shown if shown[:2] == (epoch, slot)}

    # The leader and the proposer

    def is_fast(self, given):
        return given.step == FIRST_STEP and given.proposal.priority == self.terms.leader_priority

    def propose_through(self, last):
        for given in sorted(filter(self.is_fast, self.shown - self.node.recorded), key=lambda given: given.slot):
            epoch, slot, _, proposal = given
            if slot <= last and epoch == self.epoch:
                self.step("ProposeRun", epoch=epoch, slot=slot, value=proposal.value)
                self.proposed.add(Record(type="RecordRun", epoch=epoch, slot=slot, value=proposal.value))
                self.node.recorded.add(given)

    def replay_messages(self, messages):
        for m in messages:
            if m.type == "Record":
                self.send_request(m)
            elif m.type == "Decided" and (m.epoch, m.slot) in self.announced:
                self.finish_slots(lambda epoch, slot: (epoch, slot) == (m.epoch, m.slot))
            elif m.type == "Learned" and m not in self.node.compared:
                self.send_page(m)

    def send_request(self, m, is_recorded=False):
        """Adds a request to the step that sends it. That step may be old, since the engine can delay a request."""
        self.join_through(m.slot if m.epoch == self.epoch else 0)
        steps = self.node.requests.get((m.epoch, m.slot))
        if steps is None:
            raise NoAction(f"a request in a slot that is closed: {m}")
        if m.step in steps:
            steps[m.step].add(m)
            return
        if 0 in steps:
            steps[m.step] = steps.pop(0)
        else:
            received = {it for it in self.node.delivered["Recorded", m.slot] if it.asked == max(steps)}
            steps[m.step] = set()
            self.step("NextStep", slot=m.slot, requests=steps[m.step], received=received, persisted=self.node.persisted)
        steps[m.step].add(m)
        if not is_recorded:
            self.record_own({shown for shown in self.shown_in(m.epoch, m.slot) if shown.step <= m.step})
            self.offer_own_request(m.epoch, m.slot)

    def join_through(self, last):
        """Joins slots in order. No request shows a slot that all peers have decided, so its step is 0 for now.

        A single voter sends no requests at all. It resumes all its registers before it changes any.
        """
        node = self.node
        for slot in count(node.commit + 1):
            if (self.epoch, slot) in node.requests:
                continue
            resumed = max([0, *(it.step for it in node.recorded if self.is_alone and it[:2] == (self.epoch, slot))])
            if slot > last and not resumed:
                return
            self.propose_through(slot)
            node.requests[self.epoch, slot] = {resumed: (requests := set())}
            self.step("JoinSlot", slot=slot, requests=requests)
            if resumed:
                self.offer_own_request(self.epoch, slot)

    def finish_slots(self, is_due):
        """Takes the remaining own requests and announced decisions of some slots of the current epoch."""
        for key in sorted({shown[:2] for shown in self.shown} | self.announced.keys()):
            if key[0] == self.epoch and key[1] > self.node.commit and is_due(*key):
                self.record_own(self.shown_in(*key))
                if key in self.announced:
                    self.decide(key[1], {self.announced.pop(key)})

    def decide(self, slot, announced):
        node = self.node
        if self.is_alone and (announced or not node.state.leads):
            self.join_through(slot)
        step = max(node.requests.get((self.epoch, slot), [0]))
        received = node.delivered["RunRecorded", slot] | {m for m in node.delivered["Recorded", slot] if m.asked == step}
        self.step("Decide", slot=slot, announced=announced, received=received, persisted=node.persisted)
        node.decided.add((self.epoch, slot))

    # The learner

    def advance(self, commit):
        """Extends the prefix slot by slot, each time from a source that has the slot."""
        node = self.node
        if commit <= node.commit:
            return
        if commit >= len(self.epochs):
            raise NoAction(f"slot {commit} is reported as decided, but no output commits it")
        # The slots above the end of the epoch come first, because they become void.
        self.finish_slots(lambda epoch, slot: self.epochs[min(slot - 1, commit)].number > epoch)
        for slot in range(node.commit + 1, commit + 1):
            self.finish_slots(lambda _, due: due == slot)
            ballot = node.store.entries.get(slot, {}).get("ballot", {})
            runs = node.delivered["LeaderRun", slot] & {leader_run(self.epoch, slot)} if ballot.get("node") else ()
            decisions = [m for m in node.delivered["Decided", slot] if m.epoch == self.epoch]
            sources = [*runs, *decisions, *node.delivered["Learned", slot]]
            if (self.epoch, slot) not in node.decided:
                self.step(f"On{sources[0].type}", message=sources[0]) if sources else self.decide(slot, set())
            if ballot.get("node"):
                self.reports.add(leader_run(ballot["round"], slot))
            self.learned.add(slot)
            node.commit = slot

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
        nonces = {tuple(it["message"]["body"]["ReadQuery"].values()) for it, _ in self.sent if "ReadQuery" in it["message"]["body"]}
        nonces = [(n, *nonce) for nonce in nonces if (n, *nonce) not in self.queries]
        # A single voter asks only itself.
        if nonces or self.is_alone:
            queries = [Record(type="ReadQuery", id=read, version=self.epochs[node.commit].version) for read in node.reads.values()]
            self.queries |= dict.fromkeys(nonces, queries)
            for query in queries:
                self.step("NextQuery", read=query.id)
                self.step("OnReadQuery", message=query)
        for state in output["reads"]:
            read = node.reads.pop(state["context"])
            self.step("ApplyReports", read=read, received=node.delivered["ReadReport", read])
            self.step("TakeReady", read=read, index=state["index"])

    def reports_of(self, sender, receiver, body):
        queries = self.queries[receiver, body["nonce"]["boot"], body["nonce"]["number"]]
        return [report(query, sender, body["last_slot"]) for query in queries]

    # The comparison

    def compare(self, output, changed, has_steps):
        node, n, state = self.node, output["node"], output["state"]
        messages, responses = set(self.reports) | self.proposed, set()
        for outgoing, _ in self.sent:
            kind, body = variant(outgoing["message"]["body"])
            messages.update(self.reports_of(n, outgoing["to"], body) if kind == "ReadReport" else ())
            for m in self.terms.all_messages(n, outgoing["to"], outgoing["message"]):
                if m.type in ("Recorded", "RunRecorded"):
                    responses.add(Record(message=m, write=outgoing["after"]))
                elif m.type != "Record" and m not in node.reported:
                    messages.add(m)
        messages -= node.compared
        node.compared |= messages
        node.reported |= self.reports
        state = Record(commit=output["commit"], base=state["base"], last=state["last"], voters=frozenset(state["voters"]),
                       known=state["ballot"]["round"], leads=state["role"] == "Leader")
        if has_steps or messages or responses or state != node.state:
            slots = ({slot for slot in changed if slot > node.base} | self.learned) & node.store.entries.keys()
            entries = {Record(slot=slot, value=self.terms.value(node.store.entries[slot])) for slot in slots}
            self.step("Output", state=state, write=len(node.writes) - 1, replaced=changed, registers=self.registers, entries=entries,
                      messages=messages, responses=responses)
        node.state = state


def shown_by(register):
    """Returns the epoch, slot, step and proposal of each request that a register or a response shows to be recorded."""
    proposals = [(0, register.first), (0, register.get("best", register.first)), (1, register.previous)]
    return {Given(register.epoch, register.slot, register.step - age, it) for age, it in proposals if it != NO_PROPOSAL}


TRANSLATOR = QuePaxa
