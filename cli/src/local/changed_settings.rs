//! Warns of settings that `up` cannot apply to a cluster that exists or runs already.

use std::collections::{BTreeMap, BTreeSet};

use stratavore_settings::{Sources, write};

use super::Layout;
use super::record::LocalClusterRecord;
use crate::args::UpArgs;
use crate::view;

/// Has the settings with which the running cluster was started.
const FILE: &str = "started-with.json";

/// The variables that set a configuration key.
pub(super) fn overrides() -> impl Iterator<Item = (String, String)> {
    let variables =
        std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    variables.filter(|(name, _)| name.starts_with("STRATAVORE_") && name.contains("__"))
}

/// A hash for each configuration file and variable, since they can hold passwords.
fn current() -> BTreeMap<String, String> {
    // The members run in another directory.
    let files = Sources::new(None).search.into_iter().filter(|path| path.is_absolute());
    let files = files.filter_map(|path| Some((path.display().to_string(), std::fs::read(path).ok()?)));
    let all = files.chain(overrides().map(|(name, value)| (name, value.into_bytes())));
    all.map(|(name, content)| (name, stratavore_journal::names::with_content_hash("", &content))).collect()
}

/// Call it before the supervisor is started.
pub(crate) fn warn(layout: &Layout, record: &LocalClusterRecord, args: &UpArgs) {
    let flags = ignored_flags(record, args);
    if !flags.is_empty() {
        view::print_message(&format!(
            "warning: ignoring {}, because an existing cluster keeps its address and ports",
            flags.join(", ")
        ));
    }
    let path = layout.root().join(FILE);
    let current = current();
    if record.live_supervisor().is_none() {
        write::replace_private(&path, &serde_json::to_vec(&current).unwrap_or_default()).ok();
        return;
    }
    let started = std::fs::read(path)
        .ok()
        .and_then(|json| serde_json::from_slice::<BTreeMap<String, String>>(&json).ok());
    let Some(started) = started else { return };
    let changed = BTreeSet::from_iter(
        started.keys().chain(current.keys()).filter(|name| started.get(*name) != current.get(*name)).cloned(),
    );
    if !changed.is_empty() {
        view::print_message(&format!(
            "warning: the running cluster does not have your changes to {}; to apply them, run `stratavore down`, which stops all tasks, and then `stratavore up`",
            Vec::from_iter(changed).join(", ")
        ));
    }
}

fn ignored_flags(record: &LocalClusterRecord, args: &UpArgs) -> Vec<&'static str> {
    let Some(ports) = record.nodes.first().and_then(|node| node.ports) else { return Vec::new() };
    let flags = [
        ("--grpc-port", args.ports.grpc_port, ports.grpc),
        ("--quic-port", args.ports.quic_port, ports.quic),
        ("--raft-port", args.ports.raft_port, ports.raft),
        ("--join-port", args.ports.join_port, ports.join),
        ("--metrics-port", args.ports.metrics_port, ports.metrics),
    ];
    let differing = flags.into_iter().filter(|(_, asked, used)| asked.is_some_and(|asked| asked != *used));
    let has_other_address = args.listen != record.listen && args.listen != UpArgs::default().listen;
    differing.map(|(flag, ..)| flag).chain(has_other_address.then_some("--listen")).collect()
}
