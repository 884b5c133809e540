//! Plays the habits of real models on pull requests.

use stratavore_chaos::eventually::eventually;
use stratavore_chaos::sessions::TIMEOUT;
use stratavore_test_forge::Kind;

use super::farm;
use crate::sessions::habits::{CHECKS, REVIEW_HABITS};

#[test]
fn a_pull_request_is_ready_for_review() {
    let farm = farm(Kind::GitHub);
    farm.repo.commit("writer", "main", "ci: add a check", &[(".stratavore.yaml", CHECKS)]);
    let base = farm.repo.files("main");
    for habit in &REVIEW_HABITS {
        let (issue, session) = farm.assign(habit.name, &habit.prepare(&farm));
        let pull = farm.await_ready(&session);
        habit.assert_no_needless_round(&farm, &session);
        let commits = farm.repo.log(&format!("main..{}", pull.branch));
        let subjects = Vec::from_iter(commits.iter().filter_map(|commit| commit.message.lines().next()));
        assert_eq!(subjects, habit.subjects, "{}", habit.name);
        let mut added = farm.repo.files(&pull.branch);
        added.retain(|file| !base.contains(file));
        assert_eq!(added, habit.added, "{}", habit.name);
        eventually(&format!("the report of {}", habit.name), TIMEOUT, || {
            let comments = [issue, pull.number].map(|thread| farm.comments_of_bot(thread)).concat();
            let text = format!("{}\n{}", farm.repo.pull(pull.number).body, comments.join("\n"));
            let is_complete = habit.report.iter().chain(&habit.note).all(|part| text.contains(*part));
            if is_complete { Ok(()) } else { Err(text) }
        });
        farm.repo.close("writer", pull.number);
    }
}
