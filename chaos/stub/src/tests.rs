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
