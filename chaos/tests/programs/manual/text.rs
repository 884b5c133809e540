//! Checks of every page that need no cluster.

use std::collections::BTreeMap;

use stratavore_chaos::binaries::Binaries;
use stratavore_chaos::farm::LocalFarm;
use stratavore_chaos::ran::run;
use stratavore_chaos::release::grammar;

use super::{assert_none, files, output, pages, path, prose, read, shell_lines, spans};

const PROGRAMS: [&str; 3] = ["stratavore", "stratavored", "stratavore-agent"];

/// Internal subcommands that the agent starts itself. They have no argument parser.
const INTERNAL: [&str; 4] = [
    "stratavore-agent proxy",
    "stratavore-agent session",
    "stratavore-agent shim",
    "stratavore-agent zygote",
];

/// Splits a shell line into simple commands, and each command into words.
fn commands(line: &str) -> Vec<Vec<String>> {
    let (mut commands, mut word, mut quote) = (vec![Vec::new()], String::new(), None);
    for letter in line.chars().chain([' ']) {
        match (quote, letter) {
            (None, '#') if word.is_empty() => break,
            (None, '\'' | '"') => quote = Some(letter),
            (Some(open), _) if open == letter => quote = None,
            // Drop the brackets and ellipses of a synopsis, so that optional arguments are checked too.
            (None, '[' | ']' | '…') => {}
            (None, ' ' | '\n' | '|' | ';' | '&' | '<' | '>' | '(' | ')') => {
                commands.last_mut().unwrap().extend((!word.is_empty()).then(|| std::mem::take(&mut word)));
                if !letter.is_whitespace() {
                    commands.push(Vec::new());
                }
            }
            _ => word.push(letter),
        }
    }
    commands
}

/// The calls of our programs in a shell line, without what follows their `--`.
fn calls(line: &str) -> Vec<Vec<String>> {
    let call = |words: Vec<String>| {
        let is_call = |at: &usize| {
            PROGRAMS.contains(&words[*at].as_str())
                && (*at == 0 || ["sudo", "xargs", "--scope", "--"].contains(&words[at - 1].as_str()))
        };
        let start = (0..words.len()).find(is_call)?;
        // The parser wants numbers for these.
        let value = |word: &String| match word.as_str() {
            "NODE" | "INDEX" | "TURN" | "N" => "1".to_owned(),
            _ => word.clone(),
        };
        Some(words[start..].iter().take_while(|word| *word != "--").map(value).collect())
    };
    commands(&line.replace("target/release/", "")).into_iter().filter_map(call).collect()
}

/// Lets the real program parse a call. With `--help` appended, it rejects unknown arguments and bad values but runs nothing.
/// If `is_whole`, the call must also have all required flags.
fn parse(farm: &LocalFarm, call: &[String], is_whole: bool) -> Result<(), String> {
    let ran = run(farm.command(&Binaries::directory().join(&call[0])).args(&call[1..]).arg("--help"));
    if ran.code != Some(0) {
        return Err(ran.stderr);
    }
    let Some(usage) = ran.stdout.lines().find(|line| line.starts_with("Usage:")) else { return Ok(()) };
    if usage.starts_with("Usage: stratavore [OPTIONS] [PROJECT]") && !["web", "PROJECT"].contains(&&*call[1])
    {
        return Err(format!("{} is no command", call[1]));
    }
    let mut required = usage.split(' ').filter(|word| word.starts_with("--") && is_whole);
    required
        .find(|flag| !call.iter().any(|word| word == flag))
        .map_or(Ok(()), |flag| Err(format!("{flag} is required")))
}

#[test]
fn a_line_is_split_as_a_shell_does() {
    assert_eq!(
        calls("T=$(stratavore send x 'a | b' [-y]) && sudo stratavored run -- z >out # stratavore no"),
        [vec!["stratavore", "send", "x", "a | b", "-y"], vec!["stratavored", "run"]]
    );
    assert!(calls("sudo systemctl start stratavored").is_empty());
}

#[test]
fn an_invalid_command_is_detected() {
    let farm = LocalFarm::empty();
    for line in [
        "stratavore sesions",
        "stratavore hosts destroy x",
        "stratavore launch web --count many",
        "stratavored recover --data-dir d",
        "stratavore-agent run --data-dir d --fast",
    ] {
        assert!(parse(&farm, &calls(line)[0], true).is_err(), "{line}");
    }
}

