//! The parameters in the query of a request.

use std::collections::BTreeSet;

use http::request::Parts;
use quorate_services::ListedInstance;
use serde::Serialize;

use crate::filter::{Expression, Schema};
use crate::listed::ShownNode;
use crate::{Answered, ConsulError};

/// Enough to name each tag of an instance. A waiting query keeps its parameters, and each takes far more than its text.
pub const PARAMETERS_MAX: usize = 512;
/// Parameters and headers that choose a part of a cluster. Quorate has only the default part.
const TENANCIES: [(&str, Option<&str>); 3] =
    [("ns", Some("x-consul-namespace")), ("partition", Some("x-consul-partition")), ("peer", None)];

/// The decoded names and values of a query, in order. There is no `Debug`, because a token is a secret.
pub struct QueryPairs(pub Vec<(String, String)>);

impl QueryPairs {
    /// Stops after one parameter too many. A member refuses such a query.
    pub fn parse(query: Option<&str>) -> Self {
        let pairs = form_urlencoded::parse(query.unwrap_or_default().as_bytes());
        Self(pairs.into_owned().take(PARAMETERS_MAX + 1).collect())
    }

    pub fn first(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// An empty value counts as none.
    pub fn filled(&self, name: &str) -> Option<&str> {
        self.first(name).filter(|value| !value.is_empty())
    }

    pub fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// A name without a value is true. The values are those that Go reads as booleans.
    pub fn flag(&self, name: &str) -> Answered<bool> {
        match self.first(name) {
            None | Some("0" | "f" | "F" | "false" | "False" | "FALSE") => Ok(false),
            Some("" | "1" | "t" | "T" | "true" | "True" | "TRUE") => Ok(true),
            Some(other) => {
                Err(ConsulError::invalid(format!("Invalid value for ?{name}: {other:?}; use true or false")))
            }
        }
    }

    pub fn is_blocking(&self) -> bool {
        self.filled("index").is_some_and(|index| index != "0")
    }

    /// Refuses a request for a namespace, a partition or a peer. Ignoring them would mix the data of several tenants.
    pub fn check_tenancy(&self, head: &Parts) -> Answered<()> {
        for (name, header) in TENANCIES {
            let in_header = || head.headers.get(header?).map(|value| value.to_str().unwrap_or("?"));
            if let Some(value) = self.filled(name).or_else(in_header).filter(|value| !matches!(*value, "" | "default"))
            {
                return Err(ConsulError::invalid(format!(
                    "Invalid {name} {value:?}: Quorate has no namespaces, partitions or peers; leave it out"
                )));
            }
        }
        Ok(())
    }
}

/// The parameters that leave out parts of an answer.
pub struct ListNarrowing {
    filter: Option<Expression>,
    /// In lower case.
    tags: BTreeSet<String>,
    node_meta: Vec<(String, String)>,
}

impl ListNarrowing {
    /// `schema` describes the elements that `?filter` tests.
    pub fn new(query: &QueryPairs, schema: &'static Schema) -> Answered<Self> {
        let filter = query.first("filter").filter(|text| !text.trim().is_empty());
        let pairs = query.all("node-meta").filter(|pair| !pair.is_empty());
        let pairs = pairs.map(|pair| pair.split_once(':').unwrap_or((pair, "")));
        Ok(Self {
            filter: filter.map(|text| Expression::parse(text, schema)).transpose().map_err(ConsulError::invalid)?,
            tags: query.all("tag").map(str::to_lowercase).collect(),
            node_meta: pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
        })
    }

    /// Whether [`Self::keeps`] and [`Self::keeps_node`] are true for all elements.
    pub fn keeps_all(&self) -> bool {
        self.filter.is_none() && self.node_meta.is_empty()
    }

    pub fn keeps(&self, element: &impl Serialize) -> bool {
        let matches = |filter: &Expression| serde_json::to_value(element).is_ok_and(|element| filter.matches(&element));
        self.filter.as_ref().is_none_or(matches)
    }

    pub fn keeps_node(&self, node: ShownNode<'_>) -> bool {
        self.node_meta.iter().all(|(key, value)| node.meta().get(key) == Some(value))
    }

    /// Whether the instance has each `?tag`, in any case, and its node each `?node-meta`.
    pub fn keeps_instance(&self, instance: &ListedInstance) -> bool {
        let is_same = |tag: &String, wanted: &String| {
            tag.eq_ignore_ascii_case(wanted) || !tag.is_ascii() && tag.to_lowercase() == *wanted
        };
        self.tags.iter().all(|wanted| instance.document.tags.iter().any(|tag| is_same(tag, wanted)))
            && self.keeps_node(ShownNode::of_instance(instance))
    }
}
