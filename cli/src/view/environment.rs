//! Prints environments as a table or as JSON.

use serde::Serialize;
use stratavore_journal::progress::format_size;
use stratavore_proto::v1::{Environment, WarmProblem};

use super::json::{self, Object, non_empty};
use super::table::{Table, stdout_width};
use super::{start, time};
use crate::args::Output;
use crate::errors::Result;

const SHORT_ID_CHARS: usize = 12;

#[derive(Debug, Serialize)]
struct ListJson<'a> {
    items: Vec<EnvironmentJson<'a>>,
    silent_hosts: &'a [String],
    problems: Vec<ProblemJson<'a>>,
}

#[derive(Debug, Serialize)]
struct EnvironmentJson<'a> {
    id: &'a str,
    project: &'a str,
    host: &'a str,
    /// `None` if it serves everybody.
    person: Option<String>,
    image: Option<String>,
    setup: &'a str,
    bytes: u64,
    files: u64,
    build_ms: u64,
    sessions: u32,
    cleared: bool,
    created_at: Option<String>,
    used_at: Option<String>,
}

#[derive(Debug, Serialize)]
struct ProblemJson<'a> {
    /// `None` if there are too few hosts.
    host: Option<String>,
    project: &'a str,
    problem: &'a str,
}

fn to_json(environment: &Environment) -> EnvironmentJson<'_> {
    EnvironmentJson {
        id: &environment.id,
        project: &environment.project,
        host: &environment.host,
        person: non_empty(&environment.person),
        image: non_empty(&environment.image),
        setup: &environment.setup,
        bytes: environment.bytes,
        files: environment.files,
        build_ms: environment.build_ms,
        sessions: environment.sessions,
        cleared: environment.cleared,
        created_at: time::format_rfc3339(environment.created_at_unix_ms),
        used_at: time::format_rfc3339(environment.used_at_unix_ms),
    }
}

pub(crate) fn print(
    output: Output,
    environments: &[Environment],
    silent_hosts: &[String],
    problems: &[WarmProblem],
) -> Result<()> {
    if output == Output::Json {
        let problems = problems
            .iter()
            .map(|WarmProblem { host, project, problem }| ProblemJson {
                host: non_empty(host),
                project,
                problem,
            })
            .collect();
        let items = environments.iter().map(to_json).collect();
        return json::print(&Object::new("EnvironmentList", ListJson { items, silent_hosts, problems }));
    }
    let mut table = Table::new(&[
        "ID", "PROJECT", "HOST", "FOR", "STATE", "SIZE", "SESSIONS", "USED", "FILES", "BUILD", "IMAGE",
        "SETUP",
    ])
    .with_wide_only_columns(&["FILES", "BUILD", "IMAGE"]);
    for environment in environments {
        let Environment { id, project, host, person, image, setup, .. } = environment;
        table.add_row(vec![
            id.get(..SHORT_ID_CHARS).unwrap_or(id).into(),
            project.into(),
            host.into(),
            if person.is_empty() { "everybody" } else { person }.into(),
            if environment.cleared { "cleared" } else { "ready" }.into(),
            format_size(environment.bytes).into(),
            environment.sessions.to_string().into(),
            time::format_age(environment.used_at_unix_ms).into(),
            environment.files.to_string().into(),
            start::format_ms(environment.build_ms).into(),
            if image.is_empty() { "-" } else { image }.into(),
            setup.into(),
        ]);
    }
    super::print(&table.render(stdout_width()))
}
