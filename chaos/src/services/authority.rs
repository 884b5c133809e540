//! Creates a private certificate authority with `openssl`, as an administrator would, for tests of TLS connections to
//! other servers.

use std::path::PathBuf;
use std::process::Command;

use crate::ran::{Ran, run};

/// A directory with `ca.crt`, `server.key` and two certificates for that key: `v3.crt` for 127.0.0.1, and the X.509
/// version 1 certificate `v1.crt`.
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
        std::fs::write(authority.path("names"), "subjectAltName=IP:127.0.0.1\n")
            .expect("write the subjectAltName file");
        let sign = "-in server.csr -CA ca.crt -CAkey ca.key -set_serial 2";
        authority.openssl(&format!("x509 -req {sign} -extfile names -out v3.crt")).ok();
        // Before 3.2, OpenSSL creates version 1 certificates by default. Later versions need `-x509v1`.
        if authority.openssl(&format!("req -x509v1 -config /dev/null {sign} -out v1.crt")).code != Some(0) {
            authority.openssl(&format!("x509 -req {sign} -out v1.crt")).ok();
        }
        authority
    }

    fn openssl(&self, arguments: &str) -> Ran {
        run(Command::new("openssl").current_dir(self.0.path()).args(arguments.split(' ')))
    }

    /// Returns the path of a file in the CA's directory.
    #[must_use]
    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Returns the configuration line that makes a node trust this CA. It fits the Postgres and RabbitMQ sections.
    #[must_use]
    pub fn configuration(&self) -> String {
        format!("    ca_file: {}\n", self.path("ca.crt").display())
    }
}
