//! Prints profiles as a table or as JSON.

use serde::Serialize;
use stratavore_proto::v1::{Profile, ProfileOptions};

use super::json::{self, List, non_empty};
use super::runner::command_line;
use super::session::sanitized;
use super::table::{Table, format_fields};
use super::time;
use crate::args::{Output, isolation};
use crate::errors::Result;

#[derive(Debug, Serialize)]
struct ProfileJson {
    name: String,
    scope: String,
    project: Option<String>,
    description: Option<String>,
    instructions: Option<String>,
    /// As arguments of `profiles set`.
    options: Vec<String>,
    set_by: String,
    set_at: Option<String>,
}

fn to_json(profile: &Profile) -> ProfileJson {
    let options = profile.options.clone().unwrap_or_default();
    ProfileJson {
        name: profile.name.clone(),
        scope: profile.scope.clone(),
        project: non_empty(&profile.project),
        description: non_empty(&profile.description),
        instructions: non_empty(&options.instructions),
        options: arguments(&options),
        set_by: profile.set_by.clone(),
        set_at: time::format_rfc3339(profile.set_at_unix_ms),
    }
}

/// All but the instructions.
fn arguments(options: &ProfileOptions) -> Vec<String> {
    let (checks, constraints) =
        (options.checks.clone().unwrap_or_default(), options.constraints.clone().unwrap_or_default());
    let text = |value: &str| Vec::from_iter(non_empty(value));
    let amount = |value: u64, unit: &str| Vec::from_iter((value > 0).then(|| format!("{value}{unit}")));
    let runtime = humantime::format_duration(std::time::Duration::from_millis(options.max_runtime_ms));
    let level = options.isolation().as_str_name().trim_start_matches("ISOLATION_").to_lowercase();
    let is_level_implied = options.isolation == isolation::to_proto(None) || !options.image.is_empty();
    let values = [
        ("agent", text(&options.agent)),
        ("model", text(&options.model)),
        ("token-limit", amount(options.token_limit, "")),
        ("isolation", Vec::from_iter((!is_level_implied).then_some(level))),
        ("image", text(&options.image)),
        ("check", checks.commands),
        ("check-rounds", Vec::from_iter(checks.rounds.map(|rounds| rounds.to_string()))),
        ("env", options.env.iter().map(|var| format!("{}={}", var.name, var.value)).collect()),
        ("max-runtime", Vec::from_iter((options.max_runtime_ms > 0).then(|| runtime.to_string()))),
        ("label", options.labels.iter().map(|(key, value)| format!("{key}={value}")).collect()),
        ("cpu", amount(options.cpu_milli.into(), "m")),
        ("memory", amount(options.memory_bytes, "")),
        ("resource", constraints.resources.iter().map(|(name, count)| format!("{name}={count}")).collect()),
        ("require", constraints.require),
        ("forbid", constraints.forbid),
        ("prefer", constraints.prefer),
        ("avoid", constraints.avoid),
        ("group", text(&constraints.group)),
        ("spread", text(&constraints.spread)),
        ("tolerate", constraints.tolerations),
        ("priority", Vec::from_iter((options.priority != 0).then(|| options.priority.to_string()))),
    ];
    let valued = values
        .into_iter()
        .flat_map(|(name, values)| values.into_iter().flat_map(move |value| [format!("--{name}"), value]));
    let switches = [
        ("--unattended", options.unattended),
        ("--pr", options.pull_request),
        ("--", !options.command.is_empty()),
    ];
    let switches = switches.into_iter().filter(|(_, is_on)| *is_on).map(|(name, _)| name.into());
    valued.chain(switches).chain(options.command.iter().cloned()).collect()
}

fn audience(profile: &ProfileJson) -> String {
    match &profile.project {
        Some(project) => format!("project {project}"),
        None if profile.scope == "cluster" => "everybody".into(),
        None => "you".into(),
    }
}

pub(crate) fn print(output: Output, profiles: &[Profile]) -> Result<()> {
    super::print_list(output, "ProfileList", profiles.iter().map(to_json).collect(), || {
        let mut table =
            Table::new(&["NAME", "FOR", "OPTIONS", "BY", "DESCRIPTION"]).with_wide_only_columns(&["BY"]);
        for profile in profiles.iter().map(to_json) {
            let first_line =
                profile.instructions.as_ref().and_then(|text| text.lines().next()).unwrap_or("-");
            let description = profile.description.as_deref().unwrap_or(first_line);
            let options =
                if profile.options.is_empty() { "-".into() } else { command_line(&profile.options) };
            table.add_row(
                [profile.name.as_str(), &audience(&profile), &options, &profile.set_by, description]
                    .map(Into::into)
                    .into(),
            );
        }
        table
    })
}

pub(crate) fn print_details(output: Output, profiles: &[Profile]) -> Result<()> {
    let all = Vec::from_iter(profiles.iter().map(to_json));
    if output == Output::Json {
        return json::print(&List::new("ProfileList", all));
    }
    let details = |profile: &ProfileJson| {
        let rows = [
            ("name", profile.name.clone()),
            ("for", audience(profile)),
            ("description", profile.description.clone().unwrap_or_default()),
            (
                "options",
                if profile.options.is_empty() { String::new() } else { command_line(&profile.options) },
            ),
            ("set by", format!("{} at {}", profile.set_by, profile.set_at.as_deref().unwrap_or_default())),
        ];
        let rows = Vec::from_iter(
            rows.into_iter().filter(|(_, value)| !value.is_empty()).map(|(name, value)| (name, value.into())),
        );
        let instructions = profile
            .instructions
            .as_ref()
            .map(|text| format!("\n{}\n", sanitized(text.as_bytes()).trim_end()));
        format_fields(&rows) + &instructions.unwrap_or_default()
    };
    super::print(&Vec::from_iter(all.iter().map(details)).join("\n"))
}
