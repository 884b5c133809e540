//! Large trees start from spares, keep what their setup has built, and have a diff.

use serde_json::json;
use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::farm::Plan;
use stratavore_chaos::rest::Rest;
use stratavore_chaos::sessions::{SessionFarm, TIMEOUT};

use super::evidence::{self, FIX, SHELL_PROJECT};
use super::{Farm, words};

const MANY: &str = "mkdir many; yes | head -n 3100 | split -a 3 -l 1 - many/";
/// Tells a file from one that was written later.
const IDENTITY: &str = "stat -c '%i %w'";

/// No two of the launches may share their spares.
fn start_from_spares(farm: &Farm, launches: &[&str]) {
    for (number, line) in launches.iter().enumerate() {
        farm.started(&format!("first{number}"), line);
        farm.beside(&format!("first{number}"), "echo edit >many/aab; touch stray");
    }
    eventually_true("a spare for each", TIMEOUT, || {
        farm.on_host("for one in spare-trees/*; do [ $(ls $one/ready | wc -l) -ge 2 ] || echo no; done")
            .is_empty()
    });
    let spares = farm.on_host(&format!(
        "for one in spare-trees/*/ready/*/tree/many; do echo n >$one/aac; {IDENTITY} $one/aaa; done"
    ));
    for (number, line) in launches.iter().enumerate() {
        let name = &format!("second{number}");
        farm.started(name, line);
        assert!(spares.contains(&farm.beside(name, &format!("{IDENTITY} many/aaa"))), "{line}");
        let seen = farm.beside(
            name,
            "cat many/* | grep -cx y; ls; test -O many/aaa; mv many renamed; echo 1 >>renamed/aaa",
        );
        assert_eq!(seen, "3100\nREADME\nmany\n", "{line}");
    }
}

#[test]
fn every_level_of_isolation_starts_from_a_spare_and_sees_no_edit_or_damage() {
    let Some(farm) = Farm::start(1) else { return };
    farm.laptop(&format!("{MANY}; git add .; git commit -qm many"));
    let [sandbox, container] = farm.levels().map(|level| format!("web --from . {level}"));
    start_from_spares(&farm, &["other --from .", &sandbox, &container]);
}

#[test]
fn a_url_and_a_directory_on_the_host_start_from_spares_too() {
    let Some(farm) = Farm::start(1) else { return };
    let on_host = farm.disk(0).join("clone");
    farm.laptop(&format!("{MANY}; git add .; git commit -qm many; git clone -q . {0}; cd {0}; touch -d yesterday many/*; git status", on_host.display()));
    std::fs::create_dir(farm.path("clone")).unwrap();
    farm.cli(&words(&format!("new url --repo file://{}", farm.path("clone").display()))).ok();
    farm.cli(&words(&format!("new dir --path {}", farm.path("clone").display()))).ok();
    start_from_spares(
        &farm,
        &["url --isolation sandbox", "dir --isolation sandbox", "dir --workspace worktree"],
    );
}

#[test]
fn an_account_gets_a_spare_when_its_session_moves_back() {
    let Some(farm) = crate::isolation::farm_of(SessionFarm::start) else { return };
    farm.laptop(&format!("{MANY}; git add .; git commit -qm many"));
    let name = &farm.chat(&["--isolation", "user"]);
    let home = farm.host_of(name);
    let on_host = |script: &str| farm.laptop(&format!("cd {}; {script} || true", farm.disk(home).display()));
    let spares = || on_host(&format!("{IDENTITY} host-?/spare-trees/*/ready/*/tree/many/aaa"));
    eventually_true("two spares", TIMEOUT, || spares().lines().count() == 2);
    let spares = spares();
    for host in [1 - home, home].map(|at| format!("host-{at}")) {
        farm.beside(name, "echo more >>many/aab");
        farm.cli(&["move", name, "--to", &host]).ok();
        farm.await_session(name, "moved", |session| session["host"] == host && session["state"] == "idle");
    }
    assert!(spares.contains(&farm.beside(name, &format!("{IDENTITY} many/aaa"))));
    assert_eq!(
        farm.beside(name, "cat many/aab; git status -s; find . ! -user $(id -u)"),
        "y\nmore\nmore\n M many/aab\n"
    );
    eventually_true("the old tree to go", TIMEOUT, || !farm.beside(name, "ls ..").contains("removed"));
}

