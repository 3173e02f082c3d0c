//! Various forms of `/etc/resolv.conf`. The test replaces the file in its own mount namespace.

use std::path::Path;

use ferrite_testkit::{NameServer, Ports, WAIT_TIMEOUT, ferrite_program, run};

#[test]
#[ignore = "needs root"]
fn resolv_conf_selects_name_servers_and_search_domains() {
    let allowed = run(Path::new("unshare"), &["--mount", "true"], WAIT_TIMEOUT);
    assert_eq!(
        allowed.code(),
        Some(0),
        "this test needs root: {}",
        allowed.text()
    );
    let mut ports = Ports::default();
    let port = ports.take();
    let hosts = [("localhost", port)];
    let server = NameServer::start(&[("_etcd-client._tcp.b.example.test.", &hosts)], false);
    let dir = tempfile::tempdir().expect("a temporary directory");
    let file = dir.path().join("resolv.conf");
    let look_up = |text: &str| {
        std::fs::write(&file, text).expect("the file");
        let script = format!(
            "mount --bind '{}' /etc/resolv.conf && env -u FERRITE_DNS '{}' --discovery-srv=b \
             --insecure-discovery --insecure-transport --command-timeout=2s --debug get k",
            file.display(),
            ferrite_program("etcdctl").display()
        );
        let arguments = ["--mount", "--propagation=private", "sh", "-c", &script];
        run(Path::new("unshare"), &arguments, WAIT_TIMEOUT).text()
    };
    let address = server.address();
    let found = look_up(&format!(
        "; written by a DHCP client\r\nnameserver fe80::1%gone\r\nnameserver {address}\r\n\
         search a.example.test example.test\r\noptions timeout:1 attempts:1 ndots:5 use-vc\r\n"
    ));
    assert!(found.contains(&format!("localhost.:{port}")), "{found}");
    let missing = look_up(&format!("nameserver {address}\n"));
    assert!(missing.contains("no such host"), "{missing}");
}
