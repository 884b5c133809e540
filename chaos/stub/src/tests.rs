use std::io::Read;

use super::*;

const GEMINI: &str = "/v1beta/models/m:streamGenerateContent?alt=sse";

/// Returns the whole response, with its head.
fn post(stub: &Stub, path: &str, login: &str, body: &Value) -> String {
    let mut stream = TcpStream::connect(stub.address).unwrap();
    let body = body.to_string();
    write!(stream, "POST {path} HTTP/1.1\r\n{login}\r\ncontent-length: {}\r\n\r\n{body}", body.len())
        .unwrap();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).unwrap();
    String::from_utf8_lossy(&response).into_owned()
}

#[track_caller]
fn assert_answer(response: &str, status: u16, words: &str) {
    assert!(response.starts_with(&format!("HTTP/1.1 {status} ")) && response.contains(words), "{response}");
}

#[test]
fn gemini_plays_a_script_and_is_recorded() {
    let stub = Stub::start().unwrap();
    let contents = [
        json!({"role": "user", "parts": [{"text": "run: ls ;; say: Listed"}]}),
        json!({"role": "model", "parts": [{"functionCall": {"name": "run_shell_command"}}]}),
        json!({"role": "user", "parts": [{"functionResponse": {"name": "run_shell_command"}}]}),
    ];
    let tools = json!([{"functionDeclarations": [{"name": "run_shell_command"}]}]);
    let ask = |path, turns: usize| {
        post(&stub, path, "x-goog-api-key: k", &json!({"contents": contents[..turns], "tools": tools}))
    };
    assert_answer(&ask(GEMINI, 1), 200, r#""command":"ls""#);
    assert_answer(&ask("/v1beta/models/m:generateContent", 3), 200, "Listed");
    assert_answer(&ask("/v1beta/models/m:countTokens", 3), 200, "totalTokens");
    let requests = stub.requests();
    assert_eq!((requests[1].key(), requests[1].model().as_deref()), (Some("k"), Some("m")));
    assert_eq!((requests[1].output_tokens, requests[2].input_tokens), (2, 0));
    stub.set_fault(Some(Fault::Break));
    assert!(!ask(GEMINI, 1).contains("STOP"));
    stub.teach("Listed", "status: 429 7");
    assert_answer(&ask(GEMINI, 1), 429, r#""retryDelay":"7s""#);
}

#[test]
fn bedrock_streams_frames_and_names_its_model_in_the_path() {
    let stub = Stub::start().unwrap();
    let ask = |operation: &str, script: &str| {
        let body = json!({"messages": [{"role": "user", "content": script}]});
        post(&stub, &format!("/model/a%2Fb-v1%3A0/{operation}"), "authorization: Bearer k", &body)
    };
    let frames = || ask("invoke-with-response-stream", "hello").matches(":event-type").count();
    assert_answer(&ask("invoke", "hello"), 200, "Heard: hello");
    assert_answer(&ask("invoke", "status: 429"), 429, "ThrottlingException");
    stub.set_fault(Some(Fault::Break));
    assert_eq!([frames(), frames()], [1, 6]);
    let request = &stub.requests()[0];
    assert_eq!((request.key(), request.model().as_deref()), (Some("k"), Some("a/b-v1:0")));
}

#[test]
fn a_strict_stub_refuses_in_the_words_of_each_api() {
    let bearer = "authorization: Bearer";
    for (path, header, status, wrong_key, too_long) in [
        ("/v1/messages?beta=true", "x-api-key:", 401, "authentication_error", "prompt is too long"),
        ("/v1/responses", bearer, 401, "invalid_api_key", "context_length_exceeded"),
        ("/v1/chat/completions", bearer, 401, "invalid_api_key", "maximum context length"),
        (GEMINI, "x-goog-api-key:", 400, "API_KEY_INVALID", "input token count"),
        ("/model/m/invoke", bearer, 403, "AccessDeniedException", "Input is too long"),
    ] {
        let stub = Stub::start().unwrap();
        let body = json!({"model": "m", "stream": path.starts_with("/v1/")});
        let ask = |path: &str| post(&stub, path, &format!("{header} k"), &body);
        stub.accept_only_key("k");
        stub.accept_only_model("m");
        stub.accept_only_paths_under("");
        assert_answer(&ask(path), 200, "usage");
        stub.omit_usage();
        let answer = ask(path);
        assert!(answer.contains("Heard") && !answer.contains("usage"), "{answer}");
        assert_answer(&ask(&format!("/v1{path}")), 404, "");
        assert_answer(&ask(&format!("/{}", path.splitn(3, '/').last().unwrap())), 404, "");
        stub.set_context_window(1);
        assert_answer(&ask(path), 400, too_long);
        stub.accept_only_model("other");
        assert_answer(&ask(path), 404, "model");
        stub.accept_only_key("other");
        assert_answer(&ask(path), status, wrong_key);
        assert_eq!(stub.requests().iter().filter(|request| request.input_tokens > 0).count(), 2);
    }
}

#[test]
fn a_streamed_response_has_its_text_in_a_delta() {
    let stub = Stub::start().unwrap();
    let answer = post(
        &stub,
        "/v1/responses",
        "authorization: Bearer k",
        &json!({"input": "say: Hello", "stream": true}),
    );
    assert_answer(&answer, 200, r#""delta":"Hello""#);
}

#[test]
fn taught_steps_go_on_after_the_last_one_that_has_succeeded() {
    let stub = Stub::start().unwrap();
    stub.teach_steps("Count.", "run: one ;; run: two ;; run: three ;; say: Counted");
    for (results, next) in [
        (&[][..], r#""command":"one""#),
        (&[("one", false)], r#""command":"two""#),
        (&[("one", false), ("two", true)], r#""command":"two""#),
        (&[("two", false)], r#""command":"three""#),
        (&[("one", true), ("three", false)], "Counted"),
    ] {
        let mut messages = vec![json!({"role": "user", "content": "Count."})];
        for (command, is_error) in results {
            let call =
                json!({"type": "tool_use", "id": command, "name": "Bash", "input": {"command": command}});
            let result = json!({"type": "tool_result", "tool_use_id": command, "is_error": is_error});
            messages.push(json!({"role": "assistant", "content": [call]}));
            messages
                .push(json!({"role": "user", "content": [result, {"type": "text", "text": "Continue."}]}));
        }
        let body = json!({"messages": messages, "tools": [{"name": "Bash"}]});
        assert_answer(&post(&stub, "/v1/messages", "x-api-key: k", &body), 200, next);
    }
}
