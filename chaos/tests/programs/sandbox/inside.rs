//! Everything works inside as it does outside, and nothing runs with less isolation than was asked for.

use std::io::Read;
use std::net::TcpStream;

use rustix::process::Signal;
use stratavore_chaos::eventually::{eventually, eventually_true};
use stratavore_chaos::farm::{LocalFarm, Plan, text};
use stratavore_chaos::processes::signal;
use stratavore_chaos::sessions::{CLAUDE, TIMEOUT, find_in_changing_tree};
use stratavore_chaos::spawned::Spawned;

use super::{Farm, words};

#[test]
fn terminal_signals_exit_codes_exec_cp_forward_and_limits_are_the_same_at_both_levels() {
    let Some(farm) = Farm::start(1) else { return };
    farm.laptop("echo served >page");
    for (name, level) in ["sandbox", "container"].into_iter().zip(farm.levels()) {
        let line = format!("launch web --name {name} --from . {level} -- bash --norc");
        let mut terminal = farm.terminal(&words(&line), 30, 100);
        terminal.shows("bash-");
        let runner = text(&farm.runners().into_iter().find(|runner| runner["name"] == name).unwrap(), "id");
        terminal.type_bytes(b"echo $PWD $(stty size) >/dev/tty\r");
        terminal.shows("/workspace/web 30 100");
        terminal.resize(20, 70);
        terminal.type_bytes(
            b"until [ \"$(stty size)\" = '20 70' ]; do sleep 0.1; done; echo re''sized; sleep 500\r",
        );
        terminal.shows("resized");
        eventually_true("the sleep", TIMEOUT, || {
            farm.attempt(name, "cat /proc/[0-9]*/cmdline").contains("sleep\x00500")
        });
        terminal.type_bytes(b"\x03");
        terminal.type_bytes(b"echo code $?\r");
        terminal.shows("code 130");

        farm.cli(&["cp", "page", &format!("{name}:copied")]).ok();
        assert_eq!(
            farm.cli(&["exec", name, "--", "sh", "-c", "cat copied; exit 3"]).exits(3).stdout,
            "served\n"
        );
        // The bridge to the model proxy is a server that listens only inside.
        let forward = Spawned::start(
            "forward",
            &mut farm.cli_command(&["forward", name, "19128", "-o", "json"]),
            &farm.path(&format!("logs/{name}")),
        );
        let printed: serde_json::Value =
            eventually("an address", TIMEOUT, || serde_json::from_str(&forward.log()));
        let (mut client, mut answer) = (TcpStream::connect(text(&printed, "address")).unwrap(), [0; 12]);
        std::io::Write::write_all(&mut client, b"GET / HTTP/1.1\r\n\r\n").unwrap();
        client.read_exact(&mut answer).unwrap();
        assert_eq!(&answer, b"HTTP/1.1 400");
        terminal.type_bytes(b"echo kept >~/note; exit 7\r");
        terminal.wait();
        assert_eq!(farm.ended(&runner)["exit"]["code"], 7);
        farm.await_session(name, "closed", |session| session["closed"] == true);
        assert_eq!(farm.beside(name, "cat copied ~/note; pwd"), "served\nkept\n/workspace/web\n");

        let (runner, logs) = farm.outcome(&level, "echo out; echo err >&2; kill -USR1 $$");
        assert_eq!(
            (&runner["exit"]["signal"], logs.stdout.as_str(), logs.stderr.ends_with("err\n")),
            (&10.into(), "out\n", true)
        );
        let (runner, _) =
            farm.outcome(&format!("{level} --memory 100M"), "head -c 400000000 /dev/zero | tail");
        assert_eq!(runner["exit"]["reason"], "oom", "{runner}");

        // A program that ignores the interrupt still gets its time after SIGTERM.
        let script = "trap '' INT; trap 'sleep 1; echo saved; exit' TERM; echo ready; sleep 501 & wait";
        let id = text(
            &farm.launch("web", &words(&format!("--from . --no-tty {level}")), &["sh", "-c", script]),
            "id",
        );
        eventually_true("the traps", TIMEOUT, || farm.cli(&["logs", &id]).stdout.contains("ready"));
        farm.cli(&["kill", &id]).ok();
        farm.ended(&id);
        assert_eq!(farm.cli(&["logs", &id]).ok().stdout, "ready\nsaved\n");
        farm.await_gone("sandbox-init");
    }
}

