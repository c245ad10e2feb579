//! Asks for confirmations, and reads passwords: from a terminal without showing them, from stdin, or from a file.
//!
//! Invariants:
//! - A password keeps every byte but the end of its line, and the byte order mark that some editors put before it.
//! - At most one line of stdin is taken for each password. The rest belongs to others, such as the value of `put`.

use std::io::{self, BufRead as _, IsTerminal as _, Read as _, Stdin};
use std::path::Path;

use quorate_base::files::{NAMED_BYTES_MAX, read_first_line};
use rustix::termios::{LocalModes, OptionalActions, QueueSelector, Termios, tcflush, tcgetattr, tcsetattr};

use crate::failure::Failure;
use crate::stderr;

const BYTE_ORDER_MARK: char = '\u{feff}';

/// Asks for a password in a terminal. Without a terminal, the password is the next line of stdin.
pub fn password(prompt: &str) -> Result<String, Failure> {
    let stdin = io::stdin();
    let read = if stdin.is_terminal() {
        stderr::print(format_args!("{prompt}"));
        Hidden::new(&stdin).and_then(|_hidden| read_line(&stdin))
    } else {
        read_line(&stdin)
    };
    match read.map_err(|error| Failure::io("cannot read a password", &error))? {
        password if password.is_empty() => Err(Failure::Usage(
            "there is no password; type one, pipe it to stdin, or use --password-file or QUORATE_PASSWORD to log in"
                .to_owned(),
        )),
        password => Ok(password),
    }
}

/// Asks for the new password of a user. In a terminal it must be typed twice, because nobody sees it.
pub fn new_password(user: &str) -> Result<String, Failure> {
    let first = password(&format!("New password of {user}: "))?;
    if io::stdin().is_terminal() && password("The same again: ")? != first {
        return Err(Failure::Usage("the two passwords differ; nothing was changed".to_owned()));
    }
    Ok(first)
}

/// Asks twice for a value in the terminal, which does not show it.
pub fn value_to_seal() -> Result<String, Failure> {
    let stdin = io::stdin();
    // The terminal stays hidden between the questions, because further lines of a pasted text would appear.
    let _hidden = Hidden::new(&stdin).map_err(|error| Failure::io("cannot hide the input", &error))?;
    let ask = |question: &str| {
        stderr::print(format_args!("{question}"));
        read_line(&stdin).map_err(|error| Failure::io("cannot read the value", &error))
    };
    let value = ask("Value to seal: ")?;
    if ask("The same again: ")? != value {
        // The shell must not run the rest of a pasted text.
        let _ = tcflush(&stdin, QueueSelector::IFlush);
        return Err(Failure::Usage("the two values differ; give a value of several lines on stdin".to_owned()));
    }
    Ok(value)
}

/// Asks in a terminal, and fails unless the answer is a yes. Without a terminal, `no_terminal` is the usage error.
pub fn confirm(question: &str, no_terminal: &str, is_yes: impl FnOnce(&str) -> bool) -> Result<(), Failure> {
    let stdin = io::stdin();
    if !stdin.is_terminal() {
        return Err(Failure::Usage(no_terminal.to_owned()));
    }
    stderr::print(format_args!("{question}"));
    let answer = read_line(&stdin).map_err(|error| Failure::io("cannot read the answer", &error))?;
    if is_yes(answer.trim()) { Ok(()) } else { Err(Failure::Failed("nothing was changed".to_owned())) }
}

/// Reads the first line of a file.
pub fn from_file(path: &Path) -> Result<String, Failure> {
    let cannot = |error: &io::Error| Failure::io(&format!("cannot read {}", path.display()), error);
    let password = read_first_line(path).map_err(|error| cannot(&error))?;
    password.ok_or_else(|| Failure::Usage(format!("{} has no password in its first line", path.display())))
}

fn read_line(stdin: &Stdin) -> io::Result<String> {
    let mut line = String::new();
    if stdin.lock().take(NAMED_BYTES_MAX as u64 + 1).read_line(&mut line)? > NAMED_BYTES_MAX {
        return Err(io::Error::other("the line has more than 16 MiB; check what stdin is"));
    }
    Ok(line.trim_start_matches(BYTE_ORDER_MARK).trim_end_matches(['\r', '\n']).to_owned())
}

/// While this exists, the terminal does not show what is typed.
struct Hidden<'t> {
    terminal: &'t Stdin,
    before: Termios,
}

impl<'t> Hidden<'t> {
    fn new(terminal: &'t Stdin) -> io::Result<Self> {
        let before = tcgetattr(terminal)?;
        let mut hidden = before.clone();
        hidden.local_modes.remove(LocalModes::ECHO);
        // The end of the line is shown, so that the next output begins on a new line.
        hidden.local_modes.insert(LocalModes::ECHONL);
        tcsetattr(terminal, OptionalActions::Flush, &hidden)?;
        Ok(Self { terminal, before })
    }
}

impl Drop for Hidden<'_> {
    fn drop(&mut self) {
        // This fails only if the terminal is gone.
        let _ = tcsetattr(self.terminal, OptionalActions::Now, &self.before);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_password_is_the_first_line_of_a_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |text: &str| {
            std::fs::write(file.path(), text).unwrap();
            from_file(file.path())
        };
        assert_eq!(read(" a b \r\nrest\n").unwrap(), " a b ");
        assert_eq!(read("a").unwrap(), "a");
        for empty in ["", "\n", "\nlater"] {
            assert_eq!(read(empty).unwrap_err().exit_code(), 2, "{empty:?}");
        }
        assert!(from_file(Path::new("/no/such/file")).unwrap_err().to_string().contains("/no/such/file"));
    }
}