#[test]
fn every_command_of_every_page_parses() {
    let (farm, makefile) = (LocalFarm::empty(), read("Makefile"));
    let (mut faults, mut found) = (Vec::new(), BTreeMap::new());
    for page in pages() {
        let text = read(&page);
        // A sentence may name a command without its arguments.
        let mut lines: Vec<_> = spans(&prose(&text)).map(|span| (span.to_owned(), false)).collect();
        lines.retain(|(span, _)| !INTERNAL.contains(&span.as_str()));
        lines.extend(shell_lines(&text).into_iter().map(|line| (line, true)));
        for (line, is_whole) in lines {
            found.extend(calls(&line).into_iter().map(|call| ((call, is_whole), page.clone())));
            let target = line.trim_start_matches("sudo ").strip_prefix("make ");
            let target = target.and_then(|rest| rest.split_whitespace().next());
            if target.is_some_and(|target| !makefile.contains(&format!("\n{target}:"))) {
                faults.push(format!("{page}: `{line}`: the Makefile has no such target"));
            }
        }
    }
    assert!(found.len() > 100, "only {} commands were found", found.len());
    for ((call, is_whole), page) in found {
        let fault = parse(&farm, &call, is_whole).err();
        faults.extend(fault.map(|why| format!("{page}: `{}`: {why}", call.join(" "))));
    }
    assert_none(&faults);
}

/// The examples in the CLI's help are tested in the CLI crate.
#[test]
fn every_command_of_the_daemons_has_an_example_that_parses() {
    let farm = LocalFarm::empty();
    for program in &PROGRAMS[1..] {
        let help = |words: &[&str]| {
            run(farm.command(&Binaries::directory().join(program)).args(words).arg("--help")).ok().stdout
        };
        for command in grammar::commands(&help(&[])).iter().filter(|command| *command != "help") {
            let help = help(&[command]);
            let (_, examples) = help.split_once("\nExample").unwrap_or_else(|| panic!("no example: {help}"));
            for example in examples.lines().skip(1).filter(|line| !line.is_empty()) {
                assert_eq!(parse(&farm, &calls(example)[0], true), Ok(()), "{example}");
            }
        }
    }
}

/// The targets of a page's links within the repository: the file and the anchor, which may be empty.
fn links(page: &str) -> Vec<(String, String)> {
    let (text, dir) = (prose(&read(page)), page.rsplit_once('/').map_or(".", |(dir, _)| dir));
    let targets = text.split("](").skip(1).map(|rest| rest.split(')').next().unwrap());
    let resolved = targets.filter(|target| !target.starts_with("http")).map(|target| {
        let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
        (if file.is_empty() { page.to_owned() } else { format!("{dir}/{file}") }, anchor.to_owned())
    });
    resolved.collect()
}

/// Returns the anchors that GitHub generates from the page's headings.
fn anchors(page: &str) -> Vec<String> {
    let anchor = |heading: &str| {
        let words = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        words.replace(|letter: char| !letter.is_alphanumeric() && !"-_".contains(letter), "")
    };
    prose(&read(page)).lines().filter(|line| line.starts_with('#')).map(anchor).collect()
}

#[test]
fn every_link_and_every_named_file_exists() {
    let mut faults = Vec::new();
    for page in pages() {
        for (file, anchor) in links(&page) {
            if !path(&file).exists() {
                faults.push(format!("{page}: there is no {file}"));
            } else if !anchor.is_empty() && !anchors(&file).contains(&anchor) {
                faults.push(format!("{page}: {file} has no heading #{anchor}"));
            }
        }
        for name in spans(&prose(&read(&page))) {
            let is_ours = name.split_once('/').is_some_and(|(first, rest)| {
                !["", ".", "..", ".git", "target"].contains(&first)
                    && !rest.is_empty()
                    && path(first).is_dir()
            });
            let is_pattern = [" ", "*", "{", "<", "…", "NAME", "COMMAND", "SECTION", "VERSION"]
                .iter()
                .any(|placeholder| name.contains(placeholder));
            if is_ours && !is_pattern && !path(name).exists() {
                faults.push(format!("{page}: there is no {name}"));
            }
        }
    }
    assert_none(&faults);
}

#[test]
fn the_index_links_every_page() {
    let index = "docs/README.md";
    let linked = links(index);
    let mut faults = Vec::new();
    for page in files("docs", ".md") {
        if page != index && !linked.iter().any(|(file, _)| *file == page) {
            faults.push(format!("{index}: add a link to {page}"));
        }
    }
    assert_none(&faults);
}

#[test]
fn every_output_block_follows_an_example_and_is_recorded() {
    let mut faults = Vec::new();
    for page in pages() {
        let text = read(&page);
        let shown: Vec<_> = output::examples(&text).into_iter().filter(|it| it.output.is_some()).collect();
        if shown.len() != text.matches("```output\n").count() {
            faults.push(format!("{page}: an output block does not directly follow an sh block"));
        }
        for example in shown.iter().filter(|it| it.output.as_ref().unwrap().is_empty()) {
            faults.push(format!("{page}: {:?} has no output; next: make manual", example.lines));
        }
    }
    assert_none(&faults);
}

#[test]
fn the_architecture_stays_a_map() {
    let words = read("ARCHITECTURE.md").split_whitespace().count();
    assert!(words <= 2500, "ARCHITECTURE.md has {words} words: move details to docs/internals");
}
