//! Publishing the files of a resting session, which runs only if there is work for the model (rule G2).

use stratavore_model::RunnerId;
use stratavore_model::session::change::CheckStatus;
use stratavore_model::session::checks::CheckReport;

use super::Scene;
use crate::resting::RestingCommit;
use crate::results::Outcome;
use crate::{Activity, Notes, Session, Turn};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    HostCommits,
    CheckRun,
    SessionRuns,
    Push,
}

/// What becomes of the host's commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    Passes,
    Fails,
    NoVerdict,
    /// By a conflict, a hook, or the loss of the host.
    NotMade,
    /// The host says that it has committed, but somebody has pushed again.
    StillUnfit,
}

fn resting() -> Session {
    Session {
        turns: 2,
        activity: Activity::Done,
        check_status: CheckStatus::Passed,
        has_model: true,
        can_be_checked: true,
        can_be_committed_at_rest: true,
        ..Session::default()
    }
}

fn failing(session: Session) -> Session {
    let checks = Some(CheckReport { state: "failed".into(), ..CheckReport::default() });
    Session { checks, check_status: CheckStatus::Failed, ..session }
}

/// Plays the loops on uncommitted files until those are pushed or the session runs. Each step has a new leader.
fn publish(mut session: Session, fate: Fate) -> Vec<Step> {
    let Scene { mut row, mut facts, setting, .. } = Scene::with_pull_request();
    let turn = Turn::default();
    let mut steps = Vec::new();
    for _ in 0..8 {
        row.notes = Notes::from_json(&row.notes.to_json(), 1).unwrap();
        assert!(row.needs_examination(&session), "{steps:?}");
        let outcome = if row.notes.resting_commit == Some(RestingCommit::Due) {
            steps.push(Step::HostCommits);
            if fate == Fate::NotMade { Outcome::Unfit } else { Outcome::Committed }
        } else if row.needs_run_after_commit(&session) || steps.is_empty() || fate == Fate::StillUnfit {
            Outcome::Unfit
        } else if row.needs_check_run(&session, &turn) {
            Outcome::Unchecked
        } else {
            Outcome::Published("c2".into())
        };
        row.examined((&session, 0), outcome, &turn, 0);
        facts.session = Some(session.clone());
        match row.advance(&facts, &setting, None).run {
            Some(run) if run.is_committed => steps.push(Step::CheckRun),
            Some(_) => return [steps, vec![Step::SessionRuns]].concat(),
            None if row.status.pushed == "c2" => {
                assert_eq!(row.notes.resting_commit, None);
                return [steps, vec![Step::Push]].concat();
            }
            None => continue,
        }
        session.check_run = Some(RunnerId::from_random([1; 10]));
        session.lacks_verdict = fate == Fate::NoVerdict;
        if fate == Fate::Fails {
            session = failing(session);
        }
    }
    panic!("it never ends: {steps:?}");
}

#[test]
fn g2_the_session_runs_only_if_a_commit_and_a_check_run_cannot_do_it() {
    use Step::{CheckRun, HostCommits, Push, SessionRuns};
    let without_checks = Session { check_status: CheckStatus::NotNeeded, ..resting() };
    let without_budget = Session { is_any_budget_spent: true, ..resting() };
    let cases: [(_, _, &[Step]); 11] = [
        (resting(), Fate::Passes, &[HostCommits, CheckRun, Push]),
        (without_checks, Fate::Passes, &[HostCommits, Push]),
        (Session { is_accepted: true, ..failing(resting()) }, Fate::Fails, &[HostCommits, Push]),
        (without_budget, Fate::Fails, &[HostCommits, CheckRun, Push]),
        (Session { has_model: false, ..resting() }, Fate::Fails, &[HostCommits, CheckRun, Push]),
        (resting(), Fate::Fails, &[HostCommits, CheckRun, SessionRuns]),
        (resting(), Fate::NoVerdict, &[HostCommits, CheckRun, SessionRuns]),
        (resting(), Fate::NotMade, &[HostCommits, SessionRuns]),
        (resting(), Fate::StillUnfit, &[HostCommits, SessionRuns]),
        (failing(resting()), Fate::Fails, &[SessionRuns]),
        (Session { can_be_committed_at_rest: false, ..resting() }, Fate::Passes, &[SessionRuns]),
    ];
    for (session, fate, expected) in cases {
        assert_eq!(publish(session.clone(), fate), expected, "{fate:?} {session:?}");
    }
}
