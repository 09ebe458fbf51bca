//! The engines of a playground. The page in `testing/playground` sends them the text of a script after each action of
//! its visitor, and plays the recording. Nothing is kept between two scripts.

use std::hash::Hash;
use std::path::Path;

use engine_core::{ProtocolEngine, Registry};
use engine_multipaxos::MultiPaxos;
use engine_quepaxa::QuePaxa;
use engine_raft::Raft;

use crate::diagram::{PageError, data_of_script};
use crate::protocol::{EngineKind, General, SimulatedEngine, Switching};
use crate::script::{Script, ScriptFile, ScriptFileError};

/// Engines that run scripts side by side.
#[derive(Clone, Debug, Default)]
pub struct Playground {
    engines: Vec<EngineKind>,
    /// The engines that can switch. Only they run a script with a `switch` command.
    switching: Vec<EngineKind>,
    /// The engines that a visitor can choose instead of all but the first engine.
    alternatives: Vec<EngineKind>,
}

/// The page's menu offers each protocol beside the first engine, with the checks of [`General`]. A single engine gets the
/// first protocol beside it by default.
impl Registry for Playground {
    fn add<P: consensus_api::Protocol<Message: Clone + Eq + Hash + Sync>>(mut self) -> Playground {
        let engine = EngineKind::of::<ProtocolEngine<General<P>>>();
        self.engines.extend((self.engines.len() == 1).then_some(engine));
        self.alternatives.push(engine);
        self
    }
}

impl Playground {
    /// Returns the engines that `simulator script` runs by default.
    pub fn built_in() -> Playground {
        Playground::default().engine::<Raft>().engine::<MultiPaxos>().engine::<QuePaxa>().engine::<Switching>()
    }

    /// Adds an engine.
    #[must_use]
    pub fn engine<P: SimulatedEngine>(mut self) -> Playground {
        let list = if P::can_switch() { &mut self.switching } else { &mut self.engines };
        list.push(EngineKind::of::<P>());
        self
    }

    /// Returns the names of the alternatives, which are the [registered](Registry) protocols.
    pub fn alternatives(&self) -> Vec<String> {
        self.alternatives.iter().map(|engine| engine.label.to_string()).collect()
    }

    /// Keeps only the first engine and the alternative with this name. Any other name changes nothing.
    pub fn choose(&mut self, name: &str) {
        if let Some(chosen) = self.alternatives.iter().find(|engine| engine.label.as_str() == name) {
            self.engines.truncate(1);
            self.engines.push(*chosen);
        }
    }

    /// Runs a script, and returns the JSON that a [`Page`](crate::diagram::Page) of the script holds. A violation is
    /// not an error: the recording ends with it.
    ///
    /// # Errors
    /// [`PageError::Script`] if the script is invalid, and [`PageError::NoEngine`] if there is no engine.
    pub fn record(&self, script: &str) -> Result<String, PageError> {
        let file = parse(script)?;
        data_of_script(&file, self.engines_for(&file)?)
    }

    /// Runs a script, and returns what `simulator script` prints. If a command fails, the last line is its error.
    ///
    /// # Errors
    /// [`PageError::Script`] if the script cannot be parsed, and [`PageError::NoEngine`] if there is no engine.
    pub fn transcript(&self, script: &str) -> Result<String, PageError> {
        let file = parse(script)?;
        let mut script = Script::of(self.engines_for(&file)?).map_err(|violation| file.error_at(1, &violation))?;
        let mut transcript = String::new();
        if let Err((line, error)) = script.print(&file, &mut |text| transcript.push_str(text)) {
            transcript.push_str(&format!("error: {}\n", file.error_at(line, &error)));
        }
        Ok(transcript)
    }

    fn engines_for(&self, file: &ScriptFile) -> Result<&[EngineKind], PageError> {
        // An engine that cannot switch rejects the command with an error that says so.
        let is_switching = (file.switches() || self.engines.is_empty()) && !self.switching.is_empty();
        let engines = if is_switching { &self.switching } else { &self.engines };
        if engines.is_empty() { Err(PageError::NoEngine) } else { Ok(engines) }
    }
}

fn parse(script: &str) -> Result<ScriptFile, ScriptFileError> {
    ScriptFile::parse(Path::new("script"), script)
}
