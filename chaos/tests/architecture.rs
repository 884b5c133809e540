//! Checks the stated architecture rules: what crates may not know about, and what may not be in the tree. See ARCHITECTURE.md.

#![allow(clippy::unwrap_used, reason = "the lint's exemption for tests misses their builders")]

#[path = "architecture/protocol.rs"]
mod protocol;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use cargo_metadata::{Metadata, MetadataCommand, Node, PackageId};

const PREFIX: &str = "stratavore-";

/// The exact workspace dependencies of each crate, including those of its tests. No crate depends on the last two, which
/// test the others. The tests of any crate may use `needs`.
const EDGES: [(&str, &[&str]); 33] = [
    ("needs", &[]),
    ("suite", &[]),
    ("check-status", &[]),
    ("model", &["check-status"]),
    ("proto", &["check-status"]),
    ("certs", &[]),
    ("settings", &[]),
    ("screen", &[]),
    ("adapter", &[]),
    ("checkpoint", &["settings", "test-report"]),
    ("store", &[]),
    ("outbound", &["settings"]),
    ("signon", &["outbound"]),
    ("preview", &["proto"]),
    ("commands", &[]),
    ("test-report", &["commands"]),
    ("forge", &["outbound", "settings"]),
    ("test-forge", &["forge"]),
    ("contributions", &["checkpoint", "forge", "journal", "model", "settings"]),
    ("journal", &["checkpoint", "proto", "test-report"]),
    ("stub", &["adapter"]),
    ("launch", &["adapter", "proto"]),
    ("proxy", &["adapter", "proto", "settings"]),
    ("join", &["certs", "proto", "settings"]),
    ("servers", &["settings"]),
    ("proposal", &["commands", "settings"]),
    ("scheduler", &["model"]),
    ("raft", &["model", "proto"]),
    (
        "node",
        &[
            "adapter",
            "certs",
            "checkpoint",
            "join",
            "journal",
            "launch",
            "outbound",
            "forge",
            "model",
            "proto",
            "contributions",
            "raft",
            "scheduler",
            "settings",
            "signon",
            "preview",
            "store",
        ],
    ),
    (
        "agent",
        &[
            "adapter",
            "certs",
            "checkpoint",
            "join",
            "journal",
            "proposal",
            "proto",
            "proxy",
            "screen",
            "settings",
            "test-report",
        ],
    ),
    (
        "cli",
        &[
            "adapter",
            "certs",
            "checkpoint",
            "join",
            "journal",
            "launch",
            "outbound",
            "preview",
            "proposal",
            "proto",
            "screen",
            "servers",
            "settings",
            "test-report",
        ],
    ),
    (
        "chaos",
        &["certs", "join", "proto", "screen", "servers", "settings", "stub", "test-forge", "test-report"],
    ),
    (
        "sim",
        &[
            "adapter",
            "agent",
            "certs",
            "checkpoint",
            "cli",
            "forge",
            "contributions",
            "journal",
            "model",
            "node",
            "proposal",
            "proto",
            "proxy",
            "raft",
            "scheduler",
            "screen",
            "settings",
            "test-report",
            "store",
        ],
    ),
];

/// The modules of `node`, from the bottom up. A module uses only those before it.
const NODE_LAYERS: [&str; 6] = [
    "limits tasks exit gate pace paged outcomes changes prices convert time_zone cron propose term config spending error persons forges data_dir storage",
    "hub identity listen peer address hosts health project_file join",
    "history notify sign_on sessions backups contributions leader link",
    "api",
    "web grpc monitoring",
    "server program sans_io",
];

/// The same for `agent`. A submodule that is named here has its own place, apart from its parent's.
const AGENT_LAYERS: [&str; 5] = [
    "config epoch machine program::failure program::systemd data_dir::lock data_dir::LOCK link::http_proxy link::route",
    "supervisor shim runner data_dir",
    "egress isolation event_loop::registry sessions",
    "event_loop streams link",
    "program sans_io",
];

/// The longest allowed source file, in lines other than comments and tests.
const LINES_MAX: usize = 500;

