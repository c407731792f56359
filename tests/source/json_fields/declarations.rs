//! Reads the structs, enums and aliases of the source tree, and finds the one that a name in some file stands for.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use appliance_tests::tree::{self, root};
use syn::parse::{ParseStream, Parser};
use syn::{
    Attribute, Expr, Field, Fields, FieldsNamed, Generics, Ident, Item, ItemEnum, ItemStruct, LitStr, Token,
    Type, UseTree, Variant, parse_quote,
};

/// The folders of the crates whose types are sent.
const CRATES: [(&str, &str); 5] = [
    ("appliance_analysis", "resources/analysis/src"),
    ("appliance_planner", "resources/planner/src"),
    ("appliance_protocol", "resources/protocol/src"),
    ("appliance_resources", "resources/src"),
    ("appliance_cli", "cli/src"),
];

/// A file without any of these words declares no type that is sent.
const MARKS: [&str; 4] = ["Serialize", "object!", "string_enum!", "pub type"];

#[derive(Default)]
pub(super) struct Declarations {
    all: Vec<Declaration>,
    /// For a file and a name that it imports: the path of that `use`.
    imports: BTreeMap<(PathBuf, String), Vec<String>>,
}

/// A type that derives `Serialize`, or an alias.
pub(super) struct Declaration {
    pub(super) name: String,
    /// The path from the root of the workspace.
    pub(super) file: PathBuf,
    pub(super) attributes: Vec<Attribute>,
    pub(super) generics: Generics,
    pub(super) body: Body,
}

pub(super) enum Body {
    Struct(Fields),
    Enum(Vec<Variant>),
    Alias(Box<Type>),
}

impl Declarations {
    pub(super) fn read(folders: &[&str]) -> Declarations {
        let mut declarations = Declarations::default();
        for path in tree::files() {
            let file = path.strip_prefix(root()).unwrap();
            if file.extension().is_none_or(|extension| extension != "rs")
                || !folders.iter().any(|folder| file.starts_with(folder))
            {
                continue;
            }

            let text = fs::read_to_string(&path).expect("read a source file");
            if MARKS.iter().any(|mark| text.contains(mark)) {
                let items = syn::parse_file(&text).expect("valid Rust").items;
                items.into_iter().for_each(|item| declarations.add(file, item));
            }
        }
        declarations
    }

    /// The structs and enums below a folder, or in a file.
    pub(super) fn serialized_in(&self, folder: impl AsRef<Path>) -> Vec<&Declaration> {
        let is_wanted =
            |found: &&Declaration| found.file.starts_with(&folder) && !matches!(found.body, Body::Alias(_));

        self.all.iter().filter(is_wanted).collect()
    }

    /// The declaration that a path in `file` names. `None` for a type of another project, and for one that implements `Serialize` by hand.
    ///
    /// Re-exports are not followed. Of several types with one name, this takes the one whose file matches most of the imported path.
    pub(super) fn find(&self, file: &Path, written: &[String]) -> Option<&Declaration> {
        let path = match self.imports.get(&(file.to_owned(), written[0].clone())) {
            Some(imported) => [&imported[..], &written[1..]].concat(),
            None => written.to_vec(),
        };
        let (name, modules) = path.split_last()?;
        let mut candidates = Vec::from_iter(self.all.iter().filter(|found| found.name == *name));

        let Some(first) = modules.first() else {
            return candidates.into_iter().find(|found| found.file == file);
        };
        let is_relative = ["crate", "super", "self"].contains(&first.as_str());
        let (_, folder) = CRATES
            .iter()
            .find(|(name, folder)| if is_relative { file.starts_with(folder) } else { name == first })?;
        candidates.retain(|found| found.file.starts_with(folder));

        let score = |found: &Declaration| {
            let parts = found.file.with_extension("");
            let named =
                parts.iter().filter(|part| modules.iter().any(|module| *part == module.as_str())).count();
            (named, first == "super" && found.file.parent() == file.parent())
        };
        let best = candidates.iter().map(|found| score(found)).max()?;
        candidates.retain(|found| score(found) == best);

        assert_eq!(
            candidates.len(),
            1,
            "several types are named {name}; import it by its own module in {}",
            file.display()
        );
        candidates.pop()
    }

