//! Implements `stratavore launch -f FILE`, which launches one runner for each entry of a YAML or JSON list. An entry's keys are
//! turned into options and appended to the command line that the user typed. The result is parsed by clap like any other command
//! line, and the entry's options override the user's.
//!
//! Entries that wait for each other, compete or are scheduled go to the cluster in one request. Others are launched one by one.

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser};
use serde_json::Value;
use stratavore_cli::task_file::{self, Entry, option_values};
use stratavore_settings::{file, tilde};
use uuid::Uuid;

use super::{LaunchArgs, build_and_send, build_spec, dry_run, schedules, session_args, tuning, workflow};
use crate::app::App;
use crate::args::Globals;
use crate::errors::{Failure, OK, Result};
use crate::{cluster_reads, view};

/// Options that apply to the `launch` invocation as a whole, and so are not allowed as keys of an entry.
const INVOCATION_WIDE_OPTIONS: [&str; 7] =
    ["file", "dry-run", "at", "cron", "time-zone", "request-id", "detach"];

#[derive(Parser)]
#[command(args_override_self = true)]
struct EntryCommandLine {
    /// The first argument: either `launch`, or the project's name in the shorthand `stratavore PROJECT`.
    first: String,
    #[command(flatten)]
    globals: Globals,
    #[command(flatten)]
    launch: LaunchArgs,
}

/// Validates all entries, and then launches them in order.
pub(super) async fn run(app: &App, user_args: &LaunchArgs, path: &Path) -> Result<ExitCode> {
    let invalid_file = |cause: String| {
        Failure::usage(format!("cannot use {}", path.display()))
            .cause(cause)
            .advise("correct the file; nothing was launched")
    };
    // The user's command line up to `--`, with `~` expanded in paths.
    let command_line: Vec<_> =
        tilde::expanded_arguments().into_iter().take_while(|word| word != "--").collect();
    let mut launches = Vec::new();
    for (number, entry) in (1_u128..).zip(read_entries(path).map_err(invalid_file)?) {
        let invalid_entry = |cause| invalid_file(format!("entry {number}: {cause}"));
        let mut args = merge_entry(user_args, &command_line, entry).map_err(invalid_entry)?;
        // Every runner belongs to a project. If none is named, the name can come from the directory given with `--from`.
        args.fill_project_name()?;
        if args.project.is_empty() {
            return Err(invalid_entry("neither the entry nor the command line names a project".into()));
        }
        let spec = build_spec(&args, Default::default())?;
        let project = cluster_reads::fetch_project_for_launch(app, &args.project).await?;
        // A launch with `--from DIR` uploads that directory, and creates the project if it is missing.
        if project.is_none() && args.session.from.is_none() {
            return Err(invalid_entry(format!("there is no project {}", args.project)));
        }
        let (choices, project) =
            (session_args::choices(&args, project.as_ref()), project.unwrap_or_default());
        if choices.profile.is_empty() {
            let complete =
                |choices| stratavore_launch::complete(spec.clone(), choices, (&project).into()).map(drop);
            stratavore_launch::attempts(&spec, &choices)
                .and_then(|attempts| attempts.into_iter().try_for_each(complete))
                .map_err(|refusal| invalid_entry(format!("{}: {}", refusal.what, refusal.why)))?;
        }
        launches.push(LaunchArgs { detach: true, ..args });
    }
    if user_args.dry_run {
        return dry_run::run(app, &launches).await;
    }
    if user_args.when.is_scheduled() {
        let requests = Box::pin(workflow::build_requests(app, &launches)).await?;
        return Box::pin(schedules::create(app, &user_args.when, user_args.request_id, requests)).await;
    }
    // Only the cluster can tell whether a profile fits, and the whole file is to be checked before anything is launched.
    if launches.iter().any(|args| args.workflow.is_used() || args.session.profile.is_some()) {
        let response = Box::pin(workflow::launch(app, &launches, user_args.request_id)).await?;
        super::note_sandbox(&response.runners);
        return super::print_or_attach(app, response, false).await;
    }
    let (base_request_id, mut launched) = (user_args.request_id.unwrap_or_else(Uuid::now_v7), Vec::new());
    for (number, args) in (1_u128..).zip(launches) {
        let args = LaunchArgs {
            // The cluster executes each request id only once. An entry's id is derived from `base_request_id`, so repeating the
            // invocation with the same `--request-id` launches no entry twice. The shift keeps the entry number within the random
            // bits of the UUID.
            request_id: Some(Uuid::from_u128(base_request_id.as_u128() ^ (number << 48))),
            ..args
        };
        let response = build_and_send(app, &args).await.inspect_err(|_| {
            view::print_message(&format!(
                "entry {number} failed, but those before it were launched; \
                 repeat with --request-id {base_request_id} to launch only the rest"
            ));
        });
        launched.extend(response?.runners);
    }
    super::note_sandbox(&launched);
    let verbose = false;
    view::runner::print(app.output(), &launched, verbose)?;
    OK
}

