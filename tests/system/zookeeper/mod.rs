//! The ZooKeeper port, compared with ZooKeeper itself and used by ZooKeeper's clients.

pub mod clients;
mod differential;
mod import;
