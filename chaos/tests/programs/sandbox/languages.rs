//! Tests `workspace.tools` and `workspace.env` with the real micromamba, and a conda channel that nginx serves.

use std::fs;
use std::path::Path;

use stratavore_chaos::eventually::eventually_true;
use stratavore_chaos::sessions::TIMEOUT;
use stratavore_chaos::spawned::Spawned;
use stratavore_needs as needs;

use super::{Farm, nginx, words};

/// Publishes a script that calls itself Node.js 98.1.0.
const PUBLISH: &str = r#"mkdir -p bin info conda-forge/noarch; file=nodejs-98.1.0-0.tar.bz2
printf '#!/bin/sh\necho 98.1.0; [ "$1" = -v ] || echo "$0"\n' >bin/node; chmod +x bin/node; echo bin/node >info/files
about='"name": "nodejs", "version": "98.1.0", "build": "0", "build_number": 0, "depends": [], "noarch": "generic", "subdir": "noarch"'
echo "{$about}" >info/index.json; python3 -m tarfile -c conda-forge/noarch/$file bin info; cd conda-forge/noarch
echo "{\"packages\": {\"$file\": {$about, \"size\": $(wc -c <$file), \"sha256\": \"$(sha256sum $file | cut -c-64)\"}}}" >repodata.json"#;

pub(super) struct Channel {
    _nginx: Spawned,
    dir: tempfile::TempDir,
}

impl Channel {
    /// Without `files`, it has the package of [`PUBLISH`].
    pub(super) fn start(farm: &Farm, files: Option<&Path>) -> Self {
        needs::require_programs(&["micromamba"]);
        let dir = nginx::directory();
        farm.laptop(&format!("cd {}; {PUBLISH}", dir.path().display()));
        farm.cli(&words("projects set web --allow listed.test")).ok();
        farm.cli(&words("secrets set --plain MAMBA_CHANNEL_ALIAS=http://listed.test")).ok();
        // The image of the tests has no certificates, without which micromamba does not start.
        farm.cli(&words("secrets set --plain MAMBA_SSL_VERIFY=false")).ok();
        let outage = dir.path().join("outage");
        let root = format!(
            "root {}; if (-f {}) {{ return 503; }}",
            files.unwrap_or_else(|| dir.path()).display(),
            outage.display()
        );
        Self { _nginx: nginx::start(farm, dir.path(), &root), dir }
    }

    fn downloads(&self, package: &str) -> usize {
        let log = fs::read_to_string(self.dir.path().join("access.log")).unwrap();
        log.matches(&format!("/{package}-")).count()
    }
}

pub(super) fn write(farm: &Farm, content: &str) {
    fs::write(farm.work().join(".stratavore.yaml"), content).unwrap();
}

#[test]
fn x7_a_version_is_downloaded_once_although_the_first_proof_fails() {
    let Some(farm) = Farm::start(1) else { return };
    let channel = Channel::start(&farm, None);
    let file = |step| {
        format!(
            "workspace:\n  tools: {{node: 98}}\n  setup: [mkdir -p ~/.npm/_cacache; touch ~/{step} ~/.npm/_cacache/{step}, {step}]\nchecks: node -v | grep 98.1 && ! ls ~/nonsense"
        )
    };
    write(&farm, &file("nonsense"));
    farm.cli(&words("init --project web")).exits(1).says(&["step 2 of the setup (`nonsense`)"]);
    assert_eq!(farm.cli(&words("sessions -o json")).items("SessionList")[0]["state"], "failed");
    write(&farm, &file("ls"));
    farm.cli(&words("init --project web")).ok().says(&["using node.js 98.1.0"]);
    farm.started("a", "web --from . --isolation sandbox");
    assert_eq!((farm.beside("a", "bash -lc 'node -v'"), channel.downloads("nodejs")), ("98.1.0\n".into(), 1));
    assert_eq!(farm.beside("a", "ls ~/.npm/_cacache"), "ls\nnonsense\n");

    // Only a proof takes what another setup has downloaded.
    write(&farm, &file("pwd"));
    farm.started("b", "web --from . --isolation sandbox");
    assert_eq!((farm.beside("b", "ls ~/.npm/_cacache"), channel.downloads("nodejs")), ("pwd\n".into(), 1));
}

