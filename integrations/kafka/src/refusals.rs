//! Refuses writes and the members of consumer groups, with errors that clients report and do not retry.

use crate::wire::{Api, Code, Each, Response};

pub(crate) const ONLY_READING: &str = "clients can only read: send commands to the service itself";

pub(crate) fn produce(partitions: Each<'_, ()>, out: &mut Response) {
    lovebird_core::throttled!(warn, "on the Kafka port, {ONLY_READING}");
    out.each(&partitions, |out, ()| {
        // No offset, no time, and no start of the log.
        out.code(Code::TopicAuthorizationFailed).i64(-1).i64(-1).since(5, |out| out.i64(-1));
        out.since(8, |out| out.count(0).text(ONLY_READING));
    });
    out.throttle(1);
}

pub(crate) fn membership(api: Api, out: &mut Response) {
    lovebird_core::throttled!(
        warn,
        "the Kafka port has no consumer groups: let the client call `assign`, not `subscribe`"
    );
    out.throttle(if api == Api::JoinGroup { 2 } else { 1 }).code(Code::GroupAuthorizationFailed);
    match api {
        // No generation, protocol, leader, member id or members.
        Api::JoinGroup => out.i32(-1).text("").text("").text("").count(0),
        // No assignment.
        Api::SyncGroup => out.count(0),
        _ => out,
    };
}
