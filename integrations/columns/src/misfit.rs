//! Why a load stops.

use lovebird_core::format::codec::CodecError;
use thiserror::Error;

/// The table cannot take a record without a loss. Each `remedy` is SQL.
///
/// A sink returns this as a plain error, and not as a bad record. Otherwise all further records of the same type would
/// become dead letters.
#[derive(Debug, Error)]
#[allow(missing_docs)]
pub enum Misfit {
    #[error(
        "the table {table} is gone, or lacks the columns that identify its rows. Bring it back, or reset all groups \
         of all its feeds with --from {from} --even-healthy (for a view, stop its node and delete its file). To go on without the \
         earlier rows, run `{remedy}`"
    )]
    TableGone { table: String, from: &'static str, remedy: String },
    #[error(
        "the table {table} was created anew, and lacks the earlier rows of this group. Reset all groups of all its \
         feeds with --from {from} --even-healthy (for a view, stop its node and delete its file). To go on without those \
         rows, run `{remedy}`"
    )]
    TableReplaced { table: String, from: &'static str, remedy: String },
    #[error(
        "the table {table} was restored or copied, and does not show the last write of this group, so it may lack rows. \
         Put a complete copy in its place, or reset the feed with --group {shard} --from {from} (for a view, stop its \
         node and delete its file). If it is complete already, or to go on with the rows that it has, run `{remedy}`"
    )]
    TableBehind { table: String, shard: u32, from: &'static str, remedy: String },
    #[error(
        "a load of records and the mirror of a table cannot share the table {table}: give this load its own"
    )]
    Shared { table: String },
    #[error(
        "the table {table} exists, and was not made for a load of JSON, so nothing was changed in it. Give the load another table. \
         If you mean this one, run `{remedy}`"
    )]
    Foreign { table: String, remedy: String },
    #[error(
        "the field {field:?} has no column, and this build does not know its type. The feed goes on once a build that \
         knows it has delivered. If none will, check the guessed type, and run `{remedy}`"
    )]
    UnknownField { field: String, remedy: String },
    #[error("the field {field:?} does not fit into its column of the type {type_name}: run `{remedy}`")]
    Type { field: String, type_name: String, remedy: String },
    #[error(
        "the field {field:?} does not fit into its column of the type {type_name}, and no other type holds the values of \
         both. To keep that column under another name, and give the field a new one, run `{remedy}`"
    )]
    OtherType { field: String, type_name: String, remedy: String },
    #[error(
        "the schema has the new property {field:?}, but its column would be null in the rows that already have a value for it. To \
         write those again that the topic or table still has, run `{reset}`. To leave the values in _extra, or to move them with \
         your own UPDATE, run `{remedy}`"
    )]
    Gaps { field: String, reset: String, remedy: String },
    #[error("the record has no value for the field {field:?}, whose column requires one: run `{remedy}`")]
    Required { field: String, remedy: String },
    #[error(
        "the record has two values for the field {field:?}: rename one in its type, and skip this record"
    )]
    Twice { field: String },
    #[error("cannot encode the item: {0}")]
    Codec(#[from] CodecError),
}
