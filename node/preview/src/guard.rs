//! Keeps a page's requests away from the reviewer's own computer (X14).
//!
//! A content security policy blocks them. A script in each page sends requests for `localhost:PORT` to the preview's server with
//! that port, explains what was blocked, and shows the note for the reviewer. Only the policy protects; a page can disable the script.

use bytes::{Bytes, BytesMut};
use futures::{StreamExt, stream};
use http::request::Parts;
use http::{HeaderMap, Method, StatusCode};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use hyper::body::Frame;
use stratavore_proto::v1::Preview;

use crate::headers::{is_navigation, set, text};
use crate::servers::Servers;
use crate::tunnel::no_response;
use crate::{Body, Problem, Response, page};

pub(crate) const SCRIPT_PATH: &str = "/.stratavore/guard.js";
pub(crate) const TAG: &str = "<script src=\"/.stratavore/guard.js\"></script>";
const SCRIPT: &str = include_str!("guard.js");
/// A page with more comments than this before its first tag gets no script.
const PROLOGUE_BYTES_MAX: usize = 64 * 1024;

/// A policy cannot exclude one host. So this allows other sites only on their usual ports, which development servers rarely use.
/// Over plain HTTP, a page may only load resources, because `//cdn.example.com/a.css` means that under `*.localhost`.
pub(crate) fn policy(origin: &str) -> String {
    let allowed = "'self' https://* data: blob:";
    let socket = origin.replacen("http", "ws", 1);
    format!(
        "default-src {allowed} http://* 'unsafe-inline' 'unsafe-eval'; connect-src {allowed} {socket} wss://*; \
         frame-src {allowed}; form-action 'self' https://* mailto:"
    )
}

pub(crate) fn script(preview: &Preview) -> Response {
    let servers = Servers::of(preview);
    let prefixes = serde_json::Map::from_iter(
        servers.iter().map(|one| (one.port.to_string(), one.prefix.clone().into())),
    );
    let settings = serde_json::json!({"prefixes": prefixes, "note": preview.note});
    let mut response = page::plain(StatusCode::OK, format!("{{\nconst settings = {settings};\n{SCRIPT}}}\n"));
    set(response.headers_mut(), "content-type", "text/javascript; charset=utf-8");
    response
}

pub(crate) fn wants_document(headers: &HeaderMap) -> bool {
    text(headers, "sec-fetch-dest")
        .map_or_else(|| is_navigation(headers), |place| matches!(place, "document" | "iframe" | "frame"))
}

/// Whether a browser shows the response as a page. A download stays as it is.
fn is_page(request: &Parts, response: &Response) -> bool {
    let header = |name| text(response.headers(), name).unwrap_or_default().to_ascii_lowercase();
    wants_document(&request.headers)
        && request.method != Method::HEAD
        && !matches!(response.status().as_u16(), 100..200 | 204..400)
        && header("content-type").starts_with("text/html")
        && !header("content-type").contains("utf-16")
        && matches!(header("content-encoding").as_str(), "" | "identity")
        && !header("content-disposition").starts_with("attachment")
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    At(usize),
    /// More of the page is needed.
    Unknown,
    Nowhere,
}

/// The script must come before every other one, and after the doctype, which would otherwise be ignored.
fn find_place(html: &[u8]) -> Place {
    if html.starts_with(b"\xff\xfe") || html.starts_with(b"\xfe\xff") {
        return Place::Nowhere;
    }
    let mut rest = html.strip_prefix(b"\xef\xbb\xbf").unwrap_or(html);
    loop {
        rest = rest.trim_ascii_start();
        let end: &[u8] = match rest {
            [b'<', b'!', b'-', b'-', ..] => b"-->",
            [b'<', b'!' | b'?', _, _, ..] => b">",
            [_, _, _, _, ..] => return Place::At(html.len() - rest.len()),
            _ => return Place::Unknown,
        };
        let Some(at) = rest.windows(end.len()).position(|window| window == end) else {
            return Place::Unknown;
        };
        rest = &rest[at + end.len()..];
    }
}

/// Adds the script to a page. The rest of the page still streams.
pub(crate) async fn add_script(request: &Parts, response: Response) -> Result<Response, Problem> {
    if !is_page(request, &response) {
        return Ok(response);
    }
    let (mut parts, mut body) = response.into_parts();
    let mut start = BytesMut::new();
    let mut place = Place::Unknown;
    while place == Place::Unknown && start.len() < PROLOGUE_BYTES_MAX {
        let Some(frame) = body.frame().await else { break };
        start.extend_from_slice(&frame.map_err(no_response)?.into_data().unwrap_or_default());
        place = find_place(&start);
    }
    let mut pieces = Vec::new();
    if let Place::At(at) = place {
        pieces.extend([start.split_to(at).freeze(), Bytes::from_static(TAG.as_bytes())]);
        let length = text(&parts.headers, "content-length").and_then(|length| length.parse::<usize>().ok());
        length
            .into_iter()
            .for_each(|length| set(&mut parts.headers, "content-length", &(length + TAG.len()).to_string()));
    }
    pieces.push(start.freeze());
    let frames = stream::iter(pieces).map(|piece| Ok(Frame::data(piece))).chain(BodyStream::new(body));
    Ok(Response::from_parts(parts, Body::new(StreamBody::new(frames))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_script_follows_the_doctype_however_the_page_is_cut() {
        for (before, rest) in [
            ("", "<html>"),
            ("", "plain text"),
            ("<!doctype html>\n", "<html>"),
            ("\u{feff} <!DOCTYPE html>", "<title>"),
            ("<!-- a > b -->\r\n<?xml version='1.0'?><!DOCTYPE html PUBLIC 'a'>", "<script>"),
        ] {
            let html = format!("{before}{rest}").into_bytes();
            assert_eq!(find_place(&html), Place::At(before.len()), "{before}");
            for end in 0..html.len() {
                let place = find_place(&html[..end]);
                assert!(place == Place::Unknown || place == Place::At(before.len()), "{before} until {end}");
            }
        }
        assert_eq!(find_place(b"\xff\xfe<\0p\0>\0"), Place::Nowhere);
    }
}
