//! Tests quotas, `.stratavore.yaml`, the limits of a launch and a project's time zone.

use std::fs;

use serde_json::{Value, json};
use stratavore_chaos::eventually::{SOON, eventually, eventually_true};
use stratavore_chaos::farm::{LocalFarm, Plan, text};
use stratavore_chaos::ran::{self, Ran};
use stratavore_chaos::services::Postgres;
use stratavore_chaos::sessions::SessionFarm;

fn run(farm: &LocalFarm, line: &str) -> Ran {
    farm.cli(&line.split(' ').collect::<Vec<_>>())
}

#[track_caller]
fn all(farm: &LocalFarm, lines: &[&str]) {
    lines.iter().for_each(|line| drop(run(farm, line).ok()));
}

#[track_caller]
fn shows(farm: &LocalFarm, line: &str, words: &str) {
    let shown = run(farm, line).ok();
    assert!(shown.stdout.split_whitespace().collect::<Vec<_>>().join(" ").contains(words), "{shown}");
}

fn budget(farm: &LocalFarm, scope: &str, period: &str) -> Value {
    let budgets = run(farm, "budget -o json").ok().items("BudgetList");
    budgets
        .into_iter()
        .find(|it| text(it, "scope").starts_with(scope) && it["period"] == period)
        .unwrap_or_default()
}

#[test]
fn project_memory_and_cpu_quotas_are_enforced_and_messages_say_what_to_raise() {
    let farm = LocalFarm::start();
    run(&farm, "new web --max-runners 4 --memory-limit 256").ok();
    run(&farm, "launch web --memory 257M -- cat")
        .refused(6, &["max-memory of project web is 256 mib", "quotas set"]);
    run(&farm, "launch web --memory 100M --count 3 --together -- cat").refused(6, &["needs 300 mib"]);
    run(&farm, "launch web --memory 100M --count 3 --no-queue -- cat")
        .refused(6, &["max-memory", "--no-queue"]);
    run(&farm, "launch web --memory 100M --count 3 -- cat").ok().says(&["quotas set web max-memory n"]);
    all(&farm, &["wait web-1 --for running", "wait web-2 --for running"]);
    shows(&farm, "explain web-3", "is 256 MiB, with 200 MiB in use and 100 MiB more needed");
    shows(&farm, "resources", "web 2 1 2 0 200 MiB");
    all(&farm, &["quotas set web max-memory 300M", "wait web-3 --for running"]);
    all(&farm, &["launch web --name god --god=urgent --memory 400M -- cat", "wait god --for running"]);
    shows(&farm, "quotas", "web max-memory 700 MiB 300 MiB");

    // A pending runner that can never start under the lowered quota does not block a smaller one.
    all(
        &farm,
        &["kill god", "launch web --name large --memory 200M -- cat", "quotas set web max-memory 150M"],
    );
    shows(&farm, "explain large", "is 150 MiB, and this needs 200 MiB");
    all(&farm, &["quotas set web max-runners 1", "launch web --name small --memory 50M -- cat"]);
    all(&farm, &["kill web-1 web-2 web-3", "wait small --for running", "kill large small"]);

    all(&farm, &["quotas set web max-runners 4", "quotas set web memory 4G", "quotas set web max-cpu 80%"]);
    run(&farm, "launch web --name plain -- cat").ok().says(&["limited to 1 gib", "limited to 0.2 cores"]);
    all(&farm, &["wait plain --for running", "launch web --name busy --cpu 0.7 -- cat"]);
    shows(&farm, "describe plain", "cpu 0.2 (by quota), memory 1 GiB (by quota)");
    shows(&farm, "explain busy", "max-cpu of project web is 0.8 cores, with 0.2 cores in use");
    all(&farm, &["quotas set web max-cpu none", "wait busy --for running"]);
    for (wrong, cause) in
        [("max-memory -1", "like 4g"), ("max-memory 1K", "between"), ("max-runners none", "at least")]
    {
        run(&farm, &format!("quotas set web {wrong}")).refused(2, &[cause]);
    }
    run(&farm, "quotas set wbe max-cpu 1").refused(3, &["wbe"]);
}

