---------------------------- MODULE MCMultiPaxos ----------------------------
(* The models of MultiPaxos. Each begins in Init and follows a plan, which has these fields:     *)
(*                                                                                               *)
(*   script   The steps that lead to the interesting state, in order.                            *)
(*   choices  The steps that nodes may then take unprompted, each at most once, at any time.     *)
(*   links    The pairs of nodes that can then exchange messages.                                *)
(*   slow     The nodes whose writes may then be synced late. Other writes are synced at once.   *)
(*                                                                                               *)
(* After the script, the checker tries every order of the choices and of all reactions to them.  *)
(* A step is <<action, node, argument>>. A script names a message by its ballot, or by 0.        *)
EXTENDS MultiPaxos

CONSTANT Plan
VARIABLE plan

-----------------------------------------------------------------------------
(* Parts of scripts. The leader is the owner of ballot b.                                        *)

Do(action, n, x) == <<<<action, n, x>>>>
Ask(b, voter) == Do("OnPrepare", voter, b) \o Do("OnPromise", Owner(b), b)
Start(b) == Do("Campaign", Owner(b), b \div 10)
Elect(b, voter) == Start(b) \o Ask(b, voter) \o Do("BecomeLeader", Owner(b), 0)
Announce(b) == Do("AnnounceLeader", Owner(b), 0)
Establish(b, voter) == Announce(b) \o Do("OnNewLeader", voter, b) \o Do("OnNewLeaderAck", Owner(b), b)
Lead(b, voter) == Elect(b, voter) \o Establish(b, voter)
Submit(b, command) == Do("ProposeOrQueue", Owner(b), command)
Copy(b, voter) == Do("OnAccept", voter, b)
Count(b) == Do("OnAccepted", Owner(b), b)

\* Leader 1.1 proposes that node 4 be the only voter from slot 3 on. Node 2 accepts slots 1 and 2.
ProposeMove ==
    Lead(11, 2) \o Do("ChangeMembership", 1, {4}) \o Copy(11, 2)
        \o Do("ProposeNoops", 1, 0) \o Copy(11, 2)

\* Leader 1.1 completes that change, and commits a command in slot 3 with node 4.
Move ==
    ProposeMove \o Do("RequestPromises", 1, 3) \o Ask(11, 4) \o Count(11) \o Count(11)
        \o Do("FinishNewConfig", 1, 0) \o Copy(11, 4) \o Copy(11, 4)
        \o Submit(11, 1) \o Copy(11, 4) \o Count(11)

Repropose(b, voter) == Do("ReproposeOpenSlots", Owner(b), 0) \o Copy(b, voter)

-----------------------------------------------------------------------------
(* Plans                                                                                         *)

Competition ==
    [script |-> <<>>,
     choices |-> {<<"Campaign", 1, 1>>, <<"ProposeOrQueue", 1, 1>>,
                  <<"Campaign", 3, 1>>, <<"ProposeOrQueue", 3, 2>>},
     links |-> {{1, 2}, {1, 3}, {2, 3}}, slow |-> {}]

AcceptorCrash ==
    [script |-> Lead(11, 2) \o Submit(11, 1),
     choices |-> {<<"Campaign", 3, 2>>, <<"ProposeOrQueue", 3, 2>>, <<"Recover", 2, 0>>,
                  <<"SendLearned", 2, 1>>},
     links |-> {{1, 2}, {2, 3}}, slow |-> {2}]

LeaderCrash ==
    [script |-> Lead(11, 2),
     choices |-> {<<"ProposeOrQueue", 1, 1>>, <<"Recover", 1, 0>>, <<"Campaign", 3, 2>>,
                  <<"ProposeOrQueue", 3, 2>>},
     links |-> {{1, 2}, {1, 3}}, slow |-> {1}]

Rivals == Lead(11, 2) \o Submit(11, 1) \o Lead(22, 3) \o Submit(22, 2)

Ballots ==
    [script |-> Rivals \o Do("BecomeFollower", 1, 0) \o Start(31),
     choices |-> {<<"SendLearned", 3, 1>>},
     links |-> {{1, 2}, {1, 3}, {2, 3}}, slow |-> {}]

