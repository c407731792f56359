//! The script of `make demo`, which the README offers to a new user.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use appliance_tests::netns::Namespace;
use appliance_tests::prerequisites;
use appliance_tests::process::KillOnDrop;
use appliance_tests::tree::root;

const SCRIPT: &str = "tests/demo/run";
const NODES: usize = 3;

/// The time limit for a demo at a terminal, in seconds.
const TIME_LIMIT: &str = "400";

/// What the four scenes print, in this order.
const SCENES: &[&str] = &[
    "1. Protect the hosts",
    "client# connect db1 5432\nConnected",
    "Unchanged: 22/tcp (SSH), 80/tcp",
    "✓ Protected web1",
    "✓ Protected web2",
    "✓ Protected db1",
    "2. Allow by label",
    "✓ Allowed 5432/tcp from role=web to role=db",
    "web2# connect db1 5432\nConnected",
    "role=web (2 hosts)",
    "3. See why a connection is denied",
    "client# connect db1 5432\nNo answer",
    "To allow 5432/tcp from 10.0.0.9",
    "✗ Denied at db1: no rule allows it.",
    "4. Lock yourself out, and get back in",
    "✓ Protected db1 (on trial)",
    "client# connect db1 22\nNo answer",
    "client# connect db1 22\nConnected",
];

const END: &str = "The demo has ended.";
const PROMPT: &str = "web1# ";

#[test]
fn demo_shows_four_scenes_and_ends_without_a_terminal() {
    prerequisites::check();

    let real_host = Namespace::new("real");
    let mut command = real_host.command(&root().join(SCRIPT).display().to_string());
    command.arg(prerequisites::appliance()).env("LC_ALL", "C.UTF-8").env("NO_COLOR", "1");
    let output = command.output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{printed}{}", String::from_utf8_lossy(&output.stderr));

    let mut rest = printed.as_str();
    for &text in SCENES {
        rest = rest.split_once(text).unwrap_or_else(|| panic!("{text:?} is missing in:\n{printed}")).1;
    }
    assert!(rest.contains(END) && !rest.contains("http://"), "{printed}");
    assert_eq!(real_host.shell("nft list ruleset"), "");
    assert_eq!(real_host.shell("ip -oneline link | grep -v ': lo:' || true"), "");
}

#[test]
fn demo_leaves_a_shell_and_the_web_page_at_a_terminal() {
    let mut demo = Demo::start();

    demo.read_until("http://");
    let address = demo.read_until("/#secret=");
    assert!(address.starts_with("127.0.0.1:"), "{address}");
    let page = front_page(&address);
    assert!(page.contains("200 OK") && page.contains("<html"), "{page}");

    demo.read_until(PROMPT);
    let status = demo.run("appliance status --all");
    assert!(status.matches("● protected").count() == NODES && !status.contains("Problem"), "{status}");
    let denied = demo.run("on client connect db1 5432");
    assert!(denied.contains("No answer from db1"), "{denied}");
    demo.run("appliance allow 5432/tcp --from 10.0.0.9 --to db1 --wait");
    let allowed = demo.run("on client connect db1 5432");
    assert!(allowed.contains("Connected to db1"), "{allowed}");

    let touched = demo.run(&format!("touch {}", root().join("Makefile").display()));
    assert!(touched.contains("Read-only file system"), "{touched}");

    demo.press("exit\n");
    demo.read_until(END);
    assert_eq!(demo.exit_code(), Some(0));
    assert!(TcpStream::connect(address.as_str()).is_err(), "the web page has outlived the demo");
}

#[test]
fn ctrl_c_ends_the_demo() {
    let mut demo = Demo::start();

    demo.read_until("Connected to db1");
    demo.press("\x03");

    demo.read_until(END);
    assert_eq!(demo.exit_code(), Some(130));
}

/// The response to `GET /`, with its header.
fn front_page(address: &str) -> String {
    let mut stream = TcpStream::connect(address).expect("connect to the web page");
    let request = format!("GET / HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).expect("send the request");

    let mut response = String::new();
    stream.read_to_string(&mut response).expect("read the response");
    response
}

/// The demo in a terminal, which the program `script` provides.
struct Demo {
    process: KillOnDrop,
}

impl Demo {
    fn start() -> Demo {
        prerequisites::check();

        let mut command = Command::new("timeout");
        command.args([TIME_LIMIT, "script", "--quiet", "--return", "--command"]);
        command.args(["exec \"$DEMO\" \"$BINARY\"", "/dev/null"]);
        command.env("DEMO", root().join(SCRIPT)).env("BINARY", prerequisites::appliance());
        command.envs([("SHELL", "/bin/sh"), ("TERM", "xterm"), ("LC_ALL", "C.UTF-8"), ("NO_COLOR", "1")]);

        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("start the demo");
        Demo { process: KillOnDrop(child) }
    }

    /// Types a command into the shell, and returns the output before the next prompt.
    fn run(&mut self, command: &str) -> String {
        self.press(&format!("{command}\n"));
        self.read_until(PROMPT)
    }

    fn press(&mut self, keys: &str) {
        let input = self.process.0.stdin.as_mut().expect("a piped standard input");
        input.write_all(keys.as_bytes()).expect("write to the terminal");
    }

    /// Waits for a text, and returns the output before it.
    fn read_until(&mut self, text: &str) -> String {
        let output = self.process.0.stdout.as_mut().expect("a piped standard output");

        let mut printed: Vec<u8> = Vec::new();
        while !printed.ends_with(text.as_bytes()) {
            let mut byte = [0_u8; 1];
            let is_read = output.read_exact(&mut byte).is_ok();
            assert!(is_read, "the demo ended before {text:?}:\n{}", String::from_utf8_lossy(&printed));
            printed.push(byte[0]);
        }

        String::from_utf8_lossy(&printed[..printed.len() - text.len()]).into_owned()
    }

    fn exit_code(&mut self) -> Option<i32> {
        // `wait` would close the input first, which `script` passes on as Ctrl-D.
        let _input = self.process.0.stdin.take();
        self.process.0.wait().expect("wait for the demo").code()
    }
}