#[test]
fn a_runner_without_a_memory_flag_is_killed_when_it_exceeds_its_share() {
    let farm = LocalFarm::start();
    let features = run(&farm, "hosts -o json").ok().items("HostList")[0]["features"].clone();
    run(&farm, "new web --memory-limit 64").ok();
    let id = text(
        &farm.launch("web", &[], &["sh", "-c", "exec dd if=/dev/zero of=/dev/null bs=200M count=1"]),
        "id",
    );
    run(&farm, &format!("wait {id}"));
    // On a host without a memory cgroup, the share counts towards the quota but is not enforced, as `doctor` says.
    let can_limit = features.as_array().unwrap().contains(&json!("limit-memory"));
    assert_eq!(farm.runner(&id)["state"], if can_limit { "failed" } else { "terminated" }, "{features}");
}

#[test]
fn a_global_quota_goes_by_priority_and_fair_share() {
    let farm = LocalFarm::start();
    run(&farm, "quotas set max-runners 2 --global").ok();
    ["web", "api"].iter().for_each(|name| farm.project(name));
    all(&farm, &["launch web --count 4 -- cat", "wait web-2 --for running", "launch api --count 2 -- cat"]);
    shows(&farm, "explain api-1", "the global quota max-runners is 2");
    all(&farm, &["kill web-1", "wait api-1 --for running", "launch api --name urgent --priority 5 -- cat"]);
    all(&farm, &["kill web-2", "wait urgent --for running", "quotas set max-runners 3 --global"]);
    all(&farm, &["wait web-3 --for running"]);
    assert_eq!(farm.runners().iter().filter(|runner| runner["state"] == "pending").count(), 2);
}

#[test]
fn the_configuration_sets_the_global_quotas_once_for_each_change() {
    let mut farm = Plan::default()
        .configured("quotas:\n  max_concurrent_runners: 2\n  max_tokens_per_day: 5M\n")
        .start();
    let check = ran::run(
        farm.command(&farm.binaries().node()).arg("--config-check").arg("--config").arg(farm.configuration()),
    );
    check.ok().says(&["write `max_runners: 2`"]);
    let limits = |farm: &LocalFarm| -> Vec<Value> {
        let shown = farm.cli_until_ok(&["quotas", "-o", "json"]).json();
        shown["global_quotas"].as_array().unwrap().iter().map(|quota| quota["limit"].clone()).collect()
    };
    eventually_true("the configured quotas", SOON, || limits(&farm) == [2, 5_000_000]);
    assert_eq!(budget(&farm, "global", "daily")["amount"], 5_000_000);
    farm.project("web");
    all(&farm, &["quotas set max-runners 3 --global", "quotas set --global max-tokens-per-day none"]);
    all(&farm, &["launch web --count 3 -- cat", "wait web-3 --for running"]);

    // The `quotas` section is unchanged, so a restart keeps the values that were set with the CLI. Once the schedule has
    // fired, the new leader's background loops have run.
    farm.kill_node();
    farm.start_node();
    run(&farm, "launch web --at 1s --name later -- cat").ok();
    eventually_true("the schedule to fire", SOON, || run(&farm, "describe later").code == Some(0));
    assert_eq!(limits(&farm), [3]);
    farm.kill_node();
    let changed = fs::read_to_string(farm.configuration()).unwrap().replace("runners: 2", "runners: none");
    fs::write(farm.configuration(), changed).unwrap();
    farm.start_node();
    all(&farm, &["wait later --for running"]);
    assert_eq!(limits(&farm), [5_000_000]);
}

