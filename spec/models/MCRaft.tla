------------------------------- MODULE MCRaft -------------------------------
(* The models of Raft. A model starts from Init and takes only actions of Raft. It is a record:

   script      Steps that are taken first, in order, to reach an interesting state.
   events      Steps that may then happen in any order, each at most once. They are the bounds.
   slow        The nodes that complete their writes and count their own votes at any time. The
               other nodes do so at once.
   links       The pairs of nodes that can communicate after the script. On these links, every
               message, also from the script, may arrive at any time, or never.
   prompt      The exception: the types of the replies that arrive at once.
   heartbeats  Whether a leader sends heartbeats. It sends them whenever its commit index or its
               round changes. It always sends each entry at once, in an Append of its own.

   Messages may also arrive repeatedly, except as IsRepeated says.

   A step is a tuple of an action's name and its arguments. A leader's further Appends are named
   <<"Resend", leader, peer, prev, last>>. A direct acknowledgement names one entry, and reaches
   all nodes, whatever the links. *)
EXTENDS Raft

CONSTANT Model

VARIABLES
    script, \* The remaining steps of the script.
    events, \* The remaining events.
    sent,   \* For each leader, the Progress that it had when it last sent messages.
    slow, links, prompt, heartbeats \* Copies from Model, which is slow to evaluate in tla-checker.

Progress(s) ==
    IF s.role # "leader" THEN <<0, 0, 0>>
    ELSE IF heartbeats THEN <<Len(s.log), s.commit, s.lead.round>> ELSE <<Len(s.log), 0, 0>>

(* Whether a message can still have an effect. The view ignores all other messages. *)
Matters(m) ==
    LET s == node[m.to] IN
    CASE m.type \in {"Append", "RequestVote", "Heartbeat"} -> m.term >= s.disk.term
      [] m.type = "Vote" -> m.term = s.term /\ s.role = "candidate" /\ m.from \notin s.lead.votes
      [] m.type = "AppendReply" ->
            m.term = s.term /\ s.role = "leader" /\ m.through > s.lead.match[m.from]
      [] m.type = "HeartbeatReply" ->
            m.term = s.term /\ s.role = "leader" /\ m.round > s.lead.confirmed[m.from]
      [] OTHER -> TRUE

Deliverable == {m \in network \ AcksIn(network) : {m.from, m.to} \in links /\ Matters(m)}
View == <<node, Deliverable, AcksIn(network), reads, proposed, chosen, script, events, sent>>

(* In a script, <<type, from, to>> delivers a message, and an Append is named by its last index. *)
IsNamed(m, step) ==
    /\ m.type = step[1] /\ m.from = step[2] /\ m.to = step[3] /\ Matters(m)
    /\ m.type = "Append" => m.prev + Len(m.entries) = step[4]
    /\ m.type = "Heartbeat" => m.round = node[m.from].lead.round

LacksOwnVote(n) ==
    node[n].role = "candidate" /\ n \notin node[n].lead.votes /\ HasBallot(node[n].disk, node[n])

