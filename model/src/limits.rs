//! The size limits for the replicated state and for the requests that change it, and the functions that check those limits.

use crate::apply::reply::{Code, Rejected};
use crate::cluster::ClusterRecord;
use crate::host::Labels;
use crate::migration::{self, OldRule};
use crate::runner::queue::PRIORITY_MAX;
use crate::runner::{OnDisconnect, RestartPolicy, RunnerSpec};
use crate::state::State;

/// The maximum size of a runner's spec, as counted by [`spec_bytes`] (rule P23). It is half of what a Raft log entry or a network
/// frame can hold.
pub const SPEC_BYTES_MAX: usize = 512 * 1024;

/// The maximum number of arguments in a command line, and also of environment variables. The number is limited separately from
/// the size because encoding adds a few bytes to each item.
pub const ARGV_MAX: usize = 16 * 1024;

/// The maximum length of one argument, and of one `NAME=VALUE`. This is Linux's MAX_ARG_STRLEN without the terminating NUL byte.
const ARGUMENT_BYTES_MAX: usize = 128 * 1024 - 1;

/// Linux's PATH_MAX.
pub const PATH_BYTES_MAX: usize = 4096;

/// The maximum number of labels on a host or a launch. Each label also appears in the metrics and as a column in printed tables.
pub const LABELS_MAX: usize = 32;

/// The maximum number of runners that one `FenceHost` or `ConfirmReboot` log entry declares dead. These entries are written when
/// a host has been silent for too long or has rebooted. If there are more runners, several entries are written.
pub const DEAD_RUNNERS_PER_ENTRY_MAX: usize = 4096;

/// The maximum length of a maintenance window, during which all nodes are allowed to be down (rule P13). For longer work, the
/// operator should take down one node at a time.
pub const MAINTENANCE_MS_MAX: u64 = 30 * 60 * 1000;

/// The maximum number of slots that a host can offer or a runner can ask for. This is well above what a real host can run, which
/// is on the order of ten thousand idle coding agents.
pub const SLOTS_MAX: u32 = 100_000;

/// The maximum number of live runners in a cluster. It allows for a million queued runners, plus ten times the number that the
/// largest intended cluster runs at once.
pub const RUNNERS_LIVE_MAX: usize = 1_200_000;

/// The maximum number of runners that one log entry kills. While a node applies an entry, it can neither answer reads nor apply
/// other entries, so no entry may take long.
pub const KILLED_MAX: usize = 200_000;

/// The maximum number of projects. Each project's name becomes a label value in the metrics.
pub const PROJECTS_MAX: usize = 10_000;

/// The maximum number of hosts, not counting removed hosts.
pub const HOSTS_MAX: usize = 20_000;

/// The maximum number of forgotten hosts that the cluster records after a restore from a backup (rule P30). While such a host is
/// recorded, the cluster delays starting any runner that might already be running there. Once this limit is reached, the cluster
/// records another forgotten host only after one of the recorded hosts has joined again or been removed.
pub const FORGOTTEN_HOSTS_MAX: usize = 256;

/// The maximum number of join tokens. Used and expired tokens are kept for a day and count too. The limit lets every host of the
/// largest cluster join twice in one day. At 200 bytes per token, a full table takes 8 MB.
pub const TOKENS_MAX: usize = 2 * HOSTS_MAX;

/// The maximum number of users. Users are never deleted, but the limit is enough for a new user every minute for months. At 500
/// bytes per user, a full table takes 100 MB.
pub const USERS_MAX: usize = 200_000;

/// The maximum length of free text that a host or a person puts into the state, such as a reason or a version string.
pub const TEXT_BYTES_MAX: usize = 1024;

/// The maximum size of one launch, counted as the number of runners times [`spec_bytes`].
pub const LAUNCH_BYTES_MAX: usize = 4 * 1024 * 1024;

/// [`USERS_MAX`], or its equivalent for the cluster's version.
pub(crate) fn users_max(state: &State) -> usize {
    if state.has_old_rule(OldRule::FirstLimits) { migration::limits::USERS_MAX } else { USERS_MAX }
}

