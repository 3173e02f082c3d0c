//! The packages: their contents, and a Debian container that installs one, runs a member from it and removes it.

use std::path::{Path, PathBuf};
use std::process::Command;

use xtask::package::{self, Kind, Options};

use crate::container::{Debian, base_image, output};
use crate::programs;

fn make(kind: Kind, out: &Path) -> PathBuf {
    let options = Options {
        bin_dir: Some(programs()),
        out: Some(out.to_owned()),
        ..Options::default()
    };
    let made = package::make(&[kind], &options);
    let mut made = made.unwrap_or_else(|why| panic!("{kind:?}: {why}"));
    made.remove(0)
}

/// Finds every text file below a directory.
fn texts(dir: &Path, found: &mut Vec<(PathBuf, String)>) {
    for entry in std::fs::read_dir(dir).expect("a folder").flatten() {
        let path = entry.path();
        if path.is_dir() {
            texts(&path, found);
        } else if path.extension().is_some_and(|end| end == "gz") {
            let text = output(Command::new("gzip").arg("-dc").arg(&path));
            found.push((path, text));
        } else if let Ok(text) = std::fs::read_to_string(&path) {
            found.push((path, text));
        }
    }
}

#[test]
#[ignore = "needs dpkg-deb"]
fn the_debian_package_is_complete_and_reproducible() {
    let version = Command::new("dpkg-deb").arg("--version").output();
    version.expect("this test needs dpkg-deb");
    let dir = tempfile::tempdir().expect("a folder");
    let first = make(Kind::Deb, &dir.path().join("first"));
    let second = make(Kind::Deb, &dir.path().join("second"));
    let same =
        std::fs::read(&first).expect("it is there") == std::fs::read(&second).expect("it is there");
    assert!(same, "two packages of the same programs differ");

    let field = |name: &str| {
        let text = output(
            Command::new("dpkg-deb")
                .arg("--field")
                .arg(&first)
                .arg(name),
        );
        text.trim().to_owned()
    };
    assert_eq!(field("Package"), "ferrite-etcd");
    assert_eq!(field("Version"), format!("{}-1", env!("CARGO_PKG_VERSION")));
    for name in ["Provides", "Conflicts", "Replaces"] {
        assert_eq!(field(name), "etcd, etcd-client, etcd-server", "{name}");
    }
    assert_eq!(field("Recommends"), "ca-certificates");
    assert!(
        field("Depends").contains("libc6 (>= 2."),
        "{}",
        field("Depends")
    );

    let list = output(Command::new("dpkg-deb").arg("--contents").arg(&first));
    let rights = |path: &str| {
        let end = format!(" ./{path}");
        let line = list.lines().find(|line| line.ends_with(&end));
        let line = line.unwrap_or_else(|| panic!("no {path} in\n{list}"));
        line.split_whitespace()
            .next()
            .unwrap_or_default()
            .to_owned()
    };
    for program in ["etcd", "etcdctl", "etcdutl"] {
        assert_eq!(rights(&format!("usr/bin/{program}")), "-rwxr-xr-x");
        rights(&format!("usr/share/man/man1/{program}.1.gz"));
    }
    for path in [
        "etc/default/etcd",
        "usr/lib/systemd/system/etcd.service",
        "usr/lib/systemd/system/etcd-backup.service",
        "usr/lib/systemd/system/etcd-backup.timer",
        "usr/lib/systemd/system/etcd-backup-run.service",
        "usr/share/bash-completion/completions/etcdctl",
        "usr/share/doc/ferrite-etcd/copyright",
        "usr/share/doc/ferrite-etcd/changelog.Debian.gz",
        "usr/share/doc/ferrite-etcd/third-party.txt.gz",
        "usr/share/doc/ferrite-etcd/docs/start/from-etcd.md",
        "usr/share/zsh/vendor-completions/_etcdctl",
    ] {
        assert_eq!(rights(path), "-rw-r--r--", "{path}");
    }
    for line in list.lines() {
        let owner = line.split_whitespace().nth(1);
        assert!(matches!(owner, Some("root/root" | "0/0")), "{line}");
    }

    let data = dir.path().join("data");
    output(
        Command::new("dpkg-deb")
            .arg("--raw-extract")
            .arg(&first)
            .arg(&data),
    );
    let conffiles = std::fs::read_to_string(data.join("DEBIAN/conffiles")).expect("conffiles");
    assert_eq!(conffiles, "/etc/default/etcd\n");
    let sums = data.join("DEBIAN/md5sums");
    output(
        Command::new("md5sum")
            .args(["--check", "--quiet"])
            .arg(sums)
            .current_dir(&data),
    );
    let mut found = Vec::new();
    texts(&data, &mut found);
    assert!(found.len() > 30, "{}", found.len());
    let here = xtask::root().display().to_string();
    for (path, text) in &found {
        assert!(!text.contains(&here), "{} names {here}", path.display());
    }
    let page = |name: &str| {
        let end = format!("man1/{name}.1.gz");
        let found = found.iter().find(|(path, _)| path.ends_with(&end));
        &found.expect("a page").1
    };
    assert!(page("etcd").contains("ETCD_QUOTA_BACKEND_BYTES"));
    assert!(page("etcdctl").contains(".SS etcdctl endpoint status"));
    assert!(page("etcdutl").contains("\\-\\-bump\\-revision"));
}

