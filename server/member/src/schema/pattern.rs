//! The regular expressions of a schema. `regex_syntax` parses them, and Thompson's simulation matches them.
//!
//! The engines of the crate `regex` cannot be interrupted, and take kilobytes for each repeated class of Unicode. Here a class
//! is one instruction, so `^.{1,255}$` takes 8 KB.
//!
//! Invariants:
//! - A match takes a step for each instruction that it visits, also in a look-ahead.
//! - Memory is taken from the schema's room before it is allocated.

use std::fmt::Write as _;
use std::iter::Peekable;
use std::str::Chars;

use regex_syntax::ast::ClassAsciiKind;
use regex_syntax::hir::{Class, ClassUnicode, Hir, HirKind, Look, Repetition};

use super::allowance::{Excess, Steps};

/// The parser has no look-ahead, so it gets groups with these names.
const AHEAD: &str = "quorate_ahead_";
const NOT_AHEAD: &str = "quorate_not_ahead_";
/// The largest class of Unicode, such as `\p{L}`.
const PROPERTY_BYTES: usize = 8 << 10;
/// With `(?i)`, the parser visits each character of a class. That time counts as this much memory.
const FOLDING_BYTES: usize = 64 << 10;
const TOO_LARGE: &str = "the patterns are too large; use smaller counts, or maxLength";

pub(super) struct Pattern {
    program: Vec<Instruction>,
    classes: Vec<ClassUnicode>,
}

/// Distances count from the instruction itself, so a repetition can copy its body.
#[derive(Clone, Copy, PartialEq)]
enum Instruction {
    Letter(char),
    Class(usize),
    Look(Look),
    /// Continues both with the next instruction and further on.
    Fork(usize),
    Skip(usize),
    Back(usize),
    /// The body follows, and ends with `Match`.
    Ahead {
        length: usize,
        must_match: bool,
    },
    Match,
}

impl Pattern {
    /// Takes the pattern's memory from `room_bytes`.
    pub(super) fn compile(source: &str, room_bytes: &mut usize) -> Result<Self, String> {
        let translated = translate(source);
        let properties = source.matches("\\p").count() + source.matches("\\P").count();
        let has_flag = |rest: &str| rest.chars().take_while(char::is_ascii_alphabetic).any(|flag| flag == 'i');
        let folds = source.split("(?").skip(1).any(has_flag);
        let folded = if folds { properties + translated.matches('[').count() } else { 0 };
        let pattern = Self { program: Vec::new(), classes: Vec::new() };
        let mut builder = PatternBuilder { pattern, room_bytes };
        // The parser sorts a class again for each of its items.
        builder.take(256 + source.len() + translated.len().saturating_pow(2) / 64)?;
        builder.take(properties * PROPERTY_BYTES + folded * FOLDING_BYTES)?;
        builder.add(&regex_syntax::parse(&translated).map_err(|error| cause(&error))?)?;
        builder.push(Instruction::Match)?;
        builder.pattern.program.shrink_to_fit();
        Ok(builder.pattern)
    }
}

fn cause(error: &regex_syntax::Error) -> String {
    let cause = match error {
        regex_syntax::Error::Parse(error) => error.kind().to_string(),
        regex_syntax::Error::Translate(error) => error.kind().to_string(),
        _ => "it cannot be read".to_owned(),
    };
    if cause.contains("look-") || cause.contains("backreference") {
        return "a pattern may have no look-behind and no backreference".to_owned();
    }
    format!("the pattern is wrong: {cause}")
}

