//! Tests of surveys, rescues and imports. Some tests simulate crashes, and some run nodes on the resulting directories.

mod support;

mod surveys;
mod comparisons;
mod rescues;
mod imports;
mod crashes;
mod groups;
mod joins;
mod node_start;
