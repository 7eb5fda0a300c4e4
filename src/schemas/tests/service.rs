//! The schemas of a service without a server.

use crate::schemas::Schemas;
use crate::schemas::compare::breaks;
use crate::{Context, StateMachine};

struct Counter;

impl StateMachine for Counter {
    type Command = u8;
    type Reply = u16;
    type Query = ();
    type Answer = bool;
    type Snapshot = ();

    fn apply(&mut self, _: &Context, add: u8) -> u16 {
        add.into()
    }

    fn query(&self, _: &Context, (): ()) -> bool {
        true
    }

    fn snapshot(&self, _: u32) {}

    fn restore(&mut self, _: u32, (): ()) {}
}

#[test]
fn each_type_of_a_service_is_checked_in_its_direction() {
    let inputs = Schemas::new().input::<u16>("commands").input::<bool>("queries");
    let old = inputs.output::<u8>("replies").output::<()>("answers").output::<u8>("events");
    let expected = [
        "input `commands`: the range was 0 to 65535, and is now 0 to 255",
        "input `queries`: a boolean is no longer accepted",
        "output `answers`: a boolean may now be sent, which old readers do not expect",
        "output `events`: it was removed or renamed",
        "output `replies`: the range was 0 to 255, and is now 0 to 65535",
    ];
    assert_eq!(breaks(&old.document, &Schemas::of::<Counter>().document), expected);
}
