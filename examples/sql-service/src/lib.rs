//! A replicated SQL database.
