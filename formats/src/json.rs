//! Reads JSON with `jsonc_parser`, whose tree keeps places, repeated names and the spelling of numbers.
//!
//! Invariants:
//! - The strict dialect accepts no text that is not JSON (RFC 8259).
//! - The parser builds the whole document before its values can be counted, so the tokens are counted first.

use std::rc::Rc;

use jsonc_parser::ast::Value;
use jsonc_parser::common::Ranged as _;
use jsonc_parser::errors::{ParseError, ParseErrorKind};
use jsonc_parser::tokens::Token;
use jsonc_parser::{CollectOptions, ParseOptions, ParseStringErrorKind, Scanner, ScannerOptions};

use crate::node::{Content, Field, Node, refuse_repeated};
use crate::{JsonDialect, LineFault, Options};

pub(crate) fn read(text: &str, options: Options) -> Result<Rc<Node>, LineFault> {
    check_tokens(text, options)?;
    let syntax = ParseOptions {
        allow_comments: options.json != JsonDialect::Strict,
        allow_trailing_commas: options.json == JsonDialect::Lenient,
        allow_loose_object_property_names: false,
        allow_missing_commas: false,
        allow_single_quoted_strings: false,
        allow_hexadecimal_numbers: false,
        allow_unary_plus_numbers: false,
        allow_bare_decimal_point_numbers: false,
        allow_non_finite_numbers: false,
        allow_extended_string_escapes: false,
    };
    let parsed = jsonc_parser::parse_to_ast(text, &CollectOptions::default(), &syntax);
    let document = parsed.map_err(|error| LineFault::of_parser(text, error.range().start, &cause(&error)))?.value;
    let document =
        document.ok_or_else(|| LineFault::of_parser(text, text.len(), "expected a value, but the text ends"))?;
    JsonReader { lines: LineCounter::of(text), options }.node(document)
}

/// Checks the limits, and the blanks between the tokens. It leaves all other faults to the parser.
fn check_tokens(text: &str, options: Options) -> Result<(), LineFault> {
    let mut scanner = Scanner::new(text, &ScannerOptions::default());
    let mut lines = LineCounter::of(text);
    let (mut depth, mut values) = (0_usize, 0_usize);
    loop {
        let gap_start = scanner.token_end();
        let Ok(token) = scanner.scan() else { return Ok(()) };
        let gap = &text[gap_start..scanner.token_start()];
        if let Some(at) = gap.find(|blank| !" \t\n".contains(blank)).filter(|_| options.json != JsonDialect::Lenient) {
            return Err(LineFault::of_parser(text, gap_start + at, "JSON does not allow this kind of blank"));
        }
        match token {
            None => return Ok(()),
            Some(Token::Comma | Token::CommentLine(_) | Token::CommentBlock(_)) => {}
            Some(Token::CloseBrace | Token::CloseBracket) => depth = depth.saturating_sub(1),
            // The string before a colon was a name.
            Some(Token::Colon) => values = values.saturating_sub(1),
            // A text such as `1 2 3` is no document, so no limit applies.
            Some(_) if depth == 0 && values > 0 => return Ok(()),
            Some(token) => {
                values += 1;
                options.check_limits(lines.at(scanner.token_start()), depth, values)?;
                depth += usize::from(matches!(token, Token::OpenBrace | Token::OpenBracket));
            }
        }
    }
}

/// The parser's message, or one with the next step.
fn cause(error: &ParseError) -> String {
    use ParseStringErrorKind::{InvalidEscape, InvalidEscapeInDoubleQuoteString, InvalidUnicodeEscapeSequence};
    let advice = match error.kind() {
        ParseErrorKind::CommentsNotAllowed => "JSON allows no comments; remove this one",
        ParseErrorKind::TrailingCommasNotAllowed => "JSON allows no comma before a closing bracket; remove it",
        ParseErrorKind::UnexpectedWord => "expected a value (text needs double quotes)",
        ParseErrorKind::ExpectedStringObjectProperty => "expected a name in double quotes",
        ParseErrorKind::String(InvalidEscape | InvalidEscapeInDoubleQuoteString | InvalidUnicodeEscapeSequence(_)) => {
            "a string has an unknown escape; write a backslash as \\\\"
        }
        other => return other.to_string().to_lowercase(),
    };
    advice.to_owned()
}

/// Gives the lines of rising offsets, and reads the text only once.
struct LineCounter<'a> {
    text: &'a str,
    offset: usize,
    line: usize,
}

impl<'a> LineCounter<'a> {
    fn of(text: &'a str) -> Self {
        Self { text, offset: 0, line: 1 }
    }

    fn at(&mut self, offset: usize) -> usize {
        self.line += self.text[self.offset..offset].matches('\n').count();
        self.offset = offset;
        self.line
    }
}

struct JsonReader<'a> {
    lines: LineCounter<'a>,
    options: Options,
}

impl JsonReader<'_> {
    fn node(&mut self, value: Value<'_>) -> Result<Rc<Node>, LineFault> {
        let line = self.lines.at(value.start());
        let content = match value {
            Value::NullKeyword(_) => Content::Null,
            Value::BooleanLit(boolean) => Content::Literal(boolean.value.to_string()),
            Value::NumberLit(number) => Content::Literal(number.value.to_owned()),
            Value::StringLit(string) => Content::Text(string.value.into_owned()),
            Value::Array(list) => {
                Content::List(list.elements.into_iter().map(|item| self.node(item)).collect::<Result<_, _>>()?)
            }
            Value::Object(object) => {
                let mut fields = Vec::with_capacity(object.properties.len());
                for property in object.properties {
                    let line = self.lines.at(property.start());
                    fields.push(Field { name: property.name.into_string(), line, value: self.node(property.value)? });
                }
                if !self.options.repeats_in_json {
                    refuse_repeated(&fields)?;
                }
                Content::Mapping(fields)
            }
        };
        Ok(Node::new(line, content))
    }
}
