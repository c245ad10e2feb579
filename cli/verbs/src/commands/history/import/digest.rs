//! The digest by which an import compares its copy with the source.

use xxhash_rust::xxh3::Xxh3;

use crate::failure::Failure;

/// The count and the digest of keys, in the order in which they are added.
#[derive(Default)]
pub struct Content {
    pub keys: u64,
    hash: Xxh3,
}

impl Content {
    /// `number` is what the source keeps beside the value: etcd's lease, or Consul's flags.
    pub fn add(&mut self, key: &[u8], value: &[u8], number: u64) {
        self.keys += 1;
        for bytes in [key, value] {
            self.hash.update(&(bytes.len() as u64).to_be_bytes());
            self.hash.update(bytes);
        }
        self.hash.update(&number.to_be_bytes());
    }

    pub fn digest(&self) -> u64 {
        self.hash.digest()
    }

    /// Fails unless the copy in this cluster has the same keys. `source` names the other system.
    pub fn check_copy(&self, copy: &Self, source: &str) -> Result<(), Failure> {
        if (copy.keys, copy.digest()) == (self.keys, self.digest()) {
            return Ok(());
        }
        Err(Failure::Failed(format!(
            "the copy differs: {source} has {} keys with the digest {:016x}, and this cluster {} with {:016x}; stop all \
             writers of this cluster",
            self.keys,
            self.digest(),
            copy.keys,
            copy.digest()
        )))
    }
}
