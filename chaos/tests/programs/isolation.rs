//! Tests `--isolation user`. The hosts have their own files and processes, so a runner sees only those of its own test cluster.

use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;

use rustix::process::Signal;
use stratavore_chaos::api;
use stratavore_chaos::eventually::{SOON, eventually, eventually_true};
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::processes::{signal, with_argument};
use stratavore_chaos::ran::{Ran, run};
use stratavore_chaos::sessions::{KEY, SessionFarm, find_in_changing_tree};
use stratavore_chaos::spawned::Spawned;
use stratavore_proto::v1;

use super::roles::{person, words};

/// Starts a farm with two hosts whose programs every user can run, the project `web`, and a second user `bob`. When not run as
/// root, prints a notice and returns `None`.
pub(super) fn farm() -> Option<SessionFarm> {
    farm_of(SessionFarm::real_when_long)
}

pub(super) fn farm_of(start: fn(Plan, usize) -> SessionFarm) -> Option<SessionFarm> {
    if !rustix::process::geteuid().is_root() {
        eprintln!("not tested: only an agent that is root offers --isolation user");
        return None;
    }
    let mut farm = start(Plan::default(), 0);
    let accounts = farm.path("accounts").into_os_string();
    farm.environment.push(("STRATAVORE_AGENT__ACCOUNTS_DIR".into(), accounts));
    for at in 0..2 {
        farm.add_host();
        on(
            &farm,
            at,
            "claude=$(readlink -f bin/claude); rm bin/claude; ln $claude bin/claude || cp $claude bin/claude",
        );
        on(&farm, at, "chmod 755 . bin; chmod 1777 tmp");
    }
    farm.repository();
    farm.project("web");
    person(&farm, "bob", "--as developer --project web");
    Some(farm)
}

/// Runs a shell script as root in the directory that holds the files of host `at`, and returns its output.
#[track_caller]
fn on(farm: &SessionFarm, at: usize, script: &str) -> String {
    farm.laptop(&format!("cd {}; {script}", farm.disk(at).display()))
}

fn bob(farm: &SessionFarm, arguments: &[&str]) -> Ran {
    run(&mut farm.cli_command_as(&farm.path("bob.yaml"), arguments))
}

/// Launches a shell script as bob on host-0, waits for it to end, and returns its output.
#[track_caller]
pub(super) fn bob_runs(farm: &SessionFarm, flags: &str, script: &str) -> String {
    let line = format!("launch web -o json --no-tty --host host-0 --workdir / {flags} -- sh -c");
    let id = text(&bob(farm, &[&words(&line)[..], &[script]].concat()).ok().items("RunnerList")[0], "id");
    farm.await_runner(&id, "terminated");
    farm.cli(&["logs", &id]).ok().stdout
}

/// Returns a script that lists the files and processes on its host that match `pattern`. Callers write patterns like `made-u[p]`
/// so that the script does not match its own text.
fn search(farm: &SessionFarm, pattern: &str) -> String {
    let places = format!("{} /run /proc/[0-9]*/environ /proc/[0-9]*/cmdline", farm.root().display());
    format!("grep -rlsD skip --exclude-dir=bin '{pattern}' {places} || true")
}

