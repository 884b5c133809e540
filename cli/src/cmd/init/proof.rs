//! The *proof* of a draft is a task that does nothing, on a copy of the repository with that file. So the host sets it up and checks
//! it exactly as it will for real tasks.

use std::collections::{BTreeMap, BTreeSet};

use stratavore_adapter::Kind;
use stratavore_proto::v1::{ChangedFile, ListSessionsRequest, Session, TestSummary};
use stratavore_proto::{PRIVATE_ADDRESS_REASON, PROOF_MARK};

use super::files::Draft;
use super::preview::{self, Trial};
use super::{formatter, say, show};
use crate::app::App;
use crate::args::isolation::Isolation;
use crate::cmd::launch::{self, LaunchArgs};
use crate::cmd::shared::follow::{Followed, OnInterrupt, follow};
use crate::cmd::shared::questions::{Destinations, Questions};
use crate::cmd::shared::repository::Repository;
use crate::cmd::shared::{chat, preflight, report};
use crate::errors::Result;
use crate::session::tree::TempVault;
use crate::session::{self, content, failed_to};
use crate::{cluster_reads, view};

pub(super) const NOTHING_FOUND: &str = "no known manifest, lock file or test script was found";

const LINES_READ: u64 = 600;
const LINES_SHOWN: usize = 25;
const NAMES_SHOWN: usize = 5;

pub(super) struct Prover<'a> {
    pub(super) app: &'a App,
    pub(super) project: &'a str,
    pub(super) level: Isolation,
    /// Why a draft's Compose services cannot run.
    pub(super) docker_problem: Option<&'static str>,
    /// Services that the tests may need were left out.
    pub(super) lacks_services: bool,
    /// The repository's own file, which is not formatted.
    pub(super) existing: String,
    pub(super) repository: &'a Repository,
    questions: Questions,
    /// The failed proofs of an earlier `init`, which are deleted when the first new one starts.
    leftovers: Vec<Session>,
    /// These stay until `init` succeeds, because its messages refer to their logs.
    ended: Vec<Session>,
}

#[derive(Debug, Default)]
pub(super) struct Proof {
    pub(super) failure: Option<String>,
    /// Empty if the setup has failed too.
    pub(super) failed_checks: Vec<String>,
    /// The step of the setup that failed, counted from 1.
    pub(super) failed_step: Option<usize>,
    /// The destinations that were refused for their private address.
    pub(super) private_hosts: Vec<String>,
    /// Those that could be recorded as known failures.
    pub(super) failed_tests: BTreeSet<String>,
    /// The counts of each check that has a test report.
    pub(super) tests: Vec<TestSummary>,
    /// After a failure, the session's name and its output up to there.
    pub(super) output: Option<(String, String)>,
    /// What the setup and the checks have done to files that git does not ignore. `None` if that is unknown.
    pub(super) changes: Option<Vec<ChangedFile>>,
    pub(super) preview: Trial,
}

impl<'a> Prover<'a> {
    /// Fails if no host could run a proof.
    pub(super) async fn new(app: &'a App, repository: &'a Repository, project: &'a str) -> Result<Self> {
        let mut launch = LaunchArgs { project: project.into(), ..Default::default() };
        launch.session.agent = Some(Kind::Command.into());
        preflight::complete(app, &mut launch).await?;
        let mut questions = Questions::default();
        questions.destinations = Some(Destinations::default());
        let level = launch.isolation.isolation.unwrap_or(Isolation::Sandbox);
        let request = ListSessionsRequest {
            project: project.into(),
            states: vec!["failed".into()],
            ..Default::default()
        };
        // The project may not exist yet.
        let mut ended = session::list(app, request).await.unwrap_or_default().0;
        ended.retain(|old| {
            !old.live
                && old
                    .spec
                    .as_ref()
                    .is_some_and(|spec| spec.command.last().is_some_and(|word| word == PROOF_MARK))
        });
        Ok(Self {
            app,
            project,
            level,
            docker_problem: None,
            lacks_services: false,
            existing: String::new(),
            repository,
            questions,
            leftovers: ended,
            ended: Vec::new(),
        })
    }

    /// A file of the repository.
    pub(super) fn read_file(&self, name: &str) -> Option<String> {
        let path = self.repository.root.join(name);
        path.is_file().then(|| stratavore_settings::file::read(&path).ok()?).flatten()
    }

    pub(super) fn allowed_count(&self) -> usize {
        self.questions.destinations.as_ref().map_or(0, |known| known.allowed.len())
    }

