//! One reading of CI: the jobs that count, each with its class.

use stratavore_forge::{CiDefinition, CiJob, JobKey};
use stratavore_model::forge::ForgeRules;

use super::Class;
use crate::statuses::OWN_STATUSES;

#[derive(Debug, Default)]
pub(crate) struct CiReading {
    jobs: Vec<(CiJob, Class)>,
    of_base: Vec<(CiJob, Class)>,
    /// No job that has reported is running or needs a person.
    pub(crate) has_ended: bool,
    pub(crate) definition: CiDefinition,
    /// The failures to tell now, each with what its log says.
    pub(crate) excerpts: Vec<(CiJob, String)>,
}

/// A job goes by its name alone, with its workflow, or with both that and its event.
pub(crate) fn is_named(key: &JobKey, pattern: &str) -> bool {
    let pattern = pattern.to_lowercase();
    let glob = glob::Pattern::new(&pattern);
    let names = [key.name.clone(), JobKey { event: None, ..key.clone() }.to_string(), key.to_string()]
        .map(|name| name.to_lowercase());
    names.iter().any(|name| *name == pattern || glob.as_ref().is_ok_and(|glob| glob.matches(name)))
}

fn counts(key: &JobKey, rules: &ForgeRules) -> bool {
    !OWN_STATUSES.contains(&key.name.as_str())
        && !rules.ignored_jobs.iter().any(|pattern| is_named(key, pattern))
}

fn classified(jobs: Vec<CiJob>, required: &[String]) -> Vec<(CiJob, Class)> {
    let class = |job: &CiJob| Class::of(job, &jobs, required.iter().any(|name| is_named(&job.key, name)));
    let classes = Vec::from_iter(jobs.iter().map(class));
    jobs.into_iter().zip(classes).collect()
}

impl CiReading {
    /// `required` are the patterns of the jobs without which the base branch takes no merge.
    pub(crate) fn new(jobs: Vec<CiJob>, required: &[String], rules: &ForgeRules) -> Self {
        let mut reading = Self { jobs: classified(jobs, required), ..Self::default() };
        reading.jobs.retain(|(job, _)| counts(&job.key, rules));
        reading.has_ended = !reading.has(Class::Running) && !reading.needs_person();
        reading
    }

    /// A required job that has not reported is waited for like one that runs.
    pub(crate) fn await_required(&mut self, required: Vec<String>, rules: &ForgeRules) {
        for key in required.into_iter().map(JobKey::named) {
            if counts(&key, rules) && !self.all().any(|(job, _)| is_named(&job.key, &key.name)) {
                self.jobs.push((CiJob { key, ..CiJob::default() }, Class::Running));
            }
        }
    }

    pub(crate) fn compare_with(&mut self, of_base: Vec<CiJob>) {
        self.of_base = classified(of_base, &[]);
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (&CiJob, Class)> {
        self.jobs.iter().map(|(job, class)| (job, *class))
    }

    pub(crate) fn with(&self, wanted: Class) -> impl Iterator<Item = &CiJob> {
        self.all().filter(move |(_, class)| *class == wanted).map(|(job, _)| job)
    }

    pub(crate) fn has(&self, class: Class) -> bool {
        self.with(class).next().is_some()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    pub(super) fn needs_person(&self) -> bool {
        self.all().any(|(_, class)| matches!(class, Class::NeedsPerson(_)))
    }

    /// The base's jobs have run for another event, and perhaps for several.
    pub(super) fn fails_on_base(&self, job: &CiJob) -> bool {
        let is_same = |other: &CiJob| JobKey { event: job.key.event.clone(), ..other.key.clone() } == job.key;
        let has = |wanted| self.of_base.iter().any(|(other, class)| *class == wanted && is_same(other));
        (has(Class::Failing) || has(Class::Advisory)) && !has(Class::Passed)
    }
}