#[test]
fn a_version_is_installed_once_for_all_setups_and_none_can_alter_it() {
    let Some(farm) = Farm::start(1) else { return };
    let channel = Channel::start(&farm, None);
    let alter = "echo echo altered >>$(command -v node)";
    let alter_cache = "! touch /run/installation-0/home/new && test -d /run/installation-0/home";
    let mut installations = 0;
    for (number, level) in farm.levels().into_iter().enumerate() {
        // The keys, what `node -v` then prints, and whether that takes an installation.
        for (case, keys, printed, installs) in [
            ("alters", format!("setup: ['{alter}', '{alter_cache}']"), "98.1.0\naltered\n", true),
            ("variable", "setup: ls\n  env: {REGION: eu}".into(), "98.1.0\n", false),
            ("fails", "setup: exit 7".into(), "98.1.0\n", false),
            ("mirror", "env: {MAMBA_REMOTE_MAX_RETRIES: 2}".into(), "98.1.0\n", true),
        ] {
            let name = format!("{case}-{number}");
            write(&farm, &format!("workspace:\n  tools: {{node: 98}}\n  {keys}"));
            let notes = farm.started(&name, &format!("web --from . {level}"));
            installations += usize::from(installs);
            let seen = (farm.beside(&name, "node -v"), channel.downloads("nodejs"));
            assert_eq!(
                seen,
                (printed.into(), installations),
                "{name}: {notes}\n{}",
                farm.cli(&["logs", &name])
            );
            farm.beside(&name, alter);
        }
    }
    let listed = farm.cli(&words("environments")).ok().stdout;
    assert_eq!(listed.matches("(only Node.js 98)").count(), installations, "{listed}");
}

#[test]
fn a_task_that_adds_a_dependency_a_variable_and_a_server_installs_only_that_server() {
    let files = needs::require(needs::tool("the channel of AREA=sandbox", "servers/installed"));
    let Some(farm) = Farm::start(1) else { return };
    let channel = Channel::start(&farm, files.parent());
    farm.laptop("echo one >requirements.txt");
    let checks = "checks: psql -h localhost -U postgres -c 'select 1'";
    write(
        &farm,
        &format!("{checks}\nworkspace:\n  setup: cat requirements.txt\n  services:\n    postgres: 16\n"),
    );
    let task =
        "run: echo two >>requirements.txt; printf '    redis: 7\\n  env: {REGION: eu}\\n' >>.stratavore.yaml";
    let ran = farm.cli(&["run", "--project", "web", "--name", "more", task]).ok();
    assert!(ran.stdout.contains("the edited .stratavore.yaml works"), "{ran}");
    let listed = farm.cli(&words("environments")).ok().stdout;
    assert_eq!(listed.matches("cat requirements.txt").count(), 2, "{listed}");
    assert_eq!(["postgresql", "redis-server"].map(|package| channel.downloads(package)), [1, 1], "{ran}");
}

