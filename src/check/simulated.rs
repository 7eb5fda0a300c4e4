//! What the simulator needs of a workload.
