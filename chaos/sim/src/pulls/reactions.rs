//! One pull request under a seeded set of workflows, which the bot's own writes start too (rules G6 and G11). The judge goes by the
//! workflows' definitions, and not by the product's classes.

use std::collections::BTreeMap;

use stratavore_contributions::Contribution;
use stratavore_forge::{CiState, EventKind};
use stratavore_model::forge::ContributionState;

use super::workflows::{Actions, BROKEN, Behaviour, Skips, Trigger, Workflow};
use super::world::World;

/// Longer than any timer of the bot.
const CALM_MS: u64 = 130 * 60_000;
const PATIENCE_MS: u64 = 24 * 3_600_000;
const LOOK_S: u64 = 300;
/// Far more than four commits take. A loop ends the scenario here, before its runs make it slow.
const WRITES_MAX: usize = 150;
const FAULTS: &str = "faults beside workflows";

/// Plays one seed. Returns how often each kind of thing happened.
///
/// # Errors
/// Says what a maintainer would complain about.
pub fn play(seed: u64) -> Result<BTreeMap<&'static str, u64>, String> {
    World::run(seed, live).verdict()
}

fn with_actions<T>(world: &World, look: impl FnOnce(&mut Actions, u64) -> T) -> Option<T> {
    world.state().actions.as_mut().map(|actions| look(actions, world.now_ms()))
}

fn complain(world: &World, what: &str) {
    let mut state = world.state();
    let row = state.cluster.contributions.values().next();
    let complaint = format!("{what}, at {} ms\n{:?}\n{row:?}", world.now_ms(), state.actions);
    state.complaints.push(complaint);
}

fn count(world: &World, kind: &'static str, happens: bool) {
    *world.state().tally.entry(kind).or_default() += u64::from(happens);
}

/// A request that arrives late can undo a later one.
fn has_faults(world: &World) -> bool {
    world.state().tally.get(FAULTS).is_some_and(|times| *times > 0)
}

/// Judges every row that is about to be stored.
pub(super) fn judge_row(world: &World, row: &Contribution) {
    let was_ready = world.status(row.status.issue).state == ContributionState::Ready;
    if row.status.state == ContributionState::Ready
        && !was_ready
        && let Some(job) = with_actions(world, |actions, now_ms| actions.unpassed(false, now_ms)).flatten()
    {
        complain(world, &format!("it is ready before {job} has passed"));
    }
}

pub(super) fn judge_end_of_draft(world: &World) {
    let unpassed = with_actions(world, |actions, now_ms| actions.unpassed(true, now_ms)).flatten();
    if let Some(job) = unpassed.filter(|_| !has_faults(world)) {
        complain(world, &format!("the draft has ended before {job} has passed"));
    }
}

/// Returns whether neither the bot nor CI does anything more.
async fn comes_to_rest(world: &World) -> bool {
    let (began_ms, known) = (world.now_ms(), with_actions(world, |actions, _| actions.events.len()));
    let mut busy_ms = began_ms;
    while world.now_ms() < busy_ms + CALM_MS {
        world.wait(LOOK_S).await;
        let writes = with_actions(world, |actions, now_ms| {
            let written_ms = actions.events.last().map_or(0, |(_, at_ms)| *at_ms);
            busy_ms = busy_ms.max(if actions.is_busy(now_ms) { now_ms } else { written_ms });
            actions.events.len() - known.unwrap_or(0)
        });
        if writes > Some(WRITES_MAX) || world.now_ms() > began_ms + PATIENCE_MS {
            complain(world, "it never comes to rest");
            return false;
        }
    }
    true
}

/// What follows from the definitions and the runs alone.
struct Truth {
    /// No blocking job can fail or wait, and some job has passed.
    is_green: bool,
    /// Only a job whose result is not always the same, or that waits anew in each run, excuses giving up on CI.
    is_erratic: bool,
    /// A job that was skipped may run later, so that the bot may take a draft for the cause.
    has_gates: bool,
    failing: Option<String>,
}

