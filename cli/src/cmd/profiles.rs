//! `stratavore profiles`: sets, removes, lists and shows named sets of launch options and instructions.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use stratavore_adapter::AgentChoice;
use stratavore_proto::v1::{self, Profile, ProfileOptions, RemoveProfileRequest, SetProfileRequest};

use super::constraints::ConstraintArgs;
use super::launch::tuning::TuningArgs;
use crate::app::App;
use crate::args::isolation::IsolationArgs;
use crate::args::value;
use crate::command_line::help::heading;
use crate::errors::{Exit, Failure, OK, Result};
use crate::{client, cluster_reads, complete, view};

/// As the cluster has it for a launch.
const INSTRUCTIONS_BYTES_MAX: usize = 16 << 10;

#[derive(Debug, Clone, Args)]
pub(crate) struct ProfilesArgs {
    /// A profile of this project, for everybody who works in it. The default is one of your own, for all projects.
    #[arg(long, global = true, value_name = "PROJECT", add = complete::projects())]
    project: Option<String>,
    /// A profile of the cluster, for everybody.
    #[arg(long, global = true, conflicts_with = "project")]
    everybody: bool,
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, Clone, Subcommand)]
enum Action {
    /// Create a profile, or replace it as a whole. Its options are those of `launch`.
    #[command(
        after_help = "Example:\n  stratavore profiles set reviewer --project web --instructions-file review.md --token-limit 2M"
    )]
    Set(Box<SetArgs>),
    /// List the profiles. If several have the same name, a launch uses your own before the project's.
    #[command(after_help = "Example:\n  stratavore profiles list --project web")]
    List,
    /// Show a profile with its instructions.
    #[command(after_help = "Example:\n  stratavore profiles show reviewer")]
    Show {
        /// The profile's name.
        #[arg(add = complete::profiles())]
        name: String,
    },
    /// Remove a profile. Existing sessions and schedules keep their copy of it.
    #[command(after_help = "Example:\n  stratavore profiles remove reviewer")]
    Remove {
        /// The profile's name.
        #[arg(add = complete::profiles())]
        name: String,
    },
}

#[derive(Debug, Clone, Args)]
struct SetArgs {
    /// The profile's name, such as reviewer.
    name: String,
    /// A one-line description of the profile.
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    description: String,
    /// Instructions that the coding agent gets in every turn.
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    instructions: Option<String>,
    /// Read the instructions from this file; `-` is stdin.
    #[arg(long, value_name = "FILE", conflicts_with = "instructions")]
    instructions_file: Option<PathBuf>,
    /// The kind of coding agent.
    #[arg(long, value_parser = value::coding_agent_parser(), help_heading = heading::SESSION)]
    agent: Option<AgentChoice>,
    #[command(flatten)]
    tuning: TuningArgs,
    #[command(flatten)]
    isolation: IsolationArgs,
    /// A shell command that must succeed before a task is done; can be repeated.
    #[arg(long = "check", value_name = "COMMAND", help_heading = heading::SESSION)]
    checks: Vec<String>,
    /// How many times the coding agent may try to fix failed checks.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(..=20), help_heading = heading::SESSION)]
    check_rounds: Option<u32>,
    /// Publish the work as a pull request.
    #[arg(long, help_heading = heading::SESSION)]
    pr: bool,
    /// Set an environment variable. Anyone who can use the profile can read it, so store keys with `stratavore secrets`.
    #[arg(short = 'e', long = "env", value_name = "KEY=VALUE", value_parser = value::parse_env_var, help_heading = heading::PROCESS)]
    env: Vec<(String, String)>,
    /// Stop the runner after this time.
    #[arg(long, value_name = "DURATION", value_parser = value::parse_duration, help_heading = heading::PROCESS)]
    max_runtime: Option<Duration>,
    /// Only on hosts with this label.
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = value::parse_key_value, help_heading = heading::PLACEMENT)]
    labels: Vec<(String, String)>,
    /// Reserve and limit CPU: 2, 0.5, 500m.
    #[arg(long, value_name = "CORES", value_parser = value::parse_cpu_milli, help_heading = heading::PLACEMENT)]
    cpu: Option<u32>,
    /// Reserve and limit memory: 512M, 2G.
    #[arg(long, value_name = "BYTES", value_parser = value::parse_size, help_heading = heading::PLACEMENT)]
    memory: Option<u64>,
    #[command(flatten)]
    constraints: ConstraintArgs,
    /// The priority in the queue, from -9 to 9. Launching with a priority above 0 requires the operator role.
    #[arg(long, default_value_t = 0, value_name = "N", allow_negative_numbers = true, value_parser = clap::value_parser!(i32).range(-9..=9))]
    #[arg(help_heading = heading::QUEUE)]
    priority: i32,
    /// The command, unless a launch has one.
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
}

