//! `GET /options/SCOPE`: lists the supported options of a topic, stream or user as JSON. The list
//! equals the reply to DESCRIBE_OPTIONS for a client whose SDK the broker does not recognise.

use corelog::internal::{OptionDescription, OptionKeys, OptionScope};
use serde_json::{Value, json};

/// An encoded option value starts with its kind and its length, which take this many bytes.
const ENCODED_VALUE_HEADER_LEN: usize = 5;

/// Returns the options of `scope` as JSON, or `None` for an unknown scope.
pub(super) fn options_as_json(scope: &str) -> Option<String> {
    let scope = match scope {
        "topic" => OptionScope::Topic,
        "stream" => OptionScope::Stream,
        "user" => OptionScope::User,
        _ => return None,
    };
    Some(OptionKeys::Both.describe(scope).iter().map(option_to_json).collect::<Value>().to_string())
}

fn option_to_json(option: &OptionDescription) -> Value {
    let mut encoded = Vec::new();
    option.default.encode(&mut encoded).expect("a default is a valid value");
    json!({
        "key": option.key,
        "kind": option.kind.name(),
        "default_value": encoded[ENCODED_VALUE_HEADER_LEN..],
        "description": option.description,
    })
}
