//! Runs a script for a page, and turns its comments into captions.

use super::html::{Outline, OutlineStep};
use super::{EngineRun, PageError};
use crate::protocol::EngineKind;
use crate::recording::Recording;
use crate::script::{self, Command, ScriptError, ScriptFile, ScriptFileError, Step};
use crate::world::WorldConfig;

/// A page shows this many events of each engine. A browser is slow with more.
const EVENTS_MAX: u64 = 10_000;

/// Splits the commands into the setup and the commands that are drawn.
fn split(file: &ScriptFile) -> (&[Step], &[Step]) {
    let is_setup = |step: &&Step| step.is_silent || matches!(step.command, Command::Cluster { .. });
    file.steps.split_at(file.steps.iter().take_while(is_setup).count())
}

pub(super) fn run(file: &ScriptFile, kind: EngineKind) -> Result<EngineRun, ScriptFileError> {
    let (setup, drawn) = split(file);
    if let Some(step) = drawn.iter().find(|step| matches!(step.command, Command::Cluster { .. })) {
        return Err(file.error_at(step.line, &"a page shows one cluster; move the second cluster to another script"));
    }
    let engine = kind.label.to_string();
    let mut run = EngineRun { engine, failure: None, unmatched_lines: Vec::new(), recording: Recording::default() };
    let mut world = match script::start(kind, WorldConfig::default()) {
        Ok(world) => world,
        Err(violation) => return Ok(EngineRun { failure: Some(violation.to_string()), ..run }),
    };
    for (place, step) in file.steps.iter().enumerate() {
        if place == setup.len() {
            world.start_recording(0..EVENTS_MAX);
        }
        match world.run_command(&step.command) {
            Ok(lines) if lines.is_empty() && step.command.needs_messages() => run.unmatched_lines.push(step.line),
            Ok(_) => {}
            Err(error) if error.is_failure() => {
                run.failure = Some(format!("line {}: {error}", step.line));
                break;
            }
            Err(error) => return Err(file.error_at(step.line, &format!("{}: {error}", run.engine))),
        }
    }
    run.recording = world.recorder.map(|recorder| recorder.finish()).unwrap_or_default();
    Ok(run)
}

/// Runs a script with these engines, and returns the data of its page.
pub(crate) fn data_of_script(file: &ScriptFile, engines: &[EngineKind]) -> Result<String, PageError> {
    let runs = engines.iter().map(|engine| run(file, *engine));
    let runs = runs.collect::<Result<Vec<_>, _>>()?;
    check_matches(file, &runs)?;
    Ok(serde_json::to_string(&(outline(file), runs))?)
}

/// Checks that each command that needs a message has found one with some engine.
pub(super) fn check_matches(file: &ScriptFile, runs: &[EngineRun]) -> Result<(), ScriptFileError> {
    let is_unmatched = |step: &&Step| runs.iter().all(|run| run.unmatched_lines.contains(&step.line));
    let unmatched = file.steps.iter().find(is_unmatched);
    unmatched.map_or(Ok(()), |step| Err(file.error_at(step.line, &ScriptError::NoSuchMessage)))
}

/// Returns the texts of the page. As in a commit message, a first line that an empty line follows is the title.
pub(super) fn outline(file: &ScriptFile) -> Outline {
    let name = file.path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let (title, introduction) = match &file.heading[..] {
        [title, gap, rest @ ..] if gap.is_empty() => (title.clone(), rest.join(" ")),
        all => (name, all.join(" ")),
    };
    let describe = |step: &Step| OutlineStep {
        line: step.line,
        command: step.text.clone(),
        words: step.command.in_words(),
        caption: step.comment.join(" "),
    };
    let (setup, drawn) = split(file);
    let (setup, steps) = (setup.iter().map(describe).collect(), drawn.iter().map(describe).collect());
    Outline { title, introduction, is_seed: false, setup, steps }
}
