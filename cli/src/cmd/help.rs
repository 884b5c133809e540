//! The `help` command. It prints a command's help, prints the table of exit codes, or writes the manual pages.

use std::process::ExitCode;

use clap::Args;

use crate::command_line;
use crate::command_line::help::{self, Length};
use crate::errors::{Exit, Failure, OK, Result};
use crate::view;
use crate::view::table::Table;

#[derive(Debug, Clone, Args)]
pub(crate) struct HelpArgs {
    /// A command, or `exit-codes`.
    #[arg(value_name = "COMMAND|TOPIC", add = crate::complete::topics())]
    pub(crate) topic: Vec<String>,
    /// Write the manual pages of all commands into this directory.
    #[arg(long, value_name = "DIR", conflicts_with = "topic")]
    manual: Option<std::path::PathBuf>,
}

/// Prints the help.
///
/// # Errors
/// Fails when the topic is unknown, or when the manual pages cannot be written.
pub(crate) fn run(args: &HelpArgs) -> Result<ExitCode> {
    if let Some(dir) = &args.manual {
        crate::manual::write(dir).map_err(|error| {
            Failure::new(Exit::Generic, format!("cannot write the manual pages into {}", dir.display()))
                .cause(error.to_string())
                .advise("choose a directory that you can write to")
        })?;
        return OK;
    }
    if args.topic == ["exit-codes"] {
        let terminal_width = None;
        view::print(&exit_code_table().render(terminal_width))?;
        return OK;
    }
    let mut root_command = command_line::clap_command();
    root_command.build();
    let mut command = &mut root_command;
    for word in &args.topic {
        command = command.find_subcommand_mut(word).ok_or_else(|| {
            Failure::new(Exit::NotFound, format!("there is no help about \"{}\"", args.topic.join(" ")))
                .cause("it is neither a command nor a topic (exit-codes)")
                .advise("stratavore help")
        })?;
    }
    view::print(&help::render(command.clone(), Length::Long).ansi().to_string())?;
    OK
}

fn exit_code_table() -> Table {
    let mut table = Table::new(&["CODE", "MEANING"]);
    for (exit, meaning) in Exit::TABLE {
        table.add_row(vec![exit.code().to_string().into(), meaning.into()]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_is_explained() {
        let text = anstream::adapter::strip_str(&exit_code_table().render(None)).to_string();
        for code in ["0", "1", "2", "3", "4", "5", "6", "7", "8", "9", "130"] {
            assert!(text.lines().any(|line| line.split_whitespace().next() == Some(code)), "{code}: {text}");
        }
    }
}
