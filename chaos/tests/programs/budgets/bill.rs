//! Tests price lists, the spending report, and the errors for invalid budgets and prices.

use serde_json::json;
use stratavore_chaos::farm::Plan;
use stratavore_chaos::spending::sum;
use stratavore_settings::timer::Timer;

use super::{farm, run, set_budget};

#[test]
fn a_new_price_list_changes_no_old_charge_and_subscription_usage_is_listed_separately() {
    let farm = farm(Plan::default().timer(Timer::UsageReport, std::time::Duration::from_millis(300)), 1);
    farm.put("go", "");
    set_budget(&farm, 5, "--usd");
    for (done, price) in [(1, 2), (2, 30), (3, 400)] {
        farm.light(1, 1, &[]);
        farm.await_sessions(done, "resting");
        if done == 1 {
            run(&farm, "budget status").ok().says(&["no price", "light"]);
            assert!(run(&farm, "doctor").stdout.contains("light"));
        }
        let text = format!(
            "\u{feff}date: 2027-01-0{done}\r\nmodels:\r\n  light: {{input: {price}, output: {price}.0}}\r\n"
        );
        let bytes = if done == 1 {
            text.into_bytes()
        } else {
            text.encode_utf16().flat_map(u16::to_le_bytes).collect()
        };
        std::fs::write(farm.work().join("prices"), bytes).unwrap();
        run(&farm, "prices set prices").ok();
    }
    let (per_session, first) = (farm.served() / 3, farm.stub.requests().remove(0));
    // The first session's model had no price, and cost as much as Anthropic's dearest.
    let spent = 10 * first.input_tokens + 50 * first.output_tokens + 32 * per_session;
    set_budget(&farm, 0, "--usd").says(&["spent already"]);
    farm.light(1, 1, &["-e", "ANTHROPIC_API_KEY=", "-e", "CLAUDE_CODE_OAUTH_TOKEN=sk-ant-oat01-made-up"]);
    farm.await_sessions(4, "resting");
    let bill = farm.exact_bill("project,person,model,host,account");
    let lines: Vec<_> = bill
        .iter()
        .map(|it| json!([it["billing"], it["person"], it["host"], it["micro_usd"], it["unpriced_tokens"]]))
        .collect();
    assert_eq!(
        lines,
        [
            json!(["api", "admin", "host-0", spent, per_session]),
            json!(["subscription", "admin", "host-0", 400 * per_session, 0])
        ]
    );
    assert_eq!(sum(&run(&farm, "budget -o json").items("BudgetList"), "spent"), spent);
    let csv = run(&farm, "tokens --by model --since 2d -o csv").ok().says(&["no price", "light"]).stdout;
    assert!(csv.starts_with("model,billing,requests,") && csv.contains("\n\"light\",api,3,"), "{csv}");
    for span in ["--until 2020-01-01", "--since 2999-01-01"] {
        assert!(run(&farm, &format!("tokens {span} -o json")).items("UsageList").is_empty());
    }
    assert!(run(&farm, "tokens --by day,account").ok().stdout.contains("CLAUDE_CODE_OAUTH_TOKEN:"));
}

#[test]
fn invalid_budgets_and_price_lists_are_refused_with_the_cause() {
    let farm = farm(Plan::default(), 0);
    for (line, code, words) in [
        ("budget set daily -5", 2, "below zero"),
        ("budget set daily 99999999999999999999", 2, "too large"),
        ("budget set daily 2G --usd", 2, "at most"),
        ("budget set daily 12,50 --usd", 2, "comma"),
        ("budget set daily 5 --time-zone Mars/Olympus", 2, "mars/olympus"),
        ("budget set daily 5 --scope team:x", 2, "project:name"),
        ("budget set daily 5 --scope project:nobody", 3, "nobody"),
        ("budget set daily 5 --scope user:nobody", 3, "nobody"),
        ("budget explain nobody", 3, "nobody"),
        ("budget reset", 3, "no such budget"),
        ("tokens --since 1d --until 3d", 2, "before it begins"),
        ("prices set missing", 2, "missing"),
    ] {
        run(&farm, line).refused(code, &[words]);
    }
    let set = |content: &[u8]| {
        std::fs::write(farm.work().join("prices"), content).unwrap();
        run(&farm, "prices set prices")
    };
    let shipped = run(&farm, "prices").ok().stdout;
    set(b"date: 2027-02-30\nmodels: {m: {input: 1, output: 1}}").refused(2, &["not a date"]);
    set(b"date: 2027-02-03\nmodels: {}").refused(2, &["no model"]);
    set(b"date: 2027-02-03\nmodels: {m: {input: -1, output: 1}}").refused(2, &["between 0"]);
    set(b"date: 2027-02-03\nmodels: {m: {imput: 1, output: 1}}").refused(2, &["imput"]);
    set(b"# caf\xe9\n").refused(2, &["utf-8"]);
    assert_eq!(set(shipped.as_bytes()).ok().stdout, shipped);
    set(b"date: 2027-02-03\nmodels: {one: {input: 1, output: 1}}").ok().says(&["no longer listed", "--add"]);
    std::fs::write(farm.work().join("prices"), &shipped).unwrap();
    run(&farm, "prices set --add prices").ok();
    assert_eq!(run(&farm, "prices").ok().stdout.lines().count(), shipped.lines().count() + 1);

    run(&farm, "budget set weekly 1k --time-zone Asia/Tokyo").ok();
    let inherited = run(&farm, "budget set daily 1k --scope project:web -o json").items("BudgetList");
    assert!(inherited[0]["until"].as_str().unwrap().ends_with("T15:00:00.000Z"), "{inherited:?}");
}
