//! What a registration tells its program.

use quorate_proto::LeaseId;

use crate::discovery::instance::Instance;
use crate::error::Error;

/// The state of a [`Registration`](crate::Registration).
///
/// ```no_run
/// # fn example(registration: quorate::Registration) {
/// if registration.status().state == quorate::RegistrationState::Lost { eprintln!("callers cannot find this instance"); }
/// # }
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum RegistrationState {
    /// No member has confirmed the registration yet, or it stands by.
    Registering,
    /// The cluster has confirmed the registration.
    Registered,
    /// No member currently confirms the registration. The client tries other members, and callers still see the
    /// instance.
    Interrupted,
    /// The registration was not confirmed within its time to live, so callers may no longer see the instance. The
    /// client registers it again as soon as a member answers.
    Lost,
    /// The registration was stopped.
    Ended,
}

/// The status of a [`Registration`](crate::Registration).
///
/// ```no_run
/// # fn example(registration: quorate::Registration) {
/// println!("registered again {} times", registration.status().renewals);
/// # }
/// ```
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct RegistrationStatus {
    /// The state.
    pub state: RegistrationState,
    /// The instance as the cluster last stored it.
    pub instance: Instance,
    /// The lease of the instance.
    pub lease: Option<LeaseId>,
    /// How often the instance was registered again, because its lease had ended or another client had removed it.
    pub renewals: u64,
    /// Problems of a registered instance, for operators: for example, health checks that no member is allowed to make.
    pub warnings: Vec<String>,
    /// The last error, while the registration is not confirmed.
    pub last_error: Option<Error>,
}
