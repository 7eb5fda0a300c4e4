//! Compares values, and not their bytes, which depend on the order of each `HashMap` in them.
//!
//! Each function returns lines for what only the first value has (`-`), or only the second (`+`), or no line at all.

use bytes::Bytes;
use lovebird::check::engine::diff::show_values;
use lovebird::check::engine::panics::catch;
use lovebird::check::engine::{Types, different_rows};
use lovebird_core::format::codec::CodecError;
use lovebird_core::format::reply::{Reply, replies};
use lovebird_core::service::detached::{Outputs, StateOutline};
use lovebird_core::service::outline::Outline;

/// A value that cannot be decoded stays as it is.
pub(in crate::shipped) fn value_of(
    decode: fn(&[u8]) -> Result<Outline, CodecError>,
    bytes: &[u8],
) -> Outline {
    catch(|| decode(bytes).map_err(|error| error.0)).unwrap_or_else(|_| Outline::Bytes(bytes.to_vec()))
}

/// The encoded reply, without the header of its batch.
pub(super) fn reply_in(outputs: &Outputs) -> Option<Bytes> {
    match replies(outputs.reply.clone()).next()? {
        Reply::Reply(reply) => Some(reply),
        Reply::Undecodable(_) => None,
    }
}

pub(super) fn values(name: &str, one: &Outline, other: &Outline) -> Vec<String> {
    if one == other { Vec::new() } else { show_values(name, one, other) }
}

pub(super) fn outputs(types: &Types, one: &Outputs, other: &Outputs) -> Vec<String> {
    let mut lines = Vec::new();
    if one.reply != other.reply {
        let reply = |outputs| value_of(types.reply, &reply_in(outputs).unwrap_or_default());
        lines.extend(values("reply", &reply(one), &reply(other)));
    }
    if one.events != other.events {
        lines.extend(values(
            "events",
            &Outline::List(one.outlines.clone()),
            &Outline::List(other.outlines.clone()),
        ));
    }
    lines
}

/// A snapshot may list a `HashMap`, so no order counts here. The judges find out whether one matters.
pub(super) fn states(types: &Types, one: &StateOutline, other: &StateOutline) -> Vec<String> {
    if one == other {
        return Vec::new();
    }
    if types.is_on_disk {
        return different_rows(one, other);
    }
    let [one, other] = [one, other].map(|state| match &state.parts[..] {
        [only] => only.clone(),
        parts => Outline::List(parts.to_vec()),
    });
    if one.unordered() == other.unordered() { Vec::new() } else { show_values("state", &one, &other) }
}
