//! A replicated state in redb.
