//! A table of types whose JSON is hard to describe.

use std::collections::BTreeMap;

use lovebird::tables::Table;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(crate) type Samples = Table<(u32, String), Sample>;

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Sample {
    #[serde(default = "nan")]
    ratio: f64,
    #[serde(default)]
    by_number: BTreeMap<i32, String>,
    #[serde(default)]
    nothing: (),
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<Box<Sample>>,
    shape: Option<Shape>,
    size: Option<Size>,
    wei: Option<u128>,
}

/// Each variant with a comment has a schema of its own.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
enum Size {
    /// Fits into a hand.
    Small,
    /// Needs a box.
    Large,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind")]
enum Shape {
    Point,
    Sorted(Order),
}

/// The items of the topic have this name, too.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
struct Order {
    descending: bool,
}

fn nan() -> f64 {
    f64::NAN
}
