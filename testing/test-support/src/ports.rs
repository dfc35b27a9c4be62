//! Reserves loopback ports with `tools/reserve-ports`, which the tests in other languages use too.

use std::ops::Range;
use std::process::Command;

use os::sync::Mutex;

/// Single ports are reserved this many at a time.
const BATCH: u16 = 10;

/// Reserves one port.
pub fn free_port() -> u16 {
    static UNUSED: Mutex<Range<u16>> = Mutex::new(0..0);
    let mut unused = UNUSED.lock();
    if unused.is_empty() {
        let first = reserve_ports(BATCH);
        *unused = first..first + BATCH;
    }
    unused.next().expect("the range was refilled")
}

/// Reserves `count` consecutive ports, and returns the first.
pub fn reserve_ports(count: u16) -> u16 {
    let tool = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tools/reserve-ports");
    let output = Command::new(tool).arg(count.to_string()).output().expect("the tool is executable");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim().parse().expect("the tool prints a port")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chosen_port_is_reserved_before_its_server_listens() {
        let threads = [(); 8].map(|()| std::thread::spawn(|| reserve_ports(5)));
        let mut firsts = threads.map(|thread| thread.join().unwrap());
        firsts.sort_unstable();
        assert!(firsts.windows(2).all(|pair| pair[0] + 5 <= pair[1]), "{firsts:?}");
    }
}