/// Makes the Debian package and returns the directory with its files.
fn unpacked(dir: &Path) -> PathBuf {
    let (package, data) = (make(Kind::Deb, &dir.join("package")), dir.join("data"));
    output(
        Command::new("dpkg-deb")
            .arg("--raw-extract")
            .arg(package)
            .arg(&data),
    );
    data
}

#[test]
#[ignore = "needs dpkg-deb, man"]
fn the_manual_pages_render_without_warnings() {
    let dir = tempfile::tempdir().expect("a folder");
    let data = unpacked(dir.path());
    for program in ["etcd", "etcdctl", "etcdutl"] {
        let page = data.join(format!("usr/share/man/man1/{program}.1.gz"));
        let mut man = Command::new("man");
        man.args(["--warnings", "--encoding=UTF-8", "--local-file"])
            .arg(page);
        let ended = man.env("MANWIDTH", "200").output();
        let complaints = ended.expect("this test needs man").stderr;
        assert_eq!(String::from_utf8_lossy(&complaints), "", "{program}");
    }
}

#[test]
#[ignore = "needs dpkg-deb, systemd-analyze"]
fn systemd_accepts_the_units() {
    let dir = tempfile::tempdir().expect("a folder");
    units_are_good(&unpacked(dir.path()));
}

/// Checks the units with `systemd-analyze`, with the programs' paths replaced by those on this machine.
fn units_are_good(data: &Path) {
    let units = data.join("usr/lib/systemd/system");
    let mut files = Vec::new();
    for name in [
        "etcd.service",
        "etcd-backup.service",
        "etcd-backup.timer",
        "etcd-backup-run.service",
    ] {
        let file = units.join(name);
        let text = std::fs::read_to_string(&file).expect("a unit");
        let bin = data.join("usr/bin/");
        let text = text.replace("/usr/bin/", &bin.display().to_string());
        // The man page is not installed on this machine.
        let text = text.replace("Documentation=man:etcd(1) ", "Documentation=");
        std::fs::write(&file, text).expect("a unit");
        files.push(file);
    }
    let mut verify = Command::new("systemd-analyze");
    let ended = verify.arg("verify").args(&files).output().expect("it runs");
    let complaints = String::from_utf8_lossy(&ended.stderr);
    // Complaints about other units of this machine do not matter.
    let relevant: Vec<&str> = complaints
        .lines()
        .filter(|line| line.contains("etcd"))
        .collect();
    assert!(relevant.is_empty(), "{relevant:#?}");
}

#[test]
fn the_tarball_unpacks_into_one_directory_with_install_instructions() {
    let dir = tempfile::tempdir().expect("a folder");
    let file = make(Kind::Tar, dir.path());
    output(
        Command::new("tar")
            .arg("-xf")
            .arg(&file)
            .arg("-C")
            .arg(dir.path()),
    );
    let name = file
        .file_name()
        .and_then(|name| name.to_str())
        .expect("a name");
    let folder = dir.path().join(name.trim_end_matches(".tar.gz"));
    let install = std::fs::read_to_string(folder.join("INSTALL")).expect("INSTALL");
    assert!(install.contains("glibc 2."), "{install}");
    for path in [
        "LICENSE",
        "systemd/etcd.service",
        "systemd/etcd.default",
        "share/man/man1/etcd.1.gz",
    ] {
        assert!(folder.join(path).is_file(), "{path}");
    }
    let version = output(Command::new(folder.join("bin/etcd")).arg("--version"));
    assert!(version.contains("etcd Version: 3.7.5"), "{version}");
}

/// Starts what the unit starts, as its user and with its variables, because systemd does not run in a container.
const START: &str = r#"
unit=/usr/lib/systemd/system/etcd.service
export $(sed -n 's/^Environment=//p' $unit | sed "s/%H/$(hostname)/")
set -a; . /etc/default/etcd; set +a
cd /var/lib/etcd
eval "exec setpriv --reuid=etcd --regid=etcd --init-groups --no-new-privs $(sed -n 's/^ExecStart=//p' $unit)" > /var/log/etcd.log 2>&1
"#;

