//! Tests that `stratavore mcp` and `stratavore acp` enforce roles and reject malformed input.

use serde_json::{Value, json};
use stratavore_chaos::farm::{LocalFarm, text};

use super::peer::Peer;
use super::{HOSTILE, light_project};
use crate::roles::{person, words};

#[test]
fn every_tool_and_method_requires_the_developer_role_in_the_project() {
    let farm = LocalFarm::start();
    ["web", "other"].iter().for_each(|name| light_project(&farm, name));
    farm.cli(&words("launch web --name there --no-tty --workspace scratch")).ok();
    let people = [
        ("viewer", "--as viewer", false),
        ("outsider", "--as admin --project other", false),
        ("developer", "--as developer --project web", true),
        ("operator", "--as operator --project web", true),
        ("owner", "--as admin --project web", true),
    ];
    for (name, roles, allowed) in people {
        let context = person(&farm, name, roles);
        let mut mcp = Peer::mcp(&mut farm.cli_command_as(&context, &["mcp", "--project", "web"]));
        let calls = [
            ("start_session", json!({"prompt": "hello", "files": "empty"})),
            ("list_sessions", json!({})),
            ("wait_for_session", json!({"session": "there", "wait_seconds": 200})),
            ("ask_session", json!({"session": "there", "message": "hello", "wait_seconds": 200})),
            ("read_session", json!({"session": "there"})),
            ("stop_session", json!({"session": "there"})),
        ];
        assert_eq!(mcp.ok("tools/list", json!({}))["tools"].as_array().unwrap().len(), calls.len());
        for (tool, arguments) in calls {
            if allowed {
                drop(mcp.tool(tool, arguments))
            } else {
                mcp.refused(tool, arguments, "needs the role")
            }
        }
        let mut acp = Peer::of(&mut farm.cli_command_as(&context, &["acp", "web"]));
        let params = json!({"cwd": farm.work(), "mcpServers": [], "sessionId": "there"});
        for method in ["session/new", "session/list", "session/load"] {
            let error = &acp.call(method, params.clone())["error"];
            assert_eq!(
                error["data"]["exit_code"],
                if allowed { Value::Null } else { json!(4) },
                "{name} {method} {error}"
            );
            assert_eq!(error.is_null(), allowed, "{name} {method} {error}");
        }
        let prompt = json!({"sessionId": "there", "prompt": [{"type": "text", "text": "hello"}]});
        assert_eq!(
            acp.call("session/prompt", prompt.clone())["result"]["stopReason"] == "end_turn",
            allowed,
            "{name}"
        );
        if name == "owner" {
            // The role is checked on each call, not just at startup.
            farm.cli(&words("users set owner --as viewer --project web")).ok();
            assert_eq!(acp.call("session/prompt", prompt)["error"]["data"]["exit_code"], 4);
            mcp.refused("read_session", json!({"session": "there"}), "needs the role");
        } else {
            acp.close();
        }
    }
}

#[test]
fn bad_lines_unknown_methods_and_huge_input_are_refused_and_the_next_request_is_served() {
    let farm = LocalFarm::start();
    light_project(&farm, "web");
    let huge = "x".repeat(5 << 20);
    let garbage: [&[u8]; 6] = [b"{", b"\xff\xfe", b"[]", b"7", b"{\"id\":true}", &[b'['; 100_000]];

    let mut mcp = Peer::mcp(&mut farm.cli_command(&["mcp"]));
    garbage.iter().for_each(|line| mcp.write(line));
    assert_eq!(mcp.call("no/such", json!({}))["error"]["code"], -32601);
    assert_eq!(
        mcp.call("tools/call", json!({"name": "answer_question", "arguments": {}}))["error"]["code"],
        -32602
    );
    let call = json!({"name": "start_session", "arguments": {"prompt": huge}});
    assert_eq!(mcp.call("tools/call", call)["error"]["code"], -32600);
    let start = |more: Value| {
        let mut arguments = json!({"prompt": "x", "project": "web"});
        arguments.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        arguments
    };
    let wrong = [
        (json!({"prompt": &huge[..20_000]}), "over 16384 bytes"),
        (json!({"prompt": 7}), "not valid for this tool"),
        (json!({"god": "now"}), "unknown field"),
        (json!({"project": null}), "the project name is missing"),
        (json!({"project": "--god=now"}), "name"),
        (json!({"name": HOSTILE}), "name"),
        (json!({"agent": "sh"}), "invalid value"),
        (json!({"token_limit": 0}), "token_limit"),
    ];
    wrong.into_iter().for_each(|(more, error)| mcp.refused("start_session", start(more), error));
    mcp.refused("read_session", json!({"session": HOSTILE}), "there is no session");
    assert_eq!(mcp.tool("list_sessions", json!({}))["total"], 0);
    mcp.close();
    // A client of an older MCP version, which begins with a handshake.
    let mut older = Peer::mcp_sdk(&farm, "legacy", &farm.cli_command(&["mcp"]));
    assert_eq!(older.tool("list_sessions", json!({}))["total"], 0);
    older.close();

    let mut acp = Peer::of(&mut farm.cli_command(&["acp", "web"]));
    let codes = [-32700, -32700, -32600, -32600, -32600, -32700, -32600];
    for (line, code) in garbage.into_iter().chain([huge.as_bytes()]).zip(codes) {
        acp.write(line);
        assert_eq!(acp.until("error", |_| true)["error"]["code"], code);
    }
    acp.send(json!({"id": 99, "result": {"outcome": {"outcome": "selected", "optionId": "0"}}}));
    acp.send(json!({"method": "session/cancel", "params": 7}));
    let mut code = |method: &str, params: Value| acp.call(method, params)["error"]["code"].clone();
    assert_eq!(code("no/such", json!({})), -32601);
    assert_eq!(code("session/new", json!([])), -32602);
    assert_eq!(code("session/new", json!({"cwd": ".", "mcpServers": []})), -32602);
    assert_eq!(code("session/new", json!({"cwd": farm.path("home"), "mcpServers": []})), -32602);
    assert_eq!(code("session/load", json!({"cwd": "/", "mcpServers": [], "sessionId": HOSTILE})), -32002);
    assert_eq!(code("session/prompt", json!({"sessionId": "none", "prompt": []})), -32002);
    let id = text(&acp.ok("session/new", json!({"cwd": farm.work(), "mcpServers": []})), "sessionId");
    let prompt = |block: Value| json!({"sessionId": id, "prompt": [block]});
    let text_prompt = |length: usize| prompt(json!({"type": "text", "text": &huge[..length]}));
    let picture = prompt(json!({"type": "image", "data": "", "mimeType": "image/png"}));
    for refused in [text_prompt(0), text_prompt(2 << 20), picture] {
        assert_eq!(acp.call("session/prompt", refused)["error"]["code"], -32602);
    }
    let request =
        |id: u64, length| json!({"id": id, "method": "session/prompt", "params": text_prompt(length)});
    acp.write(format!("{}\n{}", request(100, 100_000), request(101, 1)).as_bytes());
    assert_eq!(acp.response(101)["error"]["data"]["exit_code"], 5);
    assert_eq!(acp.response(100)["result"]["stopReason"], "end_turn");
    acp.close();
    let shown = farm.cli(&["sessions", "show", &id, "--transcript", "-o", "json"]).ok().items("SessionList");
    assert_eq!(text(&shown[0]["transcript"][0], "text").len(), 100_000);
    for line in ["mcp --god=now", "acp web --god=now"] {
        farm.cli(&words(line)).refused(2, &["--god"]);
    }
}
