//! Runs the programs in `examples`, and compares them and their output with docs/start/applications.md.

use std::path::PathBuf;
use std::process::Command;

use ferrite_testkit::{Cluster, TestProcess, run_ferrite};

use crate::client;

const PAGE: &str = "docs/start/applications.md";

fn read(path: &str) -> String {
    std::fs::read_to_string(xtask::root().join(path)).unwrap_or_else(|why| panic!("{path}: {why}"))
}

/// The fenced blocks of a language in a document.
fn blocks(document: &str, language: &str) -> Vec<String> {
    let text = read(document);
    let fenced = text.split("```").skip(1).step_by(2);
    fenced
        .filter_map(|block| Some(block.strip_prefix(language)?.strip_prefix('\n')?.to_owned()))
        .collect()
}

#[derive(Clone, Copy)]
enum Language {
    Go,
    Python,
}

impl Language {
    /// The arguments of `env` that run an example.
    fn command(self, example: &str, endpoints: &[String]) -> Vec<String> {
        let shown = |path: PathBuf| path.display().to_string();
        let mut words = vec![format!("ETCDCTL_ENDPOINTS={}", endpoints.join(","))];
        match self {
            Self::Go => words.push(shown(client("examples").join(example))),
            Self::Python => words.extend([
                format!("PYTHONPATH={}", shown(client("aetcd"))),
                "python3".to_owned(),
                "-B".to_owned(),
                shown(xtask::root().join(format!("examples/python/{example}.py"))),
            ]),
        }
        words
    }
}

async fn examples_work(language: Language) {
    let cluster = Cluster::builder().members(3).start().await;
    let endpoints = cluster.endpoints();
    for _ in 0..2 {
        let tour = Command::new("env")
            .args(language.command("tour", &endpoints))
            .output()
            .expect("it starts");
        assert!(tour.status.success(), "{tour:?}");
        assert_eq!(
            String::from_utf8_lossy(&tour.stdout),
            blocks(PAGE, "text")[0]
        );
    }

    let etcdctl = |line: &str| {
        let words = format!("--endpoints={} {line}", endpoints[1]);
        let outcome = run_ferrite("etcdctl", &words.split(' ').collect::<Vec<_>>());
        assert_eq!(outcome.code(), Some(0), "{}", outcome.text());
    };
    let mut words = vec![
        "-c".to_owned(),
        "exec env \"$@\" >&2".to_owned(),
        "sh".to_owned(),
    ];
    words.extend(language.command("follow", &endpoints[..1]));
    let log = cluster.scratch().join("follow.log");
    let follow = TestProcess::start(
        "sh".as_ref(),
        &words,
        &[],
        &log,
        "read: colour=red size=large\n",
    )
    .await;
    etcdctl("put tour/config/colour green");
    follow.logs("changed: colour=green size=large\n").await;

    // It sees each change that was made while its member was away.
    cluster.move_leader(1).await;
    cluster.member(0).terminate().await;
    etcdctl("put tour/config/colour blue");
    etcdctl("del tour/config/size");
    cluster.start_all().await;
    follow
        .logs("changed: colour=blue size=large\nchanged: colour=blue\n")
        .await;

    // If these changes are compacted, it reads the keys again.
    follow.pause();
    cluster.member(0).terminate().await;
    etcdctl("del tour/config/colour");
    etcdctl("put tour/config/shape round");
    cluster.start_all().await;
    etcdctl(&format!("compaction {}", cluster.wait_healthy().await));
    // After this write, the member has applied the compaction.
    ferrite_testkit::put_until_accepted(&cluster.client(0), "elsewhere").await;
    follow.resume();
    follow.logs("read: shape=round\n").await;
    etcdctl("put tour/config/shape square");
    follow.logs("changed: shape=square\n").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs FERRITE_CLIENTS_DIR/examples"]
async fn the_examples_in_go_work() {
    examples_work(Language::Go).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs FERRITE_CLIENTS_DIR/aetcd"]
async fn the_examples_in_python_work() {
    examples_work(Language::Python).await;
}

#[test]
fn the_code_in_the_documents_is_that_of_the_examples() {
    let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    for (language, files) in [
        ("go", &["tour/main.go", "follow/main.go"][..]),
        ("python", &["connect.py", "tour.py", "follow.py"]),
    ] {
        let sources: Vec<String> = files
            .iter()
            .map(|file| words(&read(&format!("examples/{language}/{file}"))))
            .collect();
        for document in [PAGE, "README.md", "README.ru.md"] {
            let blocks = blocks(document, language);
            assert!(!blocks.is_empty(), "{document} shows no {language}");
            for block in blocks {
                assert!(
                    sources.iter().any(|source| source.contains(&words(&block))),
                    "{document}:\n{block}"
                );
            }
        }
    }
}
