//! Cuts a script into parts that can run separately.

use super::{KEYWORDS, Token, tokens, unquote};
use crate::text::is_in;

/// A pipeline, a list with `||`, or a whole compound command such as a loop.
#[derive(Debug, Clone, Default)]
pub struct Statement {
    pub text: String,
    /// The unquoted words of each simple command in it.
    pub commands: Vec<Vec<String>>,
}

fn join_continued_lines(script: &str) -> String {
    let mut joined = String::new();
    for part in script.split("\\\n") {
        joined += if joined.ends_with(' ') { part.trim_start_matches([' ', '\t']) } else { part };
    }
    joined
}

/// `a && b` counts as two statements, unless `a` is a condition.
pub fn statements(script: &str) -> Vec<Statement> {
    let script = join_continued_lines(script) + "\n";
    let tokens = tokens(&script);
    let mut all = Vec::new();
    let mut depth = 0_usize;
    let mut open_cases = 0_usize;
    let mut starts = vec![0];
    let mut is_command_start = true;
    for (at, token) in tokens.iter().enumerate() {
        let continues = at > 0 && is_in(tokens[at - 1].text, "&& || |");
        match token.text {
            "case" if is_command_start => open_cases += 1,
            "esac" if is_command_start => open_cases = open_cases.saturating_sub(1),
            _ if open_cases > 0 => {}
            "(" | "{" => depth += 1,
            ")" | "}" => depth = depth.saturating_sub(1),
            "if" | "for" | "while" | "until" if is_command_start => depth += 1,
            "fi" | "done" if is_command_start => depth = depth.saturating_sub(1),
            "&&" if depth == 0 => starts.push(at + 1),
            "\n" | ";" | "&" if depth == 0 && !continues => {
                if tokens[starts[0]..at]
                    .iter()
                    .any(|token| is_in(token.text, "|| [ [[") || token.text.starts_with("<<"))
                    || tokens[starts[0]].text == "test"
                {
                    starts.truncate(1);
                }
                starts.push(at + 1);
                all.extend(
                    starts.windows(2).filter_map(|part| statement(&script, &tokens[part[0]..part[1]])),
                );
                starts = vec![at + 1];
            }
            _ => {}
        }
        is_command_start = token.is_operator() || is_in(token.text, "then do else { !");
    }
    all.extend(statement(&script, &tokens[starts[0]..]));
    all
}

fn statement(script: &str, tokens: &[Token<'_>]) -> Option<Statement> {
    let has_content = |token: &&Token<'_>| !["\n", ";", "&&"].contains(&&script[token.start..token.end]);
    let text = &script[tokens.iter().find(has_content)?.start..tokens.iter().rfind(has_content)?.end];
    let words = |command: &[Token<'_>]| {
        let is_keyword = |token: &&Token<'_>| is_in(token.text, KEYWORDS);
        Vec::from_iter(command.iter().skip_while(is_keyword).map(|token| unquote(token.text)))
    };
    let commands = tokens.split(Token::is_operator).map(words).filter(|words| !words.is_empty());
    Some(Statement { text: text.trim().into(), commands: commands.collect() })
}