#[test]
fn the_project_file_on_a_host_is_read_at_each_launch_and_can_only_lower_quotas() {
    let farm = Plan::default().nodes(3).start();
    let write = |text: &str| fs::write(farm.work().join(".stratavore.yaml"), text).unwrap();
    run(&farm, "new web --max-runners 3").ok();
    // One of the nodes is the host's gateway, and the others ask through it.
    for node in 0..3 {
        write(&format!(
            "\u{feff}Project: {{description: A shop}}\r\nQUOTAS:\r\n  max_concurrent_runners: 1\r\n# {node}\r\n"
        ));
        let launched = farm.cli_through(node, &["launch", "web", "--", "cat"]);
        launched.ok().says(&[".stratavore.yaml:3: quotas.max_concurrent_runners is an old name"]);
    }
    run(&farm, "wait web-1 --for running").ok();
    shows(&farm, "explain web-2", "max-runners in .stratavore.yaml is 1");
    shows(&farm, "quotas", "web max-runners 1 1 (.stratavore.yaml)");
    shows(&farm, "projects --verbose", "A shop");
    all(&farm, &["kill web-1 web-3", "wait web-2 --for running"]);

    shows(&farm, "launch web --dry-run -- cat", "max-runners in .stratavore.yaml is 1");

    write("quotas: {max_runners: 9}");
    let repeated = format!("launch web --count 3 --request-id {} -- cat", uuid::Uuid::now_v7());
    run(&farm, &repeated).ok().says(&["cannot raise max-runners, which stays at 3"]);
    run(&farm, "wait web-5 --for running").ok();
    shows(&farm, "explain web-6", "project web has 3 of 3 runners");
    write("quotas: {max_memory: 100M}");
    all(&farm, &[&repeated, "kill all"]);
    assert_eq!(farm.runners().len(), 6);
    run(&farm, "launch web --memory 200M -- cat").refused(6, &["in .stratavore.yaml is 100 mib"]);

    farm.cli(&["launch", "web", "--cron", "* * * * * *", "--", "true"]).ok();
    write("quotas: {max_memory: 70M}");
    eventually_true("a schedule to read the file again", SOON, || {
        run(&farm, "quotas").ok().stdout.contains("70 MiB (.stratavore.yaml)")
    });
    // An attach scrolls the warning away, so it is printed again at the end.
    write("quotas: {max_memory_mb: 999}");
    run(&farm, "quotas set web max-runners 9").ok();
    let mut terminal =
        farm.terminal(&["launch", "web", "--memory", "50M", "--", "sh", "-c", "echo ready; read x"], 24, 100);
    terminal.shows("ready");
    terminal.type_bytes(b"\r");
    assert!(terminal.wait().success());
    terminal.shows("max_memory_mb is an old name");

    write("quotas:\n  max_memory: much");
    run(&farm, "launch web -- cat").refused(2, &[".stratavore.yaml on host host-0", "line 2", "like 4g"]);
    run(&farm, "launch web --god=urgent -- cat").ok().says(&["line 2"]);
}

#[test]
fn each_version_of_the_project_file_is_warned_of_once() {
    let farm = Plan::default().start();
    run(&farm, "new web").ok();
    for (limit, flags) in [(5, ""), (6, ""), (7, " --from ."), (8, " --from .")] {
        fs::write(
            farm.work().join(".stratavore.yaml"),
            format!("quotas: {{max_concurrent_runners: {limit}}}"),
        )
        .unwrap();
        let warns =
            || run(&farm, &format!("launch web{flags} -- true")).ok().stderr.contains("is an old name");
        assert_eq!([warns(), warns()], [true, false], "{limit}{flags}");
    }
}

#[test]
fn the_project_file_in_an_uploaded_tree_limits_tokens_and_sets_the_model() {
    let farm = SessionFarm::with_real_agents(Plan::default(), 1);
    farm.repository();
    let write = |tokens: u64| {
        let file = format!(
            "project: {{name: Web}}\nquotas: {{max_tokens_per_day: {tokens}}}\n\
             claude: {{model: claude-of-file, max_tokens: 4096, temperature: 0.7}}"
        );
        fs::write(farm.work().join(".stratavore.yaml"), file).unwrap();
    };
    write(10);
    let launched =
        farm.cli(&["launch", "--from", ".", "--isolation=process", "--", "claude", "-p", "say: one"]).ok();
    launched.says(&["created project web", "claude.temperature has no effect"]);
    farm.await_session("web-1", "parked", |it| {
        it["state"] == "parked" && it["detail"].to_string().contains("file:web")
    });
    assert!(farm.stub.requests().is_empty());

    run(&farm, "projects set web --sandbox-tasks=false").ok();
    write(10_000_000);
    let flags = ["--from", ".", "--model", "claude-of-flag", "--token-limit", "1M"];
    drop(farm.launch("web", &flags, &["claude", "-p", "say: two"]));
    farm.await_sessions(2, "resting");
    let request = |words: &str| serde_json::from_str::<Value>(&farm.request_with(words)).unwrap();
    assert_eq!(
        (&request("say: one")["model"], &request("say: one")["max_tokens"]),
        (&json!("claude-of-file"), &json!(4096))
    );
    assert_eq!(request("say: two")["model"], "claude-of-flag");
    farm.exact_bill("project");
    assert_eq!(budget(&farm, "file:web", "daily")["spent"], farm.served());
    let total = budget(&farm, "session:", "total");
    assert!(total["amount"] == 1_000_000 && total["spent"].as_u64() > Some(0), "{total}");

    let requests = farm.stub.requests().len();
    drop(farm.launch("web", &["--from", ".", "--token-limit", "10"], &["claude", "-p", "say: three"]));
    run(&farm, "wait web-3");
    shows(&farm, "logs web-3", "total budget of 10 tokens");
    assert_eq!(farm.stub.requests().len(), requests);
    drop(farm.launch("web", &["--from", ".", "--model", "gpt-of-flag"], &["codex", "exec", "say: four"]));
    run(&farm, "wait web-4").ok();
    assert_eq!(request("say: four")["model"], "gpt-of-flag");
    for (wrong, cause) in [
        ("web --temperature 0.3 -- claude", "neither claude code nor codex"),
        ("web --model m -- cat", "needs an agent"),
        ("web --token-limit 5k -- cat", "needs an agent"),
        ("web --model m -- claude --model n", "already names a model"),
    ] {
        run(&farm, wrong).refused(2, &[cause]);
    }
}

