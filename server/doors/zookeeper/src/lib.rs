//! The door for clients of `ZooKeeper`.
