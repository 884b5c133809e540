//! A PgBouncer in transaction mode in front of a private Postgres.

use std::fs;
use std::net::TcpStream;

use stratavore_needs as needs;

use crate::eventually::{SOON, eventually};
use crate::ports::Ports;
use crate::services::{DATABASE, PASSWORD, Postgres, USER};
use crate::spawned::Spawned;

/// Killed when dropped.
#[derive(Debug)]
pub struct Pgbouncer {
    /// The configuration section that makes a node connect through this PgBouncer.
    pub configuration: String,
    process: Spawned,
}

impl Pgbouncer {
    /// Starts PgBouncer in front of `postgres`, using Postgres sessions round-robin. By default a client with little traffic
    /// keeps getting the same session, which would hide any dependence on session state.
    ///
    /// # Panics
    /// When it is not installed or does not start.
    #[must_use]
    pub fn before(postgres: &Postgres) -> Self {
        let (port, server) = (Ports::free().grpc, postgres.port());
        let settings = format!(
            "[databases]\n{DATABASE} = host=127.0.0.1 port={server}\n[pgbouncer]\nlisten_addr = 127.0.0.1\n\
             listen_port = {port}\nunix_socket_dir =\nauth_file = users\npool_mode = transaction\nserver_round_robin = 1\n"
        );
        fs::write(postgres.path("pgbouncer.ini"), settings).expect("write the settings");
        fs::write(postgres.path("users"), format!("\"{USER}\" \"{PASSWORD}\"\n")).expect("write the users");
        let mut command = postgres.command(&needs::require(needs::program("pgbouncer")).to_string_lossy());
        let process =
            Spawned::start("pgbouncer", command.arg("pgbouncer.ini"), &postgres.path("pgbouncer.log"));
        eventually("PgBouncer to listen", SOON, || {
            TcpStream::connect(("127.0.0.1", port)).map_err(|_| process.log())
        });
        Self {
            configuration: postgres.configuration().replace(&server.to_string(), &port.to_string()),
            process,
        }
    }
}

impl Drop for Pgbouncer {
    fn drop(&mut self) {
        self.process.kill9();
    }
}
