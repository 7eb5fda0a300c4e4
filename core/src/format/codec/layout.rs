//! The names and positions in a type. bincode stores only the positions. So if two names change places, old data gets another meaning.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::retyped::retyped_parts;
use crate::format::skip::{seal, unseal};

/// How many accepted layouts a node remembers for each type. A rollback to any of them passes the check.
const EARLIER_MAX: usize = 256;

/// The name of the part that stands for the whole type.
pub(super) const WHOLE: &str = "the whole value";

/// The kinds of values, as they are stored in [`Part::leaf`].
pub(super) mod kind {
    /// Begins the kinds that release 0.2.4 knows, too. Each is the name of a method of serde's `Deserializer`.
    pub(crate) const OF_METHOD: &str = "deserialize_";
    pub(crate) const UNIT: &str = "unit";
    /// A struct, a tuple or a newtype.
    pub(crate) const FIELDS: &str = "fields";
    pub(crate) const ENUM: &str = "enum";
    pub(crate) const OPTION: &str = "option";
    pub(crate) const LIST: &str = "list";
    pub(crate) const MAP: &str = "map";
}

/// A type and all types within it, each as the list of its parts. The first one is the type itself, if that has parts. The last list
/// has only the part `WHOLE`; release 0.2.4 neither writes nor needs it. Empty for an unknown type.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    pub(super) types: Vec<Vec<Part>>,
    /// The types that refuse all sample values with which `probe` explores a type. In a tuple or a map, they hide the parts after them.
    #[serde(skip)]
    pub(super) obstacles: BTreeSet<&'static str>,
    /// Whether the build switches to the self-describing encoding. It still reads bincode, but later builds may move their parts.
    #[serde(skip)]
    pub(crate) is_last: bool,
}

/// A variant, a field, or a part without a name, such as the element of a list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Part {
    /// Its name and its aliases.
    pub(super) names: Vec<String>,
    /// The index of its type in `Layout::types`.
    pub(super) inner: Option<u32>,
    /// The [`kind`] of its value. Empty if that is unknown.
    pub(super) leaf: String,
}

impl Part {
    pub(super) fn leaf_in_0_2_4(&self) -> &str {
        if self.leaf.starts_with(kind::OF_METHOD) { &self.leaf } else { "" }
    }
}

impl Layout {
    /// The kind of the type itself, and the index of its parts.
    pub(super) fn whole(&self) -> (&str, Option<u32>) {
        match self.types.last().map(Vec::as_slice) {
            Some([whole]) if whole.names == [WHOLE] => (&whole.leaf, whole.inner),
            last => ("", last.map(|_| 0)),
        }
    }

    /// The parts of a type. A list, an `Option` or a newtype stands for what it holds.
    fn parts(&self, mut place: Option<u32>) -> &[Part] {
        // The loop is bounded, because a recursive type may wrap nothing but itself.
        for _ in 0..self.types.len() {
            match place.and_then(|place| self.types.get(place as usize)).map(Vec::as_slice) {
                Some([only]) if only.names.is_empty() => place = only.inner,
                parts => return parts.unwrap_or_default(),
            }
        }
        &[]
    }

    /// Whether a part of this layout holds the same kinds of values as one of `other`, whatever their names.
    fn has_shape(&self, part: &Part, other: &Layout, others_part: &Part) -> bool {
        let mut seen = BTreeSet::new();
        let mut open = vec![(part, others_part)];
        while let Some((own, others)) = open.pop() {
            let [own_parts, others_parts] = [(self, own), (other, others)].map(|(layout, part)| {
                part.inner.and_then(|place| layout.types.get(place as usize)).map_or(&[][..], Vec::as_slice)
            });
            if own.leaf_in_0_2_4() != others.leaf_in_0_2_4() || own_parts.len() != others_parts.len() {
                return false;
            }
            if seen.insert((own.inner, others.inner)) {
                open.extend(own_parts.iter().zip(others_parts));
            }
        }
        true
    }

