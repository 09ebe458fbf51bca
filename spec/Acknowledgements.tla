-------------------------- MODULE Acknowledgements --------------------------
(* What the direct acknowledgements of all engines share (engine-core/src/direct_acks.rs). An
   acknowledgement states that the node `from` has durably stored the values of one `ballot` in
   the entries from `first` to `last`. Each engine's module says which entries a node may
   acknowledge, and which quorum commits them. *)
EXTENDS Integers

AcksIn(messages) == {m \in messages : m.type = "Acknowledgement"}

(* Only copies of the same ballot count. Another ballot may have another value. *)
Acknowledgers(acks, ballot, index) ==
    {a.from : a \in {ack \in acks : ack.ballot = ballot /\ ack.first <= index /\ index <= ack.last}}

(* A member may commit an entry before the leader does. So the leader raises its read index to the
   `countable` entries of its own ballot (note_read_floor). *)
RaisedIndex(index, countable) ==
    LET candidates == {index} \cup {i \in countable : i > index}
    IN CHOOSE i \in candidates : \A j \in candidates : i >= j
=============================================================================
