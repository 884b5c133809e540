//! Removes from a proposal what has failed or cannot be provided.

use std::collections::BTreeSet;

use crate::{
    CHECKS_MAX, Check, Omission, Origin, Proposal, Purpose, Reason, Role, Script, Services, Variables,
    translate,
};

/// A project file takes 64 KiB, and `init` adds to the proposal.
const RENDERED_BYTES_MAX: usize = 40 << 10;
const STEPS_MAX: usize = 50;

impl Proposal {
    /// The proposal to try after these checks have failed. There is none if that would give up required tests, or the last check.
    #[must_use]
    pub fn without(&self, failed: &[String]) -> Option<Self> {
        if let Some(next) = self.without_jobs_that_lack_containers(failed) {
            return Some(next);
        }
        let mut next = Self { checks: Vec::new(), ..self.clone() };
        for (check, command) in self.checks.iter().zip(self.check_commands()) {
            if !failed.contains(&command) {
                next.checks.push(check.clone());
                continue;
            }
            if let Some(run) = &check.without_coverage {
                let script = Script { run: run.clone(), ..check.script.clone() };
                next.checks.push(Check { script, without_coverage: None, ..check.clone() });
                continue;
            }
            if check.is_required() && !self.extends_checks {
                return None;
            }
            let lost = check.origin.lost_steps.first();
            let reason = lost.map_or(Reason::Fails, |step| Reason::FailsWithout(step.what.clone()));
            next.not_run.extend(check.lost_gate(&reason));
            next.failing.push(command);
        }
        next.drop_unused_steps(&self.origins());
        // Without its tests, a file has nothing to lose by a failing lint.
        let is_useless =
            next.checks.is_empty() && !self.extends_checks && (self.has_tests() || self.not_run.is_empty());
        (next != *self && !is_useless).then_some(next)
    }

    /// Whether one of these checks cannot be given up.
    #[must_use]
    pub fn requires(&self, commands: &[String]) -> bool {
        let mut checks = self.checks.iter().zip(self.check_commands());
        !self.extends_checks
            && checks.any(|(check, command)| check.is_required() && commands.contains(&command))
    }

    /// A job that has failed without one of its services says nothing about the code, so its suites are listed as not run.
    fn without_jobs_that_lack_containers(&self, failed: &[String]) -> Option<Self> {
        let reason = self.missing_containers.as_ref()?;
        let is_lacking = |check: &Check| check.is_test() && !check.origin.containers.is_empty();
        let checks = self.checks.iter().zip(self.check_commands());
        let lacking = checks.filter(|(check, command)| is_lacking(check) && failed.contains(command));
        let origins = BTreeSet::from_iter(lacking.map(|(check, _)| check.origin.clone()));
        let mut next = self.clone();
        next.remove_jobs(&origins, reason);
        (!origins.is_empty()).then_some(next)
    }

    /// Their lints stay.
    fn remove_jobs(&mut self, origins: &BTreeSet<Origin>, reason: &Reason) {
        self.refresh.iter_mut().for_each(|step| step.needed_by = &step.needed_by - origins);
        self.remove_checks(origins, reason, |check| check.purpose != Purpose::Lint);
    }

    /// The proposal to try after a step of the setup has failed, counting from 1. There is none if required tests need the step.
    #[must_use]
    pub fn without_setup_step(&self, number: usize) -> Option<Self> {
        let step = self.setup.get(number.checked_sub(1)?)?;
        if self.checks.iter().any(|check| check.is_required() && step.needed_by.contains(&check.origin)) {
            return None;
        }
        let mut next = self.clone();
        next.remove_checks(&step.needed_by, &Reason::SetupFailed, |_| true);
        (!next.checks.is_empty()).then_some(next)
    }

