//! Implements `stratavore launch -f FILE`, which launches one runner for each entry of a YAML or JSON list. An entry's keys are
//! turned into options and appended to the command line that the user typed. The result is parsed by clap like any other command
//! line, and the entry's options override the user's.
//!
//! An entry can also have a `task`, which is the prompt for a coding agent such as Claude Code.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser};
use serde_json::Value;
use stratavore_settings::{file, tilde};
use uuid::Uuid;

use super::{LaunchArgs, build_and_send, build_spec, dry_run, session_args};
use crate::app::App;
use crate::args::Globals;
use crate::errors::{Failure, OK, Result};
use crate::{cluster_reads, view};

const ENTRIES_MAX: usize = 1000;

/// Options that apply to the `launch` invocation as a whole, and so are not allowed as keys of an entry.
const INVOCATION_WIDE_OPTIONS: [&str; 7] =
    ["file", "dry-run", "at", "cron", "time-zone", "request-id", "detach"];

type Entry = BTreeMap<String, Value>;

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
        stratavore_launch::complete(spec, choices, (&project).into())
            .map_err(|refusal| invalid_entry(format!("{}: {}", refusal.what, refusal.why)))?;
        launches.push((number, args));
    }
    if user_args.dry_run {
        return dry_run::run(app, &launches.into_iter().map(|(_, args)| args).collect::<Vec<_>>()).await;
    }
    let (base_request_id, mut launched) = (user_args.request_id.unwrap_or_else(Uuid::now_v7), Vec::new());
    for (number, args) in launches {
        let args = LaunchArgs {
            // The cluster executes each request id only once. An entry's id is derived from `base_request_id`, so repeating the
            // invocation with the same `--request-id` launches no entry twice. The shift keeps the entry number within the random
            // bits of the UUID.
            request_id: Some(Uuid::from_u128(base_request_id.as_u128() ^ (number << 48))),
            detach: true,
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
    let verbose = false;
    view::runner::print(app.output(), &launched, verbose)?;
    OK
}

fn read_entries(path: &Path) -> std::result::Result<Vec<Entry>, String> {
    let path = if path == "-" { Path::new("/dev/stdin") } else { path };
    let text = file::read(path).map_err(|error| error.to_string())?.ok_or("the file is larger than 1 MiB")?;
    // Keep values such as `yes` and `007` as strings, instead of reading them as a boolean and a number. Such a value can be the
    // name of a program or of a runner.
    let options = serde_saphyr::options! { with_snippet: false, strict_booleans: true, leading_zero_numbers_as_strings: true, underscored_numbers_as_strings: true };
    let document = serde_saphyr::from_str_with_options(&text, options)
        .map_err(|error| error.render_with_formatter(&serde_saphyr::UserMessageFormatter))?;
    let entries: Vec<Option<Entry>> = serde_json::from_value(document)
        .map_err(|_| "a list is expected, with entries like `- task: fix the tests`")?;
    let entries: Vec<_> = entries.into_iter().flatten().collect();
    match entries.len() {
        1..=ENTRIES_MAX => Ok(entries),
        count => Err(format!("the file has {count} entries; 1 to {ENTRIES_MAX} are allowed")),
    }
}

/// Combines the user's command line with one entry.
fn merge_entry(
    user_args: &LaunchArgs,
    command_line: &[OsString],
    entry: Entry,
) -> std::result::Result<LaunchArgs, String> {
    let (mut project, mut command, mut task, mut command_line) =
        (user_args.project.clone(), user_args.command.clone(), None, command_line.to_vec());
    let launch_parser = <LaunchArgs as clap::Args>::augment_args(clap::Command::new("launch"));
    for (key, value) in entry.into_iter().filter(|(_, value)| !value.is_null()) {
        let key = key.to_lowercase().replace('_', "-");
        // As .stratavore.yaml spells it.
        let key = if key == "checks" { "check".into() } else { key };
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
                task = Some(value.as_str().ok_or("the task must be text; put it in quotes")?.to_owned())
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
    parsed.session.task = task;
    Ok(LaunchArgs { project, command, ..parsed })
}

/// Converts the value of one key of an entry to option values. A list gives one option value for each item. A map, as used for
/// `env` and `label`, gives `KEY=VALUE` pairs.
fn option_values(key: &str, value: &Value) -> std::result::Result<Vec<String>, String> {
    let to_text = |value: &Value| match value {
        Value::String(text) => Ok(text.clone()),
        Value::Bool(_) => Ok(value.to_string()),
        // Only `cpu` accepts an unquoted float. Elsewhere a float must be quoted, because a version such as 3.10 would become
        // 3.1.
        Value::Number(number) if !number.is_f64() || key == "cpu" => Ok(number.to_string()),
        _ => Err(format!("a value of {key} needs quotes")),
    };
    match value {
        Value::Array(items) => items.iter().map(to_text).collect(),
        Value::Object(pairs) => {
            pairs.iter().map(|(name, value)| Ok(format!("{name}={}", to_text(value)?))).collect()
        }
        scalar => Ok(vec![to_text(scalar)?]),
    }
}
