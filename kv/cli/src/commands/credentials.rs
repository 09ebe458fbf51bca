//! The flags that name a user, and the prompt for a password.

use std::io::{self, IsTerminal};
use std::sync::{Arc, OnceLock};

use clap::Args;
use input::text::TextError;
use kv_client::{Credentials, Secret};

use crate::error::CliError;

// This struct has no doc comment, because clap would use it to describe each command that has these flags.
#[derive(Args, Clone, Debug, Default)]
pub struct CredentialArgs {
    /// Act as this user, even with a token; the password is QUORATE_PASSWORD, or is prompted for
    #[arg(long, global = true, env = "QUORATE_USER", value_name = "NAME")]
    user: Option<String>,
    /// Act as the user of this token; other users of this machine can see the flag, but not the variable
    #[arg(long, global = true, env = "QUORATE_TOKEN", hide_env_values = true)]
    token: Option<Secret>,
    /// The cached password, so that a command that creates several clients prompts only once.
    #[arg(skip)]
    typed: Arc<OnceLock<String>>,
}

impl CredentialArgs {
    /// Returns the credentials that `--user` or `--token` gives, or `None` if neither is set. An empty value counts as
    /// unset. The password comes from `QUORATE_PASSWORD`, or else from a prompt on the terminal.
    ///
    /// # Errors
    /// [`CliError::Usage`] if the name has a colon, which HTTP cannot send, or if a password is needed and standard
    /// input is not a terminal. [`CliError::Io`] if the prompt fails.
    pub fn read(&self) -> Result<Option<Credentials>, CliError> {
        let Some(user) = self.user.as_ref().filter(|user| !user.is_empty()) else {
            return Ok(self
                .token
                .as_ref()
                .filter(|token| !token.0.is_empty())
                .map(|token| Credentials::token(&token.0)));
        };
        if user.contains(':') {
            // Do not repeat the value: etcdctl takes a password after the colon.
            let message =
                "--user cannot contain ':'; put a password in QUORATE_PASSWORD, or use --token for such a name";
            return Err(CliError::Usage(message.to_owned()));
        }
        let password = match password_in("QUORATE_PASSWORD")?.or_else(|| self.typed.get().cloned()) {
            Some(password) => password,
            None if io::stdin().is_terminal() => ask(&format!("Password of {user}: "))?,
            None => return Err(CliError::Usage("--user needs a password; set QUORATE_PASSWORD".to_owned())),
        };
        Ok(Some(Credentials::password(user, self.typed.get_or_init(|| password))))
    }
}

/// Returns the password in an environment variable. `$(cat FILE)` leaves the file's byte order mark and its carriage return
/// there, which are no part of the password.
pub(crate) fn password_in(variable: &str) -> Result<Option<String>, CliError> {
    let Some(value) = std::env::var_os(variable) else { return Ok(None) };
    // A shell drops the NULs of UTF-16, so such a value cannot be decoded any more.
    let text =
        value.to_str().ok_or(TextError::Encoding { line: 1 }).and_then(|text| input::text::read(text.as_bytes()));
    text.map(Some).map_err(CliError::text(format!("cannot read {variable}")))
}

/// Reads a new password: asks twice on a terminal, and otherwise reads one line of standard input.
///
/// # Errors
/// [`CliError::Usage`] if the two passwords differ, or if the line is no text or has white space at an end.
/// [`CliError::Io`] if the password cannot be read.
pub fn new_password() -> Result<Secret, CliError> {
    if !io::stdin().is_terminal() {
        let line =
            input::text::lines(io::stdin()).next().transpose().map_err(CliError::text("cannot read the password"))?;
        let password = line.unwrap_or_default();
        // Windows' `echo word > FILE` leaves a space, which the user would never type.
        if password.trim() != password {
            let message = "the password begins or ends with white space; remove it, or type the password at a terminal";
            return Err(CliError::Usage(message.to_owned()));
        }
        return Ok(Secret(password));
    }
    let password = ask("New password: ")?;
    if ask("Repeat it: ")? != password {
        return Err(CliError::Usage("the passwords differ; try again".to_owned()));
    }
    Ok(Secret(password))
}

pub(crate) fn ask(prompt: &str) -> Result<String, CliError> {
    rpassword::prompt_password(prompt).map_err(CliError::io("cannot read the password"))
}
