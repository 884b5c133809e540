//! `stratavore run`: asks the node for a task, follows it, and reports what has come of it.

mod changes;
mod checks;
mod continuation;
mod detach;
mod plan;
mod prompt;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use stratavore_adapter::AgentChoice;
use stratavore_checkpoint::LocalBranch;
use stratavore_proto::CheckStatus;
use stratavore_proto::v1::{Checks, CostLimit, ListAttemptsRequest, Session, StartTaskRequest};

use self::changes::Changes;
pub(super) use self::continuation::ends_by_itself;
use self::prompt::Prompt;
use super::launch::uncommitted::OnUncommitted;
use super::launch::workflow::{Attempts, parse_attempts};
use super::shared::follow::{Followed, OnInterrupt, follow};
use super::shared::questions::Questions;
use super::shared::repository::Repository;
use super::shared::task::{self, Files};
use super::shared::{chat, consent, preflight, report};
use super::wait;
use crate::app::App;
use crate::args::isolation::Isolation;
use crate::args::{Output, value};
use crate::command_line::help::heading;
use crate::errors::{Exit, Failure, OK, Result};
use crate::{complete, session, view};

/// See docs/guides/run.md. The first two are the codes of the runner.
pub(super) const CHECKS_FAILED: u8 = 10;
const NOT_PUBLISHED: u8 = 11;
const NEEDS_ANSWER: u8 = 12;
const NEEDS_REVIEW: u8 = 13;
const PUBLISHING_TIMEOUT: Duration = Duration::from_secs(180);
const PUBLISHING_PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Args)]
pub(crate) struct RunArgs {
    /// The prompt; read from stdin if omitted. To add piped input to it, pass `-` last.
    #[arg(value_name = "TASK")]
    task: Vec<String>,
    /// Send the prompt to an existing session. Without a prompt, follow its progress.
    #[arg(short = 'c', long = "continue", value_name = "SESSION", add = complete::sessions())]
    #[arg(conflicts_with_all = ["checks", "pr", "attempts", "agent", "profile", "name", "project", "isolation"])]
    session: Option<String>,
    /// A PNG or JPEG file for the model to see; can be repeated.
    #[arg(short = 'i', long = "image", value_name = "FILE")]
    images: Vec<PathBuf>,
    /// A command that must succeed, besides the checks in .stratavore.yaml.
    #[arg(long = "check", value_name = "COMMAND")]
    checks: Vec<String>,
    /// Publish the work as a pull request.
    #[arg(long)]
    pr: bool,
    /// Start from this task's work; with --pr, stack on its pull request.
    #[arg(long, value_name = "TASK", value_delimiter = ',', conflicts_with_all = ["session", "branch"], add = complete::sessions())]
    after: Vec<String>,
    /// The branch that the work is for; by default the one that you are on.
    #[arg(long, value_name = "BRANCH", conflicts_with = "session", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    branch: Option<String>,
    /// Let the pull request have your uncommitted work too, without asking.
    #[arg(long, conflicts_with = "session", help_heading = heading::PULL_REQUEST)]
    include_uncommitted: bool,
    /// Let the pull request have your other commits too, without asking.
    #[arg(long, conflicts_with = "session", help_heading = heading::PULL_REQUEST)]
    include_commits: bool,
    /// Have the agent propose a plan first, and wait for your approval.
    #[arg(long, conflicts_with_all = ["attempts", "approve"])]
    plan: bool,
    /// With --continue: begin a fresh conversation on the same files.
    #[arg(long, requires = "session", conflicts_with = "approve", help_heading = heading::SESSION)]
    fresh: bool,
    /// With --continue: end the running tool call instead of waiting for it.
    #[arg(long, requires = "session")]
    #[arg(conflicts_with_all = ["approve", "fresh", "plan", "model", "max_cost", "max_runtime"])]
    interrupt: bool,
    /// With --continue: approve the plan with this id and start the work.
    #[arg(long, value_name = "PLAN", requires = "session", conflicts_with_all = ["task", "images", "max_runtime"])]
    approve: Option<String>,
    /// Pause and ask when the task has spent this many dollars; by default quotas.max_cost_per_task of .stratavore.yaml. With --continue, it replaces the earlier limit.
    #[arg(long, value_name = "USD", value_parser = stratavore_settings::amount::parse_cost_limit)]
    max_cost: Option<u64>,
    /// Stop the task after this time, like 2h; 0 means no limit. With --continue, it replaces the earlier limit.
    #[arg(long, value_name = "DURATION", value_parser = value::parse_duration)]
    max_runtime: Option<Duration>,
    /// Make several attempts and keep the best: a count, or a list such as claude:opus,codex.
    #[arg(long, value_name = "N|LIST", value_delimiter = ',', value_parser = parse_attempts)]
    attempts: Vec<Attempts>,
    /// Print the session's name and exit without waiting.
    #[arg(short = 'd', long)]
    detach: bool,
    /// The coding agent; by default the project's.
    #[arg(long, value_parser = value::coding_agent_parser())]
    agent: Option<AgentChoice>,
    /// The model for the coding agent to use. With --continue, it replaces the earlier one.
    #[arg(long, value_name = "MODEL")]
    model: Option<String>,
    /// Name of the session; by default PROJECT-<n>.
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Use the options and instructions of this profile.
    #[arg(long, value_name = "NAME", add = complete::profiles(), help_heading = heading::SESSION)]
    profile: Option<String>,
    /// The project; by default this repository's. Outside a repository, the task starts from the project's files.
    #[arg(long, value_name = "PROJECT", add = complete::projects(), help_heading = heading::SESSION)]
    project: Option<String>,
    /// Defaults to a sandbox. With `process` or `user`, the agent asks for permissions.
    #[arg(long, value_enum, ignore_case = true, value_name = "LEVEL", help_heading = heading::SESSION)]
    isolation: Option<Isolation>,
}

