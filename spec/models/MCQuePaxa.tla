------------------------------ MODULE MCQuePaxa ------------------------------
(* The models of QuePaxa, all with three nodes. Each model follows a script, which is a sequence
   of stages. A stage maps the names of actions to the arguments with which they may be taken.
   Every stage but the last allows one step, so that the script leads from Init to a prepared
   state. The last stage allows any number of steps, in any order.

   The models epochs, leader-restart and members check only Refines. Their planted bugs would
   violate an invariant first, and would then not show that Refines can fail. *)
EXTENDS QuePaxa, TLC

CONSTANTS
    Script,
    MaxStep,      \* The requests of later steps are lost.
    MaxRestarts,  \* For all nodes together.
    LateRequests  \* Whether a request may arrive after its proposer has left the step.

VARIABLE script   \* The remaining stages.

May(action) == IF action \in DOMAIN script[1] THEN script[1][action] ELSE {}
Rest == IF Len(script) > 1 THEN Tail(script) ELSE script
Sent(type) == {m \in network : m.type = type}
Restarts == node[1].process.boot + node[2].process.boot + node[3].process.boot - 3
HasReported(n, query) ==
    \E m \in Sent("ReadReport") : m.from = n /\ m.id = query.id /\ m.version = query.version

MCInit == Init /\ script = Script

(* Each disjunct sets `script'` itself, so that tla-checker names the step after its action. *)
MCNext ==
    \/ \E c \in May("AppendCommand") : script' = Rest /\ AppendCommand(c)
    \* The argument is <<node, slot, value>>.
    \/ \E a \in May("ProposeRun") :
        script' = Rest /\ LeaderSlot(node[a[1]]) = a[2] /\ ProposeRun(a[1], a[3])
    \/ \E a \in May("JoinSlot"), draw \in Draws :
        script' = Rest /\ ProposerSlot(node[a[1]]) = a[2] /\ JoinSlot(a[1], a[3], draw)
    \* The argument is <<recorder, proposer, slot>>.
    \/ \E m \in {x \in Sent("Record") : <<x.to, x.from.node, x.slot>> \in May("OnRecord")} :
        script' = Rest /\ OnRecord(m.to, m)
    \* The argument is <<node, slot>>.
    \/ \E a \in May("OnRecordRun") : \E m \in At(Sent("RecordRun"), a[2]) :
        script' = Rest /\ OnRecordRun(a[1], m)
    \/ \E a \in May("OnResponse"), draw \in Draws : \E d \in At(node[a[1]].driven, a[2]) :
        script' = Rest /\ OnResponse(a[1], d, network, draw)
    \/ \E a \in May("FinishStep"), draw \in Draws : \E d \in At(node[a[1]].driven, a[2]) :
        script' = Rest /\ FinishStep(a[1], d, network, draw)
    \/ \E a \in May("AcknowledgeWrite") :
        script' = Rest
        /\ AcknowledgeWrite(a[1], {[ballot |-> node[a[1]].epoch.number, first |-> a[2], last |-> a[2]]})
    \/ \E a \in May("SendPage") : script' = Rest /\ SendPage(a[1], a[2])
    \/ \E a \in May("OnTrimmed") : script' = Rest /\ OnTrimmed(a[1], a[2])
    \/ \E a \in May("RequestSnapshot") : script' = Rest /\ RequestSnapshot(a[1], a[2])
    \* The argument is a node.
    \/ \E n \in May("OnPersisted") : script' = Rest /\ OnPersisted(n)
    \/ \E n \in May("Restart") : \E last \in 0..Len(node[n].log) :
        script' = Rest /\ Restarts < MaxRestarts /\ Restart(n, last)
    \/ \E n \in May("DecideOpenSlots") : script' = Rest /\ DecideOpenSlots(n, network)
    \/ \E n \in May("OnStored") : script' = Rest /\ OnStored(n, AcksIn(network))
    \/ \E n \in May("OnDecided") : \E m \in Sent("Decided") : script' = Rest /\ OnDecided(n, m)
    \/ \E n \in May("OnLeaderRun") : \E m \in Sent("LeaderRun") :
        script' = Rest /\ OnLeaderRun(n, m)
    \/ \E n \in May("OnLearned") : \E m \in Sent("Learned") : script' = Rest /\ OnLearned(n, m)
    \/ \E n \in May("OnSnapshotInstalled") : \E m \in Sent("Snapshot") :
        script' = Rest /\ OnSnapshotInstalled(n, m)
    \/ \E n \in May("OnRead") : \E id \in Read : script' = Rest /\ OnRead(n, id)
    \/ \E n \in May("OnReadQuery") : \E m \in Sent("ReadQuery") :
        script' = Rest /\ ~HasReported(n, m) /\ OnReadQuery(n, m)
    \/ \E n \in May("NextQuery") : \E r \in node[n].reads : script' = Rest /\ NextQuery(n, r)
    \/ \E n \in May("ApplyReports") : \E r \in node[n].reads :
        script' = Rest /\ ApplyReports(n, r, network)
    \/ \E n \in May("TakeReady") : \E r \in node[n].reads : script' = Rest /\ TakeReady(n, r)