impl SetArgs {
    fn instructions(&self) -> Result<String> {
        let unusable = |cause: String| Failure::usage("cannot use the instructions").cause(cause);
        // `None` if the file is too large to read.
        let text = match &self.instructions_file {
            None => Some(self.instructions.clone().unwrap_or_default()),
            Some(path) => {
                stratavore_settings::file::read(if path == "-" { Path::new("/dev/stdin") } else { path })
                    .map_err(|error| {
                        unusable(format!("{}: {error}", path.display()))
                            .advise("name a text file in UTF-8 or UTF-16")
                    })?
            }
        };
        let text = text.map(|text| text.replace("\r\n", "\n").replace('\r', "\n").trim().to_owned());
        text.filter(|text| text.len() <= INSTRUCTIONS_BYTES_MAX && !text.contains('\0')).ok_or_else(|| {
            unusable("they are longer than 16 KiB, or are not text".into())
                .advise("put long texts into the repository, and name the file")
        })
    }

    fn options(self) -> Result<ProfileOptions> {
        self.tuning.check()?;
        let mut walls = v1::RunnerSpec::default();
        self.isolation.apply_to(&mut walls);
        Ok(ProfileOptions {
            instructions: self.instructions()?,
            agent: self.agent.map_or("", AgentChoice::name).into(),
            model: self.tuning.model.unwrap_or_default(),
            command: self.command,
            token_limit: self.tuning.token_limit.unwrap_or_default(),
            isolation: walls.isolation,
            image: walls.image,
            unattended: walls.unattended,
            checks: Some(v1::Checks { commands: self.checks, rounds: self.check_rounds })
                .filter(|checks| *checks != v1::Checks::default()),
            pull_request: self.pr,
            env: self.env.into_iter().map(|(name, value)| v1::EnvVar { name, value }).collect(),
            labels: self.labels.into_iter().collect(),
            cpu_milli: self.cpu.unwrap_or_default(),
            memory_bytes: self.memory.unwrap_or_default(),
            max_runtime_ms: self
                .max_runtime
                .map_or(0, |limit| u64::try_from(limit.as_millis()).unwrap_or(u64::MAX)),
            priority: self.priority,
            constraints: self.constraints.to_proto(),
        })
    }
}

pub(crate) async fn run(app: &App, args: ProfilesArgs) -> Result<ExitCode> {
    let (project, scope) =
        (args.project.unwrap_or_default(), String::from(if args.everybody { "cluster" } else { "" }));
    let mut shown = None;
    match args.action.unwrap_or(Action::List) {
        Action::Set(set) => {
            let (name, description, project) = (set.name.clone(), set.description.clone(), project.clone());
            let profile = Some(Profile {
                name,
                scope,
                project,
                description,
                options: Some(set.options()?),
                ..Profile::default()
            });
            let call = async |channel, request_id| {
                client::profiles(channel)
                    .set_profile(SetProfileRequest { request_id, profile: profile.clone() })
                    .await
            };
            Box::pin(app.client()?.mutate("set the profile", None, call)).await?;
        }
        Action::Remove { name } => {
            let request =
                RemoveProfileRequest { request_id: String::new(), name, scope, project: project.clone() };
            let call = async |channel, request_id| {
                client::profiles(channel)
                    .remove_profile(RemoveProfileRequest { request_id, ..request.clone() })
                    .await
            };
            app.client()?.mutate("remove the profile", None, call).await?;
        }
        Action::Show { name } => shown = Some(name),
        Action::List => {}
    }
    let mut profiles = cluster_reads::fetch_profiles(app, &project).await?;
    profiles.retain(|profile| !args.everybody || profile.scope == "cluster");
    let Some(name) = shown else { return view::profile::print(app.output(), &profiles).and(OK) };
    profiles.retain(|profile| profile.name.eq_ignore_ascii_case(&name));
    if profiles.is_empty() {
        return Err(Failure::new(Exit::NotFound, format!("cannot show {name}"))
            .cause("there is no such profile")
            .advise("stratavore profiles"));
    }
    view::profile::print_details(app.output(), &profiles).and(OK)
}
