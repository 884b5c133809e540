//! Chooses among the CI jobs, and merges them into one setup and one list of checks.

mod branches;
pub(crate) mod browsers;
mod classify;
mod databases;
mod plan;
mod reader;
mod rewrite;
mod setup;
mod state;

pub(crate) use self::plan::coverage;
use self::plan::{Action, Plan};
use self::reader::Rejection;
pub(crate) use self::setup::Installed;
use crate::ci::{Job, Trigger};
use crate::effects::{Effect, Kind};
use crate::pattern::{is_command, is_in, mentions};
use crate::services::{self, Service};
use crate::tree::Tree;
use crate::{Check, Gate, Language, Package, Proposal, Purpose, Reason, Role};

/// Words in the names of jobs that repeat the tests in an unusual environment.
const VARIANTS: &str = "msrv min minimal minimum old oldest lowest nightly beta future next compat* upgrade \
    pypy typeguard coverage cov codecov sonar* release benchmark* perf* load*";
const SUITES: &str = "integ* e2e smoke acceptance functional browser";
/// How many jobs may test the same packages, because every check runs after every turn.
const TEST_JOBS_MAX: usize = 3;

pub(crate) fn add_jobs(proposal: &mut Proposal, tree: &Tree<'_>, jobs: &[Job]) -> Installed {
    let layout = proposal.layout.clone();
    let mut plans = Vec::new();
    let gate = jobs.iter().map(|job| job.trigger).min();
    let is_gate = |job: &Job| Some(job.trigger) == gate && !mentions(&job.label(), VARIANTS);
    let mut rejected = Vec::new();
    for (position, job) in jobs.iter().enumerate() {
        match reader::read(tree, &layout, job) {
            Ok(plan) => plans.push((position, plan)),
            Err(Rejection { reason, has_tests, lost_gates }) => {
                let is_suite = has_tests && reason.loses_tests();
                let lost =
                    if is_suite { vec![(Gate::of_job(job, true), reason.clone())] } else { lost_gates };
                rejected.extend(is_gate(job).then(|| (job.label(), lost)));
                tree.omit(job.omission(reason));
            }
        }
    }
    plans.sort_by_cached_key(|(_, plan)| priority(plan));
    let mut installed = Installed::default();
    let mut taken: Vec<Plan<'_>> = Vec::new();
    let mut skipped = Vec::new();
    let mut checks = Vec::new();
    let mut services: Vec<Service> = Vec::new();
    for (position, mut plan) in plans {
        // The lints of such a job are still worth having.
        let has_lints = plan.has(Kind::Lint);
        let repeats = plan
            .actions
            .extract_if(.., |action| has_lints && names_variant(action) && is_covered(action, &taken));
        plan.omitted
            .extend(repeats.map(|action| crate::Omission::of_command(&action.script.run, Reason::Redundant)));
        if is_gate(plan.job) {
            plan.lost_gates.drain(..).for_each(|(gate, reason)| tree.lose_gate(gate, reason));
        }
        if let Some(reason) = skip(tree, &plan, &taken, is_gate(plan.job)) {
            skipped.extend(is_gate(plan.job).then_some((plan, reason)));
            continue;
        }
        tree.top().uses(&plan.job.file);
        plan.omitted.drain(..).for_each(|omission| tree.omit(omission));
        for (gate, reason) in plan.unrun.drain(..).filter(|_| is_gate(plan.job)) {
            tree.lose_gate(gate, reason);
        }
        installed.add(proposal, tree, &plan);
        for service in &plan.services {
            service.add_to(&mut services, tree);
        }
        checks
            .extend(plan.actions.iter().filter_map(|action| Some((position, check(&plan, action, &taken)?))));
        taken.push(plan);
    }
    // Another row of the same matrix may have been taken.
    rejected.retain(|(label, _)| taken.iter().all(|plan| plan.job.label() != *label));
    rejected.into_iter().flat_map(|(_, lost)| lost).for_each(|(gate, reason)| tree.lose_gate(gate, reason));
    for (plan, reason) in &skipped {
        lose_lints(tree, plan, &taken, reason);
    }
    // A skipped job with tests of its own is listed as a whole.
    let repeating = skipped.iter().map(|(plan, _)| plan).filter(|plan| !has_other_tests(plan, &taken));
    for plan in taken.iter().filter(|plan| is_gate(plan.job)).chain(repeating) {
        databases::lose_others(tree, plan, &taken);
    }
    let of_jobs = taken
        .iter()
        .find(|plan| !plan.services.is_empty())
        .and_then(|plan| services::compose_file(tree, &services, &plan.job.file));
    proposal.services = of_jobs.or_else(|| taken.into_iter().find_map(|plan| plan.compose));
    proposal.checks = merge_checks(checks);
    name_suites(&mut proposal.checks);
    installed
}

