--------------------------- MODULE TraceMultiPaxos ---------------------------
(* Takes the steps that paxos.py has chosen through the actions of MultiPaxos. Apart from losing
   messages, only those actions change the variables of MultiPaxos. *)
EXTENDS MultiPaxos, Trace

(* The engine batches the writes of several actions into the one write of its next output. For each
   node, this is the id of the engine's write for each of `writes` that has been in an output. *)
VARIABLE writeIds

(* A trace has ranges [first, last, ballot] where MultiPaxos has a record for each slot. *)
Expand(ranges) == UNION {{[slot |-> i, ballot |-> r.ballot] : i \in r.first..r.last} : r \in ranges}
Message(m) ==
    CASE m.type = "Promise" -> [m EXCEPT !.accepted = Expand(@)]
      [] m.type = "Heartbeat" -> [m EXCEPT !.chosenRange = Expand(@)]
      [] OTHER -> m

(* ---- Steps that the engine's state does not fully determine --------------------------------- *)
IsChosen(n, slot) ==
    Require(node'[n].committed[slot] = chosen'[slot], "two values are chosen in a slot", slot)

\* The engine has committed the next slot, which it holds under `ballot`. Some rule must allow that.
Commit(n, ballot, learned) ==
    LET slot == ChosenThrough(node[n]) + 1 IN
    /\ \/ AdvanceChosen(n) \/ FollowLeaderCommit(n) \/ \E m \in learned : OnLearned(n, m)
       \/ ChooseKnownToAcceptors(n) \/ ChooseAcceptedByQuorum(n)
    /\ BallotAt(node'[n].log, slot) = ballot
    /\ IsChosen(n, slot)

\* The engine shows only the inherited values. Each stands for its entry of the highest ballot.
Inherited(n, first, values) ==
    LET available == Available(node[n], first)
        matches == {{e \in At(available, v.slot) : e.value \in v.values} : v \in values}
    IN {Highest(entries) : entries \in matches \ {{}}}

(* ---- The disk ------------------------------------------------------------------------------- *)
Sync(n, count) ==
    IF count = 0 THEN UNCHANGED <<vars, writeIds>>
    ELSE OnPersisted(n, count) /\ writeIds' = [writeIds EXCEPT ![n] = SubSeq(@, count + 1, Len(@))]

Stored(image, base) ==
    [ballot |-> image.ballot, newLeader |-> image.newLeader, log |-> Ranges(Above(image.log, base))]
Recovered(step) ==
    [ballot |-> step.ballot, newLeader |-> step.newLeader, log |-> Above(Expand(step.log), step.base)]

\* A write may be synced before a crash without the engine being told. Each write is atomic.
SyncedBeforeCrash(n, step) ==
    LET ids == writeIds[n]
        ends == {i \in DOMAIN ids : IF i = Len(ids) THEN TRUE ELSE ids[i] < ids[i + 1]}
    IN Max({i \in ends : Stored(writes[n][i].image, step.base) = Recovered(step)})

Restart(n, step) ==
    /\ Agree(Stored(disk[n], step.base), Recovered(step))
    /\ Recover(n, step.commit) /\ writeIds' = [writeIds EXCEPT ![n] = <<>>]

(* ---- Outputs -------------------------------------------------------------------------------- *)
State(s) ==
    [role |-> s.role, ballot |-> s.ballot, base |-> Len(s.snapshot), commit |-> ChosenThrough(s),
     newLeader |-> s.newLeader, last |-> AcceptedThrough(s), voters |-> CurrentConfig(s).voters,
     versions |-> <<CurrentConfig(s).version, s.latest.version>>,
     leading |-> IF s.role # "leader" THEN <<>>
                 ELSE <<s.prepared, InheritedThrough(s), NextSlot(s), s.round>>]

\* `view_of_log`. In the window of a change, the voters are known from the change's entry on.
View(s) ==
    [voters |-> CurrentConfig(s).voters, outgoing |-> {},
     membersAfter |-> IF CurrentConfig(s) = s.latest THEN Max({0, s.effectiveFrom - 1})
                      ELSE s.effectiveFrom - Window]

\* What the actions since the node's last output have written.
Written(n) ==
    LET before == IF writeIds[n] = <<>> THEN disk[n] ELSE writes[n][Len(writeIds[n])].image
    IN [writtenBallot |-> IF node[n].ballot = before.ballot THEN 0 ELSE node[n].ballot,
        writtenEntries |-> node[n].log \ before.log]

\* The specification must have sent m, or hold it for a write that the engine waits for too.
\* The protocol reports a read index before it is raised; TraceRegions checks the raised index.
IsSent(n, m, after, ids) ==
    IF m \in net THEN TRUE
    ELSE IF m.type = "ReadState"
    THEN Require(\E x \in net : x.type = m.type /\ x.read = m.read /\ x.index = m.index,
                 "the specification has not sent this message", m)
    ELSE LET holders == {ids[i] : i \in {j \in DOMAIN ids : m \in writes[n][j].held}}
         IN /\ Require(holders # {}, "the specification has not sent this message", m)
            /\ Require(\E id \in holders : id <= after, "a message does not wait for its write", m)

NoWrite == [id |-> 0, ballot |-> 0, entries |-> {}]

\* Compares an output. The messages are then lost, because each delivery names its message.
Compare(n, step) ==
    LET write == IF "write" \in DOMAIN step THEN step.write ELSE NoWrite
        reads == {m \in net : m.type = "ReadState"}
        ids == writeIds[n] \o [i \in 1..(Len(writes[n]) - Len(writeIds[n])) |-> write.id]
    IN /\ Agree(State(node[n]), step.state)
       /\ Agree(Written(n), [writtenBallot |-> write.ballot, writtenEntries |-> write.entries])
       /\ {} = {sent \in step.sent : ~IsSent(n, Message(sent[2]), sent[1], ids)}
       /\ {} = {m \in reads : ~Require(m.raised >= readFloor[m.read], "a read is stale", m)}
       /\ writeIds' = [writeIds EXCEPT ![n] = ids] /\ net' = {}
       /\ UNCHANGED <<node, disk, writes, proposed, chosen, readFloor, readResult>>

(* ---- The trace ------------------------------------------------------------------------------ *)
Act(a, n, step) ==
    CASE a = "OnHeartbeat" -> OnHeartbeat(n, Message(step.m))
      [] a = "OnHeartbeatReply" -> OnHeartbeatReply(n, step.m)
      [] a = "SendHeartbeat" -> SendHeartbeat(n, step.round, step.last)
      [] a = "Commit" -> Commit(n, step.ballot, step.learned)
      [] a = "AcknowledgeWrite" -> AcknowledgeWrite(n, step.runs)
      [] a = "OnStored" -> OnStored(n, step.acks) /\ IsChosen(n, step.slot)
      [] a = "CompareView" -> Agree(View(node[n]), step.view) /\ UNCHANGED vars
      [] a = "OnAccept" -> OnAccept(n, step.m)
      [] a = "OnAccepted" -> OnAccepted(n, step.m)
      [] a = "Replicate" -> Replicate(n, step.slots)
      [] a = "DropAccept" -> DropAccept(n, step.m)
      [] a = "SendAcceptQuery" -> SendAcceptQuery(n)
      [] a = "OnAcceptQuery" -> OnAcceptQuery(n, step.m)
      [] a = "AnnounceLeader" -> AnnounceLeader(n)
      [] a = "OnNewLeader" -> OnNewLeader(n, step.m)
      [] a = "OnNewLeaderAck" -> OnNewLeaderAck(n, step.m)
      [] a = "ProposeOrQueue" -> ProposeOrQueue(n, step.command)
      [] a = "ProposeNoops" -> ProposeNoops(n)
      [] a = "ReproposeOpenSlots" -> ReproposeOpenSlots(n)
      [] a = "ChangeMembership" -> ChangeMembership(n, step.voters)
      [] a = "Campaign" -> Campaign(n, step.round)
      [] a = "RequestPromises" -> RequestPromises(n, step.first)
      [] a = "OnPrepare" -> OnPrepare(n, step.m, step.next)
      [] a = "OnPromise" -> OnPromise(n, Message(step.m))
      [] a = "BecomeLeader" ->
            BecomeLeader(n, Inherited(n, ChosenThrough(node[n]) + 1, step.values))
      \* An earlier action of the same engine step may have had the effect of these two.
      [] a = "BecomeFollower" ->
            IF node[n].role = "follower" THEN UNCHANGED vars ELSE BecomeFollower(n)
      [] a = "FinishNewConfig" ->
            IF node[n].prepared >= step.prepared THEN UNCHANGED vars
            ELSE FinishNewConfig(n, Inherited(n, ProposalLimit(node[n]), step.values))
      [] a = "SendLearned" -> \E e \in At(node[n].log, step.slot) : SendLearned(n, e)
      [] a = "CollectValue" -> CollectValue(n, step.m)
      [] a = "OnTrimmed" -> OnTrimmed(n, step.base)
      [] a = "OnSnapshotInstalled" ->
            /\ Require(step.base <= Len(chosen), "a snapshot's base is not chosen", step.base)
            /\ OnSnapshotInstalled(n, [type |-> "Snapshot",
                                       values |-> SubSeq(chosen, 1, step.base)])
      [] a = "BeginRead" -> BeginRead(step.read)
      [] a = "OnReadIndex" -> OnReadIndex(n, step.read)
      [] a = "OnLeaseRead" -> OnLeaseRead(n, step.read)
      [] a = "TakeConfirmed" -> TakeConfirmed(n, step.read)
      [] a = "RunQuorumReads" -> RunQuorumReads(n, step.read)
      [] a = "OnReadQuery" -> OnReadQuery(n, step.m)
      [] a = "OnReadReport" -> OnReadReport(n, step.m)
      [] a = "ApplyReports" -> ApplyReports(n, step.read, step.index)

\* All ways to take a step lead to the same state.
TraceView == position

TraceInit == Init /\ Begin /\ writeIds = [n \in Node |-> <<>>]

TraceNext ==
    /\ HasStep
    /\ \E step \in {Current} : \E a \in {step.action}, n \in {step.node} :
        CASE a = "Compare" -> Compare(n, step)
          [] a = "OnPersisted" ->
                Sync(n, Max({i \in DOMAIN writeIds[n] : writeIds[n][i] <= step.write}))
          [] a = "SyncBeforeCrash" -> Sync(n, SyncedBeforeCrash(n, step))
          [] a = "Recover" -> Restart(n, step)
          [] OTHER -> Act(a, n, step) /\ UNCHANGED writeIds
    /\ Advance
=============================================================================
