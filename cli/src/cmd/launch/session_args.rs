//! The options of `launch` that make the launched command a session, and the upload of what the session needs from this machine.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use stratavore_adapter::{AgentChoice, Kind, Project};
use stratavore_journal::trees::Trees;
use stratavore_journal::{Record, names, remote};
use stratavore_launch::{
    ANY_AGENT, Refusal, attempts, complete, is_plain_anywhere, is_workflow, kind_of, with_profile,
};
use stratavore_proto::v1::{self, LaunchChoices, RunnerSpec, SessionOrigin};
use stratavore_settings::project::ProjectFile;
use uuid::Uuid;

use super::LaunchArgs;
use super::uncommitted::{OnUncommitted, confirm_publishing};
use crate::app::App;
use crate::args::value;
use crate::cmd::new;
use crate::command_line::help::heading;
use crate::errors::{Failure, Result};
use crate::session::store::{Operation, Store, has_settings, preview_settings, upload_settings};
use crate::session::tree;
use crate::{cluster_reads, view};

/// Where a session's files are: in the project's directory itself, in a clone on its own branch, or in an empty directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Workspace {
    Path,
    Worktree,
    Scratch,
}

impl Workspace {
    const fn to_proto(self) -> v1::Workspace {
        match self {
            Self::Path => v1::Workspace::Path,
            Self::Worktree => v1::Workspace::Worktree,
            Self::Scratch => v1::Workspace::Scratch,
        }
    }
}

#[derive(Debug, Clone, Default, Args)]
pub(crate) struct SessionArgs {
    /// The kind of coding agent; by default it is recognised from the command. `--agent command` runs the command as it is,
    /// without treating it as a coding agent.
    #[arg(long, value_parser = value::coding_agent_parser(), help_heading = heading::SESSION)]
    pub(crate) agent: Option<AgentChoice>,
    /// Chat in lines of text instead of the coding agent's own screen: each typed line is a message.
    #[arg(long, help_heading = heading::SESSION)]
    pub(crate) chat: bool,
    /// Work in the project's directory (`path`), in a clone on its own branch (`worktree`), or in an empty directory (`scratch`);
    /// by default `path`, or `worktree` if sessions would share the directory or run with `--isolation user`.
    #[arg(long, value_enum, ignore_case = true, conflicts_with = "from", help_heading = heading::SESSION)]
    pub(crate) workspace: Option<Workspace>,
    /// Upload this directory, with its uncommitted work; the project is created if it is missing.
    #[arg(long, value_name = "DIR")]
    pub(crate) from: Option<PathBuf>,
    /// With --from: upload the whole repository that contains the directory, and work in that directory.
    #[arg(long, requires = "from", help_heading = heading::SESSION)]
    pub(crate) whole_repository: bool,
    /// In a project with a repository: start from this branch instead of the project's.
    #[arg(long, value_name = "BRANCH", conflicts_with = "from", help_heading = heading::SESSION)]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) branch: Option<String>,
    /// A shell command that must succeed before the task is done, besides the `checks` of .stratavore.yaml; can be repeated.
    #[arg(long = "check", value_name = "COMMAND")]
    pub(crate) checks: Vec<String>,
    /// How many times the coding agent may try to fix failed checks; by default 3.
    #[arg(long, value_name = "N", help_heading = heading::SESSION)]
    pub(crate) check_rounds: Option<u32>,
    /// Publish the work as a pull request on the project's forge.
    #[arg(long)]
    pub(crate) pr: bool,
    #[arg(skip)]
    pub(crate) on_uncommitted: OnUncommitted,
    /// Use the options and instructions of this profile; `stratavore profiles` lists them.
    #[arg(long, value_name = "NAME", add = crate::complete::profiles(), help_heading = heading::SESSION)]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) profile: Option<String>,
    /// Give the coding agent this prompt, and exit when it is done, like `claude -p` or `codex exec`.
    #[arg(long, value_name = "PROMPT", allow_hyphen_values = true)]
    pub(crate) task: Option<String>,
    // The rest has no option: it is set by `mcp`, `acp` and `top`.
    #[arg(skip)]
    pub(crate) needs_coding_agent: bool,
    #[arg(skip)]
    pub(crate) message: String,
    #[arg(skip)]
    pub(crate) task_if_checked: bool,
    #[arg(skip)]
    pub(crate) waits_for_busy_host: bool,
    #[arg(skip)]
    pub(crate) plan: bool,
    #[arg(skip)]
    pub(crate) repository_file: Option<Box<ProjectFile>>,
    /// Pause and ask when the task has spent this many dollars; by default quotas.max_cost_per_task of .stratavore.yaml.
    #[arg(long, value_name = "USD", value_parser = stratavore_settings::amount::parse_cost_limit, help_heading = heading::SESSION)]
    pub(crate) max_cost: Option<u64>,
    /// Like `max_cost`, but a lower limit in .stratavore.yaml wins.
    #[arg(skip)]
    pub(crate) cost_ceiling: Option<u64>,
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        Self::usage(refusal.what).cause(refusal.why).advise(refusal.next)
    }
}

