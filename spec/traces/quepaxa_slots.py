"""Chooses the actions of QuePaxa's recorder, proposer and learner that lead to one output.

The engine may ignore or defer a request, and a trace does not show its proposer's state. So the translator collects a
node's inputs until the next output, and takes only the actions whose effects that output shows:

    a response                                  OnRecord or OnRecordRun, at the input that has caused it
    a proposal in a register that no peer sent  ProposeRun, or OnRecord of the node's own request
    a request of a new step                     JoinSlot, or else FinishStep or OnResponse with the delivered responses
    a decision, or a higher commit index        FinishStep, DecideOpenSlots, OnStored, OnLeaderRun, OnDecided or OnLearned
"""

from collections import namedtuple
from itertools import count

from quepaxa_terms import FIRST_STEP, NO_PROPOSAL, leader_run, request
from translator import NoAction, Record

# A proposal that a recorder has been given.
Given = namedtuple("Given", "epoch slot step proposal")
UNKNOWN_STEP = 0


def shown_by(register):
    """Returns the epoch, slot, step and proposal of each request that a register or a response shows to be recorded."""
    proposals = [(0, register.first), (0, register.get("best", register.first)), (1, register.previous)]
    return {Given(register.epoch, register.slot, register.step - age, it) for age, it in proposals if it != NO_PROPOSAL}


class Slots:
    """The effects in one output: the written `registers`, and the specification's messages for each message `sent`."""

    def __init__(self, translator, registers, sent):
        self.step, self.terms, self.epochs, self.node = translator.step, translator.terms, translator.epochs, translator.node
        of_type = lambda kind: [m for messages in sent for m in messages if m.type == kind]
        # The effects that have no action yet.
        self.confirmed = {(m.epoch, m.slot) for m in of_type("RunRecorded")}
        self.announced = {(m.epoch, m.slot): m for m in of_type("Decided")}
        self.responses = [messages for messages in sent if messages and messages[0].type == "Recorded"]
        self.shown = {shown for register in registers for shown in shown_by(register)}
        # The slots that enter the prefix, and the messages that the engine may send for them or for its proposals.
        self.learned, self.reports, self.proposed = set(), set(), set()

    @property
    def epoch(self):
        return self.epochs[self.node.commit].number

    @property
    def is_alone(self):
        return self.epochs[self.node.commit].voters == {self.node.process.node}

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

    def confirm(self, m):
        """Records a proposal of the leader if the output confirms it."""
        if (m.epoch, m.slot) in self.confirmed:
            self.confirmed.remove((m.epoch, m.slot))
            self.record("OnRecordRun", m, Given(m.epoch, m.slot, FIRST_STEP, self.terms.leader_proposal(m.value)))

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
        """Lets the recorder respond to its node's request, unless that request is known to have changed the register."""
        steps = self.node.requests.get((epoch, slot))
        if steps and epoch == self.epoch and not any(m.to == m["from"].node for m in steps[max(steps)]):
            self.step("OnOwnRequest", slot=slot, step=max(steps))

    def shown_in(self, epoch, slot):
        return {shown for shown in self.shown if shown[:2] == (epoch, slot)}

    # The leader and the proposer

    def is_fast(self, given):
        return given.step == FIRST_STEP and given.proposal.priority == self.terms.leader_priority

    def propose_through(self, last):
        """Takes the new registers of the fast path that no peer has sent as the node's own proposals."""
        for given in sorted(filter(self.is_fast, self.shown - self.node.recorded), key=lambda given: given.slot):
            epoch, slot, _, proposal = given
            if slot <= last and epoch == self.epoch:
                self.step("ProposeRun", epoch=epoch, slot=slot, value=proposal.value)
                self.proposed.add(Record(type="RecordRun", epoch=epoch, slot=slot, value=proposal.value))
                self.node.recorded.add(given)

    def send_request(self, m, is_recorded=False):
        """Adds a request to the step that sends it. That step may be old, since the engine can delay a request."""
        self.join_through(m.slot if m.epoch == self.epoch else 0)
        steps = self.node.requests.get((m.epoch, m.slot))
        if steps is None:
            raise NoAction(f"a request in a slot that is closed: {m}")
        if m.step in steps:
            steps[m.step].add(m)
            return
        if UNKNOWN_STEP in steps:
            steps[m.step] = steps.pop(UNKNOWN_STEP)
        else:
            received = {it for it in self.node.delivered["Recorded", m.slot] if it.asked == max(steps)}
            steps[m.step] = set()
            self.step("NextStep", slot=m.slot, requests=steps[m.step], received=received, persisted=self.node.persisted)
        steps[m.step].add(m)
        if not is_recorded:
            self.record_own({shown for shown in self.shown_in(m.epoch, m.slot) if shown.step <= m.step})
            self.offer_own_request(m.epoch, m.slot)

    def join_through(self, last):
        """Joins slots in order. No request shows a slot that all peers have decided, so its step is unknown at first.

        A single voter sends no requests at all. It resumes all its registers before it changes any.
        """
        node = self.node
        for slot in count(node.commit + 1):
            if (self.epoch, slot) in node.requests:
                continue
            resumed = [it.step for it in node.recorded if it[:2] == (self.epoch, slot)] if self.is_alone else []
            if slot > last and not resumed:
                return
            self.propose_through(slot)
            node.requests[self.epoch, slot] = {max(resumed, default=UNKNOWN_STEP): (requests := set())}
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
        step = max(node.requests.get((self.epoch, slot), [UNKNOWN_STEP]))
        received = node.delivered["RunRecorded", slot] | {m for m in node.delivered["Recorded", slot] if m.asked == step}
        self.step("Decide", slot=slot, announced=announced, received=received, persisted=node.persisted)
        node.decided.add((self.epoch, slot))

    # The learner

    def advance(self, commit, acks=None):
        """Extends the prefix slot by slot, by counting `acks`, or else each time from a source that has the slot."""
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
            is_leaders = bool(ballot.get("node"))
            runs = node.delivered["LeaderRun", slot] & {leader_run(self.epoch, slot)} if is_leaders else ()
            decisions = [m for m in node.delivered["Decided", slot] if m.epoch == self.epoch]
            sources = [*runs, *decisions, *node.delivered["Learned", slot]]
            if (self.epoch, slot) not in node.decided:
                if acks is not None:
                    self.step("OnStored", acks=acks)
                elif sources:
                    self.step(f"On{sources[0].type}", message=sources[0])
                else:
                    self.decide(slot, announced=set())
            if is_leaders:
                self.reports.add(leader_run(ballot["round"], slot))
            self.learned.add(slot)
            node.commit = slot
