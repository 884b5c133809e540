//! Fuzzes how the egress proxy reads the host that a sandbox asks for (rule X3 in docs/internals/protocol.md).

use http::Uri;
use stratavore_agent::sans_io::{self, Decision, Rules};

use crate::fuzz::{Form, Target};

pub(super) const TARGET: Target = Target {
    name: "egress",
    about: "the destination that a sandbox asks for: one spelling, and allowed only if it is listed",
    #[rustfmt::skip]
    form: Form::Text(&[
        "http://", "https://", "example.com", "pypi.org", ".", ":", "@", "/", "[", "]", "::1", "443", "80", "8443", "65536", "%2e",
        "#", "?", "*", "_",
    ]),
    run,
    examples,
};

fn run(input: &[u8]) -> u64 {
    let Ok(uri) = Uri::try_from(input) else { return 0 };
    let Some(target) = sans_io::Target::of(&uri) else { return 1 };
    // A person answers about this text, and the answer is found by it.
    let shown = target.to_string();
    let again = shown.parse().ok().and_then(|uri| sans_io::Target::of(&uri));
    assert_eq!(again.as_ref(), Some(&target), "{shown} is read as another host");

    let hosts = ["*.example.com", "pypi.org:8443"].map(Into::into).into();
    let rules = Rules { network: "listed".into(), hosts, ..Rules::default() };
    let is_listed = shown == "pypi.org:8443"
        || [".example.com:80", ".example.com:443"].iter().any(|end| shown.ends_with(end));
    assert_eq!(rules.judge(&target) == Decision::Allow, is_listed, "{shown}");
    2 + u64::from(is_listed) + 2 * shown.matches(['.', ':']).count() as u64
}

fn examples() -> Vec<Vec<u8>> {
    ["API.example.com.:443", "http://ana@www.example.com/a?b", "pypi.org:8443", "[2001:db8::1]:22"]
        .map(|text| text.as_bytes().to_vec())
        .to_vec()
}