/// What the person has chosen for a launch in `project`. Nothing is uploaded yet, so the origin of `--from` is empty.
pub(super) fn choices(launch: &LaunchArgs, project: Option<&v1::Project>) -> LaunchChoices {
    let args = &launch.session;
    let unnamed = if args.needs_coding_agent { ANY_AGENT } else { "" };
    let project = project.filter(|project| project.repository.is_none());
    let dir = args.from.as_deref().or_else(|| project.map(|project| Path::new(&project.path)));
    let file = dir.and_then(|dir| ProjectFile::read(dir).ok());
    let of_file =
        args.repository_file.as_deref().into_iter().chain(&file).find_map(|file| file.cost_per_task);
    let ceiling = args.cost_ceiling.map(|limit| limit.min(of_file.unwrap_or(u64::MAX)));
    let chosen = args.max_cost.or(ceiling);
    let cost_limit = chosen.or(of_file);
    let file = file.filter(|_| launch.command.is_empty());
    LaunchChoices {
        agent: args.agent.map_or(unnamed, AgentChoice::name).into(),
        chat: args.chat,
        workspace: args.workspace.map_or(v1::Workspace::Unspecified, Workspace::to_proto).into(),
        model: launch.tuning.model.clone().unwrap_or_default(),
        task: args.task.clone(),
        task_if_checked: args.task_if_checked,
        waits_for_busy_host: args.waits_for_busy_host,
        plan: args.plan,
        cost_limit: cost_limit.map(|micro_usd| v1::CostLimit {
            micro_usd,
            from_file: chosen.is_none(),
            only_lowers: args.cost_ceiling.is_some(),
        }),
        message: args.message.clone(),
        home: String::new(),
        branch: args.branch.clone().unwrap_or_default(),
        inputs: String::new(),
        checks: Some(v1::Checks { commands: args.checks.clone(), rounds: args.check_rounds })
            .filter(|checks| *checks != v1::Checks::default()),
        pull_request: args.pr,
        origin: args
            .from
            .as_ref()
            .filter(|_| launch.workflow.after.is_empty())
            .map(|_| SessionOrigin::default()),
        profile: args.profile.clone().unwrap_or_default(),
        has_agent_settings: file.is_some_and(|file| !file.model.is_empty() || file.max_tokens > 0),
        ..launch.workflow.to_choices()
    }
}

