//! A record with the names and values that a database is most likely to change.

use chrono::{DateTime, NaiveDate, Utc};
use rust_decimal::Decimal;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// The attributes of schemars repeat what its features for these crates emit.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Extremes {
    unsigned: u64,
    signed: i128,
    single: f32,
    tiny: f64,
    nan: f64,
    infinite: f32,
    flag: bool,
    bytes: Vec<u8>,
    digits: String,
    text: String,
    nested: (u128, f64, String),
    #[schemars(with = "String", extend("format" = "uuid"))]
    id: Uuid,
    #[schemars(with = "String", extend("format" = "date-time"))]
    at: DateTime<Utc>,
    #[schemars(with = "String", extend("format" = "date"))]
    never: NaiveDate,
    #[schemars(with = "String", extend("pattern" = r"^-?\d+(\.\d+)?$"))]
    price: Decimal,
    #[serde(rename = "a\"; DROP TABLE 'b' -- $1 ?")]
    quoted: u8,
    #[serde(rename = "")]
    empty: u8,
    #[serde(rename = "\0")]
    nul: u8,
    #[serde(rename = "twin")]
    lower: u8,
    #[serde(rename = "TWIN")]
    upper: u8,
    xmin: u8,
    rowid: u8,
    _index: u8,
    a_name_that_is_longer_than_the_sixty_three_bytes_of_an_identifier_1: u8,
    a_name_that_is_longer_than_the_sixty_three_bytes_of_an_identifier_2: u8,
}

/// The fields with hard names have the numbers 101 to 110.
pub fn extremes() -> Extremes {
    Extremes {
        unsigned: u64::MAX,
        signed: i128::MIN,
        single: 0.1,
        tiny: 5e-324,
        nan: f64::NAN,
        infinite: f32::NEG_INFINITY,
        flag: true,
        bytes: vec![0, 255],
        digits: "007".to_owned(),
        text: "'\"\\\0\u{fdd0}0".to_owned(),
        nested: (u128::MAX, f64::INFINITY, "\0".to_owned()),
        id: Uuid::max(),
        at: DateTime::from_timestamp_nanos(999_999_999),
        never: NaiveDate::MAX,
        price: Decimal::new(150, 2),
        quoted: 101,
        empty: 102,
        nul: 103,
        lower: 104,
        upper: 105,
        xmin: 106,
        rowid: 107,
        _index: 108,
        a_name_that_is_longer_than_the_sixty_three_bytes_of_an_identifier_1: 109,
        a_name_that_is_longer_than_the_sixty_three_bytes_of_an_identifier_2: 110,
    }
}
