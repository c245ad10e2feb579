//! The registration of an instance, which lasts as long as its guard.
//!
//! Invariants:
//! - If a stream breaks, a member fails or the leader changes, the registration continues at another member with the
//!   same lease. The instance does not disappear meanwhile.
//! - After `deregister`, the guard never registers the instance again.

use std::sync::Arc;
use std::time::Duration;

use quorate_proto::Revision;
use tokio::sync::{mpsc, oneshot, watch};

use super::check::CheckKind;
use super::instance::{Health, Instance};
use crate::client::Client;
use crate::config::bounded;
use crate::error::{Error, Happened, Reason, Result};
use crate::kv::into_future;
use crate::shutdown::{Hook, Step};
use crate::tasks::{self, Task, TaskGuard};

mod address;
mod health;
mod keep;
mod status;

use health::HealthFunction;
use keep::{Command, Leftover, RegistrationTask};
pub use status::{RegistrationState, RegistrationStatus};

/// The default time to live of a registration.
const TTL_DEFAULT: Duration = Duration::from_secs(15);
/// Callers learn of a removal within milliseconds. This also covers one that changes its member meanwhile.
const DRAIN_DEFAULT: Duration = Duration::from_secs(1);
/// A shorter pause between the calls of a health function would keep a core busy.
const HEALTH_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// The longest wait for the clean end of a registration's stream.
const CLOSE_WITHIN: Duration = Duration::from_secs(3);
/// The pause between two reads of the instance that has the id.
const COMPARE_EVERY: Duration = Duration::from_secs(1);

/// An instance that is ready to be registered; made by [`Client::register`].
///
/// An instance without an address, or with `0.0.0.0` or `::`, gets the local address of the route to the cluster. That does not
/// hold for a permanent one.
///
/// An error with [`Reason::InstanceExists`] means that another live registration has the id: choose another id, or wait
/// for its end. For other errors, see [`ErrorKind`](crate::ErrorKind).
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// use std::time::Duration;
/// let instance = quorate::Instance::new("orders", "orders-1").address("10.0.0.7").port(8080);
/// let registration = client.register(instance).ttl(Duration::from_secs(5)).await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until awaited"]
pub struct Register {
    client: Client,
    instance: Instance,
    ttl: Duration,
    permanent: bool,
    background: bool,
    standby: bool,
    deadline: Option<Duration>,
    drain: Duration,
    health: HealthFunction,
    status: watch::Sender<RegistrationStatus>,
}

impl Register {
    pub(super) fn new(client: &Client, instance: Instance) -> Self {
        let status = watch::Sender::new(RegistrationStatus {
            state: RegistrationState::Registering,
            instance: instance.clone(),
            lease: None,
            renewals: 0,
            warnings: Vec::new(),
            last_error: None,
        });
        Self {
            client: client.clone(),
            instance,
            ttl: TTL_DEFAULT,
            permanent: false,
            background: false,
            standby: true,
            deadline: None,
            drain: DRAIN_DEFAULT,
            health: HealthFunction::default(),
            status,
        }
    }

    /// Follows the status of the registration, even before the instance is registered. `last_error` says what the
    /// registration waits for.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client) {
    /// let instance = quorate::Instance::new("orders", "orders-1").address("10.0.0.7").port(8080);
    /// let register = client.register(instance);
    /// let mut status = register.subscribe();
    /// tokio::spawn(async move {
    ///     while status.changed().await.is_ok() { println!("{:?}", status.borrow_and_update().last_error); }
    /// });
    /// # }
    /// ```
    pub fn subscribe(&self) -> watch::Receiver<RegistrationStatus> {
        self.status.subscribe()
    }

    /// Sets how long the instance stays registered after its program has died: 1 s to a day, by default 15 s.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Registers the instance without a lease. It stays until it is deregistered or removed by its checks, even after
    /// the guard is dropped. Use this for services that cannot register themselves.
    pub fn permanent(mut self) -> Self {
        self.permanent = true;
        self
    }

    /// Returns the guard at once, in the state [`Registering`](RegistrationState::Registering), so that a program can
    /// start during an outage. The guard keeps trying, and logs a refusal once.
    pub fn background(mut self) -> Self {
        self.background = true;
        self
    }

    /// Sets whether to stand by if another registration has the same id, address and port, as the workers of one server
    /// do. Default: true. The guard then returns in the state [`Registering`](RegistrationState::Registering), and takes
    /// over without a gap when the other one ends. Comparing needs the right to read the service. A permanent instance
    /// never stands by.
    pub fn standby(mut self, standby: bool) -> Self {
        self.standby = standby;
        self
    }

