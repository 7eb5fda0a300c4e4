//! Checks some coding rules of this workspace.

mod determinism;
mod features;
mod layers;
mod source;
mod texts;
mod times;

fn none(faults: &[String]) {
    assert!(faults.is_empty(), "{} rules are broken:\n{}", faults.len(), faults.join("\n"));
}
