//! Starts the S3 servers that `chaos/tools/archives.sh` installs, on loopback. Clients connect through a relay, which a test can
//! switch off to simulate an outage.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use stratavore_store::ArchiveConfig;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

const KEY_ID: &str = "MADEUPFORTHETESTS000";
pub(crate) const SECRET: &str = "made-up-secret-for-the-tests-of-the-store";

pub(crate) struct Server {
    child: Child,
    pub home: tempfile::TempDir,
    /// While true, the relay drops all connections.
    pub away: watch::Sender<bool>,
    port: u16,
}

impl Server {
    /// Starts moto, set to list only three objects a page.
    pub(crate) async fn moto() -> Self {
        let server = Self::start("moto_server", &["-H", "127.0.0.1", "-p", "0"]).await;
        let mut stream = TcpStream::connect(("127.0.0.1", server.port)).await.unwrap();
        let request = format!(
            "PUT /bucket HTTP/1.0\r\nHost: 127.0.0.1:{}\r\nContent-Length: 0\r\nAuthorization: AWS4-HMAC-SHA256 \
             Credential={KEY_ID}/20260101/us-east-1/s3/aws4_request, SignedHeaders=host, Signature=0\r\n\r\n",
            server.port
        );
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        assert!(answer.contains(" 200 "), "{answer}");
        server
    }

    /// Starts rclone, which checks the signatures of requests.
    pub(crate) async fn rclone() -> Self {
        let login = format!("{KEY_ID},{SECRET}");
        Self::start("rclone", &["serve", "s3", "--addr", "127.0.0.1:0", "--auth-key", &login, "data"]).await
    }

    async fn start(program: &str, arguments: &[&str]) -> Self {
        let programs = PathBuf::from(std::env::var("HOME").unwrap()).join(".cache/stratavore/archives/bin");
        let home = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(home.path().join("data/bucket")).unwrap();
        let log = home.path().join("log");
        let child = Command::new(programs.join(program))
            .args(arguments)
            .current_dir(&home)
            .env_clear()
            .env("HOME", home.path())
            .envs([("MOTO_S3_DEFAULT_MAX_KEYS", "3"), ("AWS_EC2_METADATA_DISABLED", "true")])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(std::fs::File::create(&log).unwrap())
            .spawn()
            .unwrap_or_else(|error| panic!("cannot start {program}: {error}; run chaos/tools/archives.sh"));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = Self {
            child,
            home,
            away: watch::Sender::new(false),
            port: listener.local_addr().unwrap().port(),
        };
        let port = || -> Option<u16> {
            let log = std::fs::read_to_string(&log).ok()?;
            log.split_once("http://127.0.0.1:")?.1.split_once(|c: char| !c.is_ascii_digit())?.0.parse().ok()
        };
        until!(port().is_some());
        tokio::spawn(relay(listener, port().unwrap(), server.away.subscribe()));
        server
    }

    /// Always has an endpoint and a key, so that the client contacts no other service.
    pub(crate) fn config(&self, secret: &str) -> ArchiveConfig {
        let endpoint = format!("http://127.0.0.1:{}", self.port);
        let options = [
            ("endpoint", &*endpoint),
            ("access_key_id", KEY_ID),
            ("secret_access_key", secret),
            // These two options together disable any proxy set in the environment.
            ("proxy_url", &*endpoint),
            ("proxy_excludes", "127.0.0.1"),
        ];
        let options = options.map(|(name, value)| (name.into(), value.into())).into();
        ArchiveConfig { url: "s3://bucket/some/prefix".into(), options }
    }
}

async fn relay(listener: TcpListener, port: u16, away: watch::Receiver<bool>) {
    while let Ok((mut client, _)) = listener.accept().await {
        let mut away = away.clone();
        tokio::spawn(async move {
            let Ok(mut server) = TcpStream::connect(("127.0.0.1", port)).await else { return };
            tokio::select! {
                biased;
                _ = away.wait_for(|away| *away) => {}
                _ = tokio::io::copy_bidirectional(&mut client, &mut server) => {}
            }
        });
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.child.kill().and_then(|()| self.child.wait()).ok();
    }
}
