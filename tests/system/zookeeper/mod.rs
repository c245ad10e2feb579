//! The ZooKeeper port, compared with ZooKeeper itself and used by ZooKeeper's clients.

mod clients;
mod differential;
mod import;
