//! Nothing happens twice, whatever dies (rules G1 and G3).

use std::collections::BTreeSet;

use serde_json::{Value, json};
use stratavore_chaos::eventually::{eventually, eventually_true};
use stratavore_chaos::farm::{Lease, Plan, text};
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};
use stratavore_chaos::survival::either;
use stratavore_test_forge::{Kind, TestForge};

use super::{FILES, mention};
use stratavore_chaos::forge::team::{change, state};
use stratavore_test_forge::conformance::PNG_BASE64;

const LEASE: Lease = Lease { ttl_ms: 10_000, renew_ms: 1_000, kill_grace_ms: 2_000, hold_ms: 20_000 };

on_each_forge!(
    g3_reviews_replies_images_and_signed_rewrites_happen_once_without_their_answers,
    g1_g3_each_issue_gets_one_conversation_and_one_pull_request
);

fn g1_g3_each_issue_gets_one_conversation_and_one_pull_request(kind: Kind) {
    let plan = Plan::default().nodes(3).lease(LEASE).configured("sessions: {hold: 30s}\n");
    let (forge, (count, batch)) = (TestForge::start(kind), either((10, 5), (200, 20)));
    forge.configure(|options| options.has_rate_headers = false);
    let (mut farm, mut issues) = (ForgeFarm::start(SessionFarm::start(plan, 2), forge, &FILES), Vec::new());
    farm.forge.lose_answers(4);
    for round in 0..count / batch {
        issues.extend(
            (issues.len()..)
                .take(batch)
                .map(|at| farm.assign(&format!("wish{at}x"), &format!("run: echo made >file{at}"))),
        );
        // Now some sessions work, and some are being published. On a busy machine a batch takes long, so each branch has its time.
        for wanted in farm.repo.branches().len()..=round * batch + 1 {
            eventually_true("a further branch", TIMEOUT * 2, || {
                answer_the_stuck(&farm, &farm.pulls());
                farm.repo.branches().len() > wanted
            });
        }
        let (leader, host) = (farm.leader(), round % 2);
        farm.farm.kill_node_at(leader);
        farm.farm.kill_agent(host);
        farm.forge.restart();
        farm.farm.start_node_at(leader);
        farm.farm.boot(host);
    }
    eventually("all to be ready", TIMEOUT * either(2, 8), || {
        let pulls = farm.pulls();
        answer_the_stuck(&farm, &pulls);
        let late = Vec::from_iter(pulls.iter().filter(|pull| pull["state"] != "ready").take(5));
        if pulls.len() == count && late.is_empty() {
            Ok(())
        } else {
            Err(format!("{} pulls: {late:#?}", pulls.len()))
        }
    });
    let pulls = farm.repo.pulls();
    assert_eq!(
        (farm.session_names().len(), pulls.len(), farm.repo.branches().len()),
        (count, count, count + 1)
    );
    for (at, (issue, name)) in issues.iter().enumerate() {
        let pull = pulls.iter().find(|pull| pull.body.contains(&format!("Closes #{issue}."))).unwrap();
        assert!(
            !pull.is_draft
                && farm.repo.files(&pull.branch).len() == 2
                && farm.comments_of_bot(pull.number).is_empty()
        );
        let comments = farm.comments_of_bot(*issue);
        assert_eq!(
            comments.iter().filter(|body| body.contains("stratavore-memo")).count(),
            1,
            "{comments:#?}"
        );
        assert_eq!(BTreeSet::from_iter(&comments).len(), comments.len(), "{comments:#?}");
        assert_eq!(
            farm.said(name, "transcript", "person").concat().matches(&format!("wish{at}x")).count(),
            1
        );
    }
    assert!(farm.forge.requests().iter().filter(|request| request.is_lost).count() >= count);
    farm.forge.assert_conforms();
}

/// A model that was interrupted is told to continue, and a script cannot.
fn answer_the_stuck(farm: &ForgeFarm, pulls: &[Value]) {
    for pull in pulls.iter().filter(|pull| pull["state"] == "stuck") {
        let name = text(pull, "session");
        assert!(
            text(pull, "detail").contains("changed nothing")
                && farm.said(&name, "transcript", "person").len() > 1,
            "{pull}"
        );
        farm.answer(&name, "changed nothing", &["--text", &format!("run: echo made >{name}")]);
        eventually_true("the answer to arrive", TIMEOUT, || {
            farm.pulls().iter().all(|pull| pull["session"] != name || pull["state"] != "stuck")
        });
    }
}

#[test]
fn g1_a_restored_cluster_reads_its_markers_and_goes_on_with_the_same_conversation() {
    let mut farm = super::farm(Kind::GitHub);
    farm.line(&format!("forge set web --signing-key {}", farm.repo.add_signing_key("bot").display()));
    farm.line("cluster snapshot ../backup");
    let (issue, name) = farm.assign("rhubarb", "run: echo rhubarb >plants");
    let pull = farm.await_ready(&name);
    mention(&farm, pull.number, "sorrel", "run: echo sorrel >>plants ;; say: The second");
    farm.await_comment(pull.number, "The second");
    crate::sessions::store::restore(&mut farm.farm);
    farm.await_ready(&name);
    mention(&farm, pull.number, "quince", "run: echo quince >>plants ;; say: The third");
    farm.await_comment(pull.number, "The third");
    assert_eq!(farm.repo.file(&pull.branch, "plants").unwrap(), "rhubarb\nsorrel\nquince\n");
    assert_eq!(farm.subjects(&pull.branch), ["rhubarb", "The second", "The third"]);
    assert_eq!((farm.session_names(), farm.repo.pulls().len()), (vec![name], 1));
    assert_eq!([issue, pull.number].map(|thread| farm.comments_of_bot(thread).len()), [1, 2]);
    assert!(farm.line("budget").stdout.contains("session:"), "it has a budget again");
}

