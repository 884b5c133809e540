//! The `completion SHELL` command, which prints the script that registers tab completion with a shell. The script calls this
//! program for the candidates; that code is in [`crate::complete`].

use std::process::ExitCode;

use clap::{Args, ValueEnum};
use clap_complete::env::Shells;

use super::OK;
use crate::errors::{Exit, Failure, Result};
use crate::{program, view};

/// Shells with completion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Shell {
    Bash,
    Zsh,
    Fish,
    Powershell,
    Elvish,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct CompletionArgs {
    #[arg(value_enum, ignore_case = true)]
    pub(crate) shell: Shell,
}

/// Prints the registration script.
///
/// # Errors
/// Fails when stdout is closed.
pub(crate) fn run(args: &CompletionArgs) -> Result<ExitCode> {
    let name = match args.shell {
        Shell::Bash => "bash",
        Shell::Zsh => "zsh",
        Shell::Fish => "fish",
        Shell::Powershell => "powershell",
        Shell::Elvish => "elvish",
    };
    let failure = || Failure::new(Exit::Generic, format!("cannot write the completion for {name}"));
    let shells = Shells::builtins();
    let shell = shells.completer(name).ok_or_else(failure)?;
    let mut script = Vec::new();
    // The arguments: the environment variable that asks for candidates, the name for the script, the command to complete, and the
    // program that the script calls, which is this one as the user called it.
    shell.write_registration("COMPLETE", "stratavore", "stratavore", program::called(), &mut script)?;
    view::print(&String::from_utf8(script).map_err(|error| failure().cause(error.to_string()))?)?;
    OK
}
