//! Addresses to listen on: an IP address or a host name, and a port.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

const EXAMPLES_HINT: &str =
    "expected an address such as 127.0.0.1:8090, localhost:8090 or [::]:8090";

/// Resolves a host name once, preferring IPv4.
pub(super) fn parse(text: &str) -> Result<SocketAddr, String> {
    let url = ["tcp://", "http://"].iter().find_map(|scheme| text.strip_prefix(scheme));
    let bare = url.map_or(text, |rest| rest.trim_end_matches('/'));
    bare.parse().or_else(|_| resolve(bare)).map_err(|why| format!("{text:?}: {why}"))
}

/// Validates an address that other hosts connect to. A host name is not resolved.
pub(super) fn parse_advertised(text: &str) -> Result<String, String> {
    let is_name = |host: &str| host.len() < 256 && is_host_name(host);
    let is_valid = match (text.parse::<SocketAddr>(), text.rsplit_once(':')) {
        (Ok(address), _) => address.port() != 0 && !address.ip().is_unspecified(),
        (_, Some((host, port))) => is_name(host) && port.parse::<u16>().is_ok_and(|port| port != 0),
        _ => false,
    };
    let expected =
        "expected a host and a port to dial, such as node1.example:8100 or 10.0.0.1:8100";
    is_valid.then(|| text.to_owned()).ok_or_else(|| format!("{text:?}: {expected}"))
}

/// Whether `host` is a host name. It needs a letter, because the resolver would read a mistyped IP
/// address, such as 010.0.1, as a different address.
fn is_host_name(host: &str) -> bool {
    host.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
        && host.chars().any(|c| c.is_ascii_alphabetic())
}

fn resolve(text: &str) -> Result<SocketAddr, String> {
    let (host, port) = match text.rsplit_once(':') {
        Some(_) if text.parse::<IpAddr>().is_ok() => {
            return Err("an IPv6 address needs brackets and a port, as in [::1]:8090".to_owned());
        }
        Some(parts) if !text.ends_with(']') => parts,
        None if text.parse::<u16>().is_ok() => ("", text),
        _ => return Err(format!("the port is missing; {EXAMPLES_HINT}")),
    };
    let port: u16 =
        port.parse().map_err(|_| format!("the port is not from 0 to 65535; {EXAMPLES_HINT}"))?;
    if matches!(host, "" | "*") {
        return Err(format!(
            "the host is missing; use 127.0.0.1:{port} for this machine only, or 0.0.0.0:{port} \
             for every interface"
        ));
    }
    if !is_host_name(host) {
        return Err(EXAMPLES_HINT.to_owned());
    }
    let found = (host, port).to_socket_addrs();
    choose_address(found.map_err(|error| format!("cannot resolve {host}: {error}"))?.collect())
}

fn choose_address(mut found: Vec<SocketAddr>) -> Result<SocketAddr, String> {
    if found.iter().any(SocketAddr::is_ipv4) {
        found.retain(SocketAddr::is_ipv4);
    }
    found.sort_unstable();
    found.dedup();
    match found[..] {
        [address] => Ok(address),
        _ => Err(format!("the name has {} addresses; choose one of {found:?}", found.len())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_resolution_prefers_ipv4_and_fails_if_several_addresses_remain() {
        let of = |all: &[&str]| choose_address(all.iter().map(|it| it.parse().unwrap()).collect());
        let chosen = of(&["[::1]:1", "127.0.0.1:1", "127.0.0.1:1"]).unwrap();
        assert_eq!(chosen.to_string(), "127.0.0.1:1");
        assert_eq!(of(&["[::1]:1"]).unwrap().to_string(), "[::1]:1");
        let error = of(&["127.0.0.2:1", "127.0.0.1:1"]).unwrap_err();
        assert!(error.contains("[127.0.0.1:1, 127.0.0.2:1]"), "{error}");
    }
}
