use std::collections::BTreeMap;

use stratavore_cli::destination::Destination;

use super::create::existing_cluster;
use super::facts::Facts;
use super::known::{FOUNDING, Machines};
use super::plan::{self, Entry, Offer, Payload, Plan};
use super::ssh::{self, Reply};
use super::units::Units;
use super::{Role, Scope, address, release, tools};

const FRESH: &str = "system=Linux;architecture=x86_64;hostname=Box.lan;user=me;home=/home/me;systemd=;rights=root;\
    system.bin=/usr/local/bin;user.bin=/home/me/.local/bin";

const HOST: &str = r#"system.stratavore-agent.member={"cluster_id":"ours","host_id":"h1"};system.stratavore.sum=cli;system.stratavore-agent.sum=main;system.stratavore-agent.record=1.0.0 main"#;

/// A fresh machine, except for what `said` has: KEY=VALUE, separated by semicolons.
fn facts(said: &str) -> Facts {
    let lines: Vec<String> =
        said.split(';').chain(FRESH.split(';')).map(|pair| format!("@stratavore {pair}")).collect();
    Facts::parse(&Reply::parse(&format!("Welcome! system=Plan9\n{}", lines.join("\n"))))
}

fn offer(version: &str, checksum: &str) -> Offer {
    let file = |name: &str, checksum: &str| Payload {
        name: name.to_owned(),
        path: name.into(),
        bytes: 1,
        checksum: checksum.to_owned(),
    };
    let (main, cli) = (file("stratavore-agent", checksum), Some(file("stratavore", "cli")));
    Offer { version: version.to_owned(), main, cli, units: None, is_named: true }
}

fn names(plan: &Plan) -> Vec<&str> {
    plan.files.iter().map(|file| file.name.as_str()).collect()
}

fn destination(text: &str) -> Destination {
    Destination::parse(text).unwrap()
}

#[test]
fn a_destination_is_never_an_option_or_a_command() {
    for bad in ["", "-oProxyCommand=x", "me@-x", "-l@x", "[-x]", "a b", "a;b", "$(x)", "@x", "x@", "x:22"] {
        assert!(Destination::parse(bad).is_err(), "{bad}");
    }
    assert!(["ssh://[-x]", "ssh://:22", "ssh://me@[]:22"].iter().all(|bad| Destination::parse(bad).is_err()));
    assert_eq!(destination("me@[fd00::1]").as_str(), "me@fd00::1");
    assert_eq!(destination("fe80::1%eth0").host(), "fe80::1%eth0");
    assert_eq!(destination("ssh://me@[fd00::1]:2222").host(), "fd00::1");
}

#[test]
fn text_stays_text_in_a_shell() {
    let text = "it's $(exit 3) `x` \\n\n\"*\"";
    let script = ssh::assignments(&[("text", text)]) + r#"printf %s "$text""#;
    let output = std::process::Command::new("sh").args(["-c", script.as_str()]).output().unwrap();
    assert_eq!(output.stdout, text.as_bytes());
}

#[test]
fn unfit_machines_are_refused_with_their_reason() {
    let refusal = |facts: &Facts| plan::check_machine(facts, Role::Host).unwrap_err().render();
    assert!(refusal(&facts("system=Darwin")).contains("Darwin"));
    assert!(refusal(&facts("architecture=riscv64")).contains("riscv64"));
    assert!(refusal(&Facts { has_systemd: false, ..facts("") }).contains("systemd"));
    assert!(refusal(&facts("rights=user;system.stratavore-agent.locked=")).contains("no sudo"));
    let check =
        |role, cluster: &str, id: &str| plan::check_membership(&facts(HOST), role, cluster, &[id.to_owned()]);
    assert!(check(Role::Host, "ours", "h1").is_ok() && check(Role::Node, "ours", "1").is_ok());
    assert!(check(Role::Node, "theirs", "1").unwrap_err().render().contains("another cluster"));
    assert!(check(Role::Host, "ours", "h2").unwrap_err().render().contains("removed"));
}

