//! A private Postgres: `initdb` in a temporary directory, a free port, fsync as in production.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;
use stratavore_needs as needs;

use crate::eventually::{SOON, eventually, eventually_true};
use crate::ports::Ports;
use crate::ran::{Ran, run};
use crate::services::{Authority, PASSWORD, USER};
use crate::spawned::Spawned;

/// The database that nodes use.
pub const DATABASE: &str = "stratavore_state";

/// The start timeout. It is long because Postgres replays its log after a crash, and the machine may be busy.
const READY_WITHIN: Duration = Duration::from_secs(300);

/// The number of start attempts. A start fails until the children of a killed server have exited.
const RESTARTS: u32 = 20;

/// SQL that selects the sessions started by [`Postgres::hold`] that have acquired their lock.
const HOLDERS: &str = "FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND application_name = 'psql'";

/// One server; killed and removed when dropped.
#[derive(Debug)]
pub struct Postgres {
    directory: tempfile::TempDir,
    installed: stratavore_servers::Postgres,
    port: u16,
    process: Option<Spawned>,
}

impl Postgres {
    /// Starts a server and creates the database and user that nodes use.
    ///
    /// # Panics
    /// When Postgres is not installed or does not start.
    #[must_use]
    #[track_caller]
    pub fn start() -> Self {
        Self::initialize(Self::prepare())
    }

    /// Like [`Self::start`], with a server that has the extension pgvector. The extension is not yet created in any database.
    ///
    /// # Panics
    /// When neither `chaos/tools/pgvector.sh` nor the system has installed it.
    #[must_use]
    #[track_caller]
    pub fn start_with_pgvector() -> Self {
        let mut server = Self::prepare();
        let cache = match server.installed.runs_as_other_user() {
            true => PathBuf::from("/var/cache"),
            false => PathBuf::from(std::env::var_os("HOME").unwrap_or_default()).join(".cache"),
        };
        let programs = cache.join("stratavore/pgvector/bin");
        if programs.exists() {
            server.installed = stratavore_servers::Postgres::at(programs).expect("the user postgres");
        }
        let server = Self::initialize(server);
        let offered = server.number("SELECT count(*) FROM pg_available_extensions WHERE name = 'vector'");
        needs::require(
            (offered == 1).then_some(server).ok_or_else(|| needs::Missing::not_installed("pgvector")),
        )
    }

    #[track_caller]
    fn initialize(mut server: Self) -> Self {
        let data = server.path("data");
        let mut initdb = server.command("initdb");
        initdb.args(["--auth-local=trust", "--auth-host=scram-sha-256", "--username=postgres", "-E", "UTF8"]);
        run(initdb.arg("--no-sync").arg("--pgdata").arg(data)).ok();
        server.run();
        server.sql_in("postgres", &format!("CREATE ROLE {USER} LOGIN PASSWORD '{PASSWORD}'"));
        server.sql_in("postgres", &format!("CREATE DATABASE {DATABASE} OWNER {USER}"));
        server
    }

