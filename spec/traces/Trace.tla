-------------------------------- MODULE Trace --------------------------------
(* What the trace modules of all engines share. A translator writes the module Steps, whose sequence
   `Steps` has a record for each step of a run, and then the step "End". An engine's trace module
   defines TraceInit, a TraceNext that takes the current step through an action of the specification,
   and a TraceView that changes in each step. The checker hashes that instead of the whole state.

   The runner reads what this module prints. It accepts a trace only if the checker has reported the
   last step as passed, so a checker that stops for any other reason accepts nothing. *)
EXTENDS Integers, Sequences, TLC, Steps

VARIABLES
    position, \* The number of the next step.
    Current   \* That step. tla-checker would build all of `Steps` anew for each use.

Begin == position = 1 /\ Current = Steps[1]
HasStep == Current.action # "End"
Stay == UNCHANGED <<position, Current>>

(* Must be the last conjunct of a step, because a checker evaluates conjuncts in order. *)
Advance ==
    position' = position + 1 /\ Current' = Steps[position + 1] /\ PrintT(<<"passed", position>>)

(* Holds if two records are equal in each field of the first. It prints each field that differs. *)
Agree(specification, engine) ==
    {field \in DOMAIN specification :
        IF specification[field] = engine[field] THEN FALSE
        ELSE PrintT(<<"differs", position, field, specification[field], engine[field]>>)} = {}

(* Holds if the condition holds. Otherwise it prints what is wrong, and the value in question. *)
Require(condition, problem, value) ==
    IF condition THEN TRUE ELSE ~PrintT(<<"fails", position, problem, value>>)
=============================================================================
