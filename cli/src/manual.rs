//! Manual pages, generated from the same clap definitions as `--help`.

use std::io::{self, Write};
use std::path::Path;

use clap::Command;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};

use crate::command_line;
use crate::errors::Exit;

/// Writes `stratavore.1` and a page for each command into `dir`.
pub(crate) fn write(dir: &Path) -> io::Result<()> {
    std::fs::create_dir_all(dir)?;
    let mut root_command = command_line::clap_command();
    root_command.build();
    write_pages(&root_command, None, dir)
}

/// Writes the page of `command` and those of its visible subcommands. `parent` is the name of the page one level up.
fn write_pages(command: &Command, parent: Option<&str>, dir: &Path) -> io::Result<()> {
    let name = command.get_display_name().unwrap_or_else(|| command.get_name());
    // The options that every command has appear only on the main page, `stratavore.1`.
    let is_repeated = |arg: &clap::Arg| parent.is_some() && arg.get_help_heading() == Some("Global options");
    let without_repeats =
        command.clone().mut_args(|arg| if is_repeated(&arg) { arg.hide(true) } else { arg });
    let man = Man::new(without_repeats)
        .title(name.to_uppercase())
        // Show the version where a manual page normally shows its date.
        .date(env!("CARGO_PKG_VERSION"))
        .source("Stratavore")
        .manual("Stratavore Manual");
    let mut page = Vec::new();
    man.render_title(&mut page)?;
    // Turn off hyphenation (`.nh`), because a reader cannot search for or copy an option that is split across lines. Also turn off
    // justification (`.ad l`).
    page.write_all(b".nh\n.ad l\n")?;
    man.render_name_section(&mut page)?;
    // This module renders the synopsis and the closing sections itself. clap_mangen would omit the `--` in usages such as
    // `-- <COMMAND>`, and would join the lines of the examples into one paragraph.
    page.write_all(synopsis(command).render().as_bytes())?;
    man.render_description_section(&mut page)?;
    man.render_options_section(&mut page)?;
    if command.has_subcommands() {
        man.render_subcommands_section(&mut page)?;
    }
    page.write_all(closing_sections(command, parent).render().as_bytes())?;
    std::fs::write(dir.join(format!("{name}.1")), page)?;
    let mut visible = command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set());
    visible.try_for_each(|subcommand| write_pages(subcommand, Some(name), dir))
}

fn synopsis(command: &Command) -> Roff {
    let mut roff = Roff::new();
    roff.control("SH", ["SYNOPSIS"]);
    for line in command.clone().render_usage().to_string().trim_start_matches("Usage:").lines() {
        roff.text([roman(line.trim())]).control("br", []);
    }
    roff
}

/// Builds the sections at the end of a page: the notes and examples, followed by the exit codes on the main page, or by "SEE
/// ALSO" on all other pages.
fn closing_sections(command: &Command, parent: Option<&str>) -> Roff {
    let mut roff = Roff::new();
    let after_help = command.get_after_long_help().or_else(|| command.get_after_help());
    if let Some(after_help) = after_help.map(ToString::to_string) {
        if !after_help.starts_with("Example") {
            roff.control("SH", ["NOTES"]);
        }
        for line in after_help.lines().map(str::trim) {
            match line {
                "Example:" | "Examples:" => roff.control("SH", ["EXAMPLES"]),
                "" => roff.control("PP", []),
                _ => roff.text([roman(line)]).control("br", []),
            };
        }
    }
    match parent {
        Some(parent) => {
            roff.control("SH", ["SEE ALSO"]);
            if parent != "stratavore" {
                roff.text([bold(parent), roman("(1);")]);
            }
            roff.text([bold("stratavore"), roman("(1) for the global options and the exit status")]);
        }
        None => {
            roff.control("SH", ["EXIT STATUS"]);
            for (exit, meaning) in Exit::TABLE {
                roff.control("TP", []).text([bold(exit.code().to_string())]).text([roman(meaning)]);
            }
        }
    }
    roff
}
