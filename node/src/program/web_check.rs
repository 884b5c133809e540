//! The part of `--config-check` that tries the web port's certificate.

use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use crate::config::Web;
use crate::web::listener::{CERTIFICATE_ADVICE, load_tls_config};

/// Its owner is the account of the system's service.
const SERVICE_DATA: &str = "/var/lib/stratavore";

/// These are no errors, because the node runs without its web port.
pub(super) fn warnings(web: &Web) -> Vec<String> {
    let (Some(_), Some(certificate), Some(key)) = (&web.listen, &web.cert_file, &web.key_file) else {
        return Vec::new();
    };
    if let Err(error) = load_tls_config(certificate, key) {
        return vec![format!("{error}; {CERTIFICATE_ADVICE}")];
    }
    let denied = [certificate, key].into_iter().filter(|file| is_denied_to_service(file));
    denied
        .map(|file| {
            format!("the service's user and group cannot read {}; {CERTIFICATE_ADVICE}", file.display())
        })
        .collect()
}

/// Only root can find that out, and only root is misled by being able to read every file.
fn is_denied_to_service(file: &Path) -> bool {
    let Ok(data) = std::fs::metadata(SERVICE_DATA) else { return false };
    let status = Command::new("test").arg("-r").arg(file).uid(data.uid()).gid(data.gid()).status();
    status.is_ok_and(|status| !status.success())
}
