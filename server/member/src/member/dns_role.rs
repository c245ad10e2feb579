//! Finds out whether access control closes DNS. Queries have no credentials, so an operator easily forgets their role.

use std::sync::atomic::Ordering;

use quorate_proto::v1::RefusedCaller;
use quorate_services::DNS_ROLE;
use quorate_services::names::ROOT;
use quorate_state::accounts::{Access, Right};
use quorate_state::command::Span;

use crate::Member;

const CLOSED: &str = "the role dns may read no service; run `quorate role add dns` and `quorate role grant dns read \
    /services/`";

impl Member {
    /// The alarm for a member with access control.
    pub(crate) fn dns_alarm(&self) -> Option<String> {
        self.lacks_dns_role().then(|| format!("DNS refuses all queries, because {CLOSED}"))
    }

    /// The entry for the dry run of access control, which is there even if no query has come lately.
    pub(crate) fn refused_dns(&self) -> Option<RefusedCaller> {
        self.lacks_dns_role().then(|| RefusedCaller {
            address: "any".to_owned(),
            call: "/dns/Query".to_owned(),
            reason: CLOSED.to_owned(),
            last_ms: self.tasks.wall_ms(),
        })
    }

    fn lacks_dns_role(&self) -> bool {
        self.operations.has_dns.load(Ordering::Relaxed)
            && !self.authenticator.role(DNS_ROLE).is_some_and(|role| role.rights.iter().any(reaches_services))
    }
}

/// A stored role has ranges instead of subtrees, and a single key is no service.
fn reaches_services(right: &Right) -> bool {
    let Right::Keys { span: Span::Range { start, end }, access: Access::Read | Access::ReadWrite } = right else {
        return false;
    };
    let first = [ROOT.as_bytes(), b"/"].concat();
    (*start < first || start.starts_with(&first)) && end.as_ref().is_none_or(|end| *end > first)
}