/// Turns the dialect of ECMA-262 into that of the parser.
fn translate(source: &str) -> String {
    let (mut translated, mut rest) = (String::new(), source.chars().peekable());
    let mut next_group = 0;
    while let Some(letter) = rest.next() {
        let ahead = || rest.clone().take(2).collect::<String>();
        match letter {
            '\\' => drop(translate_escape(&mut rest, &mut translated)),
            '[' => translate_class(&mut rest, &mut translated),
            '(' if ["?=", "?!"].contains(&ahead().as_str()) => {
                let name = if rest.nth(1) == Some('=') { AHEAD } else { NOT_AHEAD };
                let _ = write!(translated, "(?<{name}{next_group}>");
                next_group += 1;
            }
            // A brace that begins no count stands for itself.
            '{' if !translated.ends_with("\\b") && !is_count(rest.clone()) => translated.push_str("\\{"),
            _ => translated.push(letter),
        }
    }
    translated
}

fn is_count(mut rest: impl Iterator<Item = char>) -> bool {
    let mut has_digit = false;
    let end = rest.find(|letter| {
        has_digit |= letter.is_ascii_digit();
        !matches!(letter, '0'..='9' | ',' | ' ')
    });
    has_digit && end == Some('}')
}

/// Returns whether the escape is a single character.
fn translate_escape(rest: &mut Peekable<Chars<'_>>, translated: &mut String) -> bool {
    let letter = rest.next();
    let class = match letter {
        Some('d') => "[0-9]",
        Some('D') => "[^0-9]",
        Some('w') => "[0-9A-Za-z_]",
        Some('W') => "[^0-9A-Za-z_]",
        Some('s') => r"[\s\uFEFF--\x85]",
        Some('S') => r"[^\s\uFEFF--\x85]",
        _ => "",
    };
    translated.push_str(class);
    match letter {
        _ if !class.is_empty() => return false,
        Some('c') if rest.peek().is_some_and(char::is_ascii_alphabetic) => {
            let _ = write!(translated, "\\x{:02x}", rest.next().map_or(0, u32::from) % 32);
        }
        Some('0') => translated.push_str("\\x00"),
        Some(sign @ ('<' | '>')) => translated.push(sign),
        _ => {
            translated.push('\\');
            translated.extend(letter);
            if matches!(letter, Some('p' | 'P' | 'x' | 'u' | 'U')) && rest.peek() == Some(&'{') {
                translated.extend(rest.by_ref().take_while(|letter| *letter != '}').chain(['}']));
            }
        }
    }
    !matches!(letter, Some('p' | 'P'))
}

/// The parser would read `[`, `&&`, `~~` and `--` in a class as operations on sets.
fn translate_class(rest: &mut Peekable<Chars<'_>>, translated: &mut String) {
    translated.push('[');
    translated.extend(rest.next_if_eq(&'^'));
    translated.extend(rest.next_if_eq(&']'));
    let (mut can_begin_range, mut is_in_range) = (false, false);
    while let Some(letter) = rest.next() {
        let mut after = rest.clone();
        let can_end_range = match after.next() {
            Some('\\') => after.next().is_some_and(|letter| !"dDwWsSpP".contains(letter)),
            next => next != Some(']'),
        };
        let mut is_single = true;
        match letter {
            ']' => return translated.push(']'),
            '-' if can_begin_range && can_end_range => {
                translated.push('-');
                (can_begin_range, is_in_range) = (false, true);
                continue;
            }
            '\\' => is_single = translate_escape(rest, translated),
            '[' if let Some(class) = posix_class(rest) => {
                translated.push_str(&class);
                is_single = false;
            }
            '[' | '&' | '~' | '-' => translated.extend(['\\', letter]),
            _ => translated.push(letter),
        }
        (can_begin_range, is_in_range) = (is_single && !is_in_range, false);
    }
}

/// Takes the rest of a class such as `[:alnum:]`. ECMA-262 would read its letters and a `]`, which no author means.
fn posix_class(rest: &mut Peekable<Chars<'_>>) -> Option<String> {
    let ahead: String = rest.clone().take(":^xdigit:]".len()).collect();
    let (name, _) = ahead.strip_prefix(':')?.split_once(":]")?;
    ClassAsciiKind::from_name(name.strip_prefix('^').unwrap_or(name))?;
    rest.find(|letter| *letter == ']');
    Some(format!("[:{name}:]"))
}

