//! Gathers the files of a bundle. Nothing here fails: what cannot be collected becomes an item that says why.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use serde_json::{Value, json};
use stratavore_proto::v1::{GetStatusResponse, Host, Node};

use super::mask::{self, Mask};
use crate::app::App;
use crate::check::Check;
use crate::cmd::status;
use crate::view;

const PROGRAM_TIMEOUT: Duration = Duration::from_secs(20);
const METRICS_TIMEOUT: Duration = Duration::from_secs(3);
/// The most bytes that are read of one source.
const BYTES_MAX: u64 = 4 << 20;
const JOURNAL_LINES: &str = "--lines=5000";
const DAEMONS: [&str; 2] = ["stratavored", "stratavore-agent"];
const NODE_DATA_DIR: &str = "/var/lib/stratavore";
const METRICS_PORT: u16 = 9091;

/// A file of the bundle.
#[derive(Debug)]
pub(super) struct Item {
    pub(super) name: String,
    /// The masked text, or why there is none.
    pub(super) content: Result<String, String>,
}

impl Item {
    fn new(name: impl Into<String>, content: Result<String, String>) -> Self {
        Self { name: name.into(), content }
    }
}

/// A file or an environment, with its configuration keys and their values, or with why it cannot be read.
type Settings = (String, Result<Vec<(String, String)>, String>);

pub(super) async fn collect(app: &App, checks: &[Check]) -> Vec<Item> {
    let mut mask = Mask::default();
    let settings = read_settings(&mut mask);
    let allow_stale = false;
    let status = Box::pin(status::fetch(app, allow_stale)).await;
    let status = status
        .map(|status| status_json(&status, &mask))
        .map_err(|failure| mask.text(&failure.render_one_line()));
    let mut items = vec![
        Item::new("versions.txt", Ok(Box::pin(versions()).await)),
        Item::new("configuration.txt", Ok(configuration(&settings, &mask))),
        Item::new("checks.json", Ok(checks_json(checks, &mask))),
        Item::new("status.json", status),
    ];
    let (local_logs, mut nodes) = local_cluster(&mask);
    if let Some(address) = configured_metrics_address(&settings) {
        nodes.push(("node".to_owned(), address));
    }
    if nodes.is_empty() {
        items.push(Item::new(
            "metrics",
            Err("no node is set up on this machine; make a bundle on a node".into()),
        ));
    }
    items.extend(
        nodes.iter().map(|(name, address)| Item::new(format!("metrics/{name}.txt"), scrape(*address))),
    );
    items.extend(local_logs);
    for daemon in DAEMONS {
        items.push(Item::new(format!("logs/{daemon}.log"), Box::pin(journal(daemon, &mask)).await));
    }
    items
}

async fn versions() -> String {
    let mut text = format!("stratavore {}\n", env!("CARGO_PKG_VERSION"));
    for daemon in DAEMONS {
        let beside =
            std::env::current_exe().ok().map(|exe| exe.with_file_name(daemon)).filter(|path| path.is_file());
        let version = output_of(&beside.unwrap_or_else(|| daemon.into()), &["--version"]).await;
        text.push_str(&version.unwrap_or_else(|why| format!("{why}\n")));
    }
    let system = rustix::system::uname();
    let parts = [system.sysname(), system.release(), system.machine()].map(|part| part.to_string_lossy());
    text.push_str(&format!("{}\n", parts.join(" ")));
    let release = read_start(Path::new("/etc/os-release")).unwrap_or_default();
    let name = release.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="));
    text.extend(name.map(|name| format!("{}\n", name.trim_matches('"'))));
    text
}

/// Reads the daemons' configuration, in falling order of precedence, and teaches `mask` every secret on the way.
fn read_settings(mask: &mut Mask) -> Vec<Settings> {
    let own = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let mut settings = vec![("the environment".to_owned(), Ok(from_variables(own, mask)))];
    for daemon in DAEMONS {
        let path = PathBuf::from(format!("/etc/stratavore/{daemon}.env"));
        let Some(text) = read_if_present(&path) else { continue };
        let pairs = text.map(|text| {
            let assignments = text.lines().filter_map(|line| line.split_once('='));
            let unquoted = |value: &str| value.trim().trim_matches(['"', '\'']).to_owned();
            from_variables(assignments.map(|(name, value)| (name.trim().to_owned(), unquoted(value))), mask)
        });
        settings.push((path.display().to_string(), pairs));
    }
    for path in stratavore_settings::Sources::new(None).search {
        for path in [path.with_extension("yaml"), path.with_extension("yml")] {
            let Some(text) = read_if_present(&path) else { continue };
            let pairs = text.and_then(|text| from_yaml(&text, mask));
            settings.push((path.display().to_string(), pairs));
        }
    }
    settings
}

