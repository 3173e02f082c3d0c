//! Patroni and PostgreSQL on two members and a witness, with the user and the settings of the page "PostgreSQL at two sites".

use std::cell::{Cell, RefCell};
use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use ferrite_testkit::{Cluster, Outcome, Ports, Process, ServerKind, WAIT_TIMEOUT, launch, run};
use tempfile::TempDir;
use xtask::needs::{SYSTEM_PYTHON, postgresql_dir};

use crate::cluster_secret::{etcdctl, succeeds};

/// The index of the witness. The sites 0 and 1 have a member and a database each.
const WITNESS: usize = 2;
/// The ID of the user `nobody` and of its group. PostgreSQL does not run as root.
const NOBODY: u32 = 65_534;
/// Python without the packages of the system, as in the page's virtual environment. Patroni would otherwise use an
/// installed pyOpenSSL, which needs further packages to read a host name in a certificate.
const PYTHON: [&str; 2] = [SYSTEM_PYTHON, "-S"];
/// The time limit of each wait: several times the `ttl` of the page.
const LIMIT: Duration = Duration::from_secs(90);
/// The pause between two probes. Most probes start processes.
const POLL: Duration = Duration::from_millis(500);
/// What the primary logs after each renewal of its lock.
const RENEWED: &str = "the leader with the lock";
/// A number of renewals, of which only the first can have begun before a fault.
const FEW_RENEWALS: usize = 3;
/// A number of renewals that takes longer than the `ttl` of the page.
const RENEWALS_BEYOND_TTL: usize = 12;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, postgresql, FERRITE_CLIENTS_DIR/patroni"]
async fn postgresql_fails_over_only_when_its_site_is_lost() {
    let sites = Sites::start().await;
    let (cluster, [first, second]) = (&sites.cluster, &sites.databases);

    // Patroni stays with a member until it fails. So after this kill, the faults of member 1 hit the member in use.
    cluster.move_leader(0).await;
    cluster.member(0).kill9();
    sites.stays_primary(first, "a killed leader", FEW_RENEWALS);
    cluster.start_all().await;
    sites.stays_primary(first, "the return of that member", FEW_RENEWALS);

    cluster.move_leader(1).await;
    let leader = cluster.member(1);
    leader.set_sync_time(Duration::MAX);
    sites.stays_primary(first, "a hanging disk", RENEWALS_BEYOND_TTL);
    assert!(leader.logs("the disk of the write-ahead log does not answer"));
    leader.set_sync_time(Duration::ZERO);
    cluster.hash_kv_all(0).await;

    sites.lose(WITNESS);
    sites.stays_primary(first, "the loss of the witness", FEW_RENEWALS);
    sites.restore(WITNESS).await;

    cluster.move_leader(1).await;
    sites.lose(1);
    sites.stays_primary(first, "the loss of the standby", FEW_RENEWALS);
    sites.restore(1).await;

    cluster.move_leader(0).await;
    sites.insert().expect("the primary accepts a row");
    sites.lose(0);
    wait("a write after the failover", || sites.insert().is_ok());
    sites.stays_primary(second, "the failover", FEW_RENEWALS);
    assert!(second.log().contains("promoted self to leader"));
    assert!(sites.has_acknowledged_rows(second), "rows are lost");
    eprintln!("{}", second.list());
    sites.restore(0).await;
    sites.stays_primary(second, "the return of the old primary", 1);
    wait("all rows at the standby", || {
        sites.has_acknowledged_rows(first)
    });

    let old = sites.etcdctl("get /service/main/leader --rev=1").text();
    assert!(
        old.contains("Error: etcdserver: mvcc: required revision has been compacted"),
        "{old}"
    );
}

/// Waits for a condition, and prints how long that has taken.
fn wait(what: &str, mut holds: impl FnMut() -> bool) {
    let start = Instant::now();
    while !holds() {
        assert!(start.elapsed() < LIMIT, "not within {LIMIT:?}: {what}");
        std::thread::sleep(POLL);
    }
    eprintln!("{what}: {:.1?}", start.elapsed());
}

/// Returns the page's first block of code in a language.
fn block(language: &str) -> String {
    let page = fs::read_to_string(xtask::root().join("docs/start/patroni.md")).expect("a page");
    let start = format!("{language}\n");
    let block = page.split("```").find_map(|part| part.strip_prefix(&start));
    block.expect("the page has the block").to_owned()
}

/// Runs a statement with `psql`. Returns the rows or the error.
fn query(connection: &str, statement: &str) -> Result<String, String> {
    let psql = postgresql_dir().expect("PostgreSQL").join("psql");
    let connection = format!("{connection} user=postgres password=postgres-secret");
    let outcome = run(&psql, &["-XAtc", statement, &connection], LIMIT);
    match outcome.code() {
        Some(0) => Ok(outcome.stdout),
        _ => Err(outcome.text()),
    }
}