-----------------------------------------------------------------------------
(* MCSend replaces Send. It loses the responses that nothing waits for, and the requests of the
   slow path that have a response, so that they do not make states differ. *)

HasLeftStep(process, m, step) ==
    /\ node'[process.node].process = process
    /\ \/ node'[process.node].epoch.number # m.epoch
       \/ \A d \in node'[process.node].driven : d.slot # m.slot \/ d.step # step

IsResponse(x, m) ==
    /\ x.type = "Recorded" /\ x.from = m.to /\ x.to = m.from
    /\ x.slot = m.slot /\ x.epoch = m.epoch /\ x.asked = m.step

IsLost(m, messages) ==
    CASE m.type = "Record" -> \/ m.step > MaxStep
                              \/ ~LateRequests /\ HasLeftStep(m.from, m, m.step)
                              \/ \E x \in messages : IsResponse(x, m)
      [] m.type = "Recorded" -> HasLeftStep(m.to, m, m.asked)
      [] m.type = "RunRecorded" -> \A n \in Node : \A own \in node'[n].open : own.slot # m.slot
      [] m.type \in {"ReadQuery", "ReadReport"} ->
            \A n \in Node : node'[n].reads = {} \/ node'[n].epoch.version # m.version
      [] OTHER -> FALSE

MCSend(messages) == \E all \in {network \cup messages} : network' = {m \in all : ~IsLost(m, all)}

-----------------------------------------------------------------------------
(* The parts of scripts *)

A == CommandValue(1)
B == CommandValue(2)

(* The values of Draws. In each, the priority depends only on the recorder. *)
Ascending == {<<1, 2, 3>>}
Tied == {<<1, 1, 1>>}

Once(action, argument) == <<action :> {argument}>>
Commands == Once("AppendCommand", 1) \o Once("AppendCommand", 2)
Asks(proposer, recorders, slot) == {<<recorder, proposer, slot>> : recorder \in recorders}

(* Node n decides a value on the slow path, with the recorders x and y. *)
SlowStep(n, x, y, slot) ==
    Once("OnRecord", <<x, n, slot>>) \o Once("OnRecord", <<y, n, slot>>)
        \o Once("FinishStep", <<n, slot>>)
SlowPath(n, x, y, slot, value) ==
    Once("JoinSlot", <<n, slot, value>>)
        \o SlowStep(n, x, y, slot) \o SlowStep(n, x, y, slot) \o SlowStep(n, x, y, slot)

(* Leader 1 decides a value on the fast path, with recorder 2. *)
FastPath(slot, value) ==
    Once("ProposeRun", <<1, slot, value>>) \o Once("OnRecordRun", <<2, slot>>)
        \o Once("DecideOpenSlots", 1)

(* Slot 1 makes node 1 the leader of epoch 2. After Claimed, only node 1 knows that. *)
Claimed(x, y) == Commands \o SlowPath(1, x, y, 1, Claim(Process(1, 1)))
Elected(x, y) == Claimed(x, y) \o Once("OnDecided", 2) \o Once("OnDecided", 3)

-----------------------------------------------------------------------------
(* The scripts *)

(* Nodes 1 and 3 compete for a slot without a leader. Their majorities share recorder 2. *)
SlowPathScript ==
    Commands \o Once("JoinSlot", <<1, 1, A>>) \o Once("JoinSlot", <<3, 1, B>>) \o <<
    [OnRecord |-> Asks(1, {1, 2}, 1) \cup Asks(3, {2, 3}, 1),
     OnResponse |-> {1, 3} \X {1}, FinishStep |-> {1, 3} \X {1}]>>

