//! `stratavore init` on each of the small projects.

use super::table::{self, Stack};
use super::{Farm, Toolset, words};

/// Returns the file that it has written.
#[track_caller]
fn init(farm: &Farm) -> String {
    let ran = farm.cli(&words("init --project web --yes")).ok();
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
    farm.cli(&words("init --project web")).exits(1).says(&["--allow @docker"]);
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
    assert_eq!(init(&farm), "workspace:\n  devcontainer: .devcontainer/devcontainer.json\n");
    assert!(farm.downloads() > 0);
    assert_eq!(farm.cli(&words("projects web -o json")).items("ProjectList")[0]["isolation"], "container");
}
