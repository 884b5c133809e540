//! The static files of the web UI, embedded in the executable. They contain no cluster data, so anyone may fetch them.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::LazyLock;

use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use data_encoding::HEXLOWER;
use flate2::Compression;
use http::request::Parts;
use http::{Method, StatusCode, header};
use rust_embed::RustEmbed;
use sha2::{Digest, Sha256};

use super::reply::{self, Problem};

/// The web UI's build output.
#[derive(RustEmbed)]
#[folder = "ui/dist"]
#[allow_missing = true]
struct Dist;

struct File {
    uncompressed: Bytes,
    /// `None` if compression does not make the file smaller.
    gzip: Option<Bytes>,
    etag: String,
}

/// The files by name. They are compressed once, at the first request.
static FILES: LazyLock<BTreeMap<Cow<'static, str>, File>> = LazyLock::new(|| {
    let load_file = |name: Cow<'static, str>| {
        let embedded = Dist::get(&name)?;
        // The ETag is weak, since the uncompressed and the compressed response share it.
        let etag = format!("W/\"{}\"", HEXLOWER.encode(&embedded.metadata.sha256_hash()[..8]));
        let uncompressed = Bytes::from_owner(embedded.data);
        let gzip =
            reply::gzip(&uncompressed, Compression::default()).filter(|gzip| gzip.len() < uncompressed.len());
        Some((name, File { uncompressed, gzip, etag }))
    };
    Dist::iter().filter_map(load_file).collect()
});

/// Returns a hash of all files, which serves as the web UI's version. If a browser tab stays open during an upgrade, the UI in
/// it receives a different version from the node, and so detects that it is outdated.
pub(super) fn version() -> &'static str {
    static VERSION: LazyLock<String> = LazyLock::new(|| {
        let mut hasher = Sha256::new();
        Dist::iter()
            .filter_map(|name| Dist::get(&name))
            .for_each(|file| hasher.update(file.metadata.sha256_hash()));
        HEXLOWER.encode(&hasher.finalize()[..8])
    });
    &VERSION
}

fn media_type(name: &str) -> &'static str {
    match name.rsplit('.').next().unwrap_or_default() {
        "html" => "text/html; charset=utf-8",
        "js" => "text/javascript; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "txt" => "text/plain; charset=utf-8",
        "json" | "webmanifest" => reply::JSON,
        "svg" => "image/svg+xml",
        "png" => "image/png",
        "woff2" => "font/woff2",
        _ => "application/octet-stream",
    }
}

/// Scripts and styles have a hash of their content in their names. A browser that keeps them opens another tab with one request.
fn cache_control(name: &str) -> &'static str {
    match name.rsplit('.').next() {
        Some("js" | "css") => "max-age=31536000, immutable",
        _ => "no-cache",
    }
}

/// Answers a request for one of the files.
pub(super) fn serve(parts: &Parts) -> Result<Response, Problem> {
    let name = match parts.uri.path().trim_start_matches('/') {
        "" => "index.html",
        name => name,
    };
    let file = FILES.get(name).ok_or_else(Problem::unknown_path)?;
    if !matches!(parts.method, Method::GET | Method::HEAD) {
        return Err(Problem::method_not_allowed("GET, HEAD".to_owned()));
    }
    let headers = [
        (header::CONTENT_TYPE, media_type(name)),
        (header::ETAG, file.etag.as_str()),
        (header::CACHE_CONTROL, cache_control(name)),
        (header::VARY, "accept-encoding"),
    ];
    if super::header_text(parts, header::IF_NONE_MATCH)
        .split(',')
        .any(|cached_etag| cached_etag.trim() == file.etag)
    {
        return Ok((StatusCode::NOT_MODIFIED, headers).into_response());
    }
    Ok(match file.gzip.clone().filter(|_| reply::accepts_gzip(parts)) {
        Some(gzip) => (headers, [(header::CONTENT_ENCODING, "gzip")], gzip).into_response(),
        None => (headers, file.uncompressed.clone()).into_response(),
    })
}