(* Node 3 hedges in the slot that the leader uses. *)
FastPathScript == Elected(1, 2) \o Once("ProposeRun", <<1, 2, A>>) \o <<
    [OnRecordRun |-> {2, 3} \X {2}, DecideOpenSlots |-> {1}, JoinSlot |-> {<<3, 2, B>>},
     OnRecord |-> Asks(3, Node, 2), FinishStep |-> {<<3, 2>>},
     OnLeaderRun |-> {2, 3}, OnDecided |-> {1}]>>

(* Slot 1 has ended epoch 1. Node 3 does not know that, and drives slot 2 in epoch 1. *)
EpochsScript ==
    Claimed(1, 2) \o Once("JoinSlot", <<3, 1, Noop>>) \o Once("JoinSlot", <<3, 2, A>>) \o <<
    [ProposeRun |-> {<<1, 2, B>>}, OnRecordRun |-> {2, 3} \X {2}, DecideOpenSlots |-> {1},
     OnRecord |-> Asks(3, Node, 2), FinishStep |-> {<<3, 2>>},
     OnDecided |-> Node, OnLeaderRun |-> {2, 3}]>>

(* The claim of node 3 takes slot 2 from leader 1, which has also proposed in slot 3. *)
LeadersScript ==
    Elected(1, 2) \o Once("ProposeRun", <<1, 2, A>>) \o Once("ProposeRun", <<1, 3, B>>)
        \o SlowPath(3, 2, 3, 2, Claim(Process(3, 1))) \o <<
    [ProposeRun |-> {<<3, 3, A>>, <<3, 4, B>>}, OnRecordRun |-> {1, 2} \X {3, 4},
     DecideOpenSlots |-> {1, 3}, OnDecided |-> {1, 2}, OnLeaderRun |-> {1, 2}]>>

(* The leader may lose its own proposal, and even the decision that it leads. *)
LeaderRestartScript == Elected(2, 3) \o <<
    [ProposeRun |-> {<<1, 2, A>>, <<1, 2, B>>}, OnRecordRun |-> {<<2, 2>>},
     DecideOpenSlots |-> {1}, OnPersisted |-> {1}, Restart |-> {1}, JoinSlot |-> {<<3, 2, B>>},
     OnRecord |-> Asks(3, {1, 3}, 2), FinishStep |-> {<<3, 2>>},
     OnDecided |-> {1}, OnLeaderRun |-> {2}]>>

(* Recorder 2 belongs to the majorities of both the leader and node 3. *)
RecorderRestartScript ==
    Elected(1, 3) \o Once("OnPersisted", 2) \o Once("ProposeRun", <<1, 2, A>>)
        \o Once("JoinSlot", <<3, 2, B>>) \o <<
    [OnRecordRun |-> {<<2, 2>>}, DecideOpenSlots |-> {1}, OnPersisted |-> {2}, Restart |-> {2},
     OnRecord |-> Asks(3, {2, 3}, 2), FinishStep |-> {<<3, 2>>},
     OnDecided |-> {2}, OnLeaderRun |-> {2}]>>

(* Node 1 restarts while it drives a slot, and drives the slot again with another value. *)
ProposerRestartScript == Commands \o Once("JoinSlot", <<1, 1, A>>) \o <<
    [Restart |-> {1}, JoinSlot |-> {<<1, 1, B>>}, OnRecord |-> Asks(1, {2, 3}, 1),
     OnResponse |-> {<<1, 1>>}, FinishStep |-> {<<1, 1>>}]>>

(* The leader removes both other voters, while node 3 drives that slot and the next. *)
MembersScript ==
    Elected(1, 2) \o Once("ProposeRun", <<1, 2, Change({1})>>)
        \o Once("JoinSlot", <<3, 2, Noop>>) \o Once("JoinSlot", <<3, 3, A>>) \o <<
    [OnRecordRun |-> {<<2, 2>>}, DecideOpenSlots |-> {1}, ProposeRun |-> {<<1, 3, B>>},
     OnRecord |-> Asks(3, {2, 3}, 2) \cup Asks(3, {2, 3}, 3), FinishStep |-> {3} \X {2, 3},
     OnDecided |-> {1, 3}]>>

