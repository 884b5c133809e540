//! A small page without scripts, for somebody who is not signed in.

use axum::http::{StatusCode, header};
use axum::response::{Html, IntoResponse, Response};

use crate::notify::text::escape_html;

const CONTENT_SECURITY_POLICY_VALUE: &str = "default-src 'none'; style-src 'unsafe-inline'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";
const STYLE: &str = ":root{color-scheme:light dark;background:Canvas;font:1rem/1.5 system-ui,sans-serif}\
main{max-width:44rem;margin:auto;padding:.5rem}h1{font-size:1.3rem}h1,p{overflow-wrap:anywhere}\
pre{white-space:pre-wrap;overflow-wrap:anywhere;border:1px solid gray;border-radius:.4rem;padding:.75rem}\
button{font:inherit;min-height:3rem;min-width:6rem;margin:0 .5rem .5rem 0}\
label{display:block;margin-top:1rem}textarea{font:inherit;width:100%;box-sizing:border-box}";

pub(super) struct Page {
    pub(super) status: StatusCode,
    pub(super) title: String,
    /// HTML, already escaped.
    pub(super) content: String,
}

impl IntoResponse for Page {
    fn into_response(self) -> Response {
        let (title, content) = (escape_html(&self.title), self.content);
        let page = format!(
            "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\">\
             <meta name=\"viewport\" content=\"width=device-width,initial-scale=1\"><meta name=\"robots\" content=\"noindex\">\
             <title>Stratavore</title><style>{STYLE}</style><main><h1>{title}</h1>{content}</main></html>"
        );
        let headers = [
            (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY_VALUE),
            (header::CACHE_CONTROL, "no-store"),
            (header::REFERRER_POLICY, "same-origin"),
        ];
        (self.status, headers, Html(page)).into_response()
    }
}
