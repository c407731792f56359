//! `node checksystem`: checks that the kernel has the version and the modules that the rules need. The output follows that of calicoctl.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use crate::environment::Environment;
use crate::environment::offline::TriedModule;
use crate::exit::{CommandError, ExitStatus};

/// The oldest kernel with all nftables features that the rules use.
const KERNEL_MIN: (u32, u32) = (5, 13);
/// The kernel modules, and their options in the configuration of the kernel.
const MODULES: [(&str, &str); 5] = [
    ("nf_tables", "CONFIG_NF_TABLES"),
    ("nf_conntrack", "CONFIG_NF_CONNTRACK"),
    ("nft_ct", "CONFIG_NFT_CT"),
    ("nft_log", "CONFIG_NFT_LOG"),
    ("nft_reject", "CONFIG_NFT_REJECT"),
];

/// What is known about the modules of the kernel.
struct Kernel {
    release: String,
    /// Lists of module files and of loaded modules.
    modules: String,
    /// Lines such as `CONFIG_NF_TABLES=m`.
    config: String,
}

pub(super) fn run(config: Option<&Path>, env: &mut Environment) -> Result<ExitStatus, CommandError> {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let release = read("/proc/sys/kernel/osrelease").trim().to_string();
    let folder = format!("/lib/modules/{release}");
    let lists =
        [format!("{folder}/modules.dep"), format!("{folder}/modules.builtin"), "/proc/modules".to_string()];
    let config = match config {
        Some(path) => {
            fs::read_to_string(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?
        }
        None => read(&format!("/boot/config-{release}")) + &running_config(),
    };
    let loaded = fs::read_dir("/sys/module").into_iter().flatten().flatten();
    let loaded = loaded.map(|module| format!("{}\n", module.file_name().display())).collect::<String>();
    let kernel = Kernel { modules: lists.map(|path| read(&path)).concat() + &loaded, release, config };

    let (text, is_complete) = report(&kernel);
    let tried = (env.offline.try_modules)();
    env.console.note_json(|| data(&kernel, &tried));
    let (tried, all_work) = report_tried(tried);
    env.console.out(&(text + &tried));
    if !is_complete || !all_work {
        return Err("system doesn't meet one or more minimum systems requirements to run Calico".into());
    }
    env.console.out("System meets minimum system requirements to run Calico!\n");
    Ok(ExitStatus::Success)
}

/// The fields of `--json`.
fn data(kernel: &Kernel, tried: &Result<Vec<TriedModule>, String>) -> Value {
    let modules = MODULES.map(|(module, option)| (module, kernel.has(module, option)));
    let problems = match tried {
        Ok(modules) => modules.iter().flat_map(|module| &module.problem).collect(),
        Err(problem) => vec![problem],
    };

    json!({
        "kernel": kernel.release,
        "isKernelSupported": kernel.is_at_least(KERNEL_MIN),
        "modules": Value::from_iter(modules),
        "problems": problems,
    })
}

/// The configuration that the running kernel contains. Empty if it has none.
fn running_config() -> String {
    let output = Command::new("zcat").arg("/proc/config.gz").output();
    output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default()
}

/// The result of each check, and whether all succeeded.
fn report(kernel: &Kernel) -> (String, bool) {
    let is_new = kernel.is_at_least(KERNEL_MIN);
    let mut text = format!("Checking kernel version...\n{}", line(&kernel.release, is_new));
    text += "Checking kernel modules...\n";
    let mut has_all_modules = true;
    for (module, option) in MODULES {
        let found = kernel.has(module, option);
        if !found {
            text +=
                &format!("WARNING: Unable to detect the {module} module as Loaded/Builtin module or lsmod\n");
            has_all_modules = false;
        }
        text += &line(module, found);
    }
    (text, has_all_modules && is_new)
}

/// Reports the attempts to really use each module, and whether all succeeded. A module that is listed may still not load, for example after
/// an upgrade of the kernel without a reboot.
fn report_tried(tried: Result<Vec<TriedModule>, String>) -> (String, bool) {
    let modules = tried.unwrap_or_else(|problem| vec![TriedModule { name: "nft", problem: Some(problem) }]);
    let mut text = "Trying the rules of the firewall...\n".to_string();
    for TriedModule { name, problem } in &modules {
        text.extend(problem.iter().map(|problem| format!("WARNING: {problem}\n")));
        text += &line(name, problem.is_none());
    }
    (text, modules.iter().all(|module| module.problem.is_none()))
}

fn line(name: &str, ok: bool) -> String {
    format!("\t\t{name:<20}\t\t\t\t\t{}\n", if ok { "OK" } else { "FAIL" })
}

impl Kernel {
    fn is_at_least(&self, (major, minor): (u32, u32)) -> bool {
        let mut numbers = self.release.split(['.', '-']).map_while(|number| number.parse::<u32>().ok());
        (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0)) >= (major, minor)
    }

    /// A module can be loaded, a file, or a part of the kernel.
    fn has(&self, module: &str, option: &str) -> bool {
        let words = self.modules.split([' ', '\n', '/', ':']);
        let is_listed = words.filter_map(|word| word.split('.').next()).any(|word| word == module);
        let enabled = [format!("{option}=y"), format!("{option}=m")];
        is_listed || self.config.lines().any(|line| enabled.iter().any(|enabled| line == enabled))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modules_are_found_in_lists_and_in_the_configuration() {
        let complete = Kernel {
            release: "6.1.0-18-amd64".to_string(),
            modules:
                "kernel/net/netfilter/nf_tables.ko: kernel/lib/x.ko\nkernel/net/netfilter/nft_ct.ko.xz:\n\
                      nf_conntrack 172032 1 - Live 0x0\nnft_log\n"
                    .to_string(),
            config: "CONFIG_NFT_REJECT=y\n".to_string(),
        };
        let (text, is_complete) = report(&complete);
        assert!(is_complete, "{text}");
        assert!(
            text.starts_with("Checking kernel version...\n\t\t6.1.0-18-amd64      \t\t\t\t\tOK\n"),
            "{text}"
        );
        let old = Kernel { release: "5.4.0".to_string(), config: String::new(), ..complete };
        let (text, is_complete) = report(&old);
        assert!(!is_complete && text.contains("\t\t5.4.0               \t\t\t\t\tFAIL\n"), "{text}");
        assert!(text.contains("Unable to detect the nft_reject module"), "{text}");
    }
}
