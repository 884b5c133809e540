//! The scripted agent: a small coding agent for tests, which hosts get under the name `claude`.
//!
//! It speaks as much of Claude Code's command line, `stream-json` and transcript format as our adapter uses for tasks and chats.
//! It sends its whole conversation to `ANTHROPIC_BASE_URL` and runs the tool calls that come back, so the stub's scripts direct it.

mod hooks;
mod link;
mod model;
mod options;
mod tools;
mod transcript;
mod turn;

use std::process::ExitCode;

use serde_json::json;

use link::Link;
use options::Options;
use transcript::Transcript;
use turn::Agent;

/// The adapter looks for the product's name and a version that it supports.
const VERSION: &str = "2.1.353 (a scripted stand-in for Claude Code)";

fn main() -> ExitCode {
    run(Options::parse(std::env::args().skip(1))).unwrap_or_else(|error| {
        eprintln!("stratavore-scripted: {error}");
        ExitCode::FAILURE
    })
}

fn run(options: Options) -> Result<ExitCode, String> {
    if options.has("--version") {
        println!("{VERSION}");
        return Ok(ExitCode::SUCCESS);
    }
    if !options.has("-p") && !options.has("--print") {
        return Err("it has no terminal interface. Launch a task or a chat, or use the real program".into());
    }
    let transcript = match options.value("--resume") {
        Some(id) => Transcript::resume(id)?,
        None => Transcript::begin(options.value("--session-id"))?,
    };
    let link = match options.value("--input-format") {
        Some("stream-json") => Link::over_pipes(),
        _ => Link::with_prompt(json!(options.prompt().ok_or("give a prompt after -p")?)),
    };
    let has_succeeded = Agent::new(options, transcript, link).serve();
    Ok(if has_succeeded { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
