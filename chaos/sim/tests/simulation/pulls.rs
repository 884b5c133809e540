//! The way from an issue to a merge, where it takes hours or needs faults at every step. `make sim` runs five hundred seeds.

use stratavore_contributions::Answer;
use stratavore_forge::{CiState, EventKind};
use stratavore_model::forge::ContributionState;
use stratavore_sim::pulls::stacks::{self, Mutant};
use stratavore_sim::pulls::together::{self, Backlog, Runs, count_runs};
use stratavore_sim::pulls::{World, play, reactions};

/// Enough for a poll, a run and its publication.
const STEP_S: u64 = 200;

async fn published(world: &World, body: &str) -> u64 {
    let issue = world.labelled_issue(body);
    world.wait(STEP_S).await;
    assert!(world.status(issue).number > 0);
    issue
}

async fn report(world: &World, issue: u64, state: CiState) {
    let head = world.status(issue).pushed;
    world.state().ci.insert(head, state);
    world.wait(STEP_S).await;
}

#[test]
fn g1_g3_nothing_happens_twice_through_lost_answers_new_leaders_and_restores() {
    let all = Vec::from_iter(
        (1..21)
            .chain([25])
            .map(|seed| play(seed).unwrap_or_else(|complaint| panic!("seed {seed}: {complaint}"))),
    );
    for kind in [
        "lost answer",
        "late request",
        "two leaders",
        "restore",
        "conflict",
        "commit of a person",
        "failure of CI",
    ] {
        assert!(all.iter().any(|tally| tally.get(kind) > Some(&0)), "no {kind}");
    }
    assert_eq!(play(1).unwrap(), all[0]);
}

#[test]
fn g1_a_forged_memo_names_no_session() {
    World::run(1, async |world| {
        let mut backup = world.state().cluster.clone();
        let issue = published(&world, "wish").await;
        world.change(issue, |thread| thread.labels.clear());
        backup.forge.secret_key = stratavore_model::SecretBytes::new(vec![2]);
        world.restore(backup);
        world.wait(STEP_S).await;
        assert_eq!(world.status(issue), Default::default());
    });
}

#[test]
fn g4_other_bots_count_only_if_named_and_unlinked_writers_only_if_allowed() {
    World::run(1, async |world| {
        world.state().cluster.forge.rules.bots.push("named".into());
        world.state().cluster.forge.rules.linked_only = true;
        world.wait(STEP_S).await;
        let issues = ["named[bot]", "other[bot]", "writer"].map(|login| {
            let issue = world.open_issue("reader", "text");
            world.act(login, issue, EventKind::Comment(format!("@bot from {login}")));
            issue
        });
        world.wait(STEP_S).await;
        assert_eq!(
            ["from named", "from other", "from writer"].map(|words| world.times_heard(words)),
            [1, 0, 0]
        );
        assert!(world.comments_of_bot(issues[1]).is_empty());
        assert!(world.comments_of_bot(issues[2])[0].contains("not linked to a Stratavore user"));
    });
}

#[test]
fn g6_it_stops_after_three_rounds_and_goes_on_when_a_person_says_so() {
    World::run(1, async |world| {
        let issue = published(&world, "wish").await;
        for _ in 0..6 {
            report(&world, issue, CiState::Failed).await;
        }
        let status = world.status(issue);
        assert_eq!((status.state, world.times_heard("CI has failed")), (ContributionState::Stuck, 3));
        assert_eq!(
            world.comments_of_bot(status.number).concat().matches("CI still fails after 3 rounds").count(),
            1
        );
        for (question, answer) in world.state().cluster.inbox.values_mut() {
            *answer = Some(Answer {
                question: "q".into(),
                person: "admin".into(),
                choice: question.choices[0].clone(),
                text: String::new(),
            });
        }
        world.wait(STEP_S).await;
        report(&world, issue, CiState::Passed).await;
        assert_eq!(
            (world.status(issue).state, world.times_heard("CI has failed")),
            (ContributionState::Ready, 4)
        );
        assert!(world.state().cluster.inbox.is_empty());
    });
}

