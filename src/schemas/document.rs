//! Collects the schemas of a program in one document.

use std::path::Path;

use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, Schema};
use serde_json::Value;

use super::compare::{INPUTS, OUTPUTS};
use super::file::{self, Failure, Mode};
use crate::Service;

/// The JSON that a program accepts and sends. [`check`](Self::check) compares it with a committed file.
#[derive(Clone, Debug, Default)]
#[must_use = "call `check`"]
pub struct Schemas {
    pub(super) document: Value,
}

impl Schemas {
    /// No schemas yet. Add them with [`input`](Self::input) and [`output`](Self::output).
    pub fn new() -> Self {
        Self::default()
    }

    /// The routes of an OpenAPI 3.1 document, such as that of a `serve::Server`.
    pub fn from_openapi(document: Value) -> Self {
        Self { document }
    }

    /// The inputs `commands` and `queries` of a service, and its outputs `replies` and `answers`. Add its events with
    /// [`output`](Self::output).
    pub fn of<S>() -> Self
    where
        S: Service<Proposal: JsonSchema, Reply: JsonSchema, Query: JsonSchema, Answer: JsonSchema>,
    {
        Self::new()
            .input::<S::Proposal>("commands")
            .output::<S::Reply>("replies")
            .input::<S::Query>("queries")
            .output::<S::Answer>("answers")
    }

    /// Adds a type that callers send. Later builds may accept more values, but not fewer.
    ///
    /// # Panics
    ///
    /// If another input has this name.
    #[track_caller]
    pub fn input<T: JsonSchema>(self, name: &str) -> Self {
        let generator = SchemaSettings::draft2020_12().for_deserialize().into_generator();
        self.with(INPUTS, name, generator.into_root_schema_for::<T>())
    }

    /// Adds a type that readers get. Later builds may add fields, but send no other new values.
    ///
    /// # Panics
    ///
    /// If another output has this name.
    #[track_caller]
    pub fn output<T: JsonSchema>(self, name: &str) -> Self {
        let generator = SchemaSettings::draft2020_12().for_serialize().into_generator();
        self.with(OUTPUTS, name, generator.into_root_schema_for::<T>())
    }

    #[track_caller]
    fn with(mut self, section: &str, name: &str, schema: Schema) -> Self {
        let entry = &mut self.document[section][name];
        assert!(entry.is_null(), "two schemas have the name {name:?}: give each its own");
        *entry = schema.to_value();
        self
    }

    /// Compares the schemas with a file. Under `cargo test`, a relative path begins at the package's folder.
    ///
    /// With the environment variable `LOVEBIRD_SCHEMAS=update`, it creates the file or records harmless changes in it.
    /// It never writes if the variable `CI` is set.
    ///
    /// # Panics
    ///
    /// If a change would break an old caller or reader, or if the file is missing, damaged or out of date.
    #[track_caller]
    pub fn check(&self, path: impl AsRef<Path>) {
        if let Err(failure) = self.try_check(path) {
            panic!("{failure}");
        }
    }

    /// Like [`check`](Self::check), but returns the failure.
    pub fn try_check(&self, path: impl AsRef<Path>) -> Result<(), Failure> {
        file::check(&self.document, path.as_ref(), &Mode::from_environment()?)
    }
}
