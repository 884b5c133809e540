//! Responses and errors in the format of Google's Gemini API.

use serde_json::{Value, json};

use crate::http::Refusal;
use crate::script::Answer;
use crate::wire::Reply;

impl Reply {
    pub(crate) fn gemini(&self) -> (Value, String) {
        let Reply { id, model, answer: Answer { text, call, .. }, input, output } = self;
        let mut parts = Vec::new();
        if !text.is_empty() {
            parts.push(json!({"text": text}));
        }
        if let Some(call) = call {
            parts.push(json!({"functionCall": {"name": call.name, "args": call.input}}));
        }
        // Every chunk carries the counts so far, so a client must not add them up.
        let first = json!({
            "candidates": [{"index": 0, "content": {"role": "model", "parts": [{"text": ""}]}}],
            "usageMetadata": {"promptTokenCount": input, "totalTokenCount": input},
            "modelVersion": model, "responseId": id,
        });
        let whole = json!({
            "candidates": [{"index": 0, "content": {"role": "model", "parts": parts}, "finishReason": "STOP"}],
            "usageMetadata": {"promptTokenCount": input, "candidatesTokenCount": output, "totalTokenCount": input + output},
            "modelVersion": model, "responseId": id,
        });
        let events = format!("data: {first}\n\ndata: {whole}\n\n");
        (whole, events)
    }
}

/// Gemini says in the error's details when to try again, and sends no `retry-after`.
pub(crate) fn retry_info(seconds: u64) -> Value {
    json!({"@type": "type.googleapis.com/google.rpc.RetryInfo", "retryDelay": format!("{seconds}s")})
}

pub(crate) fn error(status: u16, message: &str, detail: Option<Value>) -> Refusal {
    let name = match status {
        401 => "UNAUTHENTICATED",
        403 => "PERMISSION_DENIED",
        404 => "NOT_FOUND",
        429 => "RESOURCE_EXHAUSTED",
        503 => "UNAVAILABLE",
        500.. => "INTERNAL",
        _ => "INVALID_ARGUMENT",
    };
    let mut error = json!({"code": status, "message": message, "status": name});
    if let Some(detail) = detail {
        error["details"] = json!([detail]);
    }
    Refusal::new(status, json!({"error": error}))
}
