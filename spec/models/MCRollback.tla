------------------------------ MODULE MCRollback ------------------------------
(* The bounds for the models of Rollback. BoundedNext takes a subset of the steps of Next.       *)
EXTENDS Rollback, TLC

CONSTANTS
    EventsMax,
    Copied,    \* The nodes whose disks are copied and restored.
    Crashing,  \* The nodes that crash.
    Writing    \* The nodes that write more than their starts.

Majorities == {nodes \in SUBSET Node : 2 * Cardinality(nodes) > Cardinality(Node)}

(* Each node alone is a quorum, as if a member without evidence always answered.                 *)
AnyNode == {{n} : n \in Node}

BoundedNext ==
    \/ \E n \in Node : Start(n)
    \/ \E n \in IF events < EventsMax THEN Node ELSE {} : Admit(n)
    \/ \E n \in IF events < EventsMax THEN Writing ELSE {} : Write(n)
    \/ \E n \in Crashing : Crash(n)
    \/ \E n \in IF restored = {} THEN Copied ELSE {} : Copy(n) \/ Restore(n)
    \/ \E n \in Node, m \in Node : OnGreeting(n, m) \/ Deliver(n, m)
===============================================================================
