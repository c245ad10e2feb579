# The cases of sdk/conformance/tables/decoding.json that Spring binds in its own way, each with its result.
# A list has the results of Spring Boot 3 and 4.

# Null and an empty key are Spring's empty property. Spring Boot 4 reads that as an empty map.
"string: JSON null": {v: ""}
"default_string: JSON null": {v: ""}
"optional_string: JSON null": {v: ""}
"optional_string: empty key": {v: ""}
"string_list: key [null]": {v: [""]}
"integer_map: JSON null": [invalid, {v: {}}]
"integer_map: empty key": [invalid, {v: {}}]
"optional_nested: JSON null": invalid
"optional_nested: empty key": invalid

# White space and the word null are text.
"default_integer: white space": invalid
"default_integer: key null": invalid
"optional_integer: white space": invalid
"optional_integer: key null": invalid
"integer_list: white space": invalid
"integer_list: key null": invalid
"integer_map: white space": invalid
"integer_map: key null": invalid
"optional_nested: white space": invalid
"optional_nested: key null": invalid

# Numbers and durations have Spring's spelling.
"integer: key 0x10": {v: 16}
"float: key 1.5f": {v: 1.5}
"duration: key 30": {v: 30}
"integer: key 1_000": invalid
"integer: key 4.0": invalid
"integer: key 1e3": invalid
"integer: key 1.5E1": invalid
"integer: JSON 4.0": invalid
"integer: JSON 1e3": invalid
"long: key 9007199254740993.0": invalid
"float: key 1_000.5": invalid
"duration: key 1.5s": invalid
"duration: key 1h2m3s": invalid
"duration: key 2000µs": invalid
"duration: BOM and white space": invalid

# A document is YAML.
"integer: the last duplicate wins": invalid
"integer: trailing comma": {v: 4}

# A list is text with commas, or has items that are numbered from 0.
"integer_list: key 1": {v: [1]}
"integer_list: key 1,2": {v: [1, 2]}
"string_list: key a,b": {v: [a, b]}
"integer_list: JSON '[1, 2]'": invalid
"integer_list: keys in the order of their numbers": invalid
"integer_list: names before numbers": {v: [3]}

# A JSON object below the path is text. Spring ignores text where it finds fields.
"integer_map: key {'a': 1, 'b': null}": invalid
"nested: key {'size': 1}": invalid
"nested: JSON '{\\'size\\': 1}'": invalid
"integer_map: documents and keys merge": {v: {a: 1, b: 1, c: 3}}
"nested: the nearer document wins": {v: {size: 1, idle: 1}}
"nested: text above": {v: {size: 1, idle: 7}}

# A map takes all properties below it.
"integer_map: key [1]": {v: {"0": 1}}
"integer_map: entries without a value": {v: {a: 1, d.x: 2}}

# Of several spellings of one name, that with dashes wins.
"integer_map: names stay": {v: {a-b: 1, a_b: 1, aB: 1}}
"names: the declared name wins": {max_size: 9, minSize: 9}