static METADATA: LazyLock<Metadata> = LazyLock::new(|| {
    MetadataCommand::new()
        .manifest_path(root().join("Cargo.toml"))
        .other_options(["--locked".to_owned(), "--filter-platform=x86_64-unknown-linux-gnu".to_owned()])
        .exec()
        .unwrap()
});

/// Reads the metadata of the workspace members only, which takes a tenth of the time.
static MEMBERS: LazyLock<Metadata> = LazyLock::new(|| {
    MetadataCommand::new().manifest_path(root().join("Cargo.toml")).no_deps().exec().unwrap()
});

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

/// Maps each member's name, without the prefix, to its node in the dependency graph.
fn members() -> BTreeMap<String, &'static Node> {
    let graph = METADATA.resolve.as_ref().unwrap();
    METADATA
        .workspace_packages()
        .into_iter()
        .map(|package| {
            let name = package
                .name
                .strip_prefix(PREFIX)
                .unwrap_or_else(|| panic!("crate {} lacks {PREFIX}", package.name));
            (name.to_owned(), graph.nodes.iter().find(|node| node.id == package.id).unwrap())
        })
        .collect()
}

fn name_of(id: &PackageId) -> &'static str {
    METADATA[id].name.as_str()
}

/// Directories of all members, relative to the root.
fn directories() -> Vec<PathBuf> {
    let directory = |package: &cargo_metadata::Package| {
        package.manifest_path.parent().unwrap().as_std_path().strip_prefix(root()).unwrap().to_owned()
    };
    MEMBERS.workspace_packages().into_iter().map(directory).collect()
}

/// The name and version of `crates` and of everything linked into them on Linux. Uses `cargo tree`, which knows which
/// features are enabled; the graph from `cargo metadata` also includes disabled optional dependencies.
fn closure(crates: &[&str]) -> BTreeSet<(String, String)> {
    let packages = crates.iter().map(|name| format!("--package={PREFIX}{name}"));
    let output = Command::new(env!("CARGO"))
        .current_dir(root())
        .args([
            "tree",
            "--locked",
            "--edges=normal",
            "--target=x86_64-unknown-linux-gnu",
            "--prefix=none",
            "--format={p}",
        ])
        .args(packages)
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let mut found = BTreeSet::new();
    for line in String::from_utf8(output.stdout).unwrap().lines() {
        let mut words = line.split(' ');
        if let (Some(name), Some(version)) = (words.next(), words.next()) {
            found.insert((name.to_owned(), version.to_owned()));
        }
    }
    assert!(found.len() >= crates.len(), "{found:?}");
    found
}

#[track_caller]
fn assert_absent(crates: &[&str], banned: &[&str]) {
    let linked = closure(crates);
    let found: Vec<_> = linked.iter().filter(|(name, _)| banned.contains(&name.as_str())).collect();
    assert!(found.is_empty(), "{crates:?} must not depend on {found:?}");
}

#[test]
fn crates_have_exactly_the_allowed_dependencies() {
    let members = members();
    let expected: BTreeSet<&str> = EDGES.iter().map(|(name, _)| *name).collect();
    assert_eq!(members.keys().map(String::as_str).collect::<BTreeSet<_>>(), expected);
    for (name, allowed) in EDGES {
        let siblings = members[name].deps.iter().filter_map(|dep| name_of(&dep.pkg).strip_prefix(PREFIX));
        assert_eq!(
            siblings.filter(|sibling| *sibling != "needs").collect::<BTreeSet<_>>(),
            allowed.iter().copied().collect(),
            "workspace dependencies of {name}"
        );
    }
}

#[test]
fn the_pure_crates_have_no_runtime_clock_or_randomness() {
    let banned = [
        "tokio",
        "mio",
        "async-std",
        "smol",
        "futures",
        "rand",
        "rand_core",
        "getrandom",
        "fastrand",
        "chrono",
        "jiff",
        "time",
        "humantime",
        "rustix",
        "nix",
        "tempfile",
        "tracing",
        "openraft",
        "rocksdb",
        "prost",
        "tonic",
    ];
    assert_absent(&["model", "scheduler"], &banned);
}

