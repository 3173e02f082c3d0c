//! Networks as users have them: both address families, IPv6 switched off, addresses and name servers that do not answer,
//! and members without a name. Each test has its own network, hosts file and `resolv.conf`.

use std::net::UdpSocket;
use std::path::Path;

use ferrite_testkit::{
    CertParams, NameServer, Outcome, Pki, Ports, TestProcess, WAIT_TIMEOUT, ferrite_program, run,
};
use tempfile::TempDir;

use crate::beside_others;

const READY: &str = "ready to serve client requests";
/// Creates a network in which `fd39::2` and `10.39.0.2` never answer.
const NETWORK: &str = "ip link set lo up
    ip link add near type veth peer name far
    ip link set near up
    ip link set far up
    ip address add fd39::1/64 dev near nodad
    ip address add 10.39.0.1/24 dev near
    ip neighbour add fd39::2 lladdr 02:00:00:00:00:02 dev near
    ip neighbour add 10.39.0.2 lladdr 02:00:00:00:00:02 dev near";

/// Namespaces in which a test runs its programs.
struct Machine {
    dir: TempDir,
    /// The ID of the process that keeps the namespaces.
    pid: String,
    _keeper: TestProcess,
}

impl Machine {
    /// Creates a machine with a network of its own.
    async fn new(hosts: &str, resolv_conf: &str) -> Self {
        Self::create(&["--net"], NETWORK, hosts, resolv_conf).await
    }

    async fn create(flags: &[&str], setup: &str, hosts: &str, resolv_conf: &str) -> Self {
        let unshare = Path::new("unshare");
        let allowed = run(unshare, &["--mount", "--net", "true"], WAIT_TIMEOUT);
        assert_eq!(
            allowed.code(),
            Some(0),
            "this test needs root: {}",
            allowed.text()
        );
        let dir = tempfile::tempdir().expect("a temporary directory");
        let hosts = format!("127.0.0.1 localhost\n{hosts}");
        std::fs::write(dir.path().join("hosts"), hosts).expect("a file");
        std::fs::write(dir.path().join("resolv.conf"), resolv_conf).expect("a file");
        let script = format!(
            "{setup}
            mount --bind hosts /etc/hosts
            mount --bind resolv.conf /etc/resolv.conf
            echo $$ > pid
            echo created >&2
            exec sleep 600"
        );
        let shell = ["--mount", "--propagation=private", "sh", "-ec", &script];
        let log = dir.path().join("machine.log");
        let arguments = [flags, &shell].concat();
        let keeper = TestProcess::start(unshare, &arguments, &[], &log, "created").await;
        let pid = std::fs::read_to_string(dir.path().join("pid")).expect("the file");
        Machine {
            pid: pid.trim().to_owned(),
            dir,
            _keeper: keeper,
        }
    }

    /// The arguments of `nsenter` that run a command on this machine.
    fn enter(&self, command: &[&str]) -> Vec<String> {
        let enter = ["--target", &self.pid, "--mount", "--net"];
        let words = enter.iter().chain(command);
        words.map(|word| (*word).to_owned()).collect()
    }

    fn run(&self, command: &[&str]) -> Outcome {
        run(Path::new("nsenter"), &self.enter(command), WAIT_TIMEOUT)
    }

    fn shell(&self, script: &str) {
        let outcome = self.run(&["bash", "-ec", script]);
        assert_eq!(outcome.code(), Some(0), "{script}: {}", outcome.text());
    }

    /// Runs `etcdctl`, which must succeed; returns its output.
    fn etcdctl(&self, arguments: &str) -> String {
        let program = ferrite_program("etcdctl").display().to_string();
        let mut command = vec![program.as_str(), "--command-timeout=20s"];
        command.extend(arguments.split_whitespace());
        let outcome = self.run(&command);
        assert_eq!(outcome.code(), Some(0), "{arguments}: {}", outcome.text());
        outcome.stdout
    }

