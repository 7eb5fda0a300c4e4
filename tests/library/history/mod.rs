//! Past states, the history that nodes keep, replies and events, and the audit.

mod service;

mod audit;
mod disputes;
mod repairs;
mod unsound_programs;
mod changed_history;
mod lost_timers;
mod slow_services;
mod keeping;
mod new_disks;
mod outputs;
mod past_states;
mod past_times;
