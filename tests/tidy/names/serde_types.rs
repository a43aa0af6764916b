//! Reads the JSON keys of the types that derive `Serialize`.

use crate::source::Source;
use anyhow::{Result, bail};
use std::collections::BTreeSet;
use syn::ext::IdentExt;
use syn::punctuated::Punctuated;
use syn::visit::{self, Visit};
use syn::{Attribute, Expr, ExprLit, Fields, Ident, Item, ItemEnum, Lit, Meta, Token};

/// A struct or an enum that derives `Serialize`.
pub struct SerdeType<'a> {
    pub source: &'a Source,
    pub name: &'a Ident,
    /// For an enum, the keys of all its variants.
    pub keys: BTreeSet<String>,
    /// The types of the flattened fields, and their type arguments.
    pub flattened: Vec<&'a syn::Path>,
}

impl<'a> SerdeType<'a> {
    /// Returns `None` for other items, and for a type that is converted into another one before it is written.
    pub fn parse(source: &'a Source, item: &'a Item) -> Result<Option<Self>> {
        let (attributes, name) = match item {
            Item::Struct(item) => (&item.attrs, &item.ident),
            Item::Enum(item) => (&item.attrs, &item.ident),
            _ => return Ok(None),
        };
        let has = |key| serde_option(attributes, key).is_some();
        if attribute_option(attributes, "derive", "Serialize").is_none() || has("into") || has("transparent")
        {
            return Ok(None);
        }

        let mut parsed = Self { source, name, keys: BTreeSet::new(), flattened: Vec::new() };
        match item {
            Item::Struct(item) => parsed.add_fields(&item.fields, attributes)?,
            Item::Enum(item) => parsed.add_variants(item)?,
            _ => {}
        }
        Ok(Some(parsed))
    }

    /// `owner` has the attributes of the struct or the variant.
    fn add_fields(&mut self, fields: &'a Fields, owner: &[Attribute]) -> Result<()> {
        for field in fields.iter().filter(|field| !is_skipped(&field.attrs)) {
            let Some(name) = &field.ident else { continue };

            if serde_option(&field.attrs, "flatten").is_none() {
                self.keys.insert(serialized_name(name, &field.attrs, owner)?);
            } else if serde_option(&field.attrs, "serialize_with").is_none() {
                PathFinder(&mut self.flattened).visit_type(&field.ty);
            }
        }
        Ok(())
    }

    fn add_variants(&mut self, item: &'a ItemEnum) -> Result<()> {
        for variant in item.variants.iter().filter(|variant| !is_skipped(&variant.attrs)) {
            let name = serialized_name(&variant.ident, &variant.attrs, &item.attrs)?;

            if let Some(tag) = serde_option(&item.attrs, "tag") {
                self.keys.insert(format!("{tag} = {name}"));
            } else if serde_option(&item.attrs, "untagged").is_none() && !variant.fields.is_empty() {
                self.keys.insert(name);
            }
            self.add_fields(&variant.fields, &variant.attrs)?;
        }
        Ok(())
    }
}

/// Returns the string of `key = "…"` in `#[attribute(…)]`. It is empty for a key without a string.
pub fn attribute_option(attributes: &[Attribute], attribute: &str, key: &str) -> Option<String> {
    let option = attributes
        .iter()
        .filter(|candidate| candidate.path().is_ident(attribute))
        .filter_map(|list| list.parse_args_with(Punctuated::<Meta, Token![,]>::parse_terminated).ok())
        .flatten()
        .find(|option| option.path().segments.last().is_some_and(|last| last.ident == key))?;

    match option.require_name_value().map(|pair| &pair.value) {
        Ok(Expr::Lit(ExprLit { lit: Lit::Str(text), .. })) => Some(text.value()),
        _ => Some(String::new()),
    }
}

fn serde_option(attributes: &[Attribute], key: &str) -> Option<String> {
    attribute_option(attributes, "serde", key)
}

fn is_skipped(attributes: &[Attribute]) -> bool {
    ["skip", "skip_serializing"].iter().any(|key| serde_option(attributes, key).is_some())
}

/// Returns the name of a field or a variant in JSON.
fn serialized_name(name: &Ident, own: &[Attribute], owner: &[Attribute]) -> Result<String> {
    if let Some(renamed) = serde_option(own, "rename") {
        return Ok(renamed);
    }

    let name = name.unraw().to_string();
    Ok(match serde_option(owner, "rename_all").as_deref() {
        None => name,
        Some("lowercase") => name.to_lowercase(),
        Some("snake_case") => snake_case(&name),
        Some("kebab-case") => snake_case(&name).replace('_', "-"),
        Some(rule) => bail!("the rule {rule} for `{name}` is unknown: add it to `serialized_name`"),
    })
}

fn snake_case(name: &str) -> String {
    let mut words = String::new();

    for letter in name.chars() {
        if letter.is_uppercase() && !words.is_empty() {
            words.push('_');
        }
        words.push(letter.to_ascii_lowercase());
    }
    words
}

struct PathFinder<'a, 'found>(&'found mut Vec<&'a syn::Path>);

impl<'a> Visit<'a> for PathFinder<'a, '_> {
    fn visit_path(&mut self, path: &'a syn::Path) {
        self.0.push(path);
        visit::visit_path(self, path);
    }
}
