//! Extracts the names that no table or type lists, and that exist only as strings in the code of a crate.
//!
//! A crate also has many private strings, so the documentation helps to select the words for a list. The check does not
//! read those pages: a listed word counts as present while its crates contain it.

use super::name::Name;
use super::serde_types::attribute_option;
use crate::source::Source;
use crate::workspace::Workspace;
use anyhow::{Result, ensure};
use proc_macro2::{TokenStream, TokenTree};
use std::collections::BTreeSet;
use syn::ext::IdentExt;
use syn::visit::{self, Visit};
use syn::{Expr, ExprIndex, ExprLit, ItemStruct, Lit, LitStr};

/// The words of one kind.
struct Vocabulary {
    kind: &'static str,
    /// When code with such words moves to another crate, add that crate.
    crates: &'static [&'static str],
    /// The page or folder that documents the words.
    pages: &'static str,
    is_public: fn(&Word<'_>) -> bool,
}

const VOCABULARIES: &[Vocabulary] = &[
    Vocabulary { kind: "variable", crates: &["cli"], pages: "docs", is_public: is_variable },
    Vocabulary {
        kind: "error code",
        crates: &["cli"],
        pages: "docs/reference/errors.md",
        is_public: is_code,
    },
    Vocabulary {
        kind: "problem code",
        crates: &["broker"],
        pages: "docs/operations/monitoring.md",
        is_public: is_code,
    },
    Vocabulary {
        kind: "link word",
        crates: &["links"],
        pages: "docs/guides/links.md",
        is_public: is_link_word,
    },
    Vocabulary { kind: "message property", crates: &["types"], pages: "docs", is_public: is_property },
    Vocabulary {
        kind: "management API word",
        crates: &["management"],
        pages: "docs/reference/management-api.md",
        is_public: is_management_word,
    },
];

/// A string of the code.
struct Word<'a> {
    text: &'a str,
    /// The text of the pages of its vocabulary.
    pages: &'a str,
    is_json_key: bool,
}

impl Word<'_> {
    fn is_in_capitals(&self) -> bool {
        self.text.len() > 1 && self.text.chars().all(|letter| letter.is_ascii_uppercase() || letter == '_')
    }

    fn is_lowercase(&self) -> bool {
        let is_allowed = |letter| matches!(letter, 'a'..='z' | '0'..='9' | '-' | '_');

        self.text.starts_with(char::is_lowercase) && self.text.chars().all(is_allowed)
    }

    fn is_quoted_in_pages(&self) -> bool {
        self.pages.contains(&format!("`{}`", self.text))
    }
}

/// Returns the words that belong in a list.
pub fn public(workspace: &Workspace) -> Result<Vec<Name>> {
    let mut names = Vec::new();

    for Vocabulary { kind, crates, pages, is_public } in VOCABULARIES {
        let found = WordFinder::search(workspace, crates);
        let pages = workspace.documents.iter().filter(|document| document.path.starts_with(pages));
        let pages = &String::from_iter(pages.map(|page| page.text.as_str()));

        let words =
            found.words.iter().map(|text| Word { text, pages, is_json_key: found.json_keys.contains(text) });
        let public: Vec<Name> = words.filter(is_public).map(|word| Name::new(*kind, word.text)).collect();

        ensure!(!public.is_empty(), "found no {kind}");
        names.extend(public);
    }
    Ok(names)
}

/// Returns all words that are present, whether they are public or not.
pub fn all(workspace: &Workspace) -> Vec<Name> {
    let mut names = Vec::new();

    for Vocabulary { kind, crates, .. } in VOCABULARIES {
        names.extend(in_crates(workspace, crates).into_iter().map(|word| Name::new(*kind, word)));
    }
    names
}

/// Returns the strings in the shipped code of `crates`, and the fields of the structs that serde reads or writes.
pub fn in_crates(workspace: &Workspace, crates: &[&str]) -> BTreeSet<String> {
    WordFinder::search(workspace, crates).words
}

fn is_code(word: &Word<'_>) -> bool {
    word.is_in_capitals() && word.is_quoted_in_pages()
}

