//! Who may use which name. The client `acme` owns the name `acme`, and all that begin with `acme.`.

use std::path::Path;

use lovebird::security::{Action, Caller, Target, Tenants};

pub fn owns(caller: &Caller, name: &str) -> bool {
    !caller.name.is_empty() && name.split('.').next() == Some(&caller.name)
}

/// The rules for Kafka's clients and for Rust clients. A Rust client must not write, because only the routes check the schemas.
pub fn rules(secret_file: &Path) -> Result<Tenants, String> {
    let secret = std::fs::read(secret_file)
        .map_err(|error| format!("cannot read --tenant-secret-file {}: {error}", secret_file.display()))?;
    Ok(Tenants::new(secret, |caller, action, target| match target {
        Target::Service(name) => action != Action::Propose && owns(caller, name),
        Target::ConsumerGroup(id) => owns(caller, id),
        _ => false,
    }))
}