#[test]
fn g6_a_job_that_fails_on_the_base_too_is_left_alone() {
    World::run(1, async |world| {
        world.state().ci.insert("base".into(), CiState::Failed);
        let issue = published(&world, "wish").await;
        report(&world, issue, CiState::Failed).await;
        assert!(world.status(issue).detail.contains("the same jobs fail on main"));
        report(&world, issue, CiState::Passed).await;
        assert_eq!(
            (world.status(issue).state, world.times_heard("CI has failed")),
            (ContributionState::Ready, 0)
        );
    });
}

#[test]
fn g7_quiet_pull_requests_cost_the_same_however_many_there_are() {
    let hourly = [1, 30].map(|count| {
        let world = World::run(1, async move |world| {
            let issues = Vec::from_iter((0..count).map(|_| world.labelled_issue("wish")));
            world.wait(1800).await;
            assert!(issues.iter().all(|issue| world.status(*issue).state == ContributionState::Ready));
            world.state().requests = 0;
            world.wait(3600).await;
        });
        world.state().requests
    });
    assert!(hourly[1] <= hourly[0] + 5 && hourly[0] < 275, "{hourly:?}");
}

#[test]
fn g7_a_forge_that_is_away_for_a_day_is_an_alarm_after_ten_minutes_and_loses_nothing() {
    World::run(1, async |world| {
        let number = world.status(published(&world, "wish").await).number;
        world.state().is_away = true;
        let issue = world.labelled_issue("meanwhile");
        world.act("writer", number, EventKind::Comment("@bot also this".into()));
        for (seconds, is_alarm) in [(540, false), (180, true), (86_400, true)] {
            world.wait(seconds).await;
            let forge = world.state().cluster.forge.clone();
            assert_eq!((forge.problem.as_str(), forge.is_alarm), ("the forge does not answer", is_alarm));
        }
        world.state().is_away = false;
        world.wait(STEP_S).await;
        assert_eq!([world.times_heard("meanwhile"), world.times_heard("also this")], [1, 1]);
        assert!(world.status(issue).number > 0 && !world.state().cluster.forge.is_alarm);
    });
}

#[test]
fn g7_old_labels_count_however_often_the_catching_up_is_interrupted() {
    World::run(1, async |world| {
        world.state().is_away = true;
        let issues = Vec::from_iter((0..20).map(|_| world.labelled_issue("wish")));
        world.wait(7200).await;
        for issue in issues {
            world.act("reader", issue, EventKind::Comment("any news?".into()));
            world.wait(STEP_S).await;
        }
        world.state().is_away = false;
        world.state().faults = 30;
        world.wait(5 * STEP_S).await;
        assert_eq!(world.times_heard("wish"), 20);
    });
}

#[test]
fn g6_skipped_ci_is_reported_once_and_watched_through_new_leaders() {
    World::run(1, async |world| {
        world.state().cluster.forge.rules.ci_wait_ms = 3 * STEP_S * 1000;
        world.wait(STEP_S).await;
        let issue = published(&world, "wish").await;
        for _ in 0..6 {
            report(&world, issue, CiState::Skipped).await;
            assert_ne!(world.status(issue).state, ContributionState::Ready);
            let present = world.state().cluster.clone();
            world.restore(present);
        }
        let number = world.status(issue).number;
        assert!(world.state().threads[&number].0.pull_request.iter().all(|request| !request.is_draft));
        assert_eq!(world.comments_of_bot(number).concat().matches("CI was skipped").count(), 1);
        report(&world, issue, CiState::Passed).await;
        assert_eq!(world.status(issue).state, ContributionState::Ready);
    });
}

