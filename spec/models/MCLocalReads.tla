----------------------------- MODULE MCLocalReads -----------------------------
(* The bounds for the models of LocalReads. BoundedNext takes a subset of the steps of Next.     *)
EXTENDS LocalReads, TLC

CONSTANTS
    a, b, c,
    Plan,       \* The name of the sequences in Winners and Proposals.
    Duration,   \* The number of ticks.
    Accepting,  \* The followers that get entries.
    Reporting,  \* The voters that send a position.
    Counting,   \* The nodes that learn of commits while they do not lead.
    Applying,
    Crashing,   \* These nodes crash once.
    Slow,       \* The other nodes sync an entry before anything else happens.
    Readers,    \* The nodes that may have a local read.
    Arrival     \* The reader's clock at that read.

(* The winner of each term, and the entries that it may append: their voters, or {} for a command. *)
Winners == CASE Plan = "figure-8" -> <<a, c, a, c>> [] Plan = "election" -> <<a, c>> [] OTHER -> <<a>>
Proposals ==
    CASE Plan = "growth" -> <<{}, {a, b}, {a, b, c}>>
      [] Plan = "removal" -> <<{}, {a, b}>>
      [] Plan = "two-entries" -> <<{}, {}>>
      [] OTHER -> <<{}>>

Term == CHOOSE t \in {node[n].term : n \in Node} : \A n \in Node : node[n].term <= t
IsDue(n) == n \notin Slow /\ node[n].log # node[n].disk
Runs == Term > 0 /\ \A n \in Node : ~IsDue(n)

(* Each voter sends one position, and only after the read's threshold.                           *)
After == ValidAfter(Arrival)
MayReport(n) == n \in Reporting /\ Clock(node[n]) > After /\ \A p \in positions : p.from # n

(* The cluster grows only while a read waits.                                                    *)
MayGrow == Plan # "growth" \/ \E r \in Read : reads[r].floor # None
IsOver == \E r \in Read : reads[r].result # None

BoundedNext ==
    \/ Runs /\ ~IsOver /\ now < Hold + Duration /\ Tick
    \/ \E t \in {Term + 1} \cap (1..Len(Winners)), quorum \in IF Term = 0 THEN {Node} ELSE SUBSET Node :
        Elect(Winners[t], quorum, t)
    \/ \E n \in Node : Sync(n)
    \/ \E n \in IF Runs /\ ~IsOver THEN Node ELSE {} :
        \/ \E i \in {Len(node[n].log) + 1} \cap (1..(IF MayGrow THEN Len(Proposals) ELSE 1)) : AppendEntry(n, Proposals[i])
        \/ \E leader \in IF n \in Accepting /\ MayGrow THEN Node ELSE {} : Accept(n, leader, Len(node[leader].log))
        \/ \E index \in 1..Len(Proposals) : AdvanceCommit(n, index)
        \/ n \in Counting /\ CommitAcknowledged(n)
        \/ \E source \in IF n \in Counting THEN Node ELSE {} : LearnCommit(n, source)
        \/ n \in Applying /\ Apply(n)
        \/ \E ahead \in IF n \in Crashing /\ node[n].boot = 0 THEN 0..Skew ELSE {} : Crash(n, ahead)
        \/ MayReport(n) /\ ReportPosition(n)
        \/ \E r \in IF Readers = {} THEN Read ELSE {} : OnReadIndex(r, n)
        \/ \E r \in IF n \in Readers /\ Clock(node[n]) = Arrival THEN Read ELSE {} : PushLocalRead(r, n)
        \/ \E r \in IF n \in Applying THEN Read ELSE {} : FinishRead(r, n)
    \/ \E r \in IF Runs THEN Read ELSE {}, index \in 0..Len(Proposals) : ServeLocalRead(r, index)

(* All positions are after the only threshold, so their timestamps make no difference.           *)
View == <<now, node, acks, {<<p.from, p.last, p.term>> : p \in positions}, reads, chosen>>
===============================================================================
