//! The kinds of keys, the tools, and the random sequences of them.

use quorate_chaos::rng::Rng;

/// Defines an enum and the list of its variants, so that the list lacks none.
macro_rules! listed {
    ($name:ident, $all:ident: $($variant:ident)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum $name { $($variant),* }
        pub const $all: &[$name] = &[$($name::$variant),*];
    };
}

listed!(Kind, KINDS:
    Plain Leased Lock DelayedLock Job RunningJob Election Instance Etcd
    Secret Null Container Timed Queue Ephemeral NodeLock
    Flagged ConsulLock ConsulInstance Host HostedInstance EurekaInstance);

listed!(Tool, TOOLS:
    Traffic Copy CopyInPages Move MoveInPages Remove RemoveKey ForcedRemove Put PutWithTtl TxnPut TxnRemove Revoke
    Revert Edit Export Import Prune Rollout SealRotate
    ImportEtcd ImportZookeeper ImportConsul ConsulCopy RestoreSnapshot ConsoleSave ConsoleDelete ConsoleRestore);

/// The commands that are no tools of this test. A star stands for all commands of a group.
pub const OUTSIDE: [&str; 4] = [
    // These change no key.
    "get ls tree stat log readers history diff watch exec render wait* status doctor top at completions manual \
     import export-zookeeper prepare snapshot snapshot-save snapshot-list snapshot-verify seal seal-keygen",
    // These are clients, as `Tool::Traffic` is.
    "lease* lock elect once service* host* agent",
    // These manage members, accounts, rules and history.
    "serve demo member* upgrade* reload cert* recover auth* user* role* token* issuer* compact rule*",
    // This one ends the life of a tree in its cluster, so `moves.rs` runs it after a sequence.
    "import-quorate",
];

/// The directories of the tree. The first begins with one thing of each kind.
const AREAS: usize = 3;
const TOOLS_OF_A_SEQUENCE: usize = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    Area(usize),
    Thing(usize, Kind),
    /// The directory of the instances.
    Service,
}

#[derive(Debug, Clone, Copy)]
pub struct Step {
    pub tool: Tool,
    pub place: Place,
    /// The area that a copy goes to. For other tools, it chooses a format or a flag.
    pub other: usize,
    /// Chooses an earlier state.
    pub back: usize,
    /// `revert` takes the step back.
    pub is_undone: bool,
}

impl Kind {
    /// Whether its key is below `/services`, and so in no area.
    pub fn is_registered(self) -> bool {
        matches!(self, Self::Instance | Self::ConsulInstance | Self::Host | Self::HostedInstance | Self::EurekaInstance)
    }
}

impl Tool {
    /// The name of its man page.
    pub fn command(self) -> &'static str {
        match self {
            Self::Copy | Self::CopyInPages => "cp",
            Self::Move | Self::MoveInPages => "mv",
            Self::Remove | Self::RemoveKey | Self::ForcedRemove => "delete",
            Self::Put | Self::PutWithTtl => "put",
            Self::TxnPut | Self::TxnRemove => "txn",
            Self::Revoke => "lease-revoke",
            Self::Revert => "revert",
            Self::Edit => "edit",
            Self::Export => "export",
            Self::Import | Self::Prune => "import-file",
            Self::Rollout => "rollout",
            Self::SealRotate => "seal-rotate",
            Self::ImportEtcd => "import-etcd",
            Self::ImportZookeeper => "import-zookeeper",
            Self::ImportConsul => "import-consul",
            Self::RestoreSnapshot => "snapshot-restore",
            Self::Traffic | Self::ConsulCopy | Self::ConsoleSave | Self::ConsoleDelete | Self::ConsoleRestore => "",
        }
    }
}

/// A few seeds in a row use each tool. The steps of one seed prefer one kind, so that they meet.
pub fn sequence(seed: u64) -> Vec<Step> {
    let rounds = TOOLS.len().div_ceil(TOOLS_OF_A_SEQUENCE) as u64;
    let tools = Rng::new(seed / rounds).shuffled(TOOLS.to_vec());
    let tools = tools.chunks(TOOLS_OF_A_SEQUENCE).nth(usize::try_from(seed % rounds).unwrap()).unwrap();
    let rng = Rng::new(seed).named("steps");
    let preferred = *rng.choose(KINDS);
    let step = |tool| {
        let area = if rng.happens(600) { 0 } else { rng.below(AREAS) };
        let thing = Place::Thing(area, if rng.happens(700) { preferred } else { *rng.choose(KINDS) });
        let place = match tool {
            Tool::Traffic
            | Tool::RemoveKey
            | Tool::Edit
            | Tool::ConsoleSave
            | Tool::ConsoleRestore
            | Tool::Put
            | Tool::PutWithTtl
            | Tool::Revoke
            | Tool::TxnPut => thing,
            _ => *rng.choose(&[thing, thing, Place::Area(area), Place::Area(area), Place::Area(area), Place::Service]),
        };
        Step { tool, place, other: rng.below(12), back: rng.below(100), is_undone: rng.happens(300) }
    };
    let with_traffic = |tool: &Tool| [Some(*tool), rng.happens(400).then_some(Tool::Traffic)];
    // A tool that goes back needs something to repair.
    let with_damage = |step: Step| {
        let goes_back = matches!(step.tool, Tool::Revert | Tool::Import | Tool::ConsoleRestore | Tool::RestoreSnapshot);
        let damage = Step { tool: *rng.choose(&[Tool::ForcedRemove, Tool::Prune]), is_undone: false, ..step };
        [(goes_back && rng.happens(700)).then_some(damage), Some(step)]
    };
    tools.iter().flat_map(with_traffic).flatten().map(step).flat_map(with_damage).flatten().collect()
}

impl Step {
    /// The same place in another area.
    pub fn destination(&self) -> Place {
        let next = |area: usize| (area + 1 + self.other % (AREAS - 1)) % AREAS;
        match self.place {
            Place::Area(area) => Place::Area(next(area)),
            Place::Thing(area, kind) if !kind.is_registered() => Place::Thing(next(area), kind),
            _ => Place::Area(next(0)),
        }
    }
}
