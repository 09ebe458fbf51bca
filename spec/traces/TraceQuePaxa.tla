---------------------------- MODULE TraceQuePaxa ----------------------------
(* Takes the steps that quepaxa.py has chosen through the actions of QuePaxa. The steps of one node
   up to its next output are consecutive, and end with the comparison Output.

   The specification syncs all changes of a node at once, while the engine has several writes in
   flight. So OnPersisted is taken when the engine issues a write, unless a crash will lose that
   write. This does not release a response early: a response counts as sent only with the write
   that `waiting` names for it. *)
EXTENDS QuePaxa, Trace

VARIABLES
    issued,  \* For each node, its write id, commit index and registers at its last output.
    waiting  \* For each node, its responses, each with the engine's write that makes it durable.

Me == node[Current.node]
Issued(write, commit, registers) == [write |-> write, commit |-> commit, registers |-> registers]

(* If a step has several outcomes, no later step can tell them apart. *)
TraceView == position

TraceInit ==
    /\ Init /\ Begin
    /\ issued = [n \in Node |-> Issued(0, 0, {})]
    /\ waiting = [n \in Node |-> {}]

-----------------------------------------------------------------------------
(* The recorder *)

(* A new response needs the next write if any register has changed since the last output. *)
AwaitWrite(n) ==
    LET last == Max({issued[n].commit, node[n].base})
        isClean == Above(node'[n].registers, last) = Above(issued[n].registers, last)
        write == IF isClean THEN issued[n].write ELSE issued[n].write + 1
    IN  /\ waiting' = [waiting EXCEPT
               ![n] = @ \cup {[message |-> m, write |-> write] : m \in held'[n] \ held[n]}]
        /\ UNCHANGED issued

(* A trace does not show when a node's own recorder handles a request that changes nothing. So the
   translator offers the request to each state of the register, and the proposer may use any of
   the responses. *)
OnOwnRequest(n) ==
    LET requests == {m \in network :
            /\ m.type = "Record" /\ m.from = Me.process /\ m.to = n
            /\ m.epoch = Me.epoch.number /\ m.slot = Current.slot /\ m.step = Current.step
            /\ \E r \in RegisterIn(Me, m.slot, m.epoch) : Record(r, m.step, m.proposal) = r}
    IN  IF requests = {} THEN UNCHANGED vars ELSE \E m \in requests : OnRecord(n, m)

-----------------------------------------------------------------------------
(* The proposer and the leader *)

(* The responses that peers have delivered, and the durable responses of the node's own recorder. *)
Received(n) ==
    Current.received \cup {w.message : w \in {x \in waiting[n] : x.write <= Current.persisted}}

(* A priority that the trace never shows was too low to change a register. *)
Draw ==
    LET Shown(to) == {m.proposal.priority : m \in {x \in Current.requests : x.to = to}}
    IN  [to \in Node |-> Max({1} \cup (Shown(to) \ {LeaderPriority}))]

(* Selects the outcome of an action that sends the engine's requests. *)
SendsRequests ==
    Require(Current.requests \subseteq network', "the specification sends other requests",
            <<network' \ network, Current.requests>>)

(* If the trace shows no request for a slot, the node continues from its register if it has one. *)
Join(n) ==
    LET own == {m \in Current.requests : m.proposal.id = Me.process}
        value == IF own = {} THEN Noop ELSE (CHOOSE m \in own : TRUE).proposal.value
    IN  /\ Agree([slot |-> ProposerSlot(Me)], Current)
        /\ \E draw \in {Draw} : JoinSlot(n, value, draw)
        /\ \E d \in At(node'[n].driven, Current.slot) :
            LET isResumed == d.proposal.priority # 0
                hasRegister == RegisterIn(Me, d.slot, Me.epoch.number) # {}
            IN  IF Current.requests = {} THEN isResumed = hasRegister
                ELSE SendsRequests /\ (isResumed \/ value \in ProposerValues(n))

NextStep(n) ==
    \E d \in At(Me.driven, Current.slot), received \in {Received(n)}, draw \in {Draw} :
        /\ OnResponse(n, d, received, draw) \/ FinishStep(n, d, received, draw)
        /\ SendsRequests

(* A leader that also drives the slot may have decided it on either path. *)
DecideSlot(n) ==
    \E received \in {Received(n)} :
        /\ \/ Current.slot = NextSlot(Me) /\ DecideOpenSlots(n, received)
           \/ \E d \in At(Me.driven, Current.slot) :
                /\ FinishStep(n, d, received, [to \in Node |-> 1])
                /\ At(node'[n].driven, Current.slot) = {}
        /\ Current.announced \subseteq network'

Propose(n) ==
    /\ Require(Me.leads, "the node does not lead", Me.epoch)
    /\ Agree([slot |-> LeaderSlot(Me), epoch |-> Me.epoch.number], Current)
    /\ Require(Current.value \in LeaderValues(n), "no client has proposed the value", Current.value)
    /\ ProposeRun(n, Current.value)

-----------------------------------------------------------------------------
(* Reads, snapshots and restarts *)

CurrentRead == {read \in Me.reads : read.id = Current.read}

(* The engine raises a read index to its commit index, and its index is that of a single round. *)
ServeRead(n) ==
    \E read \in CurrentRead :
        /\ Require(read.index <= Current.index /\ Current.index <= Len(Me.log),
                   "the read index is wrong", <<read.index, Current.index>>)
        /\ TakeReady(n, read)

InstallSnapshot(n) ==
    /\ Require(Current.slot <= Len(chosen), "the snapshot is not chosen", Current.slot)
    /\ OnSnapshotInstalled(n, [type |-> "Snapshot", values |-> SubSeq(chosen, 1, Current.slot)])

(* The next output compares the recovered registers with those of the specification. *)
Recover(n) ==
    /\ Restart(n, Current.commit)
    /\ issued' = [issued EXCEPT ![n] = Issued(0, Current.commit, Current.registers)]
    /\ waiting' = [waiting EXCEPT ![n] = {}]

-----------------------------------------------------------------------------
(* The comparison *)

(* The registers above the prefix, according to the engine's writes. *)
WrittenRegisters(n) ==
    LET kept == {r \in issued[n].registers : r.slot \notin Current.replaced}
    IN  Above(kept \cup Current.registers, Current.state.commit)

HasSameState(n) ==
    /\ Agree([commit |-> Len(Me.log), base |-> Me.base, last |-> LastIndex(Me),
              voters |-> Me.epoch.voters], Current.state)
    /\ Agree([registers |-> Above(Me.registers, Len(Me.log))], [registers |-> WrittenRegisters(n)])
    /\ \A entry \in Current.entries :
        IF entry.slot <= Len(Me.log) THEN Agree([value |-> Me.log[entry.slot]], entry)
        ELSE \E r \in At(Me.registers, entry.slot) : Agree([value |-> Favourite(r).value], entry)
    \* The engine may know of a later epoch than its log, and may have stopped leading.
    /\ Require(Current.state.known >= Me.epoch.number, "the ballot is too low", Me.epoch)
    /\ Require(Current.state.leads => Me.leads, "the node does not lead", Me.epoch)

View == [voters |-> Me.epoch.voters, outgoing |-> {},
         membersAfter |-> Max({0} \cup {slot \in 1..Len(Me.log) : Me.log[slot].voters # {}})]

HasSameMessages(n) ==
    /\ Require(Current.messages \subseteq network, "the specification has not sent",
               Current.messages \ network)
    /\ \A response \in Current.responses :
        LET writes == {w.write : w \in {x \in waiting[n] : x.message = response.message}}
        IN  /\ Require(writes # {}, "the specification has no such response",
                       <<response, waiting[n]>>)
            /\ Require(Min(writes) <= response.write, "the response is sent before it is durable",
                       <<response, Min(writes)>>)

(* Whether a message is from a node to itself, and may still be needed. *)
IsOwn(m) ==
    CASE m.type = "Record" ->
            LET s == node[m.to]
            IN  m.from = s.process /\ m.epoch = s.epoch.number /\ m.slot > Len(s.log)
      [] m.type = "Recorded" ->
            \E d \in At(node[m.from].driven, m.slot) : Responses(node[m.from], d, {m}) # {}
      [] m.type = "RunRecorded" -> At(node[m.from].open, m.slot) # {}
      [] m.type = "ReadReport" -> \E read \in node[m.from].reads : read.id = m.id
      [] OTHER -> FALSE

(* The other messages are then lost. A step that receives a message has it as a parameter. *)
Output(n) ==
    /\ HasSameState(n) /\ HasSameMessages(n)
    /\ issued' = [issued EXCEPT
           ![n] = Issued(Current.write, Len(Me.log), Above(Me.registers, Len(Me.log)))]
    /\ waiting' = [waiting EXCEPT ![n] = {w \in @ : IsOwn(w.message)}]
    /\ network' = {m \in network : m.type \in {"Record", "ReadReport"} /\ IsOwn(m)}
    /\ held' = [held EXCEPT ![n] = {}]
    /\ UNCHANGED <<node, disk, proposed, chosen, readVars>>

-----------------------------------------------------------------------------
TakeWithoutResponse(action, n) ==
    CASE action = "OnPersisted" -> OnPersisted(n)
      [] action = "OnLeaderRun" -> OnLeaderRun(n, Current.message)
      [] action = "OnStored" -> OnStored(n, Current.acks)
      [] action = "CompareView" -> Agree(View, Current.view) /\ UNCHANGED vars
      [] action = "OnDecided" -> OnDecided(n, Current.message)
      [] action = "OnLearned" -> OnLearned(n, Current.message)
      [] action = "JoinSlot" -> Join(n)
      [] action = "NextStep" -> NextStep(n)
      [] action = "Decide" -> DecideSlot(n)
      [] action = "AppendCommand" -> AppendCommand(Current.command)
      [] action = "OnRead" -> OnRead(n, Current.read)
      [] action = "NextQuery" -> \E read \in CurrentRead : NextQuery(n, read)
      [] action = "OnReadQuery" -> OnReadQuery(n, Current.message)
      [] action = "ApplyReports" ->
            \E read \in CurrentRead : ApplyReports(n, read, Current.received \cup network)
      [] action = "TakeReady" -> ServeRead(n)
      [] action = "SendPage" -> SendPage(n, Current.message.slot) /\ Current.message \in network'
      [] action = "OnTrimmed" -> OnTrimmed(n, Current.slot)
      [] action = "OnSnapshotInstalled" -> InstallSnapshot(n)

Take(action, n) ==
    CASE action = "Output" -> Output(n)
      [] action = "OnRecord" -> OnRecord(n, Current.message) /\ AwaitWrite(n)
      [] action = "OnOwnRequest" -> OnOwnRequest(n) /\ AwaitWrite(n)
      [] action = "OnRecordRun" -> OnRecordRun(n, Current.message) /\ AwaitWrite(n)
      [] action = "ProposeRun" -> Propose(n) /\ AwaitWrite(n)
      [] action = "AcknowledgeWrite" -> AcknowledgeWrite(n, Current.runs) /\ AwaitWrite(n)
      [] action = "Restart" -> Recover(n)
      [] OTHER -> TakeWithoutResponse(action, n) /\ UNCHANGED <<issued, waiting>>

TraceNext == HasStep /\ (\E n \in {Current.node} : Take(Current.action, n)) /\ Advance
=============================================================================