fn read_entries(path: &Path) -> std::result::Result<Vec<Entry>, String> {
    let path = if path == "-" { Path::new("/dev/stdin") } else { path };
    let text = file::read(path).map_err(|error| error.to_string())?.ok_or("it is larger than 1 MiB")?;
    let findings = task_file::lint(&text);
    if let Some(error) = findings.iter().find(|finding| finding.is_error()) {
        return Err(error.to_string());
    }
    let warnings = findings.iter().map(|finding| format!("warning: {}, {finding}", path.display()));
    tuning::print_notes(&Vec::from_iter(warnings));
    task_file::parse(&text)
}

/// Combines the user's command line with one entry.
fn merge_entry(
    user_args: &LaunchArgs,
    command_line: &[OsString],
    entry: Entry,
) -> std::result::Result<LaunchArgs, String> {
    task_file::refuse_ambiguous(&entry)?;
    let (mut project, mut command, mut task, mut command_line) =
        (user_args.project.clone(), user_args.command.clone(), None, command_line.to_vec());
    let launch_parser = <LaunchArgs as clap::Args>::augment_args(clap::Command::new("launch"));
    let is_blank =
        |value: &Value| value.is_null() || value.as_str().is_some_and(|text| text.trim().is_empty());
    if entry.iter().any(|(key, value)| key.eq_ignore_ascii_case("task") && is_blank(value)) {
        return Err("the task is empty; write its prompt after `task:`, or leave the key out".into());
    }
    for (key, value) in entry.into_iter().filter(|(_, value)| !value.is_null()) {
        let key = task_file::option_name(&key);
        if key == "attempts" && user_args.workflow.has_attempts() {
            return Err("the command line has --attempts too; leave out one of them".into());
        }
        if key == "check" && value.is_object() {
            return Err("checks must be a command or a list; the rounds are the key check-rounds".into());
        }
        let option_values = option_values(&key, &value)?;
        let option = launch_parser
            .get_arguments()
            .find(|arg| arg.get_long() == Some(&key) && !INVOCATION_WIDE_OPTIONS.contains(&key.as_str()));
        match (key.as_str(), option) {
            ("project", _) => project = option_values.concat(),
            ("task", _) => {
                task = Some(
                    value.as_str().ok_or("the task must be text, not a list; put it in quotes")?.to_owned(),
                )
            }
            ("command", _) if value.is_array() => command = option_values,
            ("command", _) => return Err("the command must be a list, like [make, test]".into()),
            (_, Some(option)) if option.get_action().takes_values() => {
                command_line.extend(option_values.iter().map(|text| format!("--{key}={text}").into()))
            }
            (_, Some(_)) => match option_values.concat().to_lowercase().as_str() {
                "true" | "yes" => command_line.push(format!("--{key}").into()),
                "false" | "no" => command_line.retain(|word| *word != *format!("--{key}")),
                _ => return Err(format!("{key} must be true or false")),
            },
            (_, None) => {
                return Err(format!(
                    "{key} is not a key that an entry can have; run `stratavore launch --help` to see the options"
                ));
            }
        }
    }
    // An entry is allowed to add `--together`. But the command line still contains `--file`, and clap normally refuses the two
    // options in combination. So remove the conflict rules of `--file`.
    let parser = EntryCommandLine::command()
        .mut_arg("file", |file| file.conflicts_with(clap::builder::Resettable::Reset));
    let parsed = parser
        .try_get_matches_from(tilde::in_options(command_line))
        .and_then(|matches| LaunchArgs::from_arg_matches(&matches));
    let mut parsed = parsed
        .map_err(|error| error.to_string().split("\n\n").next().unwrap_or_default().replace("error: ", ""))?;
    parsed.session.task = task.or(parsed.session.task);
    Ok(LaunchArgs { project, command, ..parsed })
}