#[test]
fn make_builds_only_what_differs_from_the_setups_tree() {
    let Some(farm) = Farm::start(1) else { return };
    farm.laptop(r"mkdir many; seq 600 | split -l 1 - many/; echo 1 | tee a b; echo '*.o' >.gitignore; printf 'all: a.o b.o\n%%.o: %%\n\t@echo $* | tee $@\n' >Makefile
        echo 'workspace: {setup: make -r; cat many/* >all.o, inputs: [Makefile]}' >.stratavore.yaml; git add .; git commit -qm make");
    for (name, change, rebuilt) in
        [("first", "true", ""), ("same", "true", ""), ("edited", "echo 2 | tee b many/aa", "b\n")]
    {
        farm.laptop(change);
        let notes = farm.started(name, "web --from . --isolation sandbox");
        assert!(
            if name == "edited" { notes.ends_with("setup changed: many/aa\"]") } else { notes == "[]" },
            "{notes}"
        );
        assert_eq!(farm.beside(name, "make -rs"), rebuilt, "{name}");
    }
}

#[test]
fn g8_a_trial_gets_the_untouched_files_of_an_earlier_one_and_nothing_else() {
    let files = format!(
        r#"{SHELL_PROJECT}; {MANY}; cat >tests/leaves <<'END'
[ "$(stat -c %W many/aaa)" -ge "$(stat -c %W .git)" ] || echo an older file
[ -e /workspace/.home/own ] || {{ [ ! -e local ] && [ "$(cat many/aab)" = y ] && touch local && echo n >many/aab && sleep 1; }}
END"#
    );
    let mut farm = SessionFarm::start(Plan::default(), 0);
    farm.environment.push(("STRATAVORE_AGENT__SPARE_TREES".into(), "0".into()));
    farm.add_host();
    let farm = evidence::with_project(farm, &files);
    evidence::launch(&farm, "--name fix --memory 2GiB", &format!("run: touch ~/own; {FIX}"));
    evidence::expect(&farm, "fix", "yyy", "an older file");
}

#[test]
fn a_history_in_parts_is_stored_once_and_gives_a_diff_even_after_damage_on_the_node() {
    let farm = SessionFarm::start(Plan::default(), 1);
    farm.laptop("git config --global core.compression 0; head -c 35000000 /dev/urandom | split -b 100000; seq 100 >text");
    farm.repository();
    farm.laptop("git repack -adq --window=0");
    for name in ["one", "two"] {
        drop(farm.launch("web", &["--from", ".", "--name", name], &["sed", "-i", "s/^50$/new/", "text"]));
        farm.await_session(name, "closed", |session| session["closed"] == true);
    }
    assert_eq!(
        farm.beside("two", "git fsck; ls .git/objects/pack/*.keep | wc -l; cat x* | cksum"),
        farm.laptop("echo 2; cat x* | cksum")
    );
    assert_eq!(
        farm.laptop(&format!("ls {}/host-0/projects/web/packs/pack | wc -l", farm.disk(0).display())),
        "4\n"
    );
    let rest = Rest::certified(&farm, &farm.admin_context(), true);
    let diff = |name| rest.post("rpc/GetDiff", &json!({"session": name, "path": "text", "context_lines": 1}));
    let patch = diff("one").ok()["patch"].clone();
    assert!(patch.as_str().unwrap().ends_with("@@\n 49\n-50\n+new\n 51\n"), "{patch}");
    farm.laptop(&format!(
        "cd {}/diff/history/web/pack; chmod u+w *; shred -xn1 *.pack",
        farm.node_data().display()
    ));
    drop(diff("two"));
    assert_eq!(diff("two").ok()["patch"], patch);
}