pub(crate) async fn run(app: &App, mut args: RunArgs) -> Result<ExitCode> {
    loop {
        let Some(all) = Box::pin(begin_and_follow(app, &args)).await? else { return OK };
        let code = Box::pin(conclude(app, &all)).await?;
        let [only] = &all[..] else { return Ok(code) };
        let Some(next) = plan::ask(app, &only.session, args)? else { return Ok(code) };
        args = next;
    }
}

/// Returns the sessions once they have ended, or `None` with `--detach`.
async fn begin_and_follow(app: &App, args: &RunArgs) -> Result<Option<Vec<Followed>>> {
    let prompt = Prompt::read(args).await?;
    let has_prompt = prompt.is_some();
    let all = match (&args.session, prompt) {
        (Some(name), _) if let Some(id) = &args.approve => {
            vec![Box::pin(plan::approve(app, name, id, &Changes::of(args))).await?]
        }
        (Some(name), prompt) => Box::pin(continuation::begin(app, name, prompt, &Changes::of(args))).await?,
        (None, Some(prompt)) => Box::pin(start(app, args, prompt)).await?,
        (None, None) => return Err(prompt::missing()),
    };
    Box::pin(follow_to_end(app, all, args.detach, has_prompt)).await
}

/// Follows a run that has just begun without a prompt, and reports its result.
pub(super) async fn follow_and_report(app: &App, followed: Followed, detach: bool) -> Result<ExitCode> {
    let has_prompt = false;
    match Box::pin(follow_to_end(app, vec![followed], detach, has_prompt)).await? {
        Some(all) => Box::pin(conclude(app, &all)).await,
        None => OK,
    }
}

async fn follow_to_end(
    app: &App,
    mut all: Vec<Followed>,
    detach: bool,
    has_prompt: bool,
) -> Result<Option<Vec<Followed>>> {
    let name = match &all[..] {
        [first, _, ..] => first.session.attempt_of.clone(),
        one => String::from_iter(one.iter().map(|only| only.session.name.as_str())),
    };
    let names = Vec::from_iter(all.iter().map(|one| one.session.name.as_str())).join(" ");
    let commands =
        format!("`stratavore run --continue {name}` follows it, and `stratavore kill {names}` stops it");
    if detach {
        if let Some(first) = all.iter().find(|one| one.session.live) {
            view::print_message(&format!("{name}: {}", setting_of(&first.session, all.len())));
        }
        Box::pin(detach::report(app, &name, &all, &commands)).await;
        match app.output() {
            Output::Table => view::print(&format!("{name}\n"))?,
            Output::Json => {
                view::session::print(Output::Json, &Vec::from_iter(all.into_iter().map(|one| one.session)))?
            }
        }
        return Ok(None);
    }
    if let Some(first) = all.iter().find(|one| one.session.live) {
        view::print_message(&format!(
            "{name}: {}; Ctrl-C leaves it running",
            setting_of(&first.session, all.len())
        ));
    }
    let interrupt = OnInterrupt::say(format!("{name} keeps running; {commands}"));
    let ended = Box::pin(async {
        let mut questions = Questions::default();
        follow(app, &mut all, &mut questions).await?;
        // The task may have ended just before the message arrived.
        if let [only] = &all[..]
            && has_prompt
            && continuation::resume_for_waiting(app, &only.session).await?
        {
            follow(app, &mut all, &mut questions).await?;
        }
        Result::Ok(())
    });
    let timed_out = |_| {
        Failure::new(Exit::Timeout, format!("timed out: {name} has not ended"))
            .cause("--timeout has passed")
            .advise(format!("stratavore run --continue {name}"))
    };
    tokio::time::timeout(app.globals.timeout.unwrap_or(Duration::MAX), ended).await.map_err(timed_out)??;
    interrupt.cancel();
    Ok(Some(all))
}

