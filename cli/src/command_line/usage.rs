//! Reports a wrong command line in the same three lines (`error:`, `cause:`, `next:`) as every other error.
//!
//! `stratavore PROJECT`, with no command, starts work in a project. A mistyped command therefore parses as the name of a
//! project. This file recognises such typos, so that they are not reported as missing projects.

use std::error::Error as _;
use std::ffi::OsString;

use clap::error::{ContextKind, ErrorKind};
use stratavore_adapter::shell;

use super::help::{self, Length};
use crate::errors::{Exit, Failure};
use crate::filter;

/// Commands of Stratavore's predecessor. A project of such a name comes first. Each has the error, its cause, and what replaces the
/// command.
const FORMER_COMMANDS: [(&str, [&str; 3]); 3] = [
    (
        "daemon",
        [
            "daemon needs start, stop or status",
            "they stand for up, down and status",
            "stratavore daemon status",
        ],
    ),
    (
        "reconcile",
        [
            "reconcile takes no arguments",
            "the cluster acts on every change by itself, so reconcile only shows the status",
            "stratavore status",
        ],
    ),
    (
        "chaos",
        [
            "there is no command or project \"chaos\"",
            "faults are injected into a cluster that the trial starts for itself, never into yours",
            "run `make chaos` in Stratavore's source tree; docs/internals/chaos.md there describes it",
        ],
    ),
];

fn former_command(name: &str) -> Option<[&'static str; 3]> {
    FORMER_COMMANDS.iter().find(|(former, _)| *former == name).map(|(_, lines)| *lines)
}

/// Words that users often try as commands, each with the real command.
const COMMON_GUESSES: [(&str, &str); 14] = [
    ("ls", "stratavore runners"),
    ("list", "stratavore runners"),
    ("diff", "stratavore sessions diff"),
    ("show", "stratavore sessions show"),
    ("result", "stratavore sessions show"),
    ("accept", "stratavore sessions accept"),
    ("answer", "stratavore inbox answer"),
    ("start", "stratavore launch"),
    ("stop", "stratavore kill"),
    ("export", "stratavore cluster export"),
    ("snapshot", "stratavore cluster snapshot"),
    ("drain", "stratavore hosts drain"),
    ("declare-dead", "stratavore runners declare-dead"),
    ("config", "stratavored config show"),
];

/// Commands that the `next:` line never tells the user to run after a typo, because a wrong guess would do damage.
const DESTRUCTIVE: [&str; 4] = ["down", "kill", "restart", "rewind"];

/// The names that are not allowed for a project: the commands and aliases of Stratavore's first release. Newer commands must
/// not be added, because users might already have projects with those names, or scripts that create such projects.
const RESERVED: [&str; 36] = [
    "up",
    "down",
    "new",
    "projects",
    "project",
    "quotas",
    "launch",
    "runners",
    "ps",
    "describe",
    "explain",
    "attach",
    "screen",
    "send",
    "logs",
    "kill",
    "restart",
    "wait",
    "status",
    "watch",
    "hosts",
    "host",
    "cluster",
    "events",
    "history",
    "audit",
    "health",
    "test",
    "token",
    "login",
    "doctor",
    "context",
    "contexts",
    "completion",
    "version",
    "help",
];

/// A word counts as a typo of a command if their edit distance is at most 1. A distance of 2 also counts if the word is at least
/// `LONG_WORD_LENGTH` bytes long and the command is longer than `LONG_WORD_LENGTH`. Short words would match too easily at distance
/// 2: `web` would match `new`, and `docs` would match `down`.
const LONG_WORD_LENGTH: usize = 5;

/// The kinds of hint that a clap error can carry, each with the label that we print before it.
const HINTS: [(ContextKind, &str); 6] = [
    (ContextKind::ValidValue, "possible values"),
    (ContextKind::ValidSubcommand, "subcommands"),
    (ContextKind::SuggestedArg, "a similar argument exists"),
    (ContextKind::SuggestedSubcommand, "a similar subcommand exists"),
    (ContextKind::SuggestedValue, "a similar value exists"),
    (ContextKind::Suggested, "tip"),
];