#[test]
fn g10_every_clash_is_named_and_merging_what_is_ready_never_breaks_main() {
    let backlog = |issues, conflicts: &[[usize; 2]], failing: &[&[usize]]| Backlog {
        issues,
        conflicts: conflicts.into(),
        failing: failing.iter().map(|row| row.to_vec()).collect(),
        ..Backlog::default()
    };
    let cases = [
        ("one pair", backlog(2, &[], &[&[0, 1]])),
        ("one that fails with three", backlog(6, &[], &[&[0, 5], &[2, 5], &[3, 5]])),
        ("a pair of which each conflicts with a third", backlog(4, &[[0, 1], [2, 3]], &[&[0, 3]])),
        ("three that fail only together", backlog(5, &[], &[&[0, 2, 4]])),
        ("twelve", backlog(12, &[[1, 6], [3, 10]], &[&[2, 8], &[5, 11]])),
        ("a red target", Backlog { has_red_spell: true, ..backlog(3, &[], &[]) }),
    ];
    for (name, backlog) in cases {
        assert!(count_runs(1, backlog).unwrap_or_else(|complaint| panic!("{name}: {complaint}")).in_all > 0);
    }
}

#[test]
fn g10_a_clean_set_of_twenty_takes_one_run_until_all_are_merged() {
    let runs = count_runs(1, Backlog { issues: 20, ..Backlog::default() }).unwrap();
    assert_eq!(runs, Runs { before_merging: 1, in_all: 1 });
}

#[test]
fn g10_no_pass_is_claimed_for_an_untested_tree_through_lost_runs_and_new_leaders() {
    let play = |seed| together::play(seed).unwrap_or_else(|complaint| panic!("seed {seed}: {complaint}"));
    let all = Vec::from_iter((1..13).map(play));
    for kind in ["lost merge check", "two leaders", "red target"] {
        assert!(all.iter().any(|tally| tally.get(kind) > Some(&0)), "no {kind}");
    }
}

fn assert_rest(seeds: std::ops::Range<u64>, kinds: &[&str]) {
    let (mut all, mut complaints) = (Vec::new(), Vec::new());
    for seed in seeds {
        match reactions::play(seed) {
            Ok(tally) => all.push(tally),
            Err(complaint) => complaints.push(format!("seed {seed}: {complaint}")),
        }
    }
    assert!(complaints.is_empty(), "\n{}", complaints.join("\n"));
    for kind in kinds {
        assert!(all.iter().any(|tally| tally.get(kind) > Some(&0)), "no {kind}");
    }
}

#[test]
fn g11_bot_and_ci_come_to_rest_and_nothing_is_ready_before_its_blocking_jobs() {
    assert_rest(1..21, &["rest when ready", "rest when stuck", "run started by a write"]);
}

#[test]
fn g11_many_combinations_of_workflows_come_to_rest() {
    let kinds = [
        "advisory failure",
        "superseded run",
        "approval",
        "failure beyond code",
        "failure when ready",
        "restless CI",
        "rounds used up",
    ];
    assert_rest(21..301, &kinds);
}

#[test]
fn g12_each_pull_request_of_a_stack_shows_its_own_edits_and_main_gets_each_once() {
    let play = |seed| stacks::play(seed).unwrap_or_else(|complaint| panic!("seed {seed}: {complaint}"));
    let all = Vec::from_iter((1..9).map(play));
    for kind in [
        "failing parent",
        "deleted branch",
        "closed parent",
        "conflict in a stack",
        "signed stack",
        "restack",
    ] {
        assert!(all.iter().any(|tally| tally.get(kind) > Some(&0)), "no {kind}");
    }
}

#[test]
fn g12_the_simulation_fails_without_the_replay_the_retargeting_or_the_rule_for_readiness() {
    for (mutant, words) in [
        (Mutant::NoReplay, &["only its own edits false", "false conflict", "was held back"][..]),
        (Mutant::NoRetarget, &["only its own edits false", "a branch that has ended", "not every task"]),
        (Mutant::NoReadiness, &["is ready above"]),
    ] {
        let mut complaints = (1..9).filter_map(|seed| stacks::play_with(seed, Some(mutant)).err());
        assert!(complaints.any(|found| words.iter().any(|words| found.contains(words))), "{mutant:?}");
    }
}
