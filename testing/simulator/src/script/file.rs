//! Reads a script file: its commands with their line numbers, and its comments.
//!
//! A golden script has its expected output between `---` and the next empty line. That output is optional here, and is
//! skipped.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::{fmt, mem};

use goldenscript::{Context, Runner};

use super::Command;

/// A script that cannot be read or run.
#[derive(Debug, thiserror::Error)]
pub enum ScriptFileError {
    #[error("cannot read the script {}: {source}; name a text file such as docs/tour/election", path.display())]
    Unreadable { path: PathBuf, source: input::text::TextError },
    #[error("the script {} has no command; docs/scripts.md lists the commands", path.display())]
    Empty { path: PathBuf },
    #[error("{}:{line}: {problem}", path.display())]
    Line { path: PathBuf, line: usize, problem: String },
}

#[derive(Debug)]
pub(crate) struct ScriptFile {
    pub(crate) path: PathBuf,
    /// The lines of the comment with which the file starts.
    pub(crate) heading: Vec<String>,
    pub(crate) steps: Vec<Step>,
}

/// A command of a script.
#[derive(Debug)]
pub(crate) struct Step {
    /// The line number, from 1.
    pub(crate) line: usize,
    /// The command without its parentheses and without a comment.
    pub(crate) text: String,
    /// The comment lines since the previous command.
    pub(crate) comment: Vec<String>,
    /// Whether the command is in parentheses, which hide its transcript.
    pub(crate) is_silent: bool,
    pub(crate) command: Command,
}

impl ScriptFile {
    pub(crate) fn read(path: &Path) -> Result<ScriptFile, ScriptFileError> {
        let unreadable = |source| ScriptFileError::Unreadable { path: path.to_owned(), source };
        ScriptFile::parse(path, &input::text::read_file(path).map_err(unreadable)?)
    }

    /// Parses the text of a script. Errors name the script by `path`.
    pub(crate) fn parse(path: &Path, text: &str) -> Result<ScriptFile, ScriptFileError> {
        let heading: Vec<String> = text.lines().map_while(comment_text).collect();
        let mut lines = (1..).zip(text.lines().map(str::trim)).skip(heading.len());
        let mut file = ScriptFile { path: path.to_owned(), heading, steps: Vec::new() };
        let mut comment = Vec::new();
        while let Some((line, text)) = lines.next() {
            if text == "---" {
                lines.find(|(_, output)| output.is_empty());
            } else if let Some(words) = comment_text(text) {
                comment.push(words);
            } else if !text.is_empty() {
                let step = parse(line, text, mem::take(&mut comment));
                file.steps.push(step.map_err(|problem| file.error_at(line, &problem))?);
            }
        }
        if file.steps.is_empty() { Err(ScriptFileError::Empty { path: file.path }) } else { Ok(file) }
    }

    pub(crate) fn error_at(&self, line: usize, problem: &dyn fmt::Display) -> ScriptFileError {
        ScriptFileError::Line { path: self.path.clone(), line, problem: problem.to_string() }
    }

    /// Returns whether the script needs an engine that can switch.
    pub(crate) fn switches(&self) -> bool {
        self.steps.iter().any(|step| matches!(step.command, Command::Switch { .. }))
    }
}

fn comment_text(line: &str) -> Option<String> {
    let line = line.trim();
    line.strip_prefix('#').or_else(|| line.strip_prefix("//")).map(|text| text.trim().to_owned())
}

fn parse(line: usize, text: &str, comment: Vec<String>) -> Result<Step, String> {
    let mut parser = LineParser(None);
    let outcome = goldenscript::generate(&mut parser, &format!("{text}\n---\n"));
    let (Ok(_), Some((words, is_silent))) = (outcome, parser.0) else {
        return Err(format!("cannot parse \"{text}\"; write a command and its arguments, such as \"crash 1 keep=1\""));
    };
    let command = Command::try_from(&words).map_err(|error| format!("{error}; docs/scripts.md lists the commands"))?;
    Ok(Step { line, text: words.to_string(), comment, is_silent, command })
}

/// Keeps the command that it is asked to run, because goldenscript's parser is reachable only through a runner.
struct LineParser(Option<(goldenscript::Command, bool)>);

impl Runner for LineParser {
    type Command = goldenscript::Command;

    fn run(&mut self, command: &goldenscript::Command, context: &Context) -> Result<String, Box<dyn Error>> {
        self.0 = Some((command.clone(), context.silent));
        Ok(String::new())
    }
}