#[test]
fn crates_outside_the_control_plane_do_not_link_its_state_or_storage() {
    let banned =
        ["stratavore-model", "stratavore-raft", "stratavore-scheduler", "openraft", "rocksdb", "bincode"];
    assert_absent(&["agent", "cli", "proto", "certs", "settings", "chaos"], &banned);
}

#[test]
fn no_program_links_what_only_tests_need() {
    assert_absent(&["node", "agent", "cli"], &["stratavore-needs"]);
}

#[test]
fn only_the_raft_crate_depends_on_storage_and_consensus_libraries() {
    for (dependency, owner) in [("openraft", "raft"), ("rocksdb", "raft"), ("bincode", "raft")] {
        let users: Vec<_> = members()
            .into_iter()
            .filter(|(_, node)| node.deps.iter().any(|dep| name_of(&dep.pkg) == dependency))
            .map(|(name, _)| name)
            .collect();
        assert_eq!(users, [owner], "crates that depend directly on {dependency}");
    }
}

#[test]
fn there_is_one_tls_provider_and_one_version_of_each_core_library() {
    let all: Vec<&str> = EDGES.iter().map(|(name, _)| *name).collect();
    assert_absent(&all, &["ring", "openssl", "openssl-sys", "native-tls", "boring"]);
    let linked = closure(&all);
    for single in [
        "tokio",
        "rustls",
        "aws-lc-rs",
        "prost",
        "hyper",
        "http",
        "tonic",
        "quinn",
        "tower",
        "rocksdb",
        "serde",
    ] {
        let versions: Vec<_> =
            linked.iter().filter(|(name, _)| name == single).map(|(_, version)| version).collect();
        assert_eq!(versions.len(), 1, "{single} is linked in versions {versions:?}");
    }
}

/// A line of a source file of the workspace.
struct Line {
    file: String,
    number: usize,
    /// The line without comments and without the contents of string literals.
    code: String,
}

/// Paths of the Rust files of all workspace members, relative to the root. Without `with_tests`, only those below `src`.
fn files(with_tests: bool) -> BTreeSet<PathBuf> {
    let mut found = BTreeSet::new();
    let mut pending = directories();
    if !with_tests {
        pending.iter_mut().for_each(|directory| directory.push("src"));
    }
    while let Some(dir) = pending.pop() {
        for entry in root().join(&dir).read_dir().unwrap() {
            let entry = entry.unwrap();
            let path = dir.join(entry.file_name());
            if entry.file_type().unwrap().is_dir() {
                pending.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                found.insert(path);
            }
        }
    }
    assert!(found.len() > 50, "the walk found only {found:?}");
    found
}

fn lines() -> Vec<Line> {
    let mut lines = Vec::new();
    for path in files(false) {
        let text = std::fs::read_to_string(root().join(&path)).unwrap();
        for (index, line) in text.lines().enumerate() {
            let code = code_of(line);
            lines.push(Line { file: path.display().to_string(), number: index + 1, code });
        }
    }
    lines
}

fn code_of(line: &str) -> String {
    if line.trim_start().starts_with("//") {
        return String::new();
    }
    let line = line.split(" // ").next().unwrap_or(line);
    line.split('"').step_by(2).collect::<Vec<_>>().join("\"\"")
}

/// Whether `word` occurs in `code` as a whole word.
fn names_word(code: &str, word: &str) -> bool {
    let is_part = |c: char| c.is_alphanumeric() || c == '_';
    code.match_indices(word)
        .any(|(at, _)| !code[..at].ends_with(is_part) && !code[at + word.len()..].starts_with(is_part))
}

fn files_with(word: &str) -> BTreeSet<String> {
    lines().into_iter().filter(|line| names_word(&line.code, word)).map(|line| line.file).collect()
}

#[test]
fn a_module_of_the_node_uses_only_those_below_it() {
    assert_layered("node/src", &NODE_LAYERS);
}

#[test]
fn a_module_of_the_agent_uses_only_those_below_it() {
    assert_layered("agent/src", &AGENT_LAYERS);
}