    /// The names of the types that could not be explored. This layout lacks what follows them in a tuple or a map.
    pub fn obstacles(&self) -> impl Iterator<Item = &'static str> {
        self.obstacles.iter().copied()
    }

    /// Describes each name that has another position than in `stored`. New names and missing ones do not count.
    fn moved_since(&self, stored: &Layout) -> Vec<String> {
        let mut moved = Vec::new();
        let mut seen = BTreeSet::new();
        let mut open = vec![(Some(0), Some(0), String::new())];
        while let Some((old, new, path)) = open.pop() {
            if !seen.insert((old, new)) {
                continue;
            }
            let old_parts = stored.parts(old);
            let new_parts = self.parts(new);
            let keeps_shape = |at: usize| {
                old_parts
                    .get(at)
                    .zip(new_parts.get(at))
                    .is_none_or(|(old, new)| self.has_shape(new, stored, old))
            };
            for (position, part) in new_parts.iter().enumerate() {
                // `Put` becomes `PutV1`, and a new `Put` with more fields is appended: only the name has moved, and no data.
                let has_taken_name = |before: usize| {
                    keeps_shape(before)
                        && keeps_shape(position)
                        && !self.has_shape(part, stored, &old_parts[before])
                };
                let has_a_name = |old: &Part| old.names.iter().any(|name| part.names.contains(name));
                let path = part.names.first().map_or(path.clone(), |name| format!("{path}.{name}"));
                let same_place = old_parts.get(position);
                match old_parts.iter().position(has_a_name) {
                    Some(before) if !same_place.is_some_and(has_a_name) && !has_taken_name(before) => {
                        moved.push(format!(
                            "`{}` has moved from position {} to {}",
                            &path[1..],
                            before + 1,
                            position + 1
                        ));
                    }
                    _ => open.extend(same_place.map(|old| (old.inner, part.inner, path))),
                }
            }
        }
        moved
    }

    fn digest(&self) -> [u8; 32] {
        Sha256::digest(seal(self)).into()
    }
}

/// The layouts of a program's stored values. Each key describes the values, as in "the commands of `orders`".
pub type Layouts = BTreeMap<String, Layout>;

/// What a node remembers of the programs that have written its data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownLayouts(BTreeMap<String, Known>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Known {
    latest: Layout,
    /// The digests of all layouts that were accepted. After several renames, a rollback can look like a move.
    accepted: Vec<[u8; 32]>,
}

impl KnownLayouts {
    /// Accepts each layout that gives stored values their old meaning. For each other one, returns a sentence about what has changed, and
    /// keeps the layout that was known before.
    pub fn accept(&mut self, layouts: &Layouts) -> Vec<String> {
        let mut findings = Vec::new();
        for (values, layout) in layouts {
            let known = self.0.entry(values.clone()).or_default();
            let digest = layout.digest();
            if !known.accepted.contains(&digest) {
                // A move also shows as changed types, but its names say more.
                let mut changes = layout.moved_since(&known.latest);
                if changes.is_empty() {
                    changes = retyped_parts(&known.latest, layout);
                }
                if !changes.is_empty() {
                    findings.push(format!("in {values}, {}", changes.join(", and ")));
                    continue;
                }
                known.accepted.insert(0, digest);
                known.accepted.truncate(EARLIER_MAX);
            }
            known.latest = Layout { types: layout.types.clone(), ..Layout::default() };
            if layout.is_last {
                self.0.remove(values);
            }
        }
        findings
    }

    /// The bytes for a file, with a checksum.
    pub fn encode(&self) -> Vec<u8> {
        seal(self)
    }

    /// # Errors
    /// If the bytes are not those of [`KnownLayouts::encode`].
    pub fn decode(bytes: &[u8]) -> io::Result<Self> {
        unseal(bytes)
    }
}

#[cfg(all(test, not(madsim)))]
#[allow(dead_code, reason = "the types are only described")]
mod tests {
    use super::*;
    use crate::format::codec::probe::layout;

