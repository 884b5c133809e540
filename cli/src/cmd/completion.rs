//! The `completion SHELL` command, which prints the script that registers tab completion with a shell. When the user presses
//! Tab, the script calls this program to get the possible completions, which [`crate::complete`] computes.

use std::process::ExitCode;

use clap::{Args, ValueEnum};
use clap_complete::env::Shells;

use crate::errors::{Exit, Failure, OK, Result};
use crate::{suggested_commands, view};

/// The shells for which tab completion is available.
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
    /// The shell to print the script for.
    #[arg(value_enum, ignore_case = true)]
    pub(crate) shell: Shell,
}

/// Prints the registration script.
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
    let completer = shells.completer(name).ok_or_else(failure)?;
    let mut script = Vec::new();
    // To get completions, the script sets `env_variable` and runs `this_program`: the name or path by which the user has just
    // started this program.
    let (this_program, env_variable) = (suggested_commands::invoked_as(), "COMPLETE");
    // `stratavore` is both the name used for the script's shell functions and the command to complete.
    completer.write_registration(env_variable, "stratavore", "stratavore", this_program, &mut script)?;
    view::print(&String::from_utf8(script).map_err(|error| failure().cause(error.to_string()))?)?;
    OK
}
