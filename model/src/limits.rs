//! The size limits of commands and tables, each with its reason, and the functions with which commands check them.
//!
//! Some limits were raised in cluster version 6. An older cluster keeps the lower ones, so that old and new nodes accept the same entries.
//!
//! A *spec* is the description of what a runner runs. In the checks, `next` is the advice that a refusal gives to the user.

use crate::cluster::ClusterRecord;
use crate::command::VERSION_6;
use crate::host::Labels;
use crate::queue::PRIORITY_MAX;
use crate::reply::{Code, Rejected};
use crate::runner::{OnDisconnect, RestartPolicy, RunnerSpec};
use crate::state::State;

/// The most bytes of a runner's arguments and environment (rule P23 in docs/protocol.md). It is half of what a log entry or a network frame
/// can hold.
pub const SPEC_BYTES_MAX: usize = 512 * 1024;

/// The most arguments of a command, and also the most environment variables. Each adds some bytes on the wire.
pub const ARGV_MAX: usize = 16 * 1024;

/// [`SPEC_BYTES_MAX`] and [`ARGV_MAX`] before cluster version 6 (rule P22).
const SPEC_BOUNDS_BEFORE: (usize, usize) = (48 * 1024, 256);

/// Linux's MAX_ARG_STRLEN, without the final zero: the limit for one argument, and for one `NAME=VALUE`.
const WORD_BYTES_MAX: usize = 128 * 1024 - 1;

/// Linux' PATH_MAX.
pub const PATH_BYTES_MAX: usize = 4096;

/// The most labels of a host or of a launch. Each becomes a metric label and a table column.
pub const LABELS_MAX: usize = 32;

/// The most runners that one `FenceHost` or `ConfirmReboot` entry declares dead; further entries name the rest.
pub const COVERED_MAX: usize = 4096;

/// The longest maintenance, which is a planned absence of all nodes (rule P13). Longer work is better done node by node.
pub const MAINTENANCE_MS_MAX: u64 = 30 * 60 * 1000;

/// The most slots (units of capacity) of a host or a runner. One host holds at most some ten thousand idle sessions.
pub const SLOTS_MAX: u32 = 100_000;

/// The most live runners in a cluster: a million waiting ones, plus ten times the running ones of the largest intended cluster.
pub const RUNNERS_LIVE_MAX: usize = 1_200_000;

/// [`RUNNERS_LIVE_MAX`] before cluster version 6 (rule P22).
pub const RUNNERS_LIVE_MAX_BEFORE: usize = 200_000;

/// The most runners that one log entry kills. It is limited because no other entry or read is served meanwhile. The value is the most
/// that could be live in the first release.
pub const KILLED_MAX: usize = RUNNERS_LIVE_MAX_BEFORE;

/// The most projects. Each becomes a metric label.
pub const PROJECTS_MAX: usize = 10_000;

/// The most hosts, not counting removed ones.
pub const HOSTS_MAX: usize = 20_000;

/// The most forgotten hosts that a restored cluster waits for (rule P30). A host is forgotten if it joined after the backup was taken. Each
/// such host delays every runner that it might be running. Beyond this limit, further hosts are recorded only once some have rejoined.
pub const FORGOTTEN_MAX: usize = 256;

/// The most join tokens, including used and expired ones, which are kept for a day. The limit lets every host of the largest cluster join
/// twice in that day. A token takes 200 bytes.
pub const TOKENS_MAX: usize = 2 * HOSTS_MAX;

/// The most users. They are never deleted and take 500 bytes each; this allows a new user every minute for months.
pub const USERS_MAX: usize = 200_000;

/// [`USERS_MAX`] before cluster version 6 (rule P22).
pub const USERS_MAX_BEFORE: usize = 10_000;

/// The most bytes of free text that a host or a person adds to a row, such as a reason or a version.
pub const TEXT_BYTES_MAX: usize = 1024;

/// The most bytes that one launch may write: the number of runners times [`spec_bytes`].
pub const LAUNCH_BYTES_MAX: usize = 4 * 1024 * 1024;

/// [`USERS_MAX`], or its equivalent for the cluster's version.
pub(crate) fn users_max(cluster: Option<&ClusterRecord>) -> usize {
    match cluster {
        Some(cluster) if cluster.version >= VERSION_6 => USERS_MAX,
        _ => USERS_MAX_BEFORE,
    }
}

