//! Starts the project's setup task or joins the one that runs, and follows it to its report.

use std::collections::BTreeSet;

use stratavore_adapter::{AgentChoice, Kind};
use stratavore_proposal::NewFiles;
use stratavore_proto::v1::{
    FailingTests, GetSetupRequest, ProjectSetup, ResolveLaunchRequest, Session, SetupOrder, SetupRepair,
    SetupReport, StartSetupRequest, StartSetupResponse, Upload,
};

use super::{InitArgs, files, print_notes, say, show};
use crate::app::App;
use crate::args::isolation::{self, Isolation};
use crate::cmd::launch::uploads::{self, Uploaded, Uploads};
use crate::cmd::launch::{god_reason, tuning};
use crate::cmd::shared::follow::{Followed, OnInterrupt, follow};
use crate::cmd::shared::questions::{Destinations, Questions};
use crate::cmd::shared::repository::Repository;
use crate::cmd::shared::{preflight, report};
use crate::errors::Result;
use crate::session::{self, failed_to};
use crate::term::prompt::{Usually, offer};
use crate::view::report::format_cost;
use crate::{client, view};

/// What the next setup task is asked for.
pub(super) struct Setup<'a> {
    pub(super) app: &'a App,
    pub(super) args: &'a InitArgs,
    pub(super) project: &'a str,
    pub(super) level: Isolation,
    pub(super) order: SetupOrder,
    /// They are added to the uploaded repository, or replace its project file.
    pub(super) files: NewFiles,
    /// Why the project's coding agent cannot work.
    pub(super) agent_problem: Option<String>,
    agent: Kind,
    /// What this `init` may still spend, in millionths of a dollar.
    budget: u64,
    questions: Questions,
}

/// A setup task that has ended.
pub(super) struct Ended {
    pub(super) session: Session,
    pub(super) report: SetupReport,
}

impl Ended {
    pub(super) fn of(session: Session) -> Self {
        let result = session.result.as_ref();
        let report = result.and_then(|result| result.report.as_ref()?.setup.as_deref().cloned());
        let report = report.unwrap_or_else(|| {
            let reason = result.map(|result| result.reason.as_str()).filter(|reason| !reason.is_empty());
            let failure = reason.unwrap_or("its host has reported no result").into();
            SetupReport { failure, ..SetupReport::default() }
        });
        Self { session, report }
    }

    pub(super) fn is_proven(&self) -> bool {
        self.report.failure.is_empty()
    }

    pub(super) fn has_used_model(&self) -> bool {
        session::latest_report(&self.session).output_tokens > 0
    }

    /// Shows what it has tried, and what that has cost.
    pub(super) async fn print(&self, app: &App) {
        print_notes(&self.report.notes);
        if !self.is_proven() && !self.report.output.trim().is_empty() {
            say(&format!("`stratavore logs {}` shows the full output. It ends with:", self.session.name));
            let lines = self.report.output.trim_end().lines().map(|line| format!("| {line:.200}"));
            show(&Vec::from_iter(lines).join("\n"));
        }
        if self.has_used_model() {
            let report = Box::pin(report::gather(app, &self.session, &[&self.session])).await;
            // It names what still does not run, and the destinations that it needs.
            if let Some(answer) = &report.answer {
                say(&format!("the coding agent of {} says:", self.session.name));
                show(&format!("| {}", answer.trim().replace('\n', "\n| ")));
            }
            say(&format!("cost: {}", report.cost_text()));
        }
    }
}

pub(super) async fn fetch(app: &App, project: &str) -> Result<ProjectSetup> {
    let request = GetSetupRequest { project: project.into() };
    let call = async |channel| client::setups(channel).get_setup(request.clone()).await;
    Box::pin(app.client()?.read(&format!("read the setup of {project}"), call)).await
}