/// Runs the unit's command for a reload, with a process that exits with status 0 at SIGHUP in place of the member.
const RELOAD: &str = r#"
sh -c 'trap "exit 0" HUP; touch /waiting; for n in $(seq 600); do sleep 0.1; done; exit 1' &
export MAINPID=$!
until [ -e /waiting ]; do sleep 0.1; done
eval "$(sed -n 's/\$\$/$/; s/^ExecReload=//p' /usr/lib/systemd/system/etcd.service)"
wait $MAINPID
"#;

/// Installs the whole package, whichever files the configuration of dpkg excludes.
const INSTALL: &str = "dpkg --path-include='*' --force-confold --install /package.deb 2>&1";

/// Starts a container that has the package in `/package.deb`. Like Debian's slim image, it installs no documentation.
fn container_with_package() -> Debian {
    let debian = Debian::start(&["--network=none"], &["sleep", "600"]);
    debian.sh("echo 'path-exclude /usr/share/doc/*' > /etc/dpkg/dpkg.cfg.d/slim");
    let dir = tempfile::tempdir().expect("a folder");
    let file = make(Kind::Deb, dir.path());
    let mut copy = Command::new("docker");
    output(
        copy.arg("cp")
            .arg(&file)
            .arg(format!("{}:/package.deb", debian.0)),
    );
    debian
}

#[test]
#[ignore = "needs docker"]
fn the_debian_package_installs_runs_a_member_and_keeps_its_data() {
    let debian = container_with_package();
    let said = debian.sh(INSTALL);
    assert!(!said.contains("warning"), "{said}");
    let made = debian.sh("stat -c '%U %G %a' /var/lib/etcd; getent passwd etcd | cut -d: -f6,7");
    assert_eq!(made, "etcd etcd 700\n/var/lib/etcd:/usr/sbin/nologin\n");
    assert_eq!(debian.sh("dpkg --verify ferrite-etcd"), "");
    debian.sh(RELOAD);

    let start = || {
        let mut exec = Command::new("docker");
        output(exec.args(["exec", "--detach", &debian.0, "/bin/sh", "-ec", START]));
    };
    start();
    assert_eq!(debian.wait("etcdctl put k v"), "OK\n");
    let seen = debian
        .sh("ps=$(pidof etcd); stat -c '%U' /proc/$ps; stat -c '%U %a' /var/lib/etcd/default");
    assert_eq!(seen, "etcd\netcd 700\n");

    // For dpkg, installing the same version again is an upgrade, which must keep changed settings.
    debian.sh("echo 'ETCD_QUOTA_BACKEND_BYTES=33554432' >> /etc/default/etcd");
    debian.sh(INSTALL);
    assert_eq!(debian.sh("etcdctl get k --print-value-only"), "v\n");
    debian.sh("kill $(pidof etcd)");
    debian.wait("! pidof etcd");
    start();
    assert_eq!(debian.wait("etcdctl get k --print-value-only"), "v\n");
    let said = debian.sh("grep -c 33554432 /var/log/etcd.log");
    assert_ne!(said, "0\n");
    debian.sh("kill $(pidof etcd)");
    debian.wait("! pidof etcd");

    let said = debian.sh("dpkg --purge ferrite-etcd 2>&1");
    assert!(said.contains("/var/lib/etcd is kept"), "{said}");
    let left = debian.sh("ls /var/lib/etcd; ls /etc/default/etcd /usr/bin/etcd 2>&1 || true");
    assert!(left.starts_with("default\n"), "{left}");
    assert_eq!(left.matches("No such file").count(), 2, "{left}");
}

/// Installs a package with the settings, the unit in `$units`, and the script for a purge that Debian's `etcd-server` has.
const INSTALL_ETCD_SERVER: &str = r#"
cd "$(mktemp -d)"
mkdir -p -m 0755 DEBIAN etc/default $units
printf 'Package: etcd-server\nVersion: 3.5\nArchitecture: all\nMaintainer: none\nDescription: etcd\n' > DEBIAN/control
printf '#!/bin/sh\n[ "$1" != purge ] || { deluser --system etcd; rm -rf /var/lib/etcd; }\n' > DEBIAN/postrm
chmod 0755 . DEBIAN/postrm
echo /etc/default/etcd > DEBIAN/conffiles
touch etc/default/etcd $units/etcd.service
dpkg-deb --build . /etcd-server.deb
dpkg --install /etcd-server.deb
echo ETCD_NAME=kept > /etc/default/etcd
mkdir -p /var/lib/etcd/default
echo data > /var/lib/etcd/default/db
"#;

