//! What people hear and see of the work that a forge's bot has started.

use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::receivers::Webhook;
use stratavore_chaos::sessions::SessionFarm;
use stratavore_test_forge::TestForge;

use super::webhook;

#[test]
fn developers_hear_once_that_a_pull_is_ready_or_stuck_and_see_what_it_has_cost() {
    let farm = ForgeFarm::start(
        SessionFarm::start(Plan::default(), 1),
        TestForge::github(),
        &[("README", "first\n")],
    );
    let (plain, failures) =
        (webhook(&farm, "plain", ""), webhook(&farm, "failures", "--events failures --text none"));
    let (_, session) = farm.assign("Say more", "run: echo more >>README");
    let pull = farm.await_pull(&session, "ready", "");
    let (url, number) = (text(&pull, "url"), &pull["number"]);
    assert!(plain.accepted("pull.ready").body.contains(&url));
    assert!(farm.line("sessions").stdout.contains(&format!("#{number} ready")));
    assert!(farm.line(&format!("sessions show {session}")).stdout.contains(&url));
    let [by_pull, all] =
        ["pr", "project"].map(|by| farm.line(&format!("tokens --by {by} -o json")).items("UsageList"));
    assert_eq!(by_pull[0]["pr"], format!("web#{number}"));
    assert_eq!(by_pull[0]["micro_usd"].as_u64().unwrap(), all[0]["micro_usd"]);

    let (issue, session) = farm.assign("Change the build", "run: touch Jenkinsfile");
    farm.await_pull(&session, "stuck", "Jenkinsfile");
    assert!(plain.accepted("is stuck").body.contains(&format!("/issues/{issue}")));
    assert!(!failures.accepted("pull.stuck").body.contains("http"));
    assert!(farm.line("inbox").stdout.contains(&session));

    farm.forge.revoke_token();
    let types = |receiver: &Webhook| {
        assert!(receiver.accepted("forge.failed").body.contains("high"));
        Vec::from_iter(receiver.events().iter().map(|event| text(event, "type")))
    };
    assert_eq!(types(&plain), ["pull.ready", "question.opened", "forge.failed"]);
    assert_eq!(types(&failures), ["pull.stuck", "forge.failed"]);
}
