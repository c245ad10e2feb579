//! A parsed document of any format.

use std::collections::HashMap;
use std::rc::Rc;

use crate::LineFault;

/// The aliases of YAML share nodes.
#[derive(Debug)]
pub struct Node {
    pub line: usize,
    pub content: Content,
    /// It is a scalar of YAML without quotes. So other programs may read a text such as `True` or `0x1F` as another type.
    pub is_bare: bool,
}

#[derive(Debug)]
pub enum Content {
    Null,
    Text(String),
    /// A number or a boolean, spelled as JSON allows.
    Literal(String),
    Binary(Vec<u8>),
    List(Vec<Rc<Node>>),
    Mapping(Vec<Field>),
}

#[derive(Debug, Clone)]
pub struct Field {
    pub name: String,
    pub line: usize,
    pub value: Rc<Node>,
}

impl Node {
    pub fn new(line: usize, content: Content) -> Rc<Self> {
        Rc::new(Self { line, content, is_bare: false })
    }
}

impl Content {
    /// A literal if JSON reads the word as a number or a boolean, and otherwise text.
    pub(crate) fn of_word(word: &str) -> Self {
        let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        let number = word.strip_prefix('-').unwrap_or(word);
        let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, "0"));
        let is_number =
            [whole, fraction, exponent.strip_prefix(['+', '-']).unwrap_or(exponent)].into_iter().all(is_digits);
        let is_literal = matches!(word, "true" | "false") || (is_number && (whole == "0" || !whole.starts_with('0')));
        if is_literal { Self::Literal(word.to_owned()) } else { Self::Text(word.to_owned()) }
    }

    /// The spelling of a text, a number or a boolean.
    pub fn scalar(&self) -> Option<&str> {
        match self {
            Self::Text(text) | Self::Literal(text) => Some(text),
            _ => None,
        }
    }

    pub fn fields(&self) -> Option<&[Field]> {
        if let Self::Mapping(fields) = self { Some(fields) } else { None }
    }
}

pub(crate) fn refuse_repeated(fields: &[Field]) -> Result<(), LineFault> {
    let mut lines = HashMap::with_capacity(fields.len());
    for field in fields {
        if let Some(first) = lines.insert(&field.name, field.line) {
            return Err(LineFault::repeated(&field.name, first, field.line));
        }
    }
    Ok(())
}