    pub(super) fn refused(&self) -> Vec<String> {
        self.questions.destinations.iter().flat_map(|known| known.refused.clone()).collect()
    }

    pub(super) fn show_refused(&self) {
        let refused = self.refused().join(",");
        if !refused.is_empty() {
            say(&format!("note: if the project needs what was refused, run init with `--allow {refused}`"));
        }
    }

    pub(super) fn refuse(&mut self, entries: Vec<String>) {
        self.questions.destinations.get_or_insert_default().refused.extend(entries);
    }

    /// `purpose` begins the session's name.
    pub(super) fn launch_args(&self, purpose: &str) -> LaunchArgs {
        let name = Some(format!("{purpose}-{:.6}", uuid::Uuid::new_v4().to_string()));
        let mut launch = LaunchArgs {
            project: self.project.into(),
            name,
            detach: true,
            no_tty: true,
            ..Default::default()
        };
        launch.isolation.isolation = Some(self.level);
        launch
    }

    /// Runs a session on a copy of the repository with the draft, until it has ended.
    pub(super) async fn run(&mut self, mut launch: LaunchArgs, draft: &Draft) -> Result<Session> {
        let action = "copy the repository";
        let temp = tempfile::TempDir::with_prefix("stratavore-").map_err(failed_to(action))?;
        let copy = temp.path().join(self.project);
        launch.session.from = Some(copy.clone());
        let name = launch.name.clone().unwrap_or_default();
        let source = self.repository.root.clone();
        let branch = name.clone();
        let cloned = tokio::task::spawn_blocking(move || {
            stratavore_checkpoint::clone_work_tree(&source, &copy, &branch).map(|notice| (copy, notice))
        });
        let (copy, notice) = cloned.await.map_err(failed_to(action))?.map_err(failed_to(action))?;
        if let Some(notice) = notice {
            view::print_message(&crate::filter::one_line(&notice));
        }
        draft.write_into(&copy).map_err(failed_to(action))?;
        let mut all = Box::pin(launch_to_follow(self.app, &launch)).await?;
        drop(temp);
        let interrupt = OnInterrupt::say(format!(
            "nothing was written; {name} keeps running until it finishes or you run `stratavore kill {name}`"
        ));
        Box::pin(follow(self.app, &mut all, &mut self.questions)).await?;
        interrupt.cancel();
        Ok(all.pop().unwrap_or_default().session)
    }

    /// The checks run after `script`.
    pub(super) async fn run_script(&mut self, script: &str, draft: &Draft) -> Result<Session> {
        delete_all(self.app, std::mem::take(&mut self.leftovers)).await;
        let mut launch = self.launch_args("proof");
        launch.session.agent = Some(Kind::Command.into());
        launch.command = ["sh", "-c", script, PROOF_MARK].map(String::from).into();
        let session = Box::pin(self.run(launch, draft)).await?;
        self.ended.push(session.clone());
        Ok(session)
    }

    /// The new content of each file that a session has changed. A deleted or binary file has none.
    pub(super) async fn changed_files(&self, session: &Session) -> Result<BTreeMap<String, Option<String>>> {
        let with_transcripts = false;
        let content = content::checkpoint_and_read(self.app, session, with_transcripts).await?;
        let first = content.checkpoint_of_turn(session, Some(0))?.checkpoint.clone();
        let last = content.checkpoint_of_turn(session, None)?.checkpoint.clone();
        let temp = TempVault::new()?;
        temp.fetch_pair(self.app, session, &first, &last).await?;
        let changed = temp
            .run_blocking("read the changed files", move |vault, _| vault.changed_texts(&first, &last))
            .await?;
        Ok(changed.into_iter().map(|file| (file.change.path, file.new)).collect())
    }

    /// Runs the checks, after the repository's formatter has had its way with a generated draft.
    async fn format_and_check(&mut self, draft: &mut Draft) -> Result<Session> {
        if draft.text != self.existing {
            let session = self.run_script(&formatter::script(draft), draft).await?;
            let is_stopped =
                session.result.as_ref().is_some_and(|result| !result.succeeded && result.checks.is_none());
            if !is_stopped
                || setup_failure(&session).is_some()
                || session::latest_report(&session).files_changed == 0
            {
                return Ok(session);
            }
            let changed = Box::pin(self.changed_files(&session)).await?;
            match formatter::apply(
                draft,
                changed.into_iter().filter_map(|(name, text)| Some((name, text?))).collect(),
            ) {
                Some(formatted) => {
                    say("the repository's formatter has changed the layout, so the formatted file is tested");
                    *draft = formatted;
                }
                None => say(
                    "note: the repository's formatter would change the meaning of the file, so it is not applied",
                ),
            }
        }
        self.run_script("true", draft).await
    }

