------------------------------- MODULE QuePaxa -------------------------------
(* QuePaxa as `engine-quepaxa` implements it. The protocol for one slot is from Tennage et al.,
   "QuePaxa: Escaping the Tyranny of Timeouts in Consensus", SOSP 2023, section 4.2: registers,
   the fast path and the slow path. The engine adds epochs, restarts, membership changes,
   catch-up, snapshots, quorum reads and direct acknowledgements, and this module has them too. It
   leaves out all timers, so a node may hedge, claim the leadership or stop leading at any time.
   It also leaves out forwarding, batches of slots, limits, store ids, engine switches, and the wait
   for a membership change to settle. Messages carry the values that the engine only names.

   File names refer to engine-quepaxa/src. Some operators are declared RECURSIVE only because
   tla-checker then does not inline them, and is several times faster. *)
EXTENDS Integers, Sequences, FiniteSets, Acknowledgements

CONSTANTS
    Node, Command,   \* Sets of positive integers. Node ids break ties between priorities.
    Read, InitialVoters,
    LeaderPriority,  \* The highest priority, H in the paper.
    Draws,           \* The possible random priorities: a subset of [Node -> 1..LeaderPriority - 1].
    DirectAcks,      \* The nodes that have the option `direct-acks`.
    SlowDisks        \* The nodes that sync in a separate step. The others sync each write at once.

VARIABLES
    node,     \* For each node, the state in its memory; see NewProcess.
    disk,     \* For each node, the state that survives a crash; see Stored.
    held,     \* For each node, the responses that wait for its next sync.
    network,  \* The messages that were sent. Each may arrive late, several times, or never.
    proposed, chosen, readFloor, readResult  \* The history that ReplicatedLog describes.

readVars == <<readFloor, readResult>>
vars == <<node, disk, held, network, proposed, chosen, readFloor, readResult>>

None == -1
Max(numbers) == CHOOSE x \in numbers : \A y \in numbers : y <= x
Min(numbers) == CHOOSE x \in numbers : \A y \in numbers : y >= x
IsMajority(nodes, voters) == 2 * Cardinality(nodes \cap voters) > Cardinality(voters)

