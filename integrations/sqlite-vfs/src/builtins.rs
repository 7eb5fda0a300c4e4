//! Finds SQLite's built-in functions. Only this file knows private structures of SQLite.
//!
//! SQLite's API can replace a function, but cannot call the original from the replacement. A replacement of `like` also loses the use of
//! indexes, and one of a JSON function loses the cache of parsed documents. So [`Builtins::redirect`] changes only the address that
//! SQLite calls.
//!
//! A compiled statement points to the functions that it calls. The structures below repeat the first fields of those on the way there.
//! Each is compared with what `EXPLAIN` and `function_list` say, so a SQLite with another layout is refused.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::sync::atomic::{AtomicPtr, Ordering};
use std::{ptr, slice};

use rusqlite::{Connection, Error, Result, ffi};

pub(crate) type Function =
    unsafe extern "C" fn(*mut ffi::sqlite3_context, c_int, *mut *mut ffi::sqlite3_value);

/// A compiled statement.
#[repr(C)]
struct Vdbe {
    db: *mut ffi::sqlite3,
    _links: [*mut c_void; 3],
    _counters: [c_int; 6],
    _changes: i64,
    _statement: c_int,
    _time_and_violations: [i64; 4],
    _arrays: [*mut c_void; 4],
    program: *const VdbeOp,
    length: c_int,
}

/// An instruction, with all its fields.
#[repr(C)]
struct VdbeOp {
    _opcode_and_flags: u32,
    numbers: [c_int; 3],
    pointer: *mut c_void,
}

/// `sqlite3_context`, to which the instruction `Function` points.
#[repr(C)]
struct Context {
    _result: *mut c_void,
    definition: *mut FuncDef,
}

#[repr(C)]
struct FuncDef {
    arguments: i16,
    _flags: u32,
    _data_and_next: [*mut c_void; 2],
    function: Option<Function>,
    aggregate_functions: [*mut c_void; 3],
    name: *const c_char,
}

/// A virtual table, to which the instruction `VOpen` points.
#[repr(C)]
struct VTable {
    db: *mut ffi::sqlite3,
    _module: *mut c_void,
    table: *mut ffi::sqlite3_vtab,
}

/// A scalar function, with one number of arguments.
pub(crate) struct Builtin {
    pub(crate) name: String,
    pub(crate) original: Function,
    /// The address of its [`FuncDef`], which is static. All connections of the process share it.
    definition: usize,
}

pub(crate) struct Builtins {
    /// In the order of their definitions' addresses.
    functions: Vec<Builtin>,
    /// The methods of `json_each` and its relatives.
    pub(crate) json_tables: ffi::sqlite3_module,
}

impl Builtins {
    pub(crate) fn find() -> Result<Builtins> {
        let plain = Connection::open_in_memory()?;
        // `likelihood` refuses `NULL`, and is only a hint for the planner.
        let listed: Vec<(String, i16)> = plain
            .prepare(
                "SELECT name, narg FROM pragma_function_list WHERE builtin AND type = 's' AND narg != 0 AND name != 'likelihood'",
            )?
            .query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?
            .collect::<Result<_>>()?;
        let mut functions: Vec<Builtin> = Vec::new();
        for (name, arguments) in listed {
            functions.extend(find_function(&plain, name, arguments)?);
        }
        functions.sort_by_key(|function| function.definition);
        Ok(Builtins { functions, json_tables: find_json_tables(&plain)? })
    }

    /// From now on, all connections of the process call `replacement` instead of each function.
    ///
    /// # Safety
    ///
    /// `replacement` must fail, or pass the call on to the original that [`Builtins::called_with`] names.
    pub(crate) unsafe fn redirect(&self, replacement: Function) {
        for function in &self.functions {
            let definition = ptr::with_exposed_provenance_mut::<FuncDef>(function.definition);
            // SAFETY: The definition is static, and writable because SQLite links it into a list. SQLite only reads this field, as one
            // aligned word. So another thread calls either the original or the replacement.
            let field =
                unsafe { AtomicPtr::from_ptr((&raw mut (*definition).function).cast::<*mut c_void>()) };
            field.store(replacement as *mut c_void, Ordering::Release);
        }
    }

