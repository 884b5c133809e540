//! The `kill` command, which stops runners with their whole process trees, and waits until the trees are gone.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use stratavore_proto::v1::{KillRunnersRequest, KillRunnersResponse, Runner, RunnerFilter, RunnerState};
use uuid::Uuid;

use super::watch::RunnerChanges;
use crate::app::App;
use crate::client;
use crate::complete;
use crate::errors::{Exit, Failure, OK, Result};
use crate::term::prompt::confirm_or_abort;
use crate::view;

/// How long to wait for the runners to end, unless `--timeout` is given. The stop sequence (SIGINT, SIGTERM, then SIGKILL) takes
/// under ten seconds. The remaining time is for the request to reach the host and for the host to report back.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The reason code with which the cluster refuses a kill request that selects too many runners.
const TOO_MANY_RUNNERS: &str = "too_many";

#[derive(Debug, Clone, Args)]
pub(crate) struct KillArgs {
    /// Names, ids or unique id prefixes; `all` for every live runner.
    #[arg(value_name = "RUNNER", required_unless_present = "project", add = complete::runners())]
    pub(crate) targets: Vec<String>,
    /// Kill every live runner of this project.
    #[arg(long, value_name = "PROJECT", num_args = 0..=1, default_missing_value = "", add = complete::projects())]
    pub(crate) project: Option<String>,
    /// Send SIGKILL at once. If a lost runner was launched with --on-disconnect keep, record it as ended without waiting for its
    /// host.
    #[arg(long)]
    pub(crate) force: bool,
    /// Do not ask for confirmation before killing all runners, or all runners of a project.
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
    fn from_args(args: &KillArgs) -> Result<Self> {
        match (args.targets.as_slice(), args.project.as_deref()) {
            ([], None | Some("")) => Err(Failure::usage("no runner is named")
                .cause("`kill` needs runner names, --project PROJECT, or the word `all`")
                .advise("stratavore kill --help")),
            ([], Some(project)) => Ok(Self::Project(project.to_owned())),
            // Older documentation uses the form `kill PROJECT --project`. A `--project` without a value is parsed as "".
            ([project], Some("")) => Ok(Self::Project(project.clone())),
            ([all], None) if all == "all" => Ok(Self::All),
            (named, None) => Ok(Self::Named(named.to_vec())),
            (_, Some(_)) => Err(Failure::usage("runner names cannot be combined with --project")
                .cause("--project already selects every live runner of the project")
                .advise("stratavore kill --help")),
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
/// Fails if the cluster refuses the request. Fails with exit code 8 if a process tree is not gone in time.
pub(crate) async fn run(app: &App, args: KillArgs) -> Result<ExitCode> {
    let targets = Targets::from_args(&args)?;
    if targets == Targets::All {
        refuse_ambiguous_all(app).await?;
    }
    confirm_bulk_kill(app, &args, &targets)?;
    let timeout = app.globals.timeout.unwrap_or(TIMEOUT);
    let mut deadline = tokio::time::Instant::now() + timeout;
    let operation = format!("kill {}", targets.description());
    let answer = match request_kill(app, &targets, args.force, args.request_id).await {
        Err(refused) if refused.reason() == TOO_MANY_RUNNERS && !matches!(targets, Targets::Named(_)) => {
            kill_pending(app, &targets).await?;
            // The time spent on the pending runners does not count towards the timeout.
            deadline = tokio::time::Instant::now() + timeout;
            request_kill(app, &targets, args.force, args.request_id).await?
        }
        answer => answer?,
    };
    if args.force && answer.runners.iter().any(was_ended_while_lost) {
        view::print_message("a lost runner is now recorded as ended; its process dies when its host returns");
    }
    let mut stopping = StoppingRunners::new(answer.runners);
    if !stopping.all_ended() {
        let waited = tokio::time::timeout_at(deadline, wait_until_ended(app, &mut stopping)).await;
        // A timeout is ignored here, because `check_all_gone` reports the runners that have not ended.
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
    chosen_request_id: Option<Uuid>,
) -> Result<KillRunnersResponse> {
    app.client()?
        .mutate(&format!("kill {}", targets.description()), chosen_request_id, async |channel, request_id| {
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

/// Kills the pending runners, so that fewer runners are left for the final kill request. It lists the pending runners a page at
/// a time, and sends one request for each project on the page.
async fn kill_pending(app: &App, targets: &Targets) -> Result<()> {
    view::print_message(
        "there are too many runners for one request: killing the pending runners first, in batches",
    );
    let project = if let Targets::Project(project) = targets { project.clone() } else { String::new() };
    let filter = RunnerFilter { project, states: vec![RunnerState::Pending.into()], ..Default::default() };
    let (mut page_token, mut killed) = (String::new(), 0);
    let (allow_stale, force) = (false, false);
    loop {
        let page = crate::cluster_reads::fetch_runners_page(app, &filter, allow_stale, &page_token).await?;
        let mut ids_by_project: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for runner in page.runners {
            ids_by_project.entry(runner.project).or_default().push(runner.id);
        }
        let mut reread_page = false;
        for ids in ids_by_project.into_values() {
            match request_kill(app, &Targets::Named(ids), force, None).await {
                Ok(answer) => killed += answer.runners.len(),
                // One of the runners has ended meanwhile, which fails the whole request. Read this page again.
                Err(refused) if matches!(refused.reason(), "runner_ended" | "runner_not_found") => {
                    reread_page = true
                }
                // The user is allowed to see this project, but not to kill its runners. Skip the project, because `kill all`
                // covers only the runners that the user is allowed to kill.
                Err(refused) if refused.exit_status() == Exit::Permission => {}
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

/// Refuses `kill all` if a live runner is named `all`. The name is reserved, but a stored runner can have it.
async fn refuse_ambiguous_all(app: &App) -> Result<()> {
    let filter = RunnerFilter { runners: vec!["all".into()], ..Default::default() };
    let allow_stale = true;
    let (named, _) =
        crate::cluster_reads::fetch_runners(app, &filter, allow_stale).await.or_else(|failure| {
            if failure.exit_status() == Exit::NotFound { Ok(Default::default()) } else { Err(failure) }
        })?;
    named.iter().find(|runner| !view::runner::is_ended(runner)).map_or(Ok(()), |runner| {
        Err(Failure::new(Exit::Conflict, "\"all\" is ambiguous").cause("a live runner has that name").advise(
            format!(
                "to kill that runner, use its id {}; to kill others, use their names or --project",
                runner.id
            ),
        ))
    })
}

/// Whether a forced kill has recorded the runner as ended while its host was unreachable.
fn was_ended_while_lost(runner: &Runner) -> bool {
    runner.reason == "closed_while_lost"
}

/// Asks for confirmation before killing all runners or all runners of a project, if the command runs interactively.
fn confirm_bulk_kill(app: &App, args: &KillArgs, targets: &Targets) -> Result<()> {
    match targets {
        Targets::Named(_) => Ok(()),
        Targets::Project(_) | Targets::All => {
            confirm_or_abort(app, args.yes, &format!("Kill {}? [y/N] ", targets.description()))
        }
    }
}

async fn wait_until_ended(app: &App, stopping: &mut StoppingRunners) -> Result<()> {
    let filter = RunnerFilter { runners: stopping.ids(), include_ended: true, ..Default::default() };
    let mut changes = RunnerChanges::new(app, filter);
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

/// The runners that were asked to stop, by id. Each value is a pair: the runner's position in the answer to the kill request, and
/// the runner's latest record.
#[derive(Debug)]
struct StoppingRunners(BTreeMap<String, (usize, Runner)>);

impl StoppingRunners {
    fn new(runners: Vec<Runner>) -> Self {
        Self(
            runners
                .into_iter()
                .enumerate()
                .map(|(position, runner)| (runner.id.clone(), (position, runner)))
                .collect(),
        )
    }

    fn ids(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }

    fn update(&mut self, runner: Runner) {
        if let Some((_, known)) = self.0.get_mut(&runner.id) {
            *known = runner;
        }
    }

    /// Handles the removal of a runner's record from the cluster. The runner counts as terminated, because the cluster removes
    /// only the records of ended runners.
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
        ordered.sort_by_key(|(position, _)| *position);
        ordered.into_iter().map(|(_, runner)| runner.clone()).collect()
    }

    /// Succeeds only if every runner has ended and left no process behind.
    fn check_all_gone(&self, operation: &str) -> Result<()> {
        let mut causes = Vec::new();
        let mut any_lost = false;
        for runner in self.runners() {
            let leftovers = runner.exit.as_ref().map(|exit| exit.leftovers.join(", ")).unwrap_or_default();
            if !view::runner::is_ended(&runner) {
                let state = view::runner::state_word(runner.state());
                let cause = format!("{} is still {state} {}", runner.name, runner.reason);
                causes.push(cause.trim_end().to_owned());
                any_lost |= runner.state() == RunnerState::Lost;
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
        let next_step = if any_lost {
            "run `stratavore hosts`; a lost runner stops when its host returns, or use --force to record it as ended now"
        } else {
            "repeat with --force or a longer --timeout"
        };
        Err(Failure::new(Exit::Timeout, format!("cannot {operation} in time"))
            .cause(causes.join("; "))
            .advise(next_step))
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
    fn arguments_select_a_project_all_runners_or_named_runners() {
        assert_eq!(
            Targets::from_args(&args(&[], Some("demo"))).unwrap(),
            Targets::Project("demo".to_owned())
        );
        assert_eq!(
            Targets::from_args(&args(&["demo"], Some(""))).unwrap(),
            Targets::Project("demo".to_owned())
        );
        assert_eq!(Targets::from_args(&args(&["all"], None)).unwrap(), Targets::All);
        assert_eq!(
            Targets::from_args(&args(&["a", "b"], None)).unwrap(),
            Targets::Named(vec!["a".to_owned(), "b".to_owned()])
        );
        for wrong in [args(&[], Some("")), args(&["a"], Some("demo")), args(&["a", "b"], Some(""))] {
            assert_eq!(Targets::from_args(&wrong).unwrap_err().exit_status(), Exit::Usage);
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
        assert_eq!(stopping.check_all_gone("kill b, a").unwrap_err().exit_status(), Exit::Timeout);
        stopping.mark_removed("b");
        assert!(stopping.all_ended() && stopping.check_all_gone("x").is_ok());
        assert_eq!(stopping.runners().iter().map(|r| r.id.as_str()).collect::<Vec<_>>(), ["b", "a"]);
    }

    #[test]
    fn leftover_processes_fail_the_kill_and_are_named() {
        let mut ended = runner("a", RunnerState::Terminated);
        ended.exit = Some(v1::Exit { leftovers: vec!["77 sleeper".to_owned()], ..Default::default() });
        let failure = StoppingRunners::new(vec![ended]).check_all_gone("kill a").unwrap_err();
        assert_eq!(failure.exit_status(), Exit::Timeout);
        insta::assert_snapshot!("leftover_processes", failure.render());
    }
}
