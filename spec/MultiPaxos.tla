----------------------------- MODULE MultiPaxos -----------------------------
(* The engine in `engine-multipaxos`: Multi-Paxos (Lamport, "Paxos Made Simple", 2001; a bare    *)
(* section number refers to this paper) with crashes that lose unsynced writes, promises as      *)
(* ranges, slots that promises show to be chosen, flexible write quorums, membership changes,    *)
(* catch-up, snapshots, ReadIndex, quorum reads, direct acknowledgements, and Zab's step that    *)
(* establishes a new leader. The other options have their default values.                        *)
(*                                                                                               *)
(* Left out are the clocks of leases, engine switches and replaced disks. So is whatever only    *)
(* decides when a step is taken: timers, pre-vote, Nack, leadership transfer, flow control, the  *)
(* requests for values, and the write that records a new configuration. A message carries one    *)
(* entry here, and an action commits one slot, so a step of the engine is several actions.       *)
(* An action has the name of a function of the engine, and its comment names the file.           *)
EXTENDS Integers, Sequences, FiniteSets, Acknowledgements

CONSTANTS
    Node,           \* Integers from 1 to 9. A node that is not a voter is a learner.
    InitialVoters,  \* A subset of Node.
    Window,         \* The number of slots between a change of voters and its effect (section 3).
    WriteQuorum,    \* The size of a write quorum, or 0 for a majority.
    DirectAcks,     \* The nodes that have the option `direct-acks`.
    Command, Read   \* The commands, which are positive integers, and the names of the reads.

VARIABLES
    node,       \* For each node, the state of its engine; see Blank.
    disk,       \* For each node, the last write that was synced.
    writes,     \* For each node, the unsynced writes, each with the messages that wait for it.
    net,        \* All messages ever sent. Any node may receive them, in any order, or never.
    proposed, chosen, readFloor, readResult     \* The history that ReplicatedLog describes.

vars == <<node, disk, writes, net, proposed, chosen, readFloor, readResult>>
None == -1
Max(numbers) ==     \* The first conjunct only saves time on a long run of slots.
    IF numbers = {} THEN 0
    ELSE CHOOSE x \in numbers : x + 1 \notin numbers /\ \A y \in numbers : x >= y

(* ---- Ballots, values and logs --------------------------------------------------------------- *)
\* The ballot 2.3, which is round 2 of node 3, is the integer 23. Zero is below all ballots.
Ballot(round, n) == 10 * round + n
Owner(ballot) == ballot % 10

\* A value is a command, a no-op or a configuration. Only a configuration has a version.
Noop == [command |-> 0, version |-> 0, voters |-> {}]
Config(version, voters) == [command |-> 0, version |-> version, voters |-> voters]

\* A log is a set of entries [slot, ballot, value], at most one for each slot. It may have holes.
At(log, slot) == {e \in log : e.slot = slot}
Above(log, slot) == {e \in log : e.slot > slot}
BallotAt(log, slot) == Max({e.ballot : e \in At(log, slot)})
LastSlot(log) == Max({e.slot : e \in log})
Highest(entries) == CHOOSE e \in entries : \A f \in entries : e.ballot >= f.ballot
Put(log, e) == IF BallotAt(log, e.slot) >= e.ballot THEN log ELSE (log \ At(log, e.slot)) \cup {e}

\* A slot and a ballot identify a value, so a message can name entries without their values.
Ranges(log) == {[slot |-> e.slot, ballot |-> e.ballot] : e \in log}
RangeThrough(log, last) ==
    LET ballot == BallotAt(log, last)
        gap == Max((0..last) \ {e.slot : e \in {f \in log : f.ballot = ballot}})
    IN {[slot |-> i, ballot |-> ballot] : i \in (gap + 1)..last}

\* The fact that no lower ballot than `ballot` has a value chosen from slot `first` on.
NewLeader(ballot, first) == [ballot |-> ballot, first |-> first]
PassesOver(fact, e) == e.slot >= fact.first /\ e.ballot < fact.ballot

(* ---- The state `s` of one node (lib.rs, role.rs) -------------------------------------------- *)
Follower(s) ==
    [s EXCEPT !.role = "follower", !.promises = {}, !.inherited = {}, !.prepared = 0,
              !.accepts = {}, !.round = 0, !.reads = {}, !.confirms = {},
              !.storedBy = {}, !.established = FALSE]

Blank ==
    [ballot |-> 0,          \* The promise, which holds for all slots.
     newLeader |-> NewLeader(0, 0),     \* The last fact that the node has stored.
     log |-> {},            \* The entries above the snapshot.
     snapshot |-> <<>>,     \* The values of the compacted slots. It is durable.
     committed |-> <<>>,    \* The values that the node knows to be chosen, from slot 1 on.
     latest |-> Config(0, InitialVoters),   \* The last configuration in `committed`,
     effectiveFrom |-> 0,                   \* the first slot that it decides,
     previous |-> Config(0, InitialVoters), \* and the configuration before it.
     leaderChosen |-> 0,    \* The highest commit index that the owner of `ballot` has sent,
     chosenRanges |-> {},   \* and the chosen ranges that its heartbeats have named.
     collected |-> {},      \* Entries that the node has fetched for phase 1.
     reports |-> {},        \* The ReadReport messages for its quorum reads.
     role |-> "follower",   \* Or "candidate" or "leader". A follower uses no field below.
     promises |-> {},       \* The pages of the promises for its ballot.
     inherited |-> {},      \* The entries whose values the leader must propose again.
     prepared |-> 0,        \* The version of the last configuration that has promised.
     storedBy |-> {},       \* The nodes that have stored the leader's fact,
     established |-> FALSE, \* and whether they have been a write quorum.
     accepts |-> {},        \* <<slot, node>> for each acceptance of an open slot.
     round |-> 0,           \* The leader's last read round.
     reads |-> {},          \* The reads that wait for a round: [read, index, raised, round].
     confirms |-> {}]       \* <<round, node>> for each node's last reply to a heartbeat.

ChosenThrough(s) == Len(s.committed)
InheritedThrough(s) == Max({ChosenThrough(s), LastSlot(s.inherited)})
OpenEntries(s) == Above(s.log, ChosenThrough(s))
AcceptedThrough(s) == Max({ChosenThrough(s), LastSlot(OpenEntries(s))})
NextSlot(s) == 1 + Max({ChosenThrough(s), LastSlot({e \in OpenEntries(s) : e.ballot = s.ballot})})
Promised(s, ballot) ==
    IF ballot <= s.ballot THEN s
    ELSE [Follower(s) EXCEPT !.ballot = ballot, !.leaderChosen = 0, !.chosenRanges = {}]

(* ---- Configurations and quorums (membership.rs, write_quorum.rs) ---------------------------- *)
\* A change of voters that is chosen in slot t decides the slots from t + Window on (section 3).
\* So ConfigAt is defined only up to ConfigKnownThrough.
ConfigAt(s, slot) == IF slot >= s.effectiveFrom THEN s.latest ELSE s.previous
ConfigKnownThrough(s) == ChosenThrough(s) + Window
CurrentConfig(s) == ConfigAt(s, ChosenThrough(s) + 1)
ActiveConfigs(s) == {CurrentConfig(s), s.latest}
IsVoter(s, n) == \E c \in ActiveConfigs(s) : n \in c.voters

\* Write quorums need not intersect each other, but each must intersect every election quorum
\* (Howard, Malkhi & Spiegelman, "Flexible Paxos", 2016).
Majority(c) == (Cardinality(c.voters) \div 2) + 1
WriteSize(c) == IF WriteQuorum = 0 THEN Majority(c) ELSE WriteQuorum
ElectionSize(c) == Max({Cardinality(c.voters) - WriteSize(c) + 1, Majority(c)})
IsWriteQuorum(nodes, c) == Cardinality(nodes \cap c.voters) >= WriteSize(c)
IsElectionQuorum(nodes, c) == Cardinality(nodes \cap c.voters) >= ElectionSize(c)

\* A change that keeps the voters takes effect in the next slot, and needs no phase 1: a proposer
\* that does not know of it counts the same quorums (`keep_promises`).
ApplyChange(s, c) ==
    LET isImmediate == c.voters = s.latest.voters
        keepsPromises == s.role = "leader" /\ s.prepared = s.latest.version /\ isImmediate
    IN [s EXCEPT !.previous = s.latest, !.latest = c,
                 !.effectiveFrom = ChosenThrough(s) + (IF isImmediate THEN 1 ELSE Window),
                 !.prepared = IF keepsPromises THEN c.version ELSE @]

\* Records that `value` is chosen in the next slot. A change that does not follow the latest
\* version is void, which only a log of version 0.2 can show. When another configuration takes effect,
\* waiting reads start again: its voters may not have heard of the leader that replaced this one.
Choose(s, value) ==
    LET longer == [s EXCEPT !.committed = Append(@, value),
                            !.accepts = {a \in @ : a[1] > ChosenThrough(s) + 1}]
        t == IF value.version = s.latest.version + 1 THEN ApplyChange(longer, value) ELSE longer
    IN IF CurrentConfig(t) = CurrentConfig(s) THEN t ELSE [t EXCEPT !.reads = {}]
ChooseNext(s) == Choose(s, Highest(At(s.log, ChosenThrough(s) + 1)).value)

(* ---- Steps and the disk --------------------------------------------------------------------- *)
Become(n, t) ==
    /\ node' = [node EXCEPT ![n] = t]
    /\ chosen' = IF ChosenThrough(t) > Len(chosen) THEN t.committed ELSE chosen

\* Node n changes to state t. It sends the messages `now` at once, and the messages `durable` once
\* its last write is synced.
Output(n, state, now, durable) ==
    \E t \in {state} :     \* Unlike LET, this makes both checkers evaluate `state` only once.
    LET image == [ballot |-> t.ballot, newLeader |-> t.newLeader, log |-> t.log]
        queue == IF /\ t.ballot = node[n].ballot /\ t.newLeader = node[n].newLeader
                    /\ t.log \subseteq node[n].log THEN writes[n]
                 ELSE Append(writes[n], [image |-> image, held |-> {}])
    IN /\ Become(n, t)
       /\ net' = net \cup now \cup (IF queue = <<>> THEN durable ELSE {})
       /\ writes' = IF queue = <<>> THEN writes
                    ELSE [writes EXCEPT ![n] = [queue EXCEPT ![Len(queue)].held = @ \cup durable]]
       /\ UNCHANGED <<disk, readFloor, readResult>>
Step(n, t, now, durable) == Output(n, t, now, durable) /\ UNCHANGED proposed

(* ---- Phase 1 (section 2.2), once for all slots (section 3) ---------------------------------- *)
Prepare(ballot, first) == [type |-> "Prepare", ballot |-> ballot, first |-> first]

\* A page of a promise covers the slots from `first` to before `next`, which is None on the last
\* page. It reports ballots without values. Of the chosen slots it reports only the last range.
Covers(page, slot) == page.first <= slot /\ (page.next = None \/ slot < page.next)
Promise(n, s, first, next) ==
    LET ranges == RangeThrough(s.log, ChosenThrough(s)) \cup Ranges(OpenEntries(s))
    IN [type |-> "Promise", from |-> n, ballot |-> s.ballot, first |-> first, next |-> next,
        accepted |-> {r \in ranges : Covers([first |-> first, next |-> next], r.slot)},
        chosenThrough |-> ChosenThrough(s), newLeader |-> s.newLeader]
Senders(messages) == {m.from : m \in messages}

\* election.rs. The Prepare waits for the disk, so that no restart can use the ballot again.
Campaign(n, round) ==
    /\ node[n].role # "leader" /\ IsVoter(node[n], n) /\ round > node[n].ballot \div 10
    /\ Step(n, [Promised(node[n], Ballot(round, n)) EXCEPT !.role = "candidate"],
            {}, {Prepare(Ballot(round, n), ChosenThrough(node[n]) + 1)})

\* election.rs: after a Nack, a timeout or the loss of a quorum.
BecomeFollower(n) == node[n].role # "follower" /\ Step(n, Follower(node[n]), {}, {})

\* prepare_phase.rs. Phase 1 is allowed at any time. The engine asks for further pages, and asks
\* the voters of a configuration that it has learnt or is about to propose.
RequestPromises(n, first) ==
    node[n].role # "follower" /\ Step(n, node[n], {}, {Prepare(node[n].ballot, first)})

OnPrepare(n, m, next) ==                \* election.rs
    /\ m.type = "Prepare" /\ m.ballot >= node[n].ballot /\ Owner(m.ballot) # n
    /\ LET t == Promised(node[n], m.ballot) IN Step(n, t, {}, {Promise(n, t, m.first, next)})

OnPromise(n, m) ==                      \* prepare_phase.rs
    /\ m.type = "Promise" /\ m.ballot = node[n].ballot /\ node[n].role # "follower"
    /\ Step(n, [node[n] EXCEPT !.promises = @ \cup {m}], {}, {})

\* Whether the node holds the value of the next slot, given ranges that another node knows to be
\* chosen. Every proposal from their ballot on has the chosen value (P2b); an earlier one may not.
HoldsChosen(s, ranges) ==
    \E r \in At(ranges, ChosenThrough(s) + 1) : BallotAt(s.log, r.slot) >= r.ballot

ChooseKnownToAcceptors(n) ==            \* inherited.rs
    LET s == node[n] IN
    /\ s.role = "candidate"
    /\ \E p \in s.promises : p.chosenThrough > ChosenThrough(s) /\ HoldsChosen(s, p.accepted)
    /\ Step(n, ChooseNext(s), {}, {})

\* Stores a chosen entry. Its ballot is promised too, so a leader of a lower ballot steps down:
\* its commit index would otherwise confirm the value that it has proposed in this slot.
Learn(s, e) == ChooseNext([Promised(s, e.ballot) EXCEPT !.log = Put(@, e)])

\* inherited.rs. A value that a write quorum reports under one ballot is chosen. The candidate
\* needs an election quorum first. Otherwise another small write quorum could confirm a read for
\* the old leader, which has not counted the slot.
ChooseAcceptedByQuorum(n) ==
    LET s == node[n] IN
    /\ s.role = "candidate" /\ IsElectionQuorum(Senders(s.promises), CurrentConfig(s))
    /\ \E e \in At(s.log \cup s.collected, ChosenThrough(s) + 1) :
        /\ IsWriteQuorum(Senders({p \in s.promises : BallotAt(p.accepted, e.slot) = e.ballot}),
                         CurrentConfig(s))
        /\ Step(n, Learn(s, e), {}, {})

\* The entries of earlier ballots, from slot `first` on, whose values the proposer has.
Available(s, first) ==
    {e \in Above(s.log \cup s.collected \cup s.inherited, first - 1) : e.ballot < s.ballot}

\* Ends phase 1 for the slots from `first` on, which `configs` decide (`inherit`). The proposer
\* will propose the values of `entries` again. In each slot, a quorum must report no ballot above
\* the entry's, or no ballot at all if there is no entry (P2c). Any quorum will do, so `select`
\* may skip a value that is not in memory. An acceptor may have compacted the slots that it knows
\* to be chosen, so its promise counts only once the proposer has caught up. A value that a leader
\* has passed over counts as not accepted, and an acceptor that knows of that does not allow it.
Inherit(n, first, configs, entries) ==
    LET s == node[n]
        pages == {p \in s.promises : p.chosenThrough < first}
        last == Max({first} \cup UNION {{p.first, p.next, LastSlot(p.accepted)} : p \in pages})
        IsVoid(e) == \E p \in s.promises : PassesOver(p.newLeader, e)
        Allows(p, i) ==
            IF At(entries, i) = {} THEN \A e \in At(p.accepted, i) : IsVoid(e)
            ELSE /\ BallotAt(p.accepted, i) <= BallotAt(entries, i)
                 /\ \A e \in At(entries, i) : ~PassesOver(p.newLeader, e)
        Allowing(i) == {p \in pages : Covers(p, i) /\ Allows(p, i)}
        kept == {e \in s.inherited : At(entries, e.slot) = {}}
    IN /\ entries \subseteq Available(s, first)
       /\ \A i \in first..(last + 1), c \in configs : IsElectionQuorum(Senders(Allowing(i)), c)
       /\ Step(n, [s EXCEPT !.role = "leader", !.prepared = s.latest.version, !.collected = {},
                            !.inherited = kept \cup entries], {}, {})

BecomeLeader(n, entries) ==             \* prepare_phase.rs
    /\ node[n].role = "candidate" /\ IsVoter(node[n], n)
    /\ Inherit(n, ChosenThrough(node[n]) + 1, ActiveConfigs(node[n]), entries)

\* While a configuration has yet to promise, the leader must not propose in its slots.
IsPreparing(s) == s.role = "leader" /\ s.prepared < s.latest.version
ProposalLimit(s) ==
    IF CurrentConfig(s).version > s.prepared THEN ChosenThrough(s) + 1 ELSE s.effectiveFrom

\* prepare_new_config.rs. An earlier leader may have had values chosen by the new voters, of which
\* the old voters, who elected this leader, know nothing.
FinishNewConfig(n, entries) ==
    LET s == node[n] IN
    /\ IsPreparing(s)
    /\ Inherit(n, ProposalLimit(s), {c \in ActiveConfigs(s) : c.version > s.prepared}, entries)

(* ---- Phase 2 (sections 2.2 and 2.3) --------------------------------------------------------- *)
Accept(s, e) ==
    [type |-> "Accept", ballot |-> s.ballot, entry |-> e, chosenThrough |-> ChosenThrough(s)]

\* The Accept does not wait for the leader's disk.
ProposeNext(n, value) ==
    LET s == node[n]
        e == [slot |-> NextSlot(s), ballot |-> s.ballot, value |-> value]
    IN /\ NextSlot(s) <= ConfigKnownThrough(s)
       /\ IsPreparing(s) => NextSlot(s) < ProposalLimit(s)
       /\ Output(n, [s EXCEPT !.log = Put(@, e)], {Accept(s, e)}, {})
       /\ proposed' = proposed \cup ({value.command} \ {0})

\* prepare_phase.rs. A hole below an inherited value gets a no-op.
ReproposeOpenSlots(n) ==
    LET s == node[n]
        entries == At(s.inherited, NextSlot(s))
    IN /\ s.role = "leader" /\ NextSlot(s) <= InheritedThrough(s)
       /\ ProposeNext(n, IF entries = {} THEN Noop ELSE Highest(entries).value)

MayPropose(s) == s.role = "leader" /\ NextSlot(s) > InheritedThrough(s)

\* `append` in lib.rs
MayIntroduce(s) == MayPropose(s) /\ s.established
ProposeOrQueue(n, c) == MayIntroduce(node[n]) /\ ProposeNext(n, [Noop EXCEPT !.command = c])

\* membership.rs. No-ops fill the window of a change, even before the change is chosen.
ProposeNoops(n) == MayPropose(node[n]) /\ ProposeNext(n, Noop)

\* `check_changeable` in membership.rs. A change begins only when the previous change is in force,
\* so two configurations decide all slots for which a leader may propose.
HasStableConfig(s) ==
    /\ ~IsPreparing(s) /\ CurrentConfig(s) = s.latest
    /\ \A e \in OpenEntries(s) : e.ballot = s.ballot => e.value.version = 0
ChangeMembership(n, voters) ==
    LET s == node[n] IN
    /\ MayIntroduce(s) /\ ChosenThrough(s) = InheritedThrough(s) /\ HasStableConfig(s)
    /\ ProposeNext(n, Config(s.latest.version + 1, voters))

\* replication.rs. The leader may send its proposals at any time, with its current commit index.
Replicate(n, slots) ==
    LET s == node[n]
        entries == {e \in s.log : e.slot \in slots /\ e.ballot = s.ballot}
    IN s.role = "leader" /\ Step(n, s, {Accept(s, e) : e \in entries}, {})

IsFromLeader(n, m) == m.ballot >= node[n].ballot /\ Owner(m.ballot) # n
AcceptLeader(s, ballot, chosenThrough) ==
    [Promised(s, ballot) EXCEPT !.collected = {}, !.leaderChosen = Max({@, chosenThrough})]
Accepted(n, e) == [type |-> "Accepted", from |-> n, ballot |-> e.ballot, slot |-> e.slot]

\* follower.rs. A slot that is known to be chosen is not accepted again.
OnAccept(n, m) ==
    /\ m.type = "Accept" /\ IsFromLeader(n, m)
    /\ LET s == AcceptLeader(node[n], m.ballot, m.chosenThrough)
       IN IF m.entry.slot <= ChosenThrough(s) THEN Step(n, s, {}, {})
          ELSE Step(n, [s EXCEPT !.log = Put(@, m.entry)], {}, {Accepted(n, m.entry)})

\* `is_disk_behind` in follower.rs. The node drops the entry, but follows its sender.
DropAccept(n, m) ==
    /\ m.type = "Accept" /\ IsFromLeader(n, m)
    /\ Step(n, AcceptLeader(node[n], m.ballot, m.chosenThrough), {}, {})

SendAcceptQuery(n) ==                   \* `ask` in replication.rs
    /\ node[n].role = "leader"
    /\ Step(n, node[n], {[type |-> "AcceptQuery", ballot |-> node[n].ballot]}, {})

OnAcceptQuery(n, m) ==                  \* follower.rs
    /\ m.type = "AcceptQuery" /\ IsFromLeader(n, m)
    /\ Step(n, AcceptLeader(node[n], m.ballot, 0), {},
            {Accepted(n, e) : e \in {f \in OpenEntries(node[n]) : f.ballot = m.ballot}})

OnAccepted(n, m) ==                     \* replication.rs
    /\ m.type = "Accepted" /\ m.ballot = node[n].ballot /\ node[n].role = "leader"
    /\ m.slot > ChosenThrough(node[n])
    /\ Step(n, [node[n] EXCEPT !.accepts = @ \cup {<<m.slot, m.from>>}], {}, {})

HasQuorum(s) ==
    IsWriteQuorum({n \in Node : <<ChosenThrough(s) + 1, n>> \in s.accepts}, CurrentConfig(s))
AdvanceChosen(n) == HasQuorum(node[n]) /\ Step(n, ChooseNext(node[n]), {}, {})    \* replication.rs

\* follower.rs. A leader's commit index covers only the values of its own ballot. Under another
\* ballot this node may hold a value that the leader's quorum has never seen.
MayFollow(s) ==
    \/ ChosenThrough(s) < s.leaderChosen /\ BallotAt(s.log, ChosenThrough(s) + 1) = s.ballot
    \/ HoldsChosen(s, s.chosenRanges)
FollowLeaderCommit(n) == MayFollow(node[n]) /\ Step(n, ChooseNext(node[n]), {}, {})

\* replication.rs. A heartbeat repeats the last read round or starts the next. It names the chosen
\* range that ends at slot `last`, because a leader sends no Accept for slots that it has learnt.
SendHeartbeat(n, round, last) ==
    LET s == node[n] IN
    /\ s.role = "leader" /\ round \in {s.round, s.round + 1} /\ last <= ChosenThrough(s)
    /\ Step(n, [s EXCEPT !.round = round],
            {[type |-> "Heartbeat", ballot |-> s.ballot, round |-> round,
              chosenThrough |-> ChosenThrough(s), chosenRange |-> RangeThrough(s.log, last)]}, {})

\* follower.rs. The engine holds the reply until the promise is durable, which only delays it.
OnHeartbeat(n, m) ==
    /\ m.type = "Heartbeat" /\ IsFromLeader(n, m)
    /\ LET reply == [type |-> "HeartbeatReply", from |-> n, ballot |-> m.ballot, round |-> m.round]
           s == AcceptLeader(node[n], m.ballot, m.chosenThrough)
       IN Step(n, [s EXCEPT !.chosenRanges = Above(@ \cup m.chosenRange, ChosenThrough(s))],
               IF m.round > 0 THEN {reply} ELSE {}, {})

(* ---- Establishing a leader (new_leader.rs) -------------------------------------------------- *)
\* A node also removes the values at the end of its log that the fact passes over.
StoreNewLeader(s, fact) ==
    LET last == Max({ChosenThrough(s), LastSlot({e \in s.log : ~PassesOver(fact, e)})})
    IN IF s.newLeader = fact THEN s ELSE [s EXCEPT !.newLeader = fact, !.log = @ \ Above(@, last)]

\* While a change is in progress, voters that have not promised may hold chosen values.
AnnounceLeader(n) ==
    LET s == node[n]
        isStored == s.newLeader.ballot = s.ballot
        fact == IF isStored THEN s.newLeader ELSE NewLeader(s.ballot, NextSlot(s))
    IN /\ s.role = "leader" /\ (isStored \/ (MayPropose(s) /\ HasStableConfig(s)))
       /\ Step(n, StoreNewLeader(s, fact),
               {[type |-> "NewLeader", ballot |-> fact.ballot, first |-> fact.first]}, {})

\* `acknowledge_new_leader`. The fact replaces the previous fact, which may pass over values in the
\* slots before `first`. So the node must first have accepted the leader's values there.
OnNewLeader(n, m) ==
    /\ m.type = "NewLeader" /\ IsFromLeader(n, m)
    /\ LET s == AcceptLeader(node[n], m.ballot, 0)
           fact == NewLeader(m.ballot, m.first)
           ack == {[type |-> "NewLeaderAck", from |-> n, ballot |-> m.ballot]}
           open == (Max({ChosenThrough(s), s.leaderChosen}) + 1)..(m.first - 1)
       IN /\ \A i \in open : BallotAt(s.log, i) = m.ballot
          /\ Step(n, StoreNewLeader(s, fact), IF disk[n].newLeader = fact THEN ack ELSE {}, ack)

CountNewLeader(s, n) ==
    IF s.established \/ IsWriteQuorum(s.storedBy \cup {n}, CurrentConfig(s))
    THEN [s EXCEPT !.storedBy = {}, !.established = TRUE] ELSE [s EXCEPT !.storedBy = @ \cup {n}]

OnNewLeaderAck(n, m) ==
    /\ m.type = "NewLeaderAck" /\ m.ballot = node[n].ballot /\ node[n].role = "leader"
    /\ Step(n, CountNewLeader(node[n], m.from), {}, {})

(* ---- Direct acknowledgements (section 2.3, extensions/direct_acks.rs) ----------------------- *)
\* The slots in which node n holds a value of this ballot. Only the leader commits a change.
Countable(n, ballot) ==
    IF n \notin DirectAcks THEN {}
    ELSE {e.slot : e \in {f \in node[n].log : f.ballot = ballot /\ f.value.version = 0}}

\* A node may acknowledge any runs of its entries at any time. An entry that it has learnt counts
\* like an entry that it has accepted, which is harmless, because its value is chosen.
AcknowledgeWrite(n, runs) ==
    /\ \A run \in runs : run.first..run.last \subseteq Countable(n, run.ballot)
    /\ Step(n, node[n], {}, {[type |-> "Acknowledgement", from |-> n, ballot |-> run.ballot,
                              first |-> run.first, last |-> run.last] : run \in runs})

\* A follower counts the next slot itself. An acknowledgement of the ballot's owner shows that the
\* owner raises its read index. No follower counts in the window of a change: the new voters could
\* then commit, while the old voters still confirm reads for a leader that knows nothing of it.
OnStored(n, acks) ==
    /\ n \in DirectAcks /\ node[n].role = "follower" /\ CurrentConfig(node[n]) = node[n].latest
    /\ \E e \in At(node[n].log, ChosenThrough(node[n]) + 1) :
        /\ \E ack \in acks : ack.ballot = e.ballot /\ ack.from = Owner(e.ballot)
        /\ IsWriteQuorum(Acknowledgers(acks, e.ballot, e.slot), CurrentConfig(node[n]))
        /\ Step(n, ChooseNext(node[n]), {}, {})

(* ---- Syncs and crashes (section 2.5) -------------------------------------------------------- *)
\* lib.rs. The first `count` writes are synced. A proposer counts its own promise and its own
\* acceptances only once they are durable.
OnPersisted(n, count) ==
    /\ count \in DOMAIN writes[n]
    /\ LET s == node[n]
           image == writes[n][count].image
           own == {e \in Above(image.log, ChosenThrough(s)) : e.ballot = s.ballot}
           promise == Promise(n, s, ChosenThrough(s) + 1, None)
           t == IF image.newLeader.ballot = s.ballot THEN CountNewLeader(s, n) ELSE s
       IN /\ disk' = [disk EXCEPT ![n] = image]
          /\ Become(n,
                IF s.role = "follower" \/ image.ballot # s.ballot THEN s
                ELSE [t EXCEPT !.accepts = @ \cup {<<e.slot, n>> : e \in own},
                               !.promises = IF n \in Senders(@) THEN @ ELSE @ \cup {promise}])
    /\ net' = net \cup UNION {writes[n][i].held : i \in 1..count}
    /\ writes' = [writes EXCEPT ![n] = SubSeq(@, count + 1, Len(@))]
    /\ UNCHANGED <<proposed, readFloor, readResult>>

\* Replaces the slots up to Len(values). The entries above stay: they may be part of a quorum.
RECURSIVE Install(_, _)
Install(s, values) ==
    IF ChosenThrough(s) < Len(values) THEN Install(Choose(s, values[ChosenThrough(s) + 1]), values)
    ELSE [s EXCEPT !.snapshot = values, !.log = Above(@, Len(values))]

RECURSIVE ChooseThrough(_, _)
ChooseThrough(s, slot) == IF ChosenThrough(s) < slot THEN ChooseThrough(ChooseNext(s), slot) ELSE s

\* recovery.rs. The node crashes, loses its unsynced writes and their messages, and restarts.
\* `commit` is its stored commit index or its applied index. Both cover only durable entries.
Recover(n, commit) ==
    /\ commit \in Len(node[n].snapshot)..ChosenThrough(node[n])
    /\ {e \in node[n].log : e.slot <= commit} \subseteq disk[n].log
    /\ LET stored == [Blank EXCEPT !.ballot = disk[n].ballot, !.log = disk[n].log,
                                   !.newLeader = disk[n].newLeader]
       IN Become(n, ChooseThrough(Install(stored, node[n].snapshot), commit))
    /\ writes' = [writes EXCEPT ![n] = <<>>]
    /\ UNCHANGED <<disk, net, proposed, readFloor, readResult>>

(* ---- Catch-up and snapshots ----------------------------------------------------------------- *)
\* log_reads.rs. This action also stands for the values that accompany a promise.
SendLearned(n, e) ==
    /\ e \in node[n].log
    /\ Step(n, node[n], {[type |-> "Learned", entry |-> e,
                          isChosen |-> e.slot <= ChosenThrough(node[n])]}, {})

OnLearned(n, m) ==                      \* catch_up.rs
    /\ m.type = "Learned" /\ m.isChosen /\ m.entry.slot = ChosenThrough(node[n]) + 1
    /\ Step(n, Learn(node[n], m.entry), {}, {})

\* inherited.rs. A fetched value survives the ballot for which it was fetched.
CollectValue(n, m) ==
    /\ m.type = "Learned"
    /\ Step(n, [Promised(node[n], m.entry.ballot) EXCEPT !.collected = @ \cup {m.entry}], {}, {})

OnTrimmed(n, base) ==                   \* snapshot.rs
    /\ base > Len(node[n].snapshot) /\ base <= ChosenThrough(node[n])
    /\ Step(n, Install(node[n], SubSeq(node[n].committed, 1, base)), {}, {})

\* snapshot.rs. The driver sends the state machine as of a slot at or above the base of the log.
RequestSnapshot(n, last) ==
    /\ node[n].snapshot # <<>> /\ last \in Len(node[n].snapshot)..ChosenThrough(node[n])
    /\ Step(n, node[n], {[type |-> "Snapshot", values |-> SubSeq(node[n].committed, 1, last)]}, {})

\* snapshot.rs. A snapshot does not show under which ballots its values were chosen. So a leader
\* that it overtakes steps down, for the reason given at Learn.
OnSnapshotInstalled(n, m) ==
    /\ m.type = "Snapshot" /\ Len(m.values) > Len(node[n].snapshot)
    /\ LET s == node[n]
           isOvertaken == s.role = "leader" /\ Len(m.values) > ChosenThrough(s)
       IN Step(n, Install(IF isOvertaken THEN Follower(s) ELSE s, m.values), {}, {})

(* ---- Reads ---------------------------------------------------------------------------------- *)
\* All modes end with a ReadState. It has the protocol's index, and the index to which direct
\* acknowledgements have raised it. Any node that has committed the latter may serve the read.
IsWaiting(r) == readFloor[r] # None /\ readResult[r] = None
\* The ballot is that of the leader which has found the index, or zero.
ReadState(r, ballot, index, raised) ==
    [type |-> "ReadState", read |-> r, ballot |-> ballot, index |-> index, raised |-> raised]

BeginRead(r) ==
    /\ readFloor[r] = None /\ readFloor' = [readFloor EXCEPT ![r] = Len(chosen)]
    /\ UNCHANGED <<node, disk, writes, net, proposed, chosen, readResult>>

\* reads.rs (Raft thesis, section 6.4). An earlier leader may have committed the inherited slots.
\* Whatever else the read could miss begins at index + 1, so the voters of that slot must have
\* promised, and must confirm a round that starts after the read has arrived.
ReadIndex(s) == InheritedThrough(s)
RaisedReadIndex(n) == RaisedIndex(ReadIndex(node[n]), Countable(n, node[n].ballot))
MayRead(s) ==
    /\ s.role = "leader" /\ s.prepared >= CurrentConfig(s).version
    /\ ReadIndex(s) + 1 <= ConfigKnownThrough(s) /\ ConfigAt(s, ReadIndex(s) + 1) = CurrentConfig(s)

OnReadIndex(n, r) ==
    LET s == node[n]
        waiting == [read |-> r, index |-> ReadIndex(s), raised |-> RaisedReadIndex(n),
                    round |-> s.round + 1]
    IN IsWaiting(r) /\ MayRead(s) /\ Step(n, [s EXCEPT !.reads = @ \cup {waiting}], {}, {})

\* reads.rs. A lease saves the round once the inherited slots are chosen. This module has no
\* clocks, so it assumes what a valid lease guarantees: no later leader has committed anything.
OnLeaseRead(n, r) ==
    LET s == node[n] IN
    /\ IsWaiting(r) /\ MayRead(s) /\ s.established /\ ReadIndex(s) = ChosenThrough(s)
    /\ RaisedReadIndex(n) >= readFloor[r]   \* The assumption.
    /\ Step(n, s, {ReadState(r, s.ballot, ChosenThrough(s), RaisedReadIndex(n))}, {})

OnHeartbeatReply(n, m) ==               \* replication.rs
    /\ m.type = "HeartbeatReply" /\ m.ballot = node[n].ballot /\ node[n].role = "leader"
    /\ LET others == {c \in node[n].confirms : c[2] # m.from \/ c[1] > m.round}
       IN Step(n, [node[n] EXCEPT !.confirms = others \cup {<<m.round, m.from>>}], {}, {})

\* reads.rs of engine-core. A write quorum suffices, because it intersects every election quorum.
TakeConfirmed(n, r) ==
    LET s == node[n] IN \E w \in s.reads :
        /\ w.read = r /\ w.round <= s.round /\ s.established
        /\ IsWriteQuorum({n} \cup {c[2] : c \in {d \in s.confirms : d[1] >= w.round}},
                         CurrentConfig(s))
        /\ Step(n, [s EXCEPT !.reads = @ \ {w}], {ReadState(r, s.ballot, w.index, w.raised)}, {})

\* Quorum reads (extensions/quorum_reads.rs; Charapko, Ailijiang & Demirbas, 2019). An acceptor
\* reports what it has accepted, since it may not know yet that this is chosen. A query names its
\* read here, in place of the engine's boot id and round.
ReadReport(n, r) ==
    [type |-> "ReadReport", from |-> n, read |-> r,
     last |-> AcceptedThrough(node[n])]

RunQuorumReads(n, r) ==
    /\ IsWaiting(r)
    /\ Step(n, [node[n] EXCEPT !.reports = @ \cup {ReadReport(n, r)}],
            {[type |-> "ReadQuery", from |-> n, read |-> r]}, {})

OnReadQuery(n, m) == m.type = "ReadQuery" /\ Step(n, node[n], {ReadReport(n, m.read)}, {})

OnReadReport(n, m) ==
    /\ m.type = "ReadReport" /\ \E own \in node[n].reports : own.read = m.read
    /\ Step(n, [node[n] EXCEPT !.reports = @ \cup {m}], {}, {})

\* If slot v + 1 was chosen before the read began, a write quorum of its voters holds it, and
\* no election quorum of these voters reports less. The reader must know who they are.
ApplyReports(n, r, v) ==
    LET s == node[n]
        reports == {m \in s.reports : m.read = r}
    IN /\ v >= ChosenThrough(s) /\ v + 1 <= ConfigKnownThrough(s)
       /\ IsElectionQuorum(Senders({m \in reports : m.last <= v}), ConfigAt(s, v + 1))
       /\ Step(n, [s EXCEPT !.reports = @ \ reports], {ReadState(r, 0, v, v)}, {})

FinishRead(n, m) ==
    /\ m.type = "ReadState" /\ IsWaiting(m.read) /\ ChosenThrough(node[n]) >= m.raised
    /\ readResult' = [readResult EXCEPT ![m.read] = ChosenThrough(node[n])]
    /\ UNCHANGED <<node, disk, writes, net, proposed, chosen, readFloor>>

(* ---- The specification and its properties --------------------------------------------------- *)
Init ==
    /\ node = [n \in Node |-> Blank] /\ writes = [n \in Node |-> <<>>]
    /\ disk = [n \in Node |-> [ballot |-> 0, newLeader |-> NewLeader(0, 0), log |-> {}]]
    /\ net = {} /\ proposed = {} /\ chosen = <<>>
    /\ readFloor = [r \in Read |-> None] /\ readResult = [r \in Read |-> None]

Next ==
    \/ \E r \in Read : BeginRead(r)
    \/ \E n \in Node :
        \/ ChooseKnownToAcceptors(n) \/ ChooseAcceptedByQuorum(n) \/ BecomeFollower(n)
        \/ ReproposeOpenSlots(n) \/ ProposeNoops(n) \/ SendAcceptQuery(n) \/ AnnounceLeader(n)
        \/ AdvanceChosen(n) \/ FollowLeaderCommit(n) \/ OnStored(n, AcksIn(net))
        \/ \E runs \in SUBSET [ballot : Nat, first : Nat, last : Nat] : AcknowledgeWrite(n, runs)
        \/ \E entries \in SUBSET Available(node[n], 1) :
            BecomeLeader(n, entries) \/ FinishNewConfig(n, entries)
        \/ \E i \in Nat : \/ Campaign(n, i) \/ RequestPromises(n, i) \/ OnTrimmed(n, i)
                          \/ OnPersisted(n, i) \/ Recover(n, i)
                          \/ RequestSnapshot(n, i) \/ \E j \in Nat : SendHeartbeat(n, i, j)
        \/ \E command \in Command : ProposeOrQueue(n, command)
        \/ \E voters \in SUBSET Node \ {{}} : ChangeMembership(n, voters)
        \/ \E slots \in SUBSET Nat : Replicate(n, slots)
        \/ \E e \in node[n].log : SendLearned(n, e)
        \/ \E r \in Read : \/ OnReadIndex(n, r) \/ OnLeaseRead(n, r) \/ TakeConfirmed(n, r)
                           \/ RunQuorumReads(n, r) \/ \E v \in Nat : ApplyReports(n, r, v)
        \/ \E m \in net : \/ \E next \in Nat \cup {None} : OnPrepare(n, m, next)
                          \/ OnPromise(n, m) \/ OnAccept(n, m) \/ DropAccept(n, m)
                          \/ OnAcceptQuery(n, m) \/ OnAccepted(n, m)
                          \/ OnNewLeader(n, m) \/ OnNewLeaderAck(n, m)
                          \/ OnHeartbeat(n, m) \/ OnHeartbeatReply(n, m)
                          \/ OnLearned(n, m) \/ CollectValue(n, m) \/ OnSnapshotInstalled(n, m)
                          \/ OnReadQuery(n, m) \/ OnReadReport(n, m) \/ FinishRead(n, m)

Log == INSTANCE ReplicatedLog WITH committed <- [n \in Node |-> node[n].committed]
Refines == Log!Init /\ [][Log!Next]_vars

\* A slot and a ballot identify a value. Promises as ranges rely on this.
OneValuePerBallot ==
    LET entries == {m.entry : m \in {a \in net : a.type = "Accept"}}
    IN Cardinality(Ranges(entries)) = Cardinality(entries)

\* A leader serves a client when a value that it has introduced is chosen, and when it answers a read.
PassedOverNeverChosen ==
    LET accepts == {m.entry : m \in {a \in net : a.type = "Accept"}}
        Ballots(i) == {e.ballot : e \in {f \in At(accepts, i) : f.value = chosen[i]}}
        origin == [i \in {j \in 1..Len(chosen) : chosen[j] # Noop} |->
                    CHOOSE b \in Ballots(i) : \A other \in Ballots(i) : b <= other]
    IN Log!PassedOverNeverChosen(
        {[ballot |-> origin[i], index |-> i] : i \in DOMAIN origin}
            \cup {[ballot |-> m.ballot, index |-> m.index] : m \in {r \in net : r.type = "ReadState"}},
        origin)

\* What `validate` in recovery.rs demands of a disk.
DisksAreValid == \A n \in Node : \A e \in disk[n].log : e.ballot <= disk[n].ballot

\* All nodes that know the voters of a slot agree on them.
VotersAgree ==
    \A a, b \in Node : \A i \in (ChosenThrough(node[a]) + 1)..ConfigKnownThrough(node[b]) :
        ChosenThrough(node[a]) > ChosenThrough(node[b])
            => ConfigAt(node[a], i).voters = ConfigAt(node[b], i).voters
=============================================================================
