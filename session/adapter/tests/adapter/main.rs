//! Adapter tests that need no coding agent. The tests with the real programs are in chaos/stub/tests.

#![allow(clippy::unwrap_used, reason = "the lint's exemption for tests misses their builders")]

mod laptop;
mod reading;

use std::path::Path;

use stratavore_adapter::{Kind, Mode, recognise_kind};

fn write(root: &Path, path: &str, bytes: impl AsRef<[u8]>) {
    std::fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
    std::fs::write(root.join(path), bytes).unwrap();
}

fn words(line: &str) -> Vec<String> {
    line.split_whitespace().map(Into::into).collect()
}

#[test]
fn commands_are_recognised() {
    for (kind, lines) in [
        (
            Kind::Claude,
            "claude|/opt/claude -p hi|claude --model mcp|claude -- mcp|claude --system-prompt --resume|claude -é",
        ),
        (Kind::Codex, "codex|codex -c a=b exec hi|codex -p review|codex exec update"),
        (Kind::Acp, "opencode acp|gemini --acp|npx copilot --acp|codex-acp"),
        (
            Kind::Command,
            "|claude --version|claude --verbose mcp list|claude -pc hi|claude --resume=a|echo claude",
        ),
        (Kind::Command, "codex login|codex exec --json resume a|opencode|opencode acp --help|mkdir acp"),
    ] {
        lines.split('|').for_each(|line| assert_eq!(recognise_kind(&words(line)), kind, "{line}"));
        assert_eq!((Kind::parse(kind.name()), recognise_kind(&kind.default_command())), (Some(kind), kind));
    }
}

#[test]
fn the_mode_is_derived_from_the_command_line() {
    for (line, chat, tty, mode) in [
        ("claude hi", false, true, Mode::Terminal),
        ("claude -p", false, true, Mode::Task),
        ("claude -p hi", true, true, Mode::Chat),
        ("claude hi", false, false, Mode::Task),
        ("claude --add-dir a b", false, false, Mode::Chat),
        ("codex -m exec", false, true, Mode::Terminal),
        ("codex --search e hi", false, true, Mode::Task),
        ("opencode acp", false, true, Mode::Chat),
    ] {
        assert_eq!(recognise_kind(&words(line)).mode(&words(line), chat, tty), mode, "{line}");
    }
}