    /// Why failed tests say nothing about the code, so that they must not become known failures.
    fn missing_service(&self, draft: &Draft, output: &str) -> Option<String> {
        let provided =
            Vec::from_iter(draft.workspace.servers.iter().map(|(engine, server)| server.port(*engine)));
        match stratavore_proposal::unreachable_in(output, &provided) {
            Some((name, port)) => Some(format!(
                "the tests cannot reach {name} on port {port}, which `workspace.services` has to provide"
            )),
            None => self.lacks_services.then(|| "the tests may need a service that was left out".into()),
        }
    }

    /// May format the draft.
    pub(super) async fn prove(&mut self, draft: &mut Draft) -> Result<Proof> {
        if let Some(why) = self.docker_problem.filter(|_| draft.workspace.services.is_some()) {
            return Ok(Proof::failed(format!("its services cannot be started, because {why}")));
        }
        if draft.is_empty() {
            return Ok(Proof::failed(NOTHING_FOUND));
        }
        let place = if self.level == Isolation::Container { "container" } else { "sandbox" };
        say(&format!("testing this configuration in a fresh {place}:"));
        show(&draft.text);
        let session = Box::pin(self.format_and_check(draft)).await?;
        let mut proof = judge(&session, draft);
        proof.tests = session
            .result
            .iter()
            .flat_map(|result| &result.checks)
            .flat_map(|checks| checks.tests.clone())
            .collect();
        let start = session::latest_report(&session).start.unwrap_or_default();
        if !start.tools.is_empty() {
            say(&format!("using {}", start.tools.join(", ")));
        }
        start.shortfalls.iter().for_each(|text| say(&format!("warning: {text}")));
        if proof.failure.is_none() || !proof.failed_checks.is_empty() {
            view::report::check_lines(session.result.as_ref().and_then(|result| result.checks.as_ref()))
                .for_each(|line| say(&line));
            session
                .result
                .iter()
                .flat_map(view::test_summary::lines)
                .for_each(|(label, line)| say(&format!("{label}: {line}")));
            proof.failed_tests = Box::pin(super::known_failures::find(self.app, &session)).await?;
        }
        doubt_of_evidence(&session)
            .iter()
            .for_each(|text| say(&format!("warning: when the checks ran again: {text}")));
        if proof.failure.is_some() {
            let read =
                Box::pin(cluster_reads::fetch_last_output(self.app, &session.runner, LINES_READ)).await;
            let mut output = read.unwrap_or_else(|failure| failure.render_one_line());
            // What fails after the setup has failed only hides the cause.
            output.truncate(setup_failure(&session).and_then(|why| output.rfind(&why)).unwrap_or(usize::MAX));
            let traffic = Box::pin(crate::cmd::sessions::network::traffic(self.app, &session))
                .await
                .unwrap_or_default();
            let private = traffic.into_iter().filter(|(_, traffic)| traffic.reason == PRIVATE_ADDRESS_REASON);
            proof.private_hosts = private.map(|(target, _)| target).collect();
            if let Some(why) =
                self.missing_service(draft, &output).filter(|_| !proof.failed_checks.is_empty())
            {
                proof.failed_tests.clear();
                proof.failure = proof.failure.map(|failure| format!("{failure}; {why}"));
            }
            proof.output = Some((session.name.clone(), output.trim_end_matches("stratavore: ").into()));
        } else if session::latest_report(&session).files_changed == 0 {
            proof.changes = Some(Vec::new());
        } else {
            proof.changes = Box::pin(report::changes(self.app, &session)).await.ok().map(|diff| diff.files);
        }
        if proof.failure.is_none() && draft.preview.is_some() {
            proof.preview = Box::pin(preview::try_out(self.app, &session)).await?;
        }
        Ok(proof)
    }

    pub(super) async fn delete_proofs(&mut self) {
        self.ended.append(&mut self.leftovers);
        delete_all(self.app, std::mem::take(&mut self.ended)).await;
    }
}

async fn delete_all(app: &App, sessions: Vec<Session>) {
    for session in sessions {
        if let Err(failure) = session::delete(app, &session).await {
            say(&format!("note: {}", failure.render_one_line()));
        }
    }
}

/// The evidence repeats the checks, and so notices a flaky one.
fn doubt_of_evidence(session: &Session) -> Option<String> {
    let result = session.result.as_ref().filter(|result| result.succeeded && result.checks.is_some())?;
    let change = result.report.as_ref()?.assessment.as_ref()?.evidence.as_ref()?.change.as_ref()?;
    (change.holds != Some(true)).then(|| change.text.clone())
}

