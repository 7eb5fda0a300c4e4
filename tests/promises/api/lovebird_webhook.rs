// Written by `scripts/generate.py bd48c8b6`. Do not edit.

#[cfg(any(plain, featured))]
mod plain_featured {
use crate::*;
const _: () = { fn f() where lovebird_webhook::InvalidWebhook: std::clone::Clone + std::cmp::Eq + std::cmp::PartialEq + std::error::Error + std::fmt::Debug + std::fmt::Display + std::marker::Send + std::marker::Sync + std::marker::Unpin + std::panic::RefUnwindSafe + std::panic::UnwindSafe {} };
const _: () = { fn f() where lovebird_webhook::Webhook: std::clone::Clone + std::fmt::Debug + std::marker::Send + std::marker::Sync + std::marker::Unpin + std::str::FromStr<Err = lovebird_webhook::InvalidWebhook> {} };
const _: () = { fn f(a0: &str) -> Exactly<std::result::Result<lovebird_webhook::Webhook, lovebird_webhook::InvalidWebhook>> { call1(Exactly((a0, )), <lovebird_webhook::Webhook>::new) } };
const _: () = { fn f(a0: lovebird_webhook::Webhook, a1: &str, a2: &str) -> Exactly<std::result::Result<lovebird_webhook::Webhook, lovebird_webhook::InvalidWebhook>> { call3(Exactly((a0, a1, a2, )), <lovebird_webhook::Webhook>::header) } };
const _: () = { fn f<S, T, J>(a0: lovebird_webhook::Webhook, a1: impl std::convert::Into<std::string::String>, a2: lovebird_feeds::Source<S, T>, a3: impl std::ops::Fn(lovebird_feeds::ItemId, T) -> J + std::marker::Send + std::marker::Sync + 'static) -> Exactly<lovebird_feeds::Feed> where S: lovebird_core::service::Service, T: std::marker::Send + 'static, J: serde::ser::Serialize { call4(Exactly((a0, a1, a2, a3, )), <lovebird_webhook::Webhook>::at_least_once::<S, T, J>) } };
use lovebird_webhook::InvalidWebhook as _;
use lovebird_webhook::Webhook as _;
}
