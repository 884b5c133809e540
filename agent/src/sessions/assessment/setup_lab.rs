//! The warden's part of a setup task. It keeps the task's progress, and makes the proofs. [`project_setup`] has the decisions.
//!
//! ```text
//! entry point --Submission--> warden --> fresh sandboxes
//! entry point <----Step------ warden --progress--> host agent --> journal
//! ```
//!
//! The rules' part comes before the session's own sandbox starts, so that the coding agent gets the environment of the last proof.

use std::cell::OnceCell;
use std::io::{self, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::{fs, thread};

use stratavore_adapter::Kind;
use stratavore_checkpoint::{CheckSettings, Checkpoint, Overlay, Sides};
use stratavore_journal::setup::{Origin, SetupProgress};
use stratavore_proposal::{COMPOSE_FILE, Draft, FILE_BYTES_MAX, Proposal, with_stored_setup};
use stratavore_settings::project::{NAME, has_setup};
use stratavore_settings::write::replace_private;

use super::trials::Executor;
use super::{POLL_INTERVAL, REQUEST_BYTES_MAX, RETRY_DELAY, TreeSource};
use crate::isolation::fresh::FreshSandboxes;
use crate::isolation::sandbox::RunDir;
use crate::isolation::say;
use crate::isolation::setup::{Recipe, packages};
use crate::sessions::core::check_runs::{RunOrder, Scope};
use crate::sessions::core::evidence::{Attempt, Trial};
use crate::sessions::core::own_edit::Means;
use crate::sessions::core::project_setup::proof::Extent;
use crate::sessions::core::project_setup::{self, Lab, Refusal, Setup, Situation, Step};
use crate::sessions::owner::Access;
use crate::sessions::sandboxes::SessionFiles;
use crate::sessions::work::{Reply, STEP_FILE, SUBMISSION_FILE, SetupPlan, Submission};
use crate::sessions::{Error, Owner, RunPlan};

/// In the run's directory.
const PROGRESS_FILE: &str = "setup.json";

/// What the warden has published last.
pub(in crate::sessions) fn read_progress(run: &RunDir) -> Option<String> {
    fs::read_to_string(run.0.join(PROGRESS_FILE)).ok()
}

struct Sandboxes {
    plan: RunPlan,
    sandboxes: FreshSandboxes,
    first: Checkpoint,
    /// The file that `workspace.ca_file` names, with its content.
    certificates: Option<(String, String)>,
    /// That of the last proof.
    recipe: Option<Recipe>,
}

impl Sandboxes {
    fn executor(&self) -> Executor<'_> {
        let owner = SessionFiles::of(&self.sandboxes.session).owner();
        Executor { plan: &self.plan, sandboxes: &self.sandboxes, owner, withdrawal: PathBuf::new() }
    }

    fn source(&self, overlay: Overlay) -> TreeSource {
        TreeSource::Variant(self.first.clone().into(), overlay)
    }

    /// Applies the rules to the files that the task began with.
    fn survey(&mut self, setup: &SetupPlan) -> Result<Situation, Error> {
        let RunPlan { work, start, .. } = &self.plan;
        let executor = self.executor();
        let mut certificates = None;
        let situation = executor.with_tree(self.source(Overlay::default()), |tree| {
            let paths = executor.owner.project_paths(tree.into())?;
            let read = |path: &str| read_file(&executor.owner, tree, path);
            let text = |path: &str| stratavore_settings::file::decode(&read(path).ok()?).ok();
            let own = text(NAME).unwrap_or_default();
            let is_committed = has_setup(own.as_bytes());
            let mut existing_files =
                if is_committed { Default::default() } else { work.terms.stored_files() };
            let existing = with_stored_setup(&own, &existing_files.remove(NAME).unwrap_or_default());
            certificates = paths
                .iter()
                .find(|path| path.starts_with(".stratavore") && path.ends_with(".crt"))
                .and_then(|path| Some((path.clone(), text(path)?)));
            let sandbox = &self.sandboxes.session.sandbox;
            let has_no_agent = (start.kind == Kind::Command).then(|| "the task has none".to_owned());
            Ok(Situation {
                order: setup.order.clone(),
                proposal: Proposal::of(&paths, &read),
                existing,
                existing_files,
                is_committed,
                has_compose_file: paths.contains(COMPOSE_FILE),
                has_test_files: paths
                    .iter()
                    .any(|path| stratavore_checkpoint::is_test(path, &CheckSettings::default())),
                means: Means {
                    is_container: sandbox.runtime.is_some(),
                    has_docker: sandbox.docker.is_some(),
                },
                has_message: start.message.is_some() || !start.mail.queued.is_empty(),
                model_refusal: work.model_refusal.clone().or(has_no_agent),
                earlier: setup.earlier.clone(),
            })
        });
        self.certificates = certificates;
        situation
    }
}

fn read_file(owner: &Owner, tree: &Path, path: &str) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    owner
        .open(&owner.project_path(tree.into(), path.into())?, Access::Read)?
        .take(FILE_BYTES_MAX as u64 + 1)
        .read_to_end(&mut content)?;
    Ok(content)
}

