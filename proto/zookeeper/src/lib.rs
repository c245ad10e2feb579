//! The frames of `ZooKeeper`'s protocol.
