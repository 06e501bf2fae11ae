//! `GET /options/SCOPE`: lists the supported options of a topic, stream or user as JSON. The list
//! equals the reply to DESCRIBE_OPTIONS for a client whose SDK the broker does not recognise.

use corelog::streams::{OptionDescription, OptionKeys, OptionScope};
use serde_json::{Value, json};

/// An encoded option value starts with its kind and its length, which take this many bytes.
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
