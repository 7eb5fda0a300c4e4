//! Refuses a URL parameter that its route does not take.

use std::{fmt, iter};

use axum::extract::{FromRequestParts, Query};
use axum::http::request::Parts;
use axum::http::{Extensions, StatusCode, Uri};
use lovebird_core::ports::access::Rejection;
use lovebird_input::names::unknown_parameter;
use lovebird_input::parameters::check_number;
use serde::de::value::MapDeserializer;
use serde::de::{self, DeserializeOwned, Deserializer, IntoDeserializer, Visitor};

use super::Failure;

/// The parameters of a [`Call`](super::Call), which each route takes.
const COMMON: [&str; 7] = ["timeout_ms", "read", "at-least", "at_least", "at", "group", "key"];

/// The URL parameters of your own route, as an argument of its handler. It reads them like axum's `Query`.
///
/// The route takes the fields of `T`, and the parameters of a [`Call`](super::Call). Any other one gets the status 400. A route without
/// this argument takes only those of its `Call`. If `T` is a map or a list of pairs, the route takes any name. A number that its
/// field would round is refused.
///
/// ```
/// use lovebird::serve::{Call, Parameters};
///
/// #[derive(serde::Deserialize)]
/// struct Page {
///     limit: Option<u32>,
/// }
///
/// async fn list(Parameters(page): Parameters<Page>, _: Call) -> String {
///     format!("up to {} rows", page.limit.unwrap_or(100))
/// }
/// ```
#[derive(Clone, Copy, Debug)]
pub struct Parameters<T>(pub T);

/// Marks a request whose route has declared its parameters, and has checked them.
#[derive(Clone, Copy)]
struct Checked;

impl<T: DeserializeOwned, S: Sync> FromRequestParts<S> for Parameters<T> {
    type Rejection = Failure;

    async fn from_request_parts(request: &mut Parts, _: &S) -> Result<Self, Failure> {
        let uri = &request.uri;
        match T::deserialize(Shape::Map).err() {
            Some(Shape::Struct(fields)) => check(uri, fields, |_| false)?,
            Some(Shape::Flattened) => check(uri, &[], |name| has_field::<T>(uri, name))?,
            Some(Shape::Map) | None => {}
        }
        for (name, value) in read::<Vec<(String, String)>>(uri)? {
            let invalid = |reason| Failure::invalid(format!("invalid parameter `{name}`: {reason}"));
            check_number::<T>(&name, &value).map_err(invalid)?;
        }
        request.extensions.insert(Checked);
        read(uri).map(Parameters)
    }
}

/// Fails for each parameter but the common ones, unless the route has declared its own.
pub(super) fn check_undeclared(uri: &Uri, extensions: &Extensions) -> Result<(), Failure> {
    if extensions.get::<Checked>().is_some() { Ok(()) } else { check(uri, &[], |_| false) }
}

pub(super) fn read<T: DeserializeOwned>(uri: &Uri) -> Result<T, Failure> {
    Query::try_from_uri(uri).map(|Query(parameters)| parameters).map_err(|rejection| {
        let reason =
            std::error::Error::source(&rejection).map_or_else(|| rejection.body_text(), ToString::to_string);
        Failure::invalid(format!("invalid parameter: {reason}"))
    })
}

fn check(uri: &Uri, own: &[&str], is_hidden_field: impl Fn(&str) -> bool) -> Result<(), Failure> {
    let given: Vec<(String, String)> = read(uri)?;
    let known = || own.iter().chain(&COMMON).copied();
    let is_unknown = |name: &&String| !known().any(|known| known == *name) && !is_hidden_field(name);
    let Some(unknown) = given.iter().map(|(name, _)| name).find(is_unknown) else { return Ok(()) };
    let failure = Failure::new(StatusCode::BAD_REQUEST, unknown_parameter(unknown, known()));
    Err(failure.counted_as(Rejection::Malformed, "a request has an unknown parameter"))
}

