//! Carries what a session reads of its forge into its sandbox, and what it states for the forge out. Only nodes talk to the forge's API.

use std::fs::{File, Permissions};
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use stratavore_journal::publishing::{CommitRules, TurnReport};
use stratavore_proto::v1::host_call::Call;
use stratavore_proto::v1::{ForgePiece, HostAnswer};

use super::journal::redact;
use super::owner::Access;
use super::session_dir::join_inside;
use super::work::REPORT_FILE;
use super::{Error, GatewayClient, SessionRun, run_blocking};
use crate::isolation::sandbox::RunDir;

const FILES_TIMEOUT: Duration = Duration::from_mins(5);
const ATTEMPTS: usize = 3;
const REPORT_BYTES_MAX: u64 = 12 << 20;

/// `None` if the node refuses the call, for example because the project has lost its forge.
pub(super) async fn commit_rules(gateway: &GatewayClient) -> Result<Option<CommitRules>, Error> {
    match Box::pin(gateway.call_with_retry(Call::CommitRules(true))).await {
        Err(Error::Failed(_)) => Ok(None),
        answer => Ok(Some(serde_json::from_slice(&answer?.commit_rules)?)),
    }
}

/// Fills the sandbox's directory of the forge. Returns what is missing there, and why.
pub(super) async fn fetch_files(gateway: &GatewayClient, run_dir: &RunDir) -> Result<Vec<String>, Error> {
    let fetch = async {
        for _ in 1..ATTEMPTS {
            match receive_files(gateway, run_dir.clone()).await {
                Err(Error::Transient(_)) => tokio::time::sleep(Duration::from_secs(2)).await,
                result => return result,
            }
        }
        receive_files(gateway, run_dir.clone()).await
    };
    let result =
        gateway.cancellation.run_until_cancelled(tokio::time::timeout(FILES_TIMEOUT, Box::pin(fetch))).await;
    let why = match result.ok_or(Error::RunnerEnded)? {
        Ok(Ok(omissions)) => return Ok(omissions),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "the forge takes too long".into(),
    };
    Ok(vec![format!(
        "the session's copy of the discussion, its attachments and the logs is incomplete: {why}"
    )])
}

async fn receive_files(gateway: &GatewayClient, run_dir: RunDir) -> Result<Vec<String>, Error> {
    let (mut answer, mut rest) = gateway.call_for_stream(Call::ForgeFiles(true)).await?;
    let dir = run_blocking(move || Ok(run_dir.show_new_dir("forge")?)).await?;
    let mut omissions = Vec::new();
    while let Some(ForgePiece { file, data, omission }) = answer.forge_piece {
        if let Some(path) = join_inside(&dir, &file).filter(|_| omission.is_none()) {
            let append = move || {
                let mut file = File::options().create(true).append(true).open(path)?;
                file.set_permissions(Permissions::from_mode(0o644))?;
                Ok(file.write_all(&data)?)
            };
            run_blocking(append).await?;
        }
        omissions.extend(omission);
        answer = rest
            .next::<HostAnswer>()
            .await
            .ok()
            .flatten()
            .ok_or_else(|| Error::Transient("the node has stopped answering".into()))?;
    }
    answer.error.map_or(Ok(omissions), |error| Err(Error::Failed(error.message)))
}

/// The entry point's report, unless it has the id `known`. This blocks.
pub(super) fn read_report(run: &SessionRun, known: Option<&str>) -> Option<TurnReport> {
    let dir = &run.session_dir;
    let path = dir.coding_agent_home().join(REPORT_FILE);
    // Most sessions have none, and opening it as its owner costs more.
    if path.symlink_metadata().is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound) {
        return None;
    }
    let mut lines = BufReader::new(dir.owner.open(&path, Access::Read).ok()?.take(REPORT_BYTES_MAX)).lines();
    let id = lines.next()?.ok().filter(|id| Some(id.as_str()) != known)?;
    let report = serde_json::from_str(&redact(&run.secrets(), lines.next()?.ok()?)).ok()?;
    Some(TurnReport { id, ..report })
}
