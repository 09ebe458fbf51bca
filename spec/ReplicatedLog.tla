---------------------------- MODULE ReplicatedLog ----------------------------
(* What `consensus-api` promises, whichever engine runs: all nodes commit    *)
(* the same entries in the same order, a committed entry is never lost, and  *)
(* a read sees every entry that was committed before the read began.         *)
(*                                                                           *)
(* An entry is a record. Its field `command` is a positive integer, or       *)
(* NoCommand in a no-op, a membership change or a stop sign. Its other       *)
(* fields belong to the engine. A command may be committed more than once,   *)
(* because the state machine removes the copies of a retried command.        *)
(*                                                                           *)
(* The module says nothing about progress.                                   *)
EXTENDS Integers, Sequences

CONSTANTS Node, Read

VARIABLES
    proposed,   \* The commands that clients have proposed.
    chosen,     \* The longest sequence of entries that any node has ever committed.
    committed,  \* For each node, the entries that it may apply, including those in its snapshot.
    readFloor,  \* For each read, the length of `chosen` when it began, or None.
    readResult  \* For each read, the number of entries whose effects it has seen, or None.

vars == <<proposed, chosen, committed, readFloor, readResult>>

NoCommand == 0
None == -1

IsPrefix(a, b) == Len(a) <= Len(b) /\ \A i \in 1..Len(a) : a[i] = b[i]

Init ==
    /\ proposed = {}
    /\ chosen = <<>>
    /\ committed = [n \in Node |-> <<>>]
    /\ readFloor = [r \in Read |-> None]
    /\ readResult = [r \in Read |-> None]

Propose ==
    /\ proposed \subseteq proposed'
    /\ UNCHANGED <<chosen, committed, readFloor, readResult>>

(* A node learns of chosen entries, or is the first to commit new entries.   *)
Commit(n) ==
    /\ committed' = [committed EXCEPT ![n] = committed'[n]]
    /\ IsPrefix(committed[n], committed'[n])
    /\ IsPrefix(chosen, committed'[n]) \/ IsPrefix(committed'[n], chosen)
    /\ chosen' = IF Len(committed'[n]) > Len(chosen) THEN committed'[n] ELSE chosen
    /\ \A i \in 1..Len(chosen') : chosen'[i].command \in proposed \cup {NoCommand}
    /\ UNCHANGED <<proposed, readFloor, readResult>>

(* A node may forget that entries are committed. They stay chosen.           *)
Crash(n) ==
    /\ committed' = [committed EXCEPT ![n] = committed'[n]]
    /\ IsPrefix(committed'[n], committed[n])
    /\ UNCHANGED <<proposed, chosen, readFloor, readResult>>

BeginRead(r) ==
    /\ readFloor[r] = None
    /\ readFloor' = [readFloor EXCEPT ![r] = Len(chosen)]
    /\ UNCHANGED <<proposed, chosen, committed, readResult>>

FinishRead(r, n) ==
    /\ readFloor[r] # None /\ readResult[r] = None
    /\ Len(committed[n]) >= readFloor[r]
    /\ readResult' = [readResult EXCEPT ![r] = Len(committed[n])]
    /\ UNCHANGED <<proposed, chosen, committed, readFloor>>

Next ==
    \/ Propose
    \/ \E n \in Node : Commit(n) \/ Crash(n)
    \/ \E r \in Read : BeginRead(r) \/ \E n \in Node : FinishRead(r, n)

Spec == Init /\ [][Next]_vars

(* A write that a new leader has passed over never takes effect: once the    *)
(* leader of a ballot has served a client at some index, no later entry      *)
(* comes from an earlier leader. `served` is a set of [ballot, index].       *)
(* `origin` maps each index of `chosen`, except those of no-ops, to the      *)
(* ballot in which the entry was first proposed.                             *)
PassedOverNeverChosen(served, origin) ==
    \A s \in served : \A i \in DOMAIN origin : i > s.index => origin[i] >= s.ballot
=============================================================================