#[track_caller]
fn assert_layered(source_dir: &str, layers: &[&str]) {
    let order: Vec<_> = layers.iter().flat_map(|layer| layer.split(' ')).collect();
    let place = |path: &str| {
        let is_word = |letter: char| letter.is_alphanumeric() || letter == '_';
        let contains =
            |module: &str| path.trim().strip_prefix(module).is_some_and(|rest| !rest.starts_with(is_word));
        (0..order.len()).filter(|at| contains(order[*at])).max_by_key(|at| order[*at].len())
    };
    let mut upward = Vec::new();
    for path in files(false).iter().filter(|path| !path.ends_with("tests.rs")) {
        let Ok(inside) = path.strip_prefix(source_dir) else { continue };
        let module = inside.to_str().unwrap().trim_end_matches(".rs").replace('/', "::");
        if ["lib", "main"].contains(&module.as_str()) {
            continue;
        }
        let own = place(&module).unwrap_or_else(|| panic!("add {module} to the layers of {source_dir}"));
        let text = std::fs::read_to_string(root().join(path)).unwrap();
        for code in text.split("\n#[cfg(test)]\nmod tests {").next().unwrap().lines().map(code_of) {
            let mut used = code.split("crate::").skip(1).flat_map(|rest| match rest.strip_prefix('{') {
                Some(list) => list.split(',').collect(),
                None => vec![rest],
            });
            if used.any(|other| place(other) > Some(own)) {
                upward.push(format!("{}: {}", path.display(), code.trim()));
            }
        }
    }
    assert!(upward.is_empty(), "move what these need further down, or pass it in: {upward:#?}");
}

#[test]
fn only_one_file_uses_bincode() {
    assert_eq!(files_with("bincode"), BTreeSet::from(["raft/src/codec.rs".to_owned()]));
}

/// `chaos` is exempt, since its tests inspect the servers directly.
#[test]
fn only_the_history_module_uses_the_postgres_and_rabbitmq_drivers() {
    for driver in ["sqlx", "lapin"] {
        let outside: Vec<_> = files_with(driver)
            .into_iter()
            .filter(|file| !file.starts_with("node/src/history/") && !file.starts_with("chaos/"))
            // It names the program `sqlx`, which CI jobs run.
            .filter(|file| file != "cli/proposal/src/effects/programs.rs")
            .collect();
        assert!(outside.is_empty(), "{driver} outside of node/src/history: {outside:?}");
    }
}

/// The API code must not depend on a transport, so that other transports can reuse it.
/// What makes a client of another system, or changes one.
const CLIENTS: &str = "Client::builder Client::new ClientBuilder::new reqwest::get ::connect_with ::connect_uri Connection::connect PgPool \
    builder_dangerous ::relay( ::from_url( stratavore_forge::connect stratavore_forge::locate Provider::discover Command::new TcpStream::connect \
    client_for( TcpSocket UnixStream::connect .send_to( shelf.put shelf.remove .client().await?.put .client().await?.delete";

#[test]
fn p30_every_client_of_another_system_needs_a_permit_of_the_gate() {
    let is_node =
        |line: &Line| line.file.starts_with("node/src/") || line.file == "node/store/src/archive/mod.rs";
    let mut has_permit = false;
    let mut is_test = false;
    let mut clients = Vec::new();
    for line in lines().into_iter().filter(is_node) {
        is_test = line.code.starts_with("mod tests {") || (is_test && line.number > 1);
        has_permit = (has_permit && !names_word(&line.code, "fn"))
            || line.code.contains(": Permit")
            || line.code.contains(".permit()");
        // These only listen, reach nodes of this cluster, or prepare a command of `stratavored`.
        let exempt = [
            "node/src/listen/mod.rs",
            "node/src/peer/dial.rs",
            "node/src/program/env_file.rs",
            "node/src/program/web_check.rs",
        ];
        let is_exempt = exempt.contains(&line.file.as_str()) || line.code.contains("ServiceClient::new");
        if !is_test && !is_exempt && CLIENTS.split_whitespace().any(|client| line.code.contains(client)) {
            clients.push((format!("{}:{}", line.file, line.number), has_permit));
        }
    }
    assert!(clients.len() >= 10, "the search has found only {clients:?}");
    clients.retain(|(_, has_permit)| !has_permit);
    assert_eq!(clients, [], "give each of these functions a `Permit` of node/src/gate.rs");
    let allowed = ["node/src/gate.rs", "node/src/history/check.rs", "node/src/program/sign_on_check.rs"];
    assert_eq!(files_with("without_cluster"), allowed.map(String::from).into());
}