fn truth(actions: &Actions, now_ms: u64) -> Truth {
    let jobs = || {
        actions.workflows.iter().flat_map(|workflow| &workflow.jobs).filter(|job| job.skips != Skips::Always)
    };
    let has_gates =
        actions.workflows.iter().any(|workflow| workflow.skipped_for.is_some() || workflow.is_late());
    let shown = actions.jobs(actions.head(), now_ms);
    Truth {
        is_green: jobs()
            .all(|job| (job.may_fail || job.behaviour == Behaviour::Passes) && !job.needs_approval)
            && !actions.is_unpaid
            && !has_gates
            && !actions.workflows.iter().any(Workflow::cancels_its_only_test)
            && shown.iter().any(|job| job.state == CiState::Passed),
        is_erratic: jobs().any(|job| job.behaviour == Behaviour::Alternates || job.needs_approval),
        has_gates: has_gates || actions.misses_drafts(),
        failing: actions.failing(now_ms),
    }
}

fn turns(world: &World) -> usize {
    world.state().conversations.iter().map(|conversation| conversation.facts.turns as usize).sum()
}

fn judge_rest(world: &World, issue: u64, turns_max: usize) {
    let status = world.status(issue);
    let Some(truth) = with_actions(world, |actions, now_ms| truth(actions, now_ms)) else { return };
    let comments = world.comments_of_bot(status.number).concat();
    let is_draft = world.state().threads[&status.number].0.pull_request.iter().any(|pull| pull.is_draft);
    let is_asked = !world.state().cluster.inbox.is_empty() && comments.contains("This needs a person");
    let (is_ready, is_stuck) =
        (status.state == ContributionState::Ready, status.state == ContributionState::Stuck);
    let wakes = world.times_heard("CI has failed");
    let says = |words| status.detail.contains(words);
    let (is_restless, has_given_up) = (says("keeps changing"), says("CI still fails"));
    let is_exact = !has_faults(world);
    for (holds, what) in [
        (is_ready || (is_stuck && is_asked), "it is neither ready, nor has a person been told why not"),
        (!is_ready || truth.failing.is_none(), "it is ready although a blocking job fails"),
        (is_ready || !truth.is_green, "it is not ready although nothing blocks it"),
        (!is_restless || truth.is_erratic, "it has given up on CI that always gives the same result"),
        (wakes == world.times_heard(BROKEN), "the agent was woken without a blocking failure"),
        (turns(world) <= turns_max, "the agent was woken more often than its rounds allow"),
        (!(is_ready && is_draft && is_exact), "it is ready, but a draft on the forge"),
        (
            !(has_given_up && is_exact) || is_draft || truth.has_gates,
            "CI fails, but the forge shows it as ready",
        ),
    ] {
        if !holds {
            complain(world, what);
        }
    }
    for (kind, happens) in [
        ("rest when ready", is_ready),
        ("rest when stuck", is_stuck),
        ("advisory failure", says("CI allows that")),
        ("superseded run", says("in favour of another run")),
        ("approval", says("waits for a person")),
        ("failure beyond code", says("account payments")),
        ("failure when ready", comments.contains("no longer ready")),
        ("restless CI", is_restless),
        ("rounds used up", says("rounds")),
    ] {
        count(world, kind, happens);
    }
}

async fn live(world: World) {
    let rounds = {
        let mut state = world.state();
        let actions = Actions::random(&mut state.random);
        let wants_statuses = state.random.chance(500);
        state.actions = Some(actions);
        let rules = &mut state.cluster.forge.rules;
        rules.labels.push("agent".into());
        rules.wants_second_approval = wants_statuses;
        rules.rounds as usize
    };
    let issue = world.labelled_issue("wish");
    if world.chance(300, FAULTS) {
        world.state().faults = 30;
        for _ in 0..6 {
            world.wait_up_to(200_000).await;
            world.elect(if world.chance(500, "two leaders") { 20 } else { 0 });
        }
        world.state().faults = 0;
    }
    if !comes_to_rest(&world).await {
        return;
    }
    judge_rest(&world, issue, 1 + rounds);
    let status = world.status(issue);
    if status.state == ContributionState::Stuck {
        // A person does what they can, once.
        let earlier = turns(&world);
        with_actions(&world, |actions, now_ms| {
            actions.is_unpaid = false;
            actions.approve_all(now_ms);
        });
        if !status.detail.contains("waits for a person") {
            world.act("writer", status.number, EventKind::Comment("@bot retry".into()));
            world.react(Trigger::Comment);
        }
        if comes_to_rest(&world).await {
            judge_rest(&world, issue, earlier + rounds);
        }
    }
    let started = with_actions(&world, |actions, _| actions.runs_started_by_writes());
    count(&world, "run started by a write", started > Some(0));
}
