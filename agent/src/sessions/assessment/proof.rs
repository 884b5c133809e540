//! The warden's part in the proof of a task's own edit of `.stratavore.yaml`. [`own_edit`] has the decisions.

use std::cell::OnceCell;
use std::path::Path;

use stratavore_checkpoint::{CheckSettings, Checkpoint, Comparison, Variant};
use stratavore_settings::project::NAME;

use super::TreeSource;
use super::edited_file::read_sections;
use super::trials::Executor;
use crate::isolation::say;
use crate::isolation::setup::packages;
use crate::sessions::RunPlan;
use crate::sessions::core::check_runs::RunOrder;
use crate::sessions::core::evidence::Attempt;
use crate::sessions::core::own_edit::{self, FirstWorkspace, Means, Outcome, Proof, Sections};
use crate::sessions::core::verdict::Finding;

/// What is run after the setup of a tree's own file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Extent {
    Nothing,
    Preview,
    ChecksAndPreview,
}

impl Executor<'_> {
    /// `first_checks` are the results of the task's first checks on the change.
    pub(super) fn prove_edit(
        &self,
        checkpoint: &Checkpoint,
        comparison: &Comparison,
        first_checks: Vec<Finding>,
    ) -> Outcome {
        say(&format!("evidence: trying the edited {NAME} in a fresh sandbox"));
        let source = |variant| {
            Some(TreeSource::Variant(checkpoint.clone().into(), comparison.overlays.get(&variant)?.clone()))
        };
        let outcome = match source(Variant::Change) {
            Some(change) => self.run_proof(&change, source(Variant::Base), first_checks),
            None => Outcome::Unknown("its files cannot be restored".into()),
        };
        say(&match &outcome {
            Outcome::Works => format!("evidence: the edited {NAME} works"),
            Outcome::Unknown(why) => format!("evidence: the edited {NAME} is not proved: {why}"),
            Outcome::Fails(found) => format!("evidence: {NAME} {}", found.result.failure),
        });
        outcome
    }

    fn run_proof(
        &self,
        change: &TreeSource,
        base: Option<TreeSource>,
        first_checks: Vec<Finding>,
    ) -> Outcome {
        let first = self.first_workspace();
        let (file, attempt) = self.try_own_file(change.clone(), &first, Extent::ChecksAndPreview);
        let (edited, run) = match (file, attempt) {
            (Some(Err(why) | Ok(Sections { preview: Err(why), .. })), _) => {
                return Outcome::Fails(own_edit::invalid(&why).into());
            }
            (Some(Ok(edited)), Ok(run)) => (edited, run),
            (_, attempt) => {
                return Outcome::Unknown(format!(
                    "it could not be tested: {:.300}",
                    attempt.err().unwrap_or_default()
                ));
            }
        };
        let sandbox = &self.sandboxes.session.sandbox;
        let means = Means { is_container: sandbox.runtime.is_some(), has_docker: sandbox.docker.is_some() };
        let mut proof = Proof {
            has_changed_preview: edited.preview.as_ref() != Ok(&self.plan.work.terms.preview),
            left_out: first.left_out(&edited.workspace, means),
            checks: edited.checks,
            first_checks,
            runs: vec![run],
            base: None,
        };
        if proof.needs_repeat() {
            proof.runs.extend(self.try_own_file(change.clone(), &first, Extent::ChecksAndPreview).1);
        }
        if let Some(base) = base.filter(|_| proof.needs_base()) {
            say(&format!("evidence: comparing it with the base's {NAME}"));
            let extent = if proof.doubts_preview() { Extent::Preview } else { Extent::Nothing };
            proof.base = self.try_own_file(base, &first, extent).1.ok();
        }
        proof.outcome()
    }

    /// Runs a tree as a new task would. Also returns its file, if the tree could be written.
    fn try_own_file(
        &self,
        source: TreeSource,
        first: &FirstWorkspace,
        extent: Extent,
    ) -> (Option<Result<Sections, String>>, Attempt) {
        let file = OnceCell::new();
        let adapt = |tree: &Path, plan: &mut RunPlan| {
            let Sections { checks, preview, .. } = file.get_or_init(|| read_sections(tree)).clone()?;
            let runs_checks =
                extent == Extent::ChecksAndPreview && !first.has_tried(&plan.work.terms.checks, &checks);
            // This also reads the files that name versions.
            let workspace =
                self.owner.settings(tree.into(), None, None).map_err(|error| error.to_string())?;
            plan.recipe.settings = first.for_proof(workspace);
            plan.work.checks.clear();
            plan.work.terms.checks = if runs_checks { checks } else { CheckSettings::default() };
            if extent != Extent::Nothing {
                plan.work.tried_preview = preview?;
            }
            Ok(())
        };
        let mut attempt = self.run_checks_as(source, RunOrder::default(), &adapt);
        let file = file.into_inner();
        if let (Some(Ok(sections)), Ok(trial)) = (&file, &mut attempt)
            && self.sandboxes.session.sandbox.runtime.is_none()
        {
            trial.shortfalls.extend(packages::warning(&sections.workspace.packages));
        }
        (file, attempt)
    }
}