(* These steps come before all others, which saves interleavings. The script syncs every write. *)
Urgent ==
    LET syncing == {n \in Node : node[n].writes # <<>> /\ (n \notin slow \/ script # <<>>)}
        counting == {n \in Node : LacksOwnVote(n) /\ (n \notin slow \/ script # <<>>)}
        sending == {n \in Node : sent[n] # Progress(node[n])}
    IN IF syncing # {} THEN {<<"OnPersisted", Lowest(syncing)>>}
       ELSE IF counting # {} THEN {<<"CountOwnVote", Lowest(counting)>>}
       ELSE IF sending # {} THEN {<<"Replicate", Lowest(sending)>>} ELSE {}

Unbounded ==
    {<<"OnPersisted", n>> : n \in {n \in slow : node[n].writes # <<>>}}
    \cup {<<"CountOwnVote", n>> : n \in {n \in slow : LacksOwnVote(n)}}
    \cup {<<"OnSnapshotInstalled", n>> : n \in {n \in Node : node[n].installing}}
    \cup {<<"OnStored", n>> : n \in DirectAcks}
    \cup {<<"TakeConfirmed", n>> : n \in {n \in Node : node[n].lead.reads # {}}}
    \cup {<<"TakeReady", n>> : n \in {n \in Node : node[n].quorumReads # {}}}
    \cup {<<"ReleaseRead", n, r>> : n \in Node, r \in {r \in Read : reads[r].index # None}}

(* A model with reads ends with its last read. *)
IsOver == Read # {} /\ \A r \in Read : reads[r].result # None

Prompt == {m \in network : m.type \in prompt /\ {m.from, m.to} \in links /\ Matters(m)}

Steps(urgent) ==
    IF urgent # {} THEN urgent
    ELSE IF script # <<>> THEN {Head(script)}
    ELSE IF IsOver \/ Prompt # {} THEN {} ELSE events \cup Unbounded

(* Such a request could only repeat a reply. Skipping it saves most of the checker's time. *)
IsRepeated(m, s) ==
    CASE m.type = "RequestVote" -> m.term = s.term /\ s.vote # Nobody /\ m.to \notin slow
      [] m.type = "Append" -> /\ m.term = s.term /\ m.commit <= s.follower.leaderCommit
                              /\ m.prev + Len(m.entries) <= s.follower.acceptedThrough
                              /\ s.base = 0 /\ m.to \notin slow
      [] OTHER -> FALSE

Deliveries ==
    IF Urgent # {} \/ IsOver THEN {}
    ELSE IF script # <<>> THEN {m \in network : IsNamed(m, Head(script))}
    ELSE LET replies == Prompt
         IN IF replies # {} THEN replies ELSE {m \in Deliverable : ~IsRepeated(m, node[m.to])}

Unsent(n) == {<<i - 1, i>> : i \in (Max(sent[n][1], node[n].base) + 1)..Len(node[n].log)}
Notified(n) == IF heartbeats THEN Node \ {n} ELSE {}

Record(step, isUrgent) ==
    /\ script' = IF isUrgent \/ script = <<>> THEN script ELSE Tail(script)
    /\ events' = IF script = <<>> THEN events \ {step} ELSE events
    /\ sent' = [n \in Node |-> IF step = <<"Replicate", n>> THEN Progress(node[n])
                               ELSE IF node'[n].role = "leader" THEN sent[n] ELSE <<0, 0, 0>>]
    /\ UNCHANGED <<slow, links, prompt, heartbeats>>

MCInit ==
    /\ Init /\ sent = [n \in Node |-> <<0, 0, 0>>]
    /\ script = Model.script /\ events = Model.events
    /\ slow = Model.slow /\ links = Model.links
    /\ prompt = Model.prompt /\ heartbeats = Model.heartbeats

MCNext ==
    \/ \E m \in Deliveries :
        /\ CASE m.type = "Append" -> OnAppend(m)
             [] m.type = "AppendReply" -> OnAppendReply(m)
             [] m.type = "RequestVote" -> OnRequestVote(m)
             [] m.type = "Vote" -> OnVote(m)
             [] m.type = "Heartbeat" -> OnHeartbeat(m)
             [] m.type = "HeartbeatReply" -> OnHeartbeatReply(m)
             [] m.type = "Snapshot" -> InstallSnapshot(m)
             [] m.type = "ReadQuery" -> OnReadQuery(m)
             [] m.type = "ReadReport" -> OnReadReport(m)
             [] m.type = "Fetched" -> OnFetched(m)
        /\ Record(<<"Deliver", m.to>>, FALSE)
    \/ \E urgent \in {Urgent} : \E step \in Steps(urgent) : \E name \in {step[1]}, n \in {step[2]} :
        /\ CASE name = "OnPersisted" -> OnPersisted(n)
             [] name = "Replicate" -> Replicate(n, Node \ {n}, Unsent(n), Notified(n))
             [] name = "Resend" -> Replicate(n, {step[3]}, {<<step[4], step[5]>>}, {})
             [] name = "Campaign" -> Campaign(n)
             [] name = "CountOwnVote" -> CountOwnVote(n)
             [] name = "StoreCommit" -> StoreCommit(n)
             [] name = "ResetProgress" -> ResetProgress(n, step[3])
             [] name = "StepDown" -> StepDown(n)
             [] name = "OnNack" -> OnNack(n, step[3])
             [] name = "OnPropose" -> OnPropose(n, step[3])
             [] name = "AcknowledgeWrite" ->
                    AcknowledgeWrite(n, {[first |-> step[3], last |-> step[3]]})
             [] name = "OnStored" -> OnStored(n, node[n].commit + 1, AcksIn(network))
             [] name = "AppendMembership" -> AppendMembership(n, step[3])
             [] name = "LeaveJointConfig" -> LeaveJointConfig(n)
             [] name = "Apply" -> Apply(n, step[3])
             [] name = "OnTrimmed" -> OnTrimmed(n, step[3])
             [] name = "SendSnapshot" -> SendSnapshot(n, step[3])
             [] name = "OnSnapshotInstalled" -> OnSnapshotInstalled(n)
             [] name = "Recover" -> Recover(n, step[3])
             [] name = "OnReadIndex" -> OnReadIndex(n, step[3])
             [] name = "StartRound" -> StartRound(n)
             [] name = "TakeConfirmed" -> \E r \in Read : TakeConfirmed(n, r)
             [] name = "OnLeaseRead" -> OnLeaseRead(n, step[3])
             [] name = "SendReadQueries" -> SendReadQueries(n, step[3])
             [] name = "TakeReady" -> \E r \in Read, i \in 0..node[n].commit : TakeReady(n, r, i)
             [] name = "OnFetch" -> OnFetch(n, step[3], step[4], step[5])
             [] name = "ReleaseRead" -> ReleaseRead(n, step[3])
             [] OTHER -> FALSE \* The script's next step is a delivery.
        /\ Record(step, urgent # {})

(* A script that gets stuck would leave nothing to check. *)
ScriptRuns == script # <<>> => ENABLED MCNext

-----------------------------------------------------------------------------
(* Parts of scripts *)

Ask(n, p) == << <<"RequestVote", n, p>> >>
Vote(n, p) == Ask(n, p) \o << <<"Vote", p, n>> >>
Elect(n, p) == << <<"Campaign", n>> >> \o Vote(n, p)
Copy(n, p, index) == << <<"Append", n, p, index>>, <<"AppendReply", p, n>> >>

(* Node 1 leads term 1, and nodes 1 to 3 hold its no-op, which is committed. *)
Settled == Elect(1, 2) \o Copy(1, 2, 1) \o Copy(1, 3, 1)

(* Figure 8 of the paper. Node 3 elects node 1, then node 2, then node 1 again. Their logs have the
   terms <<1, 3>> and <<2>>. Node 3 has no entries, and node 2 still leads term 2. *)
Rivals == Elect(1, 3) \o Ask(1, 2) \o Elect(2, 3) \o Ask(2, 1) \o Elect(1, 3)

-----------------------------------------------------------------------------
(* The models. The first line of each cfg file describes its model. *)

Triangle == {{1, 2}, {1, 3}, {2, 3}}
Default == [script |-> <<>>, events |-> {}, slow |-> {}, links |-> Triangle, heartbeats |-> FALSE,
            prompt |-> {"Vote", "AppendReply", "HeartbeatReply"}]

Elections == [Default EXCEPT
    !.events = {<<"Campaign", 1>>, <<"Campaign", 2>>, <<"Recover", 3, 0>>, <<"StepDown", 1>>},
    !.slow = {1, 3}, !.links = {{1, 3}, {2, 3}}, !.prompt = {}]

Delays == [Default EXCEPT !.events = {<<"Campaign", 1>>, <<"Campaign", 2>>}, !.prompt = {}]

LeaderCrash == [Default EXCEPT
    !.script = << <<"Campaign", 1>> >> \o Ask(1, 3) \o Vote(1, 2),
    !.events = {<<"Recover", 1, 0>>, <<"Campaign", 3>>},
    !.slow = {1}, !.links = {{1, 2}, {1, 3}}]

FollowerCrash == [LeaderCrash EXCEPT
    !.events = {<<"Recover", 2, 0>>, <<"Recover", 2, 1>>, <<"Campaign", 3>>},
    !.slow = {2}, !.links = {{1, 2}, {2, 3}}]

Figure8 == [Default EXCEPT
    !.script = Rivals \o << <<"OnNack", 2, 3>> >>,
    !.events = {<<"Campaign", 2>>}]

Repair == [Default EXCEPT
    !.script = Rivals \o Copy(1, 3, 1) \o Copy(1, 3, 2),
    !.events = {<<"Recover", 2, 0>>, <<"Resend", 1, 2, 0, 2>>},
    !.links = {{1, 2}}, !.heartbeats = TRUE]

(* Node 2 holds the committed entry 1. *)
StoredCommit == [Default EXCEPT
    !.script = Elect(1, 2) \o Copy(1, 2, 1),
    !.events = {<<"StoreCommit", 2>>, <<"Recover", 2, 0>>, <<"ResetProgress", 1, 2>>},
    !.slow = {2}, !.links = {{1, 2}}, !.heartbeats = TRUE]

Removals == [Default EXCEPT
    !.script = Settled,
    !.events = {<<"AppendMembership", 1, {1, 2}>>, <<"AppendMembership", 1, {1}>>,
                <<"LeaveJointConfig", 1>>, <<"Campaign", 2>>},
    !.links = {{1, 2}, {2, 3}}]

RivalChanges == [Default EXCEPT
    !.script = Elect(1, 2) \o Vote(1, 3) \o Copy(1, 2, 1) \o Copy(1, 3, 1) \o Copy(1, 4, 1)
               \o << <<"AppendMembership", 1, {1, 2, 3}>> >>
               \o Elect(2, 3) \o Vote(2, 4) \o Ask(2, 1),
    !.events = {<<"AppendMembership", 2, {2, 3, 4}>>, <<"Campaign", 1>>},
    !.links = {{1, 3}, {2, 3}, {2, 4}}]

Replacement == [Default EXCEPT
    !.script = Elect(1, 2) \o Copy(1, 2, 1) \o Copy(1, 3, 1)
               \o << <<"AppendMembership", 1, {2, 3}>> >>,
    !.events = {<<"LeaveJointConfig", 1>>, <<"Campaign", 3>>, <<"LeaveJointConfig", 3>>}]

Learner == [Default EXCEPT
    !.script = Elect(1, 2) \o Ask(1, 3) \o Copy(1, 4, 1) \o Elect(2, 3) \o << <<"OnNack", 4, 2>> >>,
    !.events = {<<"Campaign", 4>>}, !.links = {{2, 3}, {2, 4}, {3, 4}}]

QuorumOfOne == [Default EXCEPT
    !.script = << <<"Campaign", 1>> >> \o Ask(1, 2) \o Ask(1, 3),
    !.events = {<<"Campaign", 2>>, <<"Recover", 1, 0>>}, !.slow = {1}]

QuorumOfTwo == [Default EXCEPT
    !.script = Settled \o Copy(1, 4, 1),
    !.events = {<<"AppendMembership", 1, {1, 2, 3, 4}>>, <<"LeaveJointConfig", 1>>,
                <<"Campaign", 2>>},
    !.links = {{1, 4}, {2, 3}, {2, 4}}]

LateSnapshot == [Default EXCEPT
    !.script = Elect(1, 2) \o Copy(1, 3, 1)
               \o << <<"OnPropose", 1, 1>>, <<"Apply", 1, 1>>, <<"OnTrimmed", 1, 1>>,
                     <<"SendSnapshot", 1, 2>> >>,
    !.events = {<<"Campaign", 3>>, <<"Recover", 2, 0>>}, !.links = {{1, 2}, {2, 3}}]

(* Node 1 commits its entry of term 1 in term 3, and node 3 installs a snapshot that ends there.
   Node 2 knows nothing of term 3, and appends another entry. *)
OldEntryCommitted ==
    Rivals \o Copy(1, 3, 1) \o Copy(1, 3, 2)
    \o << <<"Apply", 1, 1>>, <<"SendSnapshot", 1, 3>>, <<"Snapshot", 1, 3>>,
          <<"OnSnapshotInstalled", 3>>, <<"OnPropose", 2, 1>> >>

SnapshotAtLeader == [Default EXCEPT
    !.script = OldEntryCommitted \o << <<"SendSnapshot", 3, 2>> >>,
    !.events = {<<"Recover", 2, 0>>, <<"Campaign", 2>>}, !.slow = {2}, !.links = {{2, 3}}]

SnapshotAtFollower == [Default EXCEPT
    !.script = OldEntryCommitted \o << <<"SendSnapshot", 3, 4>> >>,
    !.events = {<<"Recover", 4, 0>>, <<"StartRound", 2>>},
    !.links = {{2, 4}, {3, 4}}, !.heartbeats = TRUE]

(* Learner 4 holds entry 1. It learns from an Append of term 3 that the entry is committed. *)
AppliedEarly == [Default EXCEPT
    !.script = Elect(1, 3) \o << <<"Append", 1, 4, 1>> >> \o Ask(1, 2) \o Elect(2, 3) \o Ask(2, 1)
               \o Elect(1, 3) \o Copy(1, 3, 1) \o Copy(1, 3, 2) \o << <<"Resend", 1, 4, 1, 2>> >>,
    !.events = {<<"Apply", 4, 1>>, <<"Recover", 4, 0>>},
    !.slow = {4}, !.links = {{1, 4}, {2, 4}}]

(* Node 2 is elected without knowing that entry 1 is committed. Node 1 still leads term 1. *)
ReadIndex == [Default EXCEPT
    !.script = Elect(1, 3) \o Copy(1, 2, 1)
               \o << <<"StartRound", 1>>, <<"Heartbeat", 1, 3>>, <<"HeartbeatReply", 3, 1>>,
                     <<"Campaign", 2>> >>,
    !.events = {<<"OnReadIndex", 1, 1>>, <<"StartRound", 1>>,
                <<"OnReadIndex", 2, 1>>, <<"StartRound", 2>>},
    !.links = {{1, 3}, {2, 3}}, !.heartbeats = TRUE]

LeaseReads == [Default EXCEPT
    !.script = Elect(1, 3) \o Copy(1, 2, 1) \o << <<"Campaign", 2>> >>,
    !.events = {<<"OnLeaseRead", 1, 1>>, <<"OnLeaseRead", 2, 1>>}, !.links = {{2, 3}}]

QuorumReads == [Default EXCEPT
    !.script = Elect(1, 2) \o Copy(1, 2, 1)
               \o << <<"OnFetch", 1, 3, 0, 1>>, <<"Fetched", 1, 3>>, <<"OnPropose", 1, 1>> >>,
    !.events = {<<"SendReadQueries", 3, 1>>, <<"Resend", 1, 2, 2, 2>>, <<"OnFetch", 2, 3, 1, 2>>},
    !.links = {{1, 2}, {2, 3}}]

ReadDuringChange == [Default EXCEPT
    !.script = Elect(1, 2) \o Copy(1, 2, 1) \o Copy(1, 3, 1)
               \o << <<"AppendMembership", 1, {2, 3}>> >> \o Copy(1, 2, 2) \o Copy(1, 3, 2)
               \o << <<"LeaveJointConfig", 1>> >> \o Copy(1, 3, 3),
    !.events = {<<"SendReadQueries", 2, 1>>}, !.links = {{1, 2}, {2, 3}}, !.heartbeats = TRUE]

Acknowledge(nodes, index) == {<<"AcknowledgeWrite", n, index>> : n \in nodes}

AcksLeaderCrash == [LeaderCrash EXCEPT !.events = @ \cup Acknowledge({1, 2}, 1)]

(* Learner 4 stays in term 1 with entry 1, which node 3 copies only in term 3. *)
AcksFigure8 == [Default EXCEPT
    !.script = Elect(1, 3) \o << <<"Append", 1, 4, 1>>, <<"AcknowledgeWrite", 1, 1>> >> \o Ask(1, 2)
               \o Elect(2, 3) \o Ask(2, 1) \o Elect(1, 3) \o Copy(1, 3, 1) \o << <<"OnNack", 2, 3>> >>,
    !.events = {<<"Campaign", 2>>} \cup Acknowledge({3}, 1), !.links = {{2, 3}}]

(* Both followers hold entry 2, and the leader does not know that yet. *)
AcksRead == [Default EXCEPT
    !.script = Settled \o << <<"OnPropose", 1, 1>>, <<"Append", 1, 2, 2>>, <<"Append", 1, 3, 2>>,
                             <<"Heartbeat", 1, 2>>, <<"AcknowledgeWrite", 2, 2>>,
                             <<"AcknowledgeWrite", 3, 2>> >>,
    !.events = {<<"OnReadIndex", 1, 1>>, <<"StartRound", 1>>} \cup Acknowledge({1}, 2),
    !.links = {{1, 2}}, !.prompt = {"HeartbeatReply"}, !.heartbeats = TRUE]
=============================================================================
