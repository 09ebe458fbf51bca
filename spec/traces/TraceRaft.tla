------------------------------ MODULE TraceRaft ------------------------------
(* Takes each step that raft.py has written through an action of Raft, or compares the states. No
   step changes a variable of Raft in any other way, except that the network loses messages. *)
EXTENDS Raft, Trace

(* The engine collects the changes of several steps in one write, while Raft starts a write in each
   step. So each of Raft's writes in flight belongs to one of the engine's writes. *)
VARIABLES
    lastWrite, \* For each node, the id of the engine's latest write.
    writeIds,  \* For each node, the id of the engine's write for each element of `writes`.
    early      \* For each node, the Appends that it keeps. For Raft they are still in the network.

TraceView == <<position, writeIds, early>>

TraceInit ==
    /\ Init /\ Begin
    /\ lastWrite = [n \in Node |-> 0]
    /\ writeIds = [n \in Node |-> <<>>]
    /\ early = [n \in Node |-> {}]

(* Follows an action of node n. `ids` belong to the writes that stay, and `next` to a new write. *)
Track(n, ids, next) ==
    writeIds' = [writeIds EXCEPT ![n] =
                    IF Len(node'[n].writes) > Len(ids) THEN Append(ids, next) ELSE ids]

Continue(n) == Track(n, writeIds[n], lastWrite[n] + 1)
Stutter == UNCHANGED <<node, network, reads, proposed, chosen>>
-----------------------------------------------------------------------------
(* Steps that take at most one action *)

(* The engine serves a batch of reads by any round that began after the batch had arrived. Several
   batches may share a round, which is one read in Raft. *)
TakeReadyIn(n, rounds, index) ==
    IF \E r \in rounds : reads[r].index = index THEN Stutter
    ELSE \E s \in {node[n]} :
         \E ready \in {{q \in s.quorumReads : q.id \in rounds /\ IsReady(s, q, index)}} :
        /\ Require(ready # {}, "no quorum has reported at most this read index", index)
        /\ TakeReady(n, Lowest({q.id : q \in ready}), index)

(* The protocol reports the read index before it is raised. TraceRegions checks the raised index. *)
HasReadIndex(index, e) == Agree([readIndex |-> index], [readIndex |-> e.index])

CompareView(s, view) ==
    \E config \in {ConfigOf(Committed(s))} :
        Agree([voters |-> config.voters, outgoing |-> config.outgoing,
               membersAfter |-> ConfigIndex(Committed(s))], view)

(* The engine does not see a transfer, so its snapshot is built from the chosen entries. *)
InstallChosen(n, last) ==
    /\ Require(Has(chosen, last.index, last.term), "the snapshot's last entry is not chosen", last)
    /\ InstallSnapshot([type |-> "Snapshot", to |-> n, entries |-> Prefix(chosen, last.index)])

Act(action, n, e) ==
    CASE action = "Replicate" -> Replicate(n, e.peers, e.ranges, e.notified)
      [] action = "OnAppend" -> OnAppend(e.message)
      [] action = "OnAppendReply" -> OnAppendReply(e.message)
      [] action = "OnHeartbeat" -> OnHeartbeat(e.message)
      [] action = "OnHeartbeatReply" -> OnHeartbeatReply(e.message)
      [] action = "StartRound" -> StartRound(n)
      [] action = "OnPropose" -> OnPropose(n, e.command)
      [] action = "AcknowledgeWrite" -> AcknowledgeWrite(n, e.runs)
      [] action = "OnStored" -> OnStored(n, e.last, e.acks)
      [] action = "CompareView" -> CompareView(node[n], e.view) /\ Stutter
      [] action = "OnReadIndex" -> OnReadIndex(n, e.read)
      [] action = "TakeConfirmed" ->
            /\ TakeConfirmed(n, e.read)
            /\ \A read \in {q \in node[n].lead.reads : q.id = e.read} : HasReadIndex(read.index, e)
      [] action = "OnLeaseRead" -> OnLeaseRead(n, e.read) /\ HasReadIndex(node[n].commit, e)
      [] action = "SendReadQueries" -> SendReadQueries(n, e.read)
      [] action = "OnReadQuery" -> OnReadQuery(e.message)
      [] action = "OnReadReport" ->
            IF reads[e.message.id].index = None THEN OnReadReport(e.message) ELSE Stutter
      [] action = "TakeReady" -> TakeReadyIn(n, e.rounds, e.index)
      [] action = "OnFetch" -> OnFetch(n, e.peer, e.prev, e.last)
      [] action = "OnFetched" -> OnFetched(e.message)
      [] action = "Campaign" -> Campaign(n)
      [] action = "OnRequestVote" -> OnRequestVote(e.message)
      [] action = "OnVote" -> OnVote(e.message)
      [] action = "CountOwnVote" -> CountOwnVote(n) /\ Agree([role |-> node'[n].role], e)
      [] action = "OnNack" -> OnNack(n, e.term)
      [] action = "StepDown" -> IF node[n].role = "follower" THEN Stutter ELSE StepDown(n)
      [] action = "AppendMembership" ->
            AppendMembership(n, e.target) /\ Agree([voters |-> ConfigOf(node'[n].log).voters], e)
      [] action = "LeaveJointConfig" -> LeaveJointConfig(n)
      [] action = "ResetProgress" -> ResetProgress(n, e.peer)
      [] action = "Apply" -> Apply(n, e.index)
      [] action = "OnTrimmed" -> OnTrimmed(n, e.index)
      [] action = "InstallSnapshot" -> InstallChosen(n, e.last)
      [] action = "OnSnapshotInstalled" -> OnSnapshotInstalled(n)
-----------------------------------------------------------------------------
(* Steps that repeat an action. The position stays until the action no longer applies. *)

Persisted(n, e) ==
    \E count \in {Cardinality({i \in 1..Len(writeIds[n]) : writeIds[n][i] <= e.write})} :
        /\ OnPersisted(n) /\ Track(n, Tail(writeIds[n]), None) /\ UNCHANGED <<lastWrite, early>>
        /\ IF count > 1 THEN Stay ELSE Advance

(* Of two Appends with the same range, the engine keeps the first, whatever their commit indexes. *)
Range(m) == <<m.term, m.prev, Len(m.entries)>>
KeepEarly(n, e) ==
    /\ early' = IF Range(e.message) \in {Range(m) : m \in early[n]} THEN early
                ELSE [early EXCEPT ![n] = @ \cup {e.message}]
    /\ OnAppend(e.message) /\ Continue(n) /\ UNCHANGED lastWrite /\ Advance

(* Delivers the kept Appends of the current term whose gap has closed, in the order of the log. *)
AcceptEarly(n) ==
    \E current \in {{m \in early[n] : m.term = node[n].term}} :
    \E due \in {{m \in current : m.prev <= node[n].follower.verified}} :
        IF due = {} THEN Stutter /\ UNCHANGED <<lastWrite, writeIds, early>> /\ Advance
        ELSE \E first \in {CHOOSE m \in due : \A other \in due : m.prev <= other.prev} :
            /\ early' = [early EXCEPT ![n] = current \ {first}]
            /\ OnAppend(first) /\ Continue(n) /\ UNCHANGED lastWrite /\ Stay
-----------------------------------------------------------------------------
(* Steps that compare *)

(* The engine's writes up to `e.survivor` have reached the disk. *)
Restart(n, e) ==
    /\ Recover(n, Cardinality({i \in 1..Len(writeIds[n]) : writeIds[n][i] <= e.survivor}))
    /\ \E disk \in {node'[n].disk}, applied \in {Len(node[n].tables)} :
        Agree([term |-> disk.term, vote |-> disk.vote, commit |-> disk.commit,
               applied |-> Last(node[n].tables),
               terms |-> {<<i, disk.log[i].term>> : i \in (applied + 1)..Len(disk.log)}], e)
    /\ Track(n, <<>>, 1)
    /\ lastWrite' = [lastWrite EXCEPT ![n] = 0] /\ early' = [early EXCEPT ![n] = {}]
    /\ Advance

(* `e.stored` describes the engine's disk after the write, with the entries above `e.prev`. *)
Write(n, e) ==
    \E s \in {node[n]}, count \in {Len(writeIds[n])} :
        /\ Agree([term |-> s.term, vote |-> s.vote, commit |-> s.commit, last |-> Len(s.log),
                  entries |-> After(s.log, e.prev), voters |-> ConfigOf(s.log).voters], e.stored)
        /\ IF count > 0 /\ writeIds[n][count] = e.id /\ s.writes[count].commit = s.commit
           THEN Stutter ELSE StoreCommit(n)
        /\ Track(n, writeIds[n], e.id) /\ lastWrite' = [lastWrite EXCEPT ![n] = e.id]
        /\ UNCHANGED early /\ Advance

(* Raft has sent the message too, or holds it for a write that the engine's message waits for. *)
IsAllowed(n, m, after) ==
    IF m \in network THEN TRUE
    ELSE \E held \in {{h \in node[n].held : h.message = m}} :
        /\ Require(held # {}, "the specification has not sent this message", m)
        /\ Require(\E h \in held : writeIds[n][h.after] <= after,
                   "this message does not wait for its write", m)

(* The engine repeats these requests, which is the same as a duplicate in the network. *)
IsRepeatable(m, e) ==
    (m.type = "RequestVote" /\ m.term = e.state.term) \/ (m.type = "ReadQuery" /\ m.id = e.query)

(* The network then loses the node's messages, which keeps the state small. A later step delivers
   only what the simulator has delivered, and so only what an Output step has allowed. *)
Output(n, e) ==
    \E s \in {node[n]} :
        /\ Agree([term |-> s.term, vote |-> s.vote, role |-> s.role, commit |-> s.commit,
                  base |-> s.base, last |-> Len(s.log),
                  match |-> {<<peer[1], s.lead.match[peer[1]]>> : peer \in e.state.match}], e.state)
        /\ Require(\A i \in 1..Len(s.writes) : writeIds[n][i] <= lastWrite[n],
                   "the engine does not write its changes after this write", lastWrite[n])
        /\ {i \in 1..Len(e.messages) : ~IsAllowed(n, e.messages[i][1], e.messages[i][2])} = {}
        /\ network' = {m \in network : m.from # n \/ IsRepeatable(m, e)}
        /\ UNCHANGED <<node, reads, proposed, chosen, lastWrite, writeIds, early>> /\ Advance

TraceNext ==
    /\ HasStep
    /\ \E e \in {Current} : \E action \in {e.action}, n \in {e.node} :
        CASE action = "Output" -> Output(n, e)
          [] action = "Write" -> Write(n, e)
          [] action = "OnPersisted" -> Persisted(n, e)
          [] action = "KeepEarly" -> KeepEarly(n, e)
          [] action = "AcceptEarly" -> AcceptEarly(n)
          [] action = "Recover" -> Restart(n, e)
          [] OTHER -> Act(action, n, e) /\ Continue(n) /\ UNCHANGED <<lastWrite, early>> /\ Advance
=============================================================================