/// Converts clap's error about the command line `line` into a [`Failure`]. Returns `None` for `--help` and `--version`, which
/// clap reports as errors and prints itself.
pub(crate) fn failure_from_clap(error: &clap::Error, line: &[OsString]) -> Option<Failure> {
    let detail = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let (argument, value) = (detail(ContextKind::InvalidArg), detail(ContextKind::InvalidValue));
    let (subcommand, conflicting_argument) =
        (detail(ContextKind::InvalidSubcommand), detail(ContextKind::PriorArg));
    let mut causes: Vec<String> = error.source().map(ToString::to_string).into_iter().collect();
    let message = match error.kind() {
        ErrorKind::UnknownArgument => format!("unexpected argument '{argument}' found"),
        ErrorKind::InvalidSubcommand => format!("unrecognized subcommand '{subcommand}'"),
        ErrorKind::InvalidValue if value.is_empty() => {
            format!("a value is required for '{argument}' but none was supplied")
        }
        ErrorKind::InvalidValue | ErrorKind::ValueValidation => {
            format!("invalid value '{value}' for '{argument}'")
        }
        ErrorKind::TooManyValues => format!("unexpected value '{value}' for '{argument}'"),
        ErrorKind::ArgumentConflict if argument.is_empty() => {
            format!("the subcommand '{subcommand}' cannot be used with '{conflicting_argument}'")
        }
        ErrorKind::ArgumentConflict if argument == conflicting_argument => {
            format!("the argument '{argument}' cannot be used multiple times")
        }
        ErrorKind::ArgumentConflict => {
            format!("the argument '{argument}' cannot be used with '{conflicting_argument}'")
        }
        other => {
            causes.extend(error.get(ContextKind::InvalidArg).map(ToString::to_string));
            other.as_str()?.to_owned()
        }
    };
    // For an unknown option, clap's tip (`Suggested`) is to pass it after `--`, where it would go to the program that is being
    // launched. If a similar option exists (`SuggestedArg`), the unknown one is probably a typo, so the tip is left out.
    let is_misleading =
        |kind| kind == ContextKind::Suggested && error.get(ContextKind::SuggestedArg).is_some();
    let hints = HINTS
        .into_iter()
        .filter(|(kind, _)| !is_misleading(*kind))
        .map(|(kind, label)| (label, detail(kind)));
    causes.extend(hints.filter(|(_, text)| !text.is_empty()).map(|(label, text)| format!("{label}: {text}")));
    let is_sentence =
        error.kind() == ErrorKind::UnknownArgument && !argument.starts_with('-') && argument.contains(' ');
    if is_sentence
        && first_word(line).is_some_and(|word| {
            word == "launch" || (!is_meant_as_command(&word) && similar_command(&word).is_none())
        })
    {
        let cause = "a task for a coding agent follows --task, and a program to run follows two hyphens";
        return Some(Failure::usage(message).cause(cause).advise(run_command(&argument)));
    }
    if let Some(word) = first_word(line).filter(|word| super::clap_command().find_subcommand(word).is_none())
    {
        if let Some(mistyped) = mistyped_command(&word) {
            return Some(mistyped);
        }
        if error.kind() == ErrorKind::UnknownArgument && !argument.starts_with('-') {
            let next = format!(
                "if {word} is a project, put the program to run after two hyphens: stratavore {word} -- {argument}"
            );
            return Some(
                Failure::usage(message).cause(format!("there is no command \"{word}\"")).advise(next),
            );
        }
    }
    let mut command = innermost_command(line);
    // `is_last_set` is true for an argument that must follow `--`.
    if error.kind() == ErrorKind::UnknownArgument
        && !argument.starts_with('-')
        && command.get_arguments().any(clap::Arg::is_last_set)
    {
        causes.push(format!("put the program to run after two hyphens: -- {argument}"));
    }
    if causes.is_empty() {
        let usage = error
            .get(ContextKind::Usage)
            .map_or_else(|| command.render_usage().to_string(), ToString::to_string);
        causes.extend(usage.lines().next().map(str::to_owned));
    }
    let next = format!("{} --help", command.get_bin_name().unwrap_or("stratavore"));
    Some(Failure::usage(message).cause(causes.join("; ")).advise(next))
}