#[test]
fn claude_works_and_moves_under_an_account_and_no_runner_finds_a_key_or_a_colleagues_files() {
    let Some(farm) = farm() else { return };
    on(&farm, 0, "chmod 755 host-0; mkdir host-0/keys; echo made-up-of-host >host-0/keys/OPENAI_API_KEY");
    farm.secret("NOTE", "the-admins-own");
    let name = farm.chat(&words("--isolation user --host host-0"));
    let keys = search(&farm, "made-u[p]");
    farm.turn(&name, &format!("run: id -u >who; {{ {keys}; }} >found; echo the-admins-work | tee work ~/work $CLAUDE_CODE_TMPDIR/work"));
    assert_eq!(farm.beside(&name, &format!("cat found; {keys}")), "");
    assert!(farm.stub.requests().iter().all(|request| request.headers["x-api-key"] == KEY));
    let uid = farm.beside(&name, "cat who");
    assert!(uid != "0\n" && uid == farm.beside(&name, "id -u"), "{uid}");

    let (find_all, key_flag) =
        (search(&farm, r"made-u[p]\|the-admin[s]"), "-e ANTHROPIC_API_KEY=made-up-typed");
    assert_eq!(bob_runs(&farm, &format!("--isolation user {key_flag}"), &find_all), "");
    let found = bob_runs(&farm, "--isolation process", &find_all);
    for place in ["keys/OPENAI_API_KEY", "/environ", "tree/work", "home/work", "tmp/work", ".journal"] {
        assert!(found.contains(place), "the same search without isolation finds {place}: {found}");
    }
    assert!(bob_runs(&farm, key_flag, &keys).contains("/environ"));
    let data = farm.path("host-0").display().to_string();
    let sockets = on(&farm, 0, "cat host-0/sockets");
    let enter_dirs = format!(
        "for dir in {data} {data}/proxy {data}/keys {sockets}; do cd $dir 2>/dev/null && pwd; done; id -u"
    );
    let output = bob_runs(&farm, "--isolation user", &enter_dirs);
    assert!(output.trim().parse::<u32>().is_ok_and(|bob_uid| bob_uid != 0) && output != uid, "{output}");

    farm.cli(&["move", &name, "--to", "host-1"]).ok();
    farm.await_session(&name, "idle", |session| session["state"] == "idle");
    farm.turn(&name, "run: rm work");
    assert!(farm.request_with("rm work").contains("the-admins-work"));
    farm.cli(&["rewind", &name, "--to", "1"]).ok();
    assert_eq!(farm.beside(&name, "stat -c %u work"), uid, "a person has the same uid on all hosts");
    farm.rest(&name);
    farm.exact_bill("host");
    farm.cli(&["sessions", "delete", &name]).ok();
    eventually_true("the session's files to be deleted from the accounts", SOON, || {
        (0..2).all(|at| {
            on(&farm, at, "find accounts/*/admin/sessions accounts/*/admin/stays -mindepth 1 || true")
                .is_empty()
        })
    });
}

#[test]
fn a_project_can_require_isolation_and_each_person_gets_their_own_tree() {
    let Some(farm) = farm() else { return };
    farm.laptop(&format!("cp -a . {0}; chmod -R a+rX {0}", farm.disk(0).join("work").display()));
    bob(&farm, &words("projects set web --isolation user")).refused(4, &["operator"]);
    let project = farm.cli(&words("projects set web --isolation user -o json")).ok().items("ProjectList");
    assert_eq!(project[0]["isolation"], "user");
    farm.cli(&words("launch web --isolation process")).refused(2, &["requires --isolation user"]);
    farm.laptop("echo '[{isolation: process}]' >../tasks");
    farm.cli(&words("launch web -f ../tasks")).refused(2, &["requires --isolation user"]);

    // Host-1 gets the directory from host-0.
    let word = format!("100000.{}", std::process::id());
    let script = format!("setsid sleep {word} & exec sleep 100000");
    for (name, host) in [("here", "host-0"), ("there", "host-1")] {
        let id = farm.running(
            "web",
            &["--workspace", "worktree", "--name", name, "--host", host],
            &["sh", "-c", &script],
        );
        assert_eq!(farm.runner(&id)["isolation"], "user");
        let check_owner =
            "echo more >>README; git branch --show-current; echo $USER >/dev/stdout; test -O README -a -O ~";
        assert_eq!(farm.beside(name, check_owner), format!("stratavore/{name}\nsv-admin\n"));
    }
    assert_eq!(on(&farm, 0, "cat work/README"), "first\n");
    farm.cli(&["cp", "README", "here:copy"]).ok();
    farm.beside("here", "test -O copy");
    let shell = farm.terminal(&["exec", "here"], 20, 70);
    shell.type_bytes(b"echo $((6 * 7))$USER >$(tty)\r");
    shell.shows("42sv-admin");
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let line = format!("forward here {} -o json", server.local_addr().unwrap().port());
    let forward = Spawned::start("forward", &mut farm.cli_command(&words(&line)), &farm.path("logs/forward"));
    let printed: serde_json::Value =
        eventually("`forward` to print its address", SOON, || serde_json::from_str(&forward.log()));
    let (mut client, mut received) = (TcpStream::connect(text(&printed, "address")).unwrap(), [0; 2]);
    server.accept().unwrap().0.write_all(b"hi").unwrap();
    client.read_exact(&mut received).unwrap();
    assert_eq!(&received, b"hi");

    farm.beside("here", "echo 'unknown-to-others: 1' >.stratavore.yaml");
    let peek = format!("launch web --host host-0 --workdir {} -- true", farm.beside("here", "pwd"));
    assert!(!bob(&farm, &words(&peek)).ok().stderr.contains("unknown"));

    // Bob's `exec` in the admin's session runs under the admin's account, so it must not get bob's secrets.
    farm.laptop("echo bobs-own >../secret");
    let mut set = farm.cli_command_as(&farm.path("bob.yaml"), &words("secrets set NOTE"));
    assert!(set.stdin(fs::File::open(farm.path("secret")).unwrap()).output().unwrap().status.success());
    let show_user = ["exec", "here", "--", "sh", "-c", "echo $USER $NOTE; tail -n1 README"];
    assert_eq!(bob(&farm, &show_user).ok().stdout, "sv-admin\nmore\n");

    signal(farm.agent_pid(0), Signal::KILL);
    eventually_true("both background processes to start", SOON, || with_argument(&word).len() == 2);
    farm.rest("here");
    farm.rest("there");
    assert!(with_argument(&word).is_empty(), "the background processes were killed with their runners");
    bob(&farm, &words("resume here --host host-0")).ok();
    farm.await_session("here", "running", |session| session["state"] == "running");
    assert_eq!(bob(&farm, &show_user).ok().stdout, "sv-bob bobs-own\nmore\n");
}

