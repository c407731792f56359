//! Lists the paths in the JSON of some types, by the rules of `#[derive(Serialize)]`.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

use syn::ext::IdentExt;
use syn::{Attribute, Fields, GenericArgument, LitStr, PathArguments, Token, Type, Variant};

use super::declarations::{Body, Declaration, Declarations};

/// The options of serde that this file follows, or that do not change what is written.
const KNOWN_OPTIONS: &str = "alias default deny_unknown_fields deserialize_with expecting flatten from into other rename rename_all \
                             rename_all_fields serialize_with skip skip_serializing skip_serializing_if tag transparent try_from untagged with";

pub(super) struct Listing<'a> {
    declarations: &'a Declarations,
    /// For the file and the name of a type: the path at which its fields are listed. Later uses refer to that.
    listed: BTreeMap<(&'a Path, &'a str), String>,
    text: String,
}

/// Where a type is written.
#[derive(Clone)]
struct Scope<'a> {
    file: &'a Path,
    /// The value of each type parameter, with the scope of that value.
    parameters: BTreeMap<String, (Type, Scope<'a>)>,
}

/// The options in the `#[serde(…)]` of an item. One without a value has an empty text.
struct Options(BTreeMap<String, String>);

/// How a value is written into its parent.
#[derive(Clone, Copy, PartialEq)]
enum Place {
    Value,
    /// A missing value is omitted, so it is never `null`.
    Omittable,
    /// Its fields are fields of the parent.
    Flattened,
}

impl<'a> Listing<'a> {
    pub(super) fn of(declarations: &'a Declarations, roots: &[&'a Declaration]) -> String {
        let listed = roots.iter().map(|root| ((&*root.file, &*root.name), root.name.clone())).collect();
        let mut listing = Listing { declarations, listed, text: String::new() };

        for root in roots {
            listing.text.push('\n');
            listing.add_body(&root.name, root, &Scope::of(root, &[], &Scope::at(&root.file)), Place::Value);
        }
        listing.text
    }

    fn line(&mut self, path: &str, value: &str) {
        writeln!(self.text, "{path}: {value}").unwrap();
    }

    fn add_type(&mut self, path: &str, r#type: &Type, scope: &Scope<'a>, place: Place) {
        match r#type {
            Type::Reference(inner) => self.add_type(path, &inner.elem, scope, place),
            Type::Slice(inner) => self.add_type(&format!("{path}[]"), &inner.elem, scope, Place::Value),
            Type::Array(inner) => self.add_type(&format!("{path}[]"), &inner.elem, scope, Place::Value),
            Type::Tuple(tuple) => {
                for (position, item) in tuple.elems.iter().enumerate() {
                    self.add_type(&format!("{path}[{position}]"), item, scope, Place::Value);
                }
            }
            Type::Path(named) => self.add_named(path, &named.path, scope, place),
            _ => panic!("{path} has a type that this test cannot follow"),
        }
    }

    fn add_named(&mut self, path: &str, named: &syn::Path, scope: &Scope<'a>, place: Place) {
        let segments = Vec::from_iter(named.segments.iter().map(|segment| segment.ident.to_string()));
        let name = segments.last().unwrap();
        let arguments = type_arguments(named);

        if let Some((value, outer)) = scope.parameters.get(name) {
            return self.add_type(path, value, outer, place);
        }
        if let Some(declaration) = self.declarations.find(scope.file, &segments) {
            return self.add_declared(path, declaration, &Scope::of(declaration, &arguments, scope), place);
        }

        match (name.as_str(), &arguments[..]) {
            ("Option", [inner]) => {
                if place == Place::Value {
                    self.line(path, "null");
                }
                self.add_type(path, inner, scope, place);
            }
            ("Box" | "Arc" | "Cow", [inner]) => self.add_type(path, inner, scope, place),
            ("Vec" | "BTreeSet", [item]) => self.add_type(&format!("{path}[]"), item, scope, Place::Value),
            ("BTreeMap" | "Map", [key, value]) => {
                if !matches!(key, Type::Path(key) if key.path.is_ident("String")) {
                    self.add_type(&format!("{path}{{key}}"), key, scope, Place::Value);
                }
                self.add_type(&format!("{path}{{}}"), value, scope, Place::Value);
            }
            ("String" | "str", []) => self.line(path, "string"),
            ("u8" | "u16" | "u32" | "u64" | "usize" | "i32" | "i64" | "f64", []) => self.line(path, "number"),
            ("Value", []) => self.line(path, "any"),
            (_, []) => self.line(path, name),
            _ => panic!("{path} has the generic type {name}, which this test cannot follow"),
        }
    }

    /// Lists a type at its first use, and refers to that later. The fields of a generic type depend on its arguments, so it is repeated.
    fn add_declared(&mut self, path: &str, declaration: &'a Declaration, scope: &Scope<'a>, place: Place) {
        let is_repeated = !scope.parameters.is_empty() || matches!(declaration.body, Body::Alias(_));
        let key = (&*declaration.file, &*declaration.name);

        if !is_repeated {
            if let Some(first) = self.listed.get(&key).cloned() {
                let verb = if place == Place::Flattened { "the fields of" } else { "like" };
                return self.line(path, &format!("{verb} {first}"));
            }
            if place != Place::Flattened {
                self.listed.insert(key, path.to_owned());
            }
        }
        self.add_body(path, declaration, scope, place);
    }

    fn add_body(&mut self, path: &str, declaration: &Declaration, scope: &Scope<'a>, place: Place) {
        let options = Options::of(&declaration.attributes);
        if let Some(other) = options.get("into") {
            return self.add_type(path, &syn::parse_str(other).unwrap(), scope, place);
        }

        match &declaration.body {
            Body::Alias(other) => self.add_type(path, other, scope, place),
            Body::Struct(fields) if options.has("transparent") => {
                self.add_type(path, &fields.iter().next().unwrap().ty, scope, place)
            }
            Body::Struct(fields) => self.add_fields(path, fields, options.get("rename_all"), scope),
            Body::Enum(variants) => {
                variants.iter().for_each(|variant| self.add_variant(path, variant, &options, scope))
            }
        }
    }

    fn add_variant(&mut self, path: &str, variant: &Variant, of_enum: &Options, scope: &Scope<'a>) {
        let options = Options::of(&variant.attrs);
        let usual = renamed(&variant.ident.to_string(), of_enum.get("rename_all"));
        let name = options.get("rename").unwrap_or(&usual);
        let case = options.get("rename_all").or(of_enum.get("rename_all_fields"));

        if options.has("skip") {
            return;
        }
        match (of_enum.get("tag"), &variant.fields) {
            _ if options.has("untagged") || of_enum.has("untagged") => {
                self.add_fields(path, &variant.fields, case, scope)
            }
            (None, Fields::Unit) => self.line(path, &format!("{name:?}")),
            (None, fields) => self.add_fields(&format!("{path}.{name}"), fields, case, scope),
            (Some(tag), Fields::Unit) => self.line(&format!("{path}.{tag}"), &format!("{name:?}")),
            (Some(tag), fields) => self.add_fields(&format!("{path}({tag}={name})"), fields, case, scope),
        }
    }

    fn add_fields(&mut self, path: &str, fields: &Fields, case: Option<&str>, scope: &Scope<'a>) {
        if fields.is_empty() {
            self.line(path, "no fields");
        }

        for (position, field) in fields.iter().enumerate() {
            let options = Options::of(&field.attrs);
            let place = match () {
                _ if options.has("skip") || options.has("skip_serializing") => continue,
                _ if options.has("flatten") => Place::Flattened,
                _ if options.has("skip_serializing_if") => Place::Omittable,
                _ => Place::Value,
            };

            let path = match &field.ident {
                Some(ident) if place != Place::Flattened => {
                    let usual = renamed(&ident.unraw().to_string(), case);
                    let mark = if place == Place::Omittable { "?" } else { "" };
                    format!("{path}.{}{mark}", options.get("rename").unwrap_or(&usual))
                }
                None if fields.len() > 1 => format!("{path}[{position}]"),
                _ => path.to_owned(),
            };

            match options.get("with").or(options.get("serialize_with")) {
                Some(module) if place == Place::Flattened => self.add_written_by(&path, module, scope),
                Some(function) => self.line(&path, &format!("written by {function}")),
                None => self.add_type(&path, &field.ty, scope, place),
            }
        }
    }

    /// A module that writes flattened fields by hand must be a sibling file, and declare those fields as its only struct.
    fn add_written_by(&mut self, path: &str, module: &str, scope: &Scope<'a>) {
        let file = scope.file.with_file_name(format!("{}.rs", module.trim_start_matches("super::")));
        let [fields] = self.declarations.serialized_in(&file)[..] else {
            panic!("{} must have one struct", file.display())
        };

        self.add_body(path, fields, &Scope::at(&fields.file), Place::Flattened);
    }
}

