//! Splits shell scripts into statements, and quotes words.

use crate::pattern::is_in;
use crate::render::is_unprintable;

/// A pipeline, a list with `||`, or a whole compound command such as a loop.
#[derive(Debug, Clone, Default)]
pub(crate) struct Statement {
    pub(crate) text: String,
    /// The unquoted words of each simple command in it.
    pub(crate) commands: Vec<Vec<String>>,
}

struct Token<'a> {
    text: &'a str,
    start: usize,
    /// For the line break before a here-document, the end of that document.
    end: usize,
}

impl Token<'_> {
    fn is_operator(&self) -> bool {
        ["\n", ";", "&", "&&", "|", "||", "(", ")"].contains(&self.text)
    }
}

fn word_length(text: &str) -> usize {
    let mut closers = Vec::new();
    let mut previous = ' ';
    let mut chars = text.char_indices();
    while let Some((at, c)) = chars.next() {
        match (closers.last().copied(), c) {
            (Some(closer), _) if closer == c => drop(closers.pop()),
            (Some('\''), _) => {}
            (_, '\\') => drop(chars.next()),
            (_, '(') if previous == '$' => closers.push(')'),
            (_, '{') if previous == '$' => closers.push('}'),
            (Some('"'), _) => {}
            (_, '\'' | '"' | '`') => closers.push(c),
            (Some('}'), '{') => closers.push('}'),
            (Some(')'), '(') => closers.push(')'),
            (None, '(') if "<>=".contains(previous) => closers.push(')'),
            (None, '&') if previous == '>' || text[at..].starts_with("&>") => {}
            (None, ' ' | '\t' | '\n' | ';' | '&' | '|' | '(' | ')') => return at,
            _ => {}
        }
        previous = c;
    }
    text.len()
}

fn tokens(script: &str) -> Vec<Token<'_>> {
    let mut all: Vec<Token<'_>> = Vec::new();
    let mut delimiter: Option<String> = None;
    let mut at = 0;
    loop {
        let mut rest = script[at..].trim_start_matches([' ', '\t']);
        if rest.starts_with('#') {
            rest = rest.trim_start_matches(|c| c != '\n');
        }
        if rest.is_empty() {
            return all;
        }
        let start = script.len() - rest.len();
        let is_double = rest.starts_with("&&") || rest.starts_with("||");
        let text = &rest[..if is_double { 2 } else { word_length(rest).max(1) }];
        at = start + text.len();
        if let Some(delimiter) = delimiter.take_if(|_| text == "\n") {
            for line in script[at..].split_inclusive('\n') {
                at += line.len();
                if line.trim() == delimiter {
                    break;
                }
            }
        } else if all.last().is_some_and(|last| is_in(last.text, "<< <<-")) {
            delimiter = Some(unquote(text));
        } else if let Some(name) = text.strip_prefix("<<").filter(|name| !name.starts_with('<')) {
            delimiter = Some(unquote(name.trim_start_matches('-')));
        }
        all.push(Token { text, start, end: at });
    }
}

fn join_continued_lines(script: &str) -> String {
    let mut joined = String::new();
    for part in script.split("\\\n") {
        joined += if joined.ends_with(' ') { part.trim_start_matches([' ', '\t']) } else { part };
    }
    joined
}

/// `a && b` counts as two statements, unless `a` is a condition.
pub(crate) fn statements(script: &str) -> Vec<Statement> {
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
                if tokens[starts[0]..at].iter().any(|token| is_in(token.text, "|| [ [[ <<*"))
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
        let is_keyword =
            |token: &&Token<'_>| is_in(token.text, "if then elif else fi while until do done esac { } !");
        Vec::from_iter(command.iter().skip_while(is_keyword).map(|token| unquote(token.text)))
    };
    let commands = tokens.split(Token::is_operator).map(words).filter(|words| !words.is_empty());
    Some(Statement { text: text.trim().into(), commands: commands.collect() })
}

/// The words as they are written, if the text is one simple command.
pub(crate) fn simple_words(text: &str) -> Option<Vec<&str>> {
    tokens(text).iter().map(|token| (!token.is_operator()).then_some(token.text)).collect()
}

pub(crate) fn unquote(word: &str) -> String {
    shlex::split(word).map_or_else(|| word.into(), |parts| parts.join(" "))
}

fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

pub(crate) fn is_name(name: &str) -> bool {
    name.starts_with(|c: char| !c.is_ascii_digit()) && name.chars().all(is_name_char)
}

pub(crate) fn assignment(word: &str) -> Option<(&str, &str)> {
    word.split_once('=').filter(|(name, _)| is_name(name))
}

/// The names of the variables that a text refers to.
pub(crate) fn references(text: &str) -> impl Iterator<Item = &str> {
    let names = text
        .split('$')
        .skip(1)
        .filter_map(|rest| rest.trim_start_matches('{').split(|c| !is_name_char(c)).next());
    names.filter(|name| !name.is_empty())
}

/// Replaces `$NAME`, `${NAME}` and make's `$(NAME)` where the value is known.
pub(crate) fn expand(text: &str, value_of: impl Fn(&str) -> Option<String>) -> String {
    let mut parts = text.split('$');
    let mut expanded = String::from(parts.next().unwrap_or_default());
    for part in parts {
        let (name, rest) = match part.strip_prefix(['{', '(']) {
            Some(inner) => inner.split_once(['}', ')']).unwrap_or_default(),
            None => part.split_at(part.find(|c| !is_name_char(c)).unwrap_or(part.len())),
        };
        match value_of(name).filter(|value| expanded.len() + value.len() < crate::TEXT_BYTES_MAX) {
            Some(value) => expanded.extend([&value, rest]),
            None => expanded.extend(["$", part]),
        }
    }
    expanded
}

pub(crate) fn needs_bash(text: &str) -> bool {
    let is_bashism = |word: &str| {
        is_in(word, "[[ == source pushd popd shopt declare function pipefail <<<* <(* >(* &>* $'*")
            || is_in(word, "*${*//*}* *${*,,}* *${*^^}* *${*::*}* *[@]* *PIPESTATUS* *$RANDOM*")
            || !word.contains(['"', '\'']) && is_in(word, "*{*,*}* *{*..*}* *=(*")
    };
    text.contains("|&")
        || text.starts_with("echo -e")
        || tokens(text).iter().any(|token| is_bashism(token.text))
}

/// One word of a shell command, on one line.
pub(crate) fn quote(word: &str) -> String {
    quote_lines(&word.replace(is_unprintable, " "))
}

pub(crate) fn quote_lines(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:=@,+".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.into();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

pub(crate) fn join(words: &[impl AsRef<str>]) -> String {
    Vec::from_iter(words.iter().map(|word| quote(word.as_ref()))).join(" ")
}
