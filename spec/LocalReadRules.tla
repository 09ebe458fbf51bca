--------------------------- MODULE LocalReadRules ---------------------------
(* The rules of local reads, which are the same for all engines (engine-core/src/local_reads/).
   LocalReads checks that they are linearizable, and traces/TraceRegions that the engines obey them.

   A `view` is what a node's protocol knows (QuorumView):
     commit        its commit index,
     config        the configuration that decides the entries after `membersAfter`,
     term          in Raft the term of the last committed entry, and 0 in the other engines.

   An acknowledgement also has the time `at` which the sender's log held the entries. A position
   states that the log of the node `from` has ended in the index `last` and the `term`, `at` some
   time. A `clock` is a reading of a wall clock, or None if the node does not trust that clock. *)
EXTENDS Integers, Quorums, Acknowledgements

CONSTANTS
    Hold,  \* H
    Skew   \* The bound delta on the difference between two clocks.

None == -1

(* clock.rs. The previous process may have sent a timestamp from a clock that was ahead. *)
TrustedFrom(start) == start + 2 * Skew

(* hold.rs. The node has learned of the entry's commit at `learnedAt`, by the monotonic clock `now`.
   An earlier configuration has decided the entries up to `membersAfter`. *)
IsReleased(view, entry, now, clock, acks) ==
    \/ now >= entry.learnedAt + Hold
    \/ /\ clock # None /\ entry.index > view.membersAfter
       /\ LET old == {ack \in acks : ack.at # None /\ ack.at + Hold <= clock}
          IN IsWriteQuorum(Acknowledgers(old, entry.ballot, entry.index), view.config)

(* Only positions after this time count for a read that arrives at `clock`. *)
ValidAfter(clock) == clock - Hold + Skew

(* committed_at_most: a log that ends in an earlier term holds no committed entry above the commit. *)
IsAtMost(view, position, index) ==
    position.last <= index \/ (position.term < view.term /\ view.commit <= index)

(* positions.rs. Reports from before a change count too, since the index is at least that of the change. *)
IsReadIndex(view, index, after, positions) ==
    /\ view.membersAfter <= index /\ index <= view.commit
    /\ LET reports == {p \in positions : p.at > after /\ IsAtMost(view, p, index)}
       IN IsElectionQuorum({p.from : p \in reports}, view.config)
=============================================================================
