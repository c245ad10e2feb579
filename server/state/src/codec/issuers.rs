//! Encodes issuers of JWTs, their bindings, and the changes of both.

use super::varint::{DecodeError, Reader, Writer};
use crate::accounts::{Binding, Issuer, IssuerChange, IssuerKey, JwtLogin, KeySource, PublicKey};

const FORMAT: u8 = 1;

/// Value of `i`.
pub(crate) fn issuer(issuer: &Issuer) -> Vec<u8> {
    Writer::with_capacity(1 << 10).byte(FORMAT).issuer(issuer).finish()
}

pub(crate) fn read_issuer(bytes: &[u8]) -> Result<Issuer, DecodeError> {
    Reader::new(bytes).record("i", FORMAT, read_issuer_fields)
}

/// Value of `m`.
pub(crate) fn binding(binding: &Binding) -> Vec<u8> {
    Writer::with_capacity(128).byte(FORMAT).binding(binding).finish()
}

pub(crate) fn read_binding(bytes: &[u8]) -> Result<Binding, DecodeError> {
    Reader::new(bytes).record("m", FORMAT, read_binding_fields)
}

impl Writer {
    pub(super) fn issuer_change(&mut self, change: &IssuerChange) -> &mut Self {
        match change {
            IssuerChange::Add { name, issuer, replace } => self.byte(1).text(name).issuer(issuer).boolean(*replace),
            IssuerChange::Delete { name } => self.byte(2).text(name),
            IssuerChange::Fetched { name, issuer } => self.byte(3).text(name).issuer(issuer),
            IssuerChange::Bind(binding) => self.byte(4).binding(binding),
            IssuerChange::Unbind { issuer, id } => self.byte(5).text(issuer).u64(*id),
        }
    }

    pub(super) fn jwt_login(&mut self, login: &JwtLogin) -> &mut Self {
        self.text(&login.issuer).text(&login.subject).u64(login.binding).i64(login.ends_ms)
    }

    fn issuer(&mut self, issuer: &Issuer) -> &mut Self {
        self.text(&issuer.url).text(&issuer.audience);
        match &issuer.source {
            KeySource::File => self.byte(0),
            KeySource::Discovery { ca } => self.byte(1).text(ca),
            KeySource::Kubernetes { ca } => self.byte(2).text(ca),
        };
        self.list(&issuer.keys, Self::issuer_key).i64(issuer.keys_changed_ms)
    }

    fn issuer_key(&mut self, key: &IssuerKey) -> &mut Self {
        self.text(&key.id);
        match &key.public {
            PublicKey::Rsa { modulus, exponent } => self.byte(0).bytes(modulus).bytes(exponent),
            PublicKey::P256(point) => self.byte(1).bytes(point),
            PublicKey::Ed25519(point) => self.byte(2).bytes(point),
        }
    }

    fn binding(&mut self, binding: &Binding) -> &mut Self {
        self.text(&binding.issuer).list(&binding.claims, |out, (name, value)| out.text(name).text(value));
        self.text(&binding.user)
    }
}

pub(super) fn read_change(reader: &mut Reader<'_>) -> Result<IssuerChange, DecodeError> {
    Ok(match reader.byte()? {
        1 => IssuerChange::Add {
            name: reader.string()?,
            issuer: read_issuer_fields(reader)?,
            replace: reader.boolean()?,
        },
        2 => IssuerChange::Delete { name: reader.string()? },
        3 => IssuerChange::Fetched { name: reader.string()?, issuer: read_issuer_fields(reader)? },
        4 => IssuerChange::Bind(read_binding_fields(reader)?),
        5 => IssuerChange::Unbind { issuer: reader.string()?, id: reader.u64()? },
        found => return Err(DecodeError::UnknownKind { what: "a change of issuers", found }),
    })
}

pub(super) fn read_jwt_login(reader: &mut Reader<'_>) -> Result<JwtLogin, DecodeError> {
    Ok(JwtLogin {
        issuer: reader.string()?,
        subject: reader.string()?,
        binding: reader.u64()?,
        ends_ms: reader.i64()?,
        proof: None,
    })
}