OutdatedValue ==
    [script |-> Rivals \o Copy(22, 3) \o Count(22),
     choices |-> {<<"SendHeartbeat", 2, 0>>, <<"Campaign", 3, 3>>, <<"Recover", 1, 0>>},
     links |-> {{1, 2}, {2, 3}}, slow |-> {}]

Holes ==
    [script |-> Lead(11, 2) \o Submit(11, 1) \o Submit(11, 2),
     choices |-> {<<"Campaign", 3, 2>>, <<"SendLearned", 2, 1>>, <<"SendLearned", 2, 2>>,
                  <<"ProposeOrQueue", 3, 3>>},
     links |-> {{1, 2}, {2, 3}}, slow |-> {}]

\* Two commands are chosen. Candidate 2.3 has the first page of the promise of node 2.
Pages ==
    [script |-> Lead(11, 2) \o Submit(11, 1) \o Copy(11, 2) \o Submit(11, 2) \o Copy(11, 2)
                    \o Count(11) \o Count(11) \o Start(23) \o Do("SendPage", 2, 2)
                    \o Do("SendLearned", 2, 1) \o Do("CollectValue", 3, 0),
     choices |-> {<<"RequestPromises", 3, 2>>, <<"SendLearned", 2, 2>>, <<"ProposeOrQueue", 3, 3>>},
     links |-> {{2, 3}}, slow |-> {}]

Retransmission ==
    [script |-> Rivals,
     choices |-> {<<"SendAcceptQuery", 2, 0>>, <<"Replicate", 2, 1>>, <<"DropAccept", 1, 0>>,
                  <<"Recover", 1, 0>>},
     links |-> {{1, 2}}, slow |-> {1}]

CatchUp ==
    [script |-> Lead(11, 2) \o Submit(11, 1) \o Copy(11, 4)
                    \o Lead(22, 3) \o Submit(22, 2) \o Copy(22, 3) \o Count(22),
     choices |-> {<<"SendLearned", 2, 1>>, <<"OnTrimmed", 2, 1>>, <<"RequestSnapshot", 2, 1>>,
                  <<"SendHeartbeat", 1, 0>>},
     links |-> {{1, 2}, {1, 4}}, slow |-> {}]

\* Leader 1.1 commits and compacts a command, and sends a snapshot.
Compact ==
    Lead(11, 2) \o Submit(11, 1) \o Copy(11, 2) \o Count(11)
        \o Do("OnTrimmed", 1, 1) \o Do("RequestSnapshot", 1, 1)

Snapshots ==
    [script |-> Compact \o Submit(11, 2) \o Copy(11, 2) \o Count(11),
     choices |-> {<<"Campaign", 3, 2>>, <<"ProposeOrQueue", 3, 3>>, <<"SendLearned", 2, 2>>,
                  <<"Recover", 2, 0>>},
     links |-> {{2, 3}}, slow |-> {}]

Compacted ==
    [script |-> Compact \o Do("Recover", 1, 0) \o Start(23) \o Ask(23, 1),
     choices |-> {<<"ProposeOrQueue", 3, 3>>},
     links |-> {{1, 3}, {2, 3}}, slow |-> {}]

NewVoters ==
    [script |-> Move \o Elect(22, 3) \o Repropose(22, 3) \o Repropose(22, 3),
     choices |-> {<<"RequestPromises", 2, 3>>, <<"SendLearned", 4, 3>>, <<"ProposeOrQueue", 2, 2>>},
     links |-> {{2, 3}, {2, 4}}, slow |-> {}]

\* A leader that is not established proposes only no-ops.
NewVotersNoop == [NewVoters EXCEPT !.choices = {<<"ProposeNoops", 2, 0>>}]

ImmediateChange ==
    [script |-> Lead(11, 2) \o Do("ChangeMembership", 1, {1, 2, 3}) \o Copy(11, 2),
     choices |-> {<<"ChangeMembership", 1, {1, 2}>>, <<"Campaign", 2, 2>>},
     links |-> {{1, 2}, {2, 3}}, slow |-> {}]