struct PatternBuilder<'r> {
    pattern: Pattern,
    room_bytes: &'r mut usize,
}

impl PatternBuilder<'_> {
    fn add(&mut self, part: &Hir) -> Result<(), String> {
        match part.kind() {
            HirKind::Empty => {}
            HirKind::Literal(literal) => {
                for letter in String::from_utf8_lossy(&literal.0).chars() {
                    self.push(Instruction::Letter(letter))?;
                }
            }
            HirKind::Class(class) => {
                let class = match class {
                    Class::Unicode(class) => class.clone(),
                    Class::Bytes(class) => class.to_unicode_class().unwrap_or_else(ClassUnicode::empty),
                };
                self.take(64 + size_of_val(class.ranges()))?;
                self.push(Instruction::Class(self.pattern.classes.len()))?;
                self.pattern.classes.push(class);
            }
            HirKind::Look(look) => drop(self.push(Instruction::Look(*look))?),
            HirKind::Repetition(repetition) => self.repeat(repetition)?,
            HirKind::Capture(group) => match group.name.as_deref() {
                Some(name) if name.starts_with(AHEAD) || name.starts_with(NOT_AHEAD) => {
                    let start = self.push(Instruction::Match)?;
                    self.add(&group.sub)?;
                    self.push(Instruction::Match)?;
                    self.aim_at_end(start, |length| Instruction::Ahead { length, must_match: name.starts_with(AHEAD) });
                }
                _ => self.add(&group.sub)?,
            },
            HirKind::Concat(parts) => parts.iter().try_for_each(|part| self.add(part))?,
            HirKind::Alternation(parts) => self.choose(parts)?,
        }
        Ok(())
    }

    fn choose(&mut self, parts: &[Hir]) -> Result<(), String> {
        let Some((last, others)) = parts.split_last() else { return Ok(()) };
        let mut skips = Vec::new();
        for part in others {
            let fork = self.push(Instruction::Fork(0))?;
            self.add(part)?;
            skips.push(self.push(Instruction::Skip(0))?);
            self.aim_at_end(fork, Instruction::Fork);
        }
        self.add(last)?;
        for skip in skips {
            self.aim_at_end(skip, Instruction::Skip);
        }
        Ok(())
    }

    fn repeat(&mut self, Repetition { min, max, sub, .. }: &Repetition) -> Result<(), String> {
        let (mut body, mut forks) = (None, Vec::new());
        for round in 0..max.unwrap_or(min.saturating_add(1)) {
            if round >= *min {
                forks.push(self.push(Instruction::Fork(0))?);
            }
            let start = self.pattern.program.len();
            if let Some((from, length)) = body {
                self.take(1 + length * size_of::<Instruction>())?;
                self.pattern.program.extend_from_within(from..from + length);
            } else {
                self.add(sub)?;
                body = Some((start, self.pattern.program.len() - start));
            }
        }
        if let (None, Some(fork)) = (max, forks.last()) {
            self.push(Instruction::Back(self.pattern.program.len() - fork))?;
        }
        for fork in forks {
            self.aim_at_end(fork, Instruction::Fork);
        }
        Ok(())
    }

    fn aim_at_end(&mut self, at: usize, instruction: impl Fn(usize) -> Instruction) {
        self.pattern.program[at] = instruction(self.pattern.program.len() - at);
    }

    fn push(&mut self, instruction: Instruction) -> Result<usize, String> {
        self.take(size_of::<Instruction>())?;
        self.pattern.program.push(instruction);
        Ok(self.pattern.program.len() - 1)
    }

    fn take(&mut self, bytes: usize) -> Result<(), String> {
        *self.room_bytes = self.room_bytes.checked_sub(bytes).ok_or(TOO_LARGE)?;
        Ok(())
    }
}