impl<'a> Setup<'a> {
    /// Fails if no host could run it. The project need not exist yet.
    pub(super) async fn new(app: &'a App, args: &'a InitArgs, project: &'a str) -> Result<Self> {
        let mut question = ResolveLaunchRequest { project: project.into(), ..Default::default() };
        let mut resolved = preflight::resolve(app, &question).await?;
        // A draft is tried in a sandbox even if the project's tasks get none.
        if !isolation::is_sandboxed(resolved.isolation()) {
            question.isolation = isolation::to_proto(Some(Isolation::Sandbox));
            resolved = preflight::resolve(app, &question).await?;
        }
        if !args.repair {
            question.agent = Kind::Command.name().into();
        }
        Box::pin(preflight::check(app, &question)).await?;
        let obstacle = resolved.obstacles.first().filter(|_| !args.repair);

        let mut order = SetupOrder { waive: args.waive.clone(), ..SetupOrder::default() };
        if args.repair {
            order.set_repair(SetupRepair::Always);
        } else if args.no_repair || obstacle.is_some() {
            order.set_repair(SetupRepair::Never);
        }
        order.set_failing_tests(if args.record_failures {
            FailingTests::Record
        } else {
            FailingTests::Refuse
        });
        let mut questions = Questions::default();
        questions.destinations = Some(Destinations::default());
        Ok(Self {
            app,
            args,
            project,
            level: isolation::from_proto(resolved.isolation()).unwrap_or(Isolation::Sandbox),
            order,
            files: NewFiles::new(),
            agent_problem: obstacle.map(|obstacle| obstacle.what.clone()),
            agent: AgentChoice::parse(&resolved.agent).map_or(Kind::DEFAULT_AGENT, AgentChoice::kind),
            budget: 0,
            questions,
        })
    }

    /// Returns what the cluster knows of the project's setup, and takes the cost limit from that.
    pub(super) async fn read_state(&mut self) -> Result<ProjectSetup> {
        let state = fetch(self.app, self.project).await?;
        self.budget = self.args.repair_limit.unwrap_or(state.cost_limit_micro_usd);
        Ok(state)
    }

    pub(super) fn may_repair(&self) -> bool {
        self.order.repair() != SetupRepair::Never
    }

    /// Whether a setup that the cluster has started by itself does all that the person has asked for.
    pub(super) fn is_plain(&self) -> bool {
        let InitArgs { repair, record_failures, resume, waive, allow, .. } = self.args;
        !(*repair || *record_failures || *resume)
            && [waive, allow, &self.order.workspace_lines].iter().all(|list| list.is_empty())
    }

    /// Whether `task` was started on the project's own files, with options that cover the person's.
    pub(super) fn has_ordered(&self, task: &Session) -> bool {
        let own = session::session_launch_settings(task);
        let is_enough = |order: &SetupOrder| *order == self.order || (order.is_automatic && self.is_plain());
        own.origin.is_none() && own.setup.as_deref().is_some_and(is_enough)
    }

    pub(super) fn refuse(&mut self, entries: Vec<String>) {
        self.questions.destinations.get_or_insert_default().refused.extend(entries);
    }

    /// The destinations that the person or the cluster has refused.
    pub(super) fn refused(&self, ended: &Ended) -> BTreeSet<String> {
        let of_person = self.questions.destinations.iter().flat_map(|known| &known.refused);
        let of_host = ended.report.refused.iter().map(|entry| entry.trim_end_matches(":443"));
        of_person.map(String::as_str).chain(of_host).map(String::from).collect()
    }

    /// Without a `repository`, the task gets the project's own files.
    pub(super) async fn start(&self, repository: Option<&Repository>) -> Result<StartSetupResponse> {
        let mut request = StartSetupRequest {
            project: self.project.into(),
            order: Some(self.order.clone()),
            cost_limit_micro_usd: self.may_repair().then_some(self.budget),
            isolation: isolation::to_proto(Some(self.level)),
            god: god_reason(self.app)?,
            ..Default::default()
        };
        if let Some(repository) = repository {
            Box::pin(self.upload(repository, &mut request)).await?;
        }
        let call = async |channel, request_id| {
            client::setups(channel).start_setup(StartSetupRequest { request_id, ..request.clone() }).await
        };
        let interrupt = OnInterrupt::say("the setup may have started; `stratavore init` follows it".into());
        let operation = format!("set up {}", self.project);
        let started = Box::pin(self.app.client()?.mutate(&operation, None, call)).await;
        interrupt.cancel();
        started.inspect(|started| tuning::print_notes(&started.notes))
    }

