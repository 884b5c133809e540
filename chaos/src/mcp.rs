//! A minimal client of `stratavore mcp`.

use std::io::{BufRead, BufReader, Lines, Write};
use std::process::{Child, ChildStdout, Stdio};

use serde_json::{Value, json};

use crate::farm::LocalFarm;

/// A running `stratavore mcp`.
#[derive(Debug)]
pub struct Mcp {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    sent: u64,
}

impl Mcp {
    #[must_use]
    pub fn start(farm: &LocalFarm, project: &str) -> Self {
        let mut command = farm.cli_command(&["mcp", "--project", project]);
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("start the server");
        let lines = BufReader::new(child.stdout.take().expect("a pipe")).lines();
        let (mut server, about) = (Self { child, lines, sent: 0 }, json!({"name": "record", "version": "1"}));
        server.call(
            "initialize",
            &json!({"protocolVersion": "2025-06-18", "capabilities": {}, "clientInfo": about}),
        );
        server.send(&json!({"jsonrpc": "2.0", "method": "notifications/initialized"}));
        server
    }

    fn send(&mut self, message: &Value) {
        writeln!(self.child.stdin.as_mut().expect("a pipe"), "{message}").expect("write to the server");
    }

    /// Returns the result of a request, which must not fail.
    pub fn call(&mut self, method: &str, params: &Value) -> Value {
        self.sent += 1;
        self.send(&json!({"jsonrpc": "2.0", "id": self.sent, "method": method, "params": params}));
        let mut messages = self.lines.by_ref().map_while(Result::ok).flat_map(|line| line.parse::<Value>());
        let mut response = messages.find(|message| message["id"] == self.sent).expect("a response");
        assert!(response["error"].is_null(), "{method}: {response}");
        response["result"].take()
    }
}

impl Drop for Mcp {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}
