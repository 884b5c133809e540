//! A strict web server in the network of host-0.

use std::fs;
use std::path::Path;
use std::process::Command;

use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::ran::run;
use stratavore_chaos::sessions::TIMEOUT;
use stratavore_chaos::spawned::Spawned;
use stratavore_needs as needs;

use super::Farm;

const CERTIFICATES: &str =
    "new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2'
$new -keyout ca.key -out ca.pem -subj /CN=ca
$new -keyout key.pem -out cert.pem -subj /CN=server -CA ca.pem -CAkey ca.key \\
  -addext subjectAltName=DNS:listed.test,DNS:git.test,DNS:other.test -addext basicConstraints=CA:FALSE";

/// A directory for the server, with its authority in `ca.pem`. Hosts can read it.
pub(super) fn directory() -> tempfile::TempDir {
    let dir = tempfile::tempdir_in("/tmp").expect("a directory");
    run(Command::new("sh").args(["-ec", CERTIFICATES]).current_dir(&dir)).ok();
    dir
}

/// Serves `locations` on the ports 80 and 8080, and with TLS on 443.
pub(super) fn start(farm: &Farm, dir: &Path, locations: &str) -> Spawned {
    let temporary = ["client_body", "fastcgi", "proxy", "scgi", "uwsgi"]
        .map(|kind| format!("{kind}_temp_path temp;"))
        .concat();
    let settings = format!(
        "daemon off; master_process off; pid nginx.pid; events {{}}
         http {{
           {temporary} client_max_body_size 0;
           log_format short '$host $uri $http_authorization'; access_log access.log short;
           server {{ listen 80; listen 8080; listen 443 ssl; ssl_certificate cert.pem; ssl_certificate_key key.pem; {locations} }}
         }}"
    );
    fs::write(dir.join("nginx.conf"), settings).expect("the settings");
    let mut command = farm.at_host(needs::require(needs::program("nginx")));
    command.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(dir);
    let server = Spawned::start("nginx", &mut command, &farm.path("logs/nginx"));
    eventually_true("nginx", TIMEOUT, || run(farm.at_host("curl").args(["-s", "127.0.0.2"])).code == Some(0));
    server
}
