//! Tests the CLI's output formats, shell completion and manual pages by passing them to third-party programs.

use std::path::Path;

use serde_json::Value;
use stratavore_chaos::farm::{LocalFarm, text};
use stratavore_chaos::ran::run;
use stratavore_needs as needs;

use crate::roles::words;

const HOSTILE: &str = "=1+1,\"x\": #\x1b]0;owned\x07\u{9b}2J\u{85}\u{202e}\r\n- second line";

/// Evaluates a Python expression in which `f` is a file that contains `text`, and returns the result.
fn read_by_python(farm: &LocalFarm, text: &str, expression: &str) -> Value {
    needs::require(needs::python_module("yaml"));
    let file = farm.path("printed");
    std::fs::write(&file, text).unwrap();
    let script = format!(
        "import csv, json, sys, yaml; f = open(sys.argv[1], newline=''); print(json.dumps({expression}))"
    );
    run(farm.command(Path::new("python3")).args(["-c", &script]).arg(file)).ok().json()
}

#[test]
fn listings_support_every_format_and_escape_hostile_text_in_each() {
    let farm = LocalFarm::start();
    farm.project("web");
    farm.project("no");
    let command = ["true", HOSTILE, "no", "1e3", "0x1f", "2026-01-01", "~", "", "*a"];
    let id = text(&farm.launch("web", &words("--workspace scratch --label gpu=yes"), &command), "id");
    farm.cli(&["launch", "web", "--at", "2h", "--", "echo", HOSTILE]).ok();
    farm.cli(&words("budget set daily 5M")).ok();
    let printed = |line: &str, format: &str| {
        let printed = farm.cli(&[&words(line)[..], &["-o", format]].concat()).ok().stdout;
        let is_unsafe = |c: char| (c.is_control() && c != '\n') || c == '\u{202e}';
        assert!(!printed.replace("\r\n", "\n").contains(is_unsafe), "{line} -o {format}: {printed:?}");
        printed
    };
    for (line, first) in [
        ("runners", "web-1"),
        ("sessions", "web-1"),
        ("projects", "no"),
        ("projects --status active", "web"),
        ("quotas", "no"),
        ("budget status", "global"),
        ("users", ""),
        ("schedules", ""),
        ("audit list --verb launch", ""),
    ] {
        let json: Value = serde_json::from_str(&printed(line, "json")).unwrap();
        assert_eq!(read_by_python(&farm, &printed(line, "yaml"), "yaml.safe_load(f)"), json, "{line}");
        let (names, count) = (printed(line, "name"), json["items"].as_array().unwrap().len());
        assert!(count > 0 && names.starts_with(first) && names.lines().count() == count, "{line}: {names}");
        let rows = read_by_python(&farm, &printed(line, "csv"), "list(csv.DictReader(f))");
        assert_eq!(rows.as_array().unwrap().len(), count, "{line}: {rows}");
        assert!(printed(line, "wide").lines().count() > count, "{line}");
    }
    assert!(
        printed("runners", "wide").contains(" EPOCH ") && !printed("runners", "table").contains(" EPOCH ")
    );
    assert!(
        printed("sessions", "wide").contains(" AGENT ") && !printed("sessions", "table").contains(" AGENT ")
    );
    assert_eq!(farm.runner(&id)["command"][1], HOSTILE);

    farm.project("sheet");
    std::fs::write(farm.work().join(".stratavore.yaml"), "project: {description: '=HYPERLINK(\"x\",1)'}")
        .unwrap();
    farm.running("sheet", &[], &["cat"]);
    let rows = read_by_python(&farm, &printed("projects sheet", "csv"), "list(csv.DictReader(f))");
    assert_eq!(rows[0]["description"], "'=HYPERLINK(\"x\",1)");

    let stream = "history --type project.created";
    let events = farm.cli(&words(&format!("{stream} -o json"))).ok().json_lines();
    assert_eq!(events.len(), 3);
    assert_eq!(
        read_by_python(&farm, &printed(stream, "yaml"), "list(yaml.safe_load_all(f))"),
        Value::from(events)
    );
    assert_eq!(
        read_by_python(&farm, &printed(stream, "csv"), "[row['project'] for row in csv.DictReader(f)]")[2],
        "sheet"
    );

    let metrics = &farm.cli(&words("status --metrics -o json")).ok().json()["metrics"];
    assert!(metrics["slots"].as_u64() > Some(0) && metrics["tokens_today"] == 0, "{metrics}");
}

#[test]
fn shell_completion_offers_names_from_the_cluster() {
    let farm = LocalFarm::start();
    farm.project("web");
    farm.running("web", &words("--workspace scratch"), &["sleep", "100000"]);
    farm.cli(&["launch", "web", "--at", "2h", "--", "echo", HOSTILE]).ok();
    let context = farm.admin_context().to_string_lossy().into_owned();
    for (typed, listing) in [
        ("top", "projects"),
        ("attach", "runners"),
        ("budget explain", "sessions"),
        ("move web-1 --to", "hosts"),
        ("users remove", "users"),
        ("schedules remove", "schedules"),
        ("token revoke", "token list"),
    ] {
        let start = ["--", "stratavore", "--context", &context, "--timeout", "1m"];
        let line = [&start[..], &words(typed), &[""]].concat();
        let offered = run(farm.bare_command(&line).env("COMPLETE", "fish")).ok().stdout;
        assert!(!offered.contains(['\x1b', '\x07', '\r']), "{offered:?}");
        let offered = offered.lines().filter(|line| !line.starts_with("--"));
        let offered: Vec<_> = offered.filter_map(|line| line.split('\t').next()).collect();
        let names = farm.cli(&words(&format!("{listing} -o name"))).ok().stdout;
        assert!(
            !offered.is_empty() && offered == names.lines().collect::<Vec<_>>(),
            "{typed}: {offered:?}, {names}"
        );
    }
}

#[test]
fn man_shows_a_page_for_every_command() {
    let farm = LocalFarm::empty();
    let dir = farm.path("man/man1");
    farm.bare(&["help", "--manual", &dir.to_string_lossy()]).ok();
    let man = |page: &str| {
        let mut man = farm.command(Path::new("man"));
        let ran =
            run(man.env("MANPATH", farm.path("man")).env("MANWIDTH", "200").args(["--warnings", page])).ok();
        assert_eq!(ran.stderr, "", "{page}");
        ran.stdout
    };
    let first = man("stratavore");
    assert!(first.contains("EXIT STATUS") && first.contains("--context"), "{first}");
    let named: Vec<_> = first.lines().filter_map(|line| line.trim().strip_suffix("(1)")).collect();
    let named: Vec<_> = named.into_iter().filter(|page| page.starts_with("stratavore-")).collect();
    assert!(named.len() > 40 && named.iter().all(|page| dir.join(format!("{page}.1")).exists()), "{named:?}");
    let page = man("stratavore-budget-set");
    assert!(
        page.contains("--time-zone") && page.contains(" stratavore budget set daily 50 --usd\n"),
        "{page}"
    );
}
