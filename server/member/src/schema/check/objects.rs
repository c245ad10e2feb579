//! The keywords for the members of an object or a directory.
//!
//! Keys cannot hold all that a file says. So the check of a directory undoes what the importer does:
//!
//! | in the file | keys | the check |
//! |---|---|---|
//! | `limit: null` | `/limit` is empty | reads null, or else takes the member for missing |
//! | `tls: {}` | none | takes a missing object for empty |
//! | `a/b: 1` | `/a/b` | joins the names, if the schema has no directory there |

use std::collections::HashSet;
use std::rc::Rc;

use super::{Annotation, Evaluation, Fit, Validity};
use crate::schema::allowance::Excess;
use crate::schema::keyword::{Keyword, Properties, SubschemaId};
use crate::schema::value::{JsonTypes, Value, ValueContent, folded};

/// Missing directories may nest this deep. A recursive schema could require them without end.
const ASSUMED_LEVELS_MAX: usize = 8;
/// For a search among the names of an object, beside the steps for the name's bytes.
pub(super) const NAME_STEPS: usize = 8;
/// A field without a type cannot count as an empty object, or `required` would never refuse it.
const UNTYPED_ADVICE: &str =
    "; an empty object gives no key, so it passes only with \"type\": \"object\" in the schema";

impl<'c> Evaluation<'c> {
    pub(super) fn properties(&mut self, properties: &Properties, object: &Value) -> Validity {
        if let ValueContent::Text(text) = &object.content {
            return self.fields_of_text(properties, text, object);
        }
        self.all(object.members().into_iter().flatten().enumerate(), |check, (at, (name, member))| {
            check.member(properties, object, at, name, member)
        })
    }

    fn member(&mut self, properties: &Properties, object: &Value, at: usize, name: &str, member: &Value) -> Validity {
        let mut ids = self.subschemas_of(properties, name)?;
        let is_declared = properties.declared.contains_key(name);
        let keys_below = member.keys_below().filter(|_| properties.begins_a_name(name));
        if let Some(keys) = keys_below.filter(|_| !is_declared) {
            return self
                .all(keys, |check, (inner, key)| check.member(properties, object, at, &joined(name, inner), key));
        }
        if ids.is_empty() && member.is_key && properties.has_absolute_names && !name.starts_with('/') {
            let absolute = joined("", name);
            if !self.subschemas_of(properties, &absolute)?.is_empty() || properties.begins_a_name(&absolute) {
                return self.member(properties, object, at, &absolute, member);
            }
        }
        if ids.is_empty() {
            ids.extend(self.other_spelling(properties, object, name, member)?.or(properties.additional));
        }
        if ids.is_empty() {
            return self.dotted_member(name, member);
        }
        self.mark_evaluated(at)?;
        let direct = |check: &mut Self| check.all(&ids, |check, id| check.member_value(*id, at, name, member));
        if member.keys_below().is_none() || is_declared && keys_below.is_none() || self.is_condition {
            return direct(self);
        }
        let as_names = |check: &mut Self| -> Result<bool, Excess> {
            Ok(check.fits_joined(properties, &ids, name, member)?
                || properties.has_absolute_names && check.fits_joined(properties, &ids, &joined("", name), member)?)
        };
        match self.quietly(direct)? {
            fit if fit.passes() => Ok(fit),
            _ if self.quietly(as_names)? => Ok(Fit::Assumed),
            _ if self.is_reporting => direct(self),
            fit => Ok(fit),
        }
    }

    pub(super) fn member_value(&mut self, id: SubschemaId, at: usize, name: &str, member: &Value) -> Validity {
        let subschema = &self.graph.subschemas[id];
        if subschema.is_false() {
            return self.report(member, || format!("Additional properties are not allowed ('{name}' was unexpected)"));
        }
        // A string keeps the text of its key, even if that looks like null.
        let is_text = member.is_key && subschema.named.meets(JsonTypes::TEXT);
        let may_be_missing = member.is_unset && !is_text && subschema.named != JsonTypes::NONE && !self.is_condition;
        if may_be_missing && !self.quietly(|check| check.part(id, &name, member))?.passes() {
            return self.mark(Annotation::Unset(at, id)).map(|()| Fit::Assumed);
        }
        self.part(id, &name, member).map(Fit::of_part)
    }

    /// The subschemas of `properties` and `patternProperties` for a name.
    pub(super) fn subschemas_of(&mut self, properties: &Properties, name: &str) -> Result<Vec<SubschemaId>, Excess> {
        self.steps.take(NAME_STEPS + name.len() / 4)?;
        let mut ids = Vec::from_iter(properties.declared.get(name).copied());
        for (pattern, id) in &properties.patterns {
            if self.matcher.finds(&self.graph.patterns[*pattern], name, self.steps)? {
                ids.push(*id);
            }
        }
        Ok(ids)
    }

