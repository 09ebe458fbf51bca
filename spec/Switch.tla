-------------------------------- MODULE Switch --------------------------------
(* `Switchable` (crates/engine-core/src/switchable): engines that take turns on one log form a   *)
(* ReplicatedLog again. An era of the log ends at a stop sign, and the next engine continues at  *)
(* the next index (Balakrishnan et al., "Virtual Consensus in Delos", OSDI 2020, section 3).     *)
(*                                                                                               *)
(* Each era's engine is an instance of ReplicatedLog, which knows nothing of stop signs and may  *)
(* commit entries beyond them. The module models what surrounds the engines: the end of an era,  *)
(* void stop signs, catch-up, snapshots, a disk that lags behind, crashes and reads.             *)
(*                                                                                               *)
(* Left out are the engines' messages and the completions of their writes: the module assumes    *)
(* that these reach only their own era's engine. A catch-up is one step, because its pages stay  *)
(* in memory. A membership change only counts up a version, and the quorums stay the same.       *)
EXTENDS Integers, Sequences, FiniteSets

CONSTANTS
    Node, Read, Command,
    Quorum,  \* Sets of nodes. Reads need any two of them to intersect; writes do not.
    Era      \* The eras' numbers, from 0.

VARIABLES
    state,      \* For each node, what it has in memory: its era, the index `base` of the stop sign
                \* before that era, its log with the entries of all eras, and its commit index.
    disk,       \* For each node, the era of its durable hard state, and its durable log.
    tables,     \* For each node, the entries whose effects its state machine has stored durably.
    readIndex,  \* For each read, the index that a node must have applied to serve it, or None.
    proposed, chosen, readFloor, readResult,  \* As in ReplicatedLog, for the whole log.
    \* As in ReplicatedLog, for each era's engine. An engine counts its entries from its era's base.
    engineChosen, engineCommitted, engineFloor, engineResult

readVars == <<readIndex, readFloor, readResult, engineFloor, engineResult>>
logVars == <<state, chosen, engineChosen, engineCommitted>>
vars == <<logVars, disk, tables, readVars, proposed>>

Min(a, b) == IF a < b THEN a ELSE b
Max(a, b) == IF a < b THEN b ELSE a
Take(log, count) == SubSeq(log, 1, Min(count, Len(log)))
Drop(log, count) == SubSeq(log, count + 1, Len(log))
Overwrite(log, prefix) == prefix \o Drop(log, Len(prefix))

Committed(s) == Take(s.log, s.commit)

Log == INSTANCE ReplicatedLog WITH committed <- [n \in Node |-> Committed(state[n])]

Engine(e) == INSTANCE ReplicatedLog WITH
    chosen <- engineChosen[e], committed <- engineCommitted[e],
    readFloor <- engineFloor[e], readResult <- engineResult[e]

None == Log!None

-------------------------------------------------------------------------------
(* Entries and eras                                                                              *)

(* An entry's ballot shows its era. A stop sign names the version of the members that its        *)
(* proposer knew.                                                                                *)
CommandEntry(e, c) == [kind |-> "command", era |-> e, command |-> c]
ChangeEntry(e) == [kind |-> "change", era |-> e, command |-> Log!NoCommand]
StopSign(e, v) == [kind |-> "stop", era |-> e, command |-> Log!NoCommand, version |-> v]

Entry(e) ==
    {CommandEntry(e, c) : c \in Command} \cup {ChangeEntry(e)} \cup {StopSign(e, v) : v \in Nat}

Version(log, index) == Cardinality({i \in 1..index : log[i].kind = "change"})

(* The indexes at which eras end (`end_era` in consensus-api/src/membership.rs). A stop sign is  *)
(* void if the members have changed since it was proposed. Multi-Paxos can commit such a stop    *)
(* sign: leader 1 alone accepts it at index 95, leader 2 changes the members at index 90, and    *)
(* leader 3 finds both entries.                                                                  *)
Ends(log) == {i \in 1..Len(log) : log[i].kind = "stop" /\ log[i].version = Version(log, i)}

EraAfter(log) == Cardinality(Ends(log))

(* The index of the stop sign before era e.                                                      *)
Base(log, e) == IF e = 0 THEN 0 ELSE CHOOSE i \in Ends(log) : EraAfter(Take(log, i)) = e

(* `enter_era` in mod.rs: the next engine starts with no entry above the committed entries.      *)
(* The era and the log reach the disk in one write; see Persist.                                 *)
EnterEra(e, base, log, commit) ==
    [era |-> e, base |-> base, log |-> Take(log, commit), commit |-> commit]

(* `commit_through` in era_log.rs: the commit index stops at the first end of an era. Otherwise  *)
(* a node that learns of entries 40 and 41 together would apply the old era's entry 41, and a    *)
(* node that learns only of the stop sign at 40 would apply the new era's entry 41.              *)
CommitThrough(s, log, index) ==
    LET ends == {i \in Ends(Take(log, index)) : i > s.commit}
    IN  IF ends = {} THEN [s EXCEPT !.log = log, !.commit = index]
        ELSE LET end == CHOOSE i \in ends : \A j \in ends : i <= j
             IN  EnterEra(s.era + 1, end, log, end)

(* The log that a node finds on its disk. A snapshot replaces the entries that it covers.        *)
Stored(n) == Overwrite(disk[n].log, tables[n])

(* Sets a node's state, and records what it has committed.                                       *)
Become(n, s) ==
    /\ state' = [state EXCEPT ![n] = s]
    /\ chosen' = IF s.commit > Len(chosen) THEN Committed(s) ELSE chosen

(* The node's engine continues from this state, and sees no entry of an earlier era              *)
(* (`hide_earlier_eras` in era_log.rs). The node's other engines are gone.                       *)
Resume(n, s) ==
    /\ Become(n, s)
    /\ engineCommitted' = [e \in Era |-> [engineCommitted[e] EXCEPT ![n] =
                              IF e = s.era THEN Drop(Committed(s), s.base) ELSE <<>>]]
    /\ UNCHANGED engineChosen

-------------------------------------------------------------------------------
(* Writes                                                                                        *)

Init ==
    /\ state = [n \in Node |-> [era |-> 0, base |-> 0, log |-> <<>>, commit |-> 0]]
    /\ disk = [n \in Node |-> [era |-> 0, log |-> <<>>]]
    /\ tables = [n \in Node |-> <<>>]
    /\ proposed = {}
    /\ chosen = <<>>
    /\ readIndex = [r \in Read |-> None]
    /\ readFloor = [r \in Read |-> None]
    /\ readResult = [r \in Read |-> None]
    /\ engineChosen = [e \in Era |-> <<>>]
    /\ engineCommitted = [e \in Era |-> [n \in Node |-> <<>>]]
    /\ engineFloor = [e \in Era |-> [r \in Read |-> None]]
    /\ engineResult = [e \in Era |-> [r \in Read |-> None]]

Propose(c) ==
    /\ proposed' = proposed \cup {c}
    /\ UNCHANGED <<logVars, disk, tables, readVars>>

(* `written` in era_log.rs: the engine writes any entries above the commit index. They need not  *)
(* ever be committed.                                                                            *)
Written(n, entries) ==
    /\ state' = [state EXCEPT ![n].log = Committed(state[n]) \o entries]
    /\ UNCHANGED <<chosen, engineChosen, engineCommitted, disk, tables, readVars, proposed>>

(* `take_output` in mod.rs: the node's engine has committed `entries`, which may be any sequence *)
(* that ReplicatedLog allows.                                                                    *)
(*                                                                                               *)
(* ConfirmRead needs one more fact about engines: they choose no entry before a quorum has taken *)
(* part. A node takes part only once its era is durable, because every message waits for         *)
(* `era_write` (running.rs).                                                                     *)
TakeOutput(n, e, entries) ==
    LET s == state[n]
        isFirst == Len(entries) > Len(engineChosen[e])
        log == Overwrite(s.log, Take(s.log, s.base) \o entries)
    IN  /\ s.era = e
        /\ isFirst => \E quorum \in Quorum : \A m \in quorum : disk[m].era >= e
        /\ engineCommitted' = [engineCommitted EXCEPT ![e][n] = entries]
        /\ engineChosen' = IF isFirst THEN [engineChosen EXCEPT ![e] = entries] ELSE engineChosen
        /\ UNCHANGED <<disk, tables, readVars, proposed>>
        /\ Engine(e)!Commit(n)
        /\ Become(n, CommitThrough(s, log, s.base + Len(entries)))

(* `advance_catch_up` and `on_fetch` in catch_up.rs: a node fetches the rest of its era from a   *)
(* node in a later era. Its own entries above the commit index may differ, so it fetches these   *)
(* indexes too. The source reads its disk, which may hold replaced entries until its era is      *)
(* durable.                                                                                      *)
AdvanceCatchUp(n, source) ==
    LET s == state[n]
        log == Overwrite(Take(Stored(source), state[source].base), Committed(s))
    IN  /\ state[source].era > s.era
        /\ disk[source].era = state[source].era
        /\ Become(n, CommitThrough(s, Overwrite(s.log, log), Len(log)))
        /\ UNCHANGED <<engineChosen, engineCommitted, disk, tables, readVars, proposed>>

(* `on_snapshot_installed` in mod.rs. A snapshot covers entries that some node has committed at  *)
(* some time. It contains the era, because its receiver never sees the stop signs in it.         *)
OnSnapshotInstalled(n, index) ==
    LET s == state[n]
        snapshot == Take(chosen, index)
        e == EraAfter(snapshot)
        log == Overwrite(s.log, snapshot)
    IN  /\ index > s.commit
        /\ tables' = [tables EXCEPT ![n] = snapshot]
        /\ Resume(n, IF e > s.era THEN EnterEra(e, Base(log, e), log, index)
                     ELSE [s EXCEPT !.log = log, !.commit = index])
        /\ UNCHANGED <<disk, readVars, proposed>>

(* The node's writes complete. Each write is atomic, and they complete in order.                 *)
Persist(n) ==
    /\ disk' = [disk EXCEPT ![n] = [era |-> state[n].era, log |-> state[n].log]]
    /\ UNCHANGED <<logVars, tables, readVars, proposed>>

(* The state machine applies and stores entries that are committed, and durable at this node     *)
(* (crates/engine-core/src/apply_queue.rs). So it may apply a stop sign before the next era is   *)
(* durable.                                                                                      *)
Apply(n, index) ==
    /\ index > Len(tables[n])
    /\ Take(Stored(n), index) = Take(state[n].log, index)
    /\ tables' = [tables EXCEPT ![n] = Take(state[n].log, index)]
    /\ UNCHANGED <<logVars, disk, readVars, proposed>>

(* `recover` in mod.rs: a node crashes, and starts in the era of its hard state or of its        *)
(* tables, whichever is later. If the tables are ahead, the write that enters their era was      *)
(* lost, so the log may still hold entries of an earlier era above them.                         *)
Recover(n) ==
    LET log == Stored(n)
        applied == Len(tables[n])
        e == Max(disk[n].era, EraAfter(tables[n]))
        base == Base(log, e)
    IN  /\ Resume(n, IF disk[n].era < e THEN EnterEra(e, base, log, applied)
                     ELSE [era |-> e, base |-> base, log |-> log, commit |-> Max(base, applied)])
        /\ UNCHANGED <<disk, tables, readVars, proposed>>

-------------------------------------------------------------------------------
(* Reads                                                                                         *)
(*                                                                                               *)
(* An engine finds a read index that covers what it had chosen when the read began. That is not  *)
(* enough, because the old engine knows nothing of the new era's entries. A read index may leave *)
(* an engine only if no later era had chosen an entry when the read began. ReadCommitted and     *)
(* ConfirmRead are the two ways in which the code makes sure of that.                            *)

(* Any era's engine may serve the read, which covers forwarded and repeated requests.            *)
BeginRead(r) ==
    /\ readFloor[r] = None
    /\ readFloor' = [readFloor EXCEPT ![r] = Len(chosen)]
    /\ engineFloor' = [e \in Era |-> [engineFloor[e] EXCEPT ![r] = Len(engineChosen[e])]]
    /\ UNCHANGED <<logVars, disk, tables, readIndex, readResult, engineResult, proposed>>

(* Node n's engine of era e reports the lowest index that it may. A higher index would only make *)
(* the read wait longer.                                                                         *)
ReportIndex(r, n, e) ==
    /\ readFloor[r] # None /\ readIndex[r] = None
    /\ readIndex' = [readIndex EXCEPT ![r] = Base(Committed(state[n]), e) + engineFloor[e][r]]
    /\ UNCHANGED <<logVars, disk, tables, readFloor, readResult, engineFloor, proposed>>

(* The modes `lease` and `quorum`: the engine has committed the read index when it reports it,   *)
(* and `take_output` drops the reads of an engine that has committed the stop sign. So the stop  *)
(* sign was not chosen when the read began.                                                      *)
ReadCommitted(r, n, e) ==
    /\ state[n].era = e
    /\ ReportIndex(r, n, e)
    /\ engineResult' = [engineResult EXCEPT ![e][r] = Len(engineCommitted[e][n])]
    /\ Engine(e)!FinishRead(r, n)

(* The mode `index` (crates/engine-core/src/reads.rs): a new leader reports an index that it has *)
(* not committed yet, which may be the index of the stop sign. But a quorum has confirmed the    *)
(* read with messages of era e. So that quorum had not durably left the era when the read began, *)
(* and it intersects every quorum that a later engine needs.                                     *)
ConfirmRead(r, n) ==
    /\ \E quorum \in Quorum : \A m \in quorum : disk[m].era <= state[n].era
    /\ ReportIndex(r, n, state[n].era)
    /\ UNCHANGED engineResult

(* Any node serves the read once it has reached the index, in whichever era.                     *)
FinishRead(r, n) ==
    /\ readIndex[r] # None /\ readResult[r] = None
    /\ state[n].commit >= readIndex[r]
    /\ readResult' = [readResult EXCEPT ![r] = state[n].commit]
    /\ UNCHANGED <<logVars, disk, tables, proposed>>
    /\ UNCHANGED <<readIndex, readFloor, engineFloor, engineResult>>

Next ==
    \/ \E c \in Command : Propose(c)
    \/ \E n \in Node :
        \/ \E entries \in Seq(Entry(state[n].era)) : Written(n, entries)
        \/ \E e \in Era : \E entries \in Seq(Entry(e)) : TakeOutput(n, e, entries)
        \/ \E source \in Node : AdvanceCatchUp(n, source)
        \/ \E index \in 1..Len(chosen) : OnSnapshotInstalled(n, index)
        \/ \E index \in 1..state[n].commit : Apply(n, index)
        \/ Persist(n)
        \/ Recover(n)
    \/ \E r \in Read : BeginRead(r)
    \/ \E r \in Read, n \in Node :
        \/ \E e \in Era : ReadCommitted(r, n, e)
        \/ ConfirmRead(r, n)
        \/ FinishRead(r, n)

Spec == Init /\ [][Next]_vars

-------------------------------------------------------------------------------
(* Properties                                                                                    *)

Refines == Log!Init /\ [][Log!Next]_vars

(* An engine is a ReplicatedLog only if its surroundings treat it as one. After a snapshot or a  *)
(* crash it is told of no committed entry that it has not chosen.                                *)
EnginesRefine == [][\A e \in Era : Engine(e)!Next]_vars

(* An engine finds no entry of another era in its part of the log. It would take such an entry   *)
(* for its own, and could commit it.                                                             *)
SeesOnlyItsEra ==
    \A n \in Node : \A i \in (state[n].base + 1)..Len(state[n].log) :
        state[n].log[i].era = state[n].era

(* An engine starts with the members that the stop sign names, so they must be the current ones. *)
StartsWithCurrentMembers ==
    \A n \in Node : LET s == state[n] IN s.era > 0 => s.log[s.base].version = Version(s.log, s.base)
===============================================================================
