//! Validates a document against its JSON Schema.

use boon::{Compiler, Schemas, ValidationError};
use serde_json::Value;

/// Every violation of `schema` in `value`, as `{context}{JSON pointer}: {reason}`.
pub(crate) fn violations(schema: &Value, value: &Value, context: &str) -> Vec<String> {
    const SCHEMA_URL: &str = "file:///schema.json";
    let mut compiler = Compiler::new();
    let mut schemas = Schemas::new();
    compiler.add_resource(SCHEMA_URL, schema.clone()).unwrap();
    let index = compiler.compile(SCHEMA_URL, &mut schemas).unwrap();
    schemas.validate(value, index).err().map_or_else(Vec::new, |error| leaf_errors(&error, context))
}

fn leaf_errors(error: &ValidationError<'_, '_>, context: &str) -> Vec<String> {
    if error.causes.is_empty() {
        return vec![format!("{context}{}: {}", error.instance_location, error.kind)];
    }
    error.causes.iter().flat_map(|cause| leaf_errors(cause, context)).collect()
}
