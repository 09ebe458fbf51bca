----------------------------- MODULE TraceRegions -----------------------------
(* Checks the steps that regions.py has written against the rules of local reads, and against the
   raised read index of direct acknowledgements. These rules are outside the protocols, so the
   module serves all engines. The engine's own trace module checks the log and each `view`.

   Times are in microseconds. `clocks` has the `uptime` of a process, the `time` that its wall clock
   shows in this step, and the kernel's bound on the `error` of that clock. *)
EXTENDS LocalReadRules, Trace

CONSTANT Node

VARIABLES
    released,  \* For each node, the last entry whose hold has ended.
    timestamp, \* For each node, the last timestamp that any of its processes has sent.
    applied,   \* The last entry that any node has passed to its state machine.
    reads      \* Each waiting local read, with its `clock` and with `applied` at its arrival.

TraceView == position

TraceInit ==
    /\ Begin /\ applied = 0 /\ reads = {}
    /\ released = [n \in Node |-> 0] /\ timestamp = [n \in Node |-> 0]

(* LocalReads assumes that two trusted clocks differ by at most Skew. *)
Clock(clocks) ==
    IF clocks.uptime >= TrustedFrom(0) /\ clocks.error # None /\ 2 * clocks.error <= Skew
    THEN clocks.time ELSE None

(* A node's messages to itself have its clocks in place of a timestamp. *)
Timestamped(own) == {[m EXCEPT !.at = Clock(m.at)] : m \in own}

SendTimestamp(n, at, clocks) ==
    /\ Require(at = Clock(clocks), "the timestamp is not from a trusted clock", <<at, clocks>>)
    /\ Require(at >= timestamp[n], "the timestamp has decreased", <<timestamp[n], at>>)
    /\ timestamp' = [timestamp EXCEPT ![n] = at] /\ UNCHANGED <<released, applied, reads>>

ReportPosition(n, e) ==
    Agree([last |-> e.own.last, term |-> e.own.term], e.position) /\ SendTimestamp(n, e.position.at, e.own.at)

(* A snapshot and the tables of a restarted node contain only entries whose hold has ended. *)
Restore(n, e) ==
    /\ Require(e.index <= applied, "no node has applied this entry", e.index)
    /\ released' = [released EXCEPT ![n] = IF e.isRestart THEN e.index ELSE Max(@, e.index)]
    /\ UNCHANGED <<timestamp, applied, reads>>

(* Releases as many of the next committed entries as the rules allow. *)
Apply(n, e) ==
    \E acks \in {e.acks \cup Timestamped(e.own)}, clock \in {Clock(e.clocks)} :
    \E held \in {{entry \in e.entries :
            entry.index > released[n] /\ ~IsReleased(e.view, entry, e.clocks.uptime, clock, acks)}} :
    \E last \in {IF held = {} THEN Highest({entry.index : entry \in e.entries})
                 ELSE Lowest({entry.index : entry \in held}) - 1} :
        /\ Require(e.emitted <= last, "the hold of this entry has not ended", last + 1)
        /\ released' = [released EXCEPT ![n] = Max(@, last)] /\ applied' = Max(applied, e.emitted)
        /\ UNCHANGED <<timestamp, reads>>

PushLocalRead(e) ==
    /\ reads' = reads \cup {[id |-> e.read, clock |-> Clock(e.clocks), floor |-> applied]}
    /\ UNCHANGED <<released, timestamp, applied>>

(* The last condition follows from the rules if the clocks keep their bound; see ReadIndexSuffices. *)
ServeLocalRead(e) ==
    \E read \in {r \in reads : r.id = e.read} :
        /\ Require(read.clock # None, "the read has arrived while the clock was not trusted", read)
        /\ Require(IsReadIndex(e.view, e.index, ValidAfter(read.clock), e.positions \cup Timestamped(e.own)),
                   "no recent positions of a quorum allow this read index", e.index)
        /\ Require(e.index >= read.floor, "the read is stale", <<read.floor, e.index>>)
        /\ reads' = reads \ {read} /\ UNCHANGED <<released, timestamp, applied>>

(* `countable` has the entries that the leader had sent, and not committed, when the read arrived. *)
ServeLeaderRead(e) ==
    /\ Agree([readIndex |-> RaisedIndex(e.index, e.countable)], [readIndex |-> e.index])
    /\ UNCHANGED <<released, timestamp, applied, reads>>

TraceNext ==
    /\ HasStep
    /\ \E e \in {Current} : \E action \in {e.action}, n \in {e.node} :
        CASE action = "ReportPosition" -> ReportPosition(n, e)
          [] action = "AcknowledgeWrite" -> SendTimestamp(n, e.at, e.clocks)
          [] action = "Apply" -> Apply(n, e)
          [] action = "PushLocalRead" -> PushLocalRead(e)
          [] action = "ServeLocalRead" -> ServeLocalRead(e)
          [] action = "ServeLeaderRead" -> ServeLeaderRead(e)
          [] action = "Restore" -> Restore(n, e)
    /\ Advance
=============================================================================