    fn add(&mut self, file: &Path, item: Item) {
        let (name, attributes, generics, body) = match item {
            Item::Struct(item) if derives_serialize(&item.attrs) => {
                (item.ident, item.attrs, item.generics, Body::Struct(item.fields))
            }
            Item::Enum(item) if derives_serialize(&item.attrs) => {
                (item.ident, item.attrs, item.generics, Body::Enum(item.variants.into_iter().collect()))
            }
            Item::Type(item) => (item.ident, item.attrs, item.generics, Body::Alias(item.ty)),
            Item::Use(item) => return self.add_imports(file, Vec::new(), &item.tree),
            Item::Macro(item) => return expand(item.mac).into_iter().for_each(|item| self.add(file, item)),
            _ => return,
        };
        self.all.push(Declaration {
            name: name.to_string(),
            file: file.to_owned(),
            attributes,
            generics,
            body,
        });
    }

    fn add_imports(&mut self, file: &Path, mut path: Vec<String>, tree: &UseTree) {
        let (last, alias) = match tree {
            UseTree::Path(tree) => {
                path.push(tree.ident.to_string());
                return self.add_imports(file, path, &tree.tree);
            }
            UseTree::Group(group) => {
                return group.items.iter().for_each(|tree| self.add_imports(file, path.clone(), tree));
            }
            UseTree::Glob(_) => return,
            UseTree::Name(name) => (&name.ident, None),
            UseTree::Rename(rename) => (&rename.ident, Some(rename.rename.to_string())),
        };

        if last != "self" {
            path.push(last.to_string());
        }
        self.imports.insert((file.to_owned(), alias.unwrap_or_else(|| path[path.len() - 1].clone())), path);
    }
}

fn derives_serialize(attributes: &[Attribute]) -> bool {
    let mut lists = attributes.iter().filter_map(|attribute| attribute.meta.require_list().ok());

    lists.any(|list| list.path.is_ident("derive") && list.tokens.to_string().contains("Serialize"))
}

/// The types that the two macros of `resources/src/schema/field_type.rs` declare.
fn expand(call: syn::Macro) -> Vec<Item> {
    let parse_item = match call.path.segments.last().unwrap().ident.to_string().as_str() {
        "object" => parse_object,
        "string_enum" => parse_string_enum,
        _ => return Vec::new(),
    };
    let parse_all = |input: ParseStream<'_>| {
        std::iter::from_fn(|| (!input.is_empty()).then(|| parse_item(input))).collect()
    };

    parse_all.parse2(call.tokens).expect("the syntax of the macro")
}

fn parse_object(input: ParseStream<'_>) -> syn::Result<Item> {
    input.call(Attribute::parse_outer)?;
    input.parse::<Token![pub]>()?;
    input.parse::<Token![struct]>()?;
    let name: Ident = input.parse()?;

    let content;
    syn::braced!(content in input);
    let mut fields = Vec::from_iter(content.parse_terminated(parse_field, Token![,])?);

    // `and PATH => { FIELDS }` adds fields in Rust's own syntax.
    if input.peek(Ident) {
        input.parse::<Ident>()?;
        input.parse::<syn::Path>()?;
        input.parse::<Token![=>]>()?;
        fields.extend(input.parse::<FieldsNamed>()?.named);
    }

    let item: ItemStruct = parse_quote!(#[derive(Serialize)] struct #name { #(#fields),* });
    Ok(item.into())
}

/// Reads `"name" => field: Type`, and skips the `as SHAPE` after it.
fn parse_field(input: ParseStream<'_>) -> syn::Result<Field> {
    let attributes = input.call(Attribute::parse_outer)?;
    let name: LitStr = input.parse()?;
    input.parse::<Token![=>]>()?;
    let field = input.call(Field::parse_named)?;

    if input.parse::<Option<Token![as]>>()?.is_some() {
        input.parse::<Expr>()?;
    }
    Ok(parse_quote!(#(#attributes)* #[serde(rename = #name, skip_serializing_if = "is_omitted")] #field))
}

fn parse_string_enum(input: ParseStream<'_>) -> syn::Result<Item> {
    let mut item: ItemEnum = input.parse()?;
    item.attrs.push(parse_quote!(#[derive(Serialize)]));

    // `or MISSING` only concerns the schema.
    while input.peek(Ident) {
        input.parse::<Ident>()?;
    }
    Ok(item.into())
}