/// Checks that a total of `runners` live runners is within the limit.
pub(crate) fn check_live_runner_count(state: &State, runners: usize) -> Result<(), Rejected> {
    let max = if state.has_old_rule(OldRule::FirstLimits) {
        migration::limits::RUNNERS_LIVE_MAX
    } else {
        RUNNERS_LIVE_MAX
    };
    if runners <= max {
        return Ok(());
    }
    Err(Rejected::new(
        Code::TooMany,
        format!("a cluster holds at most {max} runners that have not ended"),
        "wait until some runners end",
    ))
}

/// `text` truncated to [`TEXT_BYTES_MAX`] at a character boundary.
pub(crate) fn truncate_text(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()
}

/// Checks that a path is absolute and that the kernel would accept it.
pub(crate) fn check_path(field: &str, path: &str) -> Result<(), Rejected> {
    let advice = "give an absolute directory, for example /srv/app";
    if !path.starts_with('/') {
        return Err(Rejected::bad_argument(field, format!("{path:?} is not an absolute path"), advice));
    }
    if path.len() > PATH_BYTES_MAX || path.contains('\0') {
        let message = format!("the path is longer than {PATH_BYTES_MAX} bytes or holds a NUL byte");
        return Err(Rejected::bad_argument(field, message, advice));
    }
    Ok(())
}

/// Checks a command line. An empty command line is allowed: the runner then runs the project's default command or the host's
/// shell.
pub(crate) fn check_command(state: &State, field: &str, command: &[String]) -> Result<(), Rejected> {
    let advice = "give a program and its arguments after --";
    let reject = |message: String| Err(Rejected::bad_argument(field, message, advice));
    let (bytes_max, count_max) = spec_limits(state);
    check_size(field, "the number of arguments", command.len(), count_max)?;
    if command.first().is_some_and(String::is_empty) {
        return reject("the program's name is empty".into());
    }
    if command.iter().any(|argument| argument.contains('\0')) {
        return reject("an argument holds a NUL byte".into());
    }
    let lengths = || command.iter().map(String::len);
    check_size(field, "the command's length in bytes", lengths().sum(), bytes_max)?;
    check_size(field, "an argument's length in bytes", lengths().max().unwrap_or(0), ARGUMENT_BYTES_MAX)
}

/// [`SPEC_BYTES_MAX`] and [`ARGV_MAX`], or their equivalents for the cluster's version.
fn spec_limits(state: &State) -> (usize, usize) {
    if state.has_old_rule(OldRule::FirstLimits) {
        (migration::limits::SPEC_BYTES_MAX, migration::limits::ARGV_MAX)
    } else {
        (SPEC_BYTES_MAX, ARGV_MAX)
    }
}

/// Refuses a `size` above `max`. `field` names the request's field, and `quantity` tells the user what was measured.
fn check_size(field: &str, quantity: &str, size: usize, max: usize) -> Result<(), Rejected> {
    if size <= max {
        return Ok(());
    }
    let advice = "put large input into a file, and pass its name";
    Err(Rejected::bad_argument(field, format!("{quantity} is {size}, more than {max}"), advice))
}

/// Whether the length and the characters of `text` are valid for a label's key or value. The empty string passes.
pub(crate) fn is_label_text(text: &str) -> bool {
    let allowed = |b: u8| b.is_ascii_alphanumeric() | matches!(b, b'-' | b'_' | b'.' | b'/');
    // `fold` and `&` avoid short-circuiting, so that the compiler can check many bytes at once.
    text.len() <= crate::NAME_BYTES_MAX && text.bytes().fold(true, |all, byte| all & allowed(byte))
}