/// A project, a coding agent, the local directory, and the tree that is sent from it.
type UploadKey = (String, &'static str, Option<PathBuf>, Option<PathBuf>);

/// What has been uploaded, so that the tasks of one file send each tree once.
#[derive(Debug, Default)]
pub(super) struct Uploads(BTreeMap<UploadKey, Uploaded>);

/// The fields of [`LaunchChoices`] that name uploads.
#[derive(Debug, Clone)]
struct Uploaded {
    home: String,
    origin: Option<SessionOrigin>,
    inputs: String,
}

impl Uploads {
    async fn provide(
        &mut self,
        app: &App,
        launch: &LaunchArgs,
        kind: Kind,
        local: Option<Project>,
    ) -> Result<Uploaded> {
        let (dir, tree) = local.clone().map_or((None, None), |local| (Some(local.dir), local.uploaded));
        let key = (launch.project.clone(), kind.name(), dir, tree.clone());
        if let Some(known) = self.0.get(&key) {
            return Ok(known.clone());
        }
        let same_tree =
            self.0.iter().find(|(other, _)| (&other.0, &other.2, &other.3) == (&key.0, &key.2, &key.3));
        let origin = same_tree.and_then(|(_, other)| other.origin.clone());
        let (inputs, uploaded) =
            tokio::join!(inputs_of(tree), Box::pin(upload(app, launch, kind, local, origin)));
        let (home, origin) = uploaded?;
        let uploaded = Uploaded { home, origin, inputs: inputs.unwrap_or_default() };
        self.0.insert(key, uploaded.clone());
        Ok(uploaded)
    }
}

/// The spec of each attempt, as the node will make it of these choices. A profile that is unknown here is the node's to refuse.
pub(super) async fn expected_specs(
    app: &App,
    spec: &RunnerSpec,
    choices: &LaunchChoices,
    project: &v1::Project,
) -> Result<Vec<RunnerSpec>> {
    let profiles = if choices.profile.is_empty() {
        Vec::new()
    } else {
        cluster_reads::fetch_profiles(app, &project.name).await?
    };
    let is_in_reach = |profile: &&v1::Profile| profile.project.is_empty() || profile.project == project.name;
    let profile = profiles
        .iter()
        .filter(is_in_reach)
        .find(|profile| profile.name.eq_ignore_ascii_case(&choices.profile));
    let expected = |mut choices: LaunchChoices| {
        let mut spec = spec.clone();
        match profile.and_then(|profile| profile.options.clone()) {
            Some(options) => with_profile(&mut spec, &mut choices, options),
            None if !choices.profile.is_empty() && choices.agent.is_empty() => {
                choices.agent = ANY_AGENT.into()
            }
            None => {}
        }
        Ok(complete(spec, choices, project.into())?)
    };
    attempts(spec, choices)?.into_iter().map(expected).collect()
}

/// Uploads the person's settings for the coding agent and the `--from` directory, and returns the spec and the choices of the
/// request.
pub(super) async fn prepare_session(
    app: &App,
    launch: &LaunchArgs,
    spec: RunnerSpec,
    uploads: &mut Uploads,
) -> Result<(Option<RunnerSpec>, Option<LaunchChoices>)> {
    let from = launch.session.from.as_deref().map(tree::check_uploadable_directory).transpose()?;
    let without_project = choices(launch, None);
    if is_plain_anywhere(&spec, &without_project) {
        return Ok((Some(complete(spec, without_project, Default::default())?), None));
    }
    if let Some(from) = from.as_ref().filter(|_| !launch.dry_run) {
        new::create_project_if_missing(app, &launch.project, from, launch.count, launch.session.agent)
            .await?;
    }
    let found = cluster_reads::fetch_project_for_launch(app, &launch.project).await?;
    // With `--from`, only a dry run can lack the project. Otherwise the node reports that it is missing.
    let Some(project) = found.or_else(|| from.as_ref().map(|_| v1::Project::default())) else {
        return Ok((Some(spec), Some(without_project)));
    };
    let mut choices = choices(launch, Some(&project));
    let needs_choices = !choices.profile.is_empty() || is_workflow(&choices);
    let specs = Box::pin(expected_specs(app, &spec, &choices, &project)).await?;
    let mut expected = specs.first().cloned().unwrap_or_default();
    // A profile can ask for the pull request too.
    let publishes = expected.session.as_ref().is_some_and(|session| session.publishing.is_some());
    if let Some(dir) = from.as_ref().filter(|_| publishes && choices.after.is_empty()) {
        let local = Project { dir: dir.clone(), uploaded: None };
        let uploaded = if launch.session.whole_repository { local.root() } else { dir };
        confirm_publishing(app, uploaded, launch.session.on_uncommitted)?;
    }
    for (number, of_attempt) in specs.iter().enumerate().filter(|(_, spec)| spec.session.is_some()) {
        let local = match from.clone() {
            Some(dir) if choices.after.is_empty() => {
                Some(project_to_upload(dir, launch.session.whole_repository)?)
            }
            Some(dir) => Some(Project { dir, uploaded: None }),
            None => local_project(&project.path),
        };
        let Uploaded { home, origin, inputs } =
            uploads.provide(app, launch, kind_of(of_attempt), local).await?;
        *choices.attempts.get_mut(number).map_or(&mut choices.home, |attempt| &mut attempt.home) = home;
        (choices.origin, choices.inputs) = (origin, inputs);
    }
    // A dry run has uploaded no files, so its choices would not say that the session has files of its own.
    let lacks_files = launch.dry_run && launch.session.from.is_some();
    if lacks_files && needs_choices {
        choices.set_workspace(v1::Workspace::Worktree);
    }
    if !lacks_files || needs_choices {
        return Ok((Some(spec), Some(choices)));
    }
    if let Some(session) = &mut expected.session {
        (session.home, session.origin, session.inputs) = (choices.home, choices.origin, choices.inputs);
        // Without an origin, the dry run would be that of a launch from the repository.
        if project.repository.is_some() {
            session.set_workspace(v1::Workspace::Scratch);
        }
    }
    Ok((Some(expected), None))
}

/// The hash by which the scheduler finds hosts that have the tree's environment. A launch can do without it.
async fn inputs_of(tree: Option<PathBuf>) -> Option<String> {
    // The hash takes a look at every file.
    let may_have_setup = |tree: &PathBuf| {
        [stratavore_settings::project::NAME, ".devcontainer", ".devcontainer.json"]
            .iter()
            .any(|name| tree.join(name).exists())
    };
    let tree = tree.filter(may_have_setup)?;
    tokio::task::spawn_blocking(move || stratavore_checkpoint::inputs_hash(&tree).ok()).await.ok()?
}

/// Returns the name of the stored settings, which is empty if there are none, and the place of the uploaded directory.
async fn upload(
    app: &App,
    launch: &LaunchArgs,
    kind: Kind,
    local: Option<Project>,
    sent_already: Option<SessionOrigin>,
) -> Result<(String, Option<SessionOrigin>)> {
    if launch.dry_run {
        return preview_settings(kind, local.as_ref()).map(|()| (String::new(), None));
    }
    let project = &launch.project;
    let mut settings = match upload_settings(app, project, kind, local.as_ref()).await {
        Err(failure) if failure.reason() == "store_full" => {
            view::print_message("the store is full, so your settings are not sent; next: stratavore doctor");
            String::new()
        }
        result => result?,
    };
    let Some(local) = local.filter(|local| local.uploaded.is_some() && sent_already.is_none()) else {
        return Ok((settings, sent_already));
    };
    let origin = Box::pin(upload_initial_tree(app, project, &local)).await?;
    // No session names the settings yet, so `cluster prune` may have freed them during a long upload.
    if !settings.is_empty() && !has_settings(app, project, &settings).await {
        settings = upload_settings(app, project, kind, Some(&local)).await?;
    }
    Ok((settings, Some(origin)))
}

/// The project's directory, if this machine has it too. A colleague's does not count, since the local settings in it are theirs.
pub(crate) fn local_project(path: &str) -> Option<Project> {
    use std::os::unix::fs::MetadataExt;
    let is_own =
        |dir: &PathBuf| dir.metadata().is_ok_and(|found| found.uid() == rustix::process::getuid().as_raw());
    Some(Project { dir: Path::new(path).canonicalize().ok().filter(is_own)?, uploaded: None })
}

/// What `--from dir` uploads.
fn project_to_upload(dir: PathBuf, is_whole_repository: bool) -> Result<Project> {
    let project = Project { uploaded: Some(dir.clone()), dir };
    if is_whole_repository {
        return Ok(Project { uploaded: Some(tree::check_uploadable_directory(project.root())?), ..project });
    }
    if project.root() != project.dir && tree::check_uploadable_directory(project.root()).is_ok() {
        let note = "only this directory is sent, without git; --whole-repository sends the repository and works here";
        super::tuning::print_notes(&[note.into()]);
    }
    Ok(project)
}

/// Uploads the `--from` directory once. Returns its location in the store, from which all sessions of this launch copy their
/// files.
async fn upload_initial_tree(app: &App, project: &str, local: &Project) -> Result<SessionOrigin> {
    let from = local.uploaded.clone().unwrap_or_default();
    let start_in =
        local.dir.strip_prefix(&from).unwrap_or_else(|_| Path::new("")).to_string_lossy().into_owned();
    // The upload is stored like a session: it gets its own scope (a namespace in the store) with a journal. The journal holds
    // one checkpoint.
    let scope = format!("{}{}", names::UPLOAD_PREFIX, Uuid::now_v7());
    // A checkpoint records how many turns came before it.
    let completed_turns = 0;
    let mut checkpoint =
        tree::upload_first_checkpoint(app, Trees { scope: &scope, project }, from, completed_turns).await?;
    checkpoint.checkpoint.line.start_in = start_in;
    let mut journal = Vec::new();
    [Record::Begin(Box::default()), Record::Checkpoint(Box::new(checkpoint))]
        .iter()
        .for_each(|record| record.write(&mut journal));
    // A session has one journal for each of its starts, numbered by `epoch`. An upload has only this journal.
    let epoch = 0;
    remote::put(&Store::new(app, Operation::UploadFiles), &names::journal(&scope, epoch), &journal).await?;
    // The sessions copy the whole journal: `offset` is its end. `turn: Some(n)` would stop the copy after turn `n`.
    Ok(SessionOrigin { scope, epoch, offset: journal.len() as u64, turn: None })
}
