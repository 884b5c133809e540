//! Fuzzes the reader of a sandbox's `git push`, which may change only the session's branch (rule X5 in docs/internals/protocol.md).

use stratavore_agent::sans_io::Push;

use crate::fuzz::{Form, Target, kind_of};

const BRANCH: &str = "stratavore/web-1";

pub(super) const TARGET: Target = Target {
    name: "push",
    about: "a sandbox's git push: what passes names only its own branch, and a refusal is whole packets",
    #[rustfmt::skip]
    form: Form::Text(&[
        "0000", "0001", "0004", "0074", "fff0", "\0", "\n", " ", "shallow ", "push-cert", "push-options", "side-band-64k",
        "refs/heads/", "main", BRANCH,
    ]),
    run,
    examples,
};

fn run(input: &[u8]) -> u64 {
    let push = match Push::parse(input) {
        Ok(Some(push)) => push,
        unfinished_or_malformed => return u64::from(unfinished_or_malformed.is_ok()),
    };
    // The proxy decides as soon as it has the whole list, however the network has cut it.
    match Push::parse(&input[..input.len() / 2]) {
        Ok(None) => {}
        early => assert_eq!(early.as_ref().map(Option::as_ref), Ok(Some(&push))),
    }
    let lines = packets(input).unwrap_or_else(|| panic!("a list without an end is taken"));
    let objection = push.objection(BRANCH);
    if let Some(reason) = &objection {
        assert!(packets(&push.rejection(reason)).is_some(), "git cannot read the refusal");
    } else {
        for line in lines.iter().map(|line| String::from_utf8_lossy(line)) {
            let command = line.split('\0').next().unwrap_or_default().trim_end_matches('\n');
            let name = command.splitn(3, ' ').nth(2);
            assert!(name.is_none_or(|name| name == format!("refs/heads/{BRANCH}")), "{line:?} passes");
        }
    }
    kind_of(&objection.unwrap_or_default()) ^ lines.len().min(8) as u64
}

/// The packets up to the first flush, or `None` if there is none.
fn packets(mut bytes: &[u8]) -> Option<Vec<&[u8]>> {
    let mut packets = Vec::new();
    while !bytes.starts_with(b"0000") {
        let length = usize::from_str_radix(str::from_utf8(bytes.get(..4)?).ok()?, 16).ok()?;
        packets.push(bytes.get(4..length)?);
        bytes = &bytes[length..];
    }
    Some(packets)
}

fn examples() -> Vec<Vec<u8>> {
    let (old, new) = ("0".repeat(40), "a".repeat(40));
    let update = |branch: &str, end: &str| format!("{old} {new} refs/heads/{branch}{end}");
    let request = |lines: &[String]| {
        let list = String::from_iter(lines.iter().map(|line| format!("{:04x}{line}", line.len() + 4)));
        format!("{list}0000PACK").into_bytes()
    };
    vec![
        request(&[update(BRANCH, "\0 report-status side-band-64k")]),
        request(&[format!("shallow {new}\n"), update(BRANCH, "\0 report-status"), update("main", "\n")]),
    ]
}
