//! `stratavore init` on each of the small projects.

use super::table::{self, Stack};
use super::{Farm, Toolset, words};

/// Returns the file that it has written.
#[track_caller]
fn init(farm: &Farm) -> String {
    let ran = farm.cli(&words("init --project web --yes --no-repair")).ok();
    println!("{ran}");
    farm.laptop("cat .stratavore.yaml")
}

/// The file works if it passes, and fails once a test is wrong.
#[track_caller]
fn assert_works(farm: &Farm, program: &str) {
    let written = init(farm);
    assert!(written.contains(program), "{written}");
    farm.laptop("git grep -lw 42 | xargs sed -i 's/42/43/'");
    farm.cli(&words("init --project web")).exits(1).says(&["a check has failed"]);
}

fn check(stack: &Stack) {
    let Some(farm) = Farm::start(stack.toolset, stack.project, stack.registry) else { return };
    for (name, value) in stack.variables.iter().filter_map(|variable| variable.split_once('=')) {
        farm.cli(&["secrets", "set", &format!("{name}={value}"), "--plain"]).ok();
    }
    match stack.project {
        // Nothing else tells it from the project of npm.
        "pnpm" => farm.write("pnpm-workspace.yaml", "packages: []\n"),
        // Only a variable or a program names their registries.
        "go" | "gradle" => {}
        _ => drop(farm.cli(&words("projects set web --disallow listed.test")).ok()),
    }
    assert_works(&farm, words(stack.test)[0]);
}

macro_rules! stacks {
    ($($name:ident: $stack:ident),*) => {$(
        #[test]
        fn $name() {
            check(&table::$stack);
        }
    )*};
}

stacks!(npm: NPM, pnpm: PNPM, yarn: YARN, pip: PIP, uv: UV, cargo: CARGO, go: GO, maven: MAVEN, gradle: GRADLE, bundler: BUNDLER);

#[test]
fn services_of_a_compose_file() {
    let Some(farm) = Farm::start(Toolset::Docker, "compose", "images") else { return };
    farm.cli(&words("init --project web --no-repair")).exits(1).says(&["--allow @docker"]);
    assert_works(&farm, "services: compose.yaml");
}

#[test]
fn services_of_a_workflow() {
    let Some(farm) = Farm::start(Toolset::Docker, "compose", "images") else { return };
    farm.laptop("git rm -q compose.yaml");
    let service =
        "{image: 'listed.test/postgres:1', ports: [5432], options: --health-cmd 'pg_isready -h 127.0.0.1'}";
    farm.write(
        ".github/workflows/ci.yml",
        &format!("on: push\njobs:\n  test:\n    services:\n      db: {service}\n    steps:\n      - run: sh test.sh\n"),
    );
    assert_works(&farm, "services: compose.stratavore.yaml");
}

#[test]
fn a_devcontainer() {
    let Some(farm) = Farm::start(Toolset::Node, "apt", "apt") else { return };
    assert!(init(&farm).starts_with("workspace:\n  devcontainer: .devcontainer/devcontainer.json\nsources:"));
    assert!(farm.downloads() > 0);
    assert_eq!(farm.cli(&words("projects web -o json")).items("ProjectList")[0]["isolation"], "container");
}

/// `script` moves the registry from the project's files to the user's settings.
fn check_mirror(stack: &Stack, script: &str) {
    let Some(farm) = Farm::start(stack.toolset, stack.project, stack.registry) else { return };
    farm.cli(&words("projects set web --disallow listed.test")).ok();
    let ca = stack.toolset.path("tools/ca.pem");
    let server = farm.path("registry");
    farm.laptop(&format!(
        "ca={}; server={}; token=mirror-token-1234; config=${{XDG_CONFIG_HOME:-~/.config}}; touch $server/private\n{script}\ngit add .; git commit -qm mirror",
        ca.display(),
        server.display()
    ));
    farm.cli(&words("init --dry-run")).ok().says(&["names the registry"]);
    farm.cli(&words("init --project web --yes --no-repair")).exits(1).says(&["--store-tokens"]);
    assert!(farm.cli(&words("secrets list -o json")).items("SecretList").is_empty());
    let ran = farm.cli(&words("init --project web --yes --store-tokens")).ok();
    assert!(farm.downloads() > 0 && !ran.to_string().contains("mirror-token"), "{ran}");
    farm.laptop("test -s .stratavore-ca.crt; ! grep -r mirror-token .stratavore* .git/stratavore-draft");
    assert!(!farm.cli(&["environments"]).ok().stdout.contains("a secret"));
}

const NPMRC: &str = r#"git rm -q --ignore-unmatch .npmrc
printf "registry=https://listed.test/npm/\n//listed.test/:_authToken=$token\ncafile=$ca\n" >~/.npmrc"#;
const PIP_CONF: &str = r#"mkdir -p $config/pip
printf "[global]\nindex-url = https://me:$token@listed.test/pypi/\ncert = $ca\n" >$config/pip/pip.conf"#;

#[test]
fn mirror_of_npm() {
    check_mirror(&table::NPM, NPMRC);
}

#[test]
fn mirror_of_pnpm() {
    check_mirror(&table::PNPM, &format!("{NPMRC}; echo 'packages: []' >pnpm-workspace.yaml"));
}

#[test]
fn mirror_of_yarn() {
    check_mirror(&table::YARN, &format!("{NPMRC}; echo 'enableTelemetry: false' >.yarnrc.yml"));
}

#[test]
fn mirror_of_pip() {
    check_mirror(&table::PIP, &format!("{PIP_CONF}; echo tiny >requirements.txt"));
}

#[test]
fn mirror_of_uv() {
    check_mirror(&table::UV, &format!("{PIP_CONF}; sed -i '/tool.uv.index/,$c [tool.uv]' pyproject.toml"));
}

#[test]
fn mirror_of_cargo() {
    let script = r#"git rm -q .cargo/config.toml; sed -i 's/, *registry = "listed"//' Cargo.toml; mkdir -p ~/.cargo
sed -i 's/^{/{"auth-required": true, /' $server/site/crates/config.json
echo "source.crates-io.replace-with = 'corp'
registries.corp = {index = 'sparse+https://listed.test/crates/', token = '$token'}
http.cainfo = '$ca'" >~/.cargo/config.toml"#;
    check_mirror(&table::CARGO, script);
}

#[test]
fn a_container_installs_the_system_packages_that_a_sandbox_lacks() {
    let Some(farm) = Farm::start(Toolset::Node, "apt", "apt") else { return };
    farm.laptop("git rm -rq .devcontainer");
    farm.write(".stratavore.yaml", "workspace: {packages: [tiny, dpkg]}\nchecks: twice 21 | grep 42\n");
    farm.cli(&words("init --project web"))
        .exits(1)
        .says(&["sudo apt-get install tiny`", "--isolation container"]);
    farm.cli(&words(&format!("projects set web --isolation container --image {}", Toolset::Node.image())))
        .ok();
    init(&farm);
}
