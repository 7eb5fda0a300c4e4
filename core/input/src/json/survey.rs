//! Walks through a text that a type has accepted, and finds the first field that the type has dropped, or number that it has rounded.
//!
//! A [trial](super::trials) reads the whole text again. So its verdict is remembered for its *place*: the type, and the names and tags on the
//! way to the part. Most requests then need no trial. A remembered verdict only ever accepts: each refusal comes from a trial of this text.

use std::cell::RefCell;
use std::collections::HashMap;
use std::hash::{BuildHasher, Hash, RandomState};

use super::numbers::Float;
use super::tokens::{Outline, as_number, unquoted};
use super::trials::{Role, Target, Trials};
use super::{Mistake, decimals};

/// A thread forgets its verdicts when it has this many.
const VERDICTS_MAX: usize = 1 << 14;

/// A longer array is a list, whose items share one place. A shorter one may be a tuple.
const TUPLE_ITEMS_MAX: usize = 16;

/// After this many members at one place have gone into a map, each further new name counts as an entry, too.
const TRIED_ENTRIES_MAX: usize = 8;

/// A recursive type has ever new places. So once the trials of a text have read this much, a place counts without the way to it.
const EXACT_BYTES_MAX: usize = 64 << 20;

/// The trials that a text may need after that.
const FURTHER_TRIALS_MAX: usize = 256;

/// serde_json lets a type read no deeper.
const DEPTH_MAX: usize = 128;

/// An error shows this many letters of a name, and compares it with this many others of its object.
const SHOWN_MAX: usize = 100;

type Place = u64;

#[derive(Default)]
struct Verdicts {
    hasher: RandomState,
    roles: HashMap<Place, Role>,
    targets: HashMap<Place, Target>,
}

thread_local!(static VERDICTS: RefCell<Verdicts> = RefCell::default());

/// `kind` stands for the type.
pub(super) fn check(kind: impl Hash, trials: Trials<'_>) -> Result<(), Mistake> {
    let outline = Outline::of(trials.json);
    // With objections, the type has tried several variants. Its choice can depend on any value, so these verdicts hold for no other text.
    let is_lasting = trials.usual.is_empty();
    let run = |verdicts: &mut Verdicts| {
        let root = verdicts.hasher.hash_one(kind);
        let mut survey =
            Survey { json: trials.json, outline: &outline, trials, verdicts, entries: HashMap::new() };
        let result = survey.check_parts(0, root, 0);
        if !survey.is_exact() || verdicts.roles.len() + verdicts.targets.len() > VERDICTS_MAX {
            *verdicts = Verdicts::default();
        }
        result
    };
    if is_lasting { VERDICTS.with_borrow_mut(run) } else { run(&mut Verdicts::default()) }
}

struct Survey<'a> {
    json: &'a [u8],
    outline: &'a Outline,
    trials: Trials<'a>,
    verdicts: &'a mut Verdicts,
    /// For the place of an object, the number of its members that trials have found to be entries.
    entries: HashMap<Place, usize>,
}

impl<'a> Survey<'a> {
    fn check_value(&mut self, value: usize, place: Place, depth: usize) -> Result<(), Mistake> {
        if self.outline.children(value).next().is_some() {
            let own = self.step(place, "collection");
            let target = match self.verdicts.targets.get(&own) {
                Some(target) => *target,
                None => self.trials.target_of_collection(self.outline.span(value)),
            };
            self.verdicts.targets.insert(own, target);
            if target == Target::Any || depth == DEPTH_MAX {
                return Ok(());
            }
        }
        self.check_parts(value, place, depth)
    }

    fn check_parts(&mut self, value: usize, place: Place, depth: usize) -> Result<(), Mistake> {
        self.check_effort(value)?;
        let text = self.text(value);
        match text[0] {
            b'{' => self.check_object(value, place, depth),
            b'[' => self.check_array(value, place, depth),
            b'"' => self.check_string(value, place),
            _ => as_number(text).map_or(Ok(()), |number| self.check_number(value, number, place)),
        }
    }

    fn check_array(&mut self, array: usize, place: Place, depth: usize) -> Result<(), Mistake> {
        let outline = self.outline;
        let is_list = outline.children(array).nth(TUPLE_ITEMS_MAX).is_some();
        for (position, item) in outline.children(array).enumerate() {
            let place = self.step(self.way(place), (!is_list).then_some(position));
            self.check_value(item, place, depth + 1)?;
        }
        Ok(())
    }

    fn check_object(&mut self, object: usize, place: Place, depth: usize) -> Result<(), Mistake> {
        let outline = self.outline;
        let place = self.place_of_variant(object, self.way(place))?;
        for name in outline.names(object) {
            let is_entry = self.role(object, name, place)? == Role::Entry;
            let place = self.step(place, (!is_entry).then(|| self.text(name)));
            self.check_value(name + 1, place, depth + 1)?;
        }
        Ok(())
    }

