//! The limits of a rule, how much of them is used, and the refusals that they cause.
//!
//! Invariants:
//! - A budget refills by the time of the store. A clock that jumps ahead refills it once, and one that falls costs nothing.

use std::fmt;

use quorate_proto::{Key, Revision};

use super::{RuleName, RuleOwner};

/// `amount` units, which refill evenly within the period. With the period 0, there is no budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Budget {
    pub amount: u64,
    pub period_ms: u64,
}

/// 0 and an empty schema mean no limit.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Limits {
    pub keys: u64,
    /// Of keys and values.
    pub bytes: u64,
    pub value_bytes: u64,
    /// In bytes of keys and values.
    pub writes: Budget,
    pub deletes: Budget,
    /// The number of revisions that outlive a compaction.
    pub keep: u64,
    pub schema: String,
    /// Only a freeze refuses. The other breaches are counted.
    pub warn: bool,
    /// The note of the freeze.
    pub freeze: Option<String>,
}

/// `None` leaves a limit as it is.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LimitsChange {
    pub keys: Option<u64>,
    pub bytes: Option<u64>,
    pub value_bytes: Option<u64>,
    pub writes: Option<Budget>,
    pub deletes: Option<Budget>,
    pub keep: Option<u64>,
    pub schema: Option<String>,
    pub warn: Option<bool>,
    pub freeze: Option<Option<String>>,
}

impl Limits {
    pub const KEEP_MAX: u64 = 10_000;
    pub const SCHEMA_BYTES_MAX: usize = 512 << 10;
    /// The same below state version 9.
    pub const EARLIER_SCHEMA_BYTES_MAX: usize = 64 << 10;

    pub(super) fn changed(&self, change: LimitsChange) -> Self {
        let LimitsChange { keys, bytes, value_bytes, writes, deletes, keep, schema, warn, freeze } = change;
        Self {
            keys: keys.unwrap_or(self.keys),
            bytes: bytes.unwrap_or(self.bytes),
            value_bytes: value_bytes.unwrap_or(self.value_bytes),
            writes: writes.unwrap_or(self.writes),
            deletes: deletes.unwrap_or(self.deletes),
            keep: keep.unwrap_or(self.keep),
            schema: schema.unwrap_or_else(|| self.schema.clone()),
            warn: warn.unwrap_or(self.warn),
            freeze: freeze.unwrap_or_else(|| self.freeze.clone()),
        }
    }

    /// The limits that differ from `old`. A `*` stands for a new schema, which may be large.
    pub(super) fn difference(&self, old: &Self) -> LimitsChange {
        fn new<T: PartialEq + Clone>(now: &T, old: &T) -> Option<T> {
            (now != old).then(|| now.clone())
        }
        LimitsChange {
            keys: new(&self.keys, &old.keys),
            bytes: new(&self.bytes, &old.bytes),
            value_bytes: new(&self.value_bytes, &old.value_bytes),
            writes: new(&self.writes, &old.writes),
            deletes: new(&self.deletes, &old.deletes),
            keep: new(&self.keep, &old.keep),
            schema: new(&self.schema, &old.schema).map(|text| if text.is_empty() { text } else { "*".to_owned() }),
            warn: new(&self.warn, &old.warn),
            freeze: new(&self.freeze, &old.freeze),
        }
    }
}

/// For the log and the audit log, as in `keys 100, new schema`. It quotes no schema.
impl fmt::Display for LimitsChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { keys, bytes, value_bytes, writes, deletes, keep, schema, warn, freeze } = self;
        let mut parts = Vec::new();
        for (name, limit) in [("keys", keys), ("bytes", bytes), ("value-bytes", value_bytes), ("keep", keep)] {
            parts.extend(limit.map(|it| if it == 0 { format!("{name} none") } else { format!("{name} {it}") }));
        }
        for (name, budget) in [("writes", writes), ("deletes", deletes)] {
            parts.extend(budget.map(|Budget { amount, period_ms }| match period_ms.div_ceil(1_000) {
                0 => format!("{name} none"),
                seconds => format!("{name} {amount}/{seconds}s"),
            }));
        }
        parts.extend(schema.as_ref().map(|it| if it.is_empty() { "schema none" } else { "new schema" }.to_owned()));
        parts.extend(warn.map(|warns| if warns { "warn" } else { "enforce" }.to_owned()));
        parts.extend(freeze.as_ref().map(|note| match note.as_deref() {
            None => "unfreeze".to_owned(),
            Some("") => "freeze".to_owned(),
            Some(note) => format!("freeze ({note})"),
        }));
        f.write_str(&parts.join(", "))
    }
}

/// The part of a budget that was spent at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Spent {
    pub amount: u64,
    pub at_ms: i64,
}

impl Spent {
    fn refilled(self, budget: Budget, now_ms: i64) -> Self {
        let (amount, period) = (u128::from(budget.amount), u128::from(budget.period_ms));
        if amount == 0 || period == 0 {
            return Self::default();
        }
        let Ok(elapsed) = u128::try_from(now_ms.saturating_sub(self.at_ms)) else {
            return Self { at_ms: now_ms, ..self };
        };
        let refill = elapsed.saturating_mul(amount) / period;
        let spent = self.amount.min(budget.amount);
        match u64::try_from(refill).ok().and_then(|refill| spent.checked_sub(refill)) {
            None | Some(0) => Self { amount: 0, at_ms: now_ms },
            // The rest of the time counts for the next unit.
            Some(left) => {
                let used_ms = i64::try_from((refill * period).div_ceil(amount)).unwrap_or(i64::MAX);
                Self { amount: left, at_ms: self.at_ms.saturating_add(used_ms) }
            }
        }
    }

