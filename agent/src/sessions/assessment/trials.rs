//! The warden's part of an assessment: it runs the checks or the reviewer in fresh sandboxes, as the host agent orders.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use stratavore_adapter::Start;
use stratavore_checkpoint::{CheckSettings, Checkpoint, PackDir, Settings, SharedHistory, SpareDir, Variant};
use stratavore_journal::assessment::Evidence;
use stratavore_settings::remove::force_remove_dir;
use stratavore_settings::write::replace_private;

use super::base_results::BaseResult;
use super::{POLL_INTERVAL, RETRY_DELAY, TreeSource};
use crate::isolation::fresh::FreshSandboxes;
use crate::isolation::sandbox::{HISTORY, RunDir};
use crate::isolation::say;
use crate::isolation::setup::{OutdatedBuild, Recipe};
use crate::machine::memory::MemoryGauge;
use crate::sessions::core::check_runs::{RunOrder, Scope};
use crate::sessions::core::evidence::{Attempt, FreshRun, NO_CHECKS, Probe, Stage, Subject, Trial, Trials};
use crate::sessions::core::own_edit::{FirstWorkspace, Origin, Outcome};
use crate::sessions::core::verdict::Finding;
use crate::sessions::sandboxes::SessionFiles;
use crate::sessions::spare_trees::{self, FileTime, SpareTrees};
use crate::sessions::work::{Purpose, Work};
use crate::sessions::{Error, Owner, RunPlan, stored_setup};

pub(super) const ORDER_FILE: &str = "order.json";
/// Beside the session's tree, where its worker can write and its sandbox cannot.
const STAGING_PREFIX: &str = ".stratavore-trial-";
/// Each check has its own time limit, which leaves out a pause. This one only ends a sandbox that has stopped answering.
const TRIAL_TIMEOUT: Duration = Duration::from_hours(24);
/// How much free memory a host needs for each trial that runs beside another.
const TRIAL_MEMORY_BYTES: u64 = 4 << 30;
/// The model's own commands go first. The task may come to wait for this trial, and cannot raise its priority then.
const EARLY_NICENESS: i32 = 5;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Order {
    /// Beside [`ORDER_FILE`].
    pub(super) result_file: String,
    pub(super) job: Job,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Job {
    /// Try the base with this git tree while the model works. It has no result file.
    Base(String, TreeSource),
    Evidence(Box<Checkpoint>, Box<Subject>),
    Review(TreeSource),
}

/// The result of [`Job::Evidence`]. A warden of an earlier release writes the first two as a list.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Gathered {
    pub(super) evidence: Evidence,
    pub(super) objections: Vec<Finding>,
    #[serde(default)]
    pub(super) fresh: FreshRun,
}

/// What the warden keeps from one order to the next.
#[derive(Default)]
struct Memory<'scope> {
    /// The git tree of a base, and the thread that tries it.
    early_base: Option<(String, thread::ScopedJoinHandle<'scope, ()>)>,
    /// The files whose trials have stopped early, and those trials.
    stopped: Option<(String, Vec<Attempt>)>,
}

/// Starts the thread that takes the orders for this run.
pub(in crate::sessions) fn start(plan: &RunPlan, sandboxes: FreshSandboxes) -> io::Result<()> {
    if !plan.work.is_assessed() {
        return Ok(());
    }
    fs::create_dir_all(sandboxes.session.run.trials())?;
    let plan = plan.clone();
    thread::Builder::new().spawn(move || thread::scope(|scope| serve(scope, &plan, &sandboxes))).map(drop)
}

fn serve<'scope>(
    scope: &'scope thread::Scope<'scope, '_>,
    plan: &'scope RunPlan,
    sandboxes: &'scope FreshSandboxes,
) {
    let mut memory = Memory::default();
    let dir = sandboxes.session.run.trials();
    // An earlier run can have been stopped while it wrote a tree.
    for entry in sandboxes.session.files.read_dir().into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(STAGING_PREFIX) {
            force_remove_dir(&entry.path()).ok();
        }
    }
    loop {
        thread::sleep(POLL_INTERVAL);
        let Some(order) = take_order(&dir).filter(|order| !dir.join(&order.result_file).exists()) else {
            continue;
        };
        let withdrawal = withdrawal_of(&dir.join(&order.result_file));
        let executor =
            Executor { plan, sandboxes, withdrawal, owner: SessionFiles::of(&sandboxes.session).owner() };
        let result = match order.job {
            Job::Base(tree, source) => {
                executor.adopt_proof(&tree);
                let kept = executor.base_result(&tree, &plan.work.scopes(&Default::default()));
                if let Some(claim) = kept.claim().filter(|_| executor.fitting_trials() > 0) {
                    let work = move || {
                        executor.try_base_early(&kept, source);
                        drop(claim);
                    };
                    memory.early_base =
                        thread::Builder::new().spawn_scoped(scope, work).ok().map(|thread| (tree, thread));
                }
                continue;
            }
            Job::Evidence(checkpoint, subject) => {
                serde_json::to_vec(&executor.gather_evidence(&checkpoint, *subject, &mut memory))
            }
            Job::Review(source) => serde_json::to_vec(&executor.review(source)),
        }
        .unwrap_or_default();
        while replace_private(&dir.join(&order.result_file), &result).is_err() {
            thread::sleep(RETRY_DELAY);
        }
    }
}

