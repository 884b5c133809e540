//! Chat input sent by a program. Unlike a typed line it can contain newlines, and is never taken as the answer to a question.

/// Begins the line: Ctrl-P, which a terminal passes on as it is. `node/src/api/for_runner.rs` knows it, too.
pub(crate) const MARK: char = '\x10';
const CANCEL: &str = "cancel";

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Order {
    /// The next message.
    Say(String),
    /// Ends the running turn.
    Cancel,
}

impl Order {
    /// For the chat's stdin.
    pub fn line(&self) -> String {
        match self {
            // A terminal would take DEL for the key that erases.
            Order::Say(text) => {
                format!("{MARK}{}\n", serde_json::Value::from(text.as_str())).replace('\x7f', "\\u007f")
            }
            Order::Cancel => format!("{MARK}{CANCEL}\n"),
        }
    }

    /// None for a typed line. Text before the mark is another writer's unfinished line, and is dropped.
    pub(crate) fn read(line: &str) -> Option<serde_json::Result<Order>> {
        let (_, order) = line.rsplit_once(MARK)?;
        Some(if order == CANCEL { Ok(Order::Cancel) } else { serde_json::from_str(order).map(Order::Say) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_order_is_one_line_and_no_part_of_it_is_a_typed_one() {
        for order in [Order::Say("yes\r\nyes\n\x10cancel\x7f\x04".into()), Order::Cancel] {
            let line = order.line();
            assert_eq!(line.matches(char::is_control).collect::<String>(), "\x10\n");
            assert_eq!(Order::read(&format!("ye{}", line.trim_end())).unwrap().unwrap(), order);
        }
        assert!(Order::read("yes").is_none());
        assert!(Order::read("\x10\"torn").unwrap().is_err());
    }
}
