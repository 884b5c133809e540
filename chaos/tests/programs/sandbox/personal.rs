//! The sandbox that a chat or terminal gets by default: it hides the host, and keeps the person's directory and login.

use std::fs;

use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::farm::{Plan, text};
use stratavore_chaos::sessions::{CLAUDE, SessionFarm, TIMEOUT};

use super::words;

/// A host that has the directory of the project `web`, after `script` has run there.
fn start(start_farm: fn(Plan, usize) -> SessionFarm, script: &str) -> SessionFarm {
    stratavore_needs::require_programs(&["bwrap"]);
    let farm = start_farm(Plan::default(), 1);
    farm.repository();
    farm.laptop(&format!("cp -a . {0}; cd {0}; {script}", farm.disk(0).join("work").display()));
    farm.project("web");
    farm
}

#[track_caller]
fn chat(farm: &SessionFarm, name: &str, flags: &[&str]) {
    drop(farm.launch("web", &[&["--chat", "--name", name], flags].concat(), &CLAUDE));
    farm.await_session(name, "idle", |session| session["state"] == "idle");
}

#[track_caller]
fn resume(farm: &SessionFarm, name: &str, flags: &str) {
    farm.rest(name);
    farm.cli(&words(&format!("resume {name} --chat -d {flags}"))).ok();
    farm.await_session(name, "idle", |session| session["state"] == "idle");
}

fn on_host(farm: &SessionFarm, path: &str) -> String {
    fs::read_to_string(farm.disk(0).join(path)).unwrap_or_default()
}

#[test]
fn x1_a_chat_edits_the_projects_directory_and_sees_nothing_else_of_the_host() {
    let farm = start(
        SessionFarm::start,
        "mkdir -p ../home/.config/stratavore; echo made-up >../home/.config/stratavore/contexts.yaml",
    );
    farm.laptop("mkdir ~/.claude; echo 'Prefer quinces.' >~/.claude/CLAUDE.md");
    let root = farm.root().display().to_string();
    let look = format!(
        "run: (ls {root}/host-0/pki {root}/home/.config/stratavore/contexts.yaml >/dev/null && echo sees; \
         touch .git/hooks/planted && echo plants; cat $CLAUDE_CONFIG_DIR/CLAUDE.md {root}/work/README; git log --format=%s) >>seen"
    );
    let confined = "Prefer quinces.\nfirst\nfirst\n";
    chat(&farm, "here", &[]);
    let session = farm.turn("here", &look);
    assert_eq!(on_host(&farm, "work/seen"), confined);
    assert_eq!(text(&session, "tree"), format!("{root}/work"));
    assert!(farm.cli(&words("sessions diff here")).ok().stdout.contains("+Prefer quinces."));

    chat(&farm, "second", &[]);
    assert_eq!(farm.beside("second", "git branch --show-current"), "stratavore/second\n");
    farm.rest("second");

    resume(&farm, "here", "");
    farm.turn("here", &look);
    assert_eq!(on_host(&farm, "work/seen"), confined.repeat(2));
    farm.cli(&words("rewind here --to 1")).ok();
    assert_eq!(on_host(&farm, "work/seen"), confined);

    resume(&farm, "here", "--isolation process");
    farm.turn("here", &look);
    assert_eq!(on_host(&farm, "work/seen"), format!("{confined}sees\nplants\n{confined}"));
    assert_eq!(farm.said("here", "transcript", "person").len(), 3);
    assert!(farm.cli(&words("sessions diff here")).ok().stdout.contains("+plants"));
}

