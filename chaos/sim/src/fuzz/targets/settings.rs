//! Fuzzes the loading of the configuration files of the node, the agent and the command line.

use std::path::Path;

use stratavore_agent::AgentConfig;
use stratavore_node::config::Config;
use stratavore_settings::context::Contexts;
use stratavore_settings::{Environment, Row, Sources, load};
use tempfile::NamedTempFile;

use crate::fuzz::{Form, Target, hash};

pub(super) const TARGET: Target = Target {
    name: "settings",
    about: "configuration files: taken, or refused with a word; what is shown holds no password",
    form: Form::Text(&[
        "daemon:",
        "lease:",
        "log:",
        "agent:",
        "raft:",
        "database:",
        "postgresql:",
        "password: ",
        "hunter2",
        "  ",
        "\n",
        ": ",
        "- ",
        "&a ",
        "*a",
        "<<: ",
        "${HOME}",
        "!!binary ",
        "null",
        "true",
        "-1",
        "1e999",
        "\"",
        "'",
        "|",
        "{",
        "}",
        "[",
        "]",
        "#",
        "contexts:",
        "current_context: ",
    ]),
    run,
    examples,
};

thread_local! {
    /// The loaders take a path, so the input goes into a file. Only its owner may read the file, because the
    /// command line refuses saved logins that others can read.
    static FILE: NamedTempFile = file().unwrap_or_else(|error| panic!("cannot create a temporary file: {error}"));
}

fn file() -> std::io::Result<NamedTempFile> {
    let memory = Path::new("/dev/shm");
    if memory.is_dir() { NamedTempFile::new_in(memory) } else { NamedTempFile::new() }
}

fn run(input: &[u8]) -> u64 {
    let path = FILE.with(|file| file.path().to_owned());
    std::fs::write(&path, input).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let environment = || Environment::of([("HOME", "/home/alice")]);
    let sources = || Sources {
        config: Some(path.clone()),
        search: Vec::new(),
        flags: Vec::new(),
        environment: environment(),
    };
    let node = Config::load(sources());
    if let Ok(loaded) = &node {
        let hidden = |row: &Row| {
            !row.path.ends_with("password") || ["\"...\"", "\"\"", "null"].contains(&row.value.as_str())
        };
        assert!(loaded.rows().iter().all(hidden), "a password is shown: {}", loaded.show(true));
    }
    let agent = load::<AgentConfig>(sources());
    let contexts = Contexts::load(&path);
    if let Err(error) = &agent {
        assert!(!error.to_string().is_empty());
    }
    let kind = contexts
        .map_or_else(|error| hash(&error.to_string().bytes().rev().take(16).collect::<Vec<u8>>()), |_| 1);
    u64::from(node.is_ok()) ^ u64::from(agent.is_ok()) << 1 ^ kind << 2
}

fn examples() -> Vec<Vec<u8>> {
    [
        "daemon:\n  grpc_port: 7000\nlease:\n  ttl_ms: 15000\nlog:\n  level: debug\n",
        "database:\n  postgresql:\n    host: db\n    password: hunter2\nagent:\n  udp_gso: true\n",
        "current_context: local\ncontexts:\n  local:\n    endpoints: [\"127.0.0.1:50051\"]\n",
    ]
    .map(|text| text.as_bytes().to_vec())
    .to_vec()
}
