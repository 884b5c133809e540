//! `launch -f FILE`, which launches one runner for each entry of a YAML or JSON list. An entry's keys are turned into options and
//! appended to the typed command line, so the same clap parser handles both, and the entry overrides what was typed.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser};
use serde_json::Value;
use stratavore_adapter::{Kind, recognise};
use stratavore_settings::{file, tilde};
use uuid::Uuid;

use super::launch::{self, LaunchArgs};
use super::{OK, dry_run};
use crate::app::App;
use crate::args::Globals;
use crate::errors::{Failure, Result};
use crate::{read, view};

const ENTRIES_MAX: usize = 1000;

/// Options that apply to the whole command, and so are not allowed as keys of an entry.
const COMMAND_WIDE_OPTIONS: [&str; 7] =
    ["file", "dry-run", "at", "cron", "time-zone", "request-id", "detach"];

type Entry = BTreeMap<String, Value>;

#[derive(Parser)]
#[command(args_override_self = true)]
struct EntryCommandLine {
    /// The first argument, which is either `launch` or the project's name.
    first: String,
    #[command(flatten)]
    globals: Globals,
    #[command(flatten)]
    launch: LaunchArgs,
}

/// Validates all entries, and then launches them in order.
pub(super) async fn run(app: &App, typed: &LaunchArgs, path: &Path) -> Result<ExitCode> {
    let invalid = |why: String| {
        Failure::usage(format!("cannot use {}", path.display()))
            .cause(why)
            .next("correct it; nothing was launched")
    };
    // The typed command line up to `--`, with `~` expanded in paths.
    let line: Vec<_> = tilde::arguments().into_iter().take_while(|word| word != "--").collect();
    let mut launches = Vec::new();
    for (number, entry) in (1_u128..).zip(entries(path).map_err(invalid)?) {
        let invalid = |why| invalid(format!("entry {number}: {why}"));
        let (mut args, task) = arguments(typed, &line, entry).map_err(invalid)?;
        args.fill_project_name()?;
        if args.project.is_empty() {
            return Err(invalid("neither it nor the command line names a project".into()));
        }
        // The spec is built here only to check the arguments.
        launch::spec(&args, Default::default())?;
        let project = read::project_for_launch(app, &args.project).await?;
        if project.is_none() && args.session.from.is_none() {
            return Err(invalid(format!("there is no project {}", args.project)));
        }
        if let Some(task) = task {
            add_task(&mut args, project.unwrap_or_default().command, task).map_err(invalid)?;
        }
        launches.push((number, args));
    }
    if typed.dry_run {
        return dry_run::run(app, &launches.into_iter().map(|(_, args)| args).collect::<Vec<_>>()).await;
    }
    let (id, mut launched) = (typed.request_id.unwrap_or_else(Uuid::now_v7), Vec::new());
    for (number, args) in launches {
        let args = LaunchArgs {
            // Each entry's request id is derived from `id`, so that repeating the command launches no entry twice.
            request_id: Some(Uuid::from_u128(id.as_u128() ^ (number << 48))),
            detach: true,
            ..args
        };
        let answer = launch::commit(app, &args).await.inspect_err(|_| {
            view::print_message(&format!("entry {number} failed, but those before it were launched; repeat with --request-id {id} to launch only the rest"));
        });
        launched.extend(answer?.runners);
    }
    let verbose = false;
    view::runner::print(app.output(), &launched, verbose)?;
    OK
}

fn entries(path: &Path) -> std::result::Result<Vec<Entry>, String> {
    let path = if path == "-" { Path::new("/dev/stdin") } else { path };
    let text = file::read(path).map_err(|error| error.to_string())?.ok_or("it is larger than 1 MiB")?;
    // Keep values such as `yes` (a program) and `007` (a name) as strings.
    let options = serde_saphyr::options! { with_snippet: false, strict_booleans: true, leading_zero_numbers_as_strings: true, underscored_numbers_as_strings: true };
    let document = serde_saphyr::from_str_with_options(&text, options)
        .map_err(|error| error.render_with_formatter(&serde_saphyr::UserMessageFormatter))?;
    let entries: Vec<Option<Entry>> = serde_json::from_value(document)
        .map_err(|_| "a list is expected, with entries like `- task: fix the tests`")?;
    let entries: Vec<_> = entries.into_iter().flatten().collect();
    match entries.len() {
        1..=ENTRIES_MAX => Ok(entries),
        count => Err(format!("it has {count} entries; 1 to {ENTRIES_MAX} are allowed")),
    }
}

