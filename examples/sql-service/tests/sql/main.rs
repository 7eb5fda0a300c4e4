//! Tests of the service and of its store, without a network. Lovebird's `tests/python/sql` tests the HTTP API.

mod replicas;
mod functions;
mod searches;
mod work;
mod refusals;
mod requests;
mod limits;
mod caches;
mod loading;
mod dumps;
mod migrations;
mod files;
mod images;
mod events;
mod foreign_keys;
mod allowances;
mod checksums;
mod workload;
