//! Two minutes of `make chaos`.

use std::process::Command;

use rustix::process::Signal;
use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::network::Network;
use stratavore_chaos::processes;
use stratavore_chaos::spawned::Spawned;
use stratavore_needs as needs;

/// In two minutes this seed plays fifteen kinds of faults.
const SEED: &str = "32477";

#[test]
fn sessions_lose_nothing_without_a_word_in_two_minutes_of_overlapping_faults() {
    if !Network::is_possible() {
        return eprintln!("not tested: cutting networks needs root");
    }
    needs::require_programs(&["bwrap", "gitea"]);
    let mut trial = Command::new(env!("CARGO_BIN_EXE_stratavore-chaos"));
    let output = trial.args(["trial", "--seed", SEED, "--minutes", "2", "--sessions", "6"]).output().unwrap();
    let [page, complaints] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    assert!(output.status.success(), "{page}{complaints}");
    assert!(page.contains("\n2 of the sessions worked in sandboxes."), "{page}");
    assert!(
        !["\n0 workflows", " 0 pull requests", " 0 machines", " 0 steps"]
            .iter()
            .any(|none| page.contains(none)),
        "{page}"
    );
    for fault in "fill-store fill-host cut-host mute-host cut-all-nodes freeze-agent replace-node replace-host drain restore".split(' ') {
        assert!(page.contains(&format!("\n{fault} ")), "no {fault} was played: {page}");
    }
}

#[test]
fn a_planted_loss_on_an_unharmed_host_fails_the_trial() {
    if !Network::is_possible() {
        return eprintln!("not tested: cutting networks needs root");
    }
    needs::require_programs(&["bwrap", "gitea"]);
    let mut trial = Command::new(env!("CARGO_BIN_EXE_stratavore-chaos"));
    trial.args(
        "trial --seed 1 --minutes 1 --sessions 2 --only kill-node --one-by-one --plant-loss".split(' '),
    );
    let logs = tempfile::tempdir().unwrap();
    let output = trial.env("TMPDIR", logs.path()).output().unwrap();
    let page = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(page.contains("chat-1: f1 disappeared") && page.contains("no fault reached its host"), "{page}");
    assert!(page.matches("BROKEN").count() == 1 && page.contains("\nnone "), "{page}");
}

#[test]
fn a_stopped_trial_leaves_no_process_behind() {
    if !Network::is_possible() {
        return eprintln!("not tested: cutting networks needs root");
    }
    needs::require_programs(&["bwrap", "gitea"]);
    for signal in [Signal::TERM, Signal::KILL] {
        let logs = tempfile::tempdir().unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_stratavore-chaos"));
        command.args(["trial", "--sessions", "2"]).env("TMPDIR", logs.path());
        let mut trial = Spawned::start("trial", &mut command, &logs.path().join("output"));
        let family = || processes::family_of(&logs.path().to_string_lossy());
        eventually("a node to run", SOON, || {
            family().iter().any(|one| one.is_program("stratavored")).then_some(()).ok_or_else(|| trial.log())
        });
        trial.signal(signal);
        trial.wait();
        eventually("the trial's processes to end", SOON, || match family().len() {
            0 => Ok(()),
            left => Err(format!("{left} are left after {signal:?}")),
        });
    }
}