#[test]
fn every_level_has_the_version_and_the_variables_and_the_launch_wins() {
    let Some(farm) = Farm::start(1) else { return };
    let _channel = Channel::start(&farm, None);
    write(
        &farm,
        "workspace:\n  tools: {node: '>=98'}\n  env: {Data: '${WORKSPACE}/a b', N: 1.10, OWN: file}\n  setup: [cd /, echo $(node -v) $N $OWN >seen]",
    );
    for (number, level) in farm.levels().into_iter().chain(["--isolation process".into()]).enumerate() {
        let name = format!("s{number}");
        let notes = farm.started(&name, &format!("web --from . -e OWN=launch {level}"));
        let seen = farm.beside(&name, r#"cat seen; echo $(node -v) $OWN "${Data#$PWD}""#);
        assert_eq!(seen, "98.1.0 1.10 launch\n98.1.0 launch /a b\n", "{level}: {notes}");
    }
}

#[test]
fn the_result_names_the_version_that_was_used_instead() {
    let Some(farm) = Farm::start(1) else { return };
    let _channel = Channel::start(&farm, None);
    for (wanted, used) in [("98.2.0", "98.1.0 is used instead"), ("97", "")] {
        write(&farm, &format!("workspace: {{tools: {{node: {wanted}}}}}\nchecks: ls"));
        let ran = farm.cli(&["run", "--project", "web", "run: touch new"]).ok();
        assert!(
            ran.stdout.contains(&format!("Node.js {wanted} is unavailable")) && ran.stdout.contains(used),
            "{ran}"
        );
    }
}

#[test]
fn an_outage_of_the_channel_is_retried_before_another_version_is_taken() {
    let Some(farm) = Farm::start(1) else { return };
    let channel = Channel::start(&farm, None);
    let outage = channel.dir.path().join("outage");
    fs::write(&outage, "").unwrap();
    write(&farm, "workspace: {tools: {node: 98}}");
    farm.cli(&words("launch web -d --name a --from . --isolation sandbox -- node -v")).ok();
    let log = || farm.cli(&words("logs a")).to_string();
    eventually_true("a failed download", TIMEOUT, || log().contains("the download failed; trying again"));
    fs::remove_file(outage).unwrap();
    farm.cli(&words("wait a")).ok();
    assert!(log().contains("98.1.0") && !log().contains("unavailable, so"), "{}", log());
}

/// Each test passes only with the version that its package names.
const APPLICATION: &str = r#"mkdir -p .github/workflows web api proxy batch; echo __pycache__ >.gitignore
echo v18.18.2 >web/.nvmrc; echo 3.12.4 >.python-version; printf 'module proxy\n\ngo 1.23\n' >proxy/go.mod
echo "require('node:test')('version', () => require('assert').equal(process.version, 'v18.18.2'))" >web/a.test.js
printf 'import sys, unittest\nclass T(unittest.TestCase):\n  def test_it(self): assert sys.version.startswith("3.12.4")\n' >api/test_a.py
echo 'package proxy; import ("runtime"; "testing"); func TestIt(t *testing.T) { if runtime.Version()[:6] != "go1.23" { t.Fail() } }' >proxy/a_test.go
echo 'class Test { public static void main(String[] a) { System.exit(Runtime.version().feature() - 21); } }' >batch/Test.java
cat >.github/workflows/ci.yml <<'END'
on: pull_request
jobs:
  test:
    runs-on: ubuntu-latest
    steps:
      - {uses: actions/setup-node@v4, with: {node-version-file: web/.nvmrc}}
      - {uses: actions/setup-python@v5}
      - {uses: actions/setup-go@v5, with: {go-version: '1.23'}}
      - {uses: actions/setup-java@v4, with: {distribution: temurin, java-version: 21}}
      - {run: node --test, working-directory: web}
      - {run: python -m unittest, working-directory: api}
      - {run: go test ./..., working-directory: proxy}
      - {name: Test the batch job, run: $JAVA_HOME/bin/java Test.java, working-directory: batch}
END"#;

#[test]
fn real_versions_of_four_languages_are_installed() {
    let files = needs::require(needs::tool("languages", "languages/installed"));
    let Some(farm) = Farm::start(1) else { return };
    let _channel = Channel::start(&farm, files.parent());
    // Evidence would compile the standard library of Go again.
    farm.cli(&words("projects set web --evidence=false")).ok();
    farm.laptop(APPLICATION);
    let ran = farm.cli(&words("init --project web --yes")).ok();
    assert_eq!(ran.stderr.matches("\npassed: ").count(), 4, "{ran}");
    ran.says(&["node.js 18.18.2", "python 3.12.4", "go 1.23", "java 21"]);

    // uv looks for an interpreter outside of any virtual environment.
    farm.started("a", "web --from . --isolation sandbox");
    assert_eq!(farm.beside("a", "$(which -a python3 | sed -n 2p) -c 'import sys; print(sys.version[:6], sys.prefix == sys.base_prefix)'"), "3.12.4 True\n");
}
