//! Reads files of trusted certificates as text, to combine them for other programs.

const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const END: &str = "-----END CERTIFICATE-----";
const LINE_BYTES: usize = 64;
/// Those of Debian, Fedora, openSUSE and macOS.
const SYSTEM_FILES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// The content of the system's bundle.
#[must_use]
pub fn system() -> String {
    SYSTEM_FILES.iter().find_map(|path| std::fs::read_to_string(path).ok()).unwrap_or_default()
}

/// The PEM certificates in `text`, with uniform line breaks. Keys and comments are left out.
#[must_use]
pub fn certificates(text: &str) -> Vec<String> {
    let rewrap = |block: &str| {
        let body = String::from_iter(block.split_once(END)?.0.split_whitespace());
        let lines = Vec::from_iter(body.as_bytes().chunks(LINE_BYTES).map(String::from_utf8_lossy));
        (!body.contains('-')).then(|| format!("{BEGIN}\n{}\n{END}\n", lines.join("\n")))
    };
    text.split(BEGIN).skip(1).filter_map(rewrap).collect()
}