    /// Limits the time for the first registration. The default is the client's deadline plus the time to live: after a
    /// crash, the earlier registration of the program keeps the id until its lease ends.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = Some(deadline);
        self
    }

    /// Lets the instance follow the program's health. The client calls the function before it registers the instance, and
    /// then regularly. An error, a panic and a call that takes too long make the instance critical. The instance has the worse
    /// of the last result and the last [report](Registration::report). It cannot also have a TTL check.
    ///
    /// ```no_run
    /// # async fn example(client: quorate::Client, instance: quorate::Instance) -> quorate::Result<()> {
    /// let database = || async { tokio::net::TcpStream::connect("db:5432").await.map(|_| quorate::Health::Passing) };
    /// let registration = client.register(instance).health(database).await?;
    /// # Ok(()) }
    /// ```
    pub fn health<F, E>(mut self, function: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Health, E>> + Send + 'static,
        E: std::fmt::Display,
    {
        self.health.function = Some(Arc::new(move || {
            let call = function();
            Box::pin(async move { call.await.map_err(|error| crate::secrecy::describe(&error)) })
        }));
        self
    }

    /// Sets the pause between two calls of the [health function](Self::health). Default: 2 s.
    pub fn health_interval(mut self, interval: Duration) -> Self {
        self.health.interval = bounded(interval).max(HEALTH_INTERVAL_MIN);
        self
    }

    /// Limits the time of one call of the [health function](Self::health). Default: 5 s.
    pub fn health_timeout(mut self, timeout: Duration) -> Self {
        self.health.timeout = bounded(timeout);
        self
    }

    /// Sets how long [`Registration::deregister`] and [`Client::close`] wait after the removal. Default: 1 s. Serve on
    /// meanwhile, because some callers do not know of the removal yet.
    pub fn drain(mut self, drain: Duration) -> Self {
        self.drain = bounded(drain);
        self
    }

    async fn run(self) -> Result<Registration> {
        let has_function = self.health.function.is_some();
        refuse_ttl_checks(&self.instance, has_function)?;
        let first_call = if has_function { self.health.timeout } else { Duration::ZERO };
        let default = (self.client.state().config.deadline + first_call).saturating_add(self.ttl);
        let (within, drain) =
            (self.deadline.unwrap_or(default), if self.permanent { Duration::ZERO } else { self.drain });
        let (commands, queue) = mpsc::channel(16);
        let (first, registered) = oneshot::channel();
        let (client, permanent, status) = (self.client.clone(), self.permanent, self.status.subscribe());
        let (background, standby) = (self.background, self.standby && !permanent);
        // The hook comes first, so that closing either sees the registration or prevents it.
        let at_close = (!permanent).then(|| {
            let ending = end(client.clone(), commands.clone(), status.clone(), None);
            let (shutdown, draining) = (&client.state().shutdown, wait_for_callers(status.clone(), drain));
            [shutdown.on(Step::Deregister, move || ending), shutdown.on(Step::Drain, move || draining)]
        });
        client.state().check_usable()?;
        if client.state().shutdown.leaving.initialized() {
            return Err(Error::Closed);
        }
        let task = RegistrationTask::new(self, queue, first);
        let task = Some(tasks::spawn_until_closed(client.state(), Task::Registration, task.run()));
        let mut registration = Registration {
            client,
            commands,
            status,
            permanent,
            has_function,
            drain,
            task,
            released: false,
            _at_close: at_close,
        };
        if background {
            return Ok(registration);
        }
        let outcome = tokio::select! {
            outcome = tokio::time::timeout(within, registered) => outcome,
            () = registration.finds_its_equal(), if standby => Ok(Ok(Ok(()))),
        };
        match outcome {
            Ok(Ok(Ok(()))) => Ok(registration),
            Ok(Ok(Err(error))) => {
                registration.released = true;
                Err(error)
            }
            Ok(Err(_)) => Err(Error::Closed),
            Err(_) => match registration.status().last_error {
                // Dropping the guard gives up its place in line.
                Some(taken) if taken.reason() == Some(Reason::InstanceExists) => Err(taken),
                last => {
                    // The instance may still become registered. Dropping the guard removes it.
                    registration.permanent = false;
                    let last = last.map(Box::new);
                    Err(Error::Deadline { after: within, happened: Happened::Unknown, write_id: None, last })
                }
            },
        }
    }
}

into_future!(Register => Registration);

