//! Reverse DNS lookup with the same result as in Go: the names in `/etc/hosts` or, if there are none, those in PTR
//! records. The C library's function returns only one of several names.

use std::future::Future;
use std::net::IpAddr;
use std::pin::Pin;

use domain::base::Rtype;

use crate::dns::{RecordData, Resolver};
use crate::hosts::{self, hosts_file};

/// Returns all names of an address, or why there are none.
pub fn names_of(
    address: IpAddr,
) -> Pin<Box<dyn Future<Output = Result<Vec<String>, String>> + Send>> {
    Box::pin(async move {
        let hosts = hosts_file();
        let listed = hosts::names(&hosts, address);
        if !listed.is_empty() {
            return Ok(listed);
        }
        let name = pointer(address);
        let found = Resolver::of_the_system()
            .query(&name, Rtype::PTR, host)
            .await;
        found.map_err(|(server, reason)| format!("lookup {name} on {server}: {reason}"))
    })
}

fn host(data: &RecordData) -> Option<String> {
    match data {
        RecordData::Ptr(pointer) => Some(pointer.ptrdname().to_string()),
        _ => None,
    }
}

/// Returns the DNS name of an address's PTR records.
fn pointer(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => {
            let [a, b, c, d] = address.octets();
            format!("{d}.{c}.{b}.{a}.in-addr.arpa")
        }
        IpAddr::V6(address) => {
            let digits = address.octets().into_iter().rev();
            let digits = digits.map(|byte| format!("{:x}.{:x}.", byte & 15, byte >> 4));
            format!("{}ip6.arpa", digits.collect::<String>())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_in_the_hosts_file_is_returned() {
        let hosts =
            "127.0.0.1 localhost\n10.0.0.1 m1.example m1 # first\n#10.0.0.1 old\n10.0.0.1\tetcd\n";
        let names = |address: &str| hosts::names(hosts, address.parse().expect("an address"));
        assert_eq!(names("10.0.0.1"), ["m1.example", "m1", "etcd"]);
        assert!(names("10.0.0.2").is_empty());
    }

    #[test]
    fn reverse_lookups_use_arpa_names() {
        let name = |address: &str| pointer(address.parse().expect("an address"));
        assert_eq!(name("10.1.2.3"), "3.2.1.10.in-addr.arpa");
        assert_eq!(
            name("2001:db8::567:89ab"),
            "b.a.9.8.7.6.5.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.8.b.d.0.1.0.0.2.ip6.arpa"
        );
    }
}
