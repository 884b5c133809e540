//! Fuzzes the readers of a repository's URL: the check before hosts give it to git, and the search for its forge.

use futures::executor::block_on;
use stratavore_forge::{AddressRule, Kind, locate};
use stratavore_model::repository::check_url;

use crate::fuzz::{Form, Target, kind_of};

const PASSWORD: &str = "hunter2";

pub(super) const TARGET: Target = Target {
    name: "remote",
    about: "a repository's URL: it is no option of git, and no refusal or forge's address repeats a password",
    #[rustfmt::skip]
    form: Form::Text(&[
        "https://", "ssh://", "file://", "git@", "ext::", ":", "@", "/", "-", "[", "]", "::1", "?", "#", "%2e", "..", ".git",
        "github.com", ".ghe.com", "a:hunter2@", " ", "\n", "\\",
    ]),
    run,
    examples,
};

fn run(input: &[u8]) -> u64 {
    let url = String::from_utf8_lossy(input);
    let checked = check_url(&url).map_err(|refusal| refusal.to_string());
    match &checked {
        Ok(()) => assert!(!url.starts_with('-') && !url.contains(char::is_control), "{url:?}"),
        Err(message) => assert!(!message.contains(PASSWORD), "{message}"),
    }
    // With the kind given, no server is asked.
    let located = block_on(locate(&url, Some(Kind::GitHub), None, AddressRule::default()))
        .map_err(|error| error.to_string());
    match &located {
        Ok(address) => {
            let authority = address.api_url.split('/').nth(2).unwrap_or_default();
            assert!(!authority.is_empty() && !authority.contains('@'), "{address:?}");
            let parts = Vec::from_iter(address.repository.split('/'));
            assert!(parts.len() == 2 && !parts.contains(&".."), "{address:?}");
        }
        Err(message) => assert!(!message.contains(PASSWORD), "{message}"),
    }
    checked.map_or_else(|why| kind_of(&why), |()| 1) ^ located.map_or_else(|why| kind_of(&why), |_| 1) << 1
}

fn examples() -> Vec<Vec<u8>> {
    [
        "https://github.com/team/web.git",
        "git@git.example.com:team/web.git",
        "ssh://git@[2001:db8::1]:2222/team/web",
        "https://ana:hunter2@example.com/forge/team/web",
        "/srv/git/web.git",
    ]
    .map(|text| text.as_bytes().to_vec())
    .to_vec()
}