    /// Spends as much of `amount` as is left. Returns whether that was all of it.
    pub(super) fn take(&mut self, amount: u64, budget: Budget) -> bool {
        if budget.period_ms == 0 {
            return true;
        }
        let wanted = self.amount.saturating_add(amount);
        self.amount = wanted.min(budget.amount);
        wanted <= budget.amount
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Usage {
    /// The keys that existed at this revision are not yet counted. Until then, `keys` and `bytes` may be negative.
    pub uncounted: Option<Revision>,
    pub keys: i64,
    pub bytes: i64,
    pub writes: Spent,
    pub deletes: Spent,
    pub kept_revisions: u64,
    pub kept_bytes: u64,
    /// All changes after this revision are kept.
    pub kept_after: Revision,
    pub refusals: u64,
    /// With its time.
    pub last_refusal: Option<(Cause, i64)>,
}

impl Usage {
    pub(super) fn refilled(self, limits: &Limits, now_ms: i64) -> Self {
        let (writes, deletes) =
            (self.writes.refilled(limits.writes, now_ms), self.deletes.refilled(limits.deletes, now_ms));
        Self { writes, deletes, ..self }
    }

    pub(super) fn note_refusal(&mut self, cause: Cause, now_ms: i64) {
        (self.refusals, self.last_refusal) = (self.refusals.saturating_add(1), Some((cause, now_ms)));
    }
}

/// The limit that a command would break. The numbers are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    Keys = 0,
    Bytes = 1,
    ValueBytes = 2,
    Writes = 3,
    Deletes = 4,
    Freeze = 5,
    Schema = 6,
    Close = 7,
    /// A member refuses a read of a subtree that has moved. It is never stored.
    Moved = 8,
}

impl Cause {
    pub(crate) const ALL: [Self; 8] = [
        Self::Keys,
        Self::Bytes,
        Self::ValueBytes,
        Self::Writes,
        Self::Deletes,
        Self::Freeze,
        Self::Schema,
        Self::Close,
    ];

    /// As in the flags of `quorate rule set`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Keys => "keys",
            Self::Bytes => "bytes",
            Self::ValueBytes => "value-bytes",
            Self::Writes => "writes",
            Self::Deletes => "deletes",
            Self::Freeze => "freeze",
            Self::Schema => "schema",
            Self::Close | Self::Moved => "close",
        }
    }
}

/// Why a rule has refused a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Breach {
    pub rule: RuleName,
    /// A key that the command would have changed.
    pub key: Key,
    pub cause: Cause,
    /// The limit. Only a budget has a period.
    pub limit: Budget,
    /// The note of a freeze or a close, or the violation of a schema.
    pub detail: String,
}

impl fmt::Display for Breach {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.worded("refuses"))
    }
}

impl Breach {
    /// The text for a rule that only warns.
    pub fn warning(&self) -> String {
        self.worded("would refuse")
    }

    /// Whether the violation of a schema names this key, or a place in its value.
    pub fn is_about(violation: &str, key: &Key) -> bool {
        violation.as_bytes().strip_prefix(key.as_bytes()).is_some_and(|rest| matches!(rest, [b':' | b'/', ..]))
    }

    fn worded(&self, verb: &str) -> String {
        if self.cause == Cause::Moved {
            return format!("{} {verb} the read: {}; {}", self.rule, self.fault(), self.advice());
        }
        // A violation names its key itself.
        let of_key = if self.cause == Cause::Schema { String::new() } else { format!(" of {}", self.key) };
        format!("{} {verb} the change{of_key}: {}; {}", self.rule, self.fault(), self.advice())
    }

    /// The fault, without the rule and the next step.
    pub fn fault(&self) -> String {
        let Budget { amount, period_ms } = self.limit;
        let (detail, seconds) = (escaped(&self.detail), period_ms.div_ceil(1_000));
        match self.cause {
            Cause::Keys => format!("it allows {amount} keys"),
            Cause::Bytes => format!("it allows {amount} bytes of keys and values"),
            Cause::ValueBytes => format!("it allows values of {amount} bytes"),
            Cause::Writes => format!("it allows {amount} written bytes in {seconds} s"),
            Cause::Deletes => format!("it allows {amount} deletions in {seconds} s"),
            Cause::Freeze if detail.is_empty() => "the subtree is frozen".to_owned(),
            Cause::Freeze => format!("the subtree is frozen ({detail})"),
            Cause::Schema | Cause::Moved => detail,
            Cause::Close if detail.is_empty() => "the subtree is closed".to_owned(),
            Cause::Close => format!("the subtree is closed ({detail})"),
        }
    }

    fn advice(&self) -> String {
        let own_step = match self.cause {
            Cause::Keys | Cause::Bytes => "delete some",
            Cause::ValueBytes => "shorten the value",
            Cause::Writes => "write less or later",
            Cause::Deletes => "delete less or later",
            Cause::Freeze => return "wait until it is unfrozen".to_owned(),
            Cause::Schema => return "correct it to fit the schema".to_owned(),
            Cause::Close => return "use the cluster that has it now, or wait until it is opened".to_owned(),
            Cause::Moved => {
                return "use that cluster. Here, only `quorate export --old-copy` and `quorate delete --override` reach its keys"
                    .to_owned();
            }
        };
        let owner = if self.rule.owner == RuleOwner::Team { "the team" } else { "an operator" };
        format!("{own_step}, or let {owner} raise --{} with `quorate rule set`", self.cause.name())
    }
}

/// The clients of other APIs print a refusal as it is, so it has no control characters.
pub(super) fn escaped(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for letter in text.chars() {
        if letter.is_control() { escaped.extend(letter.escape_default()) } else { escaped.push(letter) }
    }
    escaped
}