#[test]
fn a_session_moves_and_is_fenced_and_goes_on_at_the_same_path() {
    let Some(farm) = Farm::start(2) else { return };
    for level in farm.levels() {
        let name = farm.chat(&words(&format!("{level} --hold 15s")));
        farm.turn(&name, "run: pwd >paths; git worktree add -q inner; echo work >inner/file");
        let first = farm.host_of(&name);
        farm.cli(&["move", &name, "--to", &format!("host-{}", 1 - first)]).ok();
        farm.await_session(&name, "idle there", |session| {
            session["state"] == "idle" && session["host"] != format!("host-{first}")
        });
        farm.turn(&name, "run: pwd >>paths; sleep 502 >/dev/null 2>&1 &");

        farm.cut_host(1 - first);
        farm.await_gone("502");
        farm.await_session(&name, "back", |session| {
            session["state"] == "idle" && session["host"] == format!("host-{first}")
        });
        farm.heal_host(1 - first);
        assert_eq!(
            farm.beside(&name, "cat paths inner/file; pwd"),
            "/workspace/web\n/workspace/web\nwork\n/workspace/web\n"
        );
        farm.cli(&["rewind", &name, "--to", "1"]).ok();
        assert_eq!(farm.beside(&name, "cat paths"), "/workspace/web\n");
        farm.await_host(&format!("host-{}", 1 - first), "ready");
        farm.rest(&name);
        farm.cli(&["sessions", "delete", &name, "--yes"]).ok();
    }
    eventually_true("the files to be gone", TIMEOUT, || {
        farm.laptop(&find_in_changing_tree("../disk-*/host-*/sessions -name tree")).is_empty()
    });
}

#[test]
fn x1_a_sandbox_sees_only_the_sessions_that_it_started_and_its_memory_stays_inside() {
    let Some(farm) = Farm::start(1) else { return };
    let note = |word: &str| {
        format!("run: mkdir -p $CLAUDE_CONFIG_DIR/memory; echo x >$CLAUDE_CONFIG_DIR/memory/{word}")
    };
    let notes_of = |name: &str| {
        farm.turn(name, "run: ls $CLAUDE_CONFIG_DIR/memory >notes");
        farm.beside(name, "cat notes")
    };
    farm.secret("NPM_TOKEN", "made-up");
    let launched = farm.cli(&words("launch web -d --isolation sandbox --workspace scratch -- true")).ok();
    assert!(!launched.says(&["can be read inside the sandbox", "npm_token"]).stderr.contains("API_KEY"));
    let stranger = farm.chat(&[]);
    farm.turn(&stranger, &note("outside"));
    let parent = farm.chat(&words("--isolation sandbox"));
    farm.turn(&parent, &note("inside"));
    farm.rest(&stranger);
    let look = format!(
        "stratavore sessions show {stranger}; stratavore launch web --name child --no-tty --workspace scratch --agent claude"
    );
    farm.turn(&parent, &format!("run: ({look}) >refused 2>&1; stratavore sessions >listed"));
    assert!(farm.beside(&parent, "cat refused").contains("see a session that it has not started"));
    let listed = farm.beside(&parent, "cat listed");
    assert!(listed.contains("child") && !listed.contains(&stranger), "{listed}");

    farm.rest(&parent);
    assert_eq!(notes_of(&farm.chat(&words("--isolation sandbox"))), "inside\noutside\n");
    assert_eq!(notes_of(&farm.chat(&[])), "outside\n");
}

