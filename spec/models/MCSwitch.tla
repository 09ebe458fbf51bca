------------------------------- MODULE MCSwitch -------------------------------
(* The bounds for the models of Switch. BoundedNext takes a subset of the steps of Next.         *)
EXTENDS Switch, TLC

CONSTANTS
    LastEra,
    EraLength,  \* The maximum number of entries that an engine chooses, except in the last era.
    Changes,    \* Whether the members change.
    Slow,       \* The nodes whose disks lag behind. The other nodes store a new era at once.
    Crashing    \* The slow nodes that write uncommitted entries, install snapshots and crash.

Eras == 0..LastEra
Majorities == {nodes \in SUBSET Node : 2 * Cardinality(nodes) > Cardinality(Node)}
NoQuorum == {{}}  \* An engine may choose entries even if no node has stored its era.
Symmetry == Permutations(Node)

(* The last era has a single command.                                                            *)
Length(e) == IF e = LastEra THEN 1 ELSE EraLength
Choices(e) ==
    {CommandEntry(e, c) : c \in Command}
        \cup (IF e < LastEra THEN {StopSign(e, 0)} ELSE {})
        \cup (IF e < LastEra /\ Changes THEN {ChangeEntry(e), StopSign(e, 1)} ELSE {})

(* No stop sign names a change that comes after it. Only models with two eras have changes.      *)
IsPossible(log) == \A i \in 1..Len(log) : log[i].kind = "stop" => log[i].version <= Version(log, i)

(* All sequences within the bounds that an engine can commit at the node: longer prefixes of     *)
(* what it has chosen, and all extensions of that.                                               *)
Commits(n) ==
    LET e == state[n].era
        known == engineChosen[e]
        tails == UNION {[1..count -> Choices(e)] : count \in 1..(Length(e) - Len(known))}
    IN  {Take(known, count) : count \in (Len(engineCommitted[e][n]) + 1)..Len(known)}
            \cup {log \in {known \o tail : tail \in tails} : IsPossible(log)}

(* The uncommitted entries are stop signs up to the era's maximum length. They may be chosen,    *)
(* be replaced, or lie above the end of the era.                                                 *)
Uncommitted(n) ==
    LET s == state[n] IN [i \in 1..(s.base + EraLength - s.commit) |-> StopSign(s.era, 0)]

IsDue(n) == n \notin Slow /\ disk[n].era < state[n].era
Runs == proposed = Command /\ \A n \in Node : ~IsDue(n)

BoundedNext ==
    \/ \E c \in Command \ proposed : Propose(c)
    \/ \E n \in Node : (n \in Crashing \/ disk[n].era < state[n].era) /\ Persist(n)
    \/ \E n \in IF Runs THEN Node ELSE {} :
        \/ \E e \in {state[n].era} : \E entries \in Commits(n) : TakeOutput(n, e, entries)
        \/ \E source \in Node : AdvanceCatchUp(n, source)
        \/ \E r \in Read, e \in Era : ReadCommitted(r, n, e)
        \/ \E r \in Read : ConfirmRead(r, n) \/ FinishRead(r, n)
    \/ \E r \in IF Runs THEN Read ELSE {} : BeginRead(r)
    \/ \E n \in IF Runs THEN Crashing ELSE {} :
        \/ state[n].era < LastEra /\ Written(n, Uncommitted(n))
        \/ \E index \in 1..Len(chosen) : OnSnapshotInstalled(n, index)
        \/ \E index \in 1..state[n].commit : Apply(n, index)
        \/ Recover(n)

(* Leaves out what no later step depends on. The entries that a running engine has committed     *)
(* follow from `state`, and a finished read has no further effect.                               *)
View ==
    <<state, disk, tables, proposed, chosen, engineChosen,
      [r \in Read |-> IF readResult[r] # None THEN <<>>
                      ELSE IF readIndex[r] # None THEN <<readFloor[r], readIndex[r]>>
                      ELSE <<readFloor[r], None, [e \in Era |-> engineFloor[e][r]]>>]>>
===============================================================================
