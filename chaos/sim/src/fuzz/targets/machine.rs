//! Fuzzes the reader of a machine's name, which is handed to `ssh`.

use stratavore_cli::destination::Destination;

use crate::fuzz::{Form, Target, kind_of};

pub(super) const TARGET: Target = Target {
    name: "machine",
    about: "a machine for ssh: it is no option, means nothing to a shell, and is read back as it is saved",
    #[rustfmt::skip]
    form: Form::Text(&[
        "ssh://", "@", ":", "[", "]", "::1", "%eth0", "-", "-oProxyCommand=", "22", " ", "\n", "$(", "`", ";", "'", "/", "é",
    ]),
    run,
    examples,
};

fn run(input: &[u8]) -> u64 {
    let destination = match Destination::parse(&String::from_utf8_lossy(input)) {
        Ok(destination) => destination,
        Err(why) => return kind_of(&why),
    };
    let (text, host) = (destination.as_str(), destination.host());
    assert!(!text.starts_with('-') && !host.starts_with('-'), "{text} has an option");
    assert!(!host.is_empty(), "{text} has no host");
    let is_special = |letter: char| letter.is_whitespace() || "$`;&|<>(){}'\"\\*?!#~".contains(letter);
    assert!(!text.contains(is_special) && !text.contains(char::is_control), "{text:?}");
    assert_eq!(Destination::parse(text).as_ref(), Ok(&destination));
    text.matches(['@', ':', '[', '%']).count() as u64
}

fn examples() -> Vec<Vec<u8>> {
    ["build-1", "me@corp@10.0.0.7", "me@[fd00::1]", "fe80::1%eth0", "ssh://me@[fd00::1]:2222", "ssh://box:22"]
        .map(|text| text.as_bytes().to_vec())
        .to_vec()
}
