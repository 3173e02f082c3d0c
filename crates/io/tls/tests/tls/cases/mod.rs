//! Which client certificates are valid: cases from RFC 5280 and from the documentation of Go's `crypto/x509`, each
//! with etcd's result. `trust.rs` tests them with this crate, and the process tests with both servers.

use std::path::Path;

use ferrite_testkit::CertFiles;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, CustomExtension, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, KeyPair, KeyUsagePurpose,
    NameConstraints,
};
use time::{Duration, OffsetDateTime};

/// A client certificate, and how a server reacts that trusts the certificates in the CA file.
pub struct Case {
    pub name: &'static str,
    pub cert_files: CertFiles,
    /// A part of the reason in the server's log; `None` if the certificate is accepted.
    pub refusal: Option<&'static str>,
    /// The TLS alert that the client receives.
    pub alert: &'static str,
}

const UNKNOWN: &str = "unknown certificate authority";
const BAD: &str = "bad certificate";
const EXPIRED: &str = "expired certificate";

/// The hint that etcd gives if a certificate has the issuer's name but must not sign others.
const NOT_A_CA: &str = "x509: certificate signed by unknown authority (possibly because of \"x509: invalid signature: parent certificate cannot sign this kind of certificate\" while trying to verify candidate authority certificate ";

type Issuer = CertifiedIssuer<'static, KeyPair>;
type Change<'a> = &'a dyn Fn(&mut CertificateParams);

/// Creates certificates, and collects those for the CA file.
struct Mint<'a> {
    dir: &'a Path,
    trusted: String,
    cases: Vec<Case>,
}

fn params(name: &str, change: Change<'_>) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    let now = OffsetDateTime::now_utc();
    params.not_before = now - Duration::days(2);
    params.not_after = now + Duration::days(2);
    change(&mut params);
    params
}

fn key() -> KeyPair {
    KeyPair::generate().expect("a key can be made")
}

fn ca(params: &mut CertificateParams) {
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
}

fn expired(params: &mut CertificateParams) {
    params.not_after = OffsetDateTime::now_utc() - Duration::days(1);
}

fn critical(oid: &[u64], content: &[u8]) -> CustomExtension {
    let mut extension = CustomExtension::from_oid_content(oid, content.to_vec());
    extension.set_criticality(true);
    extension
}

/// A certificate policy with the identifier 1.2.3.4.
fn policy() -> CustomExtension {
    let content = [0x30, 7, 0x30, 5, 6, 3, 0x2a, 3, 4];
    critical(&[2, 5, 29, 32], &content)
}

impl Mint<'_> {
    /// Creates a self-signed certificate for the CA file.
    fn trusted(&mut self, name: &str, change: Change<'_>) -> Issuer {
        let issuer = CertifiedIssuer::self_signed(params(name, change), key());
        let issuer = issuer.expect("a certificate can be made");
        self.trusted.push_str(&issuer.pem());
        issuer
    }

    fn write(&self, name: &str, ending: &str, text: &str) -> String {
        let path = self
            .dir
            .join(format!("{}.{ending}", name.replace(' ', "-")));
        std::fs::write(&path, text).expect("a file can be written");
        path.to_str().expect("a temporary path is text").to_owned()
    }

    fn case(
        &mut self,
        name: &'static str,
        chain: &str,
        key: &str,
        said: Option<(&'static str, &'static str)>,
    ) {
        let (refusal, alert) = said.unzip();
        self.cases.push(Case {
            name,
            cert_files: CertFiles::at(self.write(name, "crt", chain), self.write(name, "key", key)),
            refusal,
            alert: alert.unwrap_or_default(),
        });
    }

    /// Creates a client certificate. With `intermediate`, the issuer's certificate follows it, because it is not in
    /// the CA file.
    fn client(
        &mut self,
        name: &'static str,
        (issuer, intermediate): (&Issuer, bool),
        change: Change<'_>,
        said: Option<(&'static str, &'static str)>,
    ) {
        let key = key();
        let leaf = params(name, change).signed_by(&key, issuer);
        let mut chain = leaf.expect("a certificate can be made").pem();
        if intermediate {
            chain.push_str(&issuer.pem());
        }
        self.case(name, &chain, &key.serialize_pem(), said);
    }
}

