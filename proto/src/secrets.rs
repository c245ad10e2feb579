//! `Debug` for messages with passwords or tokens.
//!
//! Invariants:
//! - The output has none of these secrets, so that it may appear in logs and errors.

use std::fmt;

#[cfg(feature = "wire")]
use crate::etcd::etcdserverpb as etcd;
use crate::v1;

/// Shows the named fields. Another one is the secret.
macro_rules! without_secrets {
    ($($message:ty: $($field:ident),*;)*) => {$(
        impl fmt::Debug for $message {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let mut shown = f.debug_struct(stringify!($message));
                $(shown.field(stringify!($field), &self.$field);)*
                shown.finish_non_exhaustive()
            }
        }
    )*};
}

without_secrets! {
    v1::LoginRequest: name;
    v1::LoginResponse: expires_ms;
    v1::UserAddRequest: id, name, no_password;
    v1::SetPasswordRequest: id, name, no_password;
    v1::TokenCreateResponse: header, id, expires_ms;
}

#[cfg(feature = "wire")]
without_secrets! {
    etcd::AuthenticateRequest: name;
    etcd::AuthenticateResponse: header;
    etcd::AuthUserAddRequest: name, options;
    etcd::AuthUserChangePasswordRequest: name;
}

#[cfg(test)]
#[cfg(feature = "wire")]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_not_shown() {
        let secret = || "hunter2".to_owned();
        let name = || "alice".to_owned();
        let shown = [
            format!("{:?}", v1::LoginRequest { name: name(), password: secret() }),
            format!("{:?}", v1::LoginResponse { token: secret(), expires_ms: 7, early_token: secret() }),
            format!("{:?}", v1::UserAddRequest { name: name(), password: secret(), ..Default::default() }),
            format!("{:?}", v1::SetPasswordRequest { name: name(), password: secret(), ..Default::default() }),
            format!("{:?}", v1::TokenCreateResponse { token: secret(), ..Default::default() }),
            format!("{:?}", etcd::AuthenticateRequest { name: name(), password: secret() }),
            format!("{:?}", etcd::AuthenticateResponse { token: secret(), header: None }),
            format!("{:?}", etcd::AuthUserAddRequest { password: secret(), ..Default::default() }),
            format!("{:?}", etcd::AuthUserChangePasswordRequest { password: secret(), ..Default::default() }),
        ];
        for shown in shown {
            assert!(!shown.contains("hunter2"), "{shown}");
        }
        let shown = format!("{:?}", v1::LoginRequest { name: name(), password: secret() });
        assert!(shown.contains("alice"), "{shown}");
    }
}
