//! Reads the URL parameters that the library's own extractors take.

use std::time::Duration;

use super::Failure;

pub(crate) const TIMEOUT_MS_MAX: u64 = crate::limits::TIMEOUT_MAX.as_millis() as u64;

/// Checks the value of `timeout_ms`.
pub(crate) fn timeout(ms: u64) -> Result<Duration, Failure> {
    if !(1..=TIMEOUT_MS_MAX).contains(&ms) {
        return Err(Failure::invalid(format!("invalid timeout_ms {ms}: expected 1 to {TIMEOUT_MS_MAX}")));
    }
    Ok(Duration::from_millis(ms))
}

/// The route may have further parameters, which only the program knows. So this refuses just a name that looks like a `known` one.
#[cfg(feature = "axum")]
pub(super) fn read<T: serde::de::DeserializeOwned>(
    uri: &axum::http::Uri,
    known: &[&str],
) -> Result<T, Failure> {
    use axum::extract::Query;
    use axum::extract::rejection::QueryRejection;
    use lovebird_input::names;

    let invalid = |rejection: QueryRejection| Failure::invalid(rejection.body_text());
    let Query(given) = Query::<Vec<(String, String)>>::try_from_uri(uri).map_err(invalid)?;
    if let Some((name, _)) =
        given.iter().find(|(name, _)| known.iter().any(|known| names::is_slip(name, known)))
    {
        return Err(Failure::invalid(names::unknown_parameter(name, known.iter().copied())));
    }
    Query::try_from_uri(uri).map(|Query(parameters)| parameters).map_err(invalid)
}
