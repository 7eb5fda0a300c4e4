//! Walks two schemas side by side, and finds a counterpart for each variant that may be sent.

use std::collections::BTreeSet;
use std::ptr;

use serde_json::Value;

use super::schema::{COMBINATORS, Schema, Unreadable, Variant, text_of};
use super::{Direction, items, limits, objects};

const KEYWORDS: &[&str] = &["type", "const", "enum", "items", "prefixItems", "contentSchema"];

/// A changed type is reported at each path that leads to it. Types that contain each other have countless paths, so after
/// this many breaks each type is reported only once more.
const REPEATED_BREAKS_MAX: usize = 100;

#[derive(Clone)]
pub(super) struct Break {
    /// Such as `.Transfer.legs[].cents`. It is empty for the whole value.
    pub(super) path: String,
    pub(super) what: String,
}

#[derive(Clone)]
pub(super) struct Comparison<'a> {
    pub(super) direction: Direction,
    pub(super) breaks: Vec<Break>,
    /// The pairings that are being compared further up, or that have nothing more to report. This ends recursion.
    visited: BTreeSet<Vec<Identity<'a>>>,
}

/// Where a variant is in its document. The names of types play no part.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Identity<'a> {
    kind: &'a str,
    addresses: Vec<*const Value>,
}

/// A variant that may be sent, and those that might accept it.
struct Pairing<'v, 'a> {
    sent: &'v Variant<'a>,
    candidates: Vec<&'v Variant<'a>>,
}

impl<'v, 'a> Pairing<'v, 'a> {
    fn new(sent: &'v Variant<'a>, accepted: &'v [Variant<'a>]) -> Self {
        let mut candidates = Vec::from_iter(accepted.iter().filter(|variant| variant.may_accept(sent)));
        // A catch-all variant must not hide a change in the variant of the same name.
        if candidates.iter().any(|variant| variant.tags == sent.tags) {
            candidates.retain(|variant| variant.tags == sent.tags);
        }
        Self { sent, candidates }
    }

    fn key(&self) -> Vec<Identity<'a>> {
        let identity = |variant: &&Variant<'a>| Identity {
            kind: variant.kind,
            addresses: variant
                .schema
                .parts
                .iter()
                .copied()
                .chain(variant.constant)
                .map(ptr::from_ref)
                .collect(),
        };
        [self.sent].iter().chain(&self.candidates).map(identity).collect()
    }
}

impl<'a> Comparison<'a> {
    pub(super) fn new(direction: Direction) -> Self {
        Self { direction, breaks: Vec::new(), visited: BTreeSet::new() }
    }

    pub(super) fn report(&mut self, path: &str, what: impl Into<String>) {
        self.breaks.push(Break { path: path.to_owned(), what: what.into() });
    }

    pub(super) fn report_change(&mut self, path: &str, what: &str, sent: &str, accepted: &str) {
        let old = self.direction.choose(sent, accepted);
        let new = self.direction.choose(accepted, sent);
        self.report(path, format!("{what} was {old}, and is now {new}"));
    }

    pub(super) fn report_unaccepted(&mut self, path: &str, what: &str) {
        let verdict = self
            .direction
            .choose("is no longer accepted", "may now be sent, which old readers do not expect");
        self.report(path, format!("{what} {verdict}"));
    }

    pub(super) fn schemas(&mut self, path: &str, sent: &Schema<'a>, accepted: &Schema<'a>) {
        match (sent.variants(), accepted.variants()) {
            (Ok(sent), Ok(accepted)) => self.alternatives(path, &sent, &accepted),
            (Err(Unreadable(part)), _) | (_, Err(Unreadable(part))) => {
                self.report(path, format!("this check cannot read the schema {part}"));
            }
        }
    }

    fn alternatives(&mut self, path: &str, sent: &[Variant<'a>], accepted: &[Variant<'a>]) {
        // All variants are marked before any is entered, so a recursive enum is reported at its outermost path.
        let mut pairings = Vec::from_iter(sent.iter().map(|variant| Pairing::new(variant, accepted)));
        pairings.retain(|pairing| self.visited.insert(pairing.key()));
        let mut broken = Vec::new();
        for pairing in pairings {
            let before = self.breaks.len();
            self.best_candidate(path, &pairing);
            if self.breaks.len() > before {
                broken.push(pairing.key());
            }
        }
        if self.breaks.len() < REPEATED_BREAKS_MAX {
            for key in broken {
                self.visited.remove(&key);
            }
        }
    }

    fn best_candidate(&mut self, path: &str, Pairing { sent, candidates }: &Pairing<'_, 'a>) {
        if let [only] = candidates[..] {
            return self.variants(path, sent, only);
        }
        // The variants of an untagged enum have no names. The counterpart is the one with the fewest breaks.
        let trials = candidates.iter().map(|candidate| {
            let mut trial = self.clone();
            trial.variants(path, sent, candidate);
            trial
        });
        match trials.min_by_key(|trial| trial.breaks.len()) {
            Some(best) => *self = best,
            None => self.report_unaccepted(path, &sent.describe()),
        }
    }

    fn variants(&mut self, path: &str, sent: &Variant<'a>, accepted: &Variant<'a>) {
        // An external tag gets into the path as a field. Other tags are made to look the same.
        let tags = sent.tags.values().flatten();
        let path = &tags.fold(path.to_owned(), |path, tag| format!("{path}.{}", text_of(tag)));
        self.limits(path, sent, accepted);
        let known = [KEYWORDS, COMBINATORS, limits::KEYWORDS, objects::KEYWORDS].concat();
        self.unknown_keywords(path, &sent.schema, &accepted.schema, &known);
        match sent.kind {
            "object" => self.objects(path, &sent.schema, &accepted.schema),
            "array" => self.arrays(path, &sent.schema, &accepted.schema),
            "string" if accepted.schema.get("contentSchema").next().is_some() => {
                self.schemas(
                    path,
                    &sent.schema.child("contentSchema"),
                    &accepted.schema.child("contentSchema"),
                );
            }
            _ => {}
        }
    }

    fn arrays(&mut self, path: &str, sent: &Schema<'a>, accepted: &Schema<'a>) {
        let both = |keyword| sent.get(keyword).chain(accepted.get(keyword));
        let positions = both("prefixItems").map(|prefix| items(prefix).len()).max().unwrap_or(0);
        let length_max = both("maxItems").filter_map(Value::as_u64).min().unwrap_or(u64::MAX);
        // The index after the positions of a tuple stands for all further items.
        for index in (0..=positions).filter(|index| (*index as u64) < length_max) {
            let item = |array: &Schema<'a>| {
                array.with(
                    array
                        .parts
                        .iter()
                        .filter_map(|part| part["prefixItems"].get(index).or(part.get("items"))),
                )
            };
            let path = if index < positions { format!("{path}[{index}]") } else { format!("{path}[]") };
            self.schemas(&path, &item(sent), &item(accepted));
        }
    }

    pub(super) fn unknown_keywords(
        &mut self,
        path: &str,
        one: &Schema<'a>,
        other: &Schema<'a>,
        known: &[&str],
    ) {
        for keyword in &one.keywords() | &other.keywords() {
            if !known.contains(&keyword) && one.with_references(keyword) != other.with_references(keyword) {
                self.report(
                    path,
                    format!("`{keyword}` has changed, and this check cannot tell whether that is safe"),
                );
            }
        }
    }
}
