//! Encodes the commands, outcomes and records of nodes and claimed leases.
//!
//! Invariants:
//! - An access list is copied, because it may outlive its log entry in the read cache.
//! - The open access list takes one byte.

use quorate_proto::Revision;

use super::command::read_flags;
use super::varint::{DecodeError, Reader, Writer};
use crate::nodes::records::NodeRecord;
use crate::nodes::{
    AccessEntry, AccessList, CallerIdentities, Claim, ClaimRecord, Create, Identity, Import, LeaseClaim, LeaseSecret,
    NodeKind, NodeStat, Nodes, Step, StepDone, StepFailure,
};

const FORMAT: u8 = 1;

/// The position is the stored number.
const FAILURES: [StepFailure; 8] = [
    StepFailure::BadArgument,
    StepFailure::InvalidAccessList,
    StepFailure::NoNode,
    StepFailure::NotAllowed,
    StepFailure::BadVersion,
    StepFailure::NodeExists,
    StepFailure::NotEmpty,
    StepFailure::EphemeralParent,
];

impl NodeRecord {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Writer::with_capacity(32);
        out.byte(FORMAT).access_list(&self.access).i32(self.access_version);
        out.node_kind(self.removal).revision(self.null_at).finish()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        Reader::new(bytes).record("n", FORMAT, |reader| {
            Ok(Self {
                access: read_access_list(reader)?,
                access_version: read_i32(reader)?,
                removal: read_kind(reader)?,
                null_at: reader.revision()?,
            })
        })
    }
}

impl FromIterator<Identity> for CallerIdentities {
    fn from_iter<I: IntoIterator<Item = Identity>>(identities: I) -> Self {
        let (mut out, mut count) = (Writer::with_capacity(0), 0);
        for Identity { scheme, id } in identities {
            out.bytes(scheme.as_bytes()).bytes(id.as_bytes());
            count += 1;
        }
        Self { count, encoded: out.finish().into() }
    }
}

impl CallerIdentities {
    pub fn decoded(&self) -> Vec<Identity> {
        let mut reader = Reader::new(&self.encoded);
        std::iter::from_fn(|| Some(Identity { scheme: reader.string().ok()?, id: reader.string().ok()? })).collect()
    }
}

fn read_identities(reader: &mut Reader<'_>) -> Result<CallerIdentities, DecodeError> {
    let count = reader.count()?;
    let encoded = reader.passed(|reader| (0..2 * count).try_for_each(|_| reader.str().map(drop)))?;
    Ok(CallerIdentities { count, encoded })
}

impl Writer {
    pub(super) fn nodes(&mut self, nodes: &Nodes) -> &mut Self {
        self.bytes(nodes.root.as_bytes())
            .option(nodes.session, Self::claim)
            .count(nodes.identities.count)
            .rest(&nodes.identities.encoded)
            .list(&nodes.steps, Self::step)
    }

    fn step(&mut self, step: &Step) -> &mut Self {
        match step {
            Step::Create(Create { path, has_bad_name, sequential, kind, data, access }) => self
                .byte(1)
                .bytes(path.as_bytes())
                .flags(&[*has_bad_name, *sequential])
                .node_kind(*kind)
                .data(data.as_deref())
                .access_list(access),
            Step::Set { path, data, version } => {
                self.byte(2).bytes(path.as_bytes()).data(data.as_deref()).option(*version, Self::i32)
            }
            Step::Delete { path, version } => self.byte(3).bytes(path.as_bytes()).option(*version, Self::i32),
            Step::Check { path, version } => self.byte(4).bytes(path.as_bytes()).option(*version, Self::i32),
            Step::SetAccess { path, access, version } => {
                self.byte(5).bytes(path.as_bytes()).access_list(access).option(*version, Self::i32)
            }
            Step::Import(import) => self
                .byte(6)
                .bytes(import.path.as_bytes())
                .data(import.data.as_deref())
                .access_list(&import.access)
                .i32(import.version)
                .i32(import.access_version)
                .i64(import.created_ms)
                .i64(import.modified_ms)
                .u64(import.children_created),
            Step::Fail(reason) => self.byte(7).step_failure(*reason),
        }
    }