#[test]
fn the_api_does_not_depend_on_a_transport() {
    let found: Vec<_> = ["tonic", "axum", "hyper", "crate::grpc", "channels.channel"]
        .into_iter()
        .flat_map(files_with)
        .filter(|file| file.starts_with("node/src/api/"))
        .collect();
    assert!(found.is_empty(), "API files that use a transport: {found:?}");
}

#[test]
fn only_the_module_that_forks_is_unsafe() {
    let found: Vec<_> = files_with("unsafe").into_iter().collect();
    assert_eq!(found, ["agent/src/shim/fork/child.rs", "agent/src/shim/fork/mod.rs"]);
}

#[test]
fn no_channel_is_unbounded() {
    let unbounded = |line: &Line| {
        names_word(&line.code, "unbounded_channel") || line.code.contains("std::sync::mpsc::channel")
    };
    let found: Vec<_> = lines()
        .iter()
        .filter(|line| unbounded(line))
        .map(|line| format!("{}:{}", line.file, line.number))
        .collect();
    assert!(found.is_empty(), "unbounded channels: {found:?}");
}

#[test]
fn no_crate_or_module_has_a_vague_name() {
    let vague = ["util", "utils", "common", "helper", "helpers", "misc"];
    for member in MEMBERS.workspace_packages() {
        assert!(!member.name.split('-').any(|part| vague.contains(&part)), "crate {}", member.name);
    }
    for path in files(true) {
        for part in path.iter() {
            let name = Path::new(part).file_stem().unwrap().to_str().unwrap();
            assert!(!vague.contains(&name), "{}", path.display());
        }
    }
}

/// Counts the lines of a file without its comments and tests.
fn lines_of_product(path: &Path, text: &str) -> usize {
    if path.iter().any(|part| part == "tests" || part == "tests.rs") {
        return 0;
    }
    let product = text.split("\n#[cfg(test)]\nmod tests {").next().unwrap();
    product.lines().filter(|line| !line.trim_start().starts_with("//")).count()
}

#[test]
fn no_file_exceeds_the_line_limit() {
    let mut long = Vec::new();
    for path in files(false) {
        let count = lines_of_product(&path, &std::fs::read_to_string(root().join(&path)).unwrap());
        if count > LINES_MAX {
            long.push(format!("{} has {count}", path.display()));
        }
    }
    assert!(long.is_empty(), "more than {LINES_MAX} lines: {long:?}");
}

/// True if `text` cites a rule of docs/internals/protocol.md. `S3` is also a storage service, so it counts only as `(S3` or `S3:`.
fn cites_a_rule(text: &str) -> bool {
    let is_rule = |word: &str| {
        let number = word.strip_prefix(['P', 'I', 'S', 'X']).and_then(|number| number.parse::<u8>().ok());
        number.is_some_and(|number| (1..=31).contains(&number)) && word != "S3"
    };
    text.split(|c: char| !c.is_alphanumeric() && c != '_').any(is_rule)
        || text.contains("(S3")
        || text.contains("// S3:")
}

/// The lines of a Rust file that can reach a user: code with its strings, and the doc comments that clap shows as help.
fn visible_lines(source: &str) -> Vec<&str> {
    let product = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let (mut visible, mut in_clap_item) = (Vec::new(), false);
    for line in product.lines() {
        if line.starts_with("#[derive(") {
            in_clap_item =
                ["Args", "Parser", "Subcommand", "ValueEnum"].iter().any(|name| names_word(line, name));
        } else if line == "}" {
            in_clap_item = false;
        }
        let line = line.trim_start();
        if !line.starts_with("//") {
            visible.extend(line.split(" // ").next());
        } else if in_clap_item && line.starts_with("///") {
            visible.push(line);
        }
    }
    visible
}

