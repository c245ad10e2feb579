package quorate;

/** The cause of an error, as the cluster names it. */
public enum Reason {
    /** The request or a setting is wrong. The message says what to change. */
    INVALID_ARGUMENT,
    /** The requested revision does not exist yet. */
    FUTURE_REVISION,
    /** The requested revision is compacted, or belongs to a cluster that was restored since. */
    COMPACTED,
    /** The lease has expired or was revoked. */
    LEASE_NOT_FOUND,
    /** The id of a new lease is in use. */
    LEASE_EXISTS,
    /** The key does not exist. */
    KEY_NOT_FOUND,
    /** A precondition such as {@link Put#ifAbsent} did not hold. */
    PRECONDITION,
    /** The member reaches no leader or no quorum. */
    NO_QUORUM,
    /** The cluster no longer remembers whether it has applied the write. */
    REQUEST_EXPIRED,
    /** The member has too many requests. */
    OVERLOADED,
    /** Disk space is short. Deletes and reads still work. */
    DISK_SPACE,
    /** The member could not answer before the deadline. */
    DEADLINE,
    /** The member is shutting down. */
    SHUTTING_DOWN,
    /** The member cannot answer, for example because its disk has failed. */
    MEMBER_FAILED,
    /** The request, or the number of keys that it changes, is too large. */
    TOO_LARGE,
    /** A change of members is not possible now. */
    MEMBERSHIP,
    /** The member has a bug. */
    INTERNAL,
    /** The member does not know the request, or is too old for this library. */
    UNIMPLEMENTED,
    /** Some members are too old for the request. */
    STATE_VERSION,
    /** The lock has other holders. */
    LOCK_BUSY,
    /** The lock or leadership is lost. */
    LOCK_LOST,
    /** The request does not fit the lock, for example a different number of permits. */
    LOCK_CONFLICT,
    /** The instance does not exist. */
    INSTANCE_NOT_FOUND,
    /** Another live registration has the instance's id. */
    INSTANCE_EXISTS,
    /** The credentials are missing, wrong or no longer valid. */
    UNAUTHENTICATED,
    /** The user or token lacks a right. */
    PERMISSION_DENIED,
    /** There is no such user, role or token. */
    ACCOUNT_NOT_FOUND,
    /** Another user or role has this name. */
    ACCOUNT_EXISTS,
    /** A rule of the subtree refuses the change. The message names the rule and the cause. */
    RULE
}