#[test]
fn a_member_gets_only_what_it_lacks_and_a_package_no_second_copy() {
    let new = offer("2.0.0", "newer");
    let install = |facts: &Facts| plan::install(facts, Role::Host, Entry::Stay, Some(&new));
    assert_eq!(names(&install(&facts(""))), ["stratavore-agent", "stratavore"]);
    assert!(!plan::needs_programs(&facts(HOST), Role::Host));
    assert_eq!(names(&install(&facts(&format!("system.stratavore.sum=;{HOST}")))), ["stratavore"]);
    let packaged =
        facts("package=deb;system.bin=/usr/bin;system.stratavore.sum=a;system.stratavore-agent.sum=b");
    assert!(
        !plan::needs_programs(&packaged, Role::Host)
            && Units::built_in().files(&packaged, Role::Host).is_empty()
    );
}

#[test]
fn another_version_or_checksum_is_an_upgrade() {
    let upgrade = |offer: &Offer| plan::upgrade(&facts(HOST), Role::Host, offer);
    assert!(upgrade(&offer("1.0.0", "main")).unwrap().is_none());
    let renumbered = upgrade(&offer("1.0.1", "main")).unwrap().unwrap();
    assert!(renumbered.restarts && renumbered.files.is_empty());
    assert_eq!(names(&upgrade(&offer("1.0.0", "other")).unwrap().unwrap()), ["stratavore-agent"]);
    assert!(upgrade(&Offer { units: Some(Units::built_in()), ..offer("1.0.0", "main") }).unwrap().is_some());
    assert!(upgrade(&offer("0.9.0", "old")).is_ok());
    assert!(upgrade(&Offer { is_named: false, ..offer("0.9.0", "old") }).is_err());
}

#[test]
fn a_users_units_need_nothing_of_root() {
    let facts = facts("rights=user");
    assert_eq!(facts.scope(Role::Host), Scope::User);
    for role in [Role::Node, Role::Host] {
        let mut files = Units::built_in().files(&facts, role);
        files.retain(|(path, _)| !path.ends_with("setup-host"));
        let start = format!(
            "ExecStart=%h/.local/bin/{} run --data-dir %h/.local/state/stratavore/{}\n",
            role.program(),
            role.word()
        );
        assert!(files[0].1.contains(&start), "{files:?}");
        for (path, text) in files {
            assert!(path.starts_with("/home/me/.config/systemd/user/"));
            assert!(
                !["User=", "/var/", "/run/", "Protect", "multi-user"].iter().any(|word| text.contains(word)),
                "{text}"
            );
        }
    }
}

#[test]
fn a_host_gets_the_setup_script_unless_its_package_has_it() {
    let path = |said: &str, role| {
        Units::built_in()
            .files(&facts(said), role)
            .into_iter()
            .map(|(path, _)| path)
            .find(|path| path.ends_with("setup-host"))
    };
    assert_eq!(path("", Role::Host).unwrap(), "/usr/local/bin/stratavore-setup-host");
    assert_eq!(path("rights=user", Role::Host).unwrap(), "/home/me/.local/bin/stratavore-setup-host");
    assert_eq!(path("package=deb;system.bin=/usr/bin", Role::Host), None);
    assert_eq!(path("", Role::Node), None);
}