fn run_command(task: &str) -> String {
    format!("stratavore run {}", shell::quote(task))
}

/// The first word that is neither an option nor an option's value: a command or a project.
fn first_word(line: &[OsString]) -> Option<String> {
    super::clap_command()
        .ignore_errors(true)
        .try_get_matches_from(line)
        .ok()?
        .subcommand_name()
        .map(str::to_owned)
}

/// The help that a command line asks for, or gets because it names no command. `None` for any other error of clap.
pub(crate) fn requested_help(error: &clap::Error, line: &[OsString]) -> Option<clap::builder::StyledStr> {
    let asks = |word: &OsString| word == "-h" || word == "--help";
    let at = line.iter().position(asks);
    let length = match error.kind() {
        ErrorKind::DisplayHelp if line.get(at?)? == "--help" => Length::Long,
        ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => Length::Short,
        _ => return None,
    };
    let line = &line[..at.unwrap_or(line.len())];
    let command = match first_word(line) {
        // clap's own help is that of the second parser. A project has the daily options of `launch`.
        Some(word) if super::clap_command().find_subcommand(&word).is_none() => {
            let is_short = length == Length::Short && word != "daemon";
            is_short.then(|| innermost_command(&["stratavore".into(), "launch".into()]))?
        }
        _ => innermost_command(line),
    };
    Some(help::render(command, length))
}

/// The innermost subcommand that an invalid command line names.
fn innermost_command(line: &[OsString]) -> clap::Command {
    let matches = super::clap_command().ignore_errors(true).try_get_matches_from(line).unwrap_or_default();
    let names = std::iter::successors(matches.subcommand(), |(_, inner)| inner.subcommand());
    let mut root = super::clap_command();
    root.build();
    names.fold(&root, |command, (name, _)| command.find_subcommand(name).unwrap_or(command)).clone()
}

/// The command that is within a typo or two of `name`.
pub(crate) fn similar_command(name: &str) -> Option<String> {
    let lowercase_name = name.to_lowercase();
    let distances = super::command_names()
        .into_iter()
        .map(|command| (strsim::damerau_levenshtein(&lowercase_name, &command), command));
    let is_near = |(distance, command): &(usize, String)| {
        *distance <= if name.len() >= LONG_WORD_LENGTH && command.len() > LONG_WORD_LENGTH { 2 } else { 1 }
    };
    distances.filter(is_near).min().map(|(_, command)| command)
}

/// Whether `name` is surely no new project. One that only resembles a command might be.
pub(crate) fn is_meant_as_command(name: &str) -> bool {
    former_command(name).is_some()
        || COMMON_GUESSES.iter().any(|(word, _)| *word == name)
        || super::command_names().contains(&name.to_lowercase())
}

/// The error for `stratavore NAME` when no such project exists and NAME resembles a command or is a former one. Returns `None`
/// if NAME is more likely a missing project.
pub(crate) fn mistyped_command(name: &str) -> Option<Failure> {
    if let Some([error, cause, next]) = former_command(name) {
        return Some(Failure::usage(error).cause(cause).advise(next));
    }
    let failure = Failure::usage(format!("unrecognized command or project \"{}\"", filter::one_line(name)));
    if name.trim().contains(' ') {
        return Some(failure.cause("it looks like a task").advise(run_command(name)));
    }
    if let Some((_, command)) = COMMON_GUESSES.iter().find(|(word, _)| *word == name) {
        return Some(
            failure.cause(format!("a similar command exists: {command}")).advise(format!("{command} --help")),
        );
    }
    let (lowercase_name, nearest) = (name.to_lowercase(), similar_command(name)?);
    let (similar_hint, create_command) =
        (format!("a similar command exists: {nearest}"), format!("stratavore new {lowercase_name}"));
    Some(match (lowercase_name == nearest, DESTRUCTIVE.contains(&nearest.as_str())) {
        (true, _) => {
            failure.cause("commands are written in lower case").advise(format!("stratavore help {nearest}"))
        }
        (false, true) => {
            failure.cause(similar_hint).advise(format!("{create_command}, if you mean a project"))
        }
        (false, false) => failure
            .cause(format!("{similar_hint}; to create a project, run `{create_command}`"))
            .advise(format!("stratavore {nearest}")),
    })
}

