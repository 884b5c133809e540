//! A company's own CA, made with `openssl` as an administrator would.

use std::path::PathBuf;
use std::process::Command;

use crate::ran::{Ran, run};

/// The files `ca.crt` and `server.key`, and two certificates of that key: `v3.crt` for 127.0.0.1, and `v1.crt`.
#[derive(Debug)]
pub struct Authority(tempfile::TempDir);

impl Authority {
    /// # Panics
    /// When `openssl` fails.
    #[must_use]
    pub fn create() -> Self {
        let authority = Self(tempfile::tempdir().expect("a directory"));
        let request = "req -new -nodes -newkey ec -pkeyopt ec_paramgen_curve:prime256v1";
        authority.openssl(&format!("{request} -x509 -subj /CN=company -keyout ca.key -out ca.crt")).ok();
        authority.openssl(&format!("{request} -subj /CN=server -keyout server.key -out server.csr")).ok();
        std::fs::write(authority.path("names"), "subjectAltName=IP:127.0.0.1\n").expect("write the names");
        let sign = "-in server.csr -CA ca.crt -CAkey ca.key -set_serial 2";
        authority.openssl(&format!("x509 -req {sign} -extfile names -out v3.crt")).ok();
        // OpenSSL makes version 1 by default before 3.2, and since then with this flag only.
        if authority.openssl(&format!("req -x509v1 -config /dev/null {sign} -out v1.crt")).code != Some(0) {
            authority.openssl(&format!("x509 -req {sign} -out v1.crt")).ok();
        }
        authority
    }

    fn openssl(&self, arguments: &str) -> Ran {
        run(Command::new("openssl").current_dir(self.0.path()).args(arguments.split(' ')))
    }

    /// One of its files.
    #[must_use]
    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// The line that makes a node trust it, for the section of either server.
    #[must_use]
    pub fn configuration(&self) -> String {
        format!("    ca_file: {}\n", self.path("ca.crt").display())
    }
}