    /// The libraries read `max-size` as the field `max_size`, unless that has its own key.
    fn other_spelling(
        &mut self,
        properties: &Properties,
        object: &Value,
        name: &str,
        member: &Value,
    ) -> Result<Option<SubschemaId>, Excess> {
        if !member.is_loose || properties.spellings.is_empty() {
            return Ok(None);
        }
        self.steps.take(NAME_STEPS + name.len())?;
        let wins = |declared: &&String| object.member(declared).is_none_or(|(_, other)| member.is_key && !other.is_key);
        let declared = properties.spellings.get(&folded(name)).filter(wins);
        Ok(declared.and_then(|declared| properties.declared.get(declared)).copied())
    }

    /// Whether the keys in a directory fit as members with a slash in their names. The directory itself has failed `ids`.
    fn fits_joined(
        &mut self,
        properties: &Properties,
        ids: &[SubschemaId],
        name: &str,
        directory: &Value,
    ) -> Result<bool, Excess> {
        let Some(keys) = directory.keys_below().filter(|keys| !keys.is_empty()) else { return Ok(false) };
        // A wrong field of an object must not pass as a member of its own.
        for id in ids.iter().filter(|id| self.takes_object(**id)).collect::<Vec<_>>() {
            let known = self.properties_of(*id, true)?;
            self.steps.take(NAME_STEPS * keys.len() * (1 + known.len()))?;
            let is_field = |name: &str| known.iter().any(|properties| properties.declared.contains_key(name));
            if keys.iter().any(|(name, key)| key.keys_below().is_none() || is_field(name)) {
                return Ok(false);
            }
        }
        for (inner, key) in keys {
            let name = joined(name, inner);
            let mut ids = self.subschemas_of(properties, &name)?;
            if ids.is_empty() {
                ids.extend(properties.additional.filter(|id| self.graph.subschemas[*id].named != JsonTypes::NONE));
            }
            let fits = !ids.is_empty() && self.all(&ids, |check, id| check.part(*id, &name, key))?.passes();
            if !fits && !self.fits_joined(properties, &ids, &name, key)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    pub(super) fn takes_object(&self, id: SubschemaId) -> bool {
        let subschema = &self.graph.subschemas[id];
        if subschema.named == JsonTypes::NONE { subschema.implied } else { subschema.named }.meets(JsonTypes::OBJECT)
    }

    fn properties_of(&mut self, id: SubschemaId, with_branches: bool) -> Result<Vec<&'c Properties>, Excess> {
        let properties = |keyword: &'c Keyword| if let Keyword::Properties(it) = keyword { Some(&**it) } else { None };
        Ok(self.keywords_of(id, with_branches)?.into_iter().filter_map(properties).collect())
    }

    /// The keywords of a subschema and of those that it includes.
    fn keywords_of(&mut self, id: SubschemaId, with_branches: bool) -> Result<Vec<&'c Keyword>, Excess> {
        let (mut found, mut queue) = (Vec::new(), vec![id]);
        while let Some(id) = queue.pop() {
            self.steps.take(NAME_STEPS * (1 + self.graph.subschemas[id].keywords.len()))?;
            for keyword in &self.graph.subschemas[id].keywords {
                found.push(keyword);
                if with_branches || matches!(keyword, Keyword::AllOf(_)) {
                    queue.extend(keyword.in_place(false));
                }
            }
        }
        Ok(found)
    }

    /// `id` is the subschema that has the keyword.
    pub(super) fn required(&mut self, id: SubschemaId, names: &[String], object: &Value) -> Validity {
        if object.members().is_none() {
            return Ok(Fit::Exact);
        }
        self.all(names, |check, name| {
            check.steps.take(NAME_STEPS + name.len() / 4)?;
            if let Some((at, member)) = check.find(object, name)? {
                if member.is_unset {
                    check.mark(Annotation::Required(at))?;
                }
                return Ok(if object.member(name).is_some() { Fit::Exact } else { Fit::Converted });
            }
            if object.is_partial {
                return Ok(Fit::Unknown);
            }
            let is_directory = matches!(object.content, ValueContent::Directory { .. });
            if is_directory && !check.is_condition && check.may_be_empty(id, name, object)? {
                return Ok(Fit::Assumed);
            }
            if check.is_reporting {
                let key = if is_directory { key_below(object, name) } else { Rc::clone(&object.key) };
                let advice = if is_directory && check.has_no_type(id, name)? { UNTYPED_ADVICE } else { "" };
                check.add_violation(key, is_directory, format!("\"{name}\" is a required property{advice}"))?;
            }
            Ok(Fit::Wrong)
        })
    }

