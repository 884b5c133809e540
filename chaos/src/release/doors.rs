//! What a release offers over REST and MCP: the descriptions that it serves, and the fields of real answers.

use std::collections::BTreeSet;

use serde_json::json;

use crate::farm::{LocalFarm, text};
use crate::mcp::Mcp;
use crate::rest::{self, Rest};

use super::life::Life;
use super::schemas::{describe, entries, list, optional};

/// Paths below `/api/v1/` that are read once.
const READ: [&str; 19] = [
    "whoami",
    "health",
    "projects",
    "projects/list",
    "runners/kept",
    "runners/get?id=kept",
    "runners/waits/explanation",
    "runners/no-such-runner",
    "sessions",
    "sessions/first",
    "questions",
    "hosts",
    "schedules",
    "budgets",
    "bill",
    "history",
    "audit",
    "users",
    "tokens",
];

/// Lists every operation with its parameters, and every schema, of the OpenAPI description.
pub(super) fn rest_operations(farm: &LocalFarm) -> BTreeSet<String> {
    let (document, mut lines) = (Rest::anonymous(farm).get("openapi.json").ok(), Vec::new());
    for (path, methods) in entries(&document["paths"]) {
        for (method, operation) in entries(methods) {
            let place = format!("{} {}", method.to_uppercase(), path.trim_start_matches("/api/v1/"));
            for parameter in list(&operation["parameters"]) {
                describe(&format!("{place} {}", text(parameter, "name")), &parameter["schema"], &mut lines);
            }
            for (verb, body) in
                [("takes", &operation["requestBody"]), ("gives", &operation["responses"]["200"])]
            {
                for (media_type, content) in entries(&body["content"]) {
                    lines.push(format!("{place} {verb} {media_type}"));
                    describe(&format!("{place} {verb}"), &content["schema"], &mut lines);
                }
            }
        }
    }
    entries(&document["components"]["schemas"]).for_each(|(name, schema)| describe(name, schema, &mut lines));
    lines.into_iter().collect()
}

/// Lists every tool with its arguments and results.
pub(super) fn mcp_tools(farm: &LocalFarm) -> BTreeSet<String> {
    let mut lines = Vec::new();
    for tool in list(&Mcp::start(farm, super::sessions::PROJECT).call("tools/list", &json!({}))["tools"]) {
        let name = text(tool, "name");
        describe(&format!("{name} takes"), &tool["inputSchema"], &mut lines);
        describe(&format!("{name} gives"), &tool["outputSchema"], &mut lines);
        lines.extend(optional(&tool["inputSchema"]).map(|field| format!("{name} does without {field}")));
    }
    lines.into_iter().collect()
}

impl Life<'_> {
    pub(super) fn rest_calls(&mut self) {
        let (_, token) = rest::api_token(self.farm, "--as admin");
        let client = Rest::anonymous(self.farm).bearing(&token);
        let launch = json!({"project": "web", "spec": {"command": ["true"]}});
        let reads = READ.map(|path| (format!("GET {path}"), client.get(path)));
        let others = [
            ("POST runners".to_owned(), client.post("runners", &launch)),
            ("GET runners, without a login".to_owned(), Rest::anonymous(self.farm).get("runners")),
        ];
        for (request, answer) in reads.into_iter().chain(others) {
            self.seen.answers.add_value(&format!("{request} ({})", answer.status), &answer.json);
        }
    }

    pub(super) fn mcp_calls(&mut self) {
        let mut server = Mcp::start(self.farm, super::sessions::PROJECT);
        for (tool, arguments) in [
            (
                "start_session",
                json!({"name": "helper", "prompt": "hello", "files": "empty", "wait_seconds": 200}),
            ),
            ("ask_session", json!({"session": "helper", "message": "run: touch made", "wait_seconds": 200})),
            ("wait_for_session", json!({"session": "helper", "wait_seconds": 200})),
            ("read_session", json!({"session": "helper", "diff": true})),
            ("stop_session", json!({"session": "helper"})),
            ("list_sessions", json!({})),
        ] {
            let result = server.call("tools/call", &json!({"name": tool, "arguments": arguments}));
            assert!(result["isError"] != true, "{tool}: {result}");
            self.seen.answers.add_value(tool, &result);
        }
        let refusal =
            server.call("tools/call", &json!({"name": "read_session", "arguments": {"session": "none"}}));
        self.seen.answers.add_value("a tool's refusal", &refusal);
    }
}
