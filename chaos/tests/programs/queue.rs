//! Tests priorities, batches, launch files, schedules and run-time limits.

use std::fs;

use stratavore_chaos::eventually::{SOON, eventually_true};
use stratavore_chaos::farm::{LocalFarm, Plan, text};
use stratavore_chaos::sessions::SessionFarm;

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn state(farm: &LocalFarm, name: &str) -> String {
    text(&farm.cli(&["describe", name, "-o", "json"]).ok().items("RunnerList")[0], "state")
}

#[test]
fn a_higher_priority_goes_first_and_a_batch_waits_until_all_of_it_fits() {
    let farm = Plan::default().slots(2).start();
    farm.project("web");
    for line in [
        "launch web --count 2 --name first -- cat",
        "wait first-2 --for running",
        "launch web --name low --priority -1 -- cat",
        "launch web --name high --priority 5 -- cat",
        "kill first-1",
        "wait high --for running",
    ] {
        farm.cli(&words(line)).ok();
    }
    assert_eq!(state(&farm, "low"), "pending");
    farm.cli(&words("kill low high")).ok();
    farm.cli(&words("launch web --count 2 --together --name both -- cat")).ok();
    assert!(
        farm.cli(&words("explain both-1")).ok().stdout.contains("2 start together, and there is room for 1")
    );
    farm.cli(&words("kill first-2")).ok();
    let epochs = ["both-1", "both-2"].map(|name| {
        farm.cli(&["wait", name, "--for", "running", "-o", "json"]).ok().items("RunnerList")[0]["epoch"]
            .clone()
    });
    assert_eq!(epochs[0], epochs[1]);
    farm.cli(&words("launch web --count 101 --together")).refused(6, &["may have 100"]);
    for priority in ["10", "-10", "high"] {
        farm.cli(&["launch", "web", "--priority", priority]).refused(2, &["priority"]);
    }
    farm.cli(&words("projects set web --weight 0")).refused(2, &["between 1 and 1000"]);
    assert_eq!(
        farm.cli(&words("projects set web --weight 3 -o json")).ok().items("ProjectList")[0]["weight"],
        3
    );
}

#[test]
fn the_project_file_task_files_and_price_lists_take_the_same_spellings_and_name_the_same_mistakes() {
    type Saving = fn(&str) -> Vec<u8>;
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.repository();
    farm.cli(&words("new web -- claude")).ok();
    let try_file = |name: &str, line: &str, content: Vec<u8>| {
        let file = farm.work().join(name);
        fs::write(&file, content).unwrap();
        let ran = farm.cli(&words(line));
        fs::remove_file(file).unwrap();
        ran
    };
    let (project, launch) = (".stratavore.yaml", "launch web --from . --dry-run -- true");
    let (tasks, launch_tasks) = ("tasks.yaml", "launch web -f tasks.yaml --dry-run");
    let (prices, set_prices) = ("prices.yaml", "prices set --add prices.yaml");
    // The second line of each is indented, and has the word `own`.
    let files = [
        (project, launch, "project:\n  description: own\n"),
        (tasks, launch_tasks, "- command: [claude]\n  task: own\n  max-cost: 2.5\n"),
        (
            prices,
            set_prices,
            "models:\n  own: {input: 2.5, output: 5, context_window: 200k}\ndate: 2027-06-01\n",
        ),
    ];
    let savings: [(Saving, Option<&str>); 11] = [
        (|text| text.into(), None),
        (|text| format!("\u{feff}{}", text.replace('\n', "\r\n")).into(), None),
        (|text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(), None),
        (|text| format!("# copied\n---\n{text}\n\n").into(), None),
        (|text| format!("```yaml\n{text}```\n").into(), Some("line 1: this line is the fence")),
        (|text| text.replace("\n  ", "\n\t").into(), Some("line 2: this line is indented with a tab")),
        (|text| text.replace("\n  ", "\n\u{a0}\u{a0}").into(), Some("line 2: this line has a no-break")),
        (|text| text.replace("own", "“own”").into(), Some("line 2: this line has curly quotes")),
        (|text| format!("{text}---\n{text}").into(), Some("more than one document")),
        (|text| [b"# caf\xe9\n".as_slice(), text.as_bytes()].concat(), Some("line 1 is not utf-8")),
        (|text| format!("{text}{}", "# more\n".repeat(200_000)).into(), Some("it is larger than")),
    ];
    for (name, line, text) in files {
        for (save, mistake) in savings {
            let ran = try_file(name, line, save(text));
            match mistake {
                None => ran.ok(),
                Some(mistake) => ran.refused(2, &[mistake]),
            };
        }
    }
    for empty in ["", "# later\n", "---\n"] {
        try_file(project, launch, empty.into()).ok();
        try_file(tasks, launch_tasks, empty.into()).refused(2, &["names no task"]);
        try_file(prices, set_prices, empty.into()).refused(2, &["names no model"]);
    }
    let misspelled = "workspace:\n  services:\n    postgres:\n      databse: shop\n";
    try_file(project, launch, misspelled.into()).refused(2, &["line 4", "databse"]);
    let without_unit = "preview: {command: a, port: 80, idle: 30}";
    try_file(project, launch, without_unit.into()).ok().says(&["preview.idle cannot be", "with its unit"]);
}

