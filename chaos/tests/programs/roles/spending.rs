//! Tests which roles may see and change budgets, spending reports and history.

use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::sessions::SessionFarm;

use super::{by, person, words};

#[test]
fn a_projects_spending_and_history_are_shown_only_to_its_members() {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.repository();
    for project in ["web", "api", "docs"] {
        farm.project(project);
    }
    person(&farm, "inside", "--as viewer --project web");
    person(&farm, "outside", "--as operator --project api --project docs");
    for scope in ["global", "project:web", "user:admin", "user:outside"] {
        farm.cli(&["budget", "set", "daily", "9M", "--scope", scope]).ok();
        by(&farm, "outside", &format!("budget set daily 1G --scope {scope}")).refused(4, &["operator"]);
    }
    by(&farm, "outside", "budget set daily 1G --scope project:api").ok();
    farm.put("go", "");
    farm.light(1, 1, &[]);
    farm.await_sessions(1, "resting");
    let bill = farm.exact_bill("project");

    assert_eq!(by(&farm, "inside", "tokens --by project -o json").items("UsageList"), bill);
    assert!(by(&farm, "outside", "tokens -o json").items("UsageList").is_empty());
    let budgets = by(&farm, "outside", "budget -o json").items("BudgetList");
    let scopes: Vec<_> = budgets.iter().map(|budget| text(budget, "scope")).collect();
    assert_eq!(scopes, ["global", "project:api", "user:outside"]);

    for line in ["history", "audit list"] {
        by(&farm, "outside", line).refused(4, &["--project"]);
        let own = by(&farm, "inside", &format!("{line} -o json")).ok().stdout;
        assert!(own.contains("\"web\"") && !own.contains("\"docs\""), "{own}");
    }

    farm.cli(&words("projects remove api")).ok();
    assert!(!farm.cli(&["budget"]).ok().stdout.contains("project:api"));
}

#[test]
fn god_overrides_quotas_and_budgets_but_not_roles() {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.repository();
    farm.cli(&words("new web --path /")).ok();
    person(&farm, "local", "--as admin --project web");
    for line in ["quotas set web max-runners 1", "launch web -- cat", "budget set daily 0 --action stop"] {
        farm.cli(&words(line)).ok();
    }
    by(&farm, "local", "launch web --god urgent -- cat").refused(4, &["operator"]);
    farm.cli(&words("web --god")).refused(2, &["needs a reason"]);
    farm.cli(&["launch", "web", "--god", &"x".repeat(201)]).refused(2, &["200 bytes"]);

    farm.put("go", "");
    farm.light(1, 2, &["--god", "the release is blocked"]);
    farm.await_sessions(1, "resting");
    assert_eq!(farm.exact_bill("project")[0]["requests"], 2);
    for line in ["audit list", "describe web-2"] {
        assert!(farm.cli(&words(line)).ok().stdout.contains("the release is blocked"), "{line}");
    }
    by(&farm, "local", "restart web-2").refused(4, &["operator"]);
    farm.cli(&words("resume web-2 -m more")).refused(6, &["is spent"]);

    // A `--god` runner does not pass its quota slot to other runners, even when it cannot start.
    farm.cli(&words("launch web --god urgent --name nowhere --label no=host -- cat")).ok();
    farm.cli(&words("launch web --name waits -- cat")).ok();
    let exempt = farm.running("web", &["--god=urgent"], &["cat"]);
    farm.cli(&["--god", "kill", &exempt]).ok();
    assert!(farm.cli(&words("explain waits")).ok().stdout.contains("quota_reached"));
}