#[test]
fn budgets_and_schedules_are_in_the_projects_time_zone() {
    let farm = Plan::default().agents(0).start();
    run(&farm, "new web --time-zone Mars/Base").refused(2, &["time zone \"mars/base\""]);
    all(&farm, &["new web --time-zone asia/tokyo", "quotas set web max-tokens-per-day 1M"]);
    run(&farm, "budget set --scope project:web weekly 9M --time-zone UTC").ok();
    let daily = budget(&farm, "project:web", "daily");
    assert!(
        daily["time_zone"] == "Asia/Tokyo" && text(&daily, "until").ends_with("T15:00:00.000Z"),
        "{daily}"
    );
    for when in [["--cron", "0 3 * * *"], ["--at", "03:00"]] {
        let made = farm.cli(&["launch", "web", when[0], when[1], "-o", "json"]).ok().items("ScheduleList");
        assert!(made[0].to_string().contains("T18:00:00"), "{made:?}");
    }
    run(&farm, "projects set web --time-zone Mars/Base").refused(2, &["time zone \"mars/base\""]);
    run(&farm, "projects set web --time-zone America/Lima").ok();
    let zones = ["daily", "weekly"].map(|period| text(&budget(&farm, "project:web", period), "time_zone"));
    assert_eq!(zones, ["America/Lima", "UTC"]);
    run(&farm, "budget set total 5").refused(2, &["only a session"]);
}

#[test]
fn postgres_mirrors_quotas_and_budget_spending() {
    let postgres = Postgres::start();
    let farm = SessionFarm::start(Plan::default().configured(&postgres.configuration()), 1);
    let has = |query: &str, wanted: &[String]| {
        eventually(query, 2 * SOON, || {
            let found = postgres.try_sql(query).stdout;
            if found.lines().eq(wanted) { Ok(()) } else { Err(found) }
        });
    };
    let quotas = |wanted: &[&str]| {
        let query =
            "SELECT concat_ws(' ', project, resource, amount) COLLATE \"C\" FROM resource_quotas ORDER BY 1";
        has(query, &wanted.iter().map(ToString::to_string).collect::<Vec<_>>());
    };
    farm.project("web");
    all(&farm, &["quotas set web max-memory 100G", "quotas set --global max-runners 7"]);
    all(&farm, &["quotas set web max-tokens-per-day 1M", "budget set daily 5 --usd"]);
    farm.put("go", "");
    farm.light(1, 1, &["--token-limit", "500k"]);
    farm.await_sessions(1, "resting");
    let session = text(&farm.session("web-1"), "id");
    let used = "SELECT concat_ws(' ', scope, amount, used) FROM token_budgets WHERE period = 'total'";
    has(used, &[format!("session:{session} 500000 {}", farm.served())]);
    quotas(&[
        "* max-runners 7",
        "web max-memory 107374182400",
        "web max-runners 100",
        "web max-tokens-per-day 1000000",
    ]);
    assert_eq!(postgres.sql("SELECT scope FROM token_budgets WHERE period = 'daily'"), ["project:web"]);
    all(&farm, &["quotas set web max-memory none", "quotas set --global max-runners none"]);
    all(&farm, &["budget remove --scope project:web"]);
    quotas(&["web max-runners 100"]);
    assert_eq!(postgres.sql("SELECT period FROM token_budgets"), ["total"]);
}
