//! Parses the command line. The arguments of each command are defined in its own file in `cmd`.
//!
//! `stratavore PROJECT …` without a command is the "smart launch", which attaches to the project's runner or launches one. clap treats it
//! as an external subcommand, so its words are parsed a second time, with the arguments of `launch`. The second parser also knows the
//! global flags, because clap does not extract those that follow the project name.

#[cfg(test)]
mod examples;
pub(crate) mod usage;

use std::ffi::OsString;

use clap::{CommandFactory, FromArgMatches, Parser};

use crate::args::Globals;
use crate::cmd::smart::SmartArgs;
use crate::cmd::{Action, Command};
use crate::complete;

/// stratavore: coding-agent sessions on a farm of machines, as if they were one terminal.
#[derive(Debug, Parser)]
#[command(name = "stratavore", version, disable_help_subcommand = true, arg_required_else_help = true)]
#[command(
    subcommand_value_name = "COMMAND|PROJECT",
    subcommand_help_heading = "Commands",
    max_term_width = 110
)]
#[command(
    after_help = "stratavore PROJECT attaches to the project's live runner, resumes its session, or launches one.\n\
                        stratavore help exit-codes explains the exit codes."
)]
struct Cli {
    #[command(flatten)]
    globals: Globals,
    #[command(subcommand)]
    command: Command,
}

/// A parsed command line.
#[derive(Debug, Clone)]
pub(crate) struct Invocation {
    pub(crate) globals: Globals,
    pub(crate) action: Action,
}

#[derive(Debug, Parser)]
#[command(name = "stratavore", disable_version_flag = true)]
struct SmartCli {
    #[command(flatten)]
    globals: Globals,
    #[command(flatten)]
    smart: SmartArgs,
}

/// The clap definition of all commands, for completion and help.
pub(crate) fn grammar() -> clap::Command {
    Cli::command()
}

/// The clap definition with the completers for project names, contexts and paths.
pub(crate) fn for_completion() -> clap::Command {
    let mut grammar =
        complete::with_projects(grammar().mut_arg("context", |context| context.add(complete::contexts())));
    // Subcommands define their arguments lazily, so they exist only after `build`.
    grammar.build();
    complete::with_paths(grammar)
}

/// Names and aliases of every visible command.
pub(crate) fn command_names() -> Vec<String> {
    let grammar = grammar();
    let visible = grammar.get_subcommands().filter(|c| !c.is_hide_set());
    visible
        .flat_map(|c| std::iter::once(c.get_name()).chain(c.get_all_aliases()))
        .map(str::to_owned)
        .collect()
}

/// Parses a command line, program name first.
///
/// # Errors
/// clap's error. `--help` and `--version` are also returned as errors.
pub(crate) fn parse(line: impl IntoIterator<Item = OsString>) -> Result<Invocation, clap::Error> {
    let Cli { globals, command } = Cli::try_parse_from(move_global_flag(join_god_reason(line)))?;
    let Command::Smart(rest) = command else {
        return Ok(Invocation { globals, action: Action::Command(command) });
    };
    let matches = SmartCli::command()
        .try_get_matches_from(std::iter::once(OsString::from("stratavore")).chain(rest))?;
    let trailing_globals = Globals::from_arg_matches(&matches)?;
    let mut smart = SmartArgs::from_arg_matches(&matches)?;
    // Any launch option asks for a new runner, and so does `--god`, which lifts quotas and budgets. "Bare" means without such options.
    smart.new |= !smart.is_bare(&matches) || globals.god.is_some() || trailing_globals.god.is_some();
    Ok(Invocation {
        globals: globals.merged(trailing_globals, &matches),
        action: Action::Smart(Box::new(smart)),
    })
}

