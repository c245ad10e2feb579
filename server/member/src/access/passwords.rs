//! Hashes and checks passwords.
//!
//! A hash takes about 100 ms of a processor, so that stolen hashes are of little use. After a failover, ten thousand
//! clients may log in at once, most of them as one of a few users. So all clients that present the same password of the
//! same user share one check.
//!
//! Invariants:
//! - The empty password is never right, and is never hashed. Older programs have stored hashes of it.
//! - Hashes are computed on at most half of the processors, and the queue for them is bounded.
//! - Clients take turns in the queue, and the names of one client take turns too. So wrong passwords delay only further
//!   logins of the same client, and those of another name by only one round.
//! - Results are found by a keyed hash of the password. The memory never keeps the password itself.
//! - A result belongs to one stored hash. So it is void once the user gets another password.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Weak};
use std::thread::available_parallelism;
use std::time::Duration;

use argon2::password_hash::{Error as HashError, Salt, SaltString};
use argon2::{Algorithm, Argon2, Params, PasswordHash, PasswordHasher as _, PasswordVerifier as _, Version};
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::error::{ConsensusError, Happened, RequestError};
use quorate_base::runtime::chance;
use quorate_base::runtime::tasks::{Tasks, Work};
use quorate_state::accounts::SecretHash;
use ring::hmac;
use tokio::sync::{OnceCell, Semaphore};
use tokio::time::{Instant, timeout_at};

use super::recent::Recent;
use crate::Call;

/// The memory for one hash. OWASP recommends at least this much for argon2id.
const MEMORY_KIB: u32 = 19 << 10;
/// With this many passes, a hash takes about 100 ms.
const PASSES: u32 = 5;
/// More threads would need much memory, and most checks are shared anyway.
const THREADS_MAX: usize = 4;
/// At most this many hashes wait for each thread. They take five seconds.
const QUEUE_MAX: usize = 50;
/// At most this many logins of one client wait for their turn. On four threads, they take six seconds.
const CLIENT_QUEUE_MAX: usize = 256;
/// When a refused caller should try again. Meanwhile each thread has computed ten hashes.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// The number of results in memory.
const RESULTS_MAX: usize = 8_192;
/// Longer passwords are refused, because even their keyed hash takes time.
const PASSWORD_BYTES_MAX: usize = 1_024;
/// The hash of users without a password, and of unknown ones. So their check takes as long. No password has this hash.
const NO_PASSWORD: &str =
    "$argon2id$v=19$m=19456,t=5,p=1$AAAAAAAAAAAAAAAAAAAAAA$AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";

pub struct Passwords {
    tasks: Tasks,
    /// One permit for each hash that is computed or waits.
    places: Arc<Semaphore>,
    /// A client, and each of its names, may have one place for each thread. Its other logins wait here.
    turns: Mutex<HashMap<Turn, Weak<Semaphore>>>,
    thread_count: usize,
    /// One permit for each hash that is computed.
    threads: Arc<Semaphore>,
    /// The key of the keyed hashes. Each process has its own.
    key: hmac::Key,
    /// Whether a password is right. The cell is empty while the first caller finds out.
    results: Mutex<Recent<Bytes, Arc<OnceCell<bool>>>>,
    /// The right passwords. Wrong ones do not displace them, so their users need no turn.
    right: Mutex<Recent<Bytes, ()>>,
}

/// A client, and the tag of one of its names. The address may be unknown.
type Turn = (Option<IpAddr>, Option<Bytes>);

impl Passwords {
    pub fn new(tasks: Tasks) -> Self {
        let processors = available_parallelism().map_or(1, usize::from);
        let threads = (processors / 2).clamp(1, THREADS_MAX);
        Self::with_bounds(tasks, threads, threads * (1 + QUEUE_MAX))
    }

