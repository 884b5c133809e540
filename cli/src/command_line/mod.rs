//! Parses the command line. The arguments of each command are defined in its own file in `cmd`.
//!
//! `stratavore PROJECT …` without a command is the *smart launch*. It attaches the terminal to the project's runner, or launches
//! a runner if there is none. clap treats the project's name as an external subcommand, and returns it and all following words
//! unparsed. A second parser, [`SmartCli`], then parses those words with the options of `stratavore launch`. That parser also
//! knows the global flags, because some of the unparsed words can be global flags.

#[cfg(test)]
mod examples;
pub(crate) mod help;
pub(crate) mod usage;

use std::ffi::OsString;

use clap::{CommandFactory, FromArgMatches, Parser};

use crate::args::Globals;
use crate::cmd::smart::SmartArgs;
use crate::cmd::{Action, Command};
use crate::complete;

/// stratavore: run coding agents on your own machines.
#[derive(Debug, Parser)]
#[command(name = "stratavore", version, disable_help_subcommand = true, arg_required_else_help = true)]
#[command(
    subcommand_value_name = "COMMAND|PROJECT",
    subcommand_help_heading = "Commands",
    max_term_width = 110
)]
#[command(
    after_help = "`stratavore PROJECT` attaches to the project's live runner, resumes its session, or launches a new runner.\n\
                        Run `stratavore help exit-codes` for an explanation of the exit codes."
)]
struct Cli {
    #[command(flatten)]
    globals: Globals,
    #[command(subcommand)]
    command: Command,
}

/// The words after `daemon`, and the commands that they stand for.
const DAEMON_COMMANDS: [(&str, &str); 3] = [("start", "up"), ("stop", "down"), ("status", "status")];

/// The commands that would do something quite different with a script's `stratavore PROJECT …`, and not just refuse it.
const FORMER_PROJECT_NAMES: [&str; 4] = ["init", "run", "providers", "preview"];

/// A parsed command line.
#[derive(Debug, Clone)]
pub(crate) struct Invocation {
    pub(crate) globals: Globals,
    pub(crate) action: Action,
}

// The parser of the smart launch. This is not a doc comment, because clap would show that as help text.
#[derive(Debug, Parser)]
#[command(name = "stratavore", disable_version_flag = true)]
#[command(about = "Attach to the project's live runner, resume its session, or launch a new runner")]
struct SmartCli {
    #[command(flatten)]
    smart: SmartArgs,
    #[command(flatten)]
    globals: Globals,
}

/// The clap definition of all commands, for completion and help.
pub(crate) fn clap_command() -> clap::Command {
    Cli::command()
}

/// The clap definition with shell completion for project names, contexts and paths.
pub(crate) fn clap_command_with_completers() -> clap::Command {
    let mut root = complete::with_project_completion(
        clap_command().mut_arg("context", |context| context.add(complete::contexts())),
    );
    // The subcommands' arguments are added lazily, and do not exist until `build` is called.
    root.build();
    complete::with_path_completion(root)
}

/// Names and aliases of every visible command.
pub(crate) fn command_names() -> Vec<String> {
    let root = clap_command();
    let visible = root.get_subcommands().filter(|command| !command.is_hide_set());
    visible
        .flat_map(|command| std::iter::once(command.get_name()).chain(command.get_all_aliases()))
        .map(str::to_owned)
        .collect()
}

/// Parses a command line. Its first word is the program's name.
///
/// # Errors
/// Returns clap's error if the command line is invalid. clap also reports `--help` and `--version` as errors.
pub(crate) fn parse(line: impl IntoIterator<Item = OsString>) -> Result<Invocation, clap::Error> {
    let line = reorder_quotas_set(join_god_reason(line));
    let parsed = parse_plainly(&line);
    let Some((globals, smart)) = parse_as_project(&line) else { return parsed };
    let command = match parsed {
        Ok(Invocation { action: Action::Command(command), .. }) => Ok(command),
        Ok(other) => return Ok(other),
        Err(error) => Err(usage::failure_from_clap(&error, &line).ok_or(error)?),
    };
    Ok(Invocation { globals, action: Action::SmartOr(smart, command) })
}

