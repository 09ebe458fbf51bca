-------------------------------- MODULE Raft --------------------------------
(* The Raft engine, after Ongaro & Ousterhout 2014 ("the paper") and Ongaro 2014 ("the thesis").
   File names refer to engine-raft/src.

   Modelled: elections, replication, crashes that lose unsynced writes, membership changes,
   flexible write quorums, snapshots, ReadIndex, lease reads, quorum reads, entries fetched
   from any peer, and direct acknowledgements.

   Covered by allowing more than the engine does:
   - Any node may campaign or step down at any time. This covers timers, pre-vote, check-quorum,
     denied votes, leadership transfer, and elected learners (extensions/learner_campaign.rs).
   - A leader may send any part of its log to any node, so `next_index` and the replies that
     report a conflict are not needed. A learner is simply a node that is not a voter.
   - The network loses, delays, reorders and duplicates messages. This covers early appends
     (extensions/early_appends.rs), which a follower only delays, and drops when the term ends.

   Left out: the clocks and grants behind a lease (see LeaseHolds), the forwarding of requests, a
   node that returns with a different disk, damaged disks, engine switches, and progress. *)
EXTENDS Integers, Sequences, FiniteSets, Quorums, Acknowledgements

CONSTANTS
    Node, Command, \* Sets of positive integers.
    Founders,      \* The voters of the initial configuration.
    DirectAcks,    \* The nodes that have the option `direct-acks`.
    Read

VARIABLES
    node,     \* The state of each node; see NewNode.
    network,  \* Every message that was sent. Each may be delivered any number of times.
    reads,    \* For each read, its `floor` and `result` as in ReplicatedLog, and its read `index`.
    proposed, chosen \* As in ReplicatedLog. No node reads them.

vars == <<node, network, reads, proposed, chosen>>

Nobody == 0
NoCommand == 0
None == -1
Prefix(log, length) == SubSeq(log, 1, length)
After(log, index) == SubSeq(log, index + 1, Len(log))
TermAt(log, index) == IF index = 0 THEN 0 ELSE log[index].term
Has(log, index, term) == index <= Len(log) /\ TermAt(log, index) = term
Last(log) == [index |-> Len(log), term |-> TermAt(log, Len(log))]
Committed(s) == Prefix(s.log, s.commit)
-----------------------------------------------------------------------------
(* Configurations (membership.rs). The module Quorums has their quorums. *)