#[test]
fn a_launch_file_is_validated_before_anything_starts_and_can_be_retried() {
    let farm = LocalFarm::start();
    farm.project("web");
    let good = "\u{feff}- name: 007\r\n  task: -n $HOME; é\r\n  Max_Runtime: 1h\r\n\r\n-\r\n- {name: b, task: 'two', env: {WHO: 3.10}, no-tty: Yes, together: true}\r\n";
    let id = uuid::Uuid::now_v7();
    let launch = |more: &str| {
        fs::write(farm.work().join("jobs.yaml"), [good, more].concat()).unwrap();
        let line = format!("launch web -f jobs.yaml -e WHO=all --request-id {id} -- sh -c");
        farm.cli(&[&words(&line)[..], &["echo \"$WHO $0\""]].concat())
    };
    for (entry, cause) in [
        ("- nmae: c", "nmae is not a key"),
        ("- memory: much", "512m"),
        ("- env: {V: ~}", "quotes"),
        ("- project: wbe", "no project wbe"),
    ] {
        launch(entry).refused(2, &["entry 3", cause]);
    }
    assert!(farm.runners().is_empty());
    launch("- host: nowhere").refused(3, &["entry 3 failed"]);
    launch("- host: host-0").ok();
    assert_eq!(farm.runners().len(), 3);
    assert_eq!(
        ["007", "b"].map(|name| farm.cli(&["logs", "-f", name]).ok().stdout),
        ["all -n $HOME; é\n", "3.10 two\n"]
    );
}

#[test]
fn schedules_fire_once_and_max_runtime_is_enforced_although_the_leader_dies() {
    let mut farm = Plan::default().nodes(3).start();
    farm.project("web");
    for (flag, value, cause) in [
        ("--cron", "61 * * * *", "not a cron pattern"),
        ("--cron", "0 0 30 2 *", "no future date"),
        ("--at", "2001-01-01", "in the past"),
    ] {
        farm.cli(&["launch", "web", flag, value]).refused(2, &[cause]);
    }
    farm.cli(&words("launch web --cron @daily --time-zone Mars/Base")).refused(2, &["mars/base"]);
    let limited = text(&farm.launch("web", &words("--max-runtime 3s --restart always"), &["cat"]), "id");
    let every_second =
        ["web", "--cron", "* * * * * *", "--time-zone", "Asia/Tokyo", "-o", "json", "--", "sleep", "100000"];
    let cron = text(&farm.cli(&every_second).ok().items("ScheduleList")[0], "id");
    for seconds in 1..=4 {
        farm.cli(&["launch", "web", "--at", &format!("{seconds}s"), "--", "true"]).ok();
    }
    farm.kill_node_at(farm.leader());
    eventually_true("only the cron schedule to be left, waiting for its runner", SOON, || {
        let left = farm.cli_until_ok(&words("schedules -o json")).items("ScheduleList");
        left.len() == 1 && left[0]["skipped"] == "still_running"
    });
    assert_eq!(farm.await_runner(&limited, "terminated")["reason"], "max_runtime");
    let count =
        |program: &str| farm.runners().iter().filter(|runner| runner["command"][0] == program).count();
    assert_eq!((count("true"), count("sleep")), (4, 1));
    farm.cli(&words("kill all")).ok();
    eventually_true("the next launch of the cron schedule", SOON, || count("sleep") == 2);
    farm.cli(&["schedules", "remove", &cron]).ok();
    assert!(farm.cli(&words("schedules -o json")).ok().items("ScheduleList").is_empty());
}
