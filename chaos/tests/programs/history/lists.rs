//! Tests `history`, `events` and `audit list` with names, with typing errors, on a terminal and on a long log.

use stratavore_chaos::farm::{LocalFarm, Plan, text};
use stratavore_chaos::services::Postgres;

use super::checks::{agrees_in_sql, launches, set_quota};

#[test]
fn filters_accept_names_and_report_typing_errors() {
    for postgres in [None, Some(Postgres::start())] {
        let farm = Plan::default()
            .configured(&postgres.as_ref().map(Postgres::configuration).unwrap_or_default())
            .start();
        farm.project("demo");
        launches(&farm, 2);
        let events_of =
            |runner: &str| farm.cli(&["history", "--runner", runner, "-o", "json"]).ok().json_lines();
        if let Some(postgres) = &postgres {
            agrees_in_sql(&farm, postgres);
            postgres.sql("UPDATE runners SET name = 'only-in-postgres' WHERE name = 'demo-2'");
            assert_eq!(events_of("only-in-postgres"), events_of("demo-2"));
        }
        let events = events_of("demo-1");
        assert!(
            events.len() >= 3 && events.iter().all(|event| event["runner_name"] == "demo-1"),
            "{events:?}"
        );
        assert_eq!(events_of(&text(&events[0], "runner")[..7]), events);
        farm.cli(&["history", "--runner", "demo-9"]).refused(3, &["no runner"]);
        farm.cli(&["history", "--project", "dmeo"]).refused(3, &["no project"]);
        farm.cli(&["audit", "list", "--project", "dmeo"]).refused(3, &["no project"]);
        farm.cli(&["history", "--type", "runner.startd"]).refused(2, &["runner.started"]);
        farm.cli(&["events", "--type", "runer.*"]).refused(2, &["runner.*"]);
        farm.cli(&["audit", "list", "--verb", "luanch"]).refused(2, &["launch"]);
        farm.cli(&["audit", "list", "--actor", "admni"]).ok().says(&["no user"]);
        farm.cli(&["events", "--no-follow", "--project", "dmeo"]).ok().says(&["no project"]);
    }
}

#[test]
fn a_terminal_of_80_columns_gets_the_newest_page_in_lines_that_fit() {
    let farm = LocalFarm::start();
    farm.project("demo");
    let runner = farm.launch("demo", &[], &["true", &"long ".repeat(300)]);
    farm.await_runner(&text(&runner, "id"), "terminated");
    assert!(farm.cli(&["audit", "list", "--verb", "launch"]).ok().stdout.ends_with("[truncated]\n"));
    for (command, shown) in [
        ("events --no-follow", ["cluster.initialized", "runner.stopped    demo-1 on host-0"]),
        ("history --limit 2", ["runner.stopped", "there is more: --before"]),
        ("audit list --limit 1", ["[truncated]", "there is more: --before"]),
    ] {
        let mut terminal = farm.terminal(&command.split(' ').collect::<Vec<_>>(), 100, 80);
        shown.iter().for_each(|text| terminal.shows(text));
        assert!(terminal.wait().success());
        terminal.with_screen(|screen| {
            assert!((0..100).all(|row| !screen.row_wrapped(row)), "{}", screen.contents())
        });
    }
}

#[test]
fn a_filter_finds_its_events_beyond_fifty_thousand_others() {
    let farm = Plan::default().agents(0).start();
    farm.project("early");
    farm.project("demo");
    set_quota(&farm, 1);
    // A runner that waits for its quota creates two events.
    for _ in 0..26 {
        farm.cli(&["launch", "demo", "--count", "1000", "--detach", "--", "true"]).ok();
    }
    let last = farm.cli(&["history", "--project=demo", "--last", "--limit=1", "-o", "json"]).ok().json();
    assert_eq!(last["ordinal"], 1999, "{last}");
    farm.project("late");
    for filter in [["--project", "late", "--since=1h"], ["--project", "early", "--last"]] {
        let ran = farm.cli(&[&["history", "-o", "json"], &filter[..]].concat()).ok();
        assert!(ran.json()["type"] == "project.created" && ran.stderr.is_empty(), "{ran}");
    }
}