/// The host agent creates this file when nobody waits for the result any more.
pub(super) fn withdrawal_of(result_file: &Path) -> PathBuf {
    result_file.with_added_extension("withdrawn")
}

/// The next order may arrive at any moment, and must not be removed with this one.
fn take_order(dir: &Path) -> Option<Order> {
    let taken = dir.join("taken.json");
    fs::rename(dir.join(ORDER_FILE), &taken).ok()?;
    serde_json::from_slice(&fs::read(taken).ok()?).ok()
}

/// Carries out one order.
pub(super) struct Executor<'a> {
    pub(super) plan: &'a RunPlan,
    pub(super) sandboxes: &'a FreshSandboxes,
    /// Of the session's files.
    pub(super) owner: Owner,
    /// See [`withdrawal_of`]. Empty for a proof, which is never withdrawn.
    pub(super) withdrawal: PathBuf,
}

/// Fits the plan of a fresh sandbox to its tree, which is at the given path.
type Adapt<'a> = &'a dyn Fn(&Path, &mut RunPlan) -> Result<(), String>;

impl Executor<'_> {
    fn base_result(&self, tree: &str, scopes: &[Scope]) -> BaseResult {
        let RunPlan { work, person, start, .. } = self.plan;
        let key = json!([
            tree,
            scopes,
            work.terms.checks,
            work.checks,
            person,
            start.is_guarded,
            start.secrets,
            work.model_apis,
            self.sandboxes.conditions()
        ]);
        BaseResult::new(&self.sandboxes.session.data_dir, &key)
    }

    /// Where a setup task leaves its proof of the files in `tree`, for a task with these checks and settings.
    pub(super) fn proof_result(&self, tree: &str, checks: &CheckSettings, settings: &Settings) -> BaseResult {
        let RunPlan { work, person, start, .. } = self.plan;
        let conditions = self.sandboxes.conditions_of_proof(settings);
        let key = json!([tree, checks, work.checks, person, start.is_guarded, start.secrets, conditions]);
        BaseResult::new(&self.sandboxes.session.data_dir, &key)
    }

    /// The setup task that has run just before has tried the same base already.
    fn adopt_proof(&self, tree: &str) {
        let checks = &self.plan.work.terms.checks;
        let whole = self.base_result(tree, &vec![Scope::Whole; checks.commands.len()]);
        self.proof_result(tree, checks, &self.sandboxes.session.recipe.settings).move_to(&whole);
    }

    /// It says nothing, since the coding agent is writing to the same output.
    fn try_base_early(&self, kept: &BaseResult, source: TreeSource) {
        // On Linux this concerns only this thread, and what it starts.
        rustix::process::nice(EARLY_NICENESS).ok();
        let attempt = self.run_checks(source, RunOrder::default());
        if attempt.as_ref().is_ok_and(Trial::is_conclusive) {
            kept.keep(&[attempt]).ok();
        }
    }

    fn gather_evidence(
        &self,
        checkpoint: &Checkpoint,
        subject: Subject,
        memory: &mut Memory<'_>,
    ) -> Gathered {
        let Subject { comparison, stage, .. } = subject.clone();
        let mut gathered = if self.plan.work.has_check_commands() {
            self.try_variants(checkpoint, subject, memory)
        } else {
            Gathered {
                evidence: Evidence::unknown(NO_CHECKS),
                objections: Vec::new(),
                fresh: FreshRun::default(),
            }
        };
        let is_last_word = stage == Stage::AfterChecks || gathered.fresh.serves_as_checks;
        if is_last_word && gathered.objections.is_empty() && self.plan.work.needs_proof(&comparison.changed) {
            let outcome = self.prove_edit(checkpoint, &comparison, gathered.fresh.findings.clone());
            outcome.add_to(&mut gathered.evidence);
            if let Outcome::Fails(found) = outcome {
                // A session that takes these for its checks reads no objections.
                gathered.fresh.findings.extend(gathered.fresh.serves_as_checks.then(|| (*found).clone()));
                gathered.objections.push(*found);
            }
        }
        gathered
    }

    fn try_variants(&self, checkpoint: &Checkpoint, subject: Subject, memory: &mut Memory<'_>) -> Gathered {
        let Subject { comparison, stage, scopes, .. } = subject.clone();
        self.adopt_proof(&comparison.base_tree);
        let kept = self.base_result(&comparison.base_tree, &scopes);
        let kept_whole = self.base_result(&comparison.base_tree, &vec![Scope::Whole; scopes.len()]);
        let mut trials = Trials::new(subject);
        let stopped =
            memory.stopped.take().filter(|(tree, _)| *tree == checkpoint.tree && stage == Stage::AfterChecks);
        stopped
            .into_iter()
            .flat_map(|(_, attempts)| attempts)
            .for_each(|attempt| trials.record(Probe::Of(Variant::Change), attempt));
        let base = Probe::Of(Variant::Base);
        let source = |probe: Probe| {
            TreeSource::Variant(
                checkpoint.clone().into(),
                comparison.overlays.get(&probe.variant()).cloned().unwrap_or_default(),
            )
        };
        while let mut due = trials.due()
            && !due.is_empty()
            && !self.withdrawal.exists()
        {
            if due.contains(&base) && trials.attempts(Variant::Base).is_empty() {
                if let Some(attempts) =
                    kept.read().or_else(|| kept_whole.read()).filter(|attempts| !attempts.is_empty())
                {
                    say("evidence: reusing an earlier result for the base");
                    attempts.into_iter().for_each(|attempt| trials.record(base, attempt));
                    continue;
                }
                if memory.early_base.as_ref().is_some_and(|(tree, _)| *tree == comparison.base_tree)
                    && (due.len() > 1 || !scopes.contains(&Scope::Skip))
                {
                    due.retain(|probe| *probe != base);
                }
                if let Some((_, thread)) = memory.early_base.take_if(|_| due.is_empty()) {
                    say("evidence: waiting for the checks of the base");
                    thread.join().ok();
                }
            }
            thread::scope(|scope| {
                let begin = |probe| {
                    let order = trials.order(probe);
                    (
                        probe,
                        thread::Builder::new()
                            .spawn_scoped(scope, move || self.make_trial(probe, source(probe), order)),
                    )
                };
                for (probe, thread) in Vec::from_iter(due.into_iter().take(self.room()).map(begin)) {
                    let ended = thread.ok().and_then(|thread| thread.join().ok());
                    trials.record(
                        probe,
                        ended.unwrap_or_else(|| Err("the host cannot run another thread".into())),
                    );
                }
            });
        }
        // A trial that was stopped says nothing about the base.
        if self.withdrawal.exists() {
            let evidence = Evidence::unknown("a message has made it obsolete");
            return Gathered { evidence, objections: Vec::new(), fresh: FreshRun::default() };
        }
        match trials.lasting_base() {
            Some(attempts) => drop(kept.keep(attempts)),
            None if trials.attempts(Variant::Base).len() > 1 => {
                [kept, kept_whole].iter().for_each(BaseResult::forget)
            }
            None => {}
        }
        let fresh = trials.fresh_run();
        if stage == Stage::BeforeChecks && !fresh.serves_as_checks {
            memory.stopped = Some((checkpoint.tree.clone(), trials.attempts(Variant::Change).into()));
        }
        Gathered { evidence: trials.evidence(), objections: trials.objections(), fresh }
    }

    /// How many trials the free memory has room for. A limit of memory was chosen for one run of the checks.
    fn fitting_trials(&self) -> usize {
        if self.plan.work.assessing.has_memory_limit {
            return 0;
        }
        let memory = MemoryGauge::new([Path::new("/sys/fs/cgroup")]).read();
        memory.iter().map(|memory| memory.available / TRIAL_MEMORY_BYTES).min().unwrap_or(0) as usize
    }

    /// How many trials may run side by side now.
    fn room(&self) -> usize {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let load = fs::read_to_string("/proc/loadavg").unwrap_or_default();
        // The threads that want a core at this moment, among them this one.
        let running = load.split([' ', '/']).nth(3).and_then(|count| count.parse().ok()).unwrap_or(cores);
        (cores + 1).saturating_sub(running).min(self.fitting_trials()).max(1)
    }

    pub(super) fn first_workspace(&self) -> FirstWorkspace {
        self.plan.work.first_workspace.as_deref().cloned().unwrap_or_else(|| FirstWorkspace {
            settings: self.plan.recipe.settings.clone(),
            origin: Origin::BaseBranch,
            overridden: Vec::new(),
        })
    }

    /// The task's checks get the `workspace` of their own tree, as far as [`FirstWorkspace::for_checks`] allows.
    fn run_checks(&self, source: TreeSource, order: RunOrder) -> Attempt {
        self.run_checks_as(source, order, &|tree, plan| {
            let stored = stored_setup::text(&self.plan.work.terms);
            if let Ok(of_tree) = self.owner.settings(tree.into(), None, stored) {
                plan.recipe.settings = self.first_workspace().for_checks(of_tree);
            }
            Ok(())
        })
    }

    pub(super) fn run_checks_as(&self, source: TreeSource, order: RunOrder, adapt: Adapt<'_>) -> Attempt {
        let Start { subdirectory, secrets, .. } = self.plan.start.clone();
        let start = Start { subdirectory, secrets, ..Start::default() };
        let attempt = |outdated| -> Attempt {
            let purpose = (Purpose::Checks, outdated);
            self.run(source.clone(), purpose, order.clone(), start.clone(), TRIAL_TIMEOUT, adapt)
        };
        match attempt(OutdatedBuild::Use)? {
            // Not every setup can run twice in the same place.
            Trial { needs_rebuild: true, .. } => attempt(OutdatedBuild::Replace),
            trial => Ok(trial),
        }
    }

    fn make_trial(&self, probe: Probe, source: TreeSource, order: RunOrder) -> Attempt {
        let began = Instant::now();
        let tree = probe.describe();
        let part = if order.scopes.contains(&Scope::Selected) {
            ", running only the changed test files"
        } else {
            ""
        };
        say(&format!("evidence: testing {tree} in a fresh sandbox{part}"));
        let attempt = self.run_checks(source, order);
        let outcome = match attempt.as_ref().map(|trial| trial.failures().next()) {
            _ if self.withdrawal.exists() => "is not tested further".into(),
            Ok(None) => "passes".into(),
            Ok(Some(_)) => "fails".into(),
            Err(why) => format!("could not be tested: {why}"),
        };
        say(&format!("evidence: {tree} {outcome} ({:.2} s)", began.elapsed().as_secs_f64()));
        attempt
    }

    fn review(&self, source: TreeSource) -> Result<Vec<String>, String> {
        let reviewer = self.plan.work.assessing.reviewer.clone().unwrap_or_default();
        say(&format!("second opinion: asking the reviewer of profile {}", reviewer.profile));
        let result: Result<Vec<String>, String> = self
            .run(
                source,
                (Purpose::Review, OutdatedBuild::Use),
                RunOrder::default(),
                reviewer.start(&self.plan.start),
                reviewer.timeout,
                &|_, _| Ok(()),
            )
            .flatten();
        match &result {
            Ok(findings) if findings.is_empty() => say("second opinion: no findings"),
            Ok(findings) => findings.iter().for_each(|finding| say(&format!("second opinion: {finding}"))),
            Err(why) => say(&format!("second opinion: there is none, because {why}")),
        }
        result
    }

    /// The one way to run something on a given tree.
    fn run<T: DeserializeOwned>(
        &self,
        source: TreeSource,
        (purpose, outdated_build): (Purpose, OutdatedBuild),
        order: RunOrder,
        start: Start,
        timeout: Duration,
        adapt: Adapt<'_>,
    ) -> Result<T, String> {
        let session = &self.sandboxes.session;
        let name = uuid::Uuid::new_v4().simple().to_string();
        let staging = session.files.join(format!("{STAGING_PREFIX}{name}"));
        let dir = session.run.trials().join(name);
        let spare = SpareDir(staging.with_added_extension("spare"));
        let spares = SpareTrees::of(&session.data_dir, &session.project, self.owner.uid());
        let used_trees = session.run.trials().join("used");
        // In a container all files get new times, after which a used tree would have to be written again.
        let time = if session.sandbox.runtime.is_none() { FileTime::OfSpares } else { FileTime::Now };
        let Work { checks, terms, model_apis, .. } = self.plan.work.clone();
        let mut plan = RunPlan {
            start,
            work: Work { checks, terms, model_apis, purpose, order, ..Work::default() },
            ..self.plan.clone()
        };
        let attempt = || -> Result<T, Error> {
            if self.withdrawal.exists() {
                return Err(Error::Failed("a message has made it obsolete".into()));
            }
            let shared =
                SharedHistory { packs: PackDir(session.history.clone()), seen_at: Some(HISTORY.into()) };
            spare_trees::claim_from(&used_trees, &spare);
            let destination = spares.destination(&staging, &spare, time)?;
            self.owner.write_trial_tree(session.files.join("vault"), source, destination, shared)?;
            let stored = self.plan.work.terms.stored_files();
            if !stored.is_empty() {
                self.owner.place_stored(staging.clone(), stored)?;
            }
            adapt(&staging, &mut plan).map_err(Error::Failed)?;
            plan.recipe =
                Recipe { outdated_build, ..self.recipe_for(&staging, plan.recipe.settings.clone()) };
            let context = self.sandboxes.create(&dir, &staging, plan.recipe.clone())?;

            if purpose == Purpose::Review {
                show_attachments(&session.run, &context.run)?;
            }
            let inside = |steps, log| plan.for_inside(steps, log);
            self.sandboxes
                .run(&context, &SessionFiles::of(&context), &inside, timeout, &|| self.withdrawal.exists())
                .map_err(|error| Error::Failed(error.to_string()))
        };
        let result = attempt();
        if result.is_ok() && time == FileTime::OfSpares && spare.file_list().exists() {
            // The next trial keeps only the files that this one has not touched.
            self.sandboxes
                .take_tree(&dir, &spare.tree())
                .and_then(|()| fs::create_dir_all(&used_trees))
                .and_then(|()| fs::rename(&spare.0, used_trees.join(spare_trees::new_name())))
                .ok();
        }
        // What is left goes at the end of the run.
        spares.release(&spare);
        [staging, dir].iter().for_each(|dir| drop(force_remove_dir(dir)));
        result.map_err(|error| error.to_string())
    }

    /// Lets `work` look at a tree, in which no program runs.
    pub(super) fn with_tree<T>(
        &self,
        source: TreeSource,
        work: impl FnOnce(&Path) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let session = &self.sandboxes.session;
        let tree = session.files.join(format!("{STAGING_PREFIX}{}", uuid::Uuid::new_v4().simple()));
        let shared = SharedHistory { packs: PackDir(session.history.clone()), seen_at: Some(HISTORY.into()) };
        let written =
            self.owner.write_trial_tree(session.files.join("vault"), source, (&tree).into(), shared);
        let result = written.and_then(|()| work(&tree));
        force_remove_dir(&tree).ok();
        result
    }

    pub(super) fn recipe_for(&self, tree: &Path, settings: Settings) -> Recipe {
        let mut recipe = Recipe {
            settings,
            is_due: true,
            person: self.environment_holder(),
            ..self.sandboxes.session.recipe.clone()
        };
        if recipe.settings.has_setup() || !recipe.inputs.is_empty() {
            // Without the hash, the environment fits no other tree.
            recipe.inputs = self
                .owner
                .inputs_hash(tree.into(), stored_setup::text(&self.plan.work.terms))
                .unwrap_or_else(|_| uuid::Uuid::new_v4().simple().to_string());
        }
        recipe
    }

    /// The session's own environment may serve everybody, but none from files that a model has written (rule X7).
    fn environment_holder(&self) -> String {
        if self.plan.recipe.is_proof {
            self.plan.recipe.person.clone()
        } else if self.plan.start.is_guarded {
            format!("session/{}", self.sandboxes.session.session)
        } else {
            self.plan.person.clone()
        }
    }
}

/// The attachments of an issue are part of the task. Its thread also has the author's own words, and is left out.
fn show_attachments(from: &RunDir, to: &RunDir) -> io::Result<()> {
    let Ok(entries) = from.shown().join("forge").read_dir() else { return Ok(()) };
    let dir = to.show_new_dir("forge")?;
    let mut attachments =
        entries.flatten().filter(|entry| entry.file_name().to_string_lossy().starts_with("attachment-"));
    attachments.try_for_each(|entry| fs::hard_link(entry.path(), dir.join(entry.file_name())))
}
