//! The `kill` command, which stops runners with their whole process trees, and waits until the trees are gone. A runner is "lost"
//! when its host is silent, so that the cluster does not know whether it still runs.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use stratavore_proto::v1::{KillRunnersRequest, KillRunnersResponse, Runner, RunnerFilter, RunnerState};
use uuid::Uuid;

use super::watch::Changes;
use super::{OK, confirm_or_abort};
use crate::app::App;
use crate::client;
use crate::complete;
use crate::errors::{Exit, Failure, Result};
use crate::view;

/// How long to wait for the runners to end, unless `--timeout` is given. The stop sequence (SIGINT, SIGTERM, then SIGKILL) takes under
/// ten seconds; the rest allows for the request to reach the host and its report to come back.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The reason that the cluster gives when it refuses to kill so many runners in one request.
const TOO_MANY: &str = "too_many";

#[derive(Debug, Clone, Args)]
pub(crate) struct KillArgs {
    /// Names, ids or unique id prefixes; `all` for every live runner.
    #[arg(value_name = "RUNNER", required_unless_present = "project", add = complete::runners())]
    pub(crate) targets: Vec<String>,
    /// Every live runner of a project.
    #[arg(long, value_name = "PROJECT", num_args = 0..=1, default_missing_value = "", add = complete::projects())]
    pub(crate) project: Option<String>,
    /// Send SIGKILL at once; also mark a lost runner with --on-disconnect keep as ended.
    #[arg(long)]
    pub(crate) force: bool,
    /// Do not ask before a bulk kill.
    #[arg(short = 'y', long)]
    pub(crate) yes: bool,
    /// Idempotency key.
    #[arg(long, value_name = "UUID")]
    pub(crate) request_id: Option<Uuid>,
}

/// The runners that the command line selects.
#[derive(Debug, PartialEq, Eq)]
enum Targets {
    Named(Vec<String>),
    Project(String),
    All,
}

impl Targets {
    fn of(args: &KillArgs) -> Result<Self> {
        match (args.targets.as_slice(), args.project.as_deref()) {
            ([], None | Some("")) => Err(Failure::usage("no runner is named")
                .cause("kill takes runners, --project PROJECT or all")
                .next("stratavore kill --help")),
            ([], Some(project)) => Ok(Self::Project(project.to_owned())),
            // Older documentation uses the form `kill PROJECT --project`.
            ([project], Some("")) => Ok(Self::Project(project.clone())),
            ([all], None) if all == "all" => Ok(Self::All),
            (named, None) => Ok(Self::Named(named.to_vec())),
            (_, Some(_)) => Err(Failure::usage("runner names cannot be combined with --project")
                .cause("a bulk kill takes every live runner of the project")
                .next("stratavore kill --help")),
        }
    }

    fn description(&self) -> String {
        match self {
            Self::Named(names) => names.join(", "),
            Self::Project(project) => format!("every runner of {project}"),
            Self::All => "every runner".to_owned(),
        }
    }
}

/// Kills the selected runners and waits until they have ended.
///
/// # Errors
/// Fails with exit code 8 when a process tree is not gone in time, and when the cluster refuses the request.
pub(crate) async fn run(app: &App, args: KillArgs) -> Result<ExitCode> {
    let targets = Targets::of(&args)?;
    if targets == Targets::All {
        refuse_ambiguous_all(app).await?;
    }
    confirm(app, &args, &targets)?;
    let timeout = app.globals.timeout.unwrap_or(TIMEOUT);
    let mut deadline = tokio::time::Instant::now() + timeout;
    let operation = format!("kill {}", targets.description());
    let answer = match request_kill(app, &targets, args.force, args.request_id).await {
        Err(refused) if refused.reason() == TOO_MANY && !matches!(targets, Targets::Named(_)) => {
            kill_pending(app, &targets).await?;
            deadline = tokio::time::Instant::now() + timeout;
            request_kill(app, &targets, args.force, args.request_id).await?
        }
        answer => answer?,
    };
    if args.force && answer.runners.iter().any(was_lost) {
        view::print_message("a lost runner's record is closed; its process dies when its host returns");
    }
    let mut stopping = StoppingRunners::new(answer.runners);
    if !stopping.all_ended() {
        let waited = tokio::time::timeout_at(deadline, wait(app, &mut stopping)).await;
        if let Ok(result) = waited {
            result?;
        }
    }
    stopping.check_all_gone(&operation)?;
    let verbose = false;
    view::runner::print(app.output(), &stopping.runners(), verbose)?;
    OK
}