    /// Declares a type, and returns its layout.
    macro_rules! of {
        ($($item:item)*) => {{
            $(#[derive(Deserialize)] $item)*
            layout::<T>()
        }};
    }

    #[derive(Deserialize)]
    #[serde(try_from = "String")]
    struct Mail;

    impl TryFrom<String> for Mail {
        type Error = &'static str;

        fn try_from(text: String) -> Result<Mail, &'static str> {
            text.contains('@').then_some(Mail).ok_or("no address")
        }
    }

    #[derive(Deserialize)]
    #[serde(from = "String")]
    struct Picky;

    impl From<String> for Picky {
        fn from(_: String) -> Picky {
            std::panic::resume_unwind(Box::new("no such value"))
        }
    }

    #[test]
    fn a_type_that_hides_others_is_named() {
        assert_eq!(Vec::from_iter(layout::<(Picky, u8)>().obstacles()), [std::any::type_name::<Picky>()]);
        assert_eq!(layout::<(Mail, u8, Picky)>().obstacles().count(), 0);
    }

    #[test]
    fn a_new_variant_can_take_the_name_of_the_one_that_it_replaces() {
        let old = of!(
            enum T {
                Delete,
                Put { key: String },
            }
        );
        let new = of!(
            enum T {
                Delete,
                PutV1 { key: String },
                Put { key: String, seconds: u32 },
            }
        );
        assert_eq!(starts([old.clone(), new.clone()]), [""; 2]);
        assert_eq!(starts([new, old]), [""; 2]);
    }

    #[test]
    fn only_the_first_self_describing_build_is_checked() {
        let old = of!(
            enum T {
                A,
                B,
            }
        );
        let [same, swapped] = [
            old.clone(),
            of!(
                enum T {
                    B,
                    A,
                }
            ),
        ]
        .map(|layout| Layout { is_last: true, ..layout });
        assert_eq!(
            starts([old, swapped.clone(), same, swapped]).map(|found| found.is_empty()),
            [true, false, true, true]
        );
    }

    /// The findings at the start of each build.
    fn starts<const N: usize>(builds: [Layout; N]) -> [String; N] {
        let mut known = KnownLayouts::default();
        builds.map(|layout| {
            known = KnownLayouts::decode(&known.encode()).unwrap();
            known.accept(&[("T".to_owned(), layout)].into()).concat()
        })
    }