fn setup_failure(session: &Session) -> Option<String> {
    let report = session.result.as_ref().and_then(|result| result.report.as_ref());
    report?.setup_failure.first().cloned()
}

/// Stricter than the task's result: the setup must have succeeded too, and every check must have run.
pub(super) fn judge(session: &Session, draft: &Draft) -> Proof {
    if let Some(why) = setup_failure(session) {
        let is_named =
            |step: &String| draft.workspace.step_name(step).is_some_and(|name| why.starts_with(&name));
        let failed_step = draft.workspace.steps.iter().position(is_named).map(|at| at + 1);
        return Proof { failed_step, ..Proof::failed(why) };
    }
    let Some(result) = &session.result else { return Proof::failed("the host did not report a result") };
    let results = Vec::from_iter(result.checks.iter().flat_map(|checks| &checks.results));
    // The cluster keeps only the beginning of a long command.
    let result_of = |command: &String| {
        results
            .iter()
            .filter(|check| command.starts_with(&check.command))
            .max_by_key(|check| check.command.len())
    };
    let commands = &draft.checks.commands;
    // A task may succeed with a test that fails on its base, but every task would then need a review.
    let has_unlisted_failure = |label: &String| {
        let mut summaries = result.checks.iter().flat_map(|checks| &checks.tests);
        summaries
            .any(|tests| tests.check.starts_with(label) && tests.verdicts.contains_key("already_failing"))
    };
    let has_failed = |command: &&String| {
        result_of(command).is_some_and(|check| {
            let label = check.name.as_ref().unwrap_or(&check.command);
            !check.failure.is_empty() && (!check.fails_on_base || has_unlisted_failure(label))
        })
    };
    let failed_checks: Vec<String> = commands.iter().filter(has_failed).cloned().collect();
    if !result.succeeded {
        return Proof { failed_checks, ..Proof::failed(&result.reason) };
    }
    if let Some(command) = failed_checks.first() {
        let failure = Proof::failed(format!("a check has failed: `{command:.80}` has failing tests"));
        return Proof { failed_checks, ..failure };
    }
    let phases = session::latest_report(session).start.unwrap_or_default().phases;
    if (draft.workspace.services.is_some() || !draft.workspace.servers.is_empty())
        && phases.iter().all(|phase| phase.name != "services")
    {
        return Proof::failed("its services were not started");
    }
    let skipped = result.checks.as_ref().map_or(0, |checks| checks.skipped.len());
    if results.len() + skipped < commands.len() {
        Proof::failed("not all checks have run")
    } else {
        Proof::default()
    }
}

pub(super) fn show_end(output: &str) {
    let lines = Vec::from_iter(output.trim_end().lines().map(|line| format!("| {line:.200}")));
    show(&lines[lines.len().saturating_sub(LINES_SHOWN)..].join("\n"));
}

impl Proof {
    pub(super) fn failed(why: impl Into<String>) -> Self {
        Self { failure: Some(why.into()), ..Self::default() }
    }

    pub(super) fn show_output(&self) {
        if let Some((name, output)) = &self.output {
            say(&format!(
                "`stratavore logs {name}` shows the full output until init succeeds. It ends with:"
            ));
            show_end(output);
        }
    }

    pub(super) fn warn_of_changes(&self) {
        let names = match &self.changes {
            Some(files) if files.is_empty() => return,
            Some(files) => {
                let first =
                    Vec::from_iter(files.iter().take(NAMES_SHOWN).map(|file| file.path.as_str())).join(", ");
                if files.len() > NAMES_SHOWN { format!("{first} and more") } else { first }
            }
            None => "files".into(),
        };
        say(&format!(
            "warning: the setup or the checks write {names}; commit these files or add them to .gitignore, or they will appear in every task's diff"
        ));
    }
}

async fn launch_to_follow(app: &App, launch: &LaunchArgs) -> Result<Vec<Followed>> {
    let request = Box::pin(launch::build_request(app, launch)).await?;
    let interrupt = OnInterrupt::say("the task may have started; `stratavore sessions` shows it".into());
    let launched =
        Box::pin(launch::send(app, &format!("launch in {}", launch.project), None, &request)).await;
    let mut all = Vec::new();
    for runner in launched.iter().flat_map(|launched| &launched.runners) {
        all.push(Followed::new(chat::get_with_retries(app, &runner.id).await?));
    }
    interrupt.cancel();
    launched.map(|_| all)
}