fn from_variables(
    variables: impl Iterator<Item = (String, String)>,
    mask: &mut Mask,
) -> Vec<(String, String)> {
    let mut pairs = Vec::new();
    for (name, value) in variables {
        mask.learn(&name, &value);
        if let Some(key) = name.strip_prefix("STRATAVORE_").filter(|key| key.contains("__")) {
            pairs.push((key.to_ascii_lowercase().replace("__", "."), value));
        }
    }
    pairs
}

fn from_yaml(text: &str, mask: &mut Mask) -> Result<Vec<(String, String)>, String> {
    // The parser's message would quote the file.
    let tree: Value = serde_saphyr::from_str(text)
        .map_err(|_| "it is not valid YAML; `stratavored --config-check` says where".to_owned())?;
    let mut pairs = Vec::new();
    flatten("", &tree, &mut pairs);
    for (key, value) in &pairs {
        mask.learn(key, value);
    }
    Ok(pairs)
}

fn flatten(key: &str, value: &Value, pairs: &mut Vec<(String, String)>) {
    match value {
        Value::Null => {}
        Value::Object(fields) => {
            for (name, value) in fields {
                flatten(format!("{key}.{name}").trim_start_matches('.'), value, pairs);
            }
        }
        Value::String(text) => pairs.push((key.to_owned(), text.clone())),
        other => pairs.push((key.to_owned(), other.to_string())),
    }
}

fn configuration(settings: &[Settings], mask: &Mask) -> String {
    let mut text = "# Keys that are not listed have their defaults.\n".to_owned();
    for (source, pairs) in settings {
        text.push_str(&format!("\n# {source}\n"));
        match pairs {
            Ok(pairs) => text.extend(pairs.iter().map(|(key, value)| mask.setting(key, value))),
            Err(why) => text.push_str(&format!("# not collected: {why}\n")),
        }
    }
    text
}

fn checks_json(checks: &[Check], mask: &Mask) -> String {
    let check = |check: &Check| json!({"name": mask.text(&check.name), "verdict": check.verdict, "detail": mask.text(&check.detail)});
    format!("{:#}\n", checks.iter().map(check).collect::<Value>())
}

/// Labels, taints and all else that people write are left out.
fn status_json(status: &GetStatusResponse, mask: &Mask) -> String {
    let node = |node: &Node| {
        json!({
            "id": node.id, "address": node.address, "version": node.version, "role": node.role, "voter": node.voter,
            "reachable": node.reachable, "term": node.term, "last_applied": node.last_applied,
            "quarantined": mask.text(&node.quarantined), "clock_ahead_ms": node.clock_ahead_ms,
            "store_catching_up": node.store_catching_up,
        })
    };
    let host = |host: &Host| {
        json!({
            "id": host.id, "name": host.name, "version": host.agent_version, "state": view::host::state_name(host.state()),
            "cordoned": host.cordoned, "draining": host.draining, "slots": host.slots, "slots_used": host.slots_used,
            "memory_bytes": host.memory_bytes, "memory_pressure": host.memory_pressure, "lease_ms_left": host.lease_ms_left,
            "features": host.features.iter().map(|feature| mask.text(feature)).collect::<Value>(),
        })
    };
    let status = json!({
        "cluster": status.cluster_id, "incarnation": status.incarnation, "cluster_version": status.cluster_version,
        "answered_by": status.answered_by, "quorum": status.quorum, "history": status.history, "uptime_ms": status.uptime_ms,
        "projects": status.projects, "runners": status.runners_by_state,
        "alarms": status.alarms.iter().map(|alarm| mask.text(alarm)).collect::<Value>(),
        "nodes": status.nodes.iter().map(node).collect::<Value>(),
        "hosts": status.hosts.iter().map(host).collect::<Value>(),
    });
    format!("{status:#}\n")
}

/// The logs of the cluster of `stratavore up`, and the names and metrics addresses of its nodes.
#[cfg(target_os = "linux")]
fn local_cluster(mask: &Mask) -> (Vec<Item>, Vec<(String, SocketAddr)>) {
    use crate::local::Layout;
    use crate::local::record::LocalClusterRecord;

    let loaded =
        Layout::for_current_user().and_then(|layout| Ok((LocalClusterRecord::load(&layout)?, layout)));
    let (record, layout) = match loaded {
        Ok((Some(record), layout)) => (record, layout),
        Ok((None, _)) => return Default::default(),
        Err(failure) => {
            return (vec![Item::new("logs/local", Err(mask.text(&failure.render_one_line())))], Vec::new());
        }
    };
    let names = record.members().map(|member| member.name.as_str()).chain(["supervisor"]);
    let logs = names.map(|name| {
        let text = read_end(&layout.log_file(name)).map_err(|error| error.to_string());
        Item::new(format!("logs/local-{name}.log"), text.map(|text| mask.log(&text)))
    });
    let nodes = record.nodes.iter().filter_map(|node| {
        Some((format!("local-{}", node.name), SocketAddr::from((Ipv4Addr::LOCALHOST, node.ports?.metrics))))
    });
    (logs.collect(), nodes.collect())
}