/// Combines the typed command line with one entry. Returns the launch arguments and the entry's `task` text.
fn arguments(
    typed: &LaunchArgs,
    line: &[OsString],
    entry: Entry,
) -> std::result::Result<(LaunchArgs, Option<String>), String> {
    let (mut project, mut command, mut task, mut line) =
        (typed.project.clone(), typed.command.clone(), None, line.to_vec());
    let launch_grammar = <LaunchArgs as clap::Args>::augment_args(clap::Command::new("launch"));
    for (key, value) in entry.into_iter().filter(|(_, value)| !value.is_null()) {
        let key = key.to_lowercase().replace('_', "-");
        let option_values = option_values(&key, &value)?;
        let option = launch_grammar
            .get_arguments()
            .find(|arg| arg.get_long() == Some(&key) && !COMMAND_WIDE_OPTIONS.contains(&key.as_str()));
        match (key.as_str(), option) {
            ("project", _) => project = option_values.concat(),
            ("task", _) => {
                task = Some(value.as_str().ok_or("the task must be text; put it in quotes")?.to_owned())
            }
            ("command", _) if value.is_array() => command = option_values,
            ("command", _) => return Err("the command must be a list, like [make, test]".into()),
            (_, Some(option)) if option.get_action().takes_values() => {
                line.extend(option_values.iter().map(|text| format!("--{key}={text}").into()))
            }
            (_, Some(_)) => match option_values.concat().to_lowercase().as_str() {
                "true" | "yes" => line.push(format!("--{key}").into()),
                "false" | "no" => line.retain(|word| *word != *format!("--{key}")),
                _ => return Err(format!("{key} must be true or false")),
            },
            (_, None) => {
                return Err(format!(
                    "{key} is not a key of an entry; `stratavore launch --help` has the options"
                ));
            }
        }
    }
    // The typed line still has `--file`, which must not conflict with the options that the entry adds.
    let grammar = EntryCommandLine::command()
        .mut_arg("file", |file| file.conflicts_with(clap::builder::Resettable::Reset));
    let parsed = grammar
        .try_get_matches_from(tilde::in_options(line))
        .and_then(|matches| LaunchArgs::from_arg_matches(&matches));
    let parsed = parsed
        .map_err(|error| error.to_string().split("\n\n").next().unwrap_or_default().replace("error: ", ""))?;
    Ok((LaunchArgs { project, command, ..parsed }, task))
}

/// Converts an entry's value to option values. A list gives one for each item, and a map gives `KEY=VALUE` pairs for `env` and
/// `label`.
fn option_values(key: &str, value: &Value) -> std::result::Result<Vec<String>, String> {
    let text = |value: &Value| match value {
        Value::String(text) => Ok(text.clone()),
        Value::Bool(_) => Ok(value.to_string()),
        // Other floats must be quoted, because a version such as 3.10 would become 3.1.
        Value::Number(number) if !number.is_f64() || key == "cpu" => Ok(number.to_string()),
        _ => Err(format!("a value of {key} needs quotes")),
    };
    match value {
        Value::Array(items) => items.iter().map(text).collect(),
        Value::Object(pairs) => {
            pairs.iter().map(|(name, value)| Ok(format!("{name}={}", text(value)?))).collect()
        }
        one => Ok(vec![text(one)?]),
    }
}

/// Appends the task as the command's last argument. For Claude Code and Codex it also adds the option that makes them do the task
/// and exit.
fn add_task(
    args: &mut LaunchArgs,
    project_command: Vec<String>,
    task: String,
) -> std::result::Result<(), String> {
    let command = &mut args.command;
    if command.is_empty() {
        *command = args.session.agent.map_or(project_command, Kind::default_command);
    }
    if command.is_empty() {
        return Err("a task needs an agent or a command, and the project has none".into());
    }
    // The spellings of the argument that makes the program do one task and exit.
    let spellings: &[&str] = match recognise(command) {
        Kind::Claude => &["-p", "--print"],
        Kind::Codex => &["exec", "e"],
        _ => &[],
    };
    if let Some(word) = spellings.first() {
        if !command.iter().any(|given| spellings.contains(&given.as_str())) {
            command.push((*word).into());
        }
        // A task may begin with a hyphen.
        command.push("--".into());
    }
    command.push(task);
    Ok(())
}
