//! Tests of commands that no adapter knows, of unsupported versions of coding agents, and of the git identity and token in a
//! session.

use stratavore_adapter::{Activity, Home, Kind, Mode};

use crate::host::{Host, SESSION};

fn fake_claude_with_version(version: &str) -> Host {
    let host = Host::new(Mode::Terminal, &["claude", "hello"]);
    host.write(
        "bin/claude",
        format!("#!/bin/sh\n[ $1 = --version ] && echo '{version}' || echo \"got $*.\""),
    );
    host
}

#[test]
fn an_unknown_version_runs_as_a_plain_command_and_says_so() {
    for (version, why) in
        [("1.0.3 (Claude Code)", "too old"), ("3.0.0 (Claude Code)", "unknown"), ("2.9.0", "unknown")]
    {
        let mut host = fake_claude_with_version(version);
        host.run().exits(0).shows("runs as a plain command").shows(why).shows("got hello.");
        assert_eq!(host.activity(), Activity::Unknown);
    }
    fake_claude_with_version("2.9.0-beta (Claude Code)").run().exits(0).shows("--session-id");
}

#[test]
fn an_unknown_version_does_not_repeat_the_first_prompt() {
    let mut host = fake_claude_with_version("3.0.0 (Claude Code)");
    host.write(
        &format!("dir/projects/a/{SESSION}.jsonl"),
        format!("{{\"type\":\"user\",\"sessionId\":\"{SESSION}\"}}\n"),
    );
    assert!(!host.run().exits(126).fails_with("cannot be resumed").output().contains("got"));
}

#[test]
fn a_missing_program_settings_file_or_prompt_is_reported() {
    Host::new(Mode::Task, &["./claude", "-p", "hello"])
        .run()
        .exits(126)
        .shows("npm install -g @anthropic-ai/claude-code");
    Host::new(Mode::Task, &["claude", "--settings", "none.json"])
        .run()
        .exits(126)
        .shows("--settings is neither");
    Host::new(Mode::Task, &["codex", "exec"]).run().close().exits(1).fails_with("no prompt");
}

#[test]
fn git_gets_the_users_name_and_offers_the_token_only_to_the_remotes() {
    // `git credential` only asks helpers; it connects to nothing.
    let script = "git var GIT_AUTHOR_IDENT
        for url in https://ours.test https://other.test http://ours.test; do
          echo url=$url/a | git credential fill > answer && git credential approve < answer
          echo \"$url $(grep password answer).\"
        done; exit 7";
    let mut host = Host::new(Mode::Task, &["sh", "-c", script]);
    let laptop = host.another_host();
    laptop.write("home/.gitconfig", "[user]\nname = Ann O'Neil\nemail = ann@example.com\n");
    Home::collect(Kind::Command, &laptop.variables(), &laptop.start.tree)
        .unwrap()
        .install(&host.start.dir)
        .unwrap();
    host.write("home/.gitconfig", "[user]\nname = Host\n[credential]\nhelper = store\n");
    host.shell("git init -q; git remote add a https://ann@ours.test/a; git remote add b 'https://*.test/'; git remote add c https:///");
    host.env.insert("GIT_TOKEN".into(), "made'up".into());
    host.run().exits(7).shows("Ann O'Neil <ann@example.com>").shows("https://ours.test password=made'up.");
    host.shows("https://other.test .").shows("http://ours.test .");
    assert!(!host.path("home/.git-credentials").exists());
}

#[test]
fn an_ssh_remote_is_reached_over_https_where_only_the_token_can_serve() {
    let mut host = Host::new(Mode::Task, &["sh", "-c", "git remote get-url a; git remote get-url b"]);
    host.shell(
        "git init -q; git remote add a git@ours.test:team/a.git; git remote add b ssh://git@ours.test:2222/b",
    );
    host.env.insert("GIT_TOKEN".into(), "made-up".into());
    host.run().exits(0).shows("https://ours.test/team/a.git\nhttps://ours.test/b\n");
    host.write("home/.ssh/id_ed25519", "");
    host.run().exits(0).shows("git@ours.test:team/a.git");
}