/// The three sites, and an application that inserts rows.
struct Sites {
    databases: [Database; 2],
    cluster: Cluster,
    last_row: Cell<u32>,
    acknowledged: RefCell<Vec<String>>,
    /// Has the certificates, Patroni and the databases. It is removed after the processes have ended.
    dir: TempDir,
}

impl Sites {
    /// Starts all sites. Site 0 has the primary.
    async fn start() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let cluster = start_ferrite().await;
        // The build directory may be closed to other users.
        let (patroni, copy) = (super::client("patroni"), dir.path().join("python"));
        let copied = Command::new("cp").arg("-a").args([patroni, copy]).status();
        assert!(copied.expect("cp can be run").success());
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o700)).expect("a directory");
        chown(dir.path(), Some(NOBODY), None).expect("the test runs as root");
        let sites = Self {
            databases: ["m1", "m2"].map(|name| Database::new(name, dir.path(), &cluster)),
            cluster,
            last_row: Cell::default(),
            acknowledged: RefCell::default(),
            dir,
        };
        let files = sites.dir.path().join("patroni");
        let issue = format!("cert issue --dir={}", files.display());
        let commands = block("sh").replace("cert issue", &issue);
        let root = ["user add root --no-password", "auth enable"];
        for line in commands.lines().chain(root) {
            succeeds(&sites.etcdctl(line.trim_start_matches("etcdctl ")));
        }
        for name in ["", "ca.crt", "tls.crt", "tls.key"] {
            chown(files.join(name), Some(NOBODY), None).expect("an issued file");
        }
        let primary = &sites.databases[0];
        primary.start();
        wait("a primary", || primary.log().contains(RENEWED));
        primary
            .query("CREATE TABLE orders (id integer)")
            .expect("a table");
        sites.start_standby(1);
        sites
    }

    fn etcdctl(&self, words: &str) -> Outcome {
        etcdctl(&self.cluster, self.cluster.secret_file(), words)
    }

    fn start_standby(&self, site: usize) {
        self.databases[site].start();
        let primary = &self.databases[1 - site];
        wait("synchronous replication", || {
            primary
                .query("SELECT sync_state FROM pg_stat_replication")
                .as_deref()
                == Ok("sync\n")
        });
        let mut list = String::new();
        wait("a standby that may be promoted", || {
            list = primary.list();
            list.contains("Sync Standby | streaming")
        });
        eprintln!("{list}");
    }

    /// Suspends the member instead of killing it, because a lost site closes no connections.
    fn lose(&self, site: usize) {
        self.cluster.member(site).pause();
        if site != WITNESS {
            self.databases[site].kill();
        }
    }

    async fn restore(&self, site: usize) {
        self.cluster.member(site).kill9();
        self.cluster.start_all().await;
        if site != WITNESS {
            self.start_standby(site);
        }
    }

    /// Inserts a new row at the database that accepts writes.
    fn insert(&self) -> Result<(), String> {
        let row = self.last_row.get() + 1;
        self.last_row.set(row);
        let [first, second] = self.databases.each_ref().map(|database| database.port);
        query(
            &format!(
                "host=127.0.0.1,127.0.0.1 port={first},{second} target_session_attrs=read-write"
            ),
            &format!("INSERT INTO orders VALUES ({row})"),
        )?;
        self.acknowledged.borrow_mut().push(row.to_string());
        Ok(())
    }

    /// Inserts rows until the primary has renewed its lock a number of times. Each insert must succeed.
    fn stays_primary(&self, primary: &Database, event: &str, renewals: usize) {
        let count = || primary.log().matches(RENEWED).count();
        let (goal, mut longest) = (count() + renewals, Duration::ZERO);
        wait(&format!("renewals after {event}"), || {
            let start = Instant::now();
            assert_eq!(self.insert(), Ok(()), "after {event}");
            longest = longest.max(start.elapsed());
            count() >= goal
        });
        eprintln!("the longest insert: {longest:.1?}");
        assert!(!primary.log().contains("Demoting self"), "after {event}");
        let is_standby = primary.query("SELECT pg_is_in_recovery()");
        assert_eq!(is_standby.as_deref(), Ok("f\n"), "after {event}");
    }

    fn has_acknowledged_rows(&self, database: &Database) -> bool {
        let rows = database.query("SELECT id FROM orders").expect("rows");
        (self.acknowledged.borrow().iter()).all(|id| rows.lines().any(|row| row == id))
    }
}