/// If a job is not to be taken, records its loss and returns why its lints are lost too.
fn skip(tree: &Tree<'_>, plan: &Plan<'_>, taken: &[Plan<'_>], is_gate: bool) -> Option<Reason> {
    let (omission, of_tests, of_lints) = if is_redundant(plan, taken) {
        if taken.iter().any(|other| other.job.label() == plan.job.label()) {
            return Some(Reason::OtherEnvironment);
        }
        let of_tests = plan.lost_steps.first().map_or(Reason::FurtherSuite, |step| step.reason.clone());
        (Reason::Redundant, of_tests, Reason::NotTranslated)
    } else if taken.iter().any(|other| conflicts(plan, other)) {
        (Reason::Conflict, Reason::Conflict, Reason::Conflict)
    } else {
        return None;
    };
    tree.omit(plan.job.omission(omission));
    if is_gate && has_other_tests(plan, taken) {
        tree.lose_gate(Gate::of_job(plan.job, true), of_tests);
    }
    Some(of_lints)
}

/// Records the lints of a skipped job that no other job runs.
fn lose_lints(tree: &Tree<'_>, plan: &Plan<'_>, taken: &[Plan<'_>], reason: &Reason) {
    for action in plan.actions.iter().filter(|action| action.kind == Kind::Lint) {
        if !taken.iter().flat_map(|plan| &plan.actions).any(|other| other.repeats(action)) {
            tree.lose_gate(action.gate(plan.job), reason.clone());
        }
    }
}

fn name_suites(checks: &mut [Check]) {
    let tests =
        Vec::from_iter(checks.iter().filter(|check| check.is_test()).map(|check| check.origin.clone()));
    for check in checks.iter_mut().filter(|check| check.is_test()) {
        if tests.iter().filter(|origin| **origin == check.origin).count() == 1 {
            check.gate.iter_mut().for_each(Gate::take_name_of_job);
        }
    }
}

/// Whether a job has tests that are more than those of the `taken` jobs in another environment.
fn has_other_tests(plan: &Plan<'_>, taken: &[Plan<'_>]) -> bool {
    let is_new = |action: &&Action| {
        !names_variant(action)
            && !taken.iter().flat_map(|plan| &plan.actions).any(|other| other.repeats(action))
    };
    !plan.unrun.is_empty()
        || plan
            .actions
            .iter()
            .filter(is_new)
            .any(|action| matches!(action.kind, Kind::Test | Kind::BrowserTest))
}

/// The lowest comes first, and decides where jobs disagree.
fn priority(plan: &Plan<'_>) -> impl Ord + use<> {
    let tests = || plan.effects().filter(|effect| effect.kind == Kind::Test);
    let label = plan.job.label();
    let drawbacks = [
        mentions(&label, VARIANTS) || mentions(&label, SUITES),
        plan.lost_tests.is_some(),
        plan.has(Kind::BrowserTest) || plan.has(Kind::BrowserInstall),
        plan.needs_services(),
        plan.services.iter().all(|service| services::engine(&service.image) != Some("postgres")),
        tests().all(Effect::is_guess),
        !plan.has(Kind::Lint) && !plan.has(Kind::Test),
        !plan.job.paths.is_empty(),
        plan.tools.is_empty(),
    ];
    // Variants add arguments to the main command.
    let length = tests().map(|effect| effect.words.concat().len()).min();
    (!plan.has(Kind::Test), plan.job.trigger, drawbacks, plan.actions.iter().any(names_variant), length)
}

/// Whether the `taken` jobs already do this kind of work on all of the action's packages.
fn is_covered(action: &Action, taken: &[Plan<'_>]) -> bool {
    let peers = Vec::from_iter(
        taken
            .iter()
            .flat_map(|plan| &plan.actions)
            .filter(|other| other.kind == action.kind && (other.kind != Kind::Build || !other.is_guess())),
    );
    !peers.is_empty()
        && action.covers.iter().all(|package| peers.iter().any(|other| other.covers.contains(package)))
}

/// Whether tests of packages that already have some are likely to be other tests, and to work here.
fn is_further_suite(plan: &Plan<'_>, action: &Action, taken: &[Plan<'_>]) -> bool {
    let peers = taken.iter().filter(|other| is_covered(action, std::slice::from_ref(other)));
    let lacks_step = plan.omitted.iter().any(|omission| {
        matches!(omission.reason, Reason::Docker | Reason::Root | Reason::Network | Reason::Secret)
    });
    peers.count() < TEST_JOBS_MAX
        && !action.is_guess()
        && plan.lost_tests.is_none()
        && !lacks_step
        && !mentions(&plan.job.label(), VARIANTS)
}

/// As in `make test-old-deps`.
fn names_variant(action: &Action) -> bool {
    action.kind == Kind::Test
        && action.script.run.split(' ').any(|word| {
            !word.starts_with('-')
                && !word.contains('/')
                && mentions(word, VARIANTS)
                && (mentions(word, "test tests") || action.script.run.ends_with(" coverage"))
        })
}

/// Each CI job has its own copy of the repository, but here they share one. A job with tests of further packages is needed anyway.
fn conflicts(plan: &Plan<'_>, taken: &Plan<'_>) -> bool {
    let overwrites = |own: &Effect| {
        let is_copy = |effect: &Effect| is_command(&effect.words, "cp !-r|-R|-a");
        let copies = Vec::from_iter(taken.effects().filter(|other| {
            is_copy(other) && other.dir == own.dir && other.words.last() == own.words.last()
        }));
        let managers = Vec::from_iter(
            taken
                .programs()
                .filter(|(program, dir)| is_in(program, "npm pnpm yarn bun deno") && *dir == own.dir),
        );
        let is_install = own.kind == Kind::Install
            && is_command(&own.words, "npm|pnpm|yarn|bun|deno !-g|--global|--no-save");
        is_copy(own) && !copies.is_empty() && copies.iter().all(|other| other.words != own.words)
            || is_install
                && !managers.is_empty()
                && managers.iter().all(|(program, _)| own.words.first() != Some(program))
    };
    plan.actions
        .iter()
        .all(|action| action.kind != Kind::Test || is_covered(action, std::slice::from_ref(taken)))
        && plan.effects().any(overwrites)
}

fn is_redundant(plan: &Plan<'_>, taken: &[Plan<'_>]) -> bool {
    if plan.job.trigger == Trigger::AgentSetup {
        return false;
    }
    let earlier = || taken.iter().flat_map(|plan| &plan.actions);
    let is_tested =
        |package: &Package| earlier().any(|other| other.kind == Kind::Test && other.covers.contains(package));
    let collides = taken
        .iter()
        .flat_map(|other| &other.services)
        .any(|other| plan.services.iter().any(|own| own.collides_with(other) && !other.can_replace(own)));
    let is_variant = collides
        || mentions(&plan.job.name, VARIANTS)
        || taken.iter().any(|other| other.job.trigger < plan.job.trigger);
    let adds_nothing = |action: &Action| match action.kind {
        _ if earlier().any(|other| other.repeats(action)) => true,
        // Tests compile the code anyway, except in Node.js.
        Kind::Build => {
            is_covered(action, taken)
                || !taken.is_empty()
                    && action
                        .covers
                        .iter()
                        .all(|package| package.language != Language::Node && is_tested(package))
        }
        Kind::Test => {
            is_covered(action, taken)
                && (names_variant(action)
                    || !taken.iter().any(|other| other.job.label() == plan.job.label())
                        && (is_variant || !is_further_suite(plan, action, taken)))
        }
        Kind::BrowserTest => collides || is_covered(action, taken),
        _ => {
            is_variant
                && (is_covered(action, taken)
                    || action.kind == Kind::Lint && mentions(&plan.job.name, VARIANTS))
        }
    };
    let main =
        plan.actions.iter().filter(|action| action.purpose().is_some() && action.kind != Kind::Unknown);
    let has_tests = plan.has(Kind::Test) || plan.has(Kind::BrowserTest);
    main.filter(|action| !has_tests || action.kind >= Kind::Test).all(adds_nothing)
}