impl Lab for Sandboxes {
    fn try_out(&mut self, draft: &Draft, extent: &Extent) -> Attempt {
        let mut overlay = Overlay::default();
        for (name, content) in draft.files() {
            overlay.put_text(name.as_bytes(), content);
        }
        let is_settled = |at: usize| extent.settled.iter().any(|(now, _)| *now == at);
        let scopes = (0..draft.checks.commands.len())
            .map(|at| if is_settled(at) { Scope::Skip } else { Scope::Whole });
        let order = RunOrder { scopes: scopes.collect(), ..RunOrder::default() };
        let executor = self.executor();
        let recipe = OnceCell::new();
        let adapt = |tree: &Path, plan: &mut RunPlan| {
            // This also reads the files that name versions.
            let settings =
                executor.owner.settings(tree.into(), None, None).map_err(|error| error.to_string())?;
            recipe.get_or_init(|| executor.recipe_for(tree, settings.clone()));
            plan.recipe.settings = settings;
            plan.work.checks.clear();
            plan.work.terms.checks = draft.checks.clone();
            plan.work.tried_preview = draft.preview.clone().filter(|_| !extent.is_preview_settled);
            plan.work.proof = Some(extent.clone());
            Ok(())
        };
        let mut attempt = executor.run_checks_as(self.source(overlay), order, &adapt);
        if let Ok(trial) = &mut attempt
            && self.sandboxes.session.sandbox.runtime.is_none()
        {
            trial.shortfalls.extend(packages::warning(&draft.workspace.packages));
        }
        self.recipe = recipe.into_inner();
        attempt
    }

    fn keep_for_first_task(&self, draft: &Draft, trial: &Trial) {
        let executor = self.executor();
        let sides = Sides { first: self.first.clone(), last: self.first.clone(), base_tip: None };
        let vault = self.sandboxes.session.files.join("vault");
        if let Some(recipe) = &self.recipe
            && let Ok(comparison) = executor.owner.compare(vault, sides, draft.checks.clone())
        {
            let kept = executor.proof_result(&comparison.base_tree, &draft.checks, &recipe.settings);
            kept.forget();
            kept.keep(&[Ok(trial.clone())]).ok();
        }
    }

    fn refusals(&self) -> Vec<Refusal> {
        let refusal = |(target, reason, is_allowed_now)| Refusal { target, reason, is_allowed_now };
        self.sandboxes.refusals().into_iter().map(refusal).collect()
    }

    fn read(&self, name: &str) -> Option<String> {
        self.certificates.clone().filter(|(own, _)| own == name).map(|(_, content)| content)
    }

    fn say(&mut self, text: &str) {
        text.lines().for_each(say);
    }

    fn publish(&mut self, progress: &SetupProgress) {
        let json = serde_json::to_vec(progress).unwrap_or_default();
        // A result that the cluster never hears of would be taken for a failure.
        while replace_private(&self.sandboxes.session.run.0.join(PROGRESS_FILE), &json).is_err() {
            thread::sleep(RETRY_DELAY);
        }
    }
}

/// Does the rules' part, and starts the thread that proves the coding agent's files. Returns the recipe for the session's own sandbox.
pub(in crate::sessions) fn begin(
    plan: &RunPlan,
    setup: &SetupPlan,
    sandboxes: FreshSandboxes,
) -> io::Result<Recipe> {
    let session = sandboxes.session.clone();
    fs::create_dir_all(session.run.trials())?;
    let show = move |run: &RunDir, id: String, step: Step| {
        run.show_file(STEP_FILE, serde_json::to_vec(&Reply { id, step })?)
    };
    let first =
        setup.first.clone().ok_or_else(|| io::Error::other("the task's first files are not stored"))?;
    let mut lab = Sandboxes { plan: plan.clone(), sandboxes, first, certificates: None, recipe: None };
    let situation = lab.survey(setup)?;
    let bare = Recipe { is_due: false, ..session.recipe.clone() };
    let is_committed =
        plan.work.terms.source.as_ref().is_some_and(|source| source.origin == Origin::Committed);
    if setup.order.is_automatic && setup.is_current && is_committed && !situation.has_message {
        lab.say(&format!("the repository has a current {NAME}, so there is nothing to set up"));
        lab.publish(&project_setup::unchanged(situation.existing));
        return show(&session.run, String::new(), Step::default()).map(|()| bare);
    }
    let mut setup = Setup::new(lab, situation);
    let step = setup.begin();
    show(&session.run, String::new(), step.clone())?;
    if step.message.is_none() {
        return Ok(bare);
    }
    let owner = SessionFiles::of(&session).owner();
    // A conversation that goes on has its own version of them.
    for (name, content) in step.files.iter().filter(|_| plan.start.own_id.is_none()) {
        owner.open(&session.files.join("tree").join(name), Access::Replace)?.write_all(content.as_bytes())?;
    }
    let recipe = match setup.lab().recipe.clone() {
        Some(proved) if setup.is_installed() => Recipe { is_due: session.recipe.is_due, ..proved },
        proved => {
            let settings = proved.map(|proved| proved.settings).unwrap_or_default();
            Recipe {
                settings: settings.clone().without_setup(),
                repaired: Some(settings.into()),
                ..session.recipe.clone()
            }
        }
    };
    let serve = move || {
        let path = session.agent_home.join(SUBMISSION_FILE);
        let mut answered = String::new();
        loop {
            thread::sleep(POLL_INTERVAL);
            let Some(new) = read_submission(&owner, &path).filter(|new| new.id != answered) else { continue };
            if let Some(names) = &new.other_edits {
                setup.note_other_edits(names);
            }
            let step = setup.take(new.files, new.problem.as_deref());
            while show(&session.run, new.id.clone(), step.clone()).is_err() {
                thread::sleep(RETRY_DELAY);
            }
            answered = new.id;
        }
    };
    thread::Builder::new().spawn(serve).map(|_| recipe)
}

fn read_submission(owner: &Owner, path: &Path) -> Option<Submission> {
    // There is none most of the time, and opening it as its owner costs more.
    path.symlink_metadata().ok()?;
    serde_json::from_reader(BufReader::new(owner.open(path, Access::Read).ok()?.take(REQUEST_BYTES_MAX))).ok()
}