#[test]
fn x1_every_kind_of_directory_is_edited_in_place_unless_it_holds_keys() {
    let mut script = "git worktree add -q ../linked; mkdir part ../plain; echo secret >.gitignore".to_owned();
    script += "; mkdir -p ../home/.config/stratavore; cp -a . ../owned; [ $(id -u) != 0 ] || chown -R 4242:4242 ../owned";
    // The host has its disk at another path.
    script += "; sed -i s,/disk-0,, ../linked/.git .git/worktrees/linked/gitdir";
    let farm = start(SessionFarm::start, &script);
    for (dir, log) in [("linked", "first\n"), ("work/part", "first\n"), ("plain", ""), ("owned", "first\n")] {
        let (name, path) = (dir.replace('/', "-"), farm.path(dir).display().to_string());
        chat(&farm, &name, &["--workdir", &path]);
        farm.turn(
            &name,
            &format!("run: git -C {path} log --format=%s >log; echo new >new; echo hidden >secret"),
        );
        assert_eq!(
            [format!("{dir}/log"), format!("{dir}/new")].map(|file| on_host(&farm, &file)),
            [log, "new\n"]
        );
        let diff = farm.cli(&["sessions", "diff", &name]).ok().stdout;
        let is_ignored = ["work/part", "owned"].contains(&dir);
        assert_eq!((diff.contains("+new"), diff.contains("+hidden")), (true, !is_ignored), "{dir}: {diff}");
        assert_eq!(farm.beside(&name, "cat /etc/shadow >/dev/null 2>&1 || echo closed"), "closed\n");
        farm.rest(&name);
    }
    for dir in ["home", "home/.config"] {
        let (name, path) = (dir.replace("/.", "-"), farm.path(dir).display().to_string());
        drop(farm.launch("web", &["--chat", "--name", &name, "--workdir", &path], &CLAUDE));
        let failed = farm.await_session(&name, "closed", |session| session["closed"] == true);
        assert!(text(&failed, "detail").contains("a sandbox cannot get"), "{failed}");
    }
}

#[test]
fn x5_only_a_chat_without_another_login_borrows_the_hosts_and_renews_it() {
    const LOGIN: &str = "home/.claude/.credentials.json";
    let login = r#"{"claudeAiOauth": {"accessToken": "sk-ant-oat01-made-up-old", "refreshToken": "made-up", "expiresAt": 9999999999999, "scopes": ["user:inference"]}}"#;
    let script = format!(
        "mkdir ../home/.claude; printf %s '{login}' >../{LOGIN}; echo diary >../home/.claude/history"
    );
    let farm = start(SessionFarm::with_real_agents, &script);
    farm.cli(&words("projects set web --network none")).ok();
    let show =
        "cd /run/stratavore/logins/.claude 2>/dev/null && cat .credentials.json history 2>/dev/null || true";
    chat(&farm, "keyed", &["--workspace", "scratch"]);
    assert_eq!(farm.beside("keyed", show), "");

    farm.cli(&words("secrets remove ANTHROPIC_API_KEY")).ok();
    eventually_true("the host to report its login", TIMEOUT, || {
        !farm.cli(&words("hosts -o json")).ok().stdout.contains("program:no-login:claude")
    });
    let launched = farm.cli(&[&words("launch web -d --chat --name borrows --")[..], &CLAUDE].concat()).ok();
    assert!(!launched.stderr.contains("no login"), "{launched}");
    farm.await_session("borrows", "idle", |session| session["state"] == "idle");
    farm.turn("borrows", "run: echo logged in >answer");
    assert_eq!([on_host(&farm, "work/answer"), farm.beside("borrows", show)], ["logged in\n", login]);
    let renew =
        "cd /run/stratavore/logins/.claude; sed s/old/new/ .credentials.json >new; mv new .credentials.json";
    farm.beside("borrows", renew);
    eventually_true("the renewed login", TIMEOUT, || on_host(&farm, LOGIN) == login.replace("old", "new"));

    farm.rest("borrows");
    farm.running("web", &words("--chat --name sealed --isolation sandbox"), &CLAUDE);
    assert_eq!(farm.beside("sealed", show), "");
}

#[test]
fn x1_a_chat_in_a_directory_of_root_reads_none_of_the_administrators_private_files() {
    if !rustix::process::geteuid().is_root() {
        return stratavore_needs::not_tested("a host agent with root's rights needs root");
    }
    stratavore_needs::require_programs(&["bwrap"]);
    let listed = tempfile::tempdir_in("/tmp").unwrap();
    let dir = listed.path().display();
    let mut farm = SessionFarm::start(Plan::default(), 0);
    farm.environment.push(("STRATAVORE_AGENT__SANDBOX_PATHS".into(), listed.path().into()));
    farm.add_host();
    farm.repository();
    farm.laptop(&format!(
        "cp -a . {}; cd {dir}; umask 022; mkdir -p a/b/c/d closed; echo text | tee public a/b/c/d/key >closed/key
         chmod 755 .; chmod 600 a/b/c/d/key; chmod 700 closed",
        farm.disk(0).join("work").display()
    ));
    farm.project("web");
    chat(&farm, "here", &[]);
    let look = format!("echo edited >new; grep -rls text {dir} || true; find /etc ! -perm -o=r");
    assert_eq!(farm.beside("here", &look), format!("{dir}/public\n"));
    assert_eq!(on_host(&farm, "work/new"), "edited\n");
}