    async fn upload(&self, repository: &Repository, request: &mut StartSetupRequest) -> Result<()> {
        let action = "copy the repository";
        let temp = tempfile::TempDir::with_prefix("stratavore-").map_err(failed_to(action))?;
        let mut dir = repository.root.clone();
        if !self.files.is_empty() {
            dir = temp.path().join(self.project);
            let (source, copy) = (repository.root.clone(), dir.clone());
            let branch = format!("setup-{:.6}", uuid::Uuid::new_v4().to_string());
            let clone = move || stratavore_checkpoint::clone_work_tree(&source, &copy, &branch);
            let cloned = tokio::task::spawn_blocking(clone).await.map_err(failed_to(action))?;
            if let Some(notice) = cloned.map_err(failed_to(action))? {
                say(&notice);
            }
            files::write_into(&dir, &self.files).map_err(failed_to(action))?;
        }
        let is_whole_repository = true;
        let file = uploads::project_file(&dir, is_whole_repository, &request.god)?;
        let local = uploads::project_to_upload(dir, is_whole_repository)?;
        let kind = if self.may_repair() { self.agent } else { Kind::Command };
        let Uploaded { home, origin, inputs } =
            Uploads::default().provide(self.app, self.project, kind, Some(&local)).await?;
        request.home = home;
        request.upload = Some(Upload { origin, inputs, file, ..Upload::default() });
        Ok(())
    }

    /// Follows a task that this `init`, or an interrupted one, has started.
    pub(super) async fn follow_own(&mut self, task: Session) -> Result<Ended> {
        if task.live {
            let place = if self.level == Isolation::Container { "container" } else { "sandbox" };
            let model = if self.may_repair() {
                format!("a coding agent helps if needed, for at most {}", format_cost(self.budget))
            } else {
                "no model is used".into()
            };
            say(&format!(
                "{}: testing the setup in a fresh {place}; {model}; Ctrl-C leaves it running",
                task.name
            ));
        }
        let ended = Box::pin(await_end(self.app, task, &mut self.questions)).await?;
        self.budget = self.budget.saturating_sub(ended.session.cost_micro_usd.unwrap_or(0));
        if self.budget == 0 {
            self.order.set_repair(SetupRepair::Never);
        }
        Ok(ended)
    }

    /// Follows somebody else's task. Its questions are not refused for them.
    pub(super) async fn follow_other(&self, task: Session) -> Result<Ended> {
        say(&format!(
            "{0} is already setting the project up, so init waits for it; `stratavore kill {0}` stops it",
            task.name
        ));
        Box::pin(await_end(self.app, task, &mut Questions::default())).await
    }

    /// Returns whether the next task is to record the tests that have failed in this one. `--yes` is no answer to that.
    pub(super) fn offer_to_record(&mut self, ended: &Ended) -> Result<bool> {
        if ended.is_proven()
            || ended.report.failed_tests.is_empty()
            || self.order.failing_tests() == FailingTests::Record
            || self.args.yes
            || !offer(
                self.app,
                "Record the failing tests as known failures, which do not fail a task?",
                Usually::No,
            )?
        {
            return Ok(false);
        }
        self.order.set_failing_tests(FailingTests::Record);
        // The agent has had its try.
        if ended.has_used_model() {
            self.order.set_repair(SetupRepair::Never);
        }
        view::print_message("trying again with the known failures");
        Ok(true)
    }
}

async fn await_end(app: &App, task: Session, questions: &mut Questions) -> Result<Ended> {
    let interrupt = OnInterrupt::say(format!(
        "{0} keeps running; the same `stratavore init` gets its result, and `stratavore kill {0}` stops it",
        task.name
    ));
    let mut all = [Followed::new(task)];
    Box::pin(follow(app, &mut all, questions)).await?;
    interrupt.cancel();
    let [Followed { session, .. }] = all;
    Ok(Ended::of(session))
}