fn read_issuer_fields(reader: &mut Reader<'_>) -> Result<Issuer, DecodeError> {
    let (url, audience) = (reader.string()?, reader.string()?);
    let source = match reader.byte()? {
        0 => KeySource::File,
        1 => KeySource::Discovery { ca: reader.string()? },
        2 => KeySource::Kubernetes { ca: reader.string()? },
        found => return Err(DecodeError::UnknownKind { what: "a source of keys", found }),
    };
    // The table in memory must not keep the whole log entry alive.
    let keys = reader.copying(|reader| reader.list(read_key))?;
    Ok(Issuer { url, audience, source, keys, keys_changed_ms: reader.i64()? })
}

fn read_key(reader: &mut Reader<'_>) -> Result<IssuerKey, DecodeError> {
    let id = reader.string()?;
    let public = match reader.byte()? {
        0 => PublicKey::Rsa { modulus: reader.bytes()?, exponent: reader.bytes()? },
        1 => PublicKey::P256(reader.bytes()?),
        2 => PublicKey::Ed25519(reader.bytes()?),
        found => return Err(DecodeError::UnknownKind { what: "a public key", found }),
    };
    Ok(IssuerKey { id, public })
}

fn read_binding_fields(reader: &mut Reader<'_>) -> Result<Binding, DecodeError> {
    let issuer = reader.string()?;
    let claims = reader.list(|reader| Ok((reader.string()?, reader.string()?)))?;
    Ok(Binding { issuer, claims, user: reader.string()? })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::accounts::AccountChange;
    use crate::codec::{decode_envelope, encode_envelope};
    use crate::command::{Command, Envelope, Principal};

    #[test]
    fn golden_issuers_and_bindings() {
        let key = |public| IssuerKey { id: "k".into(), public };
        let rsa = PublicKey::Rsa { modulus: "n".into(), exponent: "e".into() };
        let keys = vec![key(rsa), key(PublicKey::P256("p".into())), key(PublicKey::Ed25519("d".into()))];
        let source = KeySource::Kubernetes { ca: "c".into() };
        let stored = Issuer { url: "u".into(), audience: "a".into(), source, keys, keys_changed_ms: 3 };
        assert_eq!(issuer(&stored), b"\x01\x01u\x01a\x02\x01c\x03\x01k\0\x01n\x01e\x01k\x01\x01p\x01k\x02\x01d\x06");
        assert_eq!(read_issuer(&issuer(&stored)).unwrap(), stored);
        let bound = Binding { issuer: "i".into(), claims: vec![("s".into(), "v".into())], user: "u".into() };
        assert_eq!(binding(&bound), b"\x01\x01i\x01\x01s\x01v\x01u");
        assert_eq!(read_binding(&binding(&bound)).unwrap(), bound);

        let jwt =
            Some(Arc::new(JwtLogin { issuer: "i".into(), subject: "s".into(), binding: 5, ends_ms: 7, proof: None }));
        let who = Principal::User { name: "u".into(), auth_revision: 4, jwt };
        assert_eq!(Writer::with_capacity(16).principal(&who).finish(), b"\0\x03\x01u\x04\x01i\x01s\x05\x0e");
        let (name, with) = (|| "i".to_owned(), |source| Issuer { source, ..stored.clone() });
        for (kind, change) in (1..).zip([
            IssuerChange::Add { name: name(), issuer: with(KeySource::File), replace: true },
            IssuerChange::Delete { name: name() },
            IssuerChange::Fetched { name: name(), issuer: with(KeySource::Discovery { ca: "c".into() }) },
            IssuerChange::Bind(bound),
            IssuerChange::Unbind { issuer: name(), id: 5 },
        ]) {
            let change = AccountChange::Issuers(Box::new(change));
            assert_eq!(Writer::with_capacity(16).account_change(&change).finish()[..4], [15, kind, 1, b'i']);
            let envelope = Envelope::new(None, who.clone(), Command::Accounts(change));
            assert_eq!(decode_envelope(&encode_envelope(&envelope)).unwrap(), envelope);
        }
    }
}