    /// Starts `etcd` and waits until it logs this text.
    async fn etcd(
        &self,
        name: &str,
        arguments: &str,
        variables: &[(&str, &str)],
        awaited: &str,
    ) -> TestProcess {
        let program = ferrite_program("etcd").display().to_string();
        let mut command = vec![program.as_str()];
        command.extend(arguments.split_whitespace());
        let log = self.dir.path().join(format!("{name}.log"));
        let arguments = self.enter(&command);
        TestProcess::start(Path::new("nsenter"), &arguments, variables, &log, awaited).await
    }

    /// The flags that give a member its name and data directory.
    fn identity(&self, name: &str) -> String {
        let data = self.dir.path().join(name);
        format!("--name={name} --data-dir={}", data.display())
    }

    /// Starts member `m<n>` on the ports `<n>379` and `<n>380` of `127.0.0.1`, and waits until it logs this text.
    async fn member(
        &self,
        n: u16,
        advertised_host: &str,
        flags: &str,
        awaited: &str,
    ) -> TestProcess {
        let name = format!("m{n}");
        let flags = format!(
            "{} --listen-client-urls=http://127.0.0.1:{n}379 --listen-peer-urls=http://127.0.0.1:{n}380
            --advertise-client-urls=http://{advertised_host}:{n}379
            --initial-advertise-peer-urls=http://{advertised_host}:{n}380 {flags}",
            self.identity(&name)
        );
        self.etcd(&name, &flags, &[], awaited).await
    }
}