    /// Adds to a place all that chooses the type of this object.
    fn place_of_variant(&mut self, object: usize, mut place: Place) -> Result<Place, Mistake> {
        let outline = self.outline;
        let is_map = self.entries.get(&place).is_some_and(|count| *count >= TRIED_ENTRIES_MAX);
        if !self.trials.usual.is_empty() && !is_map {
            // An untagged enum chooses by the names. If they turn out to be the keys of a map, they do not count.
            let mut named = place;
            for name in outline.names(object) {
                if self.role(object, name, place)? != Role::Entry {
                    named = self.step(named, self.text(name));
                }
            }
            place = named;
        }
        // A variant can have a tag of its own, so each tag begins the search anew.
        let mut tags = Vec::new();
        'search: loop {
            for name in outline.names(object) {
                let value = self.text(name + 1);
                if value[0] == b'"' && !tags.contains(&name) && self.role(object, name, place)? == Role::Tag {
                    place = self.step(place, (self.text(name), value));
                    tags.push(name);
                    continue 'search;
                }
            }
            return Ok(place);
        }
    }

    /// Fails if the type drops the member. `place` is that of the object.
    fn role(&mut self, object: usize, name: usize, place: Place) -> Result<Role, Mistake> {
        let own = self.step(place, self.text(name));
        if let Some(role) = self.verdicts.roles.get(&own) {
            return Ok(*role);
        }
        if self.entries.get(&place).is_some_and(|count| *count >= TRIED_ENTRIES_MAX) {
            return Ok(Role::Entry);
        }
        self.check_effort(name)?;
        let span = self.outline.span(name);
        let member = span.start..self.outline.span(name + 1).end;
        let role = self.trials.role(span, member).ok_or_else(|| self.unknown(object, name))?;
        *self.entries.entry(place).or_default() += usize::from(role == Role::Entry);
        self.verdicts.roles.insert(own, role);
        Ok(role)
    }

    fn check_number(&mut self, value: usize, number: &str, place: Place) -> Result<(), Mistake> {
        let own = self.step(place, "number");
        let is_kept = match self.verdicts.targets.get(&own) {
            Some(Target::Float(float)) => float.holds(number),
            Some(Target::Decimal) => decimals::holds_number(number),
            Some(Target::Any | Target::Other) => true,
            None => {
                Float::Single.holds(number) && Float::Double.holds(number) && decimals::holds_number(number)
            }
        };
        if is_kept {
            return Ok(());
        }
        let span = self.outline.span(value);
        let target = self.trials.target_of_scalar(span.clone());
        self.verdicts.targets.insert(own, target);
        match target {
            Target::Float(float) => {
                float.check(number).map_err(|text| Mistake::at(self.json, span.start, text))
            }
            Target::Decimal if !decimals::holds_number(number) => {
                Err(Mistake::at(self.json, span.start, decimals::rounding(number)))
            }
            Target::Decimal | Target::Any | Target::Other => Ok(()),
        }
    }

    /// Only a decimal rounds a string.
    fn check_string(&mut self, value: usize, place: Place) -> Result<(), Mistake> {
        let quoted = self.text(value);
        if !matches!(quoted, [_, b'0'..=b'9' | b'+' | b'-' | b'.' | b'\\', ..]) {
            return Ok(());
        }
        let text = unquoted(quoted);
        if decimals::holds_string(&text) {
            return Ok(());
        }
        let own = self.step(place, "string");
        if self.verdicts.targets.get(&own).is_some_and(|target| *target != Target::Decimal) {
            return Ok(());
        }
        let span = self.outline.span(value);
        let target = self.trials.target_of_scalar(span.clone());
        self.verdicts.targets.insert(own, target);
        match target {
            Target::Decimal => Err(Mistake::at(self.json, span.start, decimals::rounding(&text))),
            _ => Ok(()),
        }
    }

    fn unknown(&mut self, object: usize, name: usize) -> Mistake {
        let shown = |name| String::from_iter(unquoted(self.text(name)).chars().take(SHOWN_MAX));
        let field = shown(name);
        let others = self.outline.names(object).take(SHOWN_MAX).map(shown).collect();
        let at = self.outline.span(name).start;
        let hint = self.trials.hint(&field, at, others);
        let mistake = Mistake::at(self.json, at, format!("unknown field `{field}`{hint}"));
        Mistake { field: Some(field), ..mistake }
    }

    fn is_exact(&self) -> bool {
        self.trials.count <= EXACT_BYTES_MAX / self.json.len()
    }

    fn check_effort(&self, part: usize) -> Result<(), Mistake> {
        if self.trials.count <= EXACT_BYTES_MAX / self.json.len() + FURTHER_TRIALS_MAX {
            return Ok(());
        }
        let text = "the value is too varied to check all its fields: send it in smaller parts";
        Err(Mistake::at(self.json, self.outline.span(part).start, text))
    }

    /// The way to an array or an object, as far as it counts.
    fn way(&self, place: Place) -> Place {
        if self.is_exact() { place } else { 0 }
    }

    fn step(&self, place: Place, step: impl Hash) -> Place {
        self.verdicts.hasher.hash_one((place, step))
    }

    fn text(&self, part: usize) -> &'a [u8] {
        &self.json[self.outline.span(part)]
    }
}
