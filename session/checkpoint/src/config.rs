//! Reads, filters and writes a repository's git configuration. The configuration is copied into local clones, and into
//! checkpoints, which can be restored on another machine. Only keys on an allowlist are copied, because an unknown key might hold
//! a secret or a command that git would run.

use crate::error::Result;
use crate::git::{Git, lossy_string, quote_for_git, split_at_nul};

/// The entries of a git configuration, as pairs of key and value.
pub(crate) type Config = Vec<(String, String)>;

/// The allowlist, separated by spaces. A `*` stands for any subsection.
const ALLOWED_KEYS: &str = "core.autocrlf core.eol core.safecrlf core.filemode core.symlinks core.whitespace \
    core.commentchar core.quotepath core.sparsecheckout core.sparsecheckoutcone user.name user.email \
    remote.*.url remote.*.pushurl remote.*.fetch remote.*.push remote.*.tagopt remote.*.prune remote.*.promisor \
    remote.*.partialclonefilter remote.*.lfsurl remote.pushdefault extensions.partialclone branch.*.remote \
    branch.*.pushremote branch.*.merge branch.*.rebase branch.*.description submodule.active submodule.*.url \
    submodule.*.active submodule.*.branch submodule.*.ignore pull.rebase pull.ff push.default push.autosetupremote \
    fetch.prune merge.ff merge.conflictstyle rebase.autosquash rebase.autostash rebase.updaterefs rerere.enabled \
    diff.algorithm diff.renames i18n.commitencoding lfs.url lfs.pushurl lfs.fetchinclude lfs.fetchexclude";

/// The entries that `git lfs install` writes.
pub(crate) const LFS_FILTER_ENTRIES: [(&str, &str); 4] = [
    ("filter.lfs.clean", "git-lfs clean -- %f"),
    ("filter.lfs.smudge", "git-lfs smudge -- %f"),
    ("filter.lfs.process", "git-lfs filter-process"),
    ("filter.lfs.required", "true"),
];

/// Lists all entries. `git` must be a `git config` command that has not been run yet.
pub(crate) fn read(git: Git) -> Result<Config> {
    let output = git.args(["--list", "-z"]).run()?;
    let parse_entry = |record: String| {
        // In git, a key without a value means true.
        let (key, value) = record.split_once('\n').unwrap_or((&record, "true"));
        (key.to_owned(), value.to_owned())
    };
    Ok(split_at_nul(&output).map(lossy_string).map(parse_entry).collect())
}

/// Returns the value of `key`. As in git, the last entry wins.
pub(crate) fn get<'a>(config: &'a Config, key: &str) -> Option<&'a str> {
    config.iter().rfind(|entry| entry.0 == key).map(|entry| entry.1.as_str())
}

/// Whether `git add` would run a command for a file with this filter.
pub(crate) fn has_clean_filter(config: &Config, filter: &str) -> bool {
    let is_set =
        |name: &&str| get(config, &format!("filter.{filter}.{name}")).is_some_and(|value| !value.is_empty());
    ["clean", "process"].iter().any(is_set)
}

/// Splits a key into section, subsection and name.
fn split_key(key: &str) -> (&str, Option<&str>, &str) {
    let (section, rest) = key.split_once('.').unwrap_or((key, ""));
    rest.rsplit_once('.')
        .map_or((section, None, rest), |(subsection, name)| (section, Some(subsection), name))
}

fn is_allowed_key(key: &str) -> bool {
    let (section, subsection, name) = split_key(key);
    let pattern = format!("{section}.{}{name}", subsection.map_or("", |_| "*."));
    ALLOWED_KEYS.split(' ').any(|known| known == pattern)
}

/// The entries that are safe to send to another machine or to accept from one: those with allowlisted keys, with the credentials
/// removed from their URLs.
pub(crate) fn for_other_machine(config: &Config) -> Config {
    let strip = |input: &str| lossy_string(&strip_url_credentials(input.as_bytes()));
    config
        .iter()
        .filter(|entry| is_allowed_key(&entry.0))
        .map(|(key, value)| (strip(key), strip(value)))
        .collect()
}

/// The entries for a clone on the same machine. In addition to the allowlist, these include credentials and network settings,
/// because the clone must be able to reach the same remotes as the original repository.
pub(crate) fn for_same_machine(config: &Config) -> Config {
    let extra_prefixes = ["credential.", "http.", "url.", "core.sshcommand", "core.excludesfile"];
    let is_copied =
        |key: &str| is_allowed_key(key) || extra_prefixes.iter().any(|prefix| key.starts_with(prefix));
    config.iter().filter(|entry| is_copied(&entry.0)).cloned().collect()
}

/// Removes the user name, password and query string from every URL in `content`. The user name is removed because HTTP URLs often
/// have an access token in its place. Only ssh URLs keep their user name.
pub(crate) fn strip_url_credentials(content: &[u8]) -> Vec<u8> {
    let mut clean = Vec::with_capacity(content.len());
    for piece in content.split_inclusive(u8::is_ascii_whitespace) {
        let word = piece.trim_ascii_end();
        match str::from_utf8(word).ok().and_then(|word| word.split_once("://")) {
            None => clean.extend(piece),
            Some((scheme, rest)) => {
                let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
                let (userinfo, host) = authority.rsplit_once('@').unwrap_or(("", authority));
                let user =
                    userinfo.split(':').next().filter(|user| scheme.contains("ssh") && !user.is_empty());
                let user_prefix = user.map(|user| format!("{user}@")).unwrap_or_default();
                let path = path.split('?').next().unwrap_or_default();
                clean.extend(format!("{scheme}://{user_prefix}{host}{path}").as_bytes());
                clean.extend(&piece[word.len()..]);
            }
        }
    }
    clean
}

/// Formats the entries as a git configuration file.
pub(crate) fn render<'a>(entries: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let quote = |value: &str| lossy_string(&quote_for_git(value.as_bytes()));
    let (mut file, mut current_section) = (String::new(), None);
    for (key, value) in entries {
        let (section, subsection, name) = split_key(key);
        if current_section.replace((section, subsection)) != Some((section, subsection)) {
            let subsection =
                subsection.map(|subsection| format!(" {}", quote(subsection))).unwrap_or_default();
            file += &format!("[{section}{subsection}]\n");
        }
        file += &format!("\t{name} = {}\n", quote(value));
    }
    file
}
