//! Reads this machine's fixed properties (its *facts*) and its current load, mostly from /proc. The host agent reports both to
//! the cluster.

use std::fs;
use std::path::Path;

use stratavore_proto::v1;

use crate::machine::disk::Disk;

/// Identifies this boot; a new id proves that nothing from the previous boot still runs (rule P8 in docs/internals/protocol.md).
#[must_use]
pub(crate) fn boot_id() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id")
        .map(|text| text.trim().to_owned())
        .unwrap_or_default()
}

/// Collects the facts that the scheduler uses to choose a host for a runner.
///
/// - `slots` is how many runners are allowed to run here at once.
/// - `features` names the optional capabilities that the host agent has found on this host.
/// - `fence` names how this host kills all processes of a runner: `cgroup`, `pidns` (a PID namespace), or `weak` if neither is
///   available.
#[must_use]
pub(crate) fn collect_facts(
    slots: u32,
    memory_bytes: u64,
    features: Vec<String>,
    fence: &str,
) -> v1::HostFacts {
    let cpus = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    v1::HostFacts {
        slots,
        cpu_milli: (cpus as u64).saturating_mul(1000),
        memory_bytes,
        os: std::env::consts::OS.to_owned(),
        arch: std::env::consts::ARCH.to_owned(),
        features,
        fence: fence.to_owned(),
    }
}

/// Features that say how this host agent was installed, so that `stratavore doctor` prints commands that work on this machine.
pub(crate) fn installation_features() -> Vec<String> {
    const PATH_BYTES_MAX: usize = 500;
    let cgroups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let own_unit =
        cgroups.lines().find(|line| line.split('/').any(|unit| unit == "stratavore-agent.service"));
    let manager = match own_unit {
        Some(line) if line.contains("/user@") => "service:user".into(),
        Some(_) => "service:system".into(),
        // By this, `stratavore up` tells a report of this process from that of the one before.
        None => format!("pid:{}", std::process::id()),
    };
    let cli =
        std::env::current_exe().ok().map(|own| own.with_file_name("stratavore")).filter(|cli| cli.exists());
    let cli = cli.and_then(|cli| cli.into_os_string().into_string().ok());
    let cli = cli.filter(|cli| cli.len() <= PATH_BYTES_MAX && !cli.contains(char::is_control));
    std::iter::once(manager).chain(cli.map(|cli| format!("cli:{cli}"))).collect()
}

/// One sample for a load report. A field is 0 if its value cannot be read.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Load {
    /// The load average over one minute, in thousandths.
    pub load1_milli: u32,
    pub memory_available_bytes: u64,
    pub disk_available_bytes: u64,
}

/// Measures the load. Free disk space is measured on the file system that contains `dir`.
#[must_use]
pub(crate) fn measure_load(dir: &Path) -> Load {
    let loadavg = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    Load {
        load1_milli: loadavg.split_whitespace().next().and_then(parse_thousandths).unwrap_or(0),
        memory_available_bytes: meminfo_bytes("MemAvailable:"),
        disk_available_bytes: Disk::new(dir).space().map_or(0, |space| space.available),
    }
}

/// Parses a decimal number into thousandths (`1.25` gives 1250), without floating point.
fn parse_thousandths(text: &str) -> Option<u32> {
    let (whole, fraction) = text.split_once('.')?;
    let thousandths: String = fraction.chars().chain("000".chars()).take(3).collect();
    whole.parse::<u32>().ok()?.checked_mul(1000)?.checked_add(thousandths.parse().ok()?)
}

/// Reads one value of /proc/meminfo, or 0 if that fails. `field` includes the colon, as in `MemTotal:`.
pub(crate) fn meminfo_bytes(field: &str) -> u64 {
    let text = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let line = text.lines().find(|line| line.starts_with(field));
    let kib =
        line.and_then(|line| line.split_whitespace().nth(1)).and_then(|value| value.parse::<u64>().ok());
    kib.unwrap_or(0).saturating_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_facts_boot_id_and_load_of_this_machine_can_be_read() {
        let facts = collect_facts(7, meminfo_bytes("MemTotal:"), vec![], "weak");
        assert!(facts.cpu_milli >= 1000 && facts.memory_bytes > 0 && facts.slots == 7);
        assert_eq!(boot_id().len(), 36);
        assert!(measure_load(Path::new("/")).memory_available_bytes > 0);
    }

    #[test]
    fn load_averages_become_thousandths() {
        assert_eq!(parse_thousandths("1.25"), Some(1250));
        assert_eq!(parse_thousandths("0.07"), Some(70));
        assert_eq!(parse_thousandths("x"), None);
    }
}
