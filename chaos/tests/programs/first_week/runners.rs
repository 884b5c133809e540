//! Tests commands that do not start, fail or wait, changes to projects, and the auditing of terminal input.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::{LocalFarm, text};
use stratavore_chaos::ran::run;

use super::{farm, words};

fn output(farm: &LocalFarm, flags: &[&str], command: &[&str]) -> String {
    let runner = text(&farm.launch("web", flags, command), "id");
    farm.await_runner(&runner, "terminated");
    farm.cli(&["logs", &runner]).ok().stdout
}

#[test]
fn a_start_that_fails_says_why_and_where() {
    let farm = farm();
    for (script, mode, why) in [
        ("#!/bin/sh\r\ntrue\r\n", 0o755, "CRLF"),
        ("#! /no/python -u\n", 0o755, "interpreter /no/python is missing"),
        ("#!/bin/sh\n", 0o644, "chmod +x"),
    ] {
        let file = farm.work().join("script");
        fs::write(&file, script).unwrap();
        fs::set_permissions(file, PermissionsExt::from_mode(mode)).unwrap();
        let runner = text(&farm.launch("web", &[], &["./script"]), "id");
        assert_eq!(farm.await_runner(&runner, "failed")["reason"], "start_failed");
        let described = farm.cli(&["describe", &runner]).ok();
        assert!(described.stdout.contains(why), "{described}");
    }
    for (line, cause) in [
        ("web -e PATH=/a:/b -- nope", "program_missing: nope is not on PATH=/a:/b"),
        ("web --workdir /no/where", "workdir_missing: cannot enter /no/where"),
    ] {
        let terminal = farm.terminal(&words(line), 24, 200);
        terminal.shows("has failed on host host-0");
        terminal.shows(cause);
    }
}

#[test]
fn the_failed_filter_finds_runners_with_errors_without_changing_their_state() {
    let farm = farm();
    for script in ["true", "exit 4"] {
        output(&farm, &[], &["sh", "-c", script]);
    }
    farm.cli(&["kill", &farm.running("web", &[], &["cat"])]).ok();
    let listed = farm.cli(&words("runners --state failed")).ok().stdout;
    let [_, only] = listed.lines().collect::<Vec<_>>()[..] else { panic!("{listed}") };
    assert!(only.contains("terminated") && only.contains("exited with 4"), "{listed}");
}

#[test]
fn stdin_none_gives_eof_and_an_unterminated_control_string_hides_only_the_rest_of_its_line() {
    let farm = farm();
    let script = "cat; printf 'a\\033Pb\\nc\\033_d\\n'; echo $COLORTERM";
    assert_eq!(output(&farm, &["--stdin", "none"], &["sh", "-c", script]), "a\nc\ntruecolor\n");
    let waiting = farm.running("web", &["--no-tty"], &["cat"]);
    assert!(farm.cli(&["describe", &waiting]).ok().stdout.contains("might be waiting for input"));
}

#[test]
fn a_runner_too_large_for_every_host_is_not_reported_as_waiting_for_capacity() {
    let farm = farm();
    farm.cli(&words("launch web --memory 100T")).ok();
    let said = farm.cli(&words("explain web-1")).ok().stdout;
    assert!(said.contains("no host is large enough") && said.contains("100 TiB needed"), "{said}");
}

#[test]
fn a_project_is_changed_and_removed_and_its_successor_inherits_nothing() {
    let farm = farm();
    let changed = farm.cli(&["projects", "set", "web", "--path=~", "--", "sh", "-c", "pwd; echo $KEY"]).ok();
    assert!(changed.stdout.contains("sh -c 'pwd; echo $KEY'"), "{changed}");
    let set = farm.cli_command(&words("secrets set KEY --project web"));
    run(farm
        .command("sh".as_ref())
        .args(["-c", "echo old | \"$0\" \"$@\""])
        .arg(set.get_program())
        .args(set.get_args()))
    .ok();
    assert_eq!(output(&farm, &[], &[]), format!("{}\nold\n", farm.path("home").display()));

    let live = farm.running("web", &[], &["cat"]);
    farm.cli(&words("projects remove web")).refused(5, &["web-2"]);
    farm.cli(&["kill", &live]).ok();
    farm.cli(&words("projects remove web")).ok();
    farm.cli(&words("launch web")).exits(3);
    assert!(farm.runners().is_empty());
    farm.project("web");
    assert_eq!(output(&farm, &[], &["sh", "-c", "echo \"[$KEY]\""]), "[]\n");

    farm.cli(&words("projects remove")).refused(2, &["the project name is missing"]);
    farm.project("remove");
    assert_eq!(
        farm.cli(&words("projects remove --stale -o json")).ok().items("ProjectList")[0]["name"],
        "remove"
    );
}

#[test]
fn typing_is_audited_without_the_text_and_watching_is_not_audited() {
    let farm = farm();
    let runner = farm.running("web", &[], &["cat"]);
    farm.cli(&["send", &runner, "hunter2"]).ok();
    let _viewers = [&["--observe"][..], &[], &["--steal"]].map(|flags| {
        let viewer = farm.terminal(&[&["attach", &runner], flags].concat(), 24, 80);
        viewer.shows("hunter2");
        viewer
    });
    let audit = eventually("all three in the audit log", SOON, || {
        let audit = farm.cli(&words("audit list --actor admin --project web")).ok().stdout;
        if ["how=send", "how=attach", "how=steal"].iter().all(|how| audit.contains(how)) {
            Ok(audit)
        } else {
            Err(audit)
        }
    });
    assert!(audit.matches("how=").count() == 3 && !audit.contains("hunter2"), "{audit}");
}