    /// Drops the services that need Docker, and the tests of the jobs that have no other service. A job with a database is still tried,
    /// because its tests often do not use the container. `why` says why there is no Docker. Returns whether tests remain that may need
    /// such a service.
    pub fn leave_out_containers(&mut self, why: &str) -> bool {
        let Some(services) = self.compose().cloned() else { return false };
        let keeps_servers = !services.servers.is_empty();
        self.services = keeps_servers.then(|| Services { containers: Vec::new(), ..services.clone() });
        let what = match &services.containers[..] {
            [name] => format!("the service {name}"),
            names => format!("the services {}", names.join(", ")),
        };
        let reason = Reason::NoServices(format!("needs {what}, and {why}"));
        self.omitted.push(Omission { what, reason: Reason::NoServices(why.into()) });
        let is_affected =
            |origin: &Origin| origin.needs_services && (!keeps_servers || !origin.containers.is_empty());
        let affected = self.origins().into_iter().filter(is_affected);
        let (tried, lost): (BTreeSet<_>, BTreeSet<_>) =
            affected.partition(|origin| keeps_servers && origin.has_servers);
        self.remove_jobs(&lost, &reason);
        self.missing_containers = (!tried.is_empty()).then_some(reason);
        lost.is_empty() || !tried.is_empty()
    }

    fn origins(&self) -> BTreeSet<Origin> {
        self.checks.iter().map(|check| check.origin.clone()).collect()
    }

    fn remove_checks(&mut self, origins: &BTreeSet<Origin>, reason: &Reason, selects: fn(&Check) -> bool) {
        let is_removed = |check: &Check| origins.contains(&check.origin) && selects(check);
        let lost = Vec::from_iter(
            self.checks.iter().filter(|check| is_removed(check)).filter_map(|check| check.lost_gate(reason)),
        );
        self.not_run.extend(lost);
        self.checks.retain(|check| !is_removed(check));
        self.omitted.extend(
            origins.iter().map(|origin| Omission { what: origin.name.clone(), reason: reason.clone() }),
        );
        self.drop_unused_steps(origins);
        // If the main tests have gone, others take their place.
        if !self.checks.iter().any(Check::is_required)
            && let Some(check) = self.checks.iter_mut().find(|check| check.purpose == Purpose::Test)
        {
            check.role = Role::Test;
        }
    }

    /// Drops what is only needed by those of the `former` origins that have no check left.
    fn drop_unused_steps(&mut self, former: &BTreeSet<Origin>) {
        let remaining = self.origins();
        let gone = former - &remaining;
        for steps in [&mut self.setup, &mut self.refresh] {
            steps.iter_mut().for_each(|step| step.needed_by = &step.needed_by - &gone);
            steps.retain(|step| !step.needed_by.is_empty());
        }
        if gone.iter().any(|origin| origin.needs_services)
            && !remaining.iter().any(|origin| origin.needs_services)
        {
            self.services = None;
        }
        if !gone.is_empty() {
            translate::browsers::drop_if_unused(self);
        }
    }

    /// Drops the least important checks until the file is within its limits.
    pub(crate) fn fit_into_file(&mut self) {
        while self.checks.len() > CHECKS_MAX {
            self.drop_check(Reason::TooManyChecks);
        }
        let is_too_large = |proposal: &Self| {
            proposal.setup.len() > STEPS_MAX || proposal.render("").len() > RENDERED_BYTES_MAX
        };
        while is_too_large(self) {
            self.notes.insert("the commands are too large for one file, so some are left out".into());
            if self.checks.is_empty() {
                let Self { notes, gates, versions, installs, not_run, .. } = std::mem::take(self);
                *self = Self { notes, gates, versions, installs, not_run, ..Self::default() };
            }
            self.drop_check(Reason::TooLarge);
        }
    }

    fn drop_check(&mut self, reason: Reason) {
        let rank = |check: &Check| {
            let is_needed = check.purpose == Purpose::Build
                && self.checks.iter().any(|other| other.is_required() && other.origin == check.origin);
            (!check.is_required(), !is_needed, check.purpose)
        };
        let Some(at) = (0..self.checks.len()).max_by_key(|at| rank(&self.checks[*at])) else { return };
        self.not_run.extend(self.checks[at].lost_gate(&reason));
        let mut check = self.checks.remove(at);
        check.script.variables.clear();
        self.omitted.push(Omission::of_command(&check.script.at_top(&Variables::new()), reason));
        self.drop_unused_steps(&[check.origin].into());
    }
}