NoConfig == Config({}, {})
ConfigIndex(log) == Highest({0} \cup {i \in 1..Len(log) : log[i].config.voters # {}})

(* The last configuration in a log is in force, committed or not (thesis 4.1). *)
ConfigOf(log) == LET i == ConfigIndex(log) IN IF i = 0 THEN Config(Founders, {}) ELSE log[i].config
-----------------------------------------------------------------------------
(* A node, its disk and its messages. An operator that takes a node's state `s` mostly returns the
   changed state. An action passes the final state to Step. *)

(* What only a candidate or a leader knows: who has voted for it, what each peer has acknowledged,
   its latest heartbeat round, the last round that each peer has confirmed, and waiting reads. *)
NoLead == [votes |-> {}, match |-> [p \in Node |-> 0],
           round |-> 0, confirmed |-> [p \in Node |-> 0], reads |-> {}]

(* What a follower knows of its term's leader; FollowerState in role.rs explains the fields. *)
NewFollower(commit) ==
    [verified |-> commit, acceptedThrough |-> 0, recoveredThrough |-> 0, leaderCommit |-> 0]

(* The log keeps its compacted entries, as a stand-in for their effects on the state machine. *)
NewNode ==
    [term |-> 0, vote |-> Nobody, log |-> <<>>, commit |-> 0,
     base |-> 0,             \* The log is compacted up to this index.
     role |-> "follower", lead |-> NoLead, follower |-> NewFollower(0),
     quorumReads |-> {},     \* The waiting quorum reads, with their reports.
     disk |-> [term |-> 0, vote |-> Nobody, log |-> <<>>, commit |-> 0],
     writes |-> <<>>,        \* The writes in flight, oldest first, each as the resulting disk.
     held |-> {},            \* Each `message` that waits for the first `after` writes in flight.
     entered |-> {},         \* Each `term` that is not durable yet, with the `commit` index before.
     tables |-> <<>>,        \* The entries whose effects the state machine has stored durably.
     installing |-> FALSE]   \* Whether the tables are a snapshot that the engine has yet to see.

Disks(s) == <<s.disk>> \o s.writes
HasBallot(disk, s) == disk.term = s.term /\ disk.vote = s.vote

StartWrite(s) ==
    [s EXCEPT !.writes =
        Append(@, [term |-> s.term, vote |-> s.vote, log |-> s.log, commit |-> s.commit])]

(* All changes of a step are one atomic write. The commit index alone causes no write. *)
TakeWrite(s) ==
    LET last == Disks(s)[Len(s.writes) + 1]
    IN IF HasBallot(last, s) /\ last.log = s.log THEN s ELSE StartWrite(s)

(* The number of writes that must complete before the term and the vote are durable. *)
BallotWrite(s) == Cardinality({i \in 0..Len(s.writes) : ~HasBallot(Disks(s)[i + 1], s)})

(* An entry is durable only if no write in flight replaces it, even temporarily. *)
IsDurable(s, i) == \A w \in 1..(Len(s.writes) + 1) : Has(Disks(s)[w].log, i, TermAt(s.log, i))

(* What is synced before which message. An AppendReply waits for the latest write even if the
   Append changed nothing, because its entries may still be in flight. An Append waits for nothing:
   the leader sends entries in parallel with its own write (thesis 10.2.1). *)
WaitsFor(s, m) ==
    CASE m.type = "Vote" -> Len(s.writes)
      [] m.type = "AppendReply" -> Len(s.writes)
      [] m.type = "Acknowledgement" -> Len(s.writes)
      [] m.type \in {"RequestVote", "HeartbeatReply"} -> BallotWrite(s)
      [] OTHER -> 0

(* Ends a step of node n: starts its write, and sends the messages whose writes are durable
   (take_output in lib.rs, release_messages in crates/replica/src/core.rs). Here and below,
   `\E x \in {e}` means `LET x == e`, but makes a model checker evaluate e only once. *)
TakeOutput(n, state, messages) ==
    \E changed \in {state} : \E s \in {TakeWrite(changed)} :
    \E all \in {s.held \cup {[after |-> WaitsFor(s, m), message |-> m] : m \in messages}} :
        /\ node' = [node EXCEPT ![n] = [s EXCEPT !.held = {h \in all : h.after > 0}]]
        /\ network' = network \cup {h.message : h \in {h \in all : h.after = 0}}
        /\ chosen' = IF s.commit > Len(chosen) THEN Committed(s) ELSE chosen

Step(n, state, messages) == TakeOutput(n, state, messages) /\ UNCHANGED <<reads, proposed>>

(* A write stores the commit index of the moment when the driver takes it, which may be some steps
   after its changes. The write of a lease grant stores the commit index too. *)
StoreCommit(n) == Step(n, StartWrite(node[n]), {})
-----------------------------------------------------------------------------
(* Elections (election.rs) *)

BecomeFollower(s) == [s EXCEPT !.role = "follower", !.lead = NoLead]
AdvanceTerm(s, term) ==
    IF term <= s.term THEN s
    ELSE [BecomeFollower(s) EXCEPT !.term = term, !.vote = Nobody,
                                   !.follower = NewFollower(s.commit),
                                   !.entered = @ \cup {[term |-> term, commit |-> s.commit]}]

AppendEntry(s, command, config) ==
    [s EXCEPT !.log = Append(@, [term |-> s.term, command |-> command, config |-> config])]

(* A candidate counts by the configuration in its own log, in which it need not be a voter (thesis
   4.2.2). A new leader appends a no-op, so that it can commit the earlier entries. *)
CountVote(s, voter) ==
    IF s.role # "candidate" THEN s
    ELSE IF IsElectionQuorum(s.lead.votes \cup {voter}, ConfigOf(s.log))
    THEN AppendEntry([s EXCEPT !.role = "leader", !.lead = NoLead], NoCommand, NoConfig)
    ELSE [s EXCEPT !.lead.votes = @ \cup {voter}]

TermStart(s) == Lowest({i \in 1..Len(s.log) : s.log[i].term = s.term}) \* The leader's no-op.

Campaign(n) ==
    /\ node[n].role # "leader"
    /\ \E s \in {AdvanceTerm(node[n], node[n].term + 1)} :
        Step(n, [s EXCEPT !.role = "candidate", !.vote = n],
             {[type |-> "RequestVote", from |-> n, to |-> p, term |-> s.term, last |-> Last(s.log)]
                 : p \in (UNION Halves(ConfigOf(s.log))) \ {n}})

(* The candidate's own vote counts once it is durable, or later if a lease grant blocks it. *)
CountOwnVote(n) == HasBallot(node[n].disk, node[n]) /\ Step(n, CountVote(node[n], n), {})

IsUpToDate(last, own) == last.term > own.term \/ (last.term = own.term /\ last.index >= own.index)

(* One vote per term, for a log that is up to date (paper 5.4.1). A node votes even if it is not a
   voter in its own log, because the candidate's log may be newer. *)
OnRequestVote(m) ==
    /\ m.type = "RequestVote" /\ m.term >= node[m.to].term
    /\ \E s \in {AdvanceTerm(node[m.to], m.term)} :
        IF s.vote = m.from \/ (s.vote = Nobody /\ IsUpToDate(m.last, Last(s.log)))
        THEN Step(m.to, [s EXCEPT !.vote = m.from],
                  {[type |-> "Vote", from |-> m.to, to |-> m.from, term |-> m.term]})
        ELSE Step(m.to, s, {})

OnVote(m) ==
    m.type = "Vote" /\ m.term = node[m.to].term /\ Step(m.to, CountVote(node[m.to], m.from), {})

(* A Nack or a rejected pre-vote reveals a higher term. It is safe to enter any term. *)
OnNack(n, term) == term > node[n].term /\ Step(n, AdvanceTerm(node[n], term), {})

StepDown(n) == node[n].role # "follower" /\ Step(n, BecomeFollower(node[n]), {})
-----------------------------------------------------------------------------
(* The leader (replication.rs) *)

OnPropose(n, command) ==
    /\ node[n].role = "leader"
    /\ proposed' = proposed \cup {command} /\ UNCHANGED reads
    /\ TakeOutput(n, AppendEntry(node[n], command, NoConfig), {})

(* Sends each peer in `peers` an Append for each range <<prev, last>> of the log, and each peer in
   `notified` a heartbeat. *)
Replicate(n, peers, ranges, notified) ==
    \E s \in {node[n]} :
        /\ s.role = "leader" /\ n \notin peers \cup notified
        /\ \A r \in ranges : s.base <= r[1] /\ r[1] <= r[2] /\ r[2] <= Len(s.log)
        /\ Step(n, s,
                {[type |-> "Append", from |-> n, to |-> p, term |-> s.term, commit |-> s.commit,
                  prev |-> r[1], prevTerm |-> TermAt(s.log, r[1]),
                  entries |-> SubSeq(s.log, r[1] + 1, r[2])] : p \in peers, r \in ranges}
                \cup {[type |-> "Heartbeat", from |-> n, to |-> p, term |-> s.term,
                       commit |-> s.commit, match |-> s.lead.match[p], round |-> s.lead.round]
                         : p \in notified})

(* The commit rule (paper 5.4.2). An entry of an earlier term is never committed by counting
   (figure 8): a leader of term 3 finds its entry of term 1 on a majority, but a node with an entry
   of term 2 at that index can still be elected, and overwrites it. *)
AdvanceCommit(n, s) ==
    LET Holders(i) == {p \in Node : IF p = n THEN IsDurable(s, i) ELSE s.lead.match[p] >= i}
        config == ConfigOf(s.log)
        stored == {i \in (s.commit + 1)..Len(s.log) : IsWriteQuorum(Holders(i), config)}
    IN [s EXCEPT !.commit = Highest({@} \cup {i \in stored : s.log[i].term = s.term})]

OnAppendReply(m) ==
    /\ m.type = "AppendReply" /\ m.term = node[m.to].term /\ node[m.to].role = "leader"
    /\ \E s \in {[node[m.to] EXCEPT !.lead.match[m.from] = Max(@, m.through)]} :
        Step(m.to, AdvanceCommit(m.to, s), {})

(* The oldest write completes (lib.rs). A leader's own copy counts only from now on. *)
OnPersisted(n) ==
    /\ node[n].writes # <<>>
    /\ \E disk \in {Head(node[n].writes)} :
       \E s \in {[node[n] EXCEPT !.disk = disk, !.writes = Tail(@),
                                 !.entered = {e \in @ : e.term > disk.term},
                                 !.held = {[h EXCEPT !.after = h.after - 1] : h \in @}]} :
        Step(n, IF s.role = "leader" THEN AdvanceCommit(n, s) ELSE s, {})
-----------------------------------------------------------------------------
(* The follower (follower.rs, log.rs) *)

AcceptLeader(m) == BecomeFollower(AdvanceTerm(node[m.to], m.term))
TermIn(m, index) == IF index = m.prev THEN m.prevTerm ELSE m.entries[index - m.prev].term

(* The first index above the base at which the log lacks the message's entry, or None. Only from
   there on is the log replaced: a late Append may cover just a part of it. *)
FirstNew(s, m) ==
    LET new == {i \in (Max(m.prev, s.base) + 1)..(m.prev + Len(m.entries)) :
                   ~Has(s.log, i, TermIn(m, i))}
    IN IF new = {} THEN None ELSE Lowest(new)

AcceptAll(s, m) ==
    LET i == FirstNew(s, m) IN
    IF i = None THEN s ELSE [s EXCEPT !.log = Prefix(@, i - 1) \o After(m.entries, i - 1 - m.prev)]

(* Above `verified`, the log may still hold the entries of another leader. *)
LearnCommit(s, commit) ==
    LET known == Max(s.follower.leaderCommit, commit) IN
    [s EXCEPT !.follower.leaderCommit = known, !.commit = Max(@, Min(known, s.follower.verified))]

(* A snapshot does not name the term that committed it. So a replaced leader may still reach this
   node, with entries that contradict the snapshot (snapshot.rs). *)
ConflictsWithBase(s, m) ==
    LET last == m.prev + Len(m.entries)
    IN IF last < s.base THEN TermIn(m, last) > TermAt(s.log, s.base)
       ELSE m.prev <= s.base /\ TermIn(m, s.base) # TermAt(s.log, s.base)

(* The engine asserts that an Append contradicts no committed entry; see NoPanic. *)
Panics(s, m) ==
    /\ m.prev <= s.commit /\ ~ConflictsWithBase(s, m)
    /\ \/ m.prev >= s.base /\ ~Has(s.log, m.prev, m.prevTerm)
       \/ FirstNew(s, m) \in 1..s.commit

(* The reply omits committed entries that this leader has neither sent nor committed: they may come
   from the snapshot of a later leader. *)
OnAppend(m) ==
    /\ m.type = "Append" /\ m.term >= node[m.to].term
    /\ \E s \in {AcceptLeader(m)}, last \in {m.prev + Len(m.entries)} :
        IF ConflictsWithBase(s, m) \/ (m.prev > s.commit /\ ~Has(s.log, m.prev, m.prevTerm))
        THEN Step(m.to, s, {})
        ELSE /\ ~Panics(s, m)
             /\ \E t \in {[AcceptAll(s, m) EXCEPT !.follower.verified = Max(@, Max(last, s.commit)),
                                                  !.follower.acceptedThrough = Max(@, last)]} :
                \E u \in {LearnCommit(t, m.commit)} :
                    Step(m.to, u,
                         {[type |-> "AppendReply", from |-> m.to, to |-> m.from, term |-> m.term,
                           through |-> Min(u.follower.verified, Max(u.follower.acceptedThrough,
                                                                    u.follower.leaderCommit))]})

(* `match` tells a restarted follower what it has acknowledged in this term. *)
OnHeartbeat(m) ==
    /\ m.type = "Heartbeat" /\ m.term >= node[m.to].term
    /\ m.match <= Len(node[m.to].log) \* An assertion; see NoPanic.
    /\ \E s \in {[AcceptLeader(m) EXCEPT !.follower.verified = Max(@, m.match)]} :
        Step(m.to, LearnCommit(s, m.commit),
             IF m.round = 0 THEN {}
             ELSE {[type |-> "HeartbeatReply", from |-> m.to, to |-> m.from, term |-> m.term,
                    round |-> m.round]})
-----------------------------------------------------------------------------
(* Direct acknowledgements (extensions/direct_acks.rs) *)

(* A copy of an entry of an earlier term proves nothing (figure 8). Only the leader commits a
   change, because it counts by the new configuration. *)
Countable(n) ==
    IF n \notin DirectAcks THEN {}
    ELSE {i \in 1..Len(node[n].log) :
             node[n].log[i].term = node[n].term /\ node[n].log[i].config = NoConfig}

(* A node may acknowledge any runs of its entries at any time. The message is for all nodes. *)
AcknowledgeWrite(n, runs) ==
    \E s \in {node[n]} :
        /\ UNION {run.first..run.last : run \in runs} \subseteq Countable(n)
        /\ Step(n, s, {[type |-> "Acknowledgement", from |-> n, ballot |-> s.log[run.last].term,
                        first |-> run.first, last |-> run.last, leads |-> s.role = "leader"]
                          : run \in runs})

(* A follower applies the commit rule itself, with its committed configuration. It waits for an
   acknowledgement of the leader, which shows that the leader raises its read index. *)
OnStored(n, last, acks) ==
    \E s \in {node[n]} :
        /\ s.role = "follower" /\ s.commit < last /\ (s.commit + 1)..last \subseteq Countable(n)
        /\ \E ack \in acks : ack.ballot = s.term /\ ack.leads
        /\ \E config \in {ConfigOf(Committed(s))} :
            \A i \in (s.commit + 1)..last : IsWriteQuorum(Acknowledgers(acks, s.term, i), config)
        /\ Step(n, [s EXCEPT !.commit = last, !.follower.verified = Max(@, last)], {})
-----------------------------------------------------------------------------
(* Membership changes (membership.rs, which has a counter-example for each rule) *)

(* Quorums intersect only between a configuration and its successor. So the previous change must be
   committed. So must an entry of the leader's term, or another log with another successor of the
   same configuration could still win an election (Ongaro's mail to raft-dev, July 2015). *)
MayChange(s) == s.role = "leader" /\ s.commit >= ConfigIndex(s.log) /\ s.commit >= TermStart(s)

(* With a fixed write quorum, even a change of one voter is joint: the new voter could help to
   commit the change while the old voters that lack it are still an election quorum. *)
AppendMembership(n, voters) ==
    \E s \in {node[n]}, old \in {ConfigOf(node[n].log)} :
        LET changed == Cardinality((voters \ old.voters) \cup (old.voters \ voters))
            isJoint == changed > (IF WriteQuorum = 0 THEN 1 ELSE 0)
        IN /\ MayChange(s) /\ old.outgoing = {}
           /\ Cardinality(voters) >= Max(1, WriteQuorum)
           /\ Step(n, AppendEntry(s, NoCommand,
                                  Config(voters, IF isJoint THEN old.voters ELSE {})), {})

LeaveJointConfig(n) ==
    /\ MayChange(node[n]) /\ ConfigOf(node[n].log).outgoing # {}
    /\ Step(n, AppendEntry(node[n], NoCommand, Config(ConfigOf(node[n].log).voters, {})), {})

(* A leader forgets what a removed peer has acknowledged, in case the peer is added again. *)
ResetProgress(n, p) == Step(n, [node[n] EXCEPT !.lead.match[p] = 0], {})
-----------------------------------------------------------------------------
(* Snapshots and restarts (snapshot.rs, recovery.rs, crates/replica/src/snapshots.rs) *)

(* The state machine stores the effects of entries that are committed, and durable in this log. The
   term in which the node has learned of the commit must be durable too (apply_queue.rs in
   crates/engine-core). Otherwise the node could restart in an earlier term, and accept a replaced
   leader that contradicts its tables. *)
Apply(n, index) ==
    /\ ~node[n].installing /\ Len(node[n].tables) < index
    /\ index <= node[n].commit /\ IsDurable(node[n], index)
    /\ \A e \in node[n].entered : index <= e.commit
    /\ Step(n, [node[n] EXCEPT !.tables = Prefix(node[n].log, index)], {})

OnTrimmed(n, index) ==
    /\ ~node[n].installing /\ node[n].base < index /\ index <= Len(node[n].tables)
    /\ Step(n, [node[n] EXCEPT !.base = index], {})

(* A snapshot has no term. A follower sends snapshots too, to a reader that lags. *)
SendSnapshot(n, p) ==
    Step(n, node[n], {[type |-> "Snapshot", from |-> n, to |-> p, entries |-> node[n].tables]})

(* The driver replaces the tables while the engine keeps running on its old log. *)
InstallSnapshot(m) ==
    /\ m.type = "Snapshot" /\ Len(m.entries) > Len(node[m.to].tables)
    /\ Step(m.to, [node[m.to] EXCEPT !.tables = m.entries, !.installing = TRUE], {})

(* If the snapshot contradicts the leader of the current term, a later leader has committed it. The
   node must leave the term, because it is about to remove entries that the leader relies on. *)
ProvesNewerTerm(s, base) ==
    /\ ~Has(s.log, base.index, base.term)
    /\ \/ s.role = "leader" /\ base.index > s.commit
       \/ /\ base.index <= Len(s.log)
          /\ \/ s.follower.verified >= base.index
             \/ s.follower.recoveredThrough >= base.index /\ base.term < s.term

(* The entries after the snapshot stay only if they follow the snapshot's last entry (paper 7). A
   leader must not announce a commit index that a later term may have produced, so it steps down. *)
OnSnapshotInstalled(n) ==
    /\ node[n].installing
    /\ \E s \in {node[n]}, base \in {Last(node[n].tables)} :
       \E t \in {IF base.term > s.term THEN AdvanceTerm(s, base.term)
                 ELSE IF ProvesNewerTerm(s, base) THEN AdvanceTerm(s, s.term + 1)
                 ELSE IF base.index > s.commit THEN BecomeFollower(s) ELSE s} :
        LET kept == IF Has(s.log, base.index, base.term) THEN After(s.log, base.index) ELSE <<>>
            commit == Max(s.commit, base.index)
        IN Step(n, [t EXCEPT !.log = s.tables \o kept, !.base = base.index, !.commit = commit,
                             !.follower.verified = Max(@, commit), !.installing = FALSE], {})

(* A node crashes and restarts. The first `survivors` writes in flight had reached the disk.

   The tables may hold a snapshot whose conflicting entries are still on the disk. If the log was
   already trimmed, only a decreasing term reveals the conflict. The other conflicting entries stay,
   which is harmless: they win no election against a voter of the term that committed the snapshot.
   A node that removes entries leaves its term, because it may have acknowledged them. *)
Recover(n, survivors) ==
    /\ survivors <= Len(node[n].writes)
    /\ \E s \in {node[n]}, disk \in {Disks(node[n])[survivors + 1]}, at \in {Last(node[n].tables)} :
       \E conflicts \in {IF s.base < at.index
                         THEN at.index <= Len(disk.log) /\ disk.log[at.index].term # at.term
                         ELSE at.index < Len(disk.log) /\ disk.log[at.index + 1].term < at.term} :
        LET stored == s.tables \o After(disk.log, at.index)
            log == IF conflicts THEN s.tables ELSE stored
            commit == IF conflicts THEN at.index ELSE Max(disk.commit, at.index)
            term == IF at.term > disk.term THEN at.term
                    ELSE IF conflicts THEN disk.term + 1 ELSE disk.term
            restarted == [NewNode EXCEPT !.term = disk.term, !.vote = disk.vote, !.commit = commit]
        IN Step(n, [AdvanceTerm(restarted, term) EXCEPT
                !.log = log, !.base = IF s.installing THEN at.index ELSE s.base,
                !.follower = [NewFollower(commit) EXCEPT !.recoveredThrough = Len(log)],
                !.disk = [disk EXCEPT !.log = stored], !.tables = s.tables], {})
-----------------------------------------------------------------------------
(* Reads (reads.rs, extensions/quorum_reads.rs, extensions/catch_up.rs). A read begins when the
   engine sees it, the latest moment possible. A read that the engine repeats is a new read here. *)

BeginRead(r, n, state, messages) ==
    /\ reads[r].floor = None /\ reads' = [reads EXCEPT ![r].floor = Len(chosen)]
    /\ TakeOutput(n, state, messages) /\ UNCHANGED proposed

SetReadIndex(r, index, n, state) ==
    reads' = [reads EXCEPT ![r].index = index] /\ TakeOutput(n, state, {}) /\ UNCHANGED proposed

(* ReadIndex (thesis 6.4). A new leader does not know how far its predecessors have committed, so
   the read waits for the no-op. Only a round that starts later shows that the node still leads. *)
OnReadIndex(n, r) ==
    /\ node[n].role = "leader"
    /\ \E s \in {node[n]} : \E index \in {Max(s.commit, TermStart(s))} :
        BeginRead(r, n, [s EXCEPT !.lead.reads = @ \cup
            {[id |-> r, round |-> s.lead.round + 1, index |-> index,
              raised |-> RaisedIndex(index, Countable(n))]}], {})

StartRound(n) == node[n].role = "leader" /\ Step(n, [node[n] EXCEPT !.lead.round = @ + 1], {})

OnHeartbeatReply(m) ==
    /\ m.type = "HeartbeatReply" /\ m.term = node[m.to].term /\ node[m.to].role = "leader"
    /\ Step(m.to, [node[m.to] EXCEPT !.lead.confirmed[m.from] = Max(@, m.round)], {})

(* A write quorum is enough, because it intersects every election quorum. *)
TakeConfirmed(n, r) ==
    \E read \in {q \in node[n].lead.reads : q.id = r}, s \in {node[n]} :
        LET Confirmed(p) == IF p = n THEN s.lead.round ELSE s.lead.confirmed[p]
        IN /\ IsWriteQuorum({p \in Node : Confirmed(p) >= read.round}, ConfigOf(s.log))
           /\ SetReadIndex(r, read.raised, n, [s EXCEPT !.lead.reads = @ \ {read}])

(* An assumption: while a leader's lease is valid, no later leader has been elected. lease.rs in
   crates/engine-core derives that from a bound on the drift of the clocks. *)
LeaseHolds(n) == \A p \in Node : Last(node[p].log).term <= node[n].term

(* A lease saves the round (thesis 6.4.1), but not the wait for the no-op. *)
OnLeaseRead(n, r) ==
    /\ node[n].role = "leader" /\ LeaseHolds(n) /\ node[n].commit >= TermStart(node[n])
    /\ reads[r].floor = None
    /\ reads' = [reads EXCEPT ![r].floor = Len(chosen),
                              ![r].index = RaisedIndex(node[n].commit, Countable(n))]
    /\ UNCHANGED <<node, network, proposed, chosen>>

(* A quorum read asks the voters where their logs end. The read's id stands for boot and round. *)
SendReadQueries(n, r) ==
    \E s \in {node[n]} :
        BeginRead(r, n, [s EXCEPT !.quorumReads = @ \cup
                            {[id |-> r, config |-> ConfigIndex(Committed(s)),
                              reports |-> {[from |-> n, index |-> Len(s.log)]}]}],
                  {[type |-> "ReadQuery", from |-> n, to |-> p, id |-> r] : p \in Node \ {n}})

OnReadQuery(m) ==
    /\ m.type = "ReadQuery"
    /\ Step(m.to, node[m.to], {[type |-> "ReadReport", from |-> m.to, to |-> m.from, id |-> m.id,
                                last |-> Last(node[m.to].log)]})

(* Terms never decrease along a log. So a log that ends in an earlier term than the reader's last
   committed entry holds no committed entry above that entry. *)
OnReadReport(m) ==
    /\ m.type = "ReadReport"
    /\ \E read \in {q \in node[m.to].quorumReads : q.id = m.id}, s \in {node[m.to]} :
        LET index == IF m.last.term < TermAt(s.log, s.commit) THEN s.commit ELSE m.last.index
            updated == [read EXCEPT !.reports = @ \cup {[from |-> m.from, index |-> index]}]
        IN Step(m.to, [s EXCEPT !.quorumReads = (@ \ {read}) \cup {updated}], {})

(* If an election quorum reports at most i, then i + 1 was not committed when the read began. The
   quorum must be of the configuration committed up to i: the logs of removed voters end at their
   removal, however much the new voters have committed since. *)
IsReady(s, read, i) ==
    /\ i <= s.commit /\ read.config = ConfigIndex(Committed(s))
    /\ IsElectionQuorum({report.from : report \in {q \in read.reports : q.index <= i}},
                        ConfigOf(Committed(s)))

(* The index need not be the lowest possible: the engine never goes below its commit index. *)
TakeReady(n, r, index) ==
    \E read \in {q \in node[n].quorumReads : q.id = r} :
        /\ IsReady(node[n], read, index)
        /\ SetReadIndex(r, index, n, [node[n] EXCEPT !.quorumReads = @ \ {read}])

(* Any node sends committed entries to a reader that lags. The request is not modelled. *)
OnFetch(n, p, prev, last) ==
    /\ node[n].base <= prev /\ prev < last /\ last <= node[n].commit
    /\ Step(n, node[n], {[type |-> "Fetched", from |-> n, to |-> p, term |-> node[n].term,
                          prev |-> prev, entries |-> SubSeq(node[n].log, prev + 1, last)]})

(* The reader first enters the sender's term, and so leaves a leader that lacks the entries. *)
OnFetched(m) ==
    /\ m.type = "Fetched"
    /\ \E s \in {AdvanceTerm(node[m.to], m.term)}, last \in {m.prev + Len(m.entries)} :
        Step(m.to, IF s.role = "follower" /\ m.prev <= s.commit /\ s.commit < last
                   THEN [AcceptAll(s, m) EXCEPT !.commit = last, !.follower.verified = Max(@, last)]
                   ELSE s, {})

(* Any node may serve a read once it has reached the read index. *)
ReleaseRead(n, r) ==
    /\ reads[r].index # None /\ reads[r].result = None /\ node[n].commit >= reads[r].index
    /\ reads' = [reads EXCEPT ![r].result = node[n].commit]
    /\ UNCHANGED <<node, network, proposed, chosen>>

-----------------------------------------------------------------------------
Init ==
    /\ node = [n \in Node |-> NewNode]
    /\ reads = [r \in Read |-> [floor |-> None, index |-> None, result |-> None]]
    /\ network = {} /\ proposed = {} /\ chosen = <<>>

Next ==
    \/ \E n \in Node :
        \/ Campaign(n) \/ StepDown(n) \/ OnPersisted(n) \/ LeaveJointConfig(n)
        \/ OnSnapshotInstalled(n) \/ StartRound(n) \/ CountOwnVote(n) \/ StoreCommit(n)
        \/ \E command \in Command : OnPropose(n, command)
        \/ \E peers, notified \in SUBSET Node, ranges \in SUBSET (Nat \X Nat) :
            Replicate(n, peers, ranges, notified)
        \/ \E voters \in SUBSET Node : AppendMembership(n, voters)
        \/ \E i \in Nat : OnNack(n, i) \/ Apply(n, i) \/ OnTrimmed(n, i) \/ Recover(n, i)
        \/ \E runs \in SUBSET [first : Nat, last : Nat] : AcknowledgeWrite(n, runs)
        \/ \E last \in Nat : OnStored(n, last, AcksIn(network))
        \/ \E p \in Node : ResetProgress(n, p) \/ SendSnapshot(n, p)
        \/ \E p \in Node, prev, last \in Nat : OnFetch(n, p, prev, last)
        \/ \E r \in Read : \/ OnReadIndex(n, r) \/ TakeConfirmed(n, r) \/ OnLeaseRead(n, r)
                           \/ SendReadQueries(n, r) \/ ReleaseRead(n, r)
                           \/ \E i \in Nat : TakeReady(n, r, i)
    \/ \E m \in network :
        \/ OnRequestVote(m) \/ OnVote(m) \/ OnAppend(m) \/ OnAppendReply(m)
        \/ OnHeartbeat(m) \/ OnHeartbeatReply(m) \/ InstallSnapshot(m)
        \/ OnReadQuery(m) \/ OnReadReport(m) \/ OnFetched(m)

Log == INSTANCE ReplicatedLog WITH
    committed <- [n \in Node |-> Committed(node[n])],
    readFloor <- [r \in Read |-> reads[r].floor],
    readResult <- [r \in Read |-> reads[r].result]

Refines == Log!Init /\ [][Log!Next]_vars

ElectionSafety == \* A term has at most one leader (paper figure 3).
    \A a, b \in {n \in Node : node[n].role = "leader"} : node[a].term = node[b].term => a = b

(* The state machine may lag behind the commit index, so the read index itself must suffice. *)
ReadIndexSuffices == \A r \in Read : reads[r].index = None \/ reads[r].index >= reads[r].floor

(* No message makes an assertion of follower.rs or log.rs fail. This depends on the last condition
   of Apply, which Refines does not need: a failed assertion stops a node, but loses no entry. *)
NoPanic ==
    \A m \in network :
        CASE m.type = "Append" -> m.term >= node[m.to].term => ~Panics(node[m.to], m)
          [] m.type = "Heartbeat" -> m.term >= node[m.to].term => m.match <= Len(node[m.to].log)
          [] OTHER -> TRUE
=============================================================================