\* Leader 1.1 has proposed a change in slot 2, and leader 2.2 has had another chosen in slot 1.
PassedOverChange ==
    [script |-> Lead(11, 2) \o Submit(11, 1) \o Do("ChangeMembership", 1, {1, 3}) \o Lead(22, 3)
                    \o Do("ChangeMembership", 2, {1, 2}) \o Copy(22, 3) \o Count(22)
                    \o Do("BecomeFollower", 1, 0) \o Start(31),
     choices |-> {<<"SendLearned", 2, 1>>, <<"ProposeOrQueue", 1, 2>>},
     links |-> {{1, 2}}, slow |-> {}]

\* Only node 1 holds the commands of leader 1.1. Leader 2.2 has another command chosen in slot 1.
PassedOver ==
    [script |-> Lead(11, 2) \o Submit(11, 1) \o Submit(11, 2) \o Lead(22, 3) \o Submit(22, 3)
                    \o Copy(22, 3) \o Count(22) \o Do("Recover", 1, 0) \o Do("Recover", 2, 0)
                    \o Start(31),
     choices |-> {<<"SendLearned", 2, 1>>},
     links |-> {{1, 2}}, slow |-> {}]

\* Only node 1 holds the command of leader 1.1. A read arrives at leader 2.2.
PassedOverRead ==
    [script |-> Lead(11, 2) \o Submit(11, 1) \o Elect(22, 3) \o Do("BeginRead", 1, 1)
                    \o Do("OnReadIndex", 2, 1) \o Do("SendHeartbeat", 2, 1) \o Do("Recover", 1, 0),
     choices |-> {<<"Campaign", 1, 3>>},
     links |-> {{1, 3}, {2, 3}}, slow |-> {}]

ReadAtOldLeader ==
    [script |-> Lead(11, 2) \o Do("SendHeartbeat", 1, 1) \o Do("OnHeartbeat", 2, 11)
                    \o Do("OnHeartbeatReply", 1, 11) \o Start(23),
     choices |-> {<<"ProposeOrQueue", 3, 1>>, <<"BeginRead", 1, 1>>, <<"OnReadIndex", 1, 1>>,
                  <<"SendHeartbeat", 1, 2>>},
     links |-> {{1, 2}, {2, 3}}, slow |-> {}]

ReadAtNewLeader ==
    [script |-> Lead(11, 2) \o Submit(11, 1) \o Copy(11, 2) \o Count(11) \o Start(22),
     choices |-> {<<"BeginRead", 1, 1>>, <<"OnReadIndex", 2, 1>>, <<"SendHeartbeat", 2, 1>>,
                  <<"OnLeaseRead", 2, 1>>},
     links |-> {{2, 3}}, slow |-> {}]

ReadIndexMove ==
    [script |-> ProposeMove \o Elect(22, 3) \o Repropose(22, 3)
                    \o Count(22) \o Do("BeginRead", 1, 1) \o Do("OnReadIndex", 1, 1)
                    \o Count(11) \o Count(11) \o Copy(11, 4) \o Copy(11, 4),
     choices |-> {<<"OnReadIndex", 1, 1>>, <<"SendHeartbeat", 1, 1>>, <<"RequestPromises", 1, 3>>},
     links |-> {{1, 4}, {3, 4}}, slow |-> {}]

QuorumRead ==
    [script |-> Lead(11, 2),
     choices |-> {<<"ProposeOrQueue", 1, 1>>, <<"BeginRead", 1, 1>>, <<"RunQuorumReads", 3, 1>>,
                  <<"Recover", 2, 0>>},
     links |-> {{1, 2}, {2, 3}}, slow |-> {}]

QuorumReadMove ==
    [script |-> Move \o Do("BeginRead", 1, 1) \o Do("SendLearned", 1, 1) \o Do("SendLearned", 1, 2),
     choices |-> {<<"RunQuorumReads", 3, 1>>},
     links |-> {{2, 3}, {3, 4}}, slow |-> {}]

ElectByAll == Start(11) \o Ask(11, 2) \o Ask(11, 3) \o Do("BecomeLeader", 1, 0) \o Announce(11)

