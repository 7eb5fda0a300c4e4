//! The guide: from an empty folder to a service that you can run, test, grow and upgrade.
//!
//! Read the pages in this order. Page 1 takes about ten minutes, and ends with a running service. Most other pages use that service, a
//! queue of jobs.
//!
//! | page | you learn |
//! |---|---|
//! | 1. [Your first service](first_service) | to write a state machine, and to run it on three nodes |
//! | 2. [Tests](testing) | to test the service alone, and in an in-memory cluster |
//! | 3. [The simulator](simulator) | to test the service under thousands of failures, and to repeat each one |
//! | 4. [Reads](reads) | to choose between fresh and cheap reads |
//! | 5. [Retries](retries) | to carry out every command once, also after a timeout |
//! | 6. [Timers](timers) | to let the service act at a time, for example when a lease ends |
//! | 7. [Members](members) | to add and remove nodes, replace a lost disk, and make backups |
//! | 8. [Upgrades](upgrades) | to change the service while it runs |
//! | 9. [Large states](large_states) | to take snapshots of gigabytes without stopping the writes |
//! | 10. [Many groups](groups) | to split a service into many logs, and to spread them over the nodes |
//! | 11. [Limits](limits) | what happens when a limit is exceeded |
//! | 12. [Security](crate::security) | to encrypt connections, and to decide who may do what |
//! | 13. [Monitoring](monitoring) | to get metrics, logs, health checks and traces |
//! | 14. [What happened at 3 a.m.?](history) | to look at past states, to follow events, and to find replicas that differ |
//!
//! # The words
//!
//! | word | meaning |
//! |---|---|
//! | node | one running copy of your service, with its own disk |
//! | cluster | all nodes of one service |
//! | command | a change that a client proposes |
//! | query | a question about the state. It changes nothing |
//! | log | all records in one order, the same on every node |
//! | record | a command in the log, or a wake |
//! | wake | a record that the leader writes when a [timer](timers) is due |
//! | log index | the number of a record: 1, 2, 3, … |
//! | member | a node that belongs to the cluster. A *voter* counts for the majority. A *learner* only receives the log |
//! | majority | more than half of the nodes that vote: 2 of 3, 3 of 5 |
//! | leader | the node that puts the commands in order. The others are followers. If the leader fails, the others elect a new one |
//! | committed | a majority has the command on disk, so it cannot be lost any more |
//! | apply | to carry out a committed command on a node's own state |
//! | acknowledged | the client has received the reply. This happens only after the command is committed |
//! | replica | one node's copy of the state |
//! | group | one log, with its own leader and its own replicas. A cluster has one, unless you add [more](groups) |
//! | snapshot | a copy of the state at one log index. The snapshot replaces the log up to that index |

pub mod first_service;
pub mod testing;
pub mod simulator;
pub mod reads;
pub mod retries;
pub mod timers;
pub mod members;
pub mod upgrades;
pub mod large_states;
pub mod groups;
pub mod limits;
pub mod monitoring;
pub mod history;