/// The guard of a registered instance; made by [`Client::register`].
///
/// Dropping the guard deregisters the instance in the background. [`Registration::deregister`] waits for that. If the
/// process is killed, the instance disappears after its time to live.
///
/// The guard retries by itself, and [`status`](Self::status) shows the last error. For the errors of its methods, see
/// [`ErrorKind`](crate::ErrorKind).
///
/// ```no_run
/// # async fn example(client: quorate::Client) -> quorate::Result<()> {
/// let instance = quorate::Instance::new("orders", "orders-1").address("10.0.0.7").port(8080);
/// let registration = client.register(instance).await?;
/// // serve
/// registration.deregister().await?;
/// # Ok(()) }
/// ```
#[must_use = "dropping it deregisters the instance"]
pub struct Registration {
    client: Client,
    commands: mpsc::Sender<Command>,
    status: watch::Receiver<RegistrationStatus>,
    permanent: bool,
    has_function: bool,
    drain: Duration,
    task: Option<TaskGuard>,
    released: bool,
    _at_close: Option<[Hook; 2]>,
}

impl Registration {
    /// The current status.
    pub fn status(&self) -> RegistrationStatus {
        self.status.borrow().clone()
    }

    /// Follows the changes of the status.
    ///
    /// ```no_run
    /// # async fn example(registration: quorate::Registration) {
    /// let mut status = registration.subscribe();
    /// while status.changed().await.is_ok() { println!("{:?}", status.borrow_and_update().state); }
    /// # }
    /// ```
    pub fn subscribe(&self) -> watch::Receiver<RegistrationStatus> {
        self.status.clone()
    }

    /// Completes when callers may no longer see the instance. The client still tries to register it again. The future
    /// may be dropped and called again at any time.
    pub async fn lost(&self) {
        let mut status = self.status.clone();
        let lost =
            |status: &RegistrationStatus| matches!(status.state, RegistrationState::Lost | RegistrationState::Ended);
        // An error means that the task has ended, and with it the registration.
        let _ = status.wait_for(lost).await;
    }

    /// Replaces the contents of the registration. Service and id must stay the same. If the deadline of the client passes,
    /// this fails, but the guard keeps trying with the new contents.
    ///
    /// ```no_run
    /// # async fn example(registration: quorate::Registration) -> quorate::Result<()> {
    /// let instance = quorate::Instance::new("orders", "orders-1").address("10.0.0.7").port(8080);
    /// registration.update(instance.weight(50)).await?;
    /// # Ok(()) }
    /// ```
    pub async fn update(&self, instance: Instance) -> Result<()> {
        let (service, id) = self.names();
        if (&instance.service, &instance.id) != (&service, &id) {
            let what = format!("this registration is of {service}/{id}; register {} separately", instance.id);
            return Err(Error::invalid(what));
        }
        refuse_ttl_checks(&instance, self.has_function)?;
        self.confirmed(|done| Command::Update(Box::new(instance), done)).await
    }

    async fn confirmed(&self, command: impl FnOnce(oneshot::Sender<Result<()>>) -> Command) -> Result<()> {
        let (done, outcome) = oneshot::channel();
        let confirmed = async {
            self.commands.send(command(done)).await.map_err(|_| Error::Closed)?;
            outcome.await.map_err(|_| Error::Closed)?
        };
        let after = self.client.state().config.deadline;
        tokio::time::timeout(after, confirmed).await.unwrap_or_else(|_| {
            let last = self.status().last_error.map(Box::new);
            Err(Error::Deadline { after, happened: Happened::Unknown, write_id: None, last })
        })
    }

    /// Reports the health of the instance: as the answer to its TTL check, or as its own view. Returns the resulting
    /// health. Fails with [`Reason::InstanceExists`] once the guard knows that another registration has its id.
    pub async fn report(&self, health: Health, note: impl Into<String>) -> Result<Health> {
        let (service, id) = self.own_names()?;
        let note = note.into();
        if self.has_function {
            // Only the task knows the function's last result.
            self.confirmed(|done| Command::Report(health, note, done)).await?;
            return Ok(self.status.borrow().instance.health);
        }
        let counts = self.client.report_health(service, id, health, note.clone()).await?;
        // The task repeats the report when it must register the instance again.
        self.commands.send(Command::Reported(health, note)).await.map_err(|_| Error::Closed)?;
        Ok(counts)
    }

    /// Takes the instance out of service or puts it back, regardless of its checks. Returns the resulting health.
    pub async fn maintenance(&self, on: bool, note: impl Into<String>) -> Result<Health> {
        let (service, id) = self.own_names()?;
        self.client.set_maintenance(service, id, on, note).await
    }