fn setting_of(session: &Session, attempts: usize) -> String {
    let spec = session.spec.clone().unwrap_or_default();
    let program = spec.command.first().map_or("a shell", String::as_str);
    let agent = stratavore_adapter::CodingAgent::of_program(program).map_or(program, |agent| agent.label);
    let place = match crate::args::isolation::from_proto(spec.isolation()) {
        Some(Isolation::Sandbox) => "in a sandbox",
        Some(Isolation::Container) => "in a container",
        _ => "without a sandbox",
    };
    let limit = match session.cost_limit_micro_usd {
        Some(limit) if attempts > 1 => {
            format!(
                "a cost limit of {} for each of the {attempts} attempts",
                view::report::format_cost(limit)
            )
        }
        Some(limit) => format!("a cost limit of {}", view::report::format_cost(limit)),
        // In these two cases, its host may not have read the file yet.
        None if spec.session.as_ref().is_some_and(|own| own.uses_setup) => format!(
            "a cost limit of {} unless the project sets another",
            view::report::format_cost(stratavore_proposal::DEFAULT_COST_LIMIT)
        ),
        None if spec.session.as_ref().is_some_and(|own| own.origin.is_none()) => {
            "no cost limit unless its .stratavore.yaml has one".into()
        }
        None => "no cost limit".into(),
    };
    let time = Some(Duration::from_millis(spec.max_runtime_ms)).filter(|time| !time.is_zero());
    let time = time
        .map(|time| format!(" and a time limit of {}", humantime::format_duration(time)))
        .unwrap_or_default();
    let target =
        session.change.as_ref().and_then(|change| change.pull_base.as_ref().or(change.branch.as_ref()));
    let target = target.map(|branch| format!(", targeting {branch}")).unwrap_or_default();
    crate::filter::one_line(&format!("{agent} {place}{target}, with {limit}{time}"))
}

async fn start(app: &App, args: &RunArgs, prompt: Prompt) -> Result<Vec<Followed>> {
    let repository = match Repository::around(".".as_ref()) {
        Err(_) if args.project.is_some() => None,
        found => Some(found?),
    };
    let lacks_checks = repository.as_ref().map(checks::read).transpose()?.is_some_and(|all| all.is_empty());
    preflight::offer_local_cluster(app).await?;
    let project = match (&args.project, &repository) {
        (None, Some(repository)) => repository.project(app).await?,
        (named, _) => named.clone().unwrap_or_default(),
    };
    // It starts from the files of those tasks, and the repository only names the project.
    let repository = repository.filter(|_| args.after.is_empty());
    let on_uncommitted = OnUncommitted::from_option(args.include_uncommitted);
    let files =
        if repository.is_some() { Files::CurrentRepository(on_uncommitted) } else { Files::NotFromHere };
    let mut request = to_request(args, project);
    preflight::check_task(app, &request).await?;
    request.prompt = prompt.upload(app).await?;
    Box::pin(task::add_uploads(app, &mut request, files)).await?;

    let mut tasks = loop {
        let interrupt = OnInterrupt::say("the task may have started; `stratavore sessions` shows it".into());
        let started = Box::pin(task::start(app, &request)).await;
        interrupt.cancel();
        if !consent::is_given(app, &started, consent::FOREIGN_COMMITS)? {
            break started?.tasks;
        }
        request.include_commits = true;
    };
    // No host has reported the uploaded branch yet.
    if let Some(local) = repository.as_ref().and_then(|_| LocalBranch::find(".".as_ref(), None).ok()?) {
        for change in tasks.iter_mut().filter_map(|task| task.change.as_mut()) {
            change.branch.get_or_insert_with(|| local.name.clone());
        }
    }
    let all = Vec::from_iter(tasks.into_iter().map(Followed::new));
    // The node says what becomes of a task that relies on its project's setup.
    let is_untested = |one: &Followed| {
        let settings = session::session_launch_settings(&one.session);
        settings.checks.is_none() && !settings.uses_setup
    };
    if lacks_checks && all.iter().all(is_untested) {
        view::print_message(
            "warning: this repository has no checks, so the work will not be tested; run `stratavore init` to detect the setup and checks",
        );
    }
    Ok(all)
}