    /// Finds a member also by a name with slashes, or in another spelling.
    fn find<'v>(&mut self, object: &'v Value, name: &str) -> Result<Option<(usize, &'v Value)>, Excess> {
        let exact = object.member(name);
        if exact.is_some() || !object.is_loose {
            return Ok(exact);
        }
        if name.contains('/') && object.keys_below().is_some() {
            let mut names = name.strip_prefix('/').unwrap_or(name).split('/');
            let first = names.next().and_then(|first| object.member(first));
            return Ok(first.and_then(|(at, first)| {
                names.try_fold(first, |directory, name| Some(directory.member(name)?.1)).map(|member| (at, member))
            }));
        }
        // A schema may forbid two spellings of one name together.
        if self.is_condition {
            return Ok(None);
        }
        self.steps.take(name.len())?;
        let wanted = folded(name);
        for (at, (other, member)) in object.members().into_iter().flatten().enumerate() {
            self.steps.take(NAME_STEPS + other.len())?;
            if member.is_loose && folded(other) == wanted {
                return Ok(Some((at, member)));
            }
        }
        Ok(None)
    }

    /// The subschemas for the missing member `name`, which the subschema `id` requires.
    fn subschemas_of_missing(&mut self, id: SubschemaId, name: &str) -> Result<Vec<SubschemaId>, Excess> {
        let mut ids = Vec::new();
        for properties in [self.properties_of(self.entry, false)?, self.properties_of(id, false)?].concat() {
            let named = self.subschemas_of(properties, name)?;
            ids.extend(if named.is_empty() { Vec::from_iter(properties.additional) } else { named });
        }
        ids.sort_unstable();
        ids.dedup();
        Ok(ids)
    }

    fn has_no_type(&mut self, id: SubschemaId, name: &str) -> Result<bool, Excess> {
        let mut subschemas = self.subschemas_of_missing(id, name)?.into_iter().map(|id| &self.graph.subschemas[id]);
        Ok(subschemas.all(|subschema| subschema.named | subschema.implied == JsonTypes::NONE))
    }

    /// Whether the missing member `name` is an object that may be empty.
    fn may_be_empty(&mut self, id: SubschemaId, name: &str, directory: &Value) -> Result<bool, Excess> {
        let ids = self.subschemas_of_missing(id, name)?;
        if self.assumed_levels >= ASSUMED_LEVELS_MAX || !ids.iter().any(|id| self.takes_object(*id)) {
            return Ok(false);
        }
        let empty = Value::directory(Rc::clone(&directory.key), Rc::new([]), None);
        self.assumed_levels += 1;
        let fit = self.quietly(|check| check.all(ids, |check, id| check.reading(id, &empty)))?;
        self.assumed_levels -= 1;
        Ok(fit.passes())
    }

    /// A null that counts as missing fails if any keyword from `start` on requires its member.
    pub(super) fn required_but_unset(&mut self, start: usize, object: &Value) -> Validity {
        let (mut required, mut unset) = (HashSet::new(), Vec::new());
        for mark in &self.marks[start..] {
            match *mark {
                Annotation::Required(at) => drop(required.insert(at)),
                Annotation::Unset(at, id) => unset.push((at, id)),
                Annotation::Evaluated(_) => {}
            }
        }
        self.all(unset.into_iter().filter(|(at, _)| required.contains(at)), |check, (at, id)| {
            let (name, member) = &object.members().unwrap_or_default()[at];
            if check.is_reporting {
                check.part(id, name, member)?;
            }
            Ok(Fit::Wrong)
        })
    }

    pub(super) fn property_names(&mut self, id: SubschemaId, object: &Value) -> Validity {
        self.all(object.members().into_iter().flatten(), |check, (name, member)| {
            if check.quietly(|check| check.name_fits(id, name, member))? {
                return Ok(Fit::Exact);
            }
            check.report(member, || format!("the name '{name}' is not allowed"))
        })
    }

    /// The name of a directory may be the first part of names with a slash.
    fn name_fits(&mut self, id: SubschemaId, name: &str, member: &Value) -> Result<bool, Excess> {
        self.steps.take(NAME_STEPS + name.len() / 4)?;
        let mut fits = |name: &str| self.reading(id, &Value::exact(ValueContent::Text(name.into()), &member.key));
        if fits(name)?.passes() {
            return Ok(true);
        }
        // Only a schema that asks for slashes gets them. Otherwise `a/b` would pass for a name `a` that is too short.
        if !member.is_key || !self.mentions_slash(id)? {
            return Ok(false);
        }
        if !name.starts_with('/') && self.name_fits(id, &joined("", name), member)? {
            return Ok(true);
        }
        let keys = member.keys_below().unwrap_or_default();
        for (inner, key) in keys {
            if !self.name_fits(id, &joined(name, inner), key)? {
                return Ok(false);
            }
        }
        Ok(!keys.is_empty())
    }

    fn mentions_slash(&mut self, id: SubschemaId) -> Result<bool, Excess> {
        for keyword in self.keywords_of(id, true)? {
            let Keyword::Assert(_, text) = keyword else { continue };
            self.steps.take_bytes(text.len())?;
            if text.match_indices('/').any(|(at, _)| !text[..at].trim_end_matches('\\').ends_with("[^")) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn joined(directory: &str, name: &str) -> String {
    [directory, "/", name].concat()
}

fn key_below(directory: &Value, name: &str) -> Rc<[u8]> {
    let path = directory.key.strip_suffix(b"/").unwrap_or(&directory.key);
    [path, b"/", name.strip_prefix('/').unwrap_or(name).as_bytes()].concat().into()
}