/// Writes the certificates to `dir`. Returns the CA file and the cases.
pub fn all(dir: &Path) -> (String, Vec<Case>) {
    let plain: Change<'_> = &|_| {};
    let mut mint = Mint {
        dir,
        trusted: String::new(),
        cases: Vec::new(),
    };
    let root = mint.trusted("root", &ca);
    mint.client("signed by a CA", (&root, false), plain, None);
    who_may_sign(&mut mint);
    chains(&mut mint, &root);
    leaves(&mut mint, &root);
    names_and_policies(&mut mint);
    earlier_versions(&mut mint);
    let trusted = mint.write("trusted", "pem", &mint.trusted);
    (trusted, mint.cases)
}

/// Not every certificate in the CA file may sign others.
fn who_may_sign(mint: &mut Mint<'_>) {
    let plain: Change<'_> = &|_| {};
    let leaf = mint.trusted("pinned leaf", &|params| params.is_ca = IsCa::ExplicitNoCa);
    mint.client(
        "signed by CA FALSE",
        (&leaf, false),
        plain,
        Some((NOT_A_CA, UNKNOWN)),
    );
    let bare = mint.trusted("pinned without constraints", plain);
    mint.client(
        "signed by a certificate without basic constraints",
        (&bare, false),
        plain,
        Some((NOT_A_CA, UNKNOWN)),
    );
    let mute = mint.trusted("no certSign", &|params| {
        ca(params);
        params.key_usages = vec![KeyUsagePurpose::CrlSign];
    });
    mint.client(
        "signed without certSign",
        (&mute, false),
        plain,
        Some((NOT_A_CA, UNKNOWN)),
    );
    let silent = mint.trusted("no key usage", &|params| {
        ca(params);
        params.key_usages.clear();
    });
    mint.client(
        "signed by a CA without key usage",
        (&silent, false),
        plain,
        None,
    );
    let old = mint.trusted("expired CA", &|params| {
        ca(params);
        expired(params);
    });
    mint.client(
        "signed by an expired CA",
        (&old, false),
        plain,
        Some((
            "x509: certificate has expired or is not yet valid: current time ",
            EXPIRED,
        )),
    );
    let servers = mint.trusted("CA for servers", &|params| {
        ca(params);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    });
    mint.client(
        "signed by a CA for servers",
        (&servers, false),
        plain,
        Some(("x509: certificate specifies an incompatible key usage", BAD)),
    );
    // The issuer has the name of a trusted CA, but another key.
    let forger = CertifiedIssuer::self_signed(params("root", &ca), key());
    let forger = forger.expect("a certificate can be made");
    mint.client(
        "signed in the name of a CA",
        (&forger, false),
        plain,
        Some((
            "x509: certificate signed by unknown authority (possibly because of \"x509: ECDSA verification failure\" while trying to verify candidate authority certificate \"root\")",
            UNKNOWN,
        )),
    );
    let stranger = CertifiedIssuer::self_signed(params("stranger", &ca), key());
    let stranger = stranger.expect("a certificate can be made");
    mint.client(
        "signed by a stranger",
        (&stranger, false),
        plain,
        Some(("x509: certificate signed by unknown authority", UNKNOWN)),
    );
    // The client's own certificate is in the CA file.
    let pinned = leaf.key().serialize_pem();
    mint.case("pinned itself", &leaf.pem(), &pinned, None);
    let old = mint.trusted("pinned and expired", &expired);
    mint.case(
        "pinned itself and expired",
        &old.pem(),
        &old.key().serialize_pem(),
        Some((
            "x509: certificate has expired or is not yet valid: current time ",
            EXPIRED,
        )),
    );
}

fn chains(mint: &mut Mint<'_>, root: &Issuer) {
    let plain: Change<'_> = &|_| {};
    let below = |name: &str, change: Change<'_>, above: &Issuer| {
        let issuer = CertifiedIssuer::signed_by(params(name, change), key(), above);
        issuer.expect("a certificate can be made")
    };
    let middle = below("intermediate", &ca, root);
    mint.client("signed by an intermediate", (&middle, true), plain, None);
    mint.client(
        "intermediate left out",
        (&middle, false),
        plain,
        Some(("x509: certificate signed by unknown authority", UNKNOWN)),
    );
    let leaf = below(
        "leaf that signs",
        &|params| params.is_ca = IsCa::ExplicitNoCa,
        root,
    );
    mint.client(
        "signed by a leaf in the chain",
        (&leaf, true),
        plain,
        Some((NOT_A_CA, UNKNOWN)),
    );
    let short = mint.trusted("short path", &|params| {
        ca(params);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    });
    mint.client("within the path length", (&short, false), plain, None);
    let too_deep = below("too deep", &ca, &short);
    mint.client(
        "past the path length",
        (&too_deep, true),
        plain,
        Some((
            "x509: too many intermediates for path length constraint",
            BAD,
        )),
    );
}