/// Sends one kill request and returns the cluster's answer, without waiting for the runners to end.
async fn request_kill(
    app: &App,
    targets: &Targets,
    force: bool,
    id: Option<Uuid>,
) -> Result<KillRunnersResponse> {
    app.client()?
        .mutate(&format!("kill {}", targets.description()), id, async |channel, request_id| {
            let mut request = KillRunnersRequest { request_id, force, ..Default::default() };
            match targets {
                Targets::Named(names) => request.runners.clone_from(names),
                Targets::Project(project) => request.project.clone_from(project),
                Targets::All => request.all = true,
            }
            client::runners(channel).kill_runners(request).await
        })
        .await
}

/// Kills the pending runners (those that have no host yet) when there are too many runners for one request. It lists them a page at a
/// time, and sends one request for each project on the page.
async fn kill_pending(app: &App, targets: &Targets) -> Result<()> {
    view::print_message("too many for one request: killing the pending runners first, in batches");
    let project = if let Targets::Project(project) = targets { project.clone() } else { String::new() };
    let filter = RunnerFilter { project, states: vec![RunnerState::Pending.into()], ..Default::default() };
    let (mut page_token, mut killed) = (String::new(), 0);
    let (stale, force) = (false, false);
    loop {
        let page = crate::read::runners_page(app, &filter, stale, &page_token).await?;
        let mut projects: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for runner in page.runners {
            projects.entry(runner.project).or_default().push(runner.id);
        }
        let mut reread_page = false;
        for ids in projects.into_values() {
            match request_kill(app, &Targets::Named(ids), force, None).await {
                Ok(answer) => killed += answer.runners.len(),
                // One of the runners has ended meanwhile, which fails the whole request. Read this page again.
                Err(refused) if matches!(refused.reason(), "runner_ended" | "runner_not_found") => {
                    reread_page = true
                }
                // The user may see this project, but may not kill its runners. Skip it: `all` covers only projects where that is allowed.
                Err(refused) if refused.exit() == Exit::Permission => {}
                Err(refused) => return Err(refused),
            }
        }
        if !reread_page {
            page_token = page.next_page_token;
            if page_token.is_empty() {
                view::print_message(&format!("{killed} pending runners were killed"));
                return Ok(());
            }
        }
    }
}

/// Refuses `kill all` if a live runner is named `all`, which the first release allowed.
async fn refuse_ambiguous_all(app: &App) -> Result<()> {
    let filter = RunnerFilter { runners: vec!["all".into()], ..Default::default() };
    let stale = true;
    let (named, _) = crate::read::runners(app, &filter, stale).await.or_else(|failure| {
        if failure.exit() == Exit::NotFound { Ok(Default::default()) } else { Err(failure) }
    })?;
    named.iter().find(|runner| !view::runner::is_ended(runner)).map_or(Ok(()), |runner| {
        Err(Failure::new(Exit::Conflict, "\"all\" is ambiguous")
            .cause("a live runner has that name")
            .next(format!("name that one by its id, {}; others by their names, or by --project", runner.id)))
    })
}

/// Whether the record shows a lost runner. `state_under_lost` is the last state that such a runner had reported.
fn was_lost(runner: &Runner) -> bool {
    runner.state() == RunnerState::Lost || runner.state_under_lost() != RunnerState::Unspecified
}

/// Asks for confirmation before a bulk kill, if the command runs interactively.
fn confirm(app: &App, args: &KillArgs, targets: &Targets) -> Result<()> {
    match targets {
        Targets::Named(_) => Ok(()),
        Targets::Project(_) | Targets::All => {
            confirm_or_abort(app, args.yes, &format!("Kill {}? [y/N] ", targets.description()))
        }
    }
}

async fn wait(app: &App, stopping: &mut StoppingRunners) -> Result<()> {
    let filter = RunnerFilter { runners: stopping.ids(), include_ended: true, ..Default::default() };
    let mut changes = Changes::new(app, filter);
    while !stopping.all_ended() {
        let change = changes.next().await?;
        for runner in change.runners {
            stopping.update(runner);
        }
        for id in change.removed {
            stopping.mark_removed(&id);
        }
    }
    Ok(())
}

/// The runners that were asked to stop, by id: each one's position in the cluster's answer, and its last seen record.
#[derive(Debug)]
struct StoppingRunners(BTreeMap<String, (usize, Runner)>);

impl StoppingRunners {
    fn new(runners: Vec<Runner>) -> Self {
        Self(runners.into_iter().enumerate().map(|(at, runner)| (runner.id.clone(), (at, runner))).collect())
    }

    fn ids(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }

    fn update(&mut self, runner: Runner) {
        if let Some((_, known)) = self.0.get_mut(&runner.id) {
            *known = runner;
        }
    }

    /// Marks a runner as terminated when the cluster has removed its record: only records of ended runners are removed.
    fn mark_removed(&mut self, id: &str) {
        if let Some((_, runner)) = self.0.get_mut(id) {
            runner.set_state(RunnerState::Terminated);
        }
    }

    fn all_ended(&self) -> bool {
        self.0.values().all(|(_, runner)| view::runner::is_ended(runner))
    }

    fn runners(&self) -> Vec<Runner> {
        let mut ordered: Vec<&(usize, Runner)> = self.0.values().collect();
        ordered.sort_by_key(|(at, _)| *at);
        ordered.into_iter().map(|(_, runner)| runner.clone()).collect()
    }

    /// Succeeds only if every runner has ended and left no process behind.
    fn check_all_gone(&self, operation: &str) -> Result<()> {
        let mut causes = Vec::new();
        let mut lost = false;
        for runner in self.runners() {
            let leftovers = runner.exit.as_ref().map(|exit| exit.leftovers.join(", ")).unwrap_or_default();
            if !view::runner::is_ended(&runner) {
                let state = view::runner::state_word(runner.state());
                let cause = format!("{} is still {state} {}", runner.name, runner.reason);
                causes.push(cause.trim_end().to_owned());
                lost |= runner.state() == RunnerState::Lost;
            } else if !leftovers.is_empty() {
                causes.push(format!(
                    "{} left processes behind that could not be ended: {leftovers}",
                    runner.name
                ));
            }
        }
        if causes.is_empty() {
            return Ok(());
        }
        let next_step = if lost {
            "stratavore hosts; a lost runner stops when its host returns, --force closes its record now"
        } else {
            "repeat with --force or a longer --timeout"
        };
        Err(Failure::new(Exit::Timeout, format!("cannot {operation} in time"))
            .cause(causes.join("; "))
            .next(next_step))
    }
}

#[cfg(test)]
mod tests {
    use stratavore_proto::v1;

    use super::*;

    fn args(targets: &[&str], project: Option<&str>) -> KillArgs {
        KillArgs {
            targets: targets.iter().map(|t| (*t).to_owned()).collect(),
            project: project.map(str::to_owned),
            force: false,
            yes: false,
            request_id: None,
        }
    }

    #[test]
    fn all_three_spellings_of_a_bulk_kill() {
        assert_eq!(Targets::of(&args(&[], Some("demo"))).unwrap(), Targets::Project("demo".to_owned()));
        assert_eq!(Targets::of(&args(&["demo"], Some(""))).unwrap(), Targets::Project("demo".to_owned()));
        assert_eq!(Targets::of(&args(&["all"], None)).unwrap(), Targets::All);
        assert_eq!(
            Targets::of(&args(&["a", "b"], None)).unwrap(),
            Targets::Named(vec!["a".to_owned(), "b".to_owned()])
        );
        for wrong in [args(&[], Some("")), args(&["a"], Some("demo")), args(&["a", "b"], Some(""))] {
            assert_eq!(Targets::of(&wrong).unwrap_err().exit(), Exit::Usage);
        }
    }

    fn runner(id: &str, state: RunnerState) -> Runner {
        Runner { id: id.to_owned(), name: id.to_owned(), state: state.into(), ..Default::default() }
    }

    #[test]
    fn the_wait_ends_when_every_runner_has_ended() {
        let mut stopping =
            StoppingRunners::new(vec![runner("b", RunnerState::Running), runner("a", RunnerState::Stopping)]);
        assert!(!stopping.all_ended());
        stopping.update(runner("a", RunnerState::Terminated));
        assert_eq!(stopping.check_all_gone("kill b, a").unwrap_err().exit(), Exit::Timeout);
        stopping.mark_removed("b");
        assert!(stopping.all_ended() && stopping.check_all_gone("x").is_ok());
        assert_eq!(stopping.runners().iter().map(|r| r.id.as_str()).collect::<Vec<_>>(), ["b", "a"]);
    }

    #[test]
    fn leftover_processes_fail_the_kill_and_are_named() {
        let mut left = runner("a", RunnerState::Terminated);
        left.exit = Some(v1::Exit { leftovers: vec!["77 sleeper".to_owned()], ..Default::default() });
        let failure = StoppingRunners::new(vec![left]).check_all_gone("kill a").unwrap_err();
        assert_eq!(failure.exit(), Exit::Timeout);
        assert!(failure.render().contains("77 sleeper"), "{}", failure.render());
    }
}
