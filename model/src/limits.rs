//! Limits on what a command may carry, each with its rationale, and their checks.

use crate::cluster::ClusterRecord;
use crate::command::REVISED_SINCE;
use crate::host::Labels;
use crate::queue::PRIORITY_MAX;
use crate::reply::{Code, Rejected};
use crate::runner::{OnDisconnect, RestartPolicy, RunnerSpec};
use crate::state::State;

/// argv + environment of a runner (P23): half of what an entry and a frame hold.
pub const SPEC_BYTES_MAX: usize = 512 * 1024;

/// Maximum arguments of a command, and maximum variables: each adds some bytes on the wire.
pub const ARGV_MAX: usize = 16 * 1024;

/// The previous two limits before cluster version 6 (P22).
const SPEC_BOUNDS_BEFORE: (usize, usize) = (48 * 1024, 256);

/// Linux's MAX_ARG_STRLEN, without the final zero: the limit for one argument, and for one `NAME=VALUE`.
const WORD_BYTES_MAX: usize = 128 * 1024 - 1;

/// Linux' PATH_MAX.
pub const PATH_BYTES_MAX: usize = 4096;

/// Labels of a host or a requirement: each is a metric label and a table column somewhere.
pub const LABELS_MAX: usize = 32;

/// Epochs that one fence or one confirmed reboot names; further entries name the rest.
pub const COVERED_MAX: usize = 4096;

/// P13: the longest planned absence of the control plane; longer work is better done node by node.
pub const MAINTENANCE_MS_MAX: u64 = 30 * 60 * 1000;

/// Slots of a host or a runner: one host holds at most some ten thousand idle sessions.
pub const SLOTS_MAX: u32 = 100_000;

/// Maximum live runners in the whole cluster: a million waiting, plus ten times the largest farm aimed at.
pub const RUNNERS_LIVE_MAX: usize = 1_200_000;

/// The same before cluster version 6 (P22).
pub const RUNNERS_LIVE_MAX_BEFORE: usize = 200_000;

/// Maximum runners that one entry kills, since nothing else is applied or read meanwhile. No kill in the first release was larger.
pub const KILLED_MAX: usize = RUNNERS_LIVE_MAX_BEFORE;

/// Projects; every one is a metric label.
pub const PROJECTS_MAX: usize = 10_000;

/// Hosts that are not removed.
pub const HOSTS_MAX: usize = 20_000;

/// P30: maximum forgotten hosts that are waited for after a recovery. Each one holds back every runner that any of them may run, so more
/// are recorded only when some of these have rejoined.
pub const FORGOTTEN_MAX: usize = 256;

/// Maximum tokens, including used and expired ones until they are trimmed: enough for every host of the largest farm to join twice
/// within the day that they are kept. 200 bytes each.
pub const TOKENS_MAX: usize = 2 * HOSTS_MAX;

/// Maximum users, which are kept permanently: a login a minute for months, 500 bytes each.
pub const USERS_MAX: usize = 200_000;

/// The same before cluster version 6 (P22).
pub const USERS_MAX_BEFORE: usize = 10_000;

/// Text that a host or a person adds to a record (reasons, versions, feature words).
pub const TEXT_BYTES_MAX: usize = 1024;

/// Rows that one launch may write: count x spec.
pub const LAUNCH_BYTES_MAX: usize = 4 * 1024 * 1024;

/// [`USERS_MAX`], or its equivalent for the cluster's version.
pub(crate) fn users_max(cluster: Option<&ClusterRecord>) -> usize {
    match cluster {
        Some(cluster) if cluster.version >= REVISED_SINCE => USERS_MAX,
        _ => USERS_MAX_BEFORE,
    }
}

/// Whether the cluster may have this many live runners.
pub(crate) fn check_live(state: &State, runners: usize) -> Result<(), Rejected> {
    let (max, next) = match state.is_at(REVISED_SINCE) {
        true => (RUNNERS_LIVE_MAX, "wait until some end"),
        false => (
            RUNNERS_LIVE_MAX_BEFORE,
            "wait until some end; more is possible after `stratavore cluster finalize`",
        ),
    };
    if runners <= max {
        return Ok(());
    }
    Err(Rejected::new(
        Code::TooMany,
        format!("a cluster holds at most {max} runners that have not ended"),
        next,
    ))
}

/// `text` truncated to [`TEXT_BYTES_MAX`] at a character boundary.
pub(crate) fn bounded(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()
}

/// An absolute path that an `exec` can take.
pub(crate) fn check_path(field: &str, path: &str) -> Result<(), Rejected> {
    let next = "give an absolute directory, for example /srv/app";
    if !path.starts_with('/') {
        return Err(Rejected::bad_argument(field, format!("{path:?} is not an absolute path"), next));
    }
    if path.len() > PATH_BYTES_MAX || path.contains('\0') {
        let message = format!("the path is longer than {PATH_BYTES_MAX} bytes or holds a NUL byte");
        return Err(Rejected::bad_argument(field, message, next));
    }
    Ok(())
}

