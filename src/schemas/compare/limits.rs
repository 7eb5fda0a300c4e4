//! Compares ranges, lengths, formats and patterns.

use std::fmt;

use serde_json::Value;

use super::schema::Variant;
use super::values::Comparison;

pub(super) const KEYWORDS: &[&str] = &[
    "minimum",
    "maximum",
    "minLength",
    "maxLength",
    "minItems",
    "maxItems",
    "minProperties",
    "maxProperties",
    "format",
    "pattern",
    "uniqueItems",
    "multipleOf",
    "exclusiveMinimum",
    "exclusiveMaximum",
    "not",
];

/// A float cannot tell large integers apart, so `whole` decides where `rough` is equal.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
struct Bound {
    rough: f64,
    whole: i128,
}

impl Bound {
    fn float(rough: f64) -> Self {
        Self { rough, whole: rough as i128 }
    }

    fn integer(whole: i128) -> Self {
        Self { rough: whole as f64, whole }
    }

    fn of(value: &Value) -> Option<Self> {
        let whole = value.as_i64().map(i128::from).or(value.as_u64().map(i128::from));
        whole.map(Self::integer).or(value.as_f64().map(Self::float))
    }
}

impl fmt::Display for Bound {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.whole as f64 == self.rough {
            self.whole.fmt(formatter)
        } else {
            write!(formatter, "{:?}", self.rough)
        }
    }
}

#[derive(Clone, Copy)]
struct Range {
    min: Bound,
    max: Bound,
}

impl Range {
    fn at_least(min: f64) -> Self {
        Self { min: Bound::float(min), max: Bound::float(f64::INFINITY) }
    }

    fn integers(min: i128, max: i128) -> Self {
        Self { min: Bound::integer(min), max: Bound::integer(max) }
    }

    /// schemars gives most integer types only as a format, such as `uint32`.
    fn of_format(format: &str) -> Option<Self> {
        let bits = match format.trim_start_matches('u').strip_prefix("int")? {
            "" => 64,
            bits => bits.parse().ok().filter(|bits| (8..=128).contains(bits))?,
        };
        Some(match (format.starts_with('u'), bits) {
            (true, 128) => Self { min: Bound::integer(0), max: Bound::float(u128::MAX as f64) },
            (true, _) => Self::integers(0, i128::MAX >> (127 - bits)),
            (false, _) => Self::integers(i128::MIN >> (128 - bits), i128::MAX >> (128 - bits)),
        })
    }

    /// The range of a number, or of the length of anything else.
    fn of(variant: &Variant<'_>) -> Self {
        let length = |text: &str| Bound::integer(text.chars().count() as i128);
        if let Some(only) = variant.constant.and_then(|value| Bound::of(value).or(value.as_str().map(length)))
        {
            return Self { min: only, max: only };
        }
        match variant.kind {
            "integer" | "number" => format_of(variant)
                .map(|format| if is_respelled(variant) { "uint64" } else { format })
                .and_then(Self::of_format)
                .unwrap_or(Self::at_least(f64::NEG_INFINITY))
                .narrowed(variant, "minimum", "maximum"),
            "string" => Self::at_least(0.0).narrowed(variant, "minLength", "maxLength"),
            "array" => Self::at_least(0.0).narrowed(variant, "minItems", "maxItems"),
            "object" => Self::at_least(0.0).narrowed(variant, "minProperties", "maxProperties"),
            _ => Self::at_least(0.0),
        }
    }

    fn narrowed(self, variant: &Variant<'_>, min: &str, max: &str) -> Self {
        let bounds = |keyword| variant.schema.get(keyword).filter_map(Bound::of);
        Self {
            min: bounds(min).fold(self.min, |min, bound| if bound > min { bound } else { min }),
            max: bounds(max).fold(self.max, |max, bound| if bound < max { bound } else { max }),
        }
    }

    fn contains(self, other: Self) -> bool {
        self.min <= other.min && other.max <= self.max
    }

    fn describe(self) -> String {
        let Self { min, max } = self;
        match (min.rough.is_finite(), max.rough.is_finite()) {
            _ if min == max => min.to_string(),
            (true, true) => format!("{min} to {max}"),
            (true, false) => format!("{min} or more"),
            (false, true) => format!("{max} or less"),
            (false, false) => "unlimited".to_owned(),
        }
    }
}

impl Comparison<'_> {
    pub(super) fn limits(&mut self, path: &str, sent: &Variant<'_>, accepted: &Variant<'_>) {
        if !Range::of(accepted).contains(Range::of(sent)) {
            let what = if matches!(sent.kind, "integer" | "number") { "the range" } else { "the length" };
            self.report_change(path, what, &Range::of(sent).describe(), &Range::of(accepted).describe());
        }
        if !accepted.schema.get("format").all(|format| has_format(sent, format)) {
            let show = |variant| format_of(variant).unwrap_or("not set");
            self.report_change(path, "the format", show(sent), show(accepted));
        }
        let is_set = |variant: &Variant<'_>| variant.schema.get("uniqueItems").any(|unique| *unique == true);
        if sent.kind == "array" && is_set(accepted) && !is_set(sent) {
            self.report_unaccepted(path, "a repeated item");
        }
        // These keywords only ever forbid values. So the side that accepts may lack them, and must otherwise have the same.
        let restrictions: &[&str] = match sent.kind {
            "integer" | "number" => &["not", "multipleOf", "exclusiveMinimum", "exclusiveMaximum"],
            "string" => &["not", "pattern"],
            _ => &["not"],
        };
        for keyword in restrictions {
            let promised = sent.schema.with_references(keyword);
            let demanded = accepted.schema.with_references(keyword);
            if !demanded.is_empty() && demanded != promised {
                let show =
                    |values: &[&Value]| values.last().map_or("not set".to_owned(), ToString::to_string);
                self.report_change(
                    path,
                    &format!("the rule `{keyword}`"),
                    &show(&promised),
                    &show(&demanded),
                );
            }
        }
    }
}

fn format_of<'a>(variant: &Variant<'a>) -> Option<&'a str> {
    variant.schema.get("format").find_map(Value::as_str)
}

/// A server's document gives a `u64` the format `int64`, for the sake of generators. Only its maximum tells it apart.
fn is_respelled(variant: &Variant<'_>) -> bool {
    let is_beyond = |maximum: &Value| maximum.is_u64() && !maximum.is_i64();
    format_of(variant) == Some("int64") && variant.schema.get("maximum").any(is_beyond)
}

fn has_format(sent: &Variant<'_>, format: &Value) -> bool {
    // A float takes any integer, but rounds one that is longer than its mantissa.
    let fits = |bits: u32| Range::integers(-(1 << bits), 1 << bits).contains(Range::of(sent));
    match (sent.kind, format.as_str().unwrap_or_default()) {
        _ if sent.schema.get("format").any(|own| own == format) => true,
        ("null", _) | ("number", "double") => true,
        ("integer", "double") => fits(f64::MANTISSA_DIGITS),
        ("integer", "float") => fits(f32::MANTISSA_DIGITS),
        // Widths are compared as ranges.
        ("integer", format) => Range::of_format(format).is_some(),
        ("string", "ip") => matches!(format_of(sent), Some("ipv4" | "ipv6")),
        _ => false,
    }
}
