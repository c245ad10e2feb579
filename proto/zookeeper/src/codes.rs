//! The numbers of the protocol: operations, errors, event types, modes and permissions.
//!
//! Each number is written once, so both directions of a conversion always agree.

use std::fmt;

/// Defines an enum whose variants have a number on the wire and a name.
macro_rules! numbered {
    ($(#[$meta:meta])* $type:ident { $($variant:ident = $number:literal $name:literal,)* }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $type {
            $($variant,)*
        }

        impl $type {
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            pub const fn number(self) -> i32 {
                match self {
                    $(Self::$variant => $number,)*
                }
            }

            pub const fn from_number(number: i32) -> Option<Self> {
                match number {
                    $($number => Some(Self::$variant),)*
                    _ => None,
                }
            }

            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.name())
            }
        }
    };
}

numbered! {
    /// The operation in the header of a request.
    Op {
        Create = 1 "create",
        Delete = 2 "delete",
        Exists = 3 "exists",
        GetData = 4 "getData",
        SetData = 5 "setData",
        GetAcl = 6 "getACL",
        SetAcl = 7 "setACL",
        GetChildren = 8 "getChildren",
        Sync = 9 "sync",
        Ping = 11 "ping",
        GetChildren2 = 12 "getChildren2",
        Check = 13 "check",
        Multi = 14 "multi",
        Create2 = 15 "create2",
        Reconfig = 16 "reconfig",
        CheckWatches = 17 "checkWatches",
        RemoveWatches = 18 "removeWatches",
        CreateContainer = 19 "createContainer",
        CreateTtl = 21 "createTTL",
        MultiRead = 22 "multiRead",
        Auth = 100 "auth",
        SetWatches = 101 "setWatches",
        Sasl = 102 "sasl",
        GetEphemerals = 103 "getEphemerals",
        GetAllChildrenNumber = 104 "getAllChildrenNumber",
        SetWatches2 = 105 "setWatches2",
        AddWatch = 106 "addWatch",
        WhoAmI = 107 "whoAmI",
        CloseSession = -11 "closeSession",
    }
}

numbered! {
    /// The error in a reply. Some clients fail on a code that they do not know, so Quorate never sends the codes
    /// from `SystemError` on. They are here because a client can get them from other servers.
    ErrorCode {
        RuntimeInconsistency = -2 "RuntimeInconsistency",
        Marshalling = -5 "Marshalling",
        Unimplemented = -6 "Unimplemented",
        BadArguments = -8 "BadArguments",
        NoNode = -101 "NoNode",
        NoAuth = -102 "NoAuth",
        BadVersion = -103 "BadVersion",
        NoChildrenForEphemerals = -108 "NoChildrenForEphemerals",
        NodeExists = -110 "NodeExists",
        NotEmpty = -111 "NotEmpty",
        SessionExpired = -112 "SessionExpired",
        InvalidAcl = -114 "InvalidACL",
        AuthFailed = -115 "AuthFailed",
        NoWatcher = -121 "NoWatcher",
        ReconfigDisabled = -123 "ReconfigDisabled",
        QuotaExceeded = -125 "QuotaExceeded",
        SystemError = -1 "SystemError",
        DataInconsistency = -3 "DataInconsistency",
        ConnectionLoss = -4 "ConnectionLoss",
        OperationTimeout = -7 "OperationTimeout",
        UnknownSession = -12 "UnknownSession",
        NewConfigNoQuorum = -13 "NewConfigNoQuorum",
        ReconfigInProgress = -14 "ReconfigInProgress",
        ApiError = -100 "APIError",
        InvalidCallback = -113 "InvalidCallback",
        SessionMoved = -118 "SessionMoved",
        NotReadOnly = -119 "NotReadOnly",
        EphemeralOnLocalSession = -120 "EphemeralOnLocalSession",
        RequestTimeout = -122 "RequestTimeout",
        LoginRequired = -124 "SessionClosedRequireAuthScheme",
        Throttled = -127 "Throttled",
    }
}

impl std::error::Error for ErrorCode {}

numbered! {
    /// The change that an event reports.
    EventType {
        Created = 1 "created",
        Deleted = 2 "deleted",
        DataChanged = 3 "data changed",
        ChildrenChanged = 4 "children changed",
    }
}

numbered! {
    /// The kind of node to create. A request holds the raw number, because a wrong one gets `BadArguments`.
    Mode {
        Persistent = 0 "persistent",
        Ephemeral = 1 "ephemeral",
        Sequential = 2 "sequential",
        EphemeralSequential = 3 "ephemeral sequential",
        Container = 4 "container",
        Ttl = 5 "TTL",
        SequentialTtl = 6 "sequential TTL",
    }
}

impl Mode {
    pub const fn is_ephemeral(self) -> bool {
        matches!(self, Self::Ephemeral | Self::EphemeralSequential)
    }

    pub const fn is_sequential(self) -> bool {
        matches!(self, Self::Sequential | Self::EphemeralSequential | Self::SequentialTtl)
    }

    pub const fn has_ttl(self) -> bool {
        matches!(self, Self::Ttl | Self::SequentialTtl)
    }
}

numbered! {
    /// The watches that `checkWatches` and `removeWatches` mean. A request holds the raw number.
    WatchKind {
        Child = 1 "child",
        Data = 2 "data",
        Any = 3 "any",
        Persistent = 4 "persistent",
        Recursive = 5 "recursive",
    }
}

numbered! {
    /// The watch that `addWatch` sets. A request holds the raw number.
    AddWatchMode {
        Persistent = 0 "persistent",
        Recursive = 1 "recursive",
    }
}

/// The bits of [`Acl::permissions`](crate::Acl::permissions).
pub mod permission {
    pub const READ: i32 = 1;
    pub const WRITE: i32 = 2;
    pub const CREATE: i32 = 4;
    pub const DELETE: i32 = 8;
    pub const ADMIN: i32 = 16;
    pub const ALL: i32 = READ | WRITE | CREATE | DELETE | ADMIN;
}

/// The xids with a fixed meaning. A server echoes the xid of each request, because not all clients use these.
pub mod xid {
    pub const EVENT: i32 = -1;
    pub const PING: i32 = -2;
    pub const AUTH: i32 = -4;
    pub const SET_WATCHES: i32 = -8;
}

/// The expected version that matches every version.
pub const ANY_VERSION: i32 = -1;