Flexible ==
    [script |-> ElectByAll,
     choices |-> {<<"ProposeOrQueue", 1, 1>>, <<"Campaign", 2, 2>>, <<"ProposeOrQueue", 2, 2>>},
     links |-> {{1, 2}, {1, 3}, {2, 3}}, slow |-> {}]

FlexibleRead ==
    [script |-> ElectByAll,
     choices |-> {<<"ProposeOrQueue", 1, 1>>, <<"Campaign", 2, 2>>, <<"BeginRead", 1, 1>>,
                  <<"OnReadIndex", 1, 1>>, <<"SendHeartbeat", 1, 1>>},
     links |-> {{1, 2}}, slow |-> {1}]

\* A node acknowledges the entry that it holds in a slot to all nodes, whatever the links.
Acknowledge(nodes, slot) == {<<"AcknowledgeWrite", n, slot>> : n \in nodes}

AcksCrash ==
    [script |-> Lead(11, 2) \o Submit(11, 1) \o Do("AcknowledgeWrite", 1, 1) \o Copy(11, 2),
     choices |-> Acknowledge({2}, 1)
                    \cup {<<"Recover", 2, 0>>, <<"Campaign", 3, 2>>, <<"ProposeOrQueue", 3, 2>>},
     links |-> {{2, 3}}, slow |-> {2}]

AcksBallots ==
    [script |-> Rivals \o Do("BecomeFollower", 1, 0), choices |-> Acknowledge({1, 2, 3}, 1),
     links |-> {{1, 2}, {2, 3}}, slow |-> {}]

AcksRead ==
    [script |-> Lead(11, 2) \o Submit(11, 1) \o Copy(11, 2) \o Do("AcknowledgeWrite", 2, 1),
     choices |-> Acknowledge({1}, 1)
                    \cup {<<"BeginRead", 1, 1>>, <<"OnReadIndex", 1, 1>>, <<"SendHeartbeat", 1, 1>>},
     links |-> {{1, 2}}, slow |-> {}]

\* Nodes 1, 2 and 4 know that the change in slot 1 is chosen. Slot 2 is the rest of its window.
AcksMove ==
    [script |-> Lead(11, 2) \o Do("ChangeMembership", 1, {4}) \o Copy(11, 2) \o Count(11)
                    \o Do("SendLearned", 1, 1) \o Do("OnLearned", 4, 0) \o Do("ProposeNoops", 1, 0)
                    \o Do("OnLearned", 2, 0) \o Copy(11, 2) \o Copy(11, 4)
                    \o Do("AcknowledgeWrite", 1, 2) \o Do("AcknowledgeWrite", 2, 2),
     choices |-> {<<"Campaign", 4, 2>>, <<"ProposeOrQueue", 4, 1>>, <<"BeginRead", 1, 1>>,
                  <<"OnReadIndex", 1, 1>>, <<"SendHeartbeat", 1, 1>>},
     links |-> {{1, 2}, {4}}, slow |-> {}]

-----------------------------------------------------------------------------
(* The steps that the plan allows                                                                *)

Handlers ==
    [Prepare |-> {"OnPrepare"}, Promise |-> {"OnPromise"}, Accept |-> {"OnAccept"},
     AcceptQuery |-> {"OnAcceptQuery"}, Accepted |-> {"OnAccepted"}, Heartbeat |-> {"OnHeartbeat"},
     HeartbeatReply |-> {"OnHeartbeatReply"}, Learned |-> {"OnLearned", "CollectValue"},
     Snapshot |-> {"OnSnapshotInstalled"}, ReadQuery |-> {"OnReadQuery"},
     NewLeader |-> {"OnNewLeader"}, NewLeaderAck |-> {"OnNewLeaderAck"},
     ReadReport |-> {"OnReadReport"}, ReadState |-> {"FinishRead"}]

Reaches(m, n) ==
    \/ plan.script # <<>>
    \/ m.type \in {"Learned", "Snapshot", "ReadState"} /\ \E link \in plan.links : n \in link
    \/ "from" \in DOMAIN m /\ {m.from, n} \in plan.links
    \/ /\ m.type \in {"Prepare", "Accept", "AcceptQuery", "Heartbeat", "NewLeader"}
       /\ {Owner(m.ballot), n} \in plan.links

