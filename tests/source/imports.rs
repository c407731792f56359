//! Which source file of a crate imports which, read from the text of the files.
//!
//! Follows `crate::`, `super::`, `self::` and the names of child modules, also through re-exports. Tests at the end
//! of a file and files that are compiled only for tests are left out.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs;
use std::path::Path;

/// A module path below the crate's root, which is the empty path.
type Module = Vec<String>;

/// The files of one crate, by module.
pub(crate) struct Crate {
    files: BTreeMap<Module, Source>,
}

struct Source {
    /// Every path that the file names, as written.
    paths: Vec<Vec<String>>,
    /// Names that the file makes available from elsewhere with `pub use`.
    reexports: BTreeMap<String, Vec<String>>,
}

impl Crate {
    /// Reads all files below a `src` folder.
    pub(crate) fn read(source_folder: &Path, files: &[std::path::PathBuf]) -> Crate {
        let mut texts = BTreeMap::new();
        for file in files.iter().filter(|file| file.extension().is_some_and(|extension| extension == "rs")) {
            let Ok(relative) = file.strip_prefix(source_folder) else { continue };
            let mut module: Module =
                relative.with_extension("").iter().map(|part| part.to_string_lossy().into_owned()).collect();
            if module.last().is_some_and(|last| ["mod", "lib", "main"].contains(&last.as_str())) {
                module.pop();
            }
            texts.insert(module, without_comments(&fs::read_to_string(file).expect("read a source file")));
        }
        let test_only: Vec<Module> =
            texts.iter().flat_map(|(module, text)| test_modules(module, text)).collect();
        texts.retain(|module, _| !test_only.iter().any(|test| module.starts_with(test)));
        Crate { files: texts.into_iter().map(|(module, text)| (module, Source::parse(&text))).collect() }
    }

    /// Cycles between the files and folders in one folder, each as the shortest way around. A module and the modules below it may
    /// use each other.
    pub(crate) fn cycles(&self) -> Vec<String> {
        let mut imports: BTreeMap<&[String], BTreeSet<&[String]>> = BTreeMap::new();
        for (module, source) in &self.files {
            for imported in source.paths.iter().filter_map(|path| self.resolve(module, path)) {
                if let Some(depth) = module.iter().zip(imported).position(|(one, other)| one != other) {
                    imports.entry(&module[..=depth]).or_default().insert(&imported[..=depth]);
                }
            }
        }
        let mut reported = BTreeSet::new();
        let cycles = imports.keys().filter_map(|start| shortest_cycle(start, &imports));
        cycles
            .filter(|cycle| reported.insert(cycle.iter().copied().collect::<BTreeSet<_>>()))
            .map(|cycle| cycle.iter().map(|module| module.join("::")).collect::<Vec<_>>().join(" -> "))
            .collect()
    }

    /// The files in one top folder that import something from another one.
    pub(crate) fn importers(&self, folder: &str, of_folder: &str) -> Vec<String> {
        let is_in = |module: &Module, folder: &str| module.first().is_some_and(|top| top == folder);

        let importers = self.files.iter().filter(|(module, source)| {
            let mut imported = source.paths.iter().filter_map(|path| self.resolve(module, path));
            is_in(module, folder) && imported.any(|other| is_in(other, of_folder))
        });
        importers.map(|(module, _)| module.join("::")).collect()
    }

    /// The file that defines what `path` names when it stands in `module`.
    fn resolve(&self, module: &Module, path: &[String]) -> Option<&Module> {
        let mut target: Module = match path.first()?.as_str() {
            "crate" => Vec::new(),
            "super" | "self" => module.clone(),
            child if self.files.contains_key(&[&module[..], &[child.to_owned()]].concat()) => module.clone(),
            _ => return None,
        };
        for (position, name) in path.iter().enumerate() {
            match name.as_str() {
                "crate" | "self" => continue,
                "super" => {
                    target.pop();
                    continue;
                }
                _ => {}
            }
            let child = [&target[..], std::slice::from_ref(name)].concat();
            if self.files.contains_key(&child) {
                target = child;
                continue;
            }
            if let Some(source) = self.files.get(&target).and_then(|file| file.reexports.get(name)) {
                let full = [source, &path[position + 1..]].concat();
                return self.resolve(&target, &full);
            }
            break;
        }
        self.files.get_key_value(&target).map(|(module, _)| module)
    }
}