(* Node 3 replaces leader 1 as a voter. It records for node 2 while its own log is still empty,
   catches up by pages or by a snapshot, and then drives the same slot. *)
CatchUpScript ==
    Claimed(1, 2) \o Once("OnDecided", 2) \o FastPath(2, Change({2, 3})) \o Once("OnDecided", 2)
        \o Once("SendPage", <<1, 1>>) \o Once("SendPage", <<1, 2>>)
        \o Once("OnTrimmed", <<1, 1>>) \o Once("RequestSnapshot", <<1, 2>>)
        \o Once("JoinSlot", <<2, 3, A>>) \o <<
    [OnLearned |-> {3}, OnSnapshotInstalled |-> {3}, JoinSlot |-> {<<3, 3, B>>},
     OnRecord |-> Asks(2, {2, 3}, 3) \cup Asks(3, {2, 3}, 3),
     OnResponse |-> {2, 3} \X {3}, FinishStep |-> {2, 3} \X {3}]>>

(* Recorder 2 installs a snapshot below slot 3, or trims slot 3, while two nodes propose there. *)
SnapshotsScript ==
    Elected(1, 3) \o Once("ProposeRun", <<1, 2, A>>) \o Once("OnRecordRun", <<3, 2>>)
        \o Once("DecideOpenSlots", 1) \o Once("OnLeaderRun", 3)
        \o Once("OnTrimmed", <<1, 2>>) \o Once("RequestSnapshot", <<1, 2>>)
        \o Once("ProposeRun", <<1, 3, B>>) \o Once("JoinSlot", <<3, 3, Noop>>) \o <<
    [OnSnapshotInstalled |-> {2}, OnTrimmed |-> {<<2, 3>>}, OnPersisted |-> {2}, Restart |-> {2},
     OnRecordRun |-> {<<2, 3>>}, DecideOpenSlots |-> {1}, OnLeaderRun |-> {2},
     OnRecord |-> Asks(3, {2, 3}, 3), FinishStep |-> {<<3, 3>>}]>>

(* Recorder 2 may get the leader's proposal first, or after that of node 3 on the slow path. *)
DirectAcksScript ==
    Elected(1, 3) \o Once("OnPersisted", 2) \o Once("ProposeRun", <<1, 2, A>>)
        \o Once("AcknowledgeWrite", <<1, 2>>) \o Once("JoinSlot", <<3, 2, B>>) \o <<
    [OnRecordRun |-> {<<2, 2>>}, AcknowledgeWrite |-> {<<2, 2>>}, OnPersisted |-> {2},
     OnStored |-> {1, 2}, JoinSlot |-> {<<1, 2, A>>}, FinishStep |-> {<<3, 2>>},
     OnRecord |-> Asks(3, {2, 3}, 2) \cup Asks(1, {2}, 2)]>>

Reads(readers) ==
    [OnRead |-> readers, NextQuery |-> readers, OnReadQuery |-> Node, ApplyReports |-> readers,
     TakeReady |-> readers]

(* The leader or node 3 reads while the leader decides a slot. *)
ReadsScript == Elected(1, 2) \o <<Reads({1, 3}) @@
    [ProposeRun |-> {<<1, 2, A>>}, OnRecordRun |-> {2, 3} \X {2}, DecideOpenSlots |-> {1},
     OnLeaderRun |-> {3}]>>

(* The leader reads while node 3 decides a slot without it. *)
LeaderReadsScript == Elected(1, 2) \o Once("JoinSlot", <<3, 2, B>>) \o <<Reads({1}) @@
    [OnRecord |-> Asks(3, {2, 3}, 2), FinishStep |-> {<<3, 2>>}, OnDecided |-> {1}]>>

(* Node 3 reads while the leader becomes the only voter, and decides a further slot alone. *)
MemberReadsScript == Elected(1, 2) \o Once("ProposeRun", <<1, 2, Change({1})>>) \o <<Reads({3}) @@
    [OnRecordRun |-> {<<2, 2>>}, DecideOpenSlots |-> {1}, ProposeRun |-> {<<1, 3, A>>},
     OnDecided |-> {3}, SendPage |-> {<<1, 3>>}, OnLearned |-> {3}]>>
=============================================================================
