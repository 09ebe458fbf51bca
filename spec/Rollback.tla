------------------------------- MODULE Rollback -------------------------------
(* `RollbackCheck` (crates/replica/src/rollback_check.rs): every engine assumes that a disk      *)
(* keeps what it has synced. An old copy of a disk breaks that assumption, so a node does not    *)
(* count a message of a store that lacks something of which the node has saved evidence.         *)
(*                                                                                               *)
(* A store's history is the sequence of its starts and synced writes. Each event is unique, as   *)
(* the random id of a run makes it in the code, which stores one id and one count for each run.  *)
(* The module knows nothing of engines: `Deliver` stands for any vote or acknowledgement.        *)
(*                                                                                               *)
(* Left out are delayed messages, the bound on the length of a history, membership changes, and  *)
(* the time for which a starting node waits for members beyond a quorum.                         *)
EXTENDS Integers, Sequences, FiniteSets

CONSTANTS Node, Quorum

VARIABLES
    disk,      \* For each node, the history of every store as its disk has it, including its own.
    known,     \* The same in its memory, which may know more of the other stores.
    phase,     \* For each node, "down", "waiting", "admitted" or "stopped".
    answered,  \* For each waiting node, the nodes that have compared its history.
    copy,      \* For each node, an old copy of its disk.
    events,    \* The number of events so far.
    \* Only the invariants read these variables.
    evidence,  \* For each node, the histories that it has saved. Only an old copy loses them.
    restored,  \* The nodes that were put back to an old copy.
    counted    \* Whether a node has counted a message that contradicts its evidence.

vars == <<disk, known, phase, answered, copy, events, evidence, restored, counted>>

IsPrefix(a, b) == Len(a) <= Len(b) /\ \A i \in 1..Len(a) : a[i] = b[i]
(* Only a planted bug counts starts.                                                             *)
Starts(history) == Cardinality({i \in 1..Len(history) : history[i].kind = "start"})

(* Whether a store with the history `own` has everything that another node has `seen` of it.     *)
Continues(own, seen) == IsPrefix(seen, own)
Agree(a, b) == Continues(a, b) \/ Continues(b, a)
Longer(a, b) == IF Len(a) >= Len(b) THEN a ELSE b

IsUp(n) == phase[n] \in {"waiting", "admitted"}
Blank == [n \in Node |-> [store \in Node |-> <<>>]]

Init ==
    /\ disk = Blank /\ known = Blank /\ copy = Blank /\ evidence = Blank
    /\ phase = [n \in Node |-> "down"] /\ answered = [n \in Node |-> {}]
    /\ events = 0 /\ restored = {} /\ counted = FALSE

(* One synced batch holds the event, and all that the node knows of the other stores.            *)
Record(n, kind) ==
    LET next == [known[n] EXCEPT ![n] = Append(known[n][n], [kind |-> kind, id |-> events])]
    IN  /\ known' = [known EXCEPT ![n] = next]
        /\ disk' = [disk EXCEPT ![n] = next]
        /\ evidence' = [evidence EXCEPT ![n] = [store \in Node |-> Longer(evidence[n][store], next[store])]]
        /\ events' = events + 1

-------------------------------------------------------------------------------
Start(n) ==
    /\ phase[n] = "down"
    /\ phase' = [phase EXCEPT ![n] = "waiting"]
    /\ answered' = [answered EXCEPT ![n] = {n}]
    /\ known' = [known EXCEPT ![n] = disk[n]]
    /\ UNCHANGED <<disk, copy, events, evidence, restored, counted>>

(* Node n compares the histories that m knows with its own knowledge.                            *)
OnGreeting(n, m) ==
    /\ n # m /\ IsUp(n) /\ IsUp(m)
    /\ IF ~Continues(known[n][n], known[m][n])
       THEN phase' = [phase EXCEPT ![n] = "stopped"] /\ UNCHANGED <<known, answered>>
       ELSE /\ \A store \in Node : Agree(known[n][store], known[m][store])
            /\ known' = [known EXCEPT ![n] = [store \in Node |-> Longer(known[n][store], known[m][store])]]
            /\ answered' = [answered EXCEPT ![n] = IF phase[n] = "waiting" THEN answered[n] \cup {m} ELSE {}]
            /\ UNCHANGED phase
    /\ UNCHANGED <<disk, copy, events, evidence, restored, counted>>

(* A start becomes part of the history only once a quorum has found nothing missing.             *)
Admit(n) ==
    /\ phase[n] = "waiting" /\ \E nodes \in Quorum : nodes \subseteq answered[n]
    /\ phase' = [phase EXCEPT ![n] = "admitted"]
    /\ answered' = [answered EXCEPT ![n] = {}]
    /\ Record(n, "start")
    /\ UNCHANGED <<copy, restored, counted>>

(* A vote, a promise or an entry.                                                                *)
Write(n) == phase[n] = "admitted" /\ Record(n, "write") /\ UNCHANGED <<phase, answered, copy, restored, counted>>

(* The engine of n gets a message of m, if the message's stamp agrees with what n knows.         *)
Deliver(n, m) ==
    /\ n # m /\ phase[n] = "admitted" /\ phase[m] = "admitted"
    /\ Continues(known[n][n], known[m][n]) /\ Continues(known[m][m], known[n][m])
    /\ \A other \in Node \ {n, m} : Agree(known[n][other], known[m][other])
    /\ known' = [known EXCEPT ![n] = [store \in Node |-> Longer(known[n][store], known[m][store])]]
    /\ counted' = (counted \/ ~IsPrefix(evidence[n][m], known[m][m])
                           \/ \E store \in Node : ~IsPrefix(evidence[n][store], known[m][store])
                                               /\ ~IsPrefix(known[m][store], evidence[n][store]))
    /\ UNCHANGED <<disk, phase, answered, copy, events, evidence, restored>>

Crash(n) ==
    /\ IsUp(n)
    /\ phase' = [phase EXCEPT ![n] = "down"]
    /\ known' = [known EXCEPT ![n] = Blank[n]]
    /\ answered' = [answered EXCEPT ![n] = {}]
    /\ UNCHANGED <<disk, copy, events, evidence, restored, counted>>

(* A copy of a stopped node, or a snapshot of the volume of a running node.                      *)
Copy(n) ==
    /\ copy' = [copy EXCEPT ![n] = disk[n]]
    /\ UNCHANGED <<disk, known, phase, answered, events, evidence, restored, counted>>

Restore(n) ==
    /\ phase[n] = "down" /\ copy[n] # disk[n]
    /\ disk' = [disk EXCEPT ![n] = copy[n]]
    /\ evidence' = [evidence EXCEPT ![n] = copy[n]]
    /\ restored' = restored \cup {n}
    /\ UNCHANGED <<known, phase, answered, copy, events, counted>>

Next ==
    \/ \E n \in Node : Start(n) \/ Admit(n) \/ Write(n) \/ Crash(n) \/ Copy(n) \/ Restore(n)
    \/ \E n \in Node, m \in Node : OnGreeting(n, m) \/ Deliver(n, m)

-------------------------------------------------------------------------------
(* No engine gets a message of an old copy against which its node has evidence, or of a node     *)
(* that has worked with such a copy.                                                             *)
NoOldCopyCounts == ~counted

(* Neither a crash nor another node's old copy stops a node.                                     *)
OnlyOldCopiesStop == \A n \in Node : phase[n] = "stopped" => n \in restored
===============================================================================
