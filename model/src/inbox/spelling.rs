//! Recognises a denied shell command in its other usual spellings, such as `git -C . push` for `git push*`. In doubt it matches.

use super::policy::{glob_matches, is_operator};

/// Programs and keywords that run a command which follows them.
const WRAPPERS: &str = "! bash builtin command dash do doas elif else env eval exec find if nice nohup setsid sh stdbuf sudo then time \
    timeout until while xargs zsh";

pub(super) fn runs_command(pattern: &str, script: &str) -> bool {
    let pattern = shell_words(pattern);
    let script = script.replace("\\\n", "");
    // Quotes and expansions can hold one argument, or a command of their own.
    let unquoted = script.replace(['\'', '"'], "");
    let mut commands = script.split([';', '&', '|', '\n']).chain(unquoted.split(is_operator));
    commands.any(|command| words_match(&pattern, &shell_words(command)))
}

fn shell_words(command: &str) -> Vec<String> {
    let mut quote = None;
    let words = command.split(|c: char| {
        if quote == Some(c) {
            quote = None;
        } else if quote.is_none() && matches!(c, '\'' | '"') {
            quote = Some(c);
        }
        quote.is_none() && c.is_ascii_whitespace()
    });
    words.filter(|word| !word.is_empty()).map(|word| word.replace(['\'', '"', '\\'], "")).collect()
}

fn program_name(word: &str) -> &str {
    word.rsplit('/').next().unwrap_or(word)
}

fn words_match(pattern: &[String], words: &[String]) -> bool {
    let Some((program, arguments)) = pattern.split_first() else { return false };
    let Some(start) = words.iter().position(|word| !word.contains('=')) else { return false };
    let words = &words[start..];
    let is_wrapped = WRAPPERS.split(' ').any(|wrapper| wrapper == program_name(&words[0]));
    // For each word, whether the pattern so far can end there.
    let mut ends = Vec::from_iter(words.iter().enumerate().map(|(at, word)| {
        (at == 0 || is_wrapped) && (glob_matches(program, word) || glob_matches(program, program_name(word)))
    }));
    for argument in arguments {
        let mut may_follow = false;
        let mut is_after_option = false;
        for (word, is_end) in words.iter().zip(&mut ends) {
            let was_end = std::mem::replace(is_end, may_follow && glob_matches(argument, word));
            // Options and their values can stand before any argument, and an option can stand anywhere.
            let is_option = word.starts_with('-');
            may_follow =
                was_end || (may_follow && (is_option || is_after_option || argument.starts_with('-')));
            is_after_option = is_option && !word.contains('=');
        }
    }
    if pattern.last().is_some_and(|last| last.ends_with('*')) {
        ends.contains(&true)
    } else {
        ends.last() == Some(&true)
    }
}

#[cfg(test)]
mod tests {
    use super::runs_command;

    #[test]
    fn other_spellings_of_a_command_match_and_other_commands_do_not() {
        for script in [
            "git -C . push",
            "git -C 'my dir' -c a=b --no-pager push origin",
            "git -C \"$DIR\" push",
            "git --git-dir=.git push",
            "/usr/bin/git push",
            "A=1 B='x y' git push",
            "timeout 9 env A=1 git push",
            "sh -c 'cd x && git -C . push'",
            "if true; then git push; fi",
            "\\git \"push\"",
            "git \\\n  push",
        ] {
            assert!(runs_command("git push*", script), "{script}");
        }
        for script in
            ["", "A=1", "git -C . pull", "git stash push", "git commit -m 'git push'", "echo git push"]
        {
            assert!(!runs_command("git push*", script), "{script}");
        }
        assert!(runs_command("git push --force*", "git push origin main --force"));
        assert!(!runs_command("git push --force*", "git push origin main"));
        assert!(runs_command("git push", "git -C . push") && !runs_command("git push", "git push origin"));
    }
}
