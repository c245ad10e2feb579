//! Random sequences of requests for three instances of two applications.
//!
//! Invariants:
//! - They avoid the requests after which the registries differ on purpose. `scenarios.txt` has those.

use quorate_chaos::rng::Rng;
use serde_json::json;

const WRITES: u64 = 24;
/// Later than each time that a server sets itself.
const FUTURE_MS: u64 = 90_000_000_000_000;
const STATUSES: [&str; 4] = ["UP", "DOWN", "STARTING", "OUT_OF_SERVICE"];

struct Instance {
    app: &'static str,
    id: &'static str,
    /// `None`: the instance is not registered.
    status: Option<&'static str>,
    overridden: Option<&'static str>,
}

pub fn sequence(seed: u64) -> Vec<String> {
    let (rng, mut steps) = (Rng::new(seed), Vec::new());
    let mut instances = [("~a", "~1"), ("~a", "~Host:a:80"), ("~B", "~3.example")].map(|(app, id)| Instance {
        app,
        id,
        status: None,
        overridden: None,
    });
    for now in FUTURE_MS + 1..=FUTURE_MS + WRITES {
        let instance = &mut instances[rng.below(3)];
        steps.push(instance.write(&rng, now));
        steps.push(instance.read(&rng));
    }
    steps
}

impl Instance {
    fn write(&mut self, rng: &Rng, now: u64) -> String {
        let path = format!("apps/{}/{}", self.app, self.id.replace(':', rng.choose::<&str>(&[":", "%3A"])));
        let status = *rng.choose(&STATUSES);
        match rng.below(if self.status.is_some() { 10 } else { 20 }) {
            0 => {
                (self.status, self.overridden) = (None, None);
                format!("DELETE {path}")
            }
            1 => format!("PUT {path}?status={status}&lastDirtyTimestamp={}", now - rng.below(8) as u64),
            2 => format!("PUT {path}/metadata?{}=v{}", rng.choose(&["zone", "a_b", "new"]), rng.below(3)),
            3 | 4 if self.status != Some(status) => {
                self.status = self.status.and(Some(status));
                self.overridden = self.status;
                format!("PUT {path}/status?value={status}")
            }
            5 => {
                self.status = self.overridden.take().and(Some("UP")).or(self.status);
                format!("DELETE {path}/status?value=UP")
            }
            6 if self.status.is_some() => self.registration(rng, status, FUTURE_MS),
            _ => self.register(rng, now),
        }
    }

    fn register(&mut self, rng: &Rng, now: u64) -> String {
        let own = *rng.choose(&["UP", "UP", "DOWN", "STARTING"]);
        self.status = self.overridden.filter(|_| own == "UP").or(Some(own));
        self.registration(rng, own, now)
    }

    fn registration(&self, rng: &Rng, status: &str, dirty_ms: u64) -> String {
        let mut fields = json!({"instanceId": self.id, "status": status, "lastDirtyTimestamp": dirty_ms.to_string()});
        let optional = [
            ("ipAddr", json!(rng.choose(&["127.0.0.2", "::1"]))),
            ("port", json!({"$": "8080", "@enabled": rng.happens(500)})),
            ("securePort", json!({"$": 8443, "@enabled": rng.happens(500).to_string()})),
            ("vipAddress", json!(rng.choose(&["~v", "~a,~v", "~V", "-"]))),
            ("secureVipAddress", json!("~v")),
            ("metadata", json!({"zone": "east", "a_b": "<&\"ü>", "prometheus.io/port": "80", "$x": ""})),
            ("homePageUrl", json!("http://host.invalid/?a=1&b=2")),
            ("healthCheckUrl", json!("http://host.invalid/health")),
            ("countryId", json!(2)),
            ("leaseInfo", json!({"renewalIntervalInSecs": 5, "durationInSecs": 900})),
        ];
        for (name, value) in optional.into_iter().filter(|_| rng.happens(350)) {
            fields[name] = value;
        }
        format!("POST apps/{} {fields}", self.app)
    }

    fn read(&self, rng: &Rng) -> String {
        let paths = ["apps", "apps/delta", "apps/APP", "apps/APP/ID", "instances/ID", "vips/~v", "vips/~a", "svips/~v"];
        let path = rng.choose(&paths).replace("APP", self.app).replace("ID", self.id);
        let (end, accept) = (*rng.choose(&["", "/"]), *rng.choose(&["json", "xml"]));
        let differs_in_xml = path.ends_with(self.id) && self.status == Some("OUT_OF_SERVICE");
        format!("GET {path}{end} application/{}", if differs_in_xml { "json" } else { accept })
    }
}
