//! Lets the repository's own formatter rewrite the files that `init` generates. Otherwise they could fail its lint, in the proof and in CI.

use std::collections::BTreeMap;

use stratavore_settings::project::NAME;

use super::files::Draft;

/// The formatters of YAML that a setup installs. `"$@"` are the files.
const FORMATTERS: &str = r#"PATH=$PWD/node_modules/.bin:$PATH
if [ -e .pnp.cjs ]; then yarn prettier --write "$@"; fi
if command -v prettier; then prettier --write "$@"; fi
if command -v oxfmt; then oxfmt "$@"; fi
if command -v dprint; then dprint fmt "$@"; fi"#;

/// A proof's command. It fails if it has changed a file, so that no check runs before the result has been read.
pub(super) fn script(draft: &Draft) -> String {
    let names = [NAME]
        .into_iter()
        .chain(draft.new_files.keys().map(String::as_str).filter(|name| name.ends_with(".yaml")));
    let names = shlex::try_join(names).unwrap_or_default();
    format!(
        "set -- {names}; before=$(cat \"$@\")\n{{ {FORMATTERS}\n}} >/dev/null 2>&1\n[ \"$before\" = \"$(cat \"$@\")\" ]"
    )
}

/// The draft with the `changed` texts. `None` unless it still means the same.
pub(super) fn apply(draft: &Draft, mut changed: BTreeMap<String, String>) -> Option<Draft> {
    let text = changed.remove(NAME).unwrap_or_else(|| draft.text.clone());
    let mut new_files = draft.new_files.clone();
    new_files.extend(changed.into_iter().filter(|(name, _)| draft.new_files.contains_key(name)));
    Draft::parse(text, new_files).ok().filter(|formatted| formatted.is_equivalent(draft))
}