\* To keep the models small, a node ignores most copies of a message that it has handled, and the
\* replies and values for which the engine would not have asked.
IsNews(m, n, s) ==
    CASE m.type = "Prepare" ->
            /\ m.first <= Window <=> n \in InitialVoters   \* Node 4 is asked from slot 3 on.
            /\ m.ballot > s.ballot \/ ~\E p \in net :
                p.type = "Promise" /\ p.from = n /\ p.ballot = m.ballot /\ p.first = m.first
      [] m.type = "Promise" ->
            /\ Owner(m.ballot) = n /\ m \notin s.promises
            /\ s.role = "leader" => m.first > Window
      [] m.type = "Accept" ->
            m.ballot >= s.ballot /\ (m.entry \notin s.log \/ m.chosenThrough > ChosenThrough(s))
      [] m.type = "Accepted" -> Owner(m.ballot) = n /\ m.slot > ChosenThrough(s)
      [] m.type = "Learned" ->
            /\ m.entry.slot > ChosenThrough(s)
            /\ m.isChosen \/ (s.role # "follower" /\ m.entry \notin s.log)
      [] m.type = "HeartbeatReply" -> Owner(m.ballot) = n /\ <<m.round, m.from>> \notin s.confirms
      [] m.type = "NewLeader" ->
            m.ballot > s.newLeader.ballot /\ ~node[Owner(m.ballot)].established
      [] m.type = "NewLeaderAck" -> Owner(m.ballot) = n /\ ~s.established /\ m.from \notin s.storedBy
      [] m.type = "ReadReport" -> s.reports # {} /\ m \notin s.reports
      [] OTHER -> TRUE

Deliveries(n) ==
    LET s == node[n]
        news == {m \in net \ AcksIn(net) : Reaches(m, n) /\ IsNews(m, n, s)}
    IN {step \in UNION {{<<action, n, m>> : action \in Handlers[m.type]} : m \in news} :
            step[1] = "CollectValue" => s.role = "candidate" \/ IsPreparing(s)}

\* The steps that the engine takes as soon as it can.
FollowUps(n) ==
    LET s == node[n]
        actions ==
            CASE s.role = "candidate" ->
                    {"ChooseKnownToAcceptors", "ChooseAcceptedByQuorum", "BecomeLeader"}
              [] s.role = "leader" -> {"FinishNewConfig", "ReproposeOpenSlots", "TakeConfirmed"}
                    \cup (IF s.newLeader.ballot < s.ballot THEN {"AnnounceLeader"} ELSE {})
              [] OTHER -> IF n \in DirectAcks THEN {"OnStored"} ELSE {}
    IN {<<a, n, 0>> : a \in actions} \cup {<<"ApplyReports", n, m.read>> : m \in s.reports}

Scripted(step) ==
    IF \E type \in DOMAIN Handlers : step[1] \in Handlers[type]
    THEN {d \in Deliveries(step[2]) : d[1] = step[1] /\ (step[3] # 0 => d[3].ballot = step[3])}
    ELSE {step}

Steps ==
    IF plan.script # <<>> THEN Scripted(Head(plan.script))
    ELSE IF \E r \in Read : readResult[r] # None THEN {}    \* A model ends with its read.
    ELSE plan.choices \cup UNION {Deliveries(n) \cup FollowUps(n) : n \in UNION plan.links}

Selections(n) ==
    {entries \in SUBSET Available(node[n], ChosenThrough(node[n]) + 1) :
        Cardinality({e.slot : e \in entries}) = Cardinality(entries)}

Unsynced == {n \in Node : writes[n] # <<>>}
Urgent == IF plan.script # <<>> THEN Unsynced ELSE Unsynced \ plan.slow

\* The nodes that can commit a slot. Like the engine, they do so before any other step.
Committing == {n \in Node : HasQuorum(node[n]) \/ MayFollow(node[n])}

MCInit == Init /\ plan = Plan

MCNext ==
    \/ \E n \in Committing : AdvanceChosen(n) /\ UNCHANGED plan
    \/ \E n \in Committing : FollowLeaderCommit(n) /\ UNCHANGED plan
    \/ \E n \in IF Committing # {} THEN {} ELSE IF Urgent # {} THEN Urgent ELSE Unsynced :
        OnPersisted(n, 1) /\ UNCHANGED plan
    \/ \E step \in IF Committing # {} \/ Urgent # {} THEN {} ELSE Steps :
       \E a \in {step[1]}, n \in {step[2]}, x \in {step[3]} :
        /\ CASE a = "Campaign" -> Campaign(n, x)
             [] a = "BecomeFollower" -> BecomeFollower(n)
             [] a = "RequestPromises" -> RequestPromises(n, x)
             [] a = "OnPrepare" -> OnPrepare(n, x, None)
             [] a = "SendPage" -> \E m \in net : OnPrepare(n, m, x)
             [] a = "OnPromise" -> OnPromise(n, x)
             [] a = "ChooseKnownToAcceptors" -> ChooseKnownToAcceptors(n)
             [] a = "ChooseAcceptedByQuorum" -> ChooseAcceptedByQuorum(n)
             [] a = "BecomeLeader" -> \E es \in Selections(n) : BecomeLeader(n, es)
             [] a = "FinishNewConfig" -> \E es \in Selections(n) : FinishNewConfig(n, es)
             [] a = "ReproposeOpenSlots" -> ReproposeOpenSlots(n)
             [] a = "AnnounceLeader" -> AnnounceLeader(n)
             [] a = "OnNewLeader" -> OnNewLeader(n, x)
             [] a = "OnNewLeaderAck" -> OnNewLeaderAck(n, x)
             [] a = "ProposeOrQueue" -> ProposeOrQueue(n, x)
             [] a = "ProposeNoops" -> ProposeNoops(n)
             [] a = "ChangeMembership" -> ChangeMembership(n, x)
             [] a = "OnAccept" -> OnAccept(n, x)
             [] a = "Replicate" -> Replicate(n, {x})
             [] a = "DropAccept" -> \E m \in net : DropAccept(n, m)
             [] a = "SendAcceptQuery" -> SendAcceptQuery(n)
             [] a = "OnAcceptQuery" -> OnAcceptQuery(n, x)
             [] a = "OnAccepted" -> OnAccepted(n, x)
             [] a = "AcknowledgeWrite" ->
                    AcknowledgeWrite(n, {[ballot |-> BallotAt(node[n].log, x), first |-> x, last |-> x]})
             [] a = "OnStored" -> OnStored(n, AcksIn(net))
             [] a = "SendHeartbeat" -> SendHeartbeat(n, x, ChosenThrough(node[n]))
             [] a = "OnHeartbeat" -> OnHeartbeat(n, x)
             [] a = "Recover" -> \E commit \in 0..ChosenThrough(node[n]) : Recover(n, commit)
             [] a = "SendLearned" -> \E e \in At(node[n].log, x) : SendLearned(n, e)
             [] a = "OnLearned" -> OnLearned(n, x)
             [] a = "CollectValue" -> CollectValue(n, x)
             [] a = "OnTrimmed" -> OnTrimmed(n, x)
             [] a = "RequestSnapshot" -> RequestSnapshot(n, x)
             [] a = "OnSnapshotInstalled" -> OnSnapshotInstalled(n, x)
             [] a = "BeginRead" -> BeginRead(x)
             [] a = "OnReadIndex" -> OnReadIndex(n, x)
             [] a = "OnLeaseRead" -> OnLeaseRead(n, x)
             [] a = "OnHeartbeatReply" -> OnHeartbeatReply(n, x)
             [] a = "TakeConfirmed" -> \E r \in Read : TakeConfirmed(n, r)
             [] a = "RunQuorumReads" -> RunQuorumReads(n, x)
             [] a = "OnReadQuery" -> OnReadQuery(n, x)
             [] a = "OnReadReport" -> OnReadReport(n, x)
             [] a = "ApplyReports" ->
                    \E v \in 0..ConfigKnownThrough(node[n]) : ApplyReports(n, x, v)
             [] a = "FinishRead" -> FinishRead(n, x)
        /\ plan' = IF plan.script # <<>> THEN [plan EXCEPT !.script = Tail(@)]
                   ELSE [plan EXCEPT !.choices = @ \ {step}]
=============================================================================