#[test]
fn the_agent_follows_no_link_and_no_path_with_more_rights_than_the_account() {
    let Some(farm) = farm() else { return };
    let closed = farm.path("closed").display().to_string();
    on(&farm, 0, "mkdir -m 700 closed; echo 'workspace: {of-root: 1}' >closed/file");
    on(
        &farm,
        0,
        "printf '#!/bin/sh\\n[ $1 = --version ] && exec echo 2.1.353 Claude Code\\nexec sleep 100000' >bin/light; chmod 755 bin/light",
    );
    on(&farm, 0, "rm bin/claude; mv bin/light bin/claude");
    farm.running("web", &words("--isolation user --from . --host host-0 --name traps"), &["claude"]);
    farm.await_session("traps", "running", |session| session["state"] == "running");
    let traps = format!(
        "rm -rf ../agent/memory; ln -s {closed} ../agent/memory; ln -s {closed}/file .stratavore.yaml
         git config core.fsmonitor 'touch {closed}/ran'; git config core.excludesFile {closed}/file
         ln -sf {closed}/file ../memory.json; ln -sf {closed}/file ../vault/lock"
    );
    farm.beside("traps", &traps);
    farm.rest("traps");
    let problem = text(&farm.session("traps"), "problem");
    assert!(problem.contains("Permission denied"), "{problem}");
    assert_eq!(on(&farm, 0, "ls closed; cat closed/file"), "file\nworkspace: {of-root: 1}\n");
    assert_eq!(on(&farm, 0, &find_in_changing_tree("accounts/*/admin/sessions -user root")), "");

    // A directory that the account cannot read is not copied, whether the session runs on the directory's host or on another.
    for (name, host, cause) in [("near", "host-0", "let uid"), ("far", "host-1", "workdir_missing")] {
        let flags =
            format!("--isolation user --workspace worktree --workdir {closed} --name {name} --host {host}");
        drop(farm.launch("web", &words(&flags), &["true"]));
        let failed = farm.await_session(name, "failed", |session| session["state"] == "failed");
        assert!(text(&failed, "detail").contains(cause), "{failed}");
    }
    assert_eq!(farm.laptop("grep -rlD skip of-root ../n ../disk-*/accounts || true"), "");
    farm.cli(&words(&format!(
        "launch web --isolation user --host host-0 --name shut --workdir {closed} -- true"
    )))
    .ok();
    eventually_true("`describe` to explain the failure", SOON, || {
        farm.cli(&words("describe shut")).stdout.contains("give the command's Unix user")
    });
}

