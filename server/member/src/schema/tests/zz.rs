#![allow(clippy::all, clippy::pedantic)]
use super::*;
use serde_json::json;
#[test]
fn against_the_crate() {
    let drafts = [
        ("draft4", "http://json-schema.org/draft-04/schema#"),
        ("draft6", "http://json-schema.org/draft-06/schema#"),
        ("draft7", "http://json-schema.org/draft-07/schema#"),
        ("", "https://json-schema.org/draft/2019-09/schema"),
        ("", "https://json-schema.org/draft/2020-12/schema"),
    ];
    let mut out = String::new();
    let kws = "id $id $ref title description pattern format $comment contentEncoding contentMediaType $anchor $recursiveRef $recursiveAnchor $vocabulary $dynamicAnchor $dynamicRef const type enum examples required minimum exclusiveMinimum multipleOf minLength minContains uniqueItems readOnly writeOnly deprecated not contains propertyNames if then unevaluatedProperties contentSchema additionalProperties additionalItems items allOf prefixItems properties definitions $defs dependentSchemas dependencies dependentRequired";
    let values = json!([null,true,0,1,-1,1.5,1.0,"string","#","#a","a b",[],["a"],["a","a"],[{}],[true],[1],{},{"a":1},{"a":{}},{"a":true},{"a":["b"]},{"a":[]},{"type":1}]);
    for (dir, uri) in drafts {
        for k in kws.split(' ') {
            let mut d = vec![];
            for v in values.as_array().unwrap() {
                let s = json!({"$schema": uri, "definitions": {"x": {k: v}}});
                let (a, b) = (JsonSchema::compile(&s.to_string()).is_ok(), jsonschema::meta::is_valid(&s));
                if a != b {
                    d.push(format!("{}{v}", if a { "+" } else { "-" }));
                }
            }
            if !d.is_empty() {
                out += &format!("{} {k}: {}\n", &uri[23..], d.join(" "));
            }
        }
        if dir.is_empty() {
            continue;
        }
        let mut texts = vec![];
        let mut formats = vec![];
        for f in std::fs::read_dir("/tmp/schemas/suite/tests/draft7/optional/format").unwrap() {
            for g in serde_json::from_slice::<Vec<Json>>(&std::fs::read(f.unwrap().path()).unwrap()).unwrap() {
                formats.push(g["schema"]["format"].clone());
                texts.extend(g["tests"].as_array().unwrap().iter().map(|t| t["data"].clone()));
            }
        }
        formats.dedup();
        for f in formats {
            let s = json!({"$schema": uri, "format": f});
            let other = jsonschema::validator_for(&s).unwrap();
            let d: Vec<_> = texts
                .iter()
                .filter_map(|t| {
                    let a = file_faults(&s, "/c.json", &t.to_string()).is_empty();
                    (a != other.is_valid(t)).then(|| format!("{}{t}", if a { "+" } else { "-" }))
                })
                .collect();
            if !d.is_empty() {
                out += &format!("{dir} {f}: {}\n", d.join(" "));
            }
        }
    }
    for d in [0.1, 0.01, 0.25, 1.5, 3.0, 1e-8, 0.123456789, 7e20] {
        for n in 0..40 {
            for sc in [1.0, 100.0, 1e-19] {
                let (s, v) = (json!({"multipleOf": d}), json!(n as f64 / sc));
                if file_faults(&s, "/c.json", &v.to_string()).is_empty() != jsonschema::is_valid(&s, &v) && n < 40 {
                    out += &format!("{s} {v}; ");
                }
            }
        }
    }
    std::fs::write("/tmp/trial/diff.txt", out).unwrap();
}