    /// Creates the directory and chooses the port for a server.
    fn prepare() -> Self {
        let directory = tempfile::Builder::new().prefix("svx-pg-").tempdir_in("/tmp").expect("a directory");
        let installed = needs::require(
            stratavore_servers::Postgres::find().map_err(|_| needs::Missing::not_installed("Postgres")),
        );
        fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755))
            .expect("make the directory readable");
        installed.chown_to_server_user(directory.path()).expect("give the directory to postgres");
        Self { directory, installed, port: Ports::free().grpc, process: None }
    }

    /// Starts a read-only replica of this server.
    ///
    /// # Panics
    /// When the copy fails or the replica does not start.
    #[must_use]
    #[track_caller]
    pub fn replica(&self) -> Self {
        let mut replica = Self::prepare();
        let mut copy = replica.command("pg_basebackup");
        copy.args(["--write-recovery-conf", "--checkpoint=fast", "--no-sync", "--username=postgres"]);
        copy.arg("--host").arg(self.directory.path()).args(["--port", &self.port.to_string()]);
        run(copy.arg("--pgdata").arg(replica.path("data"))).ok();
        replica.run();
        replica
    }

    /// Locks a table in a mode such as `SHARE`, until [`Self::release`] or until the server stops.
    ///
    /// # Panics
    /// When the table does not exist.
    #[must_use]
    pub fn hold(&self, table: &str, mode: &str) -> Spawned {
        let sql = format!("BEGIN; LOCK TABLE {table} IN {mode} MODE; SELECT pg_sleep(600)");
        let psql = Spawned::start("psql", self.psql(DATABASE).args(["-c", &sql]), &self.path("psql.log"));
        eventually_true("the table to be locked", SOON, || {
            self.number(&format!("SELECT count(*) {HOLDERS}")) > 0
        });
        psql
    }

    /// Releases the lock taken by [`Self::hold`].
    pub fn release(&self, mut psql: Spawned) {
        self.sql(&format!("SELECT pg_cancel_backend(pid) {HOLDERS}"));
        psql.wait();
    }

    /// Restarts the server with TLS enabled, using one of the authority's certificates.
    ///
    /// # Panics
    /// When the files cannot be copied.
    pub fn offer_tls(&mut self, authority: &Authority, certificate: &str) {
        for (from, to) in [(certificate, "data/server.crt"), ("server.key", "data/server.key")] {
            fs::copy(authority.path(from), self.path(to)).expect("copy a file for TLS");
            self.installed.chown_to_server_user(&self.path(to)).expect("give it to postgres");
        }
        self.sql("ALTER SYSTEM SET ssl = on");
        self.stop();
        self.run();
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(super) fn command(&self, program: &str) -> Command {
        self.installed.command(program, self.directory.path())
    }

    /// The port on 127.0.0.1.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }

    /// The section of a node's configuration that names this server.
    #[must_use]
    pub fn configuration(&self) -> String {
        format!(
            "database:\n  postgresql:\n    host: 127.0.0.1\n    port: {}\n    database: {DATABASE}\n    user: {USER}\n    password: {PASSWORD}\n",
            self.port
        )
    }

    /// Starts the server, or restarts it after a stop or kill, and waits until it answers.
    ///
    /// # Panics
    /// When it does not come up.
    #[track_caller]
    pub fn run(&mut self) {
        for attempt in 1..=RESTARTS {
            self.spawn();
            let up = eventually("Postgres to answer or exit", READY_WITHIN, || {
                if self.process.as_mut().is_some_and(|process| process.ended().is_some()) {
                    return Ok(false);
                }
                let query = run(self.psql("postgres").args(["-c", "SELECT 1"]));
                if query.code == Some(0) { Ok(true) } else { Err(query.stderr) }
            });
            if up {
                return;
            }
            assert!(attempt < RESTARTS, "Postgres does not start:\n{}", self.log());
            // The killed server's children have not exited yet.
            std::thread::sleep(Duration::from_millis(100 * u64::from(attempt)));
        }
    }

    fn spawn(&mut self) {
        let mut command = self.installed.server_command(self.directory.path(), self.port);
        command.arg("-k").arg(self.directory.path()).args(["-c", "max_connections=50"]);
        // Lets benchmarks query when each row was committed.
        command.args(["-c", "track_commit_timestamp=on"]);
        self.process = Some(Spawned::start("postgres", &mut command, &self.path("log")));
    }

    /// Kills the server with SIGKILL.
    ///
    /// # Panics
    /// When it was never started.
    pub fn kill9(&mut self) {
        self.process.as_mut().expect("a running Postgres").kill9();
    }

    /// Shuts the server down cleanly.
    ///
    /// # Panics
    /// When it does not exit.
    #[track_caller]
    pub fn stop(&mut self) {
        let process = self.process.as_mut().expect("a running Postgres");
        // SIGINT requests a fast shutdown, which does not wait for sessions.
        process.signal(Signal::INT);
        process.wait();
    }

    /// Makes the server require TLS on TCP connections, although it does not offer TLS.
    ///
    /// # Panics
    /// When its access rules cannot be changed.
    #[track_caller]
    pub fn demand_tls(&self) {
        let file = self.path("data").join("pg_hba.conf");
        let rules = fs::read_to_string(&file).expect("read the access rules");
        fs::write(&file, rules.replace("\nhost ", "\nhostssl ")).expect("write the access rules");
        self.sql("SELECT pg_reload_conf()");
    }

    /// Returns the server's log.
    #[must_use]
    pub fn log(&self) -> String {
        fs::read_to_string(self.path("log")).unwrap_or_default()
    }

    fn psql(&self, database: &str) -> Command {
        let mut command = self.command("psql");
        command.args(["-X", "-q", "-A", "-t", "-v", "ON_ERROR_STOP=1", "-F", "\t", "-U", "postgres"]);
        command
            .arg("-h")
            .arg(self.directory.path())
            .arg("-p")
            .arg(self.port.to_string())
            .args(["-d", database]);
        command
    }

    /// Runs SQL as the superuser in the nodes' database. Returns one line per row, with tab-separated columns.
    ///
    /// # Panics
    /// When the server refuses it.
    #[track_caller]
    pub fn sql(&self, sql: &str) -> Vec<String> {
        self.sql_in(DATABASE, sql)
    }

    /// Like [`Self::sql`], but returns a failure instead of panicking.
    #[must_use]
    pub fn try_sql(&self, sql: &str) -> Ran {
        run(self.psql(DATABASE).args(["-c", sql]))
    }

    #[track_caller]
    fn sql_in(&self, database: &str, sql: &str) -> Vec<String> {
        let ran = run(self.psql(database).args(["-c", sql])).ok();
        ran.stdout.lines().map(str::to_owned).collect()
    }

    /// Dumps the nodes' database as SQL.
    ///
    /// # Panics
    /// When it cannot be read.
    #[must_use]
    #[track_caller]
    pub fn dump(&self) -> String {
        let mut dump = self.command("pg_dump");
        dump.arg("-h").arg(self.directory.path()).args([
            "-U",
            "postgres",
            "-p",
            &self.port.to_string(),
            DATABASE,
        ]);
        run(&mut dump).ok().stdout
    }

    /// Runs a file of SQL, for example a dump, as the superuser in the nodes' database.
    ///
    /// # Panics
    /// When the server refuses any of it.
    #[track_caller]
    pub fn load(&self, file: &Path) {
        // Copy the file to where the server's Unix user can read it.
        let copy = self.path("load.sql");
        fs::copy(file, &copy).expect("copy the SQL");
        fs::set_permissions(&copy, fs::Permissions::from_mode(0o644)).expect("let the server's user read it");
        run(self.psql(DATABASE).arg("-f").arg(copy)).ok();
    }

    /// Runs a query that returns a single number.
    ///
    /// # Panics
    /// When the answer is not a number.
    #[track_caller]
    pub fn number(&self, sql: &str) -> u64 {
        let rows = self.sql(sql);
        rows.first().and_then(|row| row.parse().ok()).unwrap_or_else(|| panic!("{sql}: {rows:?}"))
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = self.log();
            let tail: Vec<&str> = log.lines().rev().take(20).collect();
            eprintln!("--- end of Postgres' log");
            tail.iter().rev().for_each(|line| eprintln!("{line}"));
        }
        if let Some(process) = &mut self.process {
            process.signal(Signal::QUIT);
            std::thread::sleep(Duration::from_millis(100));
            process.kill9();
        }
    }
}