/// The memory that the matches of one check share.
#[derive(Default)]
pub(super) struct Matcher {
    /// The last round that has visited each instruction. A round is one position in one text.
    visits: Vec<usize>,
    rounds: usize,
}

impl Matcher {
    pub(super) fn finds(&mut self, pattern: &Pattern, text: &str, steps: &mut Steps) -> Result<bool, Excess> {
        if self.visits.len() < pattern.program.len() {
            steps.take_bytes(pattern.program.len())?;
            self.visits.resize(pattern.program.len(), 0);
        }
        self.run(pattern, 0, text, 0, steps)
    }

    /// Runs the program from `start`. Only the whole program may begin later than at `offset`.
    fn run(
        &mut self,
        pattern: &Pattern,
        start: usize,
        text: &str,
        mut offset: usize,
        steps: &mut Steps,
    ) -> Result<bool, Excess> {
        let is_anchored = start > 0 || pattern.program[0] == Instruction::Look(Look::Start);
        let (mut threads, mut next_threads) = (vec![start], Vec::new());
        steps.take(5)?;
        while !threads.is_empty() {
            self.rounds += 1;
            let (round, letter) = (self.rounds, text[offset..].chars().next());
            while let Some(at) = threads.pop() {
                steps.take(1)?;
                if std::mem::replace(&mut self.visits[at], round) == round {
                    continue;
                }
                match pattern.program[at] {
                    Instruction::Letter(wanted) if letter == Some(wanted) => next_threads.push(at + 1),
                    Instruction::Class(class) if contains(&pattern.classes[class], letter) => next_threads.push(at + 1),
                    Instruction::Look(look) if holds(look, text[..offset].chars().next_back(), letter) => {
                        threads.push(at + 1);
                    }
                    Instruction::Fork(distance) => {
                        threads.push(at + distance);
                        threads.push(at + 1);
                    }
                    Instruction::Skip(distance) => threads.push(at + distance),
                    Instruction::Back(distance) => threads.push(at - distance),
                    Instruction::Ahead { length, must_match } => {
                        let matches = self.run(pattern, at + 1, text, offset, steps)?;
                        threads.extend((matches == must_match).then_some(at + length));
                    }
                    Instruction::Match => return Ok(true),
                    _ => {}
                }
            }
            let Some(letter) = letter else { break };
            offset += letter.len_utf8();
            std::mem::swap(&mut threads, &mut next_threads);
            if !is_anchored {
                threads.push(start);
            }
        }
        Ok(false)
    }
}

fn contains(class: &ClassUnicode, letter: Option<char>) -> bool {
    let Some(letter) = letter else { return false };
    let at = class.ranges().partition_point(|range| range.end() < letter);
    class.ranges().get(at).is_some_and(|range| range.start() <= letter)
}

/// As in ECMA-262, a word has only letters of ASCII.
fn holds(look: Look, before: Option<char>, after: Option<char>) -> bool {
    let is_word = |letter: Option<char>| letter.is_some_and(|letter| letter.is_ascii_alphanumeric() || letter == '_');
    match look {
        Look::Start => before.is_none(),
        Look::End => after.is_none(),
        Look::StartLF | Look::StartCRLF => matches!(before, None | Some('\n' | '\r')),
        Look::EndLF | Look::EndCRLF => matches!(after, None | Some('\n' | '\r')),
        Look::WordAscii | Look::WordUnicode => is_word(before) != is_word(after),
        Look::WordAsciiNegate | Look::WordUnicodeNegate => is_word(before) == is_word(after),
        Look::WordStartAscii | Look::WordStartUnicode => !is_word(before) && is_word(after),
        Look::WordEndAscii | Look::WordEndUnicode => is_word(before) && !is_word(after),
        Look::WordStartHalfAscii | Look::WordStartHalfUnicode => !is_word(before),
        Look::WordEndHalfAscii | Look::WordEndHalfUnicode => !is_word(after),
    }
}