fn to_request(args: &RunArgs, project: String) -> StartTaskRequest {
    StartTaskRequest {
        project,
        name: args.name.clone().unwrap_or_default(),
        agent: args.agent.map(AgentChoice::name).unwrap_or_default().into(),
        model: args.model.clone().unwrap_or_default(),
        profile: args.profile.clone().unwrap_or_default(),
        checks: (!args.checks.is_empty()).then(|| Checks { commands: args.checks.clone(), rounds: None }),
        pull_request: args.pr,
        after: args.after.clone(),
        include_uncommitted: args.include_uncommitted,
        include_commits: args.include_commits,
        branch: args.branch.clone().unwrap_or_default(),
        plan: args.plan,
        cost_limit: args.max_cost.map(|micro_usd| CostLimit { micro_usd, ..CostLimit::default() }),
        max_runtime_ms: args.max_runtime.map_or(0, to_millis),
        isolation: crate::args::isolation::to_proto(args.isolation),
        attempts: args.attempts.iter().flat_map(|attempts| attempts.0.clone()).collect(),
        ..Default::default()
    }
}

fn to_millis(time: Duration) -> u64 {
    time.as_millis().try_into().unwrap_or(u64::MAX)
}

async fn conclude(app: &App, all: &[Followed]) -> Result<ExitCode> {
    let mut chosen = all.first();
    if let [first, _, ..] = all {
        let task = session::attempts(
            app,
            ListAttemptsRequest { session: first.session.id.clone(), count_lines: false },
        )
        .await?;
        let deciding = wait::deciding_attempt(&task)?;
        chosen = all
            .iter()
            .find(|one| deciding.is_some_and(|attempt| attempt.session == one.session.id))
            .or(chosen);
    }
    let Some(chosen) = chosen else {
        return Err(Failure::new(Exit::Generic, "the cluster did not start a session"));
    };
    let session = with_pull_request(app, chosen.session.clone()).await?;
    let mut report = report::gather(app, &session, &Vec::from_iter(all.iter().map(|one| &one.session))).await;
    // A result has only the beginning of a long answer, and a chat has no result.
    if session.result.is_none() {
        report.answer.clone_from(&chosen.last_words);
    } else if let Some(whole) = chosen.answer.text()
        && report.answer.as_deref().is_some_and(|beginning| whole.starts_with(beginning))
        && chosen.answer.later_replies().len() >= report.later_replies.len()
    {
        report.answer = Some(whole.into());
        report.later_replies = chosen.answer.later_replies().to_vec();
    }
    report.billing_note.clone_from(&chosen.billing_note);
    view::print_message("");
    report.print(app.output())?;
    let was_answered =
        chosen.turn.is_some_and(|turn| turn.was_handled(&session)) && session.state != "failed";
    Ok(ExitCode::from(exit_code(&session).unwrap_or_else(|| (!was_answered).into())))
}

/// The cluster publishes when the task has ended. The result is kept, since CI may wake the session again.
async fn with_pull_request(app: &App, mut session: Session) -> Result<Session> {
    if session.result.is_none() || (session.pull.is_none() && session.attempt_of.is_empty()) {
        return Ok(session);
    }
    let began = Instant::now();
    let mut has_said = false;
    loop {
        session.pull = chat::get_with_retries(app, &session.id).await?.pull;
        if session.pull.as_ref().is_none_or(|pull| pull.state != "working")
            || began.elapsed() >= PUBLISHING_TIMEOUT
        {
            return Ok(session);
        }
        if !std::mem::replace(&mut has_said, true) {
            view::print_message("the cluster will publish the work even if you press Ctrl-C");
        }
        tokio::time::sleep(PUBLISHING_PAUSE).await;
    }
}

/// For a task that has succeeded or was accepted, by the level of its proof.
pub(super) fn exit_code_of_success(proof: &str) -> u8 {
    match proof {
        "checks_fail" => CHECKS_FAILED,
        "needs_review" => NEEDS_REVIEW,
        _ => Exit::Ok.code(),
    }
}

fn exit_code(session: &Session) -> Option<u8> {
    let result = session.result.as_ref()?;
    let is_unpublished =
        session.pull.as_ref().is_some_and(|pull| pull.url.is_empty() || pull.state == "stuck");
    Some(match result.outcome.as_str() {
        _ if result.succeeded && is_unpublished => NOT_PUBLISHED,
        _ if result.succeeded => exit_code_of_success(view::change::proof_level(session)),
        "checks_failed" => CHECKS_FAILED,
        "stopped" if result.checks.as_ref().is_some_and(|checks| checks.state() == CheckStatus::Failed) => {
            CHECKS_FAILED
        }
        "needs_answer" => NEEDS_ANSWER,
        _ => Exit::Generic.code(),
    })
}
