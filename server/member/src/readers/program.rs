//! Decides to which program a reader belongs.
//!
//! Invariants:
//! - The program depends only on the reader's own state. So it stays while other readers come and go.

use quorate_proto::v1;

const SEPARATORS: [char; 5] = ['-', '_', '.', ':', '@'];
/// Kubernetes generates the ends of names from these characters. They have no vowels, so they rarely form a word.
const POD_ALPHABET: &str = "bcdfghjklmnpqrstvwxz2456789";
/// The end of the default name that `quorate exec` shares with its program, whose library takes it for a given one.
const INHERITED_DEFAULT: &str = "+exec";
/// Outside a container, Linux gives lower process ids only during the boot.
const PROCESS_ID_MIN: u32 = 300;

/// The program by the best evidence. It is empty without clear evidence.
pub(crate) fn program_of(state: &v1::ReadRequest) -> &str {
    let v1::ReadRequest { name, program, executable, .. } = state;
    if !program.is_empty() {
        return program;
    }
    let by_name = if state.has_default_name || name.ends_with(INHERITED_DEFAULT) {
        name.rsplit_once('-').and_then(|(host, _)| deployment_of(host.split('.').next()?))
    } else if state.pulse == 0 && looks_like_default(name) {
        None
    } else {
        stem_of(name)
    };
    by_name.filter(|stem| stem.contains(char::is_alphabetic)).unwrap_or_else(|| without_version(executable))
}

/// `orders` for `orders-1.4.2-SNAPSHOT.jar`, so that a program keeps its name during a deployment.
fn without_version(executable: &str) -> &str {
    let archive = executable.strip_suffix(".jar").or_else(|| executable.strip_suffix(".war")).unwrap_or_default();
    let mut stems = archive.match_indices('-').map(|(at, _)| archive.split_at(at));
    stems.find(|(stem, rest)| !stem.is_empty() && rest[1..].starts_with(is_digit)).map_or(executable, |(stem, _)| stem)
}

/// Whether a name looks like `HOST-PID`. Libraries without a pulse do not say that.
fn looks_like_default(name: &str) -> bool {
    let Some((host, process)) = name.rsplit_once('-') else { return false };
    let is_host = host.ends_with(is_digit) || host.contains('.') || is_hex_id(host) || without_pod(host).is_some();
    process.parse::<u32>().is_ok_and(|process| is_host || process >= PROCESS_ID_MIN)
}

/// A given name without its numbers or its pod's suffix. `None` if it has neither, or if the rest is a random id.
fn stem_of(name: &str) -> Option<&str> {
    if is_hex_id(name) {
        return None;
    }
    let numberless = std::iter::successors(without_number(name), |rest| without_number(rest));
    // A process in a pod may add its own number.
    let deployment = std::iter::once(name).chain(numberless.clone()).find_map(deployment_of);
    deployment
        .or_else(|| numberless.last())
        .or_else(|| without_pod(name).map(|owner| without_number(owner).unwrap_or(owner)))
        .or_else(|| name.rsplit_once(SEPARATORS).filter(|(_, id)| is_hex_id(id)).map(|(stem, _)| stem))
        .or_else(|| name.ends_with(is_digit).then(|| name.trim_end_matches(is_digit)))
}

/// `orders` for `orders-7d9f8b6c5-x2k4j`. The middle is the hash of the pod's template.
fn deployment_of(pod: &str) -> Option<&str> {
    let (deployment, hash) = without_pod(pod)?.rsplit_once('-')?;
    ((6..=10).contains(&hash.len()) && is_generated(hash)).then_some(deployment)
}

fn without_pod(name: &str) -> Option<&str> {
    let (owner, suffix) = name.rsplit_once('-')?;
    (suffix.len() == 5 && is_generated(suffix)).then_some(owner)
}

fn without_number(name: &str) -> Option<&str> {
    name.strip_suffix(is_digit)?.trim_end_matches(is_digit).strip_suffix(SEPARATORS)
}

fn is_generated(text: &str) -> bool {
    text.chars().all(|it| POD_ALPHABET.contains(it))
}

/// The id of a container, or a UUID.
fn is_hex_id(text: &str) -> bool {
    text.split('-').any(|part| part.len() >= 12) && text.chars().all(|it| it.is_ascii_hexdigit() || it == '-')
}

fn is_digit(character: char) -> bool {
    character.is_ascii_digit()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_best_evidence_decides() {
        let old = v1::ReadRequest::default();
        let given = v1::ReadRequest { pulse: 1, executable: "app.py".into(), ..old.clone() };
        let default = v1::ReadRequest { has_default_name: true, ..given.clone() };
        let named = v1::ReadRequest { program: "shop-2".into(), ..given.clone() };
        let [jar, versioned] = ["s3-sync.jar", "s3-sync-1.4.2-SNAPSHOT.jar"]
            .map(|name| v1::ReadRequest { executable: name.into(), ..default.clone() });
        let cases = [
            (&jar, "web-1", "s3-sync.jar"),
            (&versioned, "web-1", "s3-sync"),
            (&given, "web-4711+exec", "app.py"),
            (&given, "orders-7d9f8b6c5-x2k4j-1+exec", "orders"),
            (&named, "orders-1 canary", "shop-2"),
            (&given, "orders-1 orders_2 orders3 orders.4 orders-4711 orders-1-2 orders@10.0.0.7:80", "orders"),
            (&given, "orders-7d9f8b6c5-x2k4j orders-7d9f8b6c5-24567 orders-7d9f8b6c5-x2k4j-3", "orders"),
            (&given, "orders-x2k4j orders-bcdfg orders-x2k44 orders-28471230-x2k4j orders-3f2a9c1b7d41", "orders"),
            (&given, "p0 p12", "p"),
            (&given, "s3-1 s3-x2k4j", "s3"),
            (&given, "orders-admin-1 orders-admin-x2k4j", "orders-admin"),
            (&given, "bücher-1", "bücher"),
            (&given, "canary orders-admin 7 -1 - 10.0.0.7", "app.py"),
            (&given, "3f2a9c1b7d41 123e4567-e89b-12d3-a456-426614174000", "app.py"),
            (&default, "orders-7d9f8b6c5-x2k4j-1 orders-7d9f8b6c5-x2k4j.shop.svc-17", "orders"),
            (&default, "web-1 web-3-4711 node-x2k4j-4711 3f2a9c1b7d4e-1", "app.py"),
            (&old, "orders-1 orders-299 orders_2 orders-7d9f8b6c5-x2k4j orders-x2k4j", "orders"),
            (&old, "web-4711 web-24567 web3-7 orders-0-1 web.example-7 canary", ""),
            (&old, "3f2a9c1b7d4e-1 orders-7d9f8b6c5-x2k4j-1 orders-x2k4j-7", ""),
        ];
        for (state, names, program) in cases {
            for name in names.split(' ') {
                assert_eq!(program_of(&v1::ReadRequest { name: name.into(), ..state.clone() }), program, "{name}");
            }
        }
    }
}