impl<'a> Scope<'a> {
    fn at(file: &'a Path) -> Scope<'a> {
        Scope { file, parameters: BTreeMap::new() }
    }

    /// The scope inside a declaration that `outer` uses with these arguments.
    fn of(declaration: &'a Declaration, arguments: &[&Type], outer: &Scope<'a>) -> Scope<'a> {
        let mut scope = Scope::at(&declaration.file);
        for (position, parameter) in declaration.generics.type_params().enumerate() {
            let value = match (arguments.get(position), &parameter.default) {
                (Some(&argument), _) => (argument.clone(), outer.clone()),
                (None, Some(default)) => (default.clone(), scope.clone()),
                (None, None) => continue,
            };
            scope.parameters.insert(parameter.ident.to_string(), value);
        }
        scope
    }
}

impl Options {
    fn of(attributes: &[Attribute]) -> Options {
        let mut options = BTreeMap::new();
        for attribute in attributes.iter().filter(|attribute| attribute.path().is_ident("serde")) {
            let parsed = attribute.parse_nested_meta(|option| {
                let name = option.path.require_ident()?.to_string();
                assert!(
                    KNOWN_OPTIONS.split(' ').any(|known| known == name),
                    "teach this test the option `{name}` of serde"
                );

                let value = if option.input.peek(Token![=]) {
                    option.value()?.parse::<LitStr>()?.value()
                } else {
                    String::new()
                };
                options.insert(name, value);
                Ok(())
            });
            parsed.expect("the options of serde");
        }
        Options(options)
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }
}

fn type_arguments(path: &syn::Path) -> Vec<&Type> {
    let PathArguments::AngleBracketed(list) = &path.segments.last().unwrap().arguments else {
        return Vec::new();
    };

    list.args
        .iter()
        .filter_map(|argument| if let GenericArgument::Type(r#type) = argument { Some(r#type) } else { None })
        .collect()
}

/// Applies `rename_all` to the name of a field or a variant.
fn renamed(name: &str, case: Option<&str>) -> String {
    match case {
        None => name.to_owned(),
        Some("lowercase") => name.to_lowercase(),
        Some("camelCase") => {
            let joined = String::from_iter(name.split('_').map(|word| word[..1].to_uppercase() + &word[1..]));
            joined[..1].to_lowercase() + &joined[1..]
        }
        Some(other) => panic!("teach this test the case {other}"),
    }
}