/// Starts the members and the witness.
async fn start_ferrite() -> Cluster {
    let mut builder = Cluster::builder()
        .kinds(&[
            ServerKind::Ferrite,
            ServerKind::Ferrite,
            ServerKind::Witness,
        ])
        .sync_time(Duration::ZERO)
        .cluster_secret();
    // With a short retention, compactions happen during the faults.
    for line in block("ini").replace("=1h", "=10s").lines() {
        let (name, value) = line.split_once('=').expect("a variable");
        builder = builder.variable(name, value);
    }
    builder.start().await
}

/// Patroni and PostgreSQL at one site.
struct Database {
    dir: PathBuf,
    port: u16,
    /// `unshare`, whose only child is the first process of a PID namespace.
    process: RefCell<Option<Process>>,
    _ports: Ports,
}

impl Database {
    /// Writes the page's configuration, with the addresses and paths of the test.
    fn new(name: &str, parent: &Path, cluster: &Cluster) -> Self {
        let (dir, mut ports) = (parent.join(name), Ports::default());
        let port = ports.take();
        let programs = postgresql_dir().expect("this test needs PostgreSQL");
        let mut config = block("yaml");
        for (from, to) in [
            ("name: m1", format!("name: {name}").as_str()),
            ("10.0.0.1:2379", cluster.member(0).address()),
            ("10.0.0.2:2379", cluster.member(1).address()),
            ("10.0.0.1:8008", &format!("127.0.0.1:{}", ports.take())),
            ("10.0.0.1:5432", &format!("127.0.0.1:{port}")),
            ("10.0.0.0/24", "127.0.0.1/32"),
            ("/etc/patroni", &parent.join("patroni").to_string_lossy()),
            ("/usr/lib/postgresql/15/bin", &programs.to_string_lossy()),
            ("/var/lib/postgresql", &dir.to_string_lossy()),
            ("/var/run/postgresql", &dir.to_string_lossy()),
            // This kind of shared memory ends with the IPC namespace.
            (
                "parameters:",
                "parameters:\n    dynamic_shared_memory_type: sysv",
            ),
        ] {
            assert!(config.contains(from), "the page lacks {from}");
            config = config.replace(from, to);
        }
        assert!(!config.contains("10.0.0."), "not on loopback: {config}");
        config.push_str("watchdog: {mode: 'off'}\n");
        fs::create_dir(&dir).expect("a directory");
        chown(&dir, Some(NOBODY), None).expect("the test runs as root");
        fs::write(dir.join("patroni.yml"), config).expect("a file");
        Self {
            dir,
            port,
            process: RefCell::default(),
            _ports: ports,
        }
    }

    fn command(&self, program: &str) -> Command {
        let mut command = launch::command(program);
        command
            .env_clear()
            .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
            .env("HOME", &self.dir)
            .env("PYTHONPATH", self.dir.with_file_name("python"))
            .current_dir(&self.dir);
        command
    }

    /// Starts Patroni in a PID namespace. Otherwise PostgreSQL, which leaves the process group, would outlive a killed test.
    fn start(&self) {
        let mut command = self.command("unshare");
        command
            .args(["--pid", "--ipc", "--mount-proc", "--kill-child"])
            .args(["setpriv", "--clear-groups", "--pdeathsig=keep"])
            .args([format!("--reuid={NOBODY}"), format!("--regid={NOBODY}")])
            .args(PYTHON)
            .args(["../python/bin/patroni", "patroni.yml"]);
        launch::log_to(&mut command, &self.dir.join("log")).expect("a log file");
        launch::kill_with_parent(&mut command);
        let process = Process(command.spawn().expect("unshare can be run"));
        self.process.replace(Some(process));
    }

    /// Kills Patroni and PostgreSQL at once, and waits until all their processes have ended.
    fn kill(&self) {
        let Some(mut process) = self.process.take() else {
            return;
        };
        let child = fs::read_to_string(format!("/proc/{0}/task/{0}/children", process.id()));
        if let Ok(child) = child.unwrap_or_default().trim().parse::<u32>() {
            let kill = format!("kill -KILL {child}");
            run(Path::new("sh"), &["-c", &kill], WAIT_TIMEOUT);
            let _ = process.end_within(WAIT_TIMEOUT);
        }
    }

    fn query(&self, statement: &str) -> Result<String, String> {
        query(&format!("host=127.0.0.1 port={}", self.port), statement)
    }

    /// The output of `patronictl list`.
    fn list(&self) -> String {
        let mut command = self.command(PYTHON[0]);
        command
            .arg(PYTHON[1])
            .args(["../python/bin/patronictl", "-c", "patroni.yml", "list"]);
        launch::run(&mut command, LIMIT)
            .expect("Python can be run")
            .text()
    }

    fn log(&self) -> String {
        launch::read_log(&self.dir.join("log"))
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            eprintln!("--- Patroni in {}:\n{}", self.dir.display(), self.log());
        }
    }
}
