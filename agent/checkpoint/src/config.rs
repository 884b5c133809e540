//! Reads, filters and writes a repository's git configuration, for checkpoints and for local clones. Only keys on an allowlist
//! are copied, because any unknown key can hold a token or a command.

use crate::error::Result;
use crate::git::{Git, quoted, records, text};

pub(crate) type Config = Vec<(String, String)>;

const ALLOWED_KEYS: &str = "core.autocrlf core.eol core.safecrlf core.filemode core.symlinks core.whitespace \
    core.commentchar core.quotepath core.sparsecheckout core.sparsecheckoutcone user.name user.email \
    remote.*.url remote.*.pushurl remote.*.fetch remote.*.push remote.*.tagopt remote.*.prune remote.*.promisor \
    remote.*.partialclonefilter remote.*.lfsurl remote.pushdefault extensions.partialclone branch.*.remote \
    branch.*.pushremote branch.*.merge branch.*.rebase branch.*.description submodule.active submodule.*.url \
    submodule.*.active submodule.*.branch submodule.*.ignore pull.rebase pull.ff push.default push.autosetupremote \
    fetch.prune merge.ff merge.conflictstyle rebase.autosquash rebase.autostash rebase.updaterefs rerere.enabled \
    diff.algorithm diff.renames i18n.commitencoding lfs.url lfs.pushurl lfs.fetchinclude lfs.fetchexclude";

/// What `git lfs install` writes.
pub(crate) const LFS: [(&str, &str); 4] = [
    ("filter.lfs.clean", "git-lfs clean -- %f"),
    ("filter.lfs.smudge", "git-lfs smudge -- %f"),
    ("filter.lfs.process", "git-lfs filter-process"),
    ("filter.lfs.required", "true"),
];

/// Lists all entries. `git` must be a prepared `git config` command.
pub(crate) fn read(git: Git) -> Result<Config> {
    let output = git.args(["--list", "-z"]).run()?;
    let pair = |record: String| {
        let (key, value) = record.split_once('\n').unwrap_or((&record, "true"));
        (key.to_owned(), value.to_owned())
    };
    Ok(records(&output).map(text).map(pair).collect())
}

pub(crate) fn get<'a>(config: &'a Config, key: &str) -> Option<&'a str> {
    config.iter().rfind(|entry| entry.0 == key).map(|entry| entry.1.as_str())
}

/// Splits a key into section, subsection and name.
fn parts(key: &str) -> (&str, Option<&str>, &str) {
    let (section, rest) = key.split_once('.').unwrap_or((key, ""));
    rest.rsplit_once('.').map_or((section, None, rest), |(middle, name)| (section, Some(middle), name))
}

fn is_allowed_key(key: &str) -> bool {
    let (section, middle, name) = parts(key);
    let pattern = format!("{section}.{}{name}", middle.map_or("", |_| "*."));
    ALLOWED_KEYS.split(' ').any(|known| known == pattern)
}

/// The entries that may cross between machines, in either direction: allowlisted keys, with logins removed from their URLs.
pub(crate) fn for_other_machine(config: &Config) -> Config {
    let clean = |value: &str| text(&without_logins(value.as_bytes()));
    config
        .iter()
        .filter(|entry| is_allowed_key(&entry.0))
        .map(|(key, value)| (clean(key), clean(value)))
        .collect()
}

/// The entries for a clone on the same machine. These include credentials, since the clone must reach its remotes as the source
/// does.
pub(crate) fn for_same_machine(config: &Config) -> Config {
    let also = ["credential.", "http.", "url.", "core.sshcommand", "core.excludesfile"];
    let stays = |key: &str| is_allowed_key(key) || also.iter().any(|start| key.starts_with(start));
    config.iter().filter(|entry| stays(&entry.0)).cloned().collect()
}

/// Strips logins and queries from all URLs. A token often takes the place of the user name, so only ssh URLs keep the name.
pub(crate) fn without_logins(content: &[u8]) -> Vec<u8> {
    let mut clean = Vec::with_capacity(content.len());
    for piece in content.split_inclusive(u8::is_ascii_whitespace) {
        let word = piece.trim_ascii_end();
        match str::from_utf8(word).ok().and_then(|word| word.split_once("://")) {
            None => clean.extend(piece),
            Some((scheme, rest)) => {
                let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
                let (login, host) = authority.rsplit_once('@').unwrap_or(("", authority));
                let name = login.split(':').next().filter(|name| scheme.contains("ssh") && !name.is_empty());
                let name = name.map(|name| format!("{name}@")).unwrap_or_default();
                let path = path.split('?').next().unwrap_or_default();
                clean.extend(format!("{scheme}://{name}{host}{path}").as_bytes());
                clean.extend(&piece[word.len()..]);
            }
        }
    }
    clean
}

/// Formats the entries as a git configuration file.
pub(crate) fn render<'a>(entries: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let quote = |value: &str| text(&quoted(value.as_bytes()));
    let (mut file, mut open) = (String::new(), None);
    for (key, value) in entries {
        let (section, middle, name) = parts(key);
        if open.replace((section, middle)) != Some((section, middle)) {
            let middle = middle.map(|middle| format!(" {}", quote(middle))).unwrap_or_default();
            file += &format!("[{section}{middle}]\n");
        }
        file += &format!("\t{name} = {}\n", quote(value));
    }
    file
}