    #[test]
    fn each_change_that_gives_stored_data_another_meaning_is_named() {
        let swapped = "in T, `Sub` has moved from position 2 to 1, and `Add` has moved from position 1 to 2";
        let cases = [
            (
                of!(
                    enum T {
                        Add(u8),
                        Sub(u8),
                    }
                ),
                of!(
                    enum T {
                        Sub(u8),
                        Add(u8),
                    }
                ),
                swapped,
            ),
            (
                of!(
                    enum T {
                        A,
                        B,
                    }
                ),
                of!(
                    enum T {
                        A,
                        New,
                        B,
                    }
                ),
                "`B` has moved from position 2 to 3",
            ),
            (
                of!(
                    enum T {
                        A,
                        B,
                        C,
                    }
                ),
                of!(
                    enum T {
                        A,
                        C,
                    }
                ),
                "`C` has moved from position 3 to 2",
            ),
            (
                of!(
                    enum T {
                        A,
                        B,
                    }
                ),
                of!(
                    enum T {
                        #[serde(skip)]
                        A,
                        B,
                    }
                ),
                "`B` has moved from position 2 to 1",
            ),
            (
                of!(
                    struct T {
                        from: u8,
                        to: u8,
                    }
                ),
                of!(
                    struct T {
                        to: u8,
                        from: u8,
                    }
                ),
                "`to` has moved",
            ),
            (
                of!(
                    enum T {
                        A,
                        Pay { x: u8, y: u8 },
                    }
                ),
                of!(
                    enum T {
                        A,
                        Send { y: u8, x: u8 },
                    }
                ),
                "`Send.y` has moved",
            ),
            (
                of!(
                    struct T {
                        all: BTreeMap<String, Vec<(u8, Option<U>)>>,
                    }
                    enum U {
                        A,
                        B,
                    }
                ),
                of!(
                    struct T {
                        all: BTreeMap<String, Vec<(u8, Option<U>)>>,
                    }
                    enum U {
                        B,
                        A,
                    }
                ),
                "`all.B` has moved",
            ),
            (
                of!(
                    struct T(U);
                    enum U {
                        A,
                        B,
                    }
                ),
                of!(
                    enum T {
                        B,
                        A,
                    }
                ),
                "`B` has moved",
            ),
            (
                of!(
                    enum T {
                        Leaf,
                        Pair(Box<T>, U),
                    }
                    enum U {
                        A,
                        B,
                    }
                ),
                of!(
                    enum T {
                        Leaf,
                        Pair(Box<T>, U),
                    }
                    enum U {
                        B,
                        A,
                    }
                ),
                "`Pair.B`",
            ),
            (
                of!(
                    enum T {
                        A(u8),
                        B(String),
                    }
                ),
                of!(
                    enum T {
                        B(String),
                        A(u8),
                    }
                ),
                "`B` has moved",
            ),
            (
                of!(
                    enum T {
                        Get,
                        Put(u8),
                    }
                ),
                of!(
                    enum T {
                        Get,
                        PutIfAbsent(u8),
                        Put(u8),
                    }
                ),
                "`Put` has moved",
            ),
            (
                of!(
                    enum T {
                        Get,
                        Put(u8),
                    }
                ),
                of!(
                    enum T {
                        Get,
                        Delete,
                        Put(u8, u8),
                    }
                ),
                "`Put` has moved",
            ),
            (
                of!(
                    enum T {
                        Set(Mail, U),
                    }
                    enum U {
                        A,
                        B,
                    }
                ),
                of!(
                    enum T {
                        Set(Mail, U),
                    }
                    enum U {
                        B,
                        A,
                    }
                ),
                "`Set.B` has moved",
            ),
            (
                of!(
                    enum T {
                        A(Picky, u8),
                        B,
                    }
                ),
                of!(
                    enum T {
                        B,
                        A(Picky, u8),
                    }
                ),
                "`B` has moved",
            ),
            // The new field makes the walk meet `U` at another place first.
            (
                of!(
                    enum T {
                        A { x: u8 },
                        B(U),
                    }
                    enum U {
                        X,
                        Y,
                    }
                ),
                of!(
                    enum T {
                        A { x: u8, new: U },
                        B(U),
                    }
                    enum U {
                        Y,
                        X,
                    }
                ),
                "`B.Y` has moved",
            ),
        ];
        for (old, new, expected) in cases {
            let [first, changed, again, rolled_back] = starts([old.clone(), new.clone(), new, old]);
            assert!(changed.contains(expected), "{changed:?} lacks {expected:?}");
            assert_eq!([first, again, rolled_back], [String::new(), changed, String::new()]);
        }
    }

    #[test]
    fn renaming_appending_and_rolling_back_pass() {
        let builds = [
            of!(
                enum T {
                    A(u8),
                    B { x: u8, y: u8 },
                }
            ),
            of!(
                enum T {
                    A(u8),
                    B { x: u8, y: u8 },
                    C(Box<T>),
                }
            ),
            of!(
                enum T {
                    Renamed(u8),
                    B { x: u8, z: u8 },
                    C(Box<T>),
                }
            ),
            of!(
                enum T {
                    #[serde(alias = "Renamed", alias = "Aaa")]
                    Again(u8),
                    B {
                        #[serde(alias = "x")]
                        w: u8,
                        z: u8,
                    },
                    C(Box<T>),
                }
            ),
            // The name `A` is free again.
            of!(
                enum T {
                    Again(u8),
                    A { w: u8, z: u8 },
                    C(Box<T>),
                }
            ),
            of!(
                enum T {
                    A(u8),
                    B { x: u8, y: u8 },
                }
            ),
        ];
        assert_eq!(starts(builds), [""; 6]);
    }

    #[test]
    fn the_comparison_of_endless_types_ends() {
        let builds = [
            of!(
                struct T(Box<T>);
            ),
            of!(
                struct T(Box<T>, u8);
            ),
            of!(
                struct T(Option<Box<T>>);
            ),
        ];
        assert_eq!(starts(builds), [""; 3]);
    }
}