/// What a line with one of [`FORMER_PROJECT_NAMES`] has meant in earlier releases, if it was valid.
fn parse_as_project(line: &[OsString]) -> Option<(Globals, Box<SmartArgs>)> {
    // No real argument can have this character.
    const NO_COMMAND: &str = "\0";
    line.iter().enumerate().find_map(|(at, word)| {
        let name = FORMER_PROJECT_NAMES.into_iter().find(|name| word == name)?;
        let Invocation { globals, action } =
            parse_plainly(&[&line[..at], &[NO_COMMAND.into()], &line[at + 1..]].concat()).ok()?;
        let Action::Smart(mut smart) = action else { return None };
        (std::mem::replace(&mut smart.launch.project, name.into()) == NO_COMMAND).then_some((globals, smart))
    })
}

fn parse_plainly(line: &[OsString]) -> Result<Invocation, clap::Error> {
    let Cli { globals, command } = Cli::try_parse_from(line)?;
    let Command::Smart(unparsed_words) = command else {
        return Ok(Invocation { globals, action: Action::Command(command) });
    };
    // `daemon start` cannot mean a project of that name, whose command would follow a `--`.
    if let [first, second, rest @ ..] = &unparsed_words[..]
        && first == "daemon"
        && let Some((_, command)) = DAEMON_COMMANDS.iter().find(|(word, _)| second == word)
    {
        let before = &line[..line.len().saturating_sub(unparsed_words.len())];
        let Cli { globals, command } = Cli::try_parse_from([before, &[command.into()], rest].concat())?;
        return Ok(Invocation { globals, action: Action::Command(command) });
    }
    let matches = SmartCli::command()
        .try_get_matches_from(std::iter::once(OsString::from("stratavore")).chain(unparsed_words))?;
    let trailing_globals = Globals::from_arg_matches(&matches)?;
    let mut smart = SmartArgs::from_arg_matches(&matches)?;
    // Any launch option implies `--new`, which launches a new runner instead of attaching to an existing one. So does `--god`.
    smart.new |=
        !smart.has_no_launch_options(&matches) || globals.god.is_some() || trailing_globals.god.is_some();
    Ok(Invocation {
        globals: globals.merged(trailing_globals, &matches),
        action: Action::Smart(Box::new(smart)),
    })
}

/// In the command `quotas set`, moves the word `--global` so that it directly follows `set`.
///
/// `--global` takes the place of a project name and means "all projects together"; it is unrelated to the global flags. Like the
/// project name, it must be the first positional argument. But it looks like an option, so users might type it later in the line.
fn reorder_quotas_set(mut line: Vec<OsString>) -> Vec<OsString> {
    let before_double_dash = &line[..line.iter().position(|word| word == "--").unwrap_or(line.len())];
    let destination = before_double_dash
        .windows(2)
        .position(|words| words[0] == "quotas" && words[1] == "set")
        .map(|at| at + 2);
    let source = before_double_dash.iter().position(|word| word == "--global");
    if let Some((destination, source)) =
        destination.zip(source).filter(|(destination, source)| destination < source)
    {
        line[destination..=source].rotate_right(1);
    }
    line
}