fn check(plan: &Plan<'_>, action: &Action, taken: &[Plan<'_>]) -> Option<Check> {
    let purpose = action.purpose()?;
    let first_row =
        taken.iter().position(|other| other.job.label() == plan.job.label()).unwrap_or(taken.len());
    let is_slow =
        |action: &Action| mentions(&action.script.run, SUITES) || mentions(&action.script.dir, SUITES);
    let has_quick_tests = plan.actions.iter().any(|other| other.kind == Kind::Test && !is_slow(other));
    let is_extra = is_slow(action) && has_quick_tests
        || action.is_guess()
            && plan.actions.iter().any(|other| {
                other.kind == Kind::Test && !other.is_guess() && other.covers.is_superset(&action.covers)
            });
    let is_required = purpose == Purpose::Test && !is_extra && !is_covered(action, &taken[..first_row]);
    Some(Check {
        script: action.script.clone(),
        without_coverage: None,
        role: if is_required { Role::Test } else { Role::Optional },
        purpose,
        paths: plan.job.paths.clone(),
        covers: action.covers.clone(),
        origin: plan.origin(),
        gate: Some(action.gate(plan.job)),
    })
}

/// Restores the order of the jobs in their files. A command that several jobs share runs at its first place.
fn merge_checks(all: Vec<(usize, Check)>) -> Vec<Check> {
    let mut merged: Vec<((usize, usize), Check)> = Vec::new();
    for (index, (position, check)) in all.into_iter().enumerate() {
        let is_same = |other: &Check| {
            other.script.is_same_command(&check.script)
                && (other.origin != check.origin || other.script.variables == check.script.variables)
        };
        let Some((place, other)) = merged.iter_mut().find(|(_, other)| is_same(other)) else {
            merged.push(((position, index), check));
            continue;
        };
        if check.purpose == Purpose::Build {
            *place = (position, index).min(*place);
        }
        if other.paths != check.paths {
            other.paths.clear();
        }
    }
    merged.sort_by_key(|(place, _)| *place);
    // A filter that all checks share never skips any.
    if merged.windows(2).all(|pair| pair[0].1.paths == pair[1].1.paths) {
        merged.iter_mut().for_each(|(_, check)| check.paths.clear());
    }
    merged.into_iter().map(|(_, check)| check).collect()
}