    fn with_bounds(tasks: Tasks, threads: usize, places: usize) -> Self {
        Self {
            tasks,
            places: Arc::new(Semaphore::new(places)),
            turns: Mutex::default(),
            thread_count: threads,
            threads: Arc::new(Semaphore::new(threads)),
            key: hmac::Key::new(hmac::HMAC_SHA256, &chance::secret()),
            results: Mutex::new(Recent::new(RESULTS_MAX)),
            right: Mutex::new(Recent::new(RESULTS_MAX)),
        }
    }

    /// Hashes a new password.
    pub async fn hash(&self, password: String, caller: HashCaller) -> Result<SecretHash, RequestError> {
        if password.is_empty() {
            return Ok(SecretHash::UNUSABLE);
        }
        let hashing = self.on_thread(caller.client, "", move || hash_new_password(&password));
        timeout_at(caller.deadline, hashing).await.map_err(|_| late())??
    }

    /// Whether a password belongs to the stored hash of a user. Without a hash, the answer takes as long.
    pub async fn is_right(
        &self,
        user: &str,
        stored: Option<&SecretHash>,
        password: &str,
        caller: HashCaller,
    ) -> Result<bool, ConsensusError> {
        if password.is_empty() || password.len() > PASSWORD_BYTES_MAX {
            return Ok(false);
        }
        let stored = stored.filter(|stored| **stored != SecretHash::UNUSABLE);
        let stored = stored.map_or_else(|| Bytes::from_static(NO_PASSWORD.as_bytes()), |stored| stored.0.clone());
        let tag = self.tag(&[user.as_bytes(), &stored, password.as_bytes()]);
        if self.right.lock().get(&tag).is_some() {
            return Ok(true);
        }
        let result = self.result(&tag);
        let password = password.to_owned();
        let check = result.get_or_try_init(|| self.on_thread(caller.client, user, move || verify(&stored, &password)));
        match timeout_at(caller.deadline, check).await {
            Ok(Ok(is_right)) => {
                if *is_right {
                    self.right.lock().insert(tag, ());
                }
                Ok(*is_right)
            }
            Ok(Err(error)) => {
                // Refused callers must not fill the memory with empty cells.
                self.results.lock().remove(&tag);
                Err(error)
            }
            Err(_) => Err(late()),
        }
    }

    /// A keyed hash of all parts.
    fn tag(&self, parts: &[&[u8]]) -> Bytes {
        let mut context = hmac::Context::with_key(&self.key);
        for part in parts {
            context.update(&part.len().to_be_bytes());
            context.update(part);
        }
        Bytes::copy_from_slice(context.sign().as_ref())
    }

    /// The cell for the result of a check. All callers with the same tag share it.
    fn result(&self, tag: &Bytes) -> Arc<OnceCell<bool>> {
        let mut results = self.results.lock();
        results.get(tag).unwrap_or_else(|| {
            let empty = Arc::<OnceCell<bool>>::default();
            results.insert(tag.clone(), Arc::clone(&empty));
            empty
        })
    }

    fn turn(&self, turn: Turn) -> Arc<Semaphore> {
        let mut turns = self.turns.lock();
        if turns.len() == turns.capacity() {
            turns.retain(|_, waiting| waiting.strong_count() > 0);
        }
        let known = turns.entry(turn).or_default();
        known.upgrade().unwrap_or_else(|| {
            let new = Arc::new(Semaphore::new(self.thread_count));
            *known = Arc::downgrade(&new);
            new
        })
    }