impl Source {
    fn parse(text: &str) -> Source {
        let mut source = Source { paths: Vec::new(), reexports: BTreeMap::new() };
        let mut rest = text;
        while let Some(start) = rest.find(|c: char| c.is_ascii_alphabetic() || c == '_') {
            let word_end = rest[start..].find(|c: char| !is_word(c)).map_or(rest.len(), |end| start + end);
            let before = &rest[..start];
            let is_path_start = !before.ends_with("::") && rest[word_end..].starts_with("::");
            if !is_path_start {
                rest = &rest[word_end..];
                continue;
            }
            let statement =
                text[..text.len() - rest.len() + start].rsplit([';', '}', '{', ']']).next().unwrap_or("");
            let mut paths = Vec::new();
            let length = expand(&rest[start..], &[], &mut paths);
            if statement.trim_start().starts_with("pub") && statement.trim_end().ends_with("use") {
                let named = paths.into_iter().filter_map(|path| Some((path.last()?.clone(), path)));
                source.reexports.extend(named);
            } else {
                source.paths.append(&mut paths);
            }
            rest = &rest[start + length..];
        }
        source
    }
}

/// Adds every path of a use tree such as `a::{b, c::d}`, and returns the length of the tree in bytes.
fn expand(text: &str, prefix: &[String], paths: &mut Vec<Vec<String>>) -> usize {
    let mut path = prefix.to_vec();
    let mut position = 0;
    loop {
        let name = text[position..].split(|c| !is_word(c)).next().unwrap_or("");
        position += name.len();
        if !name.is_empty() {
            path.push(name.to_owned());
        }
        match text[position..].strip_prefix("::") {
            Some(after) if after.starts_with('{') => {
                position += 3;
                while !text[position..].starts_with('}') && position < text.len() {
                    if text[position..].starts_with(is_word) {
                        position += expand(&text[position..], &path, paths);
                    } else {
                        position += text[position..].chars().next().map_or(0, char::len_utf8);
                    }
                }
                return position + 1;
            }
            Some(after) if after.starts_with(is_word) => position += 2,
            _ => {
                paths.push(path);
                return position;
            }
        }
    }
}

fn is_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// The code without comments and without the tests at its end.
fn without_comments(text: &str) -> String {
    let code = text.lines().take_while(|line| !line.ends_with("mod tests {"));
    code.map(|line| line.split("//").next().unwrap_or_default()).collect::<Vec<_>>().join("\n")
}

/// Modules in files of their own that this file declares for tests only.
fn test_modules(module: &Module, text: &str) -> Vec<Module> {
    let text = text.replace("any(test, feature = \"testing\")", "test");
    let declarations = text.split("#[cfg(test)]").skip(1);
    let names = declarations.filter_map(|after| {
        let (declaration, _) = after.trim_start().split_once(';')?;
        let (_, name) = declaration.split_once("mod ")?;
        name.chars().all(is_word).then(|| name.to_owned())
    });
    names.map(|name| [&module[..], &[name]].concat()).collect()
}

/// The shortest way from a module over its imports back to itself.
fn shortest_cycle<'a>(
    start: &'a [String],
    imports: &BTreeMap<&'a [String], BTreeSet<&'a [String]>>,
) -> Option<Vec<&'a [String]>> {
    let mut previous: BTreeMap<&[String], &'a [String]> = BTreeMap::new();
    let mut queue = VecDeque::from([start]);
    while let Some(module) = queue.pop_front() {
        for &imported in imports.get(module).into_iter().flatten() {
            if imported == start {
                let mut cycle = vec![start, module];
                while cycle.last() != Some(&start) {
                    cycle.push(previous[cycle[cycle.len() - 1]]);
                }
                cycle.reverse();
                return Some(cycle);
            }
            if !previous.contains_key(imported) {
                previous.insert(imported, module);
                queue.push_back(imported);
            }
        }
    }
    None
}
