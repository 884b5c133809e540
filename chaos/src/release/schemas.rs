//! Describes JSON schemas as lines, so that an addition leaves every earlier line as it is.

use serde_json::Value;

/// Adds the lines for `schema`, which is that of `place`. A reference is named and not followed.
pub(super) fn describe(place: &str, schema: &Value, lines: &mut Vec<String>) {
    let reference = schema["$ref"].as_str().and_then(|path| path.rsplit('/').next());
    let types = list(&schema["type"]).iter().chain([&schema["type"]]).filter_map(Value::as_str);
    lines.extend(types.chain(reference).map(|kind| format!("{place}: {kind}")));
    lines.extend(list(&schema["enum"]).iter().chain(schema.get("const")).map(|it| format!("{place} = {it}")));
    for choice in ["anyOf", "oneOf"].iter().flat_map(|key| list(&schema[key])) {
        describe(place, choice, lines);
    }
    for (name, field) in entries(&schema["properties"]) {
        describe(&format!("{place}.{name}"), field, lines);
    }
    for (name, definition) in entries(&schema["$defs"]) {
        describe(name, definition, lines);
    }
    for (key, mark) in [("items", "[]"), ("additionalProperties", ".NAME")] {
        schema.get(key).into_iter().for_each(|part| describe(&format!("{place}{mark}"), part, lines));
    }
}

/// The names of the fields that a caller may leave out.
pub(super) fn optional(schema: &Value) -> impl Iterator<Item = &String> {
    let names = entries(&schema["properties"]).map(|(name, _)| name);
    names.filter(|name| list(&schema["required"]).iter().all(|required| required != *name))
}

pub(super) fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub(super) fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_type_and_value_has_a_line_of_its_own() {
        let schema = serde_json::json!({"required": ["files"], "properties": {
            "files": {"enum": ["here"]},
            "names": {"type": ["array", "null"], "items": {"$ref": "#/$defs/Name"}},
        }});
        let mut lines = Vec::new();
        describe("start", &schema, &mut lines);
        let expected =
            [r#"start.files = "here""#, "start.names: array", "start.names: null", "start.names[]: Name"];
        assert_eq!(lines, expected);
        assert_eq!(optional(&schema).collect::<Vec<_>>(), ["names"]);
    }
}