    /// Computes a hash as soon as a thread is free.
    async fn on_thread<T: Send + 'static>(
        &self,
        client: Option<IpAddr>,
        name: &str,
        compute: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ConsensusError> {
        let overloaded = || ConsensusError::Overloaded { queue: "the queue of logins", retry_after: RETRY_AFTER };
        let ended = || ConsensusError::ShuttingDown { happened: Happened::No };
        let of_client = self.turn((client, None));
        if Arc::strong_count(&of_client) > CLIENT_QUEUE_MAX {
            return Err(overloaded());
        }
        let of_name = self.turn((client, Some(self.tag(&[name.as_bytes()]))));
        let turns = (
            of_name.acquire_owned().await.map_err(|_| ended())?,
            of_client.acquire_owned().await.map_err(|_| ended())?,
        );
        let place = Arc::clone(&self.places).try_acquire_owned().map_err(|_| overloaded())?;
        let thread = Arc::clone(&self.threads).acquire_owned().await.map_err(|_| ended())?;
        let compute = move || {
            let done = compute();
            // Not earlier: a caller may give up, but its hash is computed to the end.
            drop((thread, place, turns));
            done
        };
        self.tasks.blocking(Work::Password, compute).await.map_err(|_| ended())
    }
}

/// The caller that waits for a hash.
#[derive(Clone, Copy)]
pub struct HashCaller {
    /// Clients take turns.
    client: Option<IpAddr>,
    deadline: Instant,
}

impl HashCaller {
    pub fn of(call: &Call) -> Self {
        let client = call.meter().and_then(|meter| meter.address()).map(|address| network_of(address.ip()));
        Self { client, deadline: call.deadline() }
    }

    #[cfg(test)]
    fn until(deadline: Instant) -> Self {
        Self { client: None, deadline }
    }
}

/// With IPv6, a client has not one address but a network of them.
fn network_of(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => Ipv6Addr::from((u128::from(address) >> 64) << 64).into(),
    }
}

fn late() -> ConsensusError {
    ConsensusError::Deadline { waiting_for: "the check of a password", happened: Happened::No }
}

/// Blocks its thread for about 100 ms.
pub fn hash_new_password(password: &str) -> Result<SecretHash, RequestError> {
    if password.len() > PASSWORD_BYTES_MAX {
        return Err(RequestError::Invalid("the password is too long; it may have 1024 bytes"));
    }
    hash(password).map_err(|_| RequestError::Invalid("the password cannot be hashed; choose another one"))
}

fn hash(password: &str) -> Result<SecretHash, HashError> {
    let salt = SaltString::encode_b64(&chance::secret()[..Salt::RECOMMENDED_LENGTH])?;
    let hasher = Argon2::new(Algorithm::Argon2id, Version::V0x13, Params::new(MEMORY_KIB, PASSES, 1, None)?);
    let hash = hasher.hash_password(password.as_bytes(), &salt)?;
    Ok(SecretHash(hash.to_string().into()))
}

