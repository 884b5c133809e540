//! The real rustup and Node below a home directory, where their version managers keep them.

use std::process::Command;

use stratavore_chaos::farm::Plan;
use stratavore_chaos::ran::run;
use stratavore_chaos::sessions::SessionFarm;
use stratavore_needs as needs;

use super::words;

const INSTALL: &str = r#"umask 022; node=.nvm/versions/node/v1; mkdir -p .cargo/bin .rustup bin $node/bin $node/etc $node/lib/node_modules
rustup=$(rustup show home); ln -s "$rustup/toolchains" .rustup; cp "$rustup/settings.toml" .rustup; cp "$(command -v rustup)" .cargo/bin
ln -s rustup .cargo/bin/cargo; ln -s rustup .cargo/bin/rustc
cp "$(node -p process.execPath)" $node/bin/node; cp -rL "$(dirname "$(realpath "$(command -v npm)")")/.." $node/lib/node_modules/npm
ln -s ../lib/node_modules/npm/bin/npm-cli.js $node/bin/npm
echo '# login-of-the-person' | tee -a .npmrc .cargo/credentials.toml .cargo/config.toml .rustup/settings.toml $node/etc/npmrc bin/deploy
chmod +x bin/deploy"#;
const USE: &str = r#"bash -lc 'node -p process.execPath'
mkdir tool; echo '{"name": "tool", "version": "1.0.0", "bin": "run"}' >tool/package.json; printf '#!/bin/sh\necho from npm' >tool/run
npm install --silent --offline --global ./tool; tool
cargo new -q hello; cargo install -q --debug --offline --path hello; hello
rustup toolchain link own "$(rustc --print sysroot)"; rustup default own >/dev/null 2>&1
touch "$(rustc --print sysroot)/new" 2>/dev/null || echo read-only"#;

#[test]
fn x1_a_sandbox_has_the_persons_toolchains_without_their_logins_and_installs_into_its_own_home() {
    needs::require_programs(&["bwrap", "rustup", "npm"]);
    needs::require(needs::namespaces());
    let mut farm = SessionFarm::around(Plan::default().agents(0).start());
    let home = farm.path("person").display().to_string();
    std::fs::create_dir(&home).unwrap();
    run(Command::new("sh").args(["-ec", INSTALL]).current_dir(&home)).ok();
    let path = format!("{home}/bin:{home}/.nvm/versions/node/v1/bin:{home}/.cargo/bin:/usr/bin:/bin");
    farm.environment.push(("PATH".into(), path.into()));
    let data = farm.path("host");
    farm.join_agent("host", &data);
    farm.start_agent(0);
    farm.project("web");
    for (name, level) in [("a", "sandbox"), ("b", "sandbox"), ("outside", "process")] {
        farm.running(
            "web",
            &words(&format!("--name {name} --workspace scratch --isolation {level}")),
            &["sleep", "3000"],
        );
    }
    assert_eq!(
        farm.beside("a", USE),
        "/run/toolchains/nvm/versions/node/v1/bin/node\nfrom npm\nHello, world!\nread-only\n"
    );
    assert_eq!(
        farm.beside(
            "b",
            "command -v tool || command -v hello || rustup toolchain list | grep ^own || echo none"
        ),
        "none\n"
    );
    farm.rest("a");
    assert_eq!(farm.beside("a", "tool; rustup default"), "from npm\nown (default)\n");

    let search = format!(
        "grep -Rls --exclude-dir=lib --exclude-dir=share login-of-the-perso[n] {home} ~/.[cnr]* /run/toolchains /run/stratavore/*.json | wc -l"
    );
    assert_eq!(["b", "outside"].map(|name| farm.beside(name, &search)), ["0\n", "6\n"]);
    let rewrite = "umask 022; cd .nvm/versions/node; sed -i s/^/#/ v1/etc/npmrc; mkdir -p v2/etc; tee v1/pip.conf v2/etc/npmrc <v1/etc/npmrc";
    run(Command::new("sh").args(["-ec", rewrite]).current_dir(&home)).ok();
    assert_eq!(["b", "outside"].map(|name| farm.beside(name, &search)), ["0\n", "8\n"]);
    let checked = farm.cli(&["doctor"]);
    assert!(checked.stdout.contains(&format!("{home}/bin")), "{checked}");
}
