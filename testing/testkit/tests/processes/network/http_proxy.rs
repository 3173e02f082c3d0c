//! `HTTPS_PROXY` and `NO_PROXY`, for the `etcdctl` of Ferrite and of etcd.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ferrite_testkit::{Cluster, ferrite_program, oracle};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::beside_others;

/// An HTTP proxy that connects every host to one address; returns its address and the number of connections.
async fn proxy(to: String) -> (String, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let count = Arc::new(AtomicUsize::new(0));
    let seen = Arc::clone(&count);
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let (to, seen) = (to.clone(), Arc::clone(&seen));
            tokio::spawn(async move {
                let mut head = Vec::new();
                while !head.ends_with(b"\r\n\r\n") {
                    head.push(client.read_u8().await?);
                }
                assert!(head.starts_with(b"CONNECT m1.example:2379 HTTP/1.1\r\n"));
                seen.fetch_add(1, Ordering::Relaxed);
                let mut server = TcpStream::connect(to).await?;
                client.write_all(b"HTTP/1.1 200 Connected\r\n\r\n").await?;
                tokio::io::copy_bidirectional(&mut client, &mut server).await
            });
        }
    });
    (address, count)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn etcdctl_goes_through_the_proxy() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let to = cluster.member(0).endpoint().trim_start_matches("http://");
    let (address, count) = proxy(to.to_owned()).await;
    let programs = [ferrite_program("etcdctl"), oracle().join("etcdctl")];
    for program in programs {
        let put = |exceptions: &'static str| {
            let (program, address) = (program.clone(), address.clone());
            tokio::task::spawn_blocking(move || {
                let output = Command::new(program)
                    .args(["--endpoints=http://m1.example:2379", "put", "k", "v"])
                    .args(["--command-timeout=3s", "--dial-timeout=3s"])
                    .env("HTTPS_PROXY", format!("http://{address}"))
                    .env("NO_PROXY", exceptions)
                    .output();
                output.expect("etcdctl runs").status.success()
            })
        };
        let before = count.load(Ordering::Relaxed);
        assert!(put("").await.expect("an end"), "{}", program.display());
        let through = count.load(Ordering::Relaxed);
        assert!(through > before, "{}", program.display());
        assert!(!put("other, .example").await.expect("an end"));
        assert_eq!(count.load(Ordering::Relaxed), through);
    }
}