(* A node keeps its state for single slots in sets of records, with at most one for each slot. *)
At(set, slot) == {x \in set : x.slot = slot}
Without(set, slot) == {x \in set : x.slot # slot}
Above(set, slot) == {x \in set : x.slot > slot}
Put(set, x) == Without(set, x.slot) \cup {x}

-----------------------------------------------------------------------------
(* Values and epochs: election.rs, membership.rs *)

(* A process is one run of a node, from a start to a crash. *)
Process(n, boot) == [node |-> n, boot |-> boot]
NoProcess == Process(0, 0)

Noop == [command |-> 0, leader |-> NoProcess, voters |-> {}]
CommandValue(c) == [Noop EXCEPT !.command = c]
Claim(process) == [Noop EXCEPT !.leader = process]
Change(voters) == [Noop EXCEPT !.voters = voters]

(* A consensus instance is a slot in an epoch, and an epoch has one set of voters and at most one
   leader. A decided claim or change ends its epoch, and the instances of that epoch in higher
   slots are void, even if they have decided. This is how Stoppable Paxos stops (Lamport, Malkhi
   and Zhou 2010). `version` counts the membership changes. *)
EndsEpoch(value) == value.leader # NoProcess \/ value.voters # {}

NextEpoch(epoch, value) ==
    IF value.leader # NoProcess THEN [epoch EXCEPT !.number = @ + 1, !.leader = value.leader]
    ELSE [number |-> epoch.number + 1, version |-> epoch.version + 1, voters |-> value.voters,
          leader |-> IF epoch.leader.node \in value.voters THEN epoch.leader ELSE NoProcess]

RECURSIVE EpochAfter(_, _)
EpochAfter(log, slot) ==
    IF slot = 0 THEN [number |-> 1, version |-> 0, voters |-> InitialVoters, leader |-> NoProcess]
    ELSE IF EndsEpoch(log[slot]) THEN NextEpoch(EpochAfter(log, slot - 1), log[slot])
    ELSE EpochAfter(log, slot - 1)

-----------------------------------------------------------------------------
(* Proposals and registers: proposal.rs, register.rs *)

(* A step is four times the round, plus the phase. The fast path consists of the first step. *)
FirstStep == 4
Phase(step) == step % 4

(* The id of a value is the process that has introduced it on the slow path, or LeaderId. *)
LeaderId == Process(Max(Node) + 1, 0)
Proposal(priority, id, value) == [priority |-> priority, id |-> id, value |-> value]
LeaderProposal(value) == Proposal(LeaderPriority, LeaderId, value)
NoProposal == Proposal(0, NoProcess, Noop)

(* Ids break ties. Otherwise two recorders could disagree on which proposal is the greater. *)
RECURSIVE Outranks(_, _)
Outranks(p, q) ==
    IF p.priority # q.priority THEN p.priority > q.priority
    ELSE IF p.id.node # q.id.node THEN p.id.node > q.id.node
    ELSE p.id.boot > q.id.boot

Greatest(proposals) == CHOOSE p \in proposals : \A q \in proposals : ~Outranks(q, p)

(* The paper's interval summary register. It has the highest step that the recorder has seen, the
   first and the greatest proposal of that step, and the greatest proposal of the step before. *)
NewRegister(slot, e, step, p) ==
    [slot |-> slot, epoch |-> e, step |-> step, first |-> p, best |-> p, previous |-> NoProposal]

Record(r, step, p) ==
    IF step > r.step
    THEN [r EXCEPT !.step = step, !.first = p, !.best = p, !.previous =
              IF step = r.step + 1 /\ Phase(step) >= 2 THEN r.best ELSE NoProposal]
    ELSE IF step = r.step /\ Outranks(p, r.best) THEN [r EXCEPT !.best = p]
    ELSE r

IsFast(r) == r.step = FirstStep /\ r.first.priority = LeaderPriority

(* The proposal whose value the recorder stores as the slot's entry. *)
Favourite(r) == IF Phase(r.step) = 3 /\ Outranks(r.previous, r.best) THEN r.previous ELSE r.best

-----------------------------------------------------------------------------
(* The state of a node: log.rs, learner.rs. `s` is such a state, and `e` an epoch's number. *)

NewProcess(process) ==
    [process   |-> process,
     log       |-> <<>>,   \* The values of the decided prefix, including those in the snapshot.
     base      |-> 0,      \* The last slot that the node has only in its snapshot.
     epoch     |-> EpochAfter(<<>>, 0),  \* The epoch of the first undecided slot.
     registers |-> {},
     driven    |-> {},     \* The proposer's step and proposal in each slot that it drives.
     decisions |-> {},     \* The values that this epoch has decided above the prefix.
     leads     |-> FALSE,
     open      |-> {},     \* The leader's values above the prefix.
     reads     |-> {}]     \* The waiting reads, each with its read index or None.

Stored(s) == [log |-> s.log, base |-> s.base, registers |-> s.registers]
NextSlot(s) == Len(s.log) + 1
LastIndex(s) == Max({Len(s.log)} \cup {r.slot : r \in Above(s.registers, Len(s.log))})

(* A recorder ignores a request for a decided slot, because it may have dropped the register. It
   also ignores a request of an epoch that it knows to have ended below the slot. *)
IsClosed(s, slot, e) ==
    \/ slot <= Len(s.log)
    \/ e < s.epoch.number
    \/ \E r \in At(s.registers, slot) : e < r.epoch

(* A register of an earlier epoch counts as empty: the sender has seen that epoch end below the
   slot. So a recorder needs neither the earlier slots nor the voters. *)
RegisterIn(s, slot, e) == {r \in At(s.registers, slot) : r.epoch = e}

(* Drops what has become void. Void registers below a valid register stay in the log.

   Only the process that the log names may lead. A later process of the same node does not know
   which values were sent with the leader's priority, since proposals wait for no sync.

   A read index of the old voters reaches only to the membership change, and the new voters may
   have decided more. So the reads start again. *)
EnterEpoch(s, epoch) ==
    [s EXCEPT
        !.epoch = epoch,
        !.driven = {},
        !.decisions = {},
        !.open = {},
        !.leads = (epoch.leader = s.process /\ s.process.node \in epoch.voters),
        !.registers = {r \in s.registers :
            \/ r.slot <= Len(s.log)
            \/ \E valid \in s.registers : valid.slot >= r.slot /\ valid.epoch >= epoch.number},
        !.reads = IF epoch.version = s.epoch.version THEN s.reads
                  ELSE {[read EXCEPT !.index = None] : read \in s.reads}]

CloseThrough(s, slot) ==
    [s EXCEPT !.driven = Above(@, slot), !.decisions = Above(@, slot), !.open = Above(@, slot)]

(* Whether a decided value is already the slot's entry, and need not be written again. *)
IsHeld(s, slot, e, value) ==
    ~EndsEpoch(value) /\ \E r \in RegisterIn(s, slot, e) : Favourite(r).value = value

(* If the value is held, nothing is written and the register stays. Otherwise the value replaces
   the register, which marks the slot as decided; see Restart. *)
DecideNext(s, value) ==
    LET slot == NextSlot(s)
        extended == [CloseThrough(s, slot) EXCEPT
            !.log = Append(@, value),
            !.registers = IF IsHeld(s, slot, s.epoch.number, value) THEN @ ELSE Without(@, slot)]
    IN  IF EndsEpoch(value) THEN EnterEpoch(extended, NextEpoch(s.epoch, value)) ELSE extended

(* A decision counts only once all earlier slots are known, since they may end its epoch. *)
RECURSIVE AdvancePrefix(_)
AdvancePrefix(s) ==
    LET next == At(s.decisions, NextSlot(s))
    IN  IF next = {} THEN s ELSE AdvancePrefix(DecideNext(s, (CHOOSE d \in next : TRUE).value))

Learn(s, slot, value) ==
    AdvancePrefix([s EXCEPT !.driven = Without(@, slot),
                            !.decisions = Put(@, [slot |-> slot, value |-> value])])

-----------------------------------------------------------------------------
(* Messages and writes: lib.rs, message.rs. A message without `to` is for all nodes. An action
   that counts responses finds them in the set `received`, which Next takes from the network. *)

Send(messages) == network' = network \cup messages

Decided(s, slot, v) == [type |-> "Decided", epoch |-> s.epoch.number, slot |-> slot, value |-> v]

(* The decided slots above `last` whose entry is a leader's value. From now on, every message of
   the engine may report them. *)
RECURSIVE LeaderRun(_, _)
LeaderRun(s, last) ==
    IF Len(s.log) = last THEN {}
    ELSE {[type |-> "LeaderRun", epoch |-> r.epoch, slot |-> r.slot] : r \in
            {x \in Above(s.registers, last) : x.slot <= Len(s.log) /\ Favourite(x).id = LeaderId}}

(* Node n enters the state s and sends `messages` at once. It sends `responses` once s is synced,
   even to its own proposer. Until then, its disk has the content `stored`. *)
RECURSIVE StepWithDisk(_, _, _, _, _)
StepWithDisk(n, s, stored, messages, responses) ==
    \E next \in {s} :   \* Both checkers then evaluate s only once.
        /\ node' = [node EXCEPT ![n] = next]
        /\ chosen' = IF Len(next.log) > Len(chosen) THEN next.log ELSE chosen
        /\ disk' = [disk EXCEPT ![n] = IF n \in SlowDisks THEN stored ELSE Stored(next)]
        /\ held' = IF n \in SlowDisks THEN [held EXCEPT ![n] = @ \cup responses] ELSE held
        /\ Send(messages \cup LeaderRun(next, Len(node[n].log))
                         \cup (IF n \in SlowDisks THEN {} ELSE responses))
        /\ UNCHANGED proposed

RECURSIVE Step(_, _, _, _)
Step(n, s, messages, responses) ==
    StepWithDisk(n, s, disk[n], messages, responses) /\ UNCHANGED readVars

OnPersisted(n) ==
    /\ disk' = [disk EXCEPT ![n] = Stored(node[n])]
    /\ held' = [held EXCEPT ![n] = {}]
    /\ UNCHANGED <<node, proposed, chosen, readVars>> /\ Send(held[n])

(* recovery.rs: a node crashes, and starts again with the prefix through `last`. The store may lose
   the commit index, so the prefix may shrink to the last slot that is marked as decided or is in
   the snapshot. It may also exceed the prefix of the last sync: the state machine stores its
   applied index, and applies a decided entry as soon as that entry is durable. *)
Restart(n, last) ==
    LET log == SubSeq(node[n].log, 1, last)
        recovered == [NewProcess(Process(n, node[n].process.boot + 1)) EXCEPT
            !.log = log, !.base = disk[n].base, !.registers = disk[n].registers]
    IN  /\ \A slot \in (last + 1)..Len(disk[n].log) : At(disk[n].registers, slot) # {}
        /\ \A slot \in (Len(disk[n].log) + 1)..last :
            IsHeld(disk[n], slot, EpochAfter(log, slot).number, log[slot])
        /\ node' = [node EXCEPT ![n] = EnterEpoch(recovered, EpochAfter(node[n].log, last))]
        /\ disk' = [disk EXCEPT ![n] = Stored(node'[n])]
        /\ held' = [held EXCEPT ![n] = {}]
        /\ UNCHANGED <<proposed, chosen, readVars>> /\ Send({})

(* hedging.rs: a client proposes a command. From now on, any node may propose it in any slot. *)
AppendCommand(c) ==
    /\ proposed' = proposed \cup {c}
    /\ UNCHANGED <<node, disk, held, network, chosen, readVars>>

-----------------------------------------------------------------------------
(* The fast path: replication.rs, recorder.rs *)

IsEmpty(s, slot) == ~IsClosed(s, slot, s.epoch.number) /\ RegisterIn(s, slot, s.epoch.number) = {}
LeaderSlot(s) == Min({slot \in NextSlot(s)..(LastIndex(s) + 1) : IsEmpty(s, slot)})

WithLeaderValue(s, slot, e, value) ==
    [s EXCEPT !.registers = Put(@, NewRegister(slot, e, FirstStep, LeaderProposal(value)))]

RunRecorded(n, slot, e) == [type |-> "RunRecorded", from |-> n, epoch |-> e, slot |-> slot]

(* The leader uses each slot once, and proposes nothing above a value that would end the epoch. *)
ProposeRun(n, value) ==
    LET s == node[n]
        slot == LeaderSlot(s)
        e == s.epoch.number
    IN  /\ s.leads
        /\ \A own \in s.open : ~EndsEpoch(own.value)
        /\ Step(n, [WithLeaderValue(s, slot, e, value) EXCEPT
                       !.open = Put(@, [slot |-> slot, value |-> value])],
                {[type |-> "RecordRun", epoch |-> e, slot |-> slot, value |-> value]},
                {RunRecorded(n, slot, e)})

(* A recorder confirms the leader's proposal only if it is the first in its slot. Otherwise another
   proposer may have finished phase 0 without seeing it. A refusal only makes the leader start the
   slow path, which it may do at any time here. *)
OnRecordRun(n, m) ==
    LET s == node[n]
        known == RegisterIn(s, m.slot, m.epoch)
    IN  /\ m.type = "RecordRun"
        /\ ~IsClosed(s, m.slot, m.epoch)
        /\ \A r \in known : IsFast(r)
        /\ Step(n, IF known = {} THEN WithLeaderValue(s, m.slot, m.epoch, m.value) ELSE s,
                {}, {RunRecorded(n, m.slot, m.epoch)})

(* The other nodes usually learn of this decision from a LeaderRun. *)
DecideOpenSlots(n, received) ==
    \E own \in At(node[n].open, NextSlot(node[n])) :
        LET s == node[n]
            recorders == {v \in Node : RunRecorded(v, own.slot, s.epoch.number) \in received}
            isHeld == \E r \in RegisterIn(s, own.slot, s.epoch.number) : Favourite(r).id = LeaderId
        IN  /\ IsMajority(recorders, s.epoch.voters)
            /\ Step(n, Learn(s, own.slot, own.value),
                    IF isHeld /\ ~EndsEpoch(own.value) THEN {}
                    ELSE {Decided(s, own.slot, own.value)}, {})

-----------------------------------------------------------------------------
(* Direct acknowledgements: extensions/direct_acks.rs. The `ballot` is an epoch's number. *)

(* Only a register of the fast path counts, for the reason given at OnRecordRun. Only the leader
   decides a value that ends the epoch. *)
Countable(s, e) ==
    {r.slot : r \in {x \in s.registers : x.epoch = e /\ IsFast(x) /\ ~EndsEpoch(x.first.value)}}

AcknowledgeWrite(n, runs) ==
    /\ n \in DirectAcks
    /\ \A run \in runs : run.first..run.last \subseteq Countable(node[n], run.ballot)
    /\ Step(n, node[n], {}, {[type |-> "Acknowledgement", from |-> n, ballot |-> run.ballot,
                              first |-> run.first, last |-> run.last] : run \in runs})

(* A node observes the decision of the fast path, and takes the value from its own entry. As in the
   other engines, it waits for an acknowledgement of the leader. *)
OnStored(n, acks) ==
    \E s \in {node[n]} : \E own \in RegisterIn(s, NextSlot(s), s.epoch.number) :
        /\ n \in DirectAcks /\ Favourite(own).id = LeaderId
        /\ \E ack \in acks : ack.ballot = own.epoch /\ ack.from = s.epoch.leader.node
        /\ IsMajority(Acknowledgers(acks, own.epoch, own.slot), s.epoch.voters)
        /\ Step(n, Learn(s, own.slot, Favourite(own).value), {}, {})

-----------------------------------------------------------------------------
(* The slow path: proposer.rs, slot_proposer.rs, recorder.rs *)

(* The proposer enters a step and sends its requests. In phase 0, `draw` has a priority for each
   recorder, except that the leader's proposal keeps its priority in the first step. *)
RECURSIVE BeginStep(_, _, _, _, _)
BeginStep(n, slot, step, p, draw) ==
    LET s == node[n]
        isRandom == Phase(step) = 0 /\ ~(step = FirstStep /\ p.priority = LeaderPriority)
        Request(to) ==
            [type |-> "Record", from |-> s.process, to |-> to, epoch |-> s.epoch.number,
             slot |-> slot, step |-> step,
             proposal |-> IF isRandom THEN [p EXCEPT !.priority = draw[to]] ELSE p]
    IN  Step(n, [s EXCEPT !.driven = Put(@, [slot |-> slot, step |-> step, proposal |-> p])],
             {Request(to) : to \in s.epoch.voters}, {})

ProposerSlot(s) ==
    LET used == {Len(s.log)} \cup {x.slot : x \in s.driven} \cup {x.slot : x \in s.decisions}
    IN  Min({slot + 1 : slot \in used} \ used)

(* A node starts its slots in order, and each only once in an epoch. If it has a register in the
   slot, it usually continues from there. It competes with its own value if it has no register, or
   if the register's entry is not in memory. *)
JoinSlot(n, value, draw) ==
    LET s == node[n]
        slot == ProposerSlot(s)
    IN  \/ BeginStep(n, slot, FirstStep, Proposal(0, s.process, value), draw)
        \/ \E r \in RegisterIn(s, slot, s.epoch.number) :
            BeginStep(n, slot, r.step, IF r.step = FirstStep THEN r.best ELSE r.first, draw)

(* A recorder reports the first proposal of its step, and the greatest of the step before. *)
OnRecord(n, m) ==
    /\ m.type = "Record" /\ m.to = n
    /\ ~IsClosed(node[n], m.slot, m.epoch)
    /\ LET known == RegisterIn(node[n], m.slot, m.epoch)
           r == IF known = {} THEN NewRegister(m.slot, m.epoch, m.step, m.proposal)
                ELSE Record(CHOOSE old \in known : TRUE, m.step, m.proposal)
       IN  Step(n, [node[n] EXCEPT !.registers = Put(@, r)], {},
                {[type |-> "Recorded", from |-> n, to |-> m.from, epoch |-> m.epoch,
                  slot |-> m.slot, asked |-> m.step,
                  step |-> r.step, first |-> r.first, previous |-> r.previous]})

(* The responses to the current step of the driven slot d. A response to an earlier process does
   not count, because that process may have sent another proposal in the same step. *)
Responses(s, d, received) ==
    {m \in received : /\ m.type = "Recorded" /\ m.to = s.process
                      /\ m.epoch = s.epoch.number /\ m.slot = d.slot /\ m.asked = d.step}

(* A proposer catches up with a recorder that is in a later step. *)
OnResponse(n, d, received, draw) ==
    \E m \in Responses(node[n], d, received) :
        m.step > d.step /\ BeginStep(n, d.slot, m.step, m.first, draw)

Decide(n, slot, value) == Step(n, Learn(node[n], slot, value), {Decided(node[n], slot, value)}, {})

(* The four phases, each with the responses of a majority. A proposer that decides in phase 2 has
   seen that a majority recorded nothing greater in phase 1, so nothing greater reaches phase 2.
   It has also spread its proposal to a majority in phase 2, so every phase 3 adopts it. *)
FinishStep(n, d, received, draw) ==
    \E quorum \in SUBSET {m \in Responses(node[n], d, received) : m.step = d.step} :
        LET first == Greatest({m.first : m \in quorum})
            previous == Greatest({m.previous : m \in quorum})
            isFast == d.step = FirstStep /\ \A m \in quorum : m.first.priority = LeaderPriority
            Continue(p) == BeginStep(n, d.slot, d.step + 1, p, draw)
        IN  /\ IsMajority({m.from : m \in quorum}, node[n].epoch.voters)
            /\ CASE Phase(d.step) = 0 -> IF isFast THEN Decide(n, d.slot, first.value)
                                         ELSE Continue(first)
                 [] Phase(d.step) = 1 -> Continue(d.proposal)
                 [] Phase(d.step) = 2 -> IF d.proposal = previous
                                         THEN Decide(n, d.slot, d.proposal.value)
                                         ELSE Continue(d.proposal)
                 [] Phase(d.step) = 3 -> Continue(previous)

-----------------------------------------------------------------------------
(* Learning from other nodes: learner.rs, catch_up.rs, log_reads.rs, snapshot.rs *)

OnDecided(n, m) ==
    /\ m.type = "Decided"
    /\ m.slot >= NextSlot(node[n]) /\ m.epoch = node[n].epoch.number
    /\ Step(n, Learn(node[n], m.slot, m.value), {}, {})

(* The message has no value. The node takes its own entry, if that is from the same leader. *)
OnLeaderRun(n, m) ==
    /\ m.type = "LeaderRun" /\ m.slot = NextSlot(node[n])
    /\ \E r \in RegisterIn(node[n], m.slot, m.epoch) :
        /\ Favourite(r).id = LeaderId
        /\ Step(n, Learn(node[n], m.slot, Favourite(r).value), {}, {})

(* A node may send a page or a snapshot at any time, so the request for it is left out. *)
SendPage(n, slot) ==
    /\ node[n].base < slot /\ slot <= Len(node[n].log)
    /\ Step(n, node[n], {[type |-> "Learned", slot |-> slot, value |-> node[n].log[slot]]}, {})

OnLearned(n, m) ==
    /\ m.type = "Learned" /\ m.slot = NextSlot(node[n])
    /\ Step(n, Learn(node[n], m.slot, m.value), {}, {})

(* Replaces the start of a log, in memory or on disk, by a snapshot of these values. The registers
   above the snapshot must stay: they may be a part of a majority that has decided. *)
Compacted(s, values) ==
    [s EXCEPT !.log = IF Len(values) > Len(@) THEN values ELSE @,
              !.base = Len(values),
              !.registers = Above(@, Len(values))]

(* A snapshot is durable before the engine hears of it, but the node's writes need not be. *)
StepWithSnapshot(n, s, values) ==
    StepWithDisk(n, s, Compacted(disk[n], values), {}, {}) /\ UNCHANGED readVars

OnTrimmed(n, slot) ==
    /\ node[n].base < slot /\ slot <= Len(node[n].log)
    /\ LET values == SubSeq(node[n].log, 1, slot)
       IN  StepWithSnapshot(n, Compacted(node[n], values), values)

RequestSnapshot(n, slot) ==
    /\ 0 < node[n].base /\ node[n].base <= slot /\ slot <= Len(node[n].log)
    /\ Step(n, node[n], {[type |-> "Snapshot", values |-> SubSeq(node[n].log, 1, slot)]}, {})

(* A leader steps down, because it cannot see which of its values the snapshot contains. *)
OnSnapshotInstalled(n, m) ==
    /\ m.type = "Snapshot" /\ Len(m.values) > Len(node[n].log)
    /\ LET s == [CloseThrough(Compacted(node[n], m.values), Len(m.values)) EXCEPT
                    !.leads = FALSE, !.open = {}]
           epoch == EpochAfter(m.values, Len(m.values))
       IN  StepWithSnapshot(n, IF epoch = s.epoch THEN AdvancePrefix(s) ELSE EnterEpoch(s, epoch),
                            m.values)

-----------------------------------------------------------------------------
(* Quorum reads: extensions/quorum_reads.rs, and quorum_reads.rs in engine-core (Charapko,
   Ailijiang and Demirbas, "Linearizable Quorum Reads in Paxos", HotStorage 2019). The id of a read
   and the version of the voters take the place of the engine's nonce. *)

OnRead(n, id) ==
    /\ readFloor[id] = None
    /\ readFloor' = [readFloor EXCEPT ![id] = Len(chosen)] /\ UNCHANGED readResult
    /\ StepWithDisk(n, [node[n] EXCEPT !.reads = @ \cup {[id |-> id, index |-> None]}],
                    disk[n], {}, {})

NextQuery(n, r) ==
    Step(n, node[n], {[type |-> "ReadQuery", id |-> r.id, version |-> node[n].epoch.version]}, {})

(* The report includes undecided registers: the only node that knows of a decision may have
   responded to its client and failed. It promises nothing, so it waits for no sync. *)
OnReadQuery(n, m) ==
    /\ m.type = "ReadQuery"
    /\ Step(n, node[n], {[type |-> "ReadReport", from |-> n, id |-> m.id, version |-> m.version,
                          last |-> LastIndex(node[n])]}, {})

(* The read index is the lowest index that the reports of a majority do not exceed. *)
ApplyReports(n, read, received) ==
    LET s == node[n]
        reports == {m \in received :
            m.type = "ReadReport" /\ m.id = read.id /\ m.version = s.epoch.version}
        Within(index) == {m.from : m \in {x \in reports : x.last <= index}}
        indexes == {i \in {m.last : m \in reports} : IsMajority(Within(i), s.epoch.voters)}
    IN  /\ indexes # {}
        /\ Step(n, [s EXCEPT !.reads = (@ \ {read}) \cup {[read EXCEPT !.index = Min(indexes)]}],
                {}, {})

TakeReady(n, read) ==
    /\ read.index # None /\ read.index <= Len(node[n].log)
    /\ readResult' = [readResult EXCEPT ![read.id] = Len(node[n].log)] /\ UNCHANGED readFloor
    /\ StepWithDisk(n, [node[n] EXCEPT !.reads = @ \ {read}], disk[n], {}, {})

-----------------------------------------------------------------------------
Init ==
    /\ node = [n \in Node |-> NewProcess(Process(n, 1))]
    /\ disk = [n \in Node |-> Stored(node[n])]
    /\ held = [n \in Node |-> {}] /\ network = {} /\ proposed = {} /\ chosen = <<>>
    /\ readFloor = [id \in Read |-> None] /\ readResult = [id \in Read |-> None]

(* Any node may claim the leadership. Only the leader introduces a change or the claim of another
   node, which may have restarted since it asked for that. *)
ProposerValues(n) == {Noop, Claim(node[n].process)} \cup {CommandValue(c) : c \in proposed}
LeaderValues(n) ==
    ProposerValues(n) \cup {Change(voters) : voters \in (SUBSET Node) \ {{}}}
        \cup UNION {{Claim(Process(v, boot)) : boot \in 1..node[v].process.boot} : v \in Node}

Next ==
    \/ \E c \in Command : AppendCommand(c)
    \/ \E n \in Node :
        \/ OnPersisted(n) \/ DecideOpenSlots(n, network) \/ OnStored(n, AcksIn(network))
        \/ \E runs \in SUBSET [ballot : Nat, first : Nat, last : Nat] : AcknowledgeWrite(n, runs)
        \/ \E last \in 0..Len(node[n].log) : Restart(n, last)
        \/ \E value \in LeaderValues(n) : ProposeRun(n, value)
        \/ \E value \in ProposerValues(n), draw \in Draws : JoinSlot(n, value, draw)
        \/ \E d \in node[n].driven, draw \in Draws :
            OnResponse(n, d, network, draw) \/ FinishStep(n, d, network, draw)
        \/ \E slot \in 1..Len(node[n].log) :
            SendPage(n, slot) \/ OnTrimmed(n, slot) \/ RequestSnapshot(n, slot)
        \/ \E id \in Read : OnRead(n, id)
        \/ \E read \in node[n].reads :
            NextQuery(n, read) \/ ApplyReports(n, read, network) \/ TakeReady(n, read)
        \/ \E m \in network :
            \/ OnRecordRun(n, m) \/ OnRecord(n, m) \/ OnDecided(n, m) \/ OnLeaderRun(n, m)
            \/ OnLearned(n, m) \/ OnSnapshotInstalled(n, m) \/ OnReadQuery(n, m)

Spec == Init /\ [][Next]_vars

Log == INSTANCE ReplicatedLog WITH committed <- [n \in Node |-> node[n].log]
Refines == Log!Init /\ [][Log!Next]_vars

(* A chosen value is the slot's entry on the disks of a majority. So a decision needs no sync of
   its own, and every quorum read sees the slot. *)
ChosenIsStored ==
    \A slot \in 1..Len(chosen) :
        LET epoch == EpochAfter(chosen, slot - 1)
            Stores(d) ==
                IF slot <= Len(d.log) THEN d.log[slot] = chosen[slot]
                ELSE \E r \in RegisterIn(d, slot, epoch.number) : Favourite(r).value = chosen[slot]
        IN  IsMajority({n \in Node : Stores(disk[n])}, epoch.voters)

(* In one slot and epoch an id names one value, which is why the engine may send only the id. *)
IdNamesOneValue ==
    LET registers == UNION {node[n].registers : n \in Node}
    IN  \A a, b \in registers : a.slot = b.slot /\ a.epoch = b.epoch =>
            \A p \in {a.first, a.best}, q \in {b.first, b.best} : p.id = q.id => p.value = q.value
=============================================================================
