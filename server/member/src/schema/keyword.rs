//! The compiled form of a schema: a graph of subschemas, each with its keywords.
//!
//! Invariants:
//! - A subschema comes back to itself only through a part of the value. So a check of a finite value ends.
//! - The keywords for the type come first in a subschema, and `unevaluatedProperties` and `unevaluatedItems` last.

use std::cmp::Ordering;
use std::collections::{BTreeMap, HashMap, HashSet};

use super::number::Number;
use super::pattern::Pattern;
use super::text_formats::TextFormat;
use super::value::JsonTypes;

/// A position in [`SchemaGraph::subschemas`].
pub(super) type SubschemaId = usize;

#[derive(Default)]
pub(super) struct SchemaGraph {
    /// The first is the whole schema.
    pub subschemas: Vec<Subschema>,
    pub patterns: Vec<Pattern>,
    /// A check must note which parts of a value it has evaluated.
    pub has_unevaluated: bool,
    /// A subschema has the keyword `x-sealed`.
    pub has_sealed: bool,
    /// The fields with that keyword, wherever they are declared: their folded names, and their patterns.
    pub sealed_names: HashSet<String>,
    pub sealed_patterns: Vec<usize>,
    pub memory_bytes: usize,
}

#[derive(Default)]
pub(super) struct Subschema {
    pub keywords: Vec<Keyword>,
    /// The types that `type`, `enum` and `const` name, also in branches and references.
    pub named: JsonTypes,
    /// The types for which it has other keywords.
    pub implied: JsonTypes,
    /// It has `x-sealed`, or includes a subschema that has.
    pub is_sealed: bool,
}

impl Subschema {
    pub(super) fn is_false(&self) -> bool {
        matches!(self.keywords[..], [Keyword::False])
    }
}

pub(super) enum Keyword {
    False,
    /// A keyword without subschemas, and what a fault says after the words "the value".
    Assert(Box<Assertion>, String),
    Items {
        first: Vec<SubschemaId>,
        rest: Option<SubschemaId>,
    },
    Contains {
        item: SubschemaId,
        min: usize,
        max: usize,
        evaluates: bool,
    },
    Properties(Box<Properties>),
    Required(Vec<String>),
    PropertyNames(SubschemaId),
    /// The subschema holds for an object that has this member.
    Dependent(String, SubschemaId),
    /// Also a reference.
    AllOf(Vec<SubschemaId>),
    AnyOf(Vec<SubschemaId>),
    OneOf(Vec<SubschemaId>),
    Not(SubschemaId),
    If {
        condition: SubschemaId,
        then: Option<SubschemaId>,
        otherwise: Option<SubschemaId>,
    },
    /// For the members of an object, or the items of a list.
    Unevaluated(JsonTypes, SubschemaId),
}

impl Keyword {
    /// The subschemas that check the same value. Conditions and negations are `hidden`: they name no type for it.
    pub(super) fn in_place(&self, with_hidden: bool) -> Vec<SubschemaId> {
        match self {
            Self::AllOf(parts) | Self::AnyOf(parts) | Self::OneOf(parts) => parts.clone(),
            Self::Dependent(_, part) => vec![*part],
            Self::Not(part) if with_hidden => vec![*part],
            Self::If { condition, then, otherwise } => {
                [with_hidden.then_some(*condition), *then, *otherwise].into_iter().flatten().collect()
            }
            _ => Vec::new(),
        }
    }
}

pub(super) enum Assertion {
    Type(JsonTypes),
    /// The values of `enum` or `const`. No identity is longer than `bytes_max`.
    Among {
        kinds: JsonTypes,
        identities: HashSet<String>,
        bytes_max: usize,
    },
    /// A number may not lie on this side of the limit.
    Bound {
        limit: Number,
        side: Ordering,
        is_exclusive: bool,
    },
    /// The characters, items or members of a value may not lie on this side of the limit.
    Count {
        of: JsonTypes,
        limit: usize,
        side: Ordering,
    },
    MultipleOf(Number),
    Pattern(usize),
    Format(TextFormat),
    Unique,
    /// The keyword `x-sealed`.
    Sealed,
}

#[derive(Default)]
pub(super) struct Properties {
    pub declared: BTreeMap<String, SubschemaId>,
    /// The declared names by their folded spelling. It is empty if `additional` judges all other spellings.
    pub spellings: HashMap<String, String>,
    pub patterns: Vec<(usize, SubschemaId)>,
    pub additional: Option<SubschemaId>,
    /// A name or a pattern begins with a slash, which the importer drops.
    pub has_absolute_names: bool,
}

impl Properties {
    /// Whether a declared name has `name` before a slash.
    pub(super) fn begins_a_name(&self, name: &str) -> bool {
        let start = [name, "/"].concat();
        self.declared.range(start.clone()..).next().is_some_and(|(declared, _)| declared.starts_with(&start))
    }

    /// The subschemas that may judge a member, whichever patterns match. `spelling` is its folded name.
    pub(super) fn candidates(&self, name: &str, spelling: &str) -> impl Iterator<Item = SubschemaId> {
        let declared = self.declared.get(name).or_else(|| self.declared.get(self.spellings.get(spelling)?));
        declared.copied().or(self.additional).into_iter().chain(self.patterns.iter().map(|(_, id)| *id))
    }
}
