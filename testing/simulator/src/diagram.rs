//! Message diagrams: one self-contained HTML page that shows a script or a seed, with one column for each engine.
//!
//! ```no_run
//! use engine_multipaxos::MultiPaxos;
//! use engine_raft::Raft;
//! use simulator::diagram::Page;
//!
//! Page::of_script("docs/tour/election")?.engine::<Raft>()?.engine::<MultiPaxos>()?.write("election.html")?;
//! Page::of_seed(7).engine::<Raft>()?.write("seed.html")?;
//! # Ok::<(), simulator::diagram::PageError>(())
//! ```
//!
//! Any [`SimulatedEngine`] can be drawn. The page holds a recording of each run as JSON, and the scripts in `diagram/` lay it
//! out in the browser. The same input always gives the same page.

mod html;
mod scripted;

use std::path::{Path, PathBuf};
use std::{fs, io};

pub(crate) use scripted::data_of_script;
use serde::Serialize;

use crate::faults::plan::FaultPlan;
use crate::protocol::{EngineKind, SimulatedEngine};
use crate::recording::Recording;
use crate::schedule::{Case, Knobs, record_case};
use crate::script::{ScriptFile, ScriptFileError};

/// A page that cannot be made.
#[derive(Debug, thiserror::Error)]
pub enum PageError {
    #[error(transparent)]
    Script(#[from] ScriptFileError),
    #[error("the page has no engine; call `engine` before `write`")]
    NoEngine,
    #[error("cannot encode the recording: {0}")]
    Encoding(#[from] serde_json::Error),
    #[error("cannot write the page {}: {source}; name a file in an existing folder", path.display())]
    Unwritable { path: PathBuf, source: io::Error },
}

/// A page with a message diagram for each engine that has been added.
#[derive(Debug)]
pub struct Page {
    scenario: Scenario,
    runs: Vec<EngineRun>,
}

#[derive(Debug)]
enum Scenario {
    Script(ScriptFile),
    /// A case, and the parameters and faults that replace those of its seed.
    Seed(Case, Option<Box<(Knobs, FaultPlan)>>),
}

/// The run of one engine.
#[derive(Debug, Serialize)]
struct EngineRun {
    engine: String,
    /// The violation that ended the run.
    failure: Option<String>,
    /// The lines of the script's commands that found no matching message.
    #[serde(skip)]
    unmatched_lines: Vec<usize>,
    #[serde(flatten)]
    recording: Recording,
}

impl Page {
    /// Starts the page of a script. It shows up to 10,000 events of each engine. The commands in parentheses at the
    /// start of the script are its setup, and are not drawn.
    ///
    /// # Errors
    /// [`PageError::Script`] if the file cannot be read or has an invalid line.
    pub fn of_script(path: impl AsRef<Path>) -> Result<Page, PageError> {
        Ok(Page::of_file(ScriptFile::read(path.as_ref())?))
    }

    pub(crate) fn of_file(file: ScriptFile) -> Page {
        Page { scenario: Scenario::Script(file), runs: Vec::new() }
    }

    /// Starts the page of a seed. It shows each engine's last 600 events before its first violation, or the 600 events
    /// around the last election if the engine passes. Up to 5,000 events lead from the first write of a violated slot to its
    /// violation.
    pub fn of_seed(seed: u64) -> Page {
        Page::of_case(Case::of_seed(seed))
    }

    /// Starts a page like [`Page::of_seed`], for a case with its own profile or number of nodes.
    pub fn of_case(case: Case) -> Page {
        Page { scenario: Scenario::Seed(case, None), runs: Vec::new() }
    }

    /// Starts a page like [`Page::of_case`], for a run of [`run_plan`](crate::schedule::run_plan).
    pub fn of_plan(case: Case, knobs: Knobs, plan: FaultPlan) -> Page {
        Page { scenario: Scenario::Seed(case, Some(Box::new((knobs, plan)))), runs: Vec::new() }
    }

    /// Runs the scenario with an engine, and adds the engine's diagram. A violation or a panic of the engine is not an
    /// error: the diagram ends with it, and [`Page::failures`] lists it.
    ///
    /// # Errors
    /// [`PageError::Script`] if a command cannot run, for example because it names an unknown node.
    pub fn engine<P: SimulatedEngine>(self) -> Result<Page, PageError> {
        self.draw(EngineKind::of::<P>())
    }

    pub(crate) fn draw(mut self, engine: EngineKind) -> Result<Page, PageError> {
        self.runs.push(match &self.scenario {
            Scenario::Script(file) => scripted::run(file, engine)?,
            Scenario::Seed(case, given) => {
                let (knobs, plan) = given.as_deref().cloned().unwrap_or_else(|| case.draw_for(engine));
                let (recording, failure) = record_case(engine, case, &knobs, &plan);
                EngineRun { engine: engine.label.to_string(), failure, unmatched_lines: Vec::new(), recording }
            }
        });
        Ok(self)
    }

    /// Returns the name and the violation of each engine that has failed.
    pub fn failures(&self) -> Vec<(&str, &str)> {
        self.runs.iter().filter_map(|run| Some((run.engine.as_str(), run.failure.as_deref()?))).collect()
    }

    /// Returns a sentence that says what the page shows.
    pub(crate) fn summary(&self) -> &'static str {
        let is_cut_short = self.runs.iter().any(|run| run.recording.later_events > 0);
        match (&self.scenario, self.failures().is_empty()) {
            (_, false) => "The diagram of a failed engine ends with its violation.",
            (Scenario::Seed(..), true) => "The seed passes, so the page shows the events around its last election.",
            (Scenario::Script(_), true) if is_cut_short => "The script passes. The page shows only its first events.",
            (Scenario::Script(_), true) => "The script passes.",
        }
    }

    /// Returns the page as HTML.
    ///
    /// # Errors
    /// [`PageError::NoEngine`] if no engine was added, and [`PageError::Script`] if a `deliver` or `duplicate` command
    /// has found no message with any engine.
    pub fn html(&self) -> Result<String, PageError> {
        if self.runs.is_empty() {
            return Err(PageError::NoEngine);
        }
        let outline = match &self.scenario {
            Scenario::Script(file) => {
                scripted::check_matches(file, &self.runs)?;
                scripted::outline(file)
            }
            Scenario::Seed(case, _) => html::Outline::of_case(case),
        };
        Ok(html::render(&outline, &self.runs)?)
    }

    /// Writes the page to a file, which is replaced if it exists.
    ///
    /// # Errors
    /// The errors of [`Page::html`], and [`PageError::Unwritable`].
    pub fn write(&self, path: impl AsRef<Path>) -> Result<(), PageError> {
        let path = path.as_ref();
        fs::write(path, self.html()?).map_err(|source| PageError::Unwritable { path: path.to_owned(), source })
    }
}