#[test]
fn a_node_never_advertises_an_alias_or_loopback() {
    let here = ["10.0.0.1".parse().unwrap()];
    let chosen = |said: &str, host: &str| address::to_advertise(&facts(said), host, &here).ok();
    let direct = "connection=10.0.0.9 5 10.0.0.1 22;resolved=10.0.0.1";
    assert_eq!(chosen(direct, "m1").unwrap(), "10.0.0.1");
    assert_eq!(chosen(direct, "m1.example").unwrap(), "m1.example");
    assert_eq!(
        chosen("connection=10.0.0.9 5 10.0.0.1 22;resolved=127.0.1.1", "m1.example").unwrap(),
        "10.0.0.1"
    );
    assert_eq!(chosen("connection=::1 5 ::1 22;addresses=fe80::1 fd00::1", "localhost").unwrap(), "fd00::1");
    assert_eq!(chosen("connection=::1 5 ::1 22", "localhost"), None);
    assert_eq!(address::host_name(&destination("me@Big_1.example"), &facts("")), "big-1");
    assert_eq!(address::host_name(&destination("fd00::1"), &facts("")), "box");
}

#[test]
fn a_second_creation_finds_its_own_cluster_and_no_strangers() {
    let named = ["a", "b"].map(destination);
    let remembered = |cluster: &str, created_with: &[&str]| {
        let machines = Machines {
            created_with: created_with.iter().map(ToString::to_string).collect(),
            nodes: BTreeMap::from([("1".to_owned(), "b".to_owned())]),
            hosts: BTreeMap::new(),
        };
        BTreeMap::from([(cluster.to_owned(), machines)])
    };
    let (first, second) = ([("a", Some("c")), ("b", None)], [("a", None), ("b", Some("c"))]);
    let (nothing, own) = (BTreeMap::new(), Some("c".to_owned()));
    assert_eq!(existing_cluster(&named, &first, &nothing, &[]), None);
    assert_eq!(existing_cluster(&named, &first, &nothing, &["c".to_owned()]), own);
    assert_eq!(existing_cluster(&named, &second, &nothing, &["c".to_owned()]), None);
    assert_eq!(existing_cluster(&named, &second, &remembered(FOUNDING, &["b"]), &[]), own);
    assert_eq!(existing_cluster(&named, &second, &remembered("c", &["a", "b"]), &[]), own);
    assert_eq!(existing_cluster(&named, &[("a", None)], &remembered("c", &["a", "b"]), &[]), own);
}

#[test]
fn a_release_has_one_version() {
    let version = |text: &str| release::version_of(&release::parse_checksums(text)).ok();
    let one = "aa  stratavore-1.2.3-x86_64-linux.tar.gz\nbb *./stratavore-1.2.3-aarch64-linux.tar.gz\ncc  install.sh\n";
    assert_eq!(version(one).unwrap(), "1.2.3");
    assert_eq!(version(&format!("{one}dd  stratavore-1.2.4-x86_64-linux.tar.gz")), None);
    assert_eq!(version("aa  stratavore-../../x-x86_64-linux.tar.gz"), None);
}

#[test]
fn only_an_address_that_the_machine_lacks_is_translated() {
    let facts = facts("connection=10.0.0.9 5 10.0.0.1 22;addresses=10.0.0.1 fd00::1");
    for (dialled, expected) in
        [("198.51.100.1", Some("m")), ("10.0.0.1", None), ("fd00::1", None), ("127.0.0.1", None)]
    {
        assert_eq!(address::translated(&facts, "m", &[dialled.parse().unwrap()]), expected, "{dialled}");
    }
}

#[test]
fn each_lacking_tool_has_one_note() {
    for (role, said, start) in [
        (Role::Node, "git=git version 2.34.1", "git 2.34.1 is too old; pull requests"),
        (Role::Node, "missing=tzdata", "tzdata is missing"),
        (Role::Host, "missing=git;agent=codex", "git is missing; sessions"),
        (Role::Host, "git=git version 2.39.0", "it has no coding agent"),
        (Role::Host, "unusable=claude /my home/claude", "the service cannot run /my home/claude"),
    ] {
        let reply = Reply::parse(&format!(";{said}").replace(';', "\n@stratavore "));
        let notes = tools::notes(&Ok(tools::Tools::parse(&reply, role)));
        assert!(notes.len() == 1 && notes[0].starts_with(start), "{said}: {notes:?}");
    }
}
