//! The setting `log`: accepts what people write, and returns a filter for `tracing`.
//!
//! Invariants:
//! - A typing error never turns off the whole log. `tracing` accepts any word as the name of a module: it reads `inof`
//!   as "log only the module `inof`".
//! - Filters for spans (`server[call]=debug`) are passed on unchanged.

/// The end of each error text.
const FORMS: &str = "write off, error, warn, info, debug or trace, or levels of single modules as in \
                     info,quorate_server=debug";

/// The crates that write to the log of a member.
const CRATES: [&str; 22] = [
    "quorate",
    "quorate_base",
    "quorate_consensus",
    "quorate_consul_wire",
    "quorate_discovery",
    "quorate_dns_wire",
    "quorate_door_consul",
    "quorate_door_dns",
    "quorate_door_eureka",
    "quorate_door_grpc",
    "quorate_door_zookeeper",
    "quorate_member",
    "quorate_server",
    "quorate_services",
    "openraft",
    "tonic",
    "tower",
    "h2",
    "hyper_util",
    "hickory_proto",
    "thread_priority",
    "tracing",
];

/// The filter for `tracing`. In it, `quorate_server` stands for each crate of a member that the filter does not name.
pub fn with_all_crates(filter: &str) -> String {
    let given = || filter.split(',').map(|part| part.split_at(part.find('=').unwrap_or(part.len())));
    let Some((_, level)) = given().find(|(path, _)| *path == "quorate_server") else { return filter.to_owned() };
    let is_named = |name: &str| given().any(|(path, _)| path.starts_with("quorate_") && name.starts_with(path));
    let others = CRATES.iter().filter(|name| name.starts_with("quorate_") && !is_named(name));
    others.fold(filter.to_owned(), |filter, name| format!("{filter},{name}{level}"))
}

/// Returns the filter, or the reason why the text is refused.
pub fn parse(text: &str) -> Result<String, String> {
    if text.contains(['[', '{']) {
        return Ok(text.to_owned());
    }
    let mut parts = Vec::new();
    let mut shows = false;
    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let (module, wanted) = match part.split_once('=') {
            Some((module, wanted)) => (Some(module.trim().replace('-', "_")), wanted.trim()),
            None => (None, part),
        };
        shows |= module.as_deref().is_none_or(is_known);
        parts.push(match (module, level(wanted)) {
            (Some(module), Some(level)) => format!("{module}={level}"),
            (None, Some(level)) => level.to_owned(),
            (None, None) if is_known(wanted) => wanted.to_owned(),
            (_, None) => return Err(format!("{wanted:?} is no level; {FORMS}")),
        });
    }
    if shows { Ok(parts.join(",")) } else { Err(format!("no module of the member has such a name; {FORMS}")) }
}

fn level(text: &str) -> Option<&'static str> {
    Some(match text.to_ascii_lowercase().as_str() {
        "off" | "none" | "0" => "off",
        "error" | "1" => "error",
        "warn" | "warning" | "2" => "warn",
        "info" | "3" => "info",
        "debug" | "4" => "debug",
        "trace" | "5" => "trace",
        _ => return None,
    })
}

/// Whether the name is, or begins, the name of a crate that logs.
fn is_known(module: &str) -> bool {
    let name = module.split("::").next().unwrap_or_default();
    CRATES.iter().any(|known| !name.is_empty() && known.starts_with(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `--log inof` and `--log Warning` turned off all logging, without a word.
    #[test]
    fn what_people_write_is_read_as_they_mean_it() {
        for (written, filter) in [
            ("info", "info"),
            ("Warning", "warn"),
            ("WARN", "warn"),
            ("Off", "off"),
            ("3", "info"),
            ("quorate_server=debug,info", "quorate_server=debug,info"),
            (" Info , quorate-server::leader = DEBUG, ", "info,quorate_server::leader=debug"),
            ("warn,rustls=off", "warn,rustls=off"),
            ("quorate_server", "quorate_server"),
            ("quorate_door_zookeeper=debug", "quorate_door_zookeeper=debug"),
            ("quorate=trace", "quorate=trace"),
            ("info,quorate_server[call{id=1,to=2}]=trace", "info,quorate_server[call{id=1,to=2}]=trace"),
        ] {
            assert_eq!(parse(written).as_deref(), Ok(filter), "{written:?}");
        }
    }

    #[test]
    fn a_filter_for_the_server_reaches_its_crates() {
        for filter in ["info", "quorate_server::restore=debug", "quorate_member=off"] {
            assert_eq!(with_all_crates(filter), filter);
        }
        assert!(with_all_crates("quorate_server").contains(",quorate_consensus,"));
        let filter = with_all_crates("quorate_door=debug,quorate_server=off");
        assert!(filter.contains(",quorate_member=off") && !filter.contains("quorate_door_"), "{filter}");
    }

    #[test]
    fn a_filter_that_would_hide_everything_by_mistake_is_refused() {
        for wrong in
            ["inof", "verbose", "info debug", "info;debug", "quorate_server=inof", "=info", "quorate_sever=debug"]
        {
            let error = parse(wrong).unwrap_err();
            assert!(error.contains("info,quorate_server=debug"), "{wrong:?}: {error}");
        }
    }
}