fn leaves(mint: &mut Mint<'_>, root: &Issuer) {
    let root = (root, false);
    let usage = |usage: &ExtendedKeyUsagePurpose| {
        let usage = usage.clone();
        move |params: &mut CertificateParams| params.extended_key_usages = vec![usage.clone()]
    };
    mint.client(
        "expired",
        root,
        &expired,
        Some((
            "x509: certificate has expired or is not yet valid: current time ",
            EXPIRED,
        )),
    );
    mint.client(
        "for clients",
        root,
        &usage(&ExtendedKeyUsagePurpose::ClientAuth),
        None,
    );
    mint.client(
        "for any use",
        root,
        &usage(&ExtendedKeyUsagePurpose::Any),
        None,
    );
    mint.client(
        "for servers",
        root,
        &usage(&ExtendedKeyUsagePurpose::ServerAuth),
        Some(("x509: certificate specifies an incompatible key usage", BAD)),
    );
    mint.client("marked CA TRUE", root, &ca, None);
    mint.client(
        "critical policies",
        root,
        &|params| params.custom_extensions = vec![policy()],
        None,
    );
    mint.client(
        "critical and unknown",
        root,
        &|params| params.custom_extensions = vec![critical(&[1, 2, 3, 4], &[5, 0])],
        Some(("x509: unhandled critical extension", BAD)),
    );
}

fn names_and_policies(mint: &mut Mint<'_>) {
    let host = |name: &'static str| {
        move |params: &mut CertificateParams| {
            let name = name.try_into().expect("a host name is ASCII");
            params.subject_alt_names = vec![rcgen::SanType::DnsName(name)];
        }
    };
    let company = mint.trusted("company", &|params| {
        ca(params);
        params.name_constraints = Some(NameConstraints {
            permitted_subtrees: vec![GeneralSubtree::DnsName("company.example".into())],
            excluded_subtrees: vec![GeneralSubtree::DnsName("secret.company.example".into())],
        });
    });
    mint.client(
        "permitted name",
        (&company, false),
        &host("a.company.example"),
        None,
    );
    mint.client(
        "name not permitted",
        (&company, false),
        &host("other.example"),
        Some((
            "x509: a root or intermediate certificate is not authorized to sign for this name: DNS name \"other.example\" is not permitted by any constraint",
            BAD,
        )),
    );
    mint.client(
        "excluded name",
        (&company, false),
        &host("a.secret.company.example"),
        Some((
            "x509: a root or intermediate certificate is not authorized to sign for this name: DNS name \"a.secret.company.example\" is excluded by constraint \"secret.company.example\"",
            BAD,
        )),
    );
    let demanding = mint.trusted("above policies", &ca);
    // requireExplicitPolicy: 0
    let demand = critical(&[2, 5, 29, 36], &[0x30, 3, 0x80, 1, 0]);
    let middle = |params: &mut CertificateParams| {
        ca(params);
        params.custom_extensions = vec![policy(), demand.clone()];
    };
    let middle = CertifiedIssuer::signed_by(params("wants policies", &middle), key(), &demanding);
    let middle = middle.expect("a certificate can be made");
    mint.client(
        "with the demanded policy",
        (&middle, true),
        &|params| params.custom_extensions = vec![policy()],
        None,
    );
    mint.client(
        "without the demanded policy",
        (&middle, true),
        &|_| {},
        Some((
            "x509: no valid chains built: 1 candidate chains with invalid policies",
            BAD,
        )),
    );
}

/// Certificates from `openssl x509 -req` without an extension file. They are valid until 2126.
fn earlier_versions(mint: &mut Mint<'_>) {
    mint.trusted.push_str(include_str!("v1-root.crt"));
    mint.case(
        "version 1",
        include_str!("v1-leaf.crt"),
        include_str!("v1-leaf.key"),
        None,
    );
    mint.case(
        "RSA with 1024 bits",
        include_str!("rsa-1024.crt"),
        include_str!("rsa-1024.key"),
        None,
    );
    mint.case(
        "RSA with primes of 544 and 480 bits",
        include_str!("rsa-unbalanced.crt"),
        include_str!("rsa-unbalanced.key"),
        None,
    );
}
