//! Reads the committed file, and decides when it may be written.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;
use std::{env, fmt, fs, io};

use serde_json::Value;

use super::compare;

const VARIABLE: &str = "LOVEBIRD_SCHEMAS";

/// Why a check of schemas has failed. Its text is the whole report.
#[derive(Clone, PartialEq, Eq)]
pub struct Failure {
    report: String,
    breaks: Vec<String>,
}

impl Failure {
    fn new(report: String) -> Self {
        Self { report, breaks: Vec::new() }
    }

    /// One line for each change that would break an old caller or reader. It is empty if the check has failed for
    /// another reason, such as a file that is missing or out of date.
    pub fn breaks(&self) -> &[String] {
        &self.breaks
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.report)
    }
}

/// `unwrap` prints this, so it is the report too.
impl fmt::Debug for Failure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, formatter)
    }
}

impl std::error::Error for Failure {}

#[derive(Debug, PartialEq)]
pub(super) enum Mode {
    Compare,
    Update,
    /// Also records the breaks with this fingerprint. So a variable that stays set accepts no other break.
    Accept(String),
}

impl Mode {
    pub(super) fn from_environment() -> Result<Self, Failure> {
        let variable = |name| env::var_os(name).unwrap_or_default().to_string_lossy().trim().to_lowercase();
        Self::parse(&variable(VARIABLE), &variable("CI"))
    }

    pub(super) fn parse(mode: &str, ci: &str) -> Result<Self, Failure> {
        match mode {
            "" => Ok(Self::Compare),
            _ if !matches!(ci, "" | "0" | "false") => Err(Failure::new(format!(
                "Both {VARIABLE} and CI are set, but nobody would commit a file that CI writes. Unset one of them."
            ))),
            "update" => Ok(Self::Update),
            _ => match mode.strip_prefix("accept-") {
                Some(fingerprint) => Ok(Self::Accept(fingerprint.to_owned())),
                None => Err(Failure::new(format!(
                    "{VARIABLE} must be `update`, or the value that a report of breaks gives, not {mode:?}."
                ))),
            },
        }
    }
}

pub(super) fn check(document: &Value, path: &Path, mode: &Mode) -> Result<(), Failure> {
    if !compare::has_routes(document) {
        return Err(Failure::new(
            "There is nothing to check: add a route, an input or an output.".to_owned(),
        ));
    }
    let path = &std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let mut new = document.clone();
    normalize(&mut new);

    let state = match read(path)? {
        None => "does not exist",
        Some(old) if essence(&old) == essence(&new) => return Ok(()),
        Some(old) if essence(&old) == essence(&without_batches(&new, &old)) => return Ok(()),
        Some(old) => {
            refuse_breaks(compare::breaks(&old, &new), path, mode)?;
            // If an addition stayed out of the file, nothing would notice its later removal.
            "is out of date, but no change breaks an old caller or reader"
        }
    };
    if *mode == Mode::Compare {
        return Err(Failure::new(format!(
            "{} {state}.\nRun this test with {VARIABLE}=update, and commit the file.",
            path.display()
        )));
    }
    write(path, &new).map_err(|error| Failure::new(format!("Cannot write {}: {error}", path.display())))
}

fn refuse_breaks(breaks: Vec<String>, path: &Path, mode: &Mode) -> Result<(), Failure> {
    let mut hasher = DefaultHasher::new();
    breaks.hash(&mut hasher);
    let fingerprint = format!("{:08x}", hasher.finish() >> 32);
    if breaks.is_empty() || matches!(mode, Mode::Accept(accepted) if *accepted == fingerprint) {
        return Ok(());
    }
    let report = format!(
        "These changes would break callers or readers that rely on {}:\n\n  {}\n\n\
         Undo them. Or, if everybody is ready for them, run this test with {VARIABLE}=accept-{fingerprint} and commit the file.",
        path.display(),
        breaks.join("\n  "),
    );
    Err(Failure { report, breaks })
}

/// A damaged file is an error in every mode: to replace it would accept any break unseen.
fn read(path: &Path) -> Result<Option<Value>, Failure> {
    let failure = |what: &str| Failure::new(format!("{} {what}.", path.display()));
    let damaged = |what: &str| {
        failure(&format!("{what}. Restore it from version control, or delete it if it never had schemas"))
    };
    let bytes = match fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(failure(&format!("cannot be read: {error}"))),
    };
    let text = str::from_utf8(&bytes).map_err(|_| failure("has another encoding. Save it as UTF-8"))?;
    let text = text.trim_start_matches('\u{feff}');
    if text.trim().is_empty() {
        return Err(damaged("is empty"));
    }
    if let Some(index) = text.lines().position(|line| line.starts_with("<<<<<<<")) {
        return Err(failure(&format!(
            "has a merge conflict in line {}. Take the file of the branch that is deployed, and run this test with {VARIABLE}=update",
            index + 1
        )));
    }
    let mut document =
        serde_json::from_str(text).map_err(|error| damaged(&format!("is not JSON: {error}")))?;
    if !compare::has_routes(&document) {
        return Err(damaged("has no routes, inputs or outputs"));
    }
    normalize(&mut document);
    Ok(Some(document))
}

fn write(path: &Path, document: &Value) -> io::Result<()> {
    if let Some(folder) = path.parent() {
        fs::create_dir_all(folder)?;
    }
    fs::write(path, format!("{document:#}\n"))
}

/// The order of keys depends on the features of serde_json, and formatters turn `1.0` into `1`.
fn normalize(value: &mut Value) {
    match value {
        Value::Object(members) => {
            members.sort_keys();
            members.values_mut().for_each(normalize);
        }
        Value::Array(items) => items.iter_mut().for_each(normalize),
        Value::Number(number) if number.is_f64() => {
            if let Some(whole) = number.as_f64().filter(|it| it.fract() == 0.0 && it.abs() < i64::MAX as f64)
            {
                *value = Value::from(whole as i64);
            }
        }
        _ => {}
    }
}

/// A new release number or address does not outdate the file. Nor does the spelling of an earlier Lovebird.
fn essence(document: &Value) -> Value {
    let mut essence = document.clone();
    if let Value::Object(members) = &mut essence {
        members.retain(|key, _| !matches!(key.as_str(), "info" | "servers"));
    }
    super::spelling::respell(&mut essence);
    essence
}

/// The document as a Lovebird without the routes for batches would have written it. Those routes only repeat the types of other
/// routes, so a file that lacks them still guards everything.
fn without_batches(new: &Value, old: &Value) -> Value {
    let is_batch = |route: &Value| {
        let parameters = route["post"]["parameters"].as_array();
        parameters.into_iter().flatten().any(|it| it["$ref"] == "#/components/parameters/keep-replies")
    };
    let mut document = new.clone();
    if let Some(Value::Object(routes)) = document.get_mut("paths") {
        routes.retain(|_, route| !is_batch(route));
    }
    // Any other new component also changes the route or the schema that refers to it.
    for kind in ["schemas", "parameters"] {
        if let Some(Value::Object(components)) = document.pointer_mut(&format!("/components/{kind}")) {
            components.retain(|name, _| old["components"][kind].get(name).is_some());
        }
    }
    document
}
