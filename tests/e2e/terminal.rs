//! `tanist top` in a real terminal: it draws, and gives the terminal back.

use std::io::{ErrorKind, Read, Write};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};

use crate::harness::{TestCluster, wait_until};

/// To the other screen, and back from it.
const TAKEN: &str = "\x1b[?1049h";
const GIVEN_BACK: &str = "\x1b[?1049l";

/// Opens `top`, waits until it says who leads, and quits.
pub async fn top_shows_who_leads(cluster: &TestCluster) {
    let document = cluster.stage.document();
    let binary = cluster.stage.plan.binary.display();
    let top = format!("stty rows 24 cols 80; exec '{binary}' --api {} top", document.api.join(","));
    // `script` makes a terminal of its own for what it runs.
    let mut command = Command::new("script");
    command.args(["-qec", &top, "/dev/null"]).env("TERM", "xterm").env_remove("LC_ALL");
    let mut shell = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let seen = Arc::new(Mutex::new(String::new()));
    let (mut out, into) = (shell.stdout.take().unwrap(), seen.clone());
    let reader = std::thread::spawn(move || {
        let mut piece = [0u8; 4096];
        loop {
            match out.read(&mut piece) {
                Ok(n @ 1..) => into.lock().unwrap().push_str(&String::from_utf8_lossy(&piece[..n])),
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Ok(_) | Err(_) => return,
            }
        }
    });
    let has = |text: &str| seen.lock().unwrap().contains(text);
    wait_until(|| has("Writable. ") || reader.is_finished(), "the first answer of top").await;
    assert!(has(TAKEN) && has("Primary n") && !has(GIVEN_BACK), "{:?}", seen.lock().unwrap());
    shell.stdin.as_mut().unwrap().write_all(b"q").unwrap();
    assert!(shell.wait().unwrap().success());
    reader.join().unwrap();
    assert!(has(GIVEN_BACK), "the terminal was not given back");
}
