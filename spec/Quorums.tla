------------------------------- MODULE Quorums -------------------------------
(* The quorums of a configuration that may be joint (consensus-api/src/write_quorum.rs). *)
EXTENDS Integers, FiniteSets

CONSTANT WriteQuorum \* The fixed size of a write quorum, or 0 for a majority.

Min(a, b) == IF a < b THEN a ELSE b
Max(a, b) == IF a > b THEN a ELSE b
Lowest(set) == CHOOSE a \in set : \A b \in set : a <= b
Highest(set) == CHOOSE a \in set : \A b \in set : a >= b

Config(voters, outgoing) == [voters |-> voters, outgoing |-> outgoing]

Majority(size) == (size \div 2) + 1
WriteSize(size) == IF WriteQuorum = 0 THEN Majority(size) ELSE WriteQuorum

(* An election quorum intersects every write quorum (Howard, Malkhi & Spiegelman 2016). It is also
   at least a majority, because Raft's candidates share terms. *)
ElectionSize(size) == Max(size + 1 - WriteSize(size), Majority(size))

(* A joint configuration needs a quorum of both halves (Raft thesis 4.3). *)
Halves(config) == {config.voters, config.outgoing} \ {{}}
IsWriteQuorum(nodes, config) ==
    \A half \in Halves(config) : Cardinality(nodes \cap half) >= WriteSize(Cardinality(half))
IsElectionQuorum(nodes, config) ==
    \A half \in Halves(config) : Cardinality(nodes \cap half) >= ElectionSize(Cardinality(half))
=============================================================================