    pub(super) fn lease_claim(&mut self, command: &LeaseClaim) -> &mut Self {
        match command {
            LeaseClaim::Grant { lease, ttl_ms, secret } => {
                self.byte(1).some_lease(*lease).u64(*ttl_ms).bytes(&secret.0)
            }
            LeaseClaim::Resume { from, secret } => self.byte(2).claim(*from).bytes(&secret.0),
            LeaseClaim::Revoke(claim) => self.byte(3).claim(*claim),
        }
    }

    pub(super) fn claim_record(&mut self, claim: ClaimRecord) -> &mut Self {
        self.bytes(&claim.secret.0).u64(claim.holder)
    }

    pub(super) fn step_done(&mut self, done: &StepDone) -> &mut Self {
        match done {
            StepDone::Created { path, stat } => self.byte(1).bytes(path.as_bytes()).node_stat(stat),
            StepDone::Changed(stat) => self.byte(2).node_stat(stat),
            StepDone::Passed => self.byte(3),
        }
    }

    pub(super) fn step_failure(&mut self, reason: StepFailure) -> &mut Self {
        self.count(FAILURES.iter().take_while(|known| **known != reason).count())
    }

    /// The other revisions and the creation time are distances, which are mostly small.
    fn node_stat(&mut self, stat: &NodeStat) -> &mut Self {
        let from_mod = |revision: Revision| stat.mod_revision.0.wrapping_sub(revision.0);
        self.revision(stat.mod_revision)
            .i64(from_mod(stat.create_revision))
            .i64(from_mod(stat.children_revision))
            .i64(stat.modified_ms)
            .i64(stat.modified_ms.wrapping_sub(stat.created_ms))
            .i32(stat.version)
            .i32(stat.children_version)
            .i32(stat.access_version)
            .lease(stat.lease)
            .u64(stat.data_bytes)
            .u64(stat.children)
    }

    fn claim(&mut self, claim: Claim) -> &mut Self {
        self.some_lease(claim.lease).u64(claim.holder)
    }

    fn data(&mut self, data: Option<&[u8]>) -> &mut Self {
        self.option(data, Self::bytes)
    }

    pub(super) fn access_list(&mut self, access: &AccessList) -> &mut Self {
        self.option((!access.is_open()).then(|| access.entries()), |out, entries| {
            out.list(entries, |out, entry| {
                out.i32(entry.permissions).bytes(entry.scheme.as_bytes()).bytes(entry.id.as_bytes())
            })
        })
    }

    pub(super) fn node_kind(&mut self, kind: NodeKind) -> &mut Self {
        match kind {
            NodeKind::Persistent => self.byte(0),
            NodeKind::Ephemeral => self.byte(1),
            NodeKind::Container => self.byte(2),
            NodeKind::Ttl { ttl_ms } => self.byte(3).u64(ttl_ms),
        }
    }

    fn i32(&mut self, number: i32) -> &mut Self {
        self.i64(i64::from(number))
    }
}

pub(super) fn read_nodes(reader: &mut Reader<'_>) -> Result<Nodes, DecodeError> {
    Ok(Nodes {
        root: reader.key()?,
        session: reader.option(read_claim)?,
        identities: read_identities(reader)?,
        steps: reader.list(read_step)?,
    })
}

fn read_step(reader: &mut Reader<'_>) -> Result<Step, DecodeError> {
    Ok(match reader.byte()? {
        1 => {
            let (path, [has_bad_name, sequential]) = (reader.key()?, read_flags(reader)?);
            let (kind, data, access) = (read_kind(reader)?, reader.option(Reader::bytes)?, read_access_list(reader)?);
            Step::Create(Create { path, has_bad_name, sequential, kind, data, access })
        }
        2 => Step::Set { path: reader.key()?, data: reader.option(Reader::bytes)?, version: reader.option(read_i32)? },
        3 => Step::Delete { path: reader.key()?, version: reader.option(read_i32)? },
        4 => Step::Check { path: reader.key()?, version: reader.option(read_i32)? },
        5 => Step::SetAccess {
            path: reader.key()?,
            access: read_access_list(reader)?,
            version: reader.option(read_i32)?,
        },
        6 => Step::Import(Import {
            path: reader.key()?,
            data: reader.option(Reader::bytes)?,
            access: read_access_list(reader)?,
            version: read_i32(reader)?,
            access_version: read_i32(reader)?,
            created_ms: reader.i64()?,
            modified_ms: reader.i64()?,
            children_created: reader.u64()?,
        }),
        7 => Step::Fail(read_step_failure(reader)?),
        found => return Err(DecodeError::UnknownKind { what: "a step", found }),
    })
}