    /// Removes the instance, or passes it on to a registration that stands by. It then waits for the
    /// [drain](Register::drain), and returns whether the instance was still registered. If this future is dropped, the
    /// removal continues in the background.
    pub async fn deregister(mut self) -> Result<bool> {
        let leftover = stop(&self.commands).await;
        self.permanent = false;
        let was_there = remove(&self.client, &self.status, leftover).await?;
        self.released = true;
        wait_for_callers(self.status.clone(), self.drain).await;
        Ok(was_there)
    }

    /// Completes when the id belongs to another registration with the same address and port.
    async fn finds_its_equal(&self) {
        let mut status = self.status.clone();
        let is_taken = |status: &RegistrationStatus| {
            status.last_error.as_ref().and_then(Error::reason) == Some(Reason::InstanceExists)
        };
        while status.wait_for(is_taken).await.is_ok() {
            // The task may have found the address only now.
            let own = self.status().instance;
            let is_equal = |other: &Instance| other.id == own.id && other.authority() == own.authority();
            let stored = self.client.service(&own.service).worst(Health::Maintenance).resolve().await;
            if stored.is_ok_and(|stored| stored.instances.iter().any(is_equal)) {
                return;
            }
            tokio::time::sleep(COMPARE_EVERY).await;
        }
        // The task has ended, and the caller learns that from it.
        std::future::pending::<()>().await;
    }

    /// The names, unless they belong to a successor, whose health this guard must not change.
    fn own_names(&self) -> Result<(String, String)> {
        let taken = self.status().last_error.filter(|error| error.reason() == Some(Reason::InstanceExists));
        taken.map_or_else(|| Ok(self.names()), Err)
    }

    fn names(&self) -> (String, String) {
        let status = self.status.borrow();
        (status.instance.service.clone(), status.instance.id.clone())
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        if self.released || self.permanent {
            return;
        }
        let ending = end(self.client.clone(), self.commands.clone(), self.status.clone(), self.task.take());
        tasks::spawn_cleanup(self.client.state(), Task::Deregister, ending);
    }
}

impl std::fmt::Debug for Registration {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let status = self.status.borrow();
        let mut shown = f.debug_struct("Registration");
        shown.field("service", &status.instance.service).field("id", &status.instance.id);
        shown.field("state", &status.state).finish_non_exhaustive()
    }
}

fn refuse_ttl_checks(instance: &Instance, has_function: bool) -> Result<()> {
    if has_function && instance.checks.iter().any(|check| matches!(check.kind, CheckKind::Ttl(_))) {
        return Err(Error::invalid(
            "a health function and a TTL check cannot be combined; remove the TTL check, because the lease and the \
             function's timeout already notice a hung program",
        ));
    }
    Ok(())
}

/// An instance that was never stored has no callers.
async fn wait_for_callers(status: watch::Receiver<RegistrationStatus>, drain: Duration) {
    if !drain.is_zero() && status.borrow().instance.create_revision != Revision::ZERO {
        tokio::time::sleep(drain).await;
    }
}

/// Deregisters for a dropped guard or a closing client.
async fn end(
    client: Client,
    commands: mpsc::Sender<Command>,
    status: watch::Receiver<RegistrationStatus>,
    task: Option<TaskGuard>,
) {
    let leftover = stop(&commands).await;
    drop(task);
    if let Err(error) = remove(&client, &status, leftover).await {
        let id = status.borrow().instance.id.clone();
        tracing::debug!(id, %error, "a registration was not removed; its lease will expire");
    }
}

/// Removes the instance of a stopped registration, but not a successor that the registration has not noticed.
async fn remove(client: &Client, status: &watch::Receiver<RegistrationStatus>, leftover: Leftover) -> Result<bool> {
    let RegistrationStatus { instance, lease, .. } = status.borrow().clone();
    let deregister = client.deregister_lease(instance.service, instance.id, lease);
    match leftover {
        Leftover::Instance => deregister.await,
        // Best effort: the members forget a standby after some seconds.
        Leftover::PlaceInLine => Ok(deregister.await.unwrap_or(false)),
        Leftover::Nothing => Ok(false),
    }
}

/// Stops the task and its stream, so that no heartbeat is in flight afterwards.
async fn stop(commands: &mpsc::Sender<Command>) -> Leftover {
    let (done, stopped) = oneshot::channel();
    let ended = async {
        // An error means that the task has already ended.
        commands.send(Command::Stop(done)).await.ok()?;
        stopped.await.ok()
    };
    // After a timeout, a heartbeat may still arrive after the removal. The stream ends with this process at the latest.
    tokio::time::timeout(CLOSE_WITHIN, ended).await.ok().flatten().unwrap_or(Leftover::Instance)
}

#[cfg(test)]
mod tests;
