//! An S3 server on the loopback interface, and the search for leaks of its secret key.

use std::fs::{self, File};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use serde_json::json;
use test_support::free_port;

use super::commands::{SECRET, create_certificate, limited, stdout, write_private};
use super::repository::Repository;
use crate::harness::wait_until;

const DIR: &str = "seaweedfs";
const SERVICES: [&str; 4] = ["master", "volume", "filer", "s3"];
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

pub struct S3Server {
    dir: PathBuf,
    process: Child,
    /// The HTTP and gRPC ports of each of `SERVICES`.
    ports: [(u16, u16); 4],
}

impl Drop for S3Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        // SeaweedFS always creates these sockets in `/tmp`.
        for (service, (_, grpc)) in SERVICES.into_iter().zip(self.ports) {
            let _ = fs::remove_file(format!("/tmp/seaweedfs-{service}-grpc-{grpc}.sock"));
        }
    }
}

impl S3Server {
    /// The path of `weed`, which is installed if necessary.
    pub fn program() -> Option<String> {
        let path = stdout(&mut Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../tools/seaweedfs")));
        if path.is_empty() {
            test_support::skip("backups in S3", "SeaweedFS requires micromamba");
            return None;
        }
        Some(path)
    }

    pub async fn start(program: &str, parent: &Path) -> Self {
        let dir = parent.join(DIR);
        fs::create_dir(&dir).unwrap();
        create_certificate(&dir);
        let keys = json!([{ "accessKey": "test", "secretKey": SECRET }]);
        let user =
            json!({ "name": "test", "credentials": keys, "actions": ["Admin", "Read", "Write", "List"] });
        write_private(&dir.join("s3.json"), &json!({ "identities": [user] }).to_string());

        let options = "-logtostderr server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false \
            -master.volumeSizeLimitMB=256 -volume.max=50 -filer.localSocket=filer.sock -s3 -s3.config=s3.json \
            -s3.localSocket=s3.sock -s3.port.iceberg=0 -s3.cert.file=cert.pem -s3.key.file=key.pem";
        let (mut weed, log) = (Command::new(program), File::create(dir.join("log")).unwrap());
        weed.args(options.split(' '))
            .env_clear()
            .current_dir(&dir)
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        let ports = SERVICES.map(|service| {
            let (http, grpc) = (free_port(), free_port());
            weed.args([format!("-{service}.port={http}"), format!("-{service}.port.grpc={grpc}")]);
            (http, grpc)
        });
        let server = Self { dir, process: weed.spawn().unwrap(), ports };
        let [(master, grpc), .., (s3, _)] = ports;
        wait_until(|| TcpStream::connect(("127.0.0.1", s3)).is_ok(), "the S3 server").await;
        let create =
            format!("echo s3.bucket.create -name backups | \"$0\" shell -master=127.0.0.1:{master}.{grpc}");
        stdout(limited("/bin/sh").args(["-c", &create, program]).env_clear().current_dir(&server.dir));
        server
    }

    /// The repository, accessed with `secret`. The files of an earlier call are overwritten.
    pub fn repository(&self, secret: &str) -> Repository {
        let (credentials, config) = (self.dir.join("credentials"), self.dir.join("repository.conf"));
        let (endpoint, ca) =
            (format!("localhost:{}", self.ports[3].0), format!("{}/cert.pem", self.dir.display()));
        write_private(&credentials, &format!("AWS_ACCESS_KEY_ID=test\nAWS_SECRET_ACCESS_KEY={secret}\n"));
        let options = format!(
            "[global]\nrepo1-type=s3\nrepo1-path=/shop\nrepo1-s3-bucket=backups\nrepo1-s3-region=us-east-1\n\
             repo1-s3-endpoint={endpoint}\nrepo1-s3-uri-style=path\nrepo1-storage-ca-file={ca}\n\
             repo1-s3-key=test\nrepo1-s3-key-secret={secret}\n"
        );
        write_private(&config, &options);
        let address =
            format!("s3://backups/shop?region=us-east-1&endpoint={endpoint}&uri_style=path&ca_file={ca}");
        Repository { address, credentials_file: Some(credentials), key_file: None, config }.encrypted()
    }
}

/// Runs `test`. The secret key must be in no sampled command line of a descendant process, and afterward in no file
/// below `dir` except private pgBackRest configurations. That covers the logs and the state stores.
pub async fn assert_keeps_the_secret(dir: &Path, test: impl Future<Output = ()>) {
    let (running, ended) = mpsc::channel::<()>();
    let sampler = std::thread::spawn(move || {
        let mut saw_pgbackrest = false;
        while ended.recv_timeout(SAMPLE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            for pid in guard::tree::family(std::process::id().try_into().unwrap()) {
                let title = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
                assert!(!title.contains(SECRET), "{title}");
                saw_pgbackrest |= title.contains("archive-push");
            }
        }
        saw_pgbackrest
    });
    test.await;
    drop(running);
    assert!(sampler.join().unwrap(), "no sample included pgBackRest");
    for file in stdout(limited("grep").args(["-rlF", "--exclude-dir", DIR, SECRET]).arg(dir)).lines() {
        let mode = fs::metadata(file).unwrap().permissions().mode() & 0o777;
        assert!(
            file.ends_with("/pgbackrest.conf") && mode == 0o600,
            "{file} (mode {mode:o}) has the secret key"
        );
    }
}