/// Starts a member, a gateway and a gRPC proxy on a wildcard address, and connects to each port at these addresses.
async fn serves_at(machine: &Machine, wildcard: &str, addresses: &[&str]) {
    let flags = format!(
        "{} --listen-client-urls=http://{wildcard}:2379 --advertise-client-urls=http://127.0.0.1:2379
        --listen-peer-urls=http://{wildcard}:2380 --initial-advertise-peer-urls=http://127.0.0.1:2380
        --listen-metrics-urls=http://{wildcard}:2381",
        machine.identity("m")
    );
    let _member = machine.etcd("m", &flags, &[], READY).await;
    let flags = format!("gateway start --listen-addr={wildcard}:2382");
    let _gateway = machine.etcd("gateway", &flags, &[], "ready to proxy").await;
    let flags = format!(
        "grpc-proxy start --listen-addr={wildcard}:2383 --metrics-addr=http://{wildcard}:2384"
    );
    let _proxy = machine.etcd("proxy", &flags, &[], "started gRPC").await;
    for address in addresses {
        for port in [2379, 2382, 2383] {
            machine.etcdctl(&format!("--endpoints={address}:{port} put k v"));
        }
        let host = address.trim_matches(['[', ']']);
        for (port, path) in [(2380, "/version"), (2381, "/health"), (2384, "/health")] {
            machine.shell(&format!(
                "exec 3<>/dev/tcp/{host}/{port}
                printf 'GET {path} HTTP/1.0\\r\\n\\r\\n' >&3
                head -n 1 <&3 | grep 200"
            ));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn a_wildcard_address_serves_both_families() {
    let _turn = beside_others().await;
    let machine = Machine::new("", "").await;
    machine.shell("echo 1 > /proc/sys/net/ipv6/bindv6only");
    for wildcard in ["0.0.0.0", "[::]"] {
        serves_at(&machine, wildcard, &["127.0.0.1", "[::1]"]).await;
    }
    machine.shell("echo 1 > /proc/sys/net/ipv6/conf/all/disable_ipv6");
    serves_at(&machine, "0.0.0.0", &["127.0.0.1"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn a_wildcard_leaves_the_other_family_to_a_url_with_the_same_port() {
    let _turn = beside_others().await;
    let machine = Machine::new("", "").await;
    let flags = format!(
        "{} --listen-client-urls=http://0.0.0.0:2379,http://[::1]:2379
        --advertise-client-urls=http://127.0.0.1:2379",
        machine.identity("m")
    );
    let _member = machine.etcd("m", &flags, &[], READY).await;
    machine.etcdctl("--endpoints=[::1]:2379 put k v");
    assert_eq!(machine.etcdctl("--endpoints=:2379 get k"), "k\nv\n");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn a_silent_ipv6_address_does_not_hide_the_ipv4_one() {
    let _turn = beside_others().await;
    let hosts = "fd39::2 dual.test\n127.0.0.1 dual.test\n";
    let machine = Machine::new(hosts, "").await;
    machine.shell("getent ahosts dual.test | head -n 1 | grep fd39::2");
    let cluster = "--initial-cluster=m2=http://dual.test:2380,m3=http://dual.test:3380";
    let _members = tokio::join!(
        machine.member(2, "dual.test", cluster, READY),
        machine.member(3, "dual.test", cluster, READY),
    );
    machine.etcdctl("--endpoints=dual.test:2379 put k v");
    let flags = "gateway start --listen-addr=127.0.0.1:4000 --endpoints=dual.test:3379";
    let _gateway = machine.etcd("gateway", flags, &[], "ready to proxy").await;
    assert_eq!(
        machine.etcdctl("--endpoints=127.0.0.1:4000 get k"),
        "k\nv\n"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn a_member_joins_at_once_while_others_have_no_name() {
    let _turn = beside_others().await;
    let hosts = "127.0.0.1 new.test\n";
    let machine = Machine::new(hosts, "").await;
    let flags = "--max-learners=5 --strict-reconfig-check=false";
    let _first = machine.member(2, "127.0.0.1", flags, READY).await;
    let mut cluster = "m2=http://127.0.0.1:2380,m3=http://127.0.0.1:3380".to_owned();
    for n in 0..4 {
        let url = format!("http://gone{n}.test:2380");
        machine.etcdctl(&format!("member add gone{n} --learner --peer-urls={url}"));
        cluster.push_str(&format!(",gone{n}={url}"));
    }
    // The cluster knows the new member by its name, and its own flags use the address.
    machine.etcdctl("member add m3 --learner --peer-urls=http://new.test:3380");
    let flags = format!("{flags} --initial-cluster-state=existing --initial-cluster={cluster}");
    let joined = machine.member(3, "127.0.0.1", &flags, READY).await;
    assert!(joined.lines("failed to resolve URL Host").is_empty());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn a_member_stops_while_its_name_server_is_silent() {
    let _turn = beside_others().await;
    let resolv_conf = "nameserver 10.39.0.2\noptions timeout:30 attempts:2\n";
    let machine = Machine::new("", resolv_conf).await;
    // This member looks up another one.
    let cluster = "--initial-cluster=m2=http://127.0.0.1:2380,other=http://other.test:2380";
    let dialing = machine.member(2, "127.0.0.1", cluster, "now serving").await;
    // This member looks up its own name.
    let cluster = "--initial-cluster=m3=http://own.test:3380";
    let checking = machine.member(3, "127.0.0.1", cluster, "enabled backend quota");
    checking.await.terminate().await;
    dialing.terminate().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn slow_lookups_of_discovered_members_do_not_add_up() {
    const NAMELESS: u32 = 30;
    let _turn = beside_others().await;
    // The C library can only use port 53. The address is this process's own.
    let [_, _, high, low] = std::process::id().to_be_bytes();
    let silent = format!("127.39.{high}.{low}");
    // One after another, the lookups would take twice as long as the test waits for the member.
    let resolv_conf = format!("nameserver {silent}\noptions timeout:2 attempts:1\n");
    let machine = Machine::create(&[], "", "", &resolv_conf).await;
    let _silent = UdpSocket::bind((silent, 53)).expect("the port of the name server");
    let mut ports = Ports::default();
    let [client, peer] = [ports.take(), ports.take()];
    let names: Vec<String> = (0..NAMELESS).map(|n| format!("m{n}.test")).collect();
    let mut hosts: Vec<(&str, u16)> = names.iter().map(|name| (name.as_str(), peer)).collect();
    hosts.push(("localhost", peer));
    let server = NameServer::start(&[("_etcd-server._tcp.example.test.", &hosts)], true);
    let flags = format!(
        "{} --discovery-srv=example.test --listen-client-urls=http://127.0.0.1:{client}
        --advertise-client-urls=http://127.0.0.1:{client} --listen-peer-urls=http://127.0.0.1:{peer}
        --initial-advertise-peer-urls=http://localhost:{peer}",
        machine.identity("m")
    );
    let variables = [("FERRITE_DNS", server.address())];

    let found = "got bootstrap from DNS";
    let _member = machine.etcd("m", &flags, &variables, found).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn self_signed_certificates_name_the_listen_addresses() {
    let _turn = beside_others().await;
    let machine = Machine::new("", "").await;
    let flags = format!(
        "{} --auto-tls --advertise-client-urls=https://[::1]:2379
        --listen-client-urls=https://[::1]:2379,https://localhost:2378,http://127.0.0.1:2377",
        machine.identity("m")
    );
    let _member = machine.etcd("m", &flags, &[], READY).await;
    let dir = machine.dir.path().display();
    let flags = format!(
        "grpc-proxy start --auto-tls --data-dir={dir}/proxy --listen-addr=[::1]:2376 --endpoints=127.0.0.1:2377"
    );
    let _proxy = machine.etcd("proxy", &flags, &[], "started gRPC").await;
    for (address, certificates) in [
        ("[::1]:2379", "m/fixtures/client"),
        ("localhost:2378", "m/fixtures/client"),
        ("[::1]:2376", "proxy/fixtures/proxy"),
    ] {
        machine.etcdctl(&format!(
            "--endpoints=https://{address} --cacert={dir}/{certificates}/cert.pem put k v"
        ));
    }
}

/// Starts `m2.test` and `m3.test` with peer certificates, and waits for a write. Both run at `127.0.0.1`.
async fn join_with_hosts_file(machine: &Machine, listed: &str) {
    let pki = Pki::new(machine.dir.path(), "ca");
    let file = pki.path("peers");
    let mut members = Vec::new();
    for n in [2, 3] {
        let name = format!("m{n}");
        let files = pki.issue(&name, &CertParams::hosts(&[&format!("{name}.test")]));
        let flags = format!(
            "{} --listen-client-urls=http://127.0.0.1:{n}379 --listen-peer-urls=https://127.0.0.1:{n}380
            --initial-advertise-peer-urls=https://{name}.test:{n}380 --peer-hosts-file={file}
            --peer-cert-file={} --peer-key-file={} --peer-trusted-ca-file={}
            --join=m2.test:2380,m3.test:3380 --cluster-size=2 --auto-init",
            machine.identity(&name),
            files.cert,
            files.key,
            pki.ca()
        );
        // The first member begins without the file.
        let awaited = if n == 2 { "empty members" } else { READY };
        members.push(machine.etcd(&name, &flags, &[], awaited).await);
        std::fs::write(&file, listed).expect("a file");
    }
    machine.etcdctl("--endpoints=127.0.0.1:3379 put k v");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn a_peer_hosts_file_outranks_outdated_and_silent_dns() {
    let _turn = beside_others().await;
    let resolv_conf = "nameserver 10.39.0.2\noptions timeout:30\n";
    let machine = Machine::new("10.39.0.2 m2.test\n", resolv_conf).await;
    let listed = "\u{feff}127.0.0.1\tM2.Test # one\r\nnonsense\r\n127.0.0.1 other m3.test.\r\n";
    join_with_hosts_file(&machine, listed).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn an_outdated_peer_hosts_file_does_not_hide_dns() {
    let _turn = beside_others().await;
    let machine = Machine::new("127.0.0.1 m2.test m3.test\n", "").await;
    let flags = "gateway start --listen-addr=127.0.0.9:3380 --endpoints=127.0.0.1:1";
    let _accepts = machine.etcd("gateway", flags, &[], "ready to proxy").await;
    join_with_hosts_file(&machine, "10.39.0.2 m2.test\n127.0.0.9 m3.test\n").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn join_prefers_known_addresses_to_guessed_ones_while_the_name_server_is_silent() {
    let _turn = beside_others().await;
    // The lines of the hosts file end in CR.
    let hosts = "10.39.0.9 other.test\r10.39.0.1 etcd.test\r";
    let machine = Machine::new(hosts, "nameserver 10.39.0.2\n").await;
    machine.shell("ip address add 10.0.2.15/24 dev far; ip route add default via 10.0.2.2; ip address add 192.168.0.5/32 dev lo");
    let flags = format!(
        "{} --join=etcd.test:,etcd.test:3380 --cluster-size=2 --auto-init --listen-peer-urls=http://10.39.0.1:2380
        --listen-client-urls=http://192.168.0.5:2379,http://127.0.0.1:2379",
        machine.identity("m2")
    );
    let _first = machine.etcd("m2", &flags, &[], "empty members").await;
    let flags = format!(
        "{} --join=10.39.0.100:2380,etcd.test:2380 --cluster-size=2 --listen-peer-urls=http://0.0.0.0:3380 --listen-client-urls=http://0.0.0.0:3379",
        machine.identity("m3")
    );
    // This address floats between machines.
    machine.shell("ip address add 10.39.0.100/32 dev near");
    let _second = machine.etcd("m3", &flags, &[], READY).await;
    let flags = format!(
        "{} --join=etcd.test --listen-peer-urls=http://192.168.0.5:2380 --listen-client-urls=http://127.0.0.1:4379",
        machine.identity("m4")
    );
    let _spare = machine.etcd("m4", &flags, &[], "admits 2 voters").await;
    machine.etcdctl("put k v");
    let members = machine.etcdctl("member list");
    for url in ["http://192.168.0.5:2379", "http://10.39.0.1:3379"] {
        assert!(members.contains(url), "{members}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn a_member_on_the_wildcard_address_keeps_its_id_while_a_floating_address_comes_and_goes() {
    const COMES: &str = "ip address add 10.39.0.100/24 dev near";
    const BECOMES_THE_SOURCE: &str = "ip address add 10.39.0.100/24 dev near
        ip route replace 10.39.0.0/24 dev near src 10.39.0.100
        ip route add default via 10.39.0.2 src 10.39.0.100";
    const GOES: &str = "ip address delete 10.39.0.100/24 dev near";
    let _turn = beside_others().await;
    let machine = Machine::new("", "").await;
    let start = async |n: u16, awaited: &str| {
        let name = format!("m{n}");
        let flags = format!(
            "{} --join=10.39.0.100:2380,10.39.0.100:3380 --cluster-size=2 --auto-init
            --listen-peer-urls=http://0.0.0.0:{n}380 --listen-client-urls=http://0.0.0.0:{n}379",
            machine.identity(&name)
        );
        machine.etcd(&name, &flags, &[], awaited).await
    };
    // Both members are needed for a write.
    let members = || {
        machine.etcdctl("--endpoints=127.0.0.1:3379 put k v");
        machine.etcdctl("--endpoints=127.0.0.1:3379 member list")
    };
    machine.shell(COMES);
    let first = start(2, "empty members").await;
    let mut second = start(3, READY).await;
    first.logs(READY).await;
    let before = members();
    assert!(!before.contains("10.39.0.100"), "{before}");
    for change in [GOES, BECOMES_THE_SOURCE] {
        machine.shell(change);
        assert_eq!(members(), before);
        drop(second);
        second = start(3, READY).await;
        assert_eq!(members(), before);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn join_names_a_peer_url_that_two_machines_advertise_and_an_empty_variable() {
    let _turn = beside_others().await;
    let machine = Machine::new("", "").await;
    let flags = "--join=127.0.0.1:2380 --initial-advertise-peer-urls=http://10.0.2.15:2380";
    let _first = machine.member(2, "127.0.0.1", flags, "empty members").await;
    let _second = machine
        .member(
            3,
            "127.0.0.1",
            flags,
            "advertises http://10.0.2.15:2380 too",
        )
        .await;
    let program = ferrite_program("etcd").display().to_string();
    let outcome = machine.run(&[
        "env",
        "ETCD_JOIN=",
        &program,
        "--listen-client-urls=http://0.0.0.0:4379",
    ]);
    assert!(
        outcome.text().contains("ETCD_JOIN is empty"),
        "{}",
        outcome.text()
    );
}