fn is_variable(word: &Word<'_>) -> bool {
    let has_prefix = word
        .text
        .split_once('_')
        .is_some_and(|(prefix, rest)| ["QUORATE", "RABBITMQ"].contains(&prefix) && !rest.is_empty());

    has_prefix && word.is_in_capitals() && word.pages.contains(word.text)
}

/// Links have RabbitMQ's parameters, such as `src-uri`, so the pages do not list them all. `x-` marks a name of AMQP.
fn is_link_word(word: &Word<'_>) -> bool {
    word.is_lowercase() && word.text.contains('-') && !word.text.starts_with("x-")
}

/// The properties of AMQP, such as `content_type`, are keys in the JSON output and in the management API.
fn is_property(word: &Word<'_>) -> bool {
    word.is_lowercase() && word.text.contains('_') && !word.is_json_key
}

/// The API has RabbitMQ's keys and parameters, such as `messages_ready`, so the page does not list them all.
fn is_management_word(word: &Word<'_>) -> bool {
    word.is_lowercase() && (word.is_quoted_in_pages() || word.is_json_key || word.text.contains('_'))
}

#[derive(Default)]
struct WordFinder {
    words: BTreeSet<String>,
    /// The words in `json!({ "word": … })` and `object["word"]`, and the fields of structs.
    json_keys: BTreeSet<String>,
}

impl WordFinder {
    fn search(workspace: &Workspace, crates: &[&str]) -> Self {
        let mut finder = Self::default();

        for item in crates.iter().flat_map(|krate| workspace.shipped_items(krate)) {
            finder.visit_item(item);
        }
        finder
    }

    fn add_json_key(&mut self, key: String) {
        self.words.insert(key.clone());
        self.json_keys.insert(key);
    }
}

impl Visit<'_> for WordFinder {
    fn visit_lit_str(&mut self, text: &LitStr) {
        self.words.insert(text.value());
    }

    fn visit_expr_index(&mut self, index: &ExprIndex) {
        if let Expr::Lit(ExprLit { lit: Lit::Str(key), .. }) = &*index.index {
            self.add_json_key(key.value());
        }
        visit::visit_expr_index(self, index);
    }

    fn visit_item_struct(&mut self, item: &ItemStruct) {
        if ["Serialize", "Deserialize"]
            .iter()
            .any(|name| attribute_option(&item.attrs, "derive", name).is_some())
        {
            for name in item.fields.iter().filter_map(|field| field.ident.as_ref()) {
                self.add_json_key(name.unraw().to_string());
            }
        }
        visit::visit_item_struct(self, item);
    }

    /// Visits the arguments of a macro or an attribute.
    fn visit_token_stream(&mut self, tokens: &TokenStream) {
        let mut tokens = tokens.clone().into_iter().peekable();

        while let Some(token) = tokens.next() {
            let is_key = matches!(tokens.peek(), Some(TokenTree::Punct(next)) if next.as_char() == ':');

            match token {
                TokenTree::Group(group) => self.visit_token_stream(&group.stream()),
                TokenTree::Literal(literal) => match Lit::new(literal) {
                    Lit::Str(key) if is_key => self.add_json_key(key.value()),
                    other => self.visit_lit(&other),
                },
                TokenTree::Ident(_) | TokenTree::Punct(_) => {}
            }
        }
    }
}

#[test]
fn words_are_found_in_macros_and_fields_but_not_in_tests() {
    let code = r#"
        fn shipped() { reply("literal", json!({ "key": "value" }), object["index"]); }
        #[derive(Deserialize)] struct Body { r#type: u8 }
        struct Private { field: u8 }
        #[test] fn test() { reply("test"); }"#;
    let mut finder = WordFinder::default();
    Source::snippet("x", "x.rs", code).shipped.iter().for_each(|item| finder.visit_item(item));

    assert_eq!(Vec::from_iter(finder.words), ["index", "key", "literal", "type", "value"]);
    assert_eq!(Vec::from_iter(finder.json_keys), ["index", "key", "type"]);
}