#[test]
fn user_facing_text_cites_no_rule_numbers() {
    let sample =
        "/// P1\n#[derive(Args)]\nstruct A {\n    /// P2\n}\nwarn!(\"I3\"); // S4\nwarn!(\"S3 bucket\");";
    let cited: Vec<_> = visible_lines(sample).into_iter().filter(|line| cites_a_rule(line)).collect();
    assert_eq!(cited, ["/// P2", "warn!(\"I3\");"]);

    let mut found = Vec::new();
    let mut check = |path: &Path, lines: Vec<&str>| {
        let cited = lines.into_iter().filter(|line| cites_a_rule(line));
        found.extend(cited.map(|line| format!("{}: {line}", path.display())));
    };
    for path in files(false) {
        let name = path.to_str().unwrap();
        let is_test =
            name.contains("/tests/") || name.ends_with("tests.rs") || name.ends_with("properties.rs");
        if !is_test && !name.starts_with("chaos/") {
            check(&path, visible_lines(&std::fs::read_to_string(root().join(&path)).unwrap()));
        }
    }
    // The comments of the public .proto files end up in the OpenAPI document.
    for dir in ["proto/proto/stratavore/v1", "deploy/config", "deploy/prometheus", "deploy/systemd"] {
        for entry in root().join(dir).read_dir().unwrap() {
            let path = entry.unwrap().path();
            check(&path, std::fs::read_to_string(&path).unwrap().lines().collect());
        }
    }
    assert!(found.is_empty(), "say it in words, without the rule's number: {found:#?}");
}

#[test]
fn every_crate_obeys_the_lints_of_the_workspace() {
    let read = |path: PathBuf| std::fs::read_to_string(path).unwrap();
    let shared: Vec<String> = read(root().join("clippy.toml"))
        .lines()
        .filter(|line| !line.starts_with('#') && line.contains('='))
        .map(str::to_owned)
        .collect();
    assert!(!shared.is_empty());
    for member in directories() {
        let (dir, member) = (root().join(&member), member.display());
        assert!(
            read(dir.join("Cargo.toml")).contains("[lints]\nworkspace = true"),
            "{member} has lints of its own"
        );
        let own = dir.join("clippy.toml");
        if own.exists() {
            let own = read(own);
            // A member's file replaces the root's, so it has to repeat the same lines.
            for line in &shared {
                assert!(own.lines().any(|other| other == line), "{member}/clippy.toml lacks {line:?}");
            }
        }
    }
}

#[test]
fn where_tests_are_one_binary_no_file_is_left_out_of_it() {
    let files = files(true);
    for list in files.iter().filter(|path| path.ends_with("tests/all.rs")) {
        let text = std::fs::read_to_string(root().join(list)).unwrap();
        for file in files.iter().filter(|path| path.parent() == list.parent() && *path != list) {
            let name = file.file_stem().unwrap().display();
            assert!(
                text.contains(&format!("mod {name};")),
                "add {name} to {}, or its tests never run",
                list.display()
            );
        }
    }
}

/// `test = false` saves a link, and silently switches off the tests in the target's modules.
#[test]
fn a_target_without_a_test_binary_has_no_tests() {
    let targets = MEMBERS.packages.iter().flat_map(|package| &package.targets);
    let sources = files(true);
    for target in targets.filter(|target| !target.test && !target.is_custom_build()) {
        let main = target.src_path.as_std_path();
        let text = std::fs::read_to_string(main).unwrap();
        let modules = text.lines().filter_map(|line| line.strip_suffix(';')?.rsplit_once("mod "));
        let mut owned: Vec<_> = modules.map(|(_, name)| main.with_file_name(name)).collect();
        owned.push(main.with_extension(""));
        for file in sources.iter().map(|file| root().join(file).canonicalize().unwrap()) {
            let is_owned = owned.iter().any(|module| file.with_extension("").starts_with(module));
            let has_tests = || std::fs::read_to_string(&file).unwrap().contains("#[cfg(test)]");
            assert!(!(is_owned && has_tests()), "the tests in {} never run", file.display());
        }
    }
}
