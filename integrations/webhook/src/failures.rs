//! Tells the feed what a failed request means.

use std::io::ErrorKind;
use std::time::{Duration, SystemTime};

use lovebird_feeds::{SinkError, SinkFailure};
use ureq::http::{HeaderMap, StatusCode, header};

pub(crate) fn of_response(status: StatusCode, headers: &HeaderMap, body: &str) -> SinkError {
    let text = format!("the webhook has answered {status} {body}").trim().to_owned();
    match (status.as_u16(), retry_after(headers)) {
        (403 | 408 | 413 | 425 | 429 | 500.., Some(pause)) => SinkFailure::try_after(pause, text).into(),
        (413, _) => SinkFailure::send_less(text).into(),
        (400 | 422, _) => SinkFailure::bad_record(text).into(),
        // A wrong URL or token, a limit, or a receiver that is down.
        (300..=399 | 401..=408 | 410 | 415 | 425 | 429 | 502..=504, _) => SinkFailure::try_later(text).into(),
        _ => text.into(),
    }
}

/// A record can make a receiver hang or close the connection, but it cannot keep a connection from opening.
pub(crate) fn of_connection(error: &ureq::Error) -> SinkError {
    let text = format!("cannot post to the webhook: {error}");
    let may_have_arrived = match error {
        ureq::Error::Io(error) => {
            matches!(
                error.kind(),
                ErrorKind::BrokenPipe | ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof
            )
        }
        ureq::Error::Timeout(phase) => !matches!(phase, ureq::Timeout::Resolve | ureq::Timeout::Connect),
        _ => false,
    };
    if may_have_arrived { text.into() } else { SinkFailure::try_later(text).into() }
}

/// The header has seconds or a date. A date counts by the receiver's clock.
fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = |name| Some(headers.get(name)?.to_str().ok()?.trim());
    let date = |name| httpdate::parse_http_date(text(name)?).ok();
    match text(header::RETRY_AFTER)?.parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        Err(_) => {
            date(header::RETRY_AFTER)?.duration_since(date(header::DATE).unwrap_or_else(SystemTime::now)).ok()
        }
    }
}
