//! Reads a path that no shell has expanded: in a file, in a variable, or after the `=` of a flag.
//!
//! `~/` means the home directory. What else only a shell understands is refused, because the program would otherwise create a
//! directory of that name. `./` before such a path says that the name is meant literally.

use std::path::{Path, PathBuf};

/// Why a path is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PathError {
    /// The path begins with a variable or with `~USER`, or the home directory is unknown.
    #[error("only a shell can expand the beginning of {0:?}; write the full path")]
    Unexpanded(PathBuf),
    /// The path begins with `~/`, and also exists below a directory named `~`.
    #[error("{0:?} also exists below a directory named ~ in the working directory; write the full path")]
    Ambiguous(PathBuf),
    /// The path has a control character.
    #[error("{0:?} has a control character, such as the end of a line from Windows; remove it")]
    Control(PathBuf),
}

/// Returns the path that the user means.
///
/// # Errors
/// A [`PathError`] if the meaning is unclear.
pub fn expand(path: PathBuf) -> Result<PathBuf, PathError> {
    expand_in(path, std::env::home_dir(), Path::new("."))
}

fn expand_in(path: PathBuf, home: Option<PathBuf>, working: &Path) -> Result<PathBuf, PathError> {
    let text = path.to_string_lossy();
    match (path.strip_prefix("~"), home) {
        _ if text.contains(char::is_control) => Err(PathError::Control(path)),
        (Ok(_), _) if working.join(&path).exists() => Err(PathError::Ambiguous(path)),
        (Ok(rest), Some(home)) => Ok(home.join(rest)),
        _ if text.starts_with(['~', '$']) => Err(PathError::Unexpanded(path)),
        _ => Ok(path),
    }
}

/// Makes a program and all its commands [`expand`] each argument that is a path.
#[cfg(feature = "clap")]
pub fn expand_arguments(program: clap::Command) -> clap::Command {
    use clap::builder::{PathBufValueParser, TypedValueParser};
    let expanding = |argument: clap::Arg| {
        let is_path = argument.get_value_parser().type_id() == std::any::TypeId::of::<PathBuf>();
        if is_path { argument.value_parser(PathBufValueParser::new().try_map(expand)) } else { argument }
    };
    program.mut_args(expanding).mut_subcommands(expand_arguments)
}

/// Works like [`clap::Parser::parse`] with [`expand_arguments`]. Ends the process after wrong usage.
#[cfg(feature = "clap")]
pub fn parse_arguments<T: clap::Parser>() -> T {
    T::from_arg_matches(&expand_arguments(T::command()).get_matches()).unwrap_or_else(|error| error.exit())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_expanded_or_refused_but_never_names_a_directory_by_accident() {
        let working = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(working.path().join("~/old")).unwrap();
        let expand = |path: &str| expand_in(path.into(), Some("/home/ada".into()), working.path());
        for (path, expected) in [("~/data", "/home/ada/data"), ("./~/old", "./~/old"), ("a/~$", "a/~$")] {
            assert_eq!(expand(path), Ok(expected.into()));
        }
        for path in ["~bob/data", "$HOME/data"] {
            assert_eq!(expand(path), Err(PathError::Unexpanded(path.into())));
        }
        assert_eq!(expand("~/old"), Err(PathError::Ambiguous("~/old".into())));
        assert_eq!(expand("/data\r"), Err(PathError::Control("/data\r".into())));
        assert_eq!(expand_in("~/a".into(), None, working.path()), Err(PathError::Unexpanded("~/a".into())));
    }
}