/// An argv, which may be empty (then something else supplies it).
pub(crate) fn check_command(state: &State, field: &str, command: &[String]) -> Result<(), Rejected> {
    let next = "give a program and its arguments after --";
    let bad = |message: String| Err(Rejected::bad_argument(field, message, next));
    let (bytes_max, count_max) = spec_bounds(state);
    check_size(state, field, "the number of arguments", command.len(), count_max)?;
    if command.first().is_some_and(String::is_empty) {
        return bad("the program's name is empty".into());
    }
    if command.iter().any(|argument| argument.contains('\0')) {
        return bad("an argument holds a NUL byte".into());
    }
    let lengths = || command.iter().map(String::len);
    check_size(state, field, "the command's length in bytes", lengths().sum(), bytes_max)?;
    check_size(state, field, "an argument's length in bytes", lengths().max().unwrap_or(0), WORD_BYTES_MAX)
}

fn spec_bounds(state: &State) -> (usize, usize) {
    if state.is_at(REVISED_SINCE) { (SPEC_BYTES_MAX, ARGV_MAX) } else { SPEC_BOUNDS_BEFORE }
}

fn check_size(state: &State, field: &str, what: &str, size: usize, max: usize) -> Result<(), Rejected> {
    if size <= max {
        return Ok(());
    }
    let more = if state.is_at(REVISED_SINCE) {
        ""
    } else {
        "; more is possible after `stratavore cluster finalize`"
    };
    let next = format!("put large input into a file, and pass its name{more}");
    Err(Rejected::bad_argument(field, format!("{what} is {size}, more than {max}"), next))
}

pub(crate) fn is_label_text(text: &str) -> bool {
    let allowed = |b: u8| b.is_ascii_alphanumeric() | matches!(b, b'-' | b'_' | b'.' | b'/');
    // No short-circuiting, so that many bytes are checked at a time.
    text.len() <= crate::NAME_BYTES_MAX && text.bytes().fold(true, |all, byte| all & allowed(byte))
}

/// Validates labels for a host.
pub(crate) fn check_labels(field: &str, labels: &Labels) -> Result<(), Rejected> {
    let next = "labels are KEY=VALUE of letters, digits and - _ . /, at most 63 characters each";
    if labels.len() > LABELS_MAX {
        let message = format!("{} labels are more than {LABELS_MAX}", labels.len());
        return Err(Rejected::bad_argument(field, message, next));
    }
    match labels.iter().find(|(key, value)| key.is_empty() || !is_label_text(key) || !is_label_text(value)) {
        Some((key, value)) => {
            let message = format!("{:?} is not a valid label", bounded(&format!("{key}={value}")));
            Err(Rejected::bad_argument(field, message, next))
        }
        None => Ok(()),
    }
}

fn check_env(env: &[(String, String)]) -> Result<(), Rejected> {
    let bad_name = |name: &str| name.is_empty() || name.contains(['=', '\0']);
    match env.iter().find(|(name, value)| bad_name(name) || value.contains('\0')) {
        Some((name, _)) => {
            let message = format!("{:?} is not a valid environment variable", bounded(name));
            Err(Rejected::bad_argument("spec.env", message, "give NAME=VALUE without NUL bytes"))
        }
        None => Ok(()),
    }
}

/// Bytes of argv and environment, as P23 counts them.
#[must_use]
pub fn spec_bytes(spec: &RunnerSpec) -> usize {
    let argv: usize = spec.command.iter().map(|argument| argument.len() + 1).sum();
    let env: usize = spec.env.iter().map(|(name, value)| name.len() + value.len() + 2).sum();
    argv + env + spec.session.as_ref().map_or(0, |session| session.message.len())
}

/// Size limit for the reason of `--god`, so that the audit log holds all of it.
const GOD_BYTES_MAX: usize = 200;

