//! A test client for a program that speaks line-delimited JSON-RPC on stdin and stdout.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};

use serde_json::{Value, json};
use stratavore_chaos::eventually::eventually;
use stratavore_chaos::farm::{LocalFarm, text};
use stratavore_chaos::sessions::TIMEOUT;
use stratavore_needs as needs;

pub(crate) struct Peer {
    child: Child,
    lines: Receiver<String>,
    sent: u64,
    /// All messages received so far.
    pub(super) heard: Vec<Value>,
}

fn clients() -> PathBuf {
    needs::require(needs::tool("the SDK of MCP or ACP", "clients/installed"));
    needs::cache().join("clients")
}

fn script(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("clients").join(name)
}

impl Peer {
    pub(super) fn of(command: &mut Command) -> Self {
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("start the program");
        let (stdout, (sender, lines)) = (child.stdout.take().expect("a pipe"), sync_channel(10_000));
        std::thread::spawn(move || {
            BufReader::new(stdout).lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        Self { child, lines, sent: 0, heard: Vec::new() }
    }

    fn through(mut client: Command, server: &Command) -> Self {
        Self::of(client.arg(server.get_program()).args(server.get_args()))
    }

    /// The Python SDK as the client of `server`; `mode` is auto or legacy.
    pub(super) fn mcp_sdk(farm: &LocalFarm, mode: &str, server: &Command) -> Self {
        let mut client = farm.command(&clients().join("bin/python"));
        client.arg(script("mcp_client.py")).arg(mode);
        Self::through(client, server)
    }

    /// Starts `server` and performs the MCP handshake directly, without an SDK.
    pub(crate) fn mcp(server: &mut Command) -> Self {
        let mut peer = Self::of(server);
        let about = json!({"name": "tests", "version": "1"});
        peer.ok(
            "initialize",
            json!({"protocolVersion": "2025-06-18", "capabilities": {}, "clientInfo": about}),
        );
        peer.send(json!({"method": "notifications/initialized"}));
        peer
    }

    /// The TypeScript SDK as the editor of `agent`, after the handshake.
    pub(super) fn acp_sdk(farm: &LocalFarm, agent: &Command) -> Self {
        let mut client = farm.command(Path::new("node"));
        client.arg(script("acp_client.mjs")).arg(clients());
        let mut peer = Self::through(client, agent);
        let result = peer.ok("initialize", json!({"protocolVersion": 1}));
        assert_eq!(
            (&result["protocolVersion"], &result["agentCapabilities"]["loadSession"]),
            (&json!(1), &json!(true))
        );
        peer
    }

    pub(super) fn write(&mut self, line: &[u8]) {
        let stdin = self.child.stdin.as_mut().expect("an open pipe");
        stdin.write_all(&[line, b"\n"].concat()).expect("write to the program");
    }

    pub(super) fn send(&mut self, mut message: Value) {
        message["jsonrpc"] = "2.0".into();
        self.write(message.to_string().as_bytes());
    }

    /// Waits for the next message that satisfies `is_wanted`. A line that is not JSON-RPC fails the test.
    #[track_caller]
    pub(super) fn until(&mut self, what: &str, is_wanted: impl Fn(&Value) -> bool) -> Value {
        loop {
            let Ok(line) = self.lines.recv_timeout(TIMEOUT) else {
                panic!(
                    "no {what} after: {:.2000}",
                    Value::from_iter(self.heard.iter().rev().take(12).cloned()).to_string()
                )
            };
            let message: Value =
                serde_json::from_str(&line).unwrap_or_else(|_| panic!("not JSON-RPC: {line}"));
            assert!(
                message
                    .get("method")
                    .or_else(|| message.get("result"))
                    .or_else(|| message.get("error"))
                    .is_some(),
                "{line}"
            );
            self.heard.push(message.clone());
            if is_wanted(&message) {
                return message;
            }
        }
    }

    /// Sends a request and returns its id.
    pub(super) fn begin(&mut self, method: &str, params: Value) -> u64 {
        self.sent += 1;
        self.send(Value::from_iter([
            ("id", self.sent.into()),
            ("method", method.into()),
            ("params", params),
        ]));
        self.sent
    }

    #[track_caller]
    pub(super) fn response(&mut self, id: u64) -> Value {
        self.until("response", |message| message["id"] == id && message.get("method").is_none())
    }

    #[track_caller]
    pub(super) fn call(&mut self, method: &str, params: Value) -> Value {
        let id = self.begin(method, params);
        self.response(id)
    }

    #[track_caller]
    pub(super) fn ok(&mut self, method: &str, params: Value) -> Value {
        let mut response = self.call(method, params);
        assert!(response.get("error").is_none(), "{method}: {response}");
        response["result"].take()
    }

    /// The result of an MCP tool, or its refusal.
    #[track_caller]
    pub(super) fn try_tool(&mut self, name: &str, arguments: Value) -> Result<Value, String> {
        let mut result =
            self.ok("tools/call", Value::from_iter([("name", name.into()), ("arguments", arguments)]));
        if result["isError"] == true {
            Err(text(&result["content"][0], "text"))
        } else {
            Ok(result["structuredContent"].take())
        }
    }

    #[track_caller]
    pub(crate) fn tool(&mut self, name: &str, arguments: Value) -> Value {
        match self.try_tool(name, arguments) {
            Ok(result) => result,
            Err(refusal) => panic!("{name}: {refusal}"),
        }
    }

    #[track_caller]
    pub(super) fn refused(&mut self, name: &str, arguments: Value, words: &str) {
        let outcome = self.try_tool(name, arguments);
        assert!(
            outcome.as_ref().is_err_and(|error| error.contains(words) && error.contains("next: ")),
            "{name}: {outcome:?}"
        );
    }

    /// Closes its stdin, after which it has to exit successfully.
    #[track_caller]
    pub(super) fn close(mut self) {
        self.child.stdin = None;
        let status = eventually("the program to exit", TIMEOUT, || {
            self.child.try_wait().ok().flatten().ok_or("it runs")
        });
        assert!(status.success(), "{status}");
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}
