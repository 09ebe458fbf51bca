------------------------------ MODULE LocalReads ------------------------------
(* Direct acknowledgements and local reads (engine-core: direct_acks.rs, local_reads/), on a log
   with Raft's rules: elections, overwritten entries, changes of one voter, and crashes that lose
   unsynced entries. An entry counts as chosen, in the sense of ReplicatedLog, once a node has
   applied it. No client can learn of it earlier. LocalReadRules has the rules for the hold and for
   the index of a local read.

   Elections and the copying of entries are single steps; Raft.tla has their messages. The sets
   `acks` and `positions` only grow, and a node may use any element at any later time, or never.
   That covers delay and loss. A clock is between 0 and Skew ahead of `now`, and changes only in a
   restart. A node that does not trust its clock is modelled only in the time after its start.

   Left out: snapshots, lost disks, joint consensus, drift of the monotonic clocks, the fallback to
   quorum reads, and the rules by which Multi-Paxos and QuePaxa change their members. *)
EXTENDS Integers, Sequences, FiniteSets, LocalReadRules

CONSTANTS Node, Read, Founders

VARIABLES
    now,
    node,       \* The state of each node; see Init.
    acks,       \* The durable entries that voters have announced.
    positions,  \* The ends of the logs that voters have reported.
    reads,      \* For each read, its `floor` and `result` as in ReplicatedLog, and its own state.
    chosen      \* As in ReplicatedLog. No node reads it.

vars == <<now, node, acks, positions, reads, chosen>>

Take(log, count) == SubSeq(log, 1, count)
IsPrefix(one, other) == Len(one) <= Len(other) /\ one = Take(other, Len(one))
LastTerm(log) == IF log = <<>> THEN 0 ELSE log[Len(log)].term

(* An entry with voters changes the members. *)
Entry(term, voters) == [term |-> term, voters |-> voters, command |-> 0]
Changes(log) == {i \in 1..Len(log) : log[i].voters # {}}
MembersAfter(log) == CHOOSE i \in Changes(log) \cup {0} : \A j \in Changes(log) : j <= i
Voters(log) == IF MembersAfter(log) = 0 THEN Founders ELSE log[MembersAfter(log)].voters
ConfigOf(log) == Config(Voters(log), {})

Commit(s) == Len(s.learnedAt)
Committed(s) == Take(s.log, Commit(s))
CommitThrough(s, index) ==
    [s EXCEPT !.learnedAt = @ \o [i \in 1..(index - Commit(s)) |-> now]]

(* The timestamp of a node, or None while it does not trust its clock (clock.rs). *)
Clock(s) == IF now >= s.trustedFrom THEN now + s.ahead ELSE None

Update(n, s) == node' = [node EXCEPT ![n] = s] /\ UNCHANGED <<now, positions, reads, chosen>>

Tick == now' = now + 1 /\ UNCHANGED <<node, acks, positions, reads, chosen>>

-----------------------------------------------------------------------------
(* The log. A vote is durable, together with the log before it. *)

Elect(n, quorum, term) ==
    /\ n \in quorum /\ IsElectionQuorum(quorum, ConfigOf(node[n].log))
    /\ \A p \in quorum :
        /\ node[p].term < term /\ node[p].log = node[p].disk
        /\ \/ LastTerm(node[n].log) > LastTerm(node[p].log)
           \/ LastTerm(node[n].log) = LastTerm(node[p].log) /\ Len(node[n].log) >= Len(node[p].log)
    /\ node' = [p \in Node |-> IF p \in quorum THEN [node[p] EXCEPT !.term = term, !.leads = (p = n)]
                               ELSE node[p]]
    /\ UNCHANGED <<now, acks, positions, reads, chosen>>

(* The timestamp of an acknowledgement is taken when the entries reach the log, before the sync. *)
WithLog(s, log) == [s EXCEPT !.log = log, !.heldAt = Clock(s)]

HasCommitInTerm(s) == LastTerm(Committed(s)) = s.term