/// Checks the labels of a host or a launch.
pub(crate) fn check_labels(field: &str, labels: &Labels) -> Result<(), Rejected> {
    let advice = "labels are KEY=VALUE of letters, digits and - _ . /, at most 63 characters each";
    if labels.len() > LABELS_MAX {
        let message = format!("{} labels exceed the limit of {LABELS_MAX}", labels.len());
        return Err(Rejected::bad_argument(field, message, advice));
    }
    match labels.iter().find(|(key, value)| key.is_empty() || !is_label_text(key) || !is_label_text(value)) {
        Some((key, value)) => {
            let message = format!("{:?} is not a valid label", truncate_text(&format!("{key}={value}")));
            Err(Rejected::bad_argument(field, message, advice))
        }
        None => Ok(()),
    }
}

fn check_env(env: &[(String, String)]) -> Result<(), Rejected> {
    let is_invalid_name = |name: &str| name.is_empty() || name.contains(['=', '\0']);
    match env.iter().find(|(name, value)| is_invalid_name(name) || value.contains('\0')) {
        Some((name, _)) => {
            let message = format!("{:?} is not a valid environment variable", truncate_text(name));
            Err(Rejected::bad_argument("spec.env", message, "give NAME=VALUE without NUL bytes"))
        }
        None => Ok(()),
    }
}

/// The size that [`SPEC_BYTES_MAX`] limits: the arguments, the environment and, if the runner is a coding agent, the first
/// message to it.
#[must_use]
pub fn spec_bytes(spec: &RunnerSpec) -> usize {
    let argv: usize = spec.command.iter().map(|argument| argument.len() + 1).sum();
    let env: usize = spec.env.iter().map(|(name, value)| name.len() + value.len() + 2).sum();
    argv + env
        + spec.session.as_ref().map_or(0, |session| session.run.message.len() + session.instructions.len())
}

/// The option `--god REASON` exempts a launch from quotas. This is the maximum length of that reason, which must fit into the
/// audit log without being truncated.
const GOD_REASON_BYTES_MAX: usize = 200;

/// Checks a spec in which the project's defaults have been filled in.
pub(crate) fn check_spec(state: &State, spec: &RunnerSpec) -> Result<(), Rejected> {
    check_command(state, "spec.command", &spec.command)?;
    check_env(&spec.env)?;
    check_size(
        "spec.env",
        "the length of command and environment in bytes",
        spec_bytes(spec),
        spec_limits(state).0,
    )?;
    check_size("spec.env", "the number of variables", spec.env.len(), ARGV_MAX)?;
    let longest = spec.env.iter().map(|(name, value)| name.len() + 1 + value.len()).max();
    check_size("spec.env", "a variable's length in bytes", longest.unwrap_or(0), ARGUMENT_BYTES_MAX)?;
    check_path("spec.workdir", &spec.workdir)?;
    check_labels("spec.labels", &spec.labels)?;
    if spec.slots > SLOTS_MAX {
        let message = format!("{} slots exceed the limit of {SLOTS_MAX}", spec.slots);
        return Err(Rejected::bad_argument("spec.slots", message, "ask for fewer slots"));
    }
    if spec.exemption.len() > GOD_REASON_BYTES_MAX {
        let message = format!("the reason is longer than {GOD_REASON_BYTES_MAX} bytes");
        return Err(Rejected::bad_argument("spec.god", message, "shorten it"));
    }
    if !(-PRIORITY_MAX..=PRIORITY_MAX).contains(&spec.priority) {
        let message = format!("a priority is between -{PRIORITY_MAX} and {PRIORITY_MAX}");
        return Err(Rejected::bad_argument("spec.priority", message, "choose a priority in that range"));
    }
    check_policies(spec)
}

/// Refuses a spec that has both automatic restarts and `OnDisconnect::Keep`. With `Keep`, the runner keeps running when its host
/// loses contact with the cluster, so the cluster must never start a second copy elsewhere (rule P9).
fn check_policies(spec: &RunnerSpec) -> Result<(), Rejected> {
    if spec.restart != RestartPolicy::Never && spec.on_disconnect == OnDisconnect::Keep {
        let message = "a runner that restarts by itself cannot be kept when its host is lost";
        let advice = "set on_disconnect to `stop`, or set restart to `never`";
        return Err(Rejected::bad_argument("spec.on_disconnect", message, advice));
    }
    Ok(())
}