/// Moves `--global` to directly after `quotas set`. The flag takes the place of the positional project argument, but users may type
/// it anywhere.
fn move_global_flag(mut line: Vec<OsString>) -> Vec<OsString> {
    let options = &line[..line.iter().position(|word| word == "--").unwrap_or(line.len())];
    let target =
        options.windows(2).position(|words| words[0] == "quotas" && words[1] == "set").map(|at| at + 2);
    let flag = options.iter().position(|word| word == "--global");
    if let Some((target, flag)) = target.zip(flag).filter(|(target, flag)| target < flag) {
        line[target..=flag].rotate_right(1);
    }
    line
}

/// Rewrites `--god REASON` as `--god=REASON`, unless the next word is an option or a command. The flag lifts quotas and budgets for the
/// given reason. If clap took the next word itself, it would read `kill` in `--god kill all` as the reason.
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

    fn parsed(line: &[&str]) -> Result<Invocation, clap::Error> {
        parse(std::iter::once("stratavore").chain(line.iter().copied()).map(OsString::from))
    }

    fn smart(line: &[&str]) -> (Globals, SmartArgs) {
        let invocation = parsed(line).unwrap();
        let Action::Smart(smart) = invocation.action else { panic!("not a smart launch: {line:?}") };
        (invocation.globals, *smart)
    }

    #[test]
    fn clap_accepts_the_command_definitions() {
        Cli::command().debug_assert();
        SmartCli::command().debug_assert();
    }

    /// A subcommand's arguments are added lazily, after its description, so a doc comment on its argument struct would replace that
    /// description.
    #[test]
    fn a_commands_help_has_the_same_description_as_the_command_list() {
        let lines = |grammar: &clap::Command| -> Vec<Option<String>> {
            grammar.get_subcommands().map(|command| command.get_about().map(ToString::to_string)).collect()
        };
        let mut built = grammar();
        built.build();
        assert_eq!(lines(&built), lines(&grammar()));
    }

    #[test]
    fn a_bare_project_is_a_smart_launch() {
        let (_, bare) = smart(&["demo"]);
        assert_eq!((bare.launch.project.as_str(), bare.new), ("demo", false));
        let (_, new) = smart(&["demo", "--new"]);
        assert!(new.new);
        let (_, with_command) = smart(&["demo", "--", "claude", "-p", "hi"]);
        assert_eq!(with_command.launch.command, ["claude", "-p", "hi"]);
        assert!(with_command.new, "an explicit command always launches a new runner");
    }

    #[test]
    fn global_flags_may_trail_the_project() {
        let (globals, args) = smart(&[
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
            smart(&["-o", "json", "--timeout", "1s", "demo", "--timeout", "2s", "-o", "table"]);
        assert_eq!((globals.output(), globals.timeout), (Output::Table, Some(Duration::from_secs(2))));
    }

    #[test]
    fn a_mistyped_option_of_a_smart_launch_is_refused_with_a_suggestion() {
        let error = parsed(&["demo", "--cuont", "2"]).unwrap_err();
        assert!(error.to_string().contains("--count"), "{error}");
    }

    #[test]
    fn global_flags_trail_ordinary_commands_too() {
        let invocation = parsed(&["runners", "demo", "--all", "-o", "json"]).unwrap();
        assert_eq!(invocation.globals.output(), Output::Json);
        assert!(matches!(invocation.action, Action::Command(Command::Runners(args)) if args.list.all));
    }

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
            let invocation = parsed(&words).unwrap_or_else(|e| panic!("{line}: {e}"));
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
            assert!(parsed(&words).is_err(), "{line}");
        }
    }

    #[test]
    fn commands_and_aliases_have_names() {
        let names = command_names();
        for name in ["runners", "ps", "hosts", "host", "help", "up"] {
            assert!(names.iter().any(|n| n == name), "{name}");
        }
        assert!(!names.iter().any(|n| n == "supervise"));
    }

    #[test]
    fn a_launch_option_asks_for_a_new_runner_and_a_global_flag_does_not() {
        for option in [["--isolation", "user"], ["--require", "gpu"], ["--model", "m"], ["--count", "1"]] {
            assert!(smart(&["demo", option[0], option[1]]).1.new, "{option:?}");
        }
        assert!(!smart(&["demo", "--timeout", "5s"]).1.new);
    }
}