pub(super) fn read_lease_claim(reader: &mut Reader<'_>) -> Result<LeaseClaim, DecodeError> {
    Ok(match reader.byte()? {
        1 => LeaseClaim::Grant { lease: reader.some_lease()?, ttl_ms: reader.u64()?, secret: read_secret(reader)? },
        2 => LeaseClaim::Resume { from: read_claim(reader)?, secret: read_secret(reader)? },
        3 => LeaseClaim::Revoke(read_claim(reader)?),
        found => return Err(DecodeError::UnknownKind { what: "a claim of a lease", found }),
    })
}

pub(super) fn read_claim_record(reader: &mut Reader<'_>) -> Result<ClaimRecord, DecodeError> {
    Ok(ClaimRecord { secret: read_secret(reader)?, holder: reader.u64()? })
}

pub(super) fn read_step_done(reader: &mut Reader<'_>) -> Result<StepDone, DecodeError> {
    Ok(match reader.byte()? {
        1 => StepDone::Created { path: reader.key()?, stat: read_stat(reader)? },
        2 => StepDone::Changed(read_stat(reader)?),
        3 => StepDone::Passed,
        found => return Err(DecodeError::UnknownKind { what: "the result of a step", found }),
    })
}

pub(super) fn read_step_failure(reader: &mut Reader<'_>) -> Result<StepFailure, DecodeError> {
    let found = reader.byte()?;
    FAILURES.get(usize::from(found)).copied().ok_or(DecodeError::UnknownKind { what: "the failure of a step", found })
}

fn read_stat(reader: &mut Reader<'_>) -> Result<NodeStat, DecodeError> {
    let mod_revision = reader.revision()?;
    let create_revision = Revision(mod_revision.0.wrapping_sub(reader.i64()?));
    let children_revision = Revision(mod_revision.0.wrapping_sub(reader.i64()?));
    let modified_ms = reader.i64()?;
    Ok(NodeStat {
        create_revision,
        mod_revision,
        children_revision,
        modified_ms,
        created_ms: modified_ms.wrapping_sub(reader.i64()?),
        version: read_i32(reader)?,
        children_version: read_i32(reader)?,
        access_version: read_i32(reader)?,
        lease: reader.lease()?,
        data_bytes: reader.u64()?,
        children: reader.u64()?,
    })
}

fn read_claim(reader: &mut Reader<'_>) -> Result<Claim, DecodeError> {
    Ok(Claim { lease: reader.some_lease()?, holder: reader.u64()? })
}

fn read_secret(reader: &mut Reader<'_>) -> Result<LeaseSecret, DecodeError> {
    reader.slice()?.try_into().map(LeaseSecret).map_err(|_| DecodeError::Invalid("the hash of a secret"))
}

pub(super) fn read_access_list(reader: &mut Reader<'_>) -> Result<AccessList, DecodeError> {
    let entry = |reader: &mut Reader<'_>| {
        Ok(AccessEntry { permissions: read_i32(reader)?, scheme: reader.string()?, id: reader.string()? })
    };
    Ok(reader.option(|reader| reader.list(entry))?.map_or_else(AccessList::open, AccessList::new))
}

pub(super) fn read_kind(reader: &mut Reader<'_>) -> Result<NodeKind, DecodeError> {
    Ok(match reader.byte()? {
        0 => NodeKind::Persistent,
        1 => NodeKind::Ephemeral,
        2 => NodeKind::Container,
        3 => NodeKind::Ttl { ttl_ms: reader.u64()? },
        found => return Err(DecodeError::UnknownKind { what: "a kind of node", found }),
    })
}

fn read_i32(reader: &mut Reader<'_>) -> Result<i32, DecodeError> {
    i32::try_from(reader.i64()?).map_err(|_| DecodeError::Invalid("an integer over 32 bits"))
}
