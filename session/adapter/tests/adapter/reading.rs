//! Tests of what the host's agent reads from a coding agent's home directory: transcripts, status and the files for checkpoints.

use std::path::PathBuf;

use serde_json::json;
use stratavore_adapter::{Kind, Reader, Status, remove_run_state};

use crate::write;

#[test]
fn each_response_is_counted_once_in_any_order_of_files() {
    let mut reader = Reader::new(Kind::Claude);
    for number in (0..300).rev() {
        for (block, output) in [("thinking", 1), ("text", 5), ("text", 5)] {
            let usage = json!({"input_tokens": 2, "output_tokens": output, "cache_read_input_tokens": 3});
            let content =
                json!([{"type": block, "text": format!("First. \x1b[1mSee e.g. no. {number}.\x07\n```")}]);
            let message = json!({"id": "m", "stop_reason": "end_turn", "usage": usage, "content": content});
            let time = format!("2026-01-01T00:00:00.{number:03}Z");
            let line = json!({"type": "assistant", "sessionId": number.to_string(), "timestamp": time, "message": message});
            reader.read(&format!("projects/a/{number}.jsonl"), line.to_string().as_bytes());
        }
    }
    let sum = reader.summary();
    assert_eq!((sum.turns, sum.input_tokens, sum.output_tokens, sum.cache_tokens), (300, 600, 1500, 900));
    assert_eq!((sum.own_id.as_deref(), &*sum.last_sentence), (Some("299"), "See e.g. no. 299."));
}

#[test]
fn malformed_lines_are_ignored_and_long_results_are_truncated() {
    let lines: [&[u8]; 6] = [
        b"",
        b"\xff",
        b"[1]",
        br#"{"type":"us"#,
        br#"{"type":"user","message":7}"#,
        br#"{"type":"usage","tokens":[1e99,-1]}"#,
    ];
    for kind in Kind::ALL {
        assert!(lines.iter().all(|line| Reader::new(kind).read("é", line).is_empty()));
    }
    let long = json!({"type": "result", "text": "€".repeat(9000)}).to_string();
    assert!(Reader::new(Kind::Acp).read("a", long.as_bytes())[0].text.len() < 400);
}

#[test]
fn credentials_memory_and_run_state_are_neither_transcripts_nor_checkpoint_files() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path();
    for path in
        [".credentials.json", "memory/a.md", "projects/a/memory/b.jsonl", "projects/a/c.jsonl", "plans/d.md"]
    {
        write(dir, path, "");
    }
    std::os::unix::fs::symlink(dir.join(".credentials.json"), dir.join("projects/a/e.jsonl")).unwrap();
    // An earlier process with the same pid has left this state file.
    write(
        dir,
        "sessions/1.json",
        json!({"pid": std::process::id(), "procStart": "0", "status": "busy"}).to_string(),
    );
    assert_eq!(Kind::Claude.status(dir), Status::default());
    remove_run_state(dir);
    assert!(!dir.join("sessions/1.json").exists());
    assert_eq!(Kind::Claude.transcripts(dir), ["projects/a/c.jsonl"]);
    assert_eq!(Kind::Claude.files_to_checkpoint(dir), [PathBuf::from("plans/d.md")]);
}