/// The stored hash says how it was made.
fn verify(stored: &[u8], password: &str) -> bool {
    let Ok(stored) = std::str::from_utf8(stored) else { return false };
    PasswordHash::new(stored).is_ok_and(|hash| Argon2::default().verify_password(password.as_bytes(), &hash).is_ok())
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;
    use quorate_base::runtime::due;

    async fn hashed(passwords: &Passwords, password: &str) -> SecretHash {
        passwords.hash(password.to_owned(), HashCaller::until(due::default())).await.unwrap()
    }

    #[tokio::test]
    async fn a_result_does_not_outlive_its_password() {
        let passwords = Passwords::new(Tasks::default());
        let (first, second) = (hashed(&passwords, "one").await, hashed(&passwords, "two").await);
        let text = std::str::from_utf8(&first.0).unwrap();
        assert!(text.starts_with("$argon2id$v=19$m=19456,t=5,p=1$"), "{text}");
        assert_ne!(first, hashed(&passwords, "one").await, "each hash has its own salt");
        let is_right = async |stored: Option<&SecretHash>, password: &str| {
            passwords.is_right("a", stored, password, HashCaller::until(due::default())).await.unwrap()
        };
        for _ in 0..2 {
            assert!(is_right(Some(&first), "one").await);
            assert!(!is_right(Some(&second), "one").await);
            assert!(is_right(Some(&second), "two").await);
        }
        assert!(!is_right(Some(&first), &"one".repeat(1_000)).await);
        assert!(!is_right(Some(&SecretHash("damaged".into())), "one").await);
    }

    #[tokio::test]
    async fn an_unknown_user_costs_as_much_as_others() {
        let known = PasswordHash::new(NO_PASSWORD).unwrap();
        let made = hash("").unwrap();
        let made = PasswordHash::new(std::str::from_utf8(&made.0).unwrap()).unwrap();
        assert_eq!((known.algorithm, known.version, known.params), (made.algorithm, made.version, made.params));
        assert_eq!(known.hash.map(|hash| hash.len()), made.hash.map(|hash| hash.len()));
        let passwords = Passwords::new(Tasks::default());
        assert!(!passwords.is_right("a", None, "one", HashCaller::until(due::default())).await.unwrap());
    }

    #[tokio::test]
    async fn the_empty_password_is_wrong_also_if_its_hash_is_stored() {
        let passwords = Passwords::new(Tasks::default());
        let of_older_program = hash("").unwrap();
        assert!(
            !passwords.is_right("a", Some(&of_older_program), "", HashCaller::until(due::default())).await.unwrap()
        );
        let stored = hashed(&passwords, "").await;
        assert!(!verify(&stored.0, ""), "older members check only this");
    }

    #[tokio::test]
    async fn clients_with_the_same_password_share_one_check_and_the_queue_is_bounded() {
        let passwords = Passwords::with_bounds(Tasks::default(), 1, 1);
        let stored = hashed(&passwords, "one").await;
        let log_in = |password| passwords.is_right("a", Some(&stored), password, HashCaller::until(due::default()));
        let together = join_all((0..100).map(|_| log_in("one"))).await;
        assert!(together.into_iter().all(|is_right| is_right.unwrap()));

        let place = Arc::clone(&passwords.places).try_acquire_owned().unwrap();
        assert!(matches!(log_in("two").await, Err(ConsensusError::Overloaded { .. })));
        assert!(log_in("one").await.unwrap(), "this one needs no hash");
        drop(place);
        assert!(!log_in("two").await.unwrap());
    }

    #[tokio::test]
    async fn a_client_that_tries_passwords_leaves_places_to_others() {
        let passwords = Passwords::with_bounds(Tasks::default(), 1, 9);
        let order = Arc::new(Mutex::new(Vec::new()));
        let log_in = |address: &str, name: &'static str| {
            let order = Arc::clone(&order);
            passwords.on_thread(Some(network_of(address.parse().unwrap())), name, move || order.lock().push(name))
        };
        let thread = Arc::clone(&passwords.threads).try_acquire_owned().unwrap();
        let mut logins: Vec<_> = (1..=40).map(|host| log_in(&format!("fd00::{host}"), "tried")).collect();
        logins.extend([log_in("fd00::1", "same client"), log_in("10.0.0.1", "other client")]);
        let mut logins = std::pin::pin!(tokio::task::unconstrained(join_all(logins)));
        while passwords.places.available_permits() > 7 {
            assert!(futures::poll!(&mut logins).is_pending());
            tokio::task::yield_now().await;
        }
        drop(thread);
        assert!(logins.await.iter().all(Result::is_ok), "no login is refused");
        assert_eq!(order.lock()[..4], ["tried", "other client", "same client", "tried"]);
        assert_eq!(passwords.places.available_permits(), 9);
    }

    #[tokio::test]
    async fn a_caller_is_refused_at_its_deadline() {
        let passwords = Passwords::with_bounds(Tasks::default(), 1, 9);
        let thread = Arc::clone(&passwords.threads).try_acquire_owned().unwrap();
        let late = passwords.is_right("a", None, "one", HashCaller::until(Instant::now())).await;
        assert!(matches!(late, Err(ConsensusError::Deadline { .. })), "{late:?}");
        assert_eq!(passwords.places.available_permits(), 9);
        drop(thread);
    }
}
