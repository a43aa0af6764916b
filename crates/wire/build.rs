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

/// The type of the messages that users publish. They stay encoded: see the module `raw_messages`.
const USER_MESSAGE: &str = "quorate.v1.Message";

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
    with_serde(tonic_prost_build::configure(), &public.descriptor_pool())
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

/// Derives `Serialize` for the types of the API, and `Deserialize` for the types of a definitions file.
fn with_serde(mut builder: Builder, api: &DescriptorPool) -> Builder {
    // The variants of enums and oneofs get the names of `proto/`. prost has already removed the prefix of an enum.
    let serialize = r#"#[derive(serde::Serialize)] #[serde(rename_all = "snake_case")]"#;
    let deserialize = "#[derive(serde::Deserialize)]";

    for enumeration in api.all_enums() {
        let path = format!(".{}", enumeration.full_name());

        // The path of a message also selects its enums.
        if enumeration.parent_message().is_none() {
            builder = builder.type_attribute(&path, serialize);
        }
        builder = builder.type_attribute(path, deserialize);
    }

    for message in api.all_messages().filter(|message| !contains_user_messages(message)) {
        // The path of a message also selects its oneofs.
        let path = format!(".{}", message.full_name());
        builder = builder.type_attribute(&path, serialize);

        if IN_DEFINITIONS.contains(&message.name()) {
            builder = builder
                .type_attribute(&path, format!("{deserialize} #[serde(default, deny_unknown_fields)]"));
        }
        for field in message.fields() {
            if let Some(options) = serde_options(&field) {
                builder = builder
                    .field_attribute(format!(".{}", field.full_name()), format!("#[serde({options})]"));
            }
        }
    }

    builder
}

fn contains_user_messages(message: &MessageDescriptor) -> bool {
    message.fields().any(|field| match field.kind() {
        Kind::Message(inner) => inner.full_name() == USER_MESSAGE || contains_user_messages(&inner),
        _ => false,
    })
}

/// The options for a field that needs a function of the module `json`, or that must not be written.
fn serde_options(field: &FieldDescriptor) -> Option<String> {
    let serialize_with = |function: &str| format!(r#"serialize_with = "crate::json::{function}""#);

    match field.kind() {
        Kind::String if field.name() == "password" => Some("skip_serializing".to_owned()),
        Kind::Bytes if field.supports_presence() => Some(serialize_with("serialize_optional_bytes")),
        Kind::Bytes => Some(serialize_with("serialize_bytes")),
        Kind::Enum(inner) if field.is_list() => {
            Some(serialize_with(&format!("serialize_enums::<{}, _>", inner.name())))
        }
        Kind::Enum(inner) => {
            // A nested enum is in a module that has the name of its message.
            let module = inner.parent_message().map(|parent| format!("{}::", parent.name().to_lowercase()));
            let name = module.unwrap_or_default() + inner.name();
            let serialize = serialize_with(&format!("serialize_enum::<{name}, _>"));
            Some(format!(r#"{serialize}, deserialize_with = "crate::json::deserialize_enum::<{name}, _>""#))
        }
        _ => None,
    }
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
            Kind::Message(inner) if is_repeated && inner.full_name() == USER_MESSAGE => String::new(),
            Kind::Message(inner) => repeated_fields(&inner),
            Kind::String | Kind::Bytes => String::new(),
            _ => return is_repeated.then(|| format!("({}, Self::Numbers),", field.number())),
        };
        (is_repeated || !nested.is_empty())
            .then(|| format!("({}, Self::Message(&[{nested}])),", field.number()))
    };
    message.fields().filter_map(row).collect()
}
