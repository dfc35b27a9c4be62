//! An encrypted repository in Azurite, the emulator of Azure Blob Storage, on the loopback interface.

use std::fs;
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};

use test_support::free_port;

use super::commands::{assert_fails, create_certificate, limited, stdout, write_private};
use super::host::Host;
use super::repository::Repository;
use super::source::{MANUAL, backup, command, enable, quiet_cluster, sql, wait_until_continuous};
use crate::harness::{run_test, wait_until};

const ACCOUNT_KEY: &str = "a2V5IG9mIHRoaXMgdGVzdA==";
const CREATE_CONTAINER: &str = "const azure = require('@azure/storage-blob'), [, url, key] = process.argv;
    new azure.ContainerClient(url, new azure.StorageSharedKeyCredential('shop', key)).create()";

struct Azurite(Child);

impl Drop for Azurite {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn soak_an_encrypted_backup_is_restored_from_azure() {
    let modules = stdout(&mut Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../tools/azurite")));
    run_test(async {
        let (cluster, local) = quiet_cluster("azure").await;
        let (dir, port) = (cluster.stage.plan.dir.join("azurite"), free_port());
        fs::create_dir(&dir).unwrap();
        create_certificate(&dir);
        let options = format!(
            "--blobHost 127.0.0.1 --blobPort {port} --cert cert.pem --key key.pem --disableTelemetry --skipApiVersionCheck"
        );
        let mut server = Command::new(format!("{modules}/.bin/azurite-blob"));
        server.args(options.split(' ')).env("AZURITE_ACCOUNTS", format!("shop:{ACCOUNT_KEY}"));
        let _server = Azurite(server.current_dir(&dir).stdout(Stdio::null()).spawn().unwrap());
        wait_until(|| TcpStream::connect(("127.0.0.1", port)).is_ok(), "Azurite").await;
        let (ca, credentials) = (dir.join("cert.pem"), dir.join("credentials"));
        let mut node = limited("node");
        node.env("NODE_PATH", &modules).env("NODE_EXTRA_CA_CERTS", &ca).env("NO_PROXY", "localhost");
        stdout(node.args([
            "-e",
            CREATE_CONTAINER,
            &format!("https://localhost:{port}/shop/backups"),
            ACCOUNT_KEY,
        ]));

        let address = format!(
            "azure://backups/main?account=shop&endpoint=localhost:{port}&uri_style=path&ca_file={}",
            ca.display()
        );
        let repository =
            Repository { address, credentials_file: Some(credentials.clone()), ..local.encrypted() };
        write_private(&credentials, "AZURE_STORAGE_KEY=d3Jvbmc=");
        assert_fails(repository.set(command(&cluster, &[])), "TAN1013");
        write_private(&credentials, &format!("AZURE_STORAGE_KEY={ACCOUNT_KEY}"));
        enable(&cluster, &repository, &MANUAL).await;
        backup(&cluster, &["now"]).await;
        cluster.hand_over().await;
        sql(&cluster, &cluster.leader().await, "CREATE TABLE later AS SELECT 1");
        wait_until_continuous(&cluster).await;
        backup(&cluster, &["verify"]).await;
        assert_eq!(
            Host::new(&cluster.stage.plan, "r").query_at(&repository, "latest", &[], "TABLE later"),
            "1"
        );
    });
}