/// Checks the requested hold (rule P9). A hold of 0 selects the cluster's default. Any other hold must be at least as long as the
/// lease.
pub(crate) fn check_hold(spec: &RunnerSpec, cluster: &ClusterRecord) -> Result<(), Rejected> {
    let lease = &cluster.lease;
    if spec.hold_ms != 0 && !(lease.ttl_ms..=lease.hold_max_ms).contains(&spec.hold_ms) {
        let (hold, ttl, max) = (spec.hold_ms, lease.ttl_ms, lease.hold_max_ms);
        let message = format!("a hold of {hold} ms is not between {ttl} ms (the lease) and {max} ms");
        return Err(Rejected::bad_argument(
            "spec.hold_ms",
            message,
            "choose a hold in that range, or omit the hold",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn valid_spec() -> RunnerSpec {
        RunnerSpec { workdir: "/srv".into(), slots: 1, ..RunnerSpec::default() }
    }

    fn refusal_code_and_field(spec: &RunnerSpec) -> (Code, String) {
        let rejected = check_spec(&State::new(), spec).unwrap_err();
        (rejected.code, rejected.field.unwrap())
    }

    #[test]
    fn the_refusal_of_an_invalid_spec_names_the_invalid_field() {
        assert_eq!(check_spec(&State::new(), &valid_spec()), Ok(()));
        let cases = [
            (RunnerSpec { workdir: "srv".into(), ..valid_spec() }, "spec.workdir"),
            (RunnerSpec { workdir: format!("/{}", "x".repeat(4096)), ..valid_spec() }, "spec.workdir"),
            (RunnerSpec { command: vec![String::new()], ..valid_spec() }, "spec.command"),
            (RunnerSpec { command: vec!["a\0".into()], ..valid_spec() }, "spec.command"),
            (RunnerSpec { command: vec!["a".into(); ARGV_MAX + 1], ..valid_spec() }, "spec.command"),
            (RunnerSpec { env: vec![("A=B".into(), "c".into())], ..valid_spec() }, "spec.env"),
            (
                RunnerSpec { env: vec![("A".into(), "x".repeat(ARGUMENT_BYTES_MAX))], ..valid_spec() },
                "spec.env",
            ),
            (RunnerSpec { labels: Labels::from([("ä".into(), "b".into())]), ..valid_spec() }, "spec.labels"),
            (RunnerSpec { slots: SLOTS_MAX + 1, ..valid_spec() }, "spec.slots"),
        ];
        for (spec, field) in cases {
            assert_eq!(refusal_code_and_field(&spec), (Code::BadArgument, field.to_owned()));
        }
    }

    #[test]
    fn p9_a_restart_policy_requires_on_disconnect_stop() {
        let restart = RunnerSpec { restart: RestartPolicy::OnFailure, ..valid_spec() };
        assert_eq!(refusal_code_and_field(&restart), (Code::BadArgument, "spec.on_disconnect".to_owned()));
        assert_eq!(
            check_spec(&State::new(), &RunnerSpec { on_disconnect: OnDisconnect::Stop, ..restart }),
            Ok(())
        );
    }

    #[test]
    fn p22_the_limit_on_live_runners_rises_in_version_6() {
        for (version, max) in [(5, 200_000), (6, 1_200_000)] {
            let state = &crate::lab::lab_at_cluster_version(version).state;
            assert_eq!(check_live_runner_count(state, max), Ok(()));
            assert_eq!(check_live_runner_count(state, max + 1).unwrap_err().code, Code::TooMany);
        }
    }

    #[test]
    fn long_text_is_truncated_at_a_character_boundary() {
        assert_eq!(truncate_text("short"), "short");
        let long = "ä".repeat(TEXT_BYTES_MAX);
        assert_eq!(truncate_text(&long).len(), TEXT_BYTES_MAX);
    }
}