#[test]
#[ignore = "needs docker"]
fn the_unit_and_the_data_survive_the_removal_and_the_purge_of_etcd_server() {
    let debian = container_with_package();
    // The directories of Debian 12 and 13.
    for units in ["lib/systemd/system", "usr/lib/systemd/system"] {
        debian.sh(&format!("units={units}{INSTALL_ETCD_SERVER}"));
        debian.sh(
            "head -c 1000000 /package.deb > /cut.deb; if dpkg --install /cut.deb; then exit 1; fi",
        );
        let scripts = debian.sh("dpkg-query --control-list etcd-server | grep postrm");
        assert_eq!(scripts, "postrm\n", "after a failed installation");
        debian.sh(INSTALL);
        debian.sh("dpkg --purge etcd-server");
        let left = debian.sh("cat /var/lib/etcd/default/db /etc/default/etcd; id -un etcd");
        assert_eq!(left, "data\nETCD_NAME=kept\netcd\n", "{units}");
        let changed = debian.sh("dpkg --verify ferrite-etcd | sed '\\#/etc/default/etcd#d'");
        assert_eq!(changed, "", "{units}");
        debian.sh("dpkg --purge ferrite-etcd");
    }
}

/// Saves an image of the container engine as a file. Every part must match its hash, and the file must contain
/// exactly the parts that the image lists.
#[test]
#[ignore = "needs docker"]
fn an_oci_archive_names_its_blobs_by_their_hashes() {
    let base = &base_image();
    let dir = tempfile::tempdir().expect("a folder");
    let file = dir.path().join("image.tar");
    let work = dir.path().join("work");
    let tags = ["1.2.3", "v4.5.6"].map(str::to_owned);
    package::oci::export(base, &tags, &work, &file).unwrap_or_else(|why| panic!("{why}"));
    assert!(!work.exists());
    let layout = dir.path().join("layout");
    std::fs::create_dir(&layout).expect("a folder");
    output(
        Command::new("tar")
            .arg("-xf")
            .arg(&file)
            .arg("-C")
            .arg(&layout),
    );

    let sum = |script: &str, path: &Path| {
        let mut shell = Command::new("sh");
        let said = output(shell.args(["-c", script]).arg("sh").arg(path));
        said.split(' ').next().unwrap_or_default().trim().to_owned()
    };
    let json = |path: &Path| -> serde_json::Value {
        let bytes = std::fs::read(path).unwrap_or_else(|why| panic!("{}: {why}", path.display()));
        serde_json::from_slice(&bytes).expect("JSON")
    };
    // The file of a descriptor.
    let named = |descriptor: &serde_json::Value| {
        let digest = descriptor["digest"].as_str().expect("a digest");
        let hash = digest.strip_prefix("sha256:").expect("SHA-256");
        let path = layout.join("blobs/sha256").join(hash);
        assert_eq!(sum("sha256sum < \"$1\"", &path), hash);
        let size = std::fs::metadata(&path).expect("it is there").len();
        assert_eq!(descriptor["size"], size);
        path
    };
    assert_eq!(
        json(&layout.join("oci-layout"))["imageLayoutVersion"],
        "1.0.0"
    );
    let index = json(&layout.join("index.json"));
    let entry = &index["manifests"][0];
    for (at, tag) in tags.iter().enumerate() {
        let tagged = &index["manifests"][at];
        assert_eq!(
            tagged["annotations"]["org.opencontainers.image.ref.name"],
            **tag
        );
        assert_eq!(tagged["digest"], entry["digest"]);
    }
    assert_eq!(entry["platform"]["os"], "linux");
    let manifest = json(&named(entry));
    let config = json(&named(&manifest["config"]));
    let inside = config["rootfs"]["diff_ids"].as_array().expect("layers");
    let layers = manifest["layers"].as_array().expect("layers");
    assert!(!layers.is_empty() && layers.len() == inside.len());
    for (layer, inside) in layers.iter().zip(inside) {
        let path = named(layer);
        let unpacked = format!("sha256:{}", sum("gzip -dc \"$1\" | sha256sum", &path));
        assert_eq!(inside, &unpacked);
    }
}

#[test]
fn a_layer_of_an_oci_archive_is_compressed_only_once() {
    let dir = tempfile::tempdir().expect("a directory");
    let (layout, plain) = (dir.path(), dir.path().join("plain"));
    std::fs::create_dir_all(layout.join("blobs/sha256")).expect("a directory");
    std::fs::write(&plain, [0; 1024]).expect("a file");
    let add = |layer: &Path| {
        package::oci::layer_blob(layer, &layout.join("copy"), layout).expect("a blob")
    };
    let first = add(&plain);
    assert!(first["size"].as_u64() < Some(1024), "{first}");
    let digest = first["digest"].as_str().expect("a digest");
    let compressed = layout.join("blobs").join(digest.replace(':', "/"));
    assert_eq!(add(&compressed), first);
    assert_eq!(add(&plain), first, "an image may list a layer twice");
}
