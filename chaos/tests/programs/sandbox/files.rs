//! Tree, home and what lies beside the tree are one file system.

use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::sessions::TIMEOUT;

use super::{Farm, words};

#[test]
fn worktrees_beside_the_tree_outlast_a_stop_a_move_and_a_rewind_and_the_rest_is_named() {
    let Some(farm) = Farm::start(2) else { return };
    let each = |script: &str| {
        format!("for dir in ../side ../deep/er ../side/nested inner ~/at-home; do {script}; done")
    };
    let status = each("git -C $dir status -s -- work README");
    for level in farm.levels() {
        let name = farm.chat(&words(&level));
        let first = farm.host_of(&name);
        farm.turn(
            &name,
            &format!(
                "run: {}; echo note >~/note; ln ~/note ../note",
                each("git worktree add -q $dir; echo one >$dir/work; git -C $dir add work")
            ),
        );
        farm.turn(&name, &format!("run: {}", each("echo two >>$dir/README")));
        farm.rest(&name);
        assert_eq!(farm.beside(&name, "stat -c %h ../note; cat ../side/work"), "2\none\n");
        farm.cli(&["resume", &name, "--detach"]).ok();
        farm.await_session(&name, "idle", |session| {
            session["state"] == "idle" && session["host"] == format!("host-{first}")
        });

        for host in [1 - first, first].map(|at| format!("host-{at}")) {
            farm.cli(&["move", &name, "--to", &host]).ok().says(&["its home directory"]);
            farm.await_session(&name, "idle there", |session| {
                session["state"] == "idle" && session["host"] == host
            });
            assert_eq!(farm.beside(&name, &status), " M README\nA  work\n".repeat(5));
            assert_eq!(
                farm.beside(&name, "git worktree prune -nv 2>&1; git status -s; ls -A"),
                "?? inner/\n.git\nREADME\ninner\n"
            );
        }
        farm.turn(&name, &format!("say: moved-{name}"));
        assert!(farm.request_with(&format!("moved-{name}")).contains("not the home directory"));
        farm.cli(&["sessions", "export", &name, &format!("../{name}")]).ok();
        assert_eq!(farm.laptop(&format!("cat ../{name}/tree/.stratavore-beside/side/work")), "one\n");
        farm.cli(&["rewind", &name, "--to", "1"]).ok();
        assert_eq!(farm.beside(&name, &status), "A  work\n".repeat(5));
    }
}

#[test]
fn what_a_setup_has_made_behaves_like_its_own_directories() {
    let Some(farm) = Farm::start(1) else { return };
    farm.laptop(super::environments::SETUP);
    farm.laptop("echo 'mkdir deps/package ../library; echo beside >../library/file; chmod 700 deps' >>install.sh; git commit -qam more");
    let spares = || farm.on_host("stat -c %i environments/*/spare/tree/deps 2>/dev/null || true");
    for (number, level) in farm.levels().iter().enumerate() {
        farm.started(&format!("cold{number}"), &format!("web --from . {level}"));
        eventually_true("a spare", TIMEOUT, || spares().lines().count() > number);
        let ready = spares();
        farm.started(&format!("warm{number}"), &format!("web --from . {level}"));
        assert!(ready.contains(&farm.beside(&format!("warm{number}"), "stat -c %i deps")));
        for name in [format!("cold{number}"), format!("warm{number}")] {
            // Unlike `mv`, git does not copy where a rename fails.
            let script = "stat -c %a deps; cat ../library/file; ln deps/stamp ~/.cache; touch deps/package/a; git add -f deps/package
                git mv deps/package deps/renamed; git reset -q; git clean -qxfd; test ! -e deps; rm -r ~/.cache";
            assert_eq!(farm.beside(&name, script), "700\nbeside\n");
        }
    }
    farm.laptop("echo 'mkdir store; cd store; touch $(seq 1000)' >>install.sh");
    assert!(
        farm.started("untidy", "web --from . --isolation sandbox")
            .contains("nor ignores 1001 files, such as store/")
    );
}

#[test]
fn x6_a_link_in_place_of_the_tree_or_the_home_leads_the_host_nowhere() {
    let Some(farm) = Farm::start(1) else { return };
    let private = farm.root().join("host-0/private").display().to_string();
    farm.on_host("mkdir private; echo of-the-host >private/file");
    for (name, level) in ["a", "b"].into_iter().zip(farm.levels()) {
        farm.started(name, &format!("web --from . {level}"));
        farm.beside(
            name,
            &format!(
                "cd /workspace; for dir in web .home; do mv $dir $dir.moved; ln -s {private} $dir; done"
            ),
        );
        farm.rest(name);
        farm.cli(&["resume", name, "--detach"]).ok();
        farm.await_start(name);
        assert_eq!(
            farm.beside(name, "cat README ../web.moved/README; cat file ~/file /workspace/*/file || true"),
            "first\nfirst\n"
        );
    }
    assert_eq!(farm.on_host("ls -A private; stat -c %u private"), "file\n0\n");
}

#[test]
fn work_in_a_worktree_beside_the_tree_is_checked_pulled_and_forked() {
    let Some(farm) = Farm::start(1) else { return };
    farm.laptop("printf '#!/bin/sh\\ntest -e work' >check; chmod +x check; git add .; git commit -qm check");
    for (name, flags) in [("checked", "--check ./check"), ("plain", "")] {
        let script = "git worktree add -q ../side; echo done >../side/work";
        let (runner, logs) = farm.outcome(&format!("--name {name} --isolation sandbox {flags}"), script);
        assert_eq!(runner["exit"]["code"], 0, "{logs}");
        farm.await_session(name, "closed", |session| session["closed"] == true);
    }
    farm.cli(&words("fork plain --name copy --detach")).ok();
    farm.await_session("copy", "closed", |session| session["closed"] == true);
    farm.cli(&words("logs copy")).says(&["not the home directory"]);
    for name in ["checked", "plain", "copy"] {
        farm.cli(&["pull", name]).ok();
        assert_eq!(farm.laptop(&format!("git diff --name-only HEAD stratavore/{name}")), "work\n");
    }
}
