// Written by `scripts/generate.py bd48c8b6`. Do not edit.

#[cfg(any(plain, featured))]
mod plain_featured {
use crate::*;
const _: () = { async fn f(a0: lovebird_kafka::Port, a1: &str) -> Exactly<std::io::Result<lovebird_kafka::BoundPort>> { let it = Exactly(call2(Exactly((a0, a1, )), <lovebird_kafka::Port>::bind).0.await); it } };
const _: () = { fn f() -> &'static str { <lovebird_kafka::Offsets>::NAME } };
const _: () = { fn f() -> Exactly<lovebird_kafka::Port> { call0(Exactly(()), <lovebird_kafka::Port>::new) } };
const _: () = { fn f() where lovebird_kafka::BoundPort: std::fmt::Debug + std::marker::Send + std::marker::Sync + std::marker::Unpin {} };
const _: () = { fn f() where lovebird_kafka::Offsets: std::default::Default + std::fmt::Debug + std::marker::Send + std::marker::Sync + std::marker::Unpin + std::panic::RefUnwindSafe + std::panic::UnwindSafe {} };
const _: () = { fn f() where lovebird_kafka::Port: std::default::Default + std::fmt::Debug + std::marker::Send + std::marker::Sync + std::marker::Unpin {} };
const _: () = { fn f(a0: lovebird_kafka::Port) -> Exactly<lovebird_kafka::Port> { call1(Exactly((a0, )), <lovebird_kafka::Port>::insecure) } };
const _: () = { fn f(a0: lovebird_kafka::Port, a1: &str) { send(<lovebird_kafka::Port>::bind(a0, a1, )) } };
const _: () = { fn f(a0: lovebird_kafka::Port, a1: impl std::convert::Into<std::string::String>) -> Exactly<lovebird_kafka::Port> { call2(Exactly((a0, a1, )), <lovebird_kafka::Port>::advertise) } };
const _: () = { fn f(a0: lovebird_kafka::Port, a1: impl std::ops::Fn(&lovebird_core::ports::access::Caller, &lovebird_core::ports::access::Action) -> std::result::Result<(), lovebird_core::ports::access::Denied> + std::marker::Send + std::marker::Sync + 'static) -> Exactly<lovebird_kafka::Port> { call2(Exactly((a0, a1, )), <lovebird_kafka::Port>::authorize) } };
const _: () = { fn f(a0: lovebird_kafka::Port, a1: lovebird_transport::Tls) -> Exactly<lovebird_kafka::Port> { call2(Exactly((a0, a1, )), <lovebird_kafka::Port>::tls) } };
const _: () = { fn f(a0: lovebird_kafka::Port, a1: usize) -> Exactly<lovebird_kafka::Port> { call2(Exactly((a0, a1, )), <lovebird_kafka::Port>::connections) } };
const _: () = { fn f<'this>(a0: &'this lovebird_kafka::BoundPort) -> Exactly<std::net::SocketAddr> { call1(Exactly((a0, )), <lovebird_kafka::BoundPort>::address) } };
const _: () = { fn f<S, E>(a0: impl std::convert::Into<std::string::String>) -> Exactly<lovebird_kafka::Messages<E>> where S: lovebird_core::service::Service, E: lovebird_core::format::codec::Data { call1(Exactly((a0, )), lovebird_kafka::events::<S, E>) } };
const _: () = { fn f<S>(a0: impl std::convert::Into<std::string::String>) -> Exactly<lovebird_kafka::Messages<<S as lovebird_core::service::Service>::Command>> where S: lovebird_core::service::Service { call1(Exactly((a0, )), lovebird_kafka::commands::<S>) } };
const _: () = { fn f<S>(a0: lovebird_kafka::BoundPort, a1: &lovebird_core::node::Node<S>) -> Exactly<()> where S: lovebird_core::service::Service { call2(Exactly((a0, a1, )), <lovebird_kafka::BoundPort>::serve::<S>) } };
const _: () = { fn f<T, K>(a0: lovebird_kafka::Messages<T>, a1: impl std::ops::Fn(&T) -> K + std::marker::Send + std::marker::Sync + 'static) -> Exactly<lovebird_kafka::Messages<T>> where T: lovebird_core::format::codec::Data, K: std::convert::AsRef<[u8]> { call2(Exactly((a0, a1, )), <lovebird_kafka::Messages<T>>::key::<K>) } };
const _: () = { fn f<T>() { fn g<T>() where lovebird_kafka::Messages<T>: std::fmt::Debug + std::marker::Send + std::marker::Sync + std::marker::Unpin {} g::<T>() } };
const _: () = { fn f<T>(a0: impl std::convert::Into<std::string::String>) -> Exactly<lovebird_kafka::Messages<lovebird_feeds::table::Change<<T as lovebird_feeds::table::AnyTable>::Key, <T as lovebird_feeds::table::AnyTable>::Value>>> where T: lovebird_feeds::table::AnyTable { call1(Exactly((a0, )), lovebird_kafka::table::<T>) } };
const _: () = { fn f<T>(a0: lovebird_kafka::Messages<T>) -> Exactly<lovebird_kafka::Messages<T>> where T: lovebird_core::format::codec::Data, T: lovebird_core::client::Keyed { call1(Exactly((a0, )), <lovebird_kafka::Messages<T>>::keyed) } };
const _: () = { fn f<T>(a0: lovebird_kafka::Messages<T>, a1: impl std::convert::Into<std::string::String>) -> Exactly<lovebird_kafka::Messages<T>> where T: lovebird_core::format::codec::Data { call2(Exactly((a0, a1, )), <lovebird_kafka::Messages<T>>::named) } };
const _: () = { fn f<T>(a0: lovebird_kafka::Messages<T>, a1: u32) -> Exactly<lovebird_kafka::Messages<T>> where T: lovebird_core::format::codec::Data { call2(Exactly((a0, a1, )), <lovebird_kafka::Messages<T>>::offsets_per_record) } };
const _: () = { fn f<T>(a0: lovebird_kafka::Port, a1: lovebird_kafka::Messages<T>) -> Exactly<lovebird_kafka::Port> where T: lovebird_core::format::codec::Data { call2(Exactly((a0, a1, )), <lovebird_kafka::Port>::topic::<T>) } };
use lovebird_kafka::BoundPort as _;
use lovebird_kafka::Messages as _;
use lovebird_kafka::Offsets as _;
use lovebird_kafka::Port as _;
use lovebird_kafka::commands as _;
use lovebird_kafka::events as _;
use lovebird_kafka::table as _;
}
