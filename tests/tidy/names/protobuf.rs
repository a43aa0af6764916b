//! Extracts the services, methods, fields and enum values of `proto/`. The peer protocol is included, because the nodes
//! of a cluster can have different versions.

use super::name::{Name, sorted_lines};
use crate::workspace::Workspace;
use anyhow::Result;
use prost_types::field_descriptor_proto::Label;
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto, ServiceDescriptorProto,
};

pub fn extract(workspace: &Workspace) -> Result<Vec<Name>> {
    Ok(files(workspace)?.iter().flat_map(in_file).collect())
}

pub fn files(workspace: &Workspace) -> Result<Vec<FileDescriptorProto>> {
    let documents = workspace.documents.iter().filter(|document| {
        document.path.starts_with("proto") && document.path.extension().is_some_and(|end| end == "proto")
    });

    documents.map(|file| Ok(protox_parse::parse(&file.path.to_string_lossy(), &file.text)?)).collect()
}

fn in_file(file: &FileDescriptorProto) -> Vec<Name> {
    // The prefix of all packages would take a twentieth of the list.
    let package = file.package().trim_start_matches("quorate.");

    let services = file.service.iter().flat_map(|service| in_service(package, service));
    let messages = file.message_type.iter().flat_map(|message| in_message(package, message));
    let enums = file.enum_type.iter().flat_map(|values| in_enum(package, values));

    services.chain(messages).chain(enums).collect()
}

fn in_service(package: &str, service: &ServiceDescriptorProto) -> Vec<Name> {
    let owner = format!("{package}.{}", service.name());
    let stream = |is_stream: bool| if is_stream { "stream " } else { "" };
    let mut names = vec![Name::new("proto service", &owner)];

    for method in &service.method {
        let input = format!("{}{}", stream(method.client_streaming()), method.input_type());
        let output = format!("{}{}", stream(method.server_streaming()), method.output_type());

        names.push(Name::new("proto method", format!("{owner}.{}({input}) -> {output}", method.name())));
    }
    names
}

fn in_message(scope: &str, message: &DescriptorProto) -> Vec<Name> {
    let owner = format!("{scope}.{}", message.name());
    let mut names = Vec::new();

    for field in &message.field {
        let text = format!("{owner}.{} = {} ({})", field.name(), field.number(), field_type(message, field));
        names.push(Name::new("proto field", text));
    }

    names.extend(message.nested_type.iter().flat_map(|nested| in_message(&owner, nested)));
    names.extend(message.enum_type.iter().flat_map(|values| in_enum(&owner, values)));
    names
}

fn in_enum(scope: &str, values: &EnumDescriptorProto) -> Vec<Name> {
    let owner = format!("{scope}.{}", values.name());
    let texts = values.value.iter().map(|value| format!("{owner}.{} = {}", value.name(), value.number()));

    texts.map(|text| Name::new("proto enum value", text)).collect()
}

fn field_type(message: &DescriptorProto, field: &FieldDescriptorProto) -> String {
    let scalar = || field.r#type().as_str_name().trim_start_matches("TYPE_").to_lowercase();
    let name = field.type_name.clone().unwrap_or_else(scalar);

    if field.label() == Label::Repeated {
        format!("repeated {name}")
    } else if field.proto3_optional() {
        format!("optional {name}")
    } else if let Some(oneof) = oneof_of(message, field) {
        format!("{name} in {oneof}")
    } else {
        name
    }
}

/// Returns the name of the `oneof` that contains `field`. The hidden one of an optional field does not count.
pub fn oneof_of<'a>(message: &'a DescriptorProto, field: &FieldDescriptorProto) -> Option<&'a str> {
    let index = usize::try_from(field.oneof_index.filter(|_| !field.proto3_optional())?).ok()?;

    Some(message.oneof_decl.get(index)?.name())
}

#[test]
fn numbers_and_types_belong_to_the_names() {
    let text = r#"syntax = "proto3"; package p;
        service S { rpc Tail(M) returns (stream M); }
        message M { optional uint64 a = 1; repeated M b = 2; oneof c { E d = 3; } enum E { E_NONE = 0; } }"#;

    assert_eq!(
        sorted_lines(in_file(&protox_parse::parse("p.proto", text).unwrap())),
        [
            "proto enum value: p.M.E.E_NONE = 0",
            "proto field: p.M.a = 1 (optional uint64)",
            "proto field: p.M.b = 2 (repeated M)",
            "proto field: p.M.d = 3 (E in c)",
            "proto method: p.S.Tail(M) -> stream M",
            "proto service: p.S",
        ]
    );
}