#[test]
fn a_host_without_roots_rights_says_so_and_gets_no_isolated_runner() {
    let mut farm = SessionFarm::start(Plan::default(), 0);
    let data = farm.path("host");
    farm.join_agent("host", &data);
    let agent = || {
        let mut command = farm.command(Path::new("setpriv"));
        command.args(rustix::process::geteuid().is_root().then_some("--bounding-set=-setuid"));
        command.arg(farm.binaries().agent()).args(["run", "--data-dir"]).arg(&data);
        command
    };
    run(agent().env("STRATAVORE_AGENT__ISOLATION", "user")).refused(2, &["root's rights", "agent.isolation"]);
    run(agent().env("STRATAVORE_AGENT__UID_MIN", "0")).refused(2, &["agent.uid_min"]);
    let _agent = Spawned::start("agent", &mut agent(), &farm.path("logs/agent.log"));
    farm.await_host("host", "ready");
    farm.project("web");
    farm.cli(&words("launch web --isolation user -- true")).ok();
    assert!(
        farm.cli(&words("explain web-1 -o json")).ok().stdout.contains("does not offer --isolation user")
    );
    farm.cli(&words("launch web --isolation user --no-queue -- true")).refused(6, &["no ready host"]);
    let doctor = farm.cli(&words("doctor -o json")).stdout;
    // What follows `process` depends on whether this machine has bubblewrap and podman.
    assert!(doctor.contains("; isolation: process") && doctor.contains("keys of the host"), "{doctor}");
}

#[test]
fn a_colleague_gives_no_input_under_an_account_that_reaches_projects_closed_to_them() {
    let Some(farm) = farm() else { return };
    let name = farm.chat(&words("--isolation user"));
    bob(&farm, &["exec", &name, "--", "true"]).ok();
    bob(&farm, &["send", &name, "say: welcome\n"]).ok();
    let shell =
        farm.running("web", &words("--isolation user --workdir /"), &["sh", "-c", "echo ready; exec cat"]);
    let asking = farm.asking(&words("--isolation user --chat"), &stratavore_chaos::inbox::ASKING_CLAUDE);
    bob(&farm, &words("inbox policy add allow --project web --tool Bash")).ok();
    farm.project("payroll");
    let question = farm.ask(&asking, "quince");
    bob(&farm, &["exec", &name, "--", "true"]).refused(4, &["closed to you", "fork"]);
    for line in [
        format!("send {name} hello"),
        format!("send {shell} hello"),
        format!("inbox answer {question} allow"),
    ] {
        bob(&farm, &words(&line)).refused(4, &["closed to you"]);
    }
    for runner in [&name, &shell] {
        // Without input to pass on, `attach` only observes.
        let mut attach = farm.cli_command_as(&farm.path("bob.yaml"), &["attach", runner]);
        let refused = attach.stdin(std::process::Stdio::piped()).output().unwrap();
        assert_eq!(refused.status.code(), Some(4), "{refused:?}");
    }
    api::runtime().block_on(async {
        use v1::attach_request::Message;
        let channel = api::connect(&farm.path("bob.yaml")).await.unwrap();
        let open = v1::AttachOpen { runner: shell.clone(), observe: true, ..Default::default() };
        let (requests, stream) = tokio::sync::mpsc::channel(2);
        let send = |message| requests.try_send(v1::AttachRequest { message: Some(message) }).unwrap();
        send(Message::Open(open));
        let mut client = v1::terminal_service_client::TerminalServiceClient::new(channel);
        let mut replies = client
            .attach(tonic::codegen::tokio_stream::wrappers::ReceiverStream::new(stream))
            .await
            .unwrap()
            .into_inner();
        assert!(replies.message().await.unwrap().is_some(), "an observer is let in");
        send(Message::TakeDriver(true));
        let refusal = loop {
            match tokio::time::timeout(SOON, replies.message()).await.unwrap() {
                Ok(reply) => assert!(reply.is_some()),
                Err(refusal) => break refusal,
            }
        };
        assert_eq!(refusal.code(), tonic::Code::PermissionDenied);
    });
    farm.beside(&name, "true");
}