#[cfg(not(target_os = "linux"))]
fn local_cluster(_: &Mask) -> (Vec<Item>, Vec<(String, SocketAddr)>) {
    Default::default()
}

/// Where the node that is installed on this machine serves metrics. `None` if nothing says that there is one.
fn configured_metrics_address(settings: &[Settings]) -> Option<SocketAddr> {
    let value = |keys: &[&str]| {
        let mut pairs = settings.iter().filter_map(|(_, pairs)| pairs.as_ref().ok()).flatten();
        pairs.find(|(key, _)| keys.contains(&key.as_str())).map(|(_, value)| value.clone())
    };
    let data_dir = Path::new(NODE_DATA_DIR);
    let saved = || {
        let node: Value = serde_json::from_str(&read_start(&data_dir.join("node.json")).ok()?).ok()?;
        u16::try_from(node["ports"]["metrics"].as_u64()?).ok()
    };
    let configured =
        value(&["daemon.metrics_port", "metrics.prometheus.port"]).and_then(|port| port.parse().ok());
    let port =
        configured.or_else(saved).or_else(|| data_dir.symlink_metadata().is_ok().then_some(METRICS_PORT))?;
    let listen = value(&["metrics.prometheus.listen"]).and_then(|ip| ip.parse::<IpAddr>().ok());
    let ip = listen.filter(|ip| !ip.is_unspecified()).unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
    Some(SocketAddr::new(ip, port))
}

fn scrape(address: SocketAddr) -> Result<String, String> {
    let get = || -> io::Result<String> {
        let mut stream = TcpStream::connect_timeout(&address, METRICS_TIMEOUT)?;
        stream.set_read_timeout(Some(METRICS_TIMEOUT))?;
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
        read_lossily(stream)
    };
    match get().map(|text| mask::metrics(&text)) {
        Ok(text) if text.is_empty() => Err(format!("{address} does not serve a node's metrics")),
        outcome => outcome.map_err(|error| format!("{address} does not answer: {error}")),
    }
}

/// The recent lines of the system's service and of the user's service of that name.
async fn journal(daemon: &str, mask: &Mask) -> Result<String, String> {
    let (mut text, mut problems) = (String::new(), BTreeSet::new());
    for option in ["--unit", "--user-unit"] {
        let unit = format!("{option}={daemon}.service");
        let arguments = [unit.as_str(), JOURNAL_LINES, "--output=cat", "--no-pager", "--quiet", "--all"];
        match output_of(Path::new("journalctl"), &arguments).await {
            Ok(lines) => text.push_str(&lines),
            Err(why) => problems.extend([mask.text(&why)]),
        }
    }
    if !text.trim().is_empty() {
        return Ok(mask.log(&text));
    }
    Err(problems.pop_first().unwrap_or_else(|| {
        "the journal shows none; if the service runs here, use sudo or join the group systemd-journal"
            .to_owned()
    }))
}

async fn output_of(program: &Path, arguments: &[&str]) -> Result<String, String> {
    let name = program.display();
    let mut command = tokio::process::Command::new(program);
    command.args(arguments).stdin(Stdio::null()).kill_on_drop(true);
    match Box::pin(tokio::time::timeout(PROGRAM_TIMEOUT, command.output())).await {
        Ok(Ok(output)) if output.status.success() => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        Ok(Ok(output)) => Err(format!("{name} failed: {}", String::from_utf8_lossy(&output.stderr).trim())),
        Ok(Err(error)) if error.kind() == io::ErrorKind::NotFound => Err(format!("{name} is not installed")),
        Ok(Err(error)) => Err(format!("{name} cannot be run: {error}")),
        Err(_) => Err(format!("{name} did not finish in {} s", PROGRAM_TIMEOUT.as_secs())),
    }
}

fn read_if_present(path: &Path) -> Option<Result<String, String>> {
    match read_start(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        outcome => Some(outcome.map_err(|error| error.to_string())),
    }
}

fn read_start(path: &Path) -> io::Result<String> {
    read_lossily(File::open(path)?)
}

#[cfg(target_os = "linux")]
fn read_end(path: &Path) -> io::Result<String> {
    use std::io::{Seek, SeekFrom};

    let mut file = File::open(path)?;
    let start = file.metadata()?.len().saturating_sub(BYTES_MAX);
    file.seek(SeekFrom::Start(start))?;
    read_lossily(file)
}

fn read_lossily(input: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    input.take(BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
