//! `GET /options/SCOPE`: the options that DESCRIBE_OPTIONS returns to a client of an unknown SDK,
//! as JSON.

use corelog::streams::{OptionDescription, OptionKeys, OptionScope};
use serde_json::{Value, json};

/// The position of the data in an encoded value, after its kind and its length.
const VALUE_DATA_POSITION: usize = 5;

/// Returns the options of `scope` as JSON, or `None` for an unknown scope.
pub(super) fn describe(scope: &str) -> Option<String> {
    let scope = match scope {
        "topic" => OptionScope::Topic,
        "stream" => OptionScope::Stream,
        "user" => OptionScope::User,
        _ => return None,
    };
    Some(OptionKeys::Both.describe(scope).iter().map(row).collect::<Value>().to_string())
}

fn row(option: &OptionDescription) -> Value {
    let mut encoded = Vec::new();
    option.default.encode(&mut encoded).expect("a default is a valid value");
    json!({
        "key": option.key,
        "kind": option.kind.name(),
        "default_value": encoded[VALUE_DATA_POSITION..],
        "description": option.description,
    })
}