/// A spec with its project's defaults filled in.
pub(crate) fn check_spec(state: &State, spec: &RunnerSpec) -> Result<(), Rejected> {
    check_command(state, "spec.command", &spec.command)?;
    check_env(&spec.env)?;
    check_size(
        state,
        "spec.env",
        "the length of command and environment in bytes",
        spec_bytes(spec),
        spec_bounds(state).0,
    )?;
    check_size(state, "spec.env", "the number of variables", spec.env.len(), ARGV_MAX)?;
    let longest = spec.env.iter().map(|(name, value)| name.len() + 1 + value.len()).max();
    check_size(state, "spec.env", "a variable's length in bytes", longest.unwrap_or(0), WORD_BYTES_MAX)?;
    check_path("spec.workdir", &spec.workdir)?;
    check_labels("spec.labels", &spec.labels)?;
    if spec.slots > SLOTS_MAX {
        let message = format!("{} slots are more than {SLOTS_MAX}", spec.slots);
        return Err(Rejected::bad_argument("spec.slots", message, "ask for fewer slots"));
    }
    if spec.god.len() > GOD_BYTES_MAX {
        let message = format!("the reason is longer than {GOD_BYTES_MAX} bytes");
        return Err(Rejected::bad_argument("spec.god", message, "shorten it"));
    }
    if !(-PRIORITY_MAX..=PRIORITY_MAX).contains(&spec.priority) {
        let message = format!("a priority is between -{PRIORITY_MAX} and {PRIORITY_MAX}");
        return Err(Rejected::bad_argument("spec.priority", message, "choose one between"));
    }
    check_policies(spec)
}

/// A runner that restarts automatically must be replaceable (P9).
fn check_policies(spec: &RunnerSpec) -> Result<(), Rejected> {
    if spec.restart != RestartPolicy::Never && spec.on_disconnect == OnDisconnect::Keep {
        let message = "a runner that restarts by itself cannot be kept when its host is lost";
        let next = "ask for on_disconnect stop, or for restart never";
        return Err(Rejected::bad_argument("spec.on_disconnect", message, next));
    }
    Ok(())
}

/// P9: checks the hold that a launch requests against the cluster's limits. 0 = the cluster's default.
pub(crate) fn check_hold(spec: &RunnerSpec, cluster: &ClusterRecord) -> Result<(), Rejected> {
    let lease = &cluster.lease;
    if spec.hold_ms != 0 && !(lease.ttl_ms..=lease.hold_max_ms).contains(&spec.hold_ms) {
        let (hold, ttl, max) = (spec.hold_ms, lease.ttl_ms, lease.hold_max_ms);
        let message = format!("a hold of {hold} ms is not between the lease, {ttl} ms, and {max} ms");
        return Err(Rejected::bad_argument("spec.hold_ms", message, "choose one between, or leave it out"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn good() -> RunnerSpec {
        RunnerSpec { workdir: "/srv".into(), slots: 1, ..RunnerSpec::default() }
    }

    fn refused(spec: &RunnerSpec) -> (Code, String) {
        let rejected = check_spec(&State::new(), spec).unwrap_err();
        (rejected.code, rejected.field.unwrap())
    }

    #[test]
    fn each_bound_names_its_field() {
        assert_eq!(check_spec(&State::new(), &good()), Ok(()));
        let cases = [
            (RunnerSpec { workdir: "srv".into(), ..good() }, "spec.workdir"),
            (RunnerSpec { workdir: format!("/{}", "x".repeat(4096)), ..good() }, "spec.workdir"),
            (RunnerSpec { command: vec![String::new()], ..good() }, "spec.command"),
            (RunnerSpec { command: vec!["a\0".into()], ..good() }, "spec.command"),
            (RunnerSpec { command: vec!["a".into(); ARGV_MAX + 1], ..good() }, "spec.command"),
            (RunnerSpec { env: vec![("A=B".into(), "c".into())], ..good() }, "spec.env"),
            (RunnerSpec { env: vec![("A".into(), "x".repeat(WORD_BYTES_MAX))], ..good() }, "spec.env"),
            (RunnerSpec { labels: Labels::from([("ä".into(), "b".into())]), ..good() }, "spec.labels"),
            (RunnerSpec { slots: SLOTS_MAX + 1, ..good() }, "spec.slots"),
        ];
        for (spec, field) in cases {
            assert_eq!(refused(&spec), (Code::BadArgument, field.to_owned()));
        }
    }

    #[test]
    fn p9_a_restart_policy_goes_with_stop_only() {
        let restart = RunnerSpec { restart: RestartPolicy::OnFailure, ..good() };
        assert_eq!(refused(&restart), (Code::BadArgument, "spec.on_disconnect".to_owned()));
        assert_eq!(
            check_spec(&State::new(), &RunnerSpec { on_disconnect: OnDisconnect::Stop, ..restart }),
            Ok(())
        );
    }

    #[test]
    fn p22_a_million_can_wait_from_version_6_on() {
        for (version, max) in [(crate::command::FIRST_RELEASE, 200_000), (REVISED_SINCE, 1_200_000)] {
            let state = &crate::lab::founded_at(version).state;
            assert_eq!(check_live(state, max), Ok(()));
            assert_eq!(check_live(state, max + 1).unwrap_err().code, Code::TooMany);
        }
    }

    #[test]
    fn long_text_is_cut_at_a_character() {
        assert_eq!(bounded("kurz"), "kurz");
        let long = "ä".repeat(TEXT_BYTES_MAX);
        assert_eq!(bounded(&long).len(), TEXT_BYTES_MAX);
    }
}
