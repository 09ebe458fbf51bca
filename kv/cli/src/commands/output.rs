//! Writes results to standard output: lines, tables, colours.
//!
//! `anstream` removes the colours if standard output is not a terminal, or if `NO_COLOR` is set.

use std::fmt::Display;
use std::io::{self, BufWriter, ErrorKind, IsTerminal, Write};

use anstyle::{AnsiColor, Style};
use tabwriter::TabWriter;

use crate::error::CliError;

pub(crate) const STRONG: Style = Style::new().bold();
pub(crate) const DIM: Style = Style::new().dimmed();
pub(crate) const GOOD: Style = AnsiColor::Green.on_default();
pub(crate) const BAD: Style = AnsiColor::Red.on_default();
pub(crate) const PLAIN: Style = Style::new();
/// The capacity of a pipe on Linux.
const PIPE_BYTES: usize = 64 << 10;

/// Wraps `text` in the ANSI escape sequences of `style`. [`line()`] removes them if standard output has no colours.
pub fn paint(style: Style, text: impl Display) -> String {
    format!("{style}{text}{style:#}")
}

/// Writes bytes unchanged to standard output, and flushes it.
///
/// # Errors
/// [`CliError::Io`] if the write fails. A closed pipe is not an error.
pub fn write(bytes: &[u8]) -> Result<(), CliError> {
    let mut stdout = io::stdout().lock();
    is_read(stdout.write_all(bytes).and_then(|()| stdout.flush())).map(drop)
}

/// Works like [`write()`] for the parts of a long text, which never exists as a whole.
pub(crate) fn write_all(mut parts: impl Iterator<Item = impl AsRef<str>>) -> Result<(), CliError> {
    let mut stdout = BufWriter::with_capacity(PIPE_BYTES, io::stdout().lock());
    is_read(parts.try_for_each(|part| stdout.write_all(part.as_ref().as_bytes())).and_then(|()| stdout.flush()))
        .map(drop)
}

/// Writes text to standard output, and adds a line feed unless the text ends with one.
///
/// # Errors
/// [`CliError::Io`] if the write fails. A closed pipe is not an error.
pub fn line(text: &str) -> Result<(), CliError> {
    stream_line(text).map(drop)
}

/// Works like [`line()`], but returns false if the reader has closed the pipe.
pub(crate) fn stream_line(text: &str) -> Result<bool, CliError> {
    let end = if text.ends_with('\n') { "" } else { "\n" };
    let mut stdout = anstream::stdout().lock();
    is_read(write!(stdout, "{text}{end}").and_then(|()| stdout.flush()))
}

/// Converts the result of a write. A closed pipe (`| head`) is not an error, and gives `Ok(false)`.
fn is_read(outcome: io::Result<()>) -> Result<bool, CliError> {
    match outcome {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        outcome => outcome.map(|()| true).map_err(CliError::io("cannot write the result")),
    }
}

pub(crate) fn is_terminal() -> bool {
    io::stdout().is_terminal()
}

/// Formats rows as a table with aligned columns. Tabs separate the cells of a row, and the first row is the header.
pub(crate) fn table(rows: impl IntoIterator<Item = String>) -> String {
    let mut aligned = TabWriter::new(Vec::new()).ansi(true);
    for row in rows {
        // Writing to memory cannot fail.
        let _ = writeln!(aligned, "{row}");
    }
    let aligned = aligned.into_inner().unwrap_or_default();
    let text = String::from_utf8_lossy(&aligned);
    let style = |number| if number == 0 { DIM } else { PLAIN };
    text.lines().enumerate().map(|(number, line)| paint(style(number), line.trim_end()) + "\n").collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned_and_colours_have_no_width() {
        let rows =
            ["name\tcount\tnote".to_owned(), format!("{}\t100000\tx", paint(GOOD, "a")), "longer\t1\t".to_owned()];
        let text = anstream::adapter::strip_str(&table(rows)).to_string();
        assert_eq!(text, "name    count   note\na       100000  x\nlonger  1\n");
    }
}