#[test]
fn s17_a_task_that_is_newer_than_the_backup_opens_its_one_pull_request() {
    let mut farm = super::farm(Kind::GitHub);
    farm.line("cluster snapshot ../backup");
    farm.stub.teach("Continue. The session", "run: echo rhubarb >plants");
    farm.cli(&["run", "--project", "web", "-d", "--name", "newer", "--pr", "run: sleep 600"]).ok();
    eventually_true("its call", TIMEOUT, || {
        let of_host = stratavore_chaos::processes::family_of(&farm.disk(0).to_string_lossy());
        of_host.iter().any(|process| process.arguments.starts_with(&["sleep".into(), "600".into()]))
    });
    farm.farm.kill_node();
    farm.farm.kill_agent(0);
    std::fs::remove_dir_all(farm.node_data()).unwrap();
    farm.farm.try_restore(&farm.path("backup"), &[]).ok();
    farm.farm.start_node();
    farm.farm.boot(0);
    let pull = farm.await_ready("newer");
    assert_eq!(farm.repo.file(&pull.branch, "plants").unwrap(), "rhubarb\n");
    assert_eq!((pull.branch.as_str(), farm.repo.pulls().len()), ("stratavore/newer", 1));
}

fn g3_reviews_replies_images_and_signed_rewrites_happen_once_without_their_answers(kind: Kind) {
    let farm = super::farm(kind);
    let repo = &farm.repo;
    farm.line(&format!(
        "forge set web --pr-label made --signing-key {}",
        repo.add_signing_key("bot").display()
    ));
    repo.commit("writer", "theirs", "theirs", &[("theirs", "one\n")]);
    let theirs = repo.open_pull("writer", "theirs", "theirs", "");
    repo.review("owner", theirs, stratavore_test_forge::ReviewState::Commented, "", &[("theirs", 1, "Why?")]);
    let reply = json!({"thread": repo.line_comments(theirs)[0].1.id, "body": "Because.", "resolve": true});
    let review = state(
        json!({"kind": "review", "comments": [{"path": "theirs", "line": 1, "body": "Hm."}], "replies": [reply], "screenshots": ["/tmp/a.png"]}),
    );
    // The first attempt at each of these has its effect, and gets no answer.
    let forge = farm.forge.clone();
    let seen = std::sync::Mutex::new(BTreeSet::new());
    farm.forge.intercept(move |request| {
        let is_new = [
            "discussions",
            "uploads",
            "award_emoji",
            "reviews",
            "replies",
            "assets",
            "refs",
            "reactions",
            "requested_reviewers",
            "git-receive-pack",
        ]
        .iter()
        .any(|end| request.path.ends_with(end))
            || request.path.contains("/discussions/");
        // Each form has another boundary.
        let body = if request.path.ends_with("uploads") { Vec::new() } else { request.body.clone() };
        if request.is_write() {
            forge.lose_answers(usize::from(
                is_new && seen.lock().unwrap().insert((request.path.clone(), body)),
            ));
        }
        None
    });
    let asked = mention(
        &farm,
        theirs,
        "review it",
        &format!("run: echo {PNG_BASE64} | base64 -d >/tmp/a.png ;; {review} ;; say: Reviewed."),
    );
    farm.await_comment(theirs, "a](http");
    assert_eq!(
        [repo.line_comments(theirs).len(), repo.images(theirs).len(), repo.reactions(asked).len()],
        [3, 1, 1]
    );

    let (_, name) = farm.assign("a change", &change("touch new", "first words", "Made."));
    let pull = farm.await_ready(&name);
    mention(&farm, pull.number, "reword", "run: git commit --amend -m 'better words' ;; say: Reworded.");
    assert!(farm.await_comment(pull.number, "Reworded.").contains(&format!("in place of {}", pull.head)));
    assert_eq!(
        (farm.subjects(&pull.branch), repo.issue(pull.number).labels),
        (vec!["better words".into()], vec!["made".into()])
    );
    assert!(
        farm.comments_of_bot(pull.number).len() == 1
            && farm.forge.requests().iter().filter(|request| request.is_lost).count() >= 7
    );
    farm.forge.intercept(|_| None);
}

/// The forge takes longer than a claim holds without a renewal.
#[test]
fn g3_a_slow_forge_gets_the_time_to_open_a_pull_request() {
    let farm = super::farm(Kind::GitHub);
    let opens = |method: &str, path: &str| method == "POST" && path.ends_with("/pulls");
    farm.forge.intercept(move |request| {
        if opens(&request.method, &request.path) {
            std::thread::sleep(std::time::Duration::from_secs(25));
        }
        None
    });
    let (_, name) = farm.assign("a change", "run: touch new");
    eventually_true("the pull request", TIMEOUT, || {
        let shown = json!(farm.pulls()).to_string();
        assert!(!shown.contains("the forge"), "{shown}");
        shown.contains("/pull/")
    });
    farm.await_ready(&name);
    assert_eq!(farm.forge.requests().iter().filter(|sent| opens(&sent.method, &sent.path)).count(), 1);
}
