//! An address book in bincode, the default encoding. Its mistakes are in its types, so each has a type of its own.

use std::collections::BTreeMap;
use std::marker::PhantomData;

use lovebird::check::{Rng, Workload};
use lovebird::{Context, Data, StateMachine};
use serde::{Deserialize, Serialize};

/// The phone number of each contact, if it is known.
type Phones = BTreeMap<u64, Option<u64>>;

/// The commands of the first release. `Put` sets a number, or clears it.
#[derive(Serialize, Deserialize)]
pub(crate) enum First {
    Put { contact: u64, phone: Option<u64> },
    Remove { contact: u64 },
}

/// The commands of the second release.
#[derive(Serialize, Deserialize)]
pub(crate) enum Second {
    Put { contact: u64, phone: Option<u64> },
    Remove { contact: u64 },
    Clear,
}

/// A mistake: the variants are sorted by name, so the new one is not the last.
#[derive(Serialize, Deserialize)]
pub(crate) enum Sorted {
    Clear,
    Put { contact: u64, phone: Option<u64> },
    Remove { contact: u64 },
}

/// A mistake: an attribute for tidy JSON, which bincode cannot read back.
#[derive(Serialize, Deserialize)]
pub(crate) enum Skipping {
    Put {
        contact: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        phone: Option<u64>,
    },
    Remove {
        contact: u64,
    },
    Clear,
}

/// A mistake: another such attribute.
#[derive(Serialize, Deserialize)]
#[serde(tag = "type")]
pub(crate) enum Tagged {
    Put { contact: u64, phone: Option<u64> },
    Remove { contact: u64 },
    Clear,
}

pub(crate) trait Command: Data {
    fn draw(rng: &mut Rng) -> Self;
    fn is_new(&self) -> bool;
    fn apply(self, phones: &mut Phones);
}

macro_rules! command {
    ($name:ident $(, $clear:ident)?) => {
        impl Command for $name {
            fn draw(rng: &mut Rng) -> Self {
                let contact = rng.below(10);
                match rng.below(10) {
                    0..=5 => Self::Put { contact, phone: (!rng.once_in(5)).then(|| rng.below(1_000)) },
                    $(6 => Self::$clear,)?
                    _ => Self::Remove { contact },
                }
            }

            fn is_new(&self) -> bool {
                match self {
                    Self::Put { .. } | Self::Remove { .. } => false,
                    $(Self::$clear => true,)?
                }
            }

            fn apply(self, phones: &mut Phones) {
                match self {
                    Self::Put { contact, phone } => _ = phones.insert(contact, phone),
                    Self::Remove { contact } => _ = phones.remove(&contact),
                    $(Self::$clear => phones.clear(),)?
                }
            }
        }
    };
}

command!(First);
command!(Second, Clear);
command!(Sorted, Clear);
command!(Skipping, Clear);
command!(Tagged, Clear);

/// The snapshot. In bincode, `()` takes no bytes. Any other type is a new field, and the attribute does not help.
#[derive(Serialize, Deserialize)]
pub(crate) struct Saved<Field> {
    phones: Phones,
    #[serde(default)]
    favourites: Field,
}

pub(crate) struct Contacts<C, Field, const VERSION: u32>(Phones, PhantomData<fn(C, Field)>);

impl<C: Command, Field: Data + Default, const VERSION: u32> StateMachine for Contacts<C, Field, VERSION> {
    type Command = C;
    /// The number of contacts.
    type Reply = usize;
    type Query = ();
    type Answer = Phones;
    type Snapshot = Saved<Field>;

    const VERSION: u32 = VERSION;

    fn version_needed(command: &C) -> u32 {
        if command.is_new() { VERSION } else { 1 }
    }

    fn apply(&mut self, _: &Context, command: C) -> usize {
        command.apply(&mut self.0);
        self.0.len()
    }

    fn query(&self, _: &Context, (): ()) -> Phones {
        self.0.clone()
    }

    fn snapshot(&self, _version: u32) -> Saved<Field> {
        Saved { phones: self.0.clone(), favourites: Field::default() }
    }

    fn restore(&mut self, _version: u32, saved: Saved<Field>) {
        self.0 = saved.phones;
    }
}

/// One release alone.
pub(crate) fn release<C: Command, Field: Data + Default, const VERSION: u32>()
-> Workload<Contacts<C, Field, VERSION>> {
    Workload::of(|| Contacts(Phones::new(), PhantomData)).commands(C::draw).queries(|_| ())
}

/// The upgrade from the first release.
pub(crate) fn upgrade<C: Command, Field: Data + Default, const VERSION: u32>()
-> Workload<Contacts<C, Field, VERSION>> {
    release().previous(release::<First, (), 1>())
}
