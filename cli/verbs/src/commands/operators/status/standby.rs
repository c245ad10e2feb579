//! Judges whether an observer is fit for a failover.
//!
//! Invariants:
//! - Age makes an observer unfit only while its cluster has a leader. After the loss of the voters, all data grows old.
//! - A member of 0.4.0 can answer during its first copy. It does not know its role yet, so it gets a verdict too.

use std::fmt;

use quorate::Status;
use serde_json::{Value as Json, json};

use super::Row;
use crate::provenance::age;
use crate::render::time;

/// A sound observer's data is about a second old. This leaves room for an election and a burst of writes.
const AGE_MS_MAX: u64 = 30_000;

pub struct Standby {
    /// `None`: it is unknown.
    is_fit: Option<bool>,
    reason: Option<String>,
    age_ms: Option<u64>,
    /// By the observer's clock.
    complete_until_ms: Option<i64>,
}

impl Standby {
    /// `None`: the member is no observer.
    pub fn of(row: &Row, all: &[Row]) -> Option<Self> {
        let without_age =
            |is_fit, why: &str| Self { is_fit, reason: Some(why.to_owned()), age_ms: None, complete_until_ms: None };
        let Ok(status) = &row.status else {
            let why = "it does not answer; it is down, out of reach, or still in its first copy";
            return row.is_listed_as_observer.then(|| without_age(None, why));
        };
        if status.member.id.is_none() {
            return Some(without_age(Some(false), "it has never caught up, so it has only a part of the data"));
        }
        if !status.observer {
            return None;
        }
        let (reason, age_ms) = (obstacle(status, all), status.data_age_ms);
        if reason.is_none() && age_ms.is_none() {
            return Some(without_age(None, "its program is too old to tell, or its clock is wrong"));
        }
        let complete_until_ms = status.now_unix_ms.zip(age_ms).map(|(now, age)| now.saturating_sub_unsigned(age));
        Some(Self { is_fit: Some(reason.is_none()), reason, age_ms, complete_until_ms })
    }

    pub fn json(&self) -> Json {
        json!({
            "fit": self.is_fit, "reason": self.reason, "data_age_ms": self.age_ms,
            "complete_until_unix_ms": self.complete_until_ms,
        })
    }
}

fn obstacle(own: &Status, all: &[Row]) -> Option<String> {
    let answers = all.iter().filter_map(|row| row.status.as_ref().ok());
    let same_cluster = answers.clone().filter(|it| it.header.cluster_id == own.header.cluster_id);
    if own.leader.is_some() {
        return (own.data_age_ms > Some(AGE_MS_MAX)).then(|| "it is far behind the leader".to_owned());
    }
    if answers.clone().any(|it| it.leader.is_some() && it.leader == it.member.id) {
        return Some("it does not follow the leader".to_owned());
    }
    let log = |status: &Status| (status.last_log_term, status.last_log_index);
    let newest = same_cluster.filter(|it| it.member.id.is_some() && log(it) > log(own)).max_by_key(|it| log(it))?;
    Some(format!("{} has a newer log, so choose that member", newest.member.name))
}

impl fmt::Display for Standby {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.is_fit {
            Some(true) => "fit for a failover",
            Some(false) => "not fit for a failover",
            None => "its fitness for a failover is unknown",
        })?;
        self.reason.iter().try_for_each(|reason| write!(f, ": {reason}"))?;
        let Some((until_ms, age_ms)) = self.complete_until_ms.zip(self.age_ms) else { return Ok(()) };
        write!(f, "; it has all writes until {} ({} ago)", time(until_ms), age(age_ms))
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::v1;

    use super::*;

    /// Member 1 votes, and member 2 observes. The id 0 is that of a member in its first copy.
    fn row(id: u64, leader_id: u64, last_log_index: u64, data_age_ms: Option<u64>) -> Row {
        let member = Some(v1::Member { id, name: format!("n{id}"), observer: id == 2, ..Default::default() });
        let status = v1::StatusResponse { member, leader_id, last_log_index, data_age_ms, ..Default::default() };
        Row { endpoint: String::new(), name: None, is_listed_as_observer: false, status: Ok(status.into()) }
    }

    #[test]
    fn a_standby_is_fit_unless_it_is_incomplete_or_a_better_member_answers() {
        let (fresh, old) = (Some(900), Some(3_600_000));
        for (rows, expected) in [
            (vec![row(2, 1, 8, fresh), row(1, 1, 9, None)], "fit"),
            (vec![row(2, 0, 8, old)], "fit"),
            (vec![row(2, 0, 8, old), row(1, 0, 8, None)], "fit"),
            (vec![row(2, 0, 8, old), row(1, 0, 9, None)], "not fit for a failover: n1 has a newer log"),
            (vec![row(2, 1, 8, old)], "not fit for a failover: it is far behind"),
            (vec![row(2, 0, 8, fresh), row(1, 1, 8, None)], "not fit for a failover: it does not follow"),
            (vec![row(0, 0, 3, None)], "not fit for a failover: it has never caught up"),
            (vec![row(2, 1, 8, None)], "its fitness for a failover is unknown"),
        ] {
            let verdict = Standby::of(&rows[0], &rows).unwrap().to_string();
            assert!(verdict.starts_with(expected), "{verdict}, not {expected}");
        }
        assert!(Standby::of(&row(1, 1, 9, None), &[]).is_none());
    }
}
