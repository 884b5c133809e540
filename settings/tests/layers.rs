//! Tests loading a configuration: which source wins, where each value came from, the line and column of errors, and `${NAME}` substitution.

#![allow(clippy::unwrap_used, reason = "the lint's exemption for tests misses their builders")]

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use stratavore_settings::{ConfigError, Environment, Loaded, Origin, Sources, load};

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Config {
    daemon: Daemon,
    log: stratavore_settings::log::LogOptions,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Daemon {
    grpc_port: u16,
    advertise: Option<String>,
    peers: Vec<String>,
    name: String,
    admin_password: String,
}

impl Default for Daemon {
    fn default() -> Self {
        Self {
            grpc_port: 50051,
            advertise: None,
            peers: Vec::new(),
            name: "007".to_owned(),
            admin_password: String::new(),
        }
    }
}

struct Files {
    dir: tempfile::TempDir,
}

impl Files {
    fn new() -> Self {
        Self { dir: tempfile::tempdir().unwrap() }
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        path
    }
}

fn sources(search: Vec<PathBuf>, environment: Environment) -> Sources {
    Sources { config: None, search, flags: Vec::new(), environment }
}

fn load_text(text: &str, environment: Environment) -> Result<Loaded<Config>, ConfigError> {
    let files = Files::new();
    load(sources(vec![files.write("stratavore.yaml", text)], environment))
}

#[test]
fn each_layer_overrides_the_one_below() {
    let files = Files::new();
    let system = files.write(
        "system.yaml",
        "daemon:\n  grpc_port: 1\n  name: system\n  peers: [a, b]\nlog: {level: warn}\n",
    );
    let user = files.write("user.yaml", "daemon:\n  grpc_port: 2\n  name: user\n");
    let search = vec![user.clone(), system.clone()];

    let loaded: Loaded<Config> = load(sources(search.clone(), Environment::default())).unwrap();
    assert_eq!((loaded.value.daemon.grpc_port, loaded.value.daemon.name.as_str()), (2, "user"));
    assert_eq!(loaded.value.daemon.peers, ["a", "b"]);
    assert_eq!(loaded.origin("daemon.grpc_port"), &Origin::File(user));
    assert_eq!(loaded.origin("daemon.peers"), &Origin::File(system));
    assert_eq!(loaded.origin("log.format"), &Origin::Default);

    let environment =
        Environment::of([("STRATAVORE_DAEMON__GRPC_PORT", "3"), ("STRATAVORE_LOG_LEVEL", "debug")]);
    let with_flag =
        sources(search, environment).flag("--name", "daemon.name", Some("flag")).flag("--x", "x", None::<u8>);
    let loaded: Loaded<Config> = load(with_flag).unwrap();
    assert_eq!((loaded.value.daemon.grpc_port, loaded.value.daemon.name.as_str()), (3, "flag"));
    assert_eq!(loaded.value.log.level, "debug");
    assert_eq!(loaded.origin("daemon.grpc_port").to_string(), "environment STRATAVORE_DAEMON__GRPC_PORT");
    assert_eq!(loaded.origin("daemon.name"), &Origin::Flag("--name"));
}

#[test]
fn an_explicit_config_file_replaces_the_search_and_must_exist() {
    let files = Files::new();
    let user = files.write("user.yaml", "daemon: {grpc_port: 2, name: user}\n");
    let named = files.write("named.yaml", "daemon: {grpc_port: 9}\n");
    let mut sources = sources(vec![user], Environment::default());
    sources.config = Some(named.clone());
    let loaded: Loaded<Config> = load(sources.clone()).unwrap();
    assert_eq!((loaded.value.daemon.grpc_port, loaded.value.daemon.name.as_str()), (9, "007"));
    assert_eq!(loaded.files, [named]);
    sources.config = Some(files.dir.path().join("none.yaml"));
    assert!(matches!(load::<Config>(sources), Err(ConfigError::Missing { .. })));
}

#[test]
fn an_empty_or_missing_file_gives_the_defaults() {
    for text in ["", "# only a comment\n", "daemon:\n", "---\n"] {
        let loaded =
            load_text(text, Environment::default()).unwrap_or_else(|error| panic!("{text:?}: {error}"));
        assert_eq!(loaded.value, Config::default(), "{text:?}");
    }
    let loaded: Loaded<Config> =
        load(sources(vec!["/nonexistent.yaml".into()], Environment::default())).unwrap();
    assert_eq!(loaded.value, Config::default());
}

#[track_caller]
fn refused(text: &str, environment: Environment, line: u64, column: u64) -> String {
    match load_text(text, environment) {
        Err(ConfigError::File { line: l, column: c, message, .. }) => {
            assert_eq!((l, c), (line, column), "{message}");
            message
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn an_unknown_key_is_reported_with_its_location_and_the_known_keys() {
    let message = refused("daemon:\n  grpc_port: 1\n  grpc_prot: 2\n", Environment::default(), 3, 3);
    assert!(
        message.contains("grpc_prot") && message.contains("grpc_port") && message.contains("advertise"),
        "{message}"
    );
    let message = refused("log: {level: info}\ndeamon:\n  name: x\n", Environment::default(), 2, 1);
    assert!(message.contains("deamon") && message.contains("daemon"), "{message}");
}

#[test]
fn wrong_values_and_invalid_yaml_are_reported_with_their_location() {
    refused("daemon:\n  grpc_port: many\n", Environment::default(), 2, 14);
    refused("daemon:\n  grpc_port: 70000\n", Environment::default(), 2, 14);
    refused("daemon:\n  name: a\n  name: b\n", Environment::default(), 3, 3);
    assert!(matches!(load_text("daemon: [", Environment::default()), Err(ConfigError::File { .. })));
    assert!(matches!(load_text("just text", Environment::default()), Err(ConfigError::File { .. })));
}

#[test]
fn sections_of_other_programs_are_skipped_without_validation() {
    let text = "agent:\n  slots: 5\n  secret: \"${NOT_SET:?only for the agent}\"\ndaemon: {grpc_port: 7}\n";
    assert_eq!(load_text(text, Environment::default()).unwrap().value.daemon.grpc_port, 7);
    let environment = Environment::of([("STRATAVORE_AGENT__SLOTS", "5")]);
    assert!(load_text("", environment).is_ok());
}

#[test]
fn variables_are_substituted_inside_quotes_too() {
    let environment = Environment::of([("PORT", "1234"), ("PW", "p$w: {x}"), ("NAME", "12")]);
    let text = "daemon:\n  grpc_port: ${PORT}\n  admin_password: \"${PW}\"\n  name: \"${NAME}\"\n  advertise: ${NOPE:-fallback}\n";
    let daemon = load_text(text, environment).unwrap().value.daemon;
    assert_eq!(
        (daemon.grpc_port, daemon.admin_password.as_str(), daemon.name.as_str()),
        (1234, "p$w: {x}", "12")
    );
    assert_eq!(daemon.advertise.as_deref(), Some("fallback"));
}

#[test]
fn a_missing_variable_is_reported_with_its_message() {
    let text = "daemon:\n  admin_password: \"${NOPE:?set it with systemctl edit}\"\n";
    let message = refused(text, Environment::default(), 2, 19);
    assert!(message.contains("NOPE") && message.contains("set it with systemctl edit"), "{message}");
}

#[test]
fn environment_values_take_the_type_of_the_key() {
    let environment = Environment::of([
        ("STRATAVORE_DAEMON__NAME", "0123"),
        ("STRATAVORE_DAEMON__ADVERTISE", "10"),
        ("STRATAVORE_DAEMON__PEERS", "[a, b]"),
        ("STRATAVORE_LOG__FORMAT", "json"),
    ]);
    let value = load_text("", environment).unwrap().value;
    assert_eq!((value.daemon.name.as_str(), value.daemon.advertise.as_deref()), ("0123", Some("10")));
    assert_eq!(value.daemon.peers, ["a", "b"]);
    assert_eq!(value.log.format, stratavore_settings::log::LogFormat::Json);
}

#[test]
fn wrong_environment_values_name_the_variable() {
    let refused = |name: &str, value: &str| match load_text("", Environment::of([(name, value)])) {
        Err(ConfigError::Variable { name: found, message }) => {
            assert_eq!(found, name);
            message
        }
        other => panic!("{other:?}"),
    };
    assert!(refused("STRATAVORE_DAEMON__GRPC_PROT", "1").contains("grpc_port"));
    assert!(refused("STRATAVORE_DEAMON__NAME", "1").contains("daemon"));
    refused("STRATAVORE_DAEMON__GRPC_PORT", "many");
}

#[test]
fn wrong_flags_name_the_flag() {
    let with_flag =
        sources(Vec::new(), Environment::default()).flag("--grpc-port", "daemon.grpc_port", Some(70_000));
    assert!(
        matches!(load::<Config>(with_flag), Err(ConfigError::Flag { name, .. }) if name == "--grpc-port")
    );
}

#[test]
fn show_has_every_value_its_source_and_no_secret() {
    let loaded = load_text("daemon: {admin_password: hunter2, name: x}\n", Environment::default()).unwrap();
    let shown = loaded.show(true);
    assert!(!shown.contains("hunter2"), "{shown}");
    assert!(shown.contains("daemon.admin_password = \"...\""), "{shown}");
    assert!(
        shown
            .lines()
            .any(|line| line.starts_with("daemon.grpc_port = 50051 ") && line.ends_with("# default"))
    );
    assert!(shown.lines().any(|line| line.starts_with("daemon.name = \"x\"") && line.contains("# file /")));
    assert_eq!(loaded.show(false).lines().count(), loaded.rows().len());
}

#[test]
fn a_password_is_read_as_it_is_written() {
    let environment = || Environment::of([("word", "x"), ("_", "/bin/sh"), ("PW", "a$b")]);
    let read =
        |written: &str| load_text(&format!("daemon:\n  admin_password: {written}\n"), environment()).unwrap();
    for literal in
        ["pa$word", "$ecret", "pa$$word", "$", "a$_", "007", "0x1F", "1e3", "No", "~/a", "é$ü", "a\\b$\"c"]
    {
        assert_eq!(read(literal).value.daemon.admin_password, literal);
    }
    for (written, expected) in
        [("$PW", "a$b"), ("$${PW}", "${PW}"), ("${NO:-c$d}", "c$d"), ("${NO:-${PW}}", "a$b")]
    {
        assert_eq!(read(written).value.daemon.admin_password, expected);
    }
    for (written, warnings) in [("pa$word", 0), ("${PW}", 0), ("$PW", 1), ("pa$$word", 1), ("${NO}", 1)] {
        assert_eq!(read(written).warnings.len(), warnings, "{written}");
    }
}

#[test]
fn error_messages_never_contain_a_password() {
    for text in [
        "daemon:\n  admin_password:hunter2\n",
        "daemon: {admin_password:hunter2}",
        "daemon: {admin_pasword: hunter2}",
        "daemon: {admin_password: [hunter2]}",
        "daemon: {admin_password: {hunter2}}",
        "daemon: {admin_password: 'a${hunter2'}",
        "daemon: {admin_password: *hunter2}",
        "daemon: {grpc_port: 'pg://a:hunter2@b'}",
        "daemon: pg://a:hunter2@b",
    ] {
        let error_text = load_text(text, Environment::default()).unwrap_err().to_string();
        assert!(!error_text.contains("hunter2"), "{text}: {error_text}");
    }
}

#[test]
fn an_empty_variable_counts_as_unset() {
    let environment =
        Environment::of([("STRATAVORE_DAEMON__GRPC_PORT", ""), ("STRATAVORE_LOG_LEVEL", ""), ("A", "")]);
    let loaded =
        load_text("daemon:\n  grpc_port: 7\n  advertise: ${A:-}\n  name: ${A:-}\n", environment).unwrap();
    assert_eq!(loaded.value.daemon, Daemon { grpc_port: 7, ..Daemon::default() });
    assert!(loaded.show(false).contains("admin_password = \"\"\n") && loaded.warnings.is_empty());
}

#[test]
fn a_misspelled_key_after_a_variable_is_reported() {
    let message = refused("daemon:\n  name: ${A:-}\n  grpc_prot: 2\n", Environment::default(), 3, 3);
    assert!(message.contains("`grpc_prot`"), "{message}");
}

#[test]
fn a_variable_with_one_underscore_causes_a_warning_unless_the_file_uses_it() {
    let environment = || Environment::of([("STRATAVORE_DAEMON_GRPC_PORT", "7")]);
    let warnings = load_text("", environment()).unwrap().warnings;
    assert!(warnings.first().unwrap().contains("STRATAVORE_DAEMON__GRPC_PORT"));
    assert!(
        load_text("daemon:\n  grpc_port: ${STRATAVORE_DAEMON_GRPC_PORT}", environment())
            .unwrap()
            .warnings
            .is_empty()
    );
}
