//! Generates the protobuf types and services of `proto/` in pure Rust: no protoc is needed.

use protox::prost_reflect::{DescriptorPool, FieldDescriptor, Kind, MessageDescriptor};
use std::collections::BTreeSet;
use std::path::PathBuf;
use tonic_prost_build::Builder;

/// The public API. Server reflection lists these files.
const PUBLIC: &[&str] = &[
    "quorate/v1/common.proto",
    "quorate/v1/publisher.proto",
    "quorate/v1/consumer.proto",
    "quorate/v1/reader.proto",
    "quorate/v1/admin.proto",
    "quorate/v1/quotas.proto",
    "quorate/v1/cluster.proto",
    "quorate/v1/backup.proto",
    "quorate/v1/access.proto",
    "quorate/v1/mqtt.proto",
    "quorate/v1/definitions.proto",
    "quorate/v1/virtual_hosts.proto",
    "quorate/v1/links.proto",
];
const PEER: &[&str] = &["quorate/peer/v1/peer.proto"];

/// The messages that appear in a definitions file, or in the report of its import.
const IN_DEFINITIONS: &[&str] = &[
    "Binding",
    "TopicBinding",
    "HeaderMatch",
    "Header",
    "UserRole",
    "Grant",
    "TopicPermission",
    "ImportedObject",
];

/// Their fields that are written by the module of the same name in `enum_names`.
const NAMED_FIELDS: &[(&str, &str)] = &[
    ("Binding", "filter_kind"),
    ("TopicBinding", "filter_kind"),
    ("HeaderMatch", "rule"),
    ("Header", "value"),
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let root = PathBuf::from(std::env::var("CARGO_MANIFEST_DIR")?).join("../../proto");
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    println!("cargo:rerun-if-changed={}", root.display());
    println!("cargo:rerun-if-changed=build.rs");

    let mut public = protox::Compiler::new([&root])?;
    public.include_imports(true).include_source_info(false).open_files(PUBLIC)?;
    std::fs::write(out.join("quorate.v1.bin"), public.encode_file_descriptor_set())?;
    std::fs::write(out.join("repeated_fields.rs"), repeated_fields_table(&public.descriptor_pool()))?;

    let all = protox::compile([PUBLIC, PEER].concat(), [&root])?;
    with_serde(tonic_prost_build::configure())
        .codec_path("crate::codec::Codec")
        .bytes(".")
        // Maps keep their order, so that equal messages have equal bytes.
        .btree_map(".")
        // User messages stay encoded while they pass through a node: see the module `raw_messages`.
        .extern_path(".quorate.v1.Run", "crate::raw_messages::Run")
        .extern_path(".quorate.v1.PublishRequest", "crate::raw_messages::PublishRequest")
        .extern_path(".quorate.v1.TopicMessages", "crate::raw_messages::TopicMessages")
        .compile_fds(all)?;
    Ok(())
}

/// Derives serde's traits for a definitions file.
fn with_serde(mut builder: Builder) -> Builder {
    let derive = |options| format!("#[derive(serde::Serialize, serde::Deserialize)] #[serde({options})]");

    for message in IN_DEFINITIONS {
        builder = builder
            .message_attribute(format!(".quorate.v1.{message}"), derive("default, deny_unknown_fields"));
    }
    for (message, field) in NAMED_FIELDS {
        let attribute = format!(r#"#[serde(with = "crate::enum_names::{field}")]"#);
        builder = builder.field_attribute(format!(".quorate.v1.{message}.{field}"), attribute);
    }

    builder
}

/// Generates the table of the module `decode_limits`: every request type that has repeated fields, with these fields.
fn repeated_fields_table(api: &DescriptorPool) -> String {
    let mut rows = BTreeSet::new();
    for service in api.services() {
        for request in service.methods().map(|method| method.input()) {
            let fields = repeated_fields(&request);
            if !fields.is_empty() {
                rows.insert(format!(
                    "(TypeId::of::<v1::{}>(), Self::Message(&[{fields}])),\n",
                    request.name()
                ));
            }
        }
    }
    format!("[\n{}]", String::from_iter(rows))
}

/// Lists the fields of a message that are repeated or contain repeated fields. Empty if it has none.
fn repeated_fields(message: &MessageDescriptor) -> String {
    let row = |field: FieldDescriptor| {
        let is_repeated = field.is_list() || field.is_map();
        let nested = match field.kind() {
            // Published messages are not decoded, so their headers take no memory: see the module `raw_messages`.
            Kind::Message(inner) if is_repeated && inner.full_name() == "quorate.v1.Message" => String::new(),
            Kind::Message(inner) => repeated_fields(&inner),
            Kind::String | Kind::Bytes => String::new(),
            _ => return is_repeated.then(|| format!("({}, Self::Numbers),", field.number())),
        };
        (is_repeated || !nested.is_empty())
            .then(|| format!("({}, Self::Message(&[{nested}])),", field.number()))
    };
    message.fields().filter_map(row).collect()
}
