//! A variation of any protocol that changes nothing, and prints each call. The engines have no code for traces.

use std::cell::Cell;
use std::marker::PhantomData;
use std::panic::resume_unwind;

use consensus_api::{
    EngineConfig, EngineName, LogTime, MonoTime, NodeId, Payload, Protocol, ProtocolInput, ProtocolOutput, Recovered,
    Rejection,
};
use engine_core::Variation;
use serde_json::Value;

use crate::line;

/// The text of the failure with which a run ends at its last line.
pub(crate) const LAST_LINE: &str = "the trace ends here";

// The simulator creates the protocols itself, on the thread of the run.
thread_local! {
    static LINES: Cell<u64> = const { Cell::new(0) };
    static LINES_MAX: Cell<u64> = const { Cell::new(u64::MAX) };
    static IS_PRINTED: Cell<bool> = const { Cell::new(true) };
}

/// Makes each run of this thread end after `lines_max` lines.
pub(crate) fn configure(lines_max: u64, is_printed: bool) {
    LINES_MAX.set(lines_max);
    IS_PRINTED.set(is_printed);
}

#[derive(Debug)]
pub(crate) struct Traced<P> {
    config: EngineConfig,
    /// The commit index of the last output that was printed.
    commit: Option<u64>,
    protocol: PhantomData<P>,
}

impl<P: Protocol> Variation for Traced<P> {
    type Base = P;

    const NAME: EngineName = P::ENGINES[0].name;

    fn new(config: &EngineConfig, _: MonoTime) -> Self {
        Traced { config: config.clone(), commit: None, protocol: PhantomData }
    }

    fn on_recover(&mut self, recovered: &Recovered) {
        print(&self.config, line::recover(&self.config, recovered));
    }

    fn step(&mut self, base: &mut P, now: MonoTime, input: ProtocolInput<P::Message>) {
        let line = line::input(&input);
        base.step(now, input);
        if let Some(line) = line {
            self.print_with_state(base, line);
        }
    }

    fn append(&mut self, base: &mut P, payload: Payload, log_time: LogTime) -> Result<(), Rejection> {
        let outcome = base.append(payload.clone(), log_time);
        self.print_with_state(base, line::append(&payload, log_time, outcome.is_ok()));
        outcome
    }

    fn take_output(&mut self, base: &mut P) -> ProtocolOutput<P::Message> {
        let output = base.take_output();
        let is_commit_new = self.commit.replace(output.commit_index.0) != Some(output.commit_index.0);
        if is_commit_new || output.write.is_some() || !output.messages.is_empty() || !output.read_states.is_empty() {
            self.print_with_state(base, line::output(&output, base.quorum_view()));
        }
        output
    }
}

impl<P: Protocol> Traced<P> {
    fn print_with_state(&self, base: &P, mut line: Value) {
        line["state"] = line::state(base);
        print(&self.config, line);
    }
}

fn print(config: &EngineConfig, line: Value) {
    let number = LINES.get() + 1;
    if number > LINES_MAX.get() {
        // The simulator takes this for a failed assertion, and ends the run. A diagram needs a second run.
        LINES.set(0);
        resume_unwind(Box::new(LAST_LINE));
    }
    LINES.set(number);
    print_with_number(config.node, line);
}

/// Prints a line of [`engine`](crate::engine). It has the number of the protocol's last line, so the options' many
/// messages do not shorten a run.
pub(crate) fn print_engine_line(node: NodeId, mut line: Value) {
    line["outside_protocol"] = true.into();
    print_with_number(node, line);
}

fn print_with_number(node: NodeId, mut line: Value) {
    if IS_PRINTED.get() {
        (line["line"], line["node"]) = (LINES.get().into(), node.0.into());
        println!("{line}");
    }
}
