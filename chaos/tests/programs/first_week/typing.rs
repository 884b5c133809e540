//! Tests the CLI's responses to typing errors, and that the commands it suggests work.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;

use stratavore_chaos::farm::LocalFarm;
use stratavore_chaos::ran::run;

use super::{farm, utf16, words};

#[test]
fn each_typing_error_gets_a_specific_hint_and_no_hint_is_destructive() {
    let farm = farm();
    farm.running("web", &[], &["cat"]);
    for line in [&["daemon", "status", "-o", "json"][..], &["reconcile", "-o", "json"]] {
        assert!(farm.cli(line).ok().stdout.contains("\"quorum\""), "{line:?}");
    }
    for (line, code, answer) in [
        ("docs", 3, "stratavore new docs"),
        ("town", 2, "stratavore new town"),
        ("kil web-1", 2, "a similar command exists: kill"),
        ("luanch web", 2, "a similar command exists: launch"),
        ("runer --all", 2, "a similar command exists: runners"),
        ("lgos web-1 -f", 2, "a similar command exists: logs"),
        ("Status", 2, "lower case"),
        ("daemon restart", 2, "start, stop or status"),
        ("drain host-0", 2, "stratavore hosts drain"),
        ("web claude", 2, "stratavore web -- claude"),
        ("launch web claude", 2, "-- claude"),
        ("logs web", 3, "its runners: web-1"),
        ("kill web", 3, "its runners: web-1"),
        ("launch web --name all", 2, "every runner"),
        ("launch web --memory 100T --no-queue", 6, "no host is large enough"),
        ("login --server https://127.0.0.1", 2, "--server host:50054"),
        ("login --server 127.0.0.1", 2, "no token"),
    ] {
        let ran = farm.cli(&words(line)).refused(code, &[answer]);
        let next = ran.stderr.lines().last().unwrap();
        assert!(!next.contains(" down") && !next.contains(" kill"), "{ran}");
    }
    farm.cli(&words("stop web-1")).refused(2, &["stratavore kill --help"]);
    assert!(!farm.cli(&words("launch web --cuont 3")).refused(2, &["--count"]).stderr.contains("tip"));
    farm.cli(&words("new api --path /no/where")).ok().says(&["stratavore projects set api --path"]);
    run(farm.cli_command(&words("launch web -e A")).env("A", OsStr::from_bytes(b"\xe4")))
        .refused(2, &["not utf-8"]);
    assert_eq!(farm.cli(&words("runners --state RUNNING -o JSON")).ok().items("RunnerList").len(), 1);
}

#[test]
fn a_hint_can_be_pasted_and_reaches_the_same_cluster() {
    let farm = LocalFarm::start();
    fs::copy(farm.admin_context(), farm.work().join("my admin.yml")).unwrap();
    let ran = farm.bare(&["--context", "my admin.yml", "web"]).exits(3);
    let hint = ran.stderr.lines().find_map(|line| line.strip_prefix("next: ")).unwrap();
    run(farm.command("sh".as_ref()).args(["-c", hint])).ok();
    farm.cli(&words("projects web")).ok();
}

#[test]
fn a_token_is_extracted_from_the_saved_output_of_token_create() {
    let farm = LocalFarm::start();
    let (file, create) = (farm.path("token"), || farm.cli(&words("token create --role host")).ok().stdout);
    for (name, saved) in
        [("a", create().into_bytes()), ("b", utf16(&format!("\u{feff}{}", create()), u16::to_le_bytes))]
    {
        fs::write(&file, saved).unwrap();
        farm.try_join(name, &farm.path(name), &file, &[]).ok();
    }
    fs::write(&file, create() + &create()).unwrap();
    farm.try_join("c", &farm.path("c"), &file, &[]).refused(2, &["several"]);
}

#[test]
fn the_cli_offers_to_create_a_missing_project_and_the_picker_lists_running_runners_first() {
    let farm = LocalFarm::start();
    let mut undecided = farm.terminal(&["web"], 24, 80);
    undecided.shows("Create it");
    undecided.type_bytes(b"\x03");
    assert_eq!(undecided.wait().code(), Some(130));

    let first = farm.terminal(&["web"], 24, 80);
    first.shows("Create it");
    first.type_bytes(b"y\n");
    first.receives("attached to web-1");
    farm.cli(&words("quotas set web max-runners 1")).ok();
    farm.cli(&words("launch web")).ok();
    farm.terminal(&["web"], 24, 80).shows("1  web-1  running");
}

#[test]
fn completion_offers_a_part_of_a_large_directory_with_its_first_and_last_name() {
    let farm = LocalFarm::empty();
    (0..1500).for_each(|number| fs::write(farm.work().join(format!("a{number:04}")), "").unwrap());
    fs::create_dir(farm.work().join("b")).unwrap();
    let ran =
        run(farm.bare_command(&words("-- stratavore cluster snapshot ./")).env("COMPLETE", "fish")).ok();
    let offered: Vec<_> = ran.stdout.lines().collect();
    assert_eq!((offered.len(), offered[0], offered[999]), (1000, "./a0000", "./b/"));
}
