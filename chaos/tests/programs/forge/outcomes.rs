//! The outcomes equal what the forge and the model's server have seen.

use serde_json::json;
use stratavore_chaos::eventually::eventually;
use stratavore_chaos::farm::Plan;
use stratavore_chaos::forge::ForgeFarm;
use stratavore_chaos::http;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};
use stratavore_chaos::spending::sum;
use stratavore_test_forge::{Kind, TestForge};

use super::{FILES, mention};

#[test]
fn they_equal_a_count_from_the_forge_and_the_model_after_a_leaders_death() {
    let mut farm = ForgeFarm::start(
        SessionFarm::start(Plan::default().nodes(3), 1),
        TestForge::start(Kind::Gitea),
        &FILES,
    );
    let names =
        ["alone", "helped", "unwanted"].map(|title| farm.assign(title, &format!("run: touch {title}")).1);
    let [alone, helped, unwanted] = names.each_ref().map(|name| farm.await_ready(name));
    let (issue, unclear) = farm.assign("unclear", "say: Which one?");
    farm.await_pull(&unclear, "stuck", "");
    farm.repo.merge("writer", alone.number);
    farm.await_comment(alone.number, "has ended");
    // Its conversation goes on in a second pull request, and must not be paid for twice.
    mention(&farm, alone.number, "afterthought", "run: touch afterthought");
    farm.line("profiles set quick --project web --model haiku");
    let attempts =
        "launch web --pr --isolation sandbox --unattended --name try --profile quick --attempts 2 --task";
    farm.cli(&Vec::from_iter(attempts.split(' ').chain(["run: touch tried"]))).ok();

    let leader = farm.leader();
    farm.farm.kill_node_at(leader);
    farm.repo.commit("writer", &helped.branch, "Help", &[("help", "")]);
    farm.repo.squash("writer", helped.number);
    farm.repo.close("writer", unwanted.number);
    farm.repo.close("writer", issue);
    let outcomes = |by: &str| farm.line(&format!("outcomes --by {by} -o json")).items("OutcomeList");
    let line = eventually("the outcomes to settle", TIMEOUT, || {
        let line = outcomes("project").remove(0);
        if line["unreviewed"] == 2 && line["reviewed"] == 3 { Ok(line) } else { Err(line) }
    });
    let pulls = farm.repo.pulls();
    let merged = Vec::from_iter(pulls.iter().filter(|pull| pull.is_merged));
    let cost = sum(&farm.exact_bill("project"), "micro_usd");
    let expected = json!({
        "begun": pulls.len() + 1,
        "opened": pulls.len(),
        "ready": pulls.len(),
        "merged": merged.len(),
        "merged_unedited": merged.iter().filter(|pull| farm.repo.log(&pull.head)[0].author.starts_with("bot")).count(),
        "closed": pulls.iter().filter(|pull| !pull.is_open && !pull.is_merged).count(),
        "stuck_causes": {"question": 1},
        "tokens": farm.served(),
        "micro_usd_per_merged": cost / merged.len() as u64,
    });
    expected
        .as_object()
        .unwrap()
        .iter()
        .for_each(|(key, value)| assert_eq!(line[key], *value, "{key}: {line}"));
    assert!(
        pulls.len() == 5
            && line["merged_unedited"] == 1
            && cost > 0
            && line["review_wait_ms"].as_u64() > Some(0)
    );
    assert_eq!(
        Vec::from_iter(outcomes("profile").iter().map(|line| json!([line["profile"], line["begun"]]))),
        [json!([null, 5]), json!(["quick", 1])]
    );

    let all = outcomes("project,profile,model,week");
    assert!(all.iter().all(|line| line["model"].is_string()), "{all:?}");
    // An answer is no attempt at a pull request.
    mention(&farm, helped.number, "curiosity", "say: For a reason.");
    farm.await_comment(helped.number, "For a reason");
    farm.line("forge disconnect web");
    farm.session_names().iter().for_each(|name| drop(farm.line(&format!("sessions delete {name} --yes"))));
    assert_eq!(outcomes("project,profile,model,week"), all);
    let (_, metrics) = http::get(farm.nodes[(leader + 1) % 3].ports.metrics, "/metrics").unwrap();
    let samples =
        metrics.lines().filter_map(|line| line.split_once("outcome=\"opened\"} ")?.1.parse::<usize>().ok());
    assert_eq!(samples.sum::<usize>(), pulls.len());
    println!("{}", farm.line("outcomes --by profile").stdout);
}