#[test]
fn x2_a_launch_gets_its_level_or_does_not_run() {
    let mut farm = Plan::default().agents(0).configured("sessions:\n  isolation: sandbox\n").start();
    farm.project("web");
    // This host finds no bubblewrap.
    farm.join_agent("bare", &farm.path("bare"));
    let mut command = farm.agent_command(0);
    farm.agents[0].process =
        Some(Spawned::start("agent", command.env("PATH", "/nonexistent"), &farm.path("logs/bare")));
    farm.await_host("bare", "ready");

    let waiting = farm.launch("web", &[], &["/bin/true"]);
    assert_eq!((&waiting["isolation"], &waiting["state"]), (&"sandbox".into(), &"pending".into()));
    let explained = farm.cli(&["explain", &text(&waiting, "id")]).ok();
    assert!(explained.stdout.contains("does not offer --isolation sandbox"), "{explained}");
    let checked = farm.cli(&["doctor"]);
    assert!(checked.stdout.contains("bubblewrap"), "{checked}");
    let plain = farm.launch("web", &words("--isolation process"), &["/bin/true"]);
    farm.await_runner(&text(&plain, "id"), "terminated");

    refuses(&farm, "--isolation process --unattended -- claude", "needs a sandbox or container");
    refuses(&farm, "--unattended -- true", "needs a known coding agent");
    refuses(&farm, "--workspace path -- claude", "never works in the project's directory");
    refuses(&farm, "--isolation sandbox --image a -- true", "--image cannot be used");
    refuses(&farm, "--image=-v -- true", "not the name of an image");
    farm.cli(&words("projects set web --isolation container --image node:22")).ok();
    refuses(&farm, "--isolation sandbox -- true", "requires --isolation container");

    let required = farm.launch("web", &["--unattended"], &CLAUDE);
    assert_eq!(
        (&required["isolation"], &required["image"], &required["unattended"]),
        (&"container".into(), &"node:22".into(), &true.into())
    );
}

#[track_caller]
fn refuses(farm: &LocalFarm, options: &str, cause: &str) {
    farm.cli(&words(&format!("launch web {options}"))).refused(2, &[cause]);
}

#[test]
fn a_runtime_that_dies_takes_its_sandbox_along_and_says_so() {
    let Some(farm) = Farm::start(1) else { return };
    for (program, level) in ["bwrap", "podman"].into_iter().zip(farm.levels()) {
        let id = text(
            &farm.launch(
                "web",
                &words(&format!("--from . --no-tty {level}")),
                &["sh", "-c", "echo ready; sleep 503"],
            ),
            "id",
        );
        eventually_true("the program", TIMEOUT, || farm.cli(&["logs", &id]).stdout.contains("ready"));
        let is_runtime =
            |words: &[String]| words[0].ends_with(program) && words.iter().any(|word| word == "sandbox-init");
        signal(
            farm.processes().into_iter().find(|process| is_runtime(&process.arguments)).unwrap().pid,
            Signal::KILL,
        );
        assert_eq!(farm.ended(&id)["exit"]["code"], 1);
        farm.cli(&["logs", &id]).says(&["the sandbox has ended before its program", "sigkill"]);
        farm.await_gone("503");
        farm.await_gone("sandbox-init");
    }
}

#[test]
fn a_worktree_that_is_not_kept_is_named_at_the_end_and_at_the_next_start() {
    let Some(farm) = Farm::start(1) else { return };
    for (level, (name, place)) in farm.levels().iter().zip([("a", "/tmp/side"), ("b", "/tmp/other")]) {
        farm.started(name, &format!("web --from . {level}"));
        farm.beside(name, &format!("for dir in {place} within ~/at-home; do git worktree add -q $dir; done"));
        farm.rest(name);
        let warning = format!("worktree {place} is lost");
        farm.assert_prints(&format!("logs {name}"), &[&warning]);
        farm.cli(&["resume", name, "--detach"]).ok();
        assert!(farm.await_start(name).contains(&warning));
    }
}