    /// # Safety
    ///
    /// SQLite has passed `context` to the replacement of [`Builtins::redirect`], which is still running.
    pub(crate) unsafe fn called_with(&self, context: *mut ffi::sqlite3_context) -> &Builtin {
        // SAFETY: The context is valid, and `find_function` has checked its layout.
        let definition = unsafe { (*context.cast::<Context>()).definition.addr() };
        let index = self.functions.binary_search_by_key(&definition, |function| function.definition);
        &self.functions[index.expect("no other definition has the replacement")]
    }
}

/// Returns `None` for a function that SQLite compiles to other instructions, such as `coalesce`.
fn find_function(plain: &Connection, name: String, arguments: i16) -> Result<Option<Builtin>> {
    // A negative number stands for any number.
    let nulls = vec!["NULL"; usize::try_from(arguments).unwrap_or(3)].join(", ");
    let mut explain = plain.prepare(&format!("EXPLAIN SELECT \"{name}\"({nulls})"))?;
    let Some(context) = pointer_of(plain, &mut explain, "Function")? else { return Ok(None) };
    // SAFETY: The context lives as long as `explain`, and the definition for ever. The name is followed only if the fields before it fit.
    unsafe {
        let address = (*context.cast::<Context>()).definition;
        let definition = address.read();
        let fits = definition.arguments == arguments
            && definition.aggregate_functions.iter().all(|function| function.is_null())
            && !definition.name.is_null()
            && CStr::from_ptr(definition.name).to_bytes() == name.as_bytes();
        let original = definition.function.filter(|_| fits).ok_or_else(unknown_layout)?;
        Ok(Some(Builtin { name, original, definition: address.expose_provenance() }))
    }
}

fn find_json_tables(plain: &Connection) -> Result<ffi::sqlite3_module> {
    let mut explain = plain.prepare("EXPLAIN SELECT * FROM json_each(NULL)")?;
    let table = pointer_of(plain, &mut explain, "VOpen")?.ok_or_else(unknown_layout)?;
    // SAFETY: The table lives as long as `explain`. What it points to is a part of SQLite's API.
    unsafe {
        let table = table.cast::<VTable>().read();
        if table.db != plain.handle() {
            return Err(unknown_layout());
        }
        Ok((*table.table).pModule.read())
    }
}

/// The pointer in the first instruction with this opcode. `explain` must be the only statement of `plain`.
fn pointer_of(
    plain: &Connection,
    explain: &mut rusqlite::Statement<'_>,
    opcode: &str,
) -> Result<Option<*mut c_void>> {
    let listing: Vec<(String, [c_int; 3])> = explain
        .query_map([], |row| Ok((row.get("opcode")?, [row.get("p1")?, row.get("p2")?, row.get("p3")?])))?
        .collect::<Result<_>>()?;
    // SAFETY: The handle and the statement are open while they are borrowed, and SQLite's `Vdbe` is longer than ours. The pointer to the
    // program is followed only if the field behind it has the program's length.
    let program = unsafe {
        let statement = ffi::sqlite3_next_stmt(plain.handle(), ptr::null_mut()).cast::<Vdbe>().read();
        if statement.db != plain.handle() || usize::try_from(statement.length) != Ok(listing.len()) {
            return Err(unknown_layout());
        }
        slice::from_raw_parts(statement.program, listing.len())
    };
    if program.iter().zip(&listing).any(|(instruction, (_, numbers))| instruction.numbers != *numbers) {
        return Err(unknown_layout());
    }
    Ok(listing.iter().position(|(listed, _)| listed == opcode).map(|index| program[index].pointer))
}

fn unknown_layout() -> Error {
    let text = format!(
        "Lovebird cannot limit the functions of this build of SQLite {}: use the one in Lovebird's Cargo.lock, without LIBSQLITE3_FLAGS",
        rusqlite::version()
    );
    Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_MISUSE), Some(text))
}