/// A struct with `flatten` does not tell its fields. But it refuses one that comes twice, and overlooks any other name.
fn has_field<T: DeserializeOwned>(uri: &Uri, name: &str) -> bool {
    let name = String::from_iter(name.bytes().map(|byte| format!("%{byte:02x}")));
    let repeated = format!("/?{}&{name}=", uri.query().unwrap_or_default());
    repeated.parse::<Uri>().is_ok_and(|repeated| read::<T>(&repeated).is_err())
}

/// What kind of type takes the parameters. As a deserializer, it fails with the kind that a type asks for.
#[derive(Debug)]
enum Shape {
    Struct(&'static [&'static str]),
    Flattened,
    Map,
}

impl<'de> Deserializer<'de> for Shape {
    type Error = Shape;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Shape> {
        Err(Shape::Map)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        _: V,
    ) -> Result<V::Value, Shape> {
        Err(Shape::Struct(fields))
    }

    fn deserialize_unit<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Shape> {
        Err(Shape::Struct(&[]))
    }

    /// A map asks for its first key as a string, and a struct with `flatten` as an identifier.
    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Shape> {
        visitor.visit_map(MapDeserializer::new(iter::once((Shape::Map, Shape::Map))))
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Shape> {
        Err(Shape::Flattened)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit_struct newtype_struct seq tuple
        tuple_struct enum ignored_any
    }
}

impl IntoDeserializer<'_, Shape> for Shape {
    type Deserializer = Shape;

    fn into_deserializer(self) -> Shape {
        self
    }
}

impl de::Error for Shape {
    fn custom<T: fmt::Display>(_: T) -> Shape {
        Shape::Map
    }
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

impl std::error::Error for Shape {}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::collections::BTreeMap;

    use futures_util::FutureExt;
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, Deserialize)]
    struct Page {
        #[serde(alias = "behind")]
        after: Option<String>,
    }

    #[derive(Deserialize)]
    struct Search {
        #[serde(flatten)]
        page: Page,
    }

    fn extract<T: DeserializeOwned>(query: &str) -> Result<T, String> {
        let (mut request, ()) = axum::http::Request::get(format!("/?{query}")).body(()).unwrap().into_parts();
        let extracted = Parameters::<T>::from_request_parts(&mut request, &()).now_or_never().unwrap();
        extracted.map(|Parameters(value)| value).map_err(|failure| failure.field("error").to_string())
    }

    #[test]
    fn a_number_is_kept_or_refused() {
        #[derive(Debug, PartialEq, Deserialize)]
        struct Weights {
            rough: Option<f32>,
            fine: f64,
            label: String,
        }
        let kept = extract::<Weights>("rough=0.1&fine=16777217&label=1e-400");
        assert_eq!(kept, Ok(Weights { rough: Some(0.1), fine: 16_777_217.0, label: "1e-400".to_owned() }));
        for (query, name) in [
            ("rough=16777217&fine=1", "`rough`"),
            ("fine=9007199254740993", "`fine`"),
            ("fine=1e-400", "`fine`"),
        ] {
            let error = extract::<Weights>(&format!("label=a&{query}")).unwrap_err();
            assert!(error.contains(name) && error.contains("would be rounded"), "{error}");
        }
    }

    #[test]
    fn each_kind_of_type_declares_its_parameters() {
        for query in ["after=a", "behind=a&timeout_ms=5", "%61fter=a&"] {
            assert_eq!(extract::<Page>(query).unwrap().after.unwrap(), "a");
            assert_eq!(extract::<Search>(query).unwrap().page.after.unwrap(), "a");
        }
        let error = extract::<Page>("aftr=a").unwrap_err();
        assert!(error.contains("`aftr` (the nearest known one is `after`)"), "{error}");
        let error = extract::<Page>("colour=a").unwrap_err();
        assert!(error.contains("`colour` (known: `after`, `at`, "), "{error}");
        assert!(extract::<Search>("after=a&aftr=a").err().unwrap().contains("unknown parameter `aftr`"));
        assert!(extract::<()>("timeoutMs=5").unwrap_err().contains("`timeout_ms`"));
        assert_eq!(extract::<BTreeMap<String, String>>("any=a").unwrap()["any"], "a");
    }
}