/// Rewrites `--god REASON` as `--god=REASON`, unless the next word is an option or a command. `--god` lets a launch exceed quotas
/// and budgets, and takes an optional reason. clap is set to accept the reason only after `=`, so that it does not mistake
/// the command `kill` in `--god kill all` for the reason.
fn join_god_reason(line: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut line = Vec::from_iter(line);
    let is_reason = |word: &str| !word.starts_with('-') && !command_names().iter().any(|name| name == word);
    if let Some(at) = line.iter().take_while(|word| *word != "--").position(|word| word == "--god")
        && let Some(reason) = line.get(at + 1).and_then(|word| word.to_str()).filter(|word| is_reason(word))
    {
        line[at] = format!("--god={reason}").into();
        line.remove(at + 1);
    }
    line
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::args::Output;

    fn parse_words(line: &[&str]) -> Result<Invocation, clap::Error> {
        parse(std::iter::once("stratavore").chain(line.iter().copied()).map(OsString::from))
    }

    fn parse_smart(line: &[&str]) -> (Globals, SmartArgs) {
        let invocation = parse_words(line).unwrap();
        let Action::Smart(smart) = invocation.action else { panic!("not a smart launch: {line:?}") };
        (invocation.globals, *smart)
    }

    #[test]
    fn clap_accepts_the_command_definitions() {
        Cli::command().debug_assert();
        SmartCli::command().debug_assert();
    }

    /// clap adds a subcommand's arguments after it has set the subcommand's description. If the struct with those arguments had
    /// a doc comment, that comment would replace the description in the subcommand's help. This test detects such a comment.
    #[test]
    fn a_commands_help_has_the_same_description_as_the_command_list() {
        let descriptions = |root: &clap::Command| -> Vec<Option<String>> {
            root.get_subcommands().map(|command| command.get_about().map(ToString::to_string)).collect()
        };
        let mut built = clap_command();
        built.build();
        assert_eq!(descriptions(&built), descriptions(&clap_command()));
    }

    #[test]
    fn a_project_name_without_a_command_is_a_smart_launch() {
        let (_, name_only) = parse_smart(&["demo"]);
        assert_eq!((name_only.launch.project.as_str(), name_only.new), ("demo", false));
        let (_, with_new_flag) = parse_smart(&["demo", "--new"]);
        assert!(with_new_flag.new);
        let (_, with_command) = parse_smart(&["demo", "--", "claude", "-p", "hi"]);
        assert_eq!(with_command.launch.command, ["claude", "-p", "hi"]);
        assert!(with_command.new, "an explicit command always launches a new runner");
    }

    #[test]
    fn global_flags_can_follow_the_project_name() {
        let (globals, args) = parse_smart(&[
            "--cluster",
            "a:1",
            "demo",
            "-o",
            "json",
            "--timeout",
            "5s",
            "--count",
            "2",
            "--",
            "x",
            "-o",
            "y",
        ]);
        assert_eq!(globals.cluster, ["a:1"]);
        assert_eq!(globals.output(), Output::Json);
        assert_eq!(globals.timeout, Some(Duration::from_secs(5)));
        assert_eq!(args.launch.count, 2);
        assert_eq!(args.launch.command, ["x", "-o", "y"]);
        let (globals, _) =
            parse_smart(&["-o", "json", "--timeout", "1s", "demo", "--timeout", "2s", "-o", "table"]);
        assert_eq!((globals.output(), globals.timeout), (Output::Table, Some(Duration::from_secs(2))));
    }

    #[test]
    fn a_mistyped_option_of_a_smart_launch_is_refused_with_a_suggestion() {
        let error = parse_words(&["demo", "--cuont", "2"]).unwrap_err();
        assert!(error.to_string().contains("--count"), "{error}");
    }

    #[test]
    fn global_flags_can_follow_ordinary_commands_too() {
        let invocation = parse_words(&["runners", "demo", "--all", "-o", "json"]).unwrap();
        assert_eq!(invocation.globals.output(), Output::Json);
        assert!(matches!(invocation.action, Action::Command(Command::Runners(args)) if args.list.all));
    }

    /// Scripts that were written for Stratavore's first release must keep working.
    #[test]
    fn all_command_lines_of_the_first_release_parse() {
        for line in [
            "new demo --path /tmp --max-runners 3 -- bash -l",
            "projects",
            "quotas",
            "quotas set demo max-runners 10",
            "launch demo --count 2 --name x -e A=b --workdir /tmp --host h --label k=v --slots 2 --cpu 0.5 \
             --memory 1G --no-tty --detach --on-disconnect keep --hold 120s --restart never --no-queue \
             --request-id 01890a5d-ac96-774b-bcce-b302099a8057 -- true",
            "runners --project demo --state running --all --stale",
            "ps --status failed,lost",
            "describe x",
            "explain x",
            "attach",
            "attach x --observe --detach-keys ctrl-p,ctrl-q",
            "attach x --steal",
            "attach x --from-start",
            "screen x",
            "send x hello",
            "send x --key enter",
            "logs x -f --tail 10 --since 5m",
            "logs --runner x",
            "kill a b --force --timeout 30s --yes",
            "kill --project demo",
            "kill demo --project",
            "kill all",
            "restart x",
            "wait x --for running --timeout 5s --propagate-exit",
            "status",
            "watch demo",
            "hosts",
            "hosts --all",
            "host list",
            "hosts cordon h",
            "hosts uncordon h",
            "hosts label h a=b c-",
            "hosts remove h --force",
            "hosts drain h",
            "hosts declare-dead h --yes",
            "runners declare-dead r --yes",
            "runners adopt r --project p --name n",
            "cluster status",
            "cluster remove 3 --allow-even",
            "cluster transfer-leader",
            "cluster transfer-leader 2",
            "cluster snapshot /tmp/f",
            "cluster finalize",
            "cluster maintenance --for 20m",
            "cluster maintenance --end",
            "cluster clock reset",
            "events",
            "events subscribe --since 1.2.3 --no-follow --project demo --type runner.*",
            "history --project demo --type runner.*,quota.set --runner x --since 2026-01-01T00:00:00Z --until 1h --limit 5",
            "history --after 1.2.3",
            "history rebuild",
            "audit list --actor alice --project demo --verb launch,kill --since 1h --until 2026-01-01T00:00:00Z --limit 5",
            "audit list --after 1.2.3",
            "audit verify --since 1h",
            "health",
            "health database --verbose",
            "test messaging",
            "token create --role host --ttl 60s --label a=b",
            "token list",
            "token revoke x",
            "login --server h:50054 --token-file f --name n",
            "doctor",
            "context list",
            "context use x",
            "context add x --from f",
            "completion bash",
            "version",
            "help exit-codes",
            "up --nodes 1 --agents 1 --foreground --grpc-port 1 --quic-port 2 --raft-port 3 --join-port 4 --metrics-port 5",
            "down --purge",
        ] {
            let words: Vec<&str> = line.split_whitespace().collect();
            let invocation = parse_words(&words).unwrap_or_else(|e| panic!("{line}: {e}"));
            assert!(matches!(invocation.action, Action::Command(_)), "{line}");
        }
    }

    #[test]
    fn conflicting_missing_and_invalid_arguments_are_refused() {
        for line in [
            "attach x --observe --steal",
            "send x",
            "kill",
            "logs",
            "up --nodes 0",
            "up --nodes 7",
            "cluster",
            "cluster remove",
            "cluster maintenance",
            "cluster maintenance --for 5m --end",
            "runners declare-dead",
            "runners adopt r",
            "launch demo --count 0",
            "launch demo --restart sometimes",
            "token create",
            "login",
        ] {
            let words: Vec<&str> = line.split_whitespace().collect();
            assert!(parse_words(&words).is_err(), "{line}");
        }
    }

    #[test]
    fn command_names_include_aliases_but_not_hidden_commands() {
        let names = command_names();
        for name in ["runners", "ps", "hosts", "host", "help", "up"] {
            assert!(names.iter().any(|n| n == name), "{name}");
        }
        assert!(!names.iter().any(|n| n == "supervise"));
    }

    #[test]
    fn a_launch_option_asks_for_a_new_runner_and_a_global_flag_does_not() {
        for option in [["--isolation", "user"], ["--require", "gpu"], ["--model", "m"], ["--count", "1"]] {
            assert!(parse_smart(&["demo", option[0], option[1]]).1.new, "{option:?}");
        }
        assert!(!parse_smart(&["demo", "--timeout", "5s"]).1.new);
    }
}