/// Refuses a project name that is in [`RESERVED`], because `stratavore NAME` would interpret it as a command.
///
/// # Errors
/// A usage failure if the name is reserved.
pub(crate) fn refuse_reserved(name: &str) -> Result<(), Failure> {
    if !RESERVED.contains(&name) {
        return Ok(());
    }
    Err(Failure::new(Exit::Usage, format!("\"{name}\" cannot be the name of a project"))
        .cause(format!("stratavore {name} is a command"))
        .advise(format!("stratavore new {name}-project")))
}

/// The command to suggest for starting work in a project: `stratavore PROJECT`, or `stratavore launch PROJECT` if the name is a
/// current or former command.
pub(crate) fn start_command_for(project: &str) -> String {
    let is_command =
        former_command(project).is_some() || super::command_names().iter().any(|name| name == project);
    format!("stratavore {}{project}", if is_command { "launch " } else { "" })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn render_error(line: &str) -> String {
        let words = std::iter::once("stratavore").chain(line.split_whitespace()).map(OsString::from);
        let line: Vec<OsString> = words.collect();
        failure_from_clap(&super::super::parse(line.clone()).unwrap_err(), &line).unwrap().render()
    }

    #[test]
    fn each_error_names_the_wrong_argument_and_the_command() {
        let errors = [
            "attach x --observe --steal",
            "status --stale --stale",
            "status --stale=yes",
            "cluster stauts",
            "launch demo --name",
            "--context status hosts label h",
        ]
        .map(|line| format!("$ stratavore {line}\n{}", render_error(line)));
        insta::assert_snapshot!("wrong_arguments", errors.join("\n"));
    }

    #[test]
    fn a_wrong_option_is_reported_in_three_lines_with_a_suggestion() {
        insta::assert_snapshot!("mistyped_option", render_error("launch demo --cuont 2"));
    }

    #[test]
    fn the_error_for_a_wrong_value_lists_the_possible_values() {
        insta::assert_snapshot!("possible_values", render_error("runners -o pdf"));
    }

    #[test]
    fn the_cause_line_says_why_a_value_is_invalid() {
        insta::assert_snapshot!("invalid_value", render_error("new demo --max-runners 0"));
    }

    #[test]
    fn a_missing_argument_is_named() {
        insta::assert_snapshot!("missing_argument", render_error("describe"));
    }

    #[test]
    fn a_mistyped_command_is_recognised() {
        let errors =
            ["runers", "lauch", "stauts", "hosst"].map(|typed| mistyped_command(typed).unwrap().render());
        insta::assert_snapshot!("mistyped_commands", errors.join("\n"));
        assert!(mistyped_command("my-web-shop").is_none());
        assert!(mistyped_command("demo").is_none());
    }

    #[test]
    fn a_former_command_names_what_replaces_it() {
        let failures = FORMER_COMMANDS.map(|(name, _)| mistyped_command(name).unwrap());
        assert!(failures.iter().all(|failure| failure.exit_status() == Exit::Usage));
        insta::assert_snapshot!("former_commands", failures.map(|failure| failure.render()).join("\n"));
    }

    #[test]
    fn a_project_cannot_have_a_reserved_name() {
        assert_eq!(refuse_reserved("status").unwrap_err().exit_status(), Exit::Usage);
        assert_eq!(refuse_reserved("ps").unwrap_err().exit_status(), Exit::Usage);
        assert!(refuse_reserved("demo").is_ok());
        let names = super::super::command_names();
        let missing: Vec<_> =
            RESERVED.iter().filter(|name| !names.iter().any(|other| other == *name)).collect();
        assert!(missing.is_empty(), "commands of the first release are missing: {missing:?}");
    }

    #[test]
    fn a_project_named_like_a_newer_command_needs_launch() {
        assert!(refuse_reserved("sessions").is_ok());
        assert_eq!(start_command_for("sessions"), "stratavore launch sessions");
        assert_eq!(start_command_for("web"), "stratavore web");
    }
}