AppendEntry(n, voters) ==
    \E s \in {node[n]} :
        /\ s.leads /\ UNCHANGED acks
        /\ voters # {} => /\ HasCommitInTerm(s) /\ MembersAfter(s.log) <= Commit(s)
                          /\ Cardinality((voters \ Voters(s.log)) \cup (Voters(s.log) \ voters)) = 1
        /\ Update(n, WithLog(s, Append(s.log, Entry(s.term, voters))))

(* The leader's entries need not be durable yet. *)
Accept(n, leader, count) ==
    \E s \in {node[n]}, l \in {node[leader]} :
        /\ l.leads /\ n # leader /\ s.term <= l.term /\ UNCHANGED acks
        /\ count \in 1..Len(l.log) /\ ~IsPrefix(Take(l.log, count), s.log)
        /\ Update(n, [WithLog(s, Take(l.log, count)) EXCEPT !.term = l.term, !.leads = FALSE])

Crash(n, ahead) ==
    \E s \in {node[n]} :
        /\ ahead \in 0..Skew /\ UNCHANGED acks
        /\ Update(n, [s EXCEPT !.log = s.disk, !.leads = FALSE, !.learnedAt = Take(@, s.applied),
                               !.heldAt = None, !.ahead = ahead, !.trustedFrom = TrustedFrom(now),
                               !.boot = @ + 1])

-----------------------------------------------------------------------------
(* Direct acknowledgements. *)

(* acknowledge_write. A copy that a later leader has made proves nothing (figure 8 of Raft). *)
Sync(n) ==
    \E s \in {node[n]} :
        /\ s.log # s.disk /\ Update(n, [s EXCEPT !.disk = s.log, !.heldAt = None])
        /\ acks' = IF LastTerm(s.log) = s.term
                   THEN acks \cup {[from |-> n, ballot |-> LastTerm(s.log), first |-> 1,
                                    last |-> Len(s.log), at |-> s.heldAt]}
                   ELSE acks

Holders(log, index) == Acknowledgers(acks, log[index].term, index)

(* commit_acknowledged: a member counts by its committed configuration, and stops before a change. *)
CommitAcknowledged(n) ==
    \E s \in {node[n]} : \E next \in {Commit(s) + 1} :
        /\ ~s.leads /\ next <= Len(s.log) /\ next \notin Changes(s.log)
        /\ IsWriteQuorum(Holders(s.log, next), ConfigOf(Committed(s)))
        /\ Update(n, CommitThrough(s, next)) /\ UNCHANGED acks

(* The leader's own rule counts by its latest configuration. *)
AdvanceCommit(n, index) ==
    \E s \in {node[n]} :
        /\ s.leads /\ index \in (Commit(s) + 1)..Len(s.log) /\ s.log[index].term = s.term
        /\ IsWriteQuorum(Holders(s.log, index), ConfigOf(s.log))
        /\ Update(n, CommitThrough(s, index)) /\ UNCHANGED acks

LearnCommit(n, source) ==
    /\ Commit(node[source]) > Commit(node[n]) /\ IsPrefix(Committed(node[source]), node[n].log)
    /\ Update(n, CommitThrough(node[n], Commit(node[source]))) /\ UNCHANGED acks

(* note_read_floor. A quorum confirms the leader at once, which leaves the least time for commits. *)
OnReadIndex(r, n) ==
    \E s \in {node[n]} :
        /\ reads[r].floor = None /\ s.leads /\ HasCommitInTerm(s)
        /\ IsWriteQuorum({p \in Node : node[p].term = s.term}, ConfigOf(s.log))
        /\ reads' = [reads EXCEPT ![r].floor = Len(chosen), ![r].index = Len(s.log)]
        /\ UNCHANGED <<now, node, acks, positions, chosen>>

-----------------------------------------------------------------------------
(* Local reads. *)

ViewOf(s) == [commit |-> Commit(s), config |-> ConfigOf(Committed(s)),
              membersAfter |-> MembersAfter(Committed(s)), term |-> LastTerm(Committed(s))]

Apply(n) ==
    \E s \in {node[n]} : \E next \in {s.applied + 1} :
        /\ next <= Commit(s) /\ IsPrefix(Take(s.log, next), s.disk)
        /\ IsReleased(ViewOf(s), [index |-> next, ballot |-> s.log[next].term, learnedAt |-> s.learnedAt[next]],
                      now, Clock(s), acks)
        /\ node' = [node EXCEPT ![n].applied = next]
        /\ chosen' = IF next > Len(chosen) THEN Take(s.log, next) ELSE chosen
        /\ UNCHANGED <<now, acks, positions, reads>>

(* report_position. It waits for no write. *)
ReportPosition(n) ==
    \E s \in {node[n]} :
        /\ Clock(s) # None
        /\ positions' = positions \cup
               {[from |-> n, at |-> Clock(s), last |-> Len(s.log), term |-> LastTerm(s.log)]}
        /\ UNCHANGED <<now, node, acks, reads, chosen>>

PushLocalRead(r, n) ==
    /\ reads[r].floor = None /\ Clock(node[n]) # None
    /\ reads' = [reads EXCEPT ![r].floor = Len(chosen), ![r].after = ValidAfter(Clock(node[n])), ![r].node = n]
    /\ UNCHANGED <<now, node, acks, positions, chosen>>

ServeLocalRead(r, index) ==
    /\ reads[r].after # None /\ reads[r].index = None
    /\ \E view \in {ViewOf(node[reads[r].node])} : IsReadIndex(view, index, reads[r].after, positions)
    /\ reads' = [reads EXCEPT ![r].index = index]
    /\ UNCHANGED <<now, node, acks, positions, chosen>>

FinishRead(r, n) ==
    /\ reads[r].index # None /\ reads[r].result = None /\ node[n].applied >= reads[r].index
    /\ reads' = [reads EXCEPT ![r].result = node[n].applied]
    /\ UNCHANGED <<now, node, acks, positions, chosen>>

-----------------------------------------------------------------------------

(* Time begins late enough for every threshold to be positive. *)
Init ==
    /\ now = Hold /\ acks = {} /\ positions = {} /\ chosen = <<>>
    /\ \E ahead \in [Node -> 0..Skew] :
        node = [n \in Node |->
            [term |-> 0, leads |-> FALSE, log |-> <<>>, disk |-> <<>>, applied |-> 0, boot |-> 0,
             learnedAt |-> <<>>,  \* For each committed entry, when this node has learned of the commit.
             heldAt |-> None,     \* The timestamp for the write in flight.
             ahead |-> ahead[n], trustedFrom |-> 0]]
    /\ \E n \in {CHOOSE n \in Node : TRUE} :
        reads = [r \in Read |-> [floor |-> None, index |-> None, result |-> None, after |-> None, node |-> n]]

Next ==
    \/ Tick
    \/ \E n \in Node :
        \/ \E quorum \in SUBSET Node, term \in Nat : Elect(n, quorum, term)
        \/ \E voters \in SUBSET Node : AppendEntry(n, voters)
        \/ \E p \in Node : LearnCommit(n, p) \/ \E count \in Nat : Accept(n, p, count)
        \/ \E i \in Nat : Crash(n, i) \/ AdvanceCommit(n, i)
        \/ Sync(n) \/ CommitAcknowledged(n) \/ Apply(n) \/ ReportPosition(n)
        \/ \E r \in Read : OnReadIndex(r, n) \/ PushLocalRead(r, n) \/ FinishRead(r, n)
    \/ \E r \in Read, index \in Nat : ServeLocalRead(r, index)

Log == INSTANCE ReplicatedLog WITH
    proposed <- {},
    committed <- [n \in Node |-> Take(node[n].disk, node[n].applied)],
    readFloor <- [r \in Read |-> reads[r].floor],
    readResult <- [r \in Read |-> reads[r].result]

Refines == Log!Init /\ [][Log!Next]_vars

(* A node may have applied no more than the read index, so that index must suffice. *)
ReadIndexSuffices == \A r \in Read : reads[r].index = None \/ reads[r].index >= reads[r].floor

(* Whatever the clocks show, the nodes commit the same entries, and keep them. *)
CommitsAgree ==
    /\ \A n \in Node : Commit(node[n]) <= Len(node[n].log)
    /\ \A n, p \in Node : Commit(node[n]) <= Commit(node[p]) => IsPrefix(Committed(node[n]), Committed(node[p]))
=============================================================================
