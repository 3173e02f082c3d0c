//! Runs a single program with settings as users write them.

use ferrite_testkit::{
    CertFiles, CertParams, Outcome, Pki, Ports, ServerKind, TestProcess, ferrite_program, launch,
    run_ferrite, wait_until,
};
use tempfile::TempDir;

/// A directory with `ca.pem`, `own.crt` and `own.key`, in which the programs run, and three free addresses.
pub struct Machine {
    pub dir: TempDir,
    pub pki: Pki,
    pub own: CertFiles,
    pub client: String,
    pub peer: String,
    pub other: String,
    _ports: Ports,
}

impl Machine {
    pub fn new() -> Self {
        let (dir, mut ports) = (tempfile::tempdir().expect("a directory"), Ports::default());
        let pki = Pki::new(dir.path(), "ca");
        let own = pki.issue("own", &CertParams::hosts(&["127.0.0.1"]));
        let secret = ferrite_client::tls::secret::generate().expect("a secret");
        std::fs::write(dir.path().join("secret"), secret).expect("a file");
        let [client, peer, other] = [(); 3].map(|()| format!("127.0.0.1:{}", ports.take()));
        Machine {
            dir,
            pki,
            own,
            client,
            peer,
            other,
            _ports: ports,
        }
    }

    /// The data directory and the URLs with this scheme, as names and values. A witness gets no client URL.
    pub fn addresses(&self, scheme: &str, is_witness: bool) -> Vec<(&'static str, String)> {
        let [client, peer] = [&self.client, &self.peer].map(|it| format!("{scheme}://{it}"));
        let mut all = vec![
            ("data-dir", self.pki.path("data")),
            ("listen-peer-urls", peer.clone()),
            ("initial-advertise-peer-urls", peer),
        ];
        if !is_witness {
            all.push(("listen-client-urls", client.clone()));
            all.push(("advertise-client-urls", client));
        }
        all
    }

    /// The arguments of a member or a witness, followed by the words of `line`.
    pub fn arguments(&self, scheme: &str, line: &str) -> Vec<String> {
        let rest = line.strip_prefix("witness ");
        let addresses = self.addresses(scheme, rest.is_some());
        let command = rest.map(|_| "witness".to_owned()).into_iter();
        command
            .chain(addresses.iter().map(|(name, it)| format!("--{name}={it}")))
            .chain(words(rest.unwrap_or(line)))
            .collect()
    }

    /// Writes `etcd.yml`, which has `text` from line 6 on. The first key of `text` may replace an address.
    pub fn write_file(&self, scheme: &str, text: &str) {
        let addresses = self.addresses(scheme, false).into_iter();
        let addresses = addresses.filter(|(name, _)| !text.starts_with(name));
        let lines = Vec::from_iter(addresses.map(|(name, it)| format!("{name}: {it}")));
        let text = format!("{}\n{text}\n", lines.join("\n"));
        std::fs::write(self.pki.path("etcd.yml"), text).expect("a file");
    }

    /// The arguments of a proxy for the member at the client address.
    pub fn proxy(&self, line: &str) -> Vec<String> {
        let (own, member) = (&self.other, &self.client);
        words(&format!(
            "grpc-proxy start --listen-addr={own} --advertise-client-url={own} --endpoints=http://{member} {line}"
        ))
    }

    pub async fn start(
        &self,
        kind: ServerKind,
        arguments: &[String],
        variables: &[(&str, &str)],
        ready: &str,
    ) -> TestProcess {
        let log = self.dir.path().join("log");
        TestProcess::start(&kind.server(), arguments, variables, &log, ready).await
    }

    /// Asserts that the program ends with this message before it has written any data.
    pub async fn refuses(&self, arguments: &[String], variables: &[(&str, &str)], message: &str) {
        let log = self.dir.path().join("log");
        let mut command = launch::command(ferrite_program("etcd"));
        command.current_dir(self.dir.path()).args(arguments);
        command.envs(variables.iter().copied());
        command.stderr(std::fs::File::create(&log).expect("a file"));
        let mut process = launch::Process(command.spawn().expect("it starts"));
        let mut status = None;
        wait_until(&format!("the end of {arguments:?}"), || {
            status = process.0.try_wait().expect("a status");
            std::future::ready(status.is_some())
        })
        .await;
        let text = std::fs::read_to_string(log).expect("a log");
        assert_eq!(status.and_then(|it| it.code()), Some(1), "{text}");
        assert!(text.contains(message), "{message}: {text}");
        assert!(!self.dir.path().join("data").exists(), "{arguments:?}");
    }

    /// Runs a tool against the client address, with the machine's certificate.
    pub fn tool(&self, program: &str, line: &str) -> Outcome {
        let (ca, own) = (self.pki.ca(), &self.own);
        let line = format!(
            "{line} --endpoints=https://{} --cacert={ca} --cert={} --key={}",
            self.client, own.cert, own.key
        );
        run_ferrite(program, &words(&line))
    }
}

/// Divides a command line. `PAIRS` stands for the certificates and keys of both ports.
pub fn words(line: &str) -> Vec<String> {
    let pairs =
        "--cert-file=own.crt --key-file=own.key --peer-cert-file=own.crt --peer-key-file=own.key";
    let line = line.replace("PAIRS", pairs);
    line.split_whitespace().map(str::to_owned).collect()
}