/// Checks that the cluster may have this many live runners, which are those that have not ended.
pub(crate) fn check_live(state: &State, runners: usize) -> Result<(), Rejected> {
    let (max, next) = match state.is_at(VERSION_6) {
        true => (RUNNERS_LIVE_MAX, "wait until some runners end"),
        false => (
            RUNNERS_LIVE_MAX_BEFORE,
            "wait until some runners end; the limit rises after `stratavore cluster finalize`",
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
pub(crate) fn truncate_text(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()
}

/// Checks that a path is absolute and that the kernel would accept it.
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

/// Checks a command line. It may be empty; the project's command or the host's shell is used then.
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

/// [`SPEC_BYTES_MAX`] and [`ARGV_MAX`], or their equivalents for the cluster's version.
fn spec_bounds(state: &State) -> (usize, usize) {
    if state.is_at(VERSION_6) { (SPEC_BYTES_MAX, ARGV_MAX) } else { SPEC_BOUNDS_BEFORE }
}

/// Refuses a `size` above `max`. `field` names the request's field, and `what` names the quantity in the message.
fn check_size(state: &State, field: &str, what: &str, size: usize, max: usize) -> Result<(), Rejected> {
    if size <= max {
        return Ok(());
    }
    let more =
        if state.is_at(VERSION_6) { "" } else { "; the limit rises after `stratavore cluster finalize`" };
    let next = format!("put large input into a file, and pass its name{more}");
    Err(Rejected::bad_argument(field, format!("{what} is {size}, more than {max}"), next))
}

pub(crate) fn is_label_text(text: &str) -> bool {
    let allowed = |b: u8| b.is_ascii_alphanumeric() | matches!(b, b'-' | b'_' | b'.' | b'/');
    // `fold` and `&` avoid short-circuiting, so that the compiler can check many bytes at once.
    text.len() <= crate::NAME_BYTES_MAX && text.bytes().fold(true, |all, byte| all & allowed(byte))
}

/// Validates labels for a host.
pub(crate) fn check_labels(field: &str, labels: &Labels) -> Result<(), Rejected> {
    let next = "labels are KEY=VALUE of letters, digits and - _ . /, at most 63 characters each";
    if labels.len() > LABELS_MAX {
        let message = format!("{} labels exceed the limit of {LABELS_MAX}", labels.len());
        return Err(Rejected::bad_argument(field, message, next));
    }
    match labels.iter().find(|(key, value)| key.is_empty() || !is_label_text(key) || !is_label_text(value)) {
        Some((key, value)) => {
            let message = format!("{:?} is not a valid label", truncate_text(&format!("{key}={value}")));
            Err(Rejected::bad_argument(field, message, next))
        }
        None => Ok(()),
    }
}

fn check_env(env: &[(String, String)]) -> Result<(), Rejected> {
    let bad_name = |name: &str| name.is_empty() || name.contains(['=', '\0']);
    match env.iter().find(|(name, value)| bad_name(name) || value.contains('\0')) {
        Some((name, _)) => {
            let message = format!("{:?} is not a valid environment variable", truncate_text(name));
            Err(Rejected::bad_argument("spec.env", message, "give NAME=VALUE without NUL bytes"))
        }
        None => Ok(()),
    }
}

/// The bytes of the arguments, the environment and a session's first message, which [`SPEC_BYTES_MAX`] limits.
#[must_use]
pub fn spec_bytes(spec: &RunnerSpec) -> usize {
    let argv: usize = spec.command.iter().map(|argument| argument.len() + 1).sum();
    let env: usize = spec.env.iter().map(|(name, value)| name.len() + value.len() + 2).sum();
    argv + env + spec.session.as_ref().map_or(0, |session| session.message.len())
}

/// The most bytes of the reason given with `--god`, which exempts a launch from quotas. The audit log must hold all of it.
const GOD_BYTES_MAX: usize = 200;

/// Checks a spec in which the project's defaults have been filled in.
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
        let message = format!("{} slots exceed the limit of {SLOTS_MAX}", spec.slots);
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

/// Refuses a restart policy together with `OnDisconnect::Keep`. Such a runner keeps running when its host loses contact, and so must never
/// be replaced (rule P9).
fn check_policies(spec: &RunnerSpec) -> Result<(), Rejected> {
    if spec.restart != RestartPolicy::Never && spec.on_disconnect == OnDisconnect::Keep {
        let message = "a runner that restarts by itself cannot be kept when its host is lost";
        let next = "ask for on_disconnect stop, or for restart never";
        return Err(Rejected::bad_argument("spec.on_disconnect", message, next));
    }
    Ok(())
}

/// Checks the requested hold, which is how long the runner may run without contact to the leader (rule P9). 0 asks for the cluster's
/// default.
pub(crate) fn check_hold(spec: &RunnerSpec, cluster: &ClusterRecord) -> Result<(), Rejected> {
    let lease = &cluster.lease;
    if spec.hold_ms != 0 && !(lease.ttl_ms..=lease.hold_max_ms).contains(&spec.hold_ms) {
        let (hold, ttl, max) = (spec.hold_ms, lease.ttl_ms, lease.hold_max_ms);
        let message = format!("a hold of {hold} ms is not between the lease, {ttl} ms, and {max} ms");
        return Err(Rejected::bad_argument("spec.hold_ms", message, "choose one in that range, or omit it"));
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
    fn p9_a_restart_policy_requires_on_disconnect_stop() {
        let restart = RunnerSpec { restart: RestartPolicy::OnFailure, ..good() };
        assert_eq!(refused(&restart), (Code::BadArgument, "spec.on_disconnect".to_owned()));
        assert_eq!(
            check_spec(&State::new(), &RunnerSpec { on_disconnect: OnDisconnect::Stop, ..restart }),
            Ok(())
        );
    }

    #[test]
    fn p22_the_limit_on_live_runners_rises_in_version_6() {
        for (version, max) in [(crate::command::FIRST_RELEASE, 200_000), (VERSION_6, 1_200_000)] {
            let state = &crate::lab::founded_at(version).state;
            assert_eq!(check_live(state, max), Ok(()));
            assert_eq!(check_live(state, max + 1).unwrap_err().code, Code::TooMany);
        }
    }

    #[test]
    fn long_text_is_cut_at_a_character() {
        assert_eq!(truncate_text("kurz"), "kurz");
        let long = "ä".repeat(TEXT_BYTES_MAX);
        assert_eq!(truncate_text(&long).len(), TEXT_BYTES_MAX);
    }
}
